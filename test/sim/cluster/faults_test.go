package cluster

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
)

// fault is one entry of the schedule. apply does nothing if it needs a process and the host has none.
type fault struct {
	at           time.Duration // from the start of the faults
	kind, detail string
	apply        func()
}

// planner draws the schedule. It never looks at the cluster, so the seed alone fixes the result.
type planner struct {
	*world
	rng       *rand.Rand
	now       time.Duration
	downUntil map[*host]time.Duration
	faults    []fault
}

// plan returns the faults of the run, in order.
func (w *world) plan() []fault {
	p := &planner{world: w, rng: rand.New(rand.NewPCG(w.seed, 0xfa17)), downUntil: map[*host]time.Duration{}}
	diskRNG := rand.New(rand.NewPCG(w.seed, 0xd15c))
	storeRNG := rand.New(rand.NewPCG(w.seed, 0xbac1))
	powerRNG := rand.New(rand.NewPCG(w.seed, 0x90e4))
	lateRNG := rand.New(rand.NewPCG(w.seed, 0x1a7e))
	for p.now = time.Second; p.now < faultTime; p.now += p.upTo(2 * w.faultInterval) {
		if w.flushed && p.down() == 0 && powerRNG.IntN(4) == 0 {
			p.cutPowerAndLose(pick(powerRNG, w.hosts...))
		}
		p.next(w.hosts[p.rng.IntN(len(w.hosts))])
		p.maybeSickenDisk(diskRNG)
		p.maybeFailBackupStore(storeRNG)
		p.maybeDelayRequests(lateRNG)
		if w.tiering && p.rng.IntN(10) == 0 {
			p.breakStore()
		}
		if n := p.rng.IntN(100); !w.lossless && (n == 0 || (w.tiering && n < 3)) {
			p.divergeLogs()
		}
		if !w.lossless && p.down() == 0 && p.rng.IntN(25) == 0 {
			p.cutPowerAfterShutdown(pick(p.rng, w.hosts...))
		}
		switch n := p.rng.IntN(100); {
		case n < 2:
			p.rollBack(pick(p.rng, w.hosts...))
		case n < 5:
			p.addPartition()
		case n < 15 && w.damagedFiles:
			p.damageFile()
		case n >= 96 && w.tiering && w.lossless:
			p.damageManifest()
		}
	}
	return p.faults
}

func (p *planner) add(kind string, apply func(), format string, args ...any) {
	p.faults = append(p.faults, fault{p.now, kind, fmt.Sprintf(format, args...), apply})
}

// running returns an action on the process that h has at that time.
func running(h *host, apply func(*process)) func() {
	return func() {
		if l := h.now(); l != nil {
			apply(l)
		}
	}
}

func (p *planner) upTo(d time.Duration) time.Duration {
	return d/20 + time.Duration(p.rng.Int64N(int64(d)))
}

// takeDown notes that h will be unavailable for d and its restart, and returns d.
func (p *planner) takeDown(h *host, d time.Duration) time.Duration {
	p.downUntil[h] = max(p.downUntil[h], p.now+d+3*time.Second)
	return d
}

// down returns the number of hosts that earlier faults still keep down.
func (p *planner) down() (n int) {
	for _, until := range p.downUntil {
		if until > p.now {
			n++
		}
	}
	return n
}

func (p *planner) next(h *host) {
	w := p.world
	switch n := p.rng.IntN(96); {
	case n < 2:
		p.crash("crash of all hosts", w.hosts...)
	case n < 20 && p.down() < 2:
		p.crash("crash", h)
	case n < 20:
	case n < 26:
		// A long absence lets the others compact and delete what this replica has missed.
		pause := p.takeDown(h, p.upTo(pick(p.rng, 8*time.Second, 8*time.Second, 30*time.Second)))
		p.add("clean shutdown", func() { w.running.Go(func() { h.stop(pause) }) }, "node %d for %s", h.id, pause)
	case n < 40:
		other := p.rng.IntN(len(w.hosts) + 1)
		p.add("connection reset", func() { w.net.Reset(w.machine(h.id), w.machine(other)) },
			"between %d and %d", h.id, other)
	case n < 55:
		p.block("network partition", h, p.upTo(20*time.Second), 33)
	case n < 62:
		by, d := p.upTo(1500*time.Millisecond), p.upTo(15*time.Second)
		p.add("slow network", func() {
			w.net.Delay(w.machine(h.id), by)
			w.after(d, func() { w.net.Delay(w.machine(h.id), 0) })
		}, "node %d by %s for %s", h.id, by, d)
	case n < 70:
		p.block("pause", h, p.upTo(15*time.Second), 100)
	case n < 76:
		p.breakDisk(h)
	case n < 84:
		by, d := p.upTo(12*time.Second), p.upTo(20*time.Second)
		p.add("slow follower", running(h, func(l *process) {
			l.lagging.Store(int64(by))
			w.after(d, func() { l.lagging.Store(0) })
		}), "node %d by %s for %s", h.id, by, d)
	case n < 90:
		perThousand, d := int32(30+p.rng.IntN(300)), p.upTo(20*time.Second)
		p.add("corrupt fetch responses", running(h, func(l *process) {
			l.rotten.Store(perThousand)
			w.after(d, func() { l.rotten.Store(0) })
		}), "node %d, %d in 1000 for %s", h.id, perThousand, d)
	case n < 94 && w.clockSteps:
		by := pick(p.rng, p.upTo(15*time.Second)-4*time.Second, p.upTo(time.Minute))
		p.add("clock step", running(h, func(l *process) { l.stepClock(by) }), "node %d by %s", h.id, by)
	case n >= 94:
		p.replaceDisks(h)
	}
}

// addPartition gives the topic events its last partition, for which the clients are already waiting.
func (p *planner) addPartition() {
	k := p.kinds[events]
	p.add("partition added", func() {
		p.running.Go(func() {
			c := p.newClient("partitions", 63)
			defer c.close()
			req := &kmsg.CreatePartitionsRequest{
				TimeoutMillis: 3000, Topics: []kmsg.CreatePartitionsRequestTopic{{Topic: k.name, Count: int32(k.partitions)}},
			}
			_, _ = c.request(p.load, c.anyNode(), 4*time.Second, req) // a later fault of this kind tries again
		})
	}, "to %s", k.name)
}

func (l *process) stepClock(by time.Duration) {
	l.skew.Add(int64(by))
	l.h.w.mu.Lock()
	defer l.h.w.mu.Unlock()
	l.h.w.clockStepped = time.Now()
	skew := time.Duration(l.skew.Load())
	l.h.w.mostAhead, l.h.w.mostBehind = max(l.h.w.mostAhead, skew), max(l.h.w.mostBehind, -skew)
}

// cutPowerAfterShutdown stops h cleanly, so that it flushes its logs and leaves the ISRs. Then all other hosts lose power,
// and with it records that only h still has. All start again at about the same time.
func (p *planner) cutPowerAfterShutdown(h *host) {
	cutAfter, off := p.upTo(2*time.Second), p.upTo(4*time.Second)
	for _, other := range p.hosts {
		p.takeDown(other, cutAfter+off+2*time.Second)
	}
	p.add("power cut after a clean shutdown", func() {
		p.running.Go(func() {
			h.stop(cutAfter + off)
			p.after(cutAfter, func() {
				for _, other := range p.hosts {
					if other != h {
						other.crash(other.now(), vfs.LoseUnsynced, true, off)
					}
				}
			})
		})
	}, "node %d stops, the others lose power %s later for %s", h.id, cutAfter, off)
}

// cutPowerAndLose cuts the power of all hosts. One stays down for so long that synced replicas are elected without it.
func (p *planner) cutPowerAndLose(late *host) {
	const short, long = 2 * time.Second, 30 * time.Second
	p.takeDown(late, long)
	p.add("power cut after which one host stays down", func() {
		for _, h := range p.hosts {
			off := short
			if h == late {
				off = long
			}
			running(h, func(l *process) { h.crash(l, vfs.LoseUnsynced, true, off) })()
		}
	}, "node %d for %s", late.id, long)
}

// crash kills hosts, with or without their unsynced data.
func (p *planner) crash(kind string, hosts ...*host) {
	w := p.world
	drawn := pick(p.rng, vfs.LoseNothing, vfs.LoseNothing, vfs.LoseSome, vfs.LoseUnsynced)
	for _, h := range hosts {
		loss, name := drawn, kind
		if w.lossless && !w.flushed && h.id != w.fragile {
			loss = vfs.LoseNothing
		}
		if loss != vfs.LoseNothing {
			name += ", with loss of unsynced data"
		}
		off, ghost := loss != vfs.LoseNothing && p.rng.IntN(2) == 0, loss != vfs.LoseNothing && p.rng.IntN(2) == 0
		pause := p.takeDown(h, p.upTo(10*time.Second))
		p.add(name, running(h, func(l *process) {
			if ghost && l.ready.Load() {
				epoch := l.node.Load().BrokerEpoch()
				w.running.Go(func() { w.ghost(h, l, epoch) })
			}
			h.crash(l, loss, off, pause)
		}), "node %d for %s, loss %d, machine off %v", h.id, pause, loss, off)
	}
}

// divergeLogs stalls replication while the hosts crash in turn. Unclean elections then give the replicas of a partition
// several leader epochs that the others do not know, and records that only the remote tier and one replica have.
func (p *planner) divergeLogs() {
	const rounds, round = 5, 9 * time.Second
	p.add("stalled replication", func() {
		for at := time.Duration(0); at < rounds*round; at += 250 * time.Millisecond { // also of restarted processes
			p.after(at, func() { p.lagAll(2 * round) })
		}
		p.after(rounds*round, func() { p.lagAll(0) })
	}, "for %s", rounds*round)
	pair := p.rng.Perm(len(p.hosts))[:2]
	for i := range rounds {
		p.now += round
		if p.now >= faultTime {
			return
		}
		h := p.hosts[pair[i%2]]
		pause := p.takeDown(h, round-2*time.Second)
		p.add("crash", running(h, func(l *process) { h.crash(l, vfs.LoseNothing, false, pause) }),
			"node %d for %s", h.id, pause)
	}
}

func (w *world) lagAll(by time.Duration) {
	select {
	case <-w.faulty.Done():
		return
	default:
	}
	for _, h := range w.hosts {
		running(h, func(l *process) { l.lagging.Store(int64(by)) })()
	}
}

// replaceDisks kills a broker and empties one or both log directories. A non-voter can return as a new machine.
func (p *planner) replaceDisks(h *host) {
	if p.lossless {
		h = p.hosts[p.fragile-1]
	} else if p.down() > 0 {
		return
	}
	dirs, pause := allDirs, p.takeDown(h, p.upTo(10*time.Second))
	if h.id <= p.controllers {
		dirs = dirs[p.rng.IntN(2):2]
	}
	p.add("empty disk", running(h, func(l *process) {
		h.crashFor(l, vfs.LoseNothing, true, pause, func() { h.wipe(dirs...) })
	}), "node %d, %v, for %s", h.id, dirs, pause)
}

// block stalls a percentage of the directed links from and to a host.
func (p *planner) block(kind string, h *host, d time.Duration, percent int) {
	var links [][2]int
	for other := clientHost; other <= len(p.hosts); other++ {
		for _, link := range [][2]int{{h.id, other}, {other, h.id}} {
			if other != h.id && p.rng.IntN(100) < percent {
				links = append(links, link)
			}
		}
	}
	p.add(kind, func() {
		for _, link := range links {
			p.after(d, p.net.Block(p.machine(link[0]), p.machine(link[1])))
		}
	}, "links %v for %s", links, d)
}

// maybeDelayRequests delivers the clients' requests to a host after the clients have given up, and have gone on.
func (p *planner) maybeDelayRequests(rng *rand.Rand) {
	if rng.IntN(15) > 0 {
		return
	}
	h, d := pick(rng, p.hosts...), 7*time.Second+time.Duration(rng.Int64N(int64(15*time.Second)))
	p.add("late requests", func() { p.net.Hold(p.machine(clientHost), p.machine(h.id), d) }, "to node %d by %s", h.id, d)
}

// breakDisk makes disk operations fail, until the next start at the latest.
func (p *planner) breakDisk(h *host) {
	if p.down() >= 2 {
		return
	}
	b := pick(p.rng,
		brokenDisk{kind: vfs.OpWrite, err: syscall.ENOSPC, short: true}, // writes are rolled back
		brokenDisk{kind: vfs.OpWrite, err: syscall.EIO, short: true},
		brokenDisk{kind: vfs.OpSync, err: syscall.EIO})
	b.part = pick(p.rng, "/d1", "/d2", "/d1", "/d2", "/meta")
	kind, d := "full disk", p.upTo(12*time.Second)
	if b.err == syscall.EIO {
		kind = "failed disk"
		p.takeDown(h, d)
	}
	p.add(kind, running(h, func(l *process) {
		l.broken.Store(&b)
		p.after(d, func() {
			l.broken.Store(nil)
			if b.err == syscall.EIO {
				h.crash(l, vfs.LoseNothing, false, p.pauseOf(h.id))
			}
		})
	}), "node %d, %s of %s for %s", h.id, b.kind, b.part, d)
}

// breakStore makes the remote store fail for one host or for all.
func (p *planner) breakStore() {
	f := &storeFault{kind: p.rng.IntN(storeFaultKinds), percent: pick(p.rng, 20, 50, 100)}
	d := p.upTo(pick[time.Duration](p.rng, 10, 10, 10, 10, 45) * time.Second)
	hosts := pick(p.rng, []int{1}, []int{2}, []int{3}, []int{4}, []int{1, 2, 3, 4}, []int{1, 2, 3, 4})
	p.add("remote store", func() {
		for _, id := range hosts {
			p.remote.setFault(id, f, d)
		}
	}, "kind %d for %d%% of the requests of nodes %v for %s", f.kind, f.percent, hosts, d)
}

func (w *world) pauseOf(id int) time.Duration { return time.Duration(id) * time.Second }

// ghost delivers a dead process's delayed fetches after the broker has restarted with a shorter log. Leaders must
// ignore them (KIP-903).
func (w *world) ghost(h *host, was *process, epoch int64) {
	c := w.newClient("ghost", uint64(was.number)<<8|uint64(h.id))
	defer c.close()
	var l *process
	for l = h.now(); l == nil || l == was || !l.ready.Load(); l = h.now() {
		select {
		case <-w.faulty.Done():
			return
		case <-time.After(5 * time.Millisecond):
		}
	}
	l.lagging.Store(int64(4 * time.Second))
	w.after(5*time.Second, func() { l.lagging.Store(0) })
	for range 3 {
		for _, q := range w.ledByOthers(h) {
			req := kmsg.NewPtrFetchRequest()
			req.ReplicaID, req.ReplicaState.ID, req.ReplicaState.Epoch = int32(h.id), int32(h.id), epoch
			req.MaxWaitMillis, req.MinBytes, req.MaxBytes, req.SessionEpoch = 10, 0, 1<<16, -1
			t := kmsg.NewFetchRequestTopic()
			t.Topic, t.TopicID, t.Partitions = q.topic, q.id, append(t.Partitions, q.partition)
			req.Topics = append(req.Topics, t)
			_, _ = c.request(w.load, q.leader, 2*time.Second, req)
			w.coverage.hit("delayed fetches of a dead process")
		}
		time.Sleep(300 * time.Millisecond)
	}
}

type ghostFetch struct {
	topic     string
	id        kafka.UUID
	leader    int
	partition kmsg.FetchRequestTopicPartition
}

// ledByOthers returns the fetches that a caught-up follower on h would send.
func (w *world) ledByOthers(h *host) (out []ghostFetch) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, t := range w.decided.topics {
		for _, p := range t.partitions {
			if t.deleted || p.leader < 1 || int(p.leader) == h.id || !slices.Contains(p.replicas, int32(h.id)) {
				continue
			}
			n := w.hosts[p.leader-1].node()
			if n == nil || n.Replicas() == nil {
				continue
			}
			one, err := n.Replicas().PartitionByID(t.id, p.id)
			// Skip leaders with the dead process still in the ISR: they would rightly trust this forged offset.
			if err != nil || slices.Contains(one.Role().ISR, int32(h.id)) {
				continue
			}
			q := ghostFetch{
				topic: t.name, id: t.id, leader: int(p.leader), partition: kmsg.NewFetchRequestTopicPartition(),
			}
			q.partition.Partition, q.partition.CurrentLeaderEpoch, q.partition.LastFetchedEpoch =
				p.id, p.leaderEpoch, p.leaderEpoch
			q.partition.FetchOffset, q.partition.LogStartOffset, q.partition.PartitionMaxBytes =
				one.Positions().End, one.Positions().LogStart, 1<<16
			out = append(out, q)
		}
	}
	return out
}

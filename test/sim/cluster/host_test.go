package cluster

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/node"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/test/sim/oracle"
	"github.com/stelelog/stele/test/sim/simnet"
)

// clientHost is the host on which all clients run.
const clientHost = 0

const clusterID = "simulatedsimulatedsim1"

// host is one machine: its disks, and the process that runs on it, if any.
type host struct {
	w  *world
	id int

	mu      sync.Mutex
	disks   *vfs.Mem
	process *process
	lives   int
	down    bool      // stopped on purpose; a restart is scheduled
	loss    time.Time // last loss of unsynced data
	wiped   time.Time // when a disk was replaced last
	damaged []string  // the files that faults have damaged
	// past has the earlier contents of the disks, by partition.
	past   map[string][]oracle.PastCopy
	reader oracle.Reader
	// truncations has the truncations of committed records by all processes of the host.
	truncations []truncation
}

// process is one incarnation of a node.
type process struct {
	h      *host
	number int
	net    *simnet.Host
	fault  *vfs.Fault
	ctx    context.Context
	cancel context.CancelFunc
	began  time.Time
	node   atomic.Pointer[node.Node]
	ready  atomic.Bool
	ended  chan struct{}
	// stopping is closed when a requested shutdown completes, and is nil until one is requested. h.mu guards it.
	stopping chan struct{}

	circling sync.Mutex
	circles  map[*replica.Partition]int // consecutive divergences

	// h.mu guards these.
	observed   map[kafka.TopicIDPartition]observation
	diskErrors []diskError
	// noteRejected has the time, by the process's clock, since which a full disk has rejected the note in a directory.
	noteRejected sync.Map

	broken   atomic.Pointer[brokenDisk]
	sick     atomic.Pointer[sickDisk]
	lagging  atomic.Int64 // fetch response delay in ns; models a slow follower
	agreed   agreedClock
	skew     atomic.Int64 // nanoseconds by which its clock has jumped
	failures atomic.Int64 // writes that were failed
	rotten   atomic.Int32 // corrupted fetch responses per thousand
}

// brokenDisk makes operations fail on paths that contain part.
type brokenDisk struct {
	part  string
	kind  vfs.OpKind // vfs.OpAny: all mutating operations
	err   error
	short bool // writes are partial
}

// nodeConfig returns what every node is configured with; times are shorter than the defaults, so that more happens.
func (w *world) nodeConfig(id int) *config.Broker {
	set := []string{
		fmt.Sprintf("node.id=%d", id), "cluster.id=" + clusterID, "http.listen=",
		"log.dirs=/d1,/d2", "metadata.log.dir=/meta",
		"controller.quorum.election.timeout.ms=4000", "controller.quorum.request.timeout.ms=4000",
		"initial.broker.registration.timeout.ms=1000000000", "broker.heartbeat.interval.ms=1500",
		"broker.session.timeout.ms=6000",
		"metadata.max.idle.interval.ms=5000", "replica.lag.time.max.ms=8000", "replica.fetch.wait.max.ms=2500",
		"replica.socket.timeout.ms=5000",
		"offsets.topic.num.partitions=1", "offsets.topic.replication.factor=3", "offsets.commit.timeout.ms=3000",
		"auto.create.topics.enable=false", "log.cleaner.enable=false", "min.insync.replicas=2",
		"group.initial.rebalance.delay.ms=200",
		"group.min.session.timeout.ms=1000", "log.initial.task.delay.ms=1000", "log.dir.reserve.bytes=0",
		"log.segment.delete.delay.ms=1000",
		"transaction.state.log.num.partitions=1", "transaction.abort.timed.out.transaction.cleanup.interval.ms=3000",
		"doctor.interval.ms=0", // the checks use franz-go, which needs the build tag of TestDoctorSim
		"balancer.mode=off",    // until startBalancer, and in the clusters that a disaster creates
		"leader.imbalance.check.interval.seconds=20", "replica.high.watermark.checkpoint.interval.ms=5000",
	}
	var voters, servers []string
	for v := 1; v <= w.controllers; v++ {
		address := fmt.Sprintf("n%d:9093", w.machine(v))
		voters, servers = append(voters, fmt.Sprintf("%d@%s", v, address)), append(servers, address)
	}
	if w.voterChanges {
		set = append(set, "controller.quorum.bootstrap.servers="+strings.Join(servers, ","))
	} else {
		set = append(set, "controller.quorum.voters="+strings.Join(voters, ","))
	}
	if id <= w.controllers {
		set = append(set, "process.roles=broker,controller",
			fmt.Sprintf("listeners=PLAINTEXT://%s,CONTROLLER://n%d:9093", w.brokerAddress(id), w.machine(id)))
	} else {
		set = append(set, "process.roles=broker", "listeners=PLAINTEXT://"+w.brokerAddress(id))
	}
	set = append(set, "controller.listener.names=CONTROLLER")
	c, _, err := config.Parse(config.Sources{Set: append(set, w.settings...)})
	if err != nil {
		panic(err)
	}
	return c
}

// start begins a process on the machine's disks.
func (h *host) start() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.down = false
	if h.process != nil || h.w.over.Load() || h.w.halted.Load() {
		return
	}
	h.w.net.PowerOn(h.w.machine(h.id))
	h.lives++
	l := &process{
		h: h, number: h.lives, net: h.w.net.Attach(h.w.machine(h.id)), fault: vfs.NewFault(h.disks), began: time.Now(),
		ended: make(chan struct{}), observed: map[kafka.TopicIDPartition]observation{},
	}
	l.ctx, l.cancel = context.WithCancel(context.Background())
	l.fault.Watch(l.operation)
	h.process = l
	h.w.running.Go(func() { l.run(h.w.nodeConfig(h.id)) })
}

// clock returns the time that the process sees.
func (l *process) clock() time.Time {
	own := time.Now().Add(time.Duration(l.skew.Load()))
	if n := l.node.Load(); n != nil {
		l.agreed.note(time.Until(n.Clocks().Agree(own)))
	}
	return own
}

// operation precedes every file operation of the process. It returns the failure to inject, if any.
func (l *process) operation(op vfs.Operation) *vfs.Failure {
	l.awaitDisk(op)
	l.saveBefore(op)
	l.observeBefore(op)
	failure := l.failureOf(op)
	if failure != nil {
		l.h.mu.Lock()
		l.diskErrors = append(l.diskErrors, diskError{time.Now(), op.Name, failure.Err})
		l.h.mu.Unlock()
	}
	l.noteDeletionOnFullDisk(op, failure)
	return failure
}

// failureOf returns how a broken disk makes op fail, or nil.
func (l *process) failureOf(op vfs.Operation) *vfs.Failure {
	b := l.broken.Load()
	if b == nil || !strings.Contains(op.Name, b.part) {
		return nil
	}
	switch op.Kind {
	case vfs.OpRead, vfs.OpStat, vfs.OpReadDir, vfs.OpOpen:
		return nil
	}
	if b.kind != vfs.OpAny && op.Kind != b.kind {
		return nil
	}
	f := &vfs.Failure{Err: b.err}
	if b.short && op.Kind == vfs.OpWrite {
		f.Short = op.Bytes * int(l.failures.Add(1)%3) / 2 // nothing, a part, or all of it
	}
	return f
}

func (l *process) run(c *config.Broker) {
	h := l.h
	defer close(l.ended)
	name := fmt.Sprintf("%s%d.%d", h.w.nodePrefix, h.w.machine(h.id), l.number)
	logger := slog.New(&lineHandler{l: h.w.lines, who: name})
	n, err := node.Start(l.ctx, c, logger, node.Options{
		FS: l.fault, Listen: l.net.Listen, Dial: l.net.Dial, Leader: l.leader, Follow: l.followed, Store: l.store(),
		Now: l.clock,
	})
	if err == nil {
		l.node.Store(n)
		if err = n.Ready(l.ctx); err == nil {
			l.ready.Store(true)
			err = n.Wait(l.ctx)
		}
	}
	if l.ctx.Err() == nil {
		h.w.lines.logf("node %d exits: %v", h.id, err)
		h.w.coverage.excuse(nodeExited)
		if l.number > 200 { // restarts have no pause after healing, and would fill the memory
			h.w.fail(fmt.Errorf("node %d keeps exiting: %w", h.id, err))
		} else {
			go h.crashFor(l, vfs.LoseNothing, false, time.Second, func() {
				if !l.ready.Load() && l.broken.Load() == nil {
					h.replaceDamagedDisks()
				}
			})
		}
		<-l.ctx.Done()
	}
	h.mu.Lock()
	stopping := l.stopping
	h.mu.Unlock()
	if stopping != nil {
		<-stopping
	} else if n != nil {
		n.Kill()
	}
}

// crash kills a process, drops unsynced data according to loss, and restarts it after pause.
func (h *host) crash(l *process, loss vfs.Loss, off bool, pause time.Duration) bool {
	return h.crashFor(l, loss, off, pause, func() {})
}

// crashFor is like crash, and calls whileDown before the restart.
func (h *host) crashFor(l *process, loss vfs.Loss, off bool, pause time.Duration, whileDown func()) bool {
	h.mu.Lock()
	if l == nil || h.process != l {
		h.mu.Unlock()
		return false
	}
	l.net.Disconnect(off)
	cut := func() { h.disks = h.disks.CrashClone(loss, h.w.seed+uint64(h.lives)*7919) }
	if loss == vfs.LoseNothing {
		cut()
	} else {
		h.destroyLocked(cut)
	}
	h.process = nil
	h.down = true
	h.mu.Unlock()
	l.cancel()
	whileDown()
	h.w.after(pause, h.start)
	return true
}

// stop shuts the process down cleanly and restarts it after pause.
func (h *host) stop(pause time.Duration) { h.stopFor(pause, func() {}) }

// stopFor is like stop, and calls whileDown before the restart. It returns false if the process could not be stopped.
func (h *host) stopFor(pause time.Duration, whileDown func()) bool {
	h.mu.Lock()
	l := h.process
	if l == nil || !l.ready.Load() || h.down {
		h.mu.Unlock()
		return false
	}
	h.down = true
	l.stopping = make(chan struct{})
	h.mu.Unlock()
	l.node.Load().Stop()
	close(l.stopping)
	h.mu.Lock()
	if h.process != l {
		h.mu.Unlock()
		return false // it crashed meanwhile
	}
	l.net.Disconnect(false)
	h.process = nil
	h.mu.Unlock()
	l.cancel()
	<-l.ended
	whileDown()
	h.w.after(pause, h.start)
	return true
}

// has reports whether a file or directory is on the machine's disks.
func (h *host) has(name string) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	_, err := h.disks.Stat(name)
	return err == nil
}

// wipe replaces disks of a machine that is down with empty ones.
func (h *host) wipe(dirs ...string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.destroyLocked(func() {
		for _, dir := range dirs {
			must(errors.Join(h.disks.RemoveAll(dir), h.disks.MkdirAll(dir, 0o755), h.disks.SyncDir("/")))
		}
	})
	h.wiped = time.Now()
}

// must panics if an operation on simulated disks fails, which only a bug in the simulator can cause.
func must(err error) {
	if err != nil {
		panic(err)
	}
}

// lost returns when the host last lost records. If flushed is set, only the loss of synced records counts.
func (h *host) lost(flushed bool) time.Time {
	h.mu.Lock()
	defer h.mu.Unlock()
	if flushed {
		return h.wiped
	}
	return h.loss
}

func (h *host) now() *process {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.process
}

// node returns the running node, or nil if none is assembled.
func (h *host) node() *node.Node {
	if l := h.now(); l != nil {
		return l.node.Load()
	}
	return nil
}

func (l *process) hasOfflineDirectory() bool {
	return l.ready.Load() && slices.ContainsFunc(l.node.Load().Replicas().DescribeLogDirs(),
		func(d replica.LogDirDescription) bool { return d.Err != nil })
}

// followed counts follower events and checks that no leader sends records below the follower's log end offset or epoch.
func (l *process) followed(e replica.FollowEvent) {
	l.h.w.coverage.followed(e)
	// A former leader whose own epoch has no records is also told of a divergence, but truncates nothing.
	l.observe(e.Partition, e.Truncation != nil && e.Truncation.To < e.Partition.Positions().End)
	l.circling.Lock()
	if e.Truncation == nil && !e.Response.Diverging && e.Step == partitionstate.FollowAppend {
		delete(l.circles, e.Partition)
	} else if e.Truncation != nil {
		if l.circles == nil {
			l.circles = map[*replica.Partition]int{}
		}
		l.circles[e.Partition]++
		if l.circles[e.Partition] > 200 {
			l.h.w.fail(
				fmt.Errorf("node %d, %s-%d: told %d times without end that its history differs, last at (%d, %d)",
					l.h.id, e.Partition.Topic(), e.Partition.ID(), l.circles[e.Partition], e.Leader.Epoch,
					e.Leader.Offset))
		}
	}
	l.circling.Unlock()
	var offset *log.UnexpectedOffsetError
	var epoch *log.UnexpectedEpochError
	if errors.As(e.Err, &offset) || errors.As(e.Err, &epoch) {
		l.h.w.fail(fmt.Errorf("node %d, %s-%d: %w", l.h.id, e.Partition.Topic(), e.Partition.ID(), e.Err))
	}
}

// leader wraps a fetcher's leader to inject delays and errors that Stele leaders never return.
func (l *process) leader(id int32, inner replica.Leader) replica.Leader {
	return &badLeader{
		Leader: inner, l: l, rng: rand.New(rand.NewPCG(l.h.w.seed, uint64(l.h.id)<<32|uint64(l.number)<<16|uint64(id))),
	}
}

type badLeader struct {
	replica.Leader
	l   *process
	rng *rand.Rand
}

func (b *badLeader) Fetch(ctx context.Context, asked []replica.FollowQuery, endWait <-chan struct{}) ([]replica.Followed, error) {
	answers, err := b.Leader.Fetch(ctx, asked, endWait)
	if late := time.Duration(b.l.lagging.Load()); late > 0 {
		timer := time.NewTimer(late)
		select {
		case <-timer.C:
		case <-ctx.Done():
		}
		timer.Stop()
	}
	for i := range answers {
		if answers[i].Diverging && b.rng.IntN(4) == 0 {
			b.blur(&answers[i])
		}
	}
	if rotten := int(b.l.rotten.Load()); rotten > 0 {
		for i := range answers {
			if b.rng.IntN(1000) < rotten {
				b.corrupt(&answers[i], asked)
			}
		}
	}
	return answers, err
}

// blur removes the diverging epoch from a response, or replaces it with one unknown to the follower. Stele leaders do
// neither. It never causes more truncation than the original response.
func (b *badLeader) blur(a *replica.Followed) {
	switch b.rng.IntN(3) {
	case 0:
		a.DivergingEpoch.Epoch = partitionstate.NoEpoch
	case 1:
		a.DivergingEpoch.Epoch = math.MaxInt32
	case 2:
		n := b.l.node.Load()
		if n == nil {
			return
		}
		if p, err := n.Replicas().PartitionByID(a.TopicID, a.Partition); err == nil &&
			p.Positions().HighWatermark >= a.DivergingEpoch.Offset {
			a.DivergingEpoch = partitionstate.OffsetAndEpoch{Offset: partitionstate.NoOffset, Epoch: partitionstate.NoEpoch}
		}
	}
}

// corrupt damages a response in a way that a follower must tolerate.
func (b *badLeader) corrupt(a *replica.Followed, asked []replica.FollowQuery) {
	if a.Err != nil || a.Diverging {
		return
	}
	switch b.rng.IntN(7) {
	case 6: // as from a leader that was just re-elected
		for _, q := range asked {
			if q.TopicID == a.TopicID && q.Partition == a.Partition && len(a.Records) > batchHeader {
				a.Records = append([]byte(nil), a.Records...)
				binary.BigEndian.PutUint32(a.Records[12:], uint32(q.CurrentLeaderEpoch)+1)
			}
		}
	case 0, 1, 2:
		if len(a.Records) > batchHeader {
			// Corrupt only bytes covered by the CRC, which excludes the base offset and leader epoch.
			size := min(len(a.Records), 12+int(binary.BigEndian.Uint32(a.Records[8:])))
			a.Records = append([]byte(nil), a.Records...)
			a.Records[21+b.rng.IntN(size-21)] ^= 1 << b.rng.IntN(8)
		}
	case 3:
		a.Err, a.Records = fmt.Errorf("%w: as said by the leader", partitionstate.ErrCorrupt), nil
	case 4:
		a.Err, a.Records = partitionstate.ErrOffsetMovedToTieredStorage, nil
	case 5:
		a.Err, a.Records = fmt.Errorf("%w: something unknown", partitionstate.ErrLeaderFailed), nil
	}
}

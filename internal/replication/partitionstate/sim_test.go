package partitionstate

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/stelelog/stele/internal/storage/leaderepoch"
)

// simRecord is a uniquely numbered record with its leader epoch.
type simRecord struct {
	epoch  int32
	number int
}

// simBroker is a broker's log, replication state and metadata.
type simBroker struct {
	id      int32
	up      bool
	epoch   int64
	state   *State
	records []simRecord
	epochs  leaderepoch.Cache
	hw      int64
	failed  bool // its fetcher gave up until the next leader epoch
}

func (b *simBroker) end() int64 { return int64(len(b.records)) }

func (b *simBroker) positions() Positions {
	return Positions{HighWatermark: b.hw, LastStable: b.hw, End: b.end()}
}

func (b *simBroker) append(r simRecord) {
	next, _, err := b.epochs.Assign(r.epoch, b.end())
	if err != nil {
		panic(err)
	}
	b.epochs = next
	b.records = append(b.records, r)
}

func (b *simBroker) truncate(to int64) {
	b.records = b.records[:min(to, b.end())]
	b.epochs = b.epochs.TruncateFromEnd(min(to, b.end()))
	b.hw = min(b.hw, b.end())
}

func (b *simBroker) fetchPosition() FollowPosition {
	p := FollowPosition{FetchOffset: b.end(), CurrentLeaderEpoch: b.state.Role().LeaderEpoch, LastFetchedEpoch: NoEpoch}
	if last, ok := b.epochs.Latest(); ok {
		p.LastFetchedEpoch = last.Epoch
	}
	return p
}

// simFetch is an in-flight Fetch, which may be stale on arrival.
type simFetch struct {
	from, to    int32
	brokerEpoch int64
	requested   FollowPosition
}

// cluster is three brokers, a controller that elects only cleanly, and the in-flight messages.
type cluster struct {
	t         *rapid.T
	now       time.Time
	brokers   map[int32]*simBroker
	truth     LeaderAndISR // the controller's
	fetches   []simFetch
	changes   []AlterPartition
	committed []int // numbers of the records that some leader's high watermark has passed, by offset
	number    int
}

func newCluster(t *rapid.T) *cluster {
	all := []int32{1, 2, 3}
	c := &cluster{
		t: t, now: t0, brokers: map[int32]*simBroker{}, truth: LeaderAndISR{Leader: 1, Replicas: all, ISR: all},
	}
	minISR := rapid.IntRange(1, 3).Draw(t, "min isr")
	for _, id := range all {
		c.brokers[id] = &simBroker{id: id, up: true, epoch: int64(id), state: NewState(id, "t", 0, minISR)}
		c.learn(c.brokers[id])
	}
	return c
}

func (c *cluster) lookup(id int32) (BrokerStatus, bool) {
	b := c.brokers[id]
	return BrokerStatus{Epoch: b.epoch, Fenced: !b.up}, true
}

func (c *cluster) draw(name string) *simBroker {
	return c.brokers[rapid.Int32Range(1, 3).Draw(c.t, name)]
}

// learn applies the controller's current state to a broker.
func (c *cluster) learn(b *simBroker) {
	if c.truth.Leader == b.id {
		start, ok := b.state.BecomeLeader(c.truth, b.end(), c.now)
		if ok && start.NewEpoch {
			next, _, err := b.epochs.Assign(c.truth.LeaderEpoch, start.EpochStart)
			if err != nil {
				c.t.Fatal(err)
			}
			b.epochs = next
			// Main invariant: a cleanly elected leader has every committed record.
			for offset, number := range c.committed {
				if int64(offset) >= b.end() || b.records[offset].number != number {
					c.t.Fatalf("broker %d leads epoch %d without committed record %d at offset %d", b.id,
						c.truth.LeaderEpoch, number, offset)
				}
			}
		}
		c.advance(b)
		return
	}
	latest, known := b.epochs.Latest()
	if start, ok := b.state.BecomeFollower(c.truth, b.positions(), latest.Epoch, known); ok && start.Restart {
		b.failed = false
		if start.Truncate {
			b.truncate(start.FetchOffset)
		}
	}
}

// advance raises a leader's high watermark and checks that committed records never change.
func (c *cluster) advance(b *simBroker) {
	next, ok := b.state.NextHighWatermark(b.hw, b.end(), c.now, lag, c.lookup)
	if !ok {
		return
	}
	b.hw = next
	for offset := range int(next) {
		number := b.records[offset].number
		switch {
		case offset == len(c.committed):
			c.committed = append(c.committed, number)
		case c.committed[offset] != number:
			c.t.Fatalf("broker %d in epoch %d commits record %d at offset %d, which had %d", b.id,
				b.state.Role().LeaderEpoch, number, offset, c.committed[offset])
		}
	}
}

// decide applies one partition change on the controller.
func (c *cluster) decide(change func(*LeaderAndISR)) {
	next := c.truth
	next.ISR = slices.Clone(next.ISR)
	change(&next)
	next.PartitionEpoch++
	if next.Leader != c.truth.Leader {
		next.LeaderEpoch++
	}
	c.truth = next
}

// elect gives a leaderless partition the first live member of the ISR.
func (c *cluster) elect(p *LeaderAndISR) {
	for _, id := range p.ISR {
		if c.brokers[id].up {
			p.Leader = id
			return
		}
	}
	p.Leader = -1
}

// stop kills a broker; the controller fences it, takes it out of the ISR unless it is the last one, and elects.
func (c *cluster) stop(b *simBroker) {
	b.up = false
	c.decide(func(p *LeaderAndISR) {
		if len(p.ISR) > 1 {
			p.ISR = slices.DeleteFunc(p.ISR, func(id int32) bool { return id == b.id })
		}
		if p.Leader == b.id {
			c.elect(p)
		}
	})
}

// start brings it back as a new incarnation with its records, and a high watermark as old as its checkpoint; or, when
// it is not in the ISR, perhaps with an empty disk.
func (c *cluster) start(b *simBroker) {
	b.up, b.failed = true, false
	b.epoch += 10
	if !slices.Contains(c.truth.ISR, b.id) && rapid.IntRange(0, 3).Draw(c.t, "disk lost at 0") == 0 {
		b.truncate(0)
		b.epochs = leaderepoch.Cache{}
	}
	b.hw = rapid.Int64Range(0, b.hw).Draw(c.t, "checkpointed hw")
	minISR := b.state.minISR
	b.state = NewState(b.id, "t", 0, minISR)
	if c.truth.Leader == -1 {
		c.decide(c.elect)
	}
	c.learn(b)
}

// arrive delivers the i-th in-flight fetch.
func (c *cluster) arrive(i int) {
	f := c.fetches[i]
	c.fetches = slices.Delete(c.fetches, i, i+1)
	leader, follower := c.brokers[f.to], c.brokers[f.from]
	if !leader.up {
		return
	}
	response, decision, sent, hw := FollowResponse{}, FetchDecision{}, []simRecord(nil), leader.hw
	role := leader.state.Role()
	q := FetchQuery{
		ReplicaID: f.from, CurrentLeaderEpoch: f.requested.CurrentLeaderEpoch, FetchOffset: f.requested.FetchOffset,
		LastFetchedEpoch: f.requested.LastFetchedEpoch,
	}
	response.Err = role.CheckFetchRole(q)
	if response.Err == nil {
		decision, response.Err = role.CheckFetchOffset(q, leader.positions(), leader.epochs)
	}
	if response.Err == nil && decision.Diverging {
		response.Diverging = true
	} else if response.Err == nil {
		n := rapid.Int64Range(0, leader.end()-f.requested.FetchOffset).Draw(c.t, "records")
		sent = slices.Clone(leader.records[f.requested.FetchOffset : f.requested.FetchOffset+n])
		response.Err = leader.state.UpdateFollower(FollowerFetch{ReplicaID: f.from, BrokerEpoch: f.brokerEpoch,
			FetchOffset: f.requested.FetchOffset,
			LeaderEnd:   leader.end(), At: c.now}, c.lookup)
		if response.Err == nil {
			if change, ok := leader.state.ProposeExpand(f.from, leader.hw, c.lookup); ok {
				c.changes = append(c.changes, change)
			}
			c.advance(leader)
		}
	}
	// Only the incarnation that sent the fetch receives the response.
	if !follower.up || follower.epoch != f.brokerEpoch || follower.state.Role().Kind != RoleFollower ||
		follower.failed {
		return
	}
	switch step := Follow(f.requested, follower.fetchPosition(), response); step {
	case FollowAppend:
		for _, r := range sent {
			follower.append(r)
		}
		follower.hw = FollowerHighWatermark(hw, follower.positions())
	case FollowTruncate:
		follower.truncate(TruncationFor(decision.DivergingEpoch, follower.epochs, follower.hw, follower.end()).To)
	case FollowRange:
		switch step, to := OutOfRange(follower.end(), leader.end(), 0); step {
		case RangeTruncate, RangeStartOver:
			follower.truncate(to)
		}
	case FollowStop:
		follower.failed = true
	case FollowIgnore, FollowBackoff:
	default:
		c.t.Fatalf("step %d on %v", step, response.Err)
	}
}

// alter delivers the i-th in-flight ISR change. The response may be lost.
func (c *cluster) alter(i int) {
	change := c.changes[i]
	c.changes = slices.Delete(c.changes, i, i+1)
	code := int16(0)
	for _, m := range change.NewISR {
		if b := c.brokers[m.ID]; !b.up || (m.BrokerEpoch != -1 && m.BrokerEpoch != b.epoch) {
			code = 107
		}
	}
	switch {
	case change.LeaderEpoch != c.truth.LeaderEpoch:
		code = 74
	case change.PartitionEpoch != c.truth.PartitionEpoch:
		code = 95
	}
	sender := c.truth.Leader
	if code == 0 {
		c.decide(func(p *LeaderAndISR) {
			p.ISR = nil
			for _, m := range change.NewISR {
				p.ISR = append(p.ISR, m.ID)
			}
		})
	}
	if sender < 0 || rapid.Bool().Draw(c.t, "answer lost") {
		return
	}
	if b := c.brokers[sender]; b.up {
		b.state.AlterPartitionDone(change, AlterOutcomeOf(code), c.truth)
		c.advance(b)
	}
}

// check verifies the log invariants.
func (c *cluster) check() {
	for _, a := range c.brokers {
		if a.hw > a.end() || a.hw < 0 {
			c.t.Fatalf("broker %d: high watermark %d, end %d", a.id, a.hw, a.end())
		}
		for i := 1; i < len(a.records); i++ {
			if a.records[i].epoch < a.records[i-1].epoch {
				c.t.Fatalf("broker %d: epochs fall at offset %d", a.id, i)
			}
		}
		for _, b := range c.brokers {
			// Same (offset, epoch): the same records up to it.
			for i := min(len(a.records), len(b.records)) - 1; i >= 0; i-- {
				if a.records[i].epoch == b.records[i].epoch {
					if !slices.Equal(a.records[:i+1], b.records[:i+1]) {
						c.t.Fatalf("brokers %d and %d differ below offset %d of epoch %d:\n%v\n%v", a.id, b.id, i,
							a.records[i].epoch, a.records, b.records)
					}
					break
				}
			}
		}
	}
}

// TestNoCommittedRecordIsLost drives three brokers through crashes, clean elections, delayed metadata, delayed and late
// fetches and lost AlterPartition responses, at any min.insync.replicas: replicas that share (offset, epoch) share all
// before it (P4), and a record that a high watermark has passed is in the log of every later leader (P5). At the end,
// with everyone up, all logs become equal. One planted bug in the core takes up to a thousand runs to show.
func TestNoCommittedRecordIsLost(t *testing.T) {
	t.Parallel()
	for range 10 {
		rapid.Check(t, runCluster)
	}
}

func runCluster(t *rapid.T) {
	c := newCluster(t)
	produce := func() {
		if b := c.draw("leader"); b.up && b.state.Role().Kind == RoleLeader {
			c.number++
			b.append(simRecord{b.state.Role().LeaderEpoch, c.number})
			c.advance(b)
		}
	}
	fetch := func(b *simBroker) {
		r := b.state.Role()
		if b.up && r.Kind == RoleFollower && r.Leader > 0 && !b.failed {
			c.fetches = append(c.fetches, simFetch{b.id, r.Leader, b.epoch, b.fetchPosition()})
		}
	}
	t.Repeat(map[string]func(*rapid.T){
		"produce":  func(*rapid.T) { produce() },
		"produce2": func(*rapid.T) { produce() },
		"fetch":    func(*rapid.T) { fetch(c.draw("follower")) },
		"arrive": func(t *rapid.T) {
			if len(c.fetches) > 0 {
				c.arrive(rapid.IntRange(0, len(c.fetches)-1).Draw(t, "which"))
			}
		},
		"replicate": func(*rapid.T) {
			if b := c.draw("follower"); b.state.Role().Leader > 0 {
				fetch(b)
				if len(c.fetches) > 0 {
					c.arrive(len(c.fetches) - 1)
				}
			}
		},
		"shrink": func(*rapid.T) {
			b := c.draw("leader")
			if change, ok := b.state.ProposeShrink(b.end(), c.now, lag, c.lookup); ok && b.up {
				c.changes = append(c.changes, change)
			}
		},
		"alter": func(t *rapid.T) {
			if len(c.changes) > 0 {
				c.alter(rapid.IntRange(0, len(c.changes)-1).Draw(t, "which"))
			}
		},
		"metadata": func(*rapid.T) {
			if b := c.draw("broker"); b.up {
				c.learn(b)
			}
		},
		"stop": func(*rapid.T) {
			if b := c.draw("broker"); b.up {
				c.stop(b)
			}
		},
		"start": func(*rapid.T) {
			if b := c.draw("broker"); !b.up {
				c.start(b)
			}
		},
		"wait": func(t *rapid.T) { c.now = c.now.Add(time.Duration(rapid.IntRange(1, 40).Draw(t, "s")) * time.Second) },
		"":     func(*rapid.T) { c.check() },
	})
	// Restart all brokers and stop injecting faults.
	for _, id := range []int32{1, 2, 3} {
		if b := c.brokers[id]; !b.up {
			c.start(b)
		}
	}
	c.fetches, c.changes = nil, nil
	for range 200 {
		for _, id := range []int32{1, 2, 3} {
			c.learn(c.brokers[id])
			fetch(c.brokers[id])
			for len(c.fetches) > 0 {
				c.arrive(0)
			}
			for len(c.changes) > 0 {
				c.alter(0)
			}
		}
		c.check()
	}
	logs := ""
	for _, id := range []int32{1, 2, 3} {
		logs += fmt.Sprintln(c.brokers[id].records)
	}
	lead := c.brokers[c.truth.Leader]
	for _, b := range c.brokers {
		if !slices.Equal(b.records, lead.records) {
			t.Fatalf("the logs do not become equal:\n%s", logs)
		}
	}
}

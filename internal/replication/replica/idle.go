package replica

import (
	"slices"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/replication/partitionstate"
)

// idleFraction limits the time for which a partition stays idle to this fraction of replica.lag.time.max.ms. Only a
// read records that a follower is caught up, so a longer time would use up the follower's allowance for lag.
const idleFraction = 8

// IdlePartitions tracks the partitions that the fetches of one follower's session need not read: the follower is in the
// ISR and has everything, and nothing has changed since. The cost of a fetch then depends on the partitions with
// traffic, not on all that two brokers share.
//
// Every partition becomes active again after a few seconds, so an abandoned session needs no cleanup. It is safe for
// concurrent use.
type IdlePartitions struct {
	woken signal // set while changes has an active partition

	mu      sync.Mutex
	watches map[*Partition]*idleWatch
	changes []IdleChange
	expires bool // the timer of expire is running
}

// IdleChange says that a partition has become idle, or active again.
type IdleChange struct {
	Partition kafka.TopicIDPartition
	Idle      bool
}

// idleWatch is the state of a partition when it became idle.
type idleWatch struct {
	watch
	owner *IdlePartitions
	p     *Partition
	role  *partitionstate.Role
	pos   partitionstate.Positions
}

// NewIdlePartitions returns a set in which all partitions are active.
func NewIdlePartitions() *IdlePartitions {
	return &IdlePartitions{woken: newSignal(), watches: map[*Partition]*idleWatch{}}
}

// TakeChanges returns the changes since the last call, oldest first.
func (s *IdlePartitions) TakeChanges() (changes []IdleChange) {
	s.mu.Lock()
	defer s.mu.Unlock()
	select {
	case <-s.woken:
	default:
	}
	changes, s.changes = s.changes, nil
	return changes
}

// markIdle adds the partitions of a completed fetch for which the response brings the follower up to date.
func (m *Manager) markIdle(req *FetchRequest, res *FetchResult) {
	for i := range res.Partitions {
		in, out := &req.Partitions[i], &res.Partitions[i]
		if out.Err != nil || out.HasDiverging || out.HighWatermark != in.FetchOffset {
			// The follower must act on this response, or does not have exactly the committed records.
			continue
		}
		p, err := m.find(in.Topic, in.TopicID, in.Partition)
		if err != nil {
			continue
		}
		role, pos := p.Role(), p.Positions()
		// A follower outside the ISR must keep being read, because only a read proposes to add it.
		inSync := role.LeaderEpoch == in.CurrentLeaderEpoch && slices.Contains(role.ISR, req.ReplicaID)
		// The log may have changed since the response was made.
		upToDate := pos.End == in.FetchOffset && pos.HighWatermark == pos.End && pos.LogStart == out.LogStartOffset
		if inSync && upToDate {
			req.Idle.add(&idleWatch{owner: req.Idle, p: p, role: role, pos: pos}, m.o.ReplicaLagMax/idleFraction)
		}
	}
}

func (s *IdlePartitions) add(w *idleWatch, limit time.Duration) {
	w.watch = watch{kind: boundAny, waiter: w}
	s.mu.Lock()
	if old := s.watches[w.p]; old != nil {
		old.remove()
	}
	s.watches[w.p] = w
	s.changes = append(s.changes, IdleChange{w.p.key(), true})
	w.p.wait.add(&w.watch)
	if !s.expires {
		// One timer serves all partitions, so some become active before their limit. That only costs a read.
		s.expires = true
		time.AfterFunc(limit, s.expire)
	}
	s.mu.Unlock()
	w.wake() // the partition may have changed before the watch was added
}

// wake makes the partition active if it has changed. The fetches of other followers cause calls without a change.
func (w *idleWatch) wake() {
	if w.p.Role() == w.role && w.p.Positions() == w.pos && w.p.Err() == nil {
		return
	}
	s := w.owner
	s.mu.Lock()
	defer s.mu.Unlock()
	// Another call, or the timer, may have made it active already, and a later watch may have replaced this one.
	if s.watches[w.p] == w {
		s.activateLocked(w)
	}
}

func (s *IdlePartitions) expire() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.expires = false
	for _, w := range s.watches {
		s.activateLocked(w)
	}
}

func (s *IdlePartitions) activateLocked(w *idleWatch) {
	w.remove()
	delete(s.watches, w.p)
	s.changes = append(s.changes, IdleChange{w.p.key(), false})
	s.woken.wake()
}

package quorum

import (
	"sync"
)

// Status is an immutable snapshot of this node's view of the quorum.
type Status struct {
	// LeaderID is the node that leads, -1 while none is known. LeaderEpoch is raft's term.
	LeaderID    int32
	LeaderEpoch int32
	// Leading is set on the leader. Active is set once it has also applied all earlier terms and committed its
	// activation records.
	Leading, Active bool
	// HighWatermark is the offset below which all records are committed and applied locally, or -1 if unknown.
	HighWatermark int64
	// Voters are the members as of the high watermark.
	Voters []Voter
	// Voting is true if this node is one of the Voters, and the change that added it is complete.
	Voting bool

	closing   bool         // the host is stopping
	snapshots []SnapshotID // oldest first
	// storedVoters are the voters on the disk at the start. Unlike Voters, they have the former address of this node.
	storedVoters []Voter
	changed      chan struct{}
}

// Changed returns a channel that is closed when a newer Status is published.
func (s *Status) Changed() <-chan struct{} { return s.changed }

// voter returns the voter with the given node ID.
func (s *Status) voter(nodeID int32) (Voter, bool) {
	for _, v := range s.Voters {
		if v.VoterID == nodeID {
			return v, true
		}
	}
	return Voter{}, false
}

// checkEpoch verifies that this node is the running leader of the given epoch.
func (s *Status) checkEpoch(epoch int32) error {
	// The epoch comes first: its errors tell the fetcher which side has outdated information.
	switch {
	case epoch < s.LeaderEpoch:
		return &FencedLeaderEpochError{Requested: epoch, Current: s.LeaderEpoch}
	case epoch > s.LeaderEpoch:
		return &UnknownLeaderEpochError{Requested: epoch, Current: s.LeaderEpoch}
	case !s.Leading:
		return ErrNotLeaderOrFollower
	case s.closing:
		// A fetch that is waiting ends at once, and its sender looks for the next leader.
		return ErrBrokerNotAvailable
	}
	return nil
}

// statusBoard holds the newest status. One goroutine changes it, any may read it and wait for the next.
type statusBoard struct {
	mu  sync.Mutex
	cur *Status
}

func newStatusBoard(s Status) *statusBoard {
	s.changed = make(chan struct{})
	return &statusBoard{cur: &s}
}

// get returns the newest status, which the caller must not modify.
func (b *statusBoard) get() *Status {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.cur
}

// update publishes a modified copy of the status and wakes all waiters.
func (b *statusBoard) update(change func(*Status)) {
	b.mu.Lock()
	defer b.mu.Unlock()
	next := *b.cur
	change(&next)
	next.changed = make(chan struct{})
	old := b.cur
	b.cur = &next
	close(old.changed)
}

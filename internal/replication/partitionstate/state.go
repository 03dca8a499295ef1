package partitionstate

import (
	"slices"
	"time"

	"github.com/stelelog/stele/internal/base/invariant"
)

// NoLeader is the leader ID of a partition that has none.
const NoLeader int32 = -1

// noBrokerEpoch is the broker epoch of a follower that has not fetched yet, or whose Fetch version has no such field.
const noBrokerEpoch int64 = -1

// Sentinel replica IDs in Fetch and ListOffsets.
const (
	ConsumerID      int32 = -1 // an ordinary consumer
	DebugConsumerID int32 = -2 // a consumer that may query a follower
	FutureReplicaID int32 = -3 // a replica being moved to another log directory
)

// NoEpoch is the absent leader epoch, NoOffset the absent offset, on the wire and in results.
const (
	NoEpoch  int32 = -1
	NoOffset int64 = -1
)

// RoleKind is a broker's role for a partition.
type RoleKind int8

// The roles. [State.NextRole] describes the transitions.
const (
	// RoleNone is the role until the partition's metadata is first applied, and after State.UndoLeaderStart.
	RoleNone RoleKind = iota
	// RoleLeader appends and serves all requests.
	RoleLeader
	// RoleFollower replicates from the leader. It is also the role while the partition has no leader.
	RoleFollower
	// RoleElected is a replica that the controller has made leader, but that may lack records that are in the remote
	// tier. It neither appends nor serves fetches until its log has been compared with the remote log.
	RoleElected
)

func (k RoleKind) String() string {
	switch k {
	case RoleLeader:
		return "leader"
	case RoleFollower:
		return "follower"
	case RoleElected:
		return "elected"
	default:
		return "none"
	}
}

// LeaderAndISR is a partition's state as committed by the controller. Its slices must not be modified once passed to a
// State.
type LeaderAndISR struct {
	Leader         int32 // -1 none
	LeaderEpoch    int32
	PartitionEpoch int32
	Replicas       []int32
	ISR            []int32
	ELR            []int32 // eligible leader replicas (KIP-966)
	Recovering     bool    // leader recovery state after an unclean election (KIP-704)
	Mirror         MirrorMode
}

// Electable reports whether a replica is in the ISR or the ELR. The controller elects such a replica without looking at its
// log, which must therefore keep every committed record.
func (p *LeaderAndISR) Electable(replica int32) bool {
	return slices.Contains(p.ISR, replica) || slices.Contains(p.ELR, replica)
}

// Role is the part of a partition's state that its readers need. A Role is immutable: each change makes a
// new one, so it may be read without a lock.
type Role struct {
	Topic     string
	Partition int32
	Kind      RoleKind
	LeaderAndISR
	// EpochStart is the log end offset at the moment this broker took over LeaderEpoch; -1 unless Kind is RoleLeader.
	EpochStart int64
	// LeadingSince is the first epoch of this broker's uninterrupted leadership, or -1 if it is not leader. Records
	// appended in earlier epochs may have been truncated.
	LeadingSince int32
	// Unclean is set in RoleElected if an unclean election has taken place since the replica began to wait.
	Unclean bool
	// Rewinds rises before and after this replica truncates its own log as the leader of a mirror; see State.BeginRewind.
	Rewinds int
}

// Current returns the leader to which clients are referred, and the leader epoch.
func (r *Role) Current() LeaderAndEpoch {
	if r.Kind == RoleElected {
		// A client that was referred to this broker would only be rejected again.
		return LeaderAndEpoch{Leader: NoLeader, Epoch: r.LeaderEpoch}
	}
	return LeaderAndEpoch{Leader: r.Leader, Epoch: r.LeaderEpoch}
}

// HasLedSince reports whether this broker leads, and has done so without interruption since leaderEpoch. Only then are
// the records that it appended in that epoch certain to be still in its log.
func (r *Role) HasLedSince(leaderEpoch int32) bool {
	return r.Kind == RoleLeader && r.LeadingSince <= leaderEpoch
}

// Positions are the offsets of a partition's local log at one moment.
//
// Invariant: LogStart <= LocalLogStart <= End, LogStart <= HighWatermark <= End, LastStable <= HighWatermark.
type Positions struct {
	LogStart, LocalLogStart, HighWatermark, LastStable, End int64
	// AckEnd is the offset up to which records may be acknowledged: End, unless a flush required by flush.messages is
	// pending.
	AckEnd int64
	// EpochsVerified is set if the leader epochs of the remote records are known to be complete; see EpochLost.
	EpochsVerified bool
}

// Progress is the leader's view of one follower.
type Progress struct {
	ID          int32
	BrokerEpoch int64 // broker epoch of the last fetch, -1 if unknown
	End         int64 // log end offset as of its last fetch, -1 unknown: it then holds back the high watermark
	LogStart    int64 // log start offset as of its last fetch, -1 unknown
	// LastCaughtUp is when the replica was last known to hold everything the leader had. Zero: never.
	LastCaughtUp time.Time

	// lastFetch is the time of the last fetch, and lastFetchLeaderEnd the leader's log end offset at that time.
	lastFetch          time.Time
	lastFetchLeaderEnd int64
	// joinRejected is set if the controller rejected the last ISR expansion with this replica, for example because its
	// disk is full. The high watermark then does not wait for the replica to join.
	joinRejected bool
}

// caughtUp reports whether the replica is at the leader's log end or was caught up within lag.
func (p *Progress) caughtUp(leaderEnd int64, now time.Time, lag time.Duration) bool {
	return p.End == leaderEnd || now.Sub(p.LastCaughtUp) <= lag
}

// BrokerStatus is a broker's state in the cluster metadata.
type BrokerStatus struct {
	Epoch        int64 // broker epoch
	Fenced       bool
	ShuttingDown bool
	Rack         string // "" none
	// DiskStalled is set while the broker is demoted for a stalled or very slow disk.
	DiskStalled bool
	// ReplicaOffline is set if the broker's replica of this partition is in a failed log directory (KIP-858).
	ReplicaOffline bool
}

// BrokerLookup finds a registered broker. ok is false when it is not registered.
type BrokerLookup func(id int32) (status BrokerStatus, ok bool)

// State is the replication state of one partition on one broker. It is pure, and not safe for concurrent
// use: its owner guards it.
//
// Invariants: leader epoch and partition epoch never fall; at most one ISR change is in flight; followers holds
// one entry for each replica but self, in the order of Replicas, and is empty unless the role is leader.
type State struct {
	self      int32
	minISR    int // the configured min.insync.replicas
	role      *Role
	followers []Progress
	pending   *pendingISR // nil unless an ISR change is in flight
	tier      tierWait
	rewinds   int // see Role.Rewinds
}

// pendingISR is an ISR change in flight.
type pendingISR struct {
	kind   isrChangeKind
	change AlterPartition
}

// isrChangeKind is the purpose of an ISR change.
type isrChangeKind int8

const (
	isrExpand isrChangeKind = iota // adds one follower
	isrShrink                      // removes lagging followers
	isrResign                      // removes the leader
)

// NewState returns a State with no role and leader epoch -1. minISR is the topic's min.insync.replicas (>= 1).
func NewState(self int32, topic string, partition int32, minISR int) *State {
	return &State{self: self, minISR: minISR, role: &Role{
		Topic: topic, Partition: partition, EpochStart: NoOffset, LeadingSince: NoEpoch,
		LeaderAndISR: LeaderAndISR{Leader: NoLeader, LeaderEpoch: NoEpoch, PartitionEpoch: -1},
	}}
}

// Role returns the current role, which is immutable.
func (s *State) Role() *Role { return s.role }

// SetMinISR sets min.insync.replicas.
func (s *State) SetMinISR(n int) { s.minISR = n }

// Followers returns a copy of the followers' progress. It is empty unless this broker is leader.
func (s *State) Followers() []Progress { return slices.Clone(s.followers) }

// stale reports whether p has an older partition epoch. An equal epoch is accepted because a change may arrive both in
// metadata and in an AlterPartition response.
func (s *State) stale(p LeaderAndISR) bool { return p.PartitionEpoch < s.role.PartitionEpoch }

// LeaderStart is the work that the caller of BecomeLeader must do before serving requests.
type LeaderStart struct {
	// NewEpoch is set if a leader epoch starts. The log must persist (LeaderEpoch, EpochStart) before the epoch's first
	// batch.
	NewEpoch   bool
	EpochStart int64
}

// BecomeLeader makes this broker leader, or updates the ISR within the current epoch. end is the log end offset; the
// caller must block appends. If p is stale, nothing changes and ok is false.
func (s *State) BecomeLeader(p LeaderAndISR, end int64, now time.Time) (start LeaderStart, ok bool) {
	if s.stale(p) {
		return LeaderStart{}, false
	}
	wasLeader := s.role.Kind == RoleLeader
	newEpoch := !wasLeader || p.LeaderEpoch > s.role.LeaderEpoch
	next := Role{Kind: RoleLeader, LeaderAndISR: p, EpochStart: s.role.EpochStart, LeadingSince: s.role.LeadingSince}
	if newEpoch {
		next.EpochStart = end
	}
	if !wasLeader {
		next.LeadingSince = p.LeaderEpoch
	}
	// The leader recovery of KIP-704 needs no work; the next AlterPartition reports it as complete.
	next.Recovering = false

	s.followers = s.progressFor(p, end, now)
	// Keep the pending change if metadata only repeats the current state: the controller may have committed it, so a
	// joining replica must stay in the maximal ISR.
	if newEpoch || p.PartitionEpoch != s.role.PartitionEpoch {
		s.pending = nil
	}
	s.setRole(next)
	return LeaderStart{NewEpoch: newEpoch, EpochStart: next.EpochStart}, true
}

// UndoLeaderStart gives up the role after BecomeLeader has started an epoch whose work the caller could not finish. The
// next BecomeLeader starts that epoch again.
func (s *State) UndoLeaderStart() {
	s.followers = nil
	s.pending = nil
	s.setRole(Role{Kind: RoleNone, LeaderAndISR: s.role.LeaderAndISR, EpochStart: NoOffset, LeadingSince: NoEpoch})
}

// progressFor returns the followers' progress with which this broker leads in state p. It is called before the role
// changes.
func (s *State) progressFor(p LeaderAndISR, end int64, now time.Time) []Progress {
	newEpoch := p.LeaderEpoch > s.role.LeaderEpoch
	// If an epoch was skipped, another broker may have led and the followers may have truncated, so their recorded
	// progress is invalid.
	stillValid := s.role.Kind == RoleLeader && p.LeaderEpoch <= s.role.LeaderEpoch+1
	followers := make([]Progress, 0, len(p.Replicas))
	for _, id := range p.Replicas {
		if id == s.self {
			continue
		}
		inISR := slices.Contains(p.ISR, id)
		old := s.follower(id)
		leftISR := !inISR && slices.Contains(s.role.ISR, id)
		removedByLeader := s.pending != nil && slices.Contains(s.pending.change.Leaving, id)
		switch {
		case old == nil || !stillValid:
			followers = append(followers, unknownProgress(id, inISR, now))
		case newEpoch:
			followers = append(followers, old.measuredAnew(inISR, end, now))
		case leftISR && !removedByLeader:
			// The controller has removed it, as in a restart, and it was caught up a moment ago. If that still counted when it
			// returns, the high watermark would wait for it while it copies what it has missed, perhaps under a throttle.
			followers = append(followers, old.measuredAnew(inISR, end, now))
		default:
			followers = append(followers, *old)
		}
	}
	return followers
}

// unknownProgress returns the progress of a follower that has not fetched from this leader yet.
func unknownProgress(id int32, inISR bool, now time.Time) Progress {
	p := Progress{ID: id, BrokerEpoch: noBrokerEpoch, End: NoOffset, LogStart: NoOffset, lastFetchLeaderEnd: NoOffset}
	if inISR {
		// It gets replica.lag.time.max.ms to find the new leader. Otherwise the next check would remove it from the
		// ISR.
		p.LastCaughtUp = now
	}
	return p
}

// measuredAnew returns the progress with the same offsets, and with a lag that is measured from now on.
func (p Progress) measuredAnew(inISR bool, leaderEnd int64, now time.Time) Progress {
	p.lastFetchLeaderEnd = leaderEnd
	var caughtUp time.Time
	if inISR {
		// Its fetches are fenced until it learns of the epoch, which must not count as lag.
		caughtUp = now
	}
	p.lastFetch = caughtUp
	p.LastCaughtUp = caughtUp
	return p
}

// FollowerStart is the work that the caller of BecomeFollower or BecomeElected must do before it publishes the role.
type FollowerStart struct {
	// Restart is set if the role or leader epoch changed, so fetching must restart at FetchOffset.
	Restart bool
	// Truncate is set if the log has no epochs and must first be truncated to FetchOffset, its high watermark. This can
	// lose data, so it is never done when epochs are available (KIP-101).
	Truncate         bool
	FetchOffset      int64
	LastFetchedEpoch int32
}

// BecomeFollower makes this broker a follower of p.Leader, which may be -1. latest is the log's latest epoch, valid if
// known is set. If p is stale, nothing changes and ok is false.
func (s *State) BecomeFollower(p LeaderAndISR, pos Positions, latest int32, known bool) (start FollowerStart, ok bool) {
	return s.awaitRecords(Role{Kind: RoleFollower, LeaderAndISR: p}, pos, latest, known)
}

// awaitRecords enters a role in which the log is continued from another source: the leader, or the remote tier.
func (s *State) awaitRecords(next Role, pos Positions, latest int32, known bool) (start FollowerStart, ok bool) {
	if s.stale(next.LeaderAndISR) {
		return FollowerStart{}, false
	}
	start.Restart = next.LeaderEpoch > s.role.LeaderEpoch || next.Kind != s.role.Kind
	if known {
		// The source finds any divergence from the last epoch, so the whole log stays for now.
		start.FetchOffset = pos.End
		start.LastFetchedEpoch = latest
	} else {
		// Without an epoch to compare, only committed records are known to match the source's.
		start.FetchOffset = pos.HighWatermark
		start.LastFetchedEpoch = NoEpoch
		start.Truncate = start.Restart
	}
	s.followers = nil
	s.pending = nil
	next.EpochStart = NoOffset
	next.LeadingSince = NoEpoch
	s.setRole(next)
	return start, true
}

// setRole ends every transition. The followers and the pending change must already be those of next.
func (s *State) setRole(next Role) {
	previous := s.role
	next.Topic = previous.Topic
	next.Partition = previous.Partition
	next.Rewinds = s.rewinds
	s.role = &next
	if invariant.Enabled {
		s.checkTransition(previous)
		s.checkRole()
	}
}

// follower returns the progress of id, or nil if it is not a follower.
func (s *State) follower(id int32) *Progress {
	for i := range s.followers {
		if s.followers[i].ID == id {
			return &s.followers[i]
		}
	}
	return nil
}

// FollowerFetch is one Fetch of a follower that found no divergence and no error.
type FollowerFetch struct {
	ReplicaID   int32
	BrokerEpoch int64 // -1 not supplied
	FetchOffset int64 // = the follower's log end offset
	LogStart    int64 // the follower's log start offset, -1 not supplied
	LeaderEnd   int64 // the leader's log end offset when it read for this fetch
	At          time.Time
}

// UpdateFollower records a follower's fetch. It rejects non-replicas, and stale broker epochs because the restarted
// broker may have lost its log (KIP-903).
func (s *State) UpdateFollower(f FollowerFetch, brokers BrokerLookup) error {
	p := s.follower(f.ReplicaID)
	if p == nil {
		// This broker does not lead, or the fetcher is not one of the partition's replicas.
		return s.role.NotLeader()
	}
	if f.BrokerEpoch != noBrokerEpoch {
		if b, ok := brokers(f.ReplicaID); ok && b.Epoch > f.BrokerEpoch {
			// A delayed fetch of the broker's previous process says nothing about the log that it has now.
			return s.role.NotLeader()
		}
	}
	if f.FetchOffset >= f.LeaderEnd {
		p.LastCaughtUp = later(p.LastCaughtUp, f.At)
	} else if p.lastFetchLeaderEnd != NoOffset && f.FetchOffset >= p.lastFetchLeaderEnd {
		// Under steady writes a follower is never exactly at the log end. It now has all that the leader had at its
		// previous fetch, so it was caught up as of then.
		p.LastCaughtUp = later(p.LastCaughtUp, p.lastFetch)
	}
	p.BrokerEpoch = f.BrokerEpoch
	p.End = f.FetchOffset
	p.LogStart = f.LogStart
	p.lastFetch = f.At
	p.lastFetchLeaderEnd = max(f.LeaderEnd, p.lastFetchLeaderEnd)
	return nil
}

func later(a, b time.Time) time.Time {
	if b.After(a) {
		return b
	}
	return a
}

// RaiseMinISR sets min.insync.replicas to n unless it is higher already.
func (s *State) RaiseMinISR(n int) { s.SetMinISR(max(n, s.minISR)) }

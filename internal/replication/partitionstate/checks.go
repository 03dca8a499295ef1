package core

import (
	"slices"

	"github.com/stelelog/stele/internal/storage/leaderepoch"
)

// Isolation is a consumer's isolation level.
type Isolation int8

// Isolation levels, with their protocol values.
const (
	ReadUncommitted Isolation = 0 // up to the high watermark
	ReadCommitted   Isolation = 1 // up to the last stable offset
)

// NotLeader returns a *NotLeaderOrFollowerError with the current leader and epoch.
func (r *Role) NotLeader() error {
	return &NotLeaderOrFollowerError{Topic: r.Topic, Partition: r.Partition, Current: r.Current()}
}

// CheckEpoch validates a request's leader epoch. given is false if the epoch is absent: any negative value in Fetch,
// only -1 in other APIs.
func (r *Role) CheckEpoch(requested int32, given bool) error {
	switch {
	case !given || requested == r.LeaderEpoch:
		return nil
	case requested < r.LeaderEpoch:
		return &FencedLeaderEpochError{
			Topic: r.Topic, Partition: r.Partition, Requested: requested, Current: r.Current(),
		}
	default:
		return &UnknownLeaderEpochError{
			Topic: r.Topic, Partition: r.Partition, Requested: requested, Current: r.Current(),
		}
	}
}

// Check validates the leader epoch and then the role. A follower therefore returns NOT_LEADER_OR_FOLLOWER only if the
// epoch check passes.
func (r *Role) Check(requested int32, given, leaderRequired bool) error {
	if err := r.CheckEpoch(requested, given); err != nil {
		return err
	}
	if leaderRequired && r.Kind != RoleLeader || r.Kind == RoleNone {
		return r.NotLeader()
	}
	return nil
}

// FetchQuery holds the fields needed to validate one partition of a Fetch.
type FetchQuery struct {
	ReplicaID          int32 // >= 0 a follower, else ConsumerID, DebugConsumerID or FutureReplicaID
	CurrentLeaderEpoch int32 // negative: absent
	FetchOffset        int64
	LastFetchedEpoch   int32 // negative: absent
	LogStart           int64 // a follower's log start offset
	Isolation          Isolation
	// MayReadFollower: the fetcher knows how to read from a follower (Fetch v11 and later).
	MayReadFollower bool
}

// FromFollower reports whether the fetch comes from another broker.
func (q *FetchQuery) FromFollower() bool { return q.ReplicaID >= 0 }

// IsReplica reports whether the fetch comes from a follower or a future replica.
func (q *FetchQuery) IsReplica() bool { return q.ReplicaID >= 0 || q.ReplicaID == FutureReplicaID }

// Bound returns the exclusive upper offset of the fetch: the log end offset for replicas, and otherwise the limit of
// the isolation level.
func (q *FetchQuery) Bound(pos Positions) int64 {
	switch {
	case q.IsReplica():
		return pos.End
	case q.Isolation == ReadCommitted:
		return pos.LastStable
	default:
		return pos.HighWatermark
	}
}

// FetchDecision specifies how to serve a valid Fetch.
type FetchDecision struct {
	// Diverging is set if the fetcher's log is not a prefix of this one. DivergingEpoch is then the largest common
	// epoch and its local end offset. The fetch returns no records and does not update follower progress (KAFKA-13141).
	Diverging      bool
	DivergingEpoch OffsetAndEpoch
	// AtEnd: nothing to read yet; the fetch may wait.
	AtEnd bool
	// Remote: the offset lies below the local log start; a consumer reads it from the remote tier.
	Remote bool
	// Bound is where reading has to stop, exclusive.
	Bound int64
}

// CheckFetchRole validates a Fetch's leader epoch, the local role and, for a follower, membership in the replica set.
func (r *Role) CheckFetchRole(q FetchQuery) error {
	given := q.CurrentLeaderEpoch >= 0
	leaderRequired := q.FromFollower() || !q.MayReadFollower && q.ReplicaID != FutureReplicaID
	if err := r.Check(q.CurrentLeaderEpoch, given, leaderRequired); err != nil {
		return err
	}
	if q.FromFollower() && !slices.Contains(r.Replicas, q.ReplicaID) {
		// A newly added replica may fetch before this broker sees the reassignment.
		if given {
			return &UnknownLeaderEpochError{
				Topic: r.Topic, Partition: r.Partition, Requested: q.CurrentLeaderEpoch, Current: r.Current(),
			}
		}
		return r.NotLeader()
	}
	return nil
}

// CheckFetchOffset checks for divergence and validates the offset range, after CheckFetchRole. An offset below the log
// start is out of range even if its epoch also diverges (KAFKA-12996).
func (r *Role) CheckFetchOffset(q FetchQuery, pos Positions, epochs epoch.Cache) (FetchDecision, error) {
	if q.LastFetchedEpoch >= 0 {
		if q.FetchOffset >= pos.LogStart && EpochLost(q.LastFetchedEpoch, pos, epochs) {
			return FetchDecision{}, ErrEpochsLost
		}
		found, end := epochs.EndOffsetFor(q.LastFetchedEpoch, pos.End)
		if found < 0 || end < 0 || q.FetchOffset < pos.LogStart {
			return FetchDecision{}, r.outOfRange(q, pos, epochs)
		}
		if found < q.LastFetchedEpoch || end < q.FetchOffset {
			return FetchDecision{Diverging: true, DivergingEpoch: OffsetAndEpoch{Offset: end, Epoch: found}}, nil
		}
	}
	if q.FetchOffset > pos.End || q.FetchOffset < pos.LogStart {
		return FetchDecision{}, r.outOfRange(q, pos, epochs)
	}
	if first, ok := epochs.Earliest(); ok && r.unverifiable(q, pos) {
		start := OffsetAndEpoch{Offset: pos.LogStart, Epoch: first.Epoch}
		return FetchDecision{Diverging: true, DivergingEpoch: start}, nil
	}
	if q.FetchOffset < pos.LocalLogStart {
		if q.IsReplica() {
			return FetchDecision{}, ErrOffsetMovedToTieredStorage
		}
		return FetchDecision{Remote: true, Bound: q.Bound(pos)}, nil
	}
	bound := q.Bound(pos)
	return FetchDecision{Bound: bound, AtEnd: q.FetchOffset >= bound}, nil
}

// unverifiable reports whether an out-of-sync follower has an empty log that starts after this one, and no leader epoch
// to compare. An unclean election may have rewritten the offsets that it has deleted, so it must fetch them again. That
// cannot have happened to an eligible leader replica, which must not be sent back: it could be elected while its log
// ends below committed offsets.
func (r *Role) unverifiable(q FetchQuery, pos Positions) bool {
	return q.FromFollower() && q.LastFetchedEpoch < 0 && q.LogStart == q.FetchOffset &&
		q.FetchOffset > pos.LocalLogStart && !slices.Contains(r.ISR, q.ReplicaID) &&
		!slices.Contains(r.ELR, q.ReplicaID)
}

func (r *Role) outOfRange(q FetchQuery, pos Positions, epochs epoch.Cache) error {
	e := &OffsetOutOfRangeError{
		Topic: r.Topic, Partition: r.Partition, Requested: q.FetchOffset, LogStart: pos.LogStart, LogEnd: pos.End,
		LastFetchedEpoch: max(q.LastFetchedEpoch, NoEpoch), LatestEpoch: NoEpoch,
	}
	if latest, ok := epochs.Latest(); ok {
		e.LatestEpoch = latest.Epoch
	}
	return e
}

// EpochLost reports whether the end of leader epoch e may lie among remote records that epochs does not cover, as after
// the loss of the epoch checkpoint. epochs.EndOffsetFor would then return a guess (KAFKA-20770).
func EpochLost(e int32, pos Positions, epochs epoch.Cache) bool {
	if pos.EpochsVerified {
		return false
	}
	first, ok := epochs.Earliest()
	return pos.LogStart < pos.LocalLogStart && (!ok || first.StartOffset > pos.LogStart && e < first.Epoch)
}

// EndOffsetForEpoch implements OffsetForLeaderEpoch. It returns -1 for both fields if the epoch is unknown. The offset
// may exceed the high watermark.
func (r *Role) EndOffsetForEpoch(
	current int32, requested int32, pos Positions, epochs epoch.Cache,
) (OffsetAndEpoch, error) {
	if err := r.Check(current, current != NoEpoch, true); err != nil {
		return OffsetAndEpoch{Offset: NoOffset, Epoch: NoEpoch}, err
	}
	if requested >= 0 && EpochLost(requested, pos, epochs) {
		return OffsetAndEpoch{Offset: NoOffset, Epoch: NoEpoch}, ErrEpochsLost
	}
	found, end := epochs.EndOffsetFor(requested, pos.End)
	return OffsetAndEpoch{Offset: end, Epoch: found}, nil
}

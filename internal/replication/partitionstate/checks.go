package partitionstate

import (
	"slices"

	"github.com/stelelog/stele/internal/storage/history"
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

// checkEpoch validates a request's leader epoch, which is NoEpoch if absent (KIP-320).
func (r *Role) checkEpoch(requested int32) error {
	switch {
	case requested == NoEpoch || requested == r.LeaderEpoch:
		return nil
	case requested < r.LeaderEpoch:
		// The sender has missed an election, and must refresh its metadata.
		return &FencedLeaderEpochError{
			Topic: r.Topic, Partition: r.Partition, Requested: requested, Current: r.Current(),
		}
	default:
		// This broker has missed an election, so the sender only needs to retry.
		return &UnknownLeaderEpochError{
			Topic: r.Topic, Partition: r.Partition, Requested: requested, Current: r.Current(),
		}
	}
}

// CheckLeader validates a request that only the leader serves. requested is its leader epoch, or NoEpoch. The epoch is
// checked first, so a follower returns NOT_LEADER_OR_FOLLOWER only if the epoch is current or absent.
func (r *Role) CheckLeader(requested int32) error {
	if err := r.checkEpoch(requested); err != nil {
		return err
	}
	if r.Kind != RoleLeader {
		return r.NotLeader()
	}
	return nil
}

// CheckReplica is like CheckLeader, for a request that any replica serves once it has a role.
func (r *Role) CheckReplica(requested int32) error {
	if err := r.checkEpoch(requested); err != nil {
		return err
	}
	if r.Kind == RoleNone {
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
	requested := max(q.CurrentLeaderEpoch, NoEpoch) // in Fetch, every negative epoch means that it is absent
	// Followers replicate only from the leader, and consumers from before KIP-392 know no other source.
	oldConsumer := !q.IsReplica() && !q.MayReadFollower
	var err error
	if q.FromFollower() || oldConsumer {
		err = r.CheckLeader(requested)
	} else {
		err = r.CheckReplica(requested)
	}
	if err != nil {
		return err
	}
	if r.Kind == RoleElected {
		// The log may be about to jump to the end of the remote log. A consumer that is ahead of it until then would
		// get OFFSET_OUT_OF_RANGE and reset its position.
		return r.NotLeader()
	}
	if q.FromFollower() && !slices.Contains(r.Replicas, q.ReplicaID) {
		// A newly added replica may fetch before this broker sees the reassignment.
		if requested != NoEpoch {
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
func (r *Role) CheckFetchOffset(q FetchQuery, pos Positions, epochs leaderepoch.Cache) (FetchDecision, error) {
	if r.Mirror != Writable {
		return r.checkMirrorFetch(q, pos, epochs)
	}
	return r.checkPosition(q, pos, epochs)
}

// checkPosition is CheckFetchOffset for a log whose end is also that of its history.
func (r *Role) checkPosition(q FetchQuery, pos Positions, epochs leaderepoch.Cache) (FetchDecision, error) {
	if q.LastFetchedEpoch >= 0 {
		if q.FetchOffset >= pos.LogStart && EpochLost(q.LastFetchedEpoch, pos, epochs) {
			// A guessed end of the epoch could make the fetcher truncate valid records, or keep diverged ones.
			return FetchDecision{}, ErrEpochsLost
		}
		verdict := history.ComparePosition(history.Log{Epochs: epochs, End: pos.End}, q.LastFetchedEpoch, q.FetchOffset)
		if verdict.Relation == history.Unknown || q.FetchOffset < pos.LogStart {
			return FetchDecision{}, r.outOfRange(q, pos, epochs)
		}
		// The fetcher has records of an epoch that this log lacks, or more records of an epoch than this log has.
		if verdict.Relation == history.Diverges {
			end := OffsetAndEpoch{Offset: verdict.SharedEnd, Epoch: verdict.Epoch}
			return FetchDecision{Diverging: true, DivergingEpoch: end}, nil
		}
	}
	if q.FetchOffset > pos.End || q.FetchOffset < pos.LogStart {
		return FetchDecision{}, r.outOfRange(q, pos, epochs)
	}
	if first, ok := epochs.Earliest(); ok && r.unverifiable(q, pos) {
		// The response sends the follower back to the log start offset.
		start := OffsetAndEpoch{Offset: pos.LogStart, Epoch: first.Epoch}
		return FetchDecision{Diverging: true, DivergingEpoch: start}, nil
	}
	if q.FetchOffset < pos.LocalLogStart {
		if q.IsReplica() {
			// A replica does not copy remote records. It rebuilds its state from the remote tier (KIP-405).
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
	if !q.FromFollower() {
		return false
	}
	emptyWithoutEpoch := q.LastFetchedEpoch < 0 && q.LogStart == q.FetchOffset
	skipsRecords := q.FetchOffset > pos.LocalLogStart
	return emptyWithoutEpoch && skipsRecords && !r.Electable(q.ReplicaID)
}

func (r *Role) outOfRange(q FetchQuery, pos Positions, epochs leaderepoch.Cache) error {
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
func EpochLost(e int32, pos Positions, epochs leaderepoch.Cache) bool {
	hasRemoteRecords := pos.LogStart < pos.LocalLogStart
	if pos.EpochsVerified || !hasRemoteRecords {
		return false
	}
	first, ok := epochs.Earliest()
	if !ok {
		return true
	}
	// The records between the log start offset and the first known epoch may belong to any earlier epoch.
	return first.StartOffset > pos.LogStart && e < first.Epoch
}

// EndOffsetForEpoch implements OffsetForLeaderEpoch. It returns -1 for both fields if the epoch is unknown. The offset
// may exceed the high watermark.
func (r *Role) EndOffsetForEpoch(
	current int32, requested int32, pos Positions, epochs leaderepoch.Cache,
) (OffsetAndEpoch, error) {
	if err := r.CheckLeader(current); err != nil {
		return OffsetAndEpoch{Offset: NoOffset, Epoch: NoEpoch}, err
	}
	if requested >= 0 && EpochLost(requested, pos, epochs) {
		// A guess could make a consumer report a truncation that never happened, or miss one that did.
		return OffsetAndEpoch{Offset: NoOffset, Epoch: NoEpoch}, ErrEpochsLost
	}
	found, end := epochs.EndOffsetFor(requested, pos.End)
	return OffsetAndEpoch{Offset: end, Epoch: found}, nil
}

// ISRHasFetched reports whether this broker has led since leaderEpoch, and every in-sync follower has fetched from it. No
// such follower then has records of earlier epochs that the leader lacks.
func (s *State) ISRHasFetched(leaderEpoch int32) bool {
	isUnknown := func(f Progress) bool { return f.End == NoOffset && s.committedISR(f.ID) }
	return s.role.HasLedSince(leaderEpoch) && !slices.ContainsFunc(s.followers, isUnknown)
}

package partitionstate

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/storage/leaderepoch"
)

// The leader of a mirrored partition differs from any other in two ways. It adds no leader epoch of its own to the log,
// because the next batch of the source would have a lower one. And the end of its log is not the end of the history:
// the source may have more. See docs/design/mirroring.md.

// MirrorMode says where the records of a partition come from. It changes only together with the leader epoch.
type MirrorMode int8

// The modes.
const (
	// Writable partitions get their records from producers. That includes promoted mirrors.
	Writable MirrorMode = iota
	// Mirroring partitions get their records from another cluster, also while the link is paused or has failed.
	Mirroring
	// Rewinding partitions are mirrors whose leaders may truncate to the history of the source.
	Rewinding
)

var (
	// ErrReadOnlyMirror: the request would change a mirrored topic that is not promoted. Nothing was written.
	ErrReadOnlyMirror = errors.New("write to its source, or make it writable with `stele mirror promote`")
	// ErrAheadOfMirror: the mirror does not know yet where the requested leader epoch ends. The client retries.
	ErrAheadOfMirror = errors.New("the mirror has not learned from its source yet where this leader epoch ends")
	// ErrRewinding: the mirror may still have records that its source lacks. The client retries.
	ErrRewinding = errors.New("the mirror is being truncated to the history of its source")
)

// CheckWritable is CheckLeader for a request that changes the log. It also rejects a mirror, with ErrReadOnlyMirror.
func (r *Role) CheckWritable(requested int32) error {
	if err := r.CheckLeader(requested); err != nil {
		return err
	}
	if r.Mirror != Writable {
		return fmt.Errorf("topic %s is a read-only mirror: %w", r.Topic, ErrReadOnlyMirror)
	}
	return nil
}

// latestEpoch returns the last leader epoch of a log, or NoEpoch.
func latestEpoch(epochs leaderepoch.Cache) int32 {
	if latest, known := epochs.Latest(); known {
		return latest.Epoch
	}
	return NoEpoch
}

// checkMirrorFetch is CheckFetchOffset for a mirror.
func (r *Role) checkMirrorFetch(q FetchQuery, pos Positions, epochs leaderepoch.Cache) (FetchDecision, error) {
	latest := latestEpoch(epochs)
	if q.IsReplica() {
		if q.LastFetchedEpoch > latest {
			// The replica has copied more from an earlier leader. It finds out where to truncate only if some epoch is
			// above its own, as that of any other new leader would be.
			epochs, _, _ = epochs.Assign(r.LeaderEpoch, pos.End)
		}
		return r.checkPosition(q, pos, epochs)
	}
	if r.Mirror == Rewinding && q.ReplicaID == ConsumerID {
		// Most consumers look for a truncation only when the leader epoch changes, as it does when the rewinding ends. One
		// that had read on meanwhile would have skipped records, and would not notice.
		return FetchDecision{}, ErrRewinding
	}
	mayContinueLog := q.LastFetchedEpoch < 0 || q.LastFetchedEpoch >= latest
	if q.FetchOffset >= pos.End && mayContinueLog {
		// The consumer may have read further at the source. A reset would make it process those records twice.
		return FetchDecision{AtEnd: true, Bound: q.Bound(pos)}, nil
	}
	return r.checkPosition(q, pos, epochs)
}

// MirrorEpochQuery is an OffsetForLeaderEpoch lookup in a mirror.
type MirrorEpochQuery struct {
	// Current is the sender's current leader epoch or NoEpoch, and Requested the epoch whose end it asks for.
	Current, Requested int32
	FromConsumer       bool
	// AtSource describes the log's last epoch at the source. It is nil if the leader has not reached the source.
	AtSource *SourceEpoch
}

// SourceEpoch is what the leader of a mirror knows of one leader epoch at its source.
type SourceEpoch struct {
	Epoch int32
	// End is the offset up to which a position in that epoch is valid.
	End int64
	// Next is the lowest later epoch that can have records there, or 0 if any can.
	Next int32
}

// EndOffsetForMirroredEpoch is EndOffsetForEpoch for a mirror. A consumer may also get ErrAheadOfMirror or ErrRewinding.
func (r *Role) EndOffsetForMirroredEpoch(
	q MirrorEpochQuery, pos Positions, epochs leaderepoch.Cache,
) (OffsetAndEpoch, error) {
	end, err := r.EndOffsetForEpoch(q.Current, q.Requested, pos, epochs)
	if err != nil || q.Requested < 0 {
		return end, err
	}
	unknown := OffsetAndEpoch{Offset: NoOffset, Epoch: NoEpoch}
	latest := latestEpoch(epochs)
	// No record has the current leader epoch, so whoever asks for it wants the end of the log, as a tool does.
	validatesPosition := q.FromConsumer && q.Requested < r.LeaderEpoch
	switch {
	case validatesPosition && r.Mirror == Rewinding:
		return unknown, ErrRewinding
	case validatesPosition && q.Requested > latest && q.AtSource != nil && q.Requested < q.AtSource.Next:
		// The source has no record of that epoch, as after a failback. The consumer would wait for it until the next write.
		return OffsetAndEpoch{Offset: q.AtSource.End, Epoch: latest}, nil
	case validatesPosition && q.Requested > latest:
		return unknown, ErrAheadOfMirror
	case validatesPosition && q.Requested == latest && q.AtSource == nil:
		// A new leader has not reached the source yet. Its own log end would send back a consumer that has read further
		// there, and no end would let one skip records whose position a failback has removed.
		return unknown, ErrAheadOfMirror
	case validatesPosition && q.Requested == latest:
		// The request does not have the consumer's position, which may be one that it has reached at the source. The
		// consumer would take the end of this log for a truncation.
		return OffsetAndEpoch{Offset: max(pos.End, q.AtSource.End), Epoch: latest}, nil
	case latest == NoEpoch:
		return OffsetAndEpoch{Offset: pos.End, Epoch: q.Requested}, nil
	case q.Requested > latest:
		return OffsetAndEpoch{Offset: pos.End, Epoch: latest}, nil
	default:
		return end, nil
	}
}

// BeginRewind ends the role in which the leader of a mirror has its present records. The leader then truncates its log, and calls
// Rewound. Only the role between the two calls can be seen together with both the longer and the shorter log.
func (s *State) BeginRewind() {
	s.rewinds++
	s.setRole(*s.role)
}

// Rewound records that the leader of a mirror has truncated its own log to end, which no other leader does.
func (s *State) Rewound(end int64, now time.Time) {
	// The followers' offsets were those of the removed records, and would commit the ones that replace them.
	for i, f := range s.followers {
		s.followers[i] = unknownProgress(f.ID, s.committedISR(f.ID), now)
	}
	next := *s.role
	// No follower could join the ISR until the log had grown to its old end, which it may never do.
	next.EpochStart = min(next.EpochStart, end)
	s.rewinds++
	s.setRole(next)
}

// FollowersReached reports whether every in-sync follower has shown that its log is a prefix of this leader's, and that it
// ends at or above offset.
func (s *State) FollowersReached(offset int64) bool {
	isBehind := func(f Progress) bool { return s.inMaximalISR(f.ID) && f.End < offset }
	return s.role.Kind == RoleLeader && !slices.ContainsFunc(s.followers, isBehind)
}

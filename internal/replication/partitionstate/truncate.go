package partitionstate

import "github.com/stelelog/stele/internal/storage/leaderepoch"

// Truncation is the offset to which a follower truncates.
type Truncation struct {
	To int64
	// Finished is set if the logs match below To. Otherwise the follower fetches again with Epoch, its largest epoch at
	// or below the leader's.
	Finished bool
	Epoch    int32
}

// TruncationFor computes the truncation point from the leader's diverging epoch or OffsetForLeaderEpoch response
// (KIP-279). hw and end are the follower's. The result may be below hw after an unclean election.
func TruncationFor(leader OffsetAndEpoch, epochs leaderepoch.Cache, hw, end int64) Truncation {
	if leader.Offset == NoOffset {
		// The leader knows nothing of the follower's epoch. Only committed records are certain to match.
		return Truncation{To: min(hw, end), Finished: true, Epoch: NoEpoch}
	}
	if leader.Epoch == NoEpoch {
		// The response has no epoch, as before KIP-279, so its offset is all there is to go by.
		return Truncation{To: min(leader.Offset, end), Finished: true, Epoch: NoEpoch}
	}
	own, ownEnd := epochs.EndOffsetFor(leader.Epoch, end)
	switch {
	case own == NoEpoch:
		// The follower cannot tell where that epoch ends in its own log.
		return Truncation{To: min(leader.Offset, end), Finished: true, Epoch: NoEpoch}
	case own == leader.Epoch:
		// Both logs have the epoch, so they match up to the earlier of its two ends (P4).
		return Truncation{To: min(ownEnd, leader.Offset, end), Finished: true, Epoch: own}
	default:
		// The follower never had the leader's epoch, and the leader has none of the follower's later ones. Those go,
		// and the next fetch compares the epoch that remains.
		return Truncation{To: min(ownEnd, end), Epoch: own}
	}
}

// OutOfRangeStep is a follower's action after OFFSET_OUT_OF_RANGE.
type OutOfRangeStep int8

// Results of OutOfRange.
const (
	// RangeUnknown: the leader's range is unknown; back off and retry.
	RangeUnknown OutOfRangeStep = iota
	// RangeTruncate: the leader's log is shorter, after an unclean election; truncate to its end.
	RangeTruncate
	// RangeStartOver: the leader's log starts after the local one ends; truncate fully and restart there.
	RangeStartOver
	// RangeContinue: the logs overlap; keep fetching at the local log end offset.
	RangeContinue
)

// OutOfRange returns the action and target offset for a follower whose log ends at end. latest and earliest are the
// leader's offsets, -1 if unknown. earliest is ignored if latest < end.
func OutOfRange(end, latest, earliest int64) (step OutOfRangeStep, to int64) {
	switch {
	case latest < 0:
		return RangeUnknown, NoOffset
	case latest < end:
		return RangeTruncate, latest
	case earliest < 0:
		return RangeUnknown, NoOffset
	case earliest > end:
		return RangeStartOver, earliest
	default:
		return RangeContinue, end
	}
}

package core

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
func TruncationFor(leader OffsetAndEpoch, epochs epoch.Cache, hw, end int64) Truncation {
	if leader.Offset == NoOffset {
		return Truncation{To: min(hw, end), Finished: true, Epoch: NoEpoch}
	}
	if leader.Epoch == NoEpoch {
		return Truncation{To: min(leader.Offset, end), Finished: true, Epoch: NoEpoch}
	}
	own, ownEnd := epochs.EndOffsetFor(leader.Epoch, end)
	switch {
	case own == NoEpoch:
		return Truncation{To: min(leader.Offset, end), Finished: true, Epoch: NoEpoch}
	case own == leader.Epoch:
		return Truncation{To: min(ownEnd, leader.Offset, end), Finished: true, Epoch: own}
	default:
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

package partitionstate

import (
	"errors"
)

// FollowStep is a follower's next action after a fetch response.
type FollowStep int8

// Follower actions.
const (
	FollowIgnore   FollowStep = iota // the response is stale
	FollowAppend                     // append, then update the high watermark and log start offset
	FollowTruncate                   // truncate to the diverging epoch; ignore the leader's offsets
	FollowRange                      // list the leader's offsets, then call OutOfRange
	FollowTiered                     // rebuild from the remote tier
	FollowBackoff                    // fetch again after replica.fetch.backoff.ms
	FollowStop                       // do not fetch until the leader epoch rises
	FollowFail                       // as FollowStop, and count it as failed
)

// FollowPosition is the position of a follower's next Fetch.
type FollowPosition struct {
	FetchOffset        int64
	CurrentLeaderEpoch int32
	LastFetchedEpoch   int32
}

// FollowResponse is the status of one partition in a Fetch response.
type FollowResponse struct {
	Err       error // nil, an error of this package, or one that ErrCorrupt matches
	Diverging bool
}

// ErrCorrupt matches errors caused by corrupt fetched records.
var ErrCorrupt = errors.New("corrupt records")

// Follow returns the action for a fetch response, given the requested and current positions.
func Follow(requested, now FollowPosition, response FollowResponse) FollowStep {
	if requested.FetchOffset != now.FetchOffset || requested.CurrentLeaderEpoch != now.CurrentLeaderEpoch {
		// The log or the leader changed while the fetch was in flight, so the response may not continue the log. This
		// includes FENCED_LEADER_EPOCH for an older epoch: the next fetch uses the new one.
		return FollowIgnore
	}
	switch err := response.Err; {
	case err == nil && response.Diverging:
		return FollowTruncate
	case err == nil:
		return FollowAppend
	case errors.Is(err, ErrOffsetOutOfRange):
		return FollowRange
	case errors.Is(err, ErrOffsetMovedToTieredStorage):
		return FollowTiered
	case errors.Is(err, ErrFencedLeaderEpoch):
		// This broker has missed an election. Every retry would be fenced until the metadata brings the new epoch.
		return FollowStop
	case errors.Is(err, ErrUnknownLeaderEpoch), errors.Is(err, ErrNotLeaderOrFollower),
		errors.Is(err, ErrUnknownTopicOrPartition), errors.Is(err, ErrUnknownTopicID),
		errors.Is(err, ErrInconsistentTopicID):
		// The two brokers have applied different metadata, which passes by itself.
		return FollowBackoff
	case errors.Is(err, ErrCorrupt), errors.Is(err, ErrLeaderFailed), errors.Is(err, ErrEpochsLost):
		// The fault is the leader's, and may be repaired within the leader epoch.
		return FollowBackoff
	default:
		return FollowFail
	}
}

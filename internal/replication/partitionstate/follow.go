package core

import (
	"errors"
	"time"
)

// FetchBackoff is the default of replica.fetch.backoff.ms.
const FetchBackoff = time.Second

// FollowStep is a follower's next action after a fetch response.
type FollowStep int8

// Follower actions.
const (
	FollowIgnore   FollowStep = iota // the response is stale
	FollowAppend                     // append, then update the high watermark and log start offset
	FollowTruncate                   // truncate to the diverging epoch; ignore the leader's offsets
	FollowRange                      // list the leader's offsets, then call OutOfRange
	FollowTiered                     // rebuild from the remote tier
	FollowBackoff                    // fetch again after FetchBackoff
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
func Follow(requested, now FollowPosition, a FollowResponse) FollowStep {
	if requested.FetchOffset != now.FetchOffset || requested.CurrentLeaderEpoch != now.CurrentLeaderEpoch {
		// This includes FENCED_LEADER_EPOCH for an older epoch: the next fetch uses the new one.
		return FollowIgnore
	}
	switch {
	case a.Err == nil && a.Diverging:
		return FollowTruncate
	case a.Err == nil:
		return FollowAppend
	case errors.Is(a.Err, ErrOffsetOutOfRange):
		return FollowRange
	case errors.Is(a.Err, ErrOffsetMovedToTieredStorage):
		return FollowTiered
	case errors.Is(a.Err, ErrFencedLeaderEpoch):
		return FollowStop
	case errors.Is(a.Err, ErrUnknownLeaderEpoch), errors.Is(a.Err, ErrNotLeaderOrFollower),
		errors.Is(a.Err, ErrUnknownTopicOrPartition), errors.Is(a.Err, ErrUnknownTopicID),
		errors.Is(a.Err, ErrInconsistentTopicID), errors.Is(a.Err, ErrCorrupt), errors.Is(a.Err, ErrLeaderFailed),
		errors.Is(a.Err, ErrEpochsLost):
		return FollowBackoff
	default:
		return FollowFail
	}
}

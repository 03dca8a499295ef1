package share

import (
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/storage/leaderepoch"
)

// A mirror link copies the state of its source's share groups. See "Groups" in docs/design/mirroring.md.

// Copy turns an Initialize request into a mirror link's copy of a share partition. It is extension.TagShareCopy.
type Copy struct {
	Link string
	// Ranges has the state from the request's start offset on.
	Ranges []Range
}

// Origin says who has last changed the state. mirror is the state of its topic, and may be nil.
func (s *State) Origin(mirror *metadata.MirroredTopic) extension.OffsetOrigin {
	return mirror.OriginOf(s.Owner, s.MirrorPeriod)
}

// copy replaces the state with the source's. old is nil if there is none. It returns ErrFencedStateEpoch if the group
// has consumed from the mirror or was reset there.
func (s *Shard) copy(now time.Time, req *Request, old *State, fx *Effects) error {
	mirror := s.image.MirroredTopic(req.Key.TopicID)
	if !mirror.ReadOnly() || mirror.Link != req.Copy.Link {
		return fmt.Errorf("%w: the topic does not follow the link %s", ErrInvalidRequest, req.Copy.Link)
	}
	// Without a leader epoch, the state fences a leader that has the previous state in memory.
	next := State{
		SnapshotEpoch: -1, StateEpoch: req.StateEpoch, LeaderEpoch: Unset, StartOffset: max(req.StartOffset, Unset),
		Complete: Unset, Owner: req.Owner,
	}
	if next.StartOffset != Unset {
		next.Ranges = merge(nil, req.Copy.Ranges, next.StartOffset)
		next.truncate(math.MaxInt64) // counts the complete offsets
	}
	growth := storedBytes(req.Key, stored{State: &next})
	if old != nil {
		if old.Origin(mirror) == extension.OffsetSetOnMirror {
			return ErrFencedStateEpoch
		}
		isSame := old.StartOffset == next.StartOffset && slices.Equal(old.Ranges, next.Ranges)
		if isSame && old.Origin(mirror) == extension.OffsetCopied {
			return nil
		}
		next.SnapshotEpoch = old.SnapshotEpoch
		next.StateEpoch = max(next.StateEpoch, old.StateEpoch)
		growth -= storedBytes(req.Key, stored{State: old})
	}
	if !s.fits(req.Key, next.Owner, next.Ranges) || !s.held.Admits(next.Owner, growth) {
		return ErrStateLimit
	}
	snapshot(now, req.Key, next, fx)
	return nil
}

// endOfCopy returns the offset from which state that a link has copied must be dropped, because a promotion has given
// those offsets to new records. Such state has no leader epochs that would show this. epochs is the history of the log.
func (s *Shard) endOfCopy(key Key, state *State, epochs []leaderepoch.Entry) int64 {
	mirror := s.image.MirroredTopic(key.TopicID)
	end, promoted := mirror.MirroredEnd(key.Partition)
	if !promoted || state.Origin(mirror) != extension.OffsetCopied {
		return math.MaxInt64
	}
	if end >= 0 {
		return end
	}
	// The partition's leader has yet to report the end to the controller.
	for _, e := range epochs {
		if e.Epoch >= mirror.Promotion.LeaderEpoch {
			return e.StartOffset
		}
	}
	return math.MaxInt64
}

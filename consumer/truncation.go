package consumer

import "fmt"

// LogTruncationError reports that a partition's log was truncated below the position (KIP-320) and the reset policy is
// [ResetNone]. The position is unchanged, and the partition is not read until the next seek; [Consumer.SeekToNearest]
// resumes at the divergence point. errors.As also matches it as an [OffsetOutOfRangeError].
type LogTruncationError struct {
	TopicPartition
	Position Position
	// Divergent is the first offset at which the log differs from the consumed records, with the epoch of the preceding
	// record. It is unknown if the leader has no epoch at or below the position's.
	Divergent Optional[Position]
	// AtMost is set if Divergent is only an upper bound, because the consumer has no epoch history below it.
	AtMost bool
	// Unmirrored is known if the log differs because the topic is a mirror that was promoted without all of its source's records.
	Unmirrored Optional[UnmirroredRange]
	// TopicRecreated is set if the topic was deleted and recreated.
	TopicRecreated bool
	LogStart       Offset // may be unknown
	LogEnd         Offset
}

// Error implements the error interface.
func (e *LogTruncationError) Error() string {
	text := fmt.Sprintf("consumer: %s was truncated below the position %v", e.TopicPartition, e.Position)
	if e.TopicRecreated {
		return fmt.Sprintf("consumer: the topic of %s was deleted and recreated; position %v belongs to the old topic",
			e.TopicPartition, e.Position)
	}
	if at, ok := e.Divergent.Get(); ok {
		text += fmt.Sprintf(": the log differs from offset %d on", at.Offset)
		if e.AtMost {
			text += " or below"
		}
	}
	if r, ok := e.Unmirrored.Get(); ok {
		text += "; " + r.String()
	}
	return text
}

// As lets errors.As convert the error to an *OffsetOutOfRangeError.
func (e *LogTruncationError) As(target any) bool {
	out, ok := target.(**OffsetOutOfRangeError)
	if ok {
		*out = &OffsetOutOfRangeError{
			TopicPartition: e.TopicPartition, Position: e.Position, LogStart: e.LogStart, LogEnd: e.LogEnd,
		}
	}
	return ok
}

// validation is the result of validating a position against the leader's epochs.
type validation int8

const (
	positionValid  validation = iota // no truncation below the position
	logDiverged                      // the log diverges at a known offset
	needOlderEpoch                   // an older epoch must be requested first
	epochUnknown                     // the leader has no epoch at or below the requested one
	historyDiffers                   // the position is within the log, but the epochs differ
)

// validatePosition compares the leader's response (epoch, end) for requestedEpoch with the consumed history, as a
// follower does with its own log. limit is the upper bound on the divergence offset from earlier responses, initially
// the position. fromRecord is set if the position's epoch came from a consumed batch.
//
// For logDiverged, at is the divergence point, and atMost is set if it is only an upper bound. For needOlderEpoch, at
// holds the new limit and the epoch to request.
func validatePosition(
	pos Position, fromRecord bool, h *history, requestedEpoch int32, limit, end int64, epoch int32,
) (r validation, at Position, atMost bool) {
	if epoch < 0 || end < 0 {
		return epochUnknown, Position{}, false
	}
	if epoch >= requestedEpoch {
		// The leader has the epoch. If it ends at 90, a position of 100 has lost ten records.
		if offset := min(limit, end); offset < pos.Offset {
			return logDiverged, Position{offset, Known(requestedEpoch)}, false
		}
		return positionValid, pos, false
	}
	first, ok := h.first()
	if ok && epoch >= first.epoch {
		// The leader has only an older epoch, within the consumed range. The logs agree until the earlier of its two
		// ends.
		own, ownEnd := h.endOffsetFor(epoch, limit)
		offset := min(ownEnd, limit)
		if own < epoch {
			// The consumer has read epochs 3 and 5, and the leader names 4. Epoch 3 is the next that both may share.
			return needOlderEpoch, Position{offset, Known(own)}, false
		}
		if offset = min(offset, end); offset < pos.Offset {
			return logDiverged, Position{offset, Known(epoch)}, false
		}
		return positionValid, pos, false
	}
	// The leader's epoch precedes all that was consumed, so it is unknown where that epoch ended in the old log.
	offset := min(limit, end)
	if ok {
		offset = min(offset, first.start)
	}
	switch {
	case offset < pos.Offset:
		return logDiverged, Position{offset, Known(epoch)}, true
	case fromRecord:
		// The consumer has read a record of an epoch that this leader never had. An epoch from a lookup proves no such
		// thing, because it may have had no records.
		return historyDiffers, pos, true
	}
	return positionValid, pos, false
}

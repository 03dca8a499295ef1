package consumer

import "time"

// lookupStep is the next request of a lookup.
type lookupStep int8

const (
	stepStart lookupStep = iota
	stepEnd
	stepCheck // validate the position's epoch
	stepTime
	stepSearch // narrow down the epoch of a bare offset
)

// causeUndecided is the cause of a lookup that may leave the position where it is.
const causeUndecided Cause = ""

// lookup resolves an offset reset, the cause of an OFFSET_OUT_OF_RANGE error, or the epoch of a bare offset. It
// requests the log start and end offsets from the same leader, then end offsets of epochs or an offset by timestamp if
// needed.
type lookup struct {
	cause  Cause // causeUndecided while an out-of-range error is being diagnosed
	policy ResetPolicy
	step   lookupStep

	start, end           Offset
	startEpoch, endEpoch Epoch
	cannotValidate       bool      // the broker lacks OffsetForLeaderEpoch
	endFailures          int       // how often the leader has reported the start, but not the end
	waited               bool      // CauseNoRecordYet was reported
	since                time.Time // target of a by-duration reset; fixed, so that no record ages out between retries

	search *epochSearch // set if the lookup only completes the position with its epoch

	// generationBeforeSeek is the generation of the record that the program may have had in hand when it began a seek.
	// It is unknown for other lookups, and once the topic has been recreated or rolled back.
	generationBeforeSeek Optional[uint64]
}

// next returns the request for the current step. requestedEpoch is used by stepCheck.
func (l *lookup) next(now time.Time, requestedEpoch int32) (kind requestKind, timestamp int64, epoch int32) {
	switch l.step {
	case stepStart:
		return kindLogStart, -2, 0
	case stepEnd:
		return kindLogEnd, -1, 0
	case stepSearch:
		return kindEpochEnd, 0, l.search.middle()
	case stepTime:
		if l.since.IsZero() {
			l.since = now.Add(-l.policy.back)
		}
		return kindTimestamp, max(0, l.since.UnixMilli()), 0
	}
	return kindEpochEnd, 0, requestedEpoch
}

// restart discards the results so far, because offsets from different leaders must not be combined.
func (l *lookup) restart() {
	l.step, l.start, l.end, l.cannotValidate = stepStart, Offset{}, Offset{}, false
}

func (l *lookup) take(response offsetResponse) {
	switch l.step {
	case stepStart:
		l.start, l.startEpoch = fromWire(response.offset), fromWire(response.epoch)
	case stepEnd:
		l.end, l.endEpoch = fromWire(response.offset), fromWire(response.epoch)
	}
}

// beginLookup starts a lookup. With causeUndecided, the position remains committable until the cause is known.
func (m *machine) beginLookup(cause Cause, policy ResetPolicy) {
	next := &lookup{cause: cause, policy: policy}
	if cause == CauseSeek {
		next.generationBeforeSeek = Known(m.generation)
		if m.seeksByPolicy() {
			// One handler has called SeekToBeginning and then SeekToEnd. Its record is from before both.
			next.generationBeforeSeek = m.lookup.generationBeforeSeek
		}
	}
	m.lookup = next
	m.state = awaitValidation
	if cause != causeUndecided {
		m.state = awaitReset
		m.generation++
	}
	m.rewind()
	m.err = nil
	m.cancelRequest()
}

// continueLookup advances the lookup after a response.
func (m *machine) continueLookup(now time.Time, eff *effects) {
	l := m.lookup
	start, startKnown := l.start.Get()
	end, endKnown := l.end.Get()
	switch {
	case l.step == stepStart && startKnown:
		l.step = stepEnd
	case l.step <= stepEnd && !(startKnown && endKnown):
		// The leader has returned -1 without an error. A reset needs both bounds.
		l.restart()
		m.backoff(now)
	case l.step == stepTime:
		// Handled by onTimestampOffset.
	case l.search != nil:
		m.onSearchBounds()
	case l.cause != causeUndecided:
		m.applyPolicy(l.cause, now, eff)
	case m.pos.Offset < start:
		m.applyPolicy(CauseBelowLogStart, now, eff)
	case m.pos.Epoch.known && !l.cannotValidate:
		// Validate even a position within the log, which may have been truncated and have grown again since the fetch.
		l.step = stepCheck
		m.requestedEpoch, m.divergenceLimit = toWire(m.pos.Epoch), m.pos.Offset
	case m.pos.Offset > end:
		m.applyPolicy(CauseAboveLogEnd, now, eff)
	default:
		m.keepValidPosition(now, eff)
	}
}

// maxEndFailures is more than a change of the leader causes.
const maxEndFailures = 3

// onLookupFailure handles a retriable error of a lookup's request.
func (m *machine) onLookupFailure(now time.Time, eff *effects) {
	l := m.lookup
	if l.step == stepEnd {
		l.endFailures++
	}
	// The sole survivor of a Stele cluster serves its records, but cannot say where the log ends. A consumer that begins at
	// the start needs the end only for its event.
	beginsAtStart := !m.hasPosition && l.policy.kind == resetEarliest
	if beginsAtStart && l.step == stepEnd && l.endFailures >= maxEndFailures {
		m.reset(Position{toWire(l.start), l.startEpoch}, now, eff)
		return
	}
	l.restart()
}

// keepValidPosition keeps a position that the leader rejected although it is valid, as happens while the high watermark
// lags. It raises an error if the rejections last for transientLimit.
func (m *machine) keepValidPosition(now time.Time, eff *effects) {
	l := m.lookup
	m.lookup = nil
	m.state = fetching
	m.backoff(now)
	if m.rejectedSince.IsZero() {
		m.rejectedSince = now
	} else if now.Sub(m.rejectedSince) >= m.config.transientLimit {
		m.rejectedSince = time.Time{}
		eff.raise = &OffsetOutOfRangeError{TopicPartition: m.tp, Position: m.pos, LogStart: l.start, LogEnd: l.end}
	}
}

// applyPolicy resets the position according to the lookup's policy. The log start and end offsets must be known.
func (m *machine) applyPolicy(cause Cause, now time.Time, eff *effects) {
	l := m.lookup
	l.cause = cause
	eff.discard = true
	start, end := toWire(l.start), toWire(l.end)
	first, last := Position{start, l.startEpoch}, Position{end, l.endEpoch}
	switch l.policy.kind {
	case resetEarliest:
		m.reset(first, now, eff)
	case resetLatest:
		m.reset(last, now, eff)
	case resetNearest:
		// After a truncation at an unknown offset or a topic recreation, read from the start so that no record is
		// skipped.
		if cause == CauseAboveLogEnd {
			m.reset(last, now, eff)
		} else {
			m.reset(first, now, eff)
		}
	case resetByDuration:
		l.step = stepTime
		m.state = awaitReset
		m.generation++
	case resetNone:
		switch {
		case cause == CauseNoCommit:
			m.fail(&NoOffsetError{m.tp})
		case cause == CauseTruncated || cause == CauseTopicRecreated:
			m.fail(&LogTruncationError{
				TopicPartition: m.tp, Position: m.pos, TopicRecreated: cause == CauseTopicRecreated, LogStart: l.start,
				LogEnd: l.end,
			})
		default:
			m.fail(&OffsetOutOfRangeError{TopicPartition: m.tp, Position: m.pos, LogStart: l.start, LogEnd: l.end})
		}
	}
}

// onTimestampOffset applies the result of a lookup by timestamp. If no record matches, it retries later: moving to the
// log end could skip records appended between the two requests.
func (m *machine) onTimestampOffset(response offsetResponse, now time.Time, eff *effects) {
	l := m.lookup
	if response.offset >= 0 {
		m.reset(Position{response.offset, fromWire(response.epoch)}, now, eff)
		return
	}
	m.retryAt = now.Add(m.config.retryBackoffMax)
	if !l.waited {
		l.waited = true
		eff.events = append(eff.events, m.event(CauseNoRecordYet, now))
	}
}

// reset moves the position to the result of a lookup and emits the event.
func (m *machine) reset(to Position, now time.Time, eff *effects) {
	ev := m.event(m.lookup.cause, now)
	ev.To = Known(to)
	ev.measure()
	m.history.clear()
	m.setPosition(to, false)
	eff.discard = true
	eff.events = append(eff.events, ev)
}

package consumer

import "time"

// setPosition sets the position and invalidates earlier fetches.
func (m *machine) setPosition(to Position, epochFromRecord bool) {
	m.hasPosition, m.epochFromRecord = true, epochFromRecord
	m.pos, m.fetchPosition = to, to
	m.previous = boundPosition{}
	m.lookup, m.err = nil, nil
	m.awaitsEmptyBuffer, m.rejectedSince = false, time.Time{}
	m.state, m.rollback = fetching, Epoch{}
	m.generation++
	m.cancelRequest()
	m.resetBackoff()
}

// seek moves to a position chosen by the application, and starts validation if it has an epoch.
func (m *machine) seek(to Position, now time.Time) (eff effects) {
	ev := m.event(CauseSeek, now)
	ev.To = Known(to)
	ev.measure()
	// The history must lead up to the position without a gap, or validation would trust epochs of unread records.
	first, hasHistory := m.history.first()
	withinHistory := hasHistory && first.start <= to.Offset && to.Offset <= m.pos.Offset
	if withinHistory {
		m.history.truncate(to.Offset)
	} else {
		m.history.clear()
	}
	m.setGivenPosition(to, false)
	eff.discard = true
	if ev.Moved() {
		eff.events = append(eff.events, ev)
	}
	return eff
}

// seekByPolicy starts a lookup of the position that policy selects.
func (m *machine) seekByPolicy(policy ResetPolicy) (eff effects) {
	m.beginLookup(CauseSeek, policy)
	return effects{discard: true}
}

func (m *machine) seeksByPolicy() bool { return m.lookup != nil && m.lookup.cause == CauseSeek }

// deliverDuringSeek is deliver for the record that the program had in hand when it began a seek that is still waiting
// for the leader. If the partition is revoked before the response arrives, the old position is committed. Unless that
// position has passed the record, the next owner processes the record again.
func (m *machine) deliverDuringSeek(generation uint64, epoch int32, from, to int64) {
	if m.seeksByPolicy() && m.lookup.generationBeforeSeek == Known(generation) {
		m.deliver(m.generation, epoch, from, to)
	}
}

// seekNearest implements Consumer.SeekToNearest.
func (m *machine) seekNearest(now time.Time) (eff effects) {
	eff.discard = true
	cut, ok := m.err.(*LogTruncationError)
	switch {
	case ok && cut.Divergent.known:
		at, _ := cut.Divergent.Get()
		m.lookup = &lookup{cause: CauseTruncated, policy: ResetNearest, start: cut.LogStart, end: cut.LogEnd}
		m.onDivergence(at, cut.AtMost, cut.Unmirrored, now, &eff)
	case ok && cut.TopicRecreated:
		m.beginLookup(CauseTopicRecreated, ResetNearest)
	case ok:
		m.beginLookup(CauseTruncated, ResetNearest)
	case m.state == awaitReset:
		m.beginLookup(m.lookup.cause, ResetNearest)
	case m.state == awaitValidation && m.rollback.known:
		// The pending validation decides; a range check would trust reused epochs.
	case m.hasPosition:
		m.beginLookup(causeUndecided, ResetNearest)
	default:
		m.beginLookup(CauseNoCommit, ResetNearest)
	}
	return eff
}

// restore starts from a committed position and validates it.
func (m *machine) restore(to Position, consumed bool) {
	m.history.clear()
	m.setGivenPosition(to, consumed)
}

// setGivenPosition sets a position that does not come from the leader, and starts its validation. Its epoch may have
// begun after the brokers last confirmed an older one, so those confirmations no longer count.
func (m *machine) setGivenPosition(to Position, epochFromRecord bool) {
	m.setPosition(to, epochFromRecord)
	m.confirmed = 0
	m.beginValidation()
}

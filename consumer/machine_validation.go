package consumer

import "time"

// newerThanLeader reports whether the position's epoch is newer than the known leader's. Validating against such a
// stale leader would report a false truncation. The older epoch is trusted only after all brokers have reported it.
func (m *machine) newerThanLeader() bool {
	positionIsNewer := m.hasPosition && m.leader.olderThan(leaderAndEpoch{epoch: m.pos.Epoch})
	leaderIsTrusted := m.confirmed >= confirmations
	// A seek to the start, the end or a time replaces the position, so it need not wait for that position's epoch.
	// Nor does the reset of a recreated topic: no broker will ever report an epoch of the deleted topic.
	isReplaced := m.seeksByPolicy() || (m.lookup != nil && m.lookup.cause == CauseTopicRecreated)
	return positionIsNewer && !leaderIsTrusted && !isReplaced
}

// confirmations is the number of Metadata responses needed to trust a leader epoch older than the position's.
// The last of them is a response from every broker; see onAllBrokersAsked.
const confirmations = 3

// awaitsAllBrokers reports whether only the last confirmation of an older leader epoch is missing.
func (m *machine) awaitsAllBrokers() bool {
	return m.newerThanLeader() && m.confirmed == confirmations-1
}

// onAllBrokersAsked is called when the metadata of every broker that may know a newer leader epoch has been applied.
// Repetition alone proves nothing, because all responses may have come from one broker that lags.
func (m *machine) onAllBrokersAsked() {
	if m.awaitsAllBrokers() {
		m.confirmed++
	}
}

// beginValidation starts validation of the position, if it has an epoch. The caller must discard the buffered records.
func (m *machine) beginValidation() {
	m.cancelRequest()
	m.rewind()
	m.lookup = nil
	epoch, ok := m.pos.Epoch.Get()
	if !ok || !m.leader.epoch.known {
		m.state, m.rollback = fetching, Epoch{}
		return
	}
	m.state, m.requestedEpoch, m.divergenceLimit = awaitValidation, epoch, m.pos.Offset
	if reused, ok := m.rollback.Get(); ok && epoch >= reused {
		// A cluster that was restored to epoch 4 writes other records in epochs 4 and 5 than the consumer has read, and
		// would confirm 100@5. Only the records up to the end of epoch 3 are certainly the same.
		m.requestedEpoch = reused - 1
		if first, ok := m.history.first(); ok && first.epoch >= reused {
			m.divergenceLimit = first.start
		} else if ok {
			_, m.divergenceLimit = m.history.endOffsetFor(m.requestedEpoch, m.divergenceLimit)
		}
	}
}

// onEpochEnd applies the end offset of an epoch, from OffsetForLeaderEpoch or a diverging Fetch response.
func (m *machine) onEpochEnd(response offsetResponse, now time.Time, eff *effects) {
	r, at, atMost := validatePosition(m.pos, m.epochFromRecord, &m.history, m.requestedEpoch, m.divergenceLimit,
		response.offset, response.epoch)
	switch r {
	case needOlderEpoch:
		m.requestedEpoch, m.divergenceLimit = toWire(at.Epoch), at.Offset
	case positionValid, historyDiffers:
		if r == historyDiffers || m.rollback.known {
			ev := m.event(CauseHistoryDiffers, now)
			ev.To, ev.AtMost = Known(m.pos), true
			eff.events = append(eff.events, ev)
		}
		if response.epoch < toWire(m.pos.Epoch) {
			// The leader would report every fetch that carries the old epoch as diverging.
			m.pos.Epoch, m.epochFromRecord = Known(response.epoch), false
			m.rewind()
		}
		m.state, m.rollback = fetching, Epoch{}
		if m.lookup != nil { // the validation was the last step after OFFSET_OUT_OF_RANGE
			m.keepValidPosition(now, eff)
		}
	case epochUnknown:
		eff.discard = true
		if m.lookup != nil { // the log's bounds are known already
			m.applyPolicy(CauseTruncated, now, eff)
			return
		}
		m.beginLookup(CauseTruncated, m.config.policy)
		if m.config.policy.kind == resetNone {
			m.fail(&LogTruncationError{TopicPartition: m.tp, Position: m.pos})
		}
	case logDiverged:
		m.onDivergence(at, atMost || m.rollback.known, response.unmirrored, now, eff)
	}
}

// onDivergence moves the position to the divergence point, or fails the partition under ResetNone.
func (m *machine) onDivergence(
	at Position, atMost bool, unmirrored Optional[UnmirroredRange], now time.Time, eff *effects,
) {
	eff.discard = true
	ev := m.event(CauseTruncated, now)
	if ev.Policy.kind == resetNone {
		m.fail(&LogTruncationError{
			TopicPartition: m.tp, Position: m.pos, Divergent: Known(at), AtMost: atMost, LogStart: ev.LogStart,
			LogEnd: ev.LogEnd, Unmirrored: unmirrored,
		})
		return
	}
	ev.To, ev.Divergent, ev.AtMost = Known(at), Known(at.Offset), atMost
	ev.Unmirrored = unmirrored
	ev.measure()
	m.history.truncate(at.Offset)
	epochFromRecord := m.history.epochBefore(at.Offset) == at.Epoch
	m.setPosition(at, epochFromRecord)
	eff.events = append(eff.events, ev)
}

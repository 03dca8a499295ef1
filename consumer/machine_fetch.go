package consumer

import "time"

// fetchTag records the parameters of a partition's fetch, so that a stale response can be recognized.
type fetchTag struct {
	id         [16]byte // topic ID
	node       int32
	toLeader   bool // node is the leader, not a read replica
	current    Epoch
	offset     int64
	last       Epoch // LastFetchedEpoch
	generation uint64
}

// fetchable returns the parameters of the next fetch and reports whether the partition may be fetched now.
func (m *machine) fetchable(now time.Time) (fetchTag, bool) {
	if m.state != fetching || m.leader.node < 0 || m.newerThanLeader() || now.Before(m.retryAt) {
		return fetchTag{}, false
	}
	if m.awaitsEmptyBuffer {
		if m.fetchPosition.Offset != m.pos.Offset {
			return fetchTag{}, false
		}
		m.awaitsEmptyBuffer = false
	}
	tag := fetchTag{
		id: m.topicID, node: m.leader.node, toLeader: true, current: m.leader.epoch,
		offset: m.fetchPosition.Offset, generation: m.generation,
	}
	if m.replica >= 0 {
		if now.Before(m.replicaUntil) {
			tag.node, tag.toLeader = m.replica, false
		} else {
			m.replica = -1
		}
	}
	if m.config.checkOnFetch || m.interrupted {
		tag.last = m.fetchPosition.Epoch
	}
	return tag, true
}

// deliver advances the position over the offsets [from, to) of one batch and reports whether it did. Batches fetched
// before the position was moved are ignored.
func (m *machine) deliver(generation uint64, epoch int32, from, to int64) bool {
	if generation != m.generation || from != m.pos.Offset || to <= from {
		return false
	}
	m.pos = Position{Offset: to, Epoch: fromWire(epoch)}
	m.epochFromRecord = true
	if epoch >= 0 {
		m.history.assign(epoch, from)
	}
	return true
}

// rewind makes the next fetch start at the position. The caller must discard the buffered records.
func (m *machine) rewind() { m.fetchPosition, m.awaitsEmptyBuffer = m.pos, false }

// idleCheckInterval is how often a partition without new records has its leader and read replica confirmed. A broker
// that is cut off from the cluster keeps returning empty responses without an error.
const idleCheckInterval = 10 * time.Second

// fetchResult is the outcome of a fetch for one partition.
type fetchResult struct {
	err        error // the cause of codeNetworkException
	code       int16
	records    bool
	beyondEnd  bool     // the fetch offset is above the high watermark
	next       Position // position after the last batch, if there are records
	diverging  Optional[Position]
	unmirrored Optional[UnmirroredRange] // may accompany diverging
	preferred  int32                     // preferred read replica, or -1
}

// expectsFetch reports whether nothing has changed that the fetch made with tag depends on.
func (m *machine) expectsFetch(tag fetchTag) bool {
	samePosition := tag.generation == m.generation && tag.id == m.topicID && tag.offset == m.fetchPosition.Offset
	leaderChanged := tag.current != m.leader.epoch || (tag.toLeader && tag.node != m.leader.node)
	return m.state == fetching && samePosition && !leaderChanged
}

// onFetch applies the result of the fetch made with tag and reports whether its records may be buffered.
func (m *machine) onFetch(tag fetchTag, result fetchResult, now time.Time) (use bool, eff effects) {
	if !m.expectsFetch(tag) {
		return false, eff
	}
	hasBufferedRecords := m.fetchPosition.Offset != m.pos.Offset
	diverges := result.code == codeNone && result.diverging.known
	outOfRange := result.code == codeOffsetOutOfRange
	switch {
	case outOfRange && !tag.toLeader:
		m.replica = -1 // a follower may merely lag, so only the leader can cause a reset
	case (diverges || outOfRange) && hasBufferedRecords:
		// The response is about the end of the buffer, not the position. A reset now would drop records that retention
		// has deleted and the program can still get. The fetch is repeated when the buffer is empty.
		m.awaitsEmptyBuffer = true
	case diverges:
		m.requestedEpoch, m.divergenceLimit = toWire(tag.last), m.pos.Offset
		m.state = awaitValidation
		end := result.diverging.value
		epochEnd := offsetResponse{offset: end.Offset, epoch: toWire(end.Epoch), unmirrored: result.unmirrored}
		m.onEpochEnd(epochEnd, now, &eff)
	case outOfRange:
		m.beginLookup(causeUndecided, m.config.policy)
	case result.code == codeNone:
		return result.records, m.onFetchSuccess(tag, result, now)
	case result.code == codeCorruptMessage:
		eff = m.onCorruption(m.fetchPosition.Offset, ErrorCode(result.code), now)
	case retriable(result.code):
		m.replica, m.interrupted = -1, true
		eff = m.retry(result.code, result.err, now)
	default:
		m.backoff(now)
		offset := Known(m.fetchPosition.Offset)
		eff.raise = &PartitionError{TopicPartition: m.tp, Offset: offset, Err: ErrorCode(result.code)}
	}
	return false, eff
}

func (m *machine) onFetchSuccess(tag fetchTag, result fetchResult, now time.Time) (eff effects) {
	m.resetBackoff()
	m.rejectedSince = time.Time{}
	// A mirror that is behind the position may reach it with another history, without a new leader epoch.
	m.interrupted = result.beyondEnd
	if result.records {
		m.fetchPosition, m.emptySince = result.next, time.Time{}
		return eff
	}
	fill(&m.emptySince, now)
	if now.Sub(m.emptySince) >= idleCheckInterval {
		m.emptySince, m.replica = now, -1
		eff.idle = true
	}
	leaderPrefersFollower := tag.toLeader && result.preferred >= 0 && result.preferred != m.leader.node
	if leaderPrefersFollower {
		m.replica, m.replicaUntil = result.preferred, now.Add(m.config.metadataMaxAge)
	}
	return eff
}

// onCorruption raises a CorruptRecordError and backs off. The position is unchanged.
func (m *machine) onCorruption(offset int64, err error, now time.Time) (eff effects) {
	m.backoff(now)
	eff.raise = &CorruptRecordError{TopicPartition: m.tp, Offset: offset, Err: err}
	return eff
}

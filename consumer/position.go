package consumer

import (
	"time"

	"github.com/stelelog/stele/internal/base/backoff"
)

// state is the fetch state of a partition.
type state int8

const (
	initializing    state = iota // waiting for the committed offset
	awaitReset                   // waiting for an offset reset
	awaitValidation              // the position must be validated before fetching
	fetching                     // the position is valid
	failed                       // stopped until the next seek
)

// leaderAndEpoch is the last known leader of a partition.
type leaderAndEpoch struct {
	node  int32 // -1 if there is no leader
	epoch Epoch
}

// olderThan reports whether both epochs are known and that of l is lower.
func (l leaderAndEpoch) olderThan(other leaderAndEpoch) bool {
	return l.epoch.known && other.epoch.known && l.epoch.value < other.epoch.value
}

// machineConfig holds the options that a machine needs.
type machineConfig struct {
	policy          ResetPolicy
	group           string
	commits         bool // a group is set, so there may be a committed offset
	retryBackoff    time.Duration
	retryBackoffMax time.Duration
	requestTimeout  time.Duration
	metadataMaxAge  time.Duration
	transientLimit  time.Duration // how long a valid offset may be rejected before an error
	lastEpoch       bool          // fetches carry the position's epoch
}

// machine is the state machine for one partition's position. It is pure: methods take responses and the current time
// and return effects, and nextRequest and fetchable return the requests to send. It is not safe for concurrent use.
type machine struct {
	tp TopicPartition
	t  *machineConfig

	state  state
	has    bool     // pos is set
	pos    Position // after the last consumed record
	known  bool     // pos.Epoch came from a consumed batch, not from a lookup
	ahead  Position // next fetch position, after the buffered records
	leader leaderAndEpoch
	id     [16]byte // topic id, zero when unknown
	// confirmed counts the metadata responses that repeated a leader epoch older than the position's.
	confirmed int
	added     bool // the partition was added to its topic while the consumer was running
	described bool // metadata for the partition has been received
	// rollback is the leader epoch that the cluster fell back to, until the position has been validated again. Epochs
	// from it on may have been assigned twice, so they do not identify records.
	rollback Epoch
	previous boundPosition // from an earlier assignment or topic ID, until a new position is set

	history history

	replica      int32 // preferred read replica, or -1
	replicaUntil time.Time
	stalled      bool // fetching is suspended until the buffer is consumed
	// interrupted is set from a failed fetch to the next successful one. Fetches then carry the last fetched epoch,
	// because the broker may have come back with a different log under the same leader epoch. It is also set while the
	// position is beyond the high watermark.
	interrupted bool
	emptySince  time.Time // start of the current run of empty fetches, or zero

	requestedEpoch int32 // epoch being validated; limit bounds the divergence offset
	limit          int64

	lookup *lookup

	// generation is incremented when the position is moved, which invalidates earlier fetches.
	generation uint64
	flight     uint64 // number of the request in flight, or 0
	requests   uint64

	retryAt       time.Time
	attempts      int
	outage        outage
	rejectedSince time.Time // when the leader first rejected a valid offset, or zero
	err           error     // set in state failed
}

// boundPosition is a position and the ID of the topic in which it is valid. A zero ID is unknown.
type boundPosition struct {
	Position
	id [16]byte
}

// differentTopics reports whether two topic IDs are both known and not equal.
func differentTopics(a, b [16]byte) bool { return a != b && a != [16]byte{} && b != [16]byte{} }

// effects lists the actions that the caller must take after a machine transition.
type effects struct {
	refresh bool         // refresh the metadata
	idle    bool         // fetches have been empty for idleCheckInterval
	events  []ResetEvent // to report, in order
	raise   error        // returned by Poll once, unlike machine.err
	discard bool         // drop the buffered records
}

func newMachine(tp TopicPartition, t *machineConfig) *machine {
	return &machine{tp: tp, t: t, leader: leaderAndEpoch{node: -1}, replica: -1}
}

// requestKind identifies the API and purpose of an offsetRequest.
type requestKind int8

const (
	kindCommitted requestKind = iota // OffsetFetch
	kindLogStart                     // ListOffsets -2
	kindLogEnd                       // ListOffsets -1
	kindTimestamp                    // ListOffsets by time
	kindEpochEnd                     // OffsetForLeaderEpoch
)

// offsetRequest is one partition's share of an OffsetFetch, ListOffsets or OffsetForLeaderEpoch request.
type offsetRequest struct {
	kind      requestKind
	number    uint64
	id        [16]byte // topic ID
	node      int32    // the leader; unused by kindCommitted
	current   Epoch    // the leader's epoch
	epoch     int32    // for kindEpochEnd
	timestamp int64    // for ListOffsets
}

// offsetResponse is the result of an offsetRequest.
type offsetResponse struct {
	number      uint64
	err         error // the request failed and should be retried
	code        int16
	offset      int64
	epoch       int32
	timestamp   int64
	unsupported bool                      // the broker supports no usable version of the API
	consumed    bool                      // the commit's metadata is consumedMark
	unmirrored  Optional[UnmirroredRange] // may accompany the end of an epoch
}

// nextRequest returns the request to send now, if any, and marks it as in flight. Otherwise until is the time to call
// again, or zero to wait for the next event.
func (m *machine) nextRequest(now time.Time) (q offsetRequest, ok bool, until time.Time) {
	if m.flight != 0 || m.state == failed || !m.described {
		return offsetRequest{}, false, time.Time{}
	}
	if m.state == initializing && !m.t.commits {
		m.begin(CauseNoCommit, m.initialPolicy())
	}
	if m.state == fetching {
		if now.Before(m.retryAt) {
			return offsetRequest{}, false, m.retryAt
		}
		if m.replica >= 0 && now.Before(m.replicaUntil) {
			return offsetRequest{}, false, m.replicaUntil
		}
		return offsetRequest{}, false, time.Time{}
	}
	q = offsetRequest{id: m.id, node: m.leader.node, current: m.leader.epoch}
	switch {
	case m.state == initializing:
		q.kind = kindCommitted
	case m.leader.node < 0 || m.outdated():
		return offsetRequest{}, false, time.Time{}
	case m.lookup != nil:
		q.kind, q.timestamp, q.epoch = m.lookup.next(now, m.requestedEpoch)
	default:
		q.kind, q.epoch = kindEpochEnd, m.requestedEpoch
	}
	if now.Before(m.retryAt) {
		return offsetRequest{}, false, m.retryAt
	}
	m.requests++
	m.flight, q.number = m.requests, m.requests
	return q, true, time.Time{}
}

// initialPolicy returns the policy for a partition without a committed offset. ResetLatest asks for the records from the
// consumer's start on. In a partition that was added since, these are all records: producers may find the partition
// minutes before the consumer does (KAFKA-12478).
func (m *machine) initialPolicy() ResetPolicy {
	if m.t.policy == ResetLatest && m.added {
		return ResetEarliest
	}
	return m.t.policy
}

// fetchTag records the parameters of a partition's fetch, so that a stale response can be recognized.
type fetchTag struct {
	id         [16]byte // topic ID
	node       int32
	leader     bool // node is the leader, not a read replica
	current    Epoch
	offset     int64
	last       Epoch // LastFetchedEpoch
	generation uint64
}

// fetchable returns the parameters of the next fetch and reports whether the partition may be fetched now.
func (m *machine) fetchable(now time.Time) (fetchTag, bool) {
	if m.state != fetching || m.leader.node < 0 || m.outdated() || now.Before(m.retryAt) {
		return fetchTag{}, false
	}
	if m.stalled {
		if m.ahead.Offset != m.pos.Offset {
			return fetchTag{}, false
		}
		m.stalled = false
	}
	tag := fetchTag{
		id: m.id, node: m.leader.node, leader: true, current: m.leader.epoch,
		offset: m.ahead.Offset, generation: m.generation,
	}
	if m.replica >= 0 {
		if now.Before(m.replicaUntil) {
			tag.node, tag.leader = m.replica, false
		} else {
			m.replica = -1
		}
	}
	if m.t.lastEpoch || m.interrupted {
		tag.last = m.ahead.Epoch
	}
	return tag, true
}

// outdated reports whether the position's epoch is newer than the known leader's. Validating against such a stale
// leader would report a false truncation. The older epoch is trusted only after all brokers have reported it.
func (m *machine) outdated() bool {
	epoch, ok := m.pos.Epoch.Get()
	current, known := m.leader.epoch.Get()
	// A seek to the start, the end or a time replaces the position, so it need not wait for that position's epoch.
	replacedBySeek := m.lookup != nil && m.lookup.cause == CauseSeek
	return m.has && ok && known && epoch > current && m.confirmed < confirmations && !replacedBySeek
}

// confirmations is the number of Metadata responses needed to trust a leader epoch older than the position's.
// The last of them is a response from every broker; see onAllBrokersAsked.
const confirmations = 3

// awaitsAllBrokers reports whether only the last confirmation of an older leader epoch is missing.
func (m *machine) awaitsAllBrokers() bool { return m.outdated() && m.confirmed == confirmations-1 }

// onAllBrokersAsked is called when the metadata of every broker that may know a newer leader epoch has been applied.
// Repetition alone proves nothing, because all responses may have come from one broker that lags.
func (m *machine) onAllBrokersAsked() {
	if m.awaitsAllBrokers() {
		m.confirmed++
	}
}

// usable reports whether the position is known and validated.
func (m *machine) usable() bool { return m.has && m.state == fetching }

// committable reports whether the position may be committed. It need not be validated first: the
// commit carries its epoch, so the next owner detects a truncation.
func (m *machine) committable() bool {
	return !m.rollback.known && (m.known || m.state == fetching || m.state == awaitValidation)
}

// epochAt returns the epoch that belongs to a position at offset, if the machine knows it. fromRecord reports whether it
// is the epoch of a consumed record, rather than one from a lookup, a seek or another client's commit.
func (m *machine) epochAt(offset int64) (epoch Epoch, fromRecord bool) {
	switch {
	case !m.has || offset > m.pos.Offset:
		return Epoch{}, false // a new epoch may begin anywhere in the records that have not been read
	case offset == m.pos.Offset && m.pos.Epoch.known:
		return m.pos.Epoch, m.known
	}
	epoch = m.history.epochBefore(offset)
	return epoch, epoch.known
}

// consumedWithoutEpoch reports whether the records before offset were written before leader epochs existed.
func (m *machine) consumedWithoutEpoch(offset int64) bool {
	lastRecordHadNoEpoch := m.known && !m.pos.Epoch.known
	return lastRecordHadNoEpoch && offset <= m.pos.Offset
}

// lastPosition returns the last valid position with the ID of its topic, or the zero value.
func (m *machine) lastPosition() boundPosition {
	if m.committable() {
		return boundPosition{m.pos, m.id}
	}
	return m.previous
}

func (m *machine) backoff(now time.Time) {
	m.retryAt = now.Add(backoff.After(m.attempts, m.t.retryBackoff, m.t.retryBackoffMax))
	m.attempts++
}

func (m *machine) resetBackoff() { m.attempts, m.retryAt, m.outage = 0, time.Time{}, outage{} }

// retry handles a retriable failure: err, or the error code if err is nil.
func (m *machine) retry(code int16, err error, now time.Time) effects {
	if err == nil {
		err = ErrorCode(code)
	}
	m.backoff(now)
	return effects{refresh: true, raise: m.unavailable(err, now)}
}

// unavailable records that the partition cannot be read, and returns an error when one is due for Poll.
func (m *machine) unavailable(cause error, now time.Time) error {
	if err := m.outage.fail(cause, now, m.t.requestTimeout); err != nil {
		return &PartitionError{TopicPartition: m.tp, Offset: m.offset(), Err: err}
	}
	return nil
}

// onMetadata applies the partition's metadata. Stale responses have been filtered out, so a lower leader epoch means
// that the cluster was rolled back.
func (m *machine) onMetadata(leader leaderAndEpoch, id [16]byte) (eff effects) {
	m.described = true
	recreated := differentTopics(m.id, id)
	if recreated {
		m.previous = m.lastPosition()
	}
	if id != [16]byte{} {
		m.id = id
	}
	if !recreated && leader == m.leader {
		if m.outdated() && !m.awaitsAllBrokers() {
			m.confirmed++
		}
		return eff
	}
	rolledBack := leader.olderThan(m.leader)
	m.leader, m.replica, m.confirmed = leader, -1, 0
	m.resetBackoff()
	m.cancelRequest()
	if m.lookup != nil {
		m.lookup.restart()
	}
	if recreated || rolledBack {
		m.confirmed = confirmations
		m.generation++
	}
	switch {
	case recreated:
		m.known = false
		m.history.clear()
		if m.has && (m.lookup == nil || m.lookup.cause != CauseSeek) {
			m.begin(CauseTopicRecreated, m.t.policy)
		}
	case m.state == awaitValidation, m.state == fetching:
		if rolledBack {
			m.rollback, m.lookup = leader.epoch, nil
		}
		if m.lookup == nil {
			m.check()
		}
	}
	return effects{discard: true}
}

// cancelRequest causes the response to the request in flight to be ignored.
func (m *machine) cancelRequest() { m.flight = 0 }

// check starts validation of the position, if it has an epoch. The caller must discard the buffered records.
func (m *machine) check() {
	m.cancelRequest()
	m.rewind()
	m.lookup = nil
	epoch, ok := m.pos.Epoch.Get()
	if !ok || !m.leader.epoch.known {
		m.state, m.rollback = fetching, Epoch{}
		return
	}
	m.state, m.requestedEpoch, m.limit = awaitValidation, epoch, m.pos.Offset
	if reused, ok := m.rollback.Get(); ok && epoch >= reused {
		m.requestedEpoch = reused - 1
		if first, ok := m.history.first(); ok && first.epoch >= reused {
			m.limit = first.start
		} else if ok {
			_, m.limit = m.history.endOffsetFor(m.requestedEpoch, m.limit)
		}
	}
}

// setPosition sets the position and invalidates earlier fetches.
func (m *machine) setPosition(to Position, known bool) {
	m.has, m.pos, m.ahead, m.known = true, to, to, known
	m.previous = boundPosition{}
	m.lookup, m.err, m.stalled, m.rejectedSince = nil, nil, false, time.Time{}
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
	if first, ok := m.history.first(); ok && to.Offset >= first.start && to.Offset <= m.pos.Offset {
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
	m.begin(CauseSeek, policy)
	return effects{discard: true}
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
		m.begin(CauseTopicRecreated, ResetNearest)
	case ok:
		m.begin(CauseTruncated, ResetNearest)
	case m.state == awaitReset:
		m.begin(m.lookup.cause, ResetNearest)
	case m.state == awaitValidation && m.rollback.known:
		// The pending validation decides; a range check would trust reused epochs.
	case m.has:
		m.begin("", ResetNearest)
	default:
		m.begin(CauseNoCommit, ResetNearest)
	}
	return eff
}

// restore starts from a committed position and validates it.
func (m *machine) restore(to Position, consumed bool) {
	m.history.clear()
	m.setGivenPosition(to, consumed)
}

// setGivenPosition sets a position that does not come from the leader, and starts its validation. Its epoch may have begun
// after the brokers last confirmed an older one, so those confirmations no longer count.
func (m *machine) setGivenPosition(to Position, known bool) {
	m.setPosition(to, known)
	m.confirmed = 0
	m.check()
}

// deliver advances the position over the offsets [from, to) of one batch and reports whether it did. Batches fetched
// before the position was moved are ignored.
func (m *machine) deliver(generation uint64, epoch int32, from, to int64) bool {
	if generation != m.generation || from != m.pos.Offset || to <= from {
		return false
	}
	m.pos = Position{Offset: to, Epoch: fromWire(epoch)}
	m.known = true
	if epoch >= 0 {
		m.history.assign(epoch, from)
	}
	return true
}

// rewind makes the next fetch start at the position. The caller must discard the buffered records.
func (m *machine) rewind() { m.ahead, m.stalled = m.pos, false }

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

// onFetch applies the result of the fetch made with tag and reports whether its records may be buffered.
func (m *machine) onFetch(tag fetchTag, f fetchResult, now time.Time) (use bool, eff effects) {
	if m.state != fetching || tag.generation != m.generation || tag.id != m.id || tag.offset != m.ahead.Offset ||
		tag.current != m.leader.epoch || (tag.leader && tag.node != m.leader.node) {
		return false, eff
	}
	ahead := m.ahead.Offset != m.pos.Offset
	switch at, diverges := f.diverging.Get(); {
	case f.code == codeNone && diverges && ahead:
		m.stalled = true
	case f.code == codeNone && diverges:
		m.requestedEpoch, m.limit = toWire(tag.last), m.pos.Offset
		m.state = awaitValidation
		m.onEpochEnd(offsetResponse{offset: at.Offset, epoch: toWire(at.Epoch), unmirrored: f.unmirrored}, now, &eff)
	case f.code == codeNone:
		m.resetBackoff()
		// A mirror that is behind the position may reach it with another history, without a new leader epoch.
		m.rejectedSince, m.interrupted = time.Time{}, f.beyondEnd
		if f.records {
			m.ahead, m.emptySince = f.next, time.Time{}
			return true, eff
		}
		if fill(&m.emptySince, now); now.Sub(m.emptySince) >= idleCheckInterval {
			m.emptySince, m.replica, eff.idle = now, -1, true
		}
		if tag.leader && f.preferred >= 0 && f.preferred != m.leader.node {
			m.replica, m.replicaUntil = f.preferred, now.Add(m.t.metadataMaxAge)
		}
	case f.code == codeOffsetOutOfRange && !tag.leader:
		m.replica = -1
	case f.code == codeOffsetOutOfRange && ahead:
		m.stalled = true
	case f.code == codeOffsetOutOfRange:
		m.begin("", m.t.policy)
	case f.code == codeCorruptMessage:
		m.backoff(now)
		eff.raise = &CorruptRecordError{TopicPartition: m.tp, Offset: m.ahead.Offset, Err: ErrorCode(f.code)}
	case retriable(f.code):
		m.replica, m.interrupted = -1, true
		eff = m.retry(f.code, f.err, now)
	default:
		m.backoff(now)
		eff.raise = &PartitionError{TopicPartition: m.tp, Offset: Known(m.ahead.Offset), Err: ErrorCode(f.code)}
	}
	return false, eff
}

// onCorruption raises a CorruptRecordError and backs off. The position is unchanged.
func (m *machine) onCorruption(offset int64, err error, now time.Time) (eff effects) {
	m.backoff(now)
	eff.raise = &CorruptRecordError{TopicPartition: m.tp, Offset: offset, Err: err}
	return eff
}

// onResponse applies the response to the request in flight; other responses are ignored.
func (m *machine) onResponse(a offsetResponse, now time.Time) (eff effects) {
	if a.number != m.flight || m.flight == 0 {
		return eff
	}
	m.flight = 0
	if m.state == initializing {
		m.onCommitted(a, now, &eff)
		return eff
	}
	switch {
	case a.unsupported && m.lookup == nil:
		m.state, m.rollback = fetching, Epoch{}
	case a.unsupported:
		m.lookup.unchecked = true
		m.decide(now, &eff)
	case a.err != nil || (a.code != codeNone && retriable(a.code)):
		eff = m.retry(a.code, a.err, now)
		if m.lookup != nil {
			m.lookup.restart()
		}
	case a.code != codeNone:
		m.backoff(now)
		eff.raise = &PartitionError{TopicPartition: m.tp, Offset: m.offset(), Err: ErrorCode(a.code)}
	case m.lookup != nil && m.lookup.step == stepSearch:
		m.resetBackoff()
		m.onSearchedEpochEnd(a.offset)
	case m.lookup != nil && m.lookup.step == stepTime:
		m.resetBackoff()
		m.onTimestampOffset(a, now, &eff)
	case m.lookup != nil && m.lookup.step != stepCheck:
		m.resetBackoff()
		m.lookup.take(a)
		m.decide(now, &eff)
	default:
		m.resetBackoff()
		m.onEpochEnd(a, now, &eff)
	}
	return eff
}

func (m *machine) offset() Offset {
	if !m.has {
		return Offset{}
	}
	return Known(m.pos.Offset)
}

// onCommitted applies the OffsetFetch response.
func (m *machine) onCommitted(a offsetResponse, now time.Time, eff *effects) {
	switch {
	case a.err != nil || (a.code != codeNone && retriable(a.code)):
		*eff = m.retry(a.code, a.err, now)
	case a.code != codeNone:
		m.backoff(now)
		eff.raise = &PartitionError{TopicPartition: m.tp, Err: ErrorCode(a.code)}
	case a.offset < 0 && differentTopics(m.previous.id, m.id):
		m.resetBackoff()
		m.has, m.pos, m.confirmed = true, m.previous.Position, confirmations
		m.begin(CauseTopicRecreated, m.t.policy)
	case a.offset < 0:
		m.resetBackoff()
		m.begin(CauseNoCommit, m.initialPolicy())
		if m.t.policy.kind == resetNone {
			m.fail(&NoOffsetError{m.tp})
		}
	default:
		m.restore(Position{a.offset, fromWire(a.epoch)}, a.consumed)
	}
}

// onEpochEnd applies the end offset of an epoch, from OffsetForLeaderEpoch or a diverging Fetch response.
func (m *machine) onEpochEnd(a offsetResponse, now time.Time, eff *effects) {
	r, at, atMost := validatePosition(m.pos, m.known, &m.history, m.requestedEpoch, m.limit, a.offset, a.epoch)
	switch r {
	case needOlderEpoch:
		m.requestedEpoch, m.limit = toWire(at.Epoch), at.Offset
	case positionValid, historyDiffers:
		if r == historyDiffers || m.rollback.known {
			ev := m.event(CauseHistoryDiffers, now)
			ev.To, ev.AtMost = Known(m.pos), true
			eff.events = append(eff.events, ev)
		}
		if a.epoch < toWire(m.pos.Epoch) {
			// The leader would report every fetch that carries the old epoch as diverging.
			m.pos.Epoch, m.known = Known(a.epoch), false
			m.rewind()
		}
		m.state, m.rollback = fetching, Epoch{}
		if m.lookup != nil {
			m.transient(now, eff)
		}
	case epochUnknown:
		eff.discard = true
		if m.lookup != nil {
			m.applyPolicy(CauseTruncated, now, eff)
			return
		}
		m.begin(CauseTruncated, m.t.policy)
		if m.t.policy.kind == resetNone {
			m.fail(&LogTruncationError{TopicPartition: m.tp, Position: m.pos})
		}
	case logDiverged:
		m.onDivergence(at, atMost || m.rollback.known, a.unmirrored, now, eff)
	}
}

// onDivergence moves the position to the divergence point, or fails the partition under ResetNone.
func (m *machine) onDivergence(at Position, atMost bool, unmirrored Optional[UnmirroredRange], now time.Time, eff *effects) {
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
	m.setPosition(at, m.history.epochBefore(at.Offset) == at.Epoch)
	eff.events = append(eff.events, ev)
}

func (m *machine) fail(err error) {
	m.state, m.err, m.lookup = failed, err, nil
	m.ahead = m.pos
	m.generation++
	m.cancelRequest()
}

// event returns a ResetEvent that starts from the current position.
func (m *machine) event(cause Cause, now time.Time) ResetEvent {
	ev := ResetEvent{
		Time: now, Group: m.t.group, TopicPartition: m.tp, Cause: cause, Policy: m.t.policy, Leader: m.leader.node,
		LeaderEpoch: m.leader.epoch,
	}
	if m.has {
		ev.From = Known(m.pos)
	}
	if m.lookup != nil {
		ev.LogStart, ev.LogEnd, ev.Policy = m.lookup.start, m.lookup.end, m.lookup.policy
	}
	return ev
}

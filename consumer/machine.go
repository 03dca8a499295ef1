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
	hasGroup        bool // a group is set, so there may be a committed offset
	retryBackoff    time.Duration
	retryBackoffMax time.Duration
	requestTimeout  time.Duration
	metadataMaxAge  time.Duration
	transientLimit  time.Duration // how long a valid offset may be rejected before an error
	checkOnFetch    bool          // fetches carry the position's epoch
}

// machine is the state machine for one partition's position. It is pure: methods take responses and the current time
// and return effects, and nextRequest and fetchable return the requests to send. It is not safe for concurrent use.
//
//	initializing ── committed offset ──> awaitValidation <── new leader, seek, out of range ──┐
//	     │ no commit                       │ invalid  │ valid, or moved to the divergence     │
//	     └──────────> awaitReset <─────────┘          └───────────────────────────────────> fetching
//	                      └── the policy's offset leads to fetching; ResetNone leads to failed, until a seek
//
// Its methods are in the files named machine*.go, lookup.go and epoch_search.go.
type machine struct {
	tp     TopicPartition
	config *machineConfig

	state           state
	hasPosition     bool     // pos is set
	pos             Position // after the last consumed record
	epochFromRecord bool     // pos.Epoch came from a consumed batch, not from a lookup
	fetchPosition   Position // next fetch position, after the buffered records
	leader          leaderAndEpoch
	topicID         [16]byte // topic id, zero when unknown
	// confirmed counts the metadata responses that repeated a leader epoch older than the position's.
	confirmed   int
	added       bool // the partition was added to its topic while the consumer was running
	hasMetadata bool // metadata for the partition has been received
	// rollback is the leader epoch that the cluster fell back to, until the position has been validated again. Epochs
	// from it on may have been assigned twice, so they do not identify records.
	rollback Epoch
	previous boundPosition // from an earlier assignment or topic ID, until a new position is set

	history history

	replica           int32 // preferred read replica, or -1
	replicaUntil      time.Time
	awaitsEmptyBuffer bool // fetching is suspended until the buffer is consumed
	// interrupted is set from a failed fetch to the next successful one. Fetches then carry the last fetched epoch,
	// because the broker may have come back with a different log under the same leader epoch. It is also set while the
	// position is beyond the high watermark.
	interrupted bool
	emptySince  time.Time // start of the current run of empty fetches, or zero

	requestedEpoch  int32 // the epoch whose end offset the validation needs next
	divergenceLimit int64 // the logs diverge at this offset at the latest, by the responses so far

	lookup *lookup // nil unless the log's bounds are being requested

	// generation is incremented when the position is moved, which invalidates earlier fetches.
	generation uint64
	inFlight   uint64 // number of the request in flight, or 0
	requests   uint64 // number of the last request

	retryAt       time.Time
	attempts      int // consecutive failures, for the backoff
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
	return &machine{tp: tp, config: t, leader: leaderAndEpoch{node: -1}, replica: -1}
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

func (r offsetResponse) retriable() bool { return r.err != nil || retriable(r.code) }

// nextRequest returns the request to send now, if any, and marks it as in flight. Otherwise until is the time to call
// again, or zero to wait for the next event.
func (m *machine) nextRequest(now time.Time) (request offsetRequest, ok bool, until time.Time) {
	if m.inFlight != 0 || m.state == failed || !m.hasMetadata {
		return offsetRequest{}, false, time.Time{}
	}
	if m.state == initializing && !m.config.hasGroup {
		m.beginLookup(CauseNoCommit, m.initialPolicy())
	}
	if m.state == fetching {
		// No offset request is needed, but the fetchers must be woken when a backoff or a read replica expires.
		if now.Before(m.retryAt) {
			return offsetRequest{}, false, m.retryAt
		}
		if m.replica >= 0 && now.Before(m.replicaUntil) {
			return offsetRequest{}, false, m.replicaUntil
		}
		return offsetRequest{}, false, time.Time{}
	}
	request = offsetRequest{id: m.topicID, node: m.leader.node, current: m.leader.epoch}
	switch {
	case m.state == initializing:
		request.kind = kindCommitted
	case m.leader.node < 0 || m.newerThanLeader():
		return offsetRequest{}, false, time.Time{}
	case m.lookup != nil:
		request.kind, request.timestamp, request.epoch = m.lookup.next(now, m.requestedEpoch)
	default:
		request.kind, request.epoch = kindEpochEnd, m.requestedEpoch
	}
	if now.Before(m.retryAt) {
		return offsetRequest{}, false, m.retryAt
	}
	m.requests++
	m.inFlight, request.number = m.requests, m.requests
	return request, true, time.Time{}
}

// initialPolicy returns the policy for a partition without a committed offset. ResetLatest asks for the records from
// the consumer's start on. In a partition that was added since, these are all records: producers may find the partition
// minutes before the consumer does (KAFKA-12478).
func (m *machine) initialPolicy() ResetPolicy {
	if m.config.policy == ResetLatest && m.added {
		return ResetEarliest
	}
	return m.config.policy
}

// usable reports whether the position is known and validated.
func (m *machine) usable() bool { return m.hasPosition && m.state == fetching }

// committable reports whether the position may be committed. It need not be validated first: the
// commit carries its epoch, so the next owner detects a truncation.
func (m *machine) committable() bool {
	if m.rollback.known {
		return false // the epoch may name other records now, so the next owner could not validate it
	}
	// A position that is being replaced is still worth a commit if records were consumed up to it.
	inUse := m.state == fetching || m.state == awaitValidation
	return inUse || m.epochFromRecord
}

// awaitsNewPosition reports whether the position is invalid, and no event has said yet where the partition continues.
func (m *machine) awaitsNewPosition() bool {
	return m.state == awaitReset || m.state == failed || m.rollback.known
}

// epochAt returns the epoch that belongs to a position at offset, if the machine knows it. fromRecord reports whether
// it is the epoch of a consumed record, rather than one from a lookup, a seek or another client's commit.
func (m *machine) epochAt(offset int64) (epoch Epoch, fromRecord bool) {
	switch {
	case !m.hasPosition || offset > m.pos.Offset:
		return Epoch{}, false // a new epoch may begin anywhere in the records that have not been read
	case offset == m.pos.Offset && m.pos.Epoch.known:
		return m.pos.Epoch, m.epochFromRecord
	}
	epoch = m.history.epochBefore(offset)
	return epoch, epoch.known
}

// consumedWithoutEpoch reports whether the records before offset were written before leader epochs existed.
func (m *machine) consumedWithoutEpoch(offset int64) bool {
	lastRecordHadNoEpoch := m.epochFromRecord && !m.pos.Epoch.known
	return lastRecordHadNoEpoch && offset <= m.pos.Offset
}

// lastPosition returns the last valid position with the ID of its topic, or the zero value.
func (m *machine) lastPosition() boundPosition {
	if m.committable() {
		return boundPosition{m.pos, m.topicID}
	}
	return m.previous
}

func (m *machine) backoff(now time.Time) {
	m.retryAt = now.Add(backoff.After(m.attempts, m.config.retryBackoff, m.config.retryBackoffMax))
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
	if err := m.outage.fail(cause, now, m.config.requestTimeout); err != nil {
		return &PartitionError{TopicPartition: m.tp, Offset: m.offset(), Err: err}
	}
	return nil
}

// onMetadata applies the partition's metadata. Stale responses have been filtered out, so a lower leader epoch means
// that the cluster was rolled back.
func (m *machine) onMetadata(leader leaderAndEpoch, id [16]byte) (eff effects) {
	m.hasMetadata = true
	recreated := differentTopics(m.topicID, id)
	if recreated {
		m.previous = m.lastPosition()
	}
	if id != [16]byte{} {
		m.topicID = id
	}
	if !recreated && leader == m.leader {
		if m.newerThanLeader() && !m.awaitsAllBrokers() {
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
		// The older leader epoch is explained, so waiting for a broker that knows a newer one would never end.
		m.confirmed = confirmations
		m.generation++
		if m.lookup != nil {
			// The record in hand may be from another log, so its offset must not be committed for this log.
			m.lookup.generationBeforeSeek = Optional[uint64]{}
		}
	}
	switch {
	case recreated:
		m.epochFromRecord = false
		m.history.clear()
		// A seek to the start or the end applies to the new topic as well, and the reset policy must not override it.
		if m.hasPosition && !m.seeksByPolicy() {
			m.beginLookup(CauseTopicRecreated, m.config.policy)
		}
	case m.state == awaitValidation, m.state == fetching:
		if rolledBack {
			m.rollback, m.lookup = leader.epoch, nil
		}
		if m.lookup == nil {
			m.beginValidation()
		}
	}
	return effects{discard: true}
}

// cancelRequest causes the response to the request in flight to be ignored.
func (m *machine) cancelRequest() { m.inFlight = 0 }

// onResponse applies the response to the request in flight; other responses are ignored.
func (m *machine) onResponse(response offsetResponse, now time.Time) (eff effects) {
	if response.number != m.inFlight || m.inFlight == 0 {
		return eff
	}
	m.inFlight = 0
	if m.state == initializing {
		m.onCommitted(response, now, &eff)
		return eff
	}
	switch {
	case response.unsupported && m.lookup == nil:
		// A broker from before KIP-320 cannot validate. Waiting for it would stop the partition for good.
		m.state, m.rollback = fetching, Epoch{}
	case response.unsupported:
		m.lookup.cannotValidate = true
		m.continueLookup(now, &eff)
	case response.retriable():
		eff = m.retry(response.code, response.err, now)
		if m.lookup != nil {
			m.onLookupFailure(now, &eff)
		}
	case response.code != codeNone:
		m.backoff(now)
		eff.raise = &PartitionError{TopicPartition: m.tp, Offset: m.offset(), Err: ErrorCode(response.code)}
	case m.lookup != nil && m.lookup.step == stepSearch:
		m.resetBackoff()
		m.onSearchedEpochEnd(response.offset)
	case m.lookup != nil && m.lookup.step == stepTime:
		m.resetBackoff()
		m.onTimestampOffset(response, now, &eff)
	case m.lookup != nil && m.lookup.step != stepCheck:
		m.resetBackoff()
		m.lookup.take(response)
		m.continueLookup(now, &eff)
	default:
		m.resetBackoff()
		m.onEpochEnd(response, now, &eff)
	}
	return eff
}

func (m *machine) offset() Offset {
	if !m.hasPosition {
		return Offset{}
	}
	return Known(m.pos.Offset)
}

// onCommitted applies the OffsetFetch response.
func (m *machine) onCommitted(response offsetResponse, now time.Time, eff *effects) {
	switch {
	case response.retriable():
		*eff = m.retry(response.code, response.err, now)
	case response.code != codeNone:
		m.backoff(now)
		eff.raise = &PartitionError{TopicPartition: m.tp, Err: ErrorCode(response.code)}
	case response.offset < 0 && differentTopics(m.previous.id, m.topicID):
		// The commit was deleted with the topic. "No committed offset" would hide that from a program that has read it.
		m.resetBackoff()
		m.hasPosition, m.pos, m.confirmed = true, m.previous.Position, confirmations
		m.beginLookup(CauseTopicRecreated, m.config.policy)
	case response.offset < 0:
		m.resetBackoff()
		m.beginLookup(CauseNoCommit, m.initialPolicy())
		if m.config.policy.kind == resetNone {
			m.fail(&NoOffsetError{m.tp})
		}
	default:
		m.restore(Position{response.offset, fromWire(response.epoch)}, response.consumed)
	}
}

func (m *machine) fail(err error) {
	m.state, m.err, m.lookup = failed, err, nil
	m.fetchPosition = m.pos
	m.generation++
	m.cancelRequest()
}

// event returns a ResetEvent that starts from the current position.
func (m *machine) event(cause Cause, now time.Time) ResetEvent {
	ev := ResetEvent{
		Time: now, Group: m.config.group, TopicPartition: m.tp, Cause: cause, Policy: m.config.policy,
		Leader: m.leader.node, LeaderEpoch: m.leader.epoch,
	}
	if m.hasPosition {
		ev.From = Known(m.pos)
	}
	if m.lookup != nil {
		ev.LogStart, ev.LogEnd, ev.Policy = m.lookup.start, m.lookup.end, m.lookup.policy
	}
	return ev
}

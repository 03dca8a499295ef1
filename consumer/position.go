package consumer

import (
	"time"

	"github.com/stelelog/stele/internal/backoff"
)

// state is what may be done with a partition's position.
type state int8

const (
	initializing    state = iota // no position yet: the committed offset is asked for
	awaitReset                   // no position: the log's ends are asked for
	awaitValidation              // a position that has to be checked before it is used
	fetching                     // a position that may be fetched from and committed
	failed                       // a position that needs a Seek
)

// leaderAndEpoch is who leads a partition, as far as is known.
type leaderAndEpoch struct {
	node  int32 // -1: nobody
	epoch Epoch
}

// olderThan reports whether both epochs are known and that of l is lower.
func (l leaderAndEpoch) olderThan(other leaderAndEpoch) bool {
	return l.epoch.known && other.epoch.known && l.epoch.value < other.epoch.value
}

// tuning is what a machine has to know of the consumer's options.
type tuning struct {
	policy          ResetPolicy
	group           string
	commits         bool // there is a group to ask for a committed offset
	retryBackoff    time.Duration
	retryBackoffMax time.Duration
	requestTimeout  time.Duration
	metadataMaxAge  time.Duration
	transientLimit  time.Duration // how long an offset within the log may be refused
	lastEpoch       bool          // fetches carry the position's epoch
}

// machine is the position of one partition and what may happen to it. It is pure: events and answers go in by its
// methods with the time, questions come out of want and fetchable, and all else that follows is in the effects. It
// belongs to one goroutine at a time.
type machine struct {
	tp TopicPartition
	t  *tuning

	state  state
	has    bool     // there is a position
	pos    Position // of what was consumed
	known  bool     // its epoch is that of a consumed batch, not of a lookup
	ahead  Position // where fetching goes on: pos, and what is buffered above it
	leader leaderAndEpoch
	id     [16]byte // topic id, zero when unknown
	// confirmed is how often the metadata repeated a leader epoch that is older than the position's.
	confirmed int
	described bool // metadata for the partition has been received
	// rollback is the leader epoch that the cluster fell back to, until the position has been validated again. Epochs
	// from it on may have been assigned twice, so they do not identify records.
	rollback Epoch
	previous boundPosition // from an earlier assignment or topic ID, until a new position is set

	history   history
	committed Optional[Position] // as it stands at the coordinator, as far as is known

	replica      int32 // to fetch from instead of the leader, -1 none
	replicaUntil time.Time
	stalled      bool // fetching stopped at ahead; it begins again when all below it is consumed
	// interrupted is set from a failed fetch to the next successful one. Fetches then carry the last fetched epoch,
	// because the broker may have come back with a different log under the same leader epoch.
	interrupted bool
	emptySince  time.Time // start of the current run of empty fetches, or zero

	asked int32 // by a validation: the epoch to ask about, and how far the histories may agree
	limit int64

	lookup *lookup

	// generation counts the moves: what was fetched before one is not used after it.
	generation uint64
	flight     uint64 // the question under way, 0 none
	questions  uint64

	retryAt  time.Time
	attempts int
	outage   outage
	refused  time.Time // since when an offset within the log is refused; zero: it is not
	err      error     // of failed
}

// boundPosition is a position and the ID of the topic in which it is valid. A zero ID is unknown.
type boundPosition struct {
	Position
	id [16]byte
}

// differentTopics reports whether two topic IDs are both known and not equal.
func differentTopics(a, b [16]byte) bool { return a != b && a != [16]byte{} && b != [16]byte{} }

// effects is what follows from an event.
type effects struct {
	refresh bool         // the metadata is, or may be, out of date
	idle    bool         // fetches have been empty for idleCheckInterval
	events  []ResetEvent // moves, in order
	raise   error        // for Poll to return once; the error of a failed machine is returned until it is mended
	discard bool         // what is buffered must not be handed out
}

func newMachine(tp TopicPartition, t *tuning) *machine {
	return &machine{tp: tp, t: t, leader: leaderAndEpoch{node: -1}, replica: -1}
}

// askKind is a kind of question.
type askKind int8

const (
	askCommitted askKind = iota // of the coordinator
	askStart                    // ListOffsets -2
	askEnd                      // ListOffsets -1
	askTime                     // ListOffsets by time
	askEpochEnd                 // OffsetForLeaderEpoch
)

// question is one that the machine wants answered.
type question struct {
	kind      askKind
	number    uint64
	id        [16]byte // topic ID
	node      int32    // the leader; not for askCommitted
	current   Epoch    // the leader's epoch
	epoch     int32    // for askEpochEnd
	timestamp int64    // for the others
}

// answer is the reply to a question.
type answer struct {
	number      uint64
	err         error // no reply: the network, or a broker that is not known
	code        int16
	offset      int64
	epoch       int32
	timestamp   int64
	unsupported bool // the broker does not know the request in a version that can be used
	consumed    bool // askCommitted: the epoch is marked as that of a consumed batch
}

// want is the next question, if there is one to ask now; otherwise until says when to look again, zero for not before
// something happens.
func (m *machine) want(now time.Time) (q question, ok bool, until time.Time) {
	if m.flight != 0 || m.state == failed || !m.described {
		return question{}, false, time.Time{}
	}
	if m.state == initializing && !m.t.commits {
		m.begin(CauseNoCommit, m.t.policy)
	}
	if m.state == fetching {
		if now.Before(m.retryAt) {
			return question{}, false, m.retryAt
		}
		if m.replica >= 0 && now.Before(m.replicaUntil) {
			return question{}, false, m.replicaUntil
		}
		return question{}, false, time.Time{}
	}
	q = question{id: m.id, node: m.leader.node, current: m.leader.epoch}
	switch {
	case m.state == initializing:
		q.kind = askCommitted
	case m.leader.node < 0 || m.outdated():
		return question{}, false, time.Time{}
	case m.lookup != nil:
		q.kind, q.timestamp, q.epoch = m.lookup.next(now, m.asked)
	default:
		q.kind, q.epoch = askEpochEnd, m.asked
	}
	if now.Before(m.retryAt) {
		return question{}, false, m.retryAt
	}
	m.questions++
	m.flight, q.number = m.questions, m.questions
	return q, true, time.Time{}
}

// fetchTag is what a fetch of the partition was made with; its result is judged by it.
type fetchTag struct {
	id         [16]byte // topic ID
	node       int32
	leader     bool // the node was asked as the leader
	current    Epoch
	offset     int64
	last       Epoch // LastFetchedEpoch
	generation uint64
}

// fetchable is how to fetch the partition now, if it may be.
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

// outdated says that the position is of a later epoch than the leader that is known: an older leader would not know the
// epoch, and would seem to have lost it. Metadata that says the same again and again is believed.
func (m *machine) outdated() bool {
	epoch, ok := m.pos.Epoch.Get()
	current, known := m.leader.epoch.Get()
	return m.has && ok && known && epoch > current && m.confirmed < confirmations
}

// confirmations is how often metadata has to repeat an epoch older than a position's.
const confirmations = 3

// usable reports whether the position is known and validated.
func (m *machine) usable() bool { return m.has && m.state == fetching }

// committable reports whether the position may be committed. It need not be validated first: the
// commit carries its epoch, so the next owner detects a truncation.
func (m *machine) committable() bool {
	return !m.rollback.known && (m.known || m.state == fetching || m.state == awaitValidation)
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

func (m *machine) settled() { m.attempts, m.retryAt, m.outage = 0, time.Time{}, outage{} }

// retry handles a retriable failure: err, or the error code if err is nil.
func (m *machine) retry(code int16, err error, now time.Time) effects {
	if err == nil {
		err = codeError(code)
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

// learn applies the partition's metadata. Stale responses have been filtered out, so a lower leader epoch means that
// the cluster was rolled back.
func (m *machine) learn(leader leaderAndEpoch, id [16]byte) (eff effects) {
	m.described = true
	recreated := differentTopics(m.id, id)
	if recreated {
		m.previous = m.lastPosition()
	}
	if id != [16]byte{} {
		m.id = id
	}
	if !recreated && leader == m.leader {
		if m.outdated() {
			m.confirmed++
		}
		return eff
	}
	rolledBack := leader.olderThan(m.leader)
	m.leader, m.replica, m.confirmed = leader, -1, 0
	m.settled()
	m.forget()
	if m.lookup != nil {
		m.lookup.restart()
	}
	if recreated || rolledBack {
		m.committed, m.confirmed = Optional[Position]{}, confirmations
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

// forget makes the answer to a question under way be ignored.
func (m *machine) forget() { m.flight = 0 }

// check starts validation of the position, if it has an epoch. The caller must discard the buffered records.
func (m *machine) check() {
	m.forget()
	m.rewind()
	m.lookup = nil
	epoch, ok := m.pos.Epoch.Get()
	if !ok || !m.leader.epoch.known {
		m.state, m.rollback = fetching, Epoch{}
		return
	}
	m.state, m.asked, m.limit = awaitValidation, epoch, m.pos.Offset
	if reused, ok := m.rollback.Get(); ok && epoch >= reused {
		m.asked = reused - 1
		if first, ok := m.history.first(); ok && first.epoch >= reused {
			m.limit = first.start
		} else if ok {
			_, m.limit = m.history.endOffsetFor(m.asked, m.limit)
		}
	}
}

// place puts the position somewhere; all that was fetched before is void.
func (m *machine) place(to Position, known bool) {
	m.has, m.pos, m.ahead, m.known = true, to, to, known
	m.previous = boundPosition{}
	m.lookup, m.err, m.stalled, m.refused = nil, nil, false, time.Time{}
	m.state, m.rollback = fetching, Epoch{}
	m.generation++
	m.forget()
	m.settled()
}

// seek puts the position where the program wants it; one with an epoch is checked first.
func (m *machine) seek(to Position, now time.Time) (eff effects) {
	ev := m.event(CauseSeek, now)
	ev.To = Known(to)
	m.span(&ev)
	if first, ok := m.history.first(); ok && to.Offset >= first.start && to.Offset <= m.pos.Offset {
		m.history.cut(to.Offset)
	} else {
		m.history.clear()
	}
	m.place(to, false)
	m.check()
	eff.discard = true
	if ev.Moved() {
		eff.events = append(eff.events, ev)
	}
	return eff
}

// seekByPolicy puts the position where a policy says.
func (m *machine) seekByPolicy(policy ResetPolicy) (eff effects) {
	m.begin(CauseSeek, policy)
	return effects{discard: true}
}

// seekNearest goes to the place nearest to the position that is in the log and has the history that was consumed.
func (m *machine) seekNearest(now time.Time) (eff effects) {
	eff.discard = true
	cut, ok := m.err.(*LogTruncationError)
	switch {
	case ok && cut.Divergent.known:
		at, _ := cut.Divergent.Get()
		m.lookup = &lookup{cause: CauseTruncated, policy: ResetNearest, start: cut.LogStart, end: cut.LogEnd}
		m.part(at, cut.AtMost, now, &eff)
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

// restore begins at a committed position.
func (m *machine) restore(to Position, consumed bool) {
	m.committed = Known(to)
	m.history.clear()
	m.place(to, consumed)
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

// rewind makes fetching go on at the position again: what was fetched above it is gone.
func (m *machine) rewind() { m.ahead, m.stalled = m.pos, false }

// idleCheckInterval is how often a partition without new records has its leader and read replica confirmed. A broker
// that is cut off from the cluster keeps returning empty responses without an error.
const idleCheckInterval = 10 * time.Second

// fetched is the result of a fetch of the partition.
type fetched struct {
	err       error // the cause of codeNetworkException
	code      int16
	records   bool
	next      Position // after the last batch, when there are records
	diverging Optional[Position]
	preferred int32 // replica to read from, -1 none
}

// take applies the result of the fetch made with tag and reports whether its records may be buffered.
func (m *machine) take(tag fetchTag, f fetched, now time.Time) (use bool, eff effects) {
	if m.state != fetching || tag.generation != m.generation || tag.id != m.id || tag.offset != m.ahead.Offset ||
		tag.current != m.leader.epoch || tag.leader && tag.node != m.leader.node {
		return false, eff
	}
	ahead := m.ahead.Offset != m.pos.Offset
	switch at, diverges := f.diverging.Get(); {
	case f.code == codeNone && diverges && ahead:
		m.stalled = true
	case f.code == codeNone && diverges:
		m.asked, m.limit = orMinus(tag.last), m.pos.Offset
		m.state = awaitValidation
		m.answered(answer{offset: at.Offset, epoch: orMinus(at.Epoch)}, now, &eff)
	case f.code == codeNone:
		m.settled()
		m.refused, m.interrupted = time.Time{}, false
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
		eff.raise = &CorruptRecordError{TopicPartition: m.tp, Offset: m.ahead.Offset, Err: codeError(f.code)}
	case retriable(f.code):
		m.replica, m.interrupted = -1, true
		eff = m.retry(f.code, f.err, now)
	default:
		m.backoff(now)
		eff.raise = &PartitionError{TopicPartition: m.tp, Offset: Known(m.ahead.Offset), Err: codeError(f.code)}
	}
	return false, eff
}

// damaged says that bytes at an offset cannot be read. The position stays before them.
func (m *machine) damaged(offset int64, err error, now time.Time) (eff effects) {
	m.backoff(now)
	eff.raise = &CorruptRecordError{TopicPartition: m.tp, Offset: offset, Err: err}
	return eff
}

// reply applies the response to the request in flight; other responses are ignored.
func (m *machine) reply(a answer, now time.Time) (eff effects) {
	if a.number != m.flight || m.flight == 0 {
		return eff
	}
	m.flight = 0
	if m.state == initializing {
		m.found(a, now, &eff)
		return eff
	}
	switch {
	case a.unsupported && m.lookup == nil:
		m.state = fetching
	case a.unsupported:
		m.lookup.unchecked = true
		m.decide(now, &eff)
	case a.err != nil || a.code != codeNone && retriable(a.code):
		eff = m.retry(a.code, a.err, now)
		if m.lookup != nil {
			m.lookup.restart()
		}
	case a.code != codeNone:
		m.backoff(now)
		eff.raise = &PartitionError{TopicPartition: m.tp, Offset: m.offset(), Err: codeError(a.code)}
	case m.lookup != nil && m.lookup.step == stepTime:
		m.settled()
		m.timed(a, now, &eff)
	case m.lookup != nil && m.lookup.step != stepCheck:
		m.settled()
		m.lookup.take(a)
		m.decide(now, &eff)
	default:
		m.settled()
		m.answered(a, now, &eff)
	}
	return eff
}

func (m *machine) offset() Offset {
	if !m.has {
		return Offset{}
	}
	return Known(m.pos.Offset)
}

// found applies the OffsetFetch response.
func (m *machine) found(a answer, now time.Time, eff *effects) {
	switch {
	case a.err != nil || a.code != codeNone && retriable(a.code):
		*eff = m.retry(a.code, a.err, now)
	case a.code != codeNone:
		m.backoff(now)
		eff.raise = &PartitionError{TopicPartition: m.tp, Err: codeError(a.code)}
	case a.offset < 0 && differentTopics(m.previous.id, m.id):
		m.settled()
		m.has, m.pos, m.confirmed = true, m.previous.Position, confirmations
		m.begin(CauseTopicRecreated, m.t.policy)
	case a.offset < 0:
		m.settled()
		m.begin(CauseNoCommit, m.t.policy)
		if m.t.policy.kind == resetNone {
			m.fail(&NoOffsetError{m.tp})
		}
	default:
		m.restore(Position{a.offset, fromWire(a.epoch)}, a.consumed)
	}
}

// answered applies the end offset of an epoch, from OffsetForLeaderEpoch or a diverging Fetch response.
func (m *machine) answered(a answer, now time.Time, eff *effects) {
	r, at, atMost := judge(m.pos, m.known, &m.history, m.asked, m.limit, a.offset, a.epoch)
	switch r {
	case askBelow:
		m.asked, m.limit = orMinus(at.Epoch), at.Offset
	case stands, unfamiliar:
		if r == unfamiliar || m.rollback.known {
			ev := m.event(CauseHistoryDiffers, now)
			ev.To, ev.AtMost = Known(m.pos), true
			eff.events = append(eff.events, ev)
		}
		if a.epoch < orMinus(m.pos.Epoch) {
			// The leader would report every fetch that carries the old epoch as diverging.
			m.pos.Epoch, m.known = Known(a.epoch), false
			m.rewind()
		}
		m.state, m.rollback = fetching, Epoch{}
		if m.lookup != nil {
			m.transient(now, eff)
		}
	case lost:
		eff.discard = true
		if m.lookup != nil {
			m.byPolicy(CauseTruncated, now, eff)
			return
		}
		m.begin(CauseTruncated, m.t.policy)
		if m.t.policy.kind == resetNone {
			m.fail(&LogTruncationError{TopicPartition: m.tp, Position: m.pos})
		}
	case parts:
		m.part(at, atMost || m.rollback.known, now, eff)
	}
}

// part goes to where the histories part, or fails there without a policy.
func (m *machine) part(at Position, atMost bool, now time.Time, eff *effects) {
	eff.discard = true
	ev := m.event(CauseTruncated, now)
	if ev.Policy.kind == resetNone {
		m.fail(&LogTruncationError{TopicPartition: m.tp, Position: m.pos, Divergent: Known(at), AtMost: atMost, LogStart: ev.LogStart, LogEnd: ev.LogEnd})
		return
	}
	ev.To, ev.Divergent, ev.AtMost = Known(at), Known(at.Offset), atMost
	m.span(&ev)
	m.history.cut(at.Offset)
	m.place(at, m.history.epochBefore(at.Offset) == at.Epoch)
	eff.events = append(eff.events, ev)
}

func (m *machine) fail(err error) {
	m.state, m.err, m.lookup = failed, err, nil
	m.ahead = m.pos
	m.generation++
	m.forget()
}

// event is one about the position as it stands.
func (m *machine) event(cause Cause, now time.Time) ResetEvent {
	ev := ResetEvent{Time: now, Group: m.t.group, TopicPartition: m.tp, Cause: cause, Policy: m.t.policy, Leader: m.leader.node, LeaderEpoch: m.leader.epoch}
	if m.has {
		ev.From = Known(m.pos)
	}
	if m.lookup != nil {
		ev.LogStart, ev.LogEnd, ev.Policy = m.lookup.start, m.lookup.end, m.lookup.policy
	}
	return ev
}

// span counts what a move passes over or repeats.
func (m *machine) span(ev *ResetEvent) {
	to, _ := ev.To.Get()
	from, ok := ev.From.Get()
	switch start, known := ev.LogStart.Get(); {
	case known && (!ok || ev.Cause == CauseTopicRecreated):
		ev.Skipped = max(0, to.Offset-start)
	case ok:
		ev.Skipped, ev.Repeated = max(0, to.Offset-from.Offset), max(0, from.Offset-to.Offset)
	}
}

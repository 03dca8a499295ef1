package cluster

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"iter"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"

	stele "github.com/stelelog/stele/consumer"
)

// TestConsumerModel runs a group of real consumers with different subscriptions against real nodes. The members inject
// cluster events between the records of a Poll. Some records are transactional, topic b is compacted, and committed
// offsets expire after a minute. Every third seed has one consumer with a manual assignment instead of the group, which
// is restarted after idle periods longer than that. Members read with Poll, Records or Process, are slow at times, and
// cancel their contexts. A group is once cut off until its sessions expire; in half of the seeds it then finds only its
// offsets, as after a failover.
//
// Safety: each delivered record is the successor of the one that the group received before it, unless a reset event, a
// lost partition or a commit error announced otherwise. Only markers, aborted records and superseded keys may lie in
// between, and read_committed delivers no aborted record. An offset that a consumer has kept committing does not expire.
// For a single member only an event counts: whatever has happened, its next record of a partition is the successor of
// its last one, or the one that its last event led to.
//
// Liveness: after each round, all readable records of subscribed
// topics are delivered within deliveryBound. SEED is the first seed and SEEDS their number. A seed fixes the
// configuration and the random choices, but not goroutine scheduling.
func TestConsumerModel(t *testing.T) {
	for i := range number("SEEDS", 8) {
		seed := uint64(number("SEED", 1) + i)
		t.Run(fmt.Sprint(seed), func(t *testing.T) { withFixture(t, seed, runConsumerModel) })
	}
}

const (
	// deliveryBound covers one session timeout and a rebalance. It is far below the default metadata.max.age.ms.
	deliveryBound   = 90 * time.Second
	maxPollInterval = 40 * time.Second
)

var modelTopics = []string{"a", "b", "c"}

type consumerModel struct {
	*fixture
	options stele.Options
	manual  bool // one consumer at a time, with Assign
	wg      sync.WaitGroup

	// permit guards the fixture and the fields below. It is a channel because waiting for a mutex stops virtual time.
	permit  chan struct{}
	rng     *rand.Rand
	members []*modelMember
	budget  int // events left in this round
	stopped int // the node that is down, or 0
	joined  int
	midPoll int // events injected between records

	mu         sync.Mutex
	deliveries []delivery
	resets     []stele.ResetEvent
}

type delivery struct {
	record *stele.Record
	at     time.Time
	owner  *ownership
	before memberView
}

// memberView is what one member has been told about a partition.
type memberView struct {
	record *stele.Record    // its last record, or nil
	event  stele.ResetEvent // its last event since that record, or the zero value
}

// ownership is one assignment of a partition to a member.
type ownership struct {
	uncommitted bool // OnLost or a commit error announced that its records may be delivered again
	began       time.Time
}

type modelMember struct {
	*stele.Consumer
	name      string
	topics    []string
	cancel    context.CancelFunc
	closed    chan struct{}
	host      int
	wasCutOff atomic.Bool
	// consumerModel.mu guards rng and views, because the handlers of Process run concurrently.
	rng         *rand.Rand
	views       map[stele.TopicPartition]memberView
	slowRecords atomic.Int32 // how many more records take a quarter of the poll interval each
	// owned and revoked hold the current and the previous ownership of each partition.
	owned, revoked map[stele.TopicPartition]*ownership
}

func runConsumerModel(f *fixture) {
	m := &consumerModel{fixture: f, rng: rand.New(rand.NewPCG(f.w.seed, 0xfa17)), permit: make(chan struct{}, 1)}
	m.options = stele.Options{
		GroupID: "g", MaxPollInterval: maxPollInterval, FetchMaxWait: 2 * time.Second,
		Protocol: []stele.Protocol{stele.ClassicProtocol, stele.ConsumerProtocol}[f.w.seed%2],
		Assignors: []stele.Assignor{pick(m.rng,
			stele.RangeAssignor, stele.RoundRobinAssignor, stele.StickyAssignor, stele.CooperativeStickyAssignor)},
		MetadataMaxAge: pick(m.rng, 0, 15*time.Second),
		Isolation:      pick(m.rng, stele.ReadCommitted, stele.ReadCommitted, stele.ReadUncommitted),
	}
	m.manual, f.compacted = f.w.seed%3 == 0, map[string]bool{"b": true}
	f.w.lines.logf("options: %+v", m.options)
	defer m.checkSafety()
	defer m.wg.Wait()
	defer m.exclusively(func() {
		m.budget = 0
		for _, member := range m.members {
			member.cancel()
		}
	})
	m.exclusively(func() {
		f.create("a", 2)
		f.create("b", 3)
		m.join()
		if !m.manual {
			m.join()
		}
	})
	for round := range 6 {
		m.round()
		if round == 2 {
			m.idle()
		}
		if round == 3 && !m.manual {
			m.exclusively(m.expireSessions)
		}
	}
}

// expireSessions cuts off one member for longer than its session or, for a failover, all members.
func (m *consumerModel) expireSessions() {
	m.writeAll()
	time.Sleep(500 * time.Millisecond) // some of these records are now delivered, but not committed
	failover := m.w.seed%4 < 2
	members := m.members
	if !failover {
		members = members[:1]
	}
	for _, member := range members {
		m.w.lines.logf("%s is cut off", member.name)
		member.wasCutOff.Store(true)
		for node := 1; node <= 3; node++ {
			defer m.w.net.Reset(member.host, node)
			heal := m.w.net.Block(member.host, node)
			defer heal()
		}
	}
	m.writeAll()
	time.Sleep(50 * time.Second)
	if failover {
		m.keepOnlyTheOffsets()
	}
}

// keepOnlyTheOffsets replaces the group with what a mirror has of it.
func (m *consumerModel) keepOnlyTheOffsets() {
	ctx, client := m.t.Context(), m.adminClient()
	defer client.Close()
	adm := kadm.NewClient(client)
	var offsets kadm.OffsetResponses
	m.retry("delete the group", func() (err error) {
		if offsets, err = adm.FetchOffsets(ctx, "g"); err != nil {
			return err
		}
		deleted, err := adm.DeleteGroup(ctx, "g")
		if errors.Is(deleted.Err, kerr.GroupIDNotFound) {
			return nil // it had no offsets, and has expired
		}
		return errors.Join(err, deleted.Err)
	})
	m.retry("copy the offsets", func() error { return adm.CommitAllOffsets(ctx, "g", offsets.Offsets()) })
}

// resetConnections breaks the connections of all clients to one node.
func (m *consumerModel) resetConnections() {
	node := 1 + m.rng.IntN(3)
	m.w.net.Reset(clientHost, node)
	for _, member := range m.members {
		m.w.net.Reset(member.host, node)
	}
}

// idle writes nothing for longer than offsets are retained, and then restarts the consumer with a manual assignment.
func (m *consumerModel) idle() {
	time.Sleep(80 * time.Second)
	if !m.manual {
		return
	}
	m.exclusively(func() {
		m.members[0].cancel()
		<-m.members[0].closed
		m.members = nil
		m.writeAll()
		m.join()
	})
}

func (m *consumerModel) exclusively(do func()) {
	m.permit <- struct{}{}
	defer func() { <-m.permit }()
	do()
}

// round writes records while the members inject events, and then checks liveness.
func (m *consumerModel) round() {
	m.exclusively(func() { m.budget = 8 })
	for range 6 {
		m.exclusively(func() {
			m.writeAll()
			if m.rng.IntN(6) == 0 {
				m.clusterEvent()
			}
		})
		time.Sleep(2 * time.Second)
	}
	m.exclusively(func() {
		m.budget = 0
		for _, member := range m.members { // deliveryBound does not cover the time of slow handlers
			time.Sleep(time.Duration(member.slowRecords.Load()) * maxPollInterval / 4)
			member.slowRecords.Store(0)
		}
		if err := within(deliveryBound, m.undelivered); err != nil {
			m.w.lines.logf("FAILED: %v", err)
			m.t.Fatal(err)
		}
	})
}

func (m *consumerModel) writeAll() {
	for _, topic := range modelTopics {
		for p := range m.topics[topic] {
			if n := 1 + m.rng.IntN(8); m.rng.IntN(4) == 0 {
				m.transact(topic, p, n, pick(m.rng, 0, 0, 300*time.Millisecond), m.rng.IntN(2) == 0)
			} else {
				m.write(topic, p, n)
			}
		}
	}
}

func (m *consumerModel) clusterEvent() {
	topic := pick(m.rng, modelTopics...)
	logs := m.topics[topic]
	switch n := m.rng.IntN(12); {
	case n < 4:
		m.election()
	case logs == nil:
		m.create(topic, 1+m.rng.IntN(3))
	case n < 6 && m.stopped == 0:
		m.writeAll()
		p := m.rng.IntN(len(logs))
		m.deleteRecords(topic, p, max(0, logs[p].end()-m.rng.Int64N(6)))
	case n == 6:
		m.delete(topic)
		time.Sleep(pick(m.rng, 0, 0, 7*time.Second))
		m.create(topic, 1+m.rng.IntN(3))
		m.writeAll()
	case m.manual: // its partitions are fixed, and it has no group
		m.resetConnections()
	case n == 7 && m.options.MetadataMaxAge != 0: // only the periodic refresh finds added partitions
		m.addPartition(topic)
	case n == 8 && len(m.members) < 4:
		m.join()
	case n == 9 && len(m.members) > 1:
		m.members[0].cancel()
		m.members = m.members[1:]
	case n == 10:
		member := pick(m.rng, m.members...)
		member.topics = m.randomTopics()
		m.w.lines.logf("%s subscribes to %v", member.name, member.topics)
		m.must(member.Subscribe(member.topics...))
	default:
		m.resetConnections()
	}
}

// election stops one of the two data nodes, or starts the stopped one. In the second case it usually stops the other
// node first, which causes an unclean election that truncates the records written in between.
func (m *consumerModel) election() {
	switch {
	case m.stopped == 0:
		m.stopped = pick(m.rng, 2, 3)
		m.stop(m.stopped)
	case m.rng.IntN(3) == 0:
		m.start(m.stopped)
		m.stopped = 0
		m.awaitISR()
	default:
		m.kill(5 - m.stopped)
		m.start(m.stopped)
		m.stopped = 5 - m.stopped
		m.writeAll()
		m.writeAll()
		m.start(m.stopped)
		m.stopped = 0
		m.awaitISR()
	}
	m.writeAll()
}

func (m *consumerModel) randomTopics() (topics []string) {
	for _, i := range m.rng.Perm(len(modelTopics))[:1+m.rng.IntN(len(modelTopics))] {
		topics = append(topics, modelTopics[i])
	}
	return topics
}

func (m *consumerModel) join() {
	m.joined++
	ctx, cancel := context.WithCancel(context.Background())
	member := &modelMember{
		name: fmt.Sprint("m", m.joined), topics: m.randomTopics(), cancel: cancel, closed: make(chan struct{}),
		rng:   rand.New(rand.NewPCG(m.w.seed, uint64(m.joined))),
		owned: map[stele.TopicPartition]*ownership{}, revoked: map[stele.TopicPartition]*ownership{},
		host: 100 + m.joined, views: map[stele.TopicPartition]memberView{},
	}
	o := m.options
	o.Dialer = m.w.net.Attach(member.host).Dial
	o.ClientID, o.Topics, o.CheckOnFetch = member.name, member.topics, m.rng.IntN(3) == 0
	o.Reset = pick(m.rng, stele.ResetEarliest, stele.ResetNone)
	o.MaxPollRecords, o.MaxPartitionFetchBytes = pick(m.rng, 3, 500, 500), pick[int32](m.rng, 0, 200)
	o.AutoCommitInterval = pick(m.rng, time.Second, time.Minute)
	o.OnReset = func(ev stele.ResetEvent) {
		m.mu.Lock()
		defer m.mu.Unlock()
		ev.Time = time.Now()
		m.resets = append(m.resets, ev)
		member.views[ev.TopicPartition] = memberView{member.views[ev.TopicPartition].record, ev}
	}
	callback := func(name string, apply func(stele.TopicPartition)) func(context.Context, []stele.TopicPartition) {
		return func(_ context.Context, partitions []stele.TopicPartition) {
			m.w.lines.logf("%s: %s %v", member.name, name, partitions)
			for _, tp := range partitions {
				apply(tp)
			}
		}
	}
	release := func(tp stele.TopicPartition) { member.revoked[tp], member.owned[tp] = member.owned[tp], nil }
	o.OnAssigned = callback("assigned", func(tp stele.TopicPartition) {
		member.owned[tp] = &ownership{began: time.Now()}
	})
	o.OnRevoked = callback("revoked", release)
	o.OnLost = callback("lost", func(tp stele.TopicPartition) { member.owned[tp].uncommitted = true; release(tp) })
	m.w.lines.logf("%s joins with %v, reset %v, CheckOnFetch %v", member.name, o.Topics, o.Reset, o.CheckOnFetch)
	if m.manual {
		o.Topics, member.topics = nil, modelTopics
	}
	member.Consumer = m.open(o)
	if m.manual {
		m.assignAll(member)
	}
	m.members = append(m.members, member)
	m.wg.Go(func() { m.consume(ctx, member) })
}

// assignAll assigns every partition that a topic can have, whether or not it exists now.
func (m *consumerModel) assignAll(member *modelMember) {
	var all []stele.TopicPartition
	for _, topic := range modelTopics {
		for p := range int32(3) {
			tp := stele.TopicPartition{Topic: topic, Partition: p}
			all, member.owned[tp] = append(all, tp), &ownership{}
		}
	}
	m.must(member.Assign(all...))
}

// roll returns the member's next random number below n.
func (m *consumerModel) roll(member *modelMember, n int) int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return member.rng.IntN(n)
}

func (m *consumerModel) consume(ctx context.Context, member *modelMember) {
	defer close(member.closed)
	for ctx.Err() == nil && !m.t.Failed() {
		timeout := []time.Duration{time.Microsecond, time.Second, time.Hour}[m.roll(member, 3)]
		limited, cancel := context.WithTimeout(ctx, timeout)
		switch m.roll(member, 10) {
		case 0:
			m.readWithRecords(limited, member)
		case 1:
			m.readWithProcess(limited, member)
		default:
			m.readWithPoll(limited, member)
		}
		cancel()
	}
	if err := member.Close(context.Background()); err != nil {
		m.handleError(member, err)
	}
}

func (m *consumerModel) readWithPoll(ctx context.Context, member *modelMember) {
	read := func(records iter.Seq[*stele.Record]) {
		for r := range records {
			if !m.handle(member, r) {
				return
			}
		}
	}
	fetch, err := member.Poll(ctx)
	switch {
	case err != nil && err == ctx.Err():
	case err != nil:
		m.handleError(member, err)
	case m.roll(member, 3) == 0:
		for batch := range fetch.Batches() {
			read(batch.Records())
		}
	default:
		read(fetch.Records())
	}
}

func (m *consumerModel) readWithRecords(ctx context.Context, member *modelMember) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	canceled := false
	for r, err := range member.Records(ctx) {
		switch {
		case canceled:
			m.t.Errorf("%s: Records continues after its context was canceled", member.name)
			return
		case err != nil:
			m.handleError(member, err)
		case !m.handle(member, r):
			canceled = true
			cancel()
		}
	}
}

var errModelHandler = errors.New("the handler fails")

// readWithProcess fails for some records. They do not count as delivered, so a commit of one would leave a gap.
func (m *consumerModel) readWithProcess(ctx context.Context, member *modelMember) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	err := member.Process(ctx, func(_ context.Context, r *stele.Record) error {
		if m.roll(member, 20) == 0 {
			return errModelHandler
		}
		if !m.handle(member, r) {
			cancel()
		}
		return nil
	}, stele.ProcessOptions{
		Concurrency: m.roll(member, 3),
		OnError:     func(err error) { m.handleError(member, err) },
		OnFailure: func(context.Context, *stele.HandlerError) stele.Decision {
			return []stele.Decision{stele.Stop, stele.Retry, stele.Retry}[m.roll(member, 3)]
		},
	})
	if err != nil && !errors.Is(err, errModelHandler) {
		m.handleError(member, err)
	}
}

func (m *consumerModel) handleError(member *modelMember, err error) {
	m.w.lines.logf("%s: %v", member.name, err)
	commitFailed := func(tp stele.TopicPartition) {
		for _, owner := range []*ownership{member.owned[tp], member.revoked[tp]} {
			if owner != nil {
				owner.uncommitted = true
			}
		}
	}
	groupError, _ := errors.AsType[*stele.GroupError](err)
	commitUnanswered := groupError != nil && strings.Contains(groupError.Op, "commit")
	if e, ok := errors.AsType[*stele.OffsetOutOfRangeError](err); ok {
		_ = member.SeekToNearest(e.TopicPartition) // fails if the partition was lost meanwhile
	} else if e, ok := errors.AsType[*stele.NoOffsetError](err); ok {
		_ = member.SeekToNearest(e.TopicPartition)
	} else if e, ok := errors.AsType[*stele.CommitError](err); ok {
		for tp := range e.Failed {
			commitFailed(tp)
		}
	} else if commitUnanswered && member.wasCutOff.Load() {
		for tp := range member.owned {
			commitFailed(tp)
		}
	} else if !errors.Is(err, stele.ErrUnavailable) {
		m.t.Errorf("%s: %v", member.name, err)
	}
}

// handle processes a record, and reports whether the member wants the next one.
func (m *consumerModel) handle(member *modelMember, r *stele.Record) bool {
	tp := r.TopicPartition()
	m.w.lines.logf("%s: %v %d@%v", member.name, tp, r.Offset, r.LeaderEpoch)
	m.mu.Lock()
	m.deliveries = append(m.deliveries, delivery{r, time.Now(), member.owned[tp], member.views[tp]})
	member.views[tp] = memberView{record: r}
	m.mu.Unlock()
	time.Sleep(10 * time.Millisecond)
	if member.slowRecords.Add(-1) >= 0 {
		time.Sleep(maxPollInterval / 4)
		return true
	}
	n := m.roll(member, 100)
	if n < 15 {
		m.inject(member, r)
	}
	return n < 97
}

// inject runs one event after a record, unless another is running or the round's budget is spent.
func (m *consumerModel) inject(member *modelMember, r *stele.Record) {
	select {
	case m.permit <- struct{}{}:
		defer func() { <-m.permit }()
	default:
		return
	}
	if m.budget == 0 {
		return
	}
	m.budget--
	m.midPoll++
	switch tp := r.TopicPartition(); m.rng.IntN(24) {
	case 0:
		time.Sleep(maxPollInterval + 10*time.Second)
	case 1, 2:
		member.Pause(tp)
		m.wg.Go(func() { time.Sleep(10 * time.Second); member.Resume(tp) })
	case 3:
		m.w.lines.logf("%s seeks to the beginning of %v", member.name, tp)
		_ = member.SeekToBeginning(tp) // fails if the partition was lost meanwhile
	case 6:
		member.slowRecords.Store(5)
	case 4, 5:
		m.clusterEvent()
		m.w.lines.logf("%s commits %v %v: %v", member.name, tp, r.Next(), member.CommitRecords(m.t.Context(), r))
	default:
		m.clusterEvent()
		time.Sleep(pick(m.rng, 0, 200*time.Millisecond, 4*time.Second))
	}
}

func (m *consumerModel) written(d delivery) *modelRecord {
	return m.records[binary.BigEndian.Uint64(d.record.Value)]
}

// hidden reports whether a record must never be delivered.
func (m *consumerModel) hidden(r *modelRecord) bool {
	return r.marker || (r.aborted && m.options.Isolation == stele.ReadCommitted)
}

// skippable reports whether a consumer that passes a record at the given time need not deliver it.
func (m *consumerModel) skippable(r *modelRecord, at time.Time) bool {
	superseded := !r.superseded.IsZero() && !r.superseded.After(at)
	abortedInCompactedTopic := r.aborted && r.key != ""
	return m.hidden(r) || superseded || abortedInCompactedTopic
}

// predecessors returns the records that may have been delivered just before r: those back to the first that cannot be
// skipped. lowest is the lowest position from which r may be the next record.
func (m *consumerModel) predecessors(r *modelRecord, at time.Time) (candidates []*modelRecord, lowest int64) {
	lowest = r.offset
	for before := r.parent; before != nil; before = before.parent {
		candidates = append(candidates, before)
		if !m.skippable(before, at) {
			break
		}
		lowest = before.offset
	}
	return candidates, lowest
}

// undelivered returns an error that names a readable record of a subscribed topic that no member has received.
func (m *consumerModel) undelivered() error {
	m.mu.Lock()
	defer m.mu.Unlock()
	delivered := map[*modelRecord]bool{}
	for _, d := range m.deliveries {
		delivered[m.written(d)] = true
	}
	for _, member := range m.members {
		for _, topic := range member.topics {
			for p, l := range m.topics[topic] {
				tp := stele.TopicPartition{Topic: topic, Partition: int32(p)}
				for _, r := range l.records {
					// An AtMost event announces that the log may differ below the position.
					excuses := func(ev stele.ResetEvent, to int64) bool { return ev.AtMost && to > r.offset }
					if r.offset >= l.start && !delivered[r] && !m.skippable(r, time.Now()) && !m.announced(tp, l.created, excuses) {
						return fmt.Errorf("offset %d of %v was not delivered", r.offset, tp)
					}
				}
			}
		}
	}
	return nil
}

// announced reports whether a matching reset event for the partition was received at or after since.
func (m *consumerModel) announced(
	tp stele.TopicPartition, since time.Time, match func(ev stele.ResetEvent, to int64) bool,
) bool {
	return slices.ContainsFunc(m.resets, func(ev stele.ResetEvent) bool {
		to, ok := ev.To.Get()
		return ok && ev.TopicPartition == tp && !ev.Time.Before(since) && match(ev, to.Offset)
	})
}

// checkAnnounced fails unless the member that received d could expect that record.
func (m *consumerModel) checkAnnounced(d delivery) {
	r, last := m.written(d), d.before.record
	candidates, lowest := m.predecessors(r, d.at)
	leadsHere := func(position int64) bool { return lowest <= position && position <= r.offset }
	expected := true // a member's first record may be anywhere
	if to, announced := d.before.event.To.Get(); announced {
		expected = leadsHere(to.Offset)
	} else if last != nil {
		previous := m.written(delivery{record: last})
		evidenceDeleted := previous.log == r.log && leadsHere(last.Offset+1) && last.Offset < r.log.start
		expected = slices.Contains(candidates, previous) || evidenceDeleted
	}
	if !expected {
		m.t.Fatalf("%v at %.4f: a member got offset %d, which follows neither its record %+v nor its event %q",
			d.record.TopicPartition(), d.at.Sub(m.w.lines.began).Seconds(), r.offset, last, d.before.event)
	}
}

func (m *consumerModel) checkSafety() {
	previous := map[*modelLog]delivery{}
	compactedAway := 0
	for _, d := range m.deliveries {
		r, tp := m.written(d), d.record.TopicPartition()
		if d.owner == nil || r.offset != d.record.Offset {
			m.t.Fatalf("%v: offset %d delivered as %d to owner %v", tp, r.offset, d.record.Offset, d.owner)
		}
		if m.hidden(r) {
			m.t.Fatalf("%v: offset %d of an aborted transaction was delivered with read_committed", tp, r.offset)
		}
		m.checkAnnounced(d)
		prev, ok := previous[r.log]
		if ok && d.owner.uncommitted && d.owner.began.Before(prev.owner.began) {
			continue // a member that was removed reads beside its successor until its next heartbeat
		}
		previous[r.log] = d
		since, next := r.log.created, int64(0)
		if ok {
			since, next = prev.at, prev.record.Offset+1
		}
		candidates, lowest := m.predecessors(r, d.at)
		leadsHere := func(position int64) bool { return lowest <= position && position <= r.offset }
		switch {
		case ok && slices.Contains(candidates, m.written(prev)):
			if r.parent != m.written(prev) && !m.hidden(r.parent) {
				compactedAway++
			}
		case ok && prev.owner.uncommitted: // the group resumes at its last commit; undelivered finds any gap
		case ok && leadsHere(next) && next <= r.log.start: // DeleteRecords erased the evidence of a truncation
		case m.announced(tp, since, func(ev stele.ResetEvent, to int64) bool {
			// The offsets of a group expire while no member subscribes to their topic. Those of a manual assignment
			// are committed until the consumer closes, so reporting their loss does not excuse it.
			offsetExpired := m.manual && ok && ev.Cause == stele.CauseNoCommit
			return leadsHere(to) && !ev.Time.After(d.at) && !offsetExpired
		}):
		default:
			m.t.Fatalf("%v at %.4f: offset %d is not the successor of the record delivered before (next offset %d)",
				tp, d.at.Sub(m.w.lines.began).Seconds(), r.offset, next)
		}
	}
	causes := map[stele.Cause]int{}
	for _, ev := range m.resets {
		causes[ev.Cause]++
	}
	m.t.Logf("%d records, %d transactions, %d gaps from compaction, %d events inside a Poll, resets %v",
		len(m.deliveries), m.transactions, compactedAway, m.midPoll, causes)
}

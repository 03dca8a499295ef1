package consumer

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"regexp"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/security/dialcheck"
)

// Consumer reads records from a set of partitions. Only one goroutine at a time may call Poll, Records or Process;
// all other methods are safe for concurrent use.
type Consumer struct {
	options       Options
	machineConfig machineConfig
	log           *slog.Logger
	client        *kgo.Client

	ctx    context.Context // ends the background goroutines
	cancel context.CancelFunc
	wg     sync.WaitGroup

	polling atomic.Bool
	polled  chan struct{} // signaled when Poll returns
	wake    chan struct{} // wakes requestLoop
	ready   chan struct{} // wakes Poll
	jobs    chan job      // rebalance steps to run inside Poll
	// jobWaiting and commitDue mean that Poll has work besides returning records. They are read between two records.
	jobWaiting, commitDue atomic.Bool
	commitTimer           *time.Timer // sets commitDue; nil without automatic commits
	// committer is a semaphore that serializes commits, so that an older one cannot overwrite a newer one. It is
	// acquired before mu.
	committer chan struct{}

	mu             sync.Mutex // guards the fields below; never held during I/O or a callback
	closed         bool
	partitions     map[TopicPartition]*partition
	order          []TopicPartition // round-robin order in which Poll serves partitions
	cluster        cluster
	refreshing     refresher
	fetchers       map[int32]*fetcher
	versions       map[int32]int16 // highest OffsetForLeaderEpoch version, by broker
	subscription   subscription
	member         *membership
	group          *group
	lastFetch      *Fetch                          // returned by the last Poll
	changes        chan struct{}                   // closed when a position may have changed
	expectations   map[TopicPartition]*expectation // of every partition that has ever been assigned
	events         []ResetEvent                    // not yet passed to OnReset
	resetPanicked  bool                            // OnReset has panicked since Poll or Process was last called
	raised         []error                         // not yet returned by Poll
	fatal          *FatalError                     // why the consumer has stopped, or nil
	rejected       *AuthenticationError            // the latest TLS or SASL failure
	stats          Stats
	warned         map[TopicPartition]bool // a commit without an epoch was logged
	idleSince      time.Time               // when the program last left Poll or took a record; zero during Poll
	callbackSince  time.Time               // when the running OnReset or OnError started, or zero
	commitSequence uint64                  // sequence number of the last prepared commit
	commitsByID    bool                    // the coordinator is known to support topic IDs in OffsetCommit
	failedLast     bool                    // no Fetch was returned since the last partition failure
}

// Stats holds a consumer's cumulative counters.
type Stats struct {
	Records int64 // returned by Poll; an upper bound on the records consumed
	Resets  map[Cause]int64
	// Transient counts OFFSET_OUT_OF_RANGE errors for positions that proved valid and were kept.
	Transient int64
	// CommitsWithoutEpoch counts partition offsets committed without a leader epoch; see [WithoutEpoch].
	CommitsWithoutEpoch int64
	Rebalances          int64
}

// Stats returns a snapshot of the counters.
func (c *Consumer) Stats() Stats {
	c.mu.Lock()
	defer c.mu.Unlock()
	s := c.stats
	s.Resets = maps.Clone(s.Resets)
	return s
}

// New returns a consumer, or an error if the options are invalid. The consumer connects on first use. Call
// [Consumer.Close] to release it.
func New(o Options) (*Consumer, error) {
	if err := o.complete(); err != nil {
		return nil, err
	}
	c := &Consumer{
		options: o, log: o.Logger,
		wake: make(chan struct{}, 1), ready: make(chan struct{}, 1), jobs: make(chan job),
		polled: make(chan struct{}, 1), committer: make(chan struct{}, 1),
		partitions: map[TopicPartition]*partition{}, cluster: newCluster(), fetchers: map[int32]*fetcher{},
		versions: map[int32]int16{},
		warned:   map[TopicPartition]bool{}, idleSince: time.Now(),
		changes: make(chan struct{}), stats: Stats{Resets: map[Cause]int64{}},
		expectations: map[TopicPartition]*expectation{},
	}
	c.machineConfig = machineConfig{
		policy: o.Reset, group: o.GroupID, hasGroup: o.GroupID != "",
		retryBackoff: o.RetryBackoff, retryBackoffMax: o.RetryBackoffMax, requestTimeout: o.RequestTimeout,
		metadataMaxAge: o.MetadataMaxAge, transientLimit: 30 * time.Second, checkOnFetch: o.CheckOnFetch,
	}
	versions := kversion.Tip() // lacks the versions that commit by topic ID
	versions.SetMaxKeyVersion(kmsg.OffsetCommit.Int16(), topicIDVersion)
	versions.SetMaxKeyVersion(kmsg.OffsetFetch.Int16(), topicIDVersion)
	maxResponse := int32(min(max(100<<20, int64(o.FetchMaxBytes)*3/2), 1<<30)) // the client allows at most 1 GiB
	options := []kgo.Opt{
		kgo.SeedBrokers(o.BootstrapServers...), kgo.ClientID(o.ClientID),
		kgo.SoftwareNameAndVersion(extension.ConsumerSoftware, "1"),
		kgo.MaxVersions(versions), kgo.RequestTimeoutOverhead(o.RequestTimeout), kgo.RetryTimeout(o.RequestTimeout),
		kgo.DisableClientMetrics(), kgo.BrokerMaxReadBytes(maxResponse),
	}
	options = append(options, c.connector().Options()...)
	var err error
	c.client, err = kgo.NewClient(options...)
	if err != nil {
		return nil, fmt.Errorf("consumer: %w", err)
	}
	c.ctx, c.cancel = context.WithCancel(context.Background())
	if len(o.Topics) > 0 || o.TopicPattern != nil {
		c.subscription, c.group = newSubscription(o.Topics, o.TopicPattern), newGroup(c)
	}
	if c.commitsAutomatically() {
		c.commitTimer = time.AfterFunc(o.AutoCommitInterval, func() {
			c.commitDue.Store(true)
			signal(c.ready)
		})
	}
	c.wg.Go(c.requestLoop)
	return c, nil
}

// connector opens the client's connections, and reports TLS and SASL failures to Poll.
func (c *Consumer) connector() *dialcheck.Connector {
	const dialTimeout = 10 * time.Second
	connector := &dialcheck.Connector{
		Transport: c.options.Dialer, TLS: c.options.TLSHandshake, SASL: clientMechanisms(c.options.SASL),
		OnFailure: func(err *dialcheck.Error, _ bool) {
			c.mu.Lock()
			defer c.mu.Unlock()
			c.rejected = &AuthenticationError{Broker: err.Addr, Problem: err.Problem, Err: ownError(err.Cause)}
			c.raise(c.rejected)
			c.wakeAll()
		},
	}
	if connector.Transport == nil {
		connector.Transport = (&net.Dialer{Timeout: dialTimeout}).DialContext
	}
	if connector.TLS == nil && c.options.TLS != nil {
		connector.TLS = dialcheck.HandshakeWith(c.options.TLS)
	}
	return connector
}

// lastRejection returns the latest authentication failure, or nil. A blocking call compares it with the one at its
// start, so that it fails instead of retrying.
func (c *Consumer) lastRejection() *AuthenticationError {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.rejected
}

// Subscribe replaces the subscription with the given topics, which need not exist yet. The assignment changes in the
// rebalance that follows. Without topics the consumer stays in the group and gives up all partitions. Subscribe fails
// without a GroupID, while partitions are set by Assign, after a FatalError, and with ErrClosed.
func (c *Consumer) Subscribe(topics ...string) error {
	return c.subscribe(newSubscription(topics, nil))
}

// SubscribePattern is like Subscribe for the topics that match pattern; see Options.TopicPattern.
func (c *Consumer) SubscribePattern(pattern *regexp.Regexp) error {
	return c.subscribe(newSubscription(nil, pattern))
}

var errAssignAndSubscribe = errors.New("consumer: Assign and a subscription exclude each other")

func (c *Consumer) subscribe(s subscription) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case c.closed:
		return ErrClosed
	case c.fatal != nil:
		return c.fatal
	case c.options.GroupID == "":
		return errors.New("consumer: a subscription needs a group.id; without a group use Assign")
	case c.group == nil && len(c.partitions) > 0:
		return errAssignAndSubscribe
	case c.group == nil:
		c.group = newGroup(c)
	}
	s.update(&c.cluster)
	c.subscription, c.refreshing.wanted = s, true
	signal(c.group.wake)
	signal(c.ready)
	c.wakeAll()
	return nil
}

// Assign replaces the set of partitions to read, without group membership. Partitions that remain assigned keep their
// positions; those of the others are not committed. Unless Seek is called, a new partition starts at its committed
// offset or, if it has none, as the reset policy specifies.
//
// Assign fails if the consumer has a subscription, and with [ErrClosed].
func (c *Consumer) Assign(partitions ...TopicPartition) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return ErrClosed
	}
	if c.group != nil {
		return errAssignAndSubscribe
	}
	c.setAssignment(partitions, nil)
	return nil
}

// setAssignment replaces the assignment. ids holds the topic IDs of a KIP-848 assignment, and is otherwise nil.
func (c *Consumer) setAssignment(partitions []TopicPartition, ids map[string][16]byte) {
	c.advancePositions()
	keep := map[TopicPartition]bool{}
	for _, tp := range partitions {
		keep[tp] = true
		if c.partitions[tp] != nil {
			continue
		}
		if c.expectations[tp] == nil {
			c.expectations[tp] = &expectation{}
		}
		p := &partition{
			tp: tp, machine: newMachine(tp, &c.machineConfig), assignedID: ids[tp.Topic], expected: c.expectations[tp],
		}
		p.machine.previous = p.expected.next.value
		c.partitions[tp] = p
		c.order = append(c.order, tp)
		c.applyMetadata(p)
		if !p.machine.hasMetadata {
			c.refreshing.wanted = true
		}
	}
	for tp, p := range c.partitions {
		if !keep[tp] {
			c.drop(p)
			delete(c.partitions, tp)
		}
	}
	c.order = slices.DeleteFunc(c.order, func(tp TopicPartition) bool { return !keep[tp] })
	c.wakeAll()
}

// Assignment returns the assigned partitions, sorted by topic and partition.
func (c *Consumer) Assignment() []TopicPartition {
	c.mu.Lock()
	defer c.mu.Unlock()
	return sortedKeys(c.partitions)
}

// Pause excludes partitions from later Polls; buffered records are kept, and a Fetch that was already returned is not
// affected. Partitions that are not assigned are ignored.
func (c *Consumer) Pause(partitions ...TopicPartition) { c.pause(true, partitions) }

// Resume reverses [Consumer.Pause]. Partitions that are not assigned are ignored.
func (c *Consumer) Resume(partitions ...TopicPartition) { c.pause(false, partitions) }

func (c *Consumer) pause(paused bool, partitions []TopicPartition) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, tp := range partitions {
		if p := c.partitions[tp]; p != nil {
			p.paused, p.machine.outage = paused, outage{}
		}
	}
	c.wakeAll()
	signal(c.ready)
}

// Paused returns the paused partitions, sorted by topic and partition.
func (c *Consumer) Paused() []TopicPartition {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.DeleteFunc(sortedKeys(c.partitions), func(tp TopicPartition) bool { return !c.partitions[tp].paused })
}

// Seek sets the position of a partition and discards its buffered records. The offset must not be negative. A position
// with an epoch is validated against the leader's log before the next fetch (KIP-320). For an offset within the log
// that has no epoch, the epoch is looked up, so that a later truncation is detected. Seek and its variants return a
// [NotAssignedError] for a partition that is not assigned. Seek returns [ErrStalePosition] if the topic was recreated
// after the records that the program has in hand were fetched.
func (c *Consumer) Seek(tp TopicPartition, to Position) error {
	if to.Offset < 0 {
		return errors.New("consumer: Seek to a negative offset")
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.seekToLocked(tp, to)
}

func (c *Consumer) seekToLocked(tp TopicPartition, to Position) error {
	if p := c.partitions[tp]; p != nil && c.holdsRecordsOfDeletedTopic(p) {
		// A seek back to record 5 of the deleted topic would skip the records 0 to 4 of the new topic.
		return fmt.Errorf("consumer: cannot seek %s to %v: %w", tp, to, ErrStalePosition)
	}
	return c.seekLocked(tp, func(m *machine, now time.Time) effects { return m.seekWithEpoch(to, now) })
}

// holdsRecordsOfDeletedTopic reports whether the current Fetch or handler has records from before p's topic was recreated.
func (c *Consumer) holdsRecordsOfDeletedTopic(p *partition) bool {
	isStale := func(b *Batch) bool { return b.p == p && differentTopics(b.topicID, p.machine.topicID) }
	if p.handling != nil {
		return isStale(p.handling)
	}
	return c.lastFetch != nil && slices.ContainsFunc(c.lastFetch.batches, isStale)
}

// giveBackLastRecord moves the position back to the last record that was taken from b, because the program has not
// finished that record. The caller holds c.mu.
func (c *Consumer) giveBackLastRecord(b *Batch) {
	c.advancePositions()
	// After a seek or a reset, the position no longer follows that record.
	followsRecord := b.settled > b.from && b.generation == b.p.machine.generation && c.partitions[b.p.tp] == b.p
	if followsRecord {
		_ = c.seekToLocked(b.p.tp, Position{b.settled - 1, b.LeaderEpoch()}) // followsRecord rules out the errors
	}
}

// SeekToBeginning moves the given partitions to their log start offsets, which are looked up in the background.
func (c *Consumer) SeekToBeginning(partitions ...TopicPartition) error {
	return c.seekAll(ResetEarliest, partitions)
}

// SeekToEnd moves the given partitions to their high watermarks, or last stable offsets with [ReadCommitted]. The
// offsets are looked up in the background; call [Consumer.Position] to wait for them.
func (c *Consumer) SeekToEnd(partitions ...TopicPartition) error {
	return c.seekAll(ResetLatest, partitions)
}

// SeekToNearest moves an invalid position to the nearest valid one. After a [LogTruncationError] that is the first
// divergent offset, or the log start if it is unknown. After an [OffsetOutOfRangeError] it is the log start or the log
// end, whichever is closer. A valid position is unchanged.
func (c *Consumer) SeekToNearest(tp TopicPartition) error {
	return c.seek(tp, func(m *machine, now time.Time) effects { return m.seekNearest(now) })
}

func (c *Consumer) seekAll(policy ResetPolicy, partitions []TopicPartition) error {
	for _, tp := range partitions {
		if err := c.seek(tp, func(m *machine, _ time.Time) effects { return m.seekByPolicy(policy) }); err != nil {
			return err
		}
	}
	return nil
}

func (c *Consumer) seek(tp TopicPartition, to func(*machine, time.Time) effects) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.seekLocked(tp, to)
}

func (c *Consumer) seekLocked(tp TopicPartition, to func(*machine, time.Time) effects) error {
	p := c.partitions[tp]
	if p == nil {
		return &NotAssignedError{[]TopicPartition{tp}}
	}
	c.advancePositions()
	c.applyEffects(p, to(p.machine, time.Now()))
	if p.machine.newerThanLeader() {
		c.refreshing.wanted = true
	}
	c.wakeAll()
	return nil
}

// Close commits the consumed positions unless DisableAutoCommit is set, calls OnRevoked, leaves the group and stops all
// background work. It returns the error of the commit. ctx and RequestTimeout bound the requests. A concurrent Poll
// returns [ErrClosed], and a record that a loop is still working on is not committed. Later calls to Close do nothing.
// Close must not be called from a callback.
func (c *Consumer) Close(ctx context.Context) error {
	c.mu.Lock()
	if c.closed {
		c.mu.Unlock()
		return nil
	}
	c.advancePositions()
	if c.lastFetch != nil {
		for _, b := range c.lastFetch.batches {
			if b.iterating.Load() {
				// A loop is still working on a record, and may yet fail.
				c.giveBackLastRecord(b)
			}
		}
	}
	c.requeue()
	c.closed = true
	c.mu.Unlock()
	signal(c.ready)
	ctx, cancel := context.WithTimeout(ctx, c.options.RequestTimeout)
	defer cancel()
	for c.polling.Load() && ctx.Err() == nil { // callbacks run on one goroutine at a time
		select {
		case <-c.polled:
		case <-ctx.Done():
		}
	}
	err := c.leave(ctx)
	c.cancel()
	c.wg.Wait()
	if c.commitTimer != nil {
		c.commitTimer.Stop()
	}
	c.client.Close()
	if !c.polling.Load() {
		c.deliverEvents() // no later Poll can report them
	}
	return err
}

// leave makes the final commit and releases the assignment.
func (c *Consumer) leave(ctx context.Context) (err error) {
	if c.group != nil {
		return c.group.leave(ctx)
	}
	err = c.commitFinally(ctx)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.setAssignment(nil, nil)
	return err
}

// wakeAll wakes requestLoop, the fetchers and waiting Position calls.
func (c *Consumer) wakeAll() {
	close(c.changes)
	c.changes = make(chan struct{})
	signal(c.wake)
	c.wakeFetchers()
}

func (c *Consumer) wakeFetchers() {
	for _, f := range c.fetchers {
		signal(f.wake)
	}
}

// signal sends on a channel of capacity one without blocking.
func signal(ch chan struct{}) {
	select {
	case ch <- struct{}{}:
	default:
	}
}

// raise queues an error for Poll, unless an equal one is queued already.
func (c *Consumer) raise(err error) {
	text := err.Error()
	queued := slices.ContainsFunc(c.raised, func(e error) bool { return e.Error() == text })
	if !queued && len(c.raised) < maxRaised {
		c.raised = append(c.raised, err)
	}
	signal(c.ready)
}

// maxRaised bounds the errors queued for Poll. A failure that persists is raised again by its next retry.
const maxRaised = 64

// applyEffects carries out the effects returned by a partition's state machine.
func (c *Consumer) applyEffects(p *partition, eff effects) {
	if eff.discard {
		c.discard(p)
	}
	// Partitions become idle at different times, and one refresh serves them all.
	idleCheckDue := eff.idle && time.Since(c.refreshing.last) >= idleCheckInterval/2
	if eff.refresh || idleCheckDue {
		c.refreshing.wanted = true
	}
	if eff.raise != nil {
		c.raise(eff.raise)
	}
	for _, ev := range eff.events {
		c.announce(p, ev)
		startsAtEnd := ev.Cause == CauseNoCommit && ev.Policy == ResetLatest
		if startsAtEnd && c.commitsAutomatically() {
			// After a crash before the first commit, the next owner would start at a later end and skip records.
			c.commitDue.Store(true)
		}
	}
	if p.machine.err != nil {
		signal(c.ready)
	}
}

package mirror

import (
	"context"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

	"github.com/stelelog/stele/internal/replication/partitionstate"
)

const (
	// tendInterval is the time between the passes over all tasks of a fetcher, and so the longest wait of a fetch.
	// briskInterval replaces it while a task is getting ready to copy.
	tendInterval  = 250 * time.Millisecond
	briskInterval = 25 * time.Millisecond
	// pollInterval is the time between lookups of the source's end offsets, for the partitions that are paused or throttled.
	pollInterval = time.Second

	// The size limit of a response doubles while full ones take less than half of slowResponse, and halves when one takes
	// longer. A fixed one would be either too small for a distant source, or too large for a slow link to meet requestTimeout.
	//
	// The next fetch offset is known only when a response has arrived, so the network is idle for a round trip after each.
	// At 100 MB/s and 50 ms, that leaves 45 % of the bandwidth for responses of 4 MiB, and 87 % for those of 32 MiB.
	minResponseBytes = 1 << 20
	maxResponseBytes = 32 << 20
	slowResponse     = time.Second
	// minPartitionBytes is the least that one partition may have in a response; see partitionLimit.
	minPartitionBytes = 4 << 20

	parallelSteps = 32 // see inParallel
)

// LinkResponseBytes is the most that all fetchers of a link on one broker request at a time. A source exceeds that only
// for a larger batch (KIP-74).
const LinkResponseBytes = 2 * maxResponseBytes

// fetcher runs the tasks whose leader at the source is one broker. It ends with its connection, or when it has no task left.
type fetcher struct {
	link     *link
	address  string
	woken    chan struct{} // signalled when a task is added to incoming
	incoming []*task       // guarded by link.mu

	// The fields below belong to the goroutine of run.
	conn          Conn
	tasks         []*task
	session       session
	buffer        []byte    // holds the last response
	spare         []byte    // a second buffer, while the fetcher fetches ahead
	ahead         *exchange // the response that has arrived during the last append, or nil
	responseBytes int32
	respondedAt   time.Time // of the last Fetch response
	polledAt      time.Time
	tendAt        time.Time // when the next call of tend is due
}

func newFetcher(l *link, address string) *fetcher {
	return &fetcher{link: l, address: address, woken: make(chan struct{}, 1), responseBytes: minResponseBytes}
}

func (f *fetcher) run(ctx context.Context) {
	err := f.serve(ctx)
	if err != nil {
		f.link.endAll(ctx, append(f.tasks, f.link.takeIncoming(f, true)...), err)
	}
}

// serve returns nil once the link has retired the idle fetcher.
func (f *fetcher) serve(ctx context.Context) (err error) {
	f.conn, err = dial(ctx, f.link.source, f.address)
	if err != nil {
		return err
	}
	defer f.conn.Close()
	for ctx.Err() == nil {
		added := f.link.takeIncoming(f, false)
		f.tasks = append(f.tasks, added...)
		if len(f.tasks) == 0 {
			return nil
		}
		if len(added) > 0 || !time.Now().Before(f.tendAt) {
			if err := f.tend(ctx); err != nil {
				return err
			}
		}
		if err := f.fetchOrWait(ctx); err != nil {
			return err
		}
	}
	return ctx.Err()
}

// tend does everything but fetching: it checks new tasks, advances the others, and drops those that have ended.
func (f *fetcher) tend(ctx context.Context) error {
	if err := f.check(ctx); err != nil {
		return err
	}
	inParallel(f.inPhase(consulting), func(t *task) { t.rewindRemote(ctx) })
	if err := f.pollEnds(ctx); err != nil {
		return err
	}
	f.tasks = slices.DeleteFunc(f.tasks, func(t *task) bool {
		return !t.run(func() error { return t.tend(f.respondedAt) })
	})
	if members := f.inPhase(comparing, copying); !slices.Equal(members, f.session.members) {
		f.session.reset(members)
	}
	f.session.partitionBytes = partitionLimit(f.session.members)
	interval := tendInterval
	if slices.ContainsFunc(f.tasks, (*task).isGettingReady) {
		interval = briskInterval
	}
	f.tendAt = time.Now().Add(interval)
	return nil
}

// partitionLimit divides a response among the partitions that are behind. The source serves them in turn, so if each could
// fill a response, the first copy of a topic with 200 partitions would delay the records of all other topics by 6 GiB.
func partitionLimit(members []*task) int32 {
	var behind int32
	for _, t := range members {
		if !t.caughtUp {
			behind++
		}
	}
	return max(maxResponseBytes/max(behind, 1), minPartitionBytes)
}

func (f *fetcher) inPhase(phases ...phase) (tasks []*task) {
	for _, t := range f.tasks {
		if slices.Contains(phases, t.phase) {
			tasks = append(tasks, t)
		}
	}
	return tasks
}

// check compares the offsets and leader epochs of the tasks in the phase checking with those of the source.
func (f *fetcher) check(ctx context.Context) error {
	var all, withEpoch, withoutEpoch []*task
	for _, t := range f.inPhase(checking) {
		if !t.run(t.describeLog) {
			continue
		}
		all = append(all, t)
		if t.lastEpoch == partitionstate.NoEpoch {
			withoutEpoch = append(withoutEpoch, t)
		} else {
			withEpoch = append(withEpoch, t)
		}
	}
	starts, err := listOffsets(ctx, f.conn, all, partitionstate.EarliestTimestamp)
	if err != nil {
		return err
	}
	endsOfEpochs, err := epochEnds(ctx, f.conn, withEpoch, func(t *task) int32 { return t.lastEpoch })
	if err != nil {
		return err
	}
	lastEnded, err := epochEnds(ctx, f.conn, all, func(t *task) int32 { return t.sourceEpoch - 1 })
	if err != nil {
		return err
	}
	endsOfLogs, err := listOffsets(ctx, f.conn, withoutEpoch, partitionstate.LatestTimestamp)
	if err != nil {
		return err
	}
	// A new mirror skips to the source's log start offset in every partition, and a failback truncates each.
	inParallel(all, func(t *task) {
		t.run(func() error {
			source, err := describeSource(t, starts, endsOfEpochs, endsOfLogs)
			if err != nil {
				return err
			}
			t.lastEnded, err = lastEnded.of(t)
			if err != nil {
				// A source that is a mirror itself may not know. That only lets some consumers wait for longer.
				t.lastEnded.Epoch = partitionstate.NoEpoch
			}
			return t.check(source)
		})
	})
	return nil
}

// describeSource collects a task's part of the responses of check.
func describeSource(t *task, starts, endsOfEpochs, endsOfLogs offsets) (sourceLog, error) {
	start, err := starts.offsetOf(t)
	if err != nil {
		return sourceLog{}, err
	}
	source := sourceLog{leaderEpoch: t.sourceEpoch, start: start}
	if t.lastEpoch == partitionstate.NoEpoch {
		source.end.Offset, err = endsOfLogs.offsetOf(t)
	} else {
		source.end, err = endsOfEpochs.of(t)
	}
	return source, err
}

// inParallel calls do for each item, and waits for all calls. It is for steps that wait for a sync or for the store.
func inParallel[T any](items []T, do func(T)) {
	var all errgroup.Group
	all.SetLimit(parallelSteps)
	for _, item := range items {
		all.Go(func() error { do(item); return nil })
	}
	_ = all.Wait()
}

// pollEnds looks up the source's end offsets for the tasks that get them from no Fetch response.
func (f *fetcher) pollEnds(ctx context.Context) error {
	if time.Since(f.polledAt) < pollInterval {
		return nil
	}
	tasks := f.inPhase(watching)
	if f.link.throttle.delay() > 0 {
		tasks = f.inPhase(watching, copying)
	}
	if len(tasks) == 0 {
		return nil
	}
	ends, err := listOffsets(ctx, f.conn, tasks, partitionstate.LatestTimestamp)
	if err != nil {
		return err
	}
	f.polledAt = time.Now()
	for _, t := range tasks {
		t.run(func() error {
			end, err := ends.offsetOf(t)
			if err != nil {
				return err
			}
			return t.sawSourceEnd(end, f.polledAt)
		})
	}
	return nil
}

// fetchOrWait applies the next Fetch response. If no request may be sent now, it waits instead.
func (f *fetcher) fetchOrWait(ctx context.Context) error {
	ahead := f.ahead
	f.ahead = nil
	// The session starts again whenever a task leaves it, or is not at the position that the source was told.
	if ahead != nil && f.session.epoch != 0 {
		return f.handle(ctx, ahead)
	}
	f.spare = nil
	untilTend := max(time.Until(f.tendAt), time.Millisecond)
	if len(f.session.members) == 0 {
		sleep(ctx, untilTend, f.woken)
		return nil
	}
	if delay := f.link.throttle.delay(); delay > 0 {
		sleep(ctx, min(delay, untilTend), f.woken)
		return nil
	}
	if f.hasOversizedBuffer() {
		f.buffer = nil
	}
	fetched, err := fetch(ctx, f.conn, f.nextRequest(nil, untilTend), &f.buffer)
	if err != nil {
		return err
	}
	return f.handle(ctx, fetched)
}

// hasOversizedBuffer reports whether the buffer takes memory that the link's other fetchers need.
func (f *fetcher) hasOversizedBuffer() bool { return cap(f.buffer) > 2*int(f.link.responseShare()) }

// nextRequest is session.next with the limits.
func (f *fetcher) nextRequest(expected map[*task]position, wait time.Duration) *kmsg.FetchRequest {
	req := f.session.next(expected)
	req.MinBytes = 1
	req.MaxBytes = f.link.throttle.limit(min(f.responseBytes, f.link.responseShare()))
	// Rounded up, so that an idle fetcher does not wake just before it is due.
	req.MaxWaitMillis = int32(wait.Milliseconds()) + 1
	return req
}

// exchange is a Fetch response with its times.
type exchange struct {
	response            *kmsg.FetchResponse
	sentAt, respondedAt time.Time
}

func fetch(ctx context.Context, conn Conn, req *kmsg.FetchRequest, buffer *[]byte) (*exchange, error) {
	sentAt := time.Now()
	response, err := request(ctx, conn, req, buffer)
	if err != nil {
		return nil, err
	}
	return &exchange{response.(*kmsg.FetchResponse), sentAt, time.Now()}, nil
}

// handle applies a response whose records are in f.buffer.
func (f *fetcher) handle(ctx context.Context, fetched *exchange) error {
	response := fetched.response
	if valid, err := f.session.accept(response); !valid {
		return err
	}
	if response.ThrottleMillis > 0 && len(response.Topics) == 0 {
		// A source whose quota is exceeded leaves out all partitions, which does not mean that they have not changed.
		return nil
	}
	f.respondedAt = fetched.respondedAt
	all := f.session.deliveries(response)
	bytes := 0
	for _, d := range all {
		bytes += len(d.fetched.RecordBatches)
	}
	f.link.throttle.charge(bytes)
	f.adaptSize(bytes, fetched.respondedAt.Sub(fetched.sentAt))
	if f.mayFetchAhead(all) {
		return f.applyAndFetchAhead(ctx, all)
	}
	f.apply(all)
	return nil
}

// delivery is one partition of a Fetch response.
type delivery struct {
	task    *task
	fetched *kmsg.FetchResponseTopicPartition
	offset  int64 // that was fetched
	alive   bool  // the task goes on after it
}

// apply hands each partition of a response to its task.
func (f *fetcher) apply(all []delivery) {
	deliver := func(d *delivery) {
		d.alive = d.task.run(func() error { return d.task.applyFetched(d.fetched, f.respondedAt) })
	}
	var syncing []*delivery
	for i := range all {
		d := &all[i]
		if d.task.phase == comparing && len(d.fetched.RecordBatches) > 0 {
			f.tendAt = time.Time{} // tend notes the end of a rewind, for which a switchover waits
		}
		if d.task.startsEpoch(d.fetched.RecordBatches) {
			// That takes a sync, and after a failover at the source it holds for every partition.
			syncing = append(syncing, d)
		} else {
			deliver(d)
		}
	}
	inParallel(syncing, deliver)
	for _, d := range all {
		switch {
		case !d.alive, d.task.isGettingReady():
			// It must leave the session at once, or the source would send the same records or error in a loop.
			f.tendAt = time.Time{}
			f.session.epoch = 0 // it may be ready again by the next request, at another offset
		case d.task.fetchOffset != d.offset:
			f.session.moved = append(f.session.moved, d.task)
		}
	}
}

// adaptSize sets the size limit of the next response from the last one.
func (f *fetcher) adaptSize(bytes int, took time.Duration) {
	wasFull := bytes >= int(f.responseBytes)/2
	switch {
	case took > slowResponse:
		f.responseBytes = max(f.responseBytes/2, minResponseBytes)
	case wasFull && took < slowResponse/2:
		f.responseBytes = min(f.responseBytes*2, maxResponseBytes)
	case bytes == 0:
		f.buffer = nil // the large buffer of a catch-up is not needed while idle
	}
}

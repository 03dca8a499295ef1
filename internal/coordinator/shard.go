package coordinator

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/base/backoff"
	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/coordinator/timeline"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/telemetry/events"
)

const (
	queueLength = 1024 // queued events per shard; further senders block

	// Exponential backoff after a failed load.
	loadPause    = 100 * time.Millisecond
	maxLoadPause = 30 * time.Second
)

// errReplay marks a load that failed on a record, which a retry would read again.
var errReplay = errors.New("cannot replay a record")

// runner owns one shard and the goroutine that drives it.
type runner[S machine[R], R any] struct {
	*kind[S, R]
	id          int32 // partition number
	partition   Partition
	epoch       int32 // leader epoch under which the shard was loaded
	deliver     func(timeline.ReplyTo, timeline.Response)
	logger      *slog.Logger
	ledger      *events.Ledger
	eventLogger *slog.Logger // without the attributes of logger: an event names its own topic and partition
	now         func() time.Time

	// lastConnectionBefore is the latest connection that the broker accepted before it took over the partition.
	lastConnectionBefore uint64
	// hasReturned is set if this process has led the partition before, and another broker may have led it since.
	hasReturned bool

	slots   chan struct{} // host.slots
	workers chan struct{} // host.workers
	counts  *counts       // host.counts
	// events carries requests and metadata changes, which run on the shard's goroutine.
	events chan func(*runner[S, R])
	wake   chan struct{}  // the high watermark may have moved
	jobs   sync.WaitGroup // background jobs
	cancel context.CancelFunc
	life   context.Context // cancelled to stop the runner
	done   chan struct{}   // closed when the goroutine has exited

	loads  atomic.Int64             // number of loads started
	pinned atomic.Pointer[Snapshot] // nil unless a restore point waits for the state

	mu     sync.Mutex
	status status

	// The fields below are owned by the run goroutine.
	shard     S
	present   bool     // shard is set, but may still be loading
	end       int64    // offset of the next record
	committed int64    // the high watermark that the loaded shard was last given
	batch     *pending // open batch, or nil
	inFlight  []*pending
	moved     error // set when the shard must be reloaded; see errEndMoved
}

type status int

const (
	loading status = iota
	active
	stopped // failed to load, or the leadership has ended
)

// pending is an uncommitted batch and the operations that wait for it.
type pending struct {
	builder *record.Builder // nil once the batch is appended
	base    int64
	last    int64 // offset of its last record
	replies []timeline.Reply
	writes  []timeline.WriteID
	expires time.Time
	txn     bool
	opts    AppendOptions
	written chan<- error // buffered; receives the result of a marker
}

// waits reports whether any operation waits for the batch to commit.
func (b *pending) waits() bool { return len(b.replies)+len(b.writes) > 0 || b.written != nil }

// notify delivers the result of a marker, at most once.
func (b *pending) notify(err error) {
	if b.written != nil {
		b.written <- err
		b.written = nil
	}
}

// newRunner starts the shard of a partition that this broker leads in epoch.
func (h *host[S, R]) newRunner(partition int32, p Partition, epoch int32) *runner[S, R] {
	ctx, cancel := context.WithCancel(context.Background())
	one := &runner[S, R]{
		kind: &h.kind, id: partition, partition: p, epoch: epoch, deliver: h.deliver,
		logger: h.logger.With("topic", h.kind.topic, "partition", partition), ledger: h.ledger, eventLogger: h.logger,
		now: h.now, slots: h.slots, workers: h.workers, counts: &h.counts,
		events: make(chan func(*runner[S, R]), queueLength), wake: make(chan struct{}, 1), cancel: cancel, life: ctx,
		done: make(chan struct{}), lastConnectionBefore: h.broker.LatestConnection(),
	}
	go one.run(ctx)
	return one
}

// enqueue queues an event for the shard. It returns ErrLoading, shard.ErrNotCoordinator or ctx's error.
func (r *runner[S, R]) enqueue(ctx context.Context, e func(*runner[S, R])) error {
	if err := r.unavailable(); err != nil {
		return err
	}
	select {
	case r.events <- e:
		return nil
	case <-r.done:
		return timeline.ErrNotCoordinator
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (r *runner[S, R]) unavailable() error {
	if r.life.Err() != nil {
		// The goroutine may be waiting for a stalled disk, and then does not update the status.
		return timeline.ErrNotCoordinator
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	switch r.status {
	case loading:
		return ErrLoading
	case active:
		return nil
	}
	return timeline.ErrNotCoordinator
}

func (r *runner[S, R]) setStatus(s status) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.status = s
}

// stop unloads the shard, fails waiting requests with ErrNotCoordinator, and waits for the goroutine.
func (r *runner[S, R]) stop() {
	r.cancel()
	<-r.done
}

func (r *runner[S, R]) run(ctx context.Context) {
	defer close(r.done)
	defer func() {
		r.cancel()
		r.jobs.Wait()
	}()
	unwatch := r.partition.Watch(func() {
		chans.Notify(r.wake)
	})
	defer unwatch()
	defer r.setStatus(stopped)
	defer func() {
		if r.present {
			r.shard.Release()
		}
	}()
	for ctx.Err() == nil {
		r.setStatus(loading)
		loaded, err := r.loadWithRetries(ctx)
		if err != nil {
			if ctx.Err() == nil {
				r.logger.Error("coordinator partition failed to load; it is unavailable until the next leader epoch",
					"leaderEpoch", r.epoch, "cause", err)
			}
			return // queued requests fail when r.done is closed
		}
		if !r.replicated(ctx) {
			return
		}
		r.setStatus(active)
		if loaded != nil {
			r.applyEffects(loaded(r.shard))
		}
		cause := r.loop(ctx)
		r.setStatus(loading)
		r.unload(cause)
		if ctx.Err() == nil {
			r.logger.Warn("reloading coordinator partition", "leaderEpoch", r.epoch, "cause", cause)
		}
	}
}

// loadWithRetries is like load, but retries after errors of the log, which may be temporary. It returns an error only
// if ctx is done or an intact batch has a record that cannot be decoded.
func (r *runner[S, R]) loadWithRetries(ctx context.Context) (loaded func(S) timeline.Effects[R], err error) {
	for tries := 0; ; tries++ {
		if loaded, err = r.load(ctx); err == nil || ctx.Err() != nil || errors.Is(err, errReplay) {
			return loaded, err
		}
		pause := backoff.After(tries, loadPause, maxLoadPause)
		r.logger.Warn("coordinator partition failed to load; retrying", "leaderEpoch", r.epoch, "retryIn", pause,
			"cause", err)
		if !chans.Sleep(ctx, pause) {
			return nil, ctx.Err()
		}
	}
}

// load replays the whole partition. It returns the callback to run when the shard becomes active, or nil.
func (r *runner[S, R]) load(ctx context.Context) (loaded func(S) timeline.Effects[R], err error) {
	r.loads.Add(1)
	select {
	case r.slots <- struct{}{}:
		defer func() { <-r.slots }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	start := r.now()
	if r.present {
		r.shard.Release()
	}
	r.shard, r.present = r.make(), true
	r.prepare()
	seen := func(R) {}
	if r.watch != nil {
		seen, loaded = r.watch()
	}
	var records int
	end, err := r.partition.Scan(func(b record.Batch) error {
		if err := ctx.Err(); err != nil {
			return err
		}
		if b.LastOffset() < r.partition.HighWatermark() {
			r.shard.Committed(b.NextOffset())
		}
		n, err := r.replayBatch(b, seen)
		if records += n; err != nil {
			return fmt.Errorf("%w: %w", errReplay, err)
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	r.end = end
	r.shard.Committed(min(r.partition.HighWatermark(), r.end))
	r.applyEffects(r.shard.Loaded(r.now()))
	r.counts.loads.Add(1)
	r.counts.loadTime.Add(int64(r.now().Sub(start)))
	level := slog.LevelInfo
	if records == 0 {
		level = slog.LevelDebug // a new topic has 50 empty partitions
	}
	r.logger.Log(ctx, level, "coordinator partition loaded", "leaderEpoch", r.epoch, "records", records,
		"endOffset", end, "took", r.now().Sub(start))
	return loaded, nil
}

// replicated waits until the high watermark covers all loaded records, and returns false if leadership ends first. A
// new leader's high watermark lags until its followers fetch, so an earlier read could return older offsets than the
// previous leader did.
func (r *runner[S, R]) replicated(ctx context.Context) bool {
	for r.partition.HighWatermark() < r.end {
		select {
		case <-ctx.Done():
			return false
		case <-r.wake:
		}
	}
	r.committed = r.end
	r.shard.Committed(r.end)
	return true
}

// replayBatch applies one batch. It skips unknown record types and fails on a corrupt record.
func (r *runner[S, R]) replayBatch(b record.Batch, seen func(R)) (records int, err error) {
	producer := int64(-1)
	if b.IsTransactional() {
		producer = b.ProducerID()
	}
	it := record.NewRecordIterator(b, record.InternalLimits)
	defer it.Close()
	for it.Next() {
		rec := it.Record()
		offset := b.OffsetOf(rec)
		if b.IsControl() {
			if kind, err := record.ParseControlKey(rec.Key); err == nil &&
				(kind == record.Commit || kind == record.Abort) {
				r.shard.ReplayEndTxn(offset, b.ProducerID(), kind == record.Commit)
			}
			continue
		}
		decoded, known, err := r.decode(rec.Key, rec.Value)
		if err != nil {
			return records, fmt.Errorf("offset %d: %w", offset, err)
		}
		if !known {
			continue
		}
		seen(decoded)
		r.shard.Replay(offset, producer, decoded)
		records++
	}
	return records, it.Err()
}

// loop runs events until ctx ends or the shard must be reloaded. Events that are queued together share one batch.
func (r *runner[S, R]) loop(ctx context.Context) (cause error) {
	timer := time.NewTimer(time.Hour)
	defer timer.Stop()
	for {
		r.settle()
		if r.moved == nil { // otherwise the replayed records are not in the log and must not commit
			r.commit()
		}
		if r.moved != nil {
			return r.moved
		}
		r.arm(timer)
		select {
		case <-ctx.Done():
			return timeline.ErrNotCoordinator
		case e := <-r.events:
			r.handle(e)
			r.drain()
		case <-r.wake:
		case <-timer.C:
			r.expire()
			r.tick()
		}
	}
}

// tick runs all expired timers. Tick returns after each timer that writes, so the next one sees its records.
func (r *runner[S, R]) tick() {
	r.prepare()
	now := r.now()
	for {
		at, ok := r.shard.NextDeadline()
		if !ok || at.After(now) {
			return
		}
		r.applyEffects(r.shard.Tick(now))
	}
}

// drain handles the events that are already queued, so that they share a batch.
func (r *runner[S, R]) drain() {
	for range len(r.events) {
		select {
		case e := <-r.events:
			r.handle(e)
		default:
			return
		}
	}
}

func (r *runner[S, R]) handle(e func(*runner[S, R])) {
	r.prepare()
	e(r)
}

// prepare gives the shard the latest cluster metadata.
func (r *runner[S, R]) prepare() {
	if r.before != nil {
		r.before(r.shard)
	}
}

// arm sets the timer to the next shard deadline or write timeout.
func (r *runner[S, R]) arm(timer *time.Timer) {
	next, ok := r.shard.NextDeadline()
	for _, b := range r.inFlight { // oldest first
		if b.waits() {
			if !ok || b.expires.Before(next) {
				next, ok = b.expires, true
			}
			break
		}
	}
	wait := time.Hour
	if ok {
		wait = max(next.Sub(r.now()), 0)
	}
	timer.Reset(wait)
}

// applyEffects adds an event's records to the batch and replays them. It sends replies at once, or attaches them to the
// batch that they must wait for.
func (r *runner[S, R]) applyEffects(fx timeline.Effects[R]) {
	for _, note := range fx.Notes {
		r.ledger.Record(r.eventLogger, note)
	}
	if fx.Background != nil {
		r.runInBackground(fx.Background) // even if the write fails: the shard expects a result
	}
	var holder *pending
	if len(fx.Records) > 0 {
		var err error
		if holder, err = r.write(fx); err != nil {
			r.fail(fx.Replies, []timeline.WriteID{fx.Write}, err)
			return
		}
	} else if r.batch != nil {
		holder = r.batch
	} else if n := len(r.inFlight); n > 0 {
		holder = r.inFlight[n-1]
	}
	for _, reply := range fx.Replies {
		if reply.AfterCommit && holder != nil {
			holder.replies = append(holder.replies, reply)
		} else {
			r.deliver(reply.To, reply.Response)
		}
	}
	if fx.Write != 0 {
		if holder != nil {
			holder.writes = append(holder.writes, fx.Write)
		} else {
			r.applyEffects(r.shard.Finish(r.now(), fx.Write, nil))
		}
	}
	if r.batch != nil && r.batch.txn {
		// Flush a transactional batch by itself, so that a fenced producer cannot fail other requests.
		_ = r.flush() // flush fails the affected requests itself
	}
}

// runInBackground runs work on its own goroutine and delivers the result to the shard as an event.
func (r *runner[S, R]) runInBackground(work func(context.Context) any) {
	r.jobs.Go(func() {
		select {
		case r.workers <- struct{}{}:
		case <-r.life.Done():
			return
		}
		ctx, cancel := context.WithTimeout(r.life, jobTimeout)
		outcome := work(ctx)
		if errors.Is(ctx.Err(), context.DeadlineExceeded) {
			r.logger.Warn("resolving a group's regular expressions timed out; keeping the previous topics",
				"limit", jobTimeout)
		}
		cancel()
		<-r.workers
		select {
		case r.events <- func(r *runner[S, R]) { r.applyEffects(r.outcome(r.shard, r.now(), outcome)) }:
		case <-r.life.Done():
		}
	})
}

type encoded[R any] struct {
	record     R
	key, value []byte // both nil if they were not kept
}

// measure checks that the records can be written in batches of limit bytes, and returns them with their total size. It
// keeps the encoding of only the first batch: each tombstone of a group repeats an id of up to 32 kB, so all of them
// together can be as large as the coordinator's memory limit.
func (r *runner[S, R]) measure(fx timeline.Effects[R], limit int) (all []encoded[R], size int, err error) {
	all = make([]encoded[R], len(fx.Records))
	for i, rec := range fx.Records {
		key, value, err := r.encode(rec)
		if err != nil {
			return nil, 0, err
		}
		one := record.MaxRecordSize(key, value, nil)
		size += one
		if record.HeaderSize+one > limit || (!fx.Splittable && record.HeaderSize+size > limit) {
			return nil, 0, fmt.Errorf("%d bytes of records do not fit in a batch of %d: %w", size, limit,
				timeline.ErrUnknownServer)
		}
		all[i].record = rec
		if size <= limit {
			all[i].key, all[i].value = key, value
		}
	}
	return all, size, nil
}

// write adds records to the open batch, flushing it when full. Atomic records that exceed the batch limit are rejected.
// On error, no record of an atomic write has been replayed: if an earlier batch failed, they were computed from
// reverted state.
func (r *runner[S, R]) write(fx timeline.Effects[R]) (*pending, error) {
	limit := r.partition.MaxBatchBytes()
	all, size, err := r.measure(fx, limit)
	if err != nil {
		return nil, err
	}
	if fx.HasProducer || (r.batch != nil && r.batch.builder.Size()+size > limit) {
		if err := r.flush(); err != nil {
			return nil, err
		}
	}
	producer := int64(-1)
	if fx.HasProducer {
		producer = fx.ProducerID
	}
	for _, e := range all {
		if e.key == nil {
			e.key, e.value, err = r.encode(e.record)
			if err != nil {
				return nil, err
			}
		}
		if r.batch != nil && r.batch.builder.SizeWith(e.key, e.value, nil) > limit {
			if err := r.flush(); err != nil {
				return nil, err
			}
		}
		if r.batch == nil {
			r.begin(fx)
		}
		if err := r.batch.builder.Append(r.now().UnixMilli(), e.key, e.value, nil); err != nil {
			return nil, err
		}
		r.batch.last = r.end
		r.shard.Replay(r.end, producer, e.record)
		r.end++
	}
	return r.batch, nil
}

func (r *runner[S, R]) begin(fx timeline.Effects[R]) {
	opts := record.BuilderOptions{}
	if fx.HasProducer {
		opts.Transactional = true
		opts.Producer = &record.Producer{ID: fx.ProducerID, Epoch: fx.ProducerEpoch, BaseSequence: record.NoSequence}
	}
	r.batch = &pending{
		builder: record.NewBuilder(opts), base: r.end, last: r.end - 1, expires: r.now().Add(r.timeout),
		txn: fx.HasProducer, opts: AppendOptions{Guard: fx.Guard},
	}
}

// flush appends the open batch. On failure it rolls the shard back to the batch's base offset and fails the batch's
// operations.
func (r *runner[S, R]) flush() error {
	b := r.batch
	if b == nil {
		return nil
	}
	r.batch = nil
	err := r.partition.Append(b.builder.Bytes(), r.epoch, b.base, b.opts)
	b.builder = nil // the log has the records now; a large write would otherwise stay in memory until it commits
	if err == nil {
		r.counts.batches.Add(1)
		r.counts.records.Add(b.last - b.base + 1)
		r.inFlight = append(r.inFlight, b)
		return nil
	}
	r.counts.failed.Add(1)
	r.logger.Warn("failed to append coordinator records", "leaderEpoch", r.epoch, "baseOffset", b.base,
		"records", b.last-b.base+1, "cause", err)
	r.shard.Revert(b.base)
	r.end = b.base
	if errors.Is(err, errEndMoved) {
		r.moved = err
	}
	r.fail(b.replies, b.writes, err)
	return err
}

// settle flushes until no batch is open, because handling a failure can write new records.
func (r *runner[S, R]) settle() {
	for r.batch != nil && r.moved == nil {
		_ = r.flush() // flush fails the affected requests itself
	}
}

func (r *runner[S, R]) fail(replies []timeline.Reply, writes []timeline.WriteID, err error) {
	clientErr := writeError(err)
	for _, reply := range replies {
		response := reply.Response
		if reply.AfterCommit {
			response = response.Failed(clientErr)
		}
		r.deliver(reply.To, response)
	}
	for _, write := range writes {
		if write != 0 {
			r.applyEffects(r.shard.Finish(r.now(), write, clientErr))
		}
	}
}

// commit completes the batches that the high watermark has passed.
func (r *runner[S, R]) commit() {
	if r.after != nil {
		defer r.after(r)
	}
	for {
		hw := r.partition.HighWatermark()
		r.commitTo(hw)
		if len(r.inFlight) == 0 || r.inFlight[0].last >= hw {
			return
		}
		b := r.inFlight[0]
		r.inFlight = r.inFlight[1:]
		b.notify(nil)
		for _, reply := range b.replies {
			r.deliver(reply.To, reply.Response)
		}
		for _, write := range b.writes {
			r.applyEffects(r.shard.Finish(r.now(), write, nil))
		}
		if r.settle(); r.moved != nil {
			return
		}
	}
}

// expire fails the operations of batches that were not replicated in time. Their records may still commit later.
func (r *runner[S, R]) expire() {
	for _, b := range r.inFlight {
		if !b.waits() || b.expires.After(r.now()) {
			continue
		}
		replies, writes := b.replies, b.writes
		b.replies, b.writes = nil, nil
		r.counts.failed.Add(1)
		b.notify(timeline.ErrCoordinatorNotAvailable)
		r.fail(replies, writes, context.DeadlineExceeded)
	}
}

// unload fails all waiting operations and unloads the shard. It does not drain the event queue.
func (r *runner[S, R]) unload(cause error) {
	clientErr := writeError(cause)
	if r.batch != nil {
		r.inFlight = append(r.inFlight, r.batch)
	}
	for _, b := range r.inFlight {
		b.notify(clientErr)
		for _, reply := range b.replies {
			r.deliver(reply.To, reply.Response.Failed(clientErr))
		}
	}
	for _, reply := range r.shard.Unload().Replies {
		r.deliver(reply.To, reply.Response)
	}
	r.batch, r.inFlight, r.moved = nil, nil, nil
}

package consumer

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/stelelog/stele/internal/base/backoff"
)

// ProcessOptions configures [Consumer.Process]. A zero value selects the default; numbers must not be negative.
type ProcessOptions struct {
	// Concurrency limits how many handlers run at once. Default: one for each assigned partition.
	Concurrency int
	// OnFailure decides what happens to a record whose handler has returned an error or panicked. It runs on the
	// handler's goroutine and with its context, so it may be called for several partitions at once. If OnFailure itself
	// panics, Process stops, and returns both the HandlerError and a PanicError. Default: Stop.
	OnFailure func(context.Context, *HandlerError) Decision
	// OnError receives the errors after which the consumer keeps retrying, such as an outage or a missing ACL. It runs
	// on the goroutine of Process, possibly while handlers run. Default: they are logged.
	OnError func(error)
	// ShutdownTimeout is how long running handlers and rebalance callbacks may continue once Process has to return.
	// Their contexts are then canceled. Default: 20 s, which leaves time for the commit within the 30 s that Kubernetes
	// grants.
	ShutdownTimeout time.Duration
}

// Decision is what [Consumer.Process] does with a record whose handler has failed.
type Decision int8

const (
	// Stop makes Process return the HandlerError. The record is not committed, so it is the partition's next record.
	Stop Decision = iota
	// Retry passes the record to the handler again, after a delay that doubles from Options.RetryBackoff to
	// Options.RetryBackoffMax. Its partition waits; other partitions and rebalances do not. Like a paused partition, it
	// keeps its buffer, which does not count against Options.FetchMaxBytes.
	Retry
	// Skip logs the failure, and commits the record as if its handler had succeeded.
	Skip
)

// HandlerError reports that the handler of [Consumer.Process] has failed for a record.
type HandlerError struct {
	Record   *Record // safe to keep
	Attempts int     // how often the record has failed in this call of Process; at least 1
	Err      error   // what the handler returned, or a *PanicError if it did not return
}

// Error implements the error interface.
func (e *HandlerError) Error() string {
	return fmt.Sprintf("consumer: the handler failed for the record at %v of %s (attempt %d): %v",
		e.Record.Position(), e.Record.TopicPartition(), e.Attempts, e.Err)
}

// Unwrap returns e.Err.
func (e *HandlerError) Unwrap() error { return e.Err }

// Process calls handle for every record until ctx ends. Partitions are processed concurrently, and the records of each
// partition one at a time, in order. Records wait in the fetch buffers, so Options.FetchMaxBytes bounds the memory.
//
// A position passes a record only when its handler has returned nil, so no commit includes an unprocessed record. The
// rebalance callbacks and OnReset wait for the running handlers, and no handler starts until they have returned. Before
// Process returns, it also waits for the running handlers, and then commits unless DisableAutoCommit is set. Records
// are repeated only after a crash, a failed commit or the loss of a partition.
//
// The handler's context has the values of ctx, but does not end with it. It is canceled after ShutdownTimeout, and when
// the partition is lost, as happens if a handler runs for longer than Options.MaxPollInterval. A member that cannot
// reach the coordinator does not learn of a loss, so its handlers may run at the same time as those of the next owner.
//
// A handler that panics or calls [runtime.Goexit] has failed like any other, with a [PanicError] that has the stack.
// OnError, OnReset and the rebalance callbacks run on the caller's goroutine, so their panics reach the caller, once
// the running handlers have finished. A deferred Close then commits the processed records.
//
// Process returns nil if ctx has ended and the commit has succeeded. Otherwise it returns a [HandlerError], the error
// of that commit, a [FatalError], [ErrClosed], [ErrConcurrentPoll] or, with [ResetNone], the error that has stopped a
// partition. The program then calls Close, or corrects the cause and calls Process again. A handler must not call
// Close.
func (c *Consumer) Process(ctx context.Context, handle func(context.Context, *Record) error, o ProcessOptions) error {
	if handle == nil {
		return errors.New("consumer: Process needs a handler")
	}
	if o.Concurrency < 0 || o.ShutdownTimeout < 0 {
		return errors.New("consumer: Concurrency and ShutdownTimeout must not be negative")
	}
	fill(&o.ShutdownTimeout, 20*time.Second)
	if o.OnError == nil {
		o.OnError = func(err error) { c.log.Error("consuming failed; retrying", "error", err) }
	}
	uncanceled := context.WithoutCancel(ctx)
	if err := c.beginPoll(uncanceled); err != nil {
		return err
	}
	defer c.endPoll()

	pr := &processor{c: c, options: o, handle: handle, workers: map[TopicPartition]*worker{}}
	if o.Concurrency > 0 {
		pr.slots = make(chan struct{}, o.Concurrency)
	}
	pr.accepting, pr.stopAccepting = context.WithCancel(ctx)
	defer pr.stopAccepting()
	pr.handlerContext, pr.cancelHandlers = context.WithCancel(uncanceled)
	defer pr.cancelHandlers()
	context.AfterFunc(pr.accepting, func() {
		sleep(pr.handlerContext, o.ShutdownTimeout) // ends at the latest when Process returns
		pr.cancelHandlers()
	})

	pr.run()
	c.deliverEvents()
	committing, cancel := context.WithTimeout(uncanceled, c.options.RequestTimeout)
	defer cancel()
	if err := c.commitFinally(committing); err != nil {
		return errors.Join(pr.failure, err)
	}
	return pr.failure
}

// processor is one call of Process. The calling goroutine starts the workers, and runs the callbacks while none is
// active.
type processor struct {
	c       *Consumer
	options ProcessOptions
	handle  func(context.Context, *Record) error
	slots   chan struct{} // a semaphore for options.Concurrency, or nil

	accepting      context.Context // ends when no further handler may start
	stopAccepting  context.CancelFunc
	handlerContext context.Context
	cancelHandlers context.CancelFunc

	// c.mu guards the fields below, and those of the workers.
	workers map[TopicPartition]*worker
	active  int   // the number of active workers
	failure error // the first reason to stop, other than the end of the caller's context
}

// worker processes one partition. It outlasts assignments, so that a partition that is assigned again cannot have two
// handlers at once, and a rebalance does not restart the count of attempts.
type worker struct {
	active   bool     // it has a goroutine
	failedAt Position // the record that failed last
	attempts int      // how often that record has failed
	retryAt  time.Time
}

// stop makes Process return err. The caller holds c.mu.
func (pr *processor) stop(err error) {
	if pr.failure == nil {
		pr.failure = err
	}
	pr.stopAccepting()
}

// run processes records until Process has to return and no handler is running.
func (pr *processor) run() {
	// This is deferred because OnError may panic while handlers run. They would otherwise outlast Process, and the
	// commit of a deferred Close would miss their records.
	defer func() {
		pr.stopAccepting()
		pr.awaitWorkers()
	}()
	pr.dispatch()
}

// dispatch starts workers, commits and callbacks until Process has to return.
func (pr *processor) dispatch() {
	c := pr.c
	for pr.accepting.Err() == nil {
		c.maintain()
		c.mu.Lock()
		raised := c.raised
		c.raised = nil
		if err := pr.reasonToStop(); err != nil {
			pr.stop(err)
		}
		retryDue := pr.startWorkers()
		idle := pr.active == 0
		hasEvents := len(c.events) > 0
		c.mu.Unlock()

		for _, err := range raised {
			c.runCallback(func() { pr.options.OnError(err) })
		}
		if idle && hasEvents {
			c.deliverEvents()
			continue
		}
		var jobs chan job
		if idle {
			jobs = c.jobs
		}
		select {
		case j := <-jobs:
			c.runJob(pr.handlerContext, j)
		case <-c.ready:
		case <-retryDue:
		case <-pr.accepting.Done():
		}
	}
}

// reasonToStop returns an error that no retry of the consumer can end, or nil. The caller holds c.mu.
func (pr *processor) reasonToStop() error {
	c := pr.c
	if c.closed {
		return ErrClosed
	}
	if c.fatal != nil {
		return c.fatal
	}
	for _, tp := range c.order {
		if p := c.partitions[tp]; p.machine.err != nil && !p.paused && !p.revoking {
			return p.machine.err
		}
	}
	return nil
}

// startWorkers activates the worker of each partition that has records to process. The result fires when the next retry
// is due, and is nil if none waits. The caller holds c.mu.
func (pr *processor) startWorkers() (retryDue <-chan time.Time) {
	now := time.Now()
	var nextRetry time.Time
	for _, tp := range pr.c.order {
		if pr.workers[tp] == nil {
			pr.workers[tp] = &worker{}
		}
		p, w := pr.c.partitions[tp], pr.workers[tp]
		switch {
		case w.active:
		case now.Before(w.retryAt):
			nextRetry = earlier(nextRetry, w.retryAt)
		case pr.mayHandle(p) && len(p.queue) > 0:
			ctx, cancel := context.WithCancel(pr.handlerContext)
			p.cancelHandler = cancel
			w.active = true
			pr.active++
			go pr.work(ctx, p, w) // awaitWorkers waits for it
		}
	}
	if nextRetry.IsZero() {
		return nil
	}
	return time.After(nextRetry.Sub(now))
}

// mayHandle reports whether a handler may start for the partition's next record. The caller holds c.mu.
func (pr *processor) mayHandle(p *partition) bool {
	c := pr.c
	stopping := pr.accepting.Err() != nil || c.closed
	assigned := c.partitions[p.tp] == p
	return !stopping && assigned && !c.jobWaiting.Load() && c.deliverable(p)
}

// awaitWorkers waits until no worker is active.
func (pr *processor) awaitWorkers() {
	c := pr.c
	for {
		c.mu.Lock()
		idle := pr.active == 0
		c.mu.Unlock()
		if idle {
			return
		}
		// If the program is killed while one handler hangs, the work of the others should not be repeated.
		c.maintain()
		<-c.ready
	}
}

// work processes a partition's buffered records until there are none, one fails, or mayHandle forbids the next.
//
// Unlike Poll, it leaves a batch in the buffer until the position has passed it. An unfinished batch therefore need not
// be put back, and counts against the fetch limits.
func (pr *processor) work(ctx context.Context, p *partition, w *worker) {
	c := pr.c
	defer pr.endWork(p, w)
	var decoded Record
	c.mu.Lock()
	for pr.mayHandle(p) && c.trimQueue(p) {
		b := c.newBatch(p, p.queue[0])
		c.mu.Unlock()
		finished := b.each(&decoded, func(r *Record) bool { return pr.processRecord(ctx, b, w, r) })
		c.mu.Lock()
		if !finished {
			break
		}
		c.advanceOver(b) // passes markers, aborted records and a compacted end of the batch
	}
	c.mu.Unlock()
}

func (pr *processor) endWork(p *partition, w *worker) {
	c := pr.c
	c.mu.Lock()
	defer c.mu.Unlock()
	p.cancelHandler()
	w.active = false
	pr.active--
	signal(c.ready)
}

// processRecord runs the handler for a record of b, and reports whether the position has passed the record.
//
// If a callback calls runtime.Goexit, the record is still finished, but the worker's goroutine ends. dispatch then
// starts another goroutine for the partition.
func (pr *processor) processRecord(ctx context.Context, b *Batch, w *worker, r *Record) (passed bool) {
	if pr.slots != nil {
		pr.slots <- struct{}{}
		defer func() { <-pr.slots }()
	}
	c, p := pr.c, b.p
	c.mu.Lock()
	discarded := b.version != p.version || b.generation != p.machine.generation
	if discarded || !pr.mayHandle(p) {
		c.mu.Unlock()
		return false
	}
	p.handling, p.handlingSince = b, time.Now()
	c.mu.Unlock()

	finishRecord := func(done bool) {
		c.mu.Lock()
		defer c.mu.Unlock()
		p.handling, p.handlingSince = nil, time.Time{}
		if done {
			c.advanceOver(b)
		}
		passed = done
	}
	callAndFinish(func() error { return pr.handle(ctx, r) }, func(err error) {
		if err == nil {
			finishRecord(true)
			return
		}
		pr.onFailure(ctx, p, w, &HandlerError{Record: r.Clone(), Err: err}, finishRecord)
	})
	return passed
}

// onFailure obtains and applies the decision about a failed record. It then calls finishRecord, even if
// options.OnFailure does not return.
func (pr *processor) onFailure(
	ctx context.Context, p *partition, w *worker, failure *HandlerError, finishRecord func(skipped bool),
) {
	c := pr.c
	c.mu.Lock()
	if at := failure.Record.Position(); at != w.failedAt {
		w.failedAt, w.attempts = at, 0
	}
	w.attempts++
	failure.Attempts = w.attempts
	c.mu.Unlock()

	decision := Stop
	decide := func() error {
		// The failure of a canceled handler says nothing about the record, so it must not get the record skipped.
		if pr.options.OnFailure != nil && ctx.Err() == nil {
			decision = pr.options.OnFailure(ctx, failure)
		}
		return nil
	}
	callAndFinish(decide, func(interruption error) {
		if interruption != nil {
			// OnFailure may have been saving the record elsewhere, so the record must not be skipped.
			c.mu.Lock()
			pr.stop(errors.Join(failure, fmt.Errorf("consumer: OnFailure made no decision: %w", interruption)))
			c.mu.Unlock()
		}
		skipped := pr.applyDecision(decision, p, w, failure)
		finishRecord(skipped)
	})
}

// applyDecision carries out the decision about a failed record, and reports whether the record is skipped.
func (pr *processor) applyDecision(decision Decision, p *partition, w *worker, failure *HandlerError) (skipped bool) {
	c := pr.c
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case c.partitions[p.tp] != p:
		c.log.Warn("the handler failed after its partition was lost; the next owner gets the record", "error", failure)
	case decision == Skip:
		c.log.Warn("record skipped", "error", failure)
		return true
	case decision == Retry:
		w.retryAt = time.Now().Add(backoff.After(w.attempts-1, c.options.RetryBackoff, c.options.RetryBackoffMax))
		p.retrying = true
		c.wakeFetchers()
	default:
		pr.stop(failure)
	}
	return false
}

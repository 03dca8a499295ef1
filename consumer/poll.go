package consumer

import (
	"context"
	"errors"
	"iter"
	"slices"
	"time"
)

// job is a rebalance step that runs inside Poll. do returns false if Poll's context ended first; the job is then
// offered to the next Poll. done receives each result.
type job struct {
	do   func(context.Context) bool
	done chan bool
}

// Poll waits for records and returns them. While it waits, it runs the rebalance callbacks and OnReset and starts
// automatic commits. Records of the previous Fetch that the program did not take are returned again.
//
// After a [FatalError] the consumer has stopped: every later Poll returns it again, and the program should call Close.
// Other errors, except that of ctx, ErrClosed and ErrConcurrentPoll, concern a partition or the group, and the program
// may poll again. A LogTruncationError, OffsetOutOfRangeError or NoOffsetError is repeated until the partition is sought
// or paused; records of other partitions are returned in between.
func (c *Consumer) Poll(ctx context.Context) (*Fetch, error) {
	if err := c.beginPoll(ctx); err != nil {
		return nil, err
	}
	defer c.endPoll()
	for {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		c.deliverEvents()
		c.maintain()
		select {
		case j := <-c.jobs:
			c.runJob(ctx, j)
			continue
		default:
		}
		if f, err := c.collect(); f != nil || err != nil {
			return f, err
		}
		select {
		case <-ctx.Done():
		case <-c.ready:
		case j := <-c.jobs:
			c.runJob(ctx, j)
		}
	}
}

func (c *Consumer) runJob(ctx context.Context, j job) {
	c.jobWaiting.Store(false)
	finished := false
	// If a callback panics, the group's goroutine still needs a result, or a deferred Close would wait for ever.
	defer func() { j.done <- finished }()
	finished = j.do(ctx)
}

// runCallback runs OnReset or OnError, and counts its time against max.poll.interval.ms.
func (c *Consumer) runCallback(callback func()) {
	c.mu.Lock()
	c.callbackSince = time.Now()
	c.mu.Unlock()
	defer func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.callbackSince = time.Time{}
	}()
	callback()
}

// pollDue reports whether a rebalance or an automatic commit waits for the next Poll.
func (c *Consumer) pollDue() bool { return c.jobWaiting.Load() || c.commitDue.Load() }

// Records polls and yields records as they arrive. Automatic commits and rebalances happen between two records, so only
// the time for a single record must stay below max.poll.interval.ms.
//
// A record counts as consumed once the loop has received it, unless the loop's body panics. To leave it uncommitted,
// for example because ctx ended while it was being processed, [Consumer.Seek] to its [Record.Position].
//
// Errors of Poll are yielded with a nil record, and the loop may continue after them; a repeated error is followed by a
// wait of retry.backoff.ms. The iteration ends before the next record when ctx ends or the consumer is closed, and
// after it has yielded a [FatalError].
func (c *Consumer) Records(ctx context.Context) iter.Seq2[*Record, error] {
	return func(yield func(*Record, error) bool) {
		var last error
		for {
			f, err := c.Poll(ctx)
			repeated := errors.Is(err, last)
			last = err
			if ctx.Err() != nil || errors.Is(err, ErrClosed) {
				return
			}
			if err == nil {
				if !c.yieldRecords(ctx, f, yield) {
					return
				}
				continue
			}
			if !yield(nil, err) || IsFatal(err) {
				return
			}
			if repeated {
				sleep(ctx, c.options.RetryBackoff)
			}
		}
	}
}

// yieldRecords passes the records of f to the loop over Records, and reports whether that loop continues.
func (c *Consumer) yieldRecords(ctx context.Context, f *Fetch, yield func(*Record, error) bool) (continues bool) {
	continues = true
	f.each(func(r *Record) bool {
		continues = yield(r, nil) && ctx.Err() == nil
		return continues && !c.pollDue()
	})
	return continues
}

// sleep waits for d and reports whether it elapsed before ctx ended.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(d):
		return true
	}
}

// beginPoll begins a call of Poll or Process, and ends the previous Fetch. Unless it fails, endPoll must follow.
func (c *Consumer) beginPoll(ctx context.Context) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case c.polling.Load():
		return ErrConcurrentPoll
	case c.closed:
		return ErrClosed
	case ctx.Err() != nil:
		return ctx.Err()
	}
	c.polling.Store(true)
	c.resetPanicked = false
	c.advancePositions()
	c.requeue()
	c.idleSince = time.Time{}
	return nil
}

func (c *Consumer) endPoll() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.idleSince = time.Now()
	c.polling.Store(false)
	signal(c.polled)
}

// maintain starts the group membership and the automatic commit when they are due.
func (c *Consumer) maintain() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return
	}
	if c.group != nil && !c.group.started {
		c.group.started = true
		c.wg.Go(c.group.run)
		c.wakeAll()
	}
	if c.commitDue.Swap(false) {
		entries := c.prepareConsumed()
		c.wg.Go(func() { c.autoCommit(entries) })
	}
}

// collect returns the next error or Fetch for Poll. It returns neither while reset events are pending.
func (c *Consumer) collect() (*Fetch, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return nil, ErrClosed
	}
	if len(c.events) > 0 {
		signal(c.ready)
		return nil, nil
	}
	if len(c.raised) > 0 {
		err := c.raised[0]
		c.raised = c.raised[1:]
		return nil, err
	}
	if c.fatal != nil {
		return nil, c.fatal
	}
	// A new failure comes before records. A reported one alternates with them, so that neither starves.
	var repeated error
	for _, tp := range c.order {
		switch p := c.partitions[tp]; {
		case p.machine.err == nil || p.revoking:
		case p.machine.err != p.reported:
			p.reported, c.failedLast = p.machine.err, true
			return nil, p.machine.err
		case !p.paused:
			repeated = p.machine.err
		}
	}
	if repeated == nil || c.failedLast {
		if f := c.buildFetch(); f != nil {
			c.failedLast = false
			return f, nil
		}
	}
	c.failedLast = true
	return nil, repeated
}

// buildFetch builds a Fetch from the buffered records. It returns nil if there are none to deliver.
func (c *Consumer) buildFetch() *Fetch {
	f := &Fetch{c: c}
	left := c.options.MaxPollRecords
	served := 0
	for i, tp := range c.order {
		p := c.partitions[tp]
		if !c.deliverable(p) || len(p.queue) == 0 {
			continue
		}
		left = c.takeFrom(p, f, left)
		served = i + 1
		if left <= 0 {
			break
		}
	}
	if len(f.batches) == 0 {
		return nil
	}
	// The next Poll begins after the last partition served, so that a backlog in one does not starve the others.
	c.order = slices.Concat(c.order[served:], c.order[:served])
	c.lastFetch = f
	c.wakeFetchers()
	if left == c.options.MaxPollRecords {
		c.advancePositions() // advance past the control, aborted and empty batches
		c.lastFetch = nil
		signal(c.ready)
		return nil
	}
	c.stats.Records += int64(c.options.MaxPollRecords - left)
	return f
}

// takeFrom moves up to left records from a partition's buffer into f and returns the remaining allowance.
func (c *Consumer) takeFrom(p *partition, f *Fetch, left int) int {
	var prev *Batch
	for left > 0 && c.trimQueue(p) {
		ch := p.queue[0]
		n := ch.count()
		if n > left {
			var rest chunk
			ch, rest = ch.split(left)
			p.queue[0] = rest
			n = left
		} else {
			c.unqueue(p)
		}
		left -= max(n, 0)
		b := c.newBatch(p, ch)
		b.prev = prev
		if !b.skip {
			prev = b
		}
		f.batches = append(f.batches, b)
	}
	return left
}

// trimQueue removes the offsets below the position from a partition's buffer, and reports whether any are left.
func (c *Consumer) trimQueue(p *partition) bool {
	for len(p.queue) > 0 && p.queue[0].to <= p.machine.pos.Offset {
		c.unqueue(p)
		c.wakeFetchers()
	}
	if len(p.queue) == 0 {
		return false
	}
	p.queue[0].from = max(p.queue[0].from, p.machine.pos.Offset)
	return true
}

func (c *Consumer) newBatch(p *partition, ch chunk) *Batch {
	b := &Batch{c: c, p: p, invalid: p.invalidFlag(), topicID: p.machine.topicID, chunk: ch, settled: ch.from}
	b.taken.Store(ch.from)
	return b
}

func (c *Consumer) unqueue(p *partition) {
	n := int64(len(p.queue[0].batch))
	p.queue[0] = chunk{}
	p.queue = p.queue[1:]
	p.queuedBytes -= n
}

// advancePositions advances the positions over the records that the program has taken from the last Fetch.
func (c *Consumer) advancePositions() {
	if c.lastFetch == nil {
		return
	}
	progressed := false
	for _, b := range c.lastFetch.batches {
		if c.advanceOver(b) {
			progressed = true
		}
	}
	// A program that takes records is not stuck, however long the whole Fetch takes.
	if progressed && !c.idleSince.IsZero() {
		c.idleSince = time.Now()
	}
}

// advanceOver advances the position over the records that were taken from b, and reports whether it has moved.
func (c *Consumer) advanceOver(b *Batch) bool {
	p, m := b.p, b.p.machine
	taken := b.taken.Load()
	if b.skip {
		taken = b.to
	}
	if !m.deliver(b.generation, b.epoch, b.settled, taken) {
		m.deliverDuringSeek(b.generation, b.epoch, b.settled, taken)
		// A record that was on its way to the program when the partition was lost cannot be committed any more. The
		// program has it all the same, and must be told if it comes again.
		wasLost := p.expected.interruption != ""
		// The same holds for a record during which the position became invalid. The event of that move comes only with the
		// new position, and never if the partition is revoked first. A skipped batch has given the program no record.
		isMoveUnannounced := m.awaitsNewPosition() && !b.skip
		next := &p.expected.next.value
		if (wasLost || isMoveUnannounced) && next.Offset == b.settled && taken > b.settled {
			next.Position = Position{taken, b.LeaderEpoch()}
		}
		return false
	}
	b.settled = taken
	if p.retrying {
		p.retrying = false
		c.wakeFetchers()
	}
	p.expected.continueAt(m.pos, m.topicID)
	switch {
	case b.version != p.version:
		// The batch came from a previous leader. A validation since then covered only a lower position.
		m.beginValidation()
		c.discard(p)
		c.wakeAll()
	case m.awaitsEmptyBuffer && m.fetchPosition.Offset == taken:
		c.wakeAll() // the buffer is drained, so fetching resumes
	}
	return true
}

// requeue invalidates the last Fetch and returns its unconsumed records to the front of the buffers.
func (c *Consumer) requeue() {
	if c.lastFetch == nil {
		return
	}
	parts := c.lastFetch.batches
	c.lastFetch = nil
	for i := len(parts) - 1; i >= 0; i-- {
		b := parts[i]
		p := b.p
		// After a seek, a revocation or a leader change, the records are fetched again if they are needed.
		obsolete := b.invalid.Load() || c.partitions[p.tp] != p || b.version != p.version
		consumed := b.settled >= b.to
		if obsolete || consumed {
			continue
		}
		rest := b.chunk
		rest.from = b.settled
		p.queue = append([]chunk{rest}, p.queue...)
		p.queuedBytes += int64(len(rest.batch))
	}
	// Stop any iterator over the old Fetch, which would otherwise deliver records twice.
	for _, b := range parts {
		b.invalid.Store(true)
		if b.p.invalid == b.invalid {
			b.p.invalid = nil
		}
	}
}

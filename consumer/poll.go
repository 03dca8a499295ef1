package consumer

import (
	"context"
	"errors"
	"iter"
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
	if !c.polling.CompareAndSwap(false, true) {
		return nil, ErrConcurrentPoll
	}
	defer func() {
		c.polling.Store(false)
		signal(c.polled)
	}()
	if err := c.enter(ctx); err != nil {
		return nil, err
	}
	defer c.exit()
	for {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		c.deliverEvents()
		commitAt := c.maintain()
		select {
		case j := <-c.jobs:
			j.done <- j.do(ctx)
			continue
		default:
		}
		if f, err := c.collect(); f != nil || err != nil {
			return f, err
		}
		var commitDue <-chan time.Time
		if !commitAt.IsZero() {
			commitDue = time.After(time.Until(commitAt))
		}
		select {
		case <-commitDue:
		case <-ctx.Done():
		case <-c.ready:
		case j := <-c.jobs:
			j.done <- j.do(ctx)
		}
	}
}

// Records polls and yields records as they arrive. Errors of Poll are yielded with a nil record, and the loop may
// continue after them; a repeated error is followed by a wait of retry.backoff.ms. The iteration ends when ctx ends, when
// the consumer is closed, and after it has yielded a [FatalError].
func (c *Consumer) Records(ctx context.Context) iter.Seq2[*Record, error] {
	return func(yield func(*Record, error) bool) {
		var last error
		for {
			f, err := c.Poll(ctx)
			repeated := errors.Is(err, last)
			last = err
			switch {
			case err != nil && (ctx.Err() != nil || errors.Is(err, ErrClosed)):
				return
			case err != nil:
				if !yield(nil, err) || IsFatal(err) {
					return
				}
				if repeated {
					sleep(ctx, c.o.RetryBackoff)
				}
				continue
			}
			for r := range f.Records() {
				if !yield(r, nil) {
					return
				}
			}
		}
	}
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

// deliverEvents passes the pending reset events to OnReset.
func (c *Consumer) deliverEvents() {
	c.mu.Lock()
	events := c.events
	c.events = nil
	c.mu.Unlock()
	for _, ev := range events {
		c.o.OnReset(ev)
	}
}

// enter begins a Poll and ends the previous Fetch.
func (c *Consumer) enter(ctx context.Context) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return ErrClosed
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	c.advancePositions()
	c.requeue()
	c.idleSince = time.Time{}
	return nil
}

// maintain starts the group membership and the automatic commit when they are due. It returns the time of the next
// automatic commit, or zero if none is scheduled.
func (c *Consumer) maintain() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return time.Time{}
	}
	if c.group != nil && !c.group.started {
		c.group.started = true
		c.wg.Go(c.group.run)
		c.wakeAll()
	}
	if c.o.GroupID == "" || c.o.DisableAutoCommit || c.committing {
		return time.Time{}
	}
	if now := time.Now(); now.Sub(c.lastCommit) >= c.o.AutoCommitInterval {
		c.lastCommit = now
		if commit := c.prepareConsumed(); len(commit) > 0 {
			c.committing = true
			c.wg.Go(func() { c.autoCommit(commit) })
		}
	}
	return c.lastCommit.Add(c.o.AutoCommitInterval)
}

func (c *Consumer) exit() {
	c.mu.Lock()
	c.idleSince = time.Now()
	c.mu.Unlock()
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
		switch p := c.parts[tp]; {
		case p.m.err == nil || p.held:
		case p.m.err != p.reported:
			p.reported, c.failedLast = p.m.err, true
			return nil, p.m.err
		case !p.paused:
			repeated = p.m.err
		}
	}
	if repeated == nil || c.failedLast {
		if f := c.gather(); f != nil {
			c.failedLast = false
			return f, nil
		}
	}
	c.failedLast = true
	return nil, repeated
}

// gather builds a Fetch from the buffered records. It returns nil if there are none to deliver.
func (c *Consumer) gather() *Fetch {
	f := &Fetch{c: c}
	left := c.o.MaxPollRecords
	served := 0
	for i, tp := range c.order {
		p := c.parts[tp]
		if p.paused || p.held || p.m.state != fetching || len(p.queue) == 0 {
			continue
		}
		left = c.takeFrom(p, f, left)
		served = i + 1
		if left <= 0 {
			break
		}
	}
	if len(f.parts) == 0 {
		return nil
	}
	c.order = append(c.order[served:len(c.order):len(c.order)], c.order[:served]...)
	c.out = f
	for _, other := range c.fetchers {
		signal(other.wake)
	}
	if left == c.o.MaxPollRecords {
		c.advancePositions() // advance past the control, aborted and empty batches
		c.out = nil
		signal(c.ready)
		return nil
	}
	c.stats.Records += int64(c.o.MaxPollRecords - left)
	return f
}

// takeFrom moves up to left records from a partition's buffer into f and returns the remaining allowance.
func (c *Consumer) takeFrom(p *partition, f *Fetch, left int) int {
	invalid := p.invalidFlag()
	var prev *Batch
	for len(p.queue) > 0 && left > 0 {
		ch := p.queue[0]
		if ch.to <= p.m.pos.Offset {
			c.unqueue(p)
			continue
		}
		ch.from = max(ch.from, p.m.pos.Offset)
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
		b := &Batch{c: c, p: p, invalid: invalid, prev: prev, topicID: p.m.id, chunk: ch, settled: ch.from}
		if !b.skip {
			prev = b
		}
		b.taken.Store(ch.from)
		f.parts = append(f.parts, b)
	}
	return left
}

func (c *Consumer) unqueue(p *partition) {
	n := int64(len(p.queue[0].batch))
	p.queue[0] = chunk{}
	p.queue = p.queue[1:]
	p.bytes -= n
}

// advancePositions advances the positions over the records that the program has taken from the last Fetch.
func (c *Consumer) advancePositions() {
	if c.out == nil {
		return
	}
	for _, b := range c.out.parts {
		taken := b.taken.Load()
		if b.skip {
			taken = b.to
		}
		m := b.p.m
		if !m.deliver(b.generation, b.epoch, b.settled, taken) {
			continue
		}
		b.settled = taken
		switch {
		case b.version != b.p.version:
			// The batch came from a previous leader. A validation since then covered only a lower position.
			m.check()
			c.discard(b.p)
			c.wakeAll()
		case m.stalled && m.ahead.Offset == taken:
			c.wakeAll() // the buffer is drained, so fetching resumes
		}
	}
}

// requeue invalidates the last Fetch and returns its unconsumed records to the front of the buffers.
func (c *Consumer) requeue() {
	if c.out == nil {
		return
	}
	parts := c.out.parts
	c.out = nil
	for i := len(parts) - 1; i >= 0; i-- {
		b := parts[i]
		p := b.p
		if b.invalid.Load() || c.parts[p.tp] != p || b.settled >= b.to || b.version != p.version {
			continue
		}
		rest := b.chunk
		rest.from = b.settled
		p.queue = append([]chunk{rest}, p.queue...)
		p.bytes += int64(len(rest.batch))
	}
	// Stop any iterator over the old Fetch, which would otherwise deliver records twice.
	for _, b := range parts {
		b.invalid.Store(true)
		if b.p.invalid == b.invalid {
			b.p.invalid = nil
		}
	}
}

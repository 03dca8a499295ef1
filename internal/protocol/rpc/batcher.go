package rpc

import "sync"

// BatcherOptions configures a Batcher. All fields are required.
type BatcherOptions[Destination comparable, Item, Batch any] struct {
	// MaxInFlight limits the concurrent calls of Send for one destination. With 1, its batches are sent in order.
	MaxInFlight int
	// NewBacklog returns an empty backlog for a destination that has become active.
	NewBacklog func() Backlog[Item, Batch]
	// Send sends one batch, waits for the response, and delivers the results to whoever waits for its items.
	Send func(Destination, Batch)
}

// A Batcher sends items to many destinations. An item is sent at once if its destination has fewer than MaxInFlight
// requests in flight; otherwise it waits, and can share the next request with others. A slow destination delays no
// other, and an idle one takes no memory and no goroutine. It is safe for concurrent use.
type Batcher[Destination comparable, Item, Batch any] struct {
	opts    BatcherOptions[Destination, Item, Batch]
	senders sync.WaitGroup

	mu     sync.Mutex
	active map[Destination]*activeDestination[Item, Batch]
	closed bool
}

// An activeDestination has at least one sending goroutine.
type activeDestination[Item, Batch any] struct {
	backlog Backlog[Item, Batch]
	senders int
}

// NewBatcher returns an idle batcher. The caller must Close it.
func NewBatcher[Destination comparable, Item, Batch any](
	opts BatcherOptions[Destination, Item, Batch],
) *Batcher[Destination, Item, Batch] {
	return &Batcher[Destination, Item, Batch]{opts: opts, active: map[Destination]*activeDestination[Item, Batch]{}}
}

// Add queues an item without blocking. It returns false if the batcher is closed; the item is then never sent.
func (b *Batcher[Destination, Item, Batch]) Add(to Destination, item Item) (accepted bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.closed {
		return false
	}
	destination := b.active[to]
	if destination == nil {
		destination = &activeDestination[Item, Batch]{backlog: b.opts.NewBacklog()}
		b.active[to] = destination
	}
	destination.backlog.Add(item)
	if destination.senders < b.opts.MaxInFlight {
		destination.senders++
		b.senders.Go(func() { b.drain(to) })
	}
	return true
}

// drain is a sending goroutine. It ends when the destination's backlog is empty.
func (b *Batcher[Destination, Item, Batch]) drain(to Destination) {
	for {
		batch, ok := b.takeOrRetire(to)
		if !ok {
			return
		}
		b.opts.Send(to, batch)
	}
}

// takeOrRetire returns the next batch, or else stops counting the calling sender. Both happen under one lock, or Add
// could leave an item to a sender that is about to end.
func (b *Batcher[Destination, Item, Batch]) takeOrRetire(to Destination) (batch Batch, ok bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	destination := b.active[to]
	batch, ok = destination.backlog.Take()
	if ok {
		return batch, true
	}
	destination.senders--
	if destination.senders == 0 {
		delete(b.active, to)
	}
	return batch, false
}

// Close rejects further items, and waits until Send has returned for all that were accepted. To make that quick, first
// cancel whatever Send waits for.
func (b *Batcher[Destination, Item, Batch]) Close() {
	b.mu.Lock()
	b.closed = true
	b.mu.Unlock()
	b.senders.Wait()
}

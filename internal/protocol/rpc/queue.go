package rpc

import (
	"sync"

	"github.com/stelelog/stele/internal/base/chans"
)

// A Backlog holds the items that wait for one destination, and decides which of them share a request. Its Queue or
// Batcher calls it under a lock, so it needs no lock of its own and must not block.
type Backlog[Item, Batch any] interface {
	// Add stores an item. It may merge it with a waiting item, or discard it.
	Add(Item)
	// Take returns the content of the next request. ok is false if there is nothing to send.
	Take() (batch Batch, ok bool)
}

// A Queue passes items from any goroutine to one sending goroutine, in batches. The caller runs that goroutine, so it
// can back off or watch its connection between requests. Use a Batcher if it needs to do neither.
type Queue[Item, Batch any] struct {
	added chan struct{}

	mu      sync.Mutex
	backlog Backlog[Item, Batch]
}

// NewQueue returns a queue that owns backlog.
func NewQueue[Item, Batch any](backlog Backlog[Item, Batch]) *Queue[Item, Batch] {
	return &Queue[Item, Batch]{backlog: backlog, added: make(chan struct{}, 1)}
}

// Add queues items without blocking. No Take comes between them.
func (q *Queue[Item, Batch]) Add(items ...Item) {
	if len(items) == 0 {
		return
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, item := range items {
		q.backlog.Add(item)
	}
	chans.Notify(q.added)
}

// Take returns the content of the next request without blocking. ok is false if there is nothing to send.
func (q *Queue[Item, Batch]) Take() (batch Batch, ok bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.backlog.Take()
}

// Added returns the channel to wait on after Take has found nothing. One signal can stand for many items, or for items
// that have been taken already.
func (q *Queue[Item, Batch]) Added() <-chan struct{} { return q.added }

// Edit calls change under the queue's lock, so that it can remove items from the backlog. change must not block.
func (q *Queue[Item, Batch]) Edit(change func()) {
	q.mu.Lock()
	defer q.mu.Unlock()
	change()
}

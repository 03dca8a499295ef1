package tier

import (
	"container/list"
	"context"
	"errors"
	"slices"
	"sync"
	"time"
)

// ErrPending means that a read waits for a download, for cache space or for the fetch quota. The caller retries after
// Replica.Wake, and at least every PollInterval.
var ErrPending = errors.New("the remote records are not cached yet")

// PollInterval is the longest wait between the attempts of a pending read.
const PollInterval = 100 * time.Millisecond

const (
	// documentCacheBytes limits the cache of pages, and that of trailers.
	documentCacheBytes = 16 << 20
	// maxLoads limits concurrent downloads per cache. Read-ahead may use half.
	maxLoads = 64
	// errorLifetime is how long a failed download answers further reads.
	errorLifetime = time.Second
	// loadGrace protects a loaded item from eviction, so that every download makes progress even if the cache is too
	// small for all readers. Reads do not extend it, or one client could hold the whole cache.
	loadGrace = 2 * time.Second
	// waiterLifetime is how long a client keeps its place in the queue without another attempt.
	waiterLifetime = time.Second
)

// pendingError is ErrPending with the download to wait for.
type pendingError struct{ done <-chan struct{} }

func (pendingError) Error() string { return ErrPending.Error() }
func (pendingError) Unwrap() error { return ErrPending }

// await repeats try while it returns ErrPending.
func await(ctx context.Context, try func() error) error {
	for {
		err := try()
		if !errors.Is(err, ErrPending) {
			return err
		}
		// A load that could not start has no channel, so only the timer ends its wait.
		pending, _ := errors.AsType[pendingError](err)
		timer := time.NewTimer(PollInterval)
		select {
		case <-pending.done:
		case <-timer.C:
		case <-ctx.Done():
			timer.Stop()
			return ctx.Err()
		}
		timer.Stop()
	}
}

// cache is a size-bounded LRU cache that loads in the background, once per key. A load outlives the request that
// started it. It is safe for concurrent use.
type cache[T any] struct {
	m *Manager
	// evicted, if set, frees a value. It is called with mu held.
	evicted func(T)

	mu          sync.Mutex
	items       map[string]*item[T]
	order       list.List // of *item[T], least recently used first
	limit, used int64
	ahead       int64 // bytes that were read ahead and not used yet
	loads       int
	waiters     []waiter // oldest first
}

// waiter is a client whose load could not start. Capacity for one load is reserved for it, however many it needs.
type waiter struct {
	client    uint64
	size      int64
	lastTry   time.Time
	throttled bool // by load.admit
}

// reader identifies the origin of a load.
type reader struct {
	// client is the connection, or 0 for the broker's own work.
	client uint64
	// ahead marks a read-ahead, which only uses spare capacity.
	ahead bool
}

// item is a cache entry. value and err are immutable once done is closed; cache.mu guards the rest.
type item[T any] struct {
	key     string
	size    int64
	element *list.Element
	done    chan struct{}
	value   T
	err     error

	// An item cannot be evicted while it is loading or has users. After that it can once it is finished, or loadGrace
	// after loaded.
	loading bool
	users   int
	loaded  time.Time
	// finished is set if a reader has reached the item's end, or its load has failed.
	finished bool
	// ahead is set from a read-ahead until the first real read, in any of the states above. The item then counts in
	// cache.ahead.
	ahead bool
}

// evictable reports whether the item may be removed. The caller holds cache.mu.
func (it *item[T]) evictable(now time.Time) bool {
	inUse := it.loading || it.users > 0
	protected := !it.finished && now.Sub(it.loaded) < loadGrace
	return !inUse && !protected
}

// readProgress is what a reader says about an item when it releases it.
type readProgress int8

const (
	// mayReturn keeps the item protected for the rest of loadGrace.
	mayReturn readProgress = iota
	// doneWithItem lets the item be evicted at once.
	doneWithItem
)

// load describes how to fill a cache entry.
type load[T any] struct {
	key  string
	size int64
	reader
	// retained, if set, returns the size of the loaded value, which replaces size.
	retained func(T) int64
	// admit, if set, may delay the load. It is called with cache.mu held.
	admit func() bool
	run   func(context.Context) (T, error)
	// done is called after the result is available.
	done func()
}

func newCache[T any](m *Manager, limit int64) *cache[T] {
	return &cache[T]{m: m, limit: limit, items: map[string]*item[T]{}}
}

// get returns a loaded item, which the caller must release. Otherwise it starts the load if there is capacity, and
// returns ErrPending or the error of a recent load.
func (c *cache[T]) get(l load[T]) (*item[T], error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := time.Now()
	it := c.items[l.key]
	loadFailed := it != nil && !it.loading && it.err != nil
	if loadFailed {
		if now.Sub(it.loaded) < errorLifetime {
			// Readers retry at once, and would otherwise send a request each to a store that is failing.
			return nil, it.err
		}
		c.remove(it)
		it = nil
	}
	if it == nil {
		if it = c.start(l, now); it == nil {
			return nil, ErrPending
		}
	}
	if it.ahead && !l.ahead {
		// The reader has arrived, which frees that much of the budget for reading ahead.
		it.ahead = false
		c.ahead -= it.size
	}
	if it.loading {
		return nil, pendingError{it.done}
	}
	it.users++
	c.order.MoveToBack(it.element)
	return it, nil
}

// start begins a load, or returns nil if it must wait. The caller holds mu.
func (c *cache[T]) start(l load[T], now time.Time) *item[T] {
	if !c.takeTurn(l, now) {
		return nil
	}
	it := &item[T]{key: l.key, size: l.size, done: make(chan struct{}), loading: true, ahead: l.ahead}
	started := c.m.spawn(func() {
		value, err := l.run(c.m.ctx)
		c.mu.Lock()
		it.value, it.err = value, err
		it.loading = false
		it.loaded = time.Now()
		it.finished = err != nil // an error must not hold space that another load needs
		c.loads--
		if err == nil && l.retained != nil {
			c.recharge(it, l.retained(value))
		}
		c.mu.Unlock()
		close(it.done)
		l.done()
	})
	if !started {
		return nil // the Manager is closed
	}
	it.element = c.order.PushBack(it)
	c.items[l.key] = it
	c.used += l.size
	c.loads++
	if l.ahead {
		c.ahead += l.size
	}
	return it
}

// takeTurn reports whether l can start and still leave capacity for the clients that have waited longer. Otherwise it
// queues l's client. The caller holds mu.
func (c *cache[T]) takeTurn(l load[T], now time.Time) bool {
	// A client that has stopped asking must not hold its reservation.
	c.waiters = slices.DeleteFunc(c.waiters, func(w waiter) bool { return now.Sub(w.lastTry) >= waiterLifetime })
	if l.ahead {
		// Half of the loads and of the space is kept for records that a client has asked for.
		overBudget := c.loads >= maxLoads/2 || c.ahead+l.size > c.limit/2
		if overBudget {
			return false
		}
	}
	place := c.placeOf(l.reader)
	reserved := int64(0)
	earlierIsThrottled := false
	for _, earlier := range c.waiters[:place] {
		reserved += earlier.size
		earlierIsThrottled = earlierIsThrottled || earlier.throttled
	}
	fits := false
	if c.loads+place < maxLoads {
		hasRoom := c.makeRoom(reserved+l.size, now)
		// An item that exceeds the limit fits into an empty cache, or it could never be read.
		hasCacheToItself := c.used == 0 && place == 0
		fits = hasRoom || hasCacheToItself
	}
	// The next quota belongs to the client that has waited for it. admit comes last, because it charges the quota.
	granted := fits && !earlierIsThrottled
	if granted && l.admit != nil {
		granted = l.admit()
	}

	waiting := waiter{client: l.client, size: l.size, lastTry: now, throttled: fits}
	queued := place < len(c.waiters)
	switch {
	case granted && queued:
		c.waiters = slices.Delete(c.waiters, place, place+1)
	case queued:
		c.waiters[place] = waiting // the client keeps its one place, whatever it asks for now
	case !granted && !l.ahead:
		c.waiters = append(c.waiters, waiting)
	}
	return granted
}

// placeOf returns the number of waiters that are served before a reader. The caller holds mu.
func (c *cache[T]) placeOf(by reader) int {
	if by.ahead {
		return len(c.waiters) // a read-ahead yields to everyone
	}
	for place, w := range c.waiters {
		if w.client == by.client {
			return place
		}
	}
	return len(c.waiters)
}

// recharge changes the size of an item. The caller holds mu.
func (c *cache[T]) recharge(it *item[T], size int64) {
	c.used += size - it.size
	if it.ahead {
		c.ahead += size - it.size
	}
	it.size = size
}

// makeRoom evicts items until size more bytes fit, and reports whether they do. The caller holds mu.
func (c *cache[T]) makeRoom(size int64, now time.Time) bool {
	for e := c.order.Front(); e != nil && c.used+size > c.limit; {
		it := e.Value.(*item[T])
		e = e.Next() // before remove unlinks the element
		if it.evictable(now) {
			c.remove(it)
		}
	}
	return c.used+size <= c.limit
}

func (c *cache[T]) remove(it *item[T]) {
	delete(c.items, it.key)
	c.order.Remove(it.element)
	c.used -= it.size
	if it.ahead {
		c.ahead -= it.size
	}
	if it.err == nil && c.evicted != nil {
		c.evicted(it.value)
	}
}

// release ends a use.
func (c *cache[T]) release(it *item[T], progress readProgress) {
	c.mu.Lock()
	defer c.mu.Unlock()
	it.users--
	if progress == doneWithItem {
		it.finished = true
	}
}

// value is get for a value that stays valid after eviction.
func (c *cache[T]) value(l load[T]) (value T, err error) {
	it, err := c.get(l)
	if err != nil {
		return value, err
	}
	defer c.release(it, mayReturn)
	return it.value, nil
}

// setLimit changes the limit and evicts what it can.
func (c *cache[T]) setLimit(limit int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.limit = limit
	c.makeRoom(0, time.Now())
}

func (c *cache[T]) size() int64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.used
}

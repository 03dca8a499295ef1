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

	loading  bool
	users    int
	loaded   time.Time
	finished bool // a reader has reached its end
	ahead    bool // counted in cache.ahead
}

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
	if it != nil && !it.loading && it.err != nil {
		if now.Sub(it.loaded) < errorLifetime {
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
		it.ahead, c.ahead = false, c.ahead-it.size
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
		it.value, it.err, it.loading, it.loaded, it.finished = value, err, false, time.Now(), err != nil
		c.loads--
		if err == nil && l.retained != nil {
			c.recharge(it, l.retained(value))
		}
		c.mu.Unlock()
		close(it.done)
		l.done()
	})
	if !started {
		return nil
	}
	it.element, c.items[l.key] = c.order.PushBack(it), it
	if c.used, c.loads = c.used+l.size, c.loads+1; l.ahead {
		c.ahead += l.size
	}
	return it
}

// takeTurn reports whether l can start and still leave capacity for the clients that have waited longer. Otherwise it
// queues l's client. The caller holds mu.
func (c *cache[T]) takeTurn(l load[T], now time.Time) bool {
	c.waiters = slices.DeleteFunc(c.waiters, func(w waiter) bool { return now.Sub(w.lastTry) >= waiterLifetime })
	place, reserved, throttled := 0, int64(0), false
	for ; place < len(c.waiters) && (l.ahead || c.waiters[place].client != l.client); place++ {
		reserved, throttled = reserved+c.waiters[place].size, throttled || c.waiters[place].throttled
	}
	if l.ahead && (c.loads >= maxLoads/2 || c.ahead+l.size > c.limit/2) {
		return false
	}
	// An item that exceeds the limit fits into an empty cache.
	fits := c.loads+place < maxLoads && (c.makeRoom(reserved+l.size, now) || c.used == 0 && place == 0)
	granted := fits && !throttled && (l.admit == nil || l.admit())
	w := waiter{l.client, l.size, now, fits}
	switch queued := place < len(c.waiters); {
	case granted && queued:
		c.waiters = slices.Delete(c.waiters, place, place+1)
	case queued:
		c.waiters[place] = w
	case !granted && !l.ahead:
		c.waiters = append(c.waiters, w)
	}
	return granted
}

// recharge changes the size of an item. The caller holds mu.
func (c *cache[T]) recharge(it *item[T], size int64) {
	if c.used += size - it.size; it.ahead {
		c.ahead += size - it.size
	}
	it.size = size
}

// makeRoom evicts items until size more bytes fit, and reports whether they do. The caller holds mu.
func (c *cache[T]) makeRoom(size int64, now time.Time) bool {
	for e := c.order.Front(); e != nil && c.used+size > c.limit; {
		it := e.Value.(*item[T])
		if e = e.Next(); !it.loading && it.users == 0 && (it.finished || now.Sub(it.loaded) >= loadGrace) {
			c.remove(it)
		}
	}
	return c.used+size <= c.limit
}

func (c *cache[T]) remove(it *item[T]) {
	delete(c.items, it.key)
	c.order.Remove(it.element)
	if c.used -= it.size; it.ahead {
		c.ahead -= it.size
	}
	if it.err == nil && c.evicted != nil {
		c.evicted(it.value)
	}
}

// release ends a use. finished reports that the reader has no further need for the item.
func (c *cache[T]) release(it *item[T], finished bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	it.users, it.finished = it.users-1, it.finished || finished
}

// value is get for a value that stays valid after eviction.
func (c *cache[T]) value(l load[T]) (value T, err error) {
	it, err := c.get(l)
	if err != nil {
		return value, err
	}
	defer c.release(it, false)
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

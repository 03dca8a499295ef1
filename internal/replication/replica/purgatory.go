package replica

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/replication/partitionstate"
)

// waiter is a delayed operation. wake is called with no locks held, on the goroutine that changed the partition. Calls
// may be concurrent or spurious, and must not block.
type waiter interface{ wake() }

// boundKind names the position of a log that a waiter waits for.
type boundKind int8

const (
	boundEnd           boundKind = iota // log end offset: replicas
	boundHighWatermark                  // consumers, acks=all
	boundLastStable                     // read_committed consumers
	boundAck                            // acks=1 with flush.messages
	boundAny                            // any change at all
)

func (k boundKind) of(pos partitionstate.Positions) int64 {
	switch k {
	case boundEnd:
		return pos.End
	case boundLastStable:
		return pos.LastStable
	case boundAck:
		return pos.AckEnd
	default:
		return pos.HighWatermark
	}
}

// watch registers a waiter with a partition. It fires on each change while the position selected by kind exceeds
// offset.
type watch struct {
	kind   boundKind
	offset int64
	waiter waiter
	list   *watchList
	at     int // index in the list, -1 when not in it
}

// watchList holds the watches of one partition. Checking an empty list costs one atomic load.
type watchList struct {
	count   atomic.Int32
	mu      sync.Mutex
	watches []*watch
}

func (l *watchList) add(w *watch) {
	l.mu.Lock()
	w.list, w.at = l, len(l.watches)
	l.watches = append(l.watches, w)
	l.count.Store(int32(len(l.watches)))
	l.mu.Unlock()
}

// remove unregisters the watch. It is idempotent.
func (w *watch) remove() {
	l := w.list
	if l == nil {
		// It was never added.
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if w.at < 0 {
		return
	}
	// The last watch takes the free place, so that a removal needs no search.
	last := len(l.watches) - 1
	moved := l.watches[last]
	l.watches[w.at], moved.at = moved, w.at
	l.watches[last] = nil
	l.watches = l.watches[:last]
	w.at = -1
	l.count.Store(int32(last))
}

func (l *watchList) empty() bool { return l.count.Load() == 0 }

// passed wakes the watches whose offset pos has passed.
func (l *watchList) passed(pos partitionstate.Positions) {
	l.wake(func(w *watch) bool {
		due := w.kind == boundAny || w.kind.of(pos) > w.offset
		if due && w.kind == boundEnd {
			// Each read of a follower's fetch calls passed. Without this, a fetch that has some records but fewer than
			// replica.fetch.min.bytes would wake itself in a busy loop.
			w.offset = pos.End
		}
		return due
	})
}

// all wakes every waiter, for example after a role change, truncation or deletion.
func (l *watchList) all() { l.wake(func(*watch) bool { return true }) }

func (l *watchList) wake(due func(*watch) bool) {
	if l.empty() {
		return
	}
	var few [8]waiter // avoids an allocation in the usual case
	woken := few[:0]
	l.mu.Lock()
	for _, w := range l.watches {
		if due(w) {
			woken = append(woken, w.waiter)
		}
	}
	l.mu.Unlock()
	// A waiter may remove its watch, which takes the lock.
	for _, w := range woken {
		w.wake()
	}
}

// purgatory limits the number of delayed requests. When it is full, requests time out immediately.
type purgatory struct {
	limit   int64
	waiting atomic.Int64
}

func (p *purgatory) enter() bool {
	if p.waiting.Add(1) > p.limit {
		p.waiting.Add(-1)
		return false
	}
	return true
}

func (p *purgatory) leave() { p.waiting.Add(-1) }

// signal is a channel-based waiter that coalesces wakeups.
type signal chan struct{}

func newSignal() signal { return make(signal, 1) }

func (s signal) wake() {
	select {
	case s <- struct{}{}:
	default:
	}
}

// callback adapts a function to waiter.
type callback func()

func (c callback) wake() { c() }

// until returns the time left before deadline, or zero.
func until(now, deadline time.Time) time.Duration { return max(0, deadline.Sub(now)) }

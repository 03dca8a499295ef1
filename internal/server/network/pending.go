package network

import (
	"container/list"
	"errors"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/base/chans"
)

const (
	// A connection that has not authenticated may send pendingAllowance bytes, and more while its listener's
	// connections stay within sharedPendingBytes above their allowances. Large tokens and Kerberos tickets need that.
	pendingAllowance   = 24 << 10
	sharedPendingBytes = 8 << 20
	// pendingMemory is an upper estimate of the bytes that such a connection takes, with its goroutine and TLS state.
	pendingMemory = 64 << 10
	// evictAfter is how long a connection is safe from eviction. Until then, further connections wait in the kernel's
	// backlog, so that a burst of honest clients is slowed down and not failed.
	evictAfter = 500 * time.Millisecond
	// In its first renewWithin, each reply to a connection restarts evictAfter. Authentication takes up to seven round
	// trips, which a distant or busy client cannot complete in one evictAfter.
	renewWithin = 2 * time.Second
)

var (
	errEvicted      = errors.New("the client was slow to authenticate while other connections were waiting")
	errPendingBytes = errors.New("the client sent too much data before authentication while others were doing the same")
)

// pendingConns bounds the connections of one listener that have not authenticated yet. When they are too many, the
// address with the most loses the one that has been stalled longest, so a client that stalls handshakes hurts mostly
// itself.
type pendingConns struct {
	limit    int
	released chan struct{} // signalled when count decreases
	// handshakes has an element for each TLS handshake that is computing. The Go scheduler would otherwise run a burst of a
	// thousand before it returns to the heartbeats of the quorum, which then elects a new leader.
	handshakes chan struct{}

	mu     sync.Mutex
	byIP   map[string]*list.List // of *pendingConn, by since
	count  int
	shared int // bytes above the allowances
}

// pendingConn is the entry of a connection in pendingConns.
type pendingConn struct {
	owner   *pendingConns
	conn    *conn
	ip      string
	opened  time.Time
	since   time.Time     // start of evictAfter
	element *list.Element // nil after release
	bytes   int           // received so far
	queued  atomic.Bool   // it waits for a place in handshakes
}

func newPendingConns(o Options) *pendingConns {
	return &pendingConns{
		limit: maxPending(o), released: make(chan struct{}, 1), byIP: map[string]*list.List{},
		handshakes: make(chan struct{}, runtime.GOMAXPROCS(0)),
	}
}

// maxPending returns how many connections of one listener may be authenticating.
func maxPending(o Options) int {
	return min(max(int(o.Requests.BudgetSize/pendingMemory), 64), 1024, max(o.MaxSockets/2, 1))
}

func (p *pendingConns) len() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.count
}

// awaitSlot returns when a connection can be added, or stop is closed.
func (p *pendingConns) awaitSlot(stop <-chan struct{}) {
	for {
		if p.len() < p.limit {
			return
		}
		evicted, wait := p.evict()
		if evicted != nil {
			return
		}
		select {
		case <-p.released:
		case <-time.After(wait):
		case <-stop:
			return
		}
	}
}

// evict closes and returns a stalled connection. If there is none, it returns the time until there may be one.
func (p *pendingConns) evict() (evicted *conn, wait time.Duration) {
	var victim *pendingConn
	most, wait := 0, evictAfter
	p.mu.Lock()
	for _, conns := range p.byIP {
		oldest := conns.Front().Value.(*pendingConn)
		if conns.Len() > most || (conns.Len() == most && oldest.since.Before(victim.since)) {
			victim, most = oldest, conns.Len()
		}
	}
	if victim != nil {
		wait -= time.Since(victim.since)
	}
	p.mu.Unlock()
	if victim == nil {
		return nil, 0
	}
	if wait <= 0 && victim.waitsForNode() && victim.renew() {
		return nil, 0 // the client has done its part, and this node is behind
	}
	if wait > 0 || !victim.release() {
		return nil, wait
	}
	victim.conn.kill(errEvicted)
	return victim.conn, 0
}

func (p *pendingConns) add(c *conn, ip string) *pendingConn {
	entry := &pendingConn{owner: p, conn: c, ip: ip, opened: time.Now(), since: time.Now()}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.byIP[ip] == nil {
		p.byIP[ip] = list.New()
	}
	entry.element = p.byIP[ip].PushBack(entry)
	p.count++
	return entry
}

// waitsForNode reports whether the client has sent something that this node has not processed yet.
func (e *pendingConn) waitsForNode() bool { return e.queued.Load() || unread(e.conn.nc) > 0 }

// beginComputing waits until the connection's TLS handshake may use the CPU. No holder waits for the network, so this ends.
func (e *pendingConn) beginComputing() {
	e.queued.Store(true)
	e.owner.handshakes <- struct{}{}
	e.queued.Store(false)
}

// endComputing lets the next handshake use the CPU.
func (e *pendingConn) endComputing() { <-e.owner.handshakes }

// renew restarts evictAfter because the client has made progress. It reports whether that is still allowed.
func (e *pendingConn) renew() bool {
	p := e.owner
	p.mu.Lock()
	defer p.mu.Unlock()
	if e.element == nil || time.Since(e.opened) >= renewWithin {
		return false
	}
	e.since = time.Now()
	p.byIP[e.ip].MoveToBack(e.element)
	return true
}

// charge counts n bytes that the connection has received.
func (e *pendingConn) charge(n int) error {
	p := e.owner
	p.mu.Lock()
	defer p.mu.Unlock()
	if e.element == nil {
		return errEvicted
	}
	above := max(0, e.bytes+n-pendingAllowance) - max(0, e.bytes-pendingAllowance)
	if p.shared+above > sharedPendingBytes {
		return errPendingBytes
	}
	e.bytes, p.shared = e.bytes+n, p.shared+above
	return nil
}

// release removes the entry, and reports whether it was still present.
func (e *pendingConn) release() bool {
	p := e.owner
	p.mu.Lock()
	defer p.mu.Unlock()
	if e.element == nil {
		return false
	}
	conns := p.byIP[e.ip]
	if conns.Remove(e.element); conns.Len() == 0 {
		delete(p.byIP, e.ip)
	}
	e.element = nil
	p.count--
	p.shared -= max(0, e.bytes-pendingAllowance)
	chans.Notify(p.released)
	return true
}

// evictStalled closes a connection that holds a place under max.connections without authenticating, and waits until the
// place is free. It reports whether there was one.
func (s *Server) evictStalled(scope *listener) bool {
	for _, ln := range s.listeners {
		if ln.pending == nil || ln.scope != scope.scope {
			continue
		}
		if evicted, _ := ln.pending.evict(); evicted != nil {
			<-evicted.forgotten
			return true
		}
	}
	return false
}

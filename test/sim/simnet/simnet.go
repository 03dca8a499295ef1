// Package simnet is an in-memory TCP network with latency and fault injection, for tests in a synctest bubble. Host N
// has the name "nN" and the address 10.0.0.N. All methods are safe for concurrent use.
package simnet

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"
)

// Network connects hosts. Connections can be refused, stalled or reset, but never drop bytes.
type Network struct {
	mu        sync.Mutex
	rng       *rand.Rand
	changed   chan struct{} // closed and replaced when connectivity may be restored
	listeners map[string]*listener
	conns     map[*conn]struct{}
	blocked   map[[2]int]int // number of faults blocking each directed link
	rules     map[route]Rule
	slow      map[int]time.Duration
	dark      map[int]bool // powered off: dials time out
	port      int
	writes    int
	checksum  uint32
}

func New(seed uint64) *Network {
	return &Network{
		rng: rand.New(rand.NewPCG(seed, 0x0e7)), changed: make(chan struct{}), listeners: map[string]*listener{},
		conns:   map[*conn]struct{}{},
		blocked: map[[2]int]int{}, rules: map[route]Rule{}, slow: map[int]time.Duration{}, dark: map[int]bool{}, port: 20000,
	}
}

// Traffic returns the number of writes so far, and a checksum of their bytes in order.
func (n *Network) Traffic() (writes int, checksum uint32) {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.writes, n.checksum
}

// Host is one process's attachment to the network.
type Host struct {
	n    *Network
	host int
	dead bool // guarded by n.mu
}

func (n *Network) Attach(host int) *Host { return &Host{n: n, host: host} }

func (n *Network) notifyLocked() {
	close(n.changed)
	n.changed = make(chan struct{})
	for c := range n.conns {
		c.wakeLocked()
	}
}

// Block stalls traffic from one host to another until heal is called.
func (n *Network) Block(from, to int) (heal func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	way := [2]int{from, to}
	n.blocked[way]++
	return func() {
		n.mu.Lock()
		defer n.mu.Unlock()
		n.blocked[way]--
		if n.blocked[way] == 0 {
			n.notifyLocked()
		}
	}
}

// route is the connections that one host opens to an address such as n3:9092.
type route struct {
	from int
	to   string
}

// Rule is what a firewall does to the packets of a connection.
type Rule int

// The rules. Under Drop and Reject, an open connection stalls.
const (
	Drop            Rule = iota + 1 // a new connection times out
	Reject                          // a new connection is refused
	RejectWithReset                 // a new connection is refused, and an open connection is reset
)

// Filter applies a rule to the connections that a host opens to an address, until heal is called.
func (n *Network) Filter(from int, to string, rule Rule) (heal func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.rules[route{from, to}] = rule
	for c := range n.conns {
		if rule == RejectWithReset && c.route == (route{from, to}) {
			c.resetLocked()
		}
	}
	return func() {
		n.mu.Lock()
		defer n.mu.Unlock()
		delete(n.rules, route{from, to})
		n.notifyLocked()
	}
}

// Hold delays what one host sends on its open connections to another, even if the sender closes them meanwhile. New
// connections work at once. That is how a kernel retransmits a request which the application has long given up.
func (n *Network) Hold(from, to int, d time.Duration) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for c := range n.conns {
		if c.host == to && c.peer.host == from {
			c.heldUntil = time.Now().Add(d)
		}
	}
}

// Delay adds latency to all traffic from and to host.
func (n *Network) Delay(host int, by time.Duration) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.slow[host] = by
}

// Reset breaks the connections between two hosts.
func (n *Network) Reset(a, b int) (count int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for c := range n.conns {
		if (c.host == a && c.peer.host == b) || (c.host == b && c.peer.host == a) {
			c.resetLocked()
			count++
		}
	}
	return count
}

// Disconnect detaches a process. If off is set, the machine loses power too, and peers notice nothing until PowerOn.
func (a *Host) Disconnect(off bool) {
	n := a.n
	n.mu.Lock()
	defer n.mu.Unlock()
	a.dead = true
	for addr, l := range n.listeners {
		if l.of == a {
			delete(n.listeners, addr)
			l.closeLocked()
		}
	}
	n.dark[a.host] = off
	for c := range n.conns {
		if c.of != a {
			continue
		}
		if off {
			c.closed, c.silent = true, true
			c.wakeLocked()
			delete(n.conns, c)
		} else {
			// The kernel closes the sockets of a dead process in order, except for those with unread data.
			c.peer.endsInOrder = len(c.in) == 0
			c.resetLocked()
		}
	}
}

// PowerOn restores a machine and resets the connections to its old processes.
func (n *Network) PowerOn(host int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.dark[host] = false
	for c := range n.conns {
		if c.peer.host == host && c.peer.silent {
			c.resetLocked()
		}
	}
	n.notifyLocked()
}

func (n *Network) latencyLocked(from, to int) time.Duration {
	d := time.Duration(100+n.rng.IntN(900)) * time.Microsecond
	if n.rng.IntN(300) == 0 {
		d += time.Duration(n.rng.IntN(80)) * time.Millisecond
	}
	return d + n.slow[from] + n.slow[to]
}

// hostOf reads the host's number out of an address like n3:9092 or 10.0.0.3:9092.
func hostOf(addr string) (int, error) {
	name, _, err := net.SplitHostPort(addr)
	if err != nil {
		return 0, err
	}
	return strconv.Atoi(strings.TrimPrefix(strings.TrimPrefix(name, "n"), "10.0.0."))
}

var errUnplugged = errors.New("the process is dead")

// dialTimeout bounds a dial to an unreachable host.
const dialTimeout = 60 * time.Second

func (a *Host) Dial(ctx context.Context, _, addr string) (net.Conn, error) {
	n := a.n
	to, err := hostOf(addr)
	if err != nil {
		return nil, err
	}
	addr = strings.Replace(addr, "10.0.0.", "n", 1)
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	n.mu.Lock()
	wait := n.latencyLocked(a.host, to)
	n.mu.Unlock()
	timer := time.NewTimer(wait)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-ctx.Done():
		return nil, fmt.Errorf("dial %s: %w", addr, ctx.Err())
	}
	for {
		n.mu.Lock()
		way := route{a.host, addr}
		l, changed := n.listeners[addr], n.changed
		switch {
		case a.dead:
			n.mu.Unlock()
			return nil, errUnplugged
		case n.dark[to] || n.rules[way] == Drop || n.blocked[[2]int{a.host, to}] > 0 || n.blocked[[2]int{to, a.host}] > 0:
			n.mu.Unlock()
			select {
			case <-changed:
			case <-ctx.Done():
				return nil, fmt.Errorf("dial %s: %w", addr, ctx.Err())
			}
			continue
		case l == nil || n.rules[way] == Reject || n.rules[way] == RejectWithReset:
			n.mu.Unlock()
			return nil, &net.OpError{Op: "dial", Net: "tcp", Err: os.NewSyscallError("connect", syscall.ECONNREFUSED)}
		}
		n.port++
		near := &conn{
			n: n, of: a, host: a.host, wake: make(chan struct{}, 1), name: fmt.Sprintf("n%d:%d", a.host, n.port),
		}
		far := &conn{n: n, of: l.of, host: to, peer: near, wake: make(chan struct{}, 1), name: addr}
		near.peer, near.route, far.route = far, way, way
		n.conns[near], n.conns[far] = struct{}{}, struct{}{}
		l.waiting = append(l.waiting, far)
		l.wakeLocked()
		n.mu.Unlock()
		return near, nil
	}
}

// listener is an open port.
type listener struct {
	n       *Network
	of      *Host
	addr    string
	waiting []*conn
	closed  bool
	wake    chan struct{}
}

func (a *Host) Listen(_, addr string) (net.Listener, error) {
	n := a.n
	n.mu.Lock()
	defer n.mu.Unlock()
	if a.dead {
		return nil, errUnplugged
	}
	if n.listeners[addr] != nil {
		return nil, &net.OpError{Op: "listen", Net: "tcp", Err: os.NewSyscallError("bind", syscall.EADDRINUSE)}
	}
	l := &listener{n: n, of: a, addr: addr, wake: make(chan struct{}, 1)}
	n.listeners[addr] = l
	n.notifyLocked()
	return l, nil
}

func (l *listener) wakeLocked() {
	select {
	case l.wake <- struct{}{}:
	default:
	}
}

func (l *listener) closeLocked() {
	l.closed = true
	for _, c := range l.waiting {
		c.resetLocked()
	}
	l.waiting = nil
	l.wakeLocked()
}

func (l *listener) Accept() (net.Conn, error) {
	for {
		l.n.mu.Lock()
		if l.closed {
			l.n.mu.Unlock()
			return nil, net.ErrClosed
		}
		if len(l.waiting) > 0 {
			c := l.waiting[0]
			l.waiting = l.waiting[1:]
			l.n.mu.Unlock()
			return c, nil
		}
		l.n.mu.Unlock()
		<-l.wake
	}
}

func (l *listener) Close() error {
	l.n.mu.Lock()
	defer l.n.mu.Unlock()
	if l.n.listeners[l.addr] == l {
		delete(l.n.listeners, l.addr)
	}
	l.closeLocked()
	return nil
}

func (l *listener) Addr() net.Addr { return address(l.addr) }

// address returns a TCP address that reads as the host's name.
func address(name string) net.Addr {
	host, _ := hostOf(name)
	_, port, _ := net.SplitHostPort(name)
	number, _ := strconv.Atoi(port)
	return &net.TCPAddr{IP: net.IPv4(10, 0, 0, byte(host)), Port: number}
}

// conn is one end of a connection.
type conn struct {
	n     *Network
	of    *Host
	host  int
	name  string
	peer  *conn
	route route
	wake  chan struct{} // wakes the reader

	// n.mu guards these.
	in       []segment // unread data
	eof      bool      // the peer has closed
	broken   bool      // reset
	closed   bool
	silent   bool // the machine is off
	deadline time.Time
	// endsInOrder makes the reader of a broken connection get io.EOF.
	endsInOrder bool
	// heldUntil is when unread data arrives at the earliest; see Network.Hold.
	heldUntil time.Time
}

// segment is data in flight.
type segment struct {
	bytes []byte
	at    time.Time
}

func (c *conn) wakeLocked() {
	select {
	case c.wake <- struct{}{}:
	default:
	}
}

// resetLocked breaks both ends.
func (c *conn) resetLocked() {
	for _, end := range []*conn{c, c.peer} {
		end.broken = true
		end.in = nil
		end.wakeLocked()
		delete(c.n.conns, end)
	}
}

func (c *conn) fault(op string, err error) error {
	return &net.OpError{Op: op, Net: "tcp", Source: c.LocalAddr(), Addr: c.RemoteAddr(), Err: err}
}

func (c *conn) Read(p []byte) (int, error) {
	for {
		n, wait, err := c.tryRead(p)
		if n > 0 || err != nil {
			return n, err
		}
		if wait < 0 {
			<-c.wake
			continue
		}
		timer := time.NewTimer(wait)
		select {
		case <-c.wake:
		case <-timer.C:
		}
		timer.Stop()
	}
}

// tryRead reads available data, or returns the maximum time to wait (negative for no limit).
func (c *conn) tryRead(p []byte) (int, time.Duration, error) {
	c.n.mu.Lock()
	defer c.n.mu.Unlock()
	now := time.Now()
	switch {
	case c.closed:
		return 0, 0, c.fault("read", net.ErrClosed)
	case c.endsInOrder:
		return 0, 0, io.EOF
	case c.broken:
		return 0, 0, c.fault("read", os.NewSyscallError("read", syscall.ECONNRESET))
	case !c.deadline.IsZero() && !c.deadline.After(now):
		return 0, 0, c.fault("read", os.ErrDeadlineExceeded)
	}
	wait := time.Duration(-1)
	if !c.deadline.IsZero() {
		wait = c.deadline.Sub(now)
	}
	if c.n.blocked[[2]int{c.peer.host, c.host}] > 0 || c.n.rules[c.route] != 0 {
		return 0, wait, nil
	}
	if len(c.in) == 0 {
		if c.eof {
			return 0, 0, io.EOF
		}
		return 0, wait, nil
	}
	if due := max(c.in[0].at.Sub(now), c.heldUntil.Sub(now)); due > 0 {
		if wait < 0 || due < wait {
			wait = due
		}
		return 0, wait, nil
	}
	n := copy(p, c.in[0].bytes)
	c.in[0].bytes = c.in[0].bytes[n:]
	if len(c.in[0].bytes) == 0 {
		c.in = c.in[1:]
	}
	return n, 0, nil
}

// Write never blocks.
func (c *conn) Write(p []byte) (int, error) {
	c.n.mu.Lock()
	defer c.n.mu.Unlock()
	switch {
	case c.closed:
		return 0, c.fault("write", net.ErrClosed)
	case c.broken, c.peer.closed && !c.peer.silent:
		return 0, c.fault("write", os.NewSyscallError("write", syscall.EPIPE))
	case c.peer.silent:
		return len(p), nil
	}
	c.n.writes++
	c.n.checksum = crc32.Update(c.n.checksum, crc32.IEEETable, p)
	at := time.Now().Add(c.n.latencyLocked(c.host, c.peer.host))
	if k := len(c.peer.in); k > 0 && c.peer.in[k-1].at.After(at) {
		at = c.peer.in[k-1].at
	}
	c.peer.in = append(c.peer.in, segment{append([]byte(nil), p...), at})
	c.peer.wakeLocked()
	return len(p), nil
}

func (c *conn) Close() error {
	c.n.mu.Lock()
	defer c.n.mu.Unlock()
	if c.closed {
		return nil
	}
	c.closed = true
	c.wakeLocked()
	delete(c.n.conns, c)
	if !c.broken {
		c.peer.eof = true
		c.peer.wakeLocked()
	}
	return nil
}

func (c *conn) LocalAddr() net.Addr  { return address(c.name) }
func (c *conn) RemoteAddr() net.Addr { return address(c.peer.name) }

func (c *conn) SetReadDeadline(t time.Time) error {
	c.n.mu.Lock()
	defer c.n.mu.Unlock()
	c.deadline = t
	c.wakeLocked()
	return nil
}

func (c *conn) SetDeadline(t time.Time) error    { return c.SetReadDeadline(t) }
func (c *conn) SetWriteDeadline(time.Time) error { return nil }

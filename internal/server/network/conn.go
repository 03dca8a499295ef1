package network

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/base/fair"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/wire"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/security/authn"
	"github.com/stelelog/stele/internal/telemetry/activity"
)

const (
	// peekBytes is the prefix read before admission: frame size, API key, version and correlation id.
	peekBytes = wire.FrameSizeBytes + 8
	// firstBytes must arrive before a large request is granted memory, so a size prefix alone reserves nothing.
	firstBytes = 4096
	// smallBuffer is a connection's initial read buffer. Heartbeats and incremental fetches fit in it.
	smallBuffer = 512
	// halfCloseGrace is how long responses are still sent after the client has closed its sending side.
	halfCloseGrace = 5 * time.Second
	// A deadline may expire early by 1/deadlineSlack of its timeout. This avoids resetting it for every request.
	deadlineSlack = 8
	// peerCheck is how often a connection that is not being read is checked for a reset.
	peerCheck = 500 * time.Millisecond
)

var (
	errPeerClosed = errors.New("closed by the client")
	errPeerReset  = errors.New("reset by the client")
	errIdle       = errors.New("idle for too long")
	errShutdown   = errors.New("server is shutting down")
)

// conn is one client connection. Its reader goroutine admits and decodes requests, runs Produce handlers, and queues
// requests in order. A responder runs all other handlers and writes the responses; an idle connection has none.
//
// Only consecutive Produce requests overlap; any other request is admitted when nothing is in flight. The reader
// responds directly to a Produce that completes at once with no request ahead of it. A request that waits for admission
// stays in the socket and holds no memory.
type conn struct {
	srv    *Server
	ln     *listener
	nc     net.Conn
	remote string
	ip     net.IP
	id     uint64
	r      *bufio.Reader
	names  wire.Names // used by the reader only

	// Set by the reader while it authenticates the client, when no request is in flight.
	identity  authn.Identity
	owner     fair.Owner   // is charged for what the connection uses; see ownerOf
	mechanism string       // of SASL; empty without it
	pending   *pendingConn // nil on a PLAINTEXT listener, like socket
	socket    *socket
	tls       *tls.Conn // nil without TLS
	renewal   *renewal  // nil unless the client is re-authenticating

	credential atomic.Pointer[authn.StoredCredential] // that of identity, for other goroutines than the reader

	joined    *ownerState   // nil until join has admitted the connection; set under Server.mu
	spare     *spare        // nil unless the connection is above a connection limit
	forgotten chan struct{} // closed when the connection no longer counts towards any limit

	readUntil  time.Time // current read deadline; reader only
	writeUntil time.Time // current write deadline

	software, softwareVersion string                    // set by ApiVersions, which never overlaps other requests
	broker                    *extension.BrokerIdentity // set by ApiVersions; unverified
	browser                   netip.Addr                // set by a login of the console; see Server.ConnectedFor

	allowanceUsed           atomic.Int64 // bytes of requestAllowance
	bytesRead, bytesWritten atomic.Int64 // for enforceRate
	lastUsed                atomic.Int64 // when the connection joined or began its latest request; see markUsed

	ctx      context.Context // cancelled when the connection closes
	kill     context.CancelCauseFunc
	handling context.Context // cancelled with ctx, or at shutdown
	drain    context.CancelCauseFunc

	cpu      connCPU
	throttle connThrottle
	activity connActivity

	nextWaiting chan struct{} // see Request.NextWaiting

	out       []byte // responses buffered by the reader
	responder sync.WaitGroup

	mu         sync.Mutex // guards the fields below; never held over IO
	queue      []*Request // at most MaxInFlight
	responding bool       // a responder will empty the queue
	inFlight   int
	held       int   // bytes of bodies not yet released
	lastKey    int16 // API of the request that was admitted last
	muteUntil  time.Time
	progress   chan struct{} // signalled when the fields above change
}

func (s *Server) newConn(ln *listener, nc net.Conn, ip net.IP) *conn {
	c := &conn{
		srv: s, ln: ln, nc: nc, remote: nc.RemoteAddr().String(), ip: ip, id: s.nextConn.Add(1),
		r:        bufio.NewReaderSize(nc, smallBuffer),
		progress: make(chan struct{}, 1), nextWaiting: make(chan struct{}, 1), forgotten: make(chan struct{}),
		identity: authn.Identity{Principal: security.Anonymous}, owner: ownerOf(security.Anonymous, ip),
	}
	c.ctx, c.kill = context.WithCancelCause(context.Background())
	c.handling, c.drain = context.WithCancelCause(c.ctx)
	if s.opts.Activity != nil && ln.scope == wire.ScopeBroker {
		c.activity.meter = s.opts.Activity.NewMeter()
	}
	return c
}

// serve runs the connection until it closes and its responder has finished.
func (c *conn) serve() {
	// Closing the socket interrupts blocked reads and writes.
	stop := context.AfterFunc(c.ctx, func() { _ = c.nc.Close() })
	why := c.authenticate()
	if why == nil {
		why = c.join()
	}
	if why == nil {
		// A failed authentication has been recorded as such.
		defer func() { c.recordClose(why) }()
		why = c.read()
	}
	if err := c.flush(); err != nil {
		why = err
	}
	if errors.Is(why, errPeerClosed) {
		timer := time.AfterFunc(halfCloseGrace, func() { c.kill(errPeerClosed) })
		c.responder.Wait()
		timer.Stop()
	} else {
		c.endQueued(why)
	}
	c.responder.Wait()
	if cause := context.Cause(c.ctx); cause != nil {
		why = cause
	} else if c.tls != nil {
		_ = c.tls.CloseWrite() // without close_notify, some clients report an error instead of a disconnect
	}
	stop()
	c.kill(why)
	_ = c.nc.Close() // all writes are done, so an error loses nothing
	c.srv.logConnection(logLevel(why), "connection closed", "client", c.remote, "listener", c.ln.name, "cause", why)
}

// endQueued closes the connection at once if the peer is gone. After a bad request or at shutdown, it wakes waiting
// requests instead, so that their responses are still sent.
func (c *conn) endQueued(cause error) {
	var opErr *net.OpError
	if errors.As(cause, &opErr) || errors.Is(cause, errPeerReset) {
		c.kill(cause)
	}
	c.drain(cause)
}

// read admits requests until the connection must close, and returns the reason.
func (c *conn) read() error {
	for {
		if !c.produceBuffered() {
			if err := c.flush(); err != nil {
				return err
			}
		}
		size, key, err := c.next()
		if err != nil {
			return err
		}
		if key == wire.KeyProduce || wire.FrameSizeBytes+size > smallBuffer {
			c.growReadBuffer()
		}
		if key == keySaslHandshake && !c.identity.Expires.IsZero() {
			if err := c.reauthenticate(); err != nil {
				return err
			}
			continue
		}
		// Checked on arrival: the client cannot renew its session before the requests that it has sent are served.
		if err := c.checkSession(); err != nil {
			return err
		}
		if err := c.await(key); err != nil {
			return err
		}
		if err := c.awaitQuota(key, size); err != nil {
			return err
		}
		r, err := c.receive(key, size)
		if err != nil {
			return err
		}
		if key == wire.KeyProduce {
			r.resp, r.ran = c.run(r), true
			if c.respondInline(r) {
				continue
			}
			if err := c.flush(); err != nil {
				r.done()
				return err
			}
		}
		end := r.resp.closing
		c.enqueue(r)
		if key == wire.KeyProduce && end != nil {
			return end
		}
	}
}

// growReadBuffer enlarges the read buffer to firstBytes. The old reader stays underneath; once empty, it passes large
// reads through without copying.
func (c *conn) growReadBuffer() {
	if c.r.Size() < firstBytes {
		buffered := c.r.Buffered()
		c.r = bufio.NewReaderSize(c.r, firstBytes)
		_, _ = c.r.Peek(buffered) // cannot block; moves the bytes to where Buffered counts them
	}
}

// respondInline buffers the response to a completed Produce request and reports whether it did. It requires that no
// earlier request is in flight, so the responder is not writing. The reader flushes before it blocks. After a result of
// true, r must not be used.
func (c *conn) respondInline(r *Request) bool {
	if !c.singleInFlight() {
		return false
	}
	for r.resp.done != nil {
		select {
		case <-r.resp.done:
			r.resp = c.finished(r)
		default:
			return false
		}
	}
	if r.resp.closing != nil || r.resp.segments != nil || r.resp.mute > 0 || r.resp.size > responseAllowance {
		return false
	}
	if r.resp.msg != nil {
		out, err := appendResponse(c.out, r, r.resp.msg)
		if err != nil {
			return false // the responder gets the same error, and closes the connection
		}
		c.out = out
	}
	c.record(r)
	if r.resp.release != nil {
		r.resp.release()
	}
	r.done()
	r.recycle()
	c.leave(0)
	return true
}

// singleInFlight reports whether exactly one request is in flight.
func (c *conn) singleInFlight() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.inFlight == 1
}

// maxUnwritten is the number of response bytes that the reader may buffer.
const maxUnwritten = 16 << 10

// produceBuffered reports whether a complete Produce request is in the read buffer, so that its response can share a
// write with the previous ones.
func (c *conn) produceBuffered() bool {
	have := c.r.Buffered()
	if have < peekBytes || len(c.out) >= maxUnwritten {
		return false
	}
	head, _ := c.r.Peek(peekBytes) // already buffered
	size, err := wire.ParseFrameSize(head, c.limits().MaxRequest)
	key, _ := wire.PeekRequest(head[wire.FrameSizeBytes:])
	return err == nil && key == wire.KeyProduce && have >= wire.FrameSizeBytes+size
}

// flush writes the responses buffered by the reader.
func (c *conn) flush() error {
	if len(c.out) == 0 || c.ctx.Err() != nil {
		return nil
	}
	err := c.writeBytes(c.out)
	c.out = c.out[:0]
	if cap(c.out) > maxUnwritten {
		c.out = nil
	}
	if err != nil {
		c.kill(err)
	}
	return err
}

// next waits for a request and returns its size and API key without consuming any bytes.
func (c *conn) next() (size int, key int16, err error) {
	now := time.Now()
	idleSince := now
	for ; ; now = time.Now() {
		if c.handling.Err() != nil {
			return 0, 0, context.Cause(c.handling)
		}
		if c.r.Buffered() < peekBytes && c.readBy(now, idleSince.Add(c.srv.opts.MaxIdle), c.srv.opts.MaxIdle) &&
			c.handling.Err() != nil {
			continue // the deadline that drain set may just have been overwritten
		}
		head, err := c.r.Peek(wire.FrameSizeBytes)
		if err == nil {
			// Reject an invalid size without waiting for more bytes.
			if size, err = frameSize(head, c.limits().MaxRequest); err != nil {
				return 0, 0, err
			}
			head, err = c.r.Peek(peekBytes)
		}
		if err == nil {
			key, version := wire.PeekRequest(head[wire.FrameSizeBytes:])
			if !c.ln.handlers.supports(key, version) && key != wire.KeyApiVersions {
				return 0, 0, &UnsupportedError{Key: key, Version: version}
			}
			return size, key, nil
		}
		switch {
		case errors.Is(err, os.ErrDeadlineExceeded):
			if _, busy := c.keyInFlight(); busy {
				idleSince = time.Now()
			} else if time.Since(idleSince) >= c.srv.opts.MaxIdle {
				return 0, 0, errIdle
			}
		case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF):
			c.srv.peerClosed(c)
			return 0, 0, errPeerClosed
		default:
			c.srv.peerClosed(c)
			return 0, 0, err
		}
	}
}

// readBy ensures that the read deadline is close to until, for a timeout of d. It reports whether it changed the
// deadline.
func (c *conn) readBy(now, until time.Time, d time.Duration) (set bool) {
	if early := until.Sub(c.readUntil); early >= 0 && early <= d/deadlineSlack && c.readUntil.After(now) {
		return false
	}
	c.readUntil = until
	_ = c.nc.SetReadDeadline(until) // fails only on a closed socket, as the read will
	return true
}

// keyInFlight returns the API of the requests in flight. Only Produce requests overlap, so they all have the same.
func (c *conn) keyInFlight() (key int16, busy bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.lastKey, c.inFlight > 0
}

// await blocks until the next request in the socket may start.
func (c *conn) await(key int16) error {
	var ticker *time.Ticker
	for {
		wait, ok := c.enter(key)
		if ok {
			return nil
		}
		if ticker == nil {
			ticker = time.NewTicker(peerCheck)
			defer ticker.Stop()
		}
		var unmuted <-chan time.Time
		if wait > 0 {
			timer := time.NewTimer(wait)
			defer timer.Stop()
			unmuted = timer.C
		}
		select {
		case <-c.progress:
		case <-unmuted:
		case <-ticker.C:
			if err := c.checkPeer(); err != nil {
				return err
			}
		case <-c.ctx.Done():
			return context.Cause(c.ctx)
		}
	}
}

// enter counts a request as in flight if it may start now. Otherwise it returns the remaining throttle time, if any.
func (c *conn) enter(key int16) (muted time.Duration, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	// Most connections are never muted, and need not read the clock.
	if !c.muteUntil.IsZero() {
		if wait := time.Until(c.muteUntil); wait > 0 {
			return wait, false
		}
	}
	if c.inFlight > 0 {
		overlap := key == wire.KeyProduce && c.lastKey == key && c.inFlight < c.srv.opts.MaxInFlight &&
			c.held < c.srv.opts.MaxInFlightBytes
		if !overlap {
			chans.Notify(c.nextWaiting)
			return 0, false
		}
	}
	select {
	case <-c.nextWaiting: // the signal was meant for the previous request
	default:
	}
	c.inFlight++
	c.lastKey = key
	return 0, true
}

func (c *conn) leave(mute time.Duration) {
	c.mu.Lock()
	c.inFlight--
	if mute > 0 {
		c.muteUntil = time.Now().Add(mute)
	}
	c.mu.Unlock()
	c.wake()
}

func (c *conn) bodyReleased(n int) {
	c.mu.Lock()
	c.held -= n
	c.mu.Unlock()
	c.wake()
}

func (c *conn) wake() {
	chans.Notify(c.progress)
}

// enqueue passes the ownership of r to the responder, and starts one if there is none.
func (c *conn) enqueue(r *Request) {
	r.showIn(nil)
	c.mu.Lock()
	c.queue = append(c.queue, r)
	running := c.responding
	c.responding = true
	c.mu.Unlock()
	if !running {
		c.responder.Add(1)
		c.srv.startResponder(c)
	}
}

// dequeue returns the next request. After a nil result the caller is no longer the responder.
func (c *conn) dequeue() *Request {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.responding = len(c.queue) > 0
	if !c.responding {
		return nil
	}
	r := c.queue[0]
	c.queue = slices.Delete(c.queue, 0, 1)
	return r
}

// respond handles queued requests in order until the queue is empty. Once the connection has failed, it only releases
// them.
func (c *conn) respond() {
	defer c.responder.Done()
	for r := c.dequeue(); r != nil; r = c.dequeue() {
		if c.ctx.Err() == nil {
			if err := c.respondTo(r); err != nil {
				c.kill(err)
			}
		} else if r.resp.release != nil {
			r.resp.release()
		}
		mute := r.resp.mute
		r.done()
		r.recycle()
		c.leave(mute)
	}
}

func (c *conn) respondTo(r *Request) error {
	r.showIn(&c.activity.responder)
	defer c.record(r)
	if !r.ran {
		if !c.ln.handlers.supports(r.Key, r.Version) {
			// Only ApiVersions gets here; the response lists the supported versions.
			r.resp = Reply(unsupportedApiVersions(c.ln.handlers))
			return c.write(r)
		}
		r.resp = c.run(r)
	}
	for r.resp.done != nil {
		select {
		case <-r.resp.done:
			r.resp = c.finished(r)
		case <-c.ctx.Done():
			return context.Cause(c.ctx)
		}
	}
	if r.resp.closing != nil {
		return r.resp.closing
	}
	r.Enter(activity.Send)
	if err := c.write(r); err != nil {
		return err
	}
	return r.resp.closingAfter
}

// finished returns the final response of a request whose Later channel has been closed.
func (c *conn) finished(r *Request) Response {
	next := c.finish(r, r.resp)
	next.mute = max(next.mute, r.resp.mute)
	return next
}

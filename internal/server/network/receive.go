package network

import (
	"context"
	"errors"
	"io"
	"math"
	"net"
	"os"
	"sync"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/protocol/wire"
	"github.com/stelelog/stele/internal/server/network/budget"
	"github.com/stelelog/stele/internal/telemetry/activity"
)

// bodyGrowth is the largest ratio between the buffer of an incomplete body and the bytes that have arrived.
const bodyGrowth = 4

// errArrived ends the wait for the receiving budget, which a complete body does not need.
var errArrived = errors.New("the request body is complete")

// produceRequests has the Requests of finished Produce requests. A Request is the largest allocation of a small Produce,
// which is the most frequent request. Other handlers may block, and are not worth the risk of reuse.
var produceRequests = sync.Pool{New: func() any { return new(Request) }}

// unusedRequest returns a zero Request for the API key.
func unusedRequest(key int16) *Request {
	if key == wire.KeyProduce {
		return produceRequests.Get().(*Request)
	}
	return new(Request)
}

// recycle offers r for reuse. The caller has called done, and must not use r afterwards.
func (r *Request) recycle() {
	if r.Key == wire.KeyProduce {
		*r = Request{} // or the pool would keep the connection and the response alive
		produceRequests.Put(r)
	}
}

// receive admits, reads and decodes the next request. After an error no memory is held and no handler has run.
func (c *conn) receive(key int16, size int) (*Request, error) {
	r := unusedRequest(key)
	*r = Request{
		Key: key, Size: size, Listener: c.ln.name, Scope: c.ln.scope,
		Principal: c.identity.Principal, DelegationToken: c.identity.DelegationToken, ScramUser: c.identity.IsScramUser(),
		ClientAddr: c.ip, ConnID: c.id, SoftwareName: c.software, SoftwareVersion: c.softwareVersion,
		conn: c, budgets: c.budgetsFor(key), timing: timing{began: time.Now(), phase: activity.Queue},
	}
	r.showIn(&c.activity.reader)
	c.markUsed(r.timing.began)
	c.mu.Lock()
	c.held += size
	c.mu.Unlock()
	err := c.readBody(r)
	if err == nil {
		err = c.decodeFrame(r)
	}
	if err == nil {
		err = c.screen(r)
	}
	if err != nil {
		r.done()
		return nil, err
	}
	return r, nil
}

// readBody fills r.body and takes the memory for decoding it. That memory is taken only after the last byte has reached
// this host, so a slow sender never holds it.
func (c *conn) readBody(r *Request) error {
	limit := c.limits().RequestMemory
	switch r.budgets {
	case c.srv.traffic.brokers:
		limit = math.MaxInt64
	case c.srv.traffic.control:
		limit = max(limit, DefaultRequestMemory) // a rejected AlterPartition would be resent forever
	}
	cost, err := decodeCost(r.Key, r.Size, limit)
	if err != nil {
		// A broker may admit more than this node does. Its connection must stay open, because all its clients share it.
		if r.Key != int16(kmsg.Envelope) || !c.isNode() {
			return err
		}
		r.tooCostly, cost = err, int64(wire.BufferSize(r.Size))
	}
	first := min(wire.FrameSizeBytes+r.Size, firstBytes)
	for c.r.Buffered() < first {
		if err := c.beforeRead(); err != nil {
			return err
		}
		if _, err := c.r.Peek(first); err != nil {
			return c.readError(err)
		}
	}
	_, _ = c.r.Discard(wire.FrameSizeBytes) // already buffered
	if err := c.awaitBody(r); err != nil {
		return err
	}

	stage := r.budgets.decoding
	switch {
	case r.Key == wire.KeyProduce || r.Key == wire.KeyQuorumPeer:
		stage = r.budgets.appending
	case r.Key == wire.KeyApiVersions && cost <= requestAllowance:
		stage = nil // a broker must be able to identify itself while clients fill the budgets
	}
	r.admitted = stage.Grant(c.owner, cost)
	if err := r.admitted.Take(c.ctx, cost, c.checkPeer); err != nil {
		return err
	}
	c.collectBefore(cost/2, r.admitted) // the cost is a worst case
	return c.fill(r, r.Size)
}

// awaitBody reads into a growing buffer until the rest of the body can be read without blocking.
func (c *conn) awaitBody(r *Request) error {
	if c.tls != nil && r.Size <= tlsRecord {
		return c.fill(r, r.Size) // no more than crypto/tls buffers for every connection
	}
	for arrived := c.arrived(r); !c.complete(r, arrived); arrived = c.arrived(r) {
		n := r.Size
		for n/bodyGrowth > arrived {
			n /= bodyGrowth
		}
		if r.receiving == nil {
			r.receiving = r.budgets.receiving.Grant(c.owner, int64(r.Size))
		}
		memory := int64(wire.BufferSize(n))
		if !r.receiving.Try(memory) && r.Size <= budget.MediumClass {
			growReceiveBuffer(c.nc, r.Size)
		}
		err := r.receiving.Take(c.handling, memory, func() error {
			if c.complete(r, c.arrived(r)) {
				return errArrived
			}
			return c.checkPeer()
		})
		if err == nil {
			c.collectBefore(memory, r.receiving)
			stop := c.enforceRate(r.receiving, &c.bytesRead, r.Size)
			err = c.fill(r, n)
			stop()
		}
		if err != nil && !errors.Is(err, errArrived) {
			return err
		}
	}
	return nil
}

// growReceiveBuffer asks the kernel to buffer n bytes, so that a fast sender can complete its request and pass a queue
// of slow ones. Linux grows the buffer to fit the low-water mark; unlike SO_RCVBUF, that leaves automatic tuning on and
// respects socket.receive.buffer.bytes. Where it has no effect, the request waits for its turn.
func growReceiveBuffer(nc net.Conn, n int) {
	tcp, ok := nc.(*net.TCPConn)
	if !ok {
		return
	}
	if raw, err := tcp.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { // these calls fail only on a closed socket
			_ = syscall.SetsockoptInt(int(fd), syscall.SOL_SOCKET, syscall.SO_RCVLOWAT, 2*n)
			_ = syscall.SetsockoptInt(int(fd), syscall.SOL_SOCKET, syscall.SO_RCVLOWAT, 1)
		})
	}
}

// arrived returns the bytes that have reached this host from the start of r's body. They may exceed the body.
func (c *conn) arrived(r *Request) int {
	n := c.r.Buffered()
	if r.body != nil {
		n += len(r.body.B)
	}
	if n < r.Size {
		n += unread(c.nc)
	}
	return n
}

// complete reports whether r's body can be read without blocking. With TLS, the bytes in the socket do not prove that:
// a client can pad its records, and would then hold the memory of later stages for as long as it likes.
func (c *conn) complete(r *Request, arrived int) bool {
	if c.tls != nil {
		return r.body != nil && len(r.body.B) == r.Size
	}
	return arrived >= r.Size
}

// fill reads until r.body holds n bytes.
func (c *conn) fill(r *Request, n int) error {
	if old := r.body; old == nil {
		r.body = r.newFrame(n)
	} else if cap(old.B) < n {
		r.body = r.newFrame(n)
		r.body.B = append(r.body.B, old.B...)
		old.Release()
	}
	for body := r.body; len(body.B) < n; {
		if c.r.Buffered() == 0 {
			if err := c.beforeRead(); err != nil {
				return err
			}
		}
		read, err := c.readInto(body.B[len(body.B):n])
		body.B = body.B[:len(body.B)+read]
		c.bytesRead.Add(int64(read))
		if err != nil && len(body.B) < n {
			return c.readError(err)
		}
	}
	return nil
}

// readInto reads some of the len(p) bytes that the caller waits for.
func (c *conn) readInto(p []byte) (int, error) {
	if c.tls != nil {
		c.socket.wanted = len(p)
		defer func() { c.socket.wanted = 0 }()
	}
	return c.r.Read(p)
}

// beforeRead sets the idle deadline. It fails during shutdown, which does not wait for incomplete requests.
func (c *conn) beforeRead() error {
	now := time.Now()
	c.readBy(now, now.Add(c.srv.opts.MaxIdle), c.srv.opts.MaxIdle)
	if c.handling.Err() != nil { // checked last: the deadline set by Shutdown may just have been overwritten
		return context.Cause(c.handling)
	}
	return nil
}

// readError converts the error of a read inside a frame to the reason for closing the connection.
func (c *conn) readError(err error) error {
	switch {
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF):
		c.srv.peerClosed(c)
		return errPeerClosed
	case !errors.Is(err, os.ErrDeadlineExceeded):
		return err
	case c.handling.Err() != nil:
		return context.Cause(c.handling)
	}
	return errIdle
}

// decodeFrame decodes r.body and moves the request to the handling budget, so that its handler is free to wait. The
// handlers of Produce and Fetch do the latter themselves; raft messages are only queued.
func (c *conn) decodeFrame(r *Request) error {
	r.Received = time.Now()
	h, rest, err := wire.DecodeRequestHeader(r.body.B, &c.names)
	if err != nil {
		return err
	}
	r.Version, r.CorrelationID, r.ClientID = h.Version, h.CorrelationID, h.ClientID
	if r.Key != wire.KeyApiVersions { // which may turn out to come from a broker
		c.identify(r)
	}
	r.meter()
	defer r.stopClock()
	// A client may try a version of ApiVersions that is too new, and is then told the supported ones. Any other API has
	// been checked before its request was admitted.
	if r.Key == wire.KeyApiVersions && !c.ln.handlers.supports(r.Key, r.Version) {
		return nil
	}
	if err := c.decode(r, rest); err != nil || r.Msg == nil || r.Key == wire.KeyQuorumPeer {
		return err
	}
	defer r.releaseAdmission()
	if r.Key == wire.KeyShareFetch {
		return r.hold(handlingCost(r), longPoll)
	}
	return r.hold(handlingCost(r), awaitsResult)
}

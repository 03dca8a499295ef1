package rpc

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl"

	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/wire"
)

// DialFunc opens a network connection; (*net.Dialer).DialContext is one.
type DialFunc func(ctx context.Context, network, address string) (net.Conn, error)

const (
	defaultSoftwareVersion = "0"
)

// DefaultSoftwareName is the client software name (KIP-511) of Stele's nodes and mirror links.
const DefaultSoftwareName = "stele"

// DialOptions configures a connection. The zero value is valid.
type DialOptions struct {
	// Broker, unless nil, identifies this end as a broker of the cluster.
	Broker *extension.BrokerIdentity

	// SASL, unless nil, returns the mechanism for each authentication and re-authentication.
	SASL func() sasl.Mechanism

	// Memory, unless nil, bounds the responses of a peer that is not trusted.
	Memory *ResponseMemory

	ClientID        string // sent with every request; "" is sent as null
	SoftwareName    string // default "stele"
	SoftwareVersion string // default "0"
	MaxFrame        int    // maximum response size in bytes; default wire.DefaultMaxFrame
	ReceiveBuffer   int    // SO_RCVBUF in bytes; 0: sized by the kernel
}

// ErrConnClosed fails pending and new requests after Close.
var ErrConnClosed = errors.New("connection is closed")

// UnsupportedVersionError reports that the peer supports no usable version of an API.
type UnsupportedVersionError struct {
	Key                  int16
	PeerMin, PeerMax     int16 // -1, -1: the peer does not serve the API at all
	OurMin, OurMax, Want int16 // Want is the explicitly requested version, or -1
}

func (e *UnsupportedVersionError) Error() string {
	name := kmsg.NameForKey(e.Key)
	if e.PeerMax < 0 {
		return fmt.Sprintf("the peer does not serve %s", name)
	}
	if e.Want >= 0 {
		return fmt.Sprintf("the peer serves %s in versions %d to %d, not %d", name, e.PeerMin, e.PeerMax, e.Want)
	}
	return fmt.Sprintf("no common version of %s: the peer supports %d to %d, this client %d to %d", name, e.PeerMin,
		e.PeerMax, e.OurMin, e.OurMax)
}

// Conn is a client connection. It is safe for concurrent use and pipelines requests. An I/O or protocol error closes
// it, because responses can no longer be matched, and fails all requests.
type Conn struct {
	opts     DialOptions
	conn     net.Conn
	address  string // as dialed
	versions map[int16][2]int16
	features *kmsg.ApiVersionsResponse

	writing chan struct{} // a lock that serializes writes; acquired before mu
	renewAt time.Time     // when the SASL session must be renewed, or zero; guarded by writing
	nextID  int32         // the correlation ID of the next request; guarded by writing
	mu      sync.Mutex    // guards the fields below; not held during reads or writes
	waiting []*call       // in-flight requests, in send order
	err     error

	held heldMemory // guarded by opts.Memory

	dead chan struct{} // closed when the connection fails or is closed
	done chan struct{} // closed when the reader goroutine exits
}

type call struct {
	id       int32
	key      int16
	flex     bool
	recvBuf  *[]byte         // RequestInto's buffer, or nil
	response chan []byte     // receives the response body; closed on failure
	endWait  <-chan struct{} // LongPoll's channel, or nil
}

// Dial connects, negotiates API versions and authenticates. ctx bounds only these steps, not the life of the connection.
func Dial(ctx context.Context, dial DialFunc, address string, opts DialOptions) (*Conn, error) {
	if opts.SoftwareName == "" {
		opts.SoftwareName = DefaultSoftwareName
	}
	if opts.SoftwareVersion == "" {
		opts.SoftwareVersion = defaultSoftwareVersion
	}
	if opts.MaxFrame == 0 {
		opts.MaxFrame = wire.DefaultMaxFrame
	}
	nc, err := dial(ctx, "tcp", address)
	if err != nil {
		return nil, err
	}
	wire.SetSocketBuffers(nc, opts.ReceiveBuffer, 0)
	c := &Conn{
		opts: opts, conn: nc, address: address,
		writing: make(chan struct{}, 1), dead: make(chan struct{}), done: make(chan struct{}),
	}
	go c.read()
	if err := c.negotiate(ctx); err != nil {
		c.Close()
		return nil, fmt.Errorf("API version negotiation with %s failed: %w", address, err)
	}
	if opts.SASL != nil {
		if err := c.authenticate(ctx); err != nil { // no other goroutine can write yet
			c.Close()
			return nil, err
		}
	}
	return c, nil
}

// negotiate sends the latest ApiVersions and, if that is unsupported, retries with the peer's version (KIP-511). It
// sends no cluster or node ID; callers verify the peer's identity separately.
func (c *Conn) negotiate(ctx context.Context) error {
	api, _ := wire.Lookup(wire.KeyApiVersions)
	version := api.Max
	for range 2 {
		req := c.apiVersionsRequest(version)
		body, err := c.roundTrip(ctx, req, nil, nil)
		if err != nil {
			return err
		}
		resp := kmsg.NewPtrApiVersionsResponse()
		resp.Version = version
		const unsupported = 35
		if len(body) >= 2 && body[0] == 0 && body[1] == unsupported {
			resp.Version = 0
		}
		if err := c.decode(resp, body); err != nil {
			return err
		}
		if resp.ErrorCode == 0 {
			c.features = resp
			c.versions = make(map[int16][2]int16, len(resp.ApiKeys))
			for _, k := range resp.ApiKeys {
				c.versions[k.ApiKey] = [2]int16{k.MinVersion, k.MaxVersion}
			}
			return nil
		}
		if resp.ErrorCode != unsupported || version == 0 {
			return fmt.Errorf("ApiVersions failed with error code %d", resp.ErrorCode)
		}
		version = 0
		for _, k := range resp.ApiKeys {
			if k.ApiKey == wire.KeyApiVersions {
				version = min(api.Max, k.MaxVersion)
			}
		}
	}
	return errors.New("the peer rejected the ApiVersions version that it advertised")
}

func (c *Conn) apiVersionsRequest(version int16) *kmsg.ApiVersionsRequest {
	req := kmsg.NewPtrApiVersionsRequest()
	req.Version = version
	req.ClientSoftwareName, req.ClientSoftwareVersion = c.opts.SoftwareName, c.opts.SoftwareVersion
	if c.opts.Broker != nil {
		c.opts.Broker.AddTo(req)
	}
	return req
}

// PeerVersions returns the version range that the peer advertised for an API.
func (c *Conn) PeerVersions(key int16) (minVersion, maxVersion int16, ok bool) {
	r, ok := c.versions[key]
	return r[0], r[1], ok
}

// APIVersions returns the peer's ApiVersions response. The caller must not modify it.
func (c *Conn) APIVersions() *kmsg.ApiVersionsResponse { return c.features }

// Done returns a channel that is closed when the connection fails or is closed.
func (c *Conn) Done() <-chan struct{} { return c.dead }

// Failed reports whether the connection has failed or been closed.
func (c *Conn) Failed() bool {
	return chans.IsClosed(c.dead)
}

// Request sends req at the highest common version and waits for the response. If ctx is done first, it returns
// ctx.Err(); the connection stays open and the late response is discarded.
func (c *Conn) Request(ctx context.Context, req kmsg.Request) (kmsg.Response, error) {
	return c.request(ctx, req, -1, nil, nil)
}

// RequestVersion is like Request with an explicit version.
func (c *Conn) RequestVersion(ctx context.Context, req kmsg.Request, version int16) (kmsg.Response, error) {
	return c.request(ctx, req, version, nil, nil)
}

// RequestInto is like Request, but reads the response into *recvBuf, replacing it if it is too small. Byte fields of
// the response alias the buffer. After an error, do not reuse the buffer until Close has returned.
func (c *Conn) RequestInto(ctx context.Context, req kmsg.Request, recvBuf *[]byte) (kmsg.Response, error) {
	return c.request(ctx, req, -1, recvBuf, nil)
}

// LongPoll is like RequestInto, for a follower's Fetch. Once endWait is closed, it sends an ApiVersions request after req, and
// continues to wait for the response to req. A Stele leader then responds at once. Kafka responds after the usual wait.
func (c *Conn) LongPoll(ctx context.Context, req kmsg.Request, recvBuf *[]byte, endWait <-chan struct{}) (kmsg.Response, error) {
	return c.request(ctx, req, -1, recvBuf, endWait)
}

func (c *Conn) request(
	ctx context.Context, req kmsg.Request, want int16, recvBuf *[]byte, endWait <-chan struct{},
) (kmsg.Response, error) {
	version, err := c.pick(req, want)
	if err != nil {
		return nil, err
	}
	req.SetVersion(version)
	body, err := c.roundTrip(ctx, req, recvBuf, endWait)
	if err != nil {
		return nil, err
	}
	resp := req.ResponseKind()
	resp.SetVersion(version)
	if err := c.decode(resp, body); err != nil {
		err = fmt.Errorf("decode %s v%d response from %s: %w", kmsg.NameForKey(req.Key()), version, c.conn.RemoteAddr(),
			err)
		return nil, c.fail(err)
	}
	return resp, nil
}

func (c *Conn) pick(req kmsg.Request, want int16) (int16, error) {
	e := &UnsupportedVersionError{Key: req.Key(), PeerMin: -1, PeerMax: -1, OurMax: req.MaxVersion(), Want: want}
	if api, ok := wire.Lookup(req.Key()); ok {
		e.OurMin, e.OurMax = api.Min, min(api.Max, req.MaxVersion())
	}
	peer, ok := c.versions[req.Key()]
	if req.Key() == wire.KeyQuorumPeer { // not advertised; negotiated in its own responses
		peer, ok = [2]int16{0, req.MaxVersion()}, true
	}
	if !ok {
		return 0, e
	}
	e.PeerMin, e.PeerMax = peer[0], peer[1]
	version := min(e.OurMax, e.PeerMax)
	if want >= 0 {
		version = want
	}
	if version < max(e.PeerMin, e.OurMin) || version > min(e.OurMax, e.PeerMax) {
		return 0, e
	}
	return version, nil
}

// roundTrip sends req at its current version and returns the response body.
func (c *Conn) roundTrip(ctx context.Context, req kmsg.Request, recvBuf *[]byte, endWait <-chan struct{}) ([]byte, error) {
	call := newCall(req, recvBuf)
	call.endWait = endWait
	if err := c.send(ctx, call, req); err != nil {
		return nil, err
	}
	return c.await(ctx, call)
}

func newCall(req kmsg.Request, recvBuf *[]byte) *call {
	return &call{key: req.Key(), flex: req.IsFlexible(), recvBuf: recvBuf, response: make(chan []byte, 1)}
}

func (c *Conn) await(ctx context.Context, call *call) ([]byte, error) {
	select {
	case body, ok := <-call.response:
		if !ok {
			return nil, c.failure()
		}
		return body, nil
	case <-call.endWait:
		call.endWait = nil
		if err := c.sendApiVersions(ctx); err != nil {
			return nil, err
		}
		return c.await(ctx, call)
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// sendApiVersions sends a request that has no effect. Its response is discarded.
func (c *Conn) sendApiVersions(ctx context.Context) error {
	req := c.apiVersionsRequest(c.features.Version)
	return c.send(ctx, newCall(req, nil), req)
}

func (c *Conn) send(ctx context.Context, call *call, req kmsg.Request) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	select {
	case c.writing <- struct{}{}:
		defer func() { <-c.writing }()
	case <-ctx.Done():
		return ctx.Err()
	}
	if !c.renewAt.IsZero() && time.Now().After(c.renewAt) {
		if err := c.authenticate(ctx); err != nil {
			return c.fail(err) // the peer accepts nothing else in the middle of an exchange
		}
	}
	return c.write(ctx, call, req)
}

// write sends a request. The caller holds c.writing.
func (c *Conn) write(ctx context.Context, call *call, req kmsg.Request) error {
	var client *string
	if c.opts.ClientID != "" {
		client = &c.opts.ClientID
	}
	call.id = c.nextID
	c.nextID++
	buf := wire.NewBuffer(0)
	defer buf.Release()
	var err error
	buf.B = wire.AppendFrame(buf.B, func(frame []byte) []byte {
		frame = wire.AppendRequestHeader(frame, call.key, req.GetVersion(), call.id, client, call.flex)
		frame, err = wire.AppendRequestBody(frame, req)
		return frame
	})
	// A request that cannot be encoded must not enter the queue, where it would take the next request's response.
	if err != nil {
		return err
	}
	if err := c.enqueue(call); err != nil {
		return err
	}
	// A partial write corrupts the stream, so a write timeout closes the connection.
	deadline, _ := ctx.Deadline()
	if err := c.conn.SetWriteDeadline(deadline); err != nil {
		return c.fail(err)
	}
	if _, err := c.conn.Write(buf.B); err != nil {
		return c.fail(err)
	}
	return nil
}

// enqueue adds call to the in-flight queue.
func (c *Conn) enqueue(call *call) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.err != nil {
		return c.err
	}
	c.waiting = append(c.waiting, call)
	return nil
}

// read delivers responses until the connection fails.
func (c *Conn) read() {
	defer close(c.done)
	r := bufio.NewReader(c.conn)
	for {
		frame, err := c.nextFrame(r)
		if err == nil {
			err = c.deliver(frame)
		}
		if err != nil {
			_ = c.fail(err) // pending calls receive the error
			return
		}
	}
}

// nextFrame reads a response, into the pending call's buffer if that is large enough.
func (c *Conn) nextFrame(r *bufio.Reader) ([]byte, error) {
	head, err := r.Peek(wire.FrameSizeBytes)
	if err != nil {
		return nil, err
	}
	recvBuf, use := new([]byte), forFrame
	c.mu.Lock()
	if len(c.waiting) > 0 && c.waiting[0].recvBuf != nil {
		recvBuf, use = c.waiting[0].recvBuf, forBuffer
	}
	c.mu.Unlock()
	size := int(int32(binary.BigEndian.Uint32(head)))
	if c.opts.Memory != nil && size > cap(*recvBuf) && size <= c.opts.MaxFrame {
		capacity := size + size/8 // so that a slightly larger response can use the buffer again
		if err := c.opts.Memory.hold(&c.held, use, int64(capacity)); err != nil {
			return nil, err
		}
		*recvBuf = make([]byte, 0, capacity)
	}
	if size >= 4 && size <= min(cap(*recvBuf), c.opts.MaxFrame) {
		_, _ = r.Discard(wire.FrameSizeBytes) // cannot fail after Peek
		_, err := io.ReadFull(r, (*recvBuf)[:size])
		return (*recvBuf)[:size], err
	}
	frame, err := wire.ReadFrame(r, c.opts.MaxFrame)
	if err != nil {
		return nil, err
	}
	*recvBuf = frame.B
	return frame.B, nil
}

func (c *Conn) deliver(frame []byte) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.waiting) == 0 {
		return malformed("unsolicited response")
	}
	call := c.waiting[0]
	id, body, err := wire.DecodeResponseHeader(frame, call.key, call.flex)
	if err != nil {
		return err
	}
	if id != call.id {
		return malformed(fmt.Sprintf("response has correlation id %d, expected %d", id, call.id))
	}
	c.waiting[0] = nil
	c.waiting = c.waiting[1:]
	call.response <- body
	return nil
}

func malformed(what string) error { return fmt.Errorf("%w: %s", wire.ErrMalformed, what) }

// fail closes the connection and returns the first error that failed it.
func (c *Conn) fail(err error) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.err != nil {
		return c.err
	}
	c.err = fmt.Errorf("connection to %s: %w", c.conn.RemoteAddr(), err)
	for _, call := range c.waiting {
		close(call.response)
	}
	c.waiting = nil
	close(c.dead)
	_ = c.conn.Close() // c.err already has the cause
	return c.err
}

func (c *Conn) failure() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.err
}

// ClosedByPeer reports whether the peer has closed the connection in order. A reset or a timeout does not count.
func (c *Conn) ClosedByPeer() bool {
	err := c.failure()
	return errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF)
}

// Close closes the connection and waits for its reader goroutine. It is idempotent.
func (c *Conn) Close() {
	_ = c.fail(ErrConnClosed)
	<-c.done
	// Not when the peer hangs up, because the caller may still have the last response then.
	c.opts.Memory.release(&c.held)
}

// Ping returns an ApiVersions request that repeats a broker's identity.
func Ping(identity *extension.BrokerIdentity) *kmsg.ApiVersionsRequest {
	req := kmsg.NewPtrApiVersionsRequest()
	req.ClientSoftwareName, req.ClientSoftwareVersion = DefaultSoftwareName, defaultSoftwareVersion
	identity.AddTo(req)
	return req
}

package network

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"runtime/debug"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/protocol/wire"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/server/network/budget"
	"github.com/stelelog/stele/internal/telemetry/activity"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// Handler serves one API on the listeners of Scopes. An API without a handler is not advertised.
type Handler struct {
	Key    int16
	Scopes wire.Scope
	// MaxVersion, if positive, lowers the highest version in package wire's table.
	MaxVersion int16
	// LargeResponse marks a read-only API whose response can be much larger than its request. Its handler may run more
	// than once per request; see Request.Reserve.
	LargeResponse bool
	// ControlPlane gives the API, on controller listeners, memory that administrative requests cannot use.
	ControlPlane bool
	// Phase is where the handler's time is counted; see Request.Enter.
	Phase activity.Phase
	// Handle returns the response to a request. Produce handlers are called in connection order and must return Later
	// instead of waiting for replication. Other handlers start after all earlier responses on the connection have been
	// sent, and may block until the request's context ends.
	Handle func(*Request) Response
}

// Request is a decoded request and the identity of its sender. It is valid until the response is encoded. A handler
// must copy any data that it retains, except strings and the byte slices in Msg.
type Request struct {
	Forwarded     bool // the request arrived in an Envelope (KIP-590)
	Key, Version  int16
	CorrelationID int32
	ClientID      string
	Principal     security.Principal
	// DelegationToken is set if the client authenticated with a token of Principal (KIP-48).
	DelegationToken bool
	// ScramUser is set if the client authenticated with a SCRAM credential of the metadata log.
	ScramUser  bool
	Listener   string // name of the listener
	Scope      wire.Scope
	ClientAddr net.IP
	ConnID     uint64 // unique within the process; a connection that is accepted later has a higher one
	// SoftwareName and SoftwareVersion come from ApiVersions (KIP-511); they are empty if the client sent none.
	SoftwareName, SoftwareVersion string
	Received                      time.Time
	Size                          int // bytes of the frame
	// Superseded is nil except in a forwarded request. It reports whether the broker may have sent the request again.
	Superseded func() bool

	// Exactly one of these is set, depending on Key.
	Produce *kmsg.ProduceRequest // its records may be patched in place, and are valid until Handle returns
	Fetch   *kmsg.FetchRequest
	Msg     kmsg.Request

	conn *conn
	body *wire.Buffer
	resp Response
	ran  bool // Handle has been called already
	held bool // hold has been called already

	denials []Denial // audited so far; see Authorize
	usage   usage
	timing  timing
	outcome outcome

	ctx    context.Context // set only for a preemptible long poll
	cancel context.CancelFunc

	preempted context.Context // set only for another preemptible request; see DetachedContext
	tooCostly error           // set for an Envelope whose content must not be decoded

	budgets                                *budgets
	receiving, admitted, handling, sending *budget.Grant // admitted is from the appending or the decoding budget
	allowance                              int64         // bytes of the connection's requestAllowance
	reserved, responseSize                 int64         // bytes granted for the response, and charged so far
	builder                                *budget.Grant // slot of boundResponse, while it is held

	replicationCost int64 // bytes of handling memory that a Produce request keeps after its handler has returned
}

// ClientPort returns the source port of the connection, in decimal.
func (r *Request) ClientPort() string {
	_, port, _ := net.SplitHostPort(r.conn.remote)
	return port
}

// Context ends when the client disconnects, the server shuts down, or the request is preempted.
//
// A handler needs it only to wait, and waiting is not request time (KIP-124). The call therefore stops the request's
// clock. A handler that does significant work after the wait calls StartClock.
func (r *Request) Context() context.Context {
	r.stopClock()
	if r.ctx != nil {
		return r.ctx
	}
	return r.conn.handling
}

// DetachedContext is like Context, but does not end when the client disconnects. A handler uses it to wait for the
// result of a change, so that a client cannot avoid the audit event by disconnecting. The caller must bound the wait.
func (r *Request) DetachedContext() context.Context {
	if r.Forwarded { // the broker records the event, or sends the request again
		return r.Context()
	}
	r.stopClock()
	if r.preempted != nil {
		return r.preempted
	}
	return r.conn.srv.running
}

// OnDisconnect runs f on its own goroutine when the request's connection closes, unless stop is called first.
func (r *Request) OnDisconnect(f func()) (stop func() bool) { return context.AfterFunc(r.conn.ctx, f) }

// NextWaiting returns a channel that is signalled once the client has sent another request, which must wait for this request.
func (r *Request) NextWaiting() <-chan struct{} { return r.conn.nextWaiting }

// Logger returns the server's logger.
func (r *Request) Logger() *slog.Logger { return r.conn.srv.log }

// RecordEvent records an event in the server's ledger, with the client as its owner, and logs it.
func (r *Request) RecordEvent(entry events.Entry) {
	entry.Owner = r.Owner()
	r.conn.srv.opts.Ledger.Record(r.Logger(), entry)
}

// Frame returns the encoded header and body. It must not be called after HoldFetch or ReleaseRequest.
func (r *Request) Frame() []byte { return r.body.B }

// ErrNotForwardable is returned by Unwrap for an API that is not allowed in an Envelope.
var ErrNotForwardable = errors.New("the API cannot be forwarded")

// Unwrap decodes the frame inside the Envelope r (KIP-590) as a request from the given client, with the same checks as
// a direct request. The error is ErrNotForwardable, *UnsupportedError, *TooCostlyError or a decoding error.
func (r *Request) Unwrap(
	frame []byte, principal security.Principal, client net.IP, forwardable func(key int16) bool,
) (*Request, error) {
	var names wire.Names // the connection's table belongs to its reader
	h, body, err := wire.DecodeRequestHeader(frame, &names)
	switch {
	case err != nil:
		return nil, err
	case r.tooCostly != nil:
		return nil, r.tooCostly
	case !forwardable(h.Key):
		return nil, ErrNotForwardable
	case !r.conn.ln.handlers.supports(h.Key, h.Version):
		return nil, &UnsupportedError{Key: h.Key, Version: h.Version}
	}
	inner := &Request{
		Forwarded: true, Key: h.Key, Version: h.Version, CorrelationID: h.CorrelationID, ClientID: h.ClientID,
		Principal: principal, ClientAddr: client, Listener: r.Listener, Scope: r.Scope, ConnID: r.ConnID,
		Received: r.Received, Size: len(frame), conn: r.conn, budgets: r.budgets, timing: timing{began: r.Received},
	}
	return inner, r.conn.decode(inner, body)
}

// done releases everything that the request holds.
func (r *Request) done() {
	r.showIn(nil)
	r.ReleaseRequest()
	r.LeaveBuilders()
	r.sending.Release()
	if r.cancel != nil {
		r.cancel()
	}
}

// Response is the result of a handler. Use Reply, ReplySized, ReplySegments, Later, NoReply or CloseConnection.
type Response struct {
	msg      kmsg.Response
	size     int64 // upper estimate of msg in bytes; 0 if it has not been measured
	segments *wire.Segments
	release  func()
	done     <-chan struct{}
	finish   func() Response
	closing  error
	mute     time.Duration
	// closingAfter is why the connection is closed once the response is sent.
	closingAfter error
}

// Reply responds with msg, encoded in the request's version.
func Reply(msg kmsg.Response) Response { return Response{msg: msg} }

// ReplySized is Reply for a message that occupies at most size bytes, which saves measuring it.
func ReplySized(msg kmsg.Response, size int64) Response { return Response{msg: msg, size: size} }

// Message returns the message passed to Reply or ReplySized, or nil.
func (r Response) Message() kmsg.Response { return r.msg }

// CloseReason returns the error passed to CloseConnection, or nil.
func (r Response) CloseReason() error { return r.closing }

// ReplySegments responds with an encoded frame. If release is not nil, it is called once when the frame's files are no
// longer needed, even if sending failed.
func ReplySegments(s wire.Segments, release func()) Response {
	return Response{segments: &s, release: release}
}

// Later responds with the result of finish after done is closed. finish is not called if the client disconnects first.
func Later(done <-chan struct{}, finish func() Response) Response {
	return Response{done: done, finish: finish}
}

// NoReply sends no response, as for Produce with acks=0.
func NoReply() Response { return Response{} }

// CloseConnection sends the responses to earlier requests and then closes the connection.
func CloseConnection(cause error) Response { return Response{closing: cause} }

// ThenClose closes the connection after the response is sent. It is not for Produce.
func (r Response) ThenClose(cause error) Response {
	r.closingAfter = cause
	return r
}

// Muting throttles the client: no further request is read for d after the response is sent (KIP-219).
func (r Response) Muting(d time.Duration) Response {
	r.mute = d
	return r
}

// UnsupportedError reports a request for an API or version that this listener does not serve.
type UnsupportedError struct{ Key, Version int16 }

func (e *UnsupportedError) Error() string {
	name := "unknown API"
	if api, ok := wire.Lookup(e.Key); ok {
		name = api.Name
	}
	return fmt.Sprintf("%s (key %d) version %d is not served here", name, e.Key, e.Version)
}

const keySyncGroup int16 = 14

var errPanicked = errors.New("handler panicked")

// handlers maps API keys to the handlers of one listener type.
type handlers map[int16]Handler

// supports reports whether the listener serves this version of the API.
func (h handlers) supports(key, version int16) bool {
	handler, ok := h[key]
	if !ok {
		return false
	}
	api, known := wire.Lookup(key)
	return known && api.Supports(version) && version <= handler.max(api)
}

func (h Handler) max(api wire.API) int16 {
	if h.MaxVersion > 0 {
		return min(h.MaxVersion, api.Max)
	}
	return api.Max
}

// decode parses the request body into r.
func (c *conn) decode(r *Request, rest []byte) error {
	switch r.Key {
	case wire.KeyProduce:
		r.Produce = new(kmsg.ProduceRequest)
		return wire.DecodeProduce(r.Produce, r.Version, rest, &c.names)
	case wire.KeyFetch:
		r.Fetch = new(kmsg.FetchRequest)
		return wire.DecodeFetch(r.Fetch, r.Version, rest, &c.names)
	}
	if r.Key == keySyncGroup {
		var err error
		if rest, err = wire.SyncGroupWithoutTags(r.Version, rest); err != nil {
			return err
		}
	}
	msg := wire.RequestForKey(r.Key)
	msg.SetVersion(r.Version)
	if err := msg.ReadFrom(rest); err != nil {
		return fmt.Errorf("%w: %s: %w", wire.ErrMalformed, kmsg.NameForKey(r.Key), err)
	}
	if err := wire.CheckCounts(msg, rest); err != nil {
		return err
	}
	if err := wire.NormalizeStrings(msg); err != nil {
		return err
	}
	r.Msg = msg
	return nil
}

// run calls the handler. A panic closes the connection but does not stop the process, because replicas and coordinators
// check their own invariants.
func (c *conn) run(r *Request) (resp Response) {
	defer func() {
		if p := recover(); p != nil {
			c.srv.metrics.panics.Add(1)
			c.srv.log.Error("handler panicked, closing its connection", "api", kmsg.NameForKey(r.Key),
				"version", r.Version,
				"client", c.remote, "panic", fmt.Sprint(p), "stack", string(debug.Stack()))
			resp = CloseConnection(errPanicked)
		}
	}()
	r.StartClock()
	defer r.charge()
	if r.Key == wire.KeyProduce {
		defer r.releaseRecords()
	}
	handler := c.ln.handlers[r.Key]
	if r.Key == wire.KeyProduce {
		// It runs as soon as it is decoded. This saves reading the clock again for the most frequent request.
		r.enterAt(handler.Phase, r.Received.Sub(r.timing.began))
	} else {
		r.Enter(handler.Phase)
	}
	return handler.Handle(r)
}

func (c *conn) finish(r *Request, resp Response) (out Response) {
	defer func() {
		if p := recover(); p != nil {
			c.srv.metrics.panics.Add(1)
			c.srv.log.Error("response callback panicked, closing its connection", "api", kmsg.NameForKey(r.Key),
				"version", r.Version,
				"client", c.remote, "panic", fmt.Sprint(p), "stack", string(debug.Stack()))
			out = CloseConnection(errPanicked)
		}
	}()
	return resp.finish()
}

// logLevel returns the level at which to log a closed connection: client faults are visible, normal closes are not.
func logLevel(err error) slog.Level {
	var unsupported *UnsupportedError
	var frame *wire.FrameSizeError
	var costly *TooCostlyError
	switch {
	case errors.As(err, &costly), errors.As(err, &frame), errors.Is(err, wire.ErrMalformed),
		errors.Is(err, errTooSlow), errors.Is(err, errPreempted), errors.Is(err, errAbandoned):
		return slog.LevelWarn
	case errors.As(err, &unsupported), errors.Is(err, errSessionExpired), errors.Is(err, errTLSClient),
		errors.Is(err, errDisconnected), errors.Is(err, errRevoked):
		return slog.LevelInfo
	default:
		return slog.LevelDebug
	}
}

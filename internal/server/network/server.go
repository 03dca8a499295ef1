package network

import (
	"context"
	"fmt"
	"log/slog"
	"math"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/fair"
	"github.com/stelelog/stele/internal/base/quota"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/wire"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/server/network/budget"
	"github.com/stelelog/stele/internal/telemetry/activity"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// Options configures a Server. Zero values select the defaults.
type Options struct {
	Listeners  []Listener
	Handlers   []Handler
	Authorizer security.Authorizer // default security.AllowAll
	Logger     *slog.Logger
	Ledger     *events.Ledger // nil: events are only logged
	// Activity records the requests of clients on broker listeners, unless it is nil; see Server.Observe.
	Activity *activity.Recorder

	ClusterID string
	NodeID    int32
	// Features is called for each ApiVersions response; nil reports no features.
	Features func() Features
	// CheckClient is called for each ApiVersions request on a broker listener, with the client's software name (KIP-511).
	// An error closes the connection. It may be nil, and must not block.
	CheckClient func(software, clientID string) error
	// PingReply returns what ApiVersions tells another broker, or nil. It may be nil, and must not block.
	PingReply func() *extension.PingReply
	// Clock returns the time that ApiVersions tells another broker. nil means time.Now.
	Clock func() time.Time
	// MayLogInLater is called after a failed SASL login on a broker listener, with the client's software name. If it
	// returns true, the connection is closed without a response, so that the client tries again. It may be nil, and
	// must not block.
	MayLogInLater func(software string) bool
	// OnPeerClosed is called when the peer closes or resets a connection, even with requests in flight. It must not
	// block.
	OnPeerClosed func(PeerClosed)
	// IsBroker reports whether an identity is that of a registered broker; nil: none is. It must not block.
	IsBroker func(extension.BrokerIdentity) bool
	// CollectGarbage allows forced garbage collections between large requests. Set it only if the node owns the
	// process.
	CollectGarbage bool
	// GuaranteedConnections is how many connections each owner keeps when memory is short; see Server.MemoryIsShort.
	// The default, and the least, is 1.
	GuaranteedConnections int64

	Requests RequestLimits // static; see Server.SetRequestLimits
	// connections.max.idle.ms; default 10 minutes, negative for no limit
	MaxIdle time.Duration
	Limits  *config.ConnectionLimits // static connection limits; nil for none
	Quotas  QuotaOptions
	// connections that the file descriptor limit allows; 0 for no limit
	MaxSockets                int
	ReceiveBuffer, SendBuffer int           // socket.{receive,send}.buffer.bytes; 0: sized by the kernel
	WriteTimeout              time.Duration // timeout for a stalled write; default 30 s
	MaxInFlight               int           // Produce requests per connection; default 64
	MaxInFlightBytes          int           // unappended bytes per connection; default 8 MiB
	// connection.authentication.timeout.ms; default 30 s
	AuthenticationTimeout     time.Duration
	FailedAuthenticationDelay time.Duration // connection.failed.authentication.delay.ms
	// Listen opens a socket; the default is net.Listen. Simulators supply an in-memory network.
	Listen func(network, address string) (net.Listener, error)
}

// PeerClosed identifies a connection that the peer has closed.
type PeerClosed struct {
	ConnID   uint64
	Listener string
	Remote   string
}

func (o Options) withDefaults() Options {
	defaults := config.Defaults()
	o.Requests = o.Requests.withDefaults()
	setDefault(&o.GuaranteedConnections, 1)
	setDefault(&o.MaxIdle, defaults.Duration(config.ConnectionsMaxIdleMs))
	if o.MaxIdle < 0 {
		o.MaxIdle = math.MaxInt64
	}
	setDefault(&o.Limits, &config.ConnectionLimits{Total: math.MaxInt, PerIP: math.MaxInt, Rate: math.MaxInt})
	setDefault(&o.MaxSockets, math.MaxInt)
	setDefault(&o.WriteTimeout, 30*time.Second)
	setDefault(&o.AuthenticationTimeout, defaults.Duration(config.ConnectionAuthenticationTimeoutMs))
	setDefault(&o.MaxInFlight, 64)
	setDefault(&o.MaxInFlightBytes, 8<<20)
	if o.IsBroker == nil {
		o.IsBroker = func(extension.BrokerIdentity) bool { return false }
	}
	if o.Clock == nil {
		o.Clock = time.Now
	}
	if o.PingReply == nil {
		o.PingReply = func() *extension.PingReply { return nil }
	}
	if o.Authorizer == nil {
		o.Authorizer = security.AllowAll{}
	}
	if o.Logger == nil {
		o.Logger = slog.New(slog.DiscardHandler)
	}
	if o.Features == nil {
		o.Features = func() Features { return Features{FinalizedEpoch: -1} }
	}
	if o.OnPeerClosed == nil {
		o.OnPeerClosed = func(PeerClosed) {}
	}
	if o.Listen == nil {
		o.Listen = net.Listen
	}
	return o
}

func setDefault[T comparable](field *T, value T) {
	var zero T
	if *field == zero {
		*field = value
	}
}

// Server owns its listeners, connections and goroutines from Start until Shutdown returns.
type Server struct {
	opts    Options
	created time.Time
	log     *slog.Logger
	traffic traffic
	metrics *serverMetrics
	lines   quota.LogLimiter
	batches chan struct{} // one element for each batch buffer in use
	quota   *clientQuotas

	expensiveTurns *budget.Budget // see CPU
	logins         recentLogins
	browsers       sync.Map // see ConnectedFor; from the console's end of a connection, as text, to a netip.Addr

	brokerLimits atomic.Pointer[RequestLimits] // never nil

	pendingSpares *pendingConns // bounds what spare connections send before they have authenticated

	needResponder  chan *conn // unbuffered; idle responders receive from it
	idleResponders atomic.Int32

	nextConn  atomic.Uint64
	listeners []*listener
	accepting sync.WaitGroup
	serving   sync.WaitGroup
	running   context.Context // ends when Shutdown begins
	stop      context.CancelCauseFunc

	mu       sync.Mutex // guards the fields below; never held over IO
	conns    map[*conn]struct{}
	quotas   map[wire.Scope]*connectionQuota
	spares   []*spare                   // those of conns that are above a connection limit, oldest first
	owners   map[fair.Owner]*ownerState // of the connections that have authenticated, or need not
	sockets  fair.Ledger                // the same connections, without spare ones
	shortage shortage
	stopped  bool
}

// New returns a server that is not listening yet. It panics if a handler has an unknown API key or is registered twice
// for a listener type.
func New(o Options) *Server {
	s := &Server{
		opts: o.withDefaults(), conns: make(map[*conn]struct{}), batches: make(chan struct{}, maxBatches),
		needResponder: make(chan *conn), created: time.Now(),
		owners: map[fair.Owner]*ownerState{}, expensiveTurns: newExpensiveTurns(),
	}
	s.running, s.stop = context.WithCancelCause(context.Background())
	s.quotas = map[wire.Scope]*connectionQuota{
		wire.ScopeBroker:     newConnectionQuota(s.opts, wire.ScopeBroker),
		wire.ScopeController: newConnectionQuota(s.opts, wire.ScopeController),
	}
	s.pendingSpares = newPendingConns(s.opts)
	s.log = s.opts.Logger
	s.traffic = newTraffic(s.opts.Requests.BudgetSize)
	s.brokerLimits.Store(&s.opts.Requests)
	s.metrics = newMetrics()
	s.opts.Handlers = slices.Concat([]Handler{s.apiVersions()}, saslHandlers(), s.opts.Handlers)
	s.quota = newClientQuotas(o.Quotas)
	s.handlersFor(wire.ScopeBroker)
	s.handlersFor(wire.ScopeController)
	return s
}

// LatestConnection returns the highest Request.ConnID so far.
func (s *Server) LatestConnection() uint64 { return s.nextConn.Load() }

func (s *Server) handlersFor(scope wire.Scope) handlers {
	hs := make(handlers)
	for _, h := range s.opts.Handlers {
		if h.Scopes&scope == 0 {
			continue
		}
		if _, ok := wire.Lookup(h.Key); !ok || h.Handle == nil {
			panic(fmt.Sprintf("network: handler for API key %d is nil or the key is unknown", h.Key))
		}
		if _, twice := hs[h.Key]; twice {
			panic(fmt.Sprintf("network: two handlers for API key %d", h.Key))
		}
		if h.LargeResponse {
			h = boundResponse(h)
		}
		hs[h.Key] = h
	}
	return hs
}

// Start binds all listeners and starts accepting connections. On failure it closes them and returns a *ListenError.
func (s *Server) Start() error {
	for _, l := range s.opts.Listeners {
		nl, err := s.opts.Listen("tcp", l.Address)
		if err != nil {
			for _, open := range s.listeners {
				_ = open.l.Close() // nothing was accepted on it
			}
			s.listeners = nil
			return &ListenError{Listener: l.Name, Address: l.Address, Err: err}
		}
		ln := &listener{
			name: l.Name, scope: l.Scope, security: l.Security, configured: l.Configured, dedicated: l.Dedicated,
			nodeSecurity: l.NodeSecurity, handlers: s.handlersFor(l.Scope), l: nl,
		}
		if l.Security != nil {
			ln.pending = newPendingConns(s.opts)
		}
		s.listeners = append(s.listeners, ln)
	}
	for _, ln := range s.listeners {
		s.accepting.Go(func() { s.accept(ln) })
	}
	s.serving.Go(s.watchRevocations)
	return nil
}

// Addr returns the bound address of the named listener, or nil if there is no such listener.
func (s *Server) Addr(name string) net.Addr {
	for _, ln := range s.listeners {
		if ln.name == name {
			return ln.l.Addr()
		}
	}
	return nil
}

// Connections returns the number of open connections, without spare ones.
func (s *Server) Connections() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.countedConns()
}

// Shutdown stops accepting, wakes waiting requests, sends their responses and closes all connections. If ctx ends
// first, it aborts the remaining connections and returns ctx's error. It always waits for the server's goroutines.
func (s *Server) Shutdown(ctx context.Context) error {
	s.mu.Lock()
	s.stopped = true
	conns := make([]*conn, 0, len(s.conns))
	for c := range s.conns {
		conns = append(conns, c)
	}
	s.mu.Unlock()
	s.stop(errShutdown)
	for _, ln := range s.listeners {
		_ = ln.l.Close() // stops accept; open connections are unaffected
	}
	s.accepting.Wait()
	for _, c := range conns {
		c.drain(errShutdown)
		_ = c.nc.SetReadDeadline(time.Now()) // wakes the reader; fails only on a closed socket
	}
	done := make(chan struct{})
	go func() {
		s.serving.Wait()
		close(done)
	}()
	select {
	case <-done:
		return nil
	case <-ctx.Done():
	}
	for _, c := range conns {
		c.kill(errShutdown)
	}
	<-done
	return ctx.Err()
}

func (s *Server) peerClosed(c *conn) {
	s.opts.OnPeerClosed(PeerClosed{ConnID: c.id, Listener: c.ln.name, Remote: c.remote})
}

// maxIdleResponders limits the goroutines that wait for a connection to respond on. Reusing them saves growing a new
// stack for each request.
const maxIdleResponders = 32

// startResponder runs c.respond on an idle goroutine, or on a new one.
func (s *Server) startResponder(c *conn) {
	select {
	case s.needResponder <- c:
	default:
		s.serving.Go(func() {
			for ; c != nil; c = s.awaitConn() {
				c.respond()
			}
		})
	}
}

// awaitConn returns the next connection that needs a responder, or nil if the caller must exit.
func (s *Server) awaitConn() *conn {
	defer s.idleResponders.Add(-1)
	if s.idleResponders.Add(1) > maxIdleResponders {
		return nil
	}
	select {
	case c := <-s.needResponder:
		return c
	case <-s.running.Done():
		return nil
	}
}

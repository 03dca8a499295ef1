package network

import (
	"errors"
	"fmt"
	"log/slog"
	"net"
	"syscall"
	"time"

	"github.com/stelelog/stele/internal/base/backoff"
	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/base/quota"
	"github.com/stelelog/stele/internal/protocol/wire"
	"github.com/stelelog/stele/internal/security/authn"
	"github.com/stelelog/stele/internal/telemetry/activity"
)

// Listener is one endpoint that the server opens.
type Listener struct {
	Name    string     // as in listeners, e.g. PLAINTEXT
	Address string     // host:port to bind; port 0 picks a free one
	Scope   wire.Scope // ScopeController for those in controller.listener.names, else ScopeBroker
	// Security is nil if the listener uses neither TLS nor SASL.
	Security *authn.Listener
	// NodeSecurity, unless nil, replaces Security for the connections of nodes; see authn.IsFromNode. Both must use TLS.
	NodeSecurity *authn.Listener
	// Configured, unless nil, is closed when Security has its dynamic settings. Authentication waits for it.
	Configured <-chan struct{}
	// Dedicated marks the inter-broker listener of a broker that has other listeners for clients.
	Dedicated bool
}

// ListenError reports a listener that could not be opened.
type ListenError struct {
	Listener string
	Address  string
	Err      error
}

func (e *ListenError) Error() string {
	switch {
	case errors.Is(e.Err, syscall.EADDRINUSE):
		return fmt.Sprintf(
			"listener %s: %s is in use by another process; stop it, or give the listener another port in listeners",
			e.Listener, e.Address)
	case errors.Is(e.Err, syscall.EADDRNOTAVAIL):
		return fmt.Sprintf("listener %s: %s is not an address of this machine; bind one that is in listeners, and name the one clients use in advertised.listeners",
			e.Listener, e.Address)
	case errors.Is(e.Err, syscall.EACCES):
		return fmt.Sprintf("listener %s: no permission to bind %s; ports below 1024 need privileges", e.Listener,
			e.Address)
	}
	return fmt.Sprintf("listener %s: cannot listen on %s: %v", e.Listener, e.Address, e.Err)
}

func (e *ListenError) Unwrap() error { return e.Err }

type listener struct {
	name         string
	scope        wire.Scope
	security     *authn.Listener
	configured   <-chan struct{}
	pending      *pendingConns // nil if security is
	dedicated    bool
	nodeSecurity *authn.Listener
	handlers     handlers
	l            net.Listener
	created      quota.Bucket // for its max.connection.creation.rate; guarded by Server.mu
}

// accept accepts connections until the listener is closed.
func (s *Server) accept(ln *listener) {
	pause := time.Duration(0)
	for {
		nc, err := ln.l.Accept()
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil {
			// The usual cause is a lack of file descriptors, so an immediate retry would fail too.
			pause = backoff.Next(pause, 5*time.Millisecond, time.Second)
			s.log.Warn("accept failed; retrying", "listener", ln.name, "cause", err, "pause", pause)
			if !chans.Sleep(s.running, pause) {
				return
			}
			continue
		}
		pause = 0
		if s.paceConnection(ln, nc) {
			s.admit(ln, nc)
		}
	}
}

// admit starts serving a connection. One that exceeds a connection limit is closed, or becomes a spare connection.
func (s *Server) admit(ln *listener, nc net.Conn) {
	var ip net.IP
	if a, ok := nc.RemoteAddr().(*net.TCPAddr); ok {
		ip = a.IP
	}
	from := ip.String()
	c := s.newConn(ln, nc, ip)
	if ln.pending != nil {
		ln.pending.awaitSlot(s.running.Done())
	}
	exceeded, ok := s.register(c, from)
	if exceeded.name == "max.connections" && s.evictStalled(ln) {
		exceeded, ok = s.register(c, from)
	}
	if !ok {
		if s.serveSpare(c, exceeded) {
			return
		}
		s.recordRejection(c, exceeded)
		c.kill(errShutdown)
		_ = nc.Close() // nothing was written
		return
	}
	if ln.pending != nil {
		c.pending = ln.pending.add(c, from)
	}
	s.metrics.connectionAccepted(ln.name)
	wire.SetSocketBuffers(nc, s.opts.ReceiveBuffer, s.opts.SendBuffer)
	go s.serve(c)
}

// serve runs a connection that s.serving counts.
func (s *Server) serve(c *conn) {
	defer s.serving.Done()
	defer s.forget(c)
	c.serve()
	if c.spare != nil { // also if it has become one on the way
		c.spare.end()
	}
}

// recordRejection counts and logs a connection that a limit has rejected.
func (s *Server) recordRejection(c *conn, exceeded exceededLimit) {
	s.metrics.connectionRejected(exceeded.name)
	name := exceeded.name
	// The metric counts the limit that follows from the open files and the memory as max.connections, which nobody has set.
	if name == "max.connections" && exceeded.value == s.socketLimit(c.ln) {
		name = activity.SocketLimit
	}
	s.recordConnectionLimit(c.ip, "", name, exceeded.value)
	s.logConnection(slog.LevelInfo, "connection rejected", "listener", c.ln.name, "client", c.remote,
		"owner", c.owner, "limit", exceeded.name, "value", exceeded.value)
}

// register counts a connection, or returns the limit that rejects it.
func (s *Server) register(c *conn, from string) (exceeded exceededLimit, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.stopped:
		return exceededLimit{"shutdown", 0}, false
	case s.countedConns() >= s.socketLimit(c.ln):
		return exceededLimit{"max.connections", s.socketLimit(c.ln)}, false
	}
	if exceeded, ok = s.quotas[c.ln.scope].acquire(c.ln, from); ok {
		s.conns[c] = struct{}{}
		s.serving.Add(1)
	}
	return exceeded, ok
}

package network

import (
	"context"
	"errors"
	"net"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/base/fair"
	"github.com/stelelog/stele/internal/protocol/wire"
	"github.com/stelelog/stele/internal/security"
)

// ownerOf returns whose share a client uses: that of its principal, or of its address if it has not authenticated.
func ownerOf(principal security.Principal, ip net.IP) fair.Owner {
	if principal == security.Anonymous {
		return fair.Owner(ip.String())
	}
	return fair.Owner(principal.String())
}

// Owner returns who is charged for the state that the request creates. For a forwarded request that is the original client.
func (r *Request) Owner() fair.Owner {
	return ownerOf(r.Principal, r.ClientAddr)
}

// ownerState is what the connections of one owner have in common.
type ownerState struct {
	connections int           // with the spare ones; Server.mu guards it
	turns       chan struct{} // one element for each ordinary turn at the CPU
	forwarding  chan struct{} // one element for each request that is on its way to the controller
}

// maxForwarded is how many requests of one owner a broker forwards at a time. The controller serves those of a broker in
// order, on one connection, so an administrator's request waits behind all that were sent before it.
const maxForwarded = 4

// AwaitForwarding waits until the request's owner may forward another request to the controller. Unless it fails, the
// caller must call done after the controller's response. The error is the cause of the end of ctx, or of r.Context.
func (r *Request) AwaitForwarding(ctx context.Context) (done func(), err error) {
	forwarding := r.conn.joined.forwarding
	done = func() { <-forwarding }
	// A request that need not wait is forwarded even if its client has already disconnected.
	select {
	case forwarding <- struct{}{}:
		return done, nil
	default:
	}
	select {
	case forwarding <- struct{}{}:
		return done, nil
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	case <-r.Context().Done():
		return nil, context.Cause(r.Context())
	}
}

// join counts a connection for its owner, which is known from here on. It returns errAboveLimit if the connection must
// be closed.
func (c *conn) join() error {
	s := c.srv
	if c.spare != nil {
		return c.joinAsSpare()
	}
	exceeded, ok := s.takeShare(c)
	if ok {
		return nil
	}
	// The operator may have the same principal or host as the application that has leaked the connections.
	if c.mayAdminister() && s.makeSpare(c, exceeded) {
		return c.joinAsSpare()
	}
	s.recordRejection(c, exceeded)
	return errAboveLimit
}

// takeShare counts a connection in its owner's share of each limit, or returns the limit of which the owner has enough.
func (s *Server) takeShare(c *conn) (exceeded exceededLimit, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if limit := s.socketLimit(c.ln); !s.sockets.Allows(c.owner, 1, int64(limit)) {
		return exceededLimit{"max.connections", limit}, false
	}
	if exceeded, ok := s.quotas[c.ln.scope].allowsOwner(c.ln, c.owner); !ok {
		return exceeded, false
	}
	s.addShare(c, +1)
	s.addToOwner(c)
	c.markUsed(time.Now())
	s.makeRoomInShortage(c)
	return exceededLimit{}, true
}

// addShare changes what the owner of c holds of each limit. The caller holds s.mu.
func (s *Server) addShare(c *conn, change int64) {
	q := s.quotas[c.ln.scope]
	s.sockets.Add(c.owner, change)
	q.byOwner.Add(c.owner, change)
	q.byListener[c.ln.name].byOwner.Add(c.owner, change)
}

// addToOwner gives c the state of its owner. The caller holds s.mu.
func (s *Server) addToOwner(c *conn) {
	state := s.owners[c.owner]
	if state == nil {
		state = &ownerState{turns: make(chan struct{}, ordinaryTurns()), forwarding: make(chan struct{}, maxForwarded)}
		s.owners[c.owner] = state
	}
	state.connections++
	c.joined = state
}

// forget stops counting a connection that has closed.
func (s *Server) forget(c *conn) {
	defer close(c.forgotten)
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.conns, c)
	if c.spare != nil {
		s.spares = slices.DeleteFunc(s.spares, func(open *spare) bool { return open == c.spare })
	} else {
		s.quotas[c.ln.scope].release(c.ln, c.ip.String())
	}
	if c.joined == nil {
		return
	}
	if c.spare == nil {
		s.addShare(c, -1)
	}
	c.joined.connections--
	if c.joined.connections == 0 {
		delete(s.owners, c.owner)
	}
}

var errDisconnected = errors.New("an administrator has disconnected the client")

// DisconnectClients closes the connections to this node's broker listeners that have the given principal and come from
// the given host, and returns their number. An empty principal or a nil host matches all. The request's own connection,
// those of other brokers, and those that have not authenticated yet stay open.
func (r *Request) DisconnectClients(principal string, host net.IP) (closed int) {
	s := r.conn.srv
	s.mu.Lock()
	defer s.mu.Unlock()
	for c := range s.conns {
		isClient := c.joined != nil && c.ln.scope == wire.ScopeBroker && !c.activity.isNode.Load()
		if !isClient || c == r.conn || c.ctx.Err() != nil {
			continue
		}
		hasPrincipal := principal == "" || principal == c.principal()
		if hasPrincipal && (host == nil || host.Equal(c.ip)) {
			c.kill(errDisconnected)
			closed++
		}
	}
	return closed
}

// principal returns the principal of a connection that has joined. Unlike c.identity, which a re-authentication
// replaces, it may be read by any goroutine.
func (c *conn) principal() string {
	if c.owner.IsHost() {
		return security.Anonymous.String()
	}
	return string(c.owner)
}

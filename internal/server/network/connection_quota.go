package network

import (
	"math"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/fair"
	"github.com/stelelog/stele/internal/base/quota"
	"github.com/stelelog/stele/internal/protocol/wire"
)

// reservedSockets is how far controller and dedicated inter-broker listeners may exceed Options.MaxSockets, so that
// clients that exhaust the file descriptors cannot keep other nodes from connecting.
const reservedSockets = 32

// SocketsAboveLimit returns how many more sockets a server may have open than an Options.MaxSockets of maxSockets.
func SocketsAboveLimit(maxSockets int) int { return reservedSockets + maxSpares }

// connectionQuota counts the open connections of all broker listeners, or of all controller listeners. Server.mu
// guards it.
type connectionQuota struct {
	limits config.ConnectionLimits
	connectionCount
	byListener map[string]*connectionCount // has an entry for each listener of the scope
	created    quota.Bucket                // for max.connection.creation.rate
}

// connectionCount counts open connections.
type connectionCount struct {
	total int
	byIP  map[string]int // without zeros
	// byOwner lacks the connections that are still authenticating. Anybody can open those, so they must not reduce the
	// share of a principal.
	byOwner fair.Ledger
}

func (c *connectionCount) add(ip string, change int) {
	c.total += change
	c.byIP[ip] += change
	if c.byIP[ip] == 0 {
		delete(c.byIP, ip)
	}
}

// isFull reports whether a limit rejects a new connection, whoever its owner turns out to be.
func (c *connectionCount) isFull(limit int) bool {
	return c.reachesCeiling(int64(c.total), "", int64(limit))
}

// isFullFor reports whether a limit rejects another connection of an owner.
func (c *connectionCount) isFullFor(owner fair.Owner, limit int) bool {
	return c.reachesCeiling(c.byOwner.Used(), owner, int64(limit))
}

func (c *connectionCount) reachesCeiling(open int64, owner fair.Owner, limit int64) bool {
	// The ceiling is never below the limit, and computing it scans all owners.
	return open >= limit && open >= c.byOwner.Ceiling(owner, limit)
}

// exceededLimit is the setting that rejects a connection, and its value.
type exceededLimit struct {
	name  string
	value int
}

func newConnectionQuota(o Options, scope wire.Scope) *connectionQuota {
	q := &connectionQuota{
		limits: *o.Limits, connectionCount: connectionCount{byIP: map[string]int{}},
		byListener: map[string]*connectionCount{},
	}
	for _, l := range o.Listeners {
		if l.Scope == scope {
			q.byListener[l.Name] = &connectionCount{byIP: map[string]int{}}
		}
	}
	return q
}

// acquire counts a new connection, or returns the limit that rejects it.
func (q *connectionQuota) acquire(ln *listener, ip string) (exceeded exceededLimit, ok bool) {
	if q.isFull(q.limits.Total) && !ln.dedicated { // KIP-402
		return exceededLimit{"max.connections", q.limits.Total}, false
	}
	if n, ok := q.limits.ByListener[ln.name]; ok && q.byListener[ln.name].isFull(n) {
		return exceededLimit{"max.connections", n}, false
	}
	if n := q.limitOf(ip); q.byIP[ip] >= n {
		return exceededLimit{"max.connections.per.ip", n}, false
	}
	q.add(ip, +1)
	q.byListener[ln.name].add(ip, +1)
	return exceededLimit{}, true
}

// allowsOwner reports whether max.connections and the listener's limit admit another connection of an owner.
func (q *connectionQuota) allowsOwner(ln *listener, owner fair.Owner) (exceeded exceededLimit, ok bool) {
	if !ln.dedicated && q.isFullFor(owner, q.limits.Total) {
		return exceededLimit{"max.connections", q.limits.Total}, false
	}
	n, limited := q.limits.ByListener[ln.name]
	if limited && q.byListener[ln.name].isFullFor(owner, n) {
		return exceededLimit{"max.connections", n}, false
	}
	return exceededLimit{}, true
}

// limitOf returns the number of connections that an address may have.
func (q *connectionQuota) limitOf(ip string) int {
	if n, overridden := q.limits.ByIP[ip]; overridden {
		return n
	}
	return q.limits.PerIP
}

// forbids reports whether a limit of 0 applies to a connection. Operators ban an address or close a listener that way,
// so not even a spare connection may get through.
func (q *connectionQuota) forbids(ln *listener, ip string) bool {
	n, limited := q.limits.ByListener[ln.name]
	return q.limits.Total == 0 || q.limitOf(ip) == 0 || (limited && n == 0)
}

func (q *connectionQuota) release(ln *listener, ip string) {
	q.add(ip, -1)
	q.byListener[ln.name].add(ip, -1)
}

// connectionsByListener returns the number of open connections of each listener, without spare ones.
func (s *Server) connectionsByListener() map[string]int {
	s.mu.Lock()
	defer s.mu.Unlock()
	counts := map[string]int{}
	for _, q := range s.quotas {
		for name, open := range q.byListener {
			counts[name] = open.total
		}
	}
	return counts
}

// SetConnectionLimits replaces the limits of the broker listeners. Open connections stay open. Controller listeners
// keep the static limits, so that a dynamic limit that is too low can always be corrected through a controller.
func (s *Server) SetConnectionLimits(limits config.ConnectionLimits) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.quotas[wire.ScopeBroker].limits = limits
}

func (s *Server) socketLimit(ln *listener) int {
	if ln.dedicated || ln.scope == wire.ScopeController {
		return min(s.opts.MaxSockets, math.MaxInt32) + reservedSockets
	}
	return s.opts.MaxSockets
}

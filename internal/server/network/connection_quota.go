package network

import (
	"math"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/quota"
	"github.com/stelelog/stele/internal/protocol/wire"
)

// reservedSockets is how far controller and dedicated inter-broker listeners may exceed Options.MaxSockets, so that
// clients that exhaust the file descriptors cannot keep other nodes from connecting.
const reservedSockets = 32

// connectionQuota counts the open connections of all broker listeners, or of all controller listeners. Server.mu
// guards it.
type connectionQuota struct {
	limits     config.ConnectionLimits
	total      int
	byIP       map[string]int
	byListener map[string]int
	created    quota.Bucket // for max.connection.creation.rate
}

func newConnectionQuota(limits config.ConnectionLimits) *connectionQuota {
	return &connectionQuota{limits: limits, byIP: map[string]int{}, byListener: map[string]int{}}
}

// acquire counts a new connection, or returns the name and value of the limit that rejects it.
func (q *connectionQuota) acquire(ln *listener, ip string) (limit string, value int) {
	if q.total >= q.limits.Total && !ln.dedicated { // KIP-402
		return "max.connections", q.limits.Total
	}
	if n, ok := q.limits.ByListener[ln.name]; ok && q.byListener[ln.name] >= n {
		return "max.connections", n
	}
	n, ok := q.limits.ByIP[ip]
	if !ok {
		n = q.limits.PerIP
	}
	if q.byIP[ip] >= n {
		return "max.connections.per.ip", n
	}
	q.total++
	q.byIP[ip]++
	q.byListener[ln.name]++
	return "", 0
}

func (q *connectionQuota) release(ln *listener, ip string) {
	q.total--
	q.byListener[ln.name]--
	q.byIP[ip]--
	if q.byIP[ip] == 0 {
		delete(q.byIP, ip)
	}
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

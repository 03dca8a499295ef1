package network

import (
	"log/slog"
	"math"
	"net"
	"time"

	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/base/quota"
	"github.com/stelelog/stele/internal/protocol/wire"
	"github.com/stelelog/stele/internal/telemetry/activity"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// paceConnection applies the connection rate limits (KIP-612) to an accepted connection, and reports whether to serve
// it. An address above its quota loses the connection. Above the rate of the broker or the listener, it blocks, so
// further connections wait in the kernel's backlog. Listeners that only nodes use have just their own limit.
func (s *Server) paceConnection(ln *listener, nc net.Conn) bool {
	now, forClients := time.Now(), ln.scope == wire.ScopeBroker && !ln.dedicated
	if forClients && !s.addressWithinQuota(now, ln, nc) {
		_ = nc.Close() // nothing was written
		return false
	}
	var delay time.Duration
	charge := func(b *quota.Bucket, perSecond int) {
		if perSecond < math.MaxInt32 {
			rate := float64(max(perSecond, 1)) // as in Kafka, 0 still admits one connection per second
			b.Refill(now, rate, rate*s.quota.Burst.Seconds())
			b.Take(1)
			delay = max(delay, b.Delay())
		}
	}
	s.mu.Lock()
	q := s.quotas[ln.scope]
	if forClients {
		charge(&q.created, q.limits.Rate)
	}
	if rate, ok := q.limits.RateByListener[ln.name]; ok {
		charge(&ln.created, rate)
	}
	s.mu.Unlock()
	if delay > 0 {
		s.metrics.acceptDelayMillis.Add(uint64(ceilMillis(delay)))
		chans.Sleep(s.running, delay)
	}
	return true
}

func (s *Server) addressWithinQuota(now time.Time, ln *listener, nc net.Conn) bool {
	rules := s.quota.Rules()
	remote, ok := nc.RemoteAddr().(*net.TCPAddr)
	if rules == nil || !ok {
		return true
	}
	ip := remote.IP.String()
	q := quota.ForAddress(rules, ip, s.quota.Host(ip))
	if !q.Applies() || s.quota.meters.TryCharge(now, &q, 1) {
		return true
	}
	s.metrics.connectionRejected(q.Kind.String())
	s.recordConnectionLimit(remote.IP, activity.ConnectionRate, q.Kind.String(), q.Limit)
	s.logConnection(slog.LevelDebug, "connection rejected", "listener", ln.name, "client", remote, "limit", q.Kind,
		"value", q.Limit)
	s.recordThrottle(now, &q, "client at "+ip, events.ThrottleInfo{Host: ip})
	return false
}

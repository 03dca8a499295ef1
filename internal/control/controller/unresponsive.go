package controller

import (
	"slices"
	"time"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/metadata"
)

// minUnresponsiveTimeout is the lower bound of the default of broker.unresponsive.timeout.ms.
const minUnresponsiveTimeout = 2 * time.Second

// Silence is a broker's report that a neighbor does not respond to its pings.
type Silence struct {
	Broker int32
	Epoch  int64
	For    time.Duration
	// LastFetch is when the silent broker last fetched metadata from this controller, or zero.
	LastFetch time.Time
}

// unresponsiveTimeout follows the session timeout by default, because an operator raises that to tolerate pauses.
func (c *Controller) unresponsiveTimeout() time.Duration {
	if c.opt.Static.IsSet(config.BrokerUnresponsiveTimeoutMs) {
		return c.opt.Static.Duration(config.BrokerUnresponsiveTimeoutMs)
	}
	return max(c.sessionTimeout()/4, minUnresponsiveTimeout)
}

// ReportSilence replaces the reports of a broker with those of its heartbeat at now. The next Tick fences a reported
// broker if all its neighbors and this controller have not heard from it for broker.unresponsive.timeout.ms. Reports
// with a stale broker epoch, and those about other brokers than the reporter's neighbors, have no effect.
func (c *Controller) ReportSilence(now time.Time, id int32, epoch int64, reports []Silence) {
	if b, ok := c.img.Broker(id); !ok || b.Epoch != epoch {
		return
	}
	c.Touch(now, id, epoch)
	c.contact(id).silences = reports
	for _, r := range reports {
		// A report about an earlier incarnation says nothing about the current one.
		if b, ok := c.img.Broker(r.Broker); ok && b.Epoch == r.Epoch && c.unresponsive(now, b, r.LastFetch) {
			c.contact(b.ID).unresponsive = now
		}
	}
}

// unresponsive reports whether this controller and all neighbors of b have lost contact with it. One witness is not
// enough, because the fault could be its own, or that of a single link.
func (c *Controller) unresponsive(now time.Time, b *metadata.BrokerRegistration, lastFetch time.Time) bool {
	timeout := c.unresponsiveTimeout()
	k := c.contacts[b.ID]
	// A recent metadata fetch shows that the broker is alive, even if its next heartbeat is not due yet.
	if k == nil || now.Sub(lastFetch) < timeout {
		return false
	}
	quiet := timeout
	if k.offset < 0 {
		// No heartbeat since this controller became active. The broker may have hung with the previous controller, and
		// the election has used up most of the timeout.
		quiet = LostConnectionDelay
	}
	neighbors := c.img.Neighbors(b.ID)
	// Without neighbors there is no witness, and only the session timeout applies.
	if now.Sub(k.last) < quiet || len(neighbors) == 0 {
		return false
	}
	confirms := func(s Silence) bool { return s.Broker == b.ID && s.Epoch == b.Epoch && s.For >= timeout }
	for _, n := range neighbors {
		witness := c.contacts[n.ID]
		// An old report does not count, since the broker may have responded to that neighbor since.
		reportedRecently := witness != nil && now.Sub(witness.last) < timeout
		if !reportedRecently || !slices.ContainsFunc(witness.silences, confirms) {
			return false
		}
	}
	return true
}

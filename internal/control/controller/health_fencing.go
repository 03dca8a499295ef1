package controller

import (
	"slices"
	"time"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// This file has the three detectors after which a broker is fenced, the fastest first: its process has exited, it is
// unresponsive, or its session has expired.

// LostConnectionDelay is the delay before fencing a broker that closed its heartbeat connection and refuses new
// connections.
const LostConnectionDelay = 500 * time.Millisecond

// BrokerConnectionLost records that a broker closed its heartbeat connection. A new incarnation with the same
// directories may then register before the session expires. If BrokerListenerRefused follows, the broker is fenced
// after LostConnectionDelay.
func (c *Controller) BrokerConnectionLost(now time.Time, id int32) {
	if _, ok := c.img.Broker(id); !ok {
		return
	}
	k := c.contact(id)
	k.lost = now
	k.refused = false // an earlier refusal says nothing about this connection
}

// BrokerListenerRefused records that the broker's listener refused a connection after BrokerConnectionLost.
func (c *Controller) BrokerListenerRefused(id int32) {
	// A heartbeat that arrived during the connection attempt has cleared lost, and outweighs the refusal.
	if k := c.contacts[id]; k != nil && !k.lost.IsZero() {
		k.refused = true
	}
}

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
// with a stale broker epoch have no effect. Those about other brokers than the reporter's neighbors count only for judgeLinks.
func (c *Controller) ReportSilence(now time.Time, id int32, epoch int64, reports []Silence) {
	if b, ok := c.img.Broker(id); !ok || b.Epoch != epoch {
		return
	}
	c.Touch(now, id, epoch)
	k := c.contact(id)
	k.silences = reports
	if k.reportingSince.IsZero() {
		k.reportingSince = now
	}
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

// fenceAt returns when and why the broker must be fenced before its session expires. at is zero if there is no reason.
func (k *contact) fenceAt() (at time.Time, cause extension.HealthCause) {
	if k.refused {
		// The process has exited, which is stronger evidence than any report of its neighbors.
		return k.lost.Add(LostConnectionDelay), extension.CauseExited
	}
	return k.unresponsive, extension.CauseUnresponsive
}

// staleBroker returns the first unfenced broker whose session has expired, or nil. It starts a session for any that has
// none.
func (c *Controller) staleBroker(now time.Time) *metadata.BrokerRegistration {
	for id, b := range c.img.Brokers().All() {
		if b.Fenced {
			// A fenced broker cannot be fenced again.
			continue
		}
		k := c.contact(id)
		if k.last.IsZero() {
			// Without a start time, a broker that never sends a heartbeat would stay unfenced for ever.
			k.last = now
		}
		if now.Sub(k.last) >= c.sessionTimeout() {
			return b
		}
	}
	return nil
}

// endSession fences a broker that has failed.
func (o *op) endSession(b *metadata.BrokerRegistration, cause extension.HealthCause) Result {
	o.fence(b)
	d := o.c.departures[b.ID]
	leftISRsNow := d.at.Equal(o.now) // otherwise d is from an earlier failure
	if cause == extension.CauseUnresponsive && leftISRsNow {
		d.silence = min(d.silence, o.c.unresponsiveTimeout()/2) // brokers that hung with it are silent for no longer
		o.c.departures[b.ID] = d
	}
	// End the session, so that a new incarnation can register at once. Its log reports may no longer be true either.
	*o.c.contact(b.ID) = contact{offset: -1}
	return o.splittableResult(Fenced{b.ID, b.Epoch, cause})
}

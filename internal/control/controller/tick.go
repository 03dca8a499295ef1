package controller

import (
	"time"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/metadata"
)

// schedules holds the next run time of each periodic task; zero means never.
type schedules struct {
	noOp      time.Time
	stale     time.Time
	preferred time.Time
	unclean   time.Time
	tokens    time.Time
}

func (s *schedules) begin(now time.Time, static *config.Broker) {
	*s = schedules{}
	s.noOp = now.Add(static.Duration("metadata.max.idle.interval.ms"))
	if static.Duration("metadata.max.idle.interval.ms") == 0 {
		s.noOp = time.Time{}
	}
	s.stale = now.Add(static.Duration("broker.session.timeout.ms") / 8)
	if static.Bool("auto.leader.rebalance.enable") {
		s.preferred = now.Add(static.Duration("leader.imbalance.check.interval.seconds"))
	}
	s.unclean = now.Add(static.Duration("unclean.leader.election.interval.ms"))
	if static.String("delegation.token.secret.key") != "" {
		s.tokens = now.Add(static.Duration("delegation.token.expiry.check.interval.ms"))
	}
}

// NextDeadline returns when Tick is next due, or false if the controller is inactive.
func (c *Controller) NextDeadline() (at time.Time, ok bool) {
	if !c.active {
		return time.Time{}, false
	}
	earliest := func(t time.Time) {
		if !t.IsZero() && (at.IsZero() || t.Before(at)) {
			at = t
		}
	}
	earliest(c.schedules.noOp)
	earliest(c.schedules.stale)
	earliest(c.schedules.preferred)
	earliest(c.schedules.unclean)
	earliest(c.schedules.tokens)
	for id, k := range c.contacts {
		if b, known := c.img.Broker(id); known && !b.Fenced {
			due, _ := k.fenceAt()
			earliest(due)
		}
	}
	return at, !at.IsZero()
}

// Fenced is the Reply of a Tick that fenced a broker.
type Fenced struct {
	Broker int32
	Epoch  int64
	Cause  string
}

// The causes of Fenced.
const (
	CauseExpired      = "its session expired"
	CauseRefused      = "it closed its connection and refuses new ones"
	CauseUnresponsive = "it responds to neither its neighbors nor the controller"
)

// Tick runs the first task that is due at at.Now. The caller replays the records and repeats the call until
// NextDeadline is in the future. The reply is a Fenced or nil.
func (c *Controller) Tick(at At) Result {
	o := c.begin(at)
	now := at.Now
	due := func(t time.Time) bool { return !t.IsZero() && !now.Before(t) }
	if !c.active {
		return Result{}
	}
	for id, b := range c.img.Brokers().All() {
		if k := c.contacts[id]; k != nil && !b.Fenced {
			if at, cause := k.fenceAt(); due(at) {
				return o.endSession(b, cause)
			}
		}
	}
	if due(c.schedules.stale) {
		if b := c.staleBroker(now); b != nil {
			return o.endSession(b, CauseExpired)
		}
		c.schedules.stale = now.Add(c.sessionTimeout() / 8)
	}
	if due(c.schedules.preferred) {
		if !o.preferLeaders() {
			c.schedules.preferred = now.Add(c.opt.Static.Duration("leader.imbalance.check.interval.seconds"))
		}
		return o.result(false, nil)
	}
	if due(c.schedules.unclean) {
		// Set first, because an election that waits for reports moves it forward.
		c.schedules.unclean = now.Add(c.opt.Static.Duration("unclean.leader.election.interval.ms"))
		if o.electUncleanLeaders() {
			c.schedules.unclean = now
		}
		return o.result(false, nil)
	}
	if due(c.schedules.tokens) {
		if !o.expireTokens() {
			c.schedules.tokens = now.Add(c.opt.Static.Duration("delegation.token.expiry.check.interval.ms"))
		}
		return o.result(false, nil)
	}
	if due(c.schedules.noOp) {
		c.schedules.noOp = now.Add(c.opt.Static.Duration("metadata.max.idle.interval.ms"))
		o.add(&metadata.NoOpRecord{})
	}
	return o.result(false, nil)
}

// Resume extends broker sessions by the time that the controller was stalled, for example by SIGSTOP or a slow disk.
// Otherwise it would fence every broker for heartbeats that it could not receive. Call it before Tick.
func (c *Controller) Resume(now time.Time) {
	due := c.schedules.stale
	late := now.Sub(due)
	if !c.active || late < c.sessionTimeout()/8 {
		return
	}
	for _, k := range c.contacts {
		if !k.last.IsZero() && !k.last.After(due) {
			k.last = k.last.Add(late)
		}
	}
	c.schedules.stale = now
}

// staleBroker returns the first unfenced broker whose session has expired, or nil. It starts a session for any that has
// none.
func (c *Controller) staleBroker(now time.Time) *metadata.BrokerRegistration {
	for id, b := range c.img.Brokers().All() {
		if b.Fenced {
			continue
		}
		k := c.contact(id)
		if k.last.IsZero() {
			k.last = now
		}
		if now.Sub(k.last) >= c.sessionTimeout() {
			return b
		}
	}
	return nil
}

// endSession fences a broker that has failed.
func (o *op) endSession(b *metadata.BrokerRegistration, cause string) Result {
	o.fence(b)
	if d := o.c.departures[b.ID]; cause == CauseUnresponsive && d.at.Equal(o.now) {
		d.silence = min(d.silence, o.c.unresponsiveTimeout()/2) // brokers that hung with it are silent for no longer
		o.c.departures[b.ID] = d
	}
	*o.c.contact(b.ID) = contact{offset: -1}
	return o.result(false, Fenced{b.ID, b.Epoch, cause})
}

package controller

import (
	"time"

	"github.com/stelelog/stele/internal/protocol/extension"
)

// A broken link between two running brokers stops more than their replication. A transaction coordinator on one cannot write
// markers to a leader on the other, for as long as both lead anything. So one of the two is demoted, and leaves the ISRs
// until the link works again.

// judgeLinks demotes one end of each link that a broker has reported as broken.
func (o *op) judgeLinks(reporter int32) {
	// A broker that hangs is fenced after half of this time, and needs no demotion.
	brokenAfter := 2 * o.c.unresponsiveTimeout()
	// A broker that returns from an outage still reports the silence of that time, and is still reported for it. Such a
	// report would demote a healthy broker, or double the healthy period of a broker that was demoted during the outage.
	hasJustReturned := func(id int32) bool {
		k := o.c.contacts[id]
		return k != nil && o.now.Sub(k.reportingSince) < brokenAfter
	}
	for _, s := range o.c.contact(reporter).silences {
		mayBeFromOutage := hasJustReturned(reporter) || hasJustReturned(s.Broker)
		if s.For >= brokenAfter && !mayBeFromOutage && o.isLinkOfActiveBrokers(reporter, s) {
			o.demoteForLink(o.worseEnd(reporter, s.Broker))
		}
	}
}

func (o *op) isLinkOfActiveBrokers(reporter int32, s Silence) bool {
	from, isKnown := o.img.Broker(reporter)
	to, isRegistered := o.img.Broker(s.Broker)
	return isKnown && from.Active() && isRegistered && to.Active() && to.Epoch == s.Epoch
}

// worseEnd returns the end of a broken link whose demotion repairs the most.
func (o *op) worseEnd(reporter, silent int32) int32 {
	// The number of links comes first. A broker that is still demoted for an earlier fault may be the healthy end now.
	ofReporter, ofSilent := o.countBrokenLinks(reporter), o.countBrokenLinks(silent)
	switch {
	case ofReporter > ofSilent:
		return reporter
	case ofSilent > ofReporter, o.hasBrokenLink(silent):
		return silent
	case o.hasBrokenLink(reporter), o.isUnreachable(reporter) && !o.isUnreachable(silent):
		return reporter
	}
	return silent
}

// countBrokenLinks returns the number of brokers that do not hear from a broker, or from which it does not hear.
func (o *op) countBrokenLinks(id int32) int {
	others := map[int32]bool{}
	for reporter, k := range o.c.contacts {
		for _, s := range k.silences {
			if !o.isLinkOfActiveBrokers(reporter, s) {
				continue
			}
			if reporter == id {
				others[s.Broker] = true
			} else if s.Broker == id {
				others[reporter] = true
			}
		}
	}
	return len(others)
}

func (o *op) demoteForLink(id int32) {
	// A stalled disk has the same effects and its own cause, which would alternate with this one.
	if o.c.reportsStall(id) || o.affectsMostBrokers(id, o.hasBrokenLink) {
		return
	}
	k := o.c.contact(id)
	if !o.hasBrokenLink(id) {
		o.c.requestReview() // the broker may be demoted already, and have rejoined the ISRs
	}
	k.linkBroken = o.now
	// Without a healthy heartbeat since its demotion, this is still the same fault, and not a relapse.
	if isKnown := o.isUnreachable(id) && k.healthySince.IsZero(); !isKnown {
		b, _ := o.img.Broker(id)
		o.demote(b, extension.CauseUnreachable)
	}
}

// linkMemory is how long a link counts as broken after the last report. A broker repeats its report twice a second.
const linkMemory = 2 * time.Second

// hasBrokenLink reports whether a broker is demoted for a link that is still broken.
func (o *op) hasBrokenLink(id int32) bool {
	k := o.c.contacts[id]
	return k != nil && o.now.Sub(k.linkBroken) < linkMemory
}

package controller

import (
	"slices"
	"time"

	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
)

const (
	// stallConfirmation is how long a broker must have reported a stalled disk before it is demoted. Brokers that share
	// their storage notice its stall at slightly different times, and the first of them must not be singled out.
	stallConfirmation = time.Second

	// A demoted broker leads again after a healthy period, which starts at firstHealthyPeriod and doubles with each
	// relapse. A fault counts as a relapse until relapseMemory after the previous demotion has ended.
	firstHealthyPeriod = 30 * time.Second
	maxHealthyPeriod   = 16 * time.Minute
	relapseMemory      = time.Hour
)

// faultHistory is what the active controller remembers of a broker's earlier faults.
type faultHistory struct {
	// crashes are the times of the latest registrations that followed a crash, oldest first.
	crashes []time.Time
	// lastPeriod is the healthy period of the last demotion, which ended at restored. Both are zero if there was none.
	lastPeriod time.Duration
	restored   time.Time
}

// historyOf returns the history of a broker, and creates it if there is none.
func (c *Controller) historyOf(id int32) *faultHistory {
	h := c.health.history[id]
	if h == nil {
		h = &faultHistory{}
		c.health.history[id] = h
	}
	return h
}

// ReportStalledDisk records whether a log directory of a broker has stalled or is very slow. Call it before Heartbeat.
// A report with a stale broker epoch is ignored.
//
// The report concerns the whole broker. Its fetchers and its clients' requests serve partitions of all directories,
// so one stalled directory holds up the replicas in the others too.
func (c *Controller) ReportStalledDisk(now time.Time, id int32, epoch int64, stalled bool) {
	if b, ok := c.img.Broker(id); !ok || b.Epoch != epoch {
		return
	}
	k := c.contact(id)
	if !stalled {
		k.stalledSince = time.Time{}
	} else if k.stalledSince.IsZero() {
		k.stalledSince = now
	}
}

// reportsStall reports whether the last heartbeat of a broker had a stalled disk, whether or not it was demoted for it.
func (c *Controller) reportsStall(id int32) bool {
	k := c.contacts[id]
	return k != nil && !k.stalledSince.IsZero()
}

// judgeHealth demotes a broker whose heartbeats report a stalled disk, and ends a demotion after the healthy period.
func (o *op) judgeHealth(id int32) {
	b, _ := o.img.Broker(id)
	k := o.c.contact(id)
	switch {
	case !b.Active():
		// A broker that serves nothing neither needs a demotion nor proves that it is healthy.
		k.healthySince = time.Time{}
	case o.c.reportsStall(id):
		confirmed := o.now.Sub(k.stalledSince) >= stallConfirmation
		// Without a healthy heartbeat since its demotion, this is still the same stall, and not a relapse.
		isKnown := b.Demotion.Cause == extension.CauseDiskStalled && k.healthySince.IsZero()
		if confirmed && !isKnown && !o.affectsMostBrokers(id, o.c.reportsStall) {
			o.demote(b, extension.CauseDiskStalled)
		}
	case !b.Demotion.InForce():
	case o.hasBrokenLink(id):
	case k.healthySince.IsZero():
		k.healthySince = o.now
	case o.now.Sub(k.healthySince) >= b.Demotion.HealthyPeriod():
		history := o.c.historyOf(id)
		history.lastPeriod, history.restored = b.Demotion.HealthyPeriod(), o.now
		o.setDemotion(b, extension.Demotion{})
	}
}

// affectsMostBrokers reports whether more than half of the running brokers have the fault that the broker suspect has.
// Its cause is then something that they share, and moving all leadership to the rest would only overload those.
func (o *op) affectsMostBrokers(suspect int32, hasFault func(broker int32) bool) bool {
	running, affected := 1, 1
	for id, b := range o.img.Brokers().All() {
		if id == suspect || b.Fenced {
			continue
		}
		running++
		if hasFault(id) {
			affected++
		}
	}
	return 2*affected > running
}

// demote records a new fault of a broker. The leadership review then moves its leaders.
func (o *op) demote(b *metadata.BrokerRegistration, cause extension.HealthCause) {
	o.setDemotion(b, o.nextDemotion(b, cause))
}

func (o *op) setDemotion(b *metadata.BrokerRegistration, d extension.Demotion) {
	o.c.contact(b.ID).healthySince = time.Time{}
	rec := &metadata.BrokerRegistrationChangeRecord{BrokerID: b.ID, BrokerEpoch: b.Epoch}
	rec.Unknown = append(rec.Unknown, metadata.DemotionTag(d))
	o.add(rec)
}

// nextDemotion returns the demotion for a new fault of a broker.
func (o *op) nextDemotion(b *metadata.BrokerRegistration, cause extension.HealthCause) extension.Demotion {
	previous := b.Demotion.HealthyPeriod()
	if history := o.c.historyOf(b.ID); previous == 0 && o.now.Sub(history.restored) < relapseMemory {
		previous = history.lastPeriod
	}
	period := min(max(2*previous, firstHealthyPeriod), maxHealthyPeriod)
	return extension.Demotion{Cause: cause, HealthyPeriodMs: period.Milliseconds()}
}

// demotionAfterRestart returns the demotion with which a new incarnation of a broker is registered.
func (o *op) demotionAfterRestart(old *metadata.BrokerRegistration, crashed bool) extension.Demotion {
	if !crashed {
		// This is how an operator who has removed the cause ends a long healthy period.
		delete(o.c.health.history, old.ID)
		return extension.Demotion{}
	}
	history := o.c.historyOf(old.ID)
	history.crashes = append(history.crashes, o.now)
	history.crashes = slices.Delete(history.crashes, 0, max(0, len(history.crashes)-extension.CrashLoopCount))
	// A new active controller has not seen the crashes for which its predecessor demoted the broker.
	isInLoop := o.keepsCrashing(old.ID) || old.Demotion.Cause == extension.CauseCrashing
	if !isInLoop || o.mostBrokersKeepCrashing() {
		return old.Demotion
	}
	return o.nextDemotion(old, extension.CauseCrashing)
}

func (o *op) keepsCrashing(id int32) bool {
	history := o.c.health.history[id]
	return history != nil && len(history.crashes) == extension.CrashLoopCount &&
		o.now.Sub(history.crashes[0]) <= extension.InterruptionMemory
}

// mostBrokersKeepCrashing is like affectsMostBrokers, but counts fenced brokers too: those that keep crashing often are.
func (o *op) mostBrokersKeepCrashing() bool {
	affected := 0
	for id := range o.img.Brokers().All() {
		if o.keepsCrashing(id) {
			affected++
		}
	}
	return 2*affected > o.img.Brokers().Len()
}

// replaceUnreachableLeader handles a leader's report that none of its in-sync followers fetches from it any more. If
// they are all healthy, the fault is the leader's: it is demoted, and one of them leads p. Removing them from the ISR
// instead would leave the partition with one copy, on the broker that nobody can replicate from.
//
// It reports whether the leader was replaced. Otherwise the caller shrinks the ISR as the leader has proposed.
func (o *op) replaceUnreachableLeader(topic *metadata.Topic, p *metadata.Partition) (replaced bool) {
	followers := without(p.ISR, p.Leader)
	// If a single follower cannot reach its leader, the fault could be that of either.
	hasWitnesses := len(followers) >= 2 && !slices.ContainsFunc(followers, func(id int32) bool { return !o.isWorking(id) })
	// While there was no active controller, the followers may have been down without being fenced.
	sawFollowersRun := o.now.Sub(o.c.activated) >= o.c.sessionTimeout()
	hasSuccessor := slices.ContainsFunc(followers, func(id int32) bool { return o.handicapOf(p, id) == noHandicap })
	if !hasWitnesses || !sawFollowersRun || !hasSuccessor {
		return false
	}
	if !o.isUnreachable(p.Leader) {
		if o.affectsMostBrokers(p.Leader, o.isUnreachable) {
			return false
		}
		leader, _ := o.img.Broker(p.Leader)
		o.demote(leader, extension.CauseUnreachable)
	}
	rec := o.relieve(topic, p)
	if rec == nil {
		return false
	}
	o.add(rec)
	return true
}

func (o *op) isUnreachable(id int32) bool {
	b, ok := o.img.Broker(id)
	return ok && b.Demotion.Cause == extension.CauseUnreachable
}

// isWorking reports whether a broker has recently sent a heartbeat to this controller, and reported no stalled disk.
func (o *op) isWorking(id int32) bool {
	k := o.c.contacts[id]
	heardRecently := k != nil && k.offset >= 0 && k.lost.IsZero() && o.now.Sub(k.last) < o.c.sessionTimeout()/2
	return heardRecently && !o.c.reportsStall(id)
}

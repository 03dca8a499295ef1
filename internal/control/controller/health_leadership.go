package controller

import (
	"maps"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// The rule for leadership: a replica with a handicap leads only if no other member of the ISR has a smaller one.
//
// Every election applies it; see partitionChange.chooseInSync. It only chooses among the ISR, so it never loses a
// committed record. When a handicap begins or ends, the leadership review runs the elections that are then due.

// handicap says how badly a replica would serve as the leader. A greater one is worse.
type handicap int8

const (
	noHandicap handicap = iota
	// unwanted is a replica that works now, on a broker that is demoted, in maintenance or draining.
	unwanted
	// diskFull is a replica that serves reads, but rejects writes because its directory is down to the disk reserve.
	diskFull
	// diskStalled is a replica that makes its clients wait, on a broker that is demoted for a disk that is still stalled.
	diskStalled
)

// handicapOf returns the handicap of the replica of p on a broker.
func (o *op) handicapOf(p *metadata.Partition, id int32) handicap {
	b, registered := o.img.Broker(id)
	// A report alone takes no leadership away, because most brokers may be reporting. It does rule out getting any.
	stallCounts := id != p.Leader || (registered && b.Demotion.Cause == extension.CauseDiskStalled)
	switch {
	case o.c.reportsStall(id) && stallCounts:
		return diskStalled
	case o.isFull(p, id):
		return diskFull
	case registered && !b.ShouldLead():
		return unwanted
	}
	return noHandicap
}

// explainHandicap returns the end of an error message that says why a replica should not lead, or "" if it may.
func (o *op) explainHandicap(p *metadata.Partition, id int32) string {
	b, registered := o.img.Broker(id)
	switch {
	case !registered || o.handicapOf(p, id) == noHandicap:
		return ""
	case b.Mode != extension.InService:
		return ": its mode is " + string(b.Mode)
	case b.Demotion.InForce():
		return ": it is demoted, because " + b.Demotion.Cause.Description()
	case o.isFull(p, id):
		return ": its log directory is full"
	}
	return ": " + extension.CauseDiskStalled.Description()
}

// leastHandicapped returns the first of the candidates with the smallest handicap. There must be at least one.
func (o *op) leastHandicapped(p *metadata.Partition, candidates []int32) int32 {
	return slices.MinFunc(candidates, func(a, b int32) int { return int(o.handicapOf(p, a) - o.handicapOf(p, b)) })
}

// chooseInSync returns the member of the target ISR that should lead, or metadata.NoLeader if none can.
func (b *partitionChange) chooseInSync() int32 {
	var candidates []int32 // in the order of preference
	if b.how == electPreferred && len(b.replicas) > 0 && b.o.handicapOf(b.p, b.replicas[0]) == noHandicap {
		candidates = append(candidates, b.replicas[0])
	}
	// Keep the leader if possible, because every change interrupts clients.
	if b.p.Leader != metadata.NoLeader {
		candidates = append(candidates, b.p.Leader)
	}
	candidates = append(candidates, b.replicas...)
	leaderCanStay := b.p.Leader != metadata.NoLeader && b.validLeader(b.p.Leader)
	candidates = slices.DeleteFunc(candidates, func(id int32) bool {
		// A replica takes over only once the metadata log has it in the ISR, so that the log shows the election as clean.
		joinsNow := !slices.Contains(b.p.ISR, id)
		return !b.validLeader(id) || (joinsNow && leaderCanStay)
	})
	if len(candidates) == 0 {
		return metadata.NoLeader
	}
	return b.o.leastHandicapped(b.p, candidates)
}

// firstLeader returns the leader of a new partition, whose ISR must not be empty.
func (o *op) firstLeader(rec *metadata.PartitionRecord) int32 {
	p := &metadata.Partition{Replicas: rec.Replicas, Directories: rec.Directories, Leader: metadata.NoLeader}
	if slices.ContainsFunc(rec.ISR, func(id int32) bool { return o.blocksWrites(p, id) }) {
		o.c.requestReview() // takes that replica out of the ISR, if the topic's settings allow it
	}
	return o.leastHandicapped(p, rec.ISR)
}

// blocksWrites reports whether a replica is known to be unable to append. In the ISR, it holds up every write with
// acks=all until replica.lag.time.max.ms has passed.
func (o *op) blocksWrites(p *metadata.Partition, id int32) bool {
	b, registered := o.img.Broker(id)
	isStalled := registered && b.Demotion.Cause == extension.CauseDiskStalled && o.c.reportsStall(id)
	return isStalled || o.hasBrokenLink(id) || o.isFull(p, id)
}

// canSpare reports whether p stays writable without the replica on a broker: its ISR has at least min.insync.replicas
// other members that can append. Otherwise removing that replica would only reduce redundancy.
func (o *op) canSpare(topic *metadata.Topic, p *metadata.Partition, id int32) bool {
	writable := 0
	for _, member := range p.ISR {
		if member != id && o.handicapOf(p, member) <= unwanted {
			writable++
		}
	}
	return writable >= o.settings(topic.Name).minISR
}

// staysOutOfISR reports whether a replica should not be in the ISR of p, although it may have caught up.
func (o *op) staysOutOfISR(topic *metadata.Topic, p *metadata.Partition, id int32) bool {
	return o.blocksWrites(p, id) && o.canSpare(topic, p, id)
}

// relieve returns the change that applies the rule to p, or nil if it holds already.
func (o *op) relieve(topic *metadata.Topic, p *metadata.Partition) *metadata.PartitionChangeRecord {
	if p.Leader == metadata.NoLeader {
		return nil // the election that it waits for will apply the rule
	}
	change := o.change(topic, p)
	change.how = electOnline // never an unclean election: a handicap is no reason to lose records
	if _, isReturning := o.c.health.review.returning[p.Replicas[0]]; isReturning {
		change.how = electPreferred
	}
	losesLeadership := change.chooseInSync() != p.Leader
	change.isr = slices.DeleteFunc(slices.Clone(p.ISR), func(id int32) bool {
		// A leader that its followers cannot reach probably cannot reach its successor either. If it can, it rejoins.
		isCutOff := id == p.Leader && losesLeadership && o.isUnreachable(id) && o.canSpare(topic, p, id)
		return isCutOff || o.staysOutOfISR(topic, p, id)
	})
	if change.chooseInSync() == metadata.NoLeader {
		// The other members are about to leave the ISR themselves. A bad leader is better than none.
		return nil
	}
	return change.build()
}

const (
	// reviewInterval is the pause between reviews while any broker has a handicap or is returning. Much can make another
	// change possible meanwhile, such as a replica that has caught up or a lower min.insync.replicas.
	reviewInterval = 5 * time.Second
	// partitionsPerStep bounds the partitions that one Tick examines. stepPause lets requests run before the next.
	partitionsPerStep = 20_000
	stepPause         = time.Millisecond
	// returnTime is how long a broker whose handicap has ended gets each leadership back as soon as it is in sync.
	// After that, it waits for the periodic preferred election.
	returnTime = 10 * time.Minute
)

// leadershipReview is a pass over all partitions in bounded steps, which applies the rule to each.
type leadershipReview struct {
	// due is when the next step runs, or zero if no review is needed.
	due time.Time
	// next is where the running pass continues. Its topic is empty between passes.
	next kafka.TopicPartition
	// repeat is set if a handicap has changed during the running pass, which may have passed the affected partitions.
	repeat bool
	// returning has the brokers whose handicap has ended, and since when. The time is zero until the next step.
	returning map[int32]time.Time
	// awaited has those of them for which the running pass has found a leadership to return.
	awaited map[int32]bool
}

// requestReview makes the next Tick start a review, or repeats the running one.
func (c *Controller) requestReview() {
	r := &c.health.review
	r.repeat = r.next.Topic != ""
	r.due = c.activated // any time in the past will do
}

// handicapEnded gives a broker its preferred leaderships back.
func (c *Controller) handicapEnded(id int32) {
	c.health.review.returning[id] = time.Time{}
	c.requestReview()
}

// noteBrokerChanges requests a review if a replayed batch has changed a broker that has or had a handicap. before is
// the image without that batch.
func (c *Controller) noteBrokerChanges(before *metadata.Image, changed map[int32]bool) {
	if !c.active {
		return
	}
	for id := range changed {
		was, wasRegistered := before.Broker(id)
		is, isRegistered := c.img.Broker(id)
		switch {
		case !isRegistered:
			// Another machine may get the same ID.
			delete(c.health.history, id)
			delete(c.health.review.returning, id)
		case !is.ShouldLead():
			c.requestReview()
		case wasRegistered && !was.ShouldLead():
			c.handicapEnded(id)
		}
	}
}

// handicappedBrokers returns the active brokers on which any replica may have a handicap.
func (c *Controller) handicappedBrokers() map[int32]bool {
	handicapped := map[int32]bool{}
	for id, b := range c.img.Brokers().All() {
		k := c.contacts[id]
		hasFullDirectory := k != nil && len(k.fullDirs) > 0
		if b.Active() && (!b.ShouldLead() || hasFullDirectory) {
			handicapped[id] = true
		}
	}
	return handicapped
}

// reviewLeadership runs one step of the review, and schedules the next.
func (o *op) reviewLeadership() {
	r := &o.c.health.review
	for id, since := range r.returning {
		if since.IsZero() {
			r.returning[id] = o.now
		} else if o.now.Sub(since) >= returnTime {
			delete(r.returning, id)
		}
	}
	handicapped := o.c.handicappedBrokers()
	r.next = o.relieveFrom(r.next, handicapped)
	r.due = o.now.Add(stepPause)
	if r.next.Topic != "" {
		return
	}
	if r.repeat {
		r.repeat = false
		return
	}
	maps.DeleteFunc(r.returning, func(id int32, _ time.Time) bool { return !r.awaited[id] })
	clear(r.awaited)
	r.due = time.Time{}
	if len(handicapped) > 0 || len(r.returning) > 0 {
		r.due = o.now.Add(reviewInterval)
	}
}

// relieveFrom applies the rule to the partitions from start on, as far as one step may. It returns where the next step
// starts, or the zero value after the last partition.
func (o *op) relieveFrom(start kafka.TopicPartition, handicapped map[int32]bool) (next kafka.TopicPartition) {
	var recs []metadata.Record
	defer func() { o.add(recs...) }()
	examined := 0
	for name, topic := range o.img.Topics().From(start.Topic) {
		first := int32(0)
		if name == start.Topic {
			first = start.Partition
		}
		for id, p := range topic.Partitions().From(first) {
			if examined == partitionsPerStep || len(recs) == recordsPerRun {
				return kafka.TopicPartition{Topic: name, Partition: id}
			}
			examined++
			_, isReturning := o.c.health.review.returning[p.Replicas[0]]
			mayReturn := isReturning && p.Leader != p.Replicas[0]
			if mayReturn {
				o.c.health.review.awaited[p.Replicas[0]] = true
			} else if !slices.ContainsFunc(p.ISR, func(member int32) bool { return handicapped[member] }) {
				continue
			}
			if rec := o.relieve(topic, p); rec != nil {
				recs = append(recs, rec)
			}
		}
	}
	return kafka.TopicPartition{}
}

package controller

import (
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
)

const noBroker int32 = -1

// The ElectionType values of ElectLeaders.
const (
	requestPreferred int8 = 0
	requestUnclean   int8 = 1
)

// logCondition says whether a broker that leaves its ISRs still has all records that it acknowledged.
type logCondition int8

const (
	// logsIntact lets the broker's replicas become or stay eligible leaders (KIP-966).
	logsIntact logCondition = iota
	// logsMayBeShorter also removes them from the ELRs, because unflushed records may be lost.
	logsMayBeShorter
)

// eachPartition calls f for every partition in the cluster. It is a full scan, so keep it off frequent request paths.
func (o *op) eachPartition(f func(*metadata.Topic, *metadata.Partition)) {
	for _, topic := range o.img.Topics().All() {
		for _, p := range topic.Partitions().All() {
			f(topic, p)
		}
	}
}

// leaveISRs removes a broker from all ISRs and leaderships.
func (o *op) leaveISRs(broker int32, logs logCondition) {
	var recs []metadata.Record
	left := map[kafka.TopicIDPartition]bool{}
	losesEligibility := logs == logsMayBeShorter && o.img.ELREnabled()
	o.eachPartition(func(topic *metadata.Topic, p *metadata.Partition) {
		leavesELR := losesEligibility && slices.Contains(p.ELR, broker)
		if !slices.Contains(p.ISR, broker) && !leavesELR {
			return
		}
		change := o.change(topic, p)
		change.leaving = broker
		change.isr = without(p.ISR, broker)
		if losesEligibility {
			change.unclean = []int32{broker}
		}
		if o.settings(topic.Name).synced {
			change.keepSilentEligible()
		}
		if rec := change.build(); rec != nil {
			recs = append(recs, rec)
		}
		if !leavesELR && change.elr {
			left[change.key()] = true
		}
	})
	// Remember the ISRs, in case their other members turn out to have stopped at the same time; see stoppedWith. A
	// broker that was in none, such as a fenced one that registers again, keeps its earlier departure.
	if len(left) > 0 {
		o.c.departures[broker] = departure{at: o.now, silence: o.c.sessionTimeout() / 2, partitions: left}
	}
	o.add(recs...)
}

// takeLeaderless runs elections for the leaderless partitions of a broker that is being unfenced.
func (o *op) takeLeaderless(broker int32) {
	var recs []metadata.Record
	o.eachPartition(func(topic *metadata.Topic, p *metadata.Partition) {
		if p.Leader != metadata.NoLeader || !slices.Contains(p.Replicas, broker) {
			// A returning broker does not take over from a working leader. Preferred elections do that later.
			return
		}
		change := o.change(topic, p)
		change.returning = broker
		if rec := change.build(); rec != nil {
			recs = append(recs, rec)
		}
	})
	o.add(recs...)
}

// leadsAny reports whether a broker leads any partition.
func leadsAny(img *metadata.Image, broker int32) bool {
	for _, topic := range img.Topics().All() {
		for _, p := range topic.Partitions().All() {
			if p.Leader == broker {
				return true
			}
		}
	}
	return false
}

// PartitionOutcome is the outcome for one partition: nil Err for success.
type PartitionOutcome struct {
	Topic     string
	Partition int32
	Err       *Error
}

// ElectLeadersReply holds the ElectLeaders results in request order.
type ElectLeadersReply struct{ Partitions []PartitionOutcome }

// ElectLeaders runs preferred (type 0) or unclean (type 1) elections (KIP-460). Nil topics selects all partitions and
// omits ELECTION_NOT_NEEDED results.
func (c *Controller) ElectLeaders(at At, req *kmsg.ElectLeadersRequest) Result {
	o := c.begin(at)
	if req.ElectionType != requestPreferred && req.ElectionType != requestUnclean {
		return failed(errorf(ErrInvalidRequest, "election type %d is not known", req.ElectionType))
	}
	elect := o.electPreferredLeader
	if req.ElectionType == requestUnclean {
		elect = o.electAnyLeader
	}
	var reply ElectLeadersReply
	if req.Topics == nil {
		o.eachPartition(func(topic *metadata.Topic, p *metadata.Partition) {
			// A request for all partitions would otherwise list nearly every partition of the cluster.
			if err := elect(topic, p); err == nil || err.Err != ErrElectionNotNeeded {
				reply.Partitions = append(reply.Partitions, PartitionOutcome{topic.Name, p.ID, err})
			}
		})
		return o.splittableResult(reply)
	}
	for _, t := range req.Topics {
		for _, id := range t.Partitions {
			outcome := PartitionOutcome{Topic: t.Topic, Partition: id}
			if topic, p, known := o.partition(t.Topic, id); known {
				outcome.Err = elect(topic, p)
			} else {
				outcome.Err = errorf(ErrUnknownTopicOrPartition, "no partition %s-%d", t.Topic, id)
			}
			reply.Partitions = append(reply.Partitions, outcome)
		}
	}
	return o.splittableResult(reply)
}

// partition returns a partition and its topic, with the operation's changes so far.
func (o *op) partition(name string, id int32) (topic *metadata.Topic, p *metadata.Partition, known bool) {
	topic, known = o.img.Topic(name)
	if !known {
		return nil, nil, false
	}
	p, known = topic.Partition(id)
	return topic, p, known
}

// electPreferredLeader makes the first replica the leader, if that loses no records.
func (o *op) electPreferredLeader(topic *metadata.Topic, p *metadata.Partition) *Error {
	preferred := p.Replicas[0]
	if p.Leader == preferred {
		return &Error{Err: ErrElectionNotNeeded}
	}
	change := o.change(topic, p)
	change.how = electPreferred
	rec := change.build()
	if rec == nil || rec.Leader != preferred {
		// The election may have fallen back to another replica. The client did not ask for that, so nothing is written.
		return errorf(ErrPreferredLeaderNotAvailable, "broker %d cannot lead %s-%d%s", preferred, topic.Name, p.ID,
			o.explainHandicap(p, preferred))
	}
	o.add(rec)
	return nil
}

// electAnyLeader gives a leaderless partition a leader, even if that loses records.
func (o *op) electAnyLeader(topic *metadata.Topic, p *metadata.Partition) *Error {
	if p.Leader != metadata.NoLeader {
		return &Error{Err: ErrElectionNotNeeded}
	}
	change := o.change(topic, p)
	change.how = electRequested
	rec := change.build()
	if rec == nil || rec.Leader == metadata.LeaderUnchanged {
		return errorf(ErrEligibleLeadersNotAvailable, "no replica of %s-%d is on a live broker with its log directory "+
			"online; restore one, or reassign the partition to another broker and elect again to restart it empty",
			topic.Name, p.ID)
	}
	o.add(rec)
	return nil
}

// recordsPerRun limits the records of one periodic task run. An unfinished task runs again immediately.
const recordsPerRun = 1000

// preferLeaders elects preferred leaders where possible and reports whether work remains.
func (o *op) preferLeaders() (more bool) {
	var recs []metadata.Record
	o.eachPartition(func(topic *metadata.Topic, p *metadata.Partition) {
		preferred := p.Replicas[0]
		if more || p.Leader == preferred {
			return
		}
		if !slices.Contains(p.ISR, preferred) || o.handicapOf(p, preferred) != noHandicap {
			return
		}
		change := o.change(topic, p)
		change.how = electPreferred
		rec := change.build()
		switch {
		case rec == nil || rec.Leader != preferred:
			// It is in the ISR but cannot lead, as when it is the last member and is fenced.
		case len(recs) == recordsPerRun:
			more = true
		default:
			recs = append(recs, rec)
		}
	})
	o.add(recs...)
	return more
}

// electUncleanLeaders gives a leader to leaderless partitions of topics that permit unclean elections.
func (o *op) electUncleanLeaders() (more bool) {
	var recs []metadata.Record
	o.eachPartition(func(topic *metadata.Topic, p *metadata.Partition) {
		if more || p.Leader != metadata.NoLeader || !o.settings(topic.Name).unclean {
			return
		}
		rec := o.change(topic, p).build()
		switch {
		case rec == nil:
			// No replica can lead, or the election waits for log reports.
		case len(recs) == recordsPerRun:
			more = true
		default:
			recs = append(recs, rec)
		}
	})
	o.add(recs...)
	return more
}

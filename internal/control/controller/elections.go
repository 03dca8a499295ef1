package controller

import (
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
)

const noBroker int32 = -1

// eachPartition calls f for every partition in the cluster. It is a full scan, so keep it off frequent request paths.
func (o *op) eachPartition(f func(*metadata.Topic, *metadata.Partition)) {
	for _, topic := range o.img.Topics().All() {
		for _, p := range topic.Partitions().All() {
			f(topic, p)
		}
	}
}

// leaveISRs removes a broker from all ISRs and leaderships. If unclean is set, it may have lost data and also leaves
// the ELRs (KIP-966).
func (o *op) leaveISRs(broker int32, unclean bool) {
	var recs []metadata.Record
	left := map[kafka.TopicIDPartition]bool{}
	o.eachPartition(func(topic *metadata.Topic, p *metadata.Partition) {
		inELR := unclean && o.img.ELREnabled() && slices.Contains(p.ELR, broker)
		if !slices.Contains(p.ISR, broker) && !inELR {
			return
		}
		b := o.change(topic, p, broker, noBroker)
		b.isr = without(p.ISR, broker)
		if unclean && b.elr {
			b.unclean = []int32{broker}
		}
		if rec := b.build(); rec != nil {
			recs = append(recs, rec)
		}
		if !inELR && b.elr {
			left[b.key()] = true
		}
	})
	if len(left) > 0 {
		o.c.departures[broker] = departure{o.now, o.c.sessionTimeout() / 2, left}
	}
	o.add(recs...)
}

// takeLeaderless runs elections for the leaderless partitions of a broker that is being unfenced.
func (o *op) takeLeaderless(broker int32) {
	var recs []metadata.Record
	o.eachPartition(func(topic *metadata.Topic, p *metadata.Partition) {
		if p.Leader != metadata.NoLeader || !slices.Contains(p.Replicas, broker) {
			return
		}
		if rec := o.change(topic, p, noBroker, broker).build(); rec != nil {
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
	w := c.begin(at)
	if req.ElectionType != 0 && req.ElectionType != 1 {
		return failed(errorf(ErrInvalidRequest, "election type %d is not known", req.ElectionType))
	}
	var reply ElectLeadersReply
	if req.Topics == nil {
		w.eachPartition(func(topic *metadata.Topic, p *metadata.Partition) {
			if err := w.electOne(topic, p, req.ElectionType); err == nil || err.Err != ErrElectionNotNeeded {
				reply.Partitions = append(reply.Partitions, PartitionOutcome{topic.Name, p.ID, err})
			}
		})
		return w.result(false, reply)
	}
	for _, t := range req.Topics {
		for _, id := range t.Partitions {
			outcome := PartitionOutcome{Topic: t.Topic, Partition: id}
			topic, known := w.img.Topic(t.Topic)
			if known {
				var p *metadata.Partition
				if p, known = topic.Partition(id); known {
					outcome.Err = w.electOne(topic, p, req.ElectionType)
				}
			}
			if !known {
				outcome.Err = errorf(ErrUnknownTopicOrPartition, "no partition %s-%d", t.Topic, id)
			}
			reply.Partitions = append(reply.Partitions, outcome)
		}
	}
	return w.result(false, reply)
}

func (o *op) electOne(topic *metadata.Topic, p *metadata.Partition, kind int8) *Error {
	if kind == 0 && p.Leader == p.Replicas[0] || kind == 1 && p.Leader != metadata.NoLeader {
		return &Error{Err: ErrElectionNotNeeded}
	}
	b := o.change(topic, p, noBroker, noBroker)
	b.how = electPreferred
	if kind == 1 {
		b.how = electRequested
	}
	rec := b.build()
	if rec == nil || rec.Leader == metadata.LeaderUnchanged || kind == 0 && rec.Leader != p.Replicas[0] {
		if kind == 0 {
			return errorf(ErrPreferredLeaderNotAvailable, "broker %d cannot lead %s-%d", p.Replicas[0], topic.Name,
				p.ID)
		}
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
		if more || p.Leader == p.Replicas[0] || !slices.Contains(p.ISR, p.Replicas[0]) || o.isFull(p, p.Replicas[0]) {
			return
		}
		b := o.change(topic, p, noBroker, noBroker)
		b.how = electPreferred
		rec := b.build()
		switch {
		case rec == nil || rec.Leader != p.Replicas[0]:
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
		rec := o.change(topic, p, noBroker, noBroker).build()
		switch {
		case rec == nil:
		case len(recs) == recordsPerRun:
			more = true
		default:
			recs = append(recs, rec)
		}
	})
	o.add(recs...)
	return more
}

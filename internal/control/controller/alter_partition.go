package controller

import (
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
)

// AlteredPartition is one partition's new state or error. With ErrNewLeaderElected the change was still applied.
type AlteredPartition struct {
	TopicID   kafka.UUID
	Partition int32
	State     *metadata.Partition
	Err       *Error
}

// AlterPartitionReply holds the AlterPartition results in request order.
type AlterPartitionReply struct{ Partitions []AlteredPartition }

// AlterPartition applies ISR changes proposed by partition leaders (KIP-497).
func (c *Controller) AlterPartition(at At, req *kmsg.AlterPartitionRequest) Result {
	w := c.begin(at)
	if _, err := w.checkEpoch(req.BrokerID, req.BrokerEpoch); err != nil {
		return failed(err)
	}
	var reply AlterPartitionReply
	for _, t := range req.Topics {
		id := kafka.UUID(t.TopicID)
		topic, known := w.img.TopicByID(id)
		if req.Version < 2 {
			if topic, known = w.img.Topic(t.Topic); known {
				id = topic.ID
			}
		}
		for i := range t.Partitions {
			r := &t.Partitions[i]
			out := AlteredPartition{TopicID: id, Partition: r.Partition}
			switch {
			case !known && req.Version < 2:
				out.Err = errorf(ErrUnknownTopicOrPartition, "no topic %s", t.Topic)
			case !known:
				out.Err = errorf(ErrUnknownTopicID, "no topic has id %s", id)
			default:
				out.State, out.Err = w.alterOne(req, topic, r)
			}
			reply.Partitions = append(reply.Partitions, out)
		}
	}
	return w.result(false, reply)
}

func (o *op) checkEpoch(broker int32, epoch int64) (*metadata.BrokerRegistration, *Error) {
	b, ok := o.img.Broker(broker)
	if !ok {
		return nil, errorf(ErrStaleBrokerEpoch, "broker %d is not registered", broker)
	}
	if b.Epoch != epoch {
		return nil, errorf(ErrStaleBrokerEpoch, "broker %d has epoch %d, not %d", broker, b.Epoch, epoch)
	}
	return b, nil
}

func (o *op) alterOne(
	req *kmsg.AlterPartitionRequest, topic *metadata.Topic, r *kmsg.AlterPartitionRequestTopicPartition,
) (*metadata.Partition, *Error) {
	p, ok := topic.Partition(r.Partition)
	if !ok {
		return nil, errorf(ErrUnknownTopicOrPartition, "no partition %s-%d", topic.Name, r.Partition)
	}
	// An earlier item of the same request may have changed it.
	p, _ = o.img.Partition(topic.Name, p.ID)
	isr := newISR(req.Version, r)
	if err := o.checkAlter(req.BrokerID, p, r, isr); err != nil {
		return nil, err
	}
	b := o.change(topic, p, noBroker, noBroker)
	b.isr = make([]int32, 0, len(isr))
	for _, m := range isr {
		if !slices.Contains(p.ISR, m.BrokerID) && o.canSpare(topic, p, m.BrokerID) {
			return nil, errorf(ErrIneligibleReplica, "the log directory on broker %d is full", m.BrokerID)
		}
		b.isr = append(b.isr, m.BrokerID)
	}
	if req.Version >= 1 {
		b.recovery = r.LeaderRecoveryState
	}
	rec := b.build()
	if rec == nil {
		return p, nil
	}
	o.add(rec)
	changed, _ := o.img.Partition(topic.Name, p.ID)
	if changed.Leader != req.BrokerID {
		return changed, errorf(ErrNewLeaderElected, "%s-%d is led by %d at epoch %d now", topic.Name, p.ID,
			changed.Leader, changed.LeaderEpoch)
	}
	return changed, nil
}

// newISR returns the proposed ISR. Before version 3, broker epochs are -1.
func newISR(
	version int16, r *kmsg.AlterPartitionRequestTopicPartition,
) []kmsg.AlterPartitionRequestTopicPartitionNewEpochISR {
	if version >= 3 {
		return r.NewEpochISR
	}
	out := make([]kmsg.AlterPartitionRequestTopicPartitionNewEpochISR, len(r.NewISR))
	for i, id := range r.NewISR {
		out[i].BrokerID, out[i].BrokerEpoch = id, -1
	}
	return out
}

func (o *op) checkAlter(
	sender int32, p *metadata.Partition, r *kmsg.AlterPartitionRequestTopicPartition,
	isr []kmsg.AlterPartitionRequestTopicPartitionNewEpochISR,
) *Error {
	switch {
	case r.LeaderEpoch > p.LeaderEpoch:
		return errorf(ErrNotController, "leader epoch %d is newer than this controller's %d", r.LeaderEpoch,
			p.LeaderEpoch)
	case r.PartitionEpoch > p.PartitionEpoch:
		return errorf(ErrNotController, "partition epoch %d is newer than this controller's %d", r.PartitionEpoch,
			p.PartitionEpoch)
	case r.LeaderEpoch < p.LeaderEpoch:
		return errorf(ErrFencedLeaderEpoch, "leader epoch is %d, not %d", p.LeaderEpoch, r.LeaderEpoch)
	case sender != p.Leader:
		return errorf(ErrInvalidRequest, "broker %d is not the leader, %d is", sender, p.Leader)
	case r.PartitionEpoch < p.PartitionEpoch:
		return errorf(ErrInvalidUpdateVersion, "partition epoch is %d, not %d", p.PartitionEpoch, r.PartitionEpoch)
	}
	for i, m := range isr {
		if !slices.Contains(p.Replicas, m.BrokerID) {
			return errorf(ErrInvalidRequest, "broker %d is not a replica", m.BrokerID)
		}
		for _, before := range isr[:i] {
			if before.BrokerID == m.BrokerID {
				return errorf(ErrInvalidRequest, "the ISR names broker %d twice", m.BrokerID)
			}
		}
	}
	ids := make([]int32, len(isr))
	for i, m := range isr {
		ids[i] = m.BrokerID
	}
	// Unlike in Kafka, a leader may resign by removing only itself. Another member is then elected.
	resigns := len(ids) > 0 && slices.Equal(ids, without(p.ISR, sender))
	switch {
	case !slices.Contains(ids, sender) && !resigns:
		return errorf(ErrInvalidRequest, "the ISR lacks the leader")
	case r.LeaderRecoveryState == metadata.Recovering && len(isr) > 1:
		return errorf(ErrInvalidRequest, "the ISR has more than one member while the leader recovers")
	case p.RecoveryState == metadata.Recovered && r.LeaderRecoveryState == metadata.Recovering:
		return errorf(ErrInvalidRequest, "leader recovery state cannot change from RECOVERED to RECOVERING")
	case r.LeaderRecoveryState != metadata.Recovered && r.LeaderRecoveryState != metadata.Recovering:
		return errorf(ErrInvalidRequest, "leader recovery state %d is not known", r.LeaderRecoveryState)
	}
	for _, m := range isr {
		b, ok := o.img.Broker(m.BrokerID)
		switch {
		case !ok:
			return errorf(ErrIneligibleReplica, "broker %d is not registered", m.BrokerID)
		case b.Fenced:
			return errorf(ErrIneligibleReplica, "broker %d is fenced", m.BrokerID)
		case b.InControlledShutdown:
			return errorf(ErrIneligibleReplica, "broker %d is shutting down", m.BrokerID)
		case m.BrokerEpoch != -1 && m.BrokerEpoch != b.Epoch:
			return errorf(ErrIneligibleReplica, "broker %d has epoch %d, not %d", m.BrokerID, b.Epoch, m.BrokerEpoch)
		}
	}
	return nil
}

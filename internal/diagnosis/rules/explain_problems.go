package rules

import (
	"slices"
	"time"

	"github.com/stelelog/stele/internal/admin/groups"
	"github.com/stelelog/stele/internal/base/kafka"
)

// Facts returns the part of GroupSnapshot.Progress that Kafka's own APIs provide.
func (x *Explanation) Facts() *Group {
	g := &Group{
		Name: x.Group, Coordinator: x.Coordinator, Share: x.Protocol == groups.ShareProtocol, Members: x.Members,
		Thorough: true,
	}
	for _, p := range x.Partitions {
		position := PositionOf(groups.PartitionLag{
			Topic: p.Topic, Partition: p.Partition, CommittedOffset: p.CommittedOffset, LogStart: p.LogStart,
			HighWatermark: p.HighWatermark, Lag: p.Lag, InGaps: p.InGaps, LagTime: p.LagTime, Ignored: p.Ignored,
		}, p.Leader)
		if p.HighWatermark < 0 {
			position.Leader = -1 // it has failed to respond once already
		}
		if p.OpenProducer >= 0 {
			position.Transaction = Producer(p.OpenProducer, p.OpenTransactionalID)
		}
		g.Positions = append(g.Positions, position)
	}
	return g
}

// Diagnose applies the rules on a group. It does not change the snapshot.
func (s *GroupSnapshot) Diagnose() Explanation {
	x, facts := s.State, s.Progress
	x.Partitions = slices.Clone(x.Partitions)
	history := NewHistory(s.Events, x.At, s.Since)
	history.Applications = s.Applications
	x.Problems = append([]Finding{},
		slices.Concat(history.Denials(facts), history.stopped(facts), history.Diagnose(facts), history.unassigned(facts))...)
	x.observe(s)
	x.applyEvents(s.Events, history.Resets(facts), s.Since)
	consumed, troubled := facts.Consumed(), map[kafka.TopicPartition]string{}
	mayBeReading := map[kafka.TopicPartition]bool{}
	for _, problem := range x.Problems {
		switch problem.Check {
		case GroupStalled, GroupBlocked, GroupFallingBehind:
			for _, at := range problem.Partitions {
				troubled[at], mayBeReading[at] = problem.Check, problem.MayBeReading
			}
		case GroupRebalancing: // it names the partition in which one member after another has made no progress
			for _, at := range problem.Partitions {
				troubled[at] = GroupStalled
			}
		}
	}
	x.ManualAssignment = len(x.Members) == 0 && len(consumed) > 0
	for i := range x.Partitions {
		p := &x.Partitions[i]
		p.consumedManually = x.ManualAssignment && consumed[p.TopicPartition()]
		p.trouble, p.mayBeReading = troubled[p.TopicPartition()], mayBeReading[p.TopicPartition()]
		if progress := facts.Positions[i].Progress; progress != nil && progress.Offset == p.CommittedOffset {
			p.CommittedSince = new(x.At.Add(-time.Duration(progress.ChangedMs) * time.Millisecond))
		}
	}
	x.diagnose()
	return x
}

func (x *Explanation) hasProblem(kind string) bool {
	return slices.ContainsFunc(x.Problems, func(p Finding) bool { return p.Check == kind })
}

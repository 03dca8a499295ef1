package group

import (
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// unassigned returns the partitions that were added to a topic after the leader of a classic group had assigned that
// topic, sorted, and at most extension.MaxUnassigned. In other types of group, the coordinator assigns new partitions.
func (s *Shard) unassigned(group string) (partitions []kafka.TopicPartition) {
	g, isClassic := s.replicated.groups.Get(group)
	if !isClassic || g.ProtocolType != consumerProtocolType {
		return nil
	}
	highest := map[string]int32{}
	for _, m := range g.Members {
		assigned, isReadable := assignedPartitions(m.Assignment)
		if len(m.Assignment) > 0 && !isReadable {
			return nil // this member may have any partition
		}
		for _, tp := range assigned {
			highest[tp.Topic] = max(highest[tp.Topic], tp.Partition)
		}
	}
	for _, name := range sortedKeys(highest) {
		topic, exists := s.image.Topic(name)
		if !exists {
			continue
		}
		for p := int64(highest[name]) + 1; p < int64(topic.NumPartitions()) && len(partitions) < extension.MaxUnassigned; p++ {
			tp := kafka.TopicPartition{Topic: name, Partition: int32(p)}
			// A partition with an offset is not new. It has no owner while a cooperative rebalance moves it.
			if _, hasOffset := s.replicated.offset(group, tp); !hasOffset {
				partitions = append(partitions, tp)
			}
		}
	}
	return partitions
}

package group

import (
	"maps"
	"slices"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// CommittedState returns the stored and the pending offsets as of the high watermark, for a restore point.
func (s *Shard) CommittedState() (state extension.CoordinatorState) {
	for id, table := range s.replicated.offsets {
		group := extension.GroupState{Group: id}
		table.CommittedKeys(func(tp kafka.TopicPartition) {
			entry, _ := table.Committed(tp)
			if offset, isCurrent := s.offsetInPoint(tp, entry.OffsetCommitValue); isCurrent {
				group.Offsets = append(group.Offsets, offset)
			}
		})
		state.Groups = append(state.Groups, group)
	}
	byRecordOffset := map[int64]extension.PendingOffset{}
	for producerID, table := range s.replicated.pending {
		table.CommittedKeys(func(key offsetKey) {
			pending, _ := table.Committed(key)
			stored, isStored := s.replicated.committedOffset(key.group, key.TopicPartition)
			if isStored && stored.recordOffset > pending.recordOffset {
				return // a later commit takes precedence, even if the transaction commits; see endTxn
			}
			if offset, isCurrent := s.offsetInPoint(key.TopicPartition, pending.OffsetCommitValue); isCurrent {
				byRecordOffset[pending.recordOffset] = extension.PendingOffset{
					ProducerID: producerID, Group: key.group, GroupOffset: offset,
				}
			}
		})
	}
	for _, recordOffset := range slices.Sorted(maps.Keys(byRecordOffset)) {
		state.Pending = append(state.Pending, byRecordOffset[recordOffset])
	}
	return state
}

// offsetInPoint converts a committed offset. isCurrent is false if the offset is unset, or its topic was deleted.
func (s *Shard) offsetInPoint(tp kafka.TopicPartition, v *OffsetCommitValue) (_ extension.GroupOffset, isCurrent bool) {
	topic, exists := s.image.Topic(tp.Topic)
	if !exists {
		return extension.GroupOffset{}, false
	}
	ofEarlierTopic := v.TopicID != kafka.ZeroUUID && v.TopicID != topic.ID
	return extension.GroupOffset{
		TopicID: topic.ID, Partition: tp.Partition, Offset: v.Offset, LeaderEpoch: v.LeaderEpoch, Metadata: v.Metadata,
	}, v.Offset >= 0 && !ofEarlierTopic
}

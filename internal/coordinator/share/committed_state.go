package share

import "github.com/stelelog/stele/internal/protocol/extension"

// CommittedState returns the share partitions that have a start offset as of the high watermark, for a restore point.
func (s *Shard) CommittedState() (state extension.CoordinatorState) {
	byGroup := map[string][]extension.GroupOffset{}
	s.states.CommittedKeys(func(key Key) {
		committed, _ := s.states.Committed(key)
		if committed.StartOffset == Unset {
			return
		}
		offset := extension.GroupOffset{
			TopicID: key.TopicID, Partition: key.Partition, Offset: committed.StartOffset, LeaderEpoch: Unset,
		}
		for _, r := range committed.Ranges {
			offset.Deliveries = append(offset.Deliveries,
				extension.DeliveryRange{First: r.First, Last: r.Last, State: int8(r.State), Count: r.Count})
		}
		byGroup[key.Group] = append(byGroup[key.Group], offset)
	})
	for group, offsets := range byGroup {
		state.Groups = append(state.Groups, extension.GroupState{Group: group, Share: true, Offsets: offsets})
	}
	return state
}

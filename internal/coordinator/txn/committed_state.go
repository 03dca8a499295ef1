package txn

import "github.com/stelelog/stele/internal/protocol/extension"

// CommittedState returns the transactional IDs, and the transactions that are in the state PrepareCommit as of the high watermark, for a restore
// point. The shard must be loaded.
func (s *Shard) CommittedState() extension.CoordinatorState {
	committing := map[string][]int64{}
	for id := range s.sending {
		m, exists := s.committed(id)
		if !exists || m.State != PrepareCommit {
			continue
		}
		for i, p := range m.Partitions {
			if isFirstOfTopic := i == 0 || m.Partitions[i-1].Topic != p.Topic; isFirstOfTopic {
				committing[p.Topic] = append(committing[p.Topic], m.ProducerID)
			}
		}
	}
	state := extension.CoordinatorState{Committing: committing}
	s.ids.CommittedKeys(func(id string) { state.TransactionalIDs = append(state.TransactionalIDs, id) })
	return state
}

package group

import "github.com/stelelog/stele/internal/base/kafka"

// checkConsumerCommitter validates the member and epoch of a commit. An earlier epoch is accepted for partitions that
// the member has owned since that epoch (KIP-1251).
func (s *Shard) checkConsumerCommitter(g *consumerGroup, c committer) error {
	if c.generation < 0 && len(g.members.Newest()) == 0 {
		return nil // commit from an admin client or a standalone consumer
	}
	if c.transactional && c.generation < 0 && c.memberID == "" && c.instanceID == nil {
		return nil // producers before KIP-447 send no group metadata
	}
	m, ok := g.members.Get(c.memberID)
	if !ok {
		return ErrUnknownMemberID
	}
	stale := ErrStaleMemberEpoch
	switch {
	case m.Classic != nil, c.transactional && c.version < 6:
		stale = ErrIllegalGeneration
	case !c.transactional && c.version < 9:
		return ErrUnsupportedVersion
	}
	current := g.currentOf(c.memberID)
	if c.generation == current.Epoch {
		return nil
	}
	if c.generation > current.Epoch || c.generation < 0 {
		return stale
	}
	has := ownershipOf(current.Assigned, current.Epoch)
	for p, epoch := range ownershipOf(current.Revoking, current.Epoch) {
		has[p] = epoch
	}
	for _, t := range c.partitions {
		id := t.TopicID
		if topic, ok := s.image.Topic(t.Topic); ok && id == [16]byte{} {
			id = topic.ID
		}
		for _, p := range t.Partitions {
			if since, ok := has[kafka.TopicIDPartition{TopicID: id, Partition: p.Partition}]; !ok ||
				since > c.generation {
				return stale
			}
		}
	}
	return nil
}

// checkFetcher validates the member id and epoch of an OffsetFetch in a consumer or streams group.
func (s *Shard) checkFetcher(req FetchRequest) error {
	if req.From == nil || req.From.MemberID == nil && req.From.Epoch < 0 {
		return nil
	}
	if streams := s.replicated.streams[req.Group]; streams.exists() {
		return streams.checkFetcher(req.From)
	}
	g := s.replicated.consumers[req.Group]
	if !g.exists() {
		return nil
	}
	m, ok := g.members.Get(deref(req.From.MemberID))
	switch {
	case !ok:
		return ErrUnknownMemberID
	case g.currentOf(*req.From.MemberID).Epoch == req.From.Epoch:
		return nil
	case m.Classic != nil:
		return ErrIllegalGeneration
	}
	return ErrStaleMemberEpoch
}

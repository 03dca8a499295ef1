package group

import (
	"maps"

	"github.com/stelelog/stele/internal/base/kafka"
)

// checkConsumerCommitter validates the member and epoch of a commit. An earlier epoch is accepted for partitions that
// the member has owned since that epoch (KIP-1251).
func (s *Shard) checkConsumerCommitter(g *consumerGroup, c committer) error {
	if c.needsNoMember(g.empty()) {
		return nil
	}
	m, ok := g.members.Get(c.memberID)
	if !ok {
		return ErrUnknownMemberID
	}
	current := g.currentOf(c.memberID)
	epochs := memberEpochs{current: current.Epoch, classic: m.Classic != nil}
	return epochs.checkCommit(c, func() bool { return s.ownedSinceCommitEpoch(current, c) })
}

// ownedSinceCommitEpoch reports whether a member has owned all partitions of a commit since the commit's epoch.
func (s *Shard) ownedSinceCommitEpoch(current *ConsumerCurrentValue, c committer) bool {
	has := ownershipOf(current.Assigned, current.Epoch)
	maps.Copy(has, ownershipOf(current.Revoking, current.Epoch))
	for _, t := range c.partitions {
		id := t.TopicID
		if topic, ok := s.image.Topic(t.Topic); ok && id == [16]byte{} {
			id = topic.ID
		}
		for _, p := range t.Partitions {
			if since, ok := has[kafka.TopicIDPartition{TopicID: id, Partition: p.Partition}]; !ok ||
				since > c.generation {
				return false
			}
		}
	}
	return true
}

// checkFetcher validates the member id and epoch of an OffsetFetch in a consumer or streams group.
func (s *Shard) checkFetcher(req FetchRequest) error {
	if req.From == nil || (req.From.MemberID == nil && req.From.Epoch < 0) {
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
	if !ok {
		return ErrUnknownMemberID
	}
	epochs := memberEpochs{current: g.currentOf(*req.From.MemberID).Epoch, classic: m.Classic != nil}
	return epochs.checkFetch(req.From.Epoch)
}

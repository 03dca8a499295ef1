package group

import (
	"slices"
	"sync"
	"time"
	"unique"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/saturate"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// A committer is the group identity that a commit request claims.
type committer struct {
	group         string
	generation    int32
	memberID      string
	instanceID    *string
	transactional bool
	version       int16
	partitions    []kmsg.OffsetCommitRequestTopic
	// unknownGroup is the error for an unknown group in this request version.
	unknownGroup error
	client       RequestContext
}

// OffsetCommit handles an OffsetCommit request. The caller must have removed unknown and unauthorized topics, and
// filled in topic names and ids. client.Owner is charged for the group. The rest of client is needed only if the
// request names no member.
func (s *Shard) OffsetCommit(now time.Time, to ReplyTo, client RequestContext, req *kmsg.OffsetCommitRequest) Effects {
	var fx Effects
	c := committer{
		req.Group, req.Generation, req.MemberID, req.InstanceID, false, req.Version, req.Topics, ErrIllegalGeneration,
		client,
	}
	if req.Version >= 9 {
		c.unknownGroup = ErrGroupIDNotFound
	}
	expires := int64(-1)
	if req.RetentionTimeMillis >= 0 && req.Version >= 2 && req.Version <= 4 {
		expires = saturate.Add(now.UnixMilli(), req.RetentionTimeMillis)
	}
	fx.ReplyAfterCommit(to, s.store(now, &fx, c, expires, req.Topics))
	return fx
}

// TxnOffsetCommit stores offsets in a transaction, once the transaction itself has been checked. The records
// are one transactional batch of the producer; they become visible with its commit marker.
func (s *Shard) TxnOffsetCommit(now time.Time, to ReplyTo, client RequestContext, req *kmsg.TxnOffsetCommitRequest) Effects {
	fx := Effects{ProducerID: req.ProducerID, ProducerEpoch: req.ProducerEpoch, HasProducer: true}
	c := committer{
		req.Group, req.Generation, req.MemberID, req.InstanceID, true, req.Version, nil, ErrIllegalGeneration,
		client,
	}
	if req.Version >= 6 {
		c.unknownGroup = ErrGroupIDNotFound
	}
	topics := make([]kmsg.OffsetCommitRequestTopic, len(req.Topics))
	for i, t := range req.Topics {
		topics[i] = kmsg.OffsetCommitRequestTopic{Topic: t.Topic, TopicID: t.TopicID}
		for _, p := range t.Partitions {
			topics[i].Partitions = append(topics[i].Partitions, kmsg.OffsetCommitRequestTopicPartition{
				Partition: p.Partition, Offset: p.Offset, LeaderEpoch: p.LeaderEpoch, Metadata: p.Metadata,
			})
		}
	}
	c.partitions = topics
	reply := s.store(now, &fx, c, -1, topics)
	if fx.Records == nil {
		fx = Effects{} // nothing to write in the transaction
	}
	fx.ReplyAfterCommit(to, reply)
	return fx
}

// store validates a commit and writes an offset for each accepted partition.
func (s *Shard) store(
	now time.Time, fx *Effects, c committer, expires int64, topics []kmsg.OffsetCommitRequestTopic,
) *CommitReply {
	groupErr := s.checkCommitter(now, c)
	memberCommits := s.commitTimesOf(c.group, c.memberID)
	if memberCommits != nil && groupErr == nil {
		memberCommits.add(now)
	}
	owner := unique.Make(c.client.Owner).Value() // see OffsetCommitValue.Owner
	adds := int64(0)                             // bytes added by this commit
	// A partition without a history takes that of the group. Starting from zero, a partition that a nightly job reads for
	// the first time would make the whole group steady.
	groupUptime := sync.OnceValue(func() int32 { return s.groupUptimeAt(now, c.group, memberCommits) })
	reply := &CommitReply{Topics: make([]CommittedTopic, len(topics))}
	for i, t := range topics {
		results := make([]PartitionResult, len(t.Partitions))
		mirrorPeriod := s.mirrorOf(t.Topic).Period()
		topicErr := groupErr
		if topicErr == nil && s.image.WritesStopped(t.Topic) {
			topicErr = ErrCommitsStopped
		}
		for k, p := range t.Partitions {
			metadata := deref(p.Metadata)
			err := topicErr
			if err == nil && utf16Len(metadata) > max(s.config.maxSizes().OffsetMetadata, 0) {
				err = ErrOffsetMetadataTooLarge
			}
			value := &OffsetCommitValue{
				Offset:          p.Offset,
				LeaderEpoch:     p.LeaderEpoch,
				Metadata:        metadata,
				CommitTimestamp: now.UnixMilli(),
				ExpireTimestamp: expires,
				TopicID:         t.TopicID,
				Owner:           owner,
				MirrorPeriod:    mirrorPeriod,
			}
			if err == nil {
				more := offsetBytes(c.group, t.Topic, value)
				old, hasOld := s.replicated.offset(c.group, kafka.TopicPartition{Topic: t.Topic, Partition: p.Partition})
				if hasOld && old.NetUptimeMs != 0 {
					value.NetUptimeMs = old.uptimeAt(now, memberCommits)
				} else {
					value.NetUptimeMs = groupUptime()
				}
				// A pending offset is held in addition to the stored one.
				if hasOld && !c.transactional {
					more -= offsetBytes(c.group, t.Topic, old.OffsetCommitValue)
				}
				if adds += max(more, 0); more > 0 && !s.held.admit(c.group, owner, adds) {
					err = ErrInvalidCommitOffsetSize
				}
			}
			results[k] = PartitionResult{p.Partition, err}
			if err != nil {
				continue
			}
			s.noteCommit(fx, c, kafka.TopicPartition{Topic: t.Topic, Partition: p.Partition}, value)
			fx.Append(&OffsetCommitRecord{Group: c.group, Topic: t.Topic, Partition: p.Partition, Value: value})
		}
		reply.Topics[i] = CommittedTopic{t.Topic, t.TopicID, results}
	}
	return reply
}

// utf16Len is the length of a Java string with these characters.
func utf16Len(s string) int {
	n := 0
	for _, r := range s {
		n++
		if r > 0xffff {
			n++
		}
	}
	return n
}

// checkCommitter validates the member and generation of a commit. A non-transactional commit also renews the session.
func (s *Shard) checkCommitter(now time.Time, c committer) error {
	if consumers := s.replicated.consumers[c.group]; consumers.exists() {
		return s.checkConsumerCommitter(consumers, c)
	}
	if s.replicated.shares[c.group].exists() {
		return ErrGroupIDNotFound
	}
	g := s.group(now, c.group)
	if streams := s.replicated.streams[c.group]; streams.exists() && g == nil {
		return streams.checkCommitter(c)
	}
	if g == nil && !s.replicated.hasOffsets(c.group) {
		if c.generation >= 0 {
			return c.unknownGroup
		}
		return nil
	}
	empty := g == nil || g.state == Empty
	if c.generation < 0 && empty {
		return nil // an administrator, or a consumer with manual assignment
	}
	if c.generation < 0 && c.memberID == "" && c.instanceID == nil {
		if c.transactional {
			return nil // producers before KIP-447 send no group metadata
		}
		return ErrUnknownMemberID
	}
	if g == nil {
		return ErrUnknownMemberID
	}
	m, err := g.checkMember(c.memberID, c.instanceID)
	switch {
	case err != nil:
		return err
	case c.generation != g.generation:
		return ErrIllegalGeneration
	case c.transactional:
		return nil
	case g.state == CompletingRebalance:
		return ErrRebalanceInProgress
	}
	s.restartSession(now, g, m)
	return nil
}

// A FetchRequest selects one group's offsets: those in Topics, or all.
type FetchRequest struct {
	Group  string
	All    bool
	Topics []FetchTopic
	// From identifies the requesting member, which is validated in KIP-848 and streams groups. It may be nil.
	From *Fetcher
}

// A Fetcher is the member id and epoch in an OffsetFetch request.
type Fetcher struct {
	MemberID *string
	Epoch    int32
}

// A FetchTopic selects partitions of a topic. If TopicID is set, offsets stored with a different topic id are hidden.
type FetchTopic struct {
	Topic      string
	TopicID    [16]byte // zero if unknown
	Partitions []int32
}

// FetchCommitted returns the offsets below the high watermark, ignoring open transactions. An unknown group has no
// offsets, so the shard must be fully loaded.
func (s *Shard) FetchCommitted(req FetchRequest) *FetchReply {
	if err := s.checkFetcher(req); err != nil {
		return &FetchReply{Group: req.Group, Err: err}
	}
	return s.fetch(req, (*offsetTable).CommittedKeys, s.replicated.committedOffset,
		func(kafka.TopicPartition) bool { return false })
}

// FetchStable replies with the newest offsets once they are replicated, and with ErrUnstableOffsetCommit for partitions
// in an open transaction (KIP-447).
func (s *Shard) FetchStable(to ReplyTo, req FetchRequest) Effects {
	var fx Effects
	if err := s.checkFetcher(req); err != nil {
		fx.ReplyAfterCommit(to, &FetchReply{Group: req.Group, Err: err})
		return fx
	}
	newestKeys := func(t *offsetTable, f func(kafka.TopicPartition)) {
		for tp := range t.Newest() {
			f(tp)
		}
	}
	fx.ReplyAfterCommit(to, s.fetch(req, newestKeys, s.replicated.offset, func(tp kafka.TopicPartition) bool {
		return s.isUnstable(offsetKey{req.Group, tp})
	}))
	return fx
}

func (s *Shard) fetch(req FetchRequest, keys func(*offsetTable, func(kafka.TopicPartition)),
	offset func(string, kafka.TopicPartition) (offsetEntry, bool),
	unstable func(kafka.TopicPartition) bool) *FetchReply {
	visibleOffset := func(tp kafka.TopicPartition) (offsetEntry, bool) {
		entry, exists := offset(req.Group, tp)
		return entry, exists && !s.isHidden(offsetKey{req.Group, tp}, entry.OffsetCommitValue)
	}
	topics := req.Topics
	if req.All {
		var all []kafka.TopicPartition
		if t := s.replicated.offsets[req.Group]; t != nil {
			keys(t, func(tp kafka.TopicPartition) {
				if _, isVisible := visibleOffset(tp); isVisible {
					all = append(all, tp)
				}
			})
		}
		topics = byTopic(all)
	}
	reply := &FetchReply{Group: req.Group, Topics: make([]FetchedTopic, len(topics))}
	for i, t := range topics {
		f := FetchedTopic{Topic: t.Topic, TopicID: t.TopicID, Partitions: make([]FetchedPartition, len(t.Partitions))}
		for k, partition := range t.Partitions {
			tp := kafka.TopicPartition{Topic: t.Topic, Partition: partition}
			p := FetchedPartition{Partition: partition, Offset: -1, LeaderEpoch: -1}
			entry, ok := visibleOffset(tp)
			if !ok {
				entry, ok = s.undeletedOffset(req.Group, tp)
			}
			switch {
			case unstable(tp):
				p.Err = ErrUnstableOffsetCommit
			case ok && (t.TopicID == [16]byte{} || entry.TopicID == [16]byte{} || entry.TopicID == t.TopicID):
				p.Offset, p.LeaderEpoch, p.Metadata = entry.Offset, entry.LeaderEpoch, entry.Metadata
				// A consumer names its partitions. A request for all is from a tool, which must work during a failover.
				if undecided := s.limitToMirrored(tp, entry.OffsetCommitValue, &p); undecided && !req.All {
					return &FetchReply{Group: req.Group, Err: ErrPromotionPending}
				}
				if req.All && entry.TopicID != [16]byte{} {
					f.TopicID = entry.TopicID
				}
			}
			f.Partitions[k] = p
		}
		reply.Topics[i] = f
	}
	return reply
}

// byTopic sorts partitions and groups them by topic.
func byTopic(partitions []kafka.TopicPartition) []FetchTopic {
	slices.SortFunc(partitions, kafka.TopicPartition.Compare)
	var topics []FetchTopic
	for _, tp := range partitions {
		if n := len(topics); n == 0 || topics[n-1].Topic != tp.Topic {
			topics = append(topics, FetchTopic{Topic: tp.Topic})
		}
		last := &topics[len(topics)-1]
		last.Partitions = append(last.Partitions, tp.Partition)
	}
	return topics
}

// OffsetDelete removes offsets of a group, but not of topics to which it is subscribed.
func (s *Shard) OffsetDelete(now time.Time, to ReplyTo, req *kmsg.OffsetDeleteRequest) Effects {
	var fx Effects
	g, consumers := s.group(now, req.Group), s.replicated.consumers[req.Group]
	if req.Group == "" {
		fx.ReplyAfterCommit(to, &OffsetDeleteReply{Err: ErrInvalidGroupID})
		return fx
	}
	streams := s.replicated.streams[req.Group]
	if g == nil && !consumers.exists() && !streams.exists() && !s.replicated.hasOffsets(req.Group) {
		fx.ReplyAfterCommit(to, &OffsetDeleteReply{Err: ErrGroupIDNotFound})
		return fx
	}
	subscribes := func(string) bool { return false }
	if consumers.exists() {
		subscribes = consumers.subscribes
	} else if streams.exists() {
		subscribes = streams.subscribes
	}
	if g != nil && g.state != Empty {
		if g.protocolType != consumerProtocolType {
			fx.ReplyAfterCommit(to, &OffsetDeleteReply{Err: ErrNonEmptyGroup})
			return fx
		}
		subscribes = g.subscription().has
	}
	reply := &OffsetDeleteReply{Topics: make([]CommittedTopic, len(req.Topics))}
	for i, t := range req.Topics {
		changed := false
		results := make([]PartitionResult, len(t.Partitions))
		for k, p := range t.Partitions {
			results[k].Partition = p.Partition
			if subscribes(t.Topic) {
				results[k].Err = ErrGroupSubscribedToTopic
				continue
			}
			tp := kafka.TopicPartition{Topic: t.Topic, Partition: p.Partition}
			_, stored := s.replicated.offset(req.Group, tp)
			if stored || s.replicated.isOpen(req.Group, tp) {
				s.removeOffset(&fx, req.Group, tp, events.OffsetDeleted, "")
				changed = true
			}
		}
		if changed {
			reply.ChangedTopics = append(reply.ChangedTopics, t.Topic)
		}
		reply.Topics[i] = CommittedTopic{Topic: t.Topic, Partitions: results}
	}
	fx.ReplyAfterCommit(to, reply)
	return fx
}

func offsetTombstone(group string, tp kafka.TopicPartition) *OffsetCommitRecord {
	return &OffsetCommitRecord{Group: group, Topic: tp.Topic, Partition: tp.Partition}
}

// partitionsOf lists the partitions for which a group has an offset, stored or pending, in order.
func (s *Shard) partitionsOf(group string) []kafka.TopicPartition {
	var partitions []kafka.TopicPartition
	if t := s.replicated.offsets[group]; t != nil {
		for tp := range t.Newest() {
			partitions = append(partitions, tp)
		}
	}
	for tp := range s.replicated.open[group] {
		if _, stored := s.replicated.offset(group, tp); !stored {
			partitions = append(partitions, tp)
		}
	}
	slices.SortFunc(partitions, kafka.TopicPartition.Compare)
	return partitions
}

// StoredOffsets returns the newest offsets of all groups in no order, without those of open transactions. kept has the
// copies of the offsets of deleted topics.
func (s *Shard) StoredOffsets() (offsets []OffsetCommitRecord, kept []KeptOffsetRecord) {
	for group, table := range s.replicated.offsets {
		for tp, entry := range table.Newest() {
			offsets = append(offsets, OffsetCommitRecord{group, tp.Topic, tp.Partition, entry.OffsetCommitValue})
		}
	}
	for key, value := range s.replicated.kept.Newest() {
		kept = append(kept, *key.record(value))
	}
	return offsets, kept
}

// GroupsWithOffsets lists the groups that have a stored or pending offset, in order.
func (s *Shard) GroupsWithOffsets() []string {
	groups := sortedKeys(s.replicated.offsets)
	for group := range s.replicated.open {
		if _, ok := s.replicated.offsets[group]; !ok {
			groups = append(groups, group)
		}
	}
	slices.Sort(groups)
	return groups
}

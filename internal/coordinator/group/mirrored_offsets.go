package group

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"
	"unique"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// A mirror link copies the committed offsets of its source. The coordinator decides which of them to store, because
// only it knows what consumers have done here. See docs/design/mirroring.md.

func (v *OffsetCommitValue) mirrored() bool { return metadata.IsMirrorOwner(v.Owner) }

func (v *OffsetCommitValue) origin(mirror *metadata.MirroredTopic) extension.OffsetOrigin {
	return mirror.OriginOf(v.Owner, v.MirrorPeriod)
}

// mirrorOf returns the state of a topic that is or was mirrored, and nil for any other.
func (s *Shard) mirrorOf(name string) *metadata.MirroredTopic {
	if s.image.MirroredTopics().Len() == 0 {
		return nil
	}
	topic, exists := s.image.Topic(name)
	if !exists {
		return nil
	}
	return s.image.MirroredTopic(topic.ID)
}

// mirroredPartition returns the name of a partition, or ErrNotMirrored unless it is a read-only mirror of the link.
func (s *Shard) mirroredPartition(link string, id kafka.UUID, partition int32) (kafka.TopicPartition, error) {
	topic, exists := s.image.TopicByID(id)
	mirror := s.image.MirroredTopic(id)
	if !exists || !mirror.ReadOnly() || mirror.Link != link {
		return kafka.TopicPartition{}, ErrNotMirrored
	}
	if _, exists := topic.Partition(partition); !exists {
		return kafka.TopicPartition{}, ErrNotMirrored
	}
	return kafka.TopicPartition{Topic: topic.Name, Partition: partition}, nil
}

// A MirrorReply is the result of MirrorOffsets. Err is the first error of any offset; the other offsets are stored.
type MirrorReply struct{ Err error }

// Failed implements Response.
func (*MirrorReply) Failed(err error) Response { return &MirrorReply{Err: err} }

// MirrorOffsets stores offsets that a link has read at its source. An offset of -1 removes an earlier copy. It skips
// the partitions in which a client has committed since the topic became a mirror. Whether the group has members does
// not matter: they may read other topics, or be left over from before a failover.
//
// The errors are ErrNotMirrored and those of a client's commit.
func (s *Shard) MirrorOffsets(now time.Time, to ReplyTo, link string, copied extension.GroupState) Effects {
	fx := Effects{Splittable: true}
	group, reply := copied.Group, &MirrorReply{}
	if s.replicated.shares[group].exists() {
		reply.Err = wrongTypeError(group, ShareType, ConsumerType)
		fx.ReplyAfterCommit(to, reply)
		return fx
	}
	owner := unique.Make(metadata.MirrorOwner(link)).Value()
	adds := int64(0) // bytes added by this request
	for _, o := range copied.Offsets {
		tp, err := s.mirroredPartition(link, o.TopicID, o.Partition)
		if err != nil || !s.acceptsCopy(group, tp, o) {
			reply.Err = cmp.Or(reply.Err, err)
			continue
		}
		if o.Offset < 0 {
			s.removeOffset(&fx, group, tp, events.OffsetDeleted, "the source of the link "+link+" no longer has it")
			continue
		}
		value := &OffsetCommitValue{
			Offset: o.Offset, LeaderEpoch: o.LeaderEpoch, Metadata: o.Metadata, CommitTimestamp: now.UnixMilli(),
			ExpireTimestamp: -1, TopicID: o.TopicID, Owner: owner,
		}
		growth := offsetBytes(group, tp.Topic, value)
		if old, replaces := s.replicated.offset(group, tp); replaces {
			growth -= offsetBytes(group, tp.Topic, old.OffsetCommitValue)
		}
		adds += max(growth, 0)
		switch {
		case utf16Len(value.Metadata) > max(s.config.maxSizes().OffsetMetadata, 0):
			reply.Err = cmp.Or(reply.Err, ErrOffsetMetadataTooLarge)
		case growth > 0 && !s.held.admit(group, owner, adds):
			reply.Err = cmp.Or(reply.Err, ErrInvalidCommitOffsetSize)
		default:
			fx.Append(&OffsetCommitRecord{Group: group, Topic: tp.Topic, Partition: tp.Partition, Value: value})
		}
	}
	fx.ReplyAfterCommit(to, reply)
	return fx
}

// acceptsCopy reports whether the copy of a source's offset, or its removal, should be written.
func (s *Shard) acceptsCopy(group string, tp kafka.TopicPartition, copied extension.GroupOffset) bool {
	mirror := s.image.MirroredTopic(copied.TopicID)
	current, stored := s.replicated.offset(group, tp)
	switch {
	case s.isPendingOnMirror(offsetKey{group, tp}, mirror):
		// The copy would be the later record, and so take precedence when the transaction commits. That is right only
		// for a transaction that was left open before a reversal.
		return false
	case !stored:
		return copied.Offset >= 0
	case current.mirrored():
		// A copy follows the source in both directions.
		return current.Offset != copied.Offset || current.LeaderEpoch != copied.LeaderEpoch ||
			current.Metadata != copied.Metadata
	}
	// A group that committed here before the reversal has failed over since, unless the source does not know it.
	return current.origin(mirror) == extension.OffsetSetBeforeReversal && copied.Offset >= 0
}

// isPendingOnMirror reports whether an open transaction has committed the offset since the topic became a mirror.
func (s *Shard) isPendingOnMirror(key offsetKey, mirror *metadata.MirroredTopic) bool {
	if !s.replicated.isOpen(key.group, key.TopicPartition) {
		return false
	}
	for _, offsets := range s.replicated.pending {
		if pending, exists := offsets.Get(key); exists && pending.origin(mirror) == extension.OffsetSetOnMirror {
			return true
		}
	}
	return false
}

// keepsCopy reports whether an offset must not expire because a link has copied it. The link removes such an offset
// when the source does. Its retention period starts with the promotion, however long the source was away before.
func (s *Shard) keepsCopy(now time.Time, topic string, v *OffsetCommitValue) bool {
	mirror := s.mirrorOf(topic)
	if mirror == nil || !v.mirrored() {
		return false
	}
	return mirror.ReadOnly() || now.Sub(time.UnixMilli(mirror.Promotion.Time)) < s.config.OffsetsRetention
}

// GroupsOfLink returns the groups that have offsets in the mirrored or promoted topics of a link, with those offsets as
// of the high watermark. For a share group it returns the partitions, whose offsets the share coordinators have.
func (s *Shard) GroupsOfLink(link string) (groups []extension.LocalGroup) {
	for _, id := range sortedKeys(s.replicated.offsets) {
		group := extension.LocalGroup{Group: id, HasMembers: s.replicated.hasMembers(id)}
		for _, tp := range s.partitionsOf(id) {
			mirror := s.mirrorOf(tp.Topic)
			entry, stored := s.replicated.committedOffset(id, tp)
			if !stored || mirror == nil || mirror.Link != link {
				continue
			}
			offset := extension.GroupOffset{
				TopicID: mirror.ID, Partition: tp.Partition, Offset: entry.Offset, LeaderEpoch: entry.LeaderEpoch,
				Metadata: entry.Metadata,
			}
			group.Offsets = append(group.Offsets, extension.LocalOffset{GroupOffset: offset, Origin: entry.origin(mirror)})
		}
		groups = append(groups, group)
	}
	for _, id := range sortedKeys(s.replicated.shares) {
		shares := s.replicated.shares[id]
		group := extension.LocalGroup{Group: id, Share: true, HasMembers: !shares.empty()}
		for _, p := range slices.SortedFunc(maps.Keys(s.ShareGroups().stateOf(shares).initialized()), comparePartitions) {
			if mirror := s.image.MirroredTopic(p.TopicID); mirror != nil && mirror.Link == link {
				offset := extension.GroupOffset{TopicID: p.TopicID, Partition: p.Partition, Offset: -1, LeaderEpoch: -1}
				group.Offsets = append(group.Offsets, extension.LocalOffset{GroupOffset: offset})
			}
		}
		groups = append(groups, group)
	}
	return slices.DeleteFunc(groups, func(g extension.LocalGroup) bool { return len(g.Offsets) == 0 })
}

// BeginCopy is BeginReset for a mirror link. The group may have members, and keeps its epoch: the share coordinators
// decide for each partition whether to accept the copy. It fails with ErrNotMirrored unless all partitions follow the link.
func (sg ShareGroups) BeginCopy(now time.Time, to ReplyTo, link, id string, partitions []kafka.TopicIDPartition) Effects {
	return sg.step(now, to, id, true, func(g *shareGroup, reply *ShareReply, fx *Effects) {
		state, value := sg.stateOf(g), g.groupValue()
		var missing []kafka.TopicIDPartition
		for _, p := range partitions {
			_, reply.Err = sg.s.mirroredPartition(link, p.TopicID, p.Partition)
			if reply.Err != nil {
				return
			}
			if !state.partitions[p] {
				missing = append(missing, p)
			}
		}
		reply.ShareWork = ShareWork{StateEpoch: value.Epoch, Partitions: partitions}
		if len(missing) == 0 {
			return
		}
		value.Owner = cmp.Or(value.Owner, metadata.MirrorOwner(link))
		if !sg.s.held.admit(id, value.Owner, g.bytes()+int64(8*len(missing))) {
			reply.Err = ErrGroupMaxSizeReached
			return
		}
		state.begin(missing)
		sg.writeIntent(now, g, value, state, fx)
	})
}

// mirroredLimit returns the end of the mirrored records if an offset was committed before its topic's promotion or
// reversal, and so must not lie beyond them: the offsets from there on belong to other records here. The limit is -1
// while that of a promotion is unknown.
func (s *Shard) mirroredLimit(tp kafka.TopicPartition, v *OffsetCommitValue) (limit int64, applies bool) {
	if s.image.MirroredTopics().Len() == 0 {
		return -1, false
	}
	topic, exists := s.image.Topic(tp.Topic)
	if !exists || (v.TopicID != [16]byte{} && v.TopicID != topic.ID) {
		return -1, false
	}
	mirror := s.image.MirroredTopic(topic.ID)
	limit, applies = promotionLimit(mirror, tp.Partition, v)
	if mirror == nil || tp.Partition < 0 || int(tp.Partition) >= len(mirror.SharedEnds) {
		return limit, applies
	}
	// The link replaces such an offset only if the group has one at the new source too. Otherwise the group would skip
	// the records that have taken the place of the discarded ones.
	shared := mirror.SharedEnds[tp.Partition]
	predatesReversal := v.origin(mirror) == extension.OffsetSetBeforeReversal
	isLower := !applies || shared < limit
	if predatesReversal && shared >= 0 && isLower {
		return shared, true
	}
	return limit, applies
}

// promotionLimit is the part of mirroredLimit that concerns a promotion. mirror may be nil.
func promotionLimit(mirror *metadata.MirroredTopic, partition int32, v *OffsetCommitValue) (limit int64, applies bool) {
	limit, promoted := mirror.MirroredEnd(partition)
	if !promoted {
		return -1, false
	}
	// A consumer that waits ahead of a mirror commits its position too. The times are from two clocks, so an epoch that
	// shows a later commit takes precedence.
	committedBefore := v.CommitTimestamp < mirror.Promotion.Time && v.LeaderEpoch < mirror.Promotion.LeaderEpoch
	return limit, v.mirrored() || committedBefore
}

// limitToMirrored lowers a fetched offset as LowerMirroredOffsets is about to. It reports whether the offset may still
// be lowered, because a leader has yet to say where a forced promotion has ended the mirrored records.
func (s *Shard) limitToMirrored(
	tp kafka.TopicPartition, v *OffsetCommitValue, fetched *FetchedPartition,
) (undecided bool) {
	if s.mirrorOf(tp.Topic).Promoting() {
		return true // the group is about to get its offset of the restore point
	}
	limit, applies := s.mirroredLimit(tp, v)
	if !applies {
		return false
	}
	if limit >= 0 {
		fetched.Offset = min(fetched.Offset, limit)
		return false
	}
	topic, _ := s.image.Topic(tp.Topic)
	return s.image.MirroredTopic(topic.ID).Promotion.Forced
}

// LowerMirroredOffsets moves the offsets that lie beyond the mirrored records of a promoted or reversed topic to their
// end. Call it after a load, and whenever the state of mirrored topics has changed.
func (s *Shard) LowerMirroredOffsets(fx *Effects) {
	if s.image.MirroredTopics().Len() == 0 {
		return
	}
	for _, group := range s.GroupsWithOffsets() {
		for _, tp := range s.partitionsOf(group) {
			entry, stored := s.replicated.offset(group, tp)
			// With an open transaction, this record would take precedence over the transaction's offset.
			if !stored || s.replicated.isOpen(group, tp) {
				continue
			}
			limit, applies := s.mirroredLimit(tp, entry.OffsetCommitValue)
			if !applies || limit < 0 || entry.Offset <= limit {
				continue
			}
			lowered := *entry.OffsetCommitValue
			lowered.Offset = limit
			fx.Append(&OffsetCommitRecord{Group: group, Topic: tp.Topic, Partition: tp.Partition, Value: &lowered})
			fx.Notes = append(fx.Notes, events.Entry{
				Group: group, Topic: tp.Topic, Partition: new(tp.Partition), Reason: events.MirrorOffsetLowered,
				Cause: fmt.Sprintf("%s was mirrored only up to offset %d", tp, limit),
				Info:  events.CommitMovedBackInfo{From: entry.Offset, To: limit},
			})
		}
	}
}

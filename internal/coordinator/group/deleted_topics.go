package group

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/coordinator/timeline"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// The offsets of a deleted topic get tombstones, as in Kafka. While the topic can be undeleted, a copy of each stays in a
// record of another type, which no request sees and Apache Kafka skips.
//
// A tombstone also drops an offset that is pending in a transaction. That transaction can still commit its results in other
// topics, and after an undelete the application would produce those results a second time. So the tombstone is postponed
// until the transaction has ended, and OffsetFetch hides the offset meanwhile.

// A KeptOffsetRecord sets, or with a nil Value removes, the copy of a committed offset of a deleted topic.
type KeptOffsetRecord struct {
	Group     string
	TopicID   kafka.UUID
	Partition int32
	Value     *OffsetCommitValue
}

// keptOffsetKey is the key of a KeptOffsetRecord.
type keptOffsetKey struct {
	Type      int16
	Group     string
	TopicID   kafka.UUID
	Partition int32
}

type keptTable = timeline.Table[keptOffsetKey, *OffsetCommitValue]

func keptKey(group string, topic kafka.UUID, partition int32) keptOffsetKey {
	return keptOffsetKey{extension.RecordTypeKeptOffset, group, topic, partition}
}

func (k keptOffsetKey) record(value *OffsetCommitValue) *KeptOffsetRecord {
	return &KeptOffsetRecord{Group: k.Group, TopicID: k.TopicID, Partition: k.Partition, Value: value}
}

func (r *KeptOffsetRecord) key() any { return new(keptKey(r.Group, r.TopicID, r.Partition)) }

func (r *KeptOffsetRecord) encodeValue() ([]byte, error) {
	return (&OffsetCommitRecord{Value: r.Value}).encodeValue()
}

// newKeptTable returns a table whose offsets are charged to their groups.
func newKeptTable(held *accounts) *keptTable {
	charge := func(key keptOffsetKey, was, is timeline.Value[*OffsetCommitValue]) {
		if is.OK {
			held.add(key.Group, offsetBytes(key.Group, "", is.V))
		}
		if was.OK {
			held.add(key.Group, -offsetBytes(key.Group, "", was.V))
		}
	}
	return timeline.NewTable(timeline.Watch[keptOffsetKey, *OffsetCommitValue]{Changed: charge})
}

func (r *replicated) replayKept(offset int64, rec *KeptOffsetRecord) {
	key := keptKey(rec.Group, rec.TopicID, rec.Partition)
	if rec.Value == nil {
		r.kept.Remove(key)
	} else {
		r.kept.Set(key, rec.Value)
	}
	r.journal.Note(offset, r.kept, nil)
}

// keptKeys returns the keys of the selected kept offsets, in order.
func (s *Shard) keptKeys(selected func(keptOffsetKey) bool) []keptOffsetKey {
	keys := slices.Collect(maps.Keys(s.replicated.kept.Newest()))
	keys = slices.DeleteFunc(keys, func(key keptOffsetKey) bool { return !selected(key) })
	slices.SortFunc(keys, func(a, b keptOffsetKey) int {
		return cmp.Or(strings.Compare(a.Group, b.Group), a.TopicID.Compare(b.TopicID), cmp.Compare(a.Partition, b.Partition))
	})
	return keys
}

// A DeletedTopic identifies a topic that was removed from the metadata.
type DeletedTopic struct {
	Topic   string
	TopicID [16]byte
}

// TopicsDeleted removes all offsets of the deleted topics, so that a recreated topic does not inherit them. Offsets
// stored with a different topic id are kept.
//
// It also brings back the offsets of undeleted topics, and drops the copies that are no longer needed. Call it, if only
// with no topics, after a load and whenever the image's deleted topics have changed.
func (s *Shard) TopicsDeleted(topics []DeletedTopic) Effects {
	fx := Effects{Splittable: true}
	removed := s.removeOffsetsOf(topics, &fx)
	s.settleKeptOffsets(removed, &fx)
	return fx
}

// TransactionEnded removes the offsets of deleted topics whose tombstones have waited for a transaction. Call it after each
// marker, except during a load.
func (s *Shard) TransactionEnded() Effects {
	fx := Effects{Splittable: true}
	s.removeOffsetsOf(nil, &fx)
	return fx
}

// removeOffsetsOf removes the offsets of deleted topics, and those whose removal was postponed. It returns the keys for which
// fx has tombstones.
func (s *Shard) removeOffsetsOf(topics []DeletedTopic, fx *Effects) (removed map[offsetKey]bool) {
	s.markForRemoval(topics)
	if len(s.soft.toRemove) == 0 {
		return nil
	}
	removed = map[offsetKey]bool{}
	for _, key := range slices.SortedFunc(maps.Keys(s.soft.toRemove), offsetKey.compare) {
		entry, stored := s.replicated.offset(key.group, key.TopicPartition)
		id, ofDeletedTopic := s.deletedTopicOf(key, entry.OffsetCommitValue)
		if stored && ofDeletedTopic && s.image.Restorable(id) {
			// The copy comes before the tombstone, because only a prefix of the records may be committed.
			s.keepOffset(keptKey(key.group, id, key.Partition), entry.OffsetCommitValue, fx)
		}
		isPending := s.replicated.isOpen(key.group, key.TopicPartition)
		mayBeUndeleted := slices.ContainsFunc(s.soft.toRemove[key], s.image.Restorable)
		// A pending offset that is not hidden belongs to a new topic of the same name, and must survive too.
		transactionMatters := isPending && (mayBeUndeleted || s.isUnstable(key))
		if transactionMatters {
			continue
		}
		delete(s.soft.toRemove, key)
		if ofDeletedTopic && (stored || isPending) {
			s.removeOffset(fx, key.group, key.TopicPartition, events.TopicDeleted, "")
			removed[key] = true
		}
	}
	return removed
}

// markForRemoval adds the stored and the pending offsets that have the names of deleted topics to softState.toRemove.
func (s *Shard) markForRemoval(topics []DeletedTopic) {
	if len(topics) == 0 {
		return
	}
	deleted := make(map[string][]kafka.UUID, len(topics))
	for _, t := range topics {
		deleted[t.Topic] = append(deleted[t.Topic], t.TopicID)
	}
	for _, group := range s.GroupsWithOffsets() {
		for _, tp := range s.partitionsOf(group) {
			if ids, isDeleted := deleted[tp.Topic]; isDeleted {
				key := offsetKey{group, tp}
				s.soft.toRemove[key] = append(s.soft.toRemove[key], ids...)
			}
		}
	}
}

// deletedTopicOf returns the id of the deleted topic to which an offset in softState.toRemove belongs. A nil value, or one
// without a topic id, belongs to the topic that was deleted first.
func (s *Shard) deletedTopicOf(key offsetKey, value *OffsetCommitValue) (id kafka.UUID, isDeleted bool) {
	ids := s.soft.toRemove[key]
	if len(ids) == 0 {
		return id, false
	}
	id = ids[0]
	if value != nil && value.TopicID != kafka.ZeroUUID {
		id = value.TopicID
	}
	// The image is the latest, in which the topic may have been undeleted already.
	_, exists := s.image.TopicByID(id)
	return id, !exists && slices.Contains(ids, id)
}

// isHidden reports whether a stored or pending offset belongs to a deleted topic, and only waits for its tombstone.
func (s *Shard) isHidden(key offsetKey, value *OffsetCommitValue) bool {
	_, isDeleted := s.deletedTopicOf(key, value)
	return isDeleted
}

// isUnstable reports whether an open transaction has an offset for the partition that is not hidden.
func (s *Shard) isUnstable(key offsetKey) bool {
	if _, waitsForRemoval := s.soft.toRemove[key]; !waitsForRemoval {
		return s.replicated.isOpen(key.group, key.TopicPartition)
	}
	for _, offsets := range s.replicated.pending {
		if pending, exists := offsets.Get(key); exists && !s.isHidden(key, pending.OffsetCommitValue) {
			return true
		}
	}
	return false
}

// keepOffset writes the copy of an offset, unless the copy is up to date.
func (s *Shard) keepOffset(key keptOffsetKey, value *OffsetCommitValue, fx *Effects) {
	if kept, exists := s.replicated.kept.Get(key); !exists || *kept != *value {
		fx.Append(key.record(value))
	}
}

// settleKeptOffsets removes the copies whose topics are no longer restorable, and commits again those of undeleted topics.
// removed has the offsets for which fx has tombstones.
func (s *Shard) settleKeptOffsets(removed map[offsetKey]bool, fx *Effects) {
	for _, key := range s.keptKeys(func(key keptOffsetKey) bool { return !s.image.Restorable(key.TopicID) }) {
		if topic, undeleted := s.image.TopicByID(key.TopicID); undeleted {
			tp := kafka.TopicPartition{Topic: topic.Name, Partition: key.Partition}
			current, stored := s.replicated.offset(key.Group, tp)
			ofThisTopic := current.OffsetCommitValue != nil && (current.TopicID == key.TopicID || current.TopicID == [16]byte{})
			// A consumer may have committed since the undelete, and must not be set back.
			if committedSince := stored && ofThisTopic && !removed[offsetKey{key.Group, tp}]; !committedSince {
				kept, _ := s.replicated.kept.Get(key)
				value := *kept
				value.TopicID = key.TopicID
				fx.Append(&OffsetCommitRecord{Group: key.Group, Topic: tp.Topic, Partition: tp.Partition, Value: &value})
			}
		}
		fx.Append(key.record(nil))
	}
}

// undeletedOffset returns the copy of an offset whose topic exists again. Until settleKeptOffsets has been committed, a
// consumer would otherwise find no offset, and reset its position.
func (s *Shard) undeletedOffset(group string, tp kafka.TopicPartition) (offsetEntry, bool) {
	if s.replicated.kept.Vacant() {
		return offsetEntry{}, false
	}
	topic, exists := s.image.Topic(tp.Topic)
	if !exists {
		return offsetEntry{}, false
	}
	value, ok := s.replicated.kept.Committed(keptKey(group, topic.ID, tp.Partition))
	return offsetEntry{OffsetCommitValue: value}, ok
}

// dropKeptOffsets removes the copies of a group that is being deleted. An undelete would otherwise bring the group back.
func (s *Shard) dropKeptOffsets(group string, fx *Effects) {
	for _, key := range s.keptKeys(func(key keptOffsetKey) bool { return key.Group == group }) {
		fx.Append(key.record(nil))
	}
}

package metadata

import (
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/stelelog/stele/internal/base/fair"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/schema"
)

// A topic that can be undeleted stays in the image, apart from the others. Apache Kafka must be able to replay the log and
// the snapshots, and must not find the topic in them. All of this state is therefore in tagged fields: of the
// RemoveTopicRecord that deletes the topic, and of NoOpRecords.

// Deletion describes the deletion of a topic. It is stored in extension.TagDeletion.
type Deletion struct {
	// Time is in Unix ms, by the controller's clock.
	Time int64
	// Offset is that of the RemoveTopicRecord.
	Offset int64
	// By is who deleted the topic. It is empty if unknown.
	By fair.Owner
}

// Record returns the record that deletes a topic and keeps it in Image.DeletedTopics.
func (d Deletion) Record(topic kafka.UUID) *RemoveTopicRecord {
	return &RemoveTopicRecord{TopicID: topic, Unknown: encodeTag(extension.TagDeletion, &d)}
}

// DeletedTopic is a topic as it was when it was deleted. It is immutable, and is a private record.
type DeletedTopic struct {
	ID       kafka.UUID
	Name     string
	Owner    fair.Owner // that created the topic; empty if unknown
	Deletion Deletion
	// Purged is set if the topic's records are to be deleted at once. It then has neither partitions nor settings.
	Purged bool
	// Partitions is sorted by partition, and Settings by name.
	Partitions []PartitionRecord
	Settings   []TopicSetting
	// Restore is active if the topic was still being restored. After an undelete, its leaders continue the download.
	Restore RestoreSource
	// ReservedUntil is positive while the topic is about to be undeleted; see extension.Undelete. The controller resets it
	// after this time (Unix ms).
	ReservedUntil int64
}

// TopicSetting is a dynamic setting of a deleted topic.
type TopicSetting struct{ Name, Value string }

// record returns the record that adds or replaces the deleted topic.
func (t *DeletedTopic) record() *NoOpRecord {
	return privateRecord(t)
}

// PurgeRecord returns the record after which the topic cannot be undeleted, and the brokers delete its records. The topic
// stays in the image, so that a broker that is down learns of the purge.
func (t *DeletedTopic) PurgeRecord() *NoOpRecord {
	purged := DeletedTopic{ID: t.ID, Name: t.Name, Owner: t.Owner, Deletion: t.Deletion, Purged: true}
	return purged.record()
}

// ReserveRecord returns the record that sets ReservedUntil.
func (t *DeletedTopic) ReserveRecord(until int64) *NoOpRecord {
	reserved := *t
	reserved.ReservedUntil = until
	return reserved.record()
}

// ForgetRecord returns the record that removes the deleted topic from the image.
func (t *DeletedTopic) ForgetRecord() *NoOpRecord {
	return privateRecord(&forgottenTopic{t.ID})
}

// forgottenTopic is the private record that removes a DeletedTopic.
type forgottenTopic struct{ ID kafka.UUID }

// DeletedTopics returns the topics that were deleted within the grace period, by ID. It includes purged ones.
func (i *Image) DeletedTopics() Map[kafka.UUID, *DeletedTopic] { return i.deletedTopics }

// Restorable reports whether the topic with this ID is deleted, and can be undeleted.
func (i *Image) Restorable(id kafka.UUID) bool {
	t, ok := i.deletedTopics.Get(id)
	return ok && !t.Purged
}

// Purged reports whether the topic with this ID is deleted, and its records are not to be kept for the grace period.
func (i *Image) Purged(id kafka.UUID) bool {
	t, ok := i.deletedTopics.Get(id)
	return ok && t.Purged
}

// Undelete is the state of a partition whose topic was undeleted. It is immutable, and is stored in extension.TagUndelete.
type Undelete struct {
	// LeaderEpoch is the epoch in which the partition came back. Records of earlier epochs are from before the deletion.
	LeaderEpoch int32
	// Pending is set until the partition has had a leader. Meanwhile no replica may start with an empty log.
	Pending bool
	// IntactEpochs are broker epochs. Each of those incarnations had every committed record at the deletion, and has been
	// running since, so it cannot have lost unflushed ones. It is empty unless Pending is set.
	IntactEpochs []int64
}

// Tags returns the tagged fields with which a PartitionRecord sets the state. They are nil if u is nil.
func (u *Undelete) Tags() schema.Tags {
	if u == nil {
		return nil
	}
	return encodeTag(extension.TagUndelete, u)
}

// withLeader returns the state once the partition has the given leader, which may be NoLeader.
func (u *Undelete) withLeader(leader int32) *Undelete {
	if u == nil || !u.Pending || leader == NoLeader {
		return u
	}
	return &Undelete{LeaderEpoch: u.LeaderEpoch}
}

// undeleteIn returns the state that a record sets, or nil.
func undeleteIn(r *PartitionRecord) *Undelete {
	u, _ := decodeTag[Undelete](extension.TagUndelete, r.Unknown) // nil if malformed, which no controller writes
	return u.withLeader(r.Leader)
}

// Undeleting reports whether the partition's topic was undeleted, and the partition has had no leader since.
func (p *Partition) Undeleting() bool { return p.Undelete != nil && p.Undelete.Pending }

// Complete returns the replicas that had every committed record when they stopped: the ISR, the ELR and the last known ELR.
func (r *PartitionRecord) Complete() (ids []int32) {
	for _, id := range slices.Concat(r.ISR, r.EligibleLeaderReplicas, r.LastKnownELR) {
		if !slices.Contains(ids, id) {
			ids = append(ids, id)
		}
	}
	return ids
}

// keepDeleted adds a topic that is about to be removed to the deleted ones, if its record asks for that. It returns the
// reason for a failure, or "".
func (d *Delta) keepDeleted(t *Topic, r *RemoveTopicRecord) string {
	deletion, err := decodeTag[Deletion](extension.TagDeletion, r.Unknown)
	if err != nil {
		return err.Error()
	}
	if deletion == nil {
		return "" // there is no grace period, or the controller is Apache Kafka's
	}
	deleted := &DeletedTopic{ID: t.ID, Name: t.Name, Owner: t.Owner, Deletion: *deletion, Restore: d.next.RestoreSource(t.Name)}
	for _, p := range t.partitions.All() {
		deleted.Partitions = append(deleted.Partitions, *p.Record(t.ID))
	}
	if settings, ok := d.next.configs.Get(ConfigResource{ResourceTopic, t.Name}); ok {
		for name, value := range settings.All() {
			deleted.Settings = append(deleted.Settings, TopicSetting{name, value})
		}
	}
	d.setDeleted(deleted)
	return ""
}

func (d *Delta) setDeleted(t *DeletedTopic) {
	d.next.deletedTopics = d.next.deletedTopics.Set(t.ID, t)
	d.DeletedTopics = true
}

// forgetDeleted accepts an unknown ID, because it is also called for every new topic.
func (d *Delta) forgetDeleted(id kafka.UUID) {
	if _, ok := d.next.deletedTopics.Get(id); ok {
		d.next.deletedTopics = d.next.deletedTopics.Delete(id)
		d.DeletedTopics = true
	}
}

func (i *Image) deletedTopicRecords(add func(Record)) {
	for _, t := range i.deletedTopics.All() {
		add(t.record())
	}
}

// tagVersion is the version of the records inside a tagged field: that of PartitionRecord with the ELR.
const tagVersion = 2

// encodeTag returns a tagged field with the version (int16), and value in the flexible encoding.
func encodeTag(field *extension.Field, value any) schema.Tags {
	version := binary.BigEndian.AppendUint16(nil, tagVersion)
	return schema.Tags{{Number: field.Number, Value: schema.Append(version, value, tagVersion)}}
}

// decodeTag is the inverse of encodeTag. It returns nil if tags lacks the field, or has it in a later release's version.
func decodeTag[T any](field *extension.Field, tags schema.Tags) (*T, error) {
	for _, tag := range tags {
		if tag.Number != field.Number || len(tag.Value) < 2 || binary.BigEndian.Uint16(tag.Value) != tagVersion {
			continue
		}
		value := new(T)
		if _, err := schema.Decode(tag.Value[2:], value, tagVersion); err != nil {
			return nil, fmt.Errorf("tagged field %d: %w", field.Number, err)
		}
		return value, nil
	}
	return nil, nil
}

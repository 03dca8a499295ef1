package metadata

import (
	"fmt"
	"slices"

	"github.com/stelelog/stele/internal/base/fair"
	"github.com/stelelog/stele/internal/base/kafka"
)

// Leader recovery states (KIP-704).
const (
	Recovered  int8 = 0
	Recovering int8 = 1
)

// NoLeader is the leader ID of an offline partition.
const NoLeader int32 = -1

// Partition is the immutable state of one partition.
type Partition struct {
	ID       int32
	Replicas []int32
	// Directories holds each replica's log directory ID, parallel to Replicas.
	Directories      []kafka.UUID
	ISR              []int32
	RemovingReplicas []int32
	AddingReplicas   []int32
	// ELR lists the eligible leader replicas (KIP-966). LastKnownELR lists the replicas that had every committed
	// record when they stopped but may have lost some since. Without a leader, the last leader is its first entry.
	ELR            []int32
	LastKnownELR   []int32
	Leader         int32
	LeaderEpoch    int32
	PartitionEpoch int32
	RecoveryState  int8
	Placement      Placement
	Gap            Gap
	// Undelete is nil unless the partition's topic was undeleted.
	Undelete *Undelete
}

// Reassigning reports whether a reassignment is in progress.
func (p *Partition) Reassigning() bool {
	return len(p.AddingReplicas) > 0 || len(p.RemovingReplicas) > 0
}

// Directory returns the directory ID of the replica on broker, or false if there is none.
func (p *Partition) Directory(broker int32) (kafka.UUID, bool) {
	at := slices.Index(p.Replicas, broker)
	if at < 0 || at >= len(p.Directories) {
		return kafka.UUID{}, false
	}
	return p.Directories[at], true
}

// Record returns the record that recreates the partition.
func (p *Partition) Record(topic kafka.UUID) *PartitionRecord {
	return &PartitionRecord{
		PartitionID: p.ID, TopicID: topic, Replicas: p.Replicas, ISR: p.ISR, RemovingReplicas: p.RemovingReplicas,
		AddingReplicas: p.AddingReplicas,
		Leader:         p.Leader, LeaderRecoveryState: p.RecoveryState, LeaderEpoch: p.LeaderEpoch,
		PartitionEpoch: p.PartitionEpoch,
		Directories:    p.Directories, EligibleLeaderReplicas: nilIfEmpty(p.ELR),
		LastKnownELR: nilIfEmpty(p.LastKnownELR), Unknown: slices.Concat(p.Placement.Tags(), p.Gap.Tags(), p.Undelete.Tags()),
	}
}

func nilIfEmpty(ids []int32) []int32 {
	if len(ids) == 0 {
		return nil
	}
	return ids
}

// Topic is an immutable topic with its partitions.
type Topic struct {
	ID         kafka.UUID
	Name       string
	Owner      fair.Owner // that created the topic; empty if unknown
	partitions Map[int32, *Partition]
	// ownerChanges is sorted by partition, and empty if Owner has added all partitions.
	ownerChanges []ownerChange
}

// Partitions returns the partitions by index.
func (t *Topic) Partitions() Map[int32, *Partition] { return t.partitions }

// Partition returns one partition.
func (t *Topic) Partition(id int32) (*Partition, bool) { return t.partitions.Get(id) }

// NumPartitions returns the partition count.
func (t *Topic) NumPartitions() int { return t.partitions.Len() }

// Topics returns all topics by name.
func (i *Image) Topics() Map[string, *Topic] { return i.topics }

// Topic returns a topic by name.
func (i *Image) Topic(name string) (*Topic, bool) { return i.topics.Get(name) }

// TopicByID returns a topic by id.
func (i *Image) TopicByID(id kafka.UUID) (*Topic, bool) {
	name, ok := i.topicNames.Get(id)
	if !ok {
		return nil, false
	}
	return i.topics.Get(name)
}

// Partition returns a partition of the topic with this name.
func (i *Image) Partition(topic string, partition int32) (*Partition, bool) {
	t, ok := i.topics.Get(topic)
	if !ok {
		return nil, false
	}
	return t.Partition(partition)
}

func newPartition(r *PartitionRecord) *Partition {
	return &Partition{
		ID: r.PartitionID, Replicas: r.Replicas, Directories: directoriesFor(r.Replicas, r.Directories), ISR: r.ISR,
		RemovingReplicas: r.RemovingReplicas, AddingReplicas: r.AddingReplicas, ELR: r.EligibleLeaderReplicas,
		LastKnownELR: r.LastKnownELR,
		Leader:       r.Leader, LeaderEpoch: r.LeaderEpoch, PartitionEpoch: r.PartitionEpoch,
		RecoveryState: r.LeaderRecoveryState, Placement: r.Placement(), Gap: r.Gap(), Undelete: undeleteIn(r),
	}
}

// directoriesFor returns dirs or, if it is empty, DirMigrating for each replica.
func directoriesFor(replicas []int32, dirs []kafka.UUID) []kafka.UUID {
	if len(dirs) > 0 {
		return dirs
	}
	return make([]kafka.UUID, len(replicas))
}

// Change returns a copy of p with r applied.
func (p *Partition) Change(r *PartitionChangeRecord) *Partition {
	n := *p
	if r.ISR != nil {
		n.ISR = r.ISR
	}
	if r.Leader != LeaderUnchanged {
		n.Leader = r.Leader
		n.LeaderEpoch++
		n.Undelete = p.Undelete.withLeader(r.Leader)
	}
	if r.Replicas != nil {
		n.Replicas = r.Replicas
		n.Directories = directoriesFor(r.Replicas, r.Directories)
	} else if r.Directories != nil {
		n.Directories = r.Directories
	}
	if r.RemovingReplicas != nil {
		n.RemovingReplicas = r.RemovingReplicas
	}
	if r.AddingReplicas != nil {
		n.AddingReplicas = r.AddingReplicas
	}
	if r.LeaderRecoveryState != -1 {
		n.RecoveryState = r.LeaderRecoveryState
	}
	if r.EligibleLeaderReplicas != nil {
		n.ELR = r.EligibleLeaderReplicas
	}
	if r.LastKnownELR != nil {
		n.LastKnownELR = r.LastKnownELR
	}
	n.Placement = p.placementAfter(r)
	n.Gap = gapIn(r.Unknown, p.Gap)
	n.PartitionEpoch++
	return &n
}

// NewPartitionChange returns a change record with every field set to "no change".
func NewPartitionChange(topic kafka.UUID, partition int32) *PartitionChangeRecord {
	return &PartitionChangeRecord{
		TopicID: topic, PartitionID: partition, Leader: LeaderUnchanged, LeaderRecoveryState: -1,
	}
}

func (i *Image) topicRecords(add func(Record)) {
	for _, t := range i.topics.All() {
		add(&TopicRecord{Name: t.Name, TopicID: t.ID, Unknown: OwnerTags(t.Owner)})
		for _, p := range t.partitions.All() {
			add(t.partitionRecord(p))
		}
	}
}

// replayTopics applies a topic or partition record. It returns the reason for a failure, or "".
func (d *Delta) replayTopics(rec Record) string {
	i := &d.next
	switch r := rec.(type) {
	case *TopicRecord:
		if old, ok := i.topics.Get(r.Name); ok {
			return fmt.Sprintf("topic %s exists with id %s", r.Name, old.ID)
		}
		if name, ok := i.topicNames.Get(r.TopicID); ok {
			return fmt.Sprintf("id %s is taken by topic %s", r.TopicID, name)
		}
		i.topics = i.topics.Set(r.Name, &Topic{
			ID: r.TopicID, Name: r.Name, Owner: ownerIn(r.Unknown), partitions: newOrderedMap[int32, *Partition](),
		})
		i.topicNames = i.topicNames.Set(r.TopicID, r.Name)
		d.forgetDeleted(r.TopicID)
		change := d.topic(r.TopicID, r.Name)
		change.Removed = false
		change.Name = r.Name // the topic may have been undeleted under another name
	case *PartitionRecord:
		failure := d.setPartition(r.TopicID, r.PartitionID, func(*Partition) *Partition { return newPartition(r) }, false)
		d.noteOwner(r)
		return failure
	case *PartitionChangeRecord:
		return d.setPartition(r.TopicID, r.PartitionID, func(p *Partition) *Partition { return p.Change(r) }, true)
	case *RemoveTopicRecord:
		t, ok := i.TopicByID(r.TopicID)
		if !ok {
			return fmt.Sprintf("no topic has id %s", r.TopicID)
		}
		if failure := d.keepDeleted(t, r); failure != "" {
			return failure
		}
		for _, p := range t.partitions.All() {
			i.countReplicas(p, -1)
		}
		name := t.Name
		i.topics = i.topics.Delete(name)
		i.topicNames = i.topicNames.Delete(r.TopicID)
		if i.RestoreSource(name).Active() {
			d.setTopicRestore(&topicRestore{Name: name})
		}
		resource := ConfigResource{ResourceTopic, name}
		if _, ok := i.configs.Get(resource); ok {
			i.deleteConfigs(resource)
			d.Configs[resource] = true
		}
		d.topic(r.TopicID, name).Removed = true
	case *ClearELRRecord:
		if r.TopicName == "" {
			for name := range i.topics.All() {
				d.clearELR(name)
			}
			return ""
		}
		if _, ok := i.topics.Get(r.TopicName); !ok {
			return fmt.Sprintf("topic %s does not exist", r.TopicName)
		}
		d.clearELR(r.TopicName)
	}
	return ""
}

func (d *Delta) setPartition(topic kafka.UUID, id int32, change func(*Partition) *Partition, must bool) string {
	i := &d.next
	t, ok := i.TopicByID(topic)
	if !ok {
		return fmt.Sprintf("no topic has id %s", topic)
	}
	old, ok := t.Partition(id)
	if must && !ok {
		return fmt.Sprintf("topic %s has no partition %d", t.Name, id)
	}
	next := change(old)
	i.recountReplicas(old, next)
	changed := *t
	changed.partitions = t.partitions.Set(id, next)
	i.topics = i.topics.Set(t.Name, &changed)
	d.topic(topic, t.Name).Partitions[id] = true
	return ""
}

// clearELR clears a topic's eligible leader replicas and bumps the epoch of each affected partition.
func (d *Delta) clearELR(name string) {
	t, _ := d.next.topics.Get(name)
	for id, p := range t.partitions.All() {
		if len(p.ELR) == 0 && len(p.LastKnownELR) == 0 {
			continue
		}
		d.setPartition(t.ID, id, func(p *Partition) *Partition {
			n := *p
			n.ELR, n.LastKnownELR = nil, nil
			n.PartitionEpoch++
			return &n
		}, true)
	}
}

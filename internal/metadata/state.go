package metadata

import (
	"slices"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// This file has the state that Stele's own operations leave in the metadata. None of it is a setting, because a
// non-incremental AlterConfigs removes every setting that it does not list.

// RehearsalStoreEpoch is the ClusterState.Incarnation of a cluster into which a restore was rehearsed. It is below that of
// every real cluster, so the store rejects the rehearsal even if remote.log.storage.read.only is removed.
const RehearsalStoreEpoch int64 = -1

// ClusterState is the state of the whole cluster. It is immutable, and each record replaces all of it.
type ClusterState struct {
	// Incarnation rises whenever a cluster takes over the remote store, as in a restore. The store fences every cluster
	// with a lower incarnation.
	Incarnation int64
	// RetentionPausedUntil suspends retention and compaction until this time (Unix ms).
	RetentionPausedUntil int64
	// PurgeBefore ends the grace period of the records that were discarded before this time (Unix ms).
	PurgeBefore int64
	// Acknowledged has the findings that do not fail `stele doctor`; see extension.StateChange.
	Acknowledged []string
	// Restoring is set while an empty cluster is being restored. The brokers serve no applications meanwhile.
	Restoring bool
	// ApplicationsAdmitted is set once a restore or an operator has ended the wait of an empty cluster.
	ApplicationsAdmitted bool
	// Revoked has the latest passwords that were deleted or replaced, the oldest first.
	Revoked []extension.RevokedPassword `kafka:"tag=0"`
}

// Record returns the record that sets the state.
func (s ClusterState) Record() *NoOpRecord {
	return privateRecord(&s)
}

// topicRestore is the record that sets or removes the RestoreSource of a topic.
type topicRestore struct {
	Name   string
	Source RestoreSource
}

// Record returns the record that makes s the source of a topic. The zero value ends the topic's restore.
func (s RestoreSource) Record(topic string) *NoOpRecord {
	return privateRecord(&topicRestore{topic, s})
}

// removedBroker is the record of a broker's removal. The mark exists only while the ID is not registered.
type removedBroker struct {
	ID          int32
	Directories []kafka.UUID
}

// RemovedBrokerRecord returns the record that marks a broker ID as removed together with these log directories. With no
// directories, the record deletes the mark.
func RemovedBrokerRecord(id int32, dirs []kafka.UUID) *NoOpRecord {
	return privateRecord(&removedBroker{id, dirs})
}

// ClusterState returns the state of the cluster, which is the zero value until a record sets it.
func (i *Image) ClusterState() ClusterState {
	if i.clusterState == nil {
		return ClusterState{}
	}
	return *i.clusterState
}

// Unused reports whether the metadata has no trace of applications: no producer ID, and no topic other than the internal
// topics, not even a deleted topic.
func (i *Image) Unused() bool {
	for name := range i.Topics().All() {
		if !kafka.OwnedByCluster(name) {
			return false
		}
	}
	return i.NextProducerID() <= 0 && i.DeletedTopics().Len() == 0
}

// RestoreSource returns the backup from which a topic is being restored, or the zero value.
func (i *Image) RestoreSource(topic string) RestoreSource {
	source, _ := i.restores.Get(topic)
	return source
}

// IsRestoreSource reports whether any topic is being restored from the backup of the topic with this ID.
func (i *Image) IsRestoreSource(topic kafka.UUID) bool {
	for _, source := range i.restores.All() {
		if source.Topic == topic {
			return true
		}
	}
	return false
}

// BrokerRemoved reports whether `stele broker remove` has removed the broker with this ID.
func (i *Image) BrokerRemoved(id int32) bool {
	_, removed := i.removedBrokers.Get(id)
	return removed
}

// RemovedWithAny reports whether the broker with this ID was removed, and had one of the log directories then.
func (i *Image) RemovedWithAny(id int32, dirs [][16]byte) bool {
	removed, _ := i.removedBrokers.Get(id)
	return slices.ContainsFunc(removed, func(dir kafka.UUID) bool { return slices.Contains(dirs, [16]byte(dir)) })
}

func (d *Delta) setClusterState(s *ClusterState) {
	d.next.clusterState = s
	// Brokers configure their logs and the remote tier from the settings and this state together.
	d.Configs[ConfigResource{Type: ResourceBroker}] = true
}

func (d *Delta) setTopicRestore(r *topicRestore) {
	if r.Source.Active() {
		d.next.restores = d.next.restores.Set(r.Name, r.Source)
	} else {
		d.next.restores = d.next.restores.Delete(r.Name)
	}
	d.Configs[ConfigResource{ResourceTopic, r.Name}] = true // as in setClusterState
}

func (d *Delta) setRemovedBroker(b *removedBroker) {
	if len(b.Directories) > 0 {
		d.next.removedBrokers = d.next.removedBrokers.Set(b.ID, b.Directories)
	} else {
		d.next.removedBrokers = d.next.removedBrokers.Delete(b.ID)
	}
}

func (i *Image) stateRecords(add func(Record)) {
	for topic, source := range i.restores.All() {
		add(source.Record(topic))
	}
	for id, dirs := range i.removedBrokers.All() {
		add(RemovedBrokerRecord(id, dirs))
	}
	if i.clusterState != nil {
		add(i.clusterState.Record())
	}
}

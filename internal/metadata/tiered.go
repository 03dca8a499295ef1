package metadata

import (
	"strings"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// Tiered reports whether a topic has remote.storage.enable=true (KIP-405). Kafka stores the value as it was written,
// and parses it without regard to case or surrounding space.
func (i *Image) Tiered(topic string) bool {
	return i.topicSettingIs(topic, "remote.storage.enable", "true")
}

func (i *Image) topicSettingIs(topic, name, want string) bool {
	value, _ := i.ConfigValue(ConfigResource{Type: ResourceTopic, Name: topic}, name)
	return strings.EqualFold(strings.TrimSpace(value), want)
}

// BackupAllowed reports whether a topic is backed up if the cluster is.
func (i *Image) BackupAllowed(topic string) bool {
	uploadsStopped := i.Tiered(topic) && i.topicSettingIs(topic, "remote.log.copy.disable", "true")
	return topic != kafka.EventTopic && !uploadsStopped && !i.topicSettingIs(topic, "remote.log.backup.enable", "false")
}

// RestoreSource says which backup the leaders of a topic download before they accept requests. Only a restore
// can set or remove it, because it gives access to the records of any topic in the store.
type RestoreSource struct {
	// Topic is the ID under which the store has the records. It is zero if no restore is in progress.
	Topic kafka.UUID
	// LeaderEpoch is the first leader epoch of the restored topic. All downloaded batches have lower ones.
	LeaderEpoch int32
	// Point is the ID of the restore point at which the partitions end. If it is empty, or if the point lacks a partition,
	// that partition gets all records that the store has.
	Point string
	// Committed has the IDs of the producers whose open transactions at the point are committed. All others are aborted.
	Committed []int64
	// Parts, unless it is empty, has the only records that the topic gets. Point and Committed are then unset.
	Parts []extension.RestoredPart `kafka:"tag=0"`
	// Waits is set until the restore has replaced all its topics, and has aborted the transactions of the old topics. No leader
	// downloads or serves the topic meanwhile, and no transaction can add it. A transaction could otherwise write to one old topic
	// and one copy, and survive only in the copy.
	Waits bool `kafka:"tag=1"`
}

// Active reports whether a restore is in progress.
func (s RestoreSource) Active() bool { return s.Topic != kafka.ZeroUUID }

// RetentionPause is how long retention and compaction are suspended after a restore or a quorum recovery, unless an
// operator ends the pause.
const RetentionPause = 24 * time.Hour

// FirstProducerID returns the lowest producer ID that the cluster may allocate. Each incarnation has its own range of
// 2^40 IDs, so a restored cluster repeats none, even if it was issued just before the loss and is recorded nowhere.
func (i *Image) FirstProducerID() int64 {
	storeEpoch := max(i.ClusterState().Incarnation, 0) // RehearsalStoreEpoch would give negative IDs
	return min(storeEpoch, 1<<22) << 40
}

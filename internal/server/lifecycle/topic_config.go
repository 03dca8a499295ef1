package lifecycle

import (
	"slices"
	"strconv"
	"strings"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/internal/storage/log"
)

// TopicConfig resolves a topic's configuration. The precedence is topic, dynamic broker, dynamic cluster, static, then
// default.
func TopicConfig(image *metadata.Image, static *config.Broker, nodeID int32, topic string) replica.TopicConfig {
	layers := Layers(image, static, nodeID)
	values := layers.Topic(image.Config(metadata.ConfigResource{Type: metadata.ResourceTopic, Name: topic}))
	own := layers.EffectiveBroker()
	c := log.NewConfig(values, own)
	c.PausedUntil = retentionPause(image, topic)
	if !kafka.OwnedByCluster(topic) && image.Applications().HoldRecords(topic) {
		c.ReaderWaitMs = extension.ReaderWaitMs(values.Long(config.TopicRetentionReaderWaitMs), c.RetentionMs)
	}
	tiering := tierConfig(values, &c)
	// After tierConfig, because a tiered mirror still removes its local copies of uploaded records.
	followSource(image, topic, &c)
	tiering.Restore = image.RestoreSource(topic)
	if interval := config.BackupInterval(own); image.BackupAllowed(topic) {
		tiering.BackupInterval = interval
	} else {
		tiering.BackupDeclined = interval > 0 && !kafka.OwnedByCluster(topic)
	}
	writesToStore := own.Bool(config.RemoteLogStorageSystemEnable) && !own.Bool(config.RemoteLogStorageReadOnly)
	ofCoordinator := kafka.OwnedByCluster(topic) && image.BackupAllowed(topic)
	tiering.OnlyForPoints = writesToStore && ofCoordinator && tiering.BackupInterval == 0
	if writesToStore && !tiering.OnlyForPoints {
		tiering.BackupRetention = values.Duration(config.TopicRemoteLogBackupRetentionMs)
	}
	return replica.TopicConfig{Log: c, MinISR: values.Int(config.TopicMinInsyncReplicas), Tier: tiering,
		LeaderThrottled:   throttled(values.List(config.TopicLeaderReplicationThrottledReplicas), nodeID),
		FollowerThrottled: throttled(values.List(config.TopicFollowerReplicationThrottledReplicas), nodeID)}
}

// Compacts reports whether a topic's cleanup.policy includes compact.
func Compacts(image *metadata.Image, static *config.Broker, nodeID int32, topic string) bool {
	own := image.Config(metadata.ConfigResource{Type: metadata.ResourceTopic, Name: topic})
	return slices.Contains(Layers(image, static, nodeID).Topic(own).List(config.TopicCleanupPolicy), "compact")
}

// ElectsUncleanly reports whether a topic has unclean.leader.election.enable.
func ElectsUncleanly(image *metadata.Image, static *config.Broker, nodeID int32, topic string) bool {
	own := image.Config(metadata.ConfigResource{Type: metadata.ResourceTopic, Name: topic})
	return Layers(image, static, nodeID).Topic(own).Bool(config.TopicUncleanLeaderElectionEnable)
}

// followSource makes the logs of a mirror remove only what the source has removed. A retention limit that is corrected
// before the source applies it would otherwise cost the mirror its records, which it does not copy again.
func followSource(image *metadata.Image, name string, c *log.Config) {
	topic, exists := image.Topic(name)
	if !exists || !image.MirroredTopic(topic.ID).ReadOnly() {
		return
	}
	mirror := image.MirroredTopic(topic.ID)
	c.FollowsLogStart = true
	c.CompactionHeld = mirror.HoldsCompaction()
	c.RetentionMs, c.RetentionBytes, c.ReaderWaitMs = -1, -1, 0
	if link, linked := image.MirrorLinkOf(mirror); linked && link.RetentionMs > 0 && !mirror.Kept() {
		c.RetentionMs = link.RetentionMs
	}
}

// retentionPause returns log.Config.PausedUntil. The coordinators' topics are not paused: their settings are not what a
// restore gets wrong, and without compaction they would take ever longer to load.
func retentionPause(image *metadata.Image, topic string) int64 {
	if topic == kafka.GroupTopic || topic == kafka.TransactionTopic || topic == kafka.ShareTopic {
		return 0
	}
	return image.ClusterState().RetentionPausedUntil
}

// Grace returns how long this broker keeps discarded records.
func Grace(image *metadata.Image, static *config.Broker, nodeID int32) log.Grace {
	own := Settings(image, static, nodeID)
	return log.Grace{
		Ms: own.Long(config.LogDiscardedRetentionMs), PurgeBefore: image.ClusterState().PurgeBefore,
		MaxBytes: own.Long(config.LogDiscardedMaxBytes),
	}
}

// throttled returns this broker's partitions in a list of partition:broker pairs. "*" selects all.
func throttled(list []string, nodeID int32) (t replica.Throttled) {
	for _, one := range list {
		if one == "*" {
			return replica.Throttled{All: true}
		}
		partition, broker, ok := strings.Cut(one, ":")
		p, err := strconv.ParseInt(partition, 10, 32)
		if !ok || err != nil || broker != strconv.Itoa(int(nodeID)) {
			continue
		}
		if t.Partitions == nil {
			t.Partitions = map[int32]bool{}
		}
		t.Partitions[int32(p)] = true
	}
	return t
}

// ReplicationRates returns this broker's replication quotas.
func ReplicationRates(image *metadata.Image, static *config.Broker, nodeID int32) replica.Rates {
	own := Settings(image, static, nodeID)
	return replica.Rates{Leader: own.Long(config.LeaderReplicationThrottledRate),
		Follower: own.Long(config.FollowerReplicationThrottledRate),
		Moves:    own.Long(config.ReplicaAlterLogDirsIoMaxBytesPerSecond),
		Balancer: own.Long(config.BalancerMoveRate)}
}

// Layers returns the dynamic and static settings of a broker.
func Layers(image *metadata.Image, static *config.Broker, nodeID int32) config.Layers {
	return config.Layers{
		Broker:  image.Config(metadata.ConfigResource{Type: metadata.ResourceBroker, Name: strconv.Itoa(int(nodeID))}),
		Cluster: image.Config(metadata.ConfigResource{Type: metadata.ResourceBroker}),
		Static:  static,
	}
}

// Settings resolves a broker's configuration. The precedence is dynamic broker, dynamic cluster, static, then default.
func Settings(image *metadata.Image, static *config.Broker, nodeID int32) config.BrokerValues {
	return Layers(image, static, nodeID).EffectiveBroker()
}

// CleanerConfig returns this broker's log cleaner options.
func CleanerConfig(image *metadata.Image, static *config.Broker, nodeID int32) log.CleanerOptions {
	return log.NewCleanerOptions(Settings(image, static, nodeID))
}

// ScrubConfig returns this broker's options for the background scrub.
func ScrubConfig(image *metadata.Image, static *config.Broker, nodeID int32) replica.ScrubOptions {
	own := Settings(image, static, nodeID)
	return replica.ScrubOptions{
		BytesPerSecond: own.Long(config.LogScrubBytesPerSecond), Interval: own.Duration(config.LogScrubIntervalMs),
	}
}

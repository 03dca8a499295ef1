package lifecycle

import (
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/storage/tier"
)

// tierConfig returns a topic's tiering settings and adapts its log configuration c to them.
func tierConfig(values config.TopicValues, c *log.Config) tier.TopicConfig {
	or := func(key config.NumberKey[config.OfTopic], special, other int64) int64 {
		if value := values.Long(key); value != special {
			return value
		}
		return other
	}
	t := tier.TopicConfig{
		Enabled: values.Bool(config.TopicRemoteStorageEnable), DeleteOnDisable: values.Bool(config.TopicRemoteLogDeleteOnDisable),
		CopyDisabled: values.Bool(config.TopicRemoteLogCopyDisable),
	}
	c.Tiered = t.Enabled
	if !t.Enabled {
		return t
	}
	// A later change of the broker's log.cleanup.policy must not compact records that may be uploaded already.
	if c.Cleanup.Deletes() {
		c.Cleanup = log.CleanupDelete
		t.LocalRetentionMs = or(config.TopicLocalRetentionMs, -2, c.RetentionMs)
		t.LocalRetentionBytes = or(config.TopicLocalRetentionBytes, -2, c.RetentionBytes)
	} else {
		c.Cleanup = log.CleanupNone
		t.LocalRetentionMs = or(config.TopicLocalRetentionMs, -2, -1)
		t.LocalRetentionBytes = or(config.TopicLocalRetentionBytes, -2, -1)
	}
	t.CopyLagMs = or(config.TopicRemoteCopyLagMs, -1, t.LocalRetentionMs)
	t.CopyLagBytes = or(config.TopicRemoteCopyLagBytes, -1, t.LocalRetentionBytes)
	return t
}

// TierSettings returns this broker's dynamic settings of tiered storage.
func TierSettings(image *metadata.Image, static *config.Broker, nodeID int32) tier.Settings {
	own, topic := Settings(image, static, nodeID), Layers(image, static, nodeID).Topic(nil)
	return tier.Settings{
		Incarnation:     image.ClusterState().Incarnation,
		CopyRate:        own.Long(config.RemoteLogManagerCopyMaxBytesPerSecond),
		FetchRate:       own.Long(config.RemoteLogManagerFetchMaxBytesPerSecond),
		CacheBytes:      own.Long(config.RemoteLogIndexFileCacheTotalSizeBytes),
		FetchWait:       own.Duration(config.RemoteFetchMaxWaitMs),
		LookupTimeout:   own.Duration(config.RemoteListOffsetsRequestTimeoutMs),
		SkipUploaded:    own.Bool(config.FollowerFetchLastTieredOffsetEnable),
		LeaderWait:      own.Duration(config.RemoteLogLeaderWaitMs),
		BackupInterval:  config.BackupInterval(own),
		BackupRetention: own.Duration(config.RemoteLogBackupRetentionMs),
		Grace:           Grace(image, static, nodeID),
		Retention:       tier.Retention{Ms: topic.Long(config.TopicRetentionMs), Bytes: topic.Long(config.TopicRetentionBytes)},
	}
}

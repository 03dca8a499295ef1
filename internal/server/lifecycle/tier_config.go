package broker

import (
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/storage/tier"
)

// tierConfig returns a topic's tiering settings and adapts its log configuration c to them.
func tierConfig(values config.Values, c *log.Config) tier.TopicConfig {
	or := func(name string, special, other int64) int64 {
		if value := values.Long(name); value != special {
			return value
		}
		return other
	}
	t := tier.TopicConfig{
		Enabled: values.Bool("remote.storage.enable"), DeleteOnDisable: values.Bool("remote.log.delete.on.disable"),
		CopyDisabled: values.Bool("remote.log.copy.disable"),
	}
	if c.Tiered = t.Enabled; !t.Enabled {
		return t
	}
	// A later change of the broker's log.cleanup.policy must not compact records that may be uploaded already.
	if c.Cleanup.Deletes() {
		c.Cleanup = log.CleanupDelete
		t.LocalRetentionMs = or("local.retention.ms", -2, c.RetentionMs)
		t.LocalRetentionBytes = or("local.retention.bytes", -2, c.RetentionBytes)
	} else {
		c.Cleanup = log.CleanupNone
		t.LocalRetentionMs = or("local.retention.ms", -2, -1)
		t.LocalRetentionBytes = or("local.retention.bytes", -2, -1)
	}
	t.CopyLagMs = or("remote.copy.lag.ms", -1, t.LocalRetentionMs)
	t.CopyLagBytes = or("remote.copy.lag.bytes", -1, t.LocalRetentionBytes)
	return t
}

// TierSettings returns this broker's dynamic settings of tiered storage.
func TierSettings(image *metadata.Image, static *config.Broker, nodeID int32) tier.Settings {
	own, topic := Settings(image, static, nodeID), Layers(image, static, nodeID).Topic(nil)
	return tier.Settings{
		Incarnation:   own.Long("remote.log.storage.incarnation"),
		CopyRate:      own.Long("remote.log.manager.copy.max.bytes.per.second"),
		FetchRate:     own.Long("remote.log.manager.fetch.max.bytes.per.second"),
		CacheBytes:    own.Long("remote.log.index.file.cache.total.size.bytes"),
		FetchWait:     own.Duration("remote.fetch.max.wait.ms"),
		LookupTimeout: own.Duration("remote.list.offsets.request.timeout.ms"),
		SkipUploaded:  own.Bool("follower.fetch.last.tiered.offset.enable"),
		LeaderWait:    own.Duration("remote.log.leader.wait.ms"),
		Grace:         Grace(image, static, nodeID),
		Retention:     tier.Retention{Ms: topic.Long("retention.ms"), Bytes: topic.Long("retention.bytes")},
	}
}

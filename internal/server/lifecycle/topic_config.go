package broker

import (
	"strconv"
	"strings"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/internal/storage/log"
)

// TopicConfig resolves a topic's configuration. The precedence is topic, dynamic broker, dynamic cluster, static, then
// default.
func TopicConfig(image *metadata.Image, static *config.Broker, nodeID int32, topic string) replica.TopicConfig {
	layers := Layers(image, static, nodeID)
	values := layers.Topic(image.Config(metadata.ConfigResource{Type: metadata.ResourceTopic, Name: topic}))
	own := layers.EffectiveBroker()
	c := log.Config{
		SegmentBytes: int32(values.Int("segment.bytes")), SegmentMs: values.Long("segment.ms"),
		SegmentJitterMs:    values.Long("segment.jitter.ms"),
		SegmentIndexBytes:  int32(values.Int("segment.index.bytes")),
		IndexIntervalBytes: int32(values.Int("index.interval.bytes")),
		Preallocate:        values.Bool("preallocate"), MaxMessageBytes: int32(values.Int("max.message.bytes")),
		MaxDecompressedBytes: values.Long("max.decompressed.message.bytes"),
		CompressionType:      values.String("compression.type"), GzipLevel: values.Int("compression.gzip.level"),
		LZ4Level: values.Int("compression.lz4.level"), ZstdLevel: values.Int("compression.zstd.level"),
		LogAppendTime:        values.String("message.timestamp.type") == "LogAppendTime",
		TimestampBeforeMaxMs: values.Long("message.timestamp.before.max.ms"),
		TimestampAfterMaxMs:  values.Long("message.timestamp.after.max.ms"),
		FlushMessages:        values.Long("flush.messages"), FlushMs: values.Long("flush.ms"),
		RetentionMs: values.Long("retention.ms"), RetentionBytes: values.Long("retention.bytes"),
		PausedUntil:        retentionPause(own, topic),
		FileDeleteDelayMs:  values.Long("file.delete.delay.ms"),
		MaxCompactionLagMs: values.Long("max.compaction.lag.ms"),
		MinCompactionLagMs: values.Long("min.compaction.lag.ms"), DeleteRetentionMs: values.Long("delete.retention.ms"),
		MinCleanableRatio:     values.Double("min.cleanable.dirty.ratio"),
		ProducerExpirationMs:  own.Long("producer.id.expiration.ms"),
		MaxProducers:          own.Long("producer.id.max.count"),
		TxnVerificationStrict: own.Bool("transaction.partition.verification.enable"),
		Cleanup:               cleanup(values.List("cleanup.policy")),
	}
	if values.IsSet("internal.segment.bytes") {
		c.SegmentBytes = int32(values.Int("internal.segment.bytes"))
	}
	tiering := tierConfig(values, &c)
	return replica.TopicConfig{Log: c, MinISR: values.Int("min.insync.replicas"), Tier: tiering,
		LeaderThrottled:   throttled(values.List("leader.replication.throttled.replicas"), nodeID),
		FollowerThrottled: throttled(values.List("follower.replication.throttled.replicas"), nodeID)}
}

// retentionPause returns log.Config.PausedUntil. The coordinators' topics are not paused: their settings are not what a
// restore gets wrong, and without compaction they would take ever longer to load.
func retentionPause(own config.Values, topic string) int64 {
	if topic == kafka.GroupTopic || topic == kafka.TransactionTopic || topic == kafka.ShareTopic {
		return 0
	}
	return own.Long(metadata.RetentionPauseSetting)
}

// Grace returns how long this broker keeps discarded records.
func Grace(image *metadata.Image, static *config.Broker, nodeID int32) log.Grace {
	own := Settings(image, static, nodeID)
	return log.Grace{Ms: own.Long("log.discarded.retention.ms"), PurgeBefore: own.Long("log.discarded.purge.before.ms")}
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
	return replica.Rates{Leader: own.Long("leader.replication.throttled.rate"),
		Follower: own.Long("follower.replication.throttled.rate"),
		Moves:    own.Long("replica.alter.log.dirs.io.max.bytes.per.second")}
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
func Settings(image *metadata.Image, static *config.Broker, nodeID int32) config.Values {
	return Layers(image, static, nodeID).EffectiveBroker()
}

// CleanerConfig returns this broker's log cleaner options.
func CleanerConfig(image *metadata.Image, static *config.Broker, nodeID int32) log.CleanerOptions {
	own := Layers(image, static, nodeID).EffectiveBroker()
	o := log.CleanerOptions{
		Threads: own.Int("log.cleaner.threads"), DedupeBufferBytes: own.Long("log.cleaner.dedupe.buffer.size"),
		LoadFactor:        own.Double("log.cleaner.io.buffer.load.factor"),
		MaxBytesPerSecond: own.Double("log.cleaner.io.max.bytes.per.second"),
		Backoff:           own.Duration("log.cleaner.backoff.ms"),
	}
	if !own.Bool("log.cleaner.enable") {
		o.Threads = 0
	}
	return o
}

// ScrubConfig returns this broker's options for the background scrub.
func ScrubConfig(image *metadata.Image, static *config.Broker, nodeID int32) replica.ScrubOptions {
	own := Settings(image, static, nodeID)
	return replica.ScrubOptions{
		BytesPerSecond: own.Long("log.scrub.bytes.per.second"), Interval: own.Duration("log.scrub.interval.ms"),
	}
}

func cleanup(policies []string) log.Cleanup {
	deletes, compacts := false, false
	for _, policy := range policies {
		deletes = deletes || policy == "delete"
		compacts = compacts || policy == "compact"
	}
	switch {
	case deletes && compacts:
		return log.CleanupCompactDelete
	case compacts:
		return log.CleanupCompact
	case deletes:
		return log.CleanupDelete
	}
	return log.CleanupNone
}

package log

import (
	"cmp"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/fair"
	"github.com/stelelog/stele/internal/storage/index"
)

// Cleanup is a topic's cleanup.policy.
type Cleanup uint8

// The cleanup policies.
const (
	CleanupDelete Cleanup = iota
	CleanupCompact
	CleanupCompactDelete
	CleanupNone
)

// Deletes reports whether time and size retention apply.
func (c Cleanup) Deletes() bool { return c == CleanupDelete || c == CleanupCompactDelete }

// Compacts reports whether the log is compacted.
func (c Cleanup) Compacts() bool { return c == CleanupCompact || c == CleanupCompactDelete }

// Config holds the topic settings that a log uses, named as in Kafka. Times are in milliseconds, because the common
// value math.MaxInt64 overflows time.Duration.
//
// If SegmentMs is zero, which is otherwise invalid, every field for which zero has no stated meaning takes Kafka's
// default.
type Config struct {
	SegmentBytes       int32
	SegmentMs          int64
	SegmentJitterMs    int64
	SegmentIndexBytes  int32 // segment.index.bytes: a segment is rolled when an index reaches this size
	IndexIntervalBytes int32
	Preallocate        bool

	MaxMessageBytes      int32
	MaxDecompressedBytes int64  // 0 means math.MaxInt32
	CompressionType      string // a codec, or "producer" to keep that of each batch
	GzipLevel            int    // the levels apply only if CompressionType names that codec
	LZ4Level             int
	ZstdLevel            int
	LogAppendTime        bool // message.timestamp.type
	TimestampBeforeMaxMs int64
	TimestampAfterMaxMs  int64

	FlushMessages int64 // unflushed offsets at which an append flushes before it is acknowledged
	FlushMs       int64

	Cleanup               Cleanup
	RetentionMs           int64 // -1: unlimited
	RetentionBytes        int64 // -1: unlimited
	ReaderWaitMs          int64 // how much longer than RetentionMs a record is kept for a declared reader
	Tiered                bool  // package tier applies retention, because it spans both tiers
	PausedUntil           int64 // neither retention nor compaction runs before this time
	CompactionHeld        bool  // compaction does not run
	FollowsLogStart       bool  // the retention of another cluster moves the log start offset
	FileDeleteDelayMs     int64
	MaxCompactionLagMs    int64
	MinCompactionLagMs    int64
	DeleteRetentionMs     int64
	MinCleanableRatio     float64
	ProducerExpirationMs  int64 // producer.id.expiration.ms
	MaxProducers          int64 // producer.id.max.count
	MaxSmallSegments      int64 // log.max.small.segments
	TxnVerificationStrict bool  // transaction.partition.verification.enable

	// Owner created the topic, and is empty if unknown. The topics of an owner share its part of those limits.
	Owner fair.Owner
}

// NewConfig returns the Config for the effective settings of a topic and of its broker. It leaves Tiered,
// ReaderWaitMs, PausedUntil, CompactionHeld, FollowsLogStart and Owner unset, because they depend on more than the settings.
func NewConfig(topic config.TopicValues, broker config.BrokerValues) Config {
	c := Config{
		SegmentBytes:       int32(topic.Int(config.TopicSegmentBytes)),
		SegmentMs:          topic.Long(config.TopicSegmentMs),
		SegmentJitterMs:    topic.Long(config.TopicSegmentJitterMs),
		SegmentIndexBytes:  int32(topic.Int(config.TopicSegmentIndexBytes)),
		IndexIntervalBytes: int32(topic.Int(config.TopicIndexIntervalBytes)),
		Preallocate:        topic.Bool(config.TopicPreallocate),

		MaxMessageBytes:      int32(topic.Int(config.TopicMaxMessageBytes)),
		MaxDecompressedBytes: topic.Long(config.TopicMaxDecompressedMessageBytes),
		CompressionType:      topic.String(config.TopicCompressionType),
		GzipLevel:            topic.Int(config.TopicCompressionGzipLevel),
		LZ4Level:             topic.Int(config.TopicCompressionLZ4Level),
		ZstdLevel:            topic.Int(config.TopicCompressionZstdLevel),
		LogAppendTime:        topic.String(config.TopicMessageTimestampType) == "LogAppendTime",
		TimestampBeforeMaxMs: topic.Long(config.TopicMessageTimestampBeforeMaxMs),
		TimestampAfterMaxMs:  topic.Long(config.TopicMessageTimestampAfterMaxMs),

		FlushMessages: topic.Long(config.TopicFlushMessages),
		FlushMs:       topic.Long(config.TopicFlushMs),

		Cleanup:               cleanupOf(topic.List(config.TopicCleanupPolicy)),
		RetentionMs:           topic.Long(config.TopicRetentionMs),
		RetentionBytes:        topic.Long(config.TopicRetentionBytes),
		FileDeleteDelayMs:     topic.Long(config.TopicFileDeleteDelayMs),
		MaxCompactionLagMs:    topic.Long(config.TopicMaxCompactionLagMs),
		MinCompactionLagMs:    topic.Long(config.TopicMinCompactionLagMs),
		DeleteRetentionMs:     topic.Long(config.TopicDeleteRetentionMs),
		MinCleanableRatio:     topic.Double(config.TopicMinCleanableDirtyRatio),
		ProducerExpirationMs:  broker.Long(config.ProducerIDExpirationMs),
		MaxProducers:          broker.Long(config.ProducerIDMaxCount),
		MaxSmallSegments:      broker.Long(config.LogMaxSmallSegments),
		TxnVerificationStrict: broker.Bool(config.TransactionPartitionVerificationEnable),
	}
	// Kafka's own tests use this setting to get segments below the minimum of segment.bytes.
	if topic.IsSet(config.TopicInternalSegmentBytes) {
		c.SegmentBytes = int32(topic.Int(config.TopicInternalSegmentBytes))
	}
	return c
}

// cleanupOf returns the policy for the values of cleanup.policy.
func cleanupOf(policies []string) Cleanup {
	deletes := slices.Contains(policies, "delete")
	compacts := slices.Contains(policies, "compact")
	switch {
	case deletes && compacts:
		return CleanupCompactDelete
	case compacts:
		return CleanupCompact
	case deletes:
		return CleanupDelete
	}
	return CleanupNone
}

var defaultConfig = NewConfig(config.Layers{}.Topic(nil), config.Defaults().Values())

// DefaultConfig returns the Config of a topic if nothing is set.
func DefaultConfig() Config { return defaultConfig }

// complete fills in defaults if SegmentMs is zero.
func (c Config) complete() Config {
	if c.SegmentMs != 0 {
		return c
	}
	d := DefaultConfig()
	c.SegmentBytes = cmp.Or(c.SegmentBytes, d.SegmentBytes)
	c.SegmentMs = d.SegmentMs
	c.SegmentIndexBytes = cmp.Or(c.SegmentIndexBytes, d.SegmentIndexBytes)
	c.IndexIntervalBytes = cmp.Or(c.IndexIntervalBytes, d.IndexIntervalBytes)
	c.MaxMessageBytes = cmp.Or(c.MaxMessageBytes, d.MaxMessageBytes)
	c.CompressionType = cmp.Or(c.CompressionType, d.CompressionType)
	c.GzipLevel = cmp.Or(c.GzipLevel, d.GzipLevel)
	c.LZ4Level = cmp.Or(c.LZ4Level, d.LZ4Level)
	c.ZstdLevel = cmp.Or(c.ZstdLevel, d.ZstdLevel)
	c.TimestampBeforeMaxMs = cmp.Or(c.TimestampBeforeMaxMs, d.TimestampBeforeMaxMs)
	c.TimestampAfterMaxMs = cmp.Or(c.TimestampAfterMaxMs, d.TimestampAfterMaxMs)
	c.FlushMessages = cmp.Or(c.FlushMessages, d.FlushMessages)
	c.FlushMs = cmp.Or(c.FlushMs, d.FlushMs)
	c.RetentionMs = cmp.Or(c.RetentionMs, d.RetentionMs)
	c.RetentionBytes = cmp.Or(c.RetentionBytes, d.RetentionBytes)
	c.FileDeleteDelayMs = cmp.Or(c.FileDeleteDelayMs, d.FileDeleteDelayMs)
	c.MaxCompactionLagMs = cmp.Or(c.MaxCompactionLagMs, d.MaxCompactionLagMs)
	c.DeleteRetentionMs = cmp.Or(c.DeleteRetentionMs, d.DeleteRetentionMs)
	c.MinCleanableRatio = cmp.Or(c.MinCleanableRatio, d.MinCleanableRatio)
	c.ProducerExpirationMs = cmp.Or(c.ProducerExpirationMs, d.ProducerExpirationMs)
	c.MaxProducers = cmp.Or(c.MaxProducers, d.MaxProducers)
	c.MaxSmallSegments = cmp.Or(c.MaxSmallSegments, d.MaxSmallSegments)
	c.TxnVerificationStrict = cmp.Or(c.TxnVerificationStrict, d.TxnVerificationStrict)
	return c
}

// Paused reports whether retention and compaction wait for an operator, as they do after a restore. The settings may
// then be older than the records, and delete what a later change was meant to keep.
func (c *Config) Paused(now time.Time) bool { return now.UnixMilli() < c.PausedUntil }

// segmentMs returns the age at which a segment is rolled.
func (c *Config) segmentMs() int64 {
	if c.Cleanup.Compacts() {
		// The cleaner skips the active segment, so max.compaction.lag.ms can only be met if that is rolled in time
		// (KIP-354).
		return min(c.SegmentMs, c.MaxCompactionLagMs)
	}
	return c.SegmentMs
}

// maxOffsetEntries and maxTimeEntries return the index capacities. The time index reserves one entry for the roll.
func (c *Config) maxOffsetEntries() int { return int(c.SegmentIndexBytes / index.OffsetEntrySize) }
func (c *Config) maxTimeEntries() int   { return int(c.SegmentIndexBytes/index.TimeEntrySize) - 1 }

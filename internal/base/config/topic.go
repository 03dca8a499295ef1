package config

import (
	"strconv"
	"strings"
)

const (
	maxInt  = "2147483647"
	maxLong = "9223372036854775807"
)

var null *string

func synonym(names ...string) []Alternate {
	out := make([]Alternate, len(names))
	for i, n := range names {
		out[i] = Alternate{Name: n}
	}
	return out
}

// topicDefs are the topic settings. Without an override, a topic uses the first broker setting in Alternates that is
// set.
var topicDefs = []Def{
	{Name: "balancer.enable", Type: Boolean, Default: new("true"), OnlyIfSet: true,
		Doc: "Stele only: if false, the balancer moves the topic's replicas only off a broker that is being removed."},
	{Name: "cleanup.policy", Type: List, Default: new("delete"), Check: oneOf("compact", "delete"), Alternates: synonym("log.cleanup.policy"),
		Doc: "Cleanup of old data: delete removes segments by age and size, compact keeps the latest value of each key. They can be combined."},
	{Name: "compression.gzip.level", Type: Int, Default: new("-1"), Check: eitherOrBetween(-1, 1, 9), Alternates: synonym("compression.gzip.level"),
		Doc: "Level used when compression.type is gzip; -1 is the codec's own default."},
	{Name: "compression.lz4.level", Type: Int, Default: new("9"), Check: between(1, 17), Alternates: synonym("compression.lz4.level"),
		Doc: "Level used when compression.type is lz4."},
	{Name: "compression.type", Type: String, Default: new("producer"), Check: oneOf("uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"), Alternates: synonym("compression.type"),
		Doc: "Compression codec for stored batches; producer keeps the producer's codec."},
	{Name: "compression.zstd.level", Type: Int, Default: new("3"), Check: between(-131072, 22), Alternates: synonym("compression.zstd.level"),
		Doc: "Level used when compression.type is zstd."},
	{Name: "delete.retention.ms", Type: Long, Default: new("86400000"), Check: atLeast(0), Alternates: synonym("log.cleaner.delete.retention.ms"),
		Doc: "How long a compacted topic keeps the tombstone of a deleted key."},
	{Name: "errors.deadletterqueue.group.enable", Type: Boolean, Default: new("false"),
		Doc: "Allow share groups to use this topic as a dead letter queue."},
	{Name: "deletion.protection.enable", Type: Boolean, Default: new("false"), OnlyIfSet: true,
		Doc: "Stele only: if true, a request of any client to delete the topic is rejected with POLICY_VIOLATION."},
	{Name: "file.delete.delay.ms", Type: Long, Default: new("60000"), Check: atLeast(0), Alternates: synonym("log.segment.delete.delay.ms"),
		Doc: "Delay before the files of a deleted segment are removed from disk."},
	{Name: "flush.messages", Type: Long, Default: new(maxLong), Check: atLeast(1), Alternates: synonym("log.flush.interval.messages"),
		Doc: "Records appended to a partition before it is synced to disk; 1 syncs each append."},
	{Name: "flush.ms", Type: Long, Default: new(maxLong), Check: atLeast(0), Alternates: synonym("log.flush.interval.ms", "log.flush.scheduler.interval.ms"),
		Doc: "Maximum time before appended records are synced to disk."},
	{Name: "follower.replication.throttled.replicas", Type: List, Default: new(""), Check: replicaList,
		Doc: "Replicas whose follower side is throttled, as partition:broker pairs, or * for all."},
	{Name: "index.interval.bytes", Type: Int, Default: new("4096"), Check: atLeast(0), Alternates: synonym("log.index.interval.bytes"),
		Doc: "Bytes of log between two entries of the offset index."},
	{Name: "internal.segment.bytes", Type: Int, Default: null, Check: atLeast(1), Internal: true,
		Doc: "Overrides segment.bytes without its lower limit; for tests."},
	{Name: "leader.replication.throttled.replicas", Type: List, Default: new(""), Check: replicaList,
		Doc: "Replicas whose leader side is throttled, as partition:broker pairs, or * for all."},
	{Name: "local.retention.bytes", Type: Long, Default: new("-2"), Check: atLeast(-2), Alternates: synonym("log.local.retention.bytes"),
		Doc: "Local retention size of a tiered partition; -2 uses retention.bytes."},
	{Name: "local.retention.ms", Type: Long, Default: new("-2"), Check: atLeast(-2), Alternates: synonym("log.local.retention.ms"),
		Doc: "Local retention time of a tiered partition; -2 uses retention.ms."},
	{Name: "max.compaction.lag.ms", Type: Long, Default: new(maxLong), Check: atLeast(1), Alternates: synonym("log.cleaner.max.compaction.lag.ms"),
		Doc: "Maximum time before a record becomes eligible for compaction."},
	{Name: "max.decompressed.message.bytes", Type: Int, Default: new("2147483639"), Check: atLeast(1), Alternates: synonym("max.decompressed.message.bytes"),
		Doc: "Largest decompressed record accepted in a compressed batch. Stored records are not affected."},
	{Name: "max.message.bytes", Type: Int, Default: new("1048588"), Check: atLeast(0), Alternates: synonym("message.max.bytes"),
		Doc: "Largest record batch accepted, after compression."},
	{Name: "message.timestamp.after.max.ms", Type: Long, Default: new("3600000"), Check: atLeast(0), Alternates: synonym("log.message.timestamp.after.max.ms"),
		Doc: "Maximum time by which a record's timestamp may be ahead of the broker's clock."},
	{Name: "message.timestamp.before.max.ms", Type: Long, Default: new(maxLong), Check: atLeast(0), Alternates: synonym("log.message.timestamp.before.max.ms"),
		Doc: "Maximum time by which a record's timestamp may be behind the broker's clock."},
	{Name: "message.timestamp.type", Type: String, Default: new("CreateTime"), Check: oneOf("CreateTime", "LogAppendTime"), Alternates: synonym("log.message.timestamp.type"),
		Doc: "Source of record timestamps: the producer (CreateTime) or the broker (LogAppendTime)."},
	{Name: "min.cleanable.dirty.ratio", Type: Double, Default: new("0.5"), Check: between(0, 1), Alternates: synonym("log.cleaner.min.cleanable.ratio"),
		Doc: "Minimum dirty fraction of a log before it is compacted."},
	{Name: "min.compaction.lag.ms", Type: Long, Default: new("0"), Check: atLeast(0), Alternates: synonym("log.cleaner.min.compaction.lag.ms"),
		Doc: "Minimum time before a record becomes eligible for compaction."},
	{Name: "min.insync.replicas", Type: Int, Default: new("1"), Check: atLeast(1), Alternates: synonym("min.insync.replicas"),
		Doc: "Minimum ISR size for a write with acks=all to succeed."},
	{Name: "preallocate", Type: Boolean, Default: new("false"), Alternates: synonym("log.preallocate"),
		Doc: "Preallocate new segment files to segment.bytes."},
	{Name: "remote.copy.lag.bytes", Type: Long, Default: new("-1"), Check: atLeast(-1), Alternates: synonym("log.remote.copy.lag.bytes"),
		Doc: "Distance in bytes from the log end before a segment is uploaded; -1 uses local.retention.bytes. Reaching either lag is enough."},
	{Name: "remote.copy.lag.ms", Type: Long, Default: new("0"), Check: atLeast(-1), Alternates: synonym("log.remote.copy.lag.ms"),
		Doc: "Age of a segment before it is uploaded; -1 uses local.retention.ms. Reaching either lag is enough."},
	{Name: "remote.log.backup.enable", Type: Boolean, Default: new("true"), OnlyIfSet: true,
		Doc: "Stele only: include the topic's records in the backup that remote.log.backup.interval.ms turns on. false removes them from the store after remote.log.backup.retention.ms, unless the topic is tiered."},
	{Name: "remote.log.backup.retention.ms", Type: Long, Default: new("604800000"), Check: atLeast(0), Alternates: synonym("remote.log.backup.retention.ms"), OnlyIfSet: true,
		Doc: "Stele only: how far back a restore of this topic can go. Records that have left the brokers stay in the backup for this long. The latest restore point is kept even with 0."},
	{Name: "remote.log.copy.disable", Type: Boolean, Default: new("false"),
		Doc: "Stop uploading segments to remote storage. Uploaded data stays readable."},
	{Name: "remote.log.delete.on.disable", Type: Boolean, Default: new("false"),
		Doc: "Allow remote.storage.enable to be switched off, which deletes the remote data."},
	{Name: "remote.storage.enable", Type: Boolean, Default: new("false"),
		Doc: "Keep older segments of the topic in remote storage."},
	{Name: "retention.bytes", Type: Long, Default: new("-1"), Alternates: synonym("log.retention.bytes"),
		Doc: "Bytes a partition may hold before old segments are deleted; -1 sets no limit."},
	{Name: "retention.ms", Type: Long, Default: new("604800000"), Check: atLeast(-1),
		Alternates: []Alternate{{"log.retention.ms", 1}, {"log.retention.minutes", 60000}, {"log.retention.hours", 3600000}},
		Doc:        "How long records are kept; -1 sets no limit."},
	{Name: "retention.reader.wait.ms", Type: Long, Default: new("-1"), Check: atLeast(-1), OnlyIfSet: true,
		Doc: "Stele only: how much longer than retention.ms a record is kept while a declared application has not read it. " +
			"-1 stands for the value of retention.ms, and with 0 retention never waits."},
	{Name: "schema.id.validation", Type: List, Default: new(""), Check: oneOf("key", "value"), OnlyIfSet: true,
		Doc: "Stele only: the parts of each record that must be null or have the ID of a schema of the subject TOPIC-key or " +
			"TOPIC-value. Other records are rejected with INVALID_RECORD."},
	{Name: "segment.bytes", Type: Int, Default: new("1073741824"), Check: atLeast(1048576), Alternates: synonym("log.segment.bytes"),
		Doc: "Size at which a segment is rolled."},
	{Name: "segment.index.bytes", Type: Int, Default: new("10485760"), Check: atLeast(4), Alternates: synonym("log.index.size.max.bytes"),
		Doc: "Maximum size of a segment's index files; a full index rolls the segment."},
	{Name: "segment.jitter.ms", Type: Long, Default: new("0"), Check: atLeast(0),
		Alternates: []Alternate{{Name: "log.roll.jitter.ms"}, {"log.roll.jitter.hours", 3600000}},
		Doc:        "Maximum random time subtracted from segment.ms, so that partitions do not roll together."},
	{Name: "segment.ms", Type: Long, Default: new("604800000"), Check: atLeast(1),
		Alternates: []Alternate{{Name: "log.roll.ms"}, {"log.roll.hours", 3600000}},
		Doc:        "Age at which a segment is rolled, so that its records can be deleted or compacted."},
	{Name: "unclean.leader.election.enable", Type: Boolean, Default: new("false"), Alternates: synonym("unclean.leader.election.enable"),
		Doc: "Allow an out-of-sync replica to become leader as a last resort, which may lose acknowledged records."},
}

// ValidateTopic checks a topic's overrides: names, types, ranges and cross-setting rules. It returns the first
// *UnknownError, *ValueError or *CrossError in name order.
func ValidateTopic(overrides map[string]string) error {
	if err := topicTable.validate(overrides); err != nil {
		return err
	}
	get := func(name string) string {
		if v, ok := overrides[name]; ok {
			return v
		}
		if d := topicTable.byName[name]; d.Default != nil {
			return *d.Default
		}
		return ""
	}
	num := func(name string) int64 {
		n, _ := strconv.ParseInt(strings.TrimSpace(get(name)), 10, 64)
		return n
	}
	if num("min.compaction.lag.ms") > num("max.compaction.lag.ms") {
		return &CrossError{"min.compaction.lag.ms", get("min.compaction.lag.ms"), "must not be above max.compaction.lag.ms (" + get("max.compaction.lag.ms") + ")"}
	}
	return nil
}

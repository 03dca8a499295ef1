package replica

import (
	"cmp"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/telemetry/metrics"
)

// catalog holds this package's metric definitions.
var catalog metrics.Catalog

var (
	metricPartitions = catalog.Gauge("stele_partitions", "Partitions with a replica on this broker.",
		"kafka.server:type=ReplicaManager,name=PartitionCount")
	metricLeaders = catalog.Gauge("stele_leaders", "Partitions led by this broker.",
		"kafka.server:type=ReplicaManager,name=LeaderCount")
	metricOffline = catalog.Gauge("stele_offline_replicas",
		"Local replicas whose log or log directory has failed.",
		"kafka.server:type=ReplicaManager,name=OfflineReplicaCount")
	metricFailed = catalog.Gauge("stele_failed_partitions",
		"Follower replicas that stopped fetching after a local error, until the next leader epoch.",
		"kafka.server:type=ReplicaFetcherManager,name=FailedPartitionsCount")
	metricUnderReplica = catalog.Gauge("stele_under_replicated_partitions",
		"Partitions led by this broker with a replica outside the ISR, other than one that a reassignment is adding.",
		"kafka.server:type=ReplicaManager,name=UnderReplicatedPartitions")
	metricUnderMinISR = catalog.Gauge("stele_under_min_isr_partitions",
		"Partitions led by this broker whose ISR is smaller than min.insync.replicas.",
		"kafka.server:type=ReplicaManager,name=UnderMinIsrPartitionCount")
	metricAtMinISR = catalog.Gauge("stele_at_min_isr_partitions",
		"Partitions led by this broker whose ISR size equals min.insync.replicas.",
		"kafka.server:type=ReplicaManager,name=AtMinIsrPartitionCount")
	metricFollowerLag = catalog.Gauge("stele_follower_lag_records",
		"Records that a follower lacks, summed over the partitions that this broker leads, by follower.",
		"kafka.server:type=FetcherLagMetrics,name=ConsumerLag and ReplicaFetcherManager,name=MaxLag, on the follower")
	metricFollowerDelay = catalog.Gauge("stele_follower_lag_seconds",
		"Longest time since a follower was last known to be caught up, among the partitions that this broker leads "+
			"and in which it lacks records. It leaves the ISR at replica.lag.time.max.ms. New replicas do not count.",
		"")
	metricISRChanges = catalog.Counter("stele_isr_changes_total",
		"Committed ISR shrinks and expansions of partitions led by this broker.",
		"kafka.server:type=ReplicaManager,name=IsrShrinksPerSec and IsrExpandsPerSec")
	metricRoles = catalog.Counter("stele_leader_changes_total",
		"Leader or leader epoch changes, by this broker's new role.",
		"kafka.controller:type=ControllerStats,name=LeaderElectionRateAndTimeMs")
	metricUnclean = catalog.Counter("stele_unclean_elections_total", "Unclean elections won by this broker.",
		"kafka.controller:type=ControllerStats,name=UncleanLeaderElectionsPerSec")
	metricRecoveryElections = catalog.Counter("stele_recovery_elections_total",
		"Elections won by this broker because it had the most complete log after all in-sync replicas crashed.", "")
	metricTruncated = catalog.Counter("stele_truncated_offsets_total",
		"Offsets truncated by followers: above the high watermark (uncommitted), or below it (committed) after "+
			"an unclean election or disk loss.",
		"")
	metricCompactionRebuilds = catalog.Counter("stele_compaction_rebuilds_total",
		"Followers replicated again from the start, because they may have missed compacted tombstones or "+
			"transaction markers.",
		"")
	metricLogEvents = catalog.Counter("stele_log_events_total",
		"Truncations, log start offset changes, recoveries and other log events.", "")
	metricEpochsRejected = catalog.Counter("stele_epochs_refused_total",
		"Requests rejected for an older (fenced) or newer (unknown) leader epoch.", "")
	metricProduceTimeout = catalog.Counter("stele_produce_timeouts_total",
		"Partitions of Produce requests that were not acknowledged in time.",
		"kafka.server:type=DelayedOperationExpirationMetrics,name=ExpiresPerSec")
	metricWaiting = catalog.Gauge("stele_waiting_requests",
		"Delayed requests waiting for records, replication or a timeout.",
		"kafka.server:type=DelayedOperationPurgatory,name=PurgatorySize")
	metricProducers = catalog.Gauge("stele_producer_ids",
		"Producer state entries, summed over local replicas.", "kafka.server:type=ReplicaManager,name=ProducerIdCount")
	metricLateTxns = catalog.Gauge("stele_late_transactions",
		"Local replicas with a transaction open for longer than transaction.max.timeout.ms plus five minutes.",
		"kafka.server:type=ReplicaManager,name=PartitionsWithLateTransactionsCount")
	metricRecordsIn = catalog.Counter("stele_records_in_total", "Records appended for clients.",
		"kafka.server:type=BrokerTopicMetrics,name=MessagesInPerSec")
	metricBytesIn = catalog.Counter("stele_bytes_in_total", "Bytes of record batches appended for clients.",
		"kafka.server:type=BrokerTopicMetrics,name=BytesInPerSec")
	metricBytesOut = catalog.Counter("stele_bytes_out_total", "Bytes of record batches sent to consumers.",
		"kafka.server:type=BrokerTopicMetrics,name=BytesOutPerSec")
	metricBytesFollowers = catalog.Counter("stele_replication_bytes_out_total",
		"Bytes of record batches sent to followers.",
		"kafka.server:type=BrokerTopicMetrics,name=ReplicationBytesOutPerSec")
	metricBytesRejected = catalog.Counter("stele_bytes_rejected_total", "Bytes of rejected record batches.",
		"kafka.server:type=BrokerTopicMetrics,name=BytesRejectedPerSec")
	metricProduces = catalog.Counter("stele_produce_partitions_total", "Partitions in Produce requests.",
		"kafka.server:type=BrokerTopicMetrics,name=TotalProduceRequestsPerSec")
	metricProducesFailed = catalog.Counter("stele_produce_failures_total",
		"Partitions in Produce requests that returned an error.",
		"kafka.server:type=BrokerTopicMetrics,name=FailedProduceRequestsPerSec")
	metricFetches = catalog.Counter("stele_fetch_partitions_total",
		"Partitions in consumers' Fetch requests.",
		"kafka.server:type=BrokerTopicMetrics,name=TotalFetchRequestsPerSec")
	metricFetchesFailed = catalog.Counter("stele_fetch_failures_total",
		"Partitions in Fetch requests that returned an error.",
		"kafka.server:type=BrokerTopicMetrics,name=FailedFetchRequestsPerSec")
	metricCleanerPasses = catalog.Counter("stele_cleaner_passes_total", "Completed log compactions.",
		"kafka.log:type=LogCleaner,name=cleaner-recopy-percent and the like")
	metricCleanerBytes = catalog.Counter("stele_cleaner_bytes_total",
		"Segment bytes before and after compaction.", "")
	metricCleanerDirty = catalog.Gauge("stele_cleaner_max_dirty_ratio",
		"Highest dirty ratio of any compacted log at the cleaner's last check.",
		"kafka.log:type=LogCleanerManager,name=max-dirty-percent")
	metricUncleanable = catalog.Gauge("stele_log_uncleanable",
		"1 for a partition whose compaction stopped at an unreadable offset, or waits for disk space.",
		"kafka.log:type=LogCleanerManager,name=uncleanable-partitions-count")
	metricUncleanBytes = catalog.Gauge("stele_log_uncleanable_bytes",
		"Bytes of partitions whose compaction has stopped.", "kafka.log:type=LogCleanerManager,name=uncleanable-bytes")
	metricScrubBytes = catalog.Counter("stele_scrub_bytes_total", "Segment bytes read to check for damage.", "")
	metricScrubPass  = catalog.Gauge("stele_scrub_last_pass_timestamp_seconds",
		"Unix time at which the scrub last completed a pass over all replicas; 0 if it never has.", "")
	metricDamaged   = catalog.Gauge("stele_log_damaged_segments", "Damaged segments that await repair.", "")
	metricDiscarded = catalog.Gauge("stele_log_discarded_bytes",
		"Size of the discarded records that the log directories keep for log.discarded.retention.ms.", "")
	metricKeptBytes = catalog.Gauge("stele_retention_wait_bytes",
		"Size of the records that are past retention.ms and are kept for a declared reader, in the partitions that this broker "+
			"leads, by topic, application and group.", "")
	metricKeptSeconds = catalog.Gauge("stele_retention_wait_remaining_seconds",
		"Time until the first of those records is deleted, by topic, application and group.", "")
	metricRepaired    = catalog.Counter("stele_log_repaired_segments_total", "Damaged segments repaired.", "")
	metricTopicsShown = catalog.Gauge("stele_topics_shown",
		"Topics with per-topic series, at most metrics.max.topics.", "")
	metricTopicRecordsIn = catalog.Counter("stele_topic_records_in_total",
		"stele_records_in_total of one topic.", "kafka.server:type=BrokerTopicMetrics,name=MessagesInPerSec,topic=")
	metricTopicBytesIn = catalog.Counter("stele_topic_bytes_in_total", "stele_bytes_in_total of one topic.",
		"kafka.server:type=BrokerTopicMetrics,name=BytesInPerSec,topic=")
	metricTopicBytesOut = catalog.Counter("stele_topic_bytes_out_total",
		"stele_bytes_out_total of one topic.", "kafka.server:type=BrokerTopicMetrics,name=BytesOutPerSec,topic=")
	metricTopicSize = catalog.Gauge("stele_topic_size_bytes",
		"Bytes of the segments of a topic's replicas on this broker, for the metrics.max.topics largest topics.",
		"kafka.log:type=Log,name=Size, summed by topic")
	metricTopicProduces = catalog.Counter("stele_topic_produce_partitions_total",
		"stele_produce_partitions_total of one topic.",
		"kafka.server:type=BrokerTopicMetrics,name=TotalProduceRequestsPerSec,topic=")
	metricTopicFetches = catalog.Counter("stele_topic_fetch_partitions_total",
		"stele_fetch_partitions_total of one topic.",
		"kafka.server:type=BrokerTopicMetrics,name=TotalFetchRequestsPerSec,topic=")
	metricTopicProducesFailed = catalog.Counter("stele_topic_produce_failures_total",
		"stele_produce_failures_total of one topic.",
		"kafka.server:type=BrokerTopicMetrics,name=FailedProduceRequestsPerSec,topic=")
	metricTopicFetchesFailed = catalog.Counter("stele_topic_fetch_failures_total",
		"stele_fetch_failures_total of one topic.",
		"kafka.server:type=BrokerTopicMetrics,name=FailedFetchRequestsPerSec,topic=")
)

// partitionCatalog holds the definitions of /metrics/partitions.
var partitionCatalog metrics.Catalog

var (
	metricPartitionStart = partitionCatalog.Gauge("stele_partition_log_start_offset",
		"First offset that can be read.", "kafka.log:type=Log,name=LogStartOffset")
	metricPartitionEnd = partitionCatalog.Gauge("stele_partition_log_end_offset", "Offset of the next record.",
		"kafka.log:type=Log,name=LogEndOffset")
	metricPartitionMark = partitionCatalog.Gauge("stele_partition_high_watermark",
		"Offset below which consumers may read.", "")
	metricPartitionBytes = partitionCatalog.Gauge("stele_partition_bytes", "Bytes of all segments.",
		"kafka.log:type=Log,name=Size")
	metricPartitionSegments = partitionCatalog.Gauge("stele_partition_segments", "Segments.",
		"kafka.log:type=Log,name=NumLogSegments")
	metricPartitionEpoch = partitionCatalog.Gauge("stele_partition_leader_epoch",
		"Leader epoch known to this broker; -1 if none.", "")
	metricPartitionLeader = partitionCatalog.Gauge("stele_partition_leader", "1 if this broker is the leader.", "")
	metricPartitionISR    = partitionCatalog.Gauge("stele_partition_in_sync_replicas",
		"ISR size. Reported by the leader.", "kafka.cluster:type=Partition,name=InSyncReplicasCount")
)

// PartitionMetrics returns the metrics that CollectPartitions may emit.
func PartitionMetrics() []metrics.Metric { return partitionCatalog.Metrics() }

// Metrics returns the metrics that this package may emit at /metrics.
func Metrics() []metrics.Metric { return catalog.Metrics() }

// Collect writes the counters to sink.
func (c *Counters) Collect(sink metrics.Sink) {
	counts := c.Counts()
	for role, count := range counts.RoleChanges {
		sink.Value(metricRoles, float64(count), "role", role.String())
	}
	for kind, count := range counts.LogEvents {
		sink.Value(metricLogEvents, float64(count), "event", strings.ReplaceAll(kind.String(), " ", "_"))
	}
	sink.Value(metricISRChanges, float64(counts.ISRShrinks), "change", "shrink")
	sink.Value(metricISRChanges, float64(counts.ISRExpands), "change", "expand")
	sink.Value(metricUnclean, float64(counts.UncleanElections))
	sink.Value(metricRecoveryElections, float64(counts.RecoveryElections))
	sink.Value(metricTruncated, float64(counts.TruncatedUncommitted), "part", "uncommitted")
	sink.Value(metricTruncated, float64(counts.TruncatedCommitted), "part", "committed")
	sink.Value(metricCompactionRebuilds, float64(counts.CompactionRebuilds))
	sink.Value(metricProduceTimeout, float64(counts.ProduceTimeouts))
	sink.Value(metricEpochsRejected, float64(counts.EpochsFenced), "why", "fenced")
	sink.Value(metricEpochsRejected, float64(counts.EpochsUnknown), "why", "unknown")
}

// Collect writes the metrics of the local replicas to sink. At most maxTopics topics get series of their own.
func (m *Manager) Collect(sink metrics.Sink, maxTopics int) {
	collectReplicas(sink, m.Stats())
	m.collectTraffic(sink, maxTopics)
	m.collectSizes(sink, maxTopics)
	m.collectFollowers(sink)
	m.collectCleaner(sink)
	collectScrub(sink, m.ScrubStats())
	collectRetentionWaits(sink, m.RetentionWaits())
}

func collectReplicas(sink metrics.Sink, stats Stats) {
	sink.Value(metricPartitions, float64(stats.Partitions))
	sink.Value(metricLeaders, float64(stats.Leaders))
	sink.Value(metricOffline, float64(stats.Offline))
	sink.Value(metricFailed, float64(stats.Failed))
	sink.Value(metricUnderReplica, float64(stats.UnderReplicated))
	sink.Value(metricUnderMinISR, float64(stats.UnderMinISR))
	sink.Value(metricAtMinISR, float64(stats.AtMinISR))
	sink.Value(metricWaiting, float64(stats.Waiting))
	sink.Value(metricProducers, float64(stats.Producers))
	sink.Value(metricLateTxns, float64(stats.LateTxns))
}

// collectTraffic reports total and per-topic traffic.
func (m *Manager) collectTraffic(sink metrics.Sink, maxTopics int) {
	all := m.Traffic()
	sink.Value(metricRecordsIn, float64(all.RecordsIn))
	sink.Value(metricBytesIn, float64(all.BytesIn))
	sink.Value(metricBytesOut, float64(all.BytesOut))
	sink.Value(metricBytesFollowers, float64(all.BytesOutFollowers))
	sink.Value(metricBytesRejected, float64(all.BytesRejected))
	sink.Value(metricProduces, float64(all.Produces))
	sink.Value(metricProducesFailed, float64(all.ProducesFailed))
	sink.Value(metricFetches, float64(all.Fetches))
	sink.Value(metricFetchesFailed, float64(all.FetchesFailed))
	topics := m.TopicTraffic(maxTopics)
	sink.Value(metricTopicsShown, float64(len(topics)))
	for _, t := range topics {
		sink.Value(metricTopicRecordsIn, float64(t.RecordsIn), "topic", t.Topic)
		sink.Value(metricTopicBytesIn, float64(t.BytesIn), "topic", t.Topic)
		sink.Value(metricTopicBytesOut, float64(t.BytesOut), "topic", t.Topic)
		sink.Value(metricTopicProduces, float64(t.Produces), "topic", t.Topic)
		sink.Value(metricTopicFetches, float64(t.Fetches), "topic", t.Topic)
		sink.Value(metricTopicProducesFailed, float64(t.ProducesFailed), "topic", t.Topic)
		sink.Value(metricTopicFetchesFailed, float64(t.FetchesFailed), "topic", t.Topic)
	}
}

// collectSizes reports the sizes of the largest topics. They are not chosen by traffic, because a topic that nobody
// uses any more can fill a disk too.
func (m *Manager) collectSizes(sink metrics.Sink, maxTopics int) {
	sizes := m.sumByTopic((*log.Log).Size)
	topics := slices.SortedFunc(maps.Keys(sizes), func(a, b string) int {
		return cmp.Or(cmp.Compare(sizes[b], sizes[a]), cmp.Compare(a, b))
	})
	for _, topic := range topics[:min(len(topics), maxTopics)] {
		sink.Value(metricTopicSize, float64(sizes[topic]), "topic", topic)
	}
}

// followerLag is how far one broker is behind in all partitions that this broker leads.
type followerLag struct {
	records int64
	longest time.Duration
}

// add accounts for the follower's progress in a partition with the leader's positions.
func (l followerLag) add(progress partitionstate.Progress, leader partitionstate.Positions, now time.Time) followerLag {
	// A follower that has not fetched from this leader has no known end. The leader cannot tell what it lacks, and does
	// not raise an alarm for a whole log after each election.
	if progress.End == partitionstate.NoOffset || progress.End >= leader.End {
		return l
	}
	l.records += leader.End - max(progress.End, leader.LogStart)
	if !progress.LastCaughtUp.IsZero() { // it is zero for a new replica, which has never caught up
		l.longest = max(l.longest, now.Sub(progress.LastCaughtUp))
	}
	return l
}

// collectFollowers reports the lag of each follower. The leader measures it, because a follower that has stopped or
// cannot reach the leader does not know its own.
func (m *Manager) collectFollowers(sink metrics.Sink) {
	lags, now := map[int32]followerLag{}, m.now()
	for _, p := range m.partitions() {
		if p.Err() != nil || p.Role().Kind != partitionstate.RoleLeader {
			continue
		}
		positions := p.Positions()
		if !p.lockUnlessStalled() {
			continue
		}
		followers := p.state.Followers()
		p.mu.Unlock()
		for _, progress := range followers {
			lags[progress.ID] = lags[progress.ID].add(progress, positions, now)
		}
	}
	for id, lag := range lags {
		follower := strconv.Itoa(int(id))
		sink.Value(metricFollowerLag, float64(lag.records), "follower", follower)
		sink.Value(metricFollowerDelay, lag.longest.Seconds(), "follower", follower)
	}
}

func collectScrub(sink metrics.Sink, stats ScrubStats) {
	sink.Value(metricScrubBytes, float64(stats.Bytes))
	sink.Value(metricScrubPass, float64(max(stats.LastPass.Unix(), 0)))
	sink.Value(metricDamaged, float64(stats.Damaged))
	sink.Value(metricDiscarded, float64(stats.DiscardedBytes))
	sink.Value(metricRepaired, float64(stats.Repaired))
}

func collectRetentionWaits(sink metrics.Sink, waits []extension.RetentionWait) {
	for _, w := range waits[:min(len(waits), extension.MaxListed)] {
		labels := []string{"topic", w.Topic, "application", w.Application, "group", w.Group}
		sink.Value(metricKeptBytes, float64(w.Bytes), labels...)
		sink.Value(metricKeptSeconds, float64(w.LeftMs)/1000, labels...)
	}
}

// maxUncleanableShown bounds the series of partitions that cannot be compacted.
const maxUncleanableShown = 100

func (m *Manager) collectCleaner(sink metrics.Sink) {
	stats, ok := m.CleanerStats()
	if !ok {
		return
	}
	sink.Value(metricCleanerPasses, float64(stats.Passes))
	sink.Value(metricCleanerBytes, float64(stats.BytesRead), "when", "before")
	sink.Value(metricCleanerBytes, float64(stats.BytesWritten), "when", "after")
	sink.Value(metricCleanerDirty, stats.MaxDirtyRatio)
	sink.Value(metricUncleanBytes, float64(stats.UncleanableBytes))
	shown := 0
	for tp, why := range stats.Uncleanable {
		if shown++; shown <= maxUncleanableShown {
			sink.Value(metricUncleanable, 1, "topic", tp.Topic, "partition", strconv.Itoa(int(tp.Partition)), "dir",
				why.Dir, "offset", strconv.FormatInt(why.Offset, 10))
		}
	}
}

// CollectPartitions writes the metrics of each partition in described, a result of Manager.DescribeTopic, to sink.
func CollectPartitions(sink metrics.Sink, topic string, described []PartitionDescription) {
	for _, p := range described {
		labels := []string{"topic", topic, "partition", strconv.Itoa(int(p.Partition))}
		leader := 0.0
		if p.Leading {
			leader = 1
			sink.Value(metricPartitionISR, float64(p.InSync), labels...)
		}
		sink.Value(metricPartitionLeader, leader, labels...)
		sink.Value(metricPartitionEpoch, float64(p.LeaderEpoch), labels...)
		sink.Value(metricPartitionStart, float64(p.LogStart), labels...)
		sink.Value(metricPartitionEnd, float64(p.End), labels...)
		sink.Value(metricPartitionMark, float64(p.HighWatermark), labels...)
		sink.Value(metricPartitionBytes, float64(p.Bytes), labels...)
		sink.Value(metricPartitionSegments, float64(p.Segments), labels...)
	}
}

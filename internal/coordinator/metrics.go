package coordinator

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/telemetry/metrics"
)

// catalog holds this package's metric definitions.
var catalog metrics.Catalog

var (
	metricGroups = catalog.Gauge("stele_groups", "Groups coordinated by this broker, by state.",
		"kafka.server:type=group-coordinator-metrics group-count (NumGroups, NumGroupsStable, ...)")
	metricMembers = catalog.Gauge("stele_group_members", "Members of groups coordinated by this broker.", "")
	metricOffsets = catalog.Gauge("stele_group_offsets",
		"Committed offsets held by this broker's coordinator.",
		"kafka.coordinator.group:type=GroupMetadataManager,name=NumOffsets")
	metricShards = catalog.Gauge("stele_group_shards",
		"Partitions of __consumer_offsets loaded by this broker.",
		"kafka.server:type=group-coordinator-metrics num-partitions")
	metricTxnIDs = catalog.Gauge("stele_transactional_ids",
		"Transactional IDs coordinated by this broker, by state.", "")
	metricTxnCommits = catalog.Counter("stele_transactions_committed_total",
		"Transactions committed by this broker's coordinator.", "")
	metricTxnAborts = catalog.Counter("stele_transactions_aborted_total",
		"Transactions aborted by this broker's coordinator, for any reason.", "")
	metricTxnTimeouts = catalog.Counter("stele_transactions_timed_out_total",
		"Transactions aborted because they exceeded their timeout.", "")
	metricTxnMarkers = catalog.Gauge("stele_transaction_markers_waiting",
		"Transaction markers waiting to be written.",
		"kafka.coordinator.transaction:type=TransactionMarkerChannelManager,name=UnknownDestinationQueueSize "+
			"and the like")
	metricTxnShards = catalog.Gauge("stele_transaction_shards",
		"Partitions of __transaction_state loaded by this broker.", "")
	metricShardsOut = catalog.Gauge("stele_coordinator_shards_unavailable",
		"Coordinator partitions led by this broker that are loading or have failed, by topic and state.",
		"kafka.server:type=group-coordinator-metrics num-partitions")
	metricShardQueue = catalog.Gauge("stele_coordinator_queued_events",
		"Requests that wait for their coordinator shard, by topic.",
		"kafka.server:type=group-coordinator-metrics event-queue-size")
	metricShardLoads = catalog.Counter("stele_coordinator_loads_total",
		"Coordinator shards that were loaded, by topic.", "")
	metricShardLoadTime = catalog.Counter("stele_coordinator_load_seconds_total",
		"Seconds spent loading coordinator shards, by topic.",
		"kafka.server:type=group-coordinator-metrics partition-load-time-avg")
	metricShardBatches = catalog.Counter("stele_coordinator_batches_total",
		"Batches that coordinators appended, by topic.", "kafka.server:type=group-coordinator-metrics batch-flush-rate")
	metricShardRecords = catalog.Counter("stele_coordinator_records_total",
		"Records that coordinators appended, by topic.", "")
	metricShardFailures = catalog.Counter("stele_coordinator_failed_batches_total",
		"Batches of coordinators that could not be appended, or were not replicated in time, by topic.", "")
)

// Metrics returns the metrics that this package may emit at /metrics.
func Metrics() []metrics.Metric { return catalog.Metrics() }

// collectTimeout bounds how long a scrape waits for busy shards.
const collectTimeout = time.Second

// Collect writes the group coordinator's metrics to sink.
func (r *Runtime) Collect(sink metrics.Sink) {
	ctx, cancel := context.WithTimeout(context.Background(), collectTimeout)
	defer cancel()
	stats, shards := r.Stats(ctx)
	for _, state := range slices.Sorted(maps.Keys(stats.Groups)) {
		sink.Value(metricGroups, float64(stats.Groups[state]), "state", state)
	}
	sink.Value(metricMembers, float64(stats.Members))
	sink.Value(metricOffsets, float64(stats.Offsets))
	sink.Value(metricShards, float64(shards))
	r.Activity().collect(sink, kafka.GroupTopic)
}

// Collect writes the transaction coordinator's metrics to sink.
func (t *Transactions) Collect(sink metrics.Sink) {
	ctx, cancel := context.WithTimeout(context.Background(), collectTimeout)
	defer cancel()
	stats, shards := t.Stats(ctx)
	for _, state := range slices.Sorted(maps.Keys(stats.IDs)) {
		sink.Value(metricTxnIDs, float64(stats.IDs[state]), "state", state)
	}
	sink.Value(metricTxnCommits, float64(stats.Commits))
	sink.Value(metricTxnAborts, float64(stats.Aborts))
	sink.Value(metricTxnTimeouts, float64(stats.TimedOut))
	sink.Value(metricTxnMarkers, float64(stats.Markers))
	sink.Value(metricTxnShards, float64(shards))
	t.Activity().collect(sink, kafka.TransactionTopic)
}

// Collect writes the share coordinator's metrics to sink.
func (c *Shares) Collect(sink metrics.Sink) { c.Activity().collect(sink, kafka.ShareTopic) }

// collect writes the metrics that all coordinators have, labelled with the coordinator's topic.
func (a Activity) collect(sink metrics.Sink, topic string) {
	sink.Value(metricShardsOut, float64(a.Loading), "topic", topic, "state", "loading")
	sink.Value(metricShardsOut, float64(a.Failed), "topic", topic, "state", "failed")
	sink.Value(metricShardQueue, float64(a.Queued), "topic", topic)
	sink.Value(metricShardLoads, float64(a.Loads), "topic", topic)
	sink.Value(metricShardLoadTime, a.LoadTime.Seconds(), "topic", topic)
	sink.Value(metricShardBatches, float64(a.Batches), "topic", topic)
	sink.Value(metricShardRecords, float64(a.Records), "topic", topic)
	sink.Value(metricShardFailures, float64(a.FailedBatches), "topic", topic)
}

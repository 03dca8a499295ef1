package node

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/coordinator"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/internal/server/api"
	"github.com/stelelog/stele/internal/server/network"
	"github.com/stelelog/stele/internal/telemetry/metrics"
)

// Readiness conditions reported by /readyz.
const (
	readyStarted  = "start"
	readyMetadata = "metadata directory"
	readyBroker   = "broker"
	readyVoter    = "voter"
)

// listenHTTP serves metrics, health checks and profiles, unless http.listen is empty. It runs early, so that /readyz
// can report startup progress.
func (n *Node) listenHTTP() error {
	n.readiness = telemetry.NewReadiness(readyStarted, readyMetadata, readyBroker)
	n.readiness.Met(readyMetadata)
	n.readiness.Met(readyBroker)
	addr := n.config.String("http.listen")
	if addr == "" {
		return nil
	}
	metrics := telemetry.NewRegistry()
	metrics.Register(n.server.Collect)
	metrics.Register(n.collect)
	metrics.Register(n.collectCertificates)
	pages := telemetry.Handler(metrics, n.readiness)
	pages.HandleFunc("GET /readyz/in-sync", n.serveInSync)
	if n.opts.Profiles != nil {
		pages.Handle("/debug/pprof/", n.forAdministrators(n.opts.Profiles))
	}
	pages.Handle("GET /metrics/partitions", telemetry.LimitScrapes(http.HandlerFunc(n.partitionMetrics)))
	if err := n.mountConsole(pages); err != nil {
		return err
	}
	endpoint, err := telemetry.Start(n.listenHTTPSocket, addr, pages)
	if errors.Is(err, syscall.EADDRINUSE) && !n.config.IsSet("http.listen") {
		// Kafka configurations for several nodes on one machine do not set http.listen, and must still start.
		n.logger.Warn("no console, metrics or health checks: the default address is in use; set http.listen", "address", addr)
		return nil
	}
	if errors.Is(err, syscall.EADDRINUSE) {
		return fmt.Errorf("http.listen: %s is in use by another process; stop it, or give this node another with --set http.listen=host:port (empty: none)", addr)
	}
	if err != nil {
		return err
	}
	n.http = endpoint
	n.onStop(func() {
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		if err := endpoint.Stop(ctx); err != nil {
			n.logger.Warn("HTTP shutdown timed out; closing active requests", "cause", err)
		}
	})
	return nil
}

// HTTPAddr returns the bound address of http.listen, or nil if there is none.
func (n *Node) HTTPAddr() net.Addr {
	if n.http == nil {
		return nil
	}
	return n.http.Addr()
}

// started makes the components visible to the metrics handlers.
func (n *Node) started() { n.running.Store(true) }

// nodeMetrics is the catalog of the metrics collected in this file, except the per-partition ones.
var nodeMetrics telemetry.Catalog

var (
	metricController = nodeMetrics.Gauge("stele_active_controller", "1 on the node whose controller is active.",
		"kafka.controller:type=KafkaController,name=ActiveControllerCount")
	metricHighWatermark = nodeMetrics.Gauge("stele_metadata_high_watermark",
		"Offset below which the metadata log is committed, -1 while unknown.",
		"kafka.server:type=raft-metrics high-watermark")
	metricQuorumEpoch = nodeMetrics.Gauge("stele_quorum_leader_epoch", "Epoch of the metadata quorum.",
		"kafka.server:type=raft-metrics current-epoch")
	metricTopics = nodeMetrics.Gauge("stele_cluster_topics",
		"Topics in the cluster. Reported by the active controller.",
		"kafka.controller:type=KafkaController,name=GlobalTopicCount")
	metricAllPartitions = nodeMetrics.Gauge("stele_cluster_partitions",
		"Partitions in the cluster. Reported by the active controller.",
		"kafka.controller:type=KafkaController,name=GlobalPartitionCount")
	metricLeaderless = nodeMetrics.Gauge("stele_offline_partitions",
		"Partitions of the whole cluster that have no leader. Reported by every broker and by the active controller.",
		"kafka.controller:type=KafkaController,name=OfflinePartitionsCount")
	metricNotPreferred = nodeMetrics.Gauge("stele_cluster_not_preferred_leaders",
		"Partitions not led by their preferred replica. Reported by the active controller.",
		"kafka.controller:type=KafkaController,name=PreferredReplicaImbalanceCount")
	metricBrokers = nodeMetrics.Gauge("stele_cluster_brokers",
		"Registered brokers, by state. Reported by the active controller.",
		"kafka.controller:type=KafkaController,name=ActiveBrokerCount and FencedBrokerCount")
	metricBrokerState = nodeMetrics.Gauge("stele_broker_state", "Broker state, numbered as in Kafka; 3 is running.",
		"kafka.server:type=KafkaServer,name=BrokerState")
	metricBrokerEpoch = nodeMetrics.Gauge("stele_broker_epoch", "Broker epoch; -1 before registration.", "")
	metricSilent      = nodeMetrics.Gauge("stele_broker_silent_neighbors",
		"Brokers, of the two that this one pings, that do not respond on their inter-broker listener.", "")
	metricImageOffset = nodeMetrics.Gauge("stele_metadata_image_offset",
		"Last metadata offset that this broker has applied.",
		"kafka.server:type=broker-metadata-metrics last-applied-record-offset")
	metricImageLag = nodeMetrics.Gauge("stele_metadata_lag_seconds",
		"Seconds since this broker's metadata was last known to be current; normally at most 0.5.",
		"kafka.server:type=broker-metadata-metrics last-applied-record-lag-ms")
	metricPartitions = nodeMetrics.Gauge("stele_partitions", "Partitions with a replica on this broker.",
		"kafka.server:type=ReplicaManager,name=PartitionCount")
	metricLeaders = nodeMetrics.Gauge("stele_leaders", "Partitions led by this broker.",
		"kafka.server:type=ReplicaManager,name=LeaderCount")
	metricOffline = nodeMetrics.Gauge("stele_offline_replicas",
		"Local replicas whose log or log directory has failed.",
		"kafka.server:type=ReplicaManager,name=OfflineReplicaCount")
	metricFailed = nodeMetrics.Gauge("stele_failed_partitions",
		"Follower replicas that stopped fetching after a local error, until the next leader epoch.",
		"kafka.server:type=ReplicaFetcherManager,name=FailedPartitionsCount")
	metricUnderReplica = nodeMetrics.Gauge("stele_under_replicated_partitions",
		"Partitions led by this broker whose ISR is smaller than the replica set.",
		"kafka.server:type=ReplicaManager,name=UnderReplicatedPartitions")
	metricUnderMinISR = nodeMetrics.Gauge("stele_under_min_isr_partitions",
		"Partitions led by this broker whose ISR is smaller than min.insync.replicas.",
		"kafka.server:type=ReplicaManager,name=UnderMinIsrPartitionCount")
	metricAtMinISR = nodeMetrics.Gauge("stele_at_min_isr_partitions",
		"Partitions led by this broker whose ISR size equals min.insync.replicas.",
		"kafka.server:type=ReplicaManager,name=AtMinIsrPartitionCount")
	metricISRChanges = nodeMetrics.Counter("stele_isr_changes_total",
		"Committed ISR shrinks and expansions of partitions led by this broker.",
		"kafka.server:type=ReplicaManager,name=IsrShrinksPerSec and IsrExpandsPerSec")
	metricRoles = nodeMetrics.Counter("stele_leader_changes_total",
		"Leader or leader epoch changes, by this broker's new role.",
		"kafka.controller:type=ControllerStats,name=LeaderElectionRateAndTimeMs")
	metricUnclean = nodeMetrics.Counter("stele_unclean_elections_total", "Unclean elections won by this broker.",
		"kafka.controller:type=ControllerStats,name=UncleanLeaderElectionsPerSec")
	metricRecoveryElections = nodeMetrics.Counter("stele_recovery_elections_total",
		"Elections won by this broker because it had the most complete log after all in-sync replicas crashed.", "")
	metricTruncated = nodeMetrics.Counter("stele_truncated_offsets_total",
		"Offsets truncated by followers: above the high watermark (uncommitted), or below it (committed) after an unclean election or disk loss.", "")
	metricCompactionRebuilds = nodeMetrics.Counter("stele_compaction_rebuilds_total",
		"Followers replicated again from the start, because they may have missed compacted tombstones or transaction markers.", "")
	metricLogEvents = nodeMetrics.Counter("stele_log_events_total",
		"Truncations, log start offset changes, recoveries and other log events.", "")
	metricEvents = nodeMetrics.Counter("stele_events_total",
		"Recorded events, by kind; `stele events` lists them.", "")
	metricEventsLost = nodeMetrics.Counter("stele_events_lost_total",
		"Events coalesced by rate limiting, or evicted before they were written to __stele_events.", "")
	metricDenials = nodeMetrics.Counter("stele_authorization_denials_total",
		"Operations denied by the authorizer, at most 16 per request. Checks that only filter a listing do not count.",
		"")
	metricEpochsRejected = nodeMetrics.Counter("stele_epochs_refused_total",
		"Requests rejected for an older (fenced) or newer (unknown) leader epoch.", "")
	metricProduceTimeout = nodeMetrics.Counter("stele_produce_timeouts_total",
		"Partitions of Produce requests that were not acknowledged in time.",
		"kafka.server:type=DelayedOperationExpirationMetrics,name=ExpiresPerSec")
	metricWaiting = nodeMetrics.Gauge("stele_waiting_requests",
		"Delayed requests waiting for records, replication or a timeout.",
		"kafka.server:type=DelayedOperationPurgatory,name=PurgatorySize")
	metricProducers = nodeMetrics.Gauge("stele_producer_ids",
		"Producer state entries, summed over local replicas.", "kafka.server:type=ReplicaManager,name=ProducerIdCount")
	metricLateTxns = nodeMetrics.Gauge("stele_late_transactions",
		"Local replicas with a transaction open for longer than transaction.max.timeout.ms plus five minutes.",
		"kafka.server:type=ReplicaManager,name=PartitionsWithLateTransactionsCount")
	metricRecordsIn = nodeMetrics.Counter("stele_records_in_total", "Records appended for clients.",
		"kafka.server:type=BrokerTopicMetrics,name=MessagesInPerSec")
	metricBytesIn = nodeMetrics.Counter("stele_bytes_in_total", "Bytes of record batches appended for clients.",
		"kafka.server:type=BrokerTopicMetrics,name=BytesInPerSec")
	metricBytesOut = nodeMetrics.Counter("stele_bytes_out_total", "Bytes of record batches sent to consumers.",
		"kafka.server:type=BrokerTopicMetrics,name=BytesOutPerSec")
	metricBytesFollowers = nodeMetrics.Counter("stele_replication_bytes_out_total",
		"Bytes of record batches sent to followers.",
		"kafka.server:type=BrokerTopicMetrics,name=ReplicationBytesOutPerSec")
	metricBytesRejected = nodeMetrics.Counter("stele_bytes_rejected_total", "Bytes of rejected record batches.",
		"kafka.server:type=BrokerTopicMetrics,name=BytesRejectedPerSec")
	metricProduces = nodeMetrics.Counter("stele_produce_partitions_total", "Partitions in Produce requests.",
		"kafka.server:type=BrokerTopicMetrics,name=TotalProduceRequestsPerSec")
	metricProducesFailed = nodeMetrics.Counter("stele_produce_failures_total",
		"Partitions in Produce requests that returned an error.",
		"kafka.server:type=BrokerTopicMetrics,name=FailedProduceRequestsPerSec")
	metricFetches = nodeMetrics.Counter("stele_fetch_partitions_total",
		"Partitions in consumers' Fetch requests.",
		"kafka.server:type=BrokerTopicMetrics,name=TotalFetchRequestsPerSec")
	metricFetchesFailed = nodeMetrics.Counter("stele_fetch_failures_total",
		"Partitions in Fetch requests that returned an error.",
		"kafka.server:type=BrokerTopicMetrics,name=FailedFetchRequestsPerSec")
	metricGroups = nodeMetrics.Gauge("stele_groups", "Groups coordinated by this broker, by state.",
		"kafka.server:type=group-coordinator-metrics group-count (NumGroups, NumGroupsStable, ...)")
	metricMembers = nodeMetrics.Gauge("stele_group_members", "Members of groups coordinated by this broker.", "")
	metricOffsets = nodeMetrics.Gauge("stele_group_offsets",
		"Committed offsets held by this broker's coordinator.",
		"kafka.coordinator.group:type=GroupMetadataManager,name=NumOffsets")
	metricShards = nodeMetrics.Gauge("stele_group_shards",
		"Partitions of __consumer_offsets loaded by this broker.",
		"kafka.server:type=group-coordinator-metrics num-partitions")
	metricTxnIDs = nodeMetrics.Gauge("stele_transactional_ids",
		"Transactional IDs coordinated by this broker, by state.", "")
	metricTxnCommits = nodeMetrics.Counter("stele_transactions_committed_total",
		"Transactions committed by this broker's coordinator.", "")
	metricTxnAborts = nodeMetrics.Counter("stele_transactions_aborted_total",
		"Transactions aborted by this broker's coordinator, for any reason.", "")
	metricTxnTimeouts = nodeMetrics.Counter("stele_transactions_timed_out_total",
		"Transactions aborted because they exceeded their timeout.", "")
	metricTxnMarkers = nodeMetrics.Gauge("stele_transaction_markers_waiting",
		"Transaction markers waiting to be written.",
		"kafka.coordinator.transaction:type=TransactionMarkerChannelManager,name=UnknownDestinationQueueSize and the like")
	metricTxnShards = nodeMetrics.Gauge("stele_transaction_shards",
		"Partitions of __transaction_state loaded by this broker.", "")
	metricShardsOut = nodeMetrics.Gauge("stele_coordinator_shards_unavailable",
		"Coordinator partitions led by this broker that are loading or have failed, by topic and state.",
		"kafka.server:type=group-coordinator-metrics num-partitions")
	metricShardQueue = nodeMetrics.Gauge("stele_coordinator_queued_events",
		"Requests that wait for their coordinator shard, by topic.",
		"kafka.server:type=group-coordinator-metrics event-queue-size")
	metricShardLoads = nodeMetrics.Counter("stele_coordinator_loads_total",
		"Coordinator shards that were loaded, by topic.", "")
	metricShardLoadTime = nodeMetrics.Counter("stele_coordinator_load_seconds_total",
		"Seconds spent loading coordinator shards, by topic.",
		"kafka.server:type=group-coordinator-metrics partition-load-time-avg")
	metricShardBatches = nodeMetrics.Counter("stele_coordinator_batches_total",
		"Batches that coordinators appended, by topic.", "kafka.server:type=group-coordinator-metrics batch-flush-rate")
	metricShardRecords = nodeMetrics.Counter("stele_coordinator_records_total",
		"Records that coordinators appended, by topic.", "")
	metricShardFailures = nodeMetrics.Counter("stele_coordinator_failed_batches_total",
		"Batches of coordinators that could not be appended, or were not replicated in time, by topic.", "")
	metricDirOnline = nodeMetrics.Gauge("stele_log_dir_online", "1 if the log directory is online.",
		"kafka.log:type=LogManager,name=LogDirectoryOffline (the opposite)")
	metricDirBytes = nodeMetrics.Gauge("stele_log_dir_bytes", "Size of the volume that a log directory is on.",
		"")
	metricDirUsable = nodeMetrics.Gauge("stele_log_dir_usable_bytes", "Free bytes on the log directory's volume.",
		"")
	metricDirLevel = nodeMetrics.Gauge("stele_log_dir_space_level",
		"Disk space level of the log directory: 0 plenty, 1 filling, 2 soft limit, 3 reserve.", "")
	metricDirFillRate = nodeMetrics.Gauge("stele_log_dir_fill_bytes_per_second",
		"Fill rate of the log directory's volume; negative while space is freed, absent if unknown.", "")
	metricDirLeft = nodeMetrics.Gauge("stele_log_dir_seconds_to_full",
		"Estimated seconds until client writes are rejected; absent if the volume is not filling.", "")
	metricDirRejected = nodeMetrics.Counter("stele_log_dir_refused_writes_total",
		"Client batches rejected because free disk space reached the reserve.", "")
	metricDirThrottled = nodeMetrics.Counter("stele_log_dir_throttle_seconds_total",
		"Throttle time imposed on producers because the log directory was nearly full.", "")
	metricOpenFiles = nodeMetrics.Gauge("stele_log_open_files",
		"Open segment files, limited by log.max.open.files.", "")
	metricFilesOpened = nodeMetrics.Counter("stele_log_files_opened_total",
		"Segment files opened; a high rate means that log.max.open.files is too low.", "")
	metricLogBytes = nodeMetrics.Gauge("stele_log_bytes", "Bytes of all segments in a log directory.",
		"kafka.log:type=Log,name=Size, summed up")
	metricCleanerPasses = nodeMetrics.Counter("stele_cleaner_passes_total", "Completed log compactions.",
		"kafka.log:type=LogCleaner,name=cleaner-recopy-percent and the like")
	metricCleanerBytes = nodeMetrics.Counter("stele_cleaner_bytes_total",
		"Segment bytes before and after compaction.", "")
	metricCleanerDirty = nodeMetrics.Gauge("stele_cleaner_max_dirty_ratio",
		"Highest dirty ratio of any compacted log at the cleaner's last check.",
		"kafka.log:type=LogCleanerManager,name=max-dirty-percent")
	metricUncleanable = nodeMetrics.Gauge("stele_log_uncleanable",
		"1 for a partition whose compaction stopped at an unreadable offset; it is retried after a repair or restart.",
		"kafka.log:type=LogCleanerManager,name=uncleanable-partitions-count")
	metricUncleanBytes = nodeMetrics.Gauge("stele_log_uncleanable_bytes",
		"Bytes of partitions whose compaction has stopped.", "kafka.log:type=LogCleanerManager,name=uncleanable-bytes")
	metricScrubBytes = nodeMetrics.Counter("stele_scrub_bytes_total", "Segment bytes read to check for damage.", "")
	metricScrubPass  = nodeMetrics.Gauge("stele_scrub_last_pass_timestamp_seconds",
		"Unix time at which the scrub last completed a pass over all replicas; 0 if it never has.", "")
	metricDamaged   = nodeMetrics.Gauge("stele_log_damaged_segments", "Damaged segments that await repair.", "")
	metricDiscarded = nodeMetrics.Gauge("stele_log_discarded_bytes",
		"Size of the discarded records that the log directories keep for log.discarded.retention.ms.", "")
	metricRepaired    = nodeMetrics.Counter("stele_log_repaired_segments_total", "Damaged segments repaired.", "")
	metricTopicsShown = nodeMetrics.Gauge("stele_topics_shown",
		"Topics with per-topic series, at most metrics.max.topics.", "")

	metricTopicRecordsIn = nodeMetrics.Counter("stele_topic_records_in_total",
		"stele_records_in_total of one topic.", "kafka.server:type=BrokerTopicMetrics,name=MessagesInPerSec,topic=")
	metricTopicBytesIn = nodeMetrics.Counter("stele_topic_bytes_in_total", "stele_bytes_in_total of one topic.",
		"kafka.server:type=BrokerTopicMetrics,name=BytesInPerSec,topic=")
	metricTopicBytesOut = nodeMetrics.Counter("stele_topic_bytes_out_total",
		"stele_bytes_out_total of one topic.", "kafka.server:type=BrokerTopicMetrics,name=BytesOutPerSec,topic=")
	metricTopicProducesFailed = nodeMetrics.Counter("stele_topic_produce_failures_total",
		"stele_produce_failures_total of one topic.",
		"kafka.server:type=BrokerTopicMetrics,name=FailedProduceRequestsPerSec,topic=")
	metricTopicFetchesFailed = nodeMetrics.Counter("stele_topic_fetch_failures_total",
		"stele_fetch_failures_total of one topic.",
		"kafka.server:type=BrokerTopicMetrics,name=FailedFetchRequestsPerSec,topic=")
)

// partitionCatalog is the catalog of /metrics/partitions.
var partitionCatalog telemetry.Catalog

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

// Metrics describes every Stele metric that a node exports, including the per-partition ones.
func Metrics() []telemetry.Metric {
	return slices.Concat(network.Metrics(), server.SessionMetrics(), nodeMetrics.Metrics(), partitionCatalog.Metrics())
}

// collect reports all node metrics except those of the network layer.
func (n *Node) collect(s telemetry.Sink) {
	byKind, lost := n.ledger.Counts()
	for kind, count := range byKind {
		s.Value(metricEvents, float64(count), "kind", string(kind))
	}
	s.Value(metricEventsLost, float64(lost))
	s.Value(metricDenials, float64(n.denials.Load()))
	counts := n.events.Counts()
	for role, count := range counts.RoleChanges {
		s.Value(metricRoles, float64(count), "role", role.String())
	}
	for kind, count := range counts.LogEvents {
		s.Value(metricLogEvents, float64(count), "event", strings.ReplaceAll(kind.String(), " ", "_"))
	}
	s.Value(metricISRChanges, float64(counts.ISRShrinks), "change", "shrink")
	s.Value(metricISRChanges, float64(counts.ISRExpands), "change", "expand")
	s.Value(metricUnclean, float64(counts.UncleanElections))
	s.Value(metricRecoveryElections, float64(counts.RecoveryElections))
	s.Value(metricTruncated, float64(counts.TruncatedUncommitted), "part", "uncommitted")
	s.Value(metricTruncated, float64(counts.TruncatedCommitted), "part", "committed")
	s.Value(metricCompactionRebuilds, float64(counts.CompactionRebuilds))
	s.Value(metricProduceTimeout, float64(counts.ProduceTimeouts))
	s.Value(metricEpochsRejected, float64(counts.EpochsFenced), "why", "fenced")
	s.Value(metricEpochsRejected, float64(counts.EpochsUnknown), "why", "unknown")
	if !n.running.Load() {
		return
	}
	n.collectDirs(s)
	if n.host != nil {
		status := n.host.Status()
		active := 0.0
		if status.Active {
			active = 1
			collectCluster(s, n.host.Committed())
			if n.broker == nil {
				collectLeaderless(s, n.host.Committed())
			}
		}
		s.Value(metricController, active)
		s.Value(metricHighWatermark, float64(status.HighWatermark))
		s.Value(metricQuorumEpoch, float64(status.LeaderEpoch))
	} else {
		s.Value(metricController, 0) // so that the sum exists while all controllers are down
	}
	if n.broker != nil {
		s.Value(metricBrokerState, float64(n.broker.State()), "state", n.broker.State().String())
		s.Value(metricBrokerEpoch, float64(n.broker.Epoch()))
		s.Value(metricSilent, float64(n.broker.SilentNeighbors()))
		s.Value(metricImageOffset, float64(n.broker.Image().Offset()))
		s.Value(metricImageLag, n.broker.MetadataLag().Seconds())
		collectLeaderless(s, n.broker.Image())
		n.brokerAPI.Collect(s)
		collectReplicas(s, n.replicas.Stats())
		n.collectTraffic(s)
		n.collectCleaner(s)
		collectScrub(s, n.replicas.ScrubStats())
		n.collectTier(s)
		n.collectGroups(s)
		n.collectLag(s)
		n.collectTransactions(s)
		n.collectShares(s)
		n.collectClientMetrics(s)
		n.collectCoordinators(s)
	}
}

func collectLeaderless(s telemetry.Sink, img *metadata.Image) {
	leaderless := 0
	for _, topic := range img.Topics().All() {
		for _, p := range topic.Partitions().All() {
			if p.Leader == metadata.NoLeader {
				leaderless++
			}
		}
	}
	s.Value(metricLeaderless, float64(leaderless))
}

// collectCluster reports the active controller's cluster-wide counts.
func collectCluster(s telemetry.Sink, img *metadata.Image) {
	partitions, notPreferred := 0, 0
	for _, topic := range img.Topics().All() {
		for _, p := range topic.Partitions().All() {
			partitions++
			if p.Leader != metadata.NoLeader && p.Leader != p.Replicas[0] {
				notPreferred++
			}
		}
	}
	s.Value(metricTopics, float64(img.Topics().Len()))
	s.Value(metricAllPartitions, float64(partitions))
	s.Value(metricNotPreferred, float64(notPreferred))
	fenced := 0
	for _, b := range img.Brokers().All() {
		if b.Fenced {
			fenced++
		}
	}
	s.Value(metricBrokers, float64(img.Brokers().Len()-fenced), "state", "active")
	s.Value(metricBrokers, float64(fenced), "state", "fenced")
}

func collectReplicas(s telemetry.Sink, st replica.Stats) {
	s.Value(metricPartitions, float64(st.Partitions))
	s.Value(metricLeaders, float64(st.Leaders))
	s.Value(metricOffline, float64(st.Offline))
	s.Value(metricFailed, float64(st.Failed))
	s.Value(metricUnderReplica, float64(st.UnderReplicated))
	s.Value(metricUnderMinISR, float64(st.UnderMinISR))
	s.Value(metricAtMinISR, float64(st.AtMinISR))
	s.Value(metricWaiting, float64(st.Waiting))
	s.Value(metricProducers, float64(st.Producers))
	s.Value(metricLateTxns, float64(st.LateTxns))
}

// collectTraffic reports total and per-topic traffic.
func (n *Node) collectTraffic(s telemetry.Sink) {
	all := n.replicas.Traffic()
	s.Value(metricRecordsIn, float64(all.RecordsIn))
	s.Value(metricBytesIn, float64(all.BytesIn))
	s.Value(metricBytesOut, float64(all.BytesOut))
	s.Value(metricBytesFollowers, float64(all.BytesOutFollowers))
	s.Value(metricBytesRejected, float64(all.BytesRejected))
	s.Value(metricProduces, float64(all.Produces))
	s.Value(metricProducesFailed, float64(all.ProducesFailed))
	s.Value(metricFetches, float64(all.Fetches))
	s.Value(metricFetchesFailed, float64(all.FetchesFailed))
	topics := n.replicas.TopicTraffic(n.config.Int("metrics.max.topics"))
	s.Value(metricTopicsShown, float64(len(topics)))
	for _, t := range topics {
		s.Value(metricTopicRecordsIn, float64(t.RecordsIn), "topic", t.Topic)
		s.Value(metricTopicBytesIn, float64(t.BytesIn), "topic", t.Topic)
		s.Value(metricTopicBytesOut, float64(t.BytesOut), "topic", t.Topic)
		s.Value(metricTopicProducesFailed, float64(t.ProducesFailed), "topic", t.Topic)
		s.Value(metricTopicFetchesFailed, float64(t.FetchesFailed), "topic", t.Topic)
	}
}

func collectScrub(s telemetry.Sink, st replica.ScrubStats) {
	s.Value(metricScrubBytes, float64(st.Bytes))
	s.Value(metricScrubPass, float64(max(st.LastPass.Unix(), 0)))
	s.Value(metricDamaged, float64(st.Damaged))
	s.Value(metricDiscarded, float64(st.DiscardedBytes))
	s.Value(metricRepaired, float64(st.Repaired))
}

// maxUncleanableShown bounds the series of partitions that cannot be compacted.
const maxUncleanableShown = 100

func (n *Node) collectCleaner(s telemetry.Sink) {
	st, ok := n.replicas.CleanerStats()
	if !ok {
		return
	}
	s.Value(metricCleanerPasses, float64(st.Passes))
	s.Value(metricCleanerBytes, float64(st.BytesRead), "when", "before")
	s.Value(metricCleanerBytes, float64(st.BytesWritten), "when", "after")
	s.Value(metricCleanerDirty, st.MaxDirtyRatio)
	s.Value(metricUncleanBytes, float64(st.UncleanableBytes))
	shown := 0
	for tp, why := range st.Uncleanable {
		if shown++; shown <= maxUncleanableShown {
			s.Value(metricUncleanable, 1, "topic", tp.Topic, "partition", strconv.Itoa(int(tp.Partition)), "dir",
				why.Dir, "offset", strconv.FormatInt(why.Offset, 10))
		}
	}
}

// collectTimeout bounds how long a scrape waits for busy group shards.
const collectTimeout = time.Second

func (n *Node) collectGroups(s telemetry.Sink) {
	ctx, cancel := context.WithTimeout(context.Background(), collectTimeout)
	defer cancel()
	st, shards := n.groups.Stats(ctx)
	for _, state := range slices.Sorted(maps.Keys(st.Groups)) {
		s.Value(metricGroups, float64(st.Groups[state]), "state", state)
	}
	s.Value(metricMembers, float64(st.Members))
	s.Value(metricOffsets, float64(st.Offsets))
	s.Value(metricShards, float64(shards))
}

func (n *Node) collectTransactions(s telemetry.Sink) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	st, shards := n.txns.Stats(ctx)
	for _, state := range slices.Sorted(maps.Keys(st.IDs)) {
		s.Value(metricTxnIDs, float64(st.IDs[state]), "state", state)
	}
	s.Value(metricTxnCommits, float64(st.Commits))
	s.Value(metricTxnAborts, float64(st.Aborts))
	s.Value(metricTxnTimeouts, float64(st.TimedOut))
	s.Value(metricTxnMarkers, float64(st.Markers))
	s.Value(metricTxnShards, float64(shards))
}

func (n *Node) collectCoordinators(s telemetry.Sink) {
	for topic, a := range map[string]coordinator.Activity{
		kafka.GroupTopic: n.groups.Activity(), kafka.TransactionTopic: n.txns.Activity(),
		kafka.ShareTopic: n.shareCoordinator.Activity(),
	} {
		s.Value(metricShardsOut, float64(a.Loading), "topic", topic, "state", "loading")
		s.Value(metricShardsOut, float64(a.Failed), "topic", topic, "state", "failed")
		s.Value(metricShardQueue, float64(a.Queued), "topic", topic)
		s.Value(metricShardLoads, float64(a.Loads), "topic", topic)
		s.Value(metricShardLoadTime, a.LoadTime.Seconds(), "topic", topic)
		s.Value(metricShardBatches, float64(a.Batches), "topic", topic)
		s.Value(metricShardRecords, float64(a.Records), "topic", topic)
		s.Value(metricShardFailures, float64(a.FailedBatches), "topic", topic)
	}
}

func (n *Node) collectDirs(s telemetry.Sink) {
	online := n.dirs.Online()
	dirs := slices.Concat(slices.Collect(maps.Keys(n.plan.IDs)), slices.Collect(maps.Keys(n.plan.Failed)))
	slices.Sort(dirs)
	for _, dir := range dirs {
		state := 0.0
		if slices.Contains(online, dir) {
			state = 1
		}
		s.Value(metricDirOnline, state, "dir", dir)
		if total, usable, err := n.fs.Usage(dir); err == nil {
			s.Value(metricDirBytes, float64(total), "dir", dir)
			s.Value(metricDirUsable, float64(usable), "dir", dir)
		}
	}
	for _, r := range n.dirs.DiskSpace() {
		s.Value(metricDirLevel, float64(r.Level), "dir", r.Path)
		if r.HasRate {
			s.Value(metricDirFillRate, r.BytesPerSecond, "dir", r.Path)
		}
		if r.HasTimeLeft {
			s.Value(metricDirLeft, r.TimeLeft.Seconds(), "dir", r.Path)
		}
		s.Value(metricDirRejected, float64(r.Rejected), "dir", r.Path)
		s.Value(metricDirThrottled, r.Throttled.Seconds(), "dir", r.Path)
	}
	files := n.dirs.Handles()
	s.Value(metricOpenFiles, float64(files.Open))
	s.Value(metricFilesOpened, float64(files.Opened))
	sizes := map[string]int64{}
	for _, l := range n.dirs.Logs() {
		if dir, ok := n.dirs.DirOf(kafka.TopicPartition{Topic: l.Topic(), Partition: l.Partition()}); ok {
			sizes[dir] += l.Size()
		}
	}
	for dir, size := range sizes {
		s.Value(metricLogBytes, float64(size), "dir", dir)
	}
}

// partitionMetrics serves /metrics/partitions?topic=NAME. Per-partition series are kept out of /metrics so that its
// size does not grow with the partition count.
func (n *Node) partitionMetrics(w http.ResponseWriter, r *http.Request) {
	topic := r.URL.Query().Get("topic")
	if topic == "" {
		http.Error(w, "name a topic: /metrics/partitions?topic=NAME", http.StatusBadRequest)
		return
	}
	if !n.running.Load() || n.broker == nil {
		http.Error(w, "this node is not a broker, or is still starting", http.StatusServiceUnavailable)
		return
	}
	described := n.replicas.DescribeTopic(topic)
	if len(described) == 0 {
		http.Error(w, fmt.Sprintf("no partition of topic %q is on this node", topic), http.StatusNotFound)
		return
	}
	metrics := telemetry.NewSubset()
	metrics.Register(func(s telemetry.Sink) {
		for _, p := range described {
			labels := []string{"topic", topic, "partition", strconv.Itoa(int(p.Partition))}
			leader := 0.0
			if p.Leading {
				leader = 1
				s.Value(metricPartitionISR, float64(p.InSync), labels...)
			}
			s.Value(metricPartitionLeader, leader, labels...)
			s.Value(metricPartitionEpoch, float64(p.LeaderEpoch), labels...)
			s.Value(metricPartitionStart, float64(p.LogStart), labels...)
			s.Value(metricPartitionEnd, float64(p.End), labels...)
			s.Value(metricPartitionMark, float64(p.HighWatermark), labels...)
			s.Value(metricPartitionBytes, float64(p.Bytes), labels...)
			s.Value(metricPartitionSegments, float64(p.Segments), labels...)
		}
	})
	metrics.Handler().ServeHTTP(w, r)
}

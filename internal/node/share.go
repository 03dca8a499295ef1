package node

import (
	"context"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/coordinator"
	"github.com/stelelog/stele/internal/coordinator/share"
	"github.com/stelelog/stele/internal/coordinator/timeline"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/internal/server/lifecycle"
	"github.com/stelelog/stele/internal/server/sharepartition"
	"github.com/stelelog/stele/internal/telemetry/metrics"
)

// startShareGroups creates the share coordinator, its inter-broker channel and the manager of share partitions. None of
// them starts a goroutine before a share group is used.
func (n *Node) startShareGroups() {
	timeout := n.config.Duration("share.coordinator.write.timeout.ms")
	budget := n.memory().groups / 2 // for the coordinator, and again for the sessions
	n.shareCoordinator = coordinator.NewShares(coordinator.ShareOptions{
		Config: share.Config{
			UpdatesPerSnapshot:   n.config.Int("share.coordinator.snapshot.update.records.per.snapshot"),
			ColdSnapshotInterval: n.config.Duration("share.coordinator.cold.partition.snapshot.interval.ms"),
			PruneInterval:        n.config.Duration("share.coordinator.state.topic.prune.interval.ms"),
			Memory:               &shard.Memory{Max: budget},
		},
		CommitTimeout: timeout, Logger: n.logger, Now: n.opts.Now,
		Prune: func(partition int32, offset int64) {
			// A failure only leaves superseded records in the log until the next pruning.
			n.replicas.DeleteRecords(context.Background(), 0,
				[]replica.DeleteRecordsPartition{{Topic: kafka.ShareTopic, Partition: partition, Offset: offset}})
		},
	})
	n.onStop(n.shareCoordinator.Close)
	n.shareChannel = broker.NewShareChannel(n.broker, broker.ShareChannelOptions{
		Config: n.config, Replicas: n.replicas, Coordinator: n.shareCoordinator,
		CreateTopic: func() { n.brokerAPI.CreateShareTopic() },
	})
	n.onStop(n.shareChannel.Close)
	n.shares = sharefetch.New(sharefetch.Options{
		Replicas: n.replicas, Cluster: n.shareChannel, Image: n.broker.Image,
		Settings: func(image *metadata.Image, group string) sharefetch.Settings {
			return broker.ShareSettings(image, n.config, n.id, group)
		},
		MaxSessions: n.config.Int("group.share.max.share.sessions"), Memory: &shard.Memory{Max: budget},
		MaxBytes: n.config.Int("fetch.max.bytes"), WriteTimeout: timeout, Logger: n.logger, Now: n.opts.Now,
	})
	n.onStop(n.shares.Close)
}

var (
	metricShareSessions = nodeMetrics.Gauge("stele_share_sessions", "Open share sessions.",
		"kafka.server:type=ShareSessionCache,name=ShareSessionsCount")
	metricSharePartitions = nodeMetrics.Gauge("stele_share_partitions",
		"Share partitions that this broker has in memory as their leader.", "")
	metricShareAcquired = nodeMetrics.Counter("stele_share_acquired_records_total",
		"Records delivered to members of share groups, including redeliveries.", "")
	metricShareAcknowledged = nodeMetrics.Counter("stele_share_acknowledged_records_total",
		"Records acknowledged by members of share groups, by type.",
		"kafka.server:type=ShareGroupMetrics,name=RecordAcknowledgementsPerSec")
	metricShareExpired = nodeMetrics.Counter("stele_share_expired_locks_total",
		"Records whose acquisition lock timed out.",
		"kafka.server:type=SharePartitionMetrics,name=AcquisitionLockTimeoutPerSec")
	metricShareExhausted = nodeMetrics.Counter("stele_share_delivery_limit_records_total",
		"Records that reached share.delivery.count.limit.", "")
	metricShareDeadLetters = nodeMetrics.Counter("stele_share_dead_letters_total",
		"Records written to dead letter queues.", "")
	metricShareFailedWrites = nodeMetrics.Counter("stele_share_failed_state_writes_total",
		"Writes of share partition state that failed; delivery pauses until one succeeds.", "")
)

func (n *Node) collectShares(s telemetry.Sink) {
	st := n.shares.Stats()
	s.Value(metricShareSessions, float64(st.Sessions))
	s.Value(metricSharePartitions, float64(st.Partitions))
	s.Value(metricShareAcquired, float64(st.Acquired))
	for typ, name := range []string{"gap", "accept", "release", "reject", "renew"} {
		s.Value(metricShareAcknowledged, float64(st.Acknowledged[typ]), "type", name)
	}
	s.Value(metricShareExpired, float64(st.Expired))
	s.Value(metricShareExhausted, float64(st.Exhausted))
	s.Value(metricShareDeadLetters, float64(st.DeadLetters))
	s.Value(metricShareFailedWrites, float64(st.FailedWrites))
}

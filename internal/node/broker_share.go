package node

import (
	"context"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/coordinator"
	"github.com/stelelog/stele/internal/coordinator/share"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/internal/server/interbroker"
	"github.com/stelelog/stele/internal/server/lifecycle"
	"github.com/stelelog/stele/internal/server/sharepartition"
)

// startShareGroups creates the share coordinator, its inter-broker channel and the manager of share partitions. None of
// them starts a goroutine before a share group is used.
func (b *brokerPart) startShareGroups() {
	timeout := b.config.Duration(config.ShareCoordinatorWriteTimeoutMs)
	b.shareCoordinator = coordinator.NewShares(coordinator.ShareOptions{
		Config: share.Config{
			UpdatesPerSnapshot:   b.config.Int(config.ShareCoordinatorSnapshotUpdateRecordsPerSnapshot),
			ColdSnapshotInterval: b.config.Duration(config.ShareCoordinatorColdPartitionSnapshotIntervalMs),
			PruneInterval:        b.config.Duration(config.ShareCoordinatorStateTopicPruneIntervalMs),
			Memory:               &b.state.shareState,
		},
		CommitTimeout: timeout, Logger: b.logger, Ledger: b.ledger, Now: b.opts.Now,
		Prune: func(partition int32, offset int64) {
			// A failure only leaves superseded records in the log until the next pruning.
			b.replicas.DeleteRecords(context.Background(), 0,
				[]replica.DeleteRecordsPartition{{Topic: kafka.ShareTopic, Partition: partition, Offset: offset}})
		},
	})
	b.onStop(b.shareCoordinator.Close)
	b.shareChannel = interbroker.NewShareChannel(b.lifecycle, interbroker.ShareChannelOptions{
		Config: b.config, Replicas: b.replicas, Coordinator: b.shareCoordinator,
		CreateTopic: func() { b.api.CreateInternalTopic(kafka.ShareTopic) },
	})
	b.onStop(b.shareChannel.Close)
	b.shares = sharepartition.New(sharepartition.Options{
		Replicas: b.replicas, Cluster: b.shareChannel, Image: b.lifecycle.Image,
		Settings: func(image *metadata.Image, group string) sharepartition.Settings {
			return lifecycle.ShareSettings(image, b.config, b.id, group)
		},
		MaxSessions: b.state.maxShareSessions.Load, Memory: &b.state.shareSessions,
		MaxBytes: b.config.Int(config.FetchMaxBytes), WriteTimeout: timeout,
		Logger: b.logger, Ledger: b.ledger, Now: b.opts.Now,
	})
	b.onStop(b.shares.Close)
}

package coordinator

import (
	"errors"

	"github.com/stelelog/stele/internal/coordinator/timeline"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/replication/replica"
)

// replicaPartition is a partition of an internal topic on this broker.
type replicaPartition struct {
	p     *replica.Partition
	epoch int32 // leader epoch in which the shard was loaded
}

func (r replicaPartition) Append(batch record.Batch, leaderEpoch int32, expectedEnd int64, opts AppendOptions) error {
	guard, _ := opts.Guard.(replica.TxnGuard)
	_, _, err := r.p.AppendCoordinator(batch, leaderEpoch, expectedEnd,
		replica.CoordinatorAppend{Guard: guard, TxnV2: opts.TxnV2})
	if _, ok := errors.AsType[*replica.UnexpectedOffsetError](err); ok {
		return errors.Join(errEndMoved, err)
	}
	return err
}

func (r replicaPartition) Guard(producerID int64, producerEpoch int16, v2 bool) (TxnGuard, error) {
	guard, err := r.p.GuardTxnOffsets(producerID, producerEpoch, v2)
	switch {
	case errors.Is(err, partitionstate.ErrNotLeaderOrFollower):
		return nil, timeline.ErrNotCoordinator
	case err != nil || !guard.Held():
		return nil, err
	}
	return guard, nil
}

func (r replicaPartition) Scan(fn func(record.Batch) error) (int64, error) { return r.p.ScanLog(fn) }

func (r replicaPartition) HighWatermark() int64 { return r.p.HighWatermarkAsLeader(r.epoch) }

func (r replicaPartition) Watch(wake func()) func() {
	return r.p.WatchHighWatermark(func(int64) { wake() })
}

func (r replicaPartition) MaxBatchBytes() int { return r.p.MaxBatchBytes() }

package replica

import (
	"context"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/replication/partitionstate"
)

// localWait is the maximum wait of a future replica's fetch.
const localWait = 200 * time.Millisecond

// localLeader serves a future replica from the current local replica. Unlike a remote leader, it works in any role and
// tracks neither broker epoch nor progress. On a follower, the latest offset carries the epoch of the last record.
type localLeader struct{ m *Manager }

// Local returns a Leader that reads this broker's own replicas.
func (m *Manager) Local() Leader { return localLeader{m} }

func (l localLeader) Close() {}

// Fetch implements Leader.
func (l localLeader) Fetch(ctx context.Context, requested []FollowQuery, endWait <-chan struct{}) ([]Followed, error) {
	// Under a low quota, one large fetch would be followed by a long pause.
	most := l.m.moveRate.limit(localMaxBytes)
	req := FetchRequest{
		ReplicaID: partitionstate.FutureReplicaID, ReplicaEpoch: -1, Version: followerFetchVersion,
		MinBytes: 1, MaxBytes: most, MaxWait: localWait, EndWait: endWait,
	}
	for _, q := range requested {
		req.Partitions = append(req.Partitions, FetchPartition{Topic: q.Topic, TopicID: q.TopicID,
			Partition: q.Partition, CurrentLeaderEpoch: q.CurrentLeaderEpoch,
			FetchOffset: q.FetchOffset, LastFetchedEpoch: q.LastFetchedEpoch, LogStartOffset: q.LogStart,
			LastBatch: q.LastBatch, MaxBytes: most})
	}
	res := l.m.fetch(ctx, req)
	defer res.Release()
	if err := ctx.Err(); err != nil {
		// A canceled fetch has released its records, and would look like an empty response.
		return nil, err
	}
	out := make([]Followed, 0, len(res.Partitions))
	for i := range res.Partitions {
		f := &res.Partitions[i]
		a := Followed{TopicID: requested[i].TopicID, Partition: f.Partition,
			FollowResponse: partitionstate.FollowResponse{Err: f.Err, Diverging: f.HasDiverging},
			DivergingEpoch: f.DivergingEpoch, HighWatermark: f.HighWatermark, LogStart: f.LogStartOffset,
			Removal: f.Removal, ReliedTo: f.ReliedTo}
		if f.Records.Length > 0 {
			// The records are copied, because the view is released when this returns.
			records, err := f.Records.ReadAll(nil)
			if err != nil {
				return nil, err
			}
			a.Records = slices.Clip(records)
		}
		out = append(out, a)
	}
	return out, nil
}

// localMaxBytes is the maximum size of a future replica's fetch.
const localMaxBytes = 1 << 20

// Offset implements Leader.
func (l localLeader) Offset(
	ctx context.Context, q FollowQuery, timestamp int64,
) (partitionstate.OffsetAndEpoch, error) {
	unknown := partitionstate.OffsetAndEpoch{Offset: partitionstate.NoOffset, Epoch: partitionstate.NoEpoch}
	p, err := l.m.find(q.Topic, q.TopicID, q.Partition)
	if err != nil {
		return unknown, err
	}
	t, err := p.ListOffset(ctx, partitionstate.OffsetQuery{
		Timestamp: timestamp, ReplicaID: partitionstate.FutureReplicaID, CurrentLeaderEpoch: q.CurrentLeaderEpoch,
	})
	return partitionstate.OffsetAndEpoch{Offset: t.Offset, Epoch: t.Epoch}, err
}

// EndOffset implements Leader.
func (l localLeader) EndOffset(_ context.Context, q FollowQuery, epoch int32) (partitionstate.OffsetAndEpoch, error) {
	unknown := partitionstate.OffsetAndEpoch{Offset: partitionstate.NoOffset, Epoch: partitionstate.NoEpoch}
	p, err := l.m.find(q.Topic, q.TopicID, q.Partition)
	if err != nil {
		return unknown, err
	}
	role, v := p.roleAndView()
	defer v.Release()
	if err := role.CheckReplica(q.CurrentLeaderEpoch); err != nil || epoch < 0 {
		return unknown, err
	}
	if partitionstate.EpochLost(epoch, positionsOf(v), v.Epochs) {
		// As on a remote leader, a guess is worse than an error (KAFKA-20770).
		return unknown, partitionstate.ErrEpochsLost
	}
	found, end := v.Epochs.EndOffsetFor(epoch, v.EndOffset)
	return partitionstate.OffsetAndEpoch{Offset: end, Epoch: found}, nil
}

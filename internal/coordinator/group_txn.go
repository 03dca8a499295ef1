package coordinator

import (
	"context"
	"errors"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/coordinator/group"
	"github.com/stelelog/stele/internal/coordinator/timeline"
	"github.com/stelelog/stele/internal/protocol/record"
)

// txnV2Offsets is the first TxnOffsetCommit version in which the broker adds the partition to the transaction
// (KIP-890).
const txnV2Offsets = 5

// TxnOffsetCommit stores offsets in a transaction. verify must check with the transaction coordinator that the
// __consumer_offsets partition is in the transaction, or add it. It is skipped if the partition already has the
// transaction open.
func (r *Runtime) TxnOffsetCommit(
	ctx context.Context, client group.RequestContext, req *kmsg.TxnOffsetCommitRequest,
	verify func(ctx context.Context, partition int32, add bool) error,
) (*group.CommitReply, error) {
	one, err := r.shardOf(req.Group)
	if err == nil {
		err = one.unavailable()
	}
	if err != nil {
		return nil, err
	}
	add := req.Version >= txnV2Offsets
	guard, err := one.partition.Guard(req.ProducerID, req.ProducerEpoch, add)
	if err != nil {
		return nil, err
	}
	if guard != nil {
		if err := verify(ctx, one.id, add); err != nil {
			return nil, err
		}
	}
	from := arrival{
		sender: sender{id: req.Group, producerID: req.ProducerID, producerEpoch: req.ProducerEpoch}, changesTransaction: true,
	}
	if !add { // with KIP-890, the next transaction has another producer epoch
		from.connection = client.Connection
	}
	return callInOrder[*group.CommitReply](ctx, r.host, from,
		func(s *group.Shard, now time.Time, to timeline.ReplyTo) group.Effects {
			fx := s.TxnOffsetCommit(now, to, client, req)
			fx.Guard = guard
			return fx
		})
}

// CompleteTransaction writes a marker to a __consumer_offsets partition through its shard, which commits or drops the
// pending offsets, and waits for replication. It returns a log error, ErrLoading, shard.ErrNotCoordinator or
// shard.ErrCoordinatorNotAvailable.
func (r *Runtime) CompleteTransaction(ctx context.Context, partition int32, m record.EndTxnMarker, v2 bool) error {
	one, err := r.shardAt(partition)
	if err != nil {
		return err
	}
	written := make(chan error, 1)
	err = one.enqueue(ctx, func(r *runner[*group.Shard, group.Record]) {
		r.mark(m, v2, written)
		r.applyEffects(r.shard.TransactionEnded())
	})
	if err != nil {
		return err
	}
	select {
	case err := <-written:
		return err
	case <-ctx.Done():
		return ctx.Err()
	case <-one.done:
		return timeline.ErrNotCoordinator
	}
}

// mark flushes the current batch, then appends and replays a marker.
func (r *runner[S, R]) mark(m record.EndTxnMarker, v2 bool, written chan<- error) {
	_ = r.flush() // flush fails the affected requests itself
	if r.moved != nil {
		written <- timeline.ErrNotCoordinator
		return
	}
	b := &pending{base: r.end, last: r.end, expires: r.now().Add(r.timeout), written: written}
	err := r.partition.Append(record.NewEndTxnBatch(m, r.now().UnixMilli()), r.epoch, b.base, AppendOptions{TxnV2: v2})
	if err != nil {
		if errors.Is(err, errEndMoved) {
			r.moved, err = err, timeline.ErrNotCoordinator
		}
		written <- err
		return
	}
	r.shard.ReplayEndTxn(r.end, m.ProducerID, m.Commit)
	r.end++
	r.inFlight = append(r.inFlight, b)
}

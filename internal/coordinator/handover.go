package coordinator

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/coordinator/group"
	"github.com/stelelog/stele/internal/coordinator/timeline"
	"github.com/stelelog/stele/internal/coordinator/txn"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// This file has the coordinators' part in a handover; see docs/design/switchover.md.

// shardsIn returns the shards that a broker leads in img. It fails unless they all act on img or a later image, and if
// any partition of the topic has no leader: nobody could say what such a shard will still do.
func (h *host[S, R]) shardsIn(img *metadata.Image, brokerID int32) (shards []*runner[S, R], err error) {
	if applied := h.image.Load(); applied == nil || applied.Offset() < img.Offset() {
		return nil, errors.New("the coordinators have yet to apply the metadata")
	}
	topic, exists := img.Topic(h.kind.topic)
	if !exists {
		return nil, nil
	}
	for id, p := range topic.Partitions().All() {
		if p.Leader == metadata.NoLeader {
			return nil, fmt.Errorf("%s-%d has no leader", topic.Name, id)
		}
		if p.Leader != brokerID {
			continue
		}
		one, err := h.shardAt(id)
		if err != nil {
			return nil, fmt.Errorf("%s-%d: %w", topic.Name, id, err)
		}
		shards = append(shards, one)
	}
	return shards, nil
}

// AwaitCommits returns once all offset commits that this broker has accepted before img are replicated, and so visible.
func (r *Runtime) AwaitCommits(ctx context.Context, img *metadata.Image, brokerID int32) error {
	shards, err := r.shardsIn(img, brokerID)
	if err != nil {
		return err
	}
	for _, one := range shards {
		reply, err := callShard[*group.MirrorReply](ctx, r.host, one, nil,
			func(_ *group.Shard, _ time.Time, to group.ReplyTo) (fx group.Effects) {
				fx.ReplyAfterCommit(to, &group.MirrorReply{})
				return fx
			})
		if err == nil {
			err = reply.Err
		}
		if err != nil {
			return fmt.Errorf("%s-%d: %w", kafka.GroupTopic, one.id, err)
		}
	}
	return nil
}

// Standstill fails while this broker coordinates a transaction that a handover of img waits for. If the handover has closed
// the cluster, it returns the broker's transactional ids.
func (t *Transactions) Standstill(
	ctx context.Context, img *metadata.Image, handover *metadata.Handover,
) (ids []extension.TransactionalID, err error) {
	shards, err := t.shardsIn(img, t.opts.NodeID)
	if err != nil {
		return nil, err
	}
	drains := func(tp kafka.TopicPartition) bool {
		topic, exists := img.Topic(tp.Topic)
		return exists && handover.Drains(topic)
	}
	for _, one := range shards {
		reply, err := callShard[*txn.MoveReply](ctx, t.host, one, nil,
			func(s *txn.Shard, _ time.Time, to timeline.ReplyTo) txn.Effects {
				return s.Standstill(to, drains, handover.Closed)
			})
		if err == nil {
			err = reply.Err
		}
		if err != nil {
			return nil, fmt.Errorf("%s-%d: %w", kafka.TransactionTopic, one.id, err)
		}
		if reply.Open != "" {
			return nil, fmt.Errorf("a transaction is open with the transactional ID %.255q; let its producer finish, "+
				"or abort the transaction with `stele txn terminate ID` in the cluster where it is open", reply.Open)
		}
		ids = append(ids, reply.IDs...)
	}
	return ids, nil
}

// Move applies move to the transactional ids that this broker coordinates, and returns those ids. See txn.Shard.Move.
func (t *Transactions) Move(ctx context.Context, move extension.TransactionMove) (done []string, err error) {
	byPartition := map[int32][]extension.TransactionalID{}
	for _, moved := range move.IDs {
		if partition, exists := t.PartitionFor(moved.ID); exists {
			byPartition[partition] = append(byPartition[partition], moved)
		}
	}
	for _, one := range t.all() {
		part := extension.TransactionMove{IDs: byPartition[one.id], Remove: move.Remove}
		if len(part.IDs) == 0 {
			continue
		}
		reply, shardErr := callShard[*txn.MoveReply](ctx, t.host, one, nil,
			func(s *txn.Shard, now time.Time, to timeline.ReplyTo) txn.Effects { return s.Move(now, to, part) })
		if shardErr == nil {
			shardErr = reply.Err
		}
		err = cmp.Or(err, shardErr)
		for _, moved := range part.IDs {
			done = append(done, moved.ID)
		}
	}
	if err != nil {
		return nil, err
	}
	return done, nil
}

// withHandovers adds to a request what handovers and restores forbid. It must be called on the shard's goroutine. Otherwise a
// request could be checked before a handover, and begin its transaction after Standstill has found none.
func (t *Transactions) withHandovers(req txn.AddRequest) txn.AddRequest {
	img := t.image.Load()
	if img == nil {
		return req
	}
	for _, tp := range req.Partitions {
		req.Draining = req.Draining || img.TransactionsDrain(tp.Topic)
		req.Stopped = req.Stopped || img.WritesStopped(tp.Topic)
		// The restore takes each transaction that has the topic's name for a transaction of the replaced topic, and aborts it.
		req.Stopped = req.Stopped || img.RestoreSource(tp.Topic).Waits
	}
	return req
}

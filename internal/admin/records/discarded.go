package records

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/topics"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/record"
)

// DiscardedLog has the records of a partition that truncations have removed, and that brokers still keep. It is immutable.
type DiscardedLog struct {
	// From and To are the offsets [From, To) of the records.
	From, To int64

	keeper *kgo.Client
	parts  []discardedPart // in the order of their offsets
	// states has the ScannedRecord.Transaction of the batches to read, by base offset.
	states map[int64]string
}

// discardedPart is the result of one call.ReadDiscarded.
type discardedPart struct {
	broker int32
	read   extension.DiscardedRead
	next   int64 // the offset after its last batch
}

// FindDiscarded reads the discarded records of a topic once, in the cluster of keeper, and returns them by partition. It leaves
// out the records that the topic of client still has, as after a mirror was copied again.
func FindDiscarded(ctx context.Context, keeper, client *kgo.Client, topic string) (map[int32]*DiscardedLog, error) {
	list, err := topics.ListDiscarded(ctx, keeper)
	if err != nil {
		return nil, err
	}
	items := slices.DeleteFunc(list.Items, func(d topics.DiscardedItem) bool {
		return d.Topic != topic || d.Requested || d.Remote || d.Lost
	})
	if list.More > 0 {
		return nil, errors.New("the brokers keep too many sets of discarded records to list them all; `stele discarded purge " +
			"--older-than` deletes the earlier sets")
	}
	// Each replica has kept a copy. The longest is read, and a later set only as far as it has further offsets.
	slices.SortStableFunc(items, func(a, b topics.DiscardedItem) int {
		return cmp.Or(cmp.Compare(a.From, b.From), cmp.Compare(b.To, a.To))
	})
	logs := map[int32]*DiscardedLog{}
	for _, item := range items {
		l := cmp.Or(logs[item.Partition], &DiscardedLog{From: item.From, keeper: keeper, states: map[int64]string{}})
		logs[item.Partition] = l
		if item.To <= l.To {
			continue
		}
		if err := l.add(ctx, client, item); err != nil {
			return nil, fmt.Errorf("read the discarded records of %s-%d on broker %d: %w", topic, item.Partition, item.Broker, err)
		}
	}
	if len(logs) == 0 {
		return nil, cmp.Or(errors.Join(list.Missing...),
			fmt.Errorf("no broker keeps records that were truncated from topic %s; see `stele discarded list`", topic))
	}
	return logs, nil
}

// add appends one set of discarded records.
func (l *DiscardedLog) add(ctx context.Context, client *kgo.Client, item topics.DiscardedItem) error {
	open := map[int64][]int64{} // the base offsets of each producer's open transaction
	epochEnds := map[int32]int64{}
	part := discardedPart{broker: item.Broker, read: extension.DiscardedRead{Topic: item.Topic, Location: item.Location}}
	for {
		batches, err := l.read(ctx, part)
		if err != nil || len(batches) == 0 {
			return err
		}
		size := 0
		for _, b := range batches {
			size += len(b)
			epoch := b.PartitionLeaderEpoch()
			if _, isKnown := epochEnds[epoch]; !isKnown {
				if epochEnds[epoch], err = endOfEpoch(ctx, client, item, epoch); err != nil {
					return err
				}
			}
			// An offset and a leader epoch name the same record in both clusters (P3).
			if isLost := b.BaseOffset() >= epochEnds[epoch]; isLost && b.BaseOffset() >= l.To {
				l.note(b, open)
			}
		}
		part.next = batches[len(batches)-1].NextOffset()
		if part.next > l.To {
			l.parts, l.To = append(l.parts, part), part.next
		}
		part.read.Position += int64(size)
	}
}

// note adds a batch to states. The records of a transaction stay aborted unless its commit marker follows.
func (l *DiscardedLog) note(b record.Batch, open map[int64][]int64) {
	producer := b.ProducerID()
	switch {
	case b.IsControl():
		if marker, isMarker, _ := record.ParseEndTxnMarker(b); isMarker && marker.Type() == record.Commit {
			for _, offset := range open[producer] {
				l.states[offset] = TransactionCommitted
			}
		}
		delete(open, producer)
	case b.IsTransactional():
		l.states[b.BaseOffset()] = TransactionAborted
		open[producer] = append(open[producer], b.BaseOffset())
	default:
		l.states[b.BaseOffset()] = ""
	}
}

// endOfEpoch returns the offset from which the present topic lacks the records of a leader epoch.
func endOfEpoch(ctx context.Context, client *kgo.Client, of topics.DiscardedItem, epoch int32) (int64, error) {
	request := kadm.OffsetForLeaderEpochRequest{}
	request.Add(of.Topic, of.Partition, epoch)
	return admin.RetryQuery(ctx, client, func() (int64, error) {
		ends, endErr := kadm.NewClient(client).OffsetForLeaderEpoch(ctx, request)
		starts, startErr := kadm.NewClient(client).ListStartOffsets(ctx, of.Topic)
		end, start := ends[of.Topic][of.Partition], starts[of.Topic][of.Partition]
		// Once retention has deleted an epoch, the leader responds with its log start offset, wherever the epoch had ended.
		if end.EndOffset <= start.Offset {
			end.EndOffset = 0
		}
		return end.EndOffset, cmp.Or(endErr, startErr, end.Err, start.Err)
	})
}

// read returns the whole batches at the position of a part. There are none only at the end of the set.
func (l *DiscardedLog) read(ctx context.Context, part discardedPart) (batches []record.Batch, _ error) {
	for part.read.Bytes = int(maxFetchBytes); len(batches) == 0; {
		data, err := call.ReadDiscarded.Send(ctx, admin.Reconnecting(l.keeper.Broker(int(part.broker))), part.read)
		if err != nil || len(data) == 0 {
			return nil, err
		}
		for b, err := range record.Batches(data) {
			if err != nil {
				return nil, err
			}
			batches = append(batches, b)
		}
		size, _ := record.Peek(data)
		if len(batches) == 0 && size <= part.read.Bytes {
			return nil, fmt.Errorf("the batch at byte %d is incomplete or too large", part.read.Position)
		}
		part.read.Bytes = size
	}
	return batches, nil
}

// fetch is partitionScan.fetchBatches.
func (l *DiscardedLog) fetch(ctx context.Context, from int64) (fetched []fetchedBatch, _ error) {
	at := slices.IndexFunc(l.parts, func(part discardedPart) bool { return part.next > from })
	if at < 0 {
		return nil, ErrRecordsDeleted
	}
	batches, err := l.read(ctx, l.parts[at])
	if len(batches) == 0 {
		return nil, cmp.Or(err, ErrRecordsDeleted)
	}
	for _, b := range batches {
		state, isLost := l.states[b.BaseOffset()]
		fetched = append(fetched, fetchedBatch{Batch: b, transaction: state, isHidden: !isLost})
	}
	return fetched, nil
}

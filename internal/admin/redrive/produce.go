package redrive

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/protocol/record"
)

// These functions send the requests themselves, because a client library cannot repeat the batch of another process.

// newProducer gets the ID of an idempotent producer. Any broker can assign it, and the leader of p is known to run.
func newProducer(ctx context.Context, retrier *admin.Retrier, p *admin.PartitionState) (record.Producer, error) {
	var producer record.Producer
	err := retrier.AtLeader(ctx, p, func() error {
		resp, err := kmsg.NewPtrInitProducerIDRequest().RequestWith(ctx, retrier.Client.Broker(int(p.Leader)))
		if err != nil {
			return err
		}
		producer = record.Producer{ID: resp.ProducerID, Epoch: resp.ProducerEpoch}
		return kerr.ErrorForCode(resp.ErrorCode)
	})
	if err != nil {
		return producer, admin.WrapError("get a producer ID", err)
	}
	return producer, nil
}

// unwrittenError is a failure after which a batch is certainly not in the log.
type unwrittenError struct{ error }

func (e unwrittenError) Unwrap() error { return e.error }

func isUnwritten(err error) bool {
	_, is := errors.AsType[unwrittenError](err)
	return is
}

// isRejectedForContent reports whether a batch was not written because of its size or one of its records. The topic may
// then accept the other records.
func isRejectedForContent(err error) bool {
	isTooLarge := errors.Is(err, kerr.MessageTooLarge) || errors.Is(err, kerr.RecordListTooLarge)
	return isUnwritten(err) && (isTooLarge || errors.Is(err, kerr.InvalidRecord))
}

// produce writes an idempotent batch with acks=all, and returns its offset.
func produce(
	ctx context.Context, retrier *admin.Retrier, p *admin.PartitionState, batch record.Batch,
) (offset int64, err error) {
	attempts, message := 0, ""
	err = retrier.AtLeader(ctx, p, func() error {
		attempts++
		req := kmsg.NewPtrProduceRequest()
		req.Acks = -1
		req.Topics = []kmsg.ProduceRequestTopic{{
			Topic: p.Topic, TopicID: p.TopicID,
			Partitions: []kmsg.ProduceRequestTopicPartition{{Partition: p.Partition, Records: batch}},
		}}
		resp, err := req.RequestWith(ctx, retrier.Client.Broker(int(p.Leader)))
		if err != nil {
			return err
		}
		if len(resp.Topics) != 1 || len(resp.Topics[0].Partitions) != 1 {
			return errors.New("the leader's response omits the partition")
		}
		result := resp.Topics[0].Partitions[0]
		offset, message = result.BaseOffset, admin.StringOrEmpty(result.ErrorMessage)
		return kerr.ErrorForCode(result.ErrorCode)
	})
	if err == nil {
		return offset, nil
	}
	described := admin.WrapError(fmt.Sprintf("write to %s-%d", p.Topic, p.Partition), err, message)
	// The rejection of a retry proves nothing: the first attempt may have been written, and only its response lost.
	if attempts == 1 && admin.IsRejection(err) && !errors.Is(err, kerr.UnknownServerError) {
		return -1, unwrittenError{described}
	}
	return -1, described
}

// encode returns a batch of a round. It is compressed like its first record, which may be too large otherwise.
//
// The records get the current time. With their old timestamps, retention could delete them before they are read, and
// the broker could forget the producer at once.
func encode(of *round, deliveries []*delivery) (record.Batch, error) {
	batch := record.NewBuilder(record.BuilderOptions{
		Codec: deliveries[0].content.Codec, Level: record.DefaultLevel,
		Producer: &record.Producer{ID: of.ProducerID, Epoch: of.Epoch},
	})
	now := time.Now().UnixMilli()
	for _, d := range deliveries {
		if err := batch.Append(now, d.content.Key, d.content.Value, d.content.Headers); err != nil {
			return nil, err
		}
	}
	return batch.Bytes(), nil
}

// write encodes and produces a batch of a round.
func (r *Redrive) write(ctx context.Context, of *round, planned plannedBatch, deliveries []*delivery) error {
	batch, err := encode(of, deliveries)
	if err == nil {
		_, err = produce(ctx, r.retrier, &deliveries[0].target.Partitions[planned.Partition], batch)
	}
	return needs(err, "WRITE", planned.Topic)
}

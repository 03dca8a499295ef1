package admin

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/record"
)

// PartitionLeader sends single-partition requests to a partition's leader.
type PartitionLeader struct {
	id        kadm.TopicID
	topic     string
	partition int32
	Leader    int32
}

// NewPartitionLeader returns a PartitionLeader that sends its requests to the broker leader.
func NewPartitionLeader(id kadm.TopicID, topic string, partition, leader int32) PartitionLeader {
	return PartitionLeader{id, topic, partition, leader}
}

// ErrPartitionOmitted means that a response has neither a result nor an error for a requested partition.
var ErrPartitionOmitted = errors.New("the leader's response omits the partition")

// Fetch returns the batches at offset without waiting. The first batch may exceed maxBytes (KIP-74).
func (at PartitionLeader) Fetch(ctx context.Context, client *kgo.Client, offset int64, maxBytes int32) ([]byte, error) {
	response, err := at.FetchIsolated(ctx, client, offset, maxBytes, 0)
	if err != nil {
		return nil, err
	}
	return response.RecordBatches, nil
}

// FetchIsolated is like Fetch, with an isolation level and the partition's complete response.
func (at PartitionLeader) FetchIsolated(
	ctx context.Context, client *kgo.Client, offset int64, maxBytes int32, isolation int8,
) (*kmsg.FetchResponseTopicPartition, error) {
	p := kmsg.NewFetchRequestTopicPartition()
	p.Partition, p.FetchOffset, p.PartitionMaxBytes = at.partition, offset, maxBytes
	req := kmsg.NewPtrFetchRequest()
	req.ReplicaID, req.MaxBytes, req.SessionEpoch, req.IsolationLevel = -1, maxBytes, -1, isolation
	req.Topics = []kmsg.FetchRequestTopic{
		{Topic: at.topic, TopicID: at.id, Partitions: []kmsg.FetchRequestTopicPartition{p}},
	}
	resp, err := req.RequestWith(ctx, Reconnecting(client.Broker(int(at.Leader))))
	if err != nil || len(resp.Topics) == 0 || len(resp.Topics[0].Partitions) == 0 {
		return nil, cmp.Or(err, ErrPartitionOmitted)
	}
	response := &resp.Topics[0].Partitions[0]
	return response, kerr.ErrorForCode(response.ErrorCode)
}

// TimeOf returns the timestamp of the first record at or after offset, or nil if it cannot be read.
func (at PartitionLeader) TimeOf(ctx context.Context, client *kgo.Client, offset int64) *time.Time {
	batches, err := at.Fetch(ctx, client, offset, 1)
	if err != nil {
		return nil
	}
	for b, err := range record.Batches(batches) {
		if err != nil {
			return nil
		}
		if b.IsGap() {
			return at.TimeOf(ctx, client, b.NextOffset())
		}
		for r, err := range b.Stamps(record.Limits{}) {
			if err == nil && r.Offset >= offset && r.Timestamp >= 0 {
				return TimeFromMillis(r.Timestamp)
			}
		}
	}
	return nil
}

// LogStart returns the log start offset of the partition.
func (at PartitionLeader) LogStart(ctx context.Context, client *kgo.Client) (int64, error) {
	partition := map[string][]int32{at.topic: {at.partition}}
	offsets, err := ListOffsetsOn(ctx, client.Broker(int(at.Leader)), partition, AtLogStart, -1)
	if len(offsets) == 0 {
		return -1, cmp.Or(err, ErrPartitionOmitted)
	}
	return offsets.Of(kafka.TopicPartition{Topic: at.topic, Partition: at.partition}), nil
}

// EndOfEpoch returns the largest epoch that does not exceed the requested one, and its end offset. Both are -1 if there
// is none.
func (at PartitionLeader) EndOfEpoch(
	ctx context.Context, client *kgo.Client, requested int32,
) (epoch int32, end int64, err error) {
	p := kmsg.NewOffsetForLeaderEpochRequestTopicPartition()
	p.Partition, p.LeaderEpoch = at.partition, requested
	req := kmsg.NewPtrOffsetForLeaderEpochRequest()
	req.ReplicaID = -2 // a debugging tool, which unlike a consumer gets a response before a new leader's followers fetch
	req.Topics = []kmsg.OffsetForLeaderEpochRequestTopic{
		{Topic: at.topic, Partitions: []kmsg.OffsetForLeaderEpochRequestTopicPartition{p}},
	}
	resp, err := req.RequestWith(ctx, Reconnecting(client.Broker(int(at.Leader))))
	if err != nil || len(resp.Topics) == 0 || len(resp.Topics[0].Partitions) == 0 {
		return -1, -1, cmp.Or(err, ErrPartitionOmitted)
	}
	response := &resp.Topics[0].Partitions[0]
	return response.LeaderEpoch, response.EndOffset, kerr.ErrorForCode(response.ErrorCode)
}

// TimeFromMillis converts a timestamp in Unix ms.
func TimeFromMillis(ms int64) *time.Time {
	at := time.UnixMilli(ms).UTC()
	return &at
}

package interbroker

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/server/lifecycle"
	"github.com/stelelog/stele/internal/server/sharepartition"
)

const (
	deadLetterSetting = "errors.deadletterqueue.group.enable"
	// deadLetterWait is the timeout that a request for a dead letter queue gives its receiver.
	deadLetterWait = 10 * time.Second
)

var errDeadLetterTopicPending = errors.New("the dead letter topic is being created")

func unusableQueue(format string, args ...any) error {
	return fmt.Errorf("%w: %s", sharepartition.ErrDeadLetterQueue, fmt.Sprintf(format, args...))
}

// DeadLetterTopic implements sharepartition.Cluster. The checks keep a group's owner from writing to arbitrary topics with
// the broker's permissions (KIP-1191).
func (c *ShareChannel) DeadLetterTopic(ctx context.Context, name string) (maxBatchBytes int, err error) {
	image := c.broker.Image()
	layers := lifecycle.Layers(image, c.o.Config, c.broker.NodeID())
	settings := layers.EffectiveBroker()
	if prefix := settings.String(config.ErrorsDeadletterqueueTopicNamePrefix); !strings.HasPrefix(name, prefix) ||
		strings.HasPrefix(name, "__") {
		return 0, unusableQueue("topic %s lacks errors.deadletterqueue.topic.name.prefix %q", name, prefix)
	}
	if _, exists := image.Topic(name); exists {
		topic := layers.Topic(image.Config(metadata.ConfigResource{Type: metadata.ResourceTopic, Name: name}))
		if !topic.Bool(config.TopicErrorsDeadletterqueueGroupEnable) {
			return 0, unusableQueue("set %s=true on topic %s", deadLetterSetting, name)
		}
		return min(topic.Int(config.TopicMaxMessageBytes), topic.Int(config.TopicSegmentBytes)), nil
	}
	if !settings.Bool(config.ErrorsDeadletterqueueAutoCreateTopicsEnable) {
		return 0, unusableQueue("topic %s does not exist; create it with %s=true", name, deadLetterSetting)
	}
	req := kmsg.NewPtrCreateTopicsRequest()
	req.TimeoutMillis = int32(deadLetterWait.Milliseconds())
	req.Topics = []kmsg.CreateTopicsRequestTopic{{
		Topic: name, NumPartitions: -1, ReplicationFactor: -1,
		Configs: []kmsg.CreateTopicsRequestTopicConfig{
			{Name: deadLetterSetting, Value: new("true")}, {Name: "message.timestamp.type", Value: new("CreateTime")},
		},
	}}
	resp, err := c.broker.CreateInternalTopic(ctx, req)
	if err == nil && len(resp.Topics) == 1 && resp.Topics[0].ErrorCode != kerr.TopicAlreadyExists.Code {
		err = deadLetterError("create", name, resp.Topics[0].ErrorCode)
	}
	if err == nil {
		err = errDeadLetterTopicPending
	}
	return 0, err
}

// deadLetterError returns the error for a code. Missing permissions and brokers are retried, because an operator can
// provide them and no record is lost meanwhile.
func deadLetterError(action, topic string, code int16) error {
	switch err := kerr.ErrorForCode(code); code {
	case 0:
		return nil
	case kerr.InvalidTopicException.Code, kerr.InvalidRecord.Code, kerr.MessageTooLarge.Code:
		return unusableQueue("cannot %s topic %s: %v", action, topic, err)
	default:
		return fmt.Errorf("cannot %s topic %s with this broker's principal: %w", action, topic, err)
	}
}

// Produce implements sharepartition.Cluster.
func (c *ShareChannel) Produce(ctx context.Context, name string, partition int32, batch record.Batch) error {
	topic, ok := c.broker.Image().Topic(name)
	if !ok {
		return lifecycle.ErrBrokerUnknown
	}
	partition %= int32(topic.NumPartitions())
	state, ok := topic.Partition(partition)
	if !ok {
		return lifecycle.ErrBrokerUnknown
	}
	req := kmsg.NewPtrProduceRequest()
	req.Acks, req.TimeoutMillis = -1, int32(deadLetterWait.Milliseconds())
	req.Topics = []kmsg.ProduceRequestTopic{{
		Topic: name, TopicID: topic.ID,
		Partitions: []kmsg.ProduceRequestTopicPartition{{Partition: partition, Records: batch}},
	}}
	resp, err := c.other.Do(ctx, state.Leader, req, 0)
	if err != nil {
		return err
	}
	topics := resp.(*kmsg.ProduceResponse).Topics
	if len(topics) != 1 || len(topics[0].Partitions) != 1 {
		return kerr.UnknownServerError
	}
	return deadLetterError("write to", name, topics[0].Partitions[0].ErrorCode)
}

// EndOffsets returns the high watermarks of partitions. It omits those whose leader does not respond before ctx ends.
func (c *ShareChannel) EndOffsets(ctx context.Context, partitions []kafka.TopicPartition) map[kafka.TopicPartition]int64 {
	image, ends := c.broker.Image(), map[kafka.TopicPartition]int64{}
	requests := map[int32]*kmsg.ListOffsetsRequest{}
	for _, tp := range partitions {
		state, ok := image.Partition(tp.Topic, tp.Partition)
		switch {
		case !ok:
		case state.Leader == c.broker.NodeID():
			if p, err := c.o.Replicas.Partition(tp.Topic, tp.Partition); err == nil {
				ends[tp] = p.Positions().HighWatermark
			}
		default:
			req := requests[state.Leader]
			if req == nil {
				req = kmsg.NewPtrListOffsetsRequest()
				req.ReplicaID, requests[state.Leader] = partitionstate.ConsumerID, req
			}
			if n := len(req.Topics); n == 0 || req.Topics[n-1].Topic != tp.Topic {
				req.Topics = append(req.Topics, kmsg.ListOffsetsRequestTopic{Topic: tp.Topic})
			}
			t := &req.Topics[len(req.Topics)-1]
			t.Partitions = append(t.Partitions, kmsg.ListOffsetsRequestTopicPartition{
				Partition: tp.Partition, CurrentLeaderEpoch: partitionstate.NoEpoch, Timestamp: partitionstate.LatestTimestamp,
			})
		}
	}
	responses := make(chan kmsg.Response, len(requests))
	for leader, req := range requests {
		go func() {
			resp, _ := c.other.Do(ctx, leader, req, 1) // an error leaves the offsets unknown
			responses <- resp
		}()
	}
	for range requests {
		resp, ok := (<-responses).(*kmsg.ListOffsetsResponse)
		for i := 0; ok && i < len(resp.Topics); i++ {
			for _, p := range resp.Topics[i].Partitions {
				if p.ErrorCode == 0 {
					ends[kafka.TopicPartition{Topic: resp.Topics[i].Topic, Partition: p.Partition}] = p.Offset
				}
			}
		}
	}
	return ends
}

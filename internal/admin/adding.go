package admin

import (
	"context"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
)

// AddingReplicas has the replicas that reassignments are adding, by partition. They are expected to be behind, and do not
// make a partition under-replicated.
type AddingReplicas map[kafka.TopicPartition][]int32

// Of returns the replicas that are being added to a partition, or nil.
func (a AddingReplicas) Of(topic string, partition int32) []int32 {
	return a[kafka.TopicPartition{Topic: topic, Partition: partition}]
}

func requestAdding(ctx context.Context, to kmsg.Requestor) (AddingReplicas, error) {
	topics, err := RequestReassignments(ctx, to)
	if err != nil {
		return nil, err
	}
	adding := AddingReplicas{}
	for _, t := range topics {
		for _, p := range t.Partitions {
			adding[kafka.TopicPartition{Topic: t.Topic, Partition: p.Partition}] = p.AddingReplicas
		}
	}
	return adding, nil
}

// AddingIfKnown returns nil if there is no active controller, or the client lacks DESCRIBE on the cluster. All replicas
// outside the ISR then count as out of sync.
func AddingIfKnown(ctx context.Context, client *kgo.Client) AddingReplicas {
	ctx, cancel := context.WithTimeout(ctx, time.Second) // a description must not wait for a controller that is down
	defer cancel()
	adding, _ := requestAdding(ctx, ViaBootstrap(client))
	return adding
}

// AddingIn is like AddingIfKnown, but sends no request if all replicas of the topics are in sync.
func AddingIn(ctx context.Context, client *kgo.Client, topics []kmsg.MetadataResponseTopic) AddingReplicas {
	hasSmallerISR := func(p kmsg.MetadataResponseTopicPartition) bool { return len(p.ISR) < len(p.Replicas) }
	for _, topic := range topics {
		if slices.ContainsFunc(topic.Partitions, hasSmallerISR) {
			return AddingIfKnown(ctx, client)
		}
	}
	return nil
}

// OutOfSync returns the replicas outside the ISR, other than those that a reassignment is adding.
func OutOfSync(replicas, isr, adding []int32) []int32 {
	return ExceptIDs(replicas, slices.Concat(isr, adding))
}

// OutOfSync returns the replicas outside the ISR, other than those that a reassignment is adding.
func (p PartitionState) OutOfSync() []int32 { return OutOfSync(p.Replicas, p.ISR, p.Adding) }

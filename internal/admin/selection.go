package admin

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/base/kafka"
)

// Selection names some partitions of a topic, or all of them if Partitions is empty.
type Selection struct {
	Topic      string
	Partitions []int32
}

// ParseSelection reads "orders", "orders:1" or "orders:0,2", the notation of kafka-consumer-groups.sh.
func ParseSelection(text string) (Selection, error) {
	topic, list, hasPartitions := strings.Cut(text, ":")
	malformed := fmt.Errorf("%q is not a topic with optional partitions: write orders, orders:1 or orders:0,2", text)
	if topic == "" {
		return Selection{}, malformed
	}
	selection := Selection{Topic: topic}
	if !hasPartitions {
		return selection, nil
	}
	for item := range strings.SplitSeq(list, ",") {
		partition, err := strconv.ParseUint(strings.TrimSpace(item), 10, 31)
		if err != nil {
			return Selection{}, malformed
		}
		selection.Partitions = append(selection.Partitions, int32(partition))
	}
	return selection, nil
}

// Among returns the selected partitions of a topic that has count partitions, sorted and without duplicates. It fails
// if a named partition does not exist.
func (s Selection) Among(count int) (selected []kafka.TopicPartition, err error) {
	for _, partition := range s.Partitions {
		if int(partition) >= count {
			return nil, noSuchPartition(s.Topic, partition, count)
		}
	}
	for partition := range int32(count) {
		if len(s.Partitions) == 0 || slices.Contains(s.Partitions, partition) {
			selected = append(selected, kafka.TopicPartition{Topic: s.Topic, Partition: partition})
		}
	}
	return selected, nil
}

// SelectPartitions returns the partitions of all selections, sorted and without duplicates.
func SelectPartitions(
	ctx context.Context, client *kgo.Client, selections []Selection,
) (selected []kafka.TopicPartition, err error) {
	var topics []string
	for _, selection := range selections {
		topics = append(topics, selection.Topic)
	}
	slices.Sort(topics)
	response, err := RequestMetadata(ctx, client, slices.Compact(topics)...)
	if err != nil {
		return nil, WrapError("describe topics", err)
	}
	counts := map[string]int{}
	for _, topic := range response.Topics {
		name := StringOrEmpty(topic.Topic)
		if err := kerr.ErrorForCode(topic.ErrorCode); err != nil {
			return nil, WrapError("look up offsets of topic "+name, err)
		}
		counts[name] = len(topic.Partitions)
	}
	for _, selection := range selections {
		partitions, err := selection.Among(counts[selection.Topic])
		if err != nil {
			return nil, err
		}
		selected = append(selected, partitions...)
	}
	slices.SortFunc(selected, kafka.TopicPartition.Compare)
	return slices.Compact(selected), nil
}

// RequireOffsets returns the first offset at or after a timestamp (Unix ms, AtLogStart or AtHighWatermark) in each
// partition, with its leader epoch. The offset is -1 where no record is that new. Unlike OffsetsAt, it follows leader
// changes, and fails unless every partition has a result. Other partitions of the same topics may be offline.
func RequireOffsets(
	ctx context.Context, client *kgo.Client, partitions []kafka.TopicPartition, timestamp int64,
) (kadm.ListedOffsets, error) {
	timestamps := PartitionNumbers{}
	for _, at := range partitions {
		timestamps[at] = timestamp
	}
	listed, err := ListOffsets(ctx, func(ctx context.Context, _ ...string) (kadm.ListedOffsets, error) {
		response, err := NewListOffsets(timestamps).RequestWith(ctx, client)
		if err != nil {
			return nil, err
		}
		listed := kadm.ListedOffsets{}
		for _, t := range response.Topics {
			listed[t.Topic] = map[int32]kadm.ListedOffset{}
			for _, p := range t.Partitions {
				listed[t.Topic][p.Partition] = kadm.ListedOffset{
					Topic: t.Topic, Partition: p.Partition, Offset: p.Offset, LeaderEpoch: p.LeaderEpoch,
					Err: kerr.ErrorForCode(p.ErrorCode),
				}
			}
		}
		return listed, nil
	})
	if err != nil {
		return nil, WrapError("look up offsets", err)
	}
	for _, at := range partitions {
		result, found := listed.Lookup(at.Topic, at.Partition)
		if !found {
			result.Err = ErrPartitionOmitted
		}
		if result.Err != nil {
			return nil, WrapError("look up offsets of "+at.String(), result.Err)
		}
	}
	return listed, nil
}

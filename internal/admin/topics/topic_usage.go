package topics

import (
	"context"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/brokers"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
)

// TopicUsage says how large a topic is, and whether it is still written to.
type TopicUsage struct {
	// Size is the bytes on the leaders' disks, without other replicas and the remote tier. It is -1 if a partition's
	// size is unknown, as all are without DESCRIBE on the cluster.
	Size int64 `json:"sizeBytes"`
	// LastWrite is the largest timestamp of a record (KIP-734). Producers choose timestamps, unless the topic uses
	// LogAppendTime. It is nil if the topic has no records, or if Unavailable is set.
	LastWrite *time.Time `json:"lastWrite"`
	// Unavailable is set if a partition has no leader, or its leader has not reported the timestamp.
	Unavailable bool `json:"unavailable,omitempty"`
}

// LastWriteText returns LastWrite as a time, "unknown" or "no records".
func (u TopicUsage) LastWriteText() string {
	switch {
	case u.Unavailable:
		return "unknown"
	case u.LastWrite == nil:
		return "no records"
	}
	return humanize.Time(u.LastWrite)
}

// Usages sums up partitions by their topic. It sends two requests to each leader, however many topics there are,
// and returns within QueryTimeout.
func Usages(ctx context.Context, client *kgo.Client, partitions []admin.PartitionState) map[string]TopicUsage {
	var sizes admin.PartitionNumbers
	var query sync.WaitGroup
	query.Go(func() { sizes = brokers.LeaderSizes(ctx, client, partitions) })
	timestamps := maxTimestamps(ctx, client, partitions)
	query.Wait()

	usages := map[string]TopicUsage{}
	for _, ofTopic := range humanize.GroupBy(partitions, func(p admin.PartitionState) string { return p.Topic }) {
		var usage TopicUsage
		newest, hasAllSizes := int64(-1), true
		for _, p := range ofTopic {
			size, hasSize := sizes[p.TopicPartition]
			usage.Size += size
			hasAllSizes = hasAllSizes && hasSize
			timestamp, hasResponded := timestamps[p.TopicPartition]
			newest = max(newest, timestamp)
			usage.Unavailable = usage.Unavailable || !hasResponded
		}
		if !hasAllSizes {
			usage.Size = -1
		}
		// The time of only some partitions could make a topic that is in use look abandoned.
		if newest >= 0 && !usage.Unavailable {
			usage.LastWrite = admin.TimeFromMillis(newest)
		}
		usages[ofTopic[0].Topic] = usage
	}
	return usages
}

// maxTimestamps returns the largest timestamp of each partition in Unix ms, or -1 for a partition without records. It
// omits the partitions that are unavailable.
func maxTimestamps(ctx context.Context, client *kgo.Client, partitions []admin.PartitionState) admin.PartitionNumbers {
	const atMaxTimestamp = -3
	timestamps, _ := admin.QueryEachLeader(ctx, "list offsets", partitions,
		func(ctx context.Context, leader int32, topics map[string][]int32) (admin.PartitionNumbers, error) {
			request := admin.NewListOffsetsAt(topics, atMaxTimestamp)
			// A slow remote store must fail only its own partitions, before the whole request times out.
			request.TimeoutMillis = int32(admin.QueryTimeout.Milliseconds() / 3)
			response, err := request.RequestWith(ctx, admin.Reconnecting(client.Broker(int(leader))))
			if err != nil {
				return nil, err
			}
			found := admin.PartitionNumbers{}
			for _, t := range response.Topics {
				for _, p := range t.Partitions {
					if p.ErrorCode == 0 {
						found[kafka.TopicPartition{Topic: t.Topic, Partition: p.Partition}] = p.Timestamp
					}
				}
			}
			return found, nil
		})
	return timestamps
}

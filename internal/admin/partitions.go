package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// The queries in this file serve paginated views. They take the partitions or groups of one page and send requests
// directly to the leaders and coordinators, so their cost does not depend on the size of the cluster, and a hung broker
// affects only its own part of the result.

// TopicState is the metadata of a topic.
type TopicState struct {
	Name       string
	ID         kadm.TopicID
	Internal   bool
	Partitions []PartitionState // indexed by partition
}

// PartitionState is the metadata of a partition. Leader is -1 if there is none.
type PartitionState struct {
	kafka.TopicPartition
	TopicID             kadm.TopicID
	Leader, LeaderEpoch int32
	Replicas, ISR       []int32
	// Adding has the replicas that a reassignment is adding, if that could be found out.
	Adding []int32
}

// AtLeader returns the way to send requests to the leader that p names.
func (p PartitionState) AtLeader() PartitionLeader {
	return PartitionLeader{p.TopicID, p.Topic, p.Partition, p.Leader}
}

// ListTopicStates returns the named topics, or all that the client may describe, sorted by name. It fails if a named
// topic is unknown or denied.
func ListTopicStates(ctx context.Context, client *kgo.Client, names ...string) ([]TopicState, error) {
	resp, err := RequestMetadata(ctx, ViaBootstrap(client), names...)
	if err != nil {
		return nil, WrapError("list topics", err)
	}
	var topics []TopicState
	adding := AddingIn(ctx, client, resp.Topics)
	for _, t := range resp.Topics {
		topic := TopicState{Name: StringOrEmpty(t.Topic), ID: t.TopicID, Internal: t.IsInternal}
		if err := kerr.ErrorForCode(t.ErrorCode); err != nil {
			return nil, WrapError("describe topic "+topic.Name, err)
		}
		for _, p := range t.Partitions {
			topic.Partitions = append(topic.Partitions, PartitionState{
				Topic: topic.Name, Partition: p.Partition, TopicID: t.TopicID,
				Leader: p.Leader, LeaderEpoch: p.LeaderEpoch, Replicas: p.Replicas, ISR: p.ISR,
				Adding: adding.Of(topic.Name, p.Partition),
			})
		}
		slices.SortFunc(topic.Partitions, func(a, b PartitionState) int { return cmp.Compare(a.Partition, b.Partition) })
		topics = append(topics, topic)
	}
	slices.SortFunc(topics, func(a, b TopicState) int { return strings.Compare(a.Name, b.Name) })
	return topics, nil
}

// ListTopics is kadm's ListTopicsWithInternal, but waits for a failover. An unknown or denied topic has an error of its own.
func ListTopics(ctx context.Context, client *kgo.Client, names ...string) (kadm.TopicDetails, error) {
	return RetryQuery(ctx, client, func() (kadm.TopicDetails, error) {
		return kadm.NewClient(client).ListTopicsWithInternal(ctx, names...)
	})
}

// DescribeTopicState is ListTopicStates for one topic. The result has at least one partition.
func DescribeTopicState(ctx context.Context, client *kgo.Client, name string) (TopicState, error) {
	topics, err := ListTopicStates(ctx, client, name)
	if err != nil {
		return TopicState{}, err
	}
	if len(topics) != 1 || len(topics[0].Partitions) == 0 {
		return TopicState{}, fmt.Errorf("describe topic %s: the response has no partitions; try again", name)
	}
	return topics[0], nil
}

// PartitionByID returns the partition with a number that a user or a record has given. It fails if there is none.
func (t TopicState) PartitionByID(id int32) (PartitionState, error) {
	if id < 0 || int(id) >= len(t.Partitions) {
		return PartitionState{}, noSuchPartition(t.Name, id, len(t.Partitions))
	}
	return t.Partitions[id], nil
}

func noSuchPartition(topic string, id int32, count int) error {
	return fmt.Errorf("topic %s has no partition %d, only 0 to %d", topic, id, count-1)
}

// PartitionNumbers maps partitions to an offset or a size.
type PartitionNumbers map[kafka.TopicPartition]int64

// Of returns the number of a partition, or -1 if it is unknown.
func (n PartitionNumbers) Of(at kafka.TopicPartition) int64 {
	if value, ok := n[at]; ok {
		return value
	}
	return -1
}

// QueryEachLeader calls query concurrently for each leader of the partitions, within QueryTimeout, and merges the
// results. The error names the leaders that failed.
func QueryEachLeader(ctx context.Context, what string, partitions []PartitionState,
	query func(ctx context.Context, leader int32, topics map[string][]int32) (PartitionNumbers, error),
) (all PartitionNumbers, missing error) {
	byLeader := map[int32]map[string][]int32{}
	for _, p := range partitions {
		if p.Leader < 0 {
			continue
		}
		if byLeader[p.Leader] == nil {
			byLeader[p.Leader] = map[string][]int32{}
		}
		byLeader[p.Leader][p.Topic] = append(byLeader[p.Leader][p.Topic], p.Partition)
	}
	ctx, cancel := context.WithTimeout(ctx, QueryTimeout)
	defer cancel()
	var mu sync.Mutex
	var queries sync.WaitGroup
	all = PartitionNumbers{}
	for leader, topics := range byLeader {
		queries.Go(func() {
			found, err := query(ctx, leader, topics)
			mu.Lock()
			defer mu.Unlock()
			if maps.Copy(all, found); err != nil {
				missing = errors.Join(missing, DescribeTimeout(WrapError(fmt.Sprint(what, " on broker ", leader), err)))
			}
		})
	}
	queries.Wait()
	return all, missing
}

// Special timestamps for OffsetsAt.
const (
	AtHighWatermark int64 = -1
	AtLogStart      int64 = -2
)

// OffsetsAt returns the first offset at or after a timestamp (Unix ms, AtHighWatermark or AtLogStart) of each
// partition. It omits partitions without a leader or without such an offset. missing names the leaders that failed.
func OffsetsAt(
	ctx context.Context, client *kgo.Client, partitions []PartitionState, timestamp int64,
) (offsets PartitionNumbers, missing error) {
	return QueryEachLeader(ctx, "list offsets", partitions,
		func(ctx context.Context, leader int32, topics map[string][]int32) (PartitionNumbers, error) {
			return ListOffsetsOn(ctx, client.Broker(int(leader)), topics, timestamp, -1)
		})
}

// OffsetsInGaps returns how many offsets of each partition are in gaps (P20), from the partition's offset in from on, or else
// from its log start. Markers and aborted records before the first record count too. The number is 0 if it is unknown. missing
// names the leaders that failed.
func OffsetsInGaps(
	ctx context.Context, client *kgo.Client, partitions []PartitionState, from PartitionNumbers,
) (offsets PartitionNumbers, missing error) {
	return QueryEachLeader(ctx, "list offsets", partitions,
		func(ctx context.Context, leader int32, topics map[string][]int32) (PartitionNumbers, error) {
			var query extension.LagQuery
			found := PartitionNumbers{}
			for topic, ids := range topics {
				for _, id := range ids {
					at := kafka.TopicPartition{Topic: topic, Partition: id}
					found[at] = 0
					query.Add(at, extension.LagPosition{Offset: from[at]})
				}
			}
			err := query.Run(func(req *kmsg.ListOffsetsRequest) (kmsg.Response, error) {
				return client.Broker(int(leader)).Request(ctx, req)
			})
			for at := range found {
				if lag := query.Lag(at, extension.LagPosition{Offset: from[at]}, time.Now()); lag.LogStart >= 0 {
					found[at] = lag.HighWatermark - max(from[at], lag.LogStart) - lag.Records
				}
			}
			return found, err
		})
}

// NewListOffsetsAt is NewListOffsets with the same timestamp for the listed partitions of each topic.
func NewListOffsetsAt(topics map[string][]int32, timestamp int64) *kmsg.ListOffsetsRequest {
	timestamps := PartitionNumbers{}
	for topic, ids := range topics {
		for _, id := range ids {
			timestamps[kafka.TopicPartition{Topic: topic, Partition: id}] = timestamp
		}
	}
	return NewListOffsets(timestamps)
}

// ListOffsetsOn asks one broker for the offsets at a timestamp in the listed partitions of each topic. replicaID is -1 to
// ask as a consumer. The offsets are nil if the broker does not respond; otherwise the error is that of the first partition
// that has failed.
func ListOffsetsOn(
	ctx context.Context, broker kmsg.Requestor, topics map[string][]int32, timestamp int64, replicaID int32,
) (PartitionNumbers, error) {
	req := NewListOffsetsAt(topics, timestamp)
	req.ReplicaID, req.TimeoutMillis = replicaID, int32(QueryTimeout.Milliseconds())
	resp, err := req.RequestWith(ctx, Reconnecting(broker))
	if err != nil {
		return nil, err
	}
	found := PartitionNumbers{}
	for _, t := range resp.Topics {
		for _, p := range t.Partitions {
			if err = cmp.Or(err, kerr.ErrorForCode(p.ErrorCode)); p.ErrorCode == 0 && p.Offset >= 0 {
				found[kafka.TopicPartition{Topic: t.Topic, Partition: p.Partition}] = p.Offset
			}
		}
	}
	return found, err
}

// ReplicaEnds returns the log end offset of each replica of a partition, in the order of p.Replicas. It is -1 for a
// broker that does not respond and, without DESCRIBE on the cluster, for followers.
func ReplicaEnds(ctx context.Context, client *kgo.Client, p PartitionState) []int64 {
	const debugReplicaID = -2 // may query followers
	ctx, cancel := context.WithTimeout(ctx, QueryTimeout)
	defer cancel()
	ends := make([]int64, len(p.Replicas))
	var queries sync.WaitGroup
	for i, id := range p.Replicas {
		queries.Go(func() {
			found, _ := ListOffsetsOn(ctx, client.Broker(int(id)), map[string][]int32{p.Topic: {p.Partition}},
				AtHighWatermark, debugReplicaID)
			ends[i] = found.Of(p.TopicPartition)
		})
	}
	queries.Wait()
	return ends
}

// EligibleLeaders returns the ELR (KIP-966) of count partitions of a topic, starting at first.
func EligibleLeaders(
	ctx context.Context, client *kgo.Client, topic string, first, count int32,
) (map[int32][]int32, error) {
	req := kmsg.NewPtrDescribeTopicPartitionsRequest()
	req.Topics, req.ResponsePartitionLimit = []kmsg.DescribeTopicPartitionsRequestTopic{{Topic: topic}}, count
	req.Cursor = &kmsg.DescribeTopicPartitionsRequestCursor{Topic: topic, Partition: first}
	resp, err := req.RequestWith(ctx, ViaBootstrap(client))
	if err != nil {
		return nil, WrapError("describe the partitions of "+topic, err)
	}
	eligible := map[int32][]int32{}
	for _, t := range resp.Topics {
		for _, p := range t.Partitions {
			eligible[p.Partition] = p.EligibleLeaderReplicas
		}
	}
	return eligible, nil
}

package topics

import (
	"context"
	"maps"
	"slices"
	"strconv"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
)

// PartitionFilter has the filters of kafka-topics.sh --describe. A partition matches if it meets any of them.
type PartitionFilter struct {
	Unavailable, UnderReplicated, UnderMinISR, AtMinISR bool
}

// Matches reports whether a partition of a topic with this min.insync.replicas is selected. The zero filter selects
// all.
func (f PartitionFilter) Matches(p *Partition, minISR int) bool {
	return f == PartitionFilter{} || (f.Unavailable && p.Leader < 0) || (f.UnderReplicated &&
		len(p.OutOfSync()) > 0) ||
		(f.UnderMinISR && (p.Leader < 0 || len(p.ISR) < min(minISR, len(p.Replicas)))) || (f.AtMinISR &&
		len(p.ISR) == minISR)
}

// Filter returns the sorted names of the topics, including internal ones, that have a matching partition.
func Filter(ctx context.Context, client *kgo.Client, f PartitionFilter) ([]string, error) {
	d, err := admin.Connect(ctx, client, admin.QueryTimeout/5)
	if err != nil {
		return nil, err
	}
	defer d.Close()
	var names []string
	for _, t := range d.Topics {
		names = append(names, *t.Topic)
	}
	var configs map[string]map[string]string
	if f.UnderMinISR || f.AtMinISR {
		if configs, err = d.TopicConfigs(ctx, names, "min.insync.replicas"); err != nil {
			return nil, err
		}
	}
	adding := admin.AddingIn(ctx, client, d.Topics)
	matching := map[string]bool{}
	for _, t := range d.Topics {
		minISR, _ := strconv.Atoi(configs[*t.Topic]["min.insync.replicas"])
		for _, p := range t.Partitions {
			state := Partition{Leader: p.Leader, Replicas: p.Replicas, ISR: p.ISR, Adding: adding.Of(*t.Topic, p.Partition)}
			if f.Matches(&state, minISR) {
				matching[*t.Topic] = true
			}
		}
	}
	return slices.Sorted(maps.Keys(matching)), nil
}

// addELR sets the eligible leader replicas (KIP-966). They stay empty if the brokers do not report them.
func (t *Topic) addELR(ctx context.Context, client *kgo.Client) {
	// Only a partition whose ISR has shrunk has any.
	shrunk := func(p Partition) bool { return len(p.ISR) < len(p.Replicas) || p.Leader < 0 }
	if !slices.ContainsFunc(t.Partitions, shrunk) {
		return
	}
	req := kmsg.NewPtrDescribeTopicPartitionsRequest()
	req.Topics = []kmsg.DescribeTopicPartitionsRequestTopic{{Topic: t.Topic}}
	for range t.Partitions { // each page has at least one
		resp, err := req.RequestWith(ctx, admin.ViaBootstrap(client))
		if err != nil {
			return
		}
		for _, topic := range resp.Topics {
			for _, p := range topic.Partitions {
				if i := int(p.Partition); i >= 0 && i < len(t.Partitions) {
					t.Partitions[i].ELR, t.Partitions[i].LastKnownELR = admin.OrEmpty(p.EligibleLeaderReplicas),
						admin.OrEmpty(p.LastKnownELR)
				}
			}
		}
		if resp.NextCursor == nil {
			return
		}
		req.Cursor = &kmsg.DescribeTopicPartitionsRequestCursor{Topic: t.Topic, Partition: resp.NextCursor.Partition}
	}
}

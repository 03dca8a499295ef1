package groups

import (
	"context"
	"encoding/json"
	"errors"
	"slices"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// This file counts the records in partitions that were added to a group's topics, and that the group has given to no member.

// MayLackPartitions reports whether a running consumer group has offsets in only some partitions of a topic, or in none at
// all. partitionCounts has the number of partitions of each topic.
func (g *GroupLag) MayLackPartitions(partitionCounts map[string]int32) bool {
	if g.State != "Stable" || g.Share {
		return false
	}
	committed := map[string]int32{}
	for _, p := range g.Partitions {
		committed[p.Topic]++
	}
	isPartlyCommitted := func(p PartitionLag) bool { return committed[p.Topic] < partitionCounts[p.Topic] }
	return len(g.Partitions) == 0 || slices.ContainsFunc(g.Partitions, isPartlyCommitted)
}

// UnreadLag returns the input of MeasureLags for a group that has read nothing of the partitions.
func UnreadLag(group string, partitions []kafka.TopicPartition) GroupLag {
	lag := GroupLag{Group: group}
	for _, at := range partitions {
		lag.Partitions = append(lag.Partitions, PartitionLag{Topic: at.Topic, Partition: at.Partition})
	}
	return lag
}

// LagsFromStart measures UnreadLag. It returns one entry, or none if there are no partitions or no broker responds.
// missing is why some lags are unknown.
func LagsFromStart(
	ctx context.Context, client *kgo.Client, group string, partitions []kafka.TopicPartition,
) (lags []GroupLag, missing error) {
	if len(partitions) == 0 {
		return nil, nil
	}
	ctx, cancel := context.WithTimeout(ctx, admin.QueryTimeout)
	defer cancel()
	d, err := connectAndProbe(ctx, client, admin.QueryTimeout)
	if err != nil {
		return nil, err
	}
	defer d.Close()
	lags = []GroupLag{UnreadLag(group, partitions)}
	return lags, MeasureLags(ctx, d, lags)
}

// requestUnassigned returns extension.GroupProgress.Unassigned. Apache Kafka reports none.
func requestUnassigned(ctx context.Context, coordinator kmsg.Requestor, group string) ([]kafka.TopicPartition, error) {
	requested := kmsg.NewOffsetFetchRequestGroup()
	requested.Group = group
	requested.Topics = []kmsg.OffsetFetchRequestGroupTopic{} // nil would return all offsets
	extension.TagGroupProgress.Set(&requested.UnknownTags, []byte{1})
	req := kmsg.NewPtrOffsetFetchRequest()
	req.Groups = append(req.Groups, requested)
	resp, err := req.RequestWith(ctx, coordinator)
	if err != nil {
		return nil, admin.WrapError("list the unassigned partitions of group "+group, err)
	}
	var progress extension.GroupProgress
	for _, result := range resp.Groups {
		if field := extension.TagGroupProgress.Get(&result.UnknownTags); field != nil {
			err = json.Unmarshal(field, &progress)
		}
	}
	return progress.Unassigned, err
}

// addUnassigned sets GroupLag.Unassigned, and adds those partitions to the totals.
func addUnassigned(ctx context.Context, d *admin.Direct, lags []GroupLag) (missing error) {
	counts := map[string]int32{}
	for at := range d.Leaders {
		counts[at.Topic]++
	}
	unassigned := make([]GroupLag, len(lags))
	for i, g := range lags {
		coordinator := d.Responsive(g.Coordinator)
		if coordinator == nil || !g.MayLackPartitions(counts) {
			continue
		}
		partitions, err := requestUnassigned(ctx, coordinator, g.Group)
		if err != nil {
			return err
		}
		unassigned[i] = UnreadLag(g.Group, partitions)
	}
	missing = MeasureLags(ctx, d, unassigned)
	for i := range lags {
		lags[i].Unassigned = unassigned[i].Partitions
		for _, p := range lags[i].Unassigned {
			lags[i].count(p)
		}
	}
	return missing
}

// addUnassigned appends a row for each unassigned partition to the offsets.
func (g *Group) addUnassigned(ctx context.Context, client *kgo.Client) {
	partitions, listErr := requestUnassigned(ctx, client.Broker(int(g.Coordinator)), g.Group)
	lags, lagErr := LagsFromStart(ctx, client, g.Group, partitions)
	if err := errors.Join(listErr, lagErr); err != nil {
		g.Missing = append(g.Missing, err)
	}
	for _, lag := range lags {
		for _, p := range lag.Partitions {
			g.Offsets = append(g.Offsets, GroupOffset{
				Topic: p.Topic, Partition: p.Partition, CommittedOffset: -1, CommittedEpoch: -1, HighWatermark: p.HighWatermark, Lag: p.Lag,
			})
		}
	}
}

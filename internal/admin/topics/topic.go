package topics

import (
	"cmp"
	"context"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"sync"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/backup"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/control/election"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// Partition is the replica state and offset range of a partition. Unknown numbers are -1.
type Partition struct {
	Partition      int32   `json:"partition"`
	Leader         int32   `json:"leader"`
	LeaderEpoch    int32   `json:"leaderEpoch"`
	Replicas       []int32 `json:"replicas"`
	ISR            []int32 `json:"isr"`
	ELR            []int32 `json:"elr"` // eligible leader replicas (KIP-966)
	LastKnownELR   []int32 `json:"lastKnownElr"`
	Offline        []int32 `json:"offlineReplicas"`
	LogStartOffset int64   `json:"logStartOffset"`
	HighWatermark  int64   `json:"highWatermark"`
	Error          string  `json:"error,omitempty"`
	// Adding has the replicas that a reassignment is adding, if that could be found out.
	Adding []int32 `json:"addingReplicas,omitempty"`
	// Tier is nil unless the partition is tiered or is being downloaded, and its leader responded.
	Tier *extension.TierPartition `json:"tier,omitempty"`
	// Recovery is nil unless the partition has no leader and a broker knows what the election is waiting for.
	Recovery *election.Status `json:"recovery,omitempty"`
}

// Config is a setting with the source of its value.
type Config struct {
	Name   string `json:"name"`
	Value  string `json:"value"`
	Source string `json:"source"`
}

// Topic is a topic with its partitions and config overrides.
type Topic struct {
	Topic      string      `json:"topic"`
	TopicID    string      `json:"topicId"`
	Internal   bool        `json:"internal"`
	Durability string      `json:"durability"`
	MinISR     int         `json:"minInSyncReplicas"`
	Partitions []Partition `json:"partitions"`
	Configs    []Config    `json:"configs"`
	// InWords has sentences about the settings that matter most, Durability among them.
	InWords []string `json:"-"`
	// RetentionWaits has the readers for which records are kept beyond retention.ms. Describe leaves it unset.
	RetentionWaits []extension.RetentionWait `json:"retentionWaits,omitempty"`
	// Missing lists why the result is incomplete.
	Missing []error `json:"-"`
}

// Describe describes a topic. It fails if the topic does not exist; unavailable leaders are reported in Missing.
func Describe(ctx context.Context, client *kgo.Client, topic string) (Topic, error) {
	what := "describe topic " + topic
	details, err := admin.ListTopics(ctx, client, topic)
	detail := details[topic]
	if err = cmp.Or(err, detail.Err); err != nil {
		return Topic{}, admin.WrapError(what, err)
	}
	resource, err := admin.RequestConfigs(ctx, admin.ViaBootstrap(client), kmsg.ConfigResourceTypeTopic, topic)
	if err != nil {
		return Topic{}, admin.WrapError(what, err, resource.ErrMessage)
	}
	starts, ends := offsetsOf(ctx, client, detail)
	if err := ctx.Err(); err != nil {
		return Topic{}, admin.WrapError(what, err)
	}
	view := Topic{Topic: topic, TopicID: TopicIDText(detail.ID), Internal: detail.IsInternal, Configs: []Config{}}
	effective := map[string]string{}
	for _, entry := range resource.Configs {
		effective[entry.Key] = entry.MaybeValue()
		if entry.Source == kmsg.ConfigSourceDynamicTopicConfig {
			view.Configs = append(view.Configs, Config{entry.Key, entry.MaybeValue(), entry.Source.String()})
		}
	}
	var tiered map[kafka.TopicPartition]*extension.TierPartition
	if effective["remote.storage.enable"] == "true" {
		tiered = backup.TieredPartitions(ctx, client, topic)
	} else if lacksEndOffset(detail, ends) {
		tiered = backup.DownloadingPartitions(ctx, client, topic)
	}
	view.MinISR, _ = strconv.Atoi(effective["min.insync.replicas"])
	recovery := recoveryStatus(ctx, client, detail)
	for _, p := range detail.Partitions.Sorted() {
		at := kafka.TopicPartition{Topic: topic, Partition: p.Partition}
		partition := Partition{
			Partition: p.Partition, Leader: p.Leader, LeaderEpoch: p.LeaderEpoch,
			Replicas: admin.OrEmpty(p.Replicas), ISR: admin.OrEmpty(p.ISR), Offline: admin.OrEmpty(p.OfflineReplicas),
			ELR: []int32{}, LastKnownELR: []int32{},
			LogStartOffset: starts.Of(at), HighWatermark: ends.Of(at), Tier: tiered[at],
		}
		if p.Leader < 0 {
			partition.Recovery = recovery[p.Partition]
		}
		_, responded := ends[at]
		downloading := partition.Tier != nil && partition.Tier.Downloading
		switch {
		case p.Err != nil:
			partition.Error = p.Err.Error()
		case downloading:
			partition.Error = cmp.Or(partition.Tier.Error, "unavailable until its backup is downloaded")
		case p.Leader >= 0 && !responded:
			partition.Error = fmt.Sprintf("its leader, broker %d, does not respond", p.Leader)
		case len(p.ISR) < min(view.MinISR, len(p.Replicas)):
			partition.Error = "too few in sync: writes with acks=all are rejected"
		}
		if partition.Error == "" && partition.Tier != nil {
			partition.Error = partition.Tier.Error
		}
		if !downloading && (partition.LogStartOffset < 0 || partition.HighWatermark < 0) {
			view.Missing = append(view.Missing, admin.OffsetsMissing(topic))
		}
		view.Partitions = append(view.Partitions, partition)
	}
	view.addELR(ctx, client)
	view.noteAdding(ctx, client)
	view.Durability = durability(effective, detail.Partitions.NumReplicas())
	view.InWords = InWords(effective, detail.Partitions.NumReplicas())
	return view, nil
}

// lacksEndOffset reports whether the leader of a partition has not given its end offset.
func lacksEndOffset(topic kadm.TopicDetail, ends admin.PartitionNumbers) bool {
	for _, p := range topic.Partitions {
		if p.Leader >= 0 && ends.Of(kafka.TopicPartition{Topic: topic.Topic, Partition: p.Partition}) < 0 {
			return true
		}
	}
	return false
}

// recoveryStatus asks the live brokers why partitions of a topic have no leader. It omits the partitions that no
// broker explains; Apache Kafka's explain none.
func recoveryStatus(ctx context.Context, client *kgo.Client, topic kadm.TopicDetail) map[int32]*election.Status {
	if !slices.ContainsFunc(topic.Partitions.Sorted(), func(p kadm.PartitionDetail) bool { return p.Leader < 0 }) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, admin.QueryTimeout)
	defer cancel()
	brokers := client.DiscoveredBrokers()
	views := make([]map[int32]*election.Status, len(brokers))
	var all sync.WaitGroup
	for i, broker := range brokers {
		all.Go(func() {
			if view, err := call.Leaderless.Send(ctx, broker, topic.Topic); err == nil {
				_ = json.Unmarshal(view, &views[i])
			}
		})
	}
	all.Wait()
	// The brokers' views differ by up to one heartbeat interval. The one with the most reports is the latest.
	reports := func(s *election.Status) (n int) {
		for _, r := range s.Replicas {
			if r.EndOffset >= 0 {
				n++
			}
		}
		return n
	}
	merged := map[int32]*election.Status{}
	for _, view := range views {
		for id, s := range view {
			if s != nil && (merged[id] == nil || reports(s) > reports(merged[id])) {
				merged[id] = s
			}
		}
	}
	return merged
}

// offsetsOf returns a topic's log start offsets and high watermarks. It omits the partitions whose leader does not
// respond, and has -1 for those that it rejects. It queries only the leaders: another broker may be hung.
func offsetsOf(ctx context.Context, client *kgo.Client, topic kadm.TopicDetail) (starts, ends admin.PartitionNumbers) {
	var partitions []admin.PartitionState
	for _, p := range topic.Partitions {
		partitions = append(partitions, admin.PartitionState{
			Topic: topic.Topic, Partition: p.Partition, Leader: p.Leader,
		})
	}
	at := func(timestamp int64) admin.PartitionNumbers {
		offsets, _ := admin.QueryEachLeader(ctx, "list offsets", partitions,
			func(ctx context.Context, leader int32, topics map[string][]int32) (admin.PartitionNumbers, error) {
				return settledOffsetsOn(ctx, client.Broker(int(leader)), topics, timestamp), nil
			})
		return offsets
	}
	var both sync.WaitGroup
	both.Go(func() { starts = at(admin.AtLogStart) })
	both.Go(func() { ends = at(admin.AtHighWatermark) })
	both.Wait()
	return starts, ends
}

// settledOffsetsOn retries retriable errors until ctx ends, since a new leader needs time to load a partition and to
// learn its high watermark (KIP-207). The result is as for offsetsOf.
func settledOffsetsOn(
	ctx context.Context, broker *kgo.Broker, topics map[string][]int32, timestamp int64,
) admin.PartitionNumbers {
	offsets := admin.PartitionNumbers{}
	for range admin.Attempts(ctx, admin.NoTimeout) {
		found, err := admin.ListOffsetsOn(ctx, broker, topics, timestamp, -1)
		if found == nil {
			return offsets
		}
		for topic, ids := range topics {
			for _, id := range ids {
				at := kafka.TopicPartition{Topic: topic, Partition: id}
				offsets[at] = found.Of(at)
			}
		}
		if !kerr.IsRetriable(err) {
			break
		}
	}
	return offsets
}

// TopicIDText formats a topic ID as Kafka does, in URL-safe base64.
func TopicIDText(id kadm.TopicID) string { return base64.RawURLEncoding.EncodeToString(id[:]) }

// OutOfSync returns the replicas outside the ISR, other than those that a reassignment is adding.
func (p *Partition) OutOfSync() []int32 { return admin.OutOfSync(p.Replicas, p.ISR, p.Adding) }

// noteAdding sets the replicas that reassignments are adding to the topic's partitions.
func (t *Topic) noteAdding(ctx context.Context, client *kgo.Client) {
	if !slices.ContainsFunc(t.Partitions, func(p Partition) bool { return len(p.ISR) < len(p.Replicas) }) {
		return
	}
	adding := admin.AddingIfKnown(ctx, client)
	for i, p := range t.Partitions {
		t.Partitions[i].Adding = adding.Of(t.Topic, p.Partition)
	}
}

package topics

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// DeletedTopics is the topics that a cluster can undelete.
type DeletedTopics struct {
	// Topics is sorted by name, and then by the time of the deletion.
	Topics []DeletedTopic
	// Missing lists the running brokers that did not say what they keep.
	Missing []error
}

// UnsupportedBroker returns the error of a broker that cannot undelete topics, or nil. After an undelete such a broker would
// report an empty log, which could then be elected.
func (d DeletedTopics) UnsupportedBroker() error {
	for _, err := range d.Missing {
		if errors.Is(err, admin.ErrNotSupported) {
			return err
		}
	}
	return nil
}

// CheckAllAsked returns an error if a broker is down or has not said what it keeps. That broker may have further copies.
func (d DeletedTopics) CheckAllAsked(ctx context.Context, client *kgo.Client) error {
	return errors.Join(errors.Join(d.Missing...), admin.CheckNoneFenced(ctx, client))
}

// ExplainMissingCopies says why no running broker has some partitions of a deleted topic, and what to do about that.
func (d DeletedTopics) ExplainMissingCopies(ctx context.Context, client *kgo.Client) string {
	if d.CheckAllAsked(ctx, client) != nil {
		return "start the brokers that are down"
	}
	return "all brokers are up, and have given up those records for disk space or lost them; `stele events --topic " +
		d.Topics[0].Topic + "` has the cause"
}

// DeletedTopic is a topic within its grace period, and what the running brokers keep of it.
type DeletedTopic struct {
	Topic      string     `json:"topic"`
	TopicID    kafka.UUID `json:"topicId"`
	Partitions int32      `json:"partitions"`
	// DeletedAt and Until, the end of the grace period, are in Unix ms.
	DeletedAt int64 `json:"deletedTimestamp"`
	Until     int64 `json:"restorableUntilTimestamp"`
	// Bytes is the disk space of all copies.
	Bytes int64 `json:"bytes"`
	// WithoutCopy lists the partitions of which no running broker keeps a replica that had all committed records.
	WithoutCopy []int32 `json:"partitionsWithoutCopy"`
	// WithOpenTransactions lists the partitions in which an undelete aborts transactions.
	WithOpenTransactions []int32 `json:"partitionsWithOpenTransactions"`

	// highWatermarks has, by partition, the highest one that a complete copy knows.
	highWatermarks map[int32]int64
}

// IsEmpty reports whether the topic is known to have had no records.
func (t DeletedTopic) IsEmpty() bool {
	for _, highWatermark := range t.highWatermarks {
		if highWatermark > 0 {
			return false // all records of a tiered partition may be remote
		}
	}
	return t.Bytes == 0 && len(t.WithoutCopy) == 0
}

// ListDeleted asks every running broker for the deleted topics with this name, or with any if it is empty. It lists
// only the names on which the client has DESCRIBE.
func ListDeleted(ctx context.Context, client *kgo.Client, name string) (list DeletedTopics, _ error) {
	for range admin.Attempts(ctx, admin.AgreementTimeout) {
		query := extension.DeletedTopicsQuery{Name: name}
		views, err := admin.CallBrokers(ctx, client, "list the deleted topics of", call.DeletedTopics, query)
		if err = cmp.Or(err, views.AllFailed()); err != nil {
			return DeletedTopics{Missing: views.Missing}, err
		}
		list = DeletedTopics{Topics: mergeDeletedTopics(views.Values), Missing: views.Missing}
		// Such a broker has yet to apply a deletion, so its copies would be reported as missing.
		lacksTopics := func(view []extension.DeletedTopic) bool { return len(view) != len(list.Topics) }
		if !slices.ContainsFunc(views.Values, lacksTopics) {
			break
		}
	}
	return list, nil
}

// mergeDeletedTopics combines the views of the brokers.
func mergeDeletedTopics(views [][]extension.DeletedTopic) []DeletedTopic {
	byID := map[kafka.UUID]*DeletedTopic{}
	for _, view := range slices.Concat(views...) {
		t := byID[view.ID]
		if t == nil {
			t = &DeletedTopic{
				Topic: view.Name, TopicID: view.ID, Partitions: view.Partitions, DeletedAt: view.Time, Until: view.Until,
				WithoutCopy: []int32{}, WithOpenTransactions: []int32{}, highWatermarks: map[int32]int64{},
			}
			byID[view.ID] = t
		}
		t.Until = min(t.Until, view.Until) // each broker applies its own settings
		for _, kept := range view.Copies {
			t.Bytes += kept.Bytes
			if !kept.Complete {
				continue
			}
			t.highWatermarks[kept.Partition] = max(t.highWatermarks[kept.Partition], kept.HighWatermark)
			if kept.OpenTransactions > 0 {
				t.WithOpenTransactions = append(t.WithOpenTransactions, kept.Partition)
			}
		}
	}
	topics := []DeletedTopic{}
	for _, t := range byID {
		for partition := range t.Partitions {
			if _, kept := t.highWatermarks[partition]; !kept {
				t.WithoutCopy = append(t.WithoutCopy, partition)
			}
		}
		slices.Sort(t.WithOpenTransactions)
		t.WithOpenTransactions = slices.Compact(t.WithOpenTransactions)
		topics = append(topics, *t)
	}
	slices.SortFunc(topics, func(a, b DeletedTopic) int {
		return cmp.Or(strings.Compare(a.Topic, b.Topic), cmp.Compare(a.DeletedAt, b.DeletedAt), a.TopicID.Compare(b.TopicID))
	})
	return topics
}

// RestorableUntil returns the ends of the grace periods of all deleted topics in Unix ms, as one broker knows them.
func RestorableUntil(ctx context.Context, broker kmsg.Requestor) (map[kafka.UUID]int64, error) {
	topics, err := call.DeletedTopics.Send(ctx, broker, extension.DeletedTopicsQuery{})
	until := map[kafka.UUID]int64{}
	for _, t := range topics {
		until[t.ID] = t.Until
	}
	return until, err
}

// Undelete brings a deleted topic back, under newName unless that is empty. Its partitions get their leaders afterwards; see
// AwaitUndeleted. It needs CREATE on the topic, and ALTER on the cluster unless the client has created or deleted the topic.
func Undelete(ctx context.Context, client *kgo.Client, t DeletedTopic, newName string) error {
	what := "undelete topic " + t.Topic
	req := extension.Undelete{Name: t.Topic, ID: t.TopicID, As: newName}
	if newName == "" {
		namesakes, err := ListDeleted(ctx, client, t.Topic)
		if err != nil {
			return err
		}
		req.GapEnds = t.gapEnds(namesakes.Topics)
	}
	_, err := call.UndeleteTopic.Send(ctx, client, req)
	t.Topic = cmp.Or(newName, t.Topic)
	if err == nil {
		return nil
	}
	if !admin.IsTopicExists(err) {
		return admin.WrapError(what, err)
	}
	// The client repeats a request whose response was lost.
	if _, undeleted := currentLeaders(ctx, client, t); undeleted {
		return nil
	}
	return fmt.Errorf("%s: another topic has the name %s; choose a free name with --as [%w]", what, t.Topic,
		admin.ErrorName{Err: kerr.TopicAlreadyExists})
}

// gapEnds returns the offsets at which the partitions of t must continue, as in extension.Undelete. An application can have
// stored a position in a later topic of the same name. If that position is beyond the end of t, the application would skip the
// next records (P20).
func (t DeletedTopic) gapEnds(namesakes []DeletedTopic) (ends []int64) {
	for _, other := range namesakes {
		for partition := range t.Partitions {
			used := other.highWatermarks[partition]
			if other.DeletedAt <= t.DeletedAt || used <= t.highWatermarks[partition] {
				continue
			}
			if ends == nil {
				ends = make([]int64, t.Partitions)
			}
			ends[partition] = max(ends[partition], used+extension.MinGap)
		}
	}
	return ends
}

// UnrestoredPartition is a partition of an undeleted topic whose committed records cannot all be read.
type UnrestoredPartition struct {
	Partition int32 `json:"partition"`
	// HighWatermark is -1 if the partition has no leader that responds. Before the deletion it was at least WasAtLeast.
	HighWatermark int64 `json:"highWatermark"`
	WasAtLeast    int64 `json:"highWatermarkAtDeletion"`
}

// AwaitUndeleted waits until consumers can read all that was committed in the partitions that had a copy, or until the
// timeout. It returns the partitions for which that is not so, sorted.
func AwaitUndeleted(ctx context.Context, client *kgo.Client, t DeletedTopic, timeout time.Duration) []UnrestoredPartition {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	unrestored := make([]UnrestoredPartition, t.Partitions)
	for i := range unrestored {
		unrestored[i] = UnrestoredPartition{Partition: int32(i), HighWatermark: -1, WasAtLeast: t.highWatermarks[int32(i)]}
	}
	hadCopy := func(p UnrestoredPartition) bool { return !slices.Contains(t.WithoutCopy, p.Partition) }
	for range admin.Attempts(ctx, admin.NoTimeout) {
		// The metadata is requested directly, because the client's cache would hide the elections for seconds.
		if detail, ok := currentLeaders(ctx, client, t); ok {
			_, ends := offsetsOf(ctx, client, detail)
			for i, p := range unrestored {
				end := ends.Of(kafka.TopicPartition{Topic: t.Topic, Partition: p.Partition})
				unrestored[i].HighWatermark = max(p.HighWatermark, end)
			}
			unrestored = slices.DeleteFunc(unrestored, func(p UnrestoredPartition) bool { return p.HighWatermark >= p.WasAtLeast })
		}
		if !slices.ContainsFunc(unrestored, hadCopy) {
			break
		}
	}
	return unrestored
}

// currentLeaders returns the leaders of an undeleted topic. ok is false if the bootstrap server does not have the topic.
func currentLeaders(ctx context.Context, client *kgo.Client, t DeletedTopic) (detail kadm.TopicDetail, ok bool) {
	resp, err := admin.RequestMetadata(ctx, admin.ViaBootstrap(client), t.Topic)
	if err != nil || len(resp.Topics) != 1 || resp.Topics[0].TopicID != t.TopicID {
		return detail, false
	}
	detail = kadm.TopicDetail{Topic: t.Topic, ID: kadm.TopicID(t.TopicID), Partitions: kadm.PartitionDetails{}}
	for _, p := range resp.Topics[0].Partitions {
		detail.Partitions[p.Partition] = kadm.PartitionDetail{
			Topic: t.Topic, Partition: p.Partition, Leader: p.Leader, LeaderEpoch: p.LeaderEpoch,
		}
	}
	return detail, true
}

// PurgeDeleted ends the grace period of a deleted topic. The brokers delete its records in the background. It needs
// ALTER on the cluster, and DELETE on the topic's name.
func PurgeDeleted(ctx context.Context, client *kgo.Client, name string, id kafka.UUID) error {
	if _, err := call.PurgeTopic.Send(ctx, client, extension.NamedTopic{Name: name, ID: id}); err != nil {
		return admin.WrapError("purge topic "+name, err)
	}
	admin.AwaitApplied(ctx, client, func(ctx context.Context, _ int32, broker kmsg.Requestor) (bool, error) {
		restorable, err := RestorableUntil(ctx, broker)
		_, isRestorable := restorable[id]
		return !isRestorable, err
	})
	return nil
}

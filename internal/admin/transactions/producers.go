package transactions

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
)

// Producer is the leader's state for one producer in one partition. Unknown values are -1.
type Producer struct {
	Partition        int32 `json:"partition"`
	ProducerID       int64 `json:"producerId"`
	Epoch            int16 `json:"epoch"`
	LastSequence     int32 `json:"lastSequence"`
	LastTimestamp    int64 `json:"lastTimestamp"` // Unix milliseconds
	CoordinatorEpoch int32 `json:"coordinatorEpoch"`
	TxnStartOffset   int64 `json:"transactionStartOffset"`
}

// TopicProducers lists the active producers of a topic, ordered by partition.
type TopicProducers struct {
	Topic     string     `json:"topic"`
	Producers []Producer `json:"producers"`
}

// DescribeProducers returns the producers of the partitions, or of all if none is given (KIP-664). With open it
// returns only those with an open transaction. It waits for a failover of the leaders.
func DescribeProducers(
	ctx context.Context, client *kgo.Client, topic string, partitions []int32, open bool,
) (TopicProducers, error) {
	return admin.RetryQuery(ctx, client, func() (TopicProducers, error) {
		return requestProducers(ctx, kadm.NewClient(client), topic, partitions, open)
	})
}

func requestProducers(
	ctx context.Context, adm *kadm.Client, topic string, partitions []int32, open bool,
) (TopicProducers, error) {
	what := "describe producers of " + topic
	details, err := adm.ListTopicsWithInternal(ctx, topic)
	if err = cmp.Or(err, details[topic].Err); err != nil {
		return TopicProducers{}, admin.WrapError(what, err)
	}
	for _, p := range partitions {
		if _, ok := details[topic].Partitions[p]; !ok {
			return TopicProducers{}, admin.WrapError(fmt.Sprintf("%s-%d", what, p), kerr.UnknownTopicOrPartition)
		}
	}
	if len(partitions) == 0 {
		partitions = details[topic].Partitions.Numbers()
	}
	var requested kadm.TopicsSet
	requested.Add(topic, partitions...)
	described, err := adm.DescribeProducers(ctx, requested)
	if err != nil {
		return TopicProducers{}, admin.WrapError(what, err)
	}
	view := TopicProducers{Topic: topic, Producers: []Producer{}}
	for _, p := range described[topic].Partitions.Sorted() {
		if p.Err != nil {
			return TopicProducers{}, admin.WrapError(fmt.Sprintf("%s-%d", what, p.Partition), p.Err, p.ErrMessage)
		}
		for _, d := range p.ActiveProducers.Sorted() {
			if open && d.CurrentTxnStartOffset < 0 {
				continue
			}
			view.Producers = append(view.Producers, Producer{
				p.Partition, d.ProducerID, d.ProducerEpoch, d.LastSequence, d.LastTimestamp, d.CoordinatorEpoch,
				d.CurrentTxnStartOffset,
			})
		}
	}
	slices.SortStableFunc(view.Producers, func(a, b Producer) int { return int(a.Partition - b.Partition) })
	return view, nil
}

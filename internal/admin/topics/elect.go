package topics

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/control/election"
)

// ElectionResult is the outcome of an election for one partition.
type ElectionResult struct {
	Topic     string `json:"topic"`
	Partition int32  `json:"partition"`
	Outcome   string `json:"outcome"` // elected, not needed, or the error's name
	Message   string `json:"message,omitempty"`
}

// ElectLeaders requests a preferred or unclean election (KIP-460) for the partitions, or for all if none is given.
// The result is nil if the request failed; otherwise the error joins the failures of single partitions.
func ElectLeaders(
	ctx context.Context, client *kgo.Client, topics map[string][]int32, unclean bool,
) ([]ElectionResult, error) {
	req := kmsg.NewPtrElectLeadersRequest()
	if unclean {
		req.ElectionType = 1
	}
	for _, topic := range slices.Sorted(maps.Keys(topics)) {
		req.Topics = append(req.Topics, kmsg.ElectLeadersRequestTopic{Topic: topic, Partitions: topics[topic]})
	}
	attempts := 0
	resp, err := admin.RetryQuery(ctx, client, func() (*kmsg.ElectLeadersResponse, error) {
		cluster, err := admin.RequestBrokers(ctx, admin.ViaBootstrap(client))
		if err != nil {
			return nil, err
		}
		// The request goes to one broker, because the client would repeat it without telling.
		attempts++
		resp, err := req.RequestWith(ctx, client.Broker(int(cluster.ControllerID)))
		if err != nil {
			return nil, err
		}
		return resp, kerr.ErrorForCode(resp.ErrorCode)
	})
	if err != nil {
		return nil, admin.WrapError("elect leaders", err)
	}
	views := []ElectionResult{}
	var errs []error
	for _, topic := range resp.Topics {
		for _, p := range topic.Partitions {
			view := ElectionResult{
				Topic: topic.Topic, Partition: p.Partition, Outcome: "elected", Message: admin.StringOrEmpty(p.ErrorMessage),
			}
			var failure *kerr.Error
			switch err := kerr.ErrorForCode(p.ErrorCode); {
			case err == kerr.ElectionNotNeeded && unclean && attempts > 1:
				// The operator must not conclude that no record was lost.
				view.Message = "the request was repeated, and found a leader; an earlier attempt has probably elected it"
			case err == kerr.ElectionNotNeeded:
				view.Outcome, view.Message = "not needed", ""
			case errors.As(err, &failure):
				view.Outcome = failure.Message
				errs = append(errs, admin.WrapError(fmt.Sprintf("elect a leader of %s-%d", topic.Topic, p.Partition), err,
					view.Message))
			}
			views = append(views, view)
		}
	}
	return views, errors.Join(errs...)
}

// LeaderlessPartition is a partition without a leader, and what an unclean election of it would do.
type LeaderlessPartition struct {
	Topic     string `json:"topic"`
	Partition int32  `json:"partition"`
	election.Forced
	// WaitingFor lists the brokers whose return would make an unclean election unnecessary.
	WaitingFor []int32 `json:"waitingFor"`
}

// Leaderless returns the partitions without a leader, sorted by topic and index. If topics is not empty, it returns
// only those among them, and fails if one does not exist.
func Leaderless(ctx context.Context, client *kgo.Client, topics map[string][]int32) ([]LeaderlessPartition, error) {
	const what = "find the partitions without a leader"
	details, err := admin.ListTopics(ctx, client, slices.Collect(maps.Keys(topics))...)
	if err != nil {
		return nil, admin.WrapError(what, err)
	}
	for topic, ids := range topics {
		for _, id := range ids {
			if _, exists := details[topic].Partitions[id]; !exists {
				cause := cmp.Or[error](details[topic].Err, kerr.UnknownTopicOrPartition)
				return nil, admin.WrapError(fmt.Sprintf("find %s-%d", topic, id), cause)
			}
		}
	}
	// The topics are queried together, because each query may wait for a broker that hangs.
	sorted := details.Sorted()
	statuses := make([]map[int32]*election.Status, len(sorted))
	var queries sync.WaitGroup
	for i, topic := range sorted {
		queries.Go(func() { statuses[i] = recoveryStatus(ctx, client, topic) })
	}
	queries.Wait()
	found := []LeaderlessPartition{}
	for i, topic := range sorted {
		for _, p := range topic.Partitions.Sorted() {
			selected := len(topics) == 0 || slices.Contains(topics[topic.Topic], p.Partition)
			if p.Leader >= 0 || !selected {
				continue
			}
			one := LeaderlessPartition{topic.Topic, p.Partition, election.Unpredictable, []int32{}}
			if status := statuses[i][p.Partition]; status != nil {
				one.Forced, one.WaitingFor = status.Forced, status.WaitingFor
			}
			found = append(found, one)
		}
	}
	return found, nil
}

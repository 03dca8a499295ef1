package admin

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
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
	resp, err := req.RequestWith(ctx, client)
	if err == nil {
		err = kerr.ErrorForCode(resp.ErrorCode)
	}
	if err != nil {
		return nil, WrapError("elect leaders", err)
	}
	views := []ElectionResult{}
	var errs []error
	for _, topic := range resp.Topics {
		for _, p := range topic.Partitions {
			view := ElectionResult{
				Topic: topic.Topic, Partition: p.Partition, Outcome: "elected", Message: stringOrEmpty(p.ErrorMessage),
			}
			var failure *kerr.Error
			switch err := kerr.ErrorForCode(p.ErrorCode); {
			case err == kerr.ElectionNotNeeded:
				view.Outcome, view.Message = "not needed", ""
			case errors.As(err, &failure):
				view.Outcome = failure.Message
				errs = append(errs, WrapError(fmt.Sprintf("elect a leader of %s-%d", topic.Topic, p.Partition), err,
					view.Message))
			}
			views = append(views, view)
		}
	}
	return views, errors.Join(errs...)
}

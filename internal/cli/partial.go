package cli

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// incomplete records what is missing from a command's result; nil errors are ignored. The command prints what it has,
// and then exits with status 1 and these reasons.
func (e *env) incomplete(reasons ...error) {
	for _, err := range reasons {
		if err != nil && !slices.Contains(e.missing, err.Error()) {
			e.missing = append(e.missing, err.Error())
		}
	}
}

// offsetsMissing is the reason for a result that lacks offsets of a topic.
func offsetsMissing(topic string) error {
	return fmt.Errorf("some offsets of %s are unknown: a partition has no leader, or its leader does not respond", topic)
}

// checkNoneFenced returns an error that names the fenced brokers. A request to all brokers skips them without an error.
func checkNoneFenced(ctx context.Context, client *kgo.Client) error {
	req := kmsg.NewPtrDescribeClusterRequest()
	req.IncludeFencedBrokers = true
	resp, err := askOne(ctx, client, req)
	if err != nil {
		return failed("describe the cluster", err)
	}
	var fenced []error
	for _, b := range resp.(*kmsg.DescribeClusterResponse).Brokers {
		if b.IsFenced {
			fenced = append(fenced, fmt.Errorf("broker %d is fenced and was not queried", b.NodeID))
		}
	}
	return errors.Join(fenced...)
}

// requestCoordinators sends req to every broker. topic is the internal topic whose leaders hold the requested state.
// It returns the successful responses, and in missing why they may not cover all of it; err is set if there are none.
func requestCoordinators(ctx context.Context, client *kgo.Client, what, topic string, req kmsg.Request,
	errorCode func(kmsg.Response) int16,
) (responses []kgo.ResponseShard, missing, err error) {
	var responded []int32
	for _, shard := range client.RequestSharded(ctx, req) {
		if shard.Err == nil {
			shard.Err = kerr.ErrorForCode(errorCode(shard.Resp))
		}
		if shard.Err != nil {
			err = failed(what, shard.Err)
			missing = errors.Join(missing, failed(fmt.Sprintf("%s of broker %d", what, shard.Meta.NodeID), shard.Err))
			continue
		}
		responses, responded = append(responses, shard), append(responded, shard.Meta.NodeID)
	}
	if len(responses) == 0 && err != nil {
		return nil, nil, err
	}
	if missing == nil {
		missing = checkLeaders(ctx, client, topic, responded)
	}
	return responses, missing, nil
}

// checkLeaders returns an error unless each partition of an internal topic is led by one of the brokers.
func checkLeaders(ctx context.Context, client *kgo.Client, topic string, brokers []int32) error {
	req := kmsg.NewPtrMetadataRequest()
	req.Topics = []kmsg.MetadataRequestTopic{{Topic: &topic}}
	resp, err := askOne(ctx, client, req)
	if err != nil {
		return failed("describe topic "+topic, err)
	}
	for _, t := range resp.(*kmsg.MetadataResponse).Topics {
		if t.ErrorCode == kerr.TopicAuthorizationFailed.Code {
			return checkNoneFenced(ctx, client)
		}
		offline := 0
		for _, p := range t.Partitions {
			if !slices.Contains(brokers, p.Leader) {
				offline++
			}
		}
		if offline > 0 {
			return fmt.Errorf("%d of %d partitions of %s have no leader; `stele cluster describe` shows which "+
				"brokers are down", offline, len(t.Partitions), topic)
		}
	}
	return nil
}

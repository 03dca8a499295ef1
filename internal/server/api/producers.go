package api

import (
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/server/network"
)

// describeProducers returns the producer state of partitions, including idle and non-transactional producers. Any
// replica can serve it (KIP-664).
func (a *brokerAPI) describeProducers(
	r *network.Request, req *kmsg.DescribeProducersRequest,
) *kmsg.DescribeProducersResponse {
	image := a.image()
	resp := req.ResponseKind().(*kmsg.DescribeProducersResponse)
	for i := range req.Topics {
		requested := &req.Topics[i]
		var topicErr error
		switch _, known := image.Topic(requested.Topic); {
		case kafka.ValidTopicName(requested.Topic) != "":
			topicErr = kerr.InvalidTopicException
		case !authorizeTopic(r, security.Read, requested.Topic):
			topicErr = kerr.TopicAuthorizationFailed
		case !known:
			topicErr = kerr.UnknownTopicOrPartition
		}
		topic := kmsg.NewDescribeProducersResponseTopic()
		topic.Topic = requested.Topic
		topic.Partitions = make([]kmsg.DescribeProducersResponseTopicPartition, 0, len(requested.Partitions))
		if !r.Reserve(&topic) {
			return resp
		}
		for _, partition := range requested.Partitions {
			p := kmsg.NewDescribeProducersResponseTopicPartition()
			p.Partition = partition
			err := topicErr
			if err == nil {
				p.ActiveProducers, err = a.producersOf(requested.Topic, partition)
			}
			if err != nil {
				p.ErrorCode, p.ErrorMessage = errorCode(err), textOrNil(protocolError(err).Description)
			}
			if !r.Reserve(&p) {
				return resp
			}
			topic.Partitions = append(topic.Partitions, p)
		}
		resp.Topics = append(resp.Topics, topic)
	}
	return resp
}

func (a *brokerAPI) producersOf(
	topic string, partition int32,
) ([]kmsg.DescribeProducersResponseTopicPartitionActiveProducer, error) {
	hosted, err := a.Replicas.Partition(topic, partition)
	if err != nil {
		return nil, err
	}
	states, err := hosted.ProducerStates()
	if err != nil {
		return nil, err
	}
	out := make([]kmsg.DescribeProducersResponseTopicPartitionActiveProducer, 0, len(states))
	for _, s := range states {
		p := kmsg.NewDescribeProducersResponseTopicPartitionActiveProducer()
		p.ProducerID, p.ProducerEpoch, p.LastSequence, p.LastTimestamp =
			s.ProducerID, int32(s.ProducerEpoch), s.LastSequence, s.LastTimestamp
		p.CoordinatorEpoch, p.CurrentTxnStartOffset = s.CoordinatorEpoch, s.TxnStartOffset
		out = append(out, p)
	}
	return out, nil
}

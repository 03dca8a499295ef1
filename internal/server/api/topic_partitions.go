package api

import (
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/server/network"
)

// describeTopicPartitions returns one page of partitions in topic name order (KIP-966). The page size is the lower of
// the client's limit and max.request.partition.size.limit.
func (a *brokerAPI) describeTopicPartitions(
	r *network.Request, req *kmsg.DescribeTopicPartitionsRequest,
) *kmsg.DescribeTopicPartitionsResponse {
	resp := req.ResponseKind().(*kmsg.DescribeTopicPartitionsResponse)
	image := a.image()
	all := len(req.Topics) == 0
	names := topicNames(image, req)
	first, start := "", int32(0)
	if req.Cursor != nil {
		first, start = req.Cursor.Topic, req.Cursor.Partition
		if start < 0 || (!all && !slices.Contains(names, first)) {
			return rejectPage(req, kerr.InvalidRequest)
		}
		names = slices.DeleteFunc(names, func(name string) bool { return name < first })
	}
	page := &topicPage{
		image: image, listener: r.Listener,
		remaining: max(min(int(req.ResponsePartitionLimit), a.Config.Int(config.MaxRequestPartitionSizeLimit)), 1),
	}
	var hidden []string
	for _, name := range names {
		if all && !permitsTopic(r, security.Describe, name) {
			continue
		}
		if !all && !authorizeTopic(r, security.Describe, name) {
			hidden = append(hidden, name)
			continue
		}
		if page.remaining == 0 {
			resp.NextCursor = cursorAt(name, 0)
			break
		}
		from := int32(0)
		if name == first {
			from = start
		}
		topic, next := page.add(name, from)
		topic.AuthorizedOperations = authorizedOperations(r, security.Resource{Type: security.Topic, Name: name})
		resp.Topics = append(resp.Topics, topic)
		if next >= 0 {
			resp.NextCursor = cursorAt(name, next)
			break
		}
	}
	for _, name := range hidden {
		resp.Topics = append(resp.Topics, emptyTopic(name, kerr.TopicAuthorizationFailed))
	}
	return resp
}

// topicNames returns the requested topic names, or all names, sorted and without duplicates.
func topicNames(image *metadata.Image, req *kmsg.DescribeTopicPartitionsRequest) []string {
	var names []string
	for i := range req.Topics {
		names = append(names, req.Topics[i].Topic)
	}
	if len(req.Topics) == 0 {
		for name := range image.Topics().All() {
			names = append(names, name)
		}
	}
	slices.SortFunc(names, strings.Compare)
	return slices.Compact(names)
}

// topicPage builds one page of a DescribeTopicPartitions response.
type topicPage struct {
	image     *metadata.Image
	listener  string
	remaining int // partitions that still fit
}

// add describes a topic starting at partition from. It also returns the first partition that did not fit, or -1.
func (p *topicPage) add(name string, from int32) (kmsg.DescribeTopicPartitionsResponseTopic, int32) {
	topic, ok := p.image.Topic(name)
	if !ok {
		err := kerr.UnknownTopicOrPartition
		if kafka.ValidTopicName(name) != "" {
			err = kerr.InvalidTopicException
		}
		return emptyTopic(name, err), -1
	}
	out := emptyTopic(name, nil)
	out.TopicID = topic.ID
	for id, partition := range topic.Partitions().All() {
		if id < from {
			continue
		}
		if p.remaining == 0 {
			return out, id
		}
		p.remaining--
		out.Partitions = append(out.Partitions, pagedPartition(p.image, partition, p.listener))
	}
	return out, -1
}

func pagedPartition(
	image *metadata.Image, partition *metadata.Partition, listener string,
) kmsg.DescribeTopicPartitionsResponseTopicPartition {
	described := describePartition(image, partition, listener, 13)
	p := kmsg.NewDescribeTopicPartitionsResponseTopicPartition()
	p.ErrorCode, p.Partition, p.LeaderID, p.LeaderEpoch =
		described.ErrorCode, described.Partition, described.Leader, described.LeaderEpoch
	p.Replicas, p.ISR, p.OfflineReplicas = described.Replicas, described.ISR, described.OfflineReplicas
	// Send empty lists: null would mean that the broker does not support ELR.
	p.EligibleLeaderReplicas = append([]int32{}, partition.ELR...)
	p.LastKnownELR = append([]int32{}, partition.LastKnownELR...)
	return p
}

func emptyTopic(name string, err *kerr.Error) kmsg.DescribeTopicPartitionsResponseTopic {
	out := kmsg.NewDescribeTopicPartitionsResponseTopic()
	out.Topic, out.IsInternal, out.AuthorizedOperations = &name, internalTopics[name], operationsUnknown
	out.Partitions = []kmsg.DescribeTopicPartitionsResponseTopicPartition{}
	if err != nil {
		out.ErrorCode = err.Code
	}
	return out
}

// rejectPage sets err on every requested topic, because the response has no top-level error.
func rejectPage(req *kmsg.DescribeTopicPartitionsRequest, err *kerr.Error) *kmsg.DescribeTopicPartitionsResponse {
	resp := req.ResponseKind().(*kmsg.DescribeTopicPartitionsResponse)
	for i := range req.Topics {
		out := emptyTopic(req.Topics[i].Topic, err)
		out.IsInternal = false
		resp.Topics = append(resp.Topics, out)
	}
	return resp
}

func cursorAt(topic string, partition int32) *kmsg.DescribeTopicPartitionsResponseNextCursor {
	next := kmsg.NewDescribeTopicPartitionsResponseNextCursor()
	next.Topic, next.Partition = topic, partition
	return &next
}

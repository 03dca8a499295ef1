package admin

// This file has the queries that several commands make. Each takes a kmsg.Requestor, which decides where it goes: a
// kgo.Client picks a broker and retries, bootstrapServers tries the bootstrap servers in order, and a kgo.Broker, as
// Direct uses it, is one connection without retries.

import (
	"context"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// A clusterOption changes a DescribeCluster request.
type clusterOption func(*kmsg.DescribeClusterRequest)

// withFenced includes the fenced brokers (KIP-1073).
func withFenced(req *kmsg.DescribeClusterRequest) { req.IncludeFencedBrokers = true }

// ofControllers lists the controllers instead of the brokers (KIP-919).
func ofControllers(req *kmsg.DescribeClusterRequest) { req.EndpointType = 2 }

// requestCluster sends a DescribeCluster request. An error code in the response is returned as an error.
func requestCluster(
	ctx context.Context, to kmsg.Requestor, options ...clusterOption,
) (*kmsg.DescribeClusterResponse, error) {
	req := kmsg.NewPtrDescribeClusterRequest()
	for _, option := range options {
		option(req)
	}
	resp, err := req.RequestWith(ctx, to)
	if err != nil {
		return nil, err
	}
	return resp, kerr.ErrorForCode(resp.ErrorCode)
}

// brokersOf returns the brokers of a DescribeCluster response, in its order. The result is never nil.
func brokersOf(cluster *kmsg.DescribeClusterResponse) []Broker {
	brokers := make([]Broker, 0, len(cluster.Brokers))
	for _, b := range cluster.Brokers {
		state := extension.OutOfServiceOf(&b)
		brokers = append(brokers, Broker{
			Broker: b.NodeID, Host: b.Host, Port: b.Port, Rack: StringOrEmpty(b.Rack), Fenced: b.IsFenced,
			Mode: state.Mode, ModeSince: state.Since, Demotion: state.Demotion,
		})
	}
	return brokers
}

// requestVersions returns the APIs and features of a node. An error code in the response is returned as an error.
func requestVersions(ctx context.Context, to kmsg.Requestor) (*kmsg.ApiVersionsResponse, error) {
	req := kmsg.NewPtrApiVersionsRequest()
	req.ClientSoftwareName = "stele"
	req.ClientSoftwareVersion = "cli"
	resp, err := req.RequestWith(ctx, to)
	if err != nil {
		return nil, err
	}
	return resp, kerr.ErrorForCode(resp.ErrorCode)
}

// RequestReassignments returns all reassignments in progress (KIP-455).
func RequestReassignments(
	ctx context.Context, to kmsg.Requestor,
) ([]kmsg.ListPartitionReassignmentsResponseTopic, error) {
	resp, err := kmsg.NewPtrListPartitionReassignmentsRequest().RequestWith(ctx, to)
	if err == nil {
		err = kerr.ErrorForCode(resp.ErrorCode)
	}
	if err != nil {
		return nil, WrapError("list reassignments", err)
	}
	return resp.Topics, nil
}

// RequestMetadata describes the named topics, or all topics if none is named. It creates no topic.
func RequestMetadata(ctx context.Context, to kmsg.Requestor, topics ...string) (*kmsg.MetadataResponse, error) {
	req := kmsg.NewPtrMetadataRequest()
	for _, topic := range topics {
		req.Topics = append(req.Topics, kmsg.MetadataRequestTopic{Topic: &topic})
	}
	return req.RequestWith(ctx, to)
}

// NewListOffsets returns a request for the offset at a timestamp in each partition. A timestamp is in Unix
// milliseconds, or is AtLogStart or AtHighWatermark.
func NewListOffsets(timestamps PartitionNumbers) *kmsg.ListOffsetsRequest {
	byTopic := map[string][]kmsg.ListOffsetsRequestTopicPartition{}
	for at, timestamp := range timestamps {
		p := kmsg.NewListOffsetsRequestTopicPartition()
		p.Partition, p.Timestamp = at.Partition, timestamp
		byTopic[at.Topic] = append(byTopic[at.Topic], p)
	}
	req := kmsg.NewPtrListOffsetsRequest()
	for topic, partitions := range byTopic {
		req.Topics = append(req.Topics, kmsg.ListOffsetsRequestTopic{Topic: topic, Partitions: partitions})
	}
	return req
}

// AddOffsets adds the offset of each partition for which a response has no error.
func (n PartitionNumbers) AddOffsets(resp *kmsg.ListOffsetsResponse) {
	for _, t := range resp.Topics {
		for _, p := range t.Partitions {
			if p.ErrorCode == 0 {
				n[kafka.TopicPartition{Topic: t.Topic, Partition: p.Partition}] = p.Offset
			}
		}
	}
}

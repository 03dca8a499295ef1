package admin

// This file has the queries that several commands make. Each takes a kmsg.Requestor, which decides where it goes: a
// kgo.Client picks a broker and retries, ViaBootstrap tries the bootstrap servers in order, and a kgo.Broker, as
// Direct uses it, is one connection without retries.

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// A clusterOption changes a DescribeCluster request.
type clusterOption func(*kmsg.DescribeClusterRequest)

// WithFenced includes the fenced brokers (KIP-1073).
func WithFenced(req *kmsg.DescribeClusterRequest) { req.IncludeFencedBrokers = true }

// OfControllers lists the controllers instead of the brokers (KIP-919).
func OfControllers(req *kmsg.DescribeClusterRequest) { req.EndpointType = 2 }

// RequestCluster sends a DescribeCluster request. An error code in the response is returned as an error.
func RequestCluster(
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

// BrokersOf returns the brokers of a DescribeCluster response, in its order. The result is never nil.
func BrokersOf(cluster *kmsg.DescribeClusterResponse) []Broker {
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

// RequestVersions returns the APIs and features of a node. An error code in the response is returned as an error.
func RequestVersions(ctx context.Context, to kmsg.Requestor) (*kmsg.ApiVersionsResponse, error) {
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

// RequestBrokers sends a Metadata request for no topics. Its response lists the unfenced brokers.
func RequestBrokers(ctx context.Context, to kmsg.Requestor) (*kmsg.MetadataResponse, error) {
	req := kmsg.NewPtrMetadataRequest()
	req.Topics = []kmsg.MetadataRequestTopic{} // nil would mean all
	return req.RequestWith(ctx, to)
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

// ErrNotSupported is wrapped by the error of an operation that Apache Kafka lacks.
var ErrNotSupported = call.ErrNeedsStele

// NameBrokers returns "broker 1" or "brokers 1,2".
func NameBrokers(ids []int32) string {
	return humanize.Agree(len(ids), "broker ", "brokers ") + humanize.IDs(ids)
}

// ExceptIDs returns the node IDs that are not among excluded, in their order.
func ExceptIDs(ids, excluded []int32) []int32 {
	return slices.DeleteFunc(slices.Clone(ids), func(id int32) bool { return slices.Contains(excluded, id) })
}

// Broker is a registered broker and its advertised address.
type Broker struct {
	Broker int32  `json:"broker"`
	Host   string `json:"host"`
	Port   int32  `json:"port"`
	Rack   string `json:"rack,omitempty"`
	Fenced bool   `json:"fenced"`
	// Mode is empty for a broker in service. Otherwise ModeSince is when it was set.
	Mode      extension.BrokerMode `json:"mode,omitempty"`
	ModeSince time.Time            `json:"modeSince,omitzero"`
	// Demotion is set while the controller keeps leadership away from the broker because of a fault.
	Demotion extension.Demotion `json:"demotion,omitzero"`
}

// Address returns host:port.
func (b Broker) Address() string { return net.JoinHostPort(b.Host, fmt.Sprint(b.Port)) }

// State returns "active", "fenced", "maintenance" or "draining", or one of the last two followed by ", fenced". A demoted
// broker that is otherwise active has "demoted (CAUSE)". Commands and the console use only these names.
func (b Broker) State() string {
	switch {
	case b.Mode != extension.InService && b.Fenced:
		return string(b.Mode) + ", fenced"
	case b.Mode != extension.InService:
		return string(b.Mode)
	case b.Fenced:
		return "fenced"
	case b.Demotion.InForce():
		return "demoted (" + string(b.Demotion.Cause) + ")"
	}
	return "active"
}

// RequestConfigs returns the settings of one resource, or only those in keys. If the node rejects the request, the
// result has the node's message in ErrMessage.
func RequestConfigs(
	ctx context.Context, to kmsg.Requestor, kind kmsg.ConfigResourceType, name string, keys ...string,
) (resource kadm.ResourceConfig, err error) {
	req := kmsg.NewPtrDescribeConfigsRequest()
	req.Resources = []kmsg.DescribeConfigsRequestResource{{ResourceType: kind, ResourceName: name, ConfigNames: keys}}
	resp, err := req.RequestWith(ctx, to)
	if err != nil {
		return resource, err
	}
	if len(resp.Resources) != 1 {
		return resource, fmt.Errorf("the response has %d resources instead of one", len(resp.Resources))
	}
	described := resp.Resources[0]
	resource.ErrMessage = StringOrEmpty(described.ErrorMessage)
	for _, c := range described.Configs {
		resource.Configs = append(resource.Configs,
			kadm.Config{Key: c.Name, Value: c.Value, Sensitive: c.IsSensitive, Source: c.Source})
	}
	return resource, kerr.ErrorForCode(described.ErrorCode)
}

// ParseOr returns the number in the value of a setting, or otherwise if it has none.
func ParseOr(text string, otherwise int64) int64 {
	n, err := strconv.ParseInt(text, 10, 64)
	if err != nil {
		return otherwise
	}
	return n
}

// RequestNodeStatus returns what a broker says of its own state. It fails with ErrNotSupported for Apache Kafka.
func RequestNodeStatus(ctx context.Context, broker *kgo.Broker) (status extension.NodeStatus, err error) {
	status, err = call.NodeStatus.Send(ctx, broker, call.None{})
	if err != nil || !status.Denied {
		return status, err
	}
	return status, kerr.ClusterAuthorizationFailed
}

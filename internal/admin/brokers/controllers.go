package brokers

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"slices"
	"strconv"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
)

// Quorum is the leader's view of the metadata quorum.
type Quorum struct {
	kmsg.DescribeQuorumResponseTopicPartition
	// Nodes has the voters' endpoints. It is empty before Kafka 3.9.
	Nodes []kmsg.DescribeQuorumResponseNode
}

// RequestQuorum sends DescribeQuorum to a broker or to the active controller.
func RequestQuorum(ctx context.Context, to kmsg.Requestor) (*Quorum, error) {
	req := kmsg.NewPtrDescribeQuorumRequest()
	req.Topics = []kmsg.DescribeQuorumRequestTopic{
		{Topic: kafka.MetadataTopic, Partitions: []kmsg.DescribeQuorumRequestTopicPartition{{}}},
	}
	resp, err := req.RequestWith(ctx, to)
	if err == nil {
		err = kerr.ErrorForCode(resp.ErrorCode)
	}
	if err != nil || len(resp.Topics) == 0 || len(resp.Topics[0].Partitions) == 0 {
		return nil, admin.WrapError("describe the quorum", cmp.Or(err, admin.ErrPartitionOmitted))
	}
	p := resp.Topics[0].Partitions[0]
	if err := quorumError(p.ErrorCode); err != nil {
		return nil, err
	}
	return &Quorum{p, resp.Nodes}, nil
}

func (q *Quorum) addresses(voter int32) (all []string) {
	for _, n := range q.Nodes {
		for _, l := range n.Listeners {
			if n.NodeID == voter {
				all = append(all, net.JoinHostPort(l.Host, strconv.Itoa(int(l.Port))))
			}
		}
	}
	return all
}

// Address returns host:port of a voter's first controller listener, or "" if it is unknown.
func (q *Quorum) Address(voter int32) string { return cmp.Or(q.addresses(voter)...) }

// At returns a requestor that sends each request to the controller listener at addr, over a new connection.
func (a ControllerAccess) At(addr string) kmsg.Requestor { return controllerAt{a, addr} }

type controllerAt struct {
	access ControllerAccess
	addr   string
}

func (c controllerAt) Request(ctx context.Context, req kmsg.Request) (kmsg.Response, error) {
	return c.access.request(ctx, c.addr, req)
}

// ControllerProbe describes a running controller.
type ControllerProbe struct {
	Kafka bool // it runs Apache Kafka, not Stele
}

// Software returns the product's name for messages.
func (p ControllerProbe) Software() string {
	if p.Kafka {
		return "Apache Kafka"
	}
	return "Stele"
}

// Probe finds out what runs at the controller listener at addr. Only Apache Kafka has the Vote API.
func (a ControllerAccess) Probe(ctx context.Context, addr string) (ControllerProbe, error) {
	resp, err := admin.RequestVersions(ctx, a.At(addr))
	if err != nil {
		return ControllerProbe{}, err
	}
	return ControllerProbe{Kafka: slices.ContainsFunc(resp.ApiKeys, func(k kmsg.ApiVersionsResponseApiKey) bool {
		return k.ApiKey == kmsg.Vote.Int16()
	})}, nil
}

// Registered returns the addresses of the registered controllers by node ID, as the controller at addr knows them
// (KIP-919). They include former voters.
func (a ControllerAccess) Registered(ctx context.Context, addr string) (map[int32]string, error) {
	resp, err := admin.RequestCluster(ctx, a.At(addr), admin.OfControllers)
	if err != nil {
		return nil, admin.WrapError("list the controllers", err)
	}
	addresses := map[int32]string{}
	for _, c := range resp.Brokers {
		addresses[c.NodeID] = net.JoinHostPort(c.Host, strconv.Itoa(int(c.Port)))
	}
	return addresses, nil
}

// identifyKafkaController is identifyController for Apache Kafka, which has no API for it. The node ID comes from the
// registration with that address, and the directory ID from the node's latest fetch from the leader.
func identifyKafkaController(
	ctx context.Context, access ControllerAccess, addr string, q *Quorum,
) (voter metadata.VotersEntry, err error) {
	registered, err := access.Registered(ctx, addr)
	if err != nil {
		return voter, err
	}
	latest := int64(-1)
	for _, r := range slices.Concat(q.CurrentVoters, q.Observers) {
		if registered[r.ReplicaID] == addr && r.LastFetchTimestamp > latest {
			voter.VoterID, voter.VoterDirectoryID, latest = r.ReplicaID, r.ReplicaDirectoryID, r.LastFetchTimestamp
		}
	}
	if latest < 0 || len(q.Nodes) == 0 || len(q.Nodes[0].Listeners) == 0 {
		return voter, fmt.Errorf("no controller that follows the leader advertises this address; the registered "+
			"addresses are %v", registered)
	}
	voter.Endpoints = []metadata.VoterEndpoint{{Name: q.Nodes[0].Listeners[0].Name}}
	return voter, nil
}

// Setting is a node's setting that is not at its default.
type Setting struct {
	Name    string
	Value   *string // nil if it is sensitive, or unknown to the node
	Dynamic bool
}

// RequestSettings returns the explicit settings of the broker or controller with that node ID.
func RequestSettings(ctx context.Context, node kmsg.Requestor, id int32) (settings []Setting, err error) {
	resource, err := admin.RequestConfigs(ctx, node, kmsg.ConfigResourceTypeBroker, fmt.Sprint(id))
	if err != nil {
		return nil, err
	}
	for _, c := range resource.Configs {
		if c.Source != kmsg.ConfigSourceDefaultConfig {
			settings = append(settings, Setting{c.Key, c.Value, c.Source != kmsg.ConfigSourceStaticBrokerConfig})
		}
	}
	slices.SortFunc(settings, func(a, b Setting) int { return cmp.Compare(a.Name, b.Name) })
	return settings, nil
}

// QueryQuorum returns the state of the metadata quorum.
func QueryQuorum(ctx context.Context, d *admin.Direct) (*Quorum, error) {
	return RequestQuorum(ctx, d.Controller)
}

// QuerySettings returns the settings that differ from the defaults, by broker; see RequestSettings. missing names the
// brokers that failed.
func QuerySettings(ctx context.Context, d *admin.Direct) (settings map[int32][]Setting, missing error) {
	return admin.FanOut(d, func(id int32, conn *kgo.Broker) ([]Setting, error) { return RequestSettings(ctx, conn, id) })
}

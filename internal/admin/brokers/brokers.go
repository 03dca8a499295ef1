package brokers

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// BrokerLoad is a broker with its leader and replica counts.
type BrokerLoad struct {
	admin.Broker
	Leads     int `json:"leads"`     // partitions that it leads
	Replicas  int `json:"replicas"`  // including leaders
	OutOfSync int `json:"outOfSync"` // replicas outside the ISR, other than those that are being added
	// Release is the version of Stele that the broker runs, or "" if that is unknown; see AddReleases.
	Release string `json:"release,omitempty"`
}

// FirstRelease is the only release that does not report itself.
const FirstRelease = "0.1.0"

// AddReleases asks the running brokers for their versions. A broker keeps an empty Release if it does not respond within two
// seconds, runs Apache Kafka, or denies the client DESCRIBE on the cluster.
func AddReleases(ctx context.Context, client *kgo.Client, brokers []*BrokerLoad) {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second) // a list of brokers is most needed when one of them hangs
	defer cancel()
	ask := func(ctx context.Context, broker *kgo.Broker) (extension.NodeStatus, error) {
		if status, err := call.NodeStatus.Send(ctx, broker, call.None{}); err == nil {
			return status, nil
		}
		// After a restart of the broker, the first request only finds that the client's connection is closed.
		return call.NodeStatus.Send(ctx, broker, call.None{})
	}
	responses, _ := admin.AskBrokers(ctx, client, "describe", ask) // an error comes with no responses
	for _, b := range brokers {
		i := slices.Index(responses.Brokers, b.Broker.Broker)
		if i >= 0 && !responses.Values[i].Denied {
			b.Release = cmp.Or(responses.Values[i].Release, FirstRelease)
		}
	}
}

// Loads returns all registered brokers, including fenced ones, with their partition counts.
func Loads(ctx context.Context, client *kgo.Client) ([]*BrokerLoad, error) {
	cluster, err := admin.RequestCluster(ctx, admin.ViaBootstrap(client), admin.WithFenced)
	if err != nil {
		return nil, admin.WrapError("describe the cluster", err)
	}
	brokers, byID := []*BrokerLoad{}, map[int32]*BrokerLoad{}
	for _, b := range admin.BrokersOf(cluster) {
		load := &BrokerLoad{Broker: b}
		brokers = append(brokers, load)
		byID[b.Broker] = load
	}
	response, err := admin.RequestMetadata(ctx, admin.ViaBootstrap(client))
	if err != nil {
		return nil, admin.WrapError("list topics", err)
	}
	adding := admin.AddingIn(ctx, client, response.Topics)
	for _, topic := range response.Topics {
		for _, p := range topic.Partitions {
			if leader := byID[p.Leader]; leader != nil {
				leader.Leads++
			}
			for _, id := range p.Replicas {
				if holder := byID[id]; holder != nil {
					holder.Replicas++
				}
			}
			for _, id := range admin.OutOfSync(p.Replicas, p.ISR, adding.Of(admin.StringOrEmpty(topic.Topic), p.Partition)) {
				if holder := byID[id]; holder != nil {
					holder.OutOfSync++
				}
			}
		}
	}
	return brokers, nil
}

package brokers

import (
	"context"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
)

// BrokerLoad is a broker with its leader and replica counts.
type BrokerLoad struct {
	admin.Broker
	Leads     int `json:"leads"`     // partitions that it leads
	Replicas  int `json:"replicas"`  // including leaders
	OutOfSync int `json:"outOfSync"` // replicas outside the ISR, other than those that are being added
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

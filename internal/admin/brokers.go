package admin

import (
	"context"

	"github.com/twmb/franz-go/pkg/kgo"
)

// BrokerLoad is a broker with its leader and replica counts.
type BrokerLoad struct {
	Broker
	Leads     int `json:"leads"`     // partitions that it leads
	Replicas  int `json:"replicas"`  // including leaders
	OutOfSync int `json:"outOfSync"` // replicas outside the ISR, other than those that are being added
}

// BrokerLoads returns all registered brokers, including fenced ones, with their partition counts.
func BrokerLoads(ctx context.Context, client *kgo.Client) ([]*BrokerLoad, error) {
	cluster, err := requestCluster(ctx, bootstrapServers{client}, withFenced)
	if err != nil {
		return nil, WrapError("describe the cluster", err)
	}
	brokers, byID := []*BrokerLoad{}, map[int32]*BrokerLoad{}
	for _, b := range brokersOf(cluster) {
		load := &BrokerLoad{Broker: b}
		brokers = append(brokers, load)
		byID[b.Broker] = load
	}
	response, err := RequestMetadata(ctx, bootstrapServers{client})
	if err != nil {
		return nil, WrapError("list topics", err)
	}
	adding := addingIn(ctx, client, response.Topics)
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
			for _, id := range outOfSync(p.Replicas, p.ISR, adding.of(StringOrEmpty(topic.Topic), p.Partition)) {
				if holder := byID[id]; holder != nil {
					holder.OutOfSync++
				}
			}
		}
	}
	return brokers, nil
}

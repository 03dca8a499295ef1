package node

import (
	"math"
	"slices"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// warnOfTooFewReplicas logs each internal topic that has fewer replicas than configured although the cluster has grown,
// with the command that repairs it. Each warning is logged once. It runs on the goroutine that publishes images.
func (b *brokerPart) warnOfTooFewReplicas(image *metadata.Image) {
	brokers := 0
	for _, registration := range image.Brokers().All() {
		if !registration.Fenced {
			brokers++
		}
	}
	for _, name := range []string{kafka.GroupTopic, kafka.TransactionTopic, kafka.ShareTopic, events.Topic} {
		topic, ok := image.Topic(name)
		if !ok {
			continue
		}
		replicas := math.MaxInt
		for _, p := range topic.Partitions().All() {
			replicas = min(replicas, len(p.Replicas))
		}
		repair := config.ReplicationRepair(b.config, name, replicas, brokers)
		if repair != "" && !slices.Contains(b.repairsLogged, repair) {
			b.repairsLogged = append(b.repairsLogged, repair)
			b.ledger.Record(b.logger, events.Entry{
				Topic: name, Reason: events.TooFewReplicas, Info: events.BrokerInfo{Broker: b.id, Repair: repair},
			})
		}
	}
}

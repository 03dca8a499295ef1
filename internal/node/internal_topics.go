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
func (n *Node) warnOfTooFewReplicas(image *metadata.Image) {
	brokers := 0
	for _, b := range image.Brokers().All() {
		if !b.Fenced {
			brokers++
		}
	}
	for _, name := range []string{kafka.GroupTopic, kafka.TransactionTopic, kafka.ShareTopic, ledger.Topic} {
		topic, ok := image.Topic(name)
		if !ok {
			continue
		}
		replicas := math.MaxInt
		for _, p := range topic.Partitions().All() {
			replicas = min(replicas, len(p.Replicas))
		}
		repair := config.ReplicationRepair(n.config, name, replicas, brokers)
		if repair != "" && !slices.Contains(n.repairsLogged, repair) {
			n.repairsLogged = append(n.repairsLogged, repair)
			ledger.Record(n.logger, ledger.Entry{
				Topic: name, Reason: ledger.TooFewReplicas, Info: ledger.BrokerInfo{Broker: n.id, Repair: repair},
			})
		}
	}
}

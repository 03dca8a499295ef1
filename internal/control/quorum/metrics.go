package quorum

import (
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/telemetry/metrics"
)

// catalog holds this package's metric definitions.
var catalog metrics.Catalog

var (
	metricController = catalog.Gauge("stele_active_controller", "1 on the node whose controller is active.",
		"kafka.controller:type=KafkaController,name=ActiveControllerCount")
	metricHighWatermark = catalog.Gauge("stele_metadata_high_watermark",
		"Offset below which the metadata log is committed, -1 while unknown.",
		"kafka.server:type=raft-metrics high-watermark")
	metricQuorumEpoch = catalog.Gauge("stele_quorum_leader_epoch", "Epoch of the metadata quorum.",
		"kafka.server:type=raft-metrics current-epoch")
	metricTopics = catalog.Gauge("stele_cluster_topics",
		"Topics in the cluster. Reported by the active controller.",
		"kafka.controller:type=KafkaController,name=GlobalTopicCount")
	metricAllPartitions = catalog.Gauge("stele_cluster_partitions",
		"Partitions in the cluster. Reported by the active controller.",
		"kafka.controller:type=KafkaController,name=GlobalPartitionCount")
	metricNotPreferred = catalog.Gauge("stele_cluster_not_preferred_leaders",
		"Partitions not led by their preferred replica. Reported by the active controller.",
		"kafka.controller:type=KafkaController,name=PreferredReplicaImbalanceCount")
	metricBrokers = catalog.Gauge("stele_cluster_brokers",
		"Registered brokers, by state. Reported by the active controller.",
		"kafka.controller:type=KafkaController,name=ActiveBrokerCount and FencedBrokerCount")
)

// Metrics returns the metrics that this package may emit at /metrics.
func Metrics() []metrics.Metric { return catalog.Metrics() }

// Collect writes the state of the quorum to sink, and on the active controller also the cluster-wide counts. It reports
// whether this controller is the active one.
func (h *Host) Collect(sink metrics.Sink) (active bool) {
	status := h.Status()
	if status.Active {
		collectCluster(sink, h.Committed())
		sink.Value(metricController, 1)
	} else {
		sink.Value(metricController, 0)
	}
	sink.Value(metricHighWatermark, float64(status.HighWatermark))
	sink.Value(metricQuorumEpoch, float64(status.LeaderEpoch))
	return status.Active
}

// CollectWithoutController is Collect for a node that has no controller role. It writes stele_active_controller, so
// that the sum over all nodes exists while all controllers are down.
func CollectWithoutController(sink metrics.Sink) { sink.Value(metricController, 0) }

// collectCluster reports the active controller's cluster-wide counts.
func collectCluster(sink metrics.Sink, img *metadata.Image) {
	partitions, notPreferred := 0, 0
	for _, topic := range img.Topics().All() {
		for _, p := range topic.Partitions().All() {
			partitions++
			if p.Leader != metadata.NoLeader && p.Leader != p.Replicas[0] {
				notPreferred++
			}
		}
	}
	sink.Value(metricTopics, float64(img.Topics().Len()))
	sink.Value(metricAllPartitions, float64(partitions))
	sink.Value(metricNotPreferred, float64(notPreferred))
	fenced := 0
	for _, b := range img.Brokers().All() {
		if b.Fenced {
			fenced++
		}
	}
	sink.Value(metricBrokers, float64(img.Brokers().Len()-fenced), "state", "active")
	sink.Value(metricBrokers, float64(fenced), "state", "fenced")
}

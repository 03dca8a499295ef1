package lifecycle

import (
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/telemetry/metrics"
)

// catalog holds this package's metric definitions.
var catalog metrics.Catalog

var (
	metricBrokerState = catalog.Gauge("stele_broker_state", "Broker state, numbered as in Kafka; 3 is running.",
		"kafka.server:type=KafkaServer,name=BrokerState")
	metricBrokerEpoch = catalog.Gauge("stele_broker_epoch", "Broker epoch; -1 before registration.", "")
	metricSilent      = catalog.Gauge("stele_broker_silent_neighbors",
		"Unfenced brokers that do not respond to this broker's pings on their inter-broker listener.", "")
	metricIsolated = catalog.Gauge("stele_broker_isolated",
		"1 if this broker has lost the controller and may have been replaced, and so turns applications away.", "")
	metricDemoted = catalog.Gauge("stele_broker_demoted",
		"1 if the controller keeps leadership away from this broker, by cause: disk-stalled, crashing or unreachable.", "")
	metricImageOffset = catalog.Gauge("stele_metadata_image_offset",
		"Last metadata offset that this broker has applied.",
		"kafka.server:type=broker-metadata-metrics last-applied-record-offset")
	metricImageLag = catalog.Gauge("stele_metadata_lag_seconds",
		"Seconds since this broker's metadata was last known to be current; normally at most 0.5.",
		"kafka.server:type=broker-metadata-metrics last-applied-record-lag-ms")
)

// Metrics returns the metrics that this package may emit at /metrics.
func Metrics() []metrics.Metric { return catalog.Metrics() }

// Collect writes the broker's state and the age of its metadata to sink.
func (b *Broker) Collect(sink metrics.Sink) {
	sink.Value(metricBrokerState, float64(b.State()), "state", b.State().String())
	sink.Value(metricBrokerEpoch, float64(b.Epoch()))
	sink.Value(metricSilent, float64(len(b.SilentBrokers())))
	isolated := 0.0
	if b.Standing().Isolated {
		isolated = 1
	}
	sink.Value(metricIsolated, isolated)
	sink.Value(metricImageOffset, float64(b.Image().Offset()))
	sink.Value(metricImageLag, b.MetadataLag().Seconds())
	own, registered := b.Image().Broker(b.opts.NodeID)
	for _, cause := range []extension.HealthCause{
		extension.CauseDiskStalled, extension.CauseCrashing, extension.CauseUnreachable,
	} {
		demoted := 0.0
		if registered && own.Demotion.Cause == cause {
			demoted = 1
		}
		sink.Value(metricDemoted, demoted, "cause", string(cause))
	}
}

package clientmetrics

import (
	"github.com/stelelog/stele/internal/telemetry/metrics"
)

// catalog holds this package's metric definitions.
var catalog metrics.Catalog

var (
	metricTelemetryClients = catalog.Gauge("stele_client_telemetry_instances",
		"Client instances whose telemetry requests this broker remembers.",
		"kafka.server:type=client-metrics instance-count")
	metricTelemetryPushes = catalog.Counter("stele_client_telemetry_pushes_total",
		"Pushes of client metrics by outcome: exported, failed at the endpoint, or dropped because the queue was full.",
		"kafka.server:type=client-metrics plugin-export-count, plugin-error-count")
)

// Metrics returns the metrics that this package may emit at /metrics.
func Metrics() []metrics.Metric { return catalog.Metrics() }

// Collect writes the number of known client instances to sink.
func (r *Receiver) Collect(sink metrics.Sink) {
	sink.Value(metricTelemetryClients, float64(r.Instances()))
}

// Collect writes the outcomes of the pushes to sink.
func (e *Exporter) Collect(sink metrics.Sink) {
	stats := e.Stats()
	sink.Value(metricTelemetryPushes, float64(stats.Exported), "outcome", "exported")
	sink.Value(metricTelemetryPushes, float64(stats.Failed), "outcome", "failed")
	sink.Value(metricTelemetryPushes, float64(stats.Dropped), "outcome", "dropped")
}

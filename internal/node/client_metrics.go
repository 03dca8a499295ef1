package node

import (
	"time"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/server/clientmetrics"
	"github.com/stelelog/stele/internal/telemetry/metrics"
)

func (n *Node) receivesClientMetrics() bool {
	return n.config.String("client.telemetry.otlp.url") != ""
}

// startClientMetrics starts client telemetry (KIP-714) if it has an endpoint.
func (n *Node) startClientMetrics() {
	if !n.receivesClientMetrics() {
		return
	}
	headers, _ := config.ParseHeaders(n.config.String("client.telemetry.otlp.headers")) // checked at startup
	n.metricsExporter = clientmetrics.NewExporter(clientmetrics.ExporterOptions{
		URL: n.config.String("client.telemetry.otlp.url"), Headers: headers,
		BytesPerSecond: n.config.Long("client.telemetry.max.bytes.per.second"), Dial: n.opts.Dial, Logger: n.logger,
	})
	n.onStop(n.metricsExporter.Close)
	n.clientMetrics = clientmetrics.NewReceiver(clientmetrics.Options{
		NodeID: n.id, ClusterID: n.plan.ClusterID, MaxBytes: n.config.Int("telemetry.max.bytes"),
		Image: n.broker.Image, Now: time.Now, Exporter: n.metricsExporter,
	})
}

var (
	metricTelemetryClients = nodeMetrics.Gauge("stele_client_telemetry_instances",
		"Client instances whose telemetry requests this broker remembers.",
		"kafka.server:type=client-metrics instance-count")
	metricTelemetryPushes = nodeMetrics.Counter("stele_client_telemetry_pushes_total",
		"Pushes of client metrics by outcome: exported, failed at the endpoint, or dropped because the queue was full.",
		"kafka.server:type=client-metrics plugin-export-count, plugin-error-count")
)

func (n *Node) collectClientMetrics(s telemetry.Sink) {
	if n.clientMetrics == nil {
		return
	}
	st := n.metricsExporter.Stats()
	s.Value(metricTelemetryClients, float64(n.clientMetrics.Instances()))
	s.Value(metricTelemetryPushes, float64(st.Exported), "outcome", "exported")
	s.Value(metricTelemetryPushes, float64(st.Failed), "outcome", "failed")
	s.Value(metricTelemetryPushes, float64(st.Dropped), "outcome", "dropped")
}

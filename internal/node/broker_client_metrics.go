package node

import (
	"time"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/server/clientmetrics"
)

func (n *shared) receivesClientMetrics() bool {
	return n.config.String(config.ClientTelemetryOTLPURL) != ""
}

// startClientMetrics starts client telemetry (KIP-714) if it has an endpoint.
func (b *brokerPart) startClientMetrics() {
	if !b.receivesClientMetrics() {
		return
	}
	headers, _ := config.ParseHeaders(b.config.String(config.ClientTelemetryOTLPHeaders)) // checked at startup
	b.metricsExporter = clientmetrics.NewExporter(clientmetrics.ExporterOptions{
		URL: b.config.String(config.ClientTelemetryOTLPURL), Headers: headers,
		BytesPerSecond: b.config.Long(config.ClientTelemetryMaxBytesPerSecond), Dial: b.opts.Dial, Logger: b.logger,
	})
	b.onStop(b.metricsExporter.Close)
	b.clientMetrics = clientmetrics.NewReceiver(clientmetrics.Options{
		NodeID: b.id, ClusterID: b.data.ClusterID, MaxBytes: b.config.Int(config.TelemetryMaxBytes),
		Image: b.lifecycle.Image, Now: time.Now, Exporter: b.metricsExporter,
	})
}

package watch

import (
	"time"

	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/telemetry/metrics"
)

var catalog metrics.Catalog

var (
	metricOpen = catalog.Gauge("stele_findings_open",
		"Lasting problems that the cluster has found in itself and nobody has acknowledged, by check and severity. Every "+
			"broker reports those of the whole cluster. Absent if there are none.", "")
	metricCheckAge = catalog.Gauge("stele_findings_check_age_seconds",
		"Time since the cluster last checked itself, as far as this broker knows. Absent before the first check.", "")
	metricDelay = catalog.Gauge("stele_application_delay_seconds",
		"The longest delay of a declared application's groups, by application. Only the broker that checks the cluster reports it.", "")
	metricSilence = catalog.Gauge("stele_application_silence_seconds",
		"Time since a declared application has last written, by application. Only the broker that checks the cluster reports it.", "")
	metricFailures = catalog.Gauge("stele_notification_failures",
		"Attempts that have failed since the last success, by receiver. Absent without receivers.", "")
)

// Metrics describes the metrics of this package.
func Metrics() []metrics.Metric { return catalog.Metrics() }

// Collect reports the metrics.
func (w *Watcher) Collect(s metrics.Sink) {
	status := w.Status(extension.IncidentQuery{})
	type labels struct{ check, severity string }
	open := map[labels]int{}
	for _, incident := range status.Incidents {
		if !incident.Acknowledged {
			open[labels{incident.Cause.Check, incident.Severity}]++
		}
	}
	for of, count := range open {
		s.Value(metricOpen, float64(count), "check", of.check, "severity", of.severity)
	}
	if !status.CheckedAt.IsZero() {
		s.Value(metricCheckAge, time.Since(status.CheckedAt).Seconds())
	}
	for _, r := range status.Receivers {
		s.Value(metricFailures, float64(r.Failures), "receiver", r.Name)
	}
	w.mu.Lock()
	measured := w.applications
	if w.tracker == nil {
		measured = nil // another broker has taken over
	}
	w.mu.Unlock()
	for _, a := range measured {
		if a.Delay != nil {
			s.Value(metricDelay, a.Delay.OrZero().Seconds(), "application", a.Name)
		}
		if a.Silence != nil {
			s.Value(metricSilence, a.Silence.OrZero().Seconds(), "application", a.Name)
		}
	}
}

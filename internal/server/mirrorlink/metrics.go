package mirrorlink

import "github.com/stelelog/stele/internal/telemetry/metrics"

// catalog holds this package's metric definitions.
var catalog metrics.Catalog

var (
	metricPointAge = catalog.Gauge("stele_mirror_restore_point_age_seconds",
		"Age of the restore point to which a forced promotion would go back, by link. Only the broker that runs the link "+
			"has it, and only while there is such a point.", "")
	metricPointImpaired = catalog.Gauge("stele_mirror_restore_point_impaired",
		"1 if the restore point lacks topics, or records have been copied for a minute without a new point, by link. Only "+
			"the broker that runs the link has it, and not for a source that is not Stele.", "")
)

// Metrics returns the metrics that this package may emit at /metrics. A cluster without links has none of them.
func Metrics() []metrics.Metric { return catalog.Metrics() }

// Collect writes the metrics of the links that this broker runs to sink.
func (r *Runner) Collect(sink metrics.Sink) {
	for name := range r.opts.Broker.Image().MirrorLinks().All() {
		point := r.Point(name)
		if point == nil || point.NotOffered {
			continue
		}
		sink.Value(metricPointImpaired, float64(min(len(point.Impairments()), 1)), "link", name)
		if point.AgeMs >= 0 {
			sink.Value(metricPointAge, float64(point.AgeMs)/1000, "link", name)
		}
	}
}

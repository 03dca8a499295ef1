package interbroker

import (
	"context"
	"time"

	"github.com/stelelog/stele/internal/telemetry/metrics"
)

// catalog holds this package's metric definitions.
var catalog metrics.Catalog

var (
	metricLagRecords = catalog.Gauge("stele_group_lag_records",
		"Records from a group's first unread record to the end of each partition, by group and topic. Reported by "+
			"the group's coordinator, for at most metrics.max.lag.series pairs.",
		"")
	metricLagSeconds = catalog.Gauge("stele_group_lag_seconds",
		"The delay: time since the arrival of the oldest record that a group should read and has not committed, by group "+
			"and topic; 0 if it has caught up.", "")
	metricMaxLag = catalog.Gauge("stele_group_max_lag_seconds",
		"Highest stele_group_lag_seconds of all groups coordinated by this broker.", "")
	metricLagOmitted = catalog.Gauge("stele_group_lag_omitted_series",
		"Pairs of group and topic that have no lag series because of metrics.max.lag.series.", "")
	metricLagUnknown = catalog.Gauge("stele_group_lag_unknown_offsets",
		"Committed offsets whose lag is unknown, because their leader is unavailable or a measurement reached "+
			"its limit.",
		"")
)

// Metrics returns the metrics that this package may emit at /metrics.
func Metrics() []metrics.Metric { return catalog.Metrics() }

// maxGroupLabel is the length in bytes above which a group gets no series. Clients choose group IDs of up to 32 KiB.
const maxGroupLabel = 512

// Collect writes the lag of at most limit pairs of group and topic to sink. With a limit of 0 it writes nothing.
func (m *LagMonitor) Collect(sink metrics.Sink, limit int) {
	if limit == 0 {
		return
	}
	lags, shown, highest := m.Lags(context.Background()), 0, time.Duration(0)
	now := time.Now()
	for _, t := range lags.Topics {
		if highest = max(highest, t.Age(now)); shown < limit && len(t.Group) <= maxGroupLabel {
			shown++
			sink.Value(metricLagRecords, float64(t.Records), "group", t.Group, "topic", t.Topic)
			if t.Records == 0 || !t.Oldest.IsZero() { // an unknown age is not 0
				sink.Value(metricLagSeconds, t.Age(now).Seconds(), "group", t.Group, "topic", t.Topic)
			}
		}
	}
	sink.Value(metricMaxLag, highest.Seconds())
	sink.Value(metricLagOmitted, float64(len(lags.Topics)-shown))
	sink.Value(metricLagUnknown, float64(lags.Unknown))
}

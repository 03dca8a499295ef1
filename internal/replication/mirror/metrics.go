package mirror

import (
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/telemetry/metrics"
)

// catalog holds this package's metric definitions.
var catalog metrics.Catalog

var (
	metricPartitions = catalog.Gauge("stele_mirror_partitions",
		"Partitions of mirrored topics that this broker leads, by link and state.", "")
	metricLagRecords = catalog.Gauge("stele_mirror_lag_records",
		"Offsets that the source has and this broker's partitions lack, by link. Absent while that is "+
			"unknown for one of them.", "")
	metricLagSeconds = catalog.Gauge("stele_mirror_lag_seconds",
		"For how long the source has had the oldest record that this broker's partitions lack, by link. Absent while that is "+
			"unknown for one of them.", "")
	metricLagUnknown = catalog.Gauge("stele_mirror_lag_unknown_partitions",
		"Mirrored partitions that this broker leads and whose lag is unknown, because the source cannot be reached or the topic "+
			"has failed, by link.", "")
	metricBytes = catalog.Counter("stele_mirror_bytes_total", "Bytes that this broker has copied from the source, by link.", "")

	metricMissed = catalog.Counter("stele_mirror_missed_offsets_total",
		"Offsets that the source deleted before this broker had copied them, by link.", "")
	metricRebuilds = catalog.Counter("stele_mirror_rebuilds_total",
		"Compacted partitions that were copied again, because they were behind for longer than delete.retention.ms, by link.", "")
)

// Metrics returns the metrics that this package may emit at /metrics. A cluster without links has none of them.
func Metrics() []metrics.Metric { return catalog.Metrics() }

// counters are those of one link.
type counters struct{ bytes, missed, rebuilds atomic.Int64 }

// countersOf returns the counters of the links in img, taking over those in previous.
func countersOf(img *metadata.Image, previous map[string]*counters) map[string]*counters {
	all := map[string]*counters{}
	for name := range img.MirrorLinks().All() {
		all[name] = previous[name]
		if all[name] == nil {
			all[name] = &counters{}
		}
	}
	return all
}

// linkTotals sums up the status of a link's partitions.
type linkTotals struct {
	byState           map[extension.MirrorState]int
	lagRecords, lagMs int64
	lagUnknown        int
	// kept counts the partitions whose source was deleted. They have no lag, and must raise no alert.
	kept int
}

func (t *linkTotals) add(s *extension.MirrorPartition, isKept bool) {
	if isKept {
		t.kept++
		return
	}
	t.byState[s.State]++
	switch {
	case s.State == extension.MirrorPromoted:
		// Nothing is left to copy.
	case s.LagRecords == unknown:
		t.lagUnknown++
	default:
		t.lagRecords += s.LagRecords
		t.lagMs = max(t.lagMs, s.LagMs)
	}
}

// Collect writes the metrics of each link to sink.
func (m *Manager) Collect(sink metrics.Sink) {
	partitions, counters := m.snapshot()
	totals := map[string]*linkTotals{}
	for name := range counters {
		totals[name] = &linkTotals{byState: map[extension.MirrorState]int{}}
	}
	now := time.Now()
	for _, p := range partitions {
		if status, link := p.status(m.o.Replicas, now); totals[link] != nil {
			totals[link].add(&status, p.isKept())
		}
	}
	for name, t := range totals {
		for state, count := range t.byState {
			sink.Value(metricPartitions, float64(count), "link", name, "state", string(state))
		}
		if t.kept > 0 {
			sink.Value(metricPartitions, float64(t.kept), "link", name, "state", "kept")
		}
		sink.Value(metricLagUnknown, float64(t.lagUnknown), "link", name)
		// A sum of the known lags could be 0 while the source is lost. A broker without partitions cannot tell either.
		if t.lagUnknown == 0 && len(t.byState) > 0 {
			sink.Value(metricLagRecords, float64(t.lagRecords), "link", name)
			sink.Value(metricLagSeconds, float64(t.lagMs)/1000, "link", name)
		}
		sink.Value(metricBytes, float64(counters[name].bytes.Load()), "link", name)
		sink.Value(metricMissed, float64(counters[name].missed.Load()), "link", name)
		sink.Value(metricRebuilds, float64(counters[name].rebuilds.Load()), "link", name)
	}
}

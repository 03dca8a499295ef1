package node

import (
	"slices"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/control/balancer"
	"github.com/stelelog/stele/internal/control/quorum"
	"github.com/stelelog/stele/internal/coordinator"
	"github.com/stelelog/stele/internal/diagnosis/watch"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/replication/mirror"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/internal/server/api"
	"github.com/stelelog/stele/internal/server/clientmetrics"
	"github.com/stelelog/stele/internal/server/interbroker"
	"github.com/stelelog/stele/internal/server/lifecycle"
	"github.com/stelelog/stele/internal/server/mirrorlink"
	"github.com/stelelog/stele/internal/server/network"
	"github.com/stelelog/stele/internal/server/sharepartition"
	"github.com/stelelog/stele/internal/telemetry/metrics"
)

// catalog holds the definitions of the metrics that this package collects itself.
var catalog metrics.Catalog

var (
	metricLeaderless = catalog.Gauge("stele_offline_partitions",
		"Partitions of the whole cluster that have no leader. Reported by every broker and by the active controller.",
		"kafka.controller:type=KafkaController,name=OfflinePartitionsCount")
	metricStoppedTopics = catalog.Gauge("stele_mirror_stopped_topics",
		"Topics whose writes are held up for a promotion in another cluster, and that do not follow it yet. Absent in a "+
			"cluster that never had any.", "")
	metricEvents = catalog.Counter("stele_events_total",
		"Recorded events, by kind; `stele events` lists them.", "")
	metricEventsLost = catalog.Counter("stele_events_lost_total",
		"Events coalesced by rate limiting, or evicted before they were written to __stele_events.", "")
	metricDenials = catalog.Counter("stele_authorization_denials_total",
		"Operations denied by the authorizer, at most 16 per request. Checks that only filter a listing do not count.",
		"")
)

// Metrics describes every Stele metric that a node exports, including the per-partition ones.
func Metrics() []metrics.Metric {
	return slices.Concat(network.Metrics(), api.Metrics(), componentMetrics(), replica.PartitionMetrics())
}

// componentMetrics describes the metrics at /metrics that are not about connections and requests.
func componentMetrics() []metrics.Metric {
	return slices.Concat(quorum.Metrics(), balancer.Metrics(), lifecycle.Metrics(), replica.Metrics(), coordinator.Metrics(),
		interbroker.Metrics(), sharepartition.Metrics(), clientmetrics.Metrics(), mirror.Metrics(), mirrorlink.Metrics(),
		watch.Metrics(), catalog.Metrics())
}

// collect reports all node metrics except those of the network layer.
func (n *Node) collect(s metrics.Sink) {
	byKind, lost := n.ledger.Counts()
	for kind, count := range byKind {
		s.Value(metricEvents, float64(count), "kind", string(kind))
	}
	s.Value(metricEventsLost, float64(lost))
	s.Value(metricDenials, float64(n.security.denials.Load()))
	n.broker.counters.Collect(s)
	if !n.running.Load() {
		return
	}
	n.collectDirs(s)
	n.logFS.collect(s)
	n.collectDiskHealth(s)
	collectDiskTraffic(s)
	collectLimits(s, n.limits())
	if n.controller.peers != nil {
		n.controller.peers.Collect(s)
	}
	if n.controller.balancer != nil {
		n.controller.balancer.Collect(s)
	}
	if n.controller.host == nil {
		quorum.CollectWithoutController(s)
	} else if active := n.controller.host.Collect(s); active && n.broker.lifecycle == nil {
		// A node with both roles reports this once, from the broker's metadata.
		collectLeaderless(s, n.controller.host.Committed())
	}
	if n.broker.lifecycle != nil {
		n.broker.collect(s)
	}
}

// collect reports the metrics of the broker's components.
func (b *brokerPart) collect(s metrics.Sink) {
	b.lifecycle.Collect(s)
	collectLeaderless(s, b.lifecycle.Image())
	collectRestorable(s, b.lifecycle.Image())
	collectHandovers(s, b.lifecycle.Image())
	b.api.Collect(s)
	b.replicas.Collect(s, b.config.Int(config.MetricsMaxTopics))
	if b.tier != nil {
		collectTier(s, b.tier.Stats())
	}
	if b.points != nil {
		collectBackup(s, b.points.Status())
	}
	b.mirrors.Collect(s)
	b.links.Collect(s)
	b.watcher.Collect(s)
	b.groups.Collect(s)
	b.lag.Collect(s, b.config.Int(config.MetricsMaxLagSeries))
	b.txns.Collect(s)
	b.shares.Collect(s)
	if b.clientMetrics != nil {
		b.clientMetrics.Collect(s)
		b.metricsExporter.Collect(s)
	}
	b.shareCoordinator.Collect(s)
}

func collectLeaderless(s metrics.Sink, img *metadata.Image) {
	leaderless := 0
	for _, topic := range img.Topics().All() {
		for _, p := range topic.Partitions().All() {
			if p.Leader == metadata.NoLeader {
				leaderless++
			}
		}
	}
	s.Value(metricLeaderless, float64(leaderless))
}

func collectHandovers(s metrics.Sink, img *metadata.Image) {
	if len(img.Handovers()) == 0 {
		return
	}
	stopped := 0
	for _, topic := range img.Topics().All() {
		if slices.ContainsFunc(img.Handovers(), func(h metadata.Handover) bool { return h.Lists(topic.ID) }) {
			stopped++
		}
	}
	s.Value(metricStoppedTopics, float64(stopped))
}

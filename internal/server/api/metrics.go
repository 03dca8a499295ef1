package api

import (
	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/server/fetchsession"
	"github.com/stelelog/stele/internal/telemetry/metrics"
)

var catalog metrics.Catalog

var (
	metricSessions = catalog.Gauge("stele_fetch_sessions", "Incremental fetch sessions.",
		"kafka.server:type=FetchSessionCache,name=NumIncrementalFetchSessions")
	metricSessionSlots = catalog.Gauge("stele_fetch_session_partitions",
		"Partitions cached in incremental fetch sessions.",
		"kafka.server:type=FetchSessionCache,name=NumIncrementalFetchPartitionsCached")
	metricEvicted = catalog.Counter("stele_fetch_sessions_evicted_total",
		"Fetch sessions evicted from the cache.",
		"kafka.server:type=FetchSessionCache,name=IncrementalFetchSessionEvictionsPerSec")
	metricCalls = catalog.Counter("stele_private_calls_total",
		"Private calls that this broker has received, by call.", "")
)

// Metrics returns the metrics that BrokerAPI.Collect may emit.
func Metrics() []metrics.Metric { return catalog.Metrics() }

// Collect writes the metrics of fetch sessions and private calls to sink. It writes nothing before Open.
func (b *BrokerAPI) Collect(sink metrics.Sink) {
	if !chans.IsClosed(b.opened) {
		return
	}
	var sessions, partitions, evicted int
	for _, cache := range []*fetchsession.Cache{b.node.sessions, b.node.brokerSessions} {
		stats := cache.Stats()
		sessions += stats.Sessions
		partitions += stats.Partitions
		evicted += stats.Evicted
	}
	sink.Value(metricSessions, float64(sessions))
	sink.Value(metricSessionSlots, float64(partitions))
	sink.Value(metricEvicted, float64(evicted))
	for spec, count := range b.node.callCounts {
		sink.Value(metricCalls, float64(count.Load()), "call", spec.Name)
	}
}

// Limits returns the usage of the cache of the clients' fetch sessions, or nothing before Open.
func (b *BrokerAPI) Limits() []extension.LimitUsage {
	if !chans.IsClosed(b.opened) {
		return nil
	}
	return b.node.sessions.Limits()
}

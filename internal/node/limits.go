package node

import (
	"slices"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/control/controller"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/server/lifecycle"
	"github.com/stelelog/stele/internal/telemetry/metrics"
)

var (
	metricLimitUsed = catalog.Gauge("stele_limit_used",
		"Use of a limit, in its own unit. The label when_full is rejects, evicts or waits; only the first kind is a "+
			"problem when it is full. The page on resource limits lists them.", "")
	metricLimitMax = catalog.Gauge("stele_limit_max", "The value of stele_limit_used at which a limit is full.", "")
)

// limits returns the usage of all limits of a running node. The metrics and the status for doctor both come from it.
func (n *Node) limits() []extension.LimitUsage {
	files := n.dirs.Handles()
	limits := append(n.server.Limits(), n.http.connections.usage(), extension.LimitUsage{
		Name: "log.max.open.files", Unit: "file", WhenFull: extension.Evicts,
		Used: int64(files.Open), Limit: int64(files.Limit),
	})
	// Only the active controller's memory limits the metadata.
	if host := n.controller.host; host != nil && host.Status().Active {
		image := host.Committed()
		limits = append(limits, controller.Limits(image, lifecycle.Layers(image, n.config, n.id), n.opts.MemoryLimit)...)
	}
	if n.broker.lifecycle != nil {
		limits = append(limits, n.broker.limits()...)
	}
	return limits
}

// limits returns the usage of the limits of the broker's components.
func (b *brokerPart) limits() []extension.LimitUsage {
	limits := slices.Concat(b.api.Limits(), b.groups.Limits(), b.txns.Limits(), b.shareCoordinator.Limits(),
		b.shares.Limits())
	limits = append(limits, b.replicas.ProducerUsage(b.maxProducers(b.lifecycle.Image())))
	limits = append(limits, b.dirs.SmallSegmentUsage(b.maxSmallSegments(b.lifecycle.Image())))
	if b.registryAddress != nil {
		limits = append(limits, b.registry.Usage())
	}
	if b.clientMetrics != nil {
		limits = append(limits, b.clientMetrics.Usage(), b.metricsExporter.Usage())
	}
	return limits
}

// maxProducers returns producer.id.max.count. Its default is lowered to fit the memory limit.
func (b *brokerPart) maxProducers(image *metadata.Image) int64 {
	settings := lifecycle.Settings(image, b.config, b.id)
	return settings.LongOrAtMost(config.ProducerIDMaxCount, b.opts.MemoryLimit/producerMemory)
}

// maxSmallSegments returns log.max.small.segments. Its default is lowered to fit the memory limit.
func (b *brokerPart) maxSmallSegments(image *metadata.Image) int64 {
	settings := lifecycle.Settings(image, b.config, b.id)
	return settings.LongOrAtMost(config.LogMaxSmallSegments, b.opts.MemoryLimit/smallSegmentMemory)
}

func collectLimits(s metrics.Sink, limits []extension.LimitUsage) {
	for _, l := range limits {
		s.Value(metricLimitUsed, float64(l.Used), "limit", l.Name, "when_full", string(l.WhenFull))
		s.Value(metricLimitMax, float64(l.Limit), "limit", l.Name, "when_full", string(l.WhenFull))
	}
}

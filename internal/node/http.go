package node

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/node/datadir"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/internal/telemetry/metrics"
)

// httpPart serves http.listen: metrics, health checks, profiles and the web console. It also serves schema.registry.listen.
type httpPart struct {
	*shared
	security *securityPart
	broker   *brokerPart

	endpoint         *metrics.Endpoint // nil if the node serves no HTTP
	registryEndpoint *metrics.Endpoint // nil unless the node listens for clients of the schema registry
	connections      connectionLimit   // of both endpoints
	logins           loginCache
	checkingPassword chan struct{}     // a lock, held while a client's password is verified
	waitingForLogin  [64]chan struct{} // locks, one of which is taken before checkingPassword
	caughtUp         atomic.Bool       // see serveInSync
}

// Readiness conditions reported by /readyz.
const (
	readyStarted  = "start"
	readyMetadata = "metadata directory"
	readyDisk     = "disk"
	readyBroker   = "broker"
	readyCluster  = "cluster"
	readyVoter    = "voter"
)

// start serves metrics, health checks and profiles, unless http.listen is empty. It runs early, so that /readyz
// can report startup progress. collect reports the metrics of the node's components.
func (h *httpPart) start(collect func(metrics.Sink)) error {
	h.readiness = metrics.NewReadiness(readyStarted, datadir.StillStarting)
	addr := h.config.String(config.HTTPListen)
	if addr == "" {
		return nil
	}
	gauges := metrics.NewRegistry()
	gauges.Register(h.server.Collect)
	gauges.Register(collect)
	gauges.Register(h.security.collectCertificates)
	pages := metrics.Handler(gauges, h.readiness)
	pages.HandleFunc("GET /readyz/in-sync", h.serveInSync)
	if h.opts.Profiles != nil {
		pages.Handle("/debug/pprof/", h.forAdministrators(h.opts.Profiles))
	}
	pages.Handle("GET /metrics/partitions", metrics.LimitScrapes(http.HandlerFunc(h.partitionMetrics)))
	if err := h.mountConsole(pages); err != nil {
		return err
	}
	endpoint, err := metrics.Start(h.listenSocket, addr, pages)
	if errors.Is(err, syscall.EADDRINUSE) && !h.config.IsSet(config.HTTPListen) {
		// Kafka configurations for several nodes on one machine do not set http.listen, and must still start.
		h.logger.Warn("no console, metrics or health checks: the default address is in use; set http.listen",
			"address", addr)
		return nil
	}
	if errors.Is(err, syscall.EADDRINUSE) {
		return fmt.Errorf("http.listen: %s is in use by another process; stop it, or give this node another with "+
			"--set http.listen=host:port (empty: none)", addr)
	}
	if err != nil {
		return err
	}
	h.endpoint = endpoint
	h.stopWithNode(endpoint)
	return nil
}

func (h *httpPart) stopWithNode(endpoint *metrics.Endpoint) {
	h.onStop(func() {
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		if err := endpoint.Stop(ctx); err != nil {
			h.logger.Warn("HTTP shutdown timed out; closing active requests", "cause", err)
		}
	})
}

// partitionMetrics serves /metrics/partitions?topic=NAME. Per-partition series are kept out of /metrics so that its
// size does not grow with the partition count.
func (h *httpPart) partitionMetrics(w http.ResponseWriter, r *http.Request) {
	topic := r.URL.Query().Get("topic")
	if topic == "" {
		http.Error(w, "name a topic: /metrics/partitions?topic=NAME", http.StatusBadRequest)
		return
	}
	if !h.running.Load() || h.broker.lifecycle == nil {
		http.Error(w, "this node is not a broker, or is still starting", http.StatusServiceUnavailable)
		return
	}
	described := h.broker.replicas.DescribeTopic(topic)
	if len(described) == 0 {
		http.Error(w, fmt.Sprintf("no partition of topic %q is on this node", topic), http.StatusNotFound)
		return
	}
	gauges := metrics.NewSubset()
	gauges.Register(func(s metrics.Sink) { replica.CollectPartitions(s, topic, described) })
	gauges.Handler().ServeHTTP(w, r)
}

package node

import (
	"context"
	"fmt"
	"log/slog"
	"math"
	"net"
	"strconv"
	"time"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// Run starts a node and serves until ctx is done, then shuts it down and returns nil. It returns an error if the node
// cannot start or fails.
func Run(ctx context.Context, c *config.Broker, logger *slog.Logger, opts Options) error {
	started := time.Now()
	n, err := Start(ctx, c, logger, opts)
	if err != nil && ctx.Err() != nil {
		return nil // stopped while starting
	}
	if err != nil {
		return err
	}
	if err := n.Ready(ctx); err != nil {
		n.Kill()
		if ctx.Err() != nil {
			return nil // stopped while starting
		}
		return err
	}
	n.logListeners()
	if isLimited := n.opts.MemoryLimit < math.MaxInt64; isLimited {
		logger.Info("sizing the memory budgets from the available memory", "memory", humanize.Bytes(n.opts.MemoryLimit))
	}
	n.broker.warnOfOverriddenSettings()
	n.security.warnOfMissingUsers()

	failed := make(<-chan error)
	if n.broker.lifecycle != nil {
		failed = n.broker.lifecycle.Failed()
	}
	for joined := n.controller.joined; ; joined = nil {
		select {
		case <-joined:
			took := time.Since(started).Round(time.Millisecond)
			logger.Info("ready", "cluster", n.data.ClusterID, "node", n.id, "took", took.String())
			if opts.OnReady != nil {
				opts.OnReady(n)
			}
			continue
		case <-ctx.Done():
			logger.Info("stopping")
			n.Stop()
			logger.Info("stopped")
			return nil
		case err = <-n.failed:
		case err = <-failed:
		}
		n.Kill()
		if n.broker.lifecycle != nil {
			n.broker.lifecycle.ReportFailure(err)
		}
		return err
	}
}

// ConsoleURL returns the address of the web console, or "" if this node serves none.
func (n *Node) ConsoleURL() string {
	if n.HTTPAddr() == nil || n.broker.lifecycle == nil || !n.http.hasConsole() {
		return ""
	}
	return n.http.localURL(n.http.endpoint) + "/"
}

// RegistryURL returns the address of the schema registry for a client on this host, or "" if this node listens for none.
func (n *Node) RegistryURL() string {
	if n.http.registryEndpoint == nil {
		return ""
	}
	return n.http.localURL(n.http.registryEndpoint)
}

// logListeners logs the bound and advertised addresses, and records an event for each advertised address that is
// unreachable from this node.
func (n *Node) logListeners() {
	for _, endpoint := range n.advertised() {
		addr := net.JoinHostPort(endpoint.Host, strconv.Itoa(int(endpoint.Port)))
		n.logger.Info("listener", "name", endpoint.Name, "bound", fmt.Sprint(n.server.Addr(endpoint.Name)),
			"advertised", addr)
		conn, err := net.DialTimeout("tcp", addr, time.Second)
		if err != nil {
			n.ledger.Record(n.logger, events.Entry{
				Reason: events.ListenerUnreachable, Cause: err.Error(),
				Info: events.BrokerInfo{Broker: n.id, Listener: endpoint.Name, Address: addr},
			})
			continue
		}
		conn.Close()
	}
	if addr := n.HTTPAddr(); addr != nil {
		n.logger.Info("http", "bound", addr.String(), "paths", "/readyz /livez /metrics /debug/pprof/")
	}
	if url := n.ConsoleURL(); url != "" {
		n.logger.Info("console", "url", url)
	}
	if url := n.RegistryURL(); url != "" {
		n.logger.Info("schema registry", "url", url)
	}
	for _, l := range n.config.ControllerListeners() {
		n.logger.Info("controller listener", "name", l.Name, "bound", fmt.Sprint(n.server.Addr(l.Name)))
	}
}

// warnOfOverriddenSettings logs the static settings that a cluster-wide dynamic value overrides. min.insync.replicas
// gets such a value automatically at the cluster's first start (KIP-966).
func (b *brokerPart) warnOfOverriddenSettings() {
	if b.lifecycle == nil {
		return
	}
	cluster, ok := b.lifecycle.Image().ConfigResources().Get(metadata.ConfigResource{Type: metadata.ResourceBroker})
	if !ok {
		return
	}
	for name, value := range cluster.All() {
		if given, ok := b.config.Given(name); ok && given != value {
			b.logger.Warn("static setting is overridden by a cluster-wide value", "name", name,
				"fix", "stele config set --all-brokers "+name+"=VALUE")
		}
	}
}

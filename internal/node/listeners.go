package node

import (
	"context"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/wire"
	"github.com/stelelog/stele/internal/server/api"
	"github.com/stelelog/stele/internal/server/network"
	"github.com/stelelog/stele/internal/telemetry/activity"
)

// listen binds every listener. Requests wait until the role that handles them is ready.
func (n *Node) listen() error {
	opts := network.Options{
		Logger: n.logger, Ledger: n.ledger, ClusterID: n.data.ClusterID, NodeID: n.id, Features: n.features,
		Authorizer:    n.security.authorizer,
		Requests:      requestLimits(n.config.Values(), n.opts.MemoryLimit),
		MaxIdle:       n.config.Duration(config.ConnectionsMaxIdleMs),
		WriteTimeout:  writeTimeout(n.config.Duration(config.ConnectionsMaxIdleMs)),
		Limits:        new(config.Layers{Static: n.config}.ConnectionLimits()),
		MaxSockets:    maxSockets(n.config.Int(config.LogMaxOpenFiles), handleLimit()),
		ReceiveBuffer: n.config.Values().SocketBuffer(config.SocketReceiveBufferBytes),
		SendBuffer:    n.config.Values().SocketBuffer(config.SocketSendBufferBytes),
		Listen:        n.opts.Listen,

		AuthenticationTimeout:     n.config.Duration(config.ConnectionAuthenticationTimeoutMs),
		FailedAuthenticationDelay: n.config.Duration(config.ConnectionFailedAuthenticationDelayMs),
		Quotas:                    n.quotaOptions(),
	}
	if n.config.HasRole("broker") {
		n.broker.api = api.NewBrokerAPI()
		n.broker.api.SetSessionLimits(sessionLimits(n.config.Values(), n.opts.MemoryLimit))
		n.broker.activity = activity.NewRecorder(time.Now())
		opts.Activity = n.broker.activity
		opts.IsBroker = n.broker.api.IsBroker
		opts.CheckClient = n.broker.api.CheckClient
		opts.PingReply, opts.Clock = n.broker.api.PingReply, n.ownTime
		opts.MayLogInLater = n.broker.api.MayLogInLater
		opts.Handlers = append(opts.Handlers, n.broker.api.Handlers(n.receivesClientMetrics())...)
		for _, l := range n.config.ClientListeners() {
			opts.Listeners = append(opts.Listeners, n.listener(l, wire.ScopeBroker))
		}
		n.onStop(n.broker.api.Close)
	}
	if n.config.HasRole("controller") {
		if err := n.controller.connectControllers(); err != nil {
			return err
		}
		opts.Handlers = append(opts.Handlers, api.QuorumPeer(n.controller.peers.Serve))
		n.controller.api = api.NewControllerAPI(n.data.ClusterID)
		opts.OnPeerClosed = n.controller.api.PeerClosed
		n.onStop(n.controller.api.Close)
		opts.Handlers = append(opts.Handlers, n.controller.api.Handlers()...)
		for _, l := range n.config.ControllerListeners() {
			opts.Listeners = append(opts.Listeners, n.listener(l, wire.ScopeController))
		}
	}
	opts.GuaranteedConnections = n.opts.MemoryLimit / guaranteedConnectionMemory
	opts.MaxSockets = min(opts.MaxSockets, int(n.opts.MemoryLimit/connectionMemory))
	opts.CollectGarbage = n.opts.CollectGarbage
	n.server = network.New(opts)
	if err := n.server.Start(); err != nil {
		return err
	}
	n.watchMemory()
	if n.controller.peers != nil {
		n.controller.peers.SetEndpoints(n.addresses.ControllerEndpoints())
	}
	n.onStop(func() {
		drain, cancel := context.WithTimeout(context.Background(), 5*time.Second)
		defer cancel()
		if err := n.server.Shutdown(drain); err != nil {
			n.logger.Warn("shutdown timed out; closing active connections", "cause", err)
		}
	})
	return nil
}

func (n *Node) listener(l config.Listener, scope wire.Scope) network.Listener {
	listener := network.Listener{
		Name: l.Name, Address: l.Address(), Scope: scope, Security: n.security.secured(l.Name),
		Dedicated: l.Name == n.config.InterBrokerListener() && len(n.config.ClientListeners()) > 1,
	}
	if scope == wire.ScopeBroker { // controllers must authenticate each other before they can read any metadata
		listener.Configured = n.broker.serving
	}
	if scope == wire.ScopeController && listener.Security != nil && listener.Security.Server().TLS != nil {
		listener.NodeSecurity = n.security.secured(n.security.certificateListener())
	}
	return listener
}

// features returns the supported and finalized features for ApiVersions.
func (n *Node) features() network.Features {
	var shown network.Features
	// A Kafka leader adds a voter only if that supports the quorum's kraft.version. This controller could never vote
	// there, and the leader would count its broker's fetches as acknowledgements.
	withoutVote := n.image.Load() != nil && n.controller.host != nil && !n.controller.host.Status().Voting
	for _, f := range metadata.SupportedFeatures() {
		if f.Name == metadata.FeatureKRaftVersion && withoutVote {
			continue
		}
		supported := kmsg.NewApiVersionsResponseSupportedFeature()
		supported.Name, supported.MinVersion, supported.MaxVersion = f.Name, f.Min, f.Max
		shown.Supported = append(shown.Supported, supported)
	}
	image := metadata.EmptyImage()
	if newest := n.image.Load(); newest != nil {
		image = (*newest)()
		if n.controller.host != nil && n.controller.host.KRaftVersion() > image.Feature(metadata.FeatureKRaftVersion) {
			// set by a control record
			finalized := kmsg.NewApiVersionsResponseFinalizedFeature()
			finalized.Name, finalized.MinVersionLevel, finalized.MaxVersionLevel =
				metadata.FeatureKRaftVersion, n.controller.host.KRaftVersion(), n.controller.host.KRaftVersion()
			shown.Finalized = append(shown.Finalized, finalized)
		}
	}
	shown.FinalizedEpoch = image.Offset()
	for name, level := range image.Features().All() {
		finalized := kmsg.NewApiVersionsResponseFinalizedFeature()
		finalized.Name, finalized.MinVersionLevel, finalized.MaxVersionLevel = name, level, level
		shown.Finalized = append(shown.Finalized, finalized)
	}
	return shown
}

// writeTimeout returns how long a response write may stall: 30 seconds, or the idle timeout if that is shorter.
func writeTimeout(idle time.Duration) time.Duration {
	if idle <= 0 {
		return 0 // use the server's default
	}
	return min(idle, 30*time.Second)
}

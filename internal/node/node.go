package node

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/control/quorum"
	"github.com/stelelog/stele/internal/coordinator"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/wire"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/server/api"
	"github.com/stelelog/stele/internal/server/clientmetrics"
	"github.com/stelelog/stele/internal/server/lifecycle"
	"github.com/stelelog/stele/internal/server/network"
	"github.com/stelelog/stele/internal/server/sharepartition"
	"github.com/stelelog/stele/internal/storage/diskspace"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/storage/tier"
	"github.com/stelelog/stele/internal/telemetry/events"
	"github.com/stelelog/stele/internal/telemetry/metrics"
)

// Node is a running broker, controller or both. It connects the components and orders their startup and shutdown.
type Node struct {
	config *config.Broker
	fs     vfs.FS
	opts   Options
	logger *slog.Logger
	id     int32

	dialers          dialers
	plan             *directoryPlan
	takeover         *takeover // nil unless Apache Kafka last used the directories
	incarnation      kafka.UUID
	initialVoters    []quorum.Voter   // of a dynamic quorum that is not formed yet
	unstarted        bool             // the metadata directory is in Kafka's format, and nothing has run on it
	bootstrap        quorum.Bootstrap // of a newly formatted cluster
	server           *network.Server
	controllerAPI    *server.ControllerAPI
	peers            *quorum.PeerTransport // nil without the controller role
	brokerAPI        *server.BrokerAPI
	host             *quorum.Host
	dirs             *log.Dirs
	replicas         *replica.Manager
	tier             *tier.Manager // nil without tiered storage
	groups           *coordinator.Runtime
	txns             *coordinator.Transactions
	txnChannel       *broker.TxnChannel
	shares           *sharefetch.Manager
	shareCoordinator *coordinator.Shares
	clientMetrics    *clientmetrics.Receiver // nil without client telemetry
	metricsExporter  *clientmetrics.Exporter
	shareChannel     *broker.ShareChannel
	lag              *broker.LagMonitor
	broker           *broker.Broker
	failed           chan error
	events           replica.Events
	ledger           *ledger.Ledger
	stopLedgerWriter func() // flushes and stops the event writer; nil if none runs
	closers          []func()
	quotaHosts       quotaHosts
	// image supplies the finalized features to ApiVersions, which is served during startup. It is nil until a role has
	// started.
	image atomic.Pointer[func() *metadata.Image]

	authorizer security.Authorizer // never nil once the listeners are open
	acls       aclSources
	denials    atomic.Int64

	security         listenerSecurity
	serving          chan struct{} // closed when the broker starts to serve clients
	checkingPassword chan struct{} // a lock, held while an HTTP client's password is verified

	http      *telemetry.Endpoint
	readiness *telemetry.Readiness
	running   atomic.Bool // set once all components are assigned
	caughtUp  atomic.Bool // see serveInSync

	joined        chan struct{} // closed when the node first becomes a voter; immediately on a broker-only node
	repairsLogged []string      // by warnOfTooFewReplicas
	// minQuorumEpoch is the content of minQuorumEpochName. Once the broker runs, only publish uses it.
	minQuorumEpoch int32
}

// Start binds the listeners, opens or formats the directories, and starts the configured roles. Errors in ports,
// directories and settings are detected before anything changes on disk. ctx bounds only the startup. Call Ready to
// begin serving clients, and Stop or Kill to release the node.
func Start(ctx context.Context, c *config.Broker, logger *slog.Logger, opts Options) (*Node, error) {
	opts = opts.withDefaults()
	n := &Node{
		config: c, fs: opts.FS, opts: opts, id: int32(c.Int("node.id")),
		incarnation: kafka.NewUUID(rand.Reader), failed: make(chan error, 1),
	}
	// Clients read the ledger's ID in every event, so it must not be the incarnation ID; see wire.BrokerIdentity.
	n.ledger = ledger.New(n.id, kafka.NewUUID(rand.Reader).String())
	n.logger = n.ledger.Logger(logger)
	if err := n.start(ctx); err != nil {
		n.Kill()
		if errors.Is(err, errNewDirectoryID) { // at most once, because the directory now has quorum state
			return Start(ctx, c, logger, opts)
		}
		return nil, err
	}
	return n, nil
}

func (n *Node) start(ctx context.Context) (err error) {
	c := n.config
	n.joined = make(chan struct{})
	n.serving, n.checkingPassword = make(chan struct{}), make(chan struct{}, 1)
	if err := n.configureAuthorizer(); err != nil {
		return err
	}
	if err := n.planFormat(); err != nil {
		return err
	}
	if err := n.loadSecurity(); err != nil {
		return err
	}
	if n.takeover, err = n.checkTakeover(ctx); err != nil {
		return err
	}
	defer n.takeover.release()
	if err := n.listen(); err != nil {
		return err
	}
	if err := n.listenHTTP(); err != nil {
		return err
	}
	if err := n.takeOver(); err != nil {
		return err
	}
	if err := n.openDirectories(); err != nil {
		return err
	}
	if c.HasRole("controller") {
		if err := n.startQuorum(ctx); err != nil {
			return err
		}
	} else {
		close(n.joined)
	}
	if c.HasRole("broker") {
		if err := n.startBroker(); err != nil {
			return err
		}
	}
	n.started()
	return nil
}

// onStop registers the cleanup for a startup step. Kill runs the cleanups in reverse order.
func (n *Node) onStop(f func()) { n.closers = append(n.closers, f) }

// Kill closes all components in reverse order of startup, without a controlled shutdown. It still flushes the logs; to
// simulate a crash, disconnect Options.FS and the network first.
func (n *Node) Kill() {
	for i := len(n.closers) - 1; i >= 0; i-- {
		n.closers[i]()
	}
	n.closers = nil
}

// listen binds every listener. Requests wait until the role that handles them is ready.
func (n *Node) listen() error {
	opts := network.Options{
		Logger: n.logger, ClusterID: n.plan.ClusterID, NodeID: n.id, Features: n.features,
		Authorizer: n.authorizer,
		MaxRequest: n.config.Int("socket.request.max.bytes"), RequestMemory: n.memory().requests,
		MaxIdle:       n.config.Duration("connections.max.idle.ms"),
		WriteTimeout:  writeTimeout(n.config.Duration("connections.max.idle.ms")),
		Limits:        new(config.Layers{Static: n.config}.ConnectionLimits()),
		MaxSockets:    maxSockets(n.config.Int("log.max.open.files"), handleLimit()),
		ReceiveBuffer: n.config.Values().SocketBuffer("socket.receive.buffer.bytes"),
		SendBuffer:    n.config.Values().SocketBuffer("socket.send.buffer.bytes"),
		Listen:        n.opts.Listen,

		AuthenticationTimeout:     n.config.Duration("connection.authentication.timeout.ms"),
		FailedAuthenticationDelay: n.config.Duration("connection.failed.authentication.delay.ms"),
		Quotas:                    n.quotaOptions(),
	}
	if n.config.HasRole("broker") {
		n.brokerAPI = server.NewBrokerAPI()
		opts.IsBroker = n.brokerAPI.IsBroker
		opts.Handlers = append(opts.Handlers, n.brokerAPI.Handlers(n.receivesClientMetrics())...)
		for _, l := range n.config.ClientListeners() {
			opts.Listeners = append(opts.Listeners, n.listener(l, wire.ScopeBroker))
		}
		n.onStop(n.brokerAPI.Close)
	}
	if n.config.HasRole("controller") {
		if err := n.connectControllers(); err != nil {
			return err
		}
		opts.Handlers = append(opts.Handlers, server.QuorumPeer(n.peers.Serve))
		n.controllerAPI = server.NewControllerAPI(n.plan.ClusterID)
		opts.OnPeerClosed = n.controllerAPI.PeerClosed
		n.onStop(n.controllerAPI.Close)
		opts.Handlers = append(opts.Handlers, n.controllerAPI.Handlers()...)
		for _, l := range n.config.ControllerListeners() {
			opts.Listeners = append(opts.Listeners, n.listener(l, wire.ScopeController))
		}
	}
	opts.MaxResponse, opts.BudgetSize = n.memory().response, n.memory().stage
	opts.MaxSockets = min(opts.MaxSockets, int(n.opts.MemoryLimit/connectionMemory))
	opts.CollectGarbage = n.opts.CollectGarbage
	n.server = network.New(opts)
	if err := n.server.Start(); err != nil {
		return err
	}
	if n.peers != nil {
		n.peers.SetEndpoints(n.controllerEndpoints())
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
		Name: l.Name, Address: l.Address(), Scope: scope, Security: n.secured(l.Name),
		Dedicated: l.Name == n.config.InterBrokerListener() && len(n.config.ClientListeners()) > 1,
	}
	if scope == wire.ScopeBroker { // controllers must authenticate each other before they can read any metadata
		listener.Configured = n.serving
	}
	return listener
}

// openDirectories locks the data directories, then formats those that are new.
func (n *Node) openDirectories() error {
	if err := n.plan.RemoveStaleMarkers(n.fs); err != nil {
		return err
	}
	dirs, err := log.OpenDirs(log.DirsOptions{
		FS: n.fs, Paths: n.config.LogDirs(), RecoveryThreads: n.config.Int("num.recovery.threads.per.data.dir"),
		Logger:       n.logger,
		OnEvent:      func(e log.Event) { n.replicaEvents().LogEvent(e) },
		OnOffline:    func(dir string, cause error) { n.directoryOffline(dir, cause) },
		Failed:       n.plan.Failed,
		MaxOpenFiles: maxOpenFiles(n.config.Int("log.max.open.files"), handleLimit()),
		Limits: diskspace.Limits{
			Soft: n.config.Long("log.dir.soft.limit.bytes"), Reserve: n.config.Long("log.dir.reserve.bytes"),
		},
	})
	if err != nil {
		n.plan.RemoveMissing(n.fs)
		return err
	}
	n.dirs = dirs
	n.plan.Exclude(dirs.Offline())
	n.onStop(func() {
		// If the broker never registered, the previous clean shutdown epoch remains valid.
		if err := dirs.Close(context.Background(), n.cleanBrokerEpoch()); err != nil {
			n.logger.Warn("log directories were not closed cleanly", "cause", err)
		}
	})
	var format func(string, kafka.UUID) error
	if n.config.HasRole("controller") {
		format = n.formatQuorum
	}
	fresh := n.plan.FormatsQuorum()
	if err := n.plan.Apply(n.fs, format); err != nil {
		n.plan.Undo(n.fs)
		dirs.Abandon()
		n.plan.RemoveMissing(n.fs)
		return err
	}
	if fresh {
		n.logger.Info("formatted data directories", "cluster", n.plan.ClusterID, "node", n.id,
			"metadataDir", n.plan.MetadataDir)
	}
	return nil
}

// cleanBrokerEpoch returns the previous run's broker epoch if it shut down cleanly, and otherwise -1.
func (n *Node) cleanBrokerEpoch() int64 {
	if epoch, ok := n.dirs.CleanBrokerEpoch(); ok {
		return epoch
	}
	return -1
}

// bound returns a listener as it is advertised: with the bound port for port 0, and the host name for a wildcard.
func (n *Node) bound(l config.Listener) config.Listener {
	if l.Port == 0 && n.server != nil {
		if addr, ok := n.server.Addr(l.Name).(*net.TCPAddr); ok {
			l.Port = uint16(addr.Port)
		}
	}
	if l.Wildcard() {
		l.Host = hostName()
	}
	return l
}

// ownBroker returns the node ID if the node has the broker role, and otherwise -1.
func (n *Node) ownBroker() int32 {
	if n.config.HasRole("broker") {
		return n.id
	}
	return -1
}

func (n *Node) fail(err error) {
	select {
	case n.failed <- err:
	default:
	}
}

// features returns the supported and finalized features for ApiVersions.
func (n *Node) features() network.Features {
	var shown network.Features
	// A Kafka leader adds a voter only if that supports the quorum's kraft.version. This controller could never vote
	// there, and the leader would count its broker's fetches as acknowledgements.
	withoutVote := n.image.Load() != nil && n.host != nil && !n.host.Status().Voting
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
		if n.host != nil && n.host.KRaftVersion() > image.Feature(metadata.FeatureKRaftVersion) {
			// set by a control record
			finalized := kmsg.NewApiVersionsResponseFinalizedFeature()
			finalized.Name, finalized.MinVersionLevel, finalized.MaxVersionLevel =
				metadata.FeatureKRaftVersion, n.host.KRaftVersion(), n.host.KRaftVersion()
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

// Ready waits until the broker is unfenced, then starts serving client requests. A controller-only node waits for a
// quorum leader. Call it once; after an error the node must still be stopped.
func (n *Node) Ready(ctx context.Context) error {
	if n.broker == nil {
		if err := n.host.WaitLed(ctx); err != nil {
			return err
		}
		n.readiness.Met(readyStarted)
		return nil
	}
	if err := n.awaitQuorum(ctx); err != nil {
		return err
	}
	if err := n.broker.Ready(ctx); err != nil {
		return err
	}
	for _, l := range n.security.listeners {
		n.reloadListener(l) // dynamic settings must apply before the first request is served
	}
	close(n.serving)
	n.brokerAPI.Open(server.Node{
		ID: n.id, ClusterID: n.plan.ClusterID, Config: n.config, Broker: n.broker, Replicas: n.replicas,
		Groups: n.groups, Txns: n.txns, Txn: n.txnChannel, Tier: n.tier,
		Shares: n.shares, ShareCoordinator: n.shareCoordinator, ShareChannel: n.shareChannel,
		Ledger: n.ledger, Logger: n.logger, LogLevel: n.opts.LogLevel, SessionMemory: int(n.memory().sessions),
		CheckSecurity: n.checkSecurityChange, Status: n.addStatus, ClientMetrics: n.clientMetrics,
	})
	if n.config.Bool("ledger.topic.enable") {
		n.startLedgerWriter()
	}
	n.startSnapshots()
	n.readiness.Met(readyStarted)
	return nil
}

// Stop performs a controlled shutdown, if enabled, and then closes all components. Client connections stay open until
// the replicas have closed, so that clients are redirected to the new leaders.
func (n *Node) Stop() {
	n.readiness.NotMet(readyStarted, "the node is stopping")
	if n.stopLedgerWriter != nil {
		n.stopLedgerWriter() // flush events while their topic still has a leader
	}
	if n.broker != nil && n.config.Bool("controlled.shutdown.enable") {
		if err := n.broker.ControlledShutdown(context.Background()); err != nil {
			n.logger.Warn("controlled shutdown failed; stopping anyway", "cause", err)
		}
		n.awaitBrokersAsOnlyVoter()
	}
	n.saveMetadata()
	n.Kill()
}

func (n *Node) replicaEvents() *replica.Events { return &n.events }

// directoryOffline is called when log.Dirs takes a directory offline. The replica manager stops its partitions and then
// calls directoryFailed.
func (n *Node) directoryOffline(dir string, cause error) {
	if n.replicas != nil {
		n.replicas.DirectoryOffline(dir, cause)
	}
}

func (n *Node) directoryFailed(dir string, cause error) {
	n.logger.Error("log directory failed", "dir", dir, "cause", cause)
	if len(n.dirs.Online()) == 0 || dir == n.plan.MetadataDir {
		n.readiness.NotMet(readyMetadata, "has failed")
		n.fail(fmt.Errorf("log directory %s failed: %w", dir, cause))
		return
	}
	var offline [][16]byte
	for _, path := range n.dirs.Offline() {
		if id, known := n.plan.IDs[path]; known {
			offline = append(offline, id)
		}
	}
	if n.broker != nil {
		n.broker.SetOfflineDirs(offline)
	}
}

// writeTimeout returns how long a response write may stall: 30 seconds, or the idle timeout if that is shorter.
func writeTimeout(idle time.Duration) time.Duration {
	if idle <= 0 {
		return 0 // use the server's default
	}
	return min(idle, 30*time.Second)
}

// zeroAsDisabled maps a configured 0 to -1, because component options treat 0 as their default.
func zeroAsDisabled[T int | time.Duration](n T) T {
	if n == 0 {
		return -1
	}
	return n
}

// Wait blocks until the node fails and returns the cause, or returns nil when ctx is done. It does not stop the node.
func (n *Node) Wait(ctx context.Context) error {
	var failed <-chan error
	if n.broker != nil {
		failed = n.broker.Failed()
	}
	select {
	case err := <-n.failed:
		return err
	case err := <-failed:
		return err
	case <-ctx.Done():
		return nil
	}
}

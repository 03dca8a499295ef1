package node

import (
	"cmp"
	"context"
	"maps"
	"time"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/coordinator"
	"github.com/stelelog/stele/internal/coordinator/txn"
	"github.com/stelelog/stele/internal/diagnosis/watch"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/node/datadir"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/replication/mirror"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/internal/server/api"
	"github.com/stelelog/stele/internal/server/clientmetrics"
	"github.com/stelelog/stele/internal/server/interbroker"
	"github.com/stelelog/stele/internal/server/lifecycle"
	"github.com/stelelog/stele/internal/server/mirrorlink"
	"github.com/stelelog/stele/internal/server/restorepoint"
	"github.com/stelelog/stele/internal/server/schemalog"
	"github.com/stelelog/stele/internal/server/sharepartition"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/storage/tier"
	"github.com/stelelog/stele/internal/telemetry/activity"
)

// brokerPart runs the broker role: it creates the replica manager and the coordinators, and passes each metadata image
// to them. Without that role all its components are nil.
type brokerPart struct {
	*shared
	security   *securityPart
	controller *controllerPart
	// nodeLimits returns the usage of the limits of all parts, for the status.
	nodeLimits func() []extension.LimitUsage

	lifecycle *lifecycle.Broker // registers, sends heartbeats and fetches the metadata
	api       *api.BrokerAPI
	serving   chan struct{} // closed when the broker starts to serve clients

	activity *activity.Recorder // of the clients

	replicas *replica.Manager
	counters replica.Counters
	applier  applier               // runs applyToLogs
	tier     *tier.Manager         // nil without tiered storage
	points   *restorepoint.Service // nil unless the broker may write to a store
	mirrors  *mirror.Manager       // copies the records of mirrored topics
	links    *mirrorlink.Runner    // copies everything else

	mirrorPoints *mirror.PointKeeper       // has the restore points of this cluster's links
	linkNeeds    *restorepoint.NeedsKeeper // has what the links of other clusters need

	state            coordinatorMemory
	groups           *coordinator.Runtime
	lag              *interbroker.LagMonitor
	txns             *coordinator.Transactions
	txnChannel       *interbroker.TxnChannel
	shares           *sharepartition.Manager
	shareCoordinator *coordinator.Shares
	shareChannel     *interbroker.ShareChannel

	schemaLog *schemalog.Log
	registry  Registry // nil if it is not linked
	// registryAddress is nil if the registry is off. It is set before the broker starts.
	registryAddress *extension.RegistryAddress

	watcher      *watch.Watcher
	stopWatching func() // nil until the broker serves clients

	clientMetrics   *clientmetrics.Receiver // nil without client telemetry
	metricsExporter *clientmetrics.Exporter

	stopLedgerWriter func()   // flushes and stops the event writer; nil if none runs
	repairsLogged    []string // by warnOfTooFewReplicas
}

// controllers returns the addresses at which the broker looks for the active controller.
func (b *brokerPart) controllers() ([]lifecycle.Controller, error) {
	controllers, err := b.configuredControllers()
	if err != nil {
		return nil, err
	}
	if len(b.config.List(config.ControllerQuorumVoters)) == 0 && b.controller.host != nil {
		// The node's own controller is always a candidate, even if the bootstrap list omits it.
		// Use the bound address, because the advertised one need not be reachable from this machine.
		own := b.server.Addr(b.config.ControllerListeners()[0].Name)
		controllers = append(controllers, lifecycle.Controller{ID: b.id, Addr: own.String()})
	}
	return controllers, nil
}

// start creates the components, and starts to register with the controller.
func (b *brokerPart) start() error {
	controllers, err := b.controllers()
	if err != nil {
		return err
	}
	if err := b.data.ReadMinQuorumEpoch(); err != nil {
		return err
	}
	paths := map[kafka.UUID]string{}
	var ids [][16]byte
	for _, path := range b.dirs.Online() {
		id := b.data.IDs[path]
		paths[id] = path
		ids = append(ids, id)
	}
	if err := b.openTier(); err != nil {
		return err
	}
	b.mirrorPoints = mirror.OpenPointKeeper(b.fs, b.data.MetadataDir, b.logger)
	b.startReplicas(paths)
	b.linkNeeds = restorepoint.OpenNeedsKeeper(b.fs, b.data.MetadataDir, b.logger, b.replicas.SetLinkNeeds)
	b.onStop(b.closeTier)
	b.startMirrorCopying()
	b.state.configure(b.config.Values(), b.opts.MemoryLimit)
	b.state.logRejections(b.logger)
	b.startGroups()
	previous := datadir.CleanBrokerEpoch(b.dirs)
	b.lifecycle = lifecycle.New(lifecycle.Options{
		NodeID: b.id, ClusterID: b.data.ClusterID, IncarnationID: b.incarnation,
		Rack:       b.config.String(config.BrokerRack),
		Advertised: b.advertised(),
		Features:   metadata.SupportedFeatures(), LogDirIDs: ids, MetadataDirID: b.data.IDs[b.data.MetadataDir],
		PreviousBrokerEpoch: previous, MinQuorumEpoch: b.data.MinQuorumEpoch(),
		Controllers: controllers, ControllerDialer: b.security.dialers.controller,
		BrokerDialer:         b.security.dialers.interBroker,
		InterBrokerListener:  b.config.InterBrokerListener(),
		HeartbeatInterval:    b.config.Duration(config.BrokerHeartbeatIntervalMs),
		RegistrationTimeout:  b.config.Duration(config.InitialBrokerRegistrationTimeoutMs),
		QuorumRequestTimeout: b.config.Duration(config.ControllerQuorumRequestTimeoutMs),
		ShutdownTimeout:      30 * time.Second,
		LogDirFailureTimeout: b.config.Duration(config.LogDirFailureTimeoutMs),
		Publish:              b.publish, OnHealthChange: b.setReadiness, FullDirectories: b.fullDirectories,
		LeaderlessLogs: b.replicas.LeaderlessLogs, OnCandidates: b.replicas.SetCandidates, Logger: b.logger,
		SampleLoad: b.loadSampler(), OnIsolationChange: b.isolationChanged, LatestConnection: b.server.LatestConnection,
		Clocks: &b.clocks,
		ElectsUncleanly: func(image *metadata.Image, topic string) bool {
			return lifecycle.ElectsUncleanly(image, b.config, b.id, topic)
		},
	})
	b.api.SetBroker(b.lifecycle)
	b.startTransactions()
	b.startShareGroups()
	b.startClientMetrics()
	b.startMirrorLinks()
	b.openSchemaRegistry()
	b.openWatcher()
	b.lag = interbroker.NewLagMonitor(b.lifecycle, b.config.InterBrokerListener(), b.groups.Positions)
	b.onStop(b.lag.Close)
	b.image.Store(new(b.lifecycle.Image))
	b.controller.observe.Store(new(b.lifecycle.Observed))
	b.applier.apply = b.applyToLogs
	b.onStop(b.applier.running.Wait)
	b.lifecycle.Start()
	b.onStop(b.lifecycle.Stop)
	return nil
}

// startReplicas creates the replica manager. paths has the online log directories by ID.
func (b *brokerPart) startReplicas(paths map[kafka.UUID]string) {
	b.replicas = replica.New(replica.Options{
		BrokerID: b.id, Dirs: b.dirs, Directories: paths, Usage: b.fs.Usage, Counters: &b.counters,
		Logger: b.logger, Ledger: b.ledger, Tier: b.tier, KeptForPoint: b.mirrorPoints.Kept,
		TopicConfig: func(image *metadata.Image, topic string) replica.TopicConfig {
			c := lifecycle.TopicConfig(image, b.config, b.id, topic)
			c.Log.MaxProducers = b.maxProducers(image)
			c.Log.MaxSmallSegments = b.maxSmallSegments(image)
			if t, ok := image.Topic(topic); ok {
				c.Log.Owner = t.Owner
			}
			return c
		},
		Rates: func(image *metadata.Image) replica.Rates {
			return lifecycle.ReplicationRates(image, b.config, b.id)
		},
		MoveThreads: b.config.Int(config.NumReplicaAlterLogDirsThreads),
		Cleaner: func(image *metadata.Image) log.CleanerOptions {
			return lifecycle.CleanerConfig(image, b.config, b.id)
		},
		Scrub: func(image *metadata.Image) replica.ScrubOptions { return lifecycle.ScrubConfig(image, b.config, b.id) },
		Grace: func(image *metadata.Image) log.Grace { return lifecycle.Grace(image, b.config, b.id) },
		Peer:  func(id int32) replica.Peer { return interbroker.NewPeer(b.lifecycle, id, b.followOptions()) },

		ReplicaLagMax: b.config.Duration(config.ReplicaLagTimeMaxMs), FetchMaxBytes: b.config.Int(config.FetchMaxBytes),
		Schedule: replica.Schedule{
			HighWatermarkCheckpointInterval: b.config.Duration(config.ReplicaHighWatermarkCheckpointIntervalMs),
			CheckpointInterval:              b.config.Duration(config.LogFlushOffsetCheckpointIntervalMs),
			RetentionInterval:               b.config.Duration(config.LogRetentionCheckIntervalMs),
			ProducerExpiryInterval:          b.config.Duration(config.ProducerIDExpirationCheckIntervalMs),
			// At least 1 ms, because zero selects the default.
			InitialDelay: max(b.config.Duration(config.LogInitialTaskDelayMs), time.Millisecond),
		},
		TxnMaxTimeout:   b.config.Duration(config.TransactionMaxTimeoutMs),
		DirectoryFailed: b.directoryFailed, OnLeaderless: func() { b.lifecycle.ReportLogs() },
		Leader: b.leader, OnFollow: b.opts.Follow, Now: b.opts.Now, Clocks: &b.clocks,
		Fetchers: func(image *metadata.Image) int {
			return lifecycle.Settings(image, b.config, b.id).Int(config.NumReplicaFetchers)
		},
		FetchBackoff: zeroAsDisabled(b.config.Duration(config.ReplicaFetchBackoffMs)),
		RackAware:    b.config.String(config.ReplicaSelectorClass) == config.RackAwareReplicaSelector,
		AlterPartition: func(
			topic kafka.UUID, change partitionstate.AlterPartition,
			done func(partitionstate.AlterOutcome, partitionstate.LeaderAndISR),
		) {
			b.lifecycle.AlterPartition(topic, change, done)
		},
		VerifyTxn: func(ctx context.Context, v replica.TxnVerification) []error {
			return b.txnChannel.VerifyProduce(ctx, v)
		},
		DirectoryAssigned: func(topic kafka.UUID, partition int32, dir kafka.UUID) {
			b.lifecycle.ReportDirectory(topic, partition, dir)
		},
	})
	b.loadArrivals() // before any replica leads, because the size of a gap depends on them
	b.onStop(func() {
		epoch := datadir.CleanBrokerEpoch(b.dirs)
		if b.lifecycle != nil && b.lifecycle.Epoch() >= 0 {
			epoch = b.lifecycle.Epoch()
		}
		if err := b.replicas.Close(context.Background(), epoch); err != nil {
			b.logger.Warn("partitions were not closed cleanly", "cause", err)
		}
	})
}

// startTransactions creates the transaction coordinator and its inter-broker channel.
func (b *brokerPart) startTransactions() {
	b.txnChannel = interbroker.NewTxnChannel(b.lifecycle, func() *coordinator.Transactions { return b.txns },
		interbroker.TxnChannelOptions{
			Listener: b.config.InterBrokerListener(), Replicas: b.replicas, Groups: b.groups,
			RequestTimeout: b.config.Duration(config.RequestTimeoutMs),
			RetryBackoff:   b.config.Duration(config.AddPartitionsToTxnRetryBackoffMs),
			RetryMax:       b.config.Duration(config.AddPartitionsToTxnRetryBackoffMaxMs),
		})
	b.onStop(b.txnChannel.Close)
	b.txns = coordinator.NewTransactions(coordinator.TransactionOptions{
		Now: b.coordinatorTime, Broker: coordinatorBroker{b},
		Config: txn.Config{
			MaxTimeout:     b.config.Duration(config.TransactionMaxTimeoutMs),
			IDExpiration:   b.config.Duration(config.TransactionalIDExpirationMs),
			AbortInterval:  b.config.Duration(config.TransactionAbortTimedOutTransactionCleanupIntervalMs),
			ExpiryInterval: b.config.Duration(config.TransactionRemoveExpiredTransactionCleanupIntervalMs),
			NextProducerID: b.lifecycle.TryProducerID,
			Clocks:         &b.clocks,
			Memory:         &b.state.transactionalIDs,
			ActiveMemory:   &b.state.openTransactions,
		},
		NodeID: b.id, CommitTimeout: b.config.Duration(config.RequestTimeoutMs), ProducerID: b.lifecycle.WaitProducerID,
		WriteMarkers: b.txnChannel.WriteMarkers, Logger: b.logger, Ledger: b.ledger,
	})
	b.onStop(b.txns.Close)
}

// leader returns the endpoint from which followers fetch the partitions led by broker id.
func (b *brokerPart) leader(id int32) replica.Leader {
	return b.opts.Leader(id, interbroker.NewLeader(b.lifecycle, id, b.followOptions()))
}

// followOptions returns the replica fetcher settings.
func (b *brokerPart) followOptions() interbroker.FollowOptions {
	return interbroker.FollowOptions{
		Listener: b.config.InterBrokerListener(), MaxWait: b.config.Duration(config.ReplicaFetchWaitMaxMs),
		// With 0 for either limit a leader responds at once, and an idle follower would fetch in a busy loop.
		MinBytes:         max(1, int32(b.config.Int(config.ReplicaFetchMinBytes))),
		MaxBytes:         int32(b.config.Int(config.ReplicaFetchMaxBytes)),
		ResponseMaxBytes: max(1, int32(b.config.Int(config.ReplicaFetchResponseMaxBytes))),
		SocketTimeout:    b.config.Duration(config.ReplicaSocketTimeoutMs),
		ReceiveBuffer:    b.config.Values().SocketBuffer(config.ReplicaSocketReceiveBufferBytes),
	}
}

// setReadiness updates the broker condition of /readyz. An empty trouble means ready.
func (b *brokerPart) setReadiness(trouble string) {
	if trouble == "" {
		b.readiness.Met(readyBroker)
		return
	}
	b.readiness.NotMet(readyBroker, trouble)
}

// publish applies a metadata image to the replicas and then to the coordinators. The first image also loads the logs.
func (b *brokerPart) publish(image *metadata.Image, delta *metadata.Delta) error {
	if err := b.checkGeneration(image, delta); err != nil {
		return err
	}
	b.security.acls.broker.Store(image) // first, so that a revoked permission does not wait for disk IO
	if delta != nil && delta.Scram {
		// The server's periodic check would miss a user who is deleted and at once created again with a new password.
		b.server.CloseRevoked()
	}
	b.mirrorPoints.SetImage(image)
	isFirst := delta == nil && b.lifecycle.Image().Offset() < 0
	if isFirst {
		b.lifecycle.ReadClocks(image)
		b.readiness.Explain(readyStarted, func() string {
			return "this node is loading its records, and needs no action: " + b.dirs.LoadProgress().String()
		})
		err := b.replicas.Load(context.Background(), image)
		b.readiness.Explain(readyStarted, nil)
		if err != nil {
			return err
		}
	}
	b.warnOfTooFewReplicas(image)
	b.reconfigure(image, delta)
	b.resolveQuotaHosts(image, delta)
	if isFirst {
		// The broker asks to be unfenced after this image, so it must have its replicas, however long that takes.
		b.applyToLogs(image, nil)
	} else {
		b.applyUnlessStalled(image, delta)
	}
	b.links.Apply(image)
	return nil
}

// reconfigure applies the dynamic broker settings that the replica manager does not read itself, and warns about new
// values that have no effect.
func (b *brokerPart) reconfigure(image *metadata.Image, delta *metadata.Delta) {
	b.cordon(image)
	if delta != nil && len(delta.Configs) == 0 {
		return
	}
	now, before := lifecycle.Layers(image, b.config, b.id), lifecycle.Layers(b.lifecycle.Image(), b.config, b.id)
	own := now.EffectiveBroker()
	b.state.configure(own, b.opts.MemoryLimit)
	b.server.SetConnectionLimits(now.ConnectionLimits())
	b.server.SetRequestLimits(requestLimits(own, b.opts.MemoryLimit))
	b.api.SetSessionLimits(sessionLimits(own, b.opts.MemoryLimit))
	if !maps.Equal(now.Broker, before.Broker) {
		// The client that made the change may connect as soon as it is applied, before the next periodic reload.
		for _, l := range b.security.listeners {
			b.security.reloadListener(l)
		}
	}
	warn := func(values, old map[string]string) {
		for name, value := range values {
			if reason := config.IgnoredDynamic(name, value); reason != "" && old[name] != value {
				b.logger.Warn("dynamic setting ignored", "name", name, "cause", reason)
			}
		}
	}
	warn(now.Cluster, before.Cluster)
	warn(now.Broker, before.Broker)
	for resource := range image.ConfigResources().All() {
		if resource.Type == metadata.ResourceClientMetrics && (delta == nil || delta.Configs[resource]) &&
			!b.receivesClientMetrics() {
			b.logger.Warn("client metrics subscription ignored: client.telemetry.otlp.url is not set",
				"name", resource.Name)
		}
	}
}

// startLedgerWriter starts copying the node's events to the event topic.
func (b *brokerPart) startLedgerWriter() {
	b.stopLedgerWriter = b.runUntilStop(func(ctx context.Context) {
		interbroker.RetainLedger(ctx, b.lifecycle, b.ledger, b.config.InterBrokerListener(),
			b.api.CreateLedgerTopic)
	})
}

// serveClients opens the client listeners to requests and starts the background work that needs an unfenced broker.
func (b *brokerPart) serveClients() {
	for _, l := range b.security.listeners {
		b.security.reloadListener(l) // dynamic settings must apply before the first request is served
	}
	if b.tier != nil {
		b.tier.LookForBackup(b.lifecycle.Image())
	}
	close(b.serving)
	b.startRestorePoints()
	b.api.Open(api.Node{
		ID: b.id, ClusterID: b.data.ClusterID, Config: b.config, Broker: b.lifecycle, Replicas: b.replicas,
		Groups: b.groups, Lag: b.lag, Txns: b.txns, Txn: b.txnChannel, Tier: b.tier, Points: b.points, Links: b.links,
		Shares: b.shares, ShareCoordinator: b.shareCoordinator, ShareChannel: b.shareChannel, Watcher: b.watcher,
		SchemaLog: b.schemaLog, Registry: b.registry, RegistryAddress: b.registryAddress,
		History:    b.historyReader(),
		LinkPoints: b.startPointsForLinks(),
		Ledger:     b.ledger, Logger: b.logger, LogLevel: b.opts.LogLevel,
		CheckSecurity: b.security.checkSecurityChange, Status: b.addStatus, ClientMetrics: b.clientMetrics,
		Activity: b.server.Activity, Health: func() activity.Health { return b.activity.Health(time.Now()) },
		LastWrites: func() ([]activity.LastWrite, time.Duration) { return b.activity.LastWrites(time.Now()) },
	})
	b.runUntilStop(b.watcher.KeepSaved)
	b.runUntilStop(b.keepArrivalsSaved)
	b.runUntilStop(b.followReaders)
	b.stopWatching = b.runUntilStop(b.watcher.Run)
	b.watchActivity()
	// An operator who has turned off the lag metrics wants to save the cost of measuring.
	if b.config.Int(config.MetricsMaxLagSeries) > 0 {
		b.runUntilStop(b.lag.KeepHistory)
	}
	if b.config.Bool(config.LedgerTopicEnable) {
		b.startLedgerWriter()
	}
}

// addStatus adds the node's users, the certificates, the limits and the controller's vote to a broker's status.
func (b *brokerPart) addStatus(status *extension.NodeStatus) {
	status.Release = cmp.Or(b.opts.Release, "unknown")
	for _, l := range b.security.listeners {
		if client := l.Client(); client != nil && client.SCRAMUser != "" {
			status.SCRAMUsers = append(status.SCRAMUsers, client.SCRAMUser)
		}
		for _, c := range l.Certificates() {
			if expiring(c) {
				status.Expiring = append(status.Expiring,
					extension.Certificate{Listener: l.Name(), Store: c.Store, Subject: c.Subject, NotAfter: c.NotAfter})
			}
		}
	}
	status.NodeLogin = b.security.describeNodeLogin()
	own := b.ownTime()
	status.ClockErrorMs = own.Sub(b.clocks.Agree(own)).Milliseconds()
	status.Limits = b.nodeLimits()
	status.SickDirectories = b.sickDirectories()
	if b.lifecycle.MetadataLag() > extension.StaleMetadata {
		status.UnreachableControllers = b.unreachableControllers()
	}
	status.KRaftVersion = b.lifecycle.KRaftVersion()
	if b.controller.host != nil {
		status.Controller = b.addresses.Controller()
		if !b.controller.host.Status().Voting {
			status.WithoutVote = status.Controller
		}
	}
}

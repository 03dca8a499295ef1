package node

import (
	"context"
	"crypto/rand"
	"fmt"
	"maps"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/coordinator"
	"github.com/stelelog/stele/internal/coordinator/group"
	"github.com/stelelog/stele/internal/coordinator/timeline"
	"github.com/stelelog/stele/internal/coordinator/txn"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/internal/server/api"
	"github.com/stelelog/stele/internal/server/lifecycle"
	"github.com/stelelog/stele/internal/storage/diskspace"
	"github.com/stelelog/stele/internal/storage/log"
)

// advertised returns the endpoints that the broker registers.
func (n *Node) advertised() []broker.Endpoint {
	var endpoints []broker.Endpoint
	for _, l := range n.config.AdvertisedListeners() {
		l = n.bound(l)
		protocol, _ := n.config.SecurityProtocol(l.Name)
		endpoints = append(endpoints, broker.Endpoint{
			Name: l.Name, Host: l.Host, Port: l.Port, SecurityProtocol: int16(protocol),
		})
	}
	return endpoints
}

// controllers returns the addresses at which the broker looks for the active controller.
func (n *Node) controllers() ([]broker.Controller, error) {
	voters, err := n.config.QuorumVoters()
	if err != nil {
		return nil, err
	}
	var controllers []broker.Controller
	for _, voter := range voters {
		controllers = append(controllers, broker.Controller{
			ID: voter.ID, Addr: net.JoinHostPort(voter.Host, strconv.Itoa(int(voter.Port))),
		})
	}
	servers, _ := n.config.QuorumBootstrapServers() // validated by Parse
	for _, addr := range servers {
		controllers = append(controllers, broker.Controller{ID: -1, Addr: addr})
	}
	if len(voters) == 0 && n.host != nil {
		// The node's own controller is always a candidate, even if the bootstrap list omits it.
		// Use the bound address, because the advertised one need not be reachable from this machine.
		own := n.server.Addr(n.config.ControllerListeners()[0].Name)
		controllers = append(controllers, broker.Controller{ID: n.id, Addr: own.String()})
	}
	return controllers, nil
}

func (n *Node) startBroker() error {
	controllers, err := n.controllers()
	if err != nil {
		return err
	}
	if err := n.readMinQuorumEpoch(); err != nil {
		return err
	}
	paths := map[kafka.UUID]string{}
	var ids [][16]byte
	for _, path := range n.dirs.Online() {
		id := n.plan.IDs[path]
		paths[id] = path
		ids = append(ids, id)
	}
	if err := n.openTier(); err != nil {
		return err
	}
	n.replicas = replica.New(replica.Options{
		BrokerID: n.id, Dirs: n.dirs, Directories: paths, Usage: n.fs.Usage, Events: n.replicaEvents(),
		Logger: n.logger, Tier: n.tier,
		TopicConfig: func(image *metadata.Image, topic string) replica.TopicConfig {
			c := broker.TopicConfig(image, n.config, n.id, topic)
			if fit := n.opts.MemoryLimit / producerMemory; c.Log.MaxProducers > fit &&
				!broker.Settings(image, n.config, n.id).IsSet("producer.id.max.count") {
				c.Log.MaxProducers = fit
			}
			return c
		},
		Rates: func(image *metadata.Image) replica.Rates {
			return broker.ReplicationRates(image, n.config, n.id)
		},
		MoveThreads: n.config.Int("num.replica.alter.log.dirs.threads"),
		Cleaner: func(image *metadata.Image) log.CleanerOptions {
			return broker.CleanerConfig(image, n.config, n.id)
		},
		Scrub: func(image *metadata.Image) replica.ScrubOptions { return broker.ScrubConfig(image, n.config, n.id) },
		Grace: func(image *metadata.Image) log.Grace { return broker.Grace(image, n.config, n.id) },
		Peer:  func(id int32) replica.Peer { return n.broker.Peer(id, n.followOptions()) },

		ReplicaLagMax: n.config.Duration("replica.lag.time.max.ms"), FetchMaxBytes: n.config.Int("fetch.max.bytes"),
		HighWatermarkCheckpointInterval: n.config.Duration("replica.high.watermark.checkpoint.interval.ms"),
		CheckpointInterval:              n.config.Duration("log.flush.offset.checkpoint.interval.ms"),
		RetentionInterval:               n.config.Duration("log.retention.check.interval.ms"),
		ProducerExpiryInterval:          n.config.Duration("producer.id.expiration.check.interval.ms"),
		// At least 1 ms, because zero selects the default.
		InitialDelay:    max(n.config.Duration("log.initial.task.delay.ms"), time.Millisecond),
		TxnMaxTimeout:   n.config.Duration("transaction.max.timeout.ms"),
		DirectoryFailed: n.directoryFailed, OnLeaderless: func() { n.broker.ReportLogs() },
		Leader: n.leader, OnFollow: n.opts.Follow, Now: n.opts.Now,
		Fetchers: func(image *metadata.Image) int {
			return broker.Settings(image, n.config, n.id).Int("num.replica.fetchers")
		},
		FetchBackoff: zeroAsDisabled(n.config.Duration("replica.fetch.backoff.ms")),
		RackAware:    n.config.String("replica.selector.class") == config.RackAwareReplicaSelector,
		AlterPartition: func(
			topic kafka.UUID, change core.AlterPartition, done func(core.AlterOutcome, core.LeaderAndISR),
		) {
			n.broker.AlterPartition(topic, change, done)
		},
		VerifyTxn: func(ctx context.Context, v replica.TxnVerification) []error {
			return n.txnChannel.VerifyProduce(ctx, v)
		},
		DirectoryAssigned: func(topic kafka.UUID, partition int32, dir kafka.UUID) {
			n.broker.ReportDirectory(topic, partition, dir)
		},
	})
	n.onStop(func() {
		epoch := n.cleanBrokerEpoch()
		if n.broker != nil && n.broker.Epoch() >= 0 {
			epoch = n.broker.Epoch()
		}
		if err := n.replicas.Close(context.Background(), epoch); err != nil {
			n.logger.Warn("partitions were not closed cleanly", "cause", err)
		}
	})
	n.onStop(n.closeTier)
	n.groups = coordinator.New(coordinator.Options{
		Config: group.Config{
			MinSessionTimeout:      zeroAsDisabled(n.config.Duration("group.min.session.timeout.ms")),
			MaxSessionTimeout:      n.config.Duration("group.max.session.timeout.ms"),
			InitialRebalanceDelay:  zeroAsDisabled(n.config.Duration("group.initial.rebalance.delay.ms")),
			MaxSize:                n.config.Int("group.max.size"),
			OffsetMetadataMaxBytes: zeroAsDisabled(n.config.Int("offset.metadata.max.bytes")),
			OffsetsRetention:       n.config.Duration("offsets.retention.minutes"),
			RetentionCheckInterval: n.config.Duration("offsets.retention.check.interval.ms"), NewUUID: newMemberUUID,
			Memory:            &shard.Memory{Max: n.memory().groups},
			ConsumerMaxSize:   n.config.Int("group.consumer.max.size"),
			ConsumerAssignors: n.config.ConsumerAssignors(),
			NoUpgrade:         !mayMigrate(n.config, "upgrade"), NoDowngrade: !mayMigrate(n.config, "downgrade"),
			RegexRefreshInterval: n.config.Duration("group.consumer.regex.refresh.interval.ms"),
			ConsumerSettings:     groupSettings(n.config, n.id, group.ConsumerType),
			ShareMaxSize:         n.config.Int("group.share.max.size"),
			ShareSettings:        groupSettings(n.config, n.id, group.ShareType),
			StreamsMaxSize:       n.config.Int("group.streams.max.size"),
			StreamsSettings:      streamsSettings(n.config, n.id),
		},
		Now: n.opts.Now, CommitTimeout: n.config.Duration("offsets.commit.timeout.ms"), Logger: n.logger,
	})
	n.onStop(n.groups.Close)
	previous := n.cleanBrokerEpoch()
	n.broker = broker.New(broker.Options{
		NodeID: n.id, ClusterID: n.plan.ClusterID, IncarnationID: n.incarnation, Rack: n.config.String("broker.rack"),
		Advertised: n.advertised(),
		Features:   brokerFeatures(), LogDirIDs: ids, MetadataDirID: n.plan.IDs[n.plan.MetadataDir],
		PreviousBrokerEpoch: previous, MinQuorumEpoch: n.minQuorumEpoch,
		Controllers: controllers, ControllerDialer: n.dialers.controller, BrokerDialer: n.dialers.interBroker,
		InterBrokerListener:  n.config.InterBrokerListener(),
		HeartbeatInterval:    n.config.Duration("broker.heartbeat.interval.ms"),
		RegistrationTimeout:  n.config.Duration("initial.broker.registration.timeout.ms"),
		QuorumRequestTimeout: n.config.Duration("controller.quorum.request.timeout.ms"),
		ShutdownTimeout:      30 * time.Second,
		LogDirFailureTimeout: n.config.Duration("log.dir.failure.timeout.ms"),
		Publish:              n.publish, OnHealthChange: n.setBrokerReadiness, FullDirectories: n.fullDirectories,
		LeaderlessLogs: n.replicas.LeaderlessLogs, OnCandidates: n.replicas.SetCandidates, Logger: n.logger,
	})
	n.startTransactions()
	n.startShareGroups()
	n.startClientMetrics()
	n.lag = broker.NewLagMonitor(n.broker, n.config.InterBrokerListener(), n.groups.Commits)
	n.onStop(n.lag.Close)
	n.image.Store(new(n.broker.Image))
	n.broker.Start()
	n.onStop(n.broker.Stop)
	return nil
}

// startTransactions creates the transaction coordinator and its inter-broker channel.
func (n *Node) startTransactions() {
	n.txnChannel = broker.NewTxnChannel(n.broker, func() *coordinator.Transactions { return n.txns },
		broker.TxnChannelOptions{
			Listener: n.config.InterBrokerListener(), Replicas: n.replicas, Groups: n.groups,
			RequestTimeout: n.config.Duration("request.timeout.ms"),
			RetryBackoff:   n.config.Duration("add.partitions.to.txn.retry.backoff.ms"),
			RetryMax:       n.config.Duration("add.partitions.to.txn.retry.backoff.max.ms"),
		})
	n.onStop(n.txnChannel.Close)
	n.txns = coordinator.NewTransactions(coordinator.TransactionOptions{
		Now: n.opts.Now,
		Config: txn.Config{
			MaxTimeout:     n.config.Duration("transaction.max.timeout.ms"),
			IDExpiration:   n.config.Duration("transactional.id.expiration.ms"),
			AbortInterval:  n.config.Duration("transaction.abort.timed.out.transaction.cleanup.interval.ms"),
			ExpiryInterval: n.config.Duration("transaction.remove.expired.transaction.cleanup.interval.ms"),
			NextProducerID: n.broker.TryProducerID,
			Memory:         &shard.Memory{Max: n.memory().transactions},
		},
		NodeID: n.id, CommitTimeout: n.config.Duration("request.timeout.ms"), ProducerID: n.broker.WaitProducerID,
		WriteMarkers: n.txnChannel.WriteMarkers, Logger: n.logger,
	})
	n.onStop(n.txns.Close)
}

// leader returns the endpoint from which followers fetch the partitions led by broker id.
func (n *Node) leader(id int32) replica.Leader {
	return n.opts.Leader(id, n.broker.Leader(id, n.followOptions()))
}

// mayMigrate reports whether group.consumer.migration.policy allows online migration in a direction, "upgrade" or
// "downgrade" (KIP-848).
func mayMigrate(c *config.Broker, direction string) bool {
	policy := strings.ToLower(c.String("group.consumer.migration.policy"))
	return policy == "bidirectional" || policy == direction
}

// groupValues resolves the config of a group, falling back to the broker's.
func groupValues(image *metadata.Image, static *config.Broker, nodeID int32, id string) config.Values {
	own := image.Config(metadata.ConfigResource{Type: metadata.ResourceGroup, Name: id})
	return broker.Layers(image, static, nodeID).Group(own)
}

func memberSettings(values config.Values, typ string) group.ConsumerSettings {
	return group.ConsumerSettings{
		SessionTimeout:     values.Duration(typ + ".session.timeout.ms"),
		HeartbeatInterval:  values.Duration(typ + ".heartbeat.interval.ms"),
		AssignmentInterval: values.Duration(typ + ".assignment.interval.ms"),
	}
}

// groupSettings returns a function that resolves the settings of a consumer or share group.
func groupSettings(static *config.Broker, nodeID int32, typ string) func(*metadata.Image, string) group.ConsumerSettings {
	// Every heartbeat needs the settings, and most groups have none of their own.
	type defaults struct {
		image    *metadata.Image
		settings group.ConsumerSettings
	}
	var cached atomic.Pointer[defaults]
	return func(image *metadata.Image, id string) group.ConsumerSettings {
		plain := len(image.Config(metadata.ConfigResource{Type: metadata.ResourceGroup, Name: id})) == 0
		if d := cached.Load(); plain && d != nil && d.image == image {
			return d.settings
		}
		settings := memberSettings(groupValues(image, static, nodeID, id), typ)
		if plain {
			cached.Store(&defaults{image, settings})
		}
		return settings
	}
}

func streamsSettings(static *config.Broker, nodeID int32) func(*metadata.Image, string) group.StreamsSettings {
	return func(image *metadata.Image, id string) group.StreamsSettings {
		values := groupValues(image, static, nodeID, id)
		return group.StreamsSettings{
			ConsumerSettings: memberSettings(values, group.StreamsType),
			InitialDelay:     values.Duration("streams.initial.rebalance.delay.ms"),
			Standbys:         values.Int("streams.num.standby.replicas"),
			RackTags:         values.List("streams.rack.aware.assignment.tags"),
		}
	}
}

// followOptions returns the replica fetcher settings.
func (n *Node) followOptions() broker.FollowOptions {
	return broker.FollowOptions{
		Listener: n.config.InterBrokerListener(), MaxWait: n.config.Duration("replica.fetch.wait.max.ms"),
		// With 0 for either limit a leader responds at once, and an idle follower would fetch in a busy loop.
		MinBytes:         max(1, int32(n.config.Int("replica.fetch.min.bytes"))),
		MaxBytes:         int32(n.config.Int("replica.fetch.max.bytes")),
		ResponseMaxBytes: max(1, int32(n.config.Int("replica.fetch.response.max.bytes"))),
		SocketTimeout:    n.config.Duration("replica.socket.timeout.ms"),
		ReceiveBuffer:    n.config.Values().SocketBuffer("replica.socket.receive.buffer.bytes"),
	}
}

func (n *Node) fullDirectories() (ids [][16]byte) {
	for _, path := range n.dirs.Full() {
		ids = append(ids, n.plan.IDs[path])
	}
	return ids
}

// setBrokerReadiness updates the broker condition of /readyz. An empty trouble means ready.
func (n *Node) setBrokerReadiness(trouble string) {
	if trouble == "" {
		n.readiness.Met(readyBroker)
		return
	}
	n.readiness.NotMet(readyBroker, trouble)
}

// publish applies a metadata image to the replicas and then to the coordinators. The first image also loads the logs.
func (n *Node) publish(image *metadata.Image, delta *metadata.Delta) error {
	if err := n.checkGeneration(image, delta); err != nil {
		return err
	}
	n.acls.broker.Store(image) // first, so that a revoked permission does not wait for disk IO
	if delta == nil && n.broker.Image().Offset() < 0 {
		n.readiness.Explain(readyStarted, func() string { return n.dirs.LoadProgress().String() })
		err := n.replicas.Load(context.Background(), image)
		n.readiness.Explain(readyStarted, nil)
		if err != nil {
			return err
		}
	}
	n.warnOfTooFewReplicas(image)
	n.reconfigure(image, delta)
	if n.tier != nil {
		n.tier.Apply(image, delta)
	}
	n.resolveQuotaHosts(image, delta)
	n.replicas.Apply(image, delta)
	n.groups.Apply(n.id, n.replicas, image, delta)
	n.txns.Apply(n.id, n.replicas, image, delta)
	n.shareCoordinator.Apply(n.id, n.replicas, image, delta)
	return nil
}

// reconfigure applies the dynamic broker settings that the replica manager does not read itself, and warns about new
// values that have no effect.
func (n *Node) reconfigure(image *metadata.Image, delta *metadata.Delta) {
	n.cordon(image)
	if delta != nil && len(delta.Configs) == 0 {
		return
	}
	now, before := broker.Layers(image, n.config, n.id), broker.Layers(n.broker.Image(), n.config, n.id)
	own := now.EffectiveBroker()
	n.dirs.SetDiskLimits(diskspace.Limits{
		Soft: own.Long("log.dir.soft.limit.bytes"), Reserve: own.Long("log.dir.reserve.bytes"),
	})
	n.server.SetConnectionLimits(now.ConnectionLimits())
	if !maps.Equal(now.Broker, before.Broker) {
		// The client that made the change may connect as soon as it is applied, before the next periodic reload.
		for _, l := range n.security.listeners {
			n.reloadListener(l)
		}
	}
	warn := func(values, old map[string]string) {
		for name, value := range values {
			if reason := config.IgnoredDynamic(name, value); reason != "" && old[name] != value {
				n.logger.Warn("dynamic setting ignored", "name", name, "cause", reason)
			}
		}
	}
	warn(now.Cluster, before.Cluster)
	warn(now.Broker, before.Broker)
	for resource := range image.ConfigResources().All() {
		if resource.Type == metadata.ResourceClientMetrics && (delta == nil || delta.Configs[resource]) &&
			!n.receivesClientMetrics() {
			n.logger.Warn("client metrics subscription ignored: client.telemetry.otlp.url is not set",
				"name", resource.Name)
		}
	}
}

// cordon applies cordoned.log.dirs and reports changes to the controller (KIP-1066).
func (n *Node) cordon(image *metadata.Image) {
	before := n.dirs.Cordoned()
	var named []string
	for _, dir := range broker.Settings(image, n.config, n.id).List("cordoned.log.dirs") {
		for _, path := range n.config.LogDirs() {
			if server.SameDirectory(dir, path) {
				dir = path
			}
		}
		named = append(named, dir)
	}
	n.dirs.Cordon(named)
	after := n.dirs.Cordoned()
	if slices.Equal(before, after) {
		return
	}
	n.logger.Info("cordoned log directories", "before", before, "after", after)
	ids := [][16]byte{}
	for _, path := range after {
		ids = append(ids, n.plan.IDs[path])
	}
	n.broker.SetCordonedDirs(ids)
}

func brokerFeatures() []broker.FeatureRange {
	var ranges []broker.FeatureRange
	for _, f := range metadata.SupportedFeatures() {
		ranges = append(ranges, broker.FeatureRange{Name: f.Name, Min: f.Min, Max: f.Max})
	}
	return ranges
}

// startLedgerWriter starts copying the node's events to the event topic.
func (n *Node) startLedgerWriter() {
	ctx, cancel := context.WithCancel(context.Background())
	var writer sync.WaitGroup
	writer.Go(func() {
		n.broker.RetainLedger(ctx, n.ledger, n.config.InterBrokerListener(), n.brokerAPI.CreateLedgerTopic)
	})
	n.stopLedgerWriter = func() {
		cancel()
		writer.Wait()
	}
	n.onStop(n.stopLedgerWriter)
}

// newMemberUUID returns the random suffix of a member ID, a version 4 UUID.
func newMemberUUID() string {
	var b [16]byte
	_, _ = rand.Read(b[:]) // crypto/rand never fails
	b[6], b[8] = b[6]&0x0f|0x40, b[8]&0x3f|0x80
	return fmt.Sprintf("%x-%x-%x-%x-%x", b[:4], b[4:6], b[6:8], b[8:10], b[10:])
}

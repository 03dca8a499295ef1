package replica

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/base/clock"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/quota"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/storage/tier"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// TopicConfig is the part of a topic's effective configuration that replicas use.
type TopicConfig struct {
	Log log.Config
	// MinISR is min.insync.replicas, >= 1.
	MinISR int
	// LeaderThrottled and FollowerThrottled select the local replicas to which Rates apply.
	LeaderThrottled, FollowerThrottled Throttled
	Tier                               tier.TopicConfig
}

// Schedule holds the timing of the background tasks. Zero means Kafka's default.
type Schedule struct {
	HighWatermarkCheckpointInterval time.Duration // replica.high.watermark.checkpoint.interval.ms, 5 s
	CheckpointInterval              time.Duration // log.flush.(start.)offset.checkpoint.interval.ms, 60 s
	RetentionInterval               time.Duration // log.retention.check.interval.ms, 5 min
	ProducerExpiryInterval          time.Duration // producer.id.expiration.check.interval.ms, 10 min
	InitialDelay                    time.Duration // log.initial.task.delay.ms, 30 s
}

// Options configure a Manager. BrokerID, Dirs and TopicConfig are required; zero durations and limits mean Kafka's
// defaults.
type Options struct {
	BrokerID int32
	// Dirs are the log directories, opened; Close closes them. Their OnOffline should call Manager.DirectoryOffline,
	// their OnEvent Counters.LogEvent.
	Dirs *log.Dirs
	// Tier is nil without tiered storage. It must be closed before the Manager.
	Tier *tier.Manager
	// KeptForPoint, unless it is nil, returns the position to which a forced promotion may truncate a mirror.
	KeptForPoint func(kafka.TopicIDPartition) (position extension.PointPosition, isKept bool)
	// Cleaner returns the log cleaner's options for an image. If nil, compaction is disabled.
	Cleaner func(img *metadata.Image) log.CleanerOptions
	// Scrub returns the background scrub's options for an image. If nil, it is disabled.
	Scrub func(img *metadata.Image) ScrubOptions
	// Grace returns how long discarded records are kept. If nil, they are deleted at once.
	Grace func(img *metadata.Image) log.Grace
	// Peer returns an endpoint for reading a broker's replicas. If nil, damaged segments are not repaired.
	Peer func(id int32) Peer
	// Directories maps directory IDs to the paths in Dirs. A new replica without a known assignment gets a locally
	// chosen directory.
	Directories map[kafka.UUID]string
	// TopicConfig returns a topic's effective configuration. Apply calls it concurrently.
	TopicConfig func(img *metadata.Image, topic string) TopicConfig
	// Rates returns the replication quotas for an image. If nil, replication is unthrottled.
	Rates func(img *metadata.Image) Rates
	// MoveThreads limits concurrent moves between log directories (num.replica.alter.log.dirs.threads; default: the
	// number of directories).
	MoveThreads int
	// Usage returns the total and usable bytes of a directory's volume. It may be nil.
	Usage    func(path string) (total, usable int64, err error)
	Counters *Counters // optional
	Logger   *slog.Logger
	Ledger   *events.Ledger // nil: events are only logged
	Now      func() time.Time
	Clocks   *clock.Majority // corrects Now for retention; may be nil

	// ReplicaLagMax is how long a follower may lag and stay in the ISR (replica.lag.time.max.ms, 30 s).
	ReplicaLagMax time.Duration
	// FetchMaxBytes bounds the MaxBytes of every Fetch (fetch.max.bytes, 55 MiB).
	FetchMaxBytes int
	// Leader returns an endpoint for fetching from a broker. If nil, followers do not fetch.
	Leader func(id int32) Leader
	// OnFollow, if set, is called when a follower processes a fetch response. Partition locks may be held.
	OnFollow func(FollowEvent)
	// Fetchers returns the number of fetchers per leader (num.replica.fetchers, at least 1). If nil, there is one.
	Fetchers func(img *metadata.Image) int
	// FetchBackoff is a follower's maximum delay after a retriable error (replica.fetch.backoff.ms, 1 s).
	FetchBackoff time.Duration
	// RackAware sends consumers to a replica in their rack (replica.selector.class).
	RackAware bool
	// MaxWaiting limits the number of delayed requests; further ones time out immediately. The default is 100000.
	MaxWaiting int

	Schedule

	// VerifyTxn verifies partitions with the transaction coordinator and returns one error or nil per partition, in
	// order. It may block until ctx is done. If nil, verification fails with partitionstate.ErrTxnUnverified.
	VerifyTxn func(ctx context.Context, v TxnVerification) []error
	// TxnMaxTimeout is the longest time that a transaction may be open (transaction.max.timeout.ms, 15 min).
	TxnMaxTimeout time.Duration

	// AlterPartition sends an ISR change to the controller and calls done with the response, from any goroutine. It
	// must not block. If nil, every change is rejected.
	AlterPartition func(
		topic kafka.UUID, change partitionstate.AlterPartition,
		done func(outcome partitionstate.AlterOutcome, returned partitionstate.LeaderAndISR),
	)
	// The following callbacks may run on any goroutine, including within Apply. They must not block or call Apply or
	// Close.

	// DirectoryAssigned is called when a replica's directory differs from the metadata (KIP-858). directory is
	// kafka.DirLost if the log is unusable.
	DirectoryAssigned func(topic kafka.UUID, partition int32, directory kafka.UUID)
	// DirectoryFailed is called once for each log directory that fails.
	DirectoryFailed func(path string, cause error)
	// OnLeaderless is called when Manager.LeaderlessLogs has new reports.
	OnLeaderless func()
}

// Manager hosts this broker's partitions. Apply must be called from one goroutine; other methods are safe for
// concurrent use.
type Manager struct {
	o        Options
	counters *Counters

	replicas   replicaTable
	leaderless leaderlessSet
	moved      movedLogs
	failedDirs failedDirs
	health     health
	synced     syncedTopics
	commits    commitGate
	linkNeeds  atomic.Pointer[linkNeeds] // nil until SetLinkNeeds

	purgatory purgatory
	fetchers  *fetchers
	moves     *moves
	scrubber  scrubber
	traffic   trafficTable
	// Replication quotas.
	leaderRate, followerRate, moveRate, balancerRate byteRate
	lines                                            lineLimits

	// image is the latest metadata. It is stored before its changes are applied.
	image    atomic.Pointer[metadata.Image]
	applying sync.Mutex      // held by Apply and by Close
	applied  *metadata.Image // last applied image, or nil; guarded by applying
	// salvaging is the replica whose files Salvage is rewriting, or zero. It is guarded by applying.
	salvaging kafka.TopicPartition
	// reporting is held from the decision to report a replica's directory until the report is queued. The controller keeps the
	// latest report, so a report that was decided before a promotion or a failure must not be queued after it.
	reporting sync.Mutex
	// cleaner is nil when there is none. It is read without applying, which a stalled disk can hold for long: the
	// node's status must be available just then.
	cleaner     atomic.Pointer[log.Cleaner]
	stopCleaner context.CancelFunc // guarded by applying

	stopComparing context.CancelFunc // ends compareMovedLogs

	arrivals arrivals
	readers  atomic.Pointer[readers] // nil until SetReaders

	closing   chan struct{} // closed when Close begins
	stopped   sync.WaitGroup
	closeOnce sync.Once
	closeErr  error
}

// lineLimits limits the log lines of which one incident can cause one for each partition.
type lineLimits struct {
	leaderless, isr, epoch quota.LogLimiter
}

// failedDirs is the set of log directories that have failed. A directory never leaves it.
type failedDirs struct {
	mu    sync.Mutex
	paths map[string]bool
}

// add reports whether path was not in the set yet.
func (f *failedDirs) add(path string) (first bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.paths[path] {
		return false
	}
	f.paths[path] = true
	return true
}

// complete returns the options with their defaults filled in.
func (o Options) complete() Options {
	defaults := config.Defaults()
	set := func(d *time.Duration, setting config.BrokerNumber) { *d = cmp.Or(*d, defaults.Duration(setting)) }
	set(&o.ReplicaLagMax, config.ReplicaLagTimeMaxMs)
	set(&o.HighWatermarkCheckpointInterval, config.ReplicaHighWatermarkCheckpointIntervalMs)
	set(&o.CheckpointInterval, config.LogFlushOffsetCheckpointIntervalMs)
	set(&o.RetentionInterval, config.LogRetentionCheckIntervalMs)
	set(&o.ProducerExpiryInterval, config.ProducerIDExpirationCheckIntervalMs)
	set(&o.InitialDelay, config.LogInitialTaskDelayMs)
	set(&o.TxnMaxTimeout, config.TransactionMaxTimeoutMs)
	set(&o.FetchBackoff, config.ReplicaFetchBackoffMs)
	// A backoff of almost zero would make a failing follower spin.
	o.FetchBackoff = max(o.FetchBackoff, firstBackoff)
	if o.MoveThreads <= 0 {
		o.MoveThreads = max(1, len(o.Dirs.Online())+len(o.Dirs.Offline()))
	}
	// The paths are compared as strings with those of Dirs, which are clean.
	directories := make(map[kafka.UUID]string, len(o.Directories))
	for id, path := range o.Directories {
		directories[id] = filepath.Clean(path)
	}
	o.Directories = directories
	if o.FetchMaxBytes == 0 {
		o.FetchMaxBytes = defaults.Int(config.FetchMaxBytes)
	}
	if o.MaxWaiting == 0 {
		o.MaxWaiting = 100_000
	}
	if o.Now == nil {
		o.Now = time.Now
	}
	if o.Logger == nil {
		o.Logger = slog.Default()
	}
	if o.Counters == nil {
		o.Counters = &Counters{}
	}
	return o
}

// New creates an empty Manager and starts its background tasks. Call Load and Apply to add partitions.
func New(o Options) *Manager {
	m := &Manager{o: o.complete(), closing: make(chan struct{}), stopCleaner: func() {}}
	m.replicas.init()
	m.leaderless.all = map[kafka.TopicIDPartition]*leaderless{}
	m.failedDirs.paths = map[string]bool{}
	m.health.lastFetch = map[int32]time.Time{}
	m.fetchers = newFetchers(m)
	m.scrubber.m = m
	m.moves = newMoves(m.o.MoveThreads)
	m.counters = m.o.Counters
	m.purgatory.limit = int64(m.o.MaxWaiting)
	m.image.Store(metadata.EmptyImage())
	m.stopped.Add(1)
	go m.schedule()
	m.moved.added, m.moved.all = newSignal(), map[kafka.TopicPartition]*movedLog{}
	ctx, cancel := context.WithCancel(context.Background())
	m.stopComparing = cancel
	m.stopped.Go(func() { m.compareMovedLogs(ctx) })
	return m
}

// startCleaner starts the log cleaner, if configured.
func (m *Manager) startCleaner(img *metadata.Image) {
	if m.o.Cleaner == nil {
		return
	}
	ctx, stop := context.WithCancel(context.Background())
	cleaner := log.NewCleaner(m.o.Dirs, m.o.Cleaner(img))
	m.cleaner.Store(cleaner)
	m.stopCleaner = stop
	m.stopped.Go(func() { cleaner.Run(ctx) })
}

// CleanerStats returns the log cleaner's statistics. ok is false if it has not been started.
func (m *Manager) CleanerStats() (s log.CleanerStats, ok bool) {
	cleaner := m.cleaner.Load()
	if cleaner == nil {
		return s, false
	}
	return cleaner.Stats(), true
}

func (m *Manager) now() time.Time { return m.o.Now() }

// isClosing reports whether Close has begun.
func (m *Manager) isClosing() bool {
	select {
	case <-m.closing:
		return true
	default:
		return false
	}
}

// broker looks a broker up in the image last applied.
func (m *Manager) broker(id int32) (partitionstate.BrokerStatus, bool) {
	b, ok := m.image.Load().Broker(id)
	if !ok {
		return partitionstate.BrokerStatus{}, false
	}
	rack := ""
	if b.Rack != nil {
		rack = *b.Rack
	}
	return partitionstate.BrokerStatus{
		Epoch: b.Epoch, Fenced: b.Fenced, ShuttingDown: b.InControlledShutdown, Rack: rack,
		DiskStalled: b.Demotion.Cause == extension.CauseDiskStalled,
	}, true
}

// Partition returns a hosted partition. It fails with *log.StorageError or *log.CorruptError if the log is unusable,
// *partitionstate.NotLeaderOrFollowerError if the partition exists only on other brokers, and
// partitionstate.ErrUnknownTopicOrPartition if it does not exist.
func (m *Manager) Partition(topic string, partition int32) (*Partition, error) {
	if topic == "" {
		return nil, partitionstate.ErrUnknownTopicOrPartition // find would treat "" as a lookup by ID
	}
	return m.find(topic, kafka.UUID{}, partition)
}

// PartitionByID is like Partition but takes a topic ID. It also fails with partitionstate.ErrUnknownTopicID.
func (m *Manager) PartitionByID(id kafka.UUID, partition int32) (*Partition, error) {
	return m.find("", id, partition)
}

// find looks up a partition by topic name or id. If both are given, they must match.
func (m *Manager) find(topic string, id kafka.UUID, partition int32) (*Partition, error) {
	var p *Partition
	if topic != "" {
		p = m.replicas.named(kafka.TopicPartition{Topic: topic, Partition: partition})
	} else {
		p = m.replicas.withID(kafka.TopicIDPartition{TopicID: id, Partition: partition})
	}
	if p == nil {
		return nil, m.notHosted(topic, id, partition)
	}
	if err := p.usable(id); err != nil {
		return nil, err
	}
	if err := m.checkNotSuperseded(p); err != nil {
		return nil, err
	}
	return p, nil
}

// notHosted returns the error for a partition that this broker does not host.
func (m *Manager) notHosted(topic string, id kafka.UUID, partition int32) error {
	img := m.image.Load()
	t, ok := img.Topic(topic)
	if topic == "" {
		// Requests that name a topic by its ID have their own error code (KIP-516).
		t, ok = img.TopicByID(id)
		if !ok {
			return partitionstate.ErrUnknownTopicID
		}
	}
	if !ok {
		return partitionstate.ErrUnknownTopicOrPartition
	}
	p, ok := t.Partition(partition)
	if !ok {
		return partitionstate.ErrUnknownTopicOrPartition
	}
	if why := m.replicas.openError(kafka.TopicPartition{Topic: t.Name, Partition: partition}); why != nil {
		if m.awaitsSalvage(p, why) {
			return closedOnlyLogError{why}
		}
		// The partition is assigned here, so NOT_LEADER_OR_FOLLOWER would hide the fault.
		return why
	}
	return &partitionstate.NotLeaderOrFollowerError{
		Topic: t.Name, Partition: partition, Current: partitionstate.LeaderAndEpoch{
			Leader: p.Leader, Epoch: p.LeaderEpoch,
		},
	}
}

// partitions returns a snapshot of the hosted partitions.
func (m *Manager) partitions() []*Partition { return m.replicas.all() }

// Close fails pending requests, writes the checkpoints, closes the logs and writes the clean shutdown marker with
// brokerEpoch (-1 if unknown). If ctx expires first, the shutdown is unclean. Later requests fail with
// partitionstate.ErrClosed.
func (m *Manager) Close(ctx context.Context, brokerEpoch int64) error {
	m.closeOnce.Do(func() {
		close(m.closing)
		m.applying.Lock()
		// Everything that writes to a log ends first, so that the checkpoints describe the logs as they are closed.
		m.fetchers.close()
		m.moves.close()
		m.stopCleaner()
		m.stopComparing()
		// A background task may be waiting for this lock. It then sees that the manager is closing, and ends.
		m.applying.Unlock()
		m.stopped.Wait()
		for _, p := range m.partitions() {
			p.stop(partitionstate.ErrClosed)
		}
		m.closeErr = errors.Join(m.o.Dirs.CheckpointHighWatermarks(), m.o.Dirs.Close(ctx, brokerEpoch))
	})
	return m.closeErr
}

package replica

import (
	"context"
	"errors"
	"log/slog"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/quota"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/storage/tier"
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

// Options configure a Manager. BrokerID, Dirs and TopicConfig are required; zero durations and limits mean Kafka's
// defaults.
type Options struct {
	BrokerID int32
	// Dirs are the log directories, opened; Close closes them. Their OnOffline should call Manager.DirectoryOffline,
	// their OnEvent Events.LogEvent.
	Dirs *log.Dirs
	// Tier is nil without tiered storage. It must be closed before the Manager.
	Tier *tier.Manager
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
	Usage  func(path string) (total, usable int64, err error)
	Events *Events // optional
	Logger *slog.Logger
	Now    func() time.Time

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

	HighWatermarkCheckpointInterval time.Duration // replica.high.watermark.checkpoint.interval.ms, 5 s
	CheckpointInterval              time.Duration // log.flush.(start.)offset.checkpoint.interval.ms, 60 s
	RetentionInterval               time.Duration // log.retention.check.interval.ms, 5 min
	ProducerExpiryInterval          time.Duration // producer.id.expiration.check.interval.ms, 10 min
	InitialDelay                    time.Duration // log.initial.task.delay.ms, 30 s

	// VerifyTxn verifies partitions with the transaction coordinator and returns one error or nil per partition, in
	// order. It may block until ctx is done. If nil, verification fails with core.ErrTxnUnverified.
	VerifyTxn func(ctx context.Context, v TxnVerification) []error
	// TxnMaxTimeout is the longest time that a transaction may be open (transaction.max.timeout.ms, 15 min).
	TxnMaxTimeout time.Duration

	// AlterPartition sends an ISR change to the controller and calls done with the response, from any goroutine. It
	// must not block. If nil, every change is rejected.
	AlterPartition func(
		topic kafka.UUID, change core.AlterPartition, done func(outcome core.AlterOutcome, returned core.LeaderAndISR),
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
	o         Options
	events    *Events
	purgatory purgatory
	fetchers  *fetchers
	moves     *moves
	scrubber  scrubber
	traffic   trafficTable
	// Replication quotas.
	leaderRate, followerRate, moveRate byteRate
	closing                            chan struct{} // closed when Close begins
	stopped                            sync.WaitGroup
	closeOnce                          sync.Once
	closeErr                           error

	image    atomic.Pointer[metadata.Image]
	applying sync.Mutex      // held by Apply and by Close
	applied  *metadata.Image // last applied image, or nil; guarded by applying
	// cleaner is nil when there is none; guarded by applying, as is stopCleaner.
	cleaner     *log.Cleaner
	stopCleaner context.CancelFunc

	mu     sync.RWMutex // guards the maps
	byName map[kafka.TopicPartition]*Partition
	byID   map[kafka.TopicIDPartition]*Partition
	// unopened holds the errors of assigned partitions whose logs failed to open.
	unopened map[kafka.TopicPartition]error

	leaderlessMu sync.Mutex // a leaf lock; guards the map and its values, whose assignments never change
	leaderless   map[kafka.TopicIDPartition]*leaderless

	waitLines  quota.LogLimiter
	isrLines   quota.LogLimiter
	epochLines quota.LogLimiter

	failedMu   sync.Mutex
	failedDirs map[string]bool
}

func (o Options) complete() Options {
	set := func(d *time.Duration, standard time.Duration) {
		if *d == 0 {
			*d = standard
		}
	}
	set(&o.ReplicaLagMax, 30*time.Second)
	set(&o.HighWatermarkCheckpointInterval, 5*time.Second)
	set(&o.CheckpointInterval, time.Minute)
	set(&o.RetentionInterval, 5*time.Minute)
	set(&o.ProducerExpiryInterval, 10*time.Minute)
	set(&o.InitialDelay, 30*time.Second)
	set(&o.TxnMaxTimeout, 15*time.Minute)
	set(&o.FetchBackoff, core.FetchBackoff)
	o.FetchBackoff = max(o.FetchBackoff, firstBackoff)
	if o.MoveThreads <= 0 {
		o.MoveThreads = max(1, len(o.Dirs.Online())+len(o.Dirs.Offline()))
	}
	directories := make(map[kafka.UUID]string, len(o.Directories))
	for id, path := range o.Directories {
		directories[id] = filepath.Clean(path)
	}
	o.Directories = directories
	if o.FetchMaxBytes == 0 {
		o.FetchMaxBytes = 55 << 20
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
	if o.Events == nil {
		o.Events = &Events{}
	}
	return o
}

// New creates an empty Manager and starts its background tasks. Call Load and Apply to add partitions.
func New(o Options) *Manager {
	m := &Manager{
		o: o.complete(), closing: make(chan struct{}),
		byName: map[kafka.TopicPartition]*Partition{}, byID: map[kafka.TopicIDPartition]*Partition{},
		unopened:   map[kafka.TopicPartition]error{},
		leaderless: map[kafka.TopicIDPartition]*leaderless{},
		failedDirs: map[string]bool{}, stopCleaner: func() {},
	}
	m.fetchers, m.scrubber.m = newFetchers(m), m
	m.moves = newMoves(m.o.MoveThreads)
	m.events = m.o.Events
	m.purgatory.limit = int64(m.o.MaxWaiting)
	m.image.Store(metadata.EmptyImage())
	m.stopped.Add(1)
	go m.schedule()
	return m
}

// startCleaner starts the log cleaner, if configured.
func (m *Manager) startCleaner(img *metadata.Image) {
	if m.o.Cleaner == nil {
		return
	}
	ctx, stop := context.WithCancel(context.Background())
	m.cleaner, m.stopCleaner = log.NewCleaner(m.o.Dirs, m.o.Cleaner(img)), stop
	m.stopped.Go(func() { m.cleaner.Run(ctx) })
}

// CleanerStats returns the log cleaner's statistics. ok is false if it has not been started.
func (m *Manager) CleanerStats() (s log.CleanerStats, ok bool) {
	m.applying.Lock()
	defer m.applying.Unlock()
	if m.cleaner == nil {
		return s, false
	}
	return m.cleaner.Stats(), true
}

func (m *Manager) now() time.Time { return m.o.Now() }

// broker looks a broker up in the image last applied.
func (m *Manager) broker(id int32) (core.BrokerStatus, bool) {
	b, ok := m.image.Load().Broker(id)
	if !ok {
		return core.BrokerStatus{}, false
	}
	rack := ""
	if b.Rack != nil {
		rack = *b.Rack
	}
	return core.BrokerStatus{Epoch: b.Epoch, Fenced: b.Fenced, ShuttingDown: b.InControlledShutdown, Rack: rack}, true
}

// Partition returns a hosted partition. It fails with *log.StorageError or *log.CorruptError if the log is unusable,
// *core.NotLeaderOrFollowerError if the partition exists only on other brokers, and core.ErrUnknownTopicOrPartition if
// it does not exist.
func (m *Manager) Partition(topic string, partition int32) (*Partition, error) {
	if topic == "" {
		return nil, core.ErrUnknownTopicOrPartition // find would treat "" as a lookup by ID
	}
	return m.find(topic, kafka.UUID{}, partition)
}

// PartitionByID is like Partition but takes a topic ID. It also fails with core.ErrUnknownTopicID.
func (m *Manager) PartitionByID(id kafka.UUID, partition int32) (*Partition, error) {
	return m.find("", id, partition)
}

// find looks up a partition by topic name or id. If both are given, they must match.
func (m *Manager) find(topic string, id kafka.UUID, partition int32) (*Partition, error) {
	m.mu.RLock()
	var p *Partition
	if topic != "" {
		p = m.byName[kafka.TopicPartition{Topic: topic, Partition: partition}]
	} else {
		p = m.byID[kafka.TopicIDPartition{TopicID: id, Partition: partition}]
	}
	m.mu.RUnlock()
	if p == nil {
		return nil, m.notHosted(topic, id, partition)
	}
	if err := p.usable(id); err != nil {
		return nil, err
	}
	return p, nil
}

// notHosted returns the error for a partition that this broker does not host.
func (m *Manager) notHosted(topic string, id kafka.UUID, partition int32) error {
	img := m.image.Load()
	t, ok := img.Topic(topic)
	if topic == "" {
		if t, ok = img.TopicByID(id); !ok {
			return core.ErrUnknownTopicID
		}
	}
	if !ok {
		return core.ErrUnknownTopicOrPartition
	}
	p, ok := t.Partition(partition)
	if !ok {
		return core.ErrUnknownTopicOrPartition
	}
	m.mu.RLock()
	why := m.unopened[kafka.TopicPartition{Topic: t.Name, Partition: partition}]
	m.mu.RUnlock()
	if why != nil {
		return why
	}
	return &core.NotLeaderOrFollowerError{
		Topic: t.Name, Partition: partition, Current: core.LeaderAndEpoch{Leader: p.Leader, Epoch: p.LeaderEpoch},
	}
}

// partitions returns a snapshot of the hosted partitions.
func (m *Manager) partitions() []*Partition {
	m.mu.RLock()
	defer m.mu.RUnlock()
	all := make([]*Partition, 0, len(m.byName))
	for _, p := range m.byName {
		all = append(all, p)
	}
	return all
}

func (m *Manager) add(p *Partition) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.byName[kafka.TopicPartition{Topic: p.topic, Partition: p.id}] = p
	m.byID[p.key()] = p
	delete(m.unopened, kafka.TopicPartition{Topic: p.topic, Partition: p.id})
}

func (m *Manager) remove(p *Partition) {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.byName, kafka.TopicPartition{Topic: p.topic, Partition: p.id})
	delete(m.byID, p.key())
}

// Close fails pending requests, writes the checkpoints, closes the logs and writes the clean shutdown marker with
// brokerEpoch (-1 if unknown). If ctx expires first, the shutdown is unclean. Later requests fail with core.ErrClosed.
func (m *Manager) Close(ctx context.Context, brokerEpoch int64) error {
	m.closeOnce.Do(func() {
		close(m.closing)
		m.applying.Lock()
		defer m.applying.Unlock()
		m.fetchers.close()
		m.moves.close()
		m.stopCleaner()
		m.stopped.Wait()
		for _, p := range m.partitions() {
			p.stop(core.ErrClosed)
		}
		m.closeErr = errors.Join(m.o.Dirs.CheckpointHighWatermarks(), m.o.Dirs.Close(ctx, brokerEpoch))
	})
	return m.closeErr
}

package tier

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// Limits on concurrent work per broker. Uploads have their own, so that they cannot delay a new leader's claim.
const (
	maxUploads  = 10
	maxRequests = 32
)

// Settings are a broker's dynamic settings.
type Settings struct {
	// Incarnation is metadata.ClusterState.Incarnation.
	Incarnation int64
	// CopyRate and FetchRate are bytes per second to and from the store. math.MaxInt64 is unlimited.
	CopyRate, FetchRate int64
	// CacheBytes limits the disk cache of chunks.
	CacheBytes int64
	// FetchWait is the shortest wait of a Fetch for a download, and LookupTimeout the longest wait of ListOffsets.
	FetchWait, LookupTimeout time.Duration
	// SkipUploaded starts an empty follower after the last uploaded record (KIP-1023).
	SkipUploaded bool
	// Retention is what a topic without overrides inherits from this broker.
	Retention Retention
	// LeaderWait is how long an elected replica that has records waits for the store. If it is negative, it never leads
	// without having compared its log with the remote log.
	LeaderWait time.Duration
	// Grace is how long the objects of deleted topics and replaced remote logs are kept.
	Grace log.Grace
	// BackupInterval is remote.log.backup.interval.ms, or 0 if backup is off.
	BackupInterval time.Duration
	// BackupRetention is the remote.log.backup.retention.ms of a topic without an override.
	BackupRetention time.Duration
}

// Options configure a Manager. All fields but ReadOnly and Ledger are required.
type Options struct {
	Bucket Bucket
	// ReadOnly is remote.log.storage.read.only: the broker changes nothing in the store.
	ReadOnly bool
	// FS and Dir hold the chunk cache, and the IDs of deleted topics until the store has their markers.
	FS  vfs.FS
	Dir string
	// Interval is the time between a partition's rounds of upload and retention. OrphanInterval is the time between
	// listings of its objects.
	Interval, OrphanInterval time.Duration
	// Settings returns the settings in a metadata image.
	Settings func(*metadata.Image) Settings
	// Active reports whether the broker is unfenced and its metadata is current. Otherwise it writes nothing remotely.
	// It must be false until LookForBackup has returned.
	Active func() bool
	// Identity returns this process. It is called only while the broker is active.
	Identity func() Identity
	// Now is the clock for retention and for the times in manifests.
	Now    func() time.Time
	Logger *slog.Logger
	Ledger *events.Ledger // nil: events are only logged
}

// Manager runs the remote tier of one broker's replicas. Apply must be called from one goroutine; other methods are
// safe for concurrent use.
type Manager struct {
	o        Options
	bucket   Bucket // with deadlines and counters
	meter    *meter
	image    atomic.Pointer[metadata.Image]
	settings atomic.Pointer[Settings]

	ctx     context.Context
	cancel  context.CancelFunc
	running sync.WaitGroup

	uploads, requests, downloads slots
	copyQuota, fetchQuota        byteQuota
	pages                        *cache[[]Entry]
	trailers                     *cache[*Trailer]
	chunks                       *chunkCache

	probed  chan struct{} // closed when the store has passed the probe
	deleted chan struct{} // signals new entries in deletions, or a new grace period

	admission   admission
	knownPoints pointCache
	// emptyClusterWait is why applications wait for as long as the cluster is empty, or nil; see LookForBackup.
	emptyClusterWait atomic.Pointer[string]
	heartbeatSent    atomic.Pointer[time.Time]
	speed            atomic.Pointer[speedSample]

	mu          sync.Mutex
	partitions  map[*Partition]bool
	definitions map[kafka.UUID]*storedDefinition
	deletions   map[kafka.UUID]bool // deleted topics that have no marker in the store yet; true once recorded in Dir
	kept        []log.Discarded     // deleted topics whose objects await the end of the grace period
	probeErr    error
	pointErr    error // of the PointWriter
	checkErr    error // of CheckContents
	checked     checkState
	taskFailures
}

// New returns a Manager. It does not wait for the store. Call Apply before Add.
func New(o Options) *Manager {
	m := &Manager{
		o: o, meter: &meter{store: o.Bucket.Store},
		uploads: make(slots, maxUploads), requests: make(slots, maxRequests), downloads: make(slots, maxDownloads),
		probed: make(chan struct{}), deleted: make(chan struct{}, 1), partitions: map[*Partition]bool{},
		definitions: map[kafka.UUID]*storedDefinition{}, deletions: map[kafka.UUID]bool{},
		probeErr: errors.New("the store has not responded to the probe yet"),
	}
	m.heartbeatSent.Store(&time.Time{})
	m.speed.Store(&speedSample{})
	m.admission.turn = make(slots, 1)
	m.knownPoints.turn = make(slots, 1)
	m.bucket = Bucket{m.meter, o.Bucket.ClusterID}
	m.ctx, m.cancel = context.WithCancel(context.Background())
	m.image.Store(metadata.EmptyImage())
	m.settings.Store(new(o.Settings(m.image.Load())))
	m.pages = newCache[[]Entry](m, documentCacheBytes)
	m.trailers = newCache[*Trailer](m, documentCacheBytes)
	m.chunks = newChunkCache(m)
	m.spawn(m.probe)
	if !o.ReadOnly {
		m.spawn(m.deleteTopics)
	}
	return m
}

// spawn runs f in a goroutine that Close waits for. It returns false after Close.
func (m *Manager) spawn(f func()) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.ctx.Err() != nil {
		return false
	}
	m.running.Go(f)
	return true
}

// closeTimeout is how long Close waits for cancelled requests.
const closeTimeout = 5 * time.Second

// Close cancels all requests to the store and waits for the background work. A system call on a hung mount cannot be
// cancelled, so it gives up after closeTimeout. Such a goroutine fails at its next step, as after a role change.
func (m *Manager) Close() {
	m.mu.Lock() // so that spawn adds no goroutine once the wait has begun
	m.cancel()
	m.mu.Unlock()
	done := make(chan struct{})
	go func() {
		m.running.Wait()
		close(done)
	}()
	select {
	case <-done:
	case <-time.After(closeTimeout):
		m.o.Logger.Warn("requests to the remote store did not end; stopping without them", "waited", closeTimeout)
	}
}

// Apply takes the settings and topics of img, and starts deleting the objects of the topics that are no longer in it.
// delta is the change that led to img, or nil.
func (m *Manager) Apply(img *metadata.Image, delta *metadata.Delta) {
	previous := m.image.Load()
	// A delta from another base does not say what has changed since the image that this Manager last saw.
	everything := delta == nil || delta.Base() != previous
	if everything || len(delta.Configs) > 0 {
		before := m.settings.Swap(new(m.o.Settings(img)))
		m.chunks.resize()
		if now := m.Settings(); now.Grace != before.Grace || now.Incarnation != before.Incarnation {
			// Either decides what is done with a deletion marker, and the next check may be OrphanInterval away.
			defer m.wakeDeletions() // after the image is stored
		}
		if img.ClusterState().RetentionPausedUntil != previous.ClusterState().RetentionPausedUntil {
			defer m.wakeDeletions() // the backups of deleted topics are kept during the pause
		}
	}
	if (everything || delta.DeletedTopics) && previous.DeletedTopics().Len() > 0 {
		defer m.wakeDeletions() // a topic may have been undeleted, purged or forgotten
	}
	m.image.Store(img) // after the settings, so that no definition has its offset and earlier settings
	if !everything {
		for id, change := range delta.Topics {
			if change.Removed {
				m.topicDeleted(id)
			}
		}
		return
	}
	for _, t := range previous.Topics().All() {
		_, exists := img.TopicByID(t.ID)
		// An image that is not later may lack the topic only because it predates it.
		if !exists && img.Offset() > previous.Offset() {
			m.topicDeleted(t.ID)
		}
	}
}

// Settings returns the current settings.
func (m *Manager) Settings() Settings { return *m.settings.Load() }

// SetDiskShort empties the disk cache while a log directory is short of space. Reads then use a small cache in memory.
// Call it about once a second: it also returns to the disk after an error.
func (m *Manager) SetDiskShort(short bool) {
	m.chunks.short.Store(short)
	m.chunks.resize()
}

// probe repeats Bucket.Probe until it succeeds. A read-only broker only reads.
func (m *Manager) probe() {
	task := task{m: m}
	for {
		var err error
		if m.o.ReadOnly {
			_, err = m.bucket.Incarnation(m.ctx)
		} else {
			err = m.bucket.Probe(m.ctx)
		}
		m.mu.Lock()
		m.probeErr = err
		m.mu.Unlock()
		pause := task.finished(err, events.Entry{})
		if err == nil {
			close(m.probed)
			return
		}
		if sleep(m.ctx, pause) != nil {
			return
		}
	}
}

var (
	// errInactive delays a task without counting as a failure.
	errInactive = errors.New("the broker is fenced or has lost contact with the controller")
	errReadOnly = errors.New("this broker has remote.log.storage.read.only=true, so it cannot tier a topic")
	// ErrFenced means that a later leader or a restored cluster owns the remote log.
	ErrFenced = errors.New("the remote log has a newer owner")
)

// writable returns nil if this broker may write to the store: it is active, its cluster does not wait for a restore,
// the store has passed the probe, and no other cluster is known to write there.
func (m *Manager) writable(ctx context.Context) error {
	if m.o.ReadOnly {
		return errReadOnly
	}
	if !m.o.Active() {
		return errInactive
	}
	// A command that asks about a group makes even an empty cluster create the offsets topic. Its leader would find the lost
	// cluster's writers in the store, and advise the operator to take the store over instead of restoring from it.
	if m.whyEmptyClusterWaits(m.image.Load()) != "" {
		return errInactive
	}
	if err := m.awaitProbe(ctx); err != nil {
		return err
	}
	return m.admitted(ctx, m.o.Interval)
}

// awaitProbe returns nil once the store has passed the probe. It waits briefly for the first one.
func (m *Manager) awaitProbe(ctx context.Context) error {
	// The usual case needs no timer, and must not lose the select below to a ctx that is done.
	select {
	case <-m.probed:
		return nil
	default:
	}
	timer := time.NewTimer(time.Second)
	defer timer.Stop()
	select {
	case <-m.probed:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	case <-timer.C:
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.probeErr
}

// Stats are a broker's counters since it started, and its current totals.
type Stats struct {
	Requests                       []RequestCount
	UploadedBytes, DownloadedBytes int64
	// CacheBytes is the size of the chunk cache, including downloads in progress.
	CacheBytes int64
	// RemoteBytes, LagBytes and LagSegments are the sums of Status over the partitions that this broker leads.
	RemoteBytes, LagBytes, LagSegments int64
	// Failing is the number of background tasks whose last attempt failed: one per partition, the probe, the content
	// check and topic deletion.
	Failing int
	// Conflicts and Damaged count the Problems of each kind. Conflicts also counts a second writer.
	Conflicts, Damaged int
	// CheckedAt is the time of LastCheck.
	CheckedAt int64
}

// Stats returns the current statistics.
func (m *Manager) Stats() Stats {
	m.mu.Lock()
	partitions := slices.Collect(maps.Keys(m.partitions))
	failing := m.failing
	m.mu.Unlock()
	s := Stats{
		Requests: m.meter.counts(), UploadedBytes: m.meter.uploaded.Load(), DownloadedBytes: m.meter.downloaded.Load(),
		CacheBytes: m.chunks.disk.size() + m.chunks.memory.size(), Failing: failing, Damaged: len(m.historyProblems()),
	}
	s.CheckedAt, _ = m.LastCheck()
	for _, p := range partitions {
		status := p.Status()
		s.RemoteBytes += status.RemoteBytes
		s.LagBytes += status.LagBytes
		s.LagSegments += status.LagSegments
		for _, problem := range p.problems() {
			if problem.Conflict {
				s.Conflicts++
			} else {
				s.Damaged++
			}
		}
	}
	if m.admission.current().conflict() != "" {
		s.Conflicts++
	}
	return s
}

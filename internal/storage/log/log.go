// Package log stores partitions in Kafka's on-disk format: segments, indexes, producer state and leader epochs, with
// crash recovery, retention and compaction.
//
// Start with [Log.AppendAsLeader], [View.Read] and [Open]. [Dirs] manages all logs of a broker.
//
// # Parts of a log
//
// A [Log] is a list of segments, three offsets, and parts that each state an invariant of their own:
//
//   - durability and deferredFlush (durability.go) know what a power loss would take, and what may be acknowledged.
//     Small flushes of many logs share one sync through the journal of their log directory (journal.go).
//   - leaderEpochs (epochs.go) is the leader epoch cache and the state of its checkpoint.
//   - producerTracker (producers.go) has the sequence numbers and open transactions; replay.go rebuilds it.
//   - damageSummary (damage.go) leads to what scrub.go and missing.go have found, which repair.go replaces.
//   - fileCheck (missing_running.go) notices files that are removed while the log is open.
//   - compactionState (removal.go) knows what compaction has removed.
//
// [Open] has three phases: recovery_load.go takes flushed segments from their indexes, recovery_scan.go validates the
// others, and recovery_install.go decides the offsets and publishes the first view.
//
// # Invariants
//
// A build with the tag "invariants" asserts P1, P2 and P7 and those of the parts; see invariants.go. In addition:
//
//   - Writers serialize on Log.mu and publish an immutable [View]. The bytes visible through a view never change, even
//     after truncation or deletion. Retention and compaction let appends pass while they wait for the disk; see logLock.
//   - Data between the log start offset and the recovery point is durable.
//   - A leader epoch is checkpointed before its first batch is written. Power loss may bring back an earlier checkpoint
//     only if that is a prefix of the new one and the recovery point is not past the batch, so that the scan adds the
//     rest.
//   - No crash leaves a log that ends below its checkpointed recovery point: a truncation lowers that first. The other
//     checkpoints that it lowers are durable before the next append.
//   - A new [Removal] is durable before a tombstone or marker is removed, and is published in the same view.
//   - A damaged segment is replaced only by a complete, verified and durable one; see [Log.Repair].
//   - A segment ends where the next one begins, unless the cleaner wrote it. Any other gap is damage; see missing.go.
//   - Committed records that a truncation removes are kept for a grace period; see discard.go.
//   - Indexes, producer snapshots and the epoch checkpoint can be rebuilt from the .log files.
//
// # Lock order
//
// Locks are acquired from left to right, and never two Log.mu at once:
//
//	Cleaner.mu -> Log.mu -> logDir.writeMu -> Dirs.mu or logDir.mu
//	Log.compaction.rewriting -> Log.mu -> Handles.mu
//	Log.mu -> journal.writing -> journalFile.emptying, journal.mu or Dirs.mu
//	Dirs.growth -> Dirs.mu
//	Dirs.choosing -> logDir.mu
//
// Dirs.mu, logDir.mu and Handles.mu are leaf locks. Checkpoint writers read logs through atomics only, so they can run
// under a Log.mu. Readers acquire Log.mu only to report an I/O error.
//
// # Callbacks
//
//   - Options.OnEvent, OnOffline, SavePositions, Background and Flush, and DirsOptions.OnEvent, run with Log.mu held
//     (or inside Open, before the log is shared). They must not call methods that lock the log.
//   - DirsOptions.Background runs with Log.mu and possibly Dirs.mu held. It must only queue its task.
//   - Options.OnFlushed and Scanned, DirsOptions.OnOffline, and the functions passed to Dirs.Load and Dirs.Promote run
//     with none of this package's locks held.
package log

import (
	"errors"
	"log/slog"
	"math/rand/v2"
	"path/filepath"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/base/clock"
	"github.com/stelelog/stele/internal/base/invariant"
	"github.com/stelelog/stele/internal/base/quota"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/storage/diskspace"
	"github.com/stelelog/stele/internal/storage/segment"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// Options configures Open. FS and Dir are required.
type Options struct {
	FS        vfs.FS
	Dir       string // <log dir>/<topic>-<partition>; created if missing
	Topic     string
	Partition int32
	// TopicID, if not zero, is written to partition.metadata or checked against it.
	TopicID [16]byte
	Config  Config

	// RecoveryPoint, LogStart and HighWatermark are the checkpointed offsets, or -1 if unknown. A recovery point of 0
	// means that the log was never flushed.
	RecoveryPoint, LogStart, HighWatermark int64
	// CleanedTo is the cleaner checkpoint, the first dirty offset. It has no effect at or below the log start offset.
	CleanedTo int64
	// takenOver is set if the log directory has no trace that Stele has opened this log before.
	takenOver bool
	// identified is set if TopicID was read from partition.metadata.
	identified bool
	// stopAtNote makes Open fail with errHasNote; see Dirs.open.
	stopAtNote bool
	// Clean is set after a clean shutdown, and skips recovery.
	Clean bool
	// LastCopy is set unless another replica is known to lead. Open then fails with *DamagedFlushedError rather
	// than return a log that ends below RecoveryPoint.
	LastCopy bool

	Now func() time.Time // nil: time.Now
	// Clocks corrects every time by which records, producers or discarded records expire. It may be nil.
	Clocks *clock.Majority
	Logger *slog.Logger   // nil: slog.Default()
	Ledger *events.Ledger // nil: events are only logged
	// OnEvent is called synchronously for each Event, also for those that are not recorded in Ledger, possibly with
	// Log.mu held. The broker counts them for its metrics.
	OnEvent func(Event)
	// OnOffline is called once, with Log.mu held, when an I/O error requires taking the directory offline.
	OnOffline func(*StorageError)
	// SavePositions durably writes the directory's checkpoints. It is called with Log.mu held: before a
	// truncation below the recovery point, and before the next append once the log is truncated below another
	// checkpoint or its start offset advances.
	SavePositions func() error
	// Producers counts producers across logs, for producer.id.max.count. nil disables the limit.
	Producers *TopicShares
	// SmallSegments does the same for log.max.small.segments.
	SmallSegments *TopicShares
	// Handles is the shared file cache. If nil, all segment files stay open.
	Handles *Handles
	// space throttles or rejects writes when disk space is low. nil admits all writes.
	space *diskspace.Monitor
	// journal, unless nil, takes the small flushes that flush.messages requires.
	journal *journal
	// discards receives the committed records that the log discards. If it is nil, they are deleted.
	discards *discardSink
	// Background queues the flush of sealed segments after a roll. If nil, they are synced by the next Flush.
	Background func(func())
	// OnFlushed is called, with no locks held, after a deferred flush advances View.AckEnd or fails.
	OnFlushed func(error)
	// Scanned is called with the number of bytes recovered since the last call. Different logs may call it
	// concurrently.
	Scanned func(bytes int64)
	// Flush schedules a deferred flush; nil starts a goroutine. FlushSlots is a semaphore that limits such flushes
	// across logs.
	Flush      func(func())
	FlushSlots chan struct{}
}

// Log is the log of one partition. It is safe for concurrent use; writes are serialized.
type Log struct {
	// These fields need no lock, except that a rename changes o.Dir under mu.
	o      Options
	logDir string // the log directory that holds o.Dir
	config atomic.Pointer[Config]
	cur    atomic.Pointer[View]  // the latest published view
	broken atomic.Pointer[error] // copy of failed for lock-free readers
	damage damageSummary

	// mu guards the fields below, except where their types say otherwise.
	mu     logLock
	failed error // set once, by fail; no more writes
	closed bool  // a failed log must still be closed

	list       *segmentList
	active     segmentState // state of the active segment
	activeMeta activeMeta
	sealedSize int64 // total bytes of the sealed segments
	small      smallSegments

	// The log start offset, log end offset and high watermark.
	logStart, leo, hw int64
	// truncations lets work that runs outside mu detect that offsets may have been reused meanwhile.
	truncations int

	durable    durability
	deferred   deferredFlush
	epochs     leaderEpochs
	producers  producerTracker
	compaction compactionState
	inventory  inventoryState
	retention  retentionState
	remote     remoteUse
	opened     openedState
	files      fileCheck

	batches       []batchInfo // reused by every append, to avoid an allocation
	rollbackLines quota.LogLimiter
	// sizeSamples has the last two samples of Dirs.markSizes. Dirs.growth guards it.
	sizeSamples struct{ latest, previous int64 }
}

// openedState is what Open found in the partition directory.
type openedState struct {
	names      []string    // directory listing cached during Open; nil when stale
	localStart int64       // the local log start offset while there is no segment list yet
	wasFuture  bool        // the directory had futureMarker
	loaded     loadedState // durable state after a clean load
	salvagedTo int64       // see Log.SalvagedEnd
}

// retentionState is what one retention pass leaves for the next.
type retentionState struct {
	pendingDeletes []pendingDelete
	blockedSegment int64                         // segment base of the last EventHeldByFuture, or -1
	heldUntil      atomic.Int64                  // see Log.HeldByFuture
	neededFrom     atomic.Int64                  // see Log.SetNeededFrom
	kept           atomic.Pointer[[]KeptSegment] // see Log.KeptForReaders
}

// loadedState lets Close detect that a log is unchanged since it was opened.
type loadedState struct {
	list          *segmentList // nil if the files are out of date
	leo, logStart int64
}

// activeMeta is the writer-only state of the active segment.
type activeMeta struct {
	created         time.Time
	jitterMs        int64
	firstTimestamp  int64 // maxTimestamp of the first batch, -1 unknown or none
	sinceIndexEntry int64 // bytes
	// Number of entries already in each index file; -1 if the file must be rewritten.
	offsetsWritten, timesWritten, txnsWritten int
	allocated                                 bool // the file is preallocated
}

// rewriteIndexes makes the next write replace the index files, whose content is unknown or out of date.
func (m *activeMeta) rewriteIndexes() {
	m.offsetsWritten = -1
	m.timesWritten = -1
	m.txnsWritten = -1
}

// indexFilesValid reports whether every index file holds a prefix of its entries.
func (m *activeMeta) indexFilesValid() bool {
	return m.offsetsWritten >= 0 && m.timesWritten >= 0 && m.txnsWritten >= 0
}

// pendingDelete is a file that was renamed .deleted.
type pendingDelete struct {
	path string
	due  time.Time
}

func (l *Log) now() time.Time { return l.o.Now() }

// agreedNow is the time of most brokers.
func (l *Log) agreedNow() time.Time { return l.o.Clocks.Agree(l.now()) }

// Topic returns the topic name.
func (l *Log) Topic() string { return l.o.Topic }

// Partition returns the partition index.
func (l *Log) Partition() int32 { return l.o.Partition }

// Dir returns the partition directory. It changes when the log is renamed.
func (l *Log) Dir() string {
	l.mu.borrow()
	defer l.mu.Unlock()
	return l.o.Dir
}

// LogDir returns the parent log directory.
func (l *Log) LogDir() string { return l.logDir }

// PauseCleaning pauses or resumes compaction of the log.
func (l *Log) PauseCleaning(pause bool) { l.compaction.paused.Store(pause) }

// Config returns the current configuration.
func (l *Log) Config() Config { return *l.config.Load() }

// SetConfig applies c from the next append, roll or retention pass.
func (l *Log) SetConfig(c Config) {
	c = c.complete()
	same := lastConfig.Load()
	if same == nil || *same != c {
		same = &c
		lastConfig.Store(same)
	}
	l.config.Store(same)
}

// lastConfig interns the most recent Config, so that logs with equal settings share one allocation.
var lastConfig atomic.Pointer[Config]

// View returns a snapshot of the log that survives truncation, deletion and Close. The caller must Release it.
func (l *Log) View() *View {
	for {
		// acquire fails only if a writer has just replaced the view, so the next load finds a newer one.
		if v := l.cur.Load(); v.acquire() {
			return v
		}
	}
}

// publish exposes the writer's state to readers as a new View. The caller holds mu.
func (l *Log) publish() {
	l.updateAccounts()
	v := &View{
		LogStartOffset:      l.logStart,
		LocalLogStartOffset: l.localStart(),
		EndOffset:           l.leo,
		HighWatermark:       l.hw,
		LastStableOffset:    l.lastStableOffset(),
		AckEnd:              l.deferred.ackEnd(l.leo),
		Epochs:              l.epochs.cache,
		Size:                l.size(),
		Removal:             l.compaction.removal,

		dir:              l.o.Dir,
		log:              l,
		list:             l.list,
		active:           l.active,
		firstBase:        l.list.segs[0].base,
		remote:           l.remote,
		epochsUnverified: l.epochs.unverified,
		removalSaved:     l.compaction.removalSaved,
		reliedTo:         l.compaction.reliedTo,
		truncations:      l.truncations,
	}
	if invariant.Enabled {
		l.checkView(v)
	}
	l.producers.publishCount(l.o.Producers)
	// The log holds a reference to its current view, and each view holds one to its segments.
	v.refs.Store(1)
	l.list.refs.Add(1)
	if old := l.cur.Swap(v); old != nil {
		old.Release()
	}
}

// size returns the bytes of all segments. The caller holds mu.
func (l *Log) size() int64 { return l.sealedSize + l.active.size }

func (l *Log) lastStableOffset() int64 {
	if first, ok := l.producers.table.FirstUnstable(); ok {
		// The transaction may have begun in records that were deleted since, or that are not committed yet.
		return min(max(first, l.logStart), l.hw)
	}
	return l.hw
}

// SetHighWatermark sets the high watermark, clamped to the log start and end offsets. It may decrease, as on a
// truncated follower.
func (l *Log) SetHighWatermark(hw int64) {
	l.mu.borrow()
	defer l.mu.Unlock()
	hw = min(max(hw, l.logStart), l.leo)
	if hw == l.hw || l.closed {
		// A closed log has released its segments, and cannot publish a view of them.
		return
	}
	l.setHighWatermark(hw)
	l.publish()
}

func (l *Log) setHighWatermark(hw int64) {
	l.hw = hw
	l.durable.highWatermarkSet(hw)
	l.producers.table.Replicated(hw)
}

// LoadedHighWatermark returns the checkpointed high watermark with which the log was opened, or -1. It exceeds the
// recovered log end offset if a crash lost committed records.
func (l *Log) LoadedHighWatermark() int64 { return l.o.HighWatermark }

// BecomeLeader starts leader epoch e at the log end offset and returns the epoch's start offset. The checkpoint is
// synced lazily, before the epoch's first batch, so that a mass failover does not cost one sync per partition.
func (l *Log) BecomeLeader(e int32) (startOffset int64, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.usable(); err != nil {
		return 0, err
	}
	if last, ok := l.epochs.cache.Latest(); ok && last.Epoch > e {
		// The log has seen a later leader. Starting e now would make its epochs decrease (P1).
		return 0, &UnexpectedEpochError{Latest: last.Epoch, Got: e, Offset: l.leo}
	}
	changed, err := l.epochs.assign(e, l.leo)
	if err != nil {
		return 0, err
	}
	if changed {
		l.publish()
	}
	// If e was already the latest epoch, it keeps its earlier start offset.
	last, _ := l.epochs.cache.Latest()
	return last.StartOffset, nil
}

// SyncEpochs syncs the leader epoch checkpoint ahead of the next append. It returns the same storage errors as an
// append.
func (l *Log) SyncEpochs() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.usable(); err != nil {
		return err
	}
	return l.assignEpochs(nil)
}

// usable returns an error if the log has failed or is closed. The caller holds mu.
func (l *Log) usable() error {
	if l.failed != nil {
		return l.failed
	}
	if l.closed {
		return ErrClosed
	}
	return nil
}

// Err returns the *StorageError or *CorruptError that failed the log, or nil.
func (l *Log) Err() error {
	l.mu.borrow()
	defer l.mu.Unlock()
	return l.failed
}

// MarkOffline fails the log because its directory went offline.
func (l *Log) MarkOffline(cause error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	// An earlier failure stays the reported cause. OnOffline is not called, since the directory's owner already knows.
	if l.failed == nil {
		l.fail(&StorageError{Dir: l.logDir, Op: "use", Err: cause, Offline: true})
	}
}

// fail makes all further reads and writes return err. The caller holds mu.
func (l *Log) fail(err error) {
	l.failed = err
	l.broken.Store(&err)
}

// offline fails the log after an I/O error and calls OnOffline, unless only files of this log were removed. The
// caller holds mu.
func (l *Log) offline(op string, err error) error {
	if l.noticeRemoved(err) {
		// The operation may be half done, so this log cannot continue. The other logs on the disk can.
		return l.corrupt(l.leo, err)
	}
	se := &StorageError{Dir: filepath.Dir(l.o.Dir), Op: op, Err: err, Offline: true}
	l.o.journal.freeze(se)
	// Several operations may run into the same disk failure. Only the first reports it.
	if l.failed == nil {
		l.fail(se)
		l.event(Event{Kind: EventOffline, From: l.leo, To: l.leo, Cause: se.Error()})
		if l.o.OnOffline != nil {
			l.o.OnOffline(se)
		}
	}
	return se
}

// corrupt fails this log but not its directory. The caller holds mu.
func (l *Log) corrupt(offset int64, err error) error {
	ce := &CorruptError{Dir: l.o.Dir, Segment: segment.LogName(l.list.last().base), Offset: offset, Err: err}
	l.lose(ce)
	return ce
}

// lose fails this log because a write cannot proceed. Only the first call emits an event. The caller holds mu.
func (l *Log) lose(damage *CorruptError) {
	if l.failed == nil && !l.closed {
		l.fail(damage)
		l.event(Event{Kind: EventLost, From: l.leo, To: l.leo, Cause: damage.Error()})
	}
}

// retriableError returns the error of an operation that failed and was rolled back.
func (l *Log) retriableError(op string, err error) error {
	return &StorageError{Dir: filepath.Dir(l.o.Dir), Op: op, Err: err}
}

func (l *Log) event(e Event) {
	e.Topic, e.Partition, e.LeaderEpoch = l.o.Topic, l.o.Partition, -1
	if last, ok := l.epochs.cache.Latest(); ok {
		e.LeaderEpoch = last.Epoch
	}
	l.report(e)
	if l.o.OnEvent != nil {
		l.o.OnEvent(e)
	}
}

// RecoveryPoint returns the offset below which the log is durable.
func (l *Log) RecoveryPoint() int64 { return l.durable.recoveryPoint.Load() }

// Size returns the log's size in bytes, excluding indexes.
func (l *Log) Size() int64 {
	v := l.View()
	defer v.Release()
	return v.Size
}

// SegmentCount returns the number of segments.
func (l *Log) SegmentCount() int {
	v := l.View()
	defer v.Release()
	return len(v.list.segs)
}

func (l *Log) path(name string) string { return filepath.Join(l.o.Dir, name) }

// drawJitter returns the milliseconds by which a new segment rolls early, so that segments created together do not all
// roll together.
func (l *Log) drawJitter() int64 {
	c := l.config.Load()
	limit := min(c.SegmentJitterMs, c.segmentMs())
	if limit <= 0 {
		return 0
	}
	return rand.Int64N(limit)
}

var errPanic = errors.New("panic during append")

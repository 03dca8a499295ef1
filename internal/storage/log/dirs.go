package log

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/stelelog/stele/internal/base/clock"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/storage/diskspace"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// Names of the lock file and the clean shutdown marker in a log directory.
const (
	LockName          = ".lock"
	CleanShutdownName = ".kafka_cleanshutdown"
)

// ErrNoLogDir is returned when all log directories are offline.
var ErrNoLogDir = errors.New("no log directory is online")

// DirsOptions configures OpenDirs.
type DirsOptions struct {
	FS    vfs.FS
	Paths []string
	// RecoveryThreads is how many logs are opened at once per directory; 0 means 2.
	RecoveryThreads int
	Now             func() time.Time
	Clocks          *clock.Majority // see Options.Clocks
	Logger          *slog.Logger
	Ledger          *events.Ledger // nil: events are only logged
	OnEvent         func(Event)
	// OnOffline is called once for each directory that goes offline, with no locks held.
	OnOffline func(dir string, cause error)
	// Failed maps paths that have already failed to the cause. They start offline.
	Failed map[string]error
	// MaxOpenFiles limits the number of open segment files. 0 means no limit.
	MaxOpenFiles int
	// Limits are the free-space thresholds of each directory. The zero value disables them. See SetDiskLimits.
	Limits diskspace.Limits
	// JournalBytes bounds the journal of each directory, in which the flushes of many logs share one sync. With 0 each log
	// syncs its own files. A journal that an earlier process has left is replayed in any case.
	JournalBytes int64
	// Background, if set, replaces the worker goroutines, for simulation. It is called with locks held and must queue
	// the task to run later, in order.
	Background func(func())
}

// Dirs manages a broker's log directories and their logs, like Kafka's LogManager. It is safe for concurrent use.
type Dirs struct {
	o    DirsOptions
	dirs []*logDir

	mu     sync.Mutex
	logs   map[kafka.TopicPartition]*Log
	sorted []*Log // cache for Logs; nil when stale
	// futures holds the future logs of partitions that are moving between directories.
	futures map[kafka.TopicPartition]*Log
	orphans []*Log // closed future logs without a current log
	// loaded is set once Load has seen every partition. Until then, a checkpoint entry without an open log may belong
	// to a log that is yet to be opened.
	loaded bool
	closed bool // no more background tasks are accepted

	producers, smallSegments TopicShares
	handles                  *Handles
	grace                    atomic.Pointer[Grace]

	fileChecks atomic.Uint64 // the number of logs that checkFiles has visited

	choosing sync.Mutex // held while a directory is chosen for a new log

	growth struct {
		sync.Mutex
		marked, markedBefore time.Time // times of the last two size samples
	}

	loading loading

	wg   sync.WaitGroup
	work chan func()
}

// maxFlushes limits concurrent deferred flushes per directory, since each blocks an OS thread.
const maxFlushes = 64

// logDir is one log directory.
type logDir struct {
	path string
	// count is the number of logs, including those being created.
	count atomic.Int64
	// cordoned is set if the directory gets no new logs (KIP-1066).
	cordoned atomic.Bool
	// shared has the options that are common to all logs in the directory.
	shared Options
	// flushSlots is a semaphore for deferred flushes.
	flushSlots chan struct{}
	journal    *journal // nil if it is turned off
	// savingNotes is held while an unsaved note is written or its directory is renamed. It precedes mu.
	savingNotes sync.Mutex

	spaceState
	lastShutdown
	checkpointWriter
	synced syncedTopics

	mu      sync.Mutex // guards the fields below
	lock    io.Closer  // the lock file; nil unless it is held
	offline error      // cause of the failure; nil while online
	checkpointContents
	// unopened has the partitions that are on the disk but failed to open, or whose rename was postponed. They keep their
	// checkpoint entries.
	unopened  map[kafka.TopicPartition]bool
	pending   []pendingDelete
	discarded []Discarded
	// corruptFiles has the paths that findCorruptFiles has found. The slice is replaced, never modified.
	corruptFiles []string

	// writingBack is set while a pass of Dirs.startWriteBack is queued or running.
	writingBack atomic.Bool
}

// spaceState is what CheckDiskSpace knows about the free space of a log directory. full implies lowSpace.
type spaceState struct {
	space *diskspace.Monitor
	// lowSpace is set from the soft limit on, where file.delete.delay.ms is ignored.
	lowSpace atomic.Bool
	// full is set when free space has reached the reserve.
	full atomic.Bool
	// The level that was last reported, and when.
	reportedLevel diskspace.Level
	reportedAt    time.Time
}

// lastShutdown is what the clean shutdown marker of a log directory said. It is constant after OpenDirs.
type lastShutdown struct {
	clean bool
	// cleanBrokerEpoch is -1 if clean is not set, or if the marker has no epoch.
	cleanBrokerEpoch int64
}

// checkpointContents is what the checkpoint files of a log directory contain. A map is replaced after its file was
// written, and is never modified.
type checkpointContents struct {
	recoveryPoints, logStarts, highWatermarks, cleanedTo, topicIDs map[kafka.TopicPartition]int64
	// pointsComplete is set if a partition that is missing from recoveryPoints was never flushed. Otherwise the file
	// was lost, and the recovery point of such a partition is unknown.
	pointsComplete bool
}

// checkpointWriter serializes the durable writes to a log directory itself, and lets concurrent callers share one.
type checkpointWriter struct {
	writeMu sync.Mutex
	// topicIDsStale is set if a log was added since TopicIDCheckpoint was written.
	topicIDsStale atomic.Bool
	// requests counts calls of savePositions; saved is the count covered by the last write.
	requests, saved atomic.Int64
	// prepared counts the directories of new logs; preparedSynced, guarded by writeMu, those that are durable.
	prepared       atomic.Int64
	preparedSynced int64
}

// markUnopened keeps the checkpoint entries of a partition that is on the disk but has no open log.
func (ld *logDir) markUnopened(tp kafka.TopicPartition) {
	ld.mu.Lock()
	defer ld.mu.Unlock()
	ld.unopened[tp] = true
}

// failedTo returns the error for an operation whose failure means that the directory has failed.
func (ld *logDir) failedTo(op string, err error) *StorageError {
	return &StorageError{Dir: ld.path, Op: op, Err: err, Offline: true}
}

// OpenDirs creates and locks the log directories, reads their checkpoints, and consumes their clean shutdown markers.
//
// If another process holds a lock, it returns an error wrapping vfs.ErrLocked and modifies no data. Other failures take
// a directory offline; if none remains, it returns ErrNoLogDir.
func OpenDirs(o DirsOptions) (*Dirs, error) {
	o.applyDefaults()
	d := &Dirs{
		o: o, logs: map[kafka.TopicPartition]*Log{}, futures: map[kafka.TopicPartition]*Log{},
		work: make(chan func(), 1024), handles: NewHandles(o.FS, o.MaxOpenFiles),
	}
	for _, path := range o.Paths {
		d.dirs = append(d.dirs, d.newLogDir(filepath.Clean(path)))
	}
	// All locks are taken before any marker is consumed, so that a second process on the same directories changes none.
	if err := d.lockAll(); err != nil {
		return nil, err
	}
	for _, ld := range d.dirs {
		if ld.offline == nil {
			d.releaseAtStart(ld)
			ld.offline = d.readDir(ld)
		}
	}
	if len(d.Online()) == 0 {
		d.unlock()
		return nil, fmt.Errorf("%w: %w", ErrNoLogDir, d.dirs[0].offline)
	}
	for _, ld := range d.dirs {
		// These directories never pass through MarkOffline, which reports later failures.
		if ld.offline != nil {
			d.o.Ledger.Record(d.o.Logger, events.Entry{
				Reason: events.DirectoryOffline, Cause: fmt.Sprint(ld.offline), Info: events.DiskInfo{Dir: ld.path},
			})
		}
	}
	for range d.dirs {
		d.wg.Add(1)
		go d.background()
	}
	return d, nil
}

func (o *DirsOptions) applyDefaults() {
	if o.Now == nil {
		o.Now = time.Now
	}
	if o.Logger == nil {
		o.Logger = slog.Default()
	}
	if o.RecoveryThreads <= 0 {
		o.RecoveryThreads = config.Defaults().Int(config.NumRecoveryThreadsPerDataDir)
	}
	if o.MaxOpenFiles <= 0 {
		o.MaxOpenFiles = math.MaxInt
	}
}

func (d *Dirs) newLogDir(path string) *logDir {
	ld := &logDir{
		path:         path,
		flushSlots:   make(chan struct{}, maxFlushes),
		journal:      d.newJournal(path),
		spaceState:   spaceState{space: diskspace.NewMonitor(d.o.FS, path, d.o.Limits)},
		lastShutdown: lastShutdown{cleanBrokerEpoch: -1},
		unopened:     map[kafka.TopicPartition]bool{},
	}
	d.share(ld)
	return ld
}

// lockAll locks every directory that has not failed. If another process has one of the locks, it releases all.
func (d *Dirs) lockAll() error {
	for _, ld := range d.dirs {
		ld.offline = d.o.Failed[ld.path]
		if ld.offline != nil {
			continue
		}
		err := d.lockDir(ld)
		if errors.Is(err, vfs.ErrLocked) {
			// The disk works, so this is no reason to continue without it: another broker is running there.
			d.unlock()
			return fmt.Errorf("log directory %s is in use: %w", ld.path, err)
		}
		ld.offline = err
	}
	return nil
}

// background runs queued tasks until Close.
func (d *Dirs) background() {
	defer d.wg.Done()
	for f := range d.work {
		f()
	}
}

func (d *Dirs) lockDir(ld *logDir) error {
	if err := d.o.FS.MkdirAll(ld.path, 0o755); err != nil {
		return err
	}
	// The parent may be unreadable or read-only, and has then not just got this directory. But after an I/O error, a power
	// loss could take a new directory with all that was synced in it.
	if err := d.o.FS.SyncDir(filepath.Dir(ld.path)); errors.Is(err, syscall.EIO) {
		return err
	}
	lock, err := d.o.FS.Lock(filepath.Join(ld.path, LockName))
	if err != nil {
		return err
	}
	ld.lock = lock
	return nil
}

func (d *Dirs) unlock() {
	for _, ld := range d.dirs {
		if ld.journal != nil {
			ld.journal.close()
		}
		if ld.locked() {
			// Unlink before unlocking, so that another process cannot lock a file that is about to be removed.
			_ = d.o.FS.Remove(filepath.Join(ld.path, LockName))
			ld.unlock()
		}
	}
}

func (ld *logDir) locked() bool {
	ld.mu.Lock()
	defer ld.mu.Unlock()
	return ld.lock != nil
}

// unlock releases the directory's lock file, if it is held. A directory that has failed is unlocked before Close.
func (ld *logDir) unlock() {
	ld.mu.Lock()
	defer ld.mu.Unlock()
	if ld.lock != nil {
		ld.lock.Close()
		ld.lock = nil
	}
}

// readDir replays the journal, consumes the clean shutdown marker and reads the checkpoints.
func (d *Dirs) readDir(ld *logDir) error {
	if err := d.recoverJournal(ld); err != nil {
		return err
	}
	marker := filepath.Join(ld.path, CleanShutdownName)
	data, err := vfs.ReadFile(d.o.FS, marker)
	switch {
	case err == nil:
		ld.lastShutdown = lastShutdown{clean: true, cleanBrokerEpoch: parseCleanShutdown(data)}
	case !isNotExist(err):
		return err
	default:
		// A killed process may not have synced its checkpoint renames. Make them durable before relying on them.
		if err := d.o.FS.SyncDir(ld.path); err != nil {
			return err
		}
	}
	for _, c := range ld.checkpoints() {
		got, err := readCheckpoint(d.o.FS, filepath.Join(ld.path, c.name), d.o.Now(), func(err error) {
			d.reportCorruptCheckpoint(ld, c.name, err)
		})
		if err != nil {
			return err
		}
		*c.content = got
	}
	if ld.clean {
		// The marker must be durably gone before the first write to a log. Otherwise the start after a crash would find
		// it, and skip recovery.
		if err := d.o.FS.Remove(marker); err != nil {
			return err
		}
		if err := d.o.FS.SyncDir(ld.path); err != nil {
			return err
		}
	}
	return d.foundPositions(ld)
}

// checkpoint pairs a checkpoint file name with its cached content.
type checkpoint struct {
	name    string
	content *map[kafka.TopicPartition]int64
}

func (ld *logDir) checkpoints() [5]checkpoint {
	return [5]checkpoint{{RecoveryPointCheckpoint, &ld.recoveryPoints}, {LogStartCheckpoint, &ld.logStarts},
		{HighWatermarkCheckpoint, &ld.highWatermarks}, {CleanerCheckpoint, &ld.cleanedTo},
		{TopicIDCheckpoint, &ld.topicIDs}}
}

// foundPositions sets pointsComplete, unless the directory has partitions but no recovery point checkpoint. It writes
// an empty checkpoint in a new directory.
func (d *Dirs) foundPositions(ld *logDir) error {
	path := filepath.Join(ld.path, RecoveryPointCheckpoint)
	_, err := d.o.FS.Stat(path)
	if err == nil {
		ld.pointsComplete = true
		return nil
	}
	if !isNotExist(err) {
		return err
	}
	entries, err := d.o.FS.ReadDir(ld.path)
	if err != nil {
		return err
	}
	if slices.ContainsFunc(entries, os.DirEntry.IsDir) {
		// The file may have been removed. Its absence then does not show that these partitions were never flushed.
		return nil
	}
	ld.pointsComplete = true
	return vfs.WriteFileAtomic(d.o.FS, path, FormatCheckpoint(nil))
}

// Online returns the paths of the online directories.
func (d *Dirs) Online() []string { return d.list(func(ld *logDir) bool { return ld.failure() == nil }) }

// Offline returns the paths of the offline directories.
func (d *Dirs) Offline() []string {
	return d.list(func(ld *logDir) bool { return ld.failure() != nil })
}

func (d *Dirs) list(matches func(*logDir) bool) []string {
	var out []string
	for _, ld := range d.dirs {
		if matches(ld) {
			out = append(out, ld.path)
		}
	}
	return out
}

func (ld *logDir) failure() error {
	ld.mu.Lock()
	defer ld.mu.Unlock()
	return ld.offline
}

func (d *Dirs) dir(path string) (*logDir, bool) {
	path = filepath.Clean(path)
	for _, ld := range d.dirs {
		if ld.path == path {
			return ld, true
		}
	}
	return nil, false
}

// CleanBrokerEpoch returns the broker epoch of the last clean shutdown (KIP-966). It returns false unless all
// directories are online and their markers agree.
func (d *Dirs) CleanBrokerEpoch() (int64, bool) {
	epoch := d.dirs[0].cleanBrokerEpoch
	for _, ld := range d.dirs {
		stoppedCleanly := ld.clean && ld.cleanBrokerEpoch >= 0
		// The epoch tells the controller that no replica has lost records, so every directory must confirm it.
		if ld.failure() != nil || !stoppedCleanly || ld.cleanBrokerEpoch != epoch {
			return 0, false
		}
	}
	return epoch, true
}

// MarkOffline fails all logs of a directory, stops checkpointing it and releases its lock. The directory stays offline
// until restart.
func (d *Dirs) MarkOffline(path string, cause error) {
	ld, ok := d.dir(path)
	if !ok {
		return
	}
	ld.journal.freeze(ld.failedTo("use", cause))
	ld.mu.Lock()
	first := ld.offline == nil
	if first {
		ld.offline = cause
	}
	ld.mu.Unlock()
	if !first {
		// Every log on a failed disk reports it. The first cause is kept, and OnOffline is called once.
		return
	}
	d.o.Ledger.Record(d.o.Logger, events.Entry{
		Reason: events.DirectoryOffline, Cause: fmt.Sprint(cause), Info: events.DiskInfo{Dir: path},
	})
	for _, l := range d.everyLog() {
		if d.dirOf(l) == ld {
			l.MarkOffline(cause)
		}
	}
	ld.unlock()
	if d.o.OnOffline != nil {
		d.o.OnOffline(ld.path, cause)
	}
}

func (d *Dirs) dirOf(l *Log) *logDir {
	for _, ld := range d.dirs {
		if ld.path == l.logDir {
			return ld
		}
	}
	return nil
}

// Log returns a partition's log. A log in an offline directory is still returned, but its operations fail.
func (d *Dirs) Log(topic string, partition int32) (*Log, bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	l, ok := d.logs[kafka.TopicPartition{Topic: topic, Partition: partition}]
	return l, ok
}

// Logs returns all open logs, sorted by partition name. The caller must not modify the slice.
func (d *Dirs) Logs() []*Log {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.sorted == nil {
		out := make([]*Log, 0, len(d.logs))
		for _, l := range d.logs {
			out = append(out, l)
		}
		slices.SortFunc(out, func(a, b *Log) int { return kafka.TopicPartition.Compare(a.tp(), b.tp()) })
		d.sorted = out
	}
	return d.sorted
}

func (l *Log) tp() kafka.TopicPartition {
	return kafka.TopicPartition{Topic: l.o.Topic, Partition: l.o.Partition}
}

// options returns the Options for opening a log in ld.
func (d *Dirs) options(ld *logDir, tp kafka.TopicPartition, dir string, topicID [16]byte, c Config) Options {
	get := func(m map[kafka.TopicPartition]int64) int64 {
		if v, ok := m[tp]; ok {
			return v
		}
		return -1
	}
	ld.mu.Lock()
	defer ld.mu.Unlock()
	point := get(ld.recoveryPoints)
	if point < 0 && ld.pointsComplete {
		// The log was created after the last checkpoint, so none of it is known to be flushed.
		point = 0
	}
	o := ld.shared
	o.Dir = dir
	o.Topic = tp.Topic
	o.Partition = tp.Partition
	o.TopicID = topicID
	o.Config = c
	o.RecoveryPoint = point
	o.LogStart = get(ld.logStarts)
	o.HighWatermark = get(ld.highWatermarks)
	o.CleanedTo = get(ld.cleanedTo)
	o.Clean = ld.clean
	o.takenOver = get(ld.topicIDs) < 0
	return o
}

// share initializes ld.shared.
func (d *Dirs) share(ld *logDir) {
	ld.shared = Options{
		FS: d.o.FS, Now: d.o.Now, Clocks: d.o.Clocks, Logger: d.o.Logger, Ledger: d.o.Ledger, OnEvent: d.o.OnEvent,
		OnOffline: func(se *StorageError) {
			// This runs with Log.mu held and MarkOffline locks every log, so defer it.
			d.enqueue(func() { d.MarkOffline(ld.path, se) })
		},
		SavePositions: func() error { return d.savePositions(ld) },
		Background:    d.enqueue,
		Flush:         d.o.Background,
		FlushSlots:    ld.flushSlots,
		Scanned:       func(bytes int64) { d.loading.bytesDone.Add(bytes) },
		Producers:     &d.producers,
		SmallSegments: &d.smallSegments,
		space:         ld.space,
		journal:       ld.journal,
		discards:      d.discardSink(ld),
		Handles:       d.handles,
	}
}

// Handles returns the statistics of the segment file cache.
func (d *Dirs) Handles() HandleStats { return d.handles.Stats() }

// enqueue runs f on a background worker, or on a new goroutine if the queue is full. After Close it drops f.
func (d *Dirs) enqueue(f func()) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.closed {
		return
	}
	if d.o.Background != nil {
		d.o.Background(f)
		return
	}
	select {
	case d.work <- f:
	default:
		// The caller may hold a Log.mu that the queued tasks need, so waiting for room could deadlock.
		d.wg.Go(func() {
			f()
		})
	}
}

// reportOpen takes ld offline if err is a disk failure other than a full disk, and returns the error.
func (d *Dirs) reportOpen(ld *logDir, err error) error {
	var se *StorageError
	if !errors.As(err, &se) || !se.Offline {
		// The error concerns one log, such as a corrupt one. The others in the directory stay online.
		return err
	}
	if IsFull(err) {
		// Retention can free space only while the directory is online. The caller may try again.
		return &StorageError{Dir: se.Dir, Op: se.Op, Err: se.Err}
	}
	d.MarkOffline(ld.path, err)
	return err
}

// Cordon replaces the set of directories that get no new logs (KIP-1066). "*" matches all.
func (d *Dirs) Cordon(paths []string) {
	for _, ld := range d.dirs {
		ld.cordoned.Store(slices.Contains(paths, ld.path) || slices.Contains(paths, "*"))
	}
}

// Cordoned lists the directories that get no new logs.
func (d *Dirs) Cordoned() []string {
	var paths []string
	for _, ld := range d.dirs {
		if ld.cordoned.Load() {
			paths = append(paths, ld.path)
		}
	}
	return paths
}

// choose returns the directory at path or, if path is empty, the best online one: preferably not cordoned, then not
// full, then with the fewest logs. It increments the directory's log count, which the caller must undo if no log is
// created.
func (d *Dirs) choose(path string) (*logDir, error) {
	if path != "" {
		ld, ok := d.dir(path)
		if !ok {
			return nil, fmt.Errorf("%s is not a log directory", path)
		}
		if err := ld.failure(); err != nil {
			return nil, &StorageError{Dir: path, Op: "create", Err: err, Offline: true}
		}
		ld.count.Add(1)
		return ld, nil
	}
	d.choosing.Lock()
	defer d.choosing.Unlock()
	var best *logDir
	for _, ld := range d.dirs {
		if ld.failure() != nil {
			continue
		}
		if best == nil || ld.betterForNewLog(best) {
			best = ld
		}
	}
	if best == nil {
		return nil, &StorageError{Dir: d.dirs[0].path, Op: "create", Err: ErrNoLogDir, Offline: true}
	}
	best.count.Add(1)
	return best, nil
}

// betterForNewLog reports whether ld is preferred to other. A cordoned or full directory is a last resort, but is not
// excluded: the replica has been assigned to this broker and must go somewhere.
func (ld *logDir) betterForNewLog(other *logDir) bool {
	return cmp.Or(
		compareBool(ld.cordoned.Load(), other.cordoned.Load()),
		compareBool(ld.full.Load(), other.full.Load()),
		cmp.Compare(ld.count.Load(), other.count.Load()),
	) < 0
}

// compareBool orders false before true.
func compareBool(a, b bool) int {
	switch {
	case a == b:
		return 0
	case b:
		return -1
	}
	return 1
}

// Holds returns the online directory that contains tp, whether or not its log is open.
func (d *Dirs) Holds(tp kafka.TopicPartition) (path string, ok bool) {
	for _, ld := range d.dirs {
		if ld.failure() != nil {
			continue
		}
		if _, err := d.o.FS.Stat(filepath.Join(ld.path, tp.String())); err == nil {
			return ld.path, true
		}
	}
	return "", false
}

// DirOf returns the log directory of an open log.
func (d *Dirs) DirOf(tp kafka.TopicPartition) (string, bool) {
	l, ok := d.Log(tp.Topic, tp.Partition)
	if !ok {
		return "", false
	}
	return l.LogDir(), true
}

// Close closes all logs and writes the checkpoints. Each directory in which that succeeds before ctx is done gets a
// clean shutdown marker with brokerEpoch (-1 if unknown).
func (d *Dirs) Close(ctx context.Context, brokerEpoch int64) error {
	d.mu.Lock()
	if d.closed {
		d.mu.Unlock()
		return nil
	}
	d.closed = true
	close(d.work)
	d.mu.Unlock()
	d.wg.Wait()
	errs := make([]error, len(d.dirs))
	var wg sync.WaitGroup
	for i, ld := range d.dirs {
		wg.Go(func() {
			errs[i] = d.closeDir(ctx, ld, brokerEpoch)
		})
	}
	wg.Wait()
	d.unlock()
	return errors.Join(errs...)
}

// Abandon unlocks the directories without writing to them. Use it if startup fails before Load.
func (d *Dirs) Abandon() {
	d.mu.Lock()
	closed := d.closed
	d.closed = true
	d.mu.Unlock()
	if closed {
		return
	}
	close(d.work)
	d.wg.Wait()
	d.unlock()
}

// parallelSyncs returns the number of logs to sync at once, so that the file system can merge their syncs. With a single
// recovery thread they are synced one after the other.
func (d *Dirs) parallelSyncs() int {
	const perThread = 8
	if d.o.RecoveryThreads == 1 {
		return 1
	}
	return perThread * d.o.RecoveryThreads
}

// closeLogs closes the logs in ld, until ctx ends.
func (d *Dirs) closeLogs(ctx context.Context, ld *logDir) (errs []error) {
	logs := make(chan *Log)
	var mu sync.Mutex
	var wg sync.WaitGroup
	for range d.parallelSyncs() {
		wg.Go(func() {
			for l := range logs {
				if err := l.Close(); err != nil {
					mu.Lock()
					errs = append(errs, err)
					mu.Unlock()
				}
			}
		})
	}
	for _, l := range d.everyLog() {
		if ctx.Err() == nil && d.dirOf(l) == ld {
			logs <- l
		}
	}
	close(logs)
	wg.Wait()
	return errs
}

// closeDir closes the logs of ld, and writes the clean shutdown marker if none of them needs recovery.
func (d *Dirs) closeDir(ctx context.Context, ld *logDir, brokerEpoch int64) error {
	errs := d.closeLogs(ctx, ld)
	if err := ctx.Err(); err != nil {
		// Some logs may not have been flushed.
		return err
	}
	if ld.failure() != nil {
		// The failure was reported when it happened, and the directory's lock is no longer held.
		return nil
	}
	if err := d.savePositions(ld); err != nil {
		errs = append(errs, err)
	}
	if ld.journal != nil {
		if err := ld.journal.remove(); err != nil {
			errs = append(errs, err)
		}
	}
	// The marker makes the next start skip recovery, so it requires that every log was flushed and recovered.
	if len(errs) > 0 || d.needsRecovery(ld) {
		return errors.Join(errs...)
	}
	return vfs.WriteFileAtomic(d.o.FS, filepath.Join(ld.path, CleanShutdownName), formatCleanShutdown(brokerEpoch))
}

// needsRecovery reports whether ld may have a log that has not been opened since the last crash, or since it was closed
// without a flush.
func (d *Dirs) needsRecovery(ld *logDir) bool {
	ld.mu.Lock()
	// If the topic is undeleted while the broker is down, the next start opens that log like any other.
	hasUnflushedLog := slices.ContainsFunc(ld.discarded, Discarded.awaitsRename)
	ld.mu.Unlock()
	if hasUnflushedLog {
		return true
	}
	if ld.clean {
		// A log that was not opened is still as the last clean shutdown left it.
		return false
	}
	d.mu.Lock()
	loaded := d.loaded
	d.mu.Unlock()
	ld.mu.Lock()
	defer ld.mu.Unlock()
	return !loaded || len(ld.unopened) > 0
}

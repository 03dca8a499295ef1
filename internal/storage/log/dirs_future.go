package log

import (
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"math"
	"path/filepath"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/saturate"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/storage/leaderepoch"
)

// A partition moves between log directories through a future log (KIP-113), whose directory name ends in -future and
// which replaces the current log once it has caught up.
//
// The commit point is renaming the current log for deletion. Until then the future log contains futureMarker, even
// after it has dropped its suffix. If startup finds a partition in two directories, it keeps the unmarked one, so a
// crash at any point leaves exactly one current log and loses no appends.

// futureMarker names an empty file that marks a future log.
const futureMarker = extension.FileFutureMarker

// ErrTopicNameTooLong is returned if a future log's directory name would exceed the file name limit.
var ErrTopicNameTooLong = errors.New("the topic's name is too long for a move between log directories")

// ErrCordoned is returned for a move to a cordoned log directory.
var ErrCordoned = errors.New("the log directory is cordoned")

// ErrUnknownLogDir is returned for a path that is not a configured log directory.
var ErrUnknownLogDir = errors.New("no such log directory")

// CheckFuture validates a move of tp to path. It returns ErrUnknownLogDir, ErrCordoned, ErrTopicNameTooLong, or
// *StorageError if the directory is offline.
func (d *Dirs) CheckFuture(tp kafka.TopicPartition, path string) error {
	if len(futureName(tp)) > maxDirName {
		return ErrTopicNameTooLong
	}
	ld, ok := d.dir(path)
	if !ok {
		return fmt.Errorf("%w: %s", ErrUnknownLogDir, path)
	}
	if err := ld.failure(); err != nil {
		return &StorageError{Dir: path, Op: "move " + tp.String(), Err: err, Offline: true}
	}
	if ld.cordoned.Load() {
		return fmt.Errorf("%w: %s", ErrCordoned, path)
	}
	return nil
}

func futureName(tp kafka.TopicPartition) string {
	var id [16]byte
	_, _ = rand.Read(id[:]) // never fails
	return fmt.Sprintf("%s.%s%s", tp, hex.EncodeToString(id[:]), futureSuffix)
}

// futureConfig disables retention and automatic flushes for a future log.
func futureConfig(c Config) Config {
	c.FlushMessages, c.FlushMs, c.RetentionMs, c.RetentionBytes = math.MaxInt64, math.MaxInt64, -1, -1
	return c
}

// CreateFuture creates an empty future log for tp in path, starting at offset start.
func (d *Dirs) CreateFuture(tp kafka.TopicPartition, path string, start int64) (*Log, error) {
	if err := d.CheckFuture(tp, path); err != nil {
		return nil, err
	}
	old, ok := d.Log(tp.Topic, tp.Partition)
	if !ok {
		return nil, fmt.Errorf("move %s: %w", tp, ErrClosed)
	}
	ld, _ := d.dir(path)
	// The partition may have been in this directory before. The new log must not inherit its offsets.
	if err := d.dropFromCheckpoints(ld, tp); err != nil {
		return nil, d.reportOpen(ld, err)
	}
	dir := filepath.Join(ld.path, futureName(tp))
	l, err := Open(d.options(ld, tp, dir, old.o.TopicID, futureConfig(old.Config())))
	if err == nil {
		err = vfs.WriteFileAtomic(d.o.FS, filepath.Join(dir, futureMarker), nil)
	}
	if err == nil && start > 0 {
		err = l.TruncateFullyAndStartAt(start, "aligning the future log with the current log start offset")
	}
	if err != nil {
		if l != nil {
			l.abandon()
		}
		_ = d.o.FS.RemoveAll(dir)
		return nil, d.reportOpen(ld, &StorageError{
			Dir: ld.path, Op: "create future log of " + tp.String(), Err: err, Offline: !isShortage(err),
		})
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.futures[tp] = l
	ld.count.Add(1)
	return l, nil
}

// Future returns the future log of tp, if any.
func (d *Dirs) Future(tp kafka.TopicPartition) (*Log, bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	l, ok := d.futures[tp]
	return l, ok
}

// HasOrphanedFuture reports whether Load found a future log for tp but no current log.
func (d *Dirs) HasOrphanedFuture(tp kafka.TopicPartition, topicID [16]byte) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.ContainsFunc(d.orphans, func(l *Log) bool { return l.tp() == tp && l.o.TopicID == topicID })
}

// Futures returns all future logs.
func (d *Dirs) Futures() []*Log {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.Collect(maps.Values(d.futures))
}

// everyLog returns all current and future logs.
func (d *Dirs) everyLog() []*Log {
	futures, logs := d.Futures(), d.Logs() // this order cannot miss a concurrent promotion
	if len(futures) == 0 {
		return logs
	}
	return append(slices.Clone(logs), futures...)
}

// DropFuture schedules the future log of tp, if any, for deletion by Housekeep.
func (d *Dirs) DropFuture(tp kafka.TopicPartition) error {
	d.mu.Lock()
	l, ok := d.futures[tp]
	delete(d.futures, tp)
	d.mu.Unlock()
	if !ok {
		return nil
	}
	ld := d.dirOf(l)
	ld.count.Add(-1)
	to := filepath.Join(ld.path, suffixedName(tp, deleteSuffix))
	if err := l.renameAway(to); err != nil {
		d.MarkOffline(ld.path, err)
		return err
	}
	d.deleteLater(ld, to, 0)
	return nil
}

func (d *Dirs) deleteLater(ld *logDir, path string, delay time.Duration) {
	ld.mu.Lock()
	defer ld.mu.Unlock()
	ld.pending = append(ld.pending, pendingDelete{path, d.o.Now().Add(delay)})
}

// AdoptEpochs replaces the leader epoch cache of a future log with c, including epochs without records.
func (l *Log) AdoptEpochs(c leaderepoch.Cache) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.usable(); err != nil {
		return err
	}
	if c.Equal(l.epochs.cache) {
		return nil
	}
	l.epochs.set(c)
	if err := l.persistEpochs(); err != nil {
		return l.diskError("write "+leaderepoch.CheckpointName, err)
	}
	l.publish()
	return nil
}

// Promote replaces the current log of tp with its future log. The future log must have caught up, and the caller must
// block appends. install is called with the new log before the old one is closed; existing views stay readable.
//
// On error the old log remains current, unless its directory has failed. The caller takes a failed directory offline.
func (d *Dirs) Promote(tp kafka.TopicPartition, install func(*Log)) error {
	d.mu.Lock()
	future, ok := d.futures[tp]
	old, live := d.logs[tp]
	d.mu.Unlock()
	if !ok || !live {
		// The move was cancelled, or the replica was deleted.
		return fmt.Errorf("promote future log of %s: %w", tp, ErrClosed)
	}
	// Keep the closed future log registered, or a concurrent checkpoint would drop its log start offset.
	defer func() {
		d.mu.Lock()
		defer d.mu.Unlock()
		delete(d.futures, tp)
	}()
	to, from := d.dirOf(future), d.dirOf(old)
	v := old.View()
	hw := v.HighWatermark
	v.Release()
	l, err := d.underLiveName(tp, future, to, hw, old)
	if err != nil {
		return err
	}
	// Commit point. If this rename fails, the source directory has failed.
	away := filepath.Join(from.path, suffixedName(tp, deleteSuffix))
	if err := old.renameOpen(away); err != nil {
		l.abandon()
		to.count.Add(-1)
		return err
	}
	d.mu.Lock()
	delete(d.futures, tp)
	d.logs[tp] = l
	d.sorted = nil
	d.mu.Unlock()
	to.topicIDsStale.Store(true)
	from.count.Add(-1)
	install(l)
	old.abandon()
	d.deleteLater(from, away, saturate.Millis(l.Config().FileDeleteDelayMs))
	// The move is committed, so a failure here does not undo it.
	if err := d.unmark(l.Dir()); err != nil {
		d.o.Logger.Warn("failed to remove future log marker; will retry at the next move or restart", "dir", l.Dir(),
			"cause", err)
	}
	return nil
}

// underLiveName closes the future log, drops its -future suffix and reopens it with the marker intact. On error it
// discards the future log.
func (d *Dirs) underLiveName(tp kafka.TopicPartition, future *Log, to *logDir, hw int64, old *Log) (*Log, error) {
	dir := future.Dir()
	failed := func(op string, err error) error {
		future.abandon()
		d.deleteLater(to, dir, 0)
		to.count.Add(-1)
		return &StorageError{Dir: to.path, Op: op, Err: err, Offline: !isShortage(err)}
	}
	v := future.View()
	start, end := v.LogStartOffset, v.EndOffset
	v.Release()
	// The future log has not seen the batches below the log start offset. Close stores their producers in a snapshot.
	producers := old.cloneProducers()
	future.replaceProducers(producers.Clone())
	if err := future.Flush(); err != nil {
		return nil, failed("flush future log of "+tp.String(), err)
	}
	if err := future.Close(); err != nil {
		return nil, failed("close future log of "+tp.String(), err)
	}
	// The directory may not have written a checkpoint since the move began. After a crash, a tiered log without an entry
	// would start at offset 0, and serve deleted records again.
	if err := d.saveLogStarts(to); err != nil {
		return nil, failed("save log start offset of "+tp.String(), err)
	}
	// A marker left on the current log by an earlier move would make the two indistinguishable.
	if err := d.unmark(old.Dir()); err != nil {
		return nil, failed("unmark "+tp.String(), err)
	}
	if !d.marked(dir) { // future logs created by Kafka have no marker
		if err := vfs.WriteFileAtomic(d.o.FS, filepath.Join(dir, futureMarker), nil); err != nil {
			return nil, failed("mark future log of "+tp.String(), err)
		}
	}
	live := filepath.Join(to.path, tp.String())
	if err := d.o.FS.Rename(dir, live); err != nil {
		return nil, failed("rename "+filepath.Base(dir), err)
	}
	dir = live
	if err := d.o.FS.SyncDir(to.path); err != nil {
		return nil, failed("sync directory", err)
	}
	o := d.options(to, tp, live, old.o.TopicID, old.Config())
	// The checkpoints may be out of date. The log was flushed and closed just now, so it needs no recovery.
	o.RecoveryPoint = end
	o.LogStart = start
	o.HighWatermark = hw
	o.CleanedTo = -1
	o.Clean = true
	l, err := reopen(o)
	if err != nil {
		return nil, failed("open future log of "+tp.String(), err)
	}
	// Open drops a trailing epoch without records.
	if err := l.AdoptEpochs(future.epochs.cache); err != nil {
		l.abandon()
		return nil, failed("open future log of "+tp.String(), err)
	}
	l.replaceProducers(producers) // a snapshot has only the last of five retriable batches
	l.SetHighWatermark(hw)
	return l, nil
}

// reopen opens a log that was just closed, and fails unless it spans the offsets from o.LogStart to o.RecoveryPoint.
func reopen(o Options) (*Log, error) {
	l, err := Open(o)
	if err != nil {
		return nil, err
	}
	v := l.View()
	start, end := v.LogStartOffset, v.EndOffset
	v.Release()
	if start != o.LogStart || end != o.RecoveryPoint {
		// The current log is about to be deleted, so this one must have all of its records.
		l.abandon()
		return nil, fmt.Errorf("reopened with offsets %d to %d, want %d to %d", start, end, o.LogStart, o.RecoveryPoint)
	}
	return l, nil
}

// renameOpen renames the log's directory and keeps the log readable.
func (l *Log) renameOpen(to string) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closed {
		return ErrClosed
	}
	// The file cache would reopen an evicted file by its old path.
	for _, s := range l.list.segs {
		s.pin()
	}
	return l.renameDir(to)
}

// renameDir durably renames the log's directory. The caller holds mu.
func (l *Log) renameDir(to string) error {
	// The journal names segments by their paths, which another log may get next.
	if err := l.leaveJournal(); err != nil {
		return &StorageError{Dir: l.logDir, Op: "rename " + filepath.Base(l.o.Dir), Err: err, Offline: true}
	}
	if err := renameUsingReserve(l.o.FS, l.o.space, l.o.Dir, to); err != nil {
		return &StorageError{Dir: filepath.Dir(to), Op: "rename " + filepath.Base(l.o.Dir), Err: err, Offline: true}
	}
	l.o.Dir = to
	if err := l.o.FS.SyncDir(filepath.Dir(to)); err != nil {
		return &StorageError{Dir: filepath.Dir(to), Op: "sync directory", Err: err, Offline: true}
	}
	return nil
}

// abandon closes the log's files without flushing.
func (l *Log) abandon() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.closed {
		l.closeFiles()
	}
}

func (d *Dirs) marked(dir string) bool {
	_, err := d.o.FS.Stat(filepath.Join(dir, futureMarker))
	return err == nil
}

// unmark durably removes the future log marker from dir.
func (d *Dirs) unmark(dir string) error {
	if err := d.o.FS.Remove(filepath.Join(dir, futureMarker)); isNotExist(err) {
		return nil // most logs have never moved
	} else if err != nil {
		return err
	}
	return d.o.FS.SyncDir(dir)
}

// resolvePromotions rolls back promotions interrupted by a crash, before any log is opened. If a partition is in two
// directories, the marked one is discarded and the move must be requested again. names lists the subdirectories of each
// log directory.
func (d *Dirs) resolvePromotions(names map[*logDir][]string) {
	where := map[string][]*logDir{}
	for ld, all := range names {
		for _, name := range all {
			where[name] = append(where[name], ld)
		}
	}
	someOffline := len(d.Offline()) > 0
	for name, all := range where {
		tp, suffix, ok := parseDirName(name)
		if !ok || suffix != "" {
			continue
		}
		if onlyCopy := len(all) == 1 && !someOffline; onlyCopy {
			// If it is marked, its promotion was committed; see matchFutures.
			continue
		}
		for _, ld := range all {
			path := filepath.Join(ld.path, name)
			if !d.marked(path) {
				continue
			}
			// If the current log may be in an offline directory, the marked log reverts to a future log.
			to := filepath.Join(ld.path, futureName(tp))
			if len(all) > 1 {
				// The current log is there, so the promotion did not reach its commit point.
				to = filepath.Join(ld.path, suffixedName(tp, deleteSuffix))
			}
			d.o.Logger.Warn("rolling back interrupted promotion of future log", "topic", tp.Topic,
				"partition", tp.Partition, "dir", path, "to", to)
			if err := d.o.FS.Rename(path, to); err != nil {
				d.MarkOffline(ld.path, err)
				continue
			}
			if err := d.o.FS.SyncDir(ld.path); err != nil {
				d.MarkOffline(ld.path, err)
				continue
			}
			i := slices.Index(names[ld], name)
			names[ld][i] = filepath.Base(to)
		}
	}
}

// loadFuture opens a future log found at startup.
func (d *Dirs) loadFuture(
	ld *logDir, tp kafka.TopicPartition, path string, judge judgeFunc,
) error {
	id, err := ReadPartitionMetadata(d.o.FS, path)
	var v Verdict
	if err == nil {
		v = judge(tp, id)
	}
	if !v.Keep {
		// This includes a future log without a readable topic ID. It is only a copy, so it is not kept as a stray.
		d.o.Logger.Info("deleting future log: partition is no longer on this broker", "topic", tp.Topic,
			"partition", tp.Partition, "dir", path)
		d.deleteLater(ld, path, 0)
		return nil
	}
	if v.Unusable != nil {
		return v.Unusable
	}
	o := d.options(ld, tp, path, id, futureConfig(v.Config))
	o.identified = true
	l, err := Open(o)
	if err != nil {
		d.o.Logger.Warn("failed to open future log; deleting it, request the move again", "topic", tp.Topic,
			"partition", tp.Partition, "dir", path, "cause", err)
		d.deleteLater(ld, path, 0)
		return nil
	}
	d.mu.Lock()
	_, twice := d.futures[tp]
	if !twice {
		d.futures[tp] = l
	}
	d.mu.Unlock()
	if twice {
		// A partition has one future log at most. Either will do, since both are copies of the current log.
		l.abandon()
		d.deleteLater(ld, path, 0)
		return nil
	}
	ld.count.Add(1)
	return nil
}

// matchFutures pairs future logs with current logs after loading. An orphan is closed but kept on disk, since its
// current log may be in an unavailable directory.
func (d *Dirs) matchFutures() {
	// While a directory is offline, it may have the unmarked log, and the marker is all that tells the two apart.
	if len(d.Offline()) == 0 {
		for _, l := range d.Logs() {
			if !l.opened.wasFuture {
				continue
			}
			// The promotion committed, but a crash left the marker behind.
			if err := d.unmark(l.Dir()); err != nil {
				d.MarkOffline(d.dirOf(l).path, err)
			}
		}
	}
	for _, l := range d.Futures() {
		old, ok := d.Log(l.Topic(), l.Partition())
		switch {
		case !ok:
			d.o.Logger.Warn("ignoring future log: current log not found", "topic", l.Topic(),
				"partition", l.Partition(), "dir", l.Dir())
			d.mu.Lock()
			delete(d.futures, l.tp())
			d.orphans = append(d.orphans, l)
			d.mu.Unlock()
			d.dirOf(l).count.Add(-1)
			l.abandon()
		case d.dirOf(old) == d.dirOf(l):
			// The partition is already in the directory that it was moving to.
			_ = d.DropFuture(l.tp()) // an error takes the directory offline
		}
	}
}

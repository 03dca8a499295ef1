package log

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/storage/leaderepoch"
	"github.com/stelelog/stele/internal/storage/segment"
)

// Flush syncs all appended data and advances the recovery point, without blocking appends. An error takes the directory
// offline.
func (l *Log) Flush() error {
	return l.flushView(func(v *View) int64 { return v.EndOffset })
}

// flushSealed syncs the sealed segments with their indexes and producer snapshots, and advances the recovery point to
// the active segment's base.
func (l *Log) flushSealed() error {
	// The active segment starts above the log end offset if the append that needed that gap has failed. A recovery point
	// up there would make the log look damaged after a crash.
	return l.flushView(func(v *View) int64 { return min(v.list.last().base, v.EndOffset) })
}

// flushView syncs the segments between the recovery point and upTo outside the lock.
func (l *Log) flushView(upTo func(*View) int64) error {
	l.mu.borrow()
	if err := l.usable(); err != nil {
		l.mu.Unlock()
		return err
	}
	v := l.View()
	defer v.Release()
	truncations, dir := l.truncations, l.o.Dir
	plan := l.durable.planFlush()
	l.mu.Unlock()

	target := upTo(v)
	err := l.syncView(v, dir, plan, target)

	l.mu.borrow()
	defer l.mu.Unlock()
	if err != nil {
		l.mu.awaitHousekeeping() // a file that a compaction is renaming must not pass for removed
	}
	truncated := l.truncations != truncations
	if err != nil {
		filesMoved := truncated || l.closed || l.o.Dir != dir
		if errors.Is(err, fs.ErrNotExist) && filesMoved {
			// A concurrent truncation, deletion or rename took the files away. The disk is fine.
			return nil
		}
		if l.noticeRemoved(err) {
			// The replacement ends with a flush of the whole log, which is needed even if the files exist again by now.
			l.files.unfinished = true
			return l.replaceRemovedLocked()
		}
		return l.offline("flush", err)
	}
	l.durable.flushed(plan, l.now())
	if truncated {
		// The offsets below target may have new records by now, which this flush did not sync.
		return nil
	}
	// The flush did not sync a segment that has become the active one since. And a sealed segment that ends at the recovery
	// point still has unsynced indexes, so the flush must have passed the active segment's base.
	syncedActive := target == v.EndOffset && v.list.last() == l.list.last() && v.active.size > 0
	if syncedActive && !l.closed {
		l.joinJournal(v.active.size)
	}
	l.durable.raiseRecoveryPoint(target)
	l.acknowledgeBelow(target)
	// The next Open will not scan the segments that this flush has passed, but trust their indexes.
	if hasNewSegments := l.inventory.of != l.list; hasNewSegments && !l.closed {
		l.saveInventory()
	}
	return nil
}

// acknowledgeBelow releases the records below offset, which are durable now. The caller holds mu.
func (l *Log) acknowledgeBelow(offset int64) {
	if l.deferred.releaseBelow(offset, l.leo) {
		// View.AckEnd has advanced.
		l.publish()
	}
}

// SetOnFlushed replaces Options.OnFlushed.
func (l *Log) SetOnFlushed(f func(error)) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.deferred.onFlushed = f
}

// flushLater withholds acknowledgements at and above from, and starts a background flush unless one is running. The
// caller holds mu.
func (l *Log) flushLater(from int64) {
	l.deferred.hold(from)
	if l.deferred.running {
		// That flush repeats until nothing is held, so the appends that arrive meanwhile share one sync.
		return
	}
	l.deferred.running = true
	if l.o.Flush != nil {
		l.o.Flush(l.flushHeld)
		return
	}
	go l.flushHeld()
}

// flushHeld flushes until no append awaits a flush.
func (l *Log) flushHeld() {
	for more := true; more; {
		err := l.flushThroughJournal()
		if errors.Is(err, errNotJournaled) {
			err = l.flushInTurn()
		}
		l.mu.borrow()
		// After an error the log has failed or is closed, and the held offsets are never acknowledged.
		more = err == nil && l.deferred.holding
		l.deferred.running = more
		onFlushed := l.deferred.onFlushed
		l.mu.Unlock()
		if onFlushed != nil {
			onFlushed(err)
		}
	}
}

// flushInTurn waits until few enough logs are syncing, and flushes. The appends that arrive meanwhile join this flush.
func (l *Log) flushInTurn() error {
	if l.o.FlushSlots != nil {
		l.o.FlushSlots <- struct{}{}
		defer func() { <-l.o.FlushSlots }()
	}
	return l.Flush()
}

// flushLocked is like Flush, but the caller holds mu.
func (l *Log) flushLocked() error {
	// The writer's state may be ahead of the published view.
	v := &View{EndOffset: l.leo, log: l, dir: l.o.Dir, list: l.list, active: l.active}
	plan := l.durable.planFlush()
	if err := l.syncView(v, l.o.Dir, plan, l.leo); err != nil {
		return l.offline("flush", err)
	}
	l.durable.flushed(plan, l.now())
	l.durable.raiseRecoveryPoint(l.leo)
	l.deferred.releaseAll()
	return nil
}

// syncInheritedTail syncs the log's tail before the first append after an unclean shutdown. Otherwise power loss could
// undo the previous process's unsynced truncation and resurrect records at reused offsets.
func (l *Log) syncInheritedTail() error {
	if !l.durable.inheritedTailUnsynced {
		return nil
	}
	if err := l.list.last().file.Sync(); err != nil {
		return l.offlineUnlessRemoved("sync", err)
	}
	if err := l.o.FS.SyncDir(l.o.Dir); err != nil {
		return l.offlineUnlessRemoved("sync", err)
	}
	l.durable.dirWasSynced()
	l.durable.inheritedTailUnsynced = false
	l.durable.deletionsUnsynced.Store(false)
	return nil
}

// syncView syncs the segments between the recovery point and target, and what plan lists.
func (l *Log) syncView(v *View, dir string, plan flushPlan, target int64) error {
	point := l.RecoveryPoint()
	if first := v.list.segs[0].base; first >= point {
		// Each snapshot is synced with the segment before it, but the first one has no such segment.
		if err := l.syncFile(filepath.Join(dir, segment.SnapshotName(first))); err != nil {
			return err
		}
	}
	for i, seg := range v.list.segs {
		isActive := i == len(v.list.segs)-1
		// A segment that ends exactly at the recovery point is not done: its data is synced, but its indexes and the
		// following snapshot are not.
		alreadySynced := !isActive && v.list.segs[i+1].base < point
		// A flush of the whole log includes the active segment even if that is empty. A killed process may have
		// truncated it without a sync, and a power loss would then bring the records back. The quorum flushes at
		// start-up so that it can vote by what its log has now.
		flushesWholeLog := isActive && target == v.EndOffset
		wanted := seg.base < target || flushesWholeLog
		if alreadySynced || !wanted {
			continue
		}
		if err := seg.file.Sync(); err != nil {
			return err
		}
		if isActive {
			continue // recovery rebuilds its indexes
		}
		if err := l.syncDerived(dir, seg.base, v.list.segs[i+1].base); err != nil {
			return err
		}
	}
	if plan.syncDir {
		if err := l.o.FS.SyncDir(dir); err != nil {
			return err
		}
	}
	if plan.syncEpochs {
		return l.syncFile(filepath.Join(dir, leaderepoch.CheckpointName))
	}
	return nil
}

// syncDerived syncs the indexes of the sealed segment at base, and the producer snapshot at next.
func (l *Log) syncDerived(dir string, base, next int64) error {
	if err := l.syncIndexes(dir, base); err != nil {
		return err
	}
	return l.syncFile(filepath.Join(dir, segment.SnapshotName(next)))
}

// syncIndexes syncs the indexes of the sealed segment at base.
func (l *Log) syncIndexes(dir string, base int64) error {
	for _, name := range segment.IndexNames(base) {
		if err := l.syncFile(filepath.Join(dir, name)); err != nil {
			return err
		}
	}
	return nil
}

// syncFile syncs the file at path, if it exists.
func (l *Log) syncFile(path string) error { return syncIfExists(l.o.FS, path) }

func syncIfExists(fsys vfs.FS, path string) error {
	f, err := fsys.OpenFile(path, os.O_RDWR, 0)
	if errors.Is(err, fs.ErrNotExist) {
		// Indexes and snapshots are optional: one may never have been needed, or its write may have failed.
		return nil
	}
	if err != nil {
		return err
	}
	if err := f.Sync(); err != nil {
		f.Close()
		return err
	}
	return f.Close()
}

// queueSync schedules a background flush of the sealed segments, unless one is queued. The caller holds mu.
func (l *Log) queueSync() {
	if l.durable.syncQueued {
		// The queued flush has not taken its view yet, so it will cover this segment too.
		return
	}
	if l.o.Background == nil {
		return // the owner calls Flush or relies on recovery
	}
	l.durable.syncQueued = true
	l.o.Background(func() {
		// Clear the flag before the flush, so that a roll during it queues another one.
		l.mu.borrow()
		l.durable.syncQueued = false
		l.mu.Unlock()
		l.writeBack()
		_ = l.flushSealed() // an error takes the directory offline
	})
}

// FlushDue flushes if flush.ms has passed since the last flush and there is something to flush.
func (l *Log) FlushDue(now time.Time) error {
	c := l.config.Load()
	l.mu.Lock()
	intervalPassed := now.Sub(l.durable.lastFlush).Milliseconds() >= c.FlushMs
	hasUnflushed := l.leo > l.RecoveryPoint()
	due := intervalPassed && hasUnflushed && l.usable() == nil
	l.mu.Unlock()
	if !due {
		return nil
	}
	return l.Flush()
}

// Close flushes the log, writes its indexes and a producer snapshot, and closes it. Existing views stay readable. A
// failed log is closed without writing, and its error is returned. Close is idempotent.
func (l *Log) Close() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closed {
		return nil
	}
	// Even a corrupt log leaves the journal, because its directory may be opened again, and changed. After an I/O error the
	// journal is frozen, and keeps the entries.
	err := l.leaveJournal()
	switch {
	case l.failed != nil:
		err = l.failed
	case err != nil:
		err = l.offline("close", err)
	default:
		err = l.closeClean()
	}
	if err == nil {
		l.saveInventory()
	}
	l.closeFiles()
	return err
}

// closesAsIs reports whether Close has nothing to write, because the log is unchanged since a clean load or was never
// written. A new leader epoch without batches does not count: Open would drop it.
func (l *Log) closesAsIs() bool {
	if l.durable.checkpoints != checkpointsSafe || l.activeMeta.allocated {
		// Even without appends, Open may have found the log below a checkpoint, or preallocated a segment that must be
		// trimmed.
		return false
	}
	if unchanged := l.opened.loaded == (loadedState{l.list, l.leo, l.logStart}); unchanged {
		return true
	}
	// An empty new log was made durable when it was created.
	isEmpty := l.leo == 0 && len(l.list.segs) == 1 && len(l.producers.table.ByID) == 0
	isNew := l.opened.loaded.list == nil && l.truncations == 0
	return isEmpty && isNew
}

func (l *Log) closeClean() error {
	if l.closesAsIs() {
		return nil
	}
	// The next Open will not scan the active segment. Like a sealed one, it needs a time index that ends with the
	// largest timestamp, and a file that ends with the last batch.
	seg := l.list.last()
	l.active.addTimeEntry(seg.base)
	if l.activeMeta.allocated {
		if err := seg.file.Truncate(l.active.size); err != nil {
			return l.offline("close", err)
		}
	}
	l.durable.dirChanged()
	if err := l.flushLocked(); err != nil {
		return err
	}
	if err := l.writeIndexes(createEmptyIndexes); err != nil {
		return l.diskError("close", err)
	}
	for _, name := range segment.IndexNames(seg.base) {
		if err := l.syncFile(l.path(name)); err != nil {
			return l.offline("close", err)
		}
	}
	if err := l.persistEpochs(); err != nil {
		return l.diskError("close", err)
	}
	if err := l.writeSnapshot(l.leo, syncNow); err != nil {
		return l.diskError("close", err)
	}
	if err := l.o.FS.SyncDir(l.o.Dir); err != nil {
		return l.offline("close", err)
	}
	l.publish()
	return nil
}

// closeFiles drops the log's segment references; each file closes after its last reader. Reads from later views return
// ErrClosed.
func (l *Log) closeFiles() {
	l.closed = true
	l.producers.setCount(0, l.o.Producers)
	l.small.set(l.o.SmallSegments, l.small.account, 0)
	// The last view keeps the offsets, because the checkpoints are written after the logs are closed.
	none := &View{LogStartOffset: l.logStart, LocalLogStartOffset: l.localStart(), EndOffset: l.leo,
		HighWatermark: l.hw, AckEnd: l.leo, LastStableOffset: l.hw, Epochs: l.epochs.cache, log: l, dir: l.o.Dir,
		list: newSegmentList(nil), closed: true, remote: l.remote,
		firstBase: l.list.segs[0].base}
	none.refs.Store(1)
	if old := l.cur.Swap(none); old != nil {
		old.Release()
	}
	l.list.release()
}

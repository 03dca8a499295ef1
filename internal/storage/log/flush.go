package log

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/stelelog/stele/internal/storage/leaderepoch"
)

// Flush syncs all appended data and advances the recovery point, without blocking appends. An error takes the directory
// offline.
func (l *Log) Flush() error {
	return l.flushView(func(v *View) int64 { return v.EndOffset })
}

// flushSealed syncs the sealed segments with their indexes and producer snapshots, and advances the recovery point to
// the active segment's base.
func (l *Log) flushSealed() error {
	return l.flushView(func(v *View) int64 { return v.list.last().base })
}

// flushView syncs the segments between the recovery point and upTo outside the lock.
func (l *Log) flushView(upTo func(*View) int64) error {
	l.mu.Lock()
	if err := l.usable(); err != nil {
		l.mu.Unlock()
		return err
	}
	v := l.View()
	defer v.Release()
	truncations, dir, changes := l.truncations, l.o.Dir, l.dirChanges
	dirDirty, epochsDirty := l.dirSynced < changes, l.epochsUnsynced
	l.mu.Unlock()

	target := upTo(v)
	err := l.syncView(v, dir, dirDirty, target)
	if err == nil && epochsDirty {
		err = l.syncFile(filepath.Join(dir, epoch.CheckpointName))
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	if err != nil {
		if errors.Is(err, fs.ErrNotExist) && (l.truncations != truncations || l.closed || l.o.Dir != dir) {
			return nil // truncated or deleted concurrently
		}
		return l.offline("flush", err)
	}
	l.lastFlush = l.now()
	l.dirSynced = max(l.dirSynced, changes)
	l.epochsUnsynced = l.epochsUnsynced && (!epochsDirty || l.dirChanges != changes)
	if l.truncations == truncations && target > l.recoveryPoint.Load() {
		l.recoveryPoint.Store(target)
	}
	if l.truncations == truncations && l.heldFrom >= 0 && target > l.heldFrom {
		if l.heldFrom = target; target >= l.leo {
			l.heldFrom = -1
		}
		l.publish()
	}
	return nil
}

// SetOnFlushed replaces Options.OnFlushed.
func (l *Log) SetOnFlushed(f func(error)) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.onFlushed = f
}

// flushLater withholds acknowledgements at and above from, and starts a background flush unless one is running. The
// caller holds mu.
func (l *Log) flushLater(from int64) {
	if l.heldFrom < 0 {
		l.heldFrom = from
	}
	if l.flushing {
		return
	}
	l.flushing = true
	if l.o.Flush != nil {
		l.o.Flush(l.flushHeld)
		return
	}
	go l.flushHeld()
}

// held reports whether offset awaits a deferred flush. The caller holds mu.
func (l *Log) held(offset int64) bool { return l.heldFrom >= 0 && l.heldFrom <= offset }

// flushHeld flushes until no append awaits a flush.
func (l *Log) flushHeld() {
	for more := true; more; {
		if l.o.FlushSlots != nil {
			l.o.FlushSlots <- struct{}{}
		}
		err := l.Flush()
		if l.o.FlushSlots != nil {
			<-l.o.FlushSlots
		}
		l.mu.Lock()
		more = err == nil && l.heldFrom >= 0
		l.flushing = more
		onFlushed := l.onFlushed
		l.mu.Unlock()
		if onFlushed != nil {
			onFlushed(err)
		}
	}
}

// flushLocked is like Flush, but the caller holds mu.
func (l *Log) flushLocked() error {
	// The writer's state may be ahead of the published view.
	v := &View{EndOffset: l.leo, log: l, dir: l.o.Dir, list: l.list, active: l.active}
	if err := l.syncView(v, l.o.Dir, l.dirSynced < l.dirChanges, l.leo); err != nil {
		return l.offline("flush", err)
	}
	if l.epochsUnsynced {
		if err := l.syncFile(l.path(epoch.CheckpointName)); err != nil {
			return l.offline("flush", err)
		}
	}
	l.dirSynced, l.epochsUnsynced = l.dirChanges, false
	l.lastFlush = l.now()
	l.recoveryPoint.Store(max(l.recoveryPoint.Load(), l.leo))
	l.heldFrom = -1
	return nil
}

// syncFound syncs the log's tail before the first append after an unclean shutdown. Otherwise power loss could undo the
// previous process's unsynced truncation and resurrect records at reused offsets.
func (l *Log) syncFound() error {
	if !l.foundUnsynced {
		return nil
	}
	if err := l.list.last().file.Sync(); err != nil {
		return l.offline("sync", err)
	}
	if err := l.o.FS.SyncDir(l.o.Dir); err != nil {
		return l.offline("sync", err)
	}
	l.dirSynced, l.foundUnsynced = l.dirChanges, false
	l.retiring.Store(false)
	return nil
}

// syncView syncs the segments between the recovery point and target. It skips the active segment's indexes, which
// recovery rebuilds.
func (l *Log) syncView(v *View, dir string, dirDirty bool, target int64) error {
	point := l.recoveryPoint.Load()
	last := len(v.list.segs) - 1
	if first := v.list.segs[0].base; first >= point {
		if err := l.syncFile(filepath.Join(dir, snapshotName(first))); err != nil {
			return err
		}
	}
	for i, s := range v.list.segs {
		// Include a segment that ends exactly at the recovery point: its data is synced, but its indexes and the
		// following snapshot are not.
		if i != last && v.list.segs[i+1].base < point || s.base >= target && !(i == last && target == v.EndOffset) {
			continue
		}
		if err := s.file.Sync(); err != nil {
			return err
		}
		if i == last {
			continue
		}
		if err := l.syncDerived(dir, s.base, v.list.segs[i+1].base); err != nil {
			return err
		}
	}
	if dirDirty {
		return l.o.FS.SyncDir(dir)
	}
	return nil
}

// syncDerived syncs the indexes of the sealed segment at base, and the producer snapshot at next.
func (l *Log) syncDerived(dir string, base, next int64) error {
	if err := l.syncIndexes(dir, base); err != nil {
		return err
	}
	return l.syncFile(filepath.Join(dir, snapshotName(next)))
}

// syncIndexes syncs the indexes of the sealed segment at base.
func (l *Log) syncIndexes(dir string, base int64) error {
	for _, name := range [...]string{indexName(base), timeName(base), txnName(base)} {
		if err := l.syncFile(filepath.Join(dir, name)); err != nil {
			return err
		}
	}
	return nil
}

// syncFile syncs the file at path, if it exists.
func (l *Log) syncFile(path string) error {
	f, err := l.o.FS.OpenFile(path, os.O_RDWR, 0)
	if errors.Is(err, fs.ErrNotExist) {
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
	if l.syncQueued {
		return
	}
	if l.o.Background == nil {
		return // the owner calls Flush or relies on recovery
	}
	l.syncQueued = true
	l.o.Background(func() {
		l.mu.Lock()
		l.syncQueued = false
		l.mu.Unlock()
		_ = l.flushSealed() // an error takes the directory offline
	})
}

// FlushDue flushes if flush.ms has passed since the last flush and there is something to flush.
func (l *Log) FlushDue(now time.Time) error {
	c := l.config.Load()
	l.mu.Lock()
	due := now.Sub(l.lastFlush).Milliseconds() >= c.FlushMs && l.leo > l.recoveryPoint.Load() && l.failed == nil &&
		!l.closed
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
	err := l.failed
	if err == nil {
		err = l.closeClean()
	}
	l.closeFiles()
	return err
}

// closesAsIs reports whether Close has nothing to write, because the log is unchanged since a clean load or was never
// written. A new leader epoch without batches does not count: Open would drop it.
func (l *Log) closesAsIs() bool {
	if l.positionsUnsaved || l.activeMeta.allocated {
		return false
	}
	if l.loaded.list == l.list && l.loaded.leo == l.leo && l.loaded.logStart == l.logStart {
		return true
	}
	// An empty new log was made durable when it was created.
	return l.leo == 0 && len(l.list.segs) == 1 && l.loaded.list == nil && l.truncations == 0 &&
		len(l.producers.ByID) == 0
}

func (l *Log) closeClean() error {
	if l.closesAsIs() {
		return nil
	}
	seg := l.list.last()
	l.active.addTimeEntry(seg.base)
	if l.activeMeta.allocated {
		if err := seg.file.Truncate(l.active.size); err != nil {
			return l.offline("close", err)
		}
	}
	l.dirChanges++
	if err := l.flushLocked(); err != nil {
		return err
	}
	if err := l.writeIndexes(true); err != nil {
		return l.diskError("close", err)
	}
	for _, name := range [...]string{indexName(seg.base), timeName(seg.base), txnName(seg.base)} {
		if err := l.syncFile(l.path(name)); err != nil {
			return l.offline("close", err)
		}
	}
	if err := l.persistEpochs(); err != nil {
		return l.diskError("close", err)
	}
	if err := l.writeSnapshot(l.leo, true); err != nil {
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
	l.countProducers(0)
	none := &View{LogStartOffset: l.logStart, LocalLogStartOffset: l.localStart(), EndOffset: l.leo,
		HighWatermark: l.hw, AckEnd: l.leo, LastStableOffset: l.hw, Epochs: l.epochs, log: l, dir: l.o.Dir,
		list: newSegmentList(nil), closed: true, remote: l.remote,
		firstBase: l.list.segs[0].base}
	none.refs.Store(1)
	if old := l.cur.Swap(none); old != nil {
		old.Release()
	}
	l.list.release()
}

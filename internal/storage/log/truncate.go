package log

import (
	"errors"
	"fmt"
	"io"
	"os"
	"slices"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/producer"
)

// TruncateTo durably truncates the log to offset, rounded down to the end of a batch. Below the first segment it
// truncates fully and restarts at offset, or at the log start offset if that is lower. At or above the log end offset
// it only drops epochs without records. Existing views are unaffected. Protecting them and lowering the recovery point
// need disk space, so on a full disk it may remove nothing and return an error for which IsFull is true. It also changes
// nothing, and returns *InsideDamageError, if offset is inside a run of damaged batches, or ErrNeedsRepair. If offset is
// below the high watermark, the removed records are kept for the grace period.
func (l *Log) TruncateTo(offset int64, reason string) error {
	err := l.truncateTo(offset, reason, false)
	if err == errNotContiguous {
		// Only a scrub can tell which header is wrong. If it fails, the end offset still follows from the batches kept.
		_, _ = l.Scrub(offset, func(int) error { return nil })
		err = l.truncateTo(offset, reason, true)
	}
	return err
}

func (l *Log) truncateTo(offset int64, reason string, scrubbed bool) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.usable(); err != nil {
		return err
	}
	switch {
	case offset < 0:
		return fmt.Errorf("cannot truncate %s to offset %d", l.o.Dir, offset)
	case offset >= l.leo:
		if truncated := l.epochs.TruncateFromEnd(l.leo); !truncated.Equal(l.epochs) {
			l.epochs, l.epochsStale = truncated, true
			l.publish()
		}
		return nil
	case offset < l.list.segs[0].base:
		return l.startAt(min(offset, l.logStart), reason, l.disposalFrom(offset))
	}
	from, bytes, committed := l.leo, l.sealedSize+l.active.size, l.cur.Load().HighWatermark
	kept, err := l.truncateAt(offset, scrubbed, reason)
	if err != nil {
		if _, inside := errors.AsType[*InsideDamageError](err); inside || err == errNotContiguous ||
			errors.Is(err, ErrNeedsRepair) {
			return err
		}
		if errors.Is(err, errTorn) { // a damaged batch is not a failure of the directory
			return l.corrupt(offset, err)
		}
		return l.offlineUnlessTyped("truncate", err)
	}
	l.event(Event{
		Kind: EventTruncated, From: from, To: l.leo, Bytes: bytes - l.sealedSize - l.active.size,
		Cause: kept.explain(reason), Committed: l.leo < committed,
	})
	return nil
}

// disposalFrom returns what happens to the records from offset on when a truncation removes them. Removing uncommitted
// records is routine after a leader change. The caller holds mu.
func (l *Log) disposalFrom(offset int64) Disposal {
	if max(offset, l.localStart()) < l.hw {
		return Discard
	}
	return Delete
}

func (l *Log) offlineUnlessTyped(op string, err error) error {
	var se *StorageError
	var ce *CorruptError
	switch {
	case errors.As(err, &se):
		return err
	case errors.As(err, &ce):
		l.lose(ce)
		return err
	}
	return l.offline(op, err)
}

// truncateAt removes the batches from offset on, which is in a local segment. It returns where they are kept, or nil.
func (l *Log) truncateAt(offset int64, scrubbed bool, reason string) (keep *discarding, err error) {
	i := l.list.find(offset)
	seg := l.list.segs[i]
	st := l.active
	if i < len(l.list.segs)-1 {
		if st, err = seg.sealed.inMemory(); err != nil {
			return nil, err
		}
	}
	if _, d := seg.unreadableAround(offset); d != nil && max(d.from, l.logStart) < offset {
		return nil, &InsideDamageError{Offset: offset, From: max(d.from, l.logStart)}
	}
	pos, end, err := findTruncationPoint(seg, &st, offset, scrubbed)
	if err != nil {
		return nil, err
	}
	st = st.truncate(seg.base, pos, end)
	if st.maxTimestamp, err = scanMaxTimestamp(seg.file, seg.base, &st); err != nil {
		return nil, err
	}
	first, err := firstTimestamp(seg.file, st.size)
	if err != nil {
		return nil, err
	}
	producers, err := l.producersAt(i, &st)
	if err != nil {
		return nil, err
	}
	if err := l.lowerRecoveryPoint(end); err != nil {
		return nil, err
	}
	// Copy before changing anything, so that a full disk only delays the truncation until the readers have finished.
	copied := l.hasReaders(seg)
	if copied {
		if err := l.copyPrefix(seg, st.size); err != nil {
			return nil, l.diskError("truncate", err)
		}
	}
	if l.disposalFrom(end) == Discard {
		if keep, err = l.discardTail(i, pos, end, reason); err != nil {
			return nil, err
		}
	}
	if seg.damage.Swap(nil) != nil {
		defer l.Suspect(seg.base) // the damaged positions may be reused
	}
	l.truncations++
	if err := l.retireSegments(l.list.segs[i+1:], true, keep); err != nil {
		return nil, err
	}
	if l.cleanedTo.Load() > seg.base {
		// Lower the cleaner checkpoint, or new records would count as compacted after a restart.
		l.cleanedTo.Store(seg.base)
		l.positionsUnsaved = true
	}
	kept := slices.Clip(slices.Clone(l.list.segs[:i]))
	if err := l.replaceTail(kept, seg, st, first, copied); err != nil {
		return nil, err
	}
	return keep, l.afterTruncation(producers)
}

// discardTail starts keeping the records from offset on, which is at byte pos of segment i, and copies those of that
// segment. The caller holds mu.
func (l *Log) discardTail(i int, pos, offset int64, reason string) (*discarding, error) {
	bytes := -pos
	for k := i; k < len(l.list.segs); k++ {
		bytes += l.stateOf(k).size
	}
	keep, err := l.startDiscarding(offset, l.leo, bytes, reason)
	if err != nil {
		return nil, err
	}
	return keep, keep.copyTail(l.list.segs[i], pos, l.stateOf(i).size)
}

// ErrNeedsRepair means that a truncation must replay a damaged batch to rebuild the producer state. The error also
// wraps a *CorruptError for the segment. The log is unchanged, and the truncation can be retried after Repair.
var ErrNeedsRepair = errors.New("the truncation waits for the repair of a segment")

// producersAt returns the producer state of the log if segment i, with state st, were its last.
func (l *Log) producersAt(i int, st *segmentState) (producer.Table, error) {
	p, err := l.replayProducers(l.list.segs[:i+1], func(k int) *segmentState {
		if k == i {
			return st
		}
		return l.stateOf(k)
	}, st.end, min(l.hw, st.end))
	if errors.Is(err, errTorn) {
		err = fmt.Errorf("%w: %w", ErrNeedsRepair, err)
	}
	return p, err
}

// lowerRecoveryPoint durably lowers the recovery point to at most offset. It must precede the removal of the records
// from offset on, because Open takes a log that ends below its recovery point as damaged.
func (l *Log) lowerRecoveryPoint(offset int64) error {
	if l.recoveryPoint.Load() > offset {
		l.recoveryPoint.Store(offset)
		l.positionsUnsaved, l.pointUnsaved = true, true
	}
	if !l.pointUnsaved {
		return nil
	}
	return l.savePositionsDue()
}

// errNotContiguous means that the batch headers around a truncation offset are damaged, or compaction has left a gap.
var errNotContiguous = errors.New("the batches at the truncation offset are not contiguous")

// findTruncationPoint returns the position of the first batch that reaches offset, and the offset after the batch
// before it. Unless the segment was just scrubbed, it returns errNotContiguous if a header may be damaged.
func findTruncationPoint(seg *segment, st *segmentState, offset int64, scrubbed bool) (pos, end int64, err error) {
	if offset >= st.end {
		return st.size, st.end, nil
	}
	// The headers of damaged batches may have wrong offsets and lengths.
	end = seg.base
	for _, d := range seg.damagedRanges() {
		switch {
		case d.readable || d.from > offset:
		case d.to > offset:
			return d.pos, d.from, nil
		default:
			pos, end = d.end, d.to
		}
	}
	indexed := false // pos is from the index, and end is not known yet
	if !scrubbed && offset > end {
		at, err := st.offsets.Lookup(offset - 1 - seg.base)
		if err != nil {
			return 0, 0, err
		}
		pos, indexed = max(pos, at), at > pos
	}
	r := newHeaderReader(seg.file, st.size)
	defer r.close()
	for ; ; indexed = false {
		b, err := r.header(pos)
		switch {
		case err != nil && err != io.EOF && !errors.Is(err, errTorn):
			return 0, 0, err
		case !scrubbed && (err != nil || indexed && b.LastOffset() >= offset || !indexed && b.BaseOffset() != end):
			return 0, 0, errNotContiguous
		case err == io.EOF:
			return pos, end, nil
		case err != nil:
			return 0, 0, err
		case b.LastOffset() >= offset && end < offset && !scrubbed: // rare, unless the last offset is damaged
			return 0, 0, errNotContiguous
		case b.LastOffset() >= offset:
			return pos, end, nil
		}
		pos, end = pos+int64(b.Length()), b.NextOffset()
	}
}

// firstTimestamp returns the max timestamp of the first batch, or -1 for an empty segment.
func firstTimestamp(f vfs.File, size int64) (int64, error) {
	r := newHeaderReader(f, size)
	defer r.close()
	b, err := r.header(0)
	if err == io.EOF {
		return record.NoTimestamp, nil
	}
	if err != nil {
		return 0, err
	}
	return b.MaxTimestamp(), nil
}

// hasReaders reports whether a view other than the log's own references seg.
func (l *Log) hasReaders(seg *segment) bool {
	return l.cur.Load().refs.Load() > 1 || l.list.refs.Load() > 2 || seg.refs.Load() > 1
}

// copyPrefix durably copies the first size bytes of seg to a temporary file, which it removes on failure.
func (l *Log) copyPrefix(seg *segment, size int64) error {
	tmp := l.path(logName(seg.base)) + tmpSuffix
	err := copyFile(l.o.FS, seg.file, size, tmp)
	if err != nil {
		_ = l.o.FS.Remove(tmp) // startup removes it otherwise
	}
	return err
}

// replaceTail publishes kept followed by seg truncated to st. If no view references seg, it truncates the file in
// place. Otherwise it replaces the file with a copy of the retained prefix, and readers keep the unlinked original.
// copied is set if copyPrefix has made that copy.
func (l *Log) replaceTail(kept []*segment, seg *segment, st segmentState, first int64, copied bool) error {
	path := l.path(logName(seg.base))
	f, err := l.o.Handles.lazy(l.o.FS, l.o.Dir, seg.base, logFile)
	if err != nil {
		return err
	}
	tail := &segment{base: seg.base, file: f}
	l.installTail(kept, tail, st, first)
	if !copied && seg.refs.Load() > 0 { // a reader arrived after hasReaders
		err := l.copyPrefix(tail, st.size)
		if copied = err == nil; !copied && (!IsFull(err) || seg.refs.Load() > 0) {
			return err
		}
	}
	if !copied {
		if err := f.Truncate(st.size); err != nil {
			return err
		}
		return f.Sync()
	}
	pinFile(seg.file)
	pinFile(tail.file)
	if err := l.o.FS.Rename(path+tmpSuffix, path); err != nil {
		return err
	}
	if err := l.o.FS.SyncDir(l.o.Dir); err != nil {
		return err
	}
	if f, err = l.o.Handles.lazy(l.o.FS, l.o.Dir, seg.base, logFile); err != nil {
		return err
	}
	l.installTail(kept, &segment{base: seg.base, file: f}, st, first)
	return nil
}

// installTail replaces the segments with kept followed by tail, the new active segment.
func (l *Log) installTail(kept []*segment, tail *segment, st segmentState, first int64) {
	l.setSegments(append(slices.Clip(kept), tail))
	l.active = st
	l.activeMeta = l.newMeta()
	l.activeMeta.allocated = false
	l.activeMeta.firstTimestamp = first
	l.activeMeta.offsetsWritten, l.activeMeta.timesWritten, l.activeMeta.txnsWritten = -1, -1, -1
	l.leo = st.end
	if l.heldFrom >= l.leo {
		l.heldFrom = -1
	}
	if l.leo < l.logStart {
		// Lower the checkpointed log start offset, or a restart would drop new records.
		l.logStart, l.positionsUnsaved = l.leo, true
	}
	if l.leo < l.hwPeak {
		// Lower the checkpointed high watermark, or new records would count as committed after a restart.
		l.hwPeak, l.positionsUnsaved = l.leo, true
	}
	l.hw = min(l.hw, l.leo)
	l.epochs, l.epochsStale = l.epochs.TruncateFromEnd(l.leo), true
	l.publish()
}

// copyFile copies the first size bytes of f to a new file at path, durably.
func copyFile(fsys vfs.FS, f io.ReaderAt, size int64, path string) error {
	out, err := fsys.OpenFile(path, os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o644)
	if err != nil {
		return err
	}
	buf := make([]byte, min(size, 1<<20))
	for at := int64(0); at < size; {
		n, err := f.ReadAt(buf[:min(int64(len(buf)), size-at)], at)
		if n == 0 && err != nil {
			out.Close()
			return err
		}
		if _, err := out.WriteAt(buf[:n], at); err != nil {
			out.Close()
			return err
		}
		at += int64(n)
	}
	if err := out.Sync(); err != nil {
		out.Close()
		return err
	}
	return out.Close()
}

// afterTruncation rewinds the producer state, snapshots and indexes to the new log end offset.
func (l *Log) afterTruncation(producers producer.Table) error {
	if err := l.removeSnapshotsAbove(l.leo); err != nil {
		return err
	}
	if l.dirSynced < l.dirChanges {
		// A crash must not resurrect a snapshot of the truncated records.
		if err := l.o.FS.SyncDir(l.o.Dir); err != nil {
			return err
		}
		l.dirSynced = l.dirChanges
	}
	l.installProducers(producers)
	l.producers.Replicated(l.hw)
	if err := l.writeIndexes(true); err != nil {
		l.reportIndexError(err)
	}
	l.publish()
	return ifNotFull(l.savePositionsDue())
}

// savePositionsDue writes the checkpoints if one was lowered or the log start offset advanced. Appends fail until it
// succeeds, so a truncation on a full disk can defer it.
func (l *Log) savePositionsDue() error {
	if !l.positionsUnsaved {
		return nil
	}
	if l.o.SavePositions != nil {
		if err := l.o.SavePositions(); err != nil {
			return l.diskError("write checkpoints", err)
		}
	}
	l.positionsUnsaved, l.pointUnsaved = false, false
	return nil
}

// TruncateFullyAndStartAt deletes all data and restarts the log at offset, which may exceed the log end offset. On a
// full disk it may remove nothing and return an error for which IsFull is true. If offset is below the high watermark,
// the records are kept for the grace period.
func (l *Log) TruncateFullyAndStartAt(offset int64, reason string) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.usable(); err != nil {
		return err
	}
	if offset < 0 {
		return fmt.Errorf("cannot start %s at offset %d", l.o.Dir, offset)
	}
	return l.startAt(offset, reason, l.disposalFrom(offset))
}

func (l *Log) startAt(offset int64, reason string, disposal Disposal) error {
	return l.restart(Remote{Start: offset, End: offset}, producer.Table{}, reason, disposal)
}

// restart replaces the log with an empty one that continues r, which may be empty too. The caller holds mu.
func (l *Log) restart(r Remote, producers producer.Table, reason string, disposal Disposal) error {
	from, bytes := l.leo, l.sealedSize+l.active.size
	err := l.lowerRecoveryPoint(0) // a crash can leave any prefix of the log, or no segment
	var keep *discarding
	if err == nil && disposal == Discard {
		keep, err = l.startDiscarding(l.localStart(), l.leo, bytes, reason)
	}
	if err == nil {
		err = l.dropAll(r, producers, keep)
	}
	if err != nil {
		return l.offlineUnlessTyped("truncate", err)
	}
	l.event(Event{Kind: EventStartedAt, From: from, To: r.End, Bytes: bytes, Cause: keep.explain(reason)})
	return nil
}

// dropAll performs restart, once the recovery point is lowered.
func (l *Log) dropAll(r Remote, producers producer.Table, keep *discarding) error {
	offset := r.End
	l.truncations++
	l.cleanedTo.Store(-1)
	if err := l.retireSegments(l.list.segs, true, keep); err != nil {
		return err
	}
	if err := l.removeSnapshotsAbove(-1); err != nil {
		return err
	}
	if err := l.writeRemoteState(r, &producers); err != nil {
		return err
	}
	seg, err := l.createSegment(offset)
	if err != nil {
		return err
	}
	l.setSegments([]*segment{seg})
	l.active, l.activeMeta = emptyState(offset), l.newMeta()
	l.logStart, l.leo, l.hw, l.heldFrom = r.Start, offset, offset, -1
	l.epochs, l.epochsStale = r.Epochs, true
	l.producers = producers
	if err := l.o.FS.SyncDir(l.o.Dir); err != nil {
		return err
	}
	l.recoveryPoint.Store(offset)
	l.dirSynced = l.dirChanges
	if err := ifNotFull(l.persistEpochs()); err != nil { // on a full disk the next append retries
		return err
	}
	l.publish()
	l.positionsUnsaved = true
	return ifNotFull(l.savePositionsDue())
}

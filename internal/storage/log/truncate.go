package log

import (
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/producer"
	"github.com/stelelog/stele/internal/storage/segment"
)

// TruncateTo durably truncates the log to offset, rounded down to the end of a batch. Below the first segment it
// truncates fully and restarts at offset, or at the log start offset if that is lower. At or above the log end offset
// it only drops epochs without records. Existing views are unaffected. Protecting them and lowering the recovery point
// need disk space, so on a full disk it may remove nothing and return an error for which IsFull is true. It also
// changes nothing, and returns *InsideDamageError, if offset is inside a run of damaged batches, or ErrNeedsRepair. If
// offset is below the high watermark, the removed records are kept for the grace period.
func (l *Log) TruncateTo(offset int64, reason string) error {
	return l.truncate(offset, reason, Delete)
}

// DiscardFrom is TruncateTo for records that may have been committed although they are above the high watermark. It
// always keeps them for the grace period, and reports them.
func (l *Log) DiscardFrom(offset int64, reason string) error {
	return l.truncate(offset, reason, Discard)
}

// truncate implements TruncateTo. aboveHighWatermark is the disposal of records that are all above the high watermark.
func (l *Log) truncate(offset int64, reason string, aboveHighWatermark Disposal) error {
	err := l.truncateTo(offset, reason, headersUnchecked, aboveHighWatermark)
	if err == errNotContiguous {
		// Only a scrub can tell which header is wrong. If it fails, the end offset still follows from the batches kept.
		_, _ = l.Scrub(offset, func(int) error { return nil })
		err = l.truncateTo(offset, reason, headersScrubbed, aboveHighWatermark)
	}
	return err
}

// headerTrust says whether a truncation can rely on the batch headers of a segment.
type headerTrust uint8

const (
	headersUnchecked headerTrust = iota // a gap may be damage
	headersScrubbed                     // the damage is known, so any other gap comes from compaction
)

func (l *Log) truncateTo(offset int64, reason string, trust headerTrust, aboveHighWatermark Disposal) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.usable(); err != nil {
		return err
	}
	switch {
	case offset < 0:
		return fmt.Errorf("cannot truncate %s to offset %d", l.o.Dir, offset)
	case offset >= l.leo:
		// No record is removed. But this replica may have led an epoch without appending, which would conflict with the
		// leader's batches.
		if l.epochs.update(l.epochs.cache.TruncateFromEnd(l.leo)) {
			l.publish()
		}
		return nil
	case offset < l.list.segs[0].base:
		// No local record stays. In a tiered log, offset may be among the remote records, whose epochs are dropped too.
		return l.startAt(min(offset, l.logStart), reason, l.disposalFrom(offset, aboveHighWatermark))
	}
	from, bytes := l.leo, l.size()
	committed := l.cur.Load().HighWatermark
	kept, err := l.truncateAt(offset, trust, reason, aboveHighWatermark)
	if err != nil {
		_, insideDamage := errors.AsType[*InsideDamageError](err)
		if insideDamage || err == errNotContiguous || errors.Is(err, ErrNeedsRepair) {
			// Nothing has changed yet, so the log stays usable and the caller can retry.
			return err
		}
		if errors.Is(err, segment.ErrTorn) {
			// A damaged batch fails this log, but is not a failure of the directory.
			return l.corrupt(offset, err)
		}
		return l.offlineUnlessTyped("truncate", err)
	}
	l.event(Event{
		Kind: EventTruncated, From: from, To: l.leo, Bytes: bytes - l.size(),
		Cause: kept.explain(reason), Committed: l.leo < committed || aboveHighWatermark == Discard,
	})
	return nil
}

// disposalFrom returns what happens to the records from offset on when a truncation removes them. Removing uncommitted
// records is routine after a leader change. The caller holds mu.
func (l *Log) disposalFrom(offset int64, aboveHighWatermark Disposal) Disposal {
	if max(offset, l.localStart()) < l.hw {
		return Discard
	}
	return aboveHighWatermark
}

// offlineUnlessTyped handles the error of an operation that may have been left half done. A *StorageError was handled
// where it arose, a *CorruptError fails this log, and any other takes the directory offline. The caller holds mu.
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
func (l *Log) truncateAt(
	offset int64, trust headerTrust, reason string, aboveHighWatermark Disposal,
) (keep *discarding, err error) {
	// First compute the new state. Up to lowerRecoveryPoint, an error leaves the log unchanged.
	i := l.list.find(offset)
	seg := l.list.segs[i]
	st := l.active
	if i < len(l.list.segs)-1 {
		// The segment becomes the active one again, whose indexes are appended to in memory.
		if st, err = seg.sealed.inMemory(); err != nil {
			return nil, err
		}
	}
	if _, damage := seg.unreadableAround(offset); damage != nil {
		// The batch boundaries inside damage are unknown, so it can only be removed whole. That takes records below
		// offset, which is for the caller to decide.
		if from := max(damage.from, l.logStart); from < offset {
			return nil, &InsideDamageError{Offset: offset, From: from}
		}
	}
	pos, end, err := findTruncationPoint(seg, &st, offset, trust)
	if err != nil {
		return nil, err
	}
	st = st.truncate(seg.base, pos, end)
	st.maxTimestamp, err = scanMaxTimestamp(seg.file, seg.base, &st)
	if err != nil {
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
	method := truncateInPlace
	if l.hasReaders(seg) {
		// Truncating the file would change bytes that a fetch may be sending.
		method = replaceWithCopy
		if err := l.copyPrefix(seg, st.size); err != nil {
			return nil, l.diskError("truncate", err)
		}
	}
	if l.disposalFrom(end, aboveHighWatermark) == Discard {
		// Committed records are being removed, as after an unclean election. They may be the only copy.
		if keep, err = l.discardTail(i, pos, end, reason); err != nil {
			return nil, err
		}
	}
	if seg.damage.Swap(nil) != nil {
		defer l.Suspect(seg.base) // the damaged positions may be reused
	}
	l.truncations++
	if err := l.retireSegments(l.list.segs[i+1:], newestFirst, keep); err != nil {
		return nil, err
	}
	if l.compaction.cleanedTo.Load() > seg.base {
		// Lower the cleaner checkpoint, or new records would count as compacted after a restart.
		l.compaction.cleanedTo.Store(seg.base)
		l.durable.checkpointsChanged()
	}
	kept := slices.Clip(slices.Clone(l.list.segs[:i]))
	if err := l.replaceTail(kept, seg, st, first, method); err != nil {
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
	if errors.Is(err, segment.ErrTorn) {
		// The damaged batch is one that stays, so the truncation cannot get rid of it.
		err = fmt.Errorf("%w: %w", ErrNeedsRepair, err)
	}
	return p, err
}

// lowerRecoveryPoint durably lowers the recovery point to at most offset. It must precede the removal of the records
// from offset on, because Open takes a log that ends below its recovery point as damaged.
func (l *Log) lowerRecoveryPoint(offset int64) error {
	// A replay of the journal would bring the records back.
	if err := l.leaveJournal(); err != nil {
		return l.diskError("truncate", err)
	}
	l.durable.lowerRecoveryPoint(offset)
	// Open, or an earlier truncation that failed on a full disk, may have lowered it without saving it.
	if l.durable.checkpoints != checkpointsDueBeforeTruncation {
		return nil
	}
	return l.savePositionsDue()
}

// errNotContiguous means that the batch headers around a truncation offset are damaged, or compaction has left a gap.
var errNotContiguous = errors.New("the batches at the truncation offset are not contiguous")

// findTruncationPoint returns the position of the first batch that reaches offset, and the offset after the batch
// before it. With headersUnchecked, it returns errNotContiguous if a header may be damaged.
func findTruncationPoint(
	seg *logSegment, st *segmentState, offset int64, trust headerTrust,
) (pos, end int64, err error) {
	if offset >= st.end {
		// offset is in a gap after the segment's last batch, so only later segments are removed.
		return st.size, st.end, nil
	}
	// The headers of damaged batches may have wrong offsets and lengths, so the search starts after them.
	end = seg.base
	for _, damage := range seg.damagedRanges() {
		switch {
		case damage.readable || damage.from > offset:
		// The search can read these headers, or stops before them.
		case damage.to > offset:
			// offset is in the damage, which is removed whole.
			return damage.pos, damage.from, nil
		default:
			pos, end = damage.end, damage.to
		}
	}
	if trust == headersScrubbed {
		return searchScrubbed(seg, st, offset, pos, end)
	}
	return searchContiguous(seg, st, offset, pos, end)
}

// searchScrubbed is findTruncationPoint from byte pos on, where the batches before end at offset end.
func searchScrubbed(seg *logSegment, st *segmentState, offset, pos, end int64) (int64, int64, error) {
	headers := segment.NewHeaderReader(seg.file, st.size)
	defer headers.Close()
	for {
		b, err := headers.Header(pos)
		switch {
		case err == io.EOF:
			return pos, end, nil
		case err != nil:
			return 0, 0, err
		case b.LastOffset() >= offset:
			return pos, end, nil
		}
		pos += int64(b.Length())
		end = b.NextOffset()
	}
}

// searchContiguous is like searchScrubbed, but starts from the index and accepts only batches that follow each other
// without a gap up to exactly offset. A damaged header could otherwise make the truncation remove too much or too
// little.
func searchContiguous(seg *logSegment, st *segmentState, offset, pos, end int64) (int64, int64, error) {
	endKnown := true
	if offset > end {
		// Start at or before the last batch that stays, since that determines the new log end offset.
		indexed, err := st.offsets.Lookup(offset - 1 - seg.base)
		if err != nil {
			return 0, 0, err
		}
		if indexed > pos {
			pos = indexed
			endKnown = false
		}
	}
	headers := segment.NewHeaderReader(seg.file, st.size)
	defer headers.Close()
	for {
		b, err := headers.Header(pos)
		if err == io.EOF || errors.Is(err, segment.ErrTorn) {
			// offset is below the segment's end, so there must be a batch that reaches it.
			return 0, 0, errNotContiguous
		}
		if err != nil {
			return 0, 0, err
		}
		reachesOffset := b.LastOffset() >= offset
		switch {
		case !endKnown && reachesOffset:
			// The index says that this batch ends below offset.
			return 0, 0, errNotContiguous
		case endKnown && b.BaseOffset() != end:
			// Either compaction left a gap, or a base offset is damaged.
			return 0, 0, errNotContiguous
		case reachesOffset && end < offset:
			// offset is inside this batch. That is rare, unless its last offset is damaged.
			return 0, 0, errNotContiguous
		case reachesOffset:
			return pos, end, nil
		}
		pos += int64(b.Length())
		end = b.NextOffset()
		endKnown = true
	}
}

// firstTimestamp returns the max timestamp of the first batch that has records or a timestamp, or -1 if there is none.
func firstTimestamp(f vfs.File, size int64) (int64, error) {
	r := segment.NewHeaderReader(f, size)
	defer r.Close()
	for pos := int64(0); pos < size; {
		b, err := r.Header(pos)
		if err != nil {
			return 0, err
		}
		if b.Count() > 0 || b.MaxTimestamp() != record.NoTimestamp {
			return b.MaxTimestamp(), nil
		}
		pos += int64(b.Length())
	}
	return record.NoTimestamp, nil
}

// hasReaders reports whether a view other than the log's own references seg.
func (l *Log) hasReaders(seg *logSegment) bool {
	currentViewInUse := l.cur.Load().refs.Load() > 1
	olderViewInUse := l.list.refs.Load() > 2 // the log and its current view hold one reference each
	usedOutsideList := seg.refs.Load() > 1   // by an older segment list, or by an upload
	return currentViewInUse || olderViewInUse || usedOutsideList
}

// copyPrefix durably copies the first size bytes of seg to a temporary file, which it removes on failure.
func (l *Log) copyPrefix(seg *logSegment, size int64) error {
	tmp := l.path(segment.LogName(seg.base)) + segment.TmpSuffix
	err := segment.CopyFile(l.o.FS, seg.file, size, tmp)
	if err != nil {
		_ = l.o.FS.Remove(tmp) // startup removes it otherwise
	}
	return err
}

// tailMethod is how a truncation shortens a segment's file.
type tailMethod uint8

const (
	// truncateInPlace needs no disk space, but is safe only while no view references the segment.
	truncateInPlace tailMethod = iota
	// replaceWithCopy renames the file that copyPrefix has made over the segment. Readers keep the unlinked original.
	replaceWithCopy
)

// replaceTail publishes kept followed by seg truncated to st, and then shortens the file.
func (l *Log) replaceTail(kept []*logSegment, seg *logSegment, st segmentState, first int64, method tailMethod) error {
	path := l.path(segment.LogName(seg.base))
	f, err := l.o.Handles.lazy(l.o.FS, l.o.Dir, seg.base, logFile)
	if err != nil {
		return err
	}
	tail := &logSegment{base: seg.base, file: f}
	l.installTail(kept, tail, st, first)
	if method == truncateInPlace && seg.refs.Load() > 0 {
		// A reader arrived after hasReaders. No further one can, now that the new view is published.
		switch err := l.copyPrefix(tail, st.size); {
		case err == nil:
			method = replaceWithCopy
		case IsFull(err) && seg.refs.Load() == 0:
		// There is no space for the copy, but the reader has finished meanwhile.
		default:
			return err
		}
	}
	if method == truncateInPlace {
		if err := f.Truncate(st.size); err != nil {
			return err
		}
		return f.Sync()
	}
	// After the rename, the file cache would reopen the copy for those who read the original.
	pinFile(seg.file)
	pinFile(tail.file)
	if err := l.o.FS.Rename(path+segment.TmpSuffix, path); err != nil {
		return err
	}
	if err := l.o.FS.SyncDir(l.o.Dir); err != nil {
		return err
	}
	if f, err = l.o.Handles.lazy(l.o.FS, l.o.Dir, seg.base, logFile); err != nil {
		return err
	}
	l.installTail(kept, &logSegment{base: seg.base, file: f}, st, first)
	return nil
}

// installTail replaces the segments with kept followed by tail, the new active segment.
func (l *Log) installTail(kept []*logSegment, tail *logSegment, st segmentState, first int64) {
	l.setSegments(append(slices.Clip(kept), tail))
	l.active = st
	l.activeMeta = l.newMeta()
	l.activeMeta.allocated = false
	l.activeMeta.firstTimestamp = first
	l.activeMeta.rewriteIndexes()
	l.leo = st.end
	l.deferred.truncatedTo(l.leo)
	if l.leo < l.logStart {
		// Lower the checkpointed log start offset, or a restart would drop new records.
		l.logStart = l.leo
		l.durable.checkpointsChanged()
	}
	l.durable.truncatedTo(l.leo)
	l.hw = min(l.hw, l.leo)
	l.epochs.set(l.epochs.cache.TruncateFromEnd(l.leo))
	l.publish()
}

// afterTruncation rewinds the producer state, snapshots and indexes to the new log end offset.
func (l *Log) afterTruncation(producers producer.Table) error {
	if err := l.removeSnapshotsAbove(l.leo); err != nil {
		return err
	}
	if l.durable.dirNeedsSync() {
		// A crash must not resurrect a snapshot of the truncated records.
		if err := l.o.FS.SyncDir(l.o.Dir); err != nil {
			return err
		}
		l.durable.dirWasSynced()
	}
	l.installProducers(producers)
	l.producers.table.Replicated(l.hw)
	if err := l.writeIndexes(createEmptyIndexes); err != nil {
		l.reportIndexError(err)
	}
	l.publish()
	return ifNotFull(l.savePositionsDue())
}

// savePositionsDue writes the checkpoints if one was lowered or the log start offset advanced. Appends fail until it
// succeeds, so a truncation on a full disk can defer it.
func (l *Log) savePositionsDue() error {
	if l.durable.checkpoints == checkpointsSafe {
		return nil
	}
	if l.o.SavePositions != nil {
		if err := l.o.SavePositions(); err != nil {
			return l.diskError("write checkpoints", err)
		}
	}
	l.durable.checkpoints = checkpointsSafe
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
	return l.startAt(offset, reason, l.disposalFrom(offset, Delete))
}

func (l *Log) startAt(offset int64, reason string, disposal Disposal) error {
	return l.restart(Remote{Start: offset, End: offset}, producer.Table{}, reason, disposal)
}

// restart replaces the log with an empty one that continues r, which may be empty too. The caller holds mu.
func (l *Log) restart(r Remote, producers producer.Table, reason string, disposal Disposal) error {
	from, bytes := l.leo, l.size()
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
	l.event(Event{
		Kind: EventStartedAt, From: from, To: r.End, Bytes: bytes,
		Cause: keep.explain(reason), Committed: disposal == Discard && bytes > 0,
	})
	return nil
}

// dropAll performs restart, once the recovery point is lowered.
func (l *Log) dropAll(r Remote, producers producer.Table, keep *discarding) error {
	offset := r.End
	l.truncations++
	l.compaction.cleanedTo.Store(-1)
	if err := l.retireSegments(l.list.segs, newestFirst, keep); err != nil {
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
	l.setSegments([]*logSegment{seg})
	l.active = emptyState(offset)
	l.activeMeta = l.newMeta()
	l.logStart = r.Start
	l.leo = offset
	l.hw = offset
	l.deferred.releaseAll()
	l.epochs.set(r.Epochs)
	l.producers.table = producers
	if err := l.o.FS.SyncDir(l.o.Dir); err != nil {
		return err
	}
	// Only now is the new segment sure to survive a crash, so that the log cannot end below this recovery point.
	l.durable.recoveryPoint.Store(offset)
	l.durable.dirWasSynced()
	if err := ifNotFull(l.persistEpochs()); err != nil { // on a full disk the next append retries
		return err
	}
	l.publish()
	l.durable.checkpointsChanged()
	return ifNotFull(l.savePositionsDue())
}

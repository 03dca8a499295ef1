package log

import (
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/base/invariant"
	"github.com/stelelog/stele/internal/base/saturate"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/index"
	"github.com/stelelog/stele/internal/storage/segment"
)

// errCleanAborted means that the log was truncated, deleted or reconfigured during cleaning. The pass can be retried.
var errCleanAborted = errors.New("cleaning aborted")

// cleanOptions configures one compaction pass.
type cleanOptions struct {
	now       time.Time
	mapBytes  int64
	mapLoad   float64
	throttle  func(bytes int) error // blocks to limit I/O; an error ends the pass
	cancelled <-chan struct{}
}

// CleanResult summarizes a compaction pass.
type CleanResult struct {
	From, To      int64 // dirty offset range that was cleaned
	BytesBefore   int64
	BytesAfter    int64
	Keys          int
	MapFull       bool // the pass ended early at log.cleaner.dedupe.buffer.size
	RecordsBefore int64
	RecordsAfter  int64
}

// uncleanableError reports corrupt data found by the cleaner.
type uncleanableError struct {
	Offset int64 // at or before the corruption
	Err    error
}

func (e *uncleanableError) Error() string { return fmt.Sprintf("at offset %d: %v", e.Offset, e.Err) }
func (e *uncleanableError) Unwrap() error { return e.Err }

// cleaning is the state of one compaction pass over one log.
type cleaning struct {
	l           *Log
	dir         string // captured at the start, since deletion renames the directory
	o           cleanOptions
	view        *View
	truncations int
	dirt        Dirtiness
	filter      filter
	result      CleanResult
}

// clean removes superseded records below d.Uncleanable, concurrently with reads and appends. It returns
// errCleanAborted, *uncleanableError, *noRoomError or *StorageError.
func (l *Log) clean(d Dirtiness, o cleanOptions) (CleanResult, error) {
	if !l.compaction.rewriting.TryLock() {
		// Segments are being repaired, or a transaction index is being rebuilt from them.
		return CleanResult{}, errCleanAborted
	}
	defer l.compaction.rewriting.Unlock()
	if l.damage.repaired.Load() {
		return CleanResult{}, errCleanAborted // d is out of date
	}
	l.mu.Lock()
	truncations, dir := l.truncations, l.o.Dir
	l.mu.Unlock()
	c := &cleaning{l: l, o: o, dir: dir, view: l.View(), truncations: truncations, dirt: d}
	defer func() { c.view.Release() }() // freeReplaced takes a new one
	if c.view.closed {
		return CleanResult{}, errCleanAborted
	}
	if truncations != d.truncations {
		// Even if the log has grown again, the range of d may no longer consist of sealed, committed records.
		return CleanResult{}, errCleanAborted
	}
	return c.run()
}

func (c *cleaning) run() (CleanResult, error) {
	l := c.l
	conf := l.config.Load()
	keys := newOffsetMap(c.dirt.FirstDirty, c.dirt.Uncleanable, c.o.mapBytes, c.o.mapLoad)
	end, err := c.index(keys)
	if err != nil {
		return c.result, err
	}
	c.result.From = c.dirt.FirstDirty
	c.result.To = end
	c.result.Keys = keys.size
	producers, err := c.headersToKeep()
	if err != nil {
		return c.result, err
	}
	// The whole log up to end is rewritten, because a dirty record may supersede one that was cleaned before.
	c.filter = filter{
		keys: keys, txns: transactionsOf(c.view, 0), producers: producers, nowMs: c.o.now.UnixMilli(),
		retentionMs: conf.DeleteRetentionMs, lastEpoch: record.NoLeaderEpoch, logStart: c.view.LogStartOffset,
		uncleanable: c.dirt.Uncleanable,
	}
	for _, offsets := range c.groups(end, conf) {
		if err := c.cleanIfRoom(offsets); err != nil {
			l.dropCleaned()
			return c.result, err
		}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	// After a truncation, end may lie beyond records that were never cleaned, which would then count as clean.
	if err := c.unchanged(); err != nil {
		return c.result, err
	}
	l.compaction.cleanedTo.Store(end)
	l.event(Event{Kind: EventCleaned, From: c.result.From, To: end, Bytes: c.result.BytesBefore - c.result.BytesAfter,
		Cause: fmt.Sprintf("compacted from %d to %d bytes and from %d to %d records", c.result.BytesBefore,
			c.result.BytesAfter, c.result.RecordsBefore, c.result.RecordsAfter)})
	return c.result, nil
}

// unchanged returns errCleanAborted if the log was closed, failed, truncated or reconfigured. The caller holds Log.mu.
func (c *cleaning) unchanged() error {
	l := c.l
	if err := l.usable(); err != nil || l.truncations != c.truncations || !l.config.Load().Cleanup.Compacts() {
		return errCleanAborted
	}
	return nil
}

// checked throttles the pass and returns errCleanAborted if it must stop. It acquires Log.mu.
func (c *cleaning) checked(bytes int) error {
	select {
	case <-c.o.cancelled:
		return errCleanAborted
	default:
	}
	if err := c.o.throttle(bytes); err != nil {
		return errCleanAborted
	}
	c.l.mu.Lock()
	defer c.l.mu.Unlock()
	return c.unchanged()
}

// index builds the offset map from the dirty range and returns the offset at which it stopped.
func (c *cleaning) index(keys *offsetMap) (end int64, err error) {
	txns := transactionsOf(c.view, c.dirt.FirstDirty)
	segs := c.view.list.segs
	for i := c.view.list.find(c.dirt.FirstDirty); i < len(segs) && segs[i].base < c.dirt.Uncleanable; i++ {
		pos := int64(0)
		// If the last pass filled its map, the dirty range starts inside a segment.
		if lastClean := c.dirt.FirstDirty - 1 - segs[i].base; lastClean > 0 {
			st := c.view.state(i)
			if pos, err = st.offsets.Lookup(lastClean); err != nil {
				return 0, c.readError(segs[i].base, err)
			}
		}
		err := c.scan(i, pos, func(b record.Batch) error { return c.indexBatch(keys, txns, b) })
		if err == errMapFull {
			// This pass cleans up to the last mapped record, and the next one continues there.
			c.result.MapFull = true
			return keys.latest + 1, nil
		}
		if err != nil {
			return 0, err
		}
	}
	return c.dirt.Uncleanable, nil
}

// indexBatch adds the dirty records of b to the offset map. It returns errMapFull if not all of them fit.
func (c *cleaning) indexBatch(keys *offsetMap, txns *transactions, b record.Batch) error {
	dirty := b.LastOffset() >= c.dirt.FirstDirty
	if !dirty && !b.IsTransactional() {
		// The offset index is sparse, so the scan starts early. Of those batches, only transactional ones matter.
		return nil
	}
	if b.IsControl() {
		// The key of a marker is its type, which must not supersede that of another marker.
		ended, err := txns.marker(b)
		if err != nil {
			return err
		}
		if ended.unlisted && dirty {
			// The aborted records are in the map by now, and the pass would remove committed values in their favour.
			return &uncleanableError{b.BaseOffset(), errTxnIndexDamaged}
		}
	} else if aborted := txns.data(b); !aborted {
		// An aborted record must not supersede a committed one.
		if err := indexKeys(keys, b, c.dirt.FirstDirty); err != nil {
			return err
		}
	}
	if dirty {
		// The map covers the whole batch, even if its last offsets have no keys.
		keys.latest = b.LastOffset()
	}
	return nil
}

// indexKeys adds the keys of b at or above offset from to the offset map, or returns errMapFull.
func indexKeys(keys *offsetMap, b record.Batch, from int64) error {
	for r, err := range b.Keys() {
		if err != nil {
			return err
		}
		// A record has no key if it was written before the topic became compacted.
		if r.Key == nil || r.Offset < from {
			continue
		}
		if !keys.put(r.Key, r.Offset) {
			return errMapFull
		}
	}
	return nil
}

// errTxnIndexDamaged stops compaction until the scrub has rebuilt the index.
var errTxnIndexDamaged = errors.New("the index of aborted transactions lacks the one that this marker ends")

// errMapFull ends the scan that fills the map.
var errMapFull = errors.New("offset map is full")

// scan calls fn for each batch of segment i from byte position pos, stopping at the first error.
func (c *cleaning) scan(i int, pos int64, fn func(record.Batch) error) error {
	seg := c.view.list.segs[i]
	if _, damaged := seg.unreadableAround(seg.base); damaged != nil {
		// The new segment would lack the damaged batches, and nothing would show that they need a repair.
		return &uncleanableError{damaged.from, errDamaged}
	}
	s := &segment.BatchScanner{File: seg.file, End: c.view.state(i).size, Pos: pos}
	at := seg.base
	end := c.view.EndOffset
	if segs := c.view.list.segs; i+1 < len(segs) {
		end = segs[i+1].base
	}
	for {
		b, err := s.Next()
		switch {
		case err == io.EOF:
			return nil
		case errors.Is(err, segment.ErrTorn):
			return &uncleanableError{at, err}
		case err != nil:
			return c.readError(at, err)
		case b.BaseOffset() < at || b.LastOffset() >= end:
			// The CRC does not cover the base offset. A pass that believed a damaged one would name a new segment
			// after it, and delete the originals.
			return &uncleanableError{at, fmt.Errorf("%w: base offset %d is out of order", segment.ErrTorn, b.BaseOffset())}
		}
		if err := c.checked(len(b)); err != nil {
			return err
		}
		var invalid *record.InvalidRecordError
		switch err := fn(b); {
		case errors.As(err, &invalid):
			// The CRC is right, but the records cannot be decoded. Another pass would fail in the same way.
			return &uncleanableError{b.BaseOffset(), err}
		case err != nil:
			return err
		}
		at = b.NextOffset()
	}
}

// readError handles a failure to read the log at an offset, as ioError does.
func (c *cleaning) readError(at int64, err error) error {
	return c.ioError(fmt.Sprintf("read at offset %d", at), err)
}

// writeError handles a failure to write cleaned segments, as ioError does.
func (c *cleaning) writeError(err error) error {
	return c.ioError("clean "+c.l.tp().String(), err)
}

// ioError returns the error with which the pass ends. A lack of disk space or file descriptors only stops the pass; any
// other error takes the log directory offline.
func (c *cleaning) ioError(op string, err error) error {
	c.l.mu.Lock()
	defer c.l.mu.Unlock()
	if c.l.usable() != nil {
		return errCleanAborted // the log was deleted or has failed meanwhile, which explains the error
	}
	return c.l.diskError(op, err)
}

// segmentRange is the segments of a view with the indexes [from, to).
type segmentRange struct{ from, to int }

// groupOffsets identifies a segmentRange in any view, by the base offsets of its first segment and of the one after it.
type groupOffsets struct{ from, to int64 }

// groups returns the segments below the offset end, in ranges that each fit in one new segment.
func (c *cleaning) groups(end int64, conf *Config) (all []groupOffsets) {
	segs := c.view.list.segs
	count := 0
	for count < len(segs)-1 && segs[count].base < end { // the active segment is never cleaned
		count++
	}
	for from := 0; from < count; {
		to := c.groupEnd(from, count, conf)
		all = append(all, groupOffsets{segs[from].base, segs[to].base})
		from = to
	}
	return all
}

// groupEnd returns the end of the group that starts with segment from, which is at most count. It goes by the sizes
// before cleaning, since those after it are not known yet.
func (c *cleaning) groupEnd(from, count int, conf *Config) int {
	segs := c.view.list.segs
	var logBytes int64
	var offsetIndexBytes, timeIndexBytes int
	for i := from; i < count; i++ {
		st := c.view.state(i)
		logBytes += st.size
		offsetIndexBytes += st.offsets.Len() * index.OffsetEntrySize
		timeIndexBytes += st.times.Len() * index.TimeEntrySize
		lastOffset := c.dirt.Uncleanable - 1
		if i+1 < count {
			lastOffset = segs[i+1].base - 1
		}
		logFits := logBytes <= int64(conf.SegmentBytes)
		indexesFit := max(offsetIndexBytes, timeIndexBytes) <= int(conf.SegmentIndexBytes)
		// An index entry has 32 bits for the offset. An empty segment adds no offsets, however wide its range.
		offsetsFit := st.size == 0 || !overflows(segs[from].base, lastOffset)
		fits := logFits && indexesFit && offsetsFit
		// The first segment is taken even if it does not fit, as after segment.bytes was lowered.
		if i > from && !fits {
			return i
		}
	}
	return count
}

// cleanGroup compacts a group of segments into new ones and swaps them in.
func (c *cleaning) cleanGroup(group segmentRange, room *roomCheck) error {
	old := c.view.list.segs[group.from:group.to]
	c.filter.removable = c.l.removableBelow()
	c.filter.removed = 0
	c.filter.segmentEnd = c.view.list.segs[group.to].base
	w := &cleanedWriter{l: c.l, dir: c.dir, limit: math.MaxInt32}
	defer w.close()
	if err := w.next(old[0].base); err != nil {
		return c.writeError(err)
	}
	for i := group.from; i < group.to; i++ {
		c.result.BytesBefore += c.view.state(i).size
		err := c.scan(i, 0, func(b record.Batch) error {
			c.result.RecordsBefore += int64(b.Count())
			out, entry, indexed, err := c.filter.apply(b)
			if err != nil || out == nil {
				return err
			}
			c.result.RecordsAfter += int64(out.Count())
			if err := room.take(len(out)); err != nil {
				return err
			}
			if err := w.add(out, entry, indexed); err != nil {
				return c.writeError(err)
			}
			return c.o.throttle(len(out))
		})
		if err != nil {
			return err
		}
	}
	info, err := c.l.o.FS.Stat(filepath.Join(c.dir, segment.LogName(old[len(old)-1].base)))
	if err != nil {
		return errCleanAborted // the segment was deleted concurrently
	}
	if err := w.finish(info.ModTime()); err != nil {
		return c.writeError(err)
	}
	if err := c.swap(old, w); err != nil {
		return err
	}
	for _, s := range w.done {
		c.result.BytesAfter += s.sealed.size
	}
	return nil
}

// dropCleaned removes the .cleaned files of an aborted pass.
func (l *Log) dropCleaned() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.failed != nil || l.closed {
		return // they are removed at the next startup
	}
	names, err := segment.ListFiles(l.o.FS, l.o.Dir)
	if err != nil {
		return
	}
	for _, name := range names {
		if _, named := segment.FileOffset(name); named && strings.HasSuffix(name, segment.CleanedSuffix) {
			_ = l.o.FS.Remove(l.path(name)) // otherwise the next startup removes it
		}
	}
}

// cleanedWriter writes new segments, which have the suffix .cleaned until they are swapped in.
type cleanedWriter struct {
	l     *Log
	dir   string
	done  []*logSegment
	cur   *logSegment
	state segmentState
	since int64 // bytes since the last index entry
	buf   []byte
	at    int64 // file position of buf
	limit int64 // maximum segment size in bytes
}

const cleanedBufSize = 256 << 10

func (w *cleanedWriter) path(name string) string {
	return filepath.Join(w.dir, name+segment.CleanedSuffix)
}

// next completes the current segment, if any, and starts one at base.
func (w *cleanedWriter) next(base int64) error {
	if w.cur != nil {
		if err := w.endSegment(); err != nil {
			return err
		}
	}
	f, err := w.l.o.FS.OpenFile(w.path(segment.LogName(base)), os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o644)
	if err != nil {
		return err
	}
	w.cur = &logSegment{base: base, file: w.l.o.Handles.adopt(f, w.dir, base, logFile, temporaryName)}
	w.state = emptyState(base)
	w.since = 0
	w.at = 0
	return nil
}

// add appends one batch. It starts another segment on overflow, which recompression can cause.
func (w *cleanedWriter) add(b record.Batch, entry index.TxnEntry, indexed bool) error {
	if w.state.size+int64(len(b)) > w.limit || overflows(w.cur.base, b.LastOffset()) {
		if err := w.next(b.BaseOffset()); err != nil {
			return err
		}
	}
	info := describeBatch(b, 0)
	w.state.add(w.cur.base, &info, &w.since, int64(w.l.config.Load().IndexIntervalBytes))
	if indexed {
		w.state.txns = append(w.state.txns, entry)
	}
	if w.buf == nil {
		w.buf = make([]byte, 0, cleanedBufSize)
	}
	if len(w.buf)+len(b) > cap(w.buf) {
		if err := w.flush(); err != nil {
			return err
		}
	}
	if len(b) > cap(w.buf) {
		// The buffer is empty now, so writing past it keeps the order.
		return w.write(b)
	}
	w.buf = append(w.buf, b...)
	return nil
}

func (w *cleanedWriter) flush() error {
	if len(w.buf) == 0 {
		return nil
	}
	err := w.write(w.buf)
	w.buf = w.buf[:0]
	return err
}

// write appends to the file. It keeps pace with the disk, or the final sync would hand a whole segment to the disk at once.
func (w *cleanedWriter) write(data []byte) error {
	if _, err := w.cur.file.WriteAt(data, w.at); err != nil {
		return err
	}
	w.at += int64(len(data))
	if w.at-w.cur.writtenBack.Load() < writeBackPiece {
		return nil
	}
	return w.cur.writeBack(w.l.o.FS, w.path(segment.LogName(w.cur.base)), w.at)
}

// endSegment makes the segment and its indexes durable.
func (w *cleanedWriter) endSegment() error {
	if err := w.flush(); err != nil {
		return err
	}
	if err := w.cur.file.Sync(); err != nil {
		return err
	}
	base := w.cur.base
	w.state.addTimeEntry(base)
	w.l.mu.Lock()
	wantsTxnIndex := w.l.wantsTxnIndex(w.state.size)
	w.l.mu.Unlock()
	files := []struct {
		name string
		data []byte
	}{{segment.IndexName(base), index.FormatOffsetEntries(w.state.offsets.Entries)},
		{segment.TimeIndexName(base), index.FormatTimeEntries(w.state.times.Entries)},
		{segment.TxnIndexName(base), index.FormatTxnEntries(w.state.txns)}}
	for _, f := range files {
		if f.name == segment.TxnIndexName(base) && len(f.data) == 0 && !wantsTxnIndex {
			// Most segments have no transaction index; see txn_recovery.go.
			continue
		}
		if err := vfs.ReplaceFile(w.l.o.FS, w.path(f.name), f.data); err != nil {
			return err
		}
		if err := w.l.syncFile(w.path(f.name)); err != nil {
			return err
		}
	}
	w.cur.sealed = compactIndexes(w.state, func(kind fileKind) (vfs.File, error) {
		f, err := w.l.o.FS.OpenFile(w.path(kind.name(base)), os.O_RDONLY, 0)
		if err != nil {
			return nil, err
		}
		return w.l.o.Handles.adopt(f, w.dir, base, kind, temporaryName), nil
	})
	w.done = append(w.done, w.cur)
	w.cur = nil
	return nil
}

// finish completes the last segment. The output inherits the modification time of the newest input segment, which
// retention uses for records without timestamps.
func (w *cleanedWriter) finish(modified time.Time) error {
	if err := w.endSegment(); err != nil {
		return err
	}
	for _, s := range w.done {
		if err := w.l.o.FS.SetModTime(w.path(segment.LogName(s.base)), modified); err != nil {
			return err
		}
	}
	return nil
}

// close releases the segments that were not swapped in.
func (w *cleanedWriter) close() {
	for _, s := range append(slices.Clip(w.done), w.cur) {
		// A segment that was swapped in is referenced by the log. For any other, dropping a reference closes its files.
		if s != nil && s.refs.Load() == 0 {
			s.refs.Store(1)
			s.release()
		}
	}
}

// cleanedFiles returns the names of a segment's index and log files.
func cleanedFiles(base int64) []string {
	return []string{
		segment.IndexName(base), segment.TimeIndexName(base), segment.TxnIndexName(base), segment.LogName(base),
	}
}

// swap replaces old with the segments of w.
func (c *cleaning) swap(old []*logSegment, w *cleanedWriter) error {
	l := c.l
	l.lockForHousekeeping()
	defer l.mu.Unlock()
	if err := c.unchanged(); err != nil {
		return err
	}
	at := l.indexOfSealed(old)
	if at < 0 {
		return errCleanAborted // retention deleted a segment concurrently
	}
	removal := l.compaction.removal // saved even if unchanged: a compacted log without the file counts as Kafka's
	if c.filter.removed > 0 {
		// A replica that has not yet copied the removed tombstones or markers must be able to notice; see Removal.
		removal = newRemoval(max(removal.End, c.filter.removed))
	}
	// The cleaner checkpoint cannot serve for this: it is written later, and is reset whenever the log must be cleaned again.
	if err := l.saveCompaction(removal, c.result.To); err != nil {
		return err
	}
	return l.replaceSegments(at, old, w.done)
}

// indexOfSealed returns the index of a run of sealed segments, or -1 if the log no longer has it. The caller holds mu.
func (l *Log) indexOfSealed(run []*logSegment) int {
	at := slices.Index(l.list.segs, run[0])
	end := at + len(run)
	sealed := at >= 0 && end < len(l.list.segs) // a truncation can make a sealed segment the active one
	if !sealed || !slices.Equal(l.list.segs[at:end], run) {
		return -1
	}
	return at
}

// replaceSegments replaces old, at index at, in three crash-safe steps: rename .cleaned to .swap, retire the old files,
// drop the .swap suffix. The end of the first step is the commit point: after it, startup completes the swap. The
// caller holds mu.
func (l *Log) replaceSegments(at int, old, cleaned []*logSegment) error {
	if invariant.Enabled {
		l.checkReplacement(old, cleaned)
	}
	if gapEnd := l.lastGap(cleaned, l.list.segs[at+len(old)].base); gapEnd > 0 {
		if err := l.allowGapsBelow(gapEnd); err != nil {
			return err
		}
		// After a crash, a replaced segment that the inventory still lists in the gap would look removed.
		if err := l.removeInventory(); err != nil {
			return err
		}
	}
	vfs.Failpoint("cleaned-written")
	if err := l.mu.lendDuring(func() error { return l.commitSwap(cleaned) }); err != nil {
		return l.offline("swap", err)
	}
	vfs.Failpoint("swap-decided")
	segs := slices.Concat(l.list.segs[:at], cleaned, l.list.segs[at+len(old):])
	l.setSegments(segs)
	l.publish()
	if err := l.retireReplaced(old); err != nil {
		return l.offline("swap", err)
	}
	vfs.Failpoint("swap-retired")
	if err := l.mu.lendDuring(func() error { return l.completeSwap(cleaned) }); err != nil {
		return l.offline("swap", err)
	}
	vfs.Failpoint("swap-done")
	l.saveInventory()
	// The files have their final names, by which the file cache can reopen them.
	for _, s := range cleaned {
		unpinFile(s.file)
		unpinFile(s.sealed.offsets.File)
		unpinFile(s.sealed.times.File)
	}
	return nil
}

// lastGap returns the end of the last gap after one of the new segments, or 0. The offset next follows the last segment.
func (l *Log) lastGap(segs []*logSegment, next int64) int64 {
	for _, seg := range slices.Backward(segs) {
		if next > max(seg.sealed.end, l.logStart) {
			return next
		}
		next = seg.base
	}
	return 0
}

// commitSwap renames the segments' files from .cleaned to .swap, newest segment first.
//
// The oldest segment's .cleaned log file marks the swap as uncommitted. File systems may reorder directory operations,
// so with several segments, syncs make sure that it is durable before the first rename, and that it is renamed last.
func (l *Log) commitSwap(segs []*logSegment) error {
	several := len(segs) > 1
	if several {
		if err := l.o.FS.SyncDir(l.o.Dir); err != nil {
			return err
		}
	}
	for i, s := range slices.Backward(segs) {
		for _, name := range cleanedFiles(s.base) {
			commitPoint := i == 0 && name == segment.LogName(s.base)
			if several && commitPoint {
				if err := l.o.FS.SyncDir(l.o.Dir); err != nil {
					return err
				}
			}
			if err := l.changeSuffix(s.base, name, segment.CleanedSuffix, segment.SwapSuffix); err != nil {
				return err
			}
		}
	}
	return l.o.FS.SyncDir(l.o.Dir)
}

// completeSwap drops the suffix .swap from the segments' files, newest segment first.
func (l *Log) completeSwap(segs []*logSegment) error {
	for _, s := range slices.Backward(segs) {
		for _, name := range cleanedFiles(s.base) {
			if err := l.changeSuffix(s.base, name, segment.SwapSuffix, ""); err != nil {
				return err
			}
		}
		// Startup deletes all other files in the offset range of the .swap files. Those that a crash leaves must
		// therefore be the oldest ones, without a renamed segment between them.
		if err := l.o.FS.SyncDir(l.o.Dir); err != nil {
			return err
		}
	}
	return nil
}

// changeSuffix renames one file of the segment at base.
func (l *Log) changeSuffix(base int64, name, from, to string) error {
	vfs.Failpoint("swap-rename")
	err := l.o.FS.Rename(l.path(name+from), l.path(name+to))
	if name == segment.TxnIndexName(base) && isNotExist(err) {
		// A segment need not have a transaction index.
		return nil
	}
	return err
}

// retireReplaced schedules replaced segments for deletion. It keeps the first one's producer snapshot, whose offset is
// still a segment base.
func (l *Log) retireReplaced(old []*logSegment) error {
	due := l.now().Add(saturate.Millis(l.config.Load().FileDeleteDelayMs))
	for i, s := range old {
		// Views may still read the segment, and its name is about to be that of the new one.
		s.pin()
		names := cleanedFiles(s.base)
		if i > 0 {
			names = append(names, segment.SnapshotName(s.base))
		}
		for _, name := range names {
			vfs.Failpoint("swap-retire")
			if err := l.retireFile(name, due); err != nil {
				return err
			}
		}
	}
	return l.syncDirLending()
}

package log

import (
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/base/saturate"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/index"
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
// errCleanAborted, *uncleanableError or *StorageError.
func (l *Log) clean(d Dirtiness, o cleanOptions) (CleanResult, error) {
	if !l.rewriting.TryLock() {
		return CleanResult{}, errCleanAborted
	}
	defer l.rewriting.Unlock()
	if l.repaired.Load() {
		return CleanResult{}, errCleanAborted // d is out of date
	}
	l.mu.Lock()
	truncations, dir := l.truncations, l.o.Dir
	l.mu.Unlock()
	v := l.View()
	defer v.Release()
	if v.closed {
		return CleanResult{}, errCleanAborted
	}
	c := &cleaning{l: l, o: o, dir: dir, view: v, truncations: truncations, dirt: d}
	return c.run()
}

func (c *cleaning) run() (CleanResult, error) {
	l, conf := c.l, c.l.config.Load()
	keys := newOffsetMap(c.dirt.FirstDirty, c.dirt.Uncleanable, c.o.mapBytes, c.o.mapLoad)
	end, err := c.index(keys)
	if err != nil {
		return c.result, err
	}
	c.result.From, c.result.To, c.result.Keys = c.dirt.FirstDirty, end, keys.size
	c.filter = filter{keys: keys, txns: transactionsOf(c.view, 0), nowMs: c.o.now.UnixMilli(),
		retentionMs: conf.DeleteRetentionMs,
		uncleanable: c.dirt.Uncleanable}
	for group := range c.groups(end, conf) {
		if err := c.cleanGroup(group); err != nil {
			l.dropCleaned()
			return c.result, err
		}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := c.unchanged(); err != nil {
		return c.result, err
	}
	l.cleanedTo.Store(end)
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
		if rel := c.dirt.FirstDirty - segs[i].base - 1; rel > 0 {
			st := c.view.state(i)
			if pos, err = st.offsets.Lookup(rel); err != nil {
				return 0, c.readError(segs[i].base, err)
			}
		}
		err := c.scan(i, pos, func(b record.Batch) error {
			if b.LastOffset() < c.dirt.FirstDirty && !b.IsTransactional() {
				return nil
			}
			if b.IsControl() {
				if _, _, _, err := txns.marker(b); err != nil {
					return err
				}
			} else if !txns.data(b) {
				full, err := indexBatch(keys, b, c.dirt.FirstDirty)
				if err != nil {
					return err
				}
				if full {
					return errMapFull
				}
			}
			if b.LastOffset() >= c.dirt.FirstDirty {
				keys.latest = b.LastOffset()
			}
			return nil
		})
		if err == errMapFull {
			c.result.MapFull = true
			return keys.latest + 1, nil
		}
		if err != nil {
			return 0, err
		}
	}
	return c.dirt.Uncleanable, nil
}

// indexBatch adds the keys of b at or above offset from to the offset map.
func indexBatch(keys *offsetMap, b record.Batch, from int64) (full bool, err error) {
	for r, err := range b.Keys() {
		if err != nil {
			return false, err
		}
		if r.Key != nil && r.Offset >= from && !keys.put(r.Key, r.Offset) {
			return true, nil
		}
	}
	return false, nil
}

// errMapFull ends the scan that fills the map.
var errMapFull = errors.New("offset map is full")

// scan calls fn for each batch of segment i from byte position pos, stopping at the first error.
func (c *cleaning) scan(i int, pos int64, fn func(record.Batch) error) error {
	seg := c.view.list.segs[i]
	if _, damaged := seg.unreadableAround(seg.base); damaged != nil {
		return &uncleanableError{damaged.from, errDamaged}
	}
	s := &batchScanner{file: seg.file, end: c.view.state(i).size, pos: pos}
	at := seg.base
	for {
		b, err := s.next()
		switch {
		case err == io.EOF:
			return nil
		case errors.Is(err, errTorn):
			return &uncleanableError{at, err}
		case err != nil:
			return c.readError(at, err)
		}
		if err := c.checked(len(b)); err != nil {
			return err
		}
		var invalid *record.InvalidRecordError
		switch err := fn(b); {
		case errors.As(err, &invalid):
			return &uncleanableError{b.BaseOffset(), err}
		case err != nil:
			return err
		}
		at = b.NextOffset()
	}
}

// readError takes the log directory offline after an I/O error.
func (c *cleaning) readError(at int64, err error) error {
	c.l.mu.Lock()
	defer c.l.mu.Unlock()
	if c.l.usable() != nil {
		return errCleanAborted // the log was closed concurrently
	}
	return c.l.offline(fmt.Sprintf("read at offset %d", at), err)
}

// groups yields index ranges [from, to) of the segments below end. Each range fits in one new segment.
func (c *cleaning) groups(end int64, conf *Config) func(yield func([2]int) bool) {
	segs := c.view.list.segs
	n := 0
	for n < len(segs)-1 && segs[n].base < end {
		n++
	}
	lastOffset := func(i int) int64 {
		if i+1 < n {
			return segs[i+1].base - 1
		}
		return c.dirt.Uncleanable - 1
	}
	return func(yield func([2]int) bool) {
		for from := 0; from < n; {
			size, offsets, times := int64(0), 0, 0
			to := from
			for ; to < n; to++ {
				st := c.view.state(to)
				size += st.size
				offsets += st.offsets.Len() * index.OffsetEntrySize
				times += st.times.Len() * index.TimeEntrySize
				fits := size <= int64(conf.SegmentBytes) && offsets <= int(conf.SegmentIndexBytes) &&
					times <= int(conf.SegmentIndexBytes) &&
					(st.size == 0 || lastOffset(to)-segs[from].base <= math.MaxInt32)
				if to > from && !fits {
					break
				}
			}
			if !yield([2]int{from, to}) {
				return
			}
			from = to
		}
	}
}

// cleanGroup compacts the segments [group[0], group[1]) into new segments and swaps them in.
func (c *cleaning) cleanGroup(group [2]int) error {
	old := c.view.list.segs[group[0]:group[1]]
	c.filter.producers, c.filter.removable, c.filter.removed = c.l.lastOfProducers(), c.l.removableBelow(), 0
	w := &cleanedWriter{l: c.l, dir: c.dir, limit: math.MaxInt32}
	defer w.close()
	if err := w.next(old[0].base); err != nil {
		return c.writeError(err)
	}
	for i := group[0]; i < group[1]; i++ {
		c.result.BytesBefore += c.view.state(i).size
		err := c.scan(i, 0, func(b record.Batch) error {
			c.result.RecordsBefore += int64(b.Count())
			out, entry, indexed, err := c.filter.apply(b)
			if err != nil || out == nil {
				return err
			}
			c.result.RecordsAfter += int64(out.Count())
			if err := w.add(out, entry, indexed); err != nil {
				return c.writeError(err)
			}
			return c.o.throttle(len(out))
		})
		if err != nil {
			return err
		}
	}
	info, err := c.l.o.FS.Stat(filepath.Join(c.dir, logName(old[len(old)-1].base)))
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

// writeError handles a failure to write cleaned segments. A full disk only stops the pass; any other error takes the
// directory offline.
func (c *cleaning) writeError(err error) error {
	if IsFull(err) {
		return &StorageError{Dir: c.l.logDir, Op: "clean " + c.l.tp().String(), Err: err}
	}
	c.l.mu.Lock()
	defer c.l.mu.Unlock()
	if c.l.usable() != nil {
		return errCleanAborted
	}
	return c.l.offline("clean", err)
}

// dropCleaned removes the .cleaned files of an aborted pass.
func (l *Log) dropCleaned() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.failed != nil || l.closed {
		return // they are removed at the next startup
	}
	names, err := fileNames(l.o.FS, l.o.Dir)
	if err != nil {
		return
	}
	for _, n := range names {
		if _, named := fileOffset(n); named && len(n) > len(cleanedSuffix) &&
			n[len(n)-len(cleanedSuffix):] == cleanedSuffix {
			_ = l.o.FS.Remove(l.path(n))
		}
	}
}

// cleanedWriter writes new segments, which have the suffix .cleaned until they are swapped in.
type cleanedWriter struct {
	l     *Log
	dir   string
	done  []*segment
	cur   *segment
	state segmentState
	since int64 // bytes since the last index entry
	buf   []byte
	at    int64 // file position of buf
	limit int64 // maximum segment size in bytes
}

const cleanedBufSize = 256 << 10

func (w *cleanedWriter) path(name string) string { return filepath.Join(w.dir, name+cleanedSuffix) }

func (w *cleanedWriter) next(base int64) error {
	if w.cur != nil {
		if err := w.endSegment(); err != nil {
			return err
		}
	}
	f, err := w.l.o.FS.OpenFile(w.path(logName(base)), os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o644)
	if err != nil {
		return err
	}
	f = w.l.o.Handles.adopt(f, w.dir, base, logFile, true)
	w.cur, w.state, w.since, w.at = &segment{base: base, file: f}, emptyState(base), 0, 0
	return nil
}

// add appends one batch. It starts another segment on overflow, which recompression can cause.
func (w *cleanedWriter) add(b record.Batch, entry index.TxnEntry, indexed bool) error {
	if w.state.size+int64(len(b)) > w.limit || b.LastOffset()-w.cur.base > math.MaxInt32 {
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
		_, err := w.cur.file.WriteAt(b, w.at)
		w.at += int64(len(b))
		return err
	}
	w.buf = append(w.buf, b...)
	return nil
}

func (w *cleanedWriter) flush() error {
	if len(w.buf) == 0 {
		return nil
	}
	_, err := w.cur.file.WriteAt(w.buf, w.at)
	w.at += int64(len(w.buf))
	w.buf = w.buf[:0]
	return err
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
	empty := w.l.wantsTxnIndex(w.state.size)
	w.l.mu.Unlock()
	files := []struct {
		name string
		data []byte
	}{{indexName(base), index.FormatOffsetEntries(w.state.offsets.Entries)},
		{timeName(base), index.FormatTimeEntries(w.state.times.Entries)},
		{txnName(base), index.FormatTxnEntries(w.state.txns)}}
	for _, f := range files {
		if len(f.data) == 0 && f.name == txnName(base) && !empty {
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
		return w.l.o.Handles.adopt(f, w.dir, base, kind, true), nil
	})
	w.done, w.cur = append(w.done, w.cur), nil
	return nil
}

// finish completes the last segment. The output inherits the modification time of the newest input segment, which
// retention uses for records without timestamps.
func (w *cleanedWriter) finish(modified time.Time) error {
	if err := w.endSegment(); err != nil {
		return err
	}
	for _, s := range w.done {
		if err := w.l.o.FS.SetModTime(w.path(logName(s.base)), modified); err != nil {
			return err
		}
	}
	return nil
}

// close releases the segments that were not swapped in.
func (w *cleanedWriter) close() {
	for _, s := range append(slices.Clip(w.done), w.cur) {
		if s != nil && s.refs.Load() == 0 {
			s.refs.Store(1)
			s.release()
		}
	}
}

// cleanedFiles returns the names of a segment's index and log files.
func cleanedFiles(base int64) []string {
	return []string{indexName(base), timeName(base), txnName(base), logName(base)}
}

// swap replaces old with the segments of w.
func (c *cleaning) swap(old []*segment, w *cleanedWriter) error {
	l := c.l
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := c.unchanged(); err != nil {
		return err
	}
	at := l.indexOfSealed(old)
	if at < 0 {
		return errCleanAborted // retention deleted a segment concurrently
	}
	removal := l.removal // saved even if unchanged: a compacted log without the file counts as Kafka's
	if c.filter.removed > 0 {
		removal = newRemoval(max(removal.End, c.filter.removed))
	}
	if err := l.saveRemoval(removal); err != nil {
		return err
	}
	return l.replaceSegments(at, old, w.done)
}

// indexOfSealed returns the index of a run of sealed segments, or -1 if the log no longer has it. The caller holds mu.
func (l *Log) indexOfSealed(run []*segment) int {
	at := slices.Index(l.list.segs, run[0])
	if at < 0 || at+len(run) >= len(l.list.segs) || !slices.Equal(l.list.segs[at:at+len(run)], run) {
		return -1
	}
	return at
}

// replaceSegments replaces old, at index at, in three crash-safe steps: rename .cleaned to .swap, retire the old files,
// drop the .swap suffix. The end of the first step is the commit point: after it, startup completes the swap. The
// caller holds mu.
func (l *Log) replaceSegments(at int, old, cleaned []*segment) error {
	vfs.Failpoint("cleaned-written")
	if err := l.renameCleaned(cleaned, cleanedSuffix, swapSuffix); err != nil {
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
	if err := l.renameCleaned(cleaned, swapSuffix, ""); err != nil {
		return l.offline("swap", err)
	}
	vfs.Failpoint("swap-done")
	for _, s := range cleaned {
		unpinFile(s.file)
		unpinFile(s.sealed.offsets.File)
		unpinFile(s.sealed.times.File)
	}
	return nil
}

// renameCleaned changes the suffix of the segments' files, newest segment first.
func (l *Log) renameCleaned(segs []*segment, from, to string) error {
	// File systems may reorder directory operations, so sync between the critical ones. The oldest segment's .cleaned
	// file marks the swap as uncommitted: it must be durable before the first rename and be renamed last. When dropping
	// .swap, the remaining .swap files must be a contiguous prefix, because startup deletes all other files in their
	// offset range.
	several, in := len(segs) > 1, from == cleanedSuffix
	if several && in {
		if err := l.o.FS.SyncDir(l.o.Dir); err != nil {
			return err
		}
	}
	for i, s := range slices.Backward(segs) {
		for k, name := range cleanedFiles(s.base) {
			if several && (in && i == 0 && name == logName(s.base) || !in && k == 0 && i < len(segs)-1) {
				if err := l.o.FS.SyncDir(l.o.Dir); err != nil {
					return err
				}
			}
			vfs.Failpoint("swap-rename")
			if err := l.o.FS.Rename(l.path(name+from), l.path(name+to)); err != nil &&
				!(name == txnName(s.base) && isNotExist(err)) {
				return err
			}
		}
	}
	return l.o.FS.SyncDir(l.o.Dir)
}

// retireReplaced schedules replaced segments for deletion. It keeps the first one's producer snapshot, whose offset is
// still a segment base.
func (l *Log) retireReplaced(old []*segment) error {
	due := l.now().Add(saturate.Millis(l.config.Load().FileDeleteDelayMs))
	for i, s := range old {
		s.pin()
		names := cleanedFiles(s.base)
		if i > 0 {
			names = append(names, snapshotName(s.base))
		}
		for _, name := range names {
			vfs.Failpoint("swap-retire")
			if err := l.retireFile(name, due); err != nil {
				return err
			}
		}
	}
	return l.o.FS.SyncDir(l.o.Dir)
}

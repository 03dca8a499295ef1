package log

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math"
	"path/filepath"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/index"
	"github.com/stelelog/stele/internal/storage/leaderepoch"
	"github.com/stelelog/stele/internal/storage/producer"
)

// Open opens or creates a log. After an unclean shutdown it validates the segments from the recovery point on and
// truncates at the first corrupt batch. Missing or corrupt indexes, snapshots and epoch checkpoints are rebuilt.
//
// It returns *StorageError on an I/O error and *CorruptError if the log is unrecoverable, or would end below the
// recovery point although Options.LastCopy is set.
func Open(o Options) (*Log, error) {
	if o.Now == nil {
		o.Now = time.Now
	}
	if o.Logger == nil {
		o.Logger = slog.Default()
	}
	for scanFrom := int64(math.MaxInt64); ; {
		l, err := open(o, scanFrom)
		// A damaged batch that a replay needs is treated as if the scan had found it.
		damage, ok := errors.AsType[*CorruptError](err)
		if !ok || !errors.Is(err, errTorn) || damage.Offset >= min(scanFrom, o.RecoveryPoint) {
			return l, err
		}
		scanFrom = damage.Offset
	}
}

// open is one attempt of Open. It also scans the flushed segments whose base offset is at least scanFrom.
func open(o Options, scanFrom int64) (*Log, error) {
	l := &Log{
		o: o, logDir: filepath.Dir(o.Dir), snapshotAt: -1, blockedSegment: -1, heldFrom: -1, onFlushed: o.OnFlushed,
	}
	l.SetConfig(o.Config)
	l.cleanedTo.Store(o.CleanedTo)
	l.lastFlush = o.Now()
	ld := &loader{l: l, scanFrom: scanFrom}
	err := ld.load()
	for far := (*overflowError)(nil); errors.As(err, &far); {
		ld.closeFiles()
		if err = l.split(far.base); err != nil {
			break
		}
		l.epochs, l.epochsStale, l.producers, l.snapshotAt = epoch.Cache{}, false, producer.Table{}, -1
		far, ld = nil, &loader{l: l, scanFrom: scanFrom}
		err = ld.load()
	}
	if err != nil {
		ld.closeFiles()
		var se *StorageError
		var ce *CorruptError
		if errors.As(err, &se) || errors.As(err, &ce) {
			return nil, err
		}
		return nil, &StorageError{Dir: filepath.Dir(o.Dir), Op: "open " + filepath.Base(o.Dir), Err: err, Offline: true}
	}
	if !l.removalSaved && l.removal.End > l.leo { // assumed from a checkpoint that is out of range
		l.removal = newRemoval(l.leo)
		l.publish()
	}
	return l, nil
}

// loader holds the intermediate state of Open.
type loader struct {
	kept string // pattern of the files that keepCopies wrote

	l      *Log
	segs   []*segment
	states []segmentState
	// recoverFrom is the first segment that must be scanned; len(segs): none.
	recoverFrom int
	scanFrom    int64 // see open
	// rebuildEpochs is set if the leader epoch checkpoint is missing or corrupt.
	rebuildEpochs bool
	checkpoint    epoch.Cache // as it was read; the scan changes the log's copy
	producersDone bool
	created       bool  // the log had no segment
	dropped       int64 // bytes
	scanned       int   // segments
	lastMeta      activeMeta
	// replaced has the base offsets of the empty files that stand for missing ones.
	replaced  []int64
	compacted bool // the log may have gaps that the cleaner made
}

func (d *loader) closeFiles() {
	if d.l.list != nil {
		d.l.list.release() // the list owns the files now
		return
	}
	for _, s := range d.segs {
		s.file.Close()
	}
}

func (d *loader) load() error {
	if err := d.prepareDir(); err != nil {
		return err
	}
	if err := d.l.readRemoval(); err != nil {
		return err
	}
	if err := d.replaceMissingFiles(); err != nil {
		return err
	}
	bases, err := d.files()
	if err != nil {
		return err
	}
	if err := d.readEpochs(len(bases) > 0); err != nil {
		return err
	}
	if err := d.openSegments(bases); err != nil {
		return err
	}
	if d.rebuildEpochs {
		if err := d.scanEpochs(d.recoverFrom); err != nil {
			return err
		}
	}
	if err := d.recoverSegments(); err != nil {
		return err
	}
	if err := d.decideBounds(); err != nil {
		return err
	}
	if err := d.recoverDeletedProducers(); err != nil {
		return err
	}
	if err := d.install(); err != nil {
		return err
	}
	d.reportLoss()
	d.reportMissing()
	return nil
}

// reportLoss emits EventRecovered if bytes were truncated or the log ends below a checkpoint.
func (d *loader) reportLoss() {
	l := d.l
	e := Event{Kind: EventRecovered, From: l.leo, To: l.leo, Bytes: d.dropped}
	if d.dropped > 0 {
		e.Cause = fmt.Sprintf("%d bytes after the last whole batch dropped", d.dropped)
	}
	for _, c := range []struct {
		name   string
		offset int64
	}{{"recovery point", l.o.RecoveryPoint}, {"high watermark", l.o.HighWatermark}} {
		if c.offset <= l.leo {
			continue
		}
		e.From = max(e.From, c.offset)
		if e.Cause != "" {
			e.Cause += "; "
		}
		e.Cause += fmt.Sprintf("the log ends below its last %s, %d", c.name, c.offset)
	}
	if d.kept != "" {
		e.Cause += "; flushed data was damaged, and the segments are kept as " + d.kept
	}
	if e.Cause != "" {
		l.event(e)
	}
}

// prepareDir creates the directory and partition.metadata, and cleans up temporary files.
func (d *loader) prepareDir() error {
	l := d.l
	if _, err := l.o.FS.Stat(l.o.Dir); isNotExist(err) {
		if err := l.o.FS.MkdirAll(l.o.Dir, 0o755); err != nil {
			return err
		}
		if err := l.o.FS.SyncDir(filepath.Dir(l.o.Dir)); err != nil {
			return err
		}
	} else if err != nil {
		return err
	}
	if l.o.TopicID != ([16]byte{}) && !l.o.identified {
		if err := ensurePartitionMetadata(l.o.FS, l.o.Dir, l.o.TopicID); err != nil {
			return err
		}
	}
	var err error
	if l.names, err = sweep(l.o.FS, l.o.Dir); err != nil {
		return err
	}
	l.wasFuture, l.remote = slices.Contains(l.names, futureMarker), slices.Contains(l.names, remoteMarker)
	if !slices.Equal(l.names, []string{PartitionMetadataName}) {
		return nil
	}
	// Place.Prepare wrote the topic ID, in this process or an earlier one. It must be durable before the first
	// append. Its name is synced with the first segment's, unless that is preallocated and could be mistaken for records.
	if err := l.syncFile(l.path(PartitionMetadataName)); err != nil || !l.config.Load().Preallocate {
		return err
	}
	return l.o.FS.SyncDir(l.o.Dir)
}

// files returns the segment base offsets and removes orphaned indexes.
func (d *loader) files() ([]int64, error) {
	l := d.l
	var bases []int64
	for _, n := range l.names {
		if o, ok := fileOffset(n); ok && n[20:] == ".log" {
			bases = append(bases, o)
		}
	}
	for _, n := range l.names {
		o, ok := fileOffset(n)
		if !ok {
			continue
		}
		if _, found := slices.BinarySearch(bases, o); !found &&
			(n == indexName(o) || n == timeName(o) || n == txnName(o)) {
			if err := removeIfExists(l.o.FS, l.path(n)); err != nil {
				return nil, err
			}
		}
	}
	return bases, nil
}

// keepCorrupt renames a corrupt file so that it can be inspected later.
func keepCorrupt(fsys vfs.FS, path string, now time.Time) error {
	return fsys.Rename(path, corruptName(path, now))
}

func corruptName(path string, now time.Time) string {
	return fmt.Sprintf("%s.corrupt-%d", path, now.UnixMilli())
}

// openSegments opens all segments and loads the indexes of those that need no scan.
func (d *loader) openSegments(bases []int64) error {
	l := d.l
	d.recoverFrom = len(bases)
	if len(bases) > 0 {
		l.loadStart = max(l.o.LogStart, bases[0])
	}
	if !l.o.Clean {
		d.recoverFrom = 0
		for i, b := range bases {
			if b <= l.o.RecoveryPoint {
				d.recoverFrom = i
			}
		}
	}
	damaged, _ := slices.BinarySearch(bases, d.scanFrom)
	d.recoverFrom = min(d.recoverFrom, damaged)
	for i, base := range bases {
		f, err := l.o.Handles.lazy(l.o.FS, l.o.Dir, base, logFile)
		if err != nil {
			return err
		}
		d.segs = append(d.segs, &segment{base: base, file: f})
		d.states = append(d.states, emptyState(base))
		if i >= d.recoverFrom {
			continue
		}
		next := int64(-1)
		if i+1 < len(bases) {
			next = bases[i+1]
		}
		ok, err := d.loadSegment(i, next)
		if err != nil {
			return err
		}
		if !ok {
			d.recoverFrom = i
		}
	}
	return nil
}

// loadSegment loads segment i from its indexes and trailing batch headers. It returns false if the segment needs
// recovery, which applies only to the active segment: flushed segments are never truncated. next is the following
// segment's base, or -1.
func (d *loader) loadSegment(i int, next int64) (ok bool, err error) {
	l, seg, st := d.l, d.segs[i], &d.states[i]
	if st.size, err = seg.file.Size(); err != nil {
		return false, err
	}
	if st.size == 0 && next < 0 && d.indexesEmpty(seg.base) {
		return d.isCleanEnd(st.end), nil
	}
	// The indexes of an emptied segment are left as they are, because in a compacted log they are the only evidence.
	if st.size == 0 && next >= 0 && d.markIfMissing(i, next) {
		return true, nil
	}
	txns, txnErr, err := l.readTxnIndex(seg.base)
	if err != nil {
		return false, err
	}
	st.txns = txns
	indexErr, err := l.readIndexes(seg.base, st)
	if err != nil {
		return false, err
	}
	if indexErr == nil {
		if ok, err = d.findEnd(i); ok && next < 0 {
			ok = d.isCleanEnd(st.end)
		}
		if err != nil || !ok && next < 0 {
			return false, err
		}
		if !ok {
			indexErr = errors.New(indexName(seg.base) + ": does not match the segment")
		}
	}
	if indexErr != nil || txnErr != nil {
		unread := next >= 0 && next <= l.o.LogStart
		whole, err := d.rebuild(i, indexErr != nil, (txnErr != nil || len(txns) == 0) && !unread)
		if err != nil || next < 0 && !(whole && d.isCleanEnd(st.end)) {
			return false, err
		}
		if txnErr != nil || !errors.Is(indexErr, index.ErrNoTimes) || len(st.times.Entries) > 0 {
			l.event(Event{
				Kind: EventRebuilt, From: seg.base, To: st.end, Cause: fmt.Sprint(errors.Join(indexErr, txnErr)),
			})
		}
		if needsSplit(seg.base, st.end, next) {
			return false, &overflowError{seg.base, st.end - 1}
		}
		if next < 0 {
			d.lastMeta.offsetsWritten, d.lastMeta.timesWritten, d.lastMeta.txnsWritten = -1, -1, -1
			return true, nil
		}
		if err := l.saveIndexes(seg.base, st, true); err != nil {
			d.markIfMissing(i, next)
			st.end = next
			return IsFull(err), ifNotFull(err) // on a full disk, keep the indexes in memory
		}
	}
	if needsSplit(seg.base, st.end, next) {
		return false, &overflowError{seg.base, st.end - 1}
	}
	if next >= 0 {
		d.markIfMissing(i, next)
		*st = compactIndexes(*st, l.indexFiles(seg.base))
		st.end = next
	}
	return true, nil
}

// needsSplit reports whether a segment that ends at end has offsets too far from its base. next is the base of the
// following segment, or -1. An end beyond that comes from a damaged base offset, which is for the scrub to repair.
func needsSplit(base, end, next int64) bool {
	return overflows(base, end-1) && (next < 0 || end <= next)
}

// indexesEmpty reports whether all index files of a segment are empty or missing.
func (d *loader) indexesEmpty(base int64) bool {
	for _, name := range [...]string{indexName(base), timeName(base), txnName(base)} {
		if _, there := slices.BinarySearch(d.l.names, name); !there {
			continue
		}
		if info, err := d.l.o.FS.Stat(d.l.path(name)); err != nil || info.Size() > 0 {
			return false
		}
	}
	return true
}

func ifNotFull(err error) error {
	if IsFull(err) {
		return nil
	}
	return err
}

// rebuild regenerates the selected indexes of segment i. whole is false if a corrupt header stopped the scan; reads at
// that position will fail.
func (d *loader) rebuild(i int, indexes, txns bool) (whole bool, err error) {
	whole = true
	st := &d.states[i]
	size := st.size
	if indexes {
		if whole, err = d.rebuildIndexes(i); err != nil {
			return false, err
		}
		if !whole {
			st.size, st.partial = size, true
		}
	}
	if txns && whole {
		return whole, d.rebuildTxnIndex(i)
	}
	return whole, nil
}

// rebuildTxnIndex finds the aborted transactions whose marker is in segment i.
func (d *loader) rebuildTxnIndex(i int) error {
	l, seg, st := d.l, d.segs[i], &d.states[i]
	p, err := l.replayProducers(d.segs[:i], func(j int) *segmentState { return &d.states[j] }, seg.base, seg.base)
	if err != nil {
		return err
	}
	st.txns = nil
	return replaySegment(l.o.Dir, &p, seg, st, seg.base, st.end, l.now().UnixMilli(), func(e index.TxnEntry) {
		st.txns = append(st.txns, e)
	})
}

// belowStart reports whether segment i is entirely below the log start offset. Such a segment may be torn, because
// advancing the log start offset raises the recovery point without a flush.
func (d *loader) belowStart(i int) bool {
	return i+1 < len(d.segs) && d.segs[i+1].base <= d.l.o.LogStart
}

// findEnd scans the headers after the last index entry. It reports whether they end exactly at the end of the file and
// cover the time index.
func (d *loader) findEnd(i int) (bool, error) {
	seg, st := d.segs[i], &d.states[i]
	pos := int64(0)
	if n := len(st.offsets.Entries); n > 0 {
		pos = int64(st.offsets.Entries[n-1].Position)
	}
	r := newHeaderReader(seg.file, st.size)
	defer r.close()
	for {
		b, err := r.header(pos)
		switch {
		case err == io.EOF:
			n := len(st.times.Entries)
			return n == 0 || seg.base+int64(st.times.Entries[n-1].RelativeOffset) < st.end, nil
		case errors.Is(err, errTorn):
			return false, nil
		case err != nil:
			return false, err
		}
		if b.BaseOffset() < seg.base {
			return false, nil
		}
		if b.MaxTimestamp() > st.maxTimestamp.timestamp {
			st.maxTimestamp = timestampOffset{b.MaxTimestamp(), b.LastOffset()}
		}
		st.end = b.NextOffset()
		pos += int64(b.Length())
	}
}

// rebuildIndexes rebuilds the offset and time indexes of segment i. It returns false at a corrupt header.
func (d *loader) rebuildIndexes(i int) (bool, error) {
	l, seg, st := d.l, d.segs[i], &d.states[i]
	size, txns := st.size, st.txns
	*st = emptyState(seg.base)
	st.txns = txns
	r := newHeaderReader(seg.file, size)
	defer r.close()
	var since int64
	for {
		b, err := r.header(st.size)
		switch {
		case err == io.EOF:
			st.addTimeEntry(seg.base)
			return true, nil
		case errors.Is(err, errTorn):
			return false, nil
		case err != nil:
			return false, err
		}
		info := batchInfo{size: b.Length(), base: b.BaseOffset(), last: b.LastOffset(), maxTimestamp: b.MaxTimestamp()}
		st.add(seg.base, &info, &since, int64(l.config.Load().IndexIntervalBytes))
	}
}

// recoverSegments validates the unflushed segments and truncates the log at the first corruption.
func (d *loader) recoverSegments() error {
	if len(d.segs) == 0 {
		return d.protectFlushed(0, 0)
	}
	if d.recoverFrom >= len(d.segs) {
		return nil
	}
	l := d.l
	p, err := l.replayProducers(d.segs[:d.recoverFrom], func(i int) *segmentState { return &d.states[i] },
		d.segs[d.recoverFrom].base,
		max(l.o.HighWatermark, l.o.LogStart))
	if err != nil {
		return err
	}
	l.producers, d.producersDone = p, true
	expected, lastEpoch := int64(0), record.NoLeaderEpoch
	for i := d.recoverFrom; i < len(d.segs); i++ {
		invalid, err := d.recoverSegment(i, &expected, &lastEpoch)
		if err != nil {
			return err
		}
		d.scanned++
		endsLog := invalid > 0 || i+1 == len(d.segs) || d.holeAfter(i)
		mayLackBatches := !endsLog || slices.Contains(d.replaced, d.segs[i].base)
		if mayLackBatches && d.markIfMissing(i, d.segs[i+1].base) {
			// No crash made this gap, so the later segments are not suspect. Their index of aborted transactions is
			// rebuilt next, and must include the transactions that began in the missing one.
			next := d.segs[i+1].base
			if p, at, err := l.newestSnapshot(next, next); err != nil {
				return err
			} else if at == next {
				l.producers = p
			}
			continue
		}
		if endsLog {
			return d.endLogAt(i, invalid)
		}
		if err := l.saveIndexes(d.segs[i].base, &d.states[i], false); IsFull(err) {
			l.removeIndexes(d.segs[i].base)
		} else if err != nil {
			return err
		}
	}
	return nil
}

// endLogAt removes the invalid bytes at the end of segment i, and all later segments. Recovery removes data above the
// log start offset nowhere else.
func (d *loader) endLogAt(i int, invalid int64) error {
	if err := d.protectFlushed(i, invalid); err != nil {
		return err
	}
	if f := d.segs[i].file; invalid > 0 {
		if err := f.Truncate(d.states[i].size); err != nil {
			return err
		}
		if err := f.Sync(); err != nil {
			return err
		}
	}
	d.dropped += invalid
	return d.dropAfter(i)
}

// holeAfter reports whether a crash lost the tail of segment i although the next segment reached the disk. Gaps below
// the recovery point or the cleaner checkpoint come from compaction and are ignored.
func (d *loader) holeAfter(i int) bool {
	l := d.l
	if l.o.RecoveryPoint < 0 {
		return false
	}
	next := d.segs[i+1].base
	if next <= max(l.o.RecoveryPoint, l.o.CleanedTo) || d.states[i].end >= next {
		return false
	}
	// A gap is legitimate if the next batch would have overflowed the relative offset; see nextBase.
	size, err := d.segs[i+1].file.Size()
	if err != nil {
		return true
	}
	r := newHeaderReader(d.segs[i+1].file, size)
	defer r.close()
	b, err := r.header(0)
	return err != nil || !overflows(d.states[i].end, b.LastOffset())
}

// recoverSegment validates segment i and rebuilds its indexes, epochs and producer state. It returns the number of
// bytes from the first invalid batch on.
func (d *loader) recoverSegment(i int, expected *int64, lastEpoch *int32) (int64, error) {
	l, seg := d.l, d.segs[i]
	st := emptyState(seg.base)
	size, err := seg.file.Size()
	if err != nil {
		return 0, err
	}
	s := &batchScanner{file: seg.file, end: size}
	*expected = max(*expected, seg.base)
	wall, interval := l.now().UnixMilli(), int64(l.config.Load().IndexIntervalBytes)
	var since, reported int64
	for {
		b, err := s.next()
		if err == io.EOF || errors.Is(err, errTorn) {
			break
		}
		if err != nil {
			return 0, err
		}
		if b.BaseOffset() < *expected || b.LastOffset() < b.BaseOffset() {
			break
		}
		if damaged, err := d.headerDamaged(i, b, s, *expected, *lastEpoch); err != nil {
			return 0, err
		} else if damaged {
			break
		}
		if overflows(seg.base, b.LastOffset()) {
			return 0, &overflowError{seg.base, b.LastOffset()}
		}
		e := b.PartitionLeaderEpoch()
		if e >= 0 && e < *lastEpoch && *expected <= l.o.LogStart {
			// Epochs may decrease at the log start offset: a follower truncated to that offset can replicate a
			// different history with older epochs.
			if found, ok := l.epochs.ForOffset(b.BaseOffset()); ok && found == *lastEpoch {
				next, _, err := l.epochs.Assign(e, b.BaseOffset())
				if err != nil {
					return 0, err
				}
				l.epochs, l.epochsStale = next, true
			}
			*lastEpoch = e
		}
		if e >= 0 && e < *lastEpoch {
			if following, err := s.peek(); err != nil {
				return 0, err
			} else if following != nil && following.PartitionLeaderEpoch() >= *lastEpoch {
				break // only b is out of order, so its header is damaged
			}
			return 0, &CorruptError{
				l.o.Dir, logName(seg.base), b.BaseOffset(), &UnexpectedEpochError{*lastEpoch, e, b.BaseOffset()},
			}
		} else if e >= 0 {
			*lastEpoch = e
		}
		if st.size == 0 {
			d.lastMeta.firstTimestamp = b.MaxTimestamp()
		}
		if err := l.assignScanned(b); err != nil {
			return 0, err
		}
		info := describeBatch(b, 0)
		st.add(seg.base, &info, &since, interval)
		if aborted, ok := l.producers.Appended(b, wall); ok {
			st.txns = append(st.txns, aborted)
		}
		*expected = b.NextOffset()
		if s.pos-reported >= scannedStep {
			l.scanned(s.pos - reported)
			reported = s.pos
		}
	}
	l.scanned(size - reported)
	st.addTimeEntry(seg.base)
	d.states[i] = st
	d.lastMeta.offsetsWritten, d.lastMeta.timesWritten, d.lastMeta.txnsWritten = -1, -1, -1
	return size - st.size, nil
}

// scannedStep is the number of bytes between recovery progress updates.
const scannedStep = 4 << 20

func (l *Log) scanned(bytes int64) {
	if l.o.Scanned != nil {
		l.o.Scanned(bytes)
	}
}

// dropAfter deletes the segments after index i.
func (d *loader) dropAfter(i int) error {
	l, gone, bytes := d.l, d.segs[i+1:], int64(0)
	for j := range gone {
		size, err := gone[j].file.Size()
		if err != nil {
			return err
		}
		bytes += size
	}
	d.dropped += bytes
	// Committed records after a hole cannot stay in the log, but they are intact and may be the only copy.
	var keep *discarding
	if len(gone) > 0 && gone[0].base < l.o.HighWatermark && d.kept == "" {
		var err error
		const cause = "recovery found that earlier records are lost"
		if keep, err = l.startDiscarding(gone[0].base, l.o.HighWatermark, bytes, cause); err != nil {
			return err
		}
	}
	if err := l.retireSegments(gone, true, keep); err != nil {
		return err
	}
	for _, s := range gone {
		s.file.Close()
	}
	d.segs, d.states = d.segs[:i+1], d.states[:i+1]
	return nil
}

// decideBounds sets the log start offset, log end offset, high watermark and recovery point.
func (d *loader) decideBounds() error {
	l := d.l
	if n := len(d.segs); n > 0 {
		l.leo = d.states[n-1].end
	}
	if len(d.segs) > 0 && l.leo < l.o.LogStart {
		if l.o.Clean && l.o.LastCopy && l.leo == l.o.RecoveryPoint { // the log start offset raises the recovery point
			return &CorruptError{l.o.Dir, logName(d.segs[0].base), l.leo, fmt.Errorf("%s has the log start offset %d, "+
				"which is beyond the log; stop the node cleanly and correct that entry", LogStartCheckpoint, l.o.LogStart)}
		}
		if err := l.retireSegments(d.segs, true, nil); err != nil {
			return err
		}
		for _, s := range d.segs {
			s.file.Close()
		}
		l.event(Event{
			Kind: EventStartedAt, From: l.leo, To: l.o.LogStart,
			Cause: "log end offset is below the checkpointed log start offset",
		})
		d.segs, d.states, d.producersDone = nil, nil, false
		l.producers = producer.Table{} // the scan ended early, so it may have missed a marker
		l.epochs, l.epochsStale = epoch.Cache{}, true
	}
	if len(d.segs) == 0 {
		base := max(l.o.LogStart, 0)
		seg, err := l.createSegment(base)
		if err != nil {
			return err
		}
		d.segs, d.states = []*segment{seg}, []segmentState{emptyState(base)}
		// The file name implies the log start offset. If power loss kept only a later segment, the log would start there.
		if err := l.o.FS.SyncDir(l.o.Dir); err != nil {
			return err
		}
		d.created = true
		d.lastMeta = activeMeta{firstTimestamp: record.NoTimestamp, allocated: l.config.Load().Preallocate}
		l.leo = base
	}
	l.loadStart = max(l.o.LogStart, d.segs[0].base)
	if !l.remote && l.config.Load().Tiered && l.loadStart > max(l.o.LogStart, 0) {
		l.remote, l.remotePresumed = true, true
	}
	if l.logStart = l.loadStart; l.remote {
		l.logStart, l.epochsUnverified = max(l.o.LogStart, 0), true
	}
	l.hw = min(max(l.o.HighWatermark, l.loadStart), l.leo)
	l.hwPeak = l.hw
	point := min(max(l.o.RecoveryPoint, 0), l.leo)
	if l.o.Clean && d.dropped == 0 && d.scanned == 0 {
		point = l.leo
	}
	l.recoveryPoint.Store(point)
	if err := d.coverEpochs(); err != nil {
		return err
	}
	// Lower stale checkpoints, or records appended at lost offsets would count as flushed, committed or compacted.
	l.pointUnsaved = point < l.o.RecoveryPoint
	l.positionsUnsaved = l.pointUnsaved || l.leo < l.o.HighWatermark
	if l.leo < l.o.CleanedTo {
		l.cleanedTo.Store(-1)
		l.positionsUnsaved = true
	}
	if c := l.epochs.TruncateFromEnd(l.leo).TruncateFromStart(l.logStart); !c.Equal(l.epochs) {
		l.epochs, l.epochsStale = c, true
	}
	return nil
}

// install attaches the loaded segments to the log, restores producer state and publishes the first view.
func (d *loader) install() error {
	l := d.l
	last := len(d.segs) - 1
	for i := range d.segs[:last] {
		d.segs[i].sealed = d.states[i]
	}
	created := l.newMeta()
	d.lastMeta.created, d.lastMeta.jitterMs = created.created, created.jitterMs
	l.active, l.activeMeta = d.states[last], d.lastMeta
	if d.scanned == 0 {
		if m := &l.activeMeta; m.offsetsWritten == 0 && m.timesWritten == 0 {
			m.offsetsWritten, m.timesWritten, m.txnsWritten =
				len(l.active.offsets.Entries), len(l.active.times.Entries), len(l.active.txns)
		}
		var err error
		l.activeMeta.firstTimestamp, err = firstTimestamp(d.segs[last].file, l.active.size)
		if err != nil && !errors.Is(err, errTorn) { // a damaged header is for the scrub to repair
			return err
		}
	}
	l.setSegments(d.segs)
	if !d.producersDone {
		p, err := l.replayProducers(l.list.segs, l.stateOf, l.leo, l.hw)
		if err != nil {
			return err
		}
		l.installProducers(p)
	}
	if err := d.restoreTxnIndexes(); err != nil {
		return err
	}
	l.producers.Replicated(l.hw)
	if !l.o.Clean {
		if err := l.checkSnapshots(); err != nil {
			return err
		}
	}
	if err := l.pruneSnapshots(); err != nil {
		return err
	}
	l.names = nil
	if l.leo > l.logStart || len(l.producers.ByID) > 0 {
		if err := l.writeSnapshot(l.leo, d.scanned > 0); err != nil && !IsFull(err) {
			return err
		}
	}
	// Dropping an epoch without batches needs no write: every startup drops it again, and the next append persists it.
	if d.scanned > 0 || d.dropped > 0 || d.rebuildEpochs && l.epochs.Len() > 0 {
		if err := l.persistEpochs(); err != nil && !IsFull(err) {
			return err // a full disk defers the write to the next append
		}
	}
	if d.scanned > 0 {
		if err := l.writeIndexes(true); err != nil {
			l.reportIndexError(err)
		}
	}
	l.dirChanges++
	l.foundUnsynced = !l.o.Clean && !d.created
	l.epochsUnsynced = l.foundUnsynced && l.o.RecoveryPoint <= 0
	// Segment deletions may be unsynced too, so keep the log start offset in the checkpoint.
	l.retiring.Store(l.foundUnsynced && l.o.LogStart >= 0)
	if !l.o.Clean && l.leo-l.recoveryPoint.Load() >= l.config.Load().FlushMessages {
		// Honor flush.messages for data that the previous process did not sync: reporting the log end offset
		// acknowledges it.
		if err := l.flushLocked(); err != nil {
			return err
		}
	}
	l.publish()
	m := &l.activeMeta
	written := m.offsetsWritten >= 0 && m.timesWritten >= 0 && m.txnsWritten >= 0 &&
		!(d.rebuildEpochs && l.epochsStale && l.epochs.Len() > 0)
	if l.o.Clean && d.scanned == 0 && written && !l.positionsUnsaved {
		l.loaded = loadedState{l.list, l.leo, l.logStart}
	}
	return nil
}

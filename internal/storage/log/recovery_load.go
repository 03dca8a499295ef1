package log

import (
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/stelelog/stele/internal/storage/index"
	"github.com/stelelog/stele/internal/storage/segment"
)

// openSegments opens all segments and loads the indexes of those that need no scan.
func (d *loader) openSegments(bases []int64) error {
	l := d.l
	d.recoverFrom = len(bases)
	if len(bases) > 0 {
		l.opened.localStart = max(l.o.LogStart, bases[0])
	}
	if !l.o.Clean {
		// After a crash, the scan starts with the segment that contains the recovery point.
		d.recoverFrom = 0
		for i, b := range bases {
			if b <= l.o.RecoveryPoint {
				d.recoverFrom = i
			}
		}
	}
	// An earlier attempt of Open may have met damage below that.
	damaged, _ := slices.BinarySearch(bases, d.scanFrom)
	d.recoverFrom = min(d.recoverFrom, damaged)
	for i, base := range bases {
		f, err := l.o.Handles.lazy(l.o.FS, l.o.Dir, base, logFile)
		if err != nil {
			return err
		}
		d.segs = append(d.segs, &logSegment{base: base, file: f})
		d.states = append(d.states, emptyState(base))
		if i >= d.recoverFrom {
			// The scan will compute this segment's state, and does not trust its indexes.
			continue
		}
		next := noNextSegment
		if i+1 < len(bases) {
			next = bases[i+1]
		}
		ok, err := d.loadSegment(i, next)
		if err != nil {
			return err
		}
		if !ok {
			// The active segment is not as a clean shutdown leaves it, so it is scanned as after a crash.
			d.recoverFrom = i
		}
	}
	return nil
}

// noNextSegment stands for the base offset of the following segment if the segment is the active one.
const noNextSegment int64 = -1

// segmentCondition is the state in which Open finds a segment that was flushed.
type segmentCondition uint8

const (
	// segmentIntact has valid indexes that agree with the end of its file.
	segmentIntact segmentCondition = iota
	// segmentUnused is an active segment that never had a batch.
	segmentUnused
	// segmentEmptied is a sealed segment whose file was removed or emptied.
	segmentEmptied
	// segmentBadIndexes has an index that is missing or corrupt, or does not match its file.
	segmentBadIndexes
	// segmentBadEnd is an active segment that does not end as a clean shutdown leaves it.
	segmentBadEnd
)

// indexFaults says why indexes must be rebuilt. A nil field means that they are valid.
type indexFaults struct {
	offsetsOrTimes, txns error
}

// loadSegment loads segment i from its indexes and trailing batch headers. It returns false if the segment needs a
// scan, which applies only to the active segment: flushed segments are never truncated. next is the following segment's
// base offset, or noNextSegment.
func (d *loader) loadSegment(i int, next int64) (loaded bool, err error) {
	condition, faults, err := d.classifySegment(i, next)
	if err != nil {
		return false, err
	}
	switch condition {
	case segmentUnused:
		return true, nil
	case segmentEmptied:
		// The indexes are left as they are, because in a compacted log they are the only evidence of the loss.
		d.markMissing(i, next)
		return true, nil
	case segmentBadEnd:
		return false, nil
	case segmentBadIndexes:
		return d.loadWithNewIndexes(i, next, faults)
	default: // segmentIntact
		if err := d.checkOverflow(i, next); err != nil {
			return false, err
		}
		if next != noNextSegment {
			d.finishSealed(i, next)
		}
		return true, nil
	}
}

// classifySegment reads what it can of segment i into its state, and changes no file.
func (d *loader) classifySegment(i int, next int64) (_ segmentCondition, faults indexFaults, err error) {
	seg, st := d.segs[i], &d.states[i]
	isActive := next == noNextSegment
	st.size, err = seg.file.Size()
	switch {
	case err != nil:
		return 0, faults, err
	case st.size == 0 && isActive && d.indexesEmpty(seg.base):
		// An index with entries would show that the file was emptied.
		if !d.isCleanEnd(st.end) {
			// The recovery point shows that the log did not end here.
			return segmentBadEnd, faults, nil
		}
		return segmentUnused, faults, nil
	case st.size == 0 && !isActive && d.lacksBatches(i, next):
		return segmentEmptied, faults, nil
	}

	st.txns, faults.txns, err = d.l.readTxnIndex(seg.base)
	if err != nil {
		return 0, faults, err
	}
	if faults.txns == nil {
		// Otherwise read_committed would return aborted records, and compaction would keep them instead of committed ones.
		faults.txns = d.l.inventory.saved.CheckTxnIndex(seg.base, st.size, index.FormatTxnEntries(st.txns))
	}
	faults.offsetsOrTimes, err = d.l.readIndexes(seg.base, st)
	if err != nil {
		return 0, faults, err
	}
	if faults.offsetsOrTimes != nil {
		// Without an offset index, the end of the segment is known only after the rebuild.
		return segmentBadIndexes, faults, nil
	}

	endMatches, err := d.findEnd(i)
	switch {
	case err != nil:
		return 0, faults, err
	case isActive && (!endMatches || !d.isCleanEnd(st.end)):
		// Appends continue from here, so the end must be certain.
		return segmentBadEnd, faults, nil
	case !endMatches:
		// Either the index or a batch header is wrong. The rebuild shows which.
		faults.offsetsOrTimes = errors.New(segment.IndexName(seg.base) + ": does not match the segment")
		return segmentBadIndexes, faults, nil
	case faults.txns != nil:
		return segmentBadIndexes, faults, nil
	}
	return segmentIntact, faults, nil
}

// loadWithNewIndexes is loadSegment for segmentBadIndexes.
func (d *loader) loadWithNewIndexes(i int, next int64, faults indexFaults) (loaded bool, err error) {
	l, seg, st := d.l, d.segs[i], &d.states[i]
	isActive := next == noNextSegment
	whole, err := d.rebuild(i, next, faults)
	if err != nil {
		return false, err
	}
	if isActive && (!whole || !d.isCleanEnd(st.end)) {
		// As for segmentBadEnd, only a scan can tell where the log ends.
		return false, nil
	}
	// A segment whose records have no timestamps has an empty time index. Confirming that is not worth an event.
	confirmedNoTimes := faults.txns == nil && errors.Is(faults.offsetsOrTimes, index.ErrNoTimes) &&
		len(st.times.Entries) == 0
	if !confirmedNoTimes {
		cause := fmt.Sprint(errors.Join(faults.offsetsOrTimes, faults.txns))
		l.event(Event{Kind: EventRebuilt, From: seg.base, To: st.end, Cause: cause})
	}
	if err := d.checkOverflow(i, next); err != nil {
		return false, err
	}
	if isActive {
		// The files are replaced with the next write of the indexes, at the latest by Close.
		d.lastMeta.rewriteIndexes()
		return true, nil
	}
	// The segment is flushed, so no later flush would sync these files.
	switch err := l.saveIndexes(seg.base, st, syncNow); {
	case IsFull(err):
		// The node must start on a full disk. Keep the indexes in memory, however large they are.
		d.markIfMissing(i, next)
		st.end = next
	case err != nil:
		return false, err
	default:
		d.finishSealed(i, next)
	}
	return true, nil
}

// finishSealed completes the state of sealed segment i, whose index files are valid.
func (d *loader) finishSealed(i int, next int64) {
	d.markIfMissing(i, next)
	st := &d.states[i]
	*st = compactIndexes(*st, d.l.indexFiles(d.segs[i].base))
	st.end = next
}

// checkOverflow returns *overflowError if segment i must be split.
func (d *loader) checkOverflow(i int, next int64) error {
	base, end := d.segs[i].base, d.states[i].end
	if needsSplit(base, end, next) {
		return &overflowError{base, end - 1}
	}
	return nil
}

// needsSplit reports whether a segment that ends at end has offsets too far from its base. next is the base of the
// following segment, or noNextSegment. An end beyond that comes from a damaged base offset, which is for the scrub to
// repair.
func needsSplit(base, end, next int64) bool {
	return overflows(base, end-1) && (next == noNextSegment || end <= next)
}

// indexesEmpty reports whether all index files of a segment are empty or missing.
func (d *loader) indexesEmpty(base int64) bool {
	for _, name := range segment.IndexNames(base) {
		if _, there := slices.BinarySearch(d.l.opened.names, name); !there {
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

// rebuild regenerates the faulty indexes of segment i in memory. whole is false if a corrupt header stopped the scan;
// reads at that position will fail.
func (d *loader) rebuild(i int, next int64, faults indexFaults) (whole bool, err error) {
	st := &d.states[i]
	if faults.offsetsOrTimes != nil {
		size := st.size
		if whole, err = d.rebuildIndexes(i); err != nil {
			return false, err
		}
		if !whole {
			// The bytes after the corrupt header stay part of the segment, for the scrub and the repair.
			st.size = size
			st.contents = batchesHidden
			return false, nil
		}
	}
	// A transaction index without entries may have been lost together with the other indexes.
	txnsInDoubt := faults.txns != nil || len(st.txns) == 0
	// Nobody reads a segment below the log start offset, and it may be torn.
	isBelowStart := next != noNextSegment && next <= d.l.o.LogStart
	if txnsInDoubt && !isBelowStart {
		return true, d.rebuildTxnIndex(i)
	}
	return true, nil
}

// rebuildTxnIndex finds the aborted transactions whose marker is in segment i.
func (d *loader) rebuildTxnIndex(i int) error {
	l, seg, st := d.l, d.segs[i], &d.states[i]
	p, err := l.replayProducers(d.segs[:i], d.stateOf, seg.base, seg.base)
	if err != nil {
		return err
	}
	st.txns = nil
	return replaySegment(l.o.Dir, &p, seg, st, seg.base, st.end, l.agreedNow().UnixMilli(), func(e index.TxnEntry) {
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
	r := segment.NewHeaderReader(seg.file, st.size)
	defer r.Close()
	for {
		b, err := r.Header(pos)
		switch {
		case err == io.EOF:
			// A time index entry beyond the last batch shows that the file was shortened, or the index is wrong.
			n := len(st.times.Entries)
			return n == 0 || seg.base+int64(st.times.Entries[n-1].RelativeOffset) < st.end, nil
		case errors.Is(err, segment.ErrTorn):
			return false, nil
		case err != nil:
			return false, err
		}
		if b.BaseOffset() < seg.base {
			// This cannot be a batch of this segment: the header is damaged, or the index points into a record.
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
	r := segment.NewHeaderReader(seg.file, size)
	defer r.Close()
	var since int64
	for {
		b, err := r.Header(st.size)
		switch {
		case err == io.EOF:
			st.addTimeEntry(seg.base)
			return true, nil
		case errors.Is(err, segment.ErrTorn):
			return false, nil
		case err != nil:
			return false, err
		}
		info := batchInfo{size: b.Length(), base: b.BaseOffset(), last: b.LastOffset(), maxTimestamp: b.MaxTimestamp()}
		st.add(seg.base, &info, &since, int64(l.config.Load().IndexIntervalBytes))
	}
}

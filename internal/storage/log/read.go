package log

import (
	"errors"
	"fmt"
	"io"
	"math"
	"path/filepath"
	"slices"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/segment"
)

// Data is a byte range of batches in a segment file. It is valid and immutable until its view is released.
type Data struct {
	// File is nil if Length is 0.
	File     vfs.File
	Position int64
	Length   int
	// FirstBatchSize is the size of the first batch in bytes.
	FirstBatchSize int

	segment     int
	startsEmpty bool // the first batch has no records
}

// ReadAll reads the range into buf, which grows if needed.
func (d Data) ReadAll(buf []byte) ([]byte, error) {
	if d.Length == 0 {
		return buf[:0], nil
	}
	b, err := segment.ReadBatch(d.File, d.Position, d.Length, buf)
	return b, err
}

const (
	// Trimming reads up to trimHeaders batch headers, which pays off only for batches of at least trimBatchSize bytes.
	trimBatchSize = 64 << 10
	trimHeaders   = 16
)

// Trimmed returns d without a partial batch at its end, if its batches are large. A fetcher discards that batch and
// fetches it again, which can double the bytes sent. If a header cannot be read, Trimmed returns d.
func (d Data) Trimmed() Data {
	if d.FirstBatchSize < trimBatchSize || d.Length > trimHeaders*d.FirstBatchSize {
		// The partial batch is a small share of the response, and not worth reading the headers.
		return d
	}
	// The last batch may extend beyond d, which must not count as torn.
	r := segment.NewHeaderReader(d.File, math.MaxInt64)
	defer r.Close()
	for whole, i := d.FirstBatchSize, 0; whole < d.Length && i < trimHeaders; i++ {
		b, err := r.Header(d.Position + int64(whole))
		if err != nil {
			break
		}
		if b.Length() > d.Length-whole {
			// This is the partial batch.
			d.Length = whole
		}
		whole += b.Length()
	}
	return d
}

// located is a batch found in a segment.
type located struct {
	pos          int64
	size         int
	base, last   int64
	maxTimestamp int64
	epoch        int32
	control      bool
	empty        bool // the batch takes up offsets, but has no records
	hasGaps      bool // the batch has fewer records than offsets, as after compaction
	producerID   int64
}

// readFailed wraps a read error and takes the directory offline, unless the process ran out of file descriptors or
// the file was removed.
func (v *View) readFailed(err error) error {
	se := &StorageError{Dir: filepath.Dir(v.dir), Op: "read", Err: err, Offline: !outOfHandles(err)}
	v.log.readFailed(se)
	return se
}

func (l *Log) readFailed(se *StorageError) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.noticeRemoved(se.Err) {
		se.Offline = false
		return
	}
	// A lack of file descriptors passes, and a view that outlives its log says nothing about the disk.
	diskFailed := !outOfHandles(se.Err) && !errors.Is(se.Err, ErrClosed)
	if l.usable() == nil && diskFailed {
		_ = l.offline(se.Op, se.Err)
	}
}

// usable returns an error if the log has failed or was closed before the view was taken.
func (v *View) usable() error {
	if v.closed {
		return ErrClosed
	}
	if err := v.log.broken.Load(); err != nil {
		return *err
	}
	return nil
}

// locate finds the first batch of segment i whose last offset is >= offset. If the index entry looks corrupt, it scans
// from the start of the segment, or from the end of the preceding damage.
func (v *View) locate(i int, offset int64) (b located, ok bool, err error) {
	seg, st := v.list.segs[i], v.state(i)
	if offset >= st.end {
		return located{}, false, nil
	}
	floor, damaged := seg.unreadableAround(offset)
	if damaged != nil && damaged.from <= max(offset, seg.base) {
		// The offset is in known damage. Skipping to the next intact batch would hide the loss from the reader.
		return located{}, false, &CorruptError{
			Dir: v.dir, Segment: segment.LogName(seg.base), Offset: offset, Err: errDamaged,
		}
	}
	pos, err := st.offsets.Lookup(offset - seg.base)
	if err != nil || pos < floor {
		// The index only saves time. Without it, or if it leads across damage, the headers are read from floor on.
		pos = floor
	}
	b, ok, err = v.scan(i, pos, offset)
	// A wrong index entry leads into the middle of a batch, beyond the last one, or to a batch after the wanted one.
	foundNothing := !ok && err == nil
	mayHaveSkipped := b.base > offset && pos == b.pos
	indexSuspect := errors.Is(err, segment.ErrTorn) || foundNothing || mayHaveSkipped
	if pos > floor && indexSuspect {
		b, ok, err = v.scan(i, floor, offset)
	}
	switch {
	case err == nil:
		return b, ok, nil
	case errors.Is(err, segment.ErrTorn):
		// An invalid header is damage in this log. Only an I/O error takes the directory offline.
		return located{}, false, &CorruptError{Dir: v.dir, Segment: segment.LogName(seg.base), Offset: offset, Err: err}
	default:
		return located{}, false, v.readFailed(err)
	}
}

// scan walks batch headers from pos to the first batch whose last offset is >= offset.
func (v *View) scan(i int, pos, offset int64) (located, bool, error) {
	r := segment.NewHeaderReader(v.list.segs[i].file, v.state(i).size)
	defer r.Close()
	for {
		b, err := r.Header(pos)
		if err == io.EOF {
			return located{}, false, nil
		}
		if err != nil {
			return located{}, false, fmt.Errorf("at position %d: %w", pos, err)
		}
		if b.LastOffset() >= offset {
			return located{
				pos: pos, size: b.Length(), base: b.BaseOffset(), last: b.LastOffset(),
				maxTimestamp: b.MaxTimestamp(), epoch: b.PartitionLeaderEpoch(), control: b.IsControl(),
				empty: b.Count() == 0, producerID: b.ProducerID(),
				hasGaps: int64(b.Count()) < b.NextOffset()-b.BaseOffset(),
			}, true, nil
		}
		pos += int64(b.Length())
	}
}

// Read returns up to maxBytes, starting at the batch that contains offset and ending below bound (the log end offset,
// high watermark or last stable offset). The last batch may be partial, but never the first: a first batch larger than
// maxBytes is returned whole if minOneBatch is set (KIP-74), and otherwise the result is empty. A read never spans
// segments or known damage, so a short result does not imply the end of the log.
//
// It returns *OffsetOutOfRangeError, *CorruptError, or *StorageError, which takes the directory offline.
func (v *View) Read(offset, bound int64, maxBytes int, minOneBatch bool) (Data, error) {
	if err := v.usable(); err != nil {
		return Data{}, err
	}
	if offset < v.LocalLogStartOffset || offset > v.EndOffset {
		return Data{}, &OffsetOutOfRangeError{
			Requested: offset, LogStart: v.LocalLogStartOffset, EndOffset: v.EndOffset,
		}
	}
	bound = min(bound, v.EndOffset)
	if offset >= bound {
		// The offset is valid, but the reader may not see it yet.
		return Data{}, nil
	}
	for i := v.list.find(offset); i < len(v.list.segs); i++ {
		if v.list.segs[i].base >= bound {
			// Compaction has removed everything from offset up to bound.
			return Data{}, nil
		}
		first, ok, err := v.locate(i, offset)
		if err != nil {
			return Data{}, err
		}
		if !ok {
			// Compaction has removed the rest of this segment, so the read continues in the next one.
			continue
		}
		if _, damaged := v.list.segs[i].unreadableAround(offset); damaged != nil && damaged.from <= bound {
			// Serve the intact batches before the damage. The read that reaches it fails.
			return v.list.segs[i].data(i, first, damaged.pos, maxBytes, minOneBatch), nil
		}
		end, err := v.endPosition(i, bound)
		if err != nil {
			return Data{}, err
		}
		return v.list.segs[i].data(i, first, end, maxBytes, minOneBatch), nil
	}
	return Data{}, nil
}

// HasLaterSegment reports whether d, a result of Read, is not empty, and another segment after its own starts below the
// offset bound.
func (v *View) HasLaterSegment(d Data, bound int64) bool {
	next := d.segment + 1
	return d.Length > 0 && next < len(v.list.segs) && v.list.segs[next].base < bound
}

// endPosition returns the byte position of offset bound in segment i.
func (v *View) endPosition(i int, bound int64) (int64, error) {
	st := v.state(i)
	if bound >= st.end {
		return st.size, nil
	}
	// A batch that contains bound is excluded whole, because a reader would get all its records.
	b, ok, err := v.locate(i, bound)
	if err != nil || !ok {
		return st.size, err
	}
	return b.pos, nil
}

func (s *logSegment) data(i int, first located, end int64, maxBytes int, minOneBatch bool) Data {
	if end < first.pos+int64(first.size) {
		return Data{} // bound lies inside the first batch
	}
	length := int(min(end-first.pos, int64(max(maxBytes, 0))))
	if length < first.size {
		// A response with only part of a batch would give the reader nothing to advance by (KIP-74).
		if !minOneBatch {
			return Data{}
		}
		length = first.size
	}
	return Data{
		File: s.lent, Position: first.pos, Length: length, FirstBatchSize: first.size, segment: i, startsEmpty: first.empty,
	}
}

// Found is the result of a timestamp lookup.
type Found struct {
	Offset, Timestamp int64
	Epoch             int32 // leader epoch of the batch, or -1
}

// MaxBatchesSkipped bounds the work of NextRecord: 10,000 headers have 610 kB.
const MaxBatchesSkipped = 10_000

// NextRecord returns the offset of the first record at or after offset that is neither a transaction marker nor aborted,
// or HighWatermark if there is none. Most clients do not commit past those two, so they are no sign of a consumer's lag.
// skipped counts the batches before that record.
//
// An offset that cannot be examined counts as a record: one in the remote tier, one that is unreadable, and the first
// after MaxBatchesSkipped batches.
func (v *View) NextRecord(offset int64) (next int64, skipped int) {
	next = max(offset, v.LogStartOffset)
	aborted := map[int64]bool{} // by producer ID, until the producer's next marker
	for next < v.HighWatermark {
		d, err := v.Read(next, v.HighWatermark, math.MaxInt32, true)
		if err != nil {
			return next, skipped
		}
		if d.Length == 0 {
			break // compaction has removed the rest
		}
		from := next
		for _, b := range d.headers() {
			if skipped == MaxBatchesSkipped || v.hasRecordsForConsumers(b, aborted) {
				return max(next, b.BaseOffset()), skipped
			}
			next = max(next, b.NextOffset())
			skipped++
		}
		if isUnreadable := next == from; isUnreadable {
			return next, skipped
		}
	}
	return v.HighWatermark, skipped
}

// hasRecordsForConsumers reports whether a read_committed consumer gets records of a batch. The calls must follow the order
// of the log. They keep aborted up to date, so that the index is searched only once for each aborted transaction.
func (v *View) hasRecordsForConsumers(b record.Batch, aborted map[int64]bool) bool {
	producer := b.ProducerID()
	switch {
	case b.IsControl():
		delete(aborted, producer)
		return false
	case b.Count() == 0 || aborted[producer]:
		return false
	case !b.IsTransactional():
		return true
	}
	isOfProducer := func(t AbortedTxn) bool { return t.ProducerID == producer }
	aborted[producer] = slices.ContainsFunc(v.AbortedTxns(b.BaseOffset(), b.NextOffset()), isOfProducer)
	return !aborted[producer]
}

// MayBeGap reports whether a result of NextRecord may be an offset without a record. NextRecord reads only the headers of
// local batches, which do not say which records of a batch compaction has removed.
func (v *View) MayBeGap(offset int64) bool {
	if v.usable() != nil || offset < v.LocalLogStartOffset {
		return true
	}
	b, ok, err := v.locate(v.list.find(offset), offset)
	return err != nil || !ok || b.hasGaps
}

// TimestampAt returns the largest timestamp (Unix ms) of the local batch that contains offset, or -1 if there is none
// or it cannot be read.
func (v *View) TimestampAt(offset int64) int64 {
	if v.usable() != nil || offset < v.LocalLogStartOffset {
		return -1
	}
	if b, ok, err := v.locate(v.list.find(offset), offset); err == nil && ok {
		return b.maxTimestamp
	}
	return -1
}

// OffsetForTime returns the first record in [LocalLogStartOffset, bound) with a timestamp of at least ts (Unix ms).
// A compressed batch is read in a turn of scheduler, unless that is nil; the error can then be record.ErrAbandoned.
func (v *View) OffsetForTime(ts, bound int64, scheduler record.Scheduler) (f Found, ok bool, err error) {
	if err := v.usable(); err != nil {
		return Found{}, false, err
	}
	for i := v.list.find(v.LocalLogStartOffset); i < len(v.list.segs); i++ {
		if v.maxTimestamp(i).timestamp < ts {
			// Timestamps need not increase, so every segment is considered, but this one has no match.
			continue
		}
		f, ok, err = v.findTime(i, ts, scheduler)
		// If nothing was found, the segment's matching records are below the log start offset, and the search goes on.
		if err != nil || ok {
			return f, ok && f.Offset < bound, err
		}
	}
	return Found{}, false, nil
}

func (v *View) findTime(i int, ts int64, scheduler record.Scheduler) (Found, bool, error) {
	seg, st := v.list.segs[i], v.state(i)
	rel, err := st.times.Lookup(ts)
	if err != nil {
		// The index only saves time, so search the whole segment.
		rel = 0
	}
	first, ok, err := v.locate(i, max(seg.base+rel, v.LocalLogStartOffset))
	if err != nil || !ok {
		return Found{}, false, err
	}
	r := segment.NewHeaderReader(seg.file, st.size)
	defer r.Close()
	for pos, next := first.pos, first.base; ; {
		header, err := r.Header(pos)
		if err == io.EOF {
			return Found{}, false, nil
		}
		if err != nil {
			return Found{}, false, v.headerError(seg, next, err)
		}
		if header.MaxTimestamp() >= ts {
			// The record with that timestamp may be below the log start offset, and then the search goes on.
			f, ok, err := v.firstRecord(seg, pos, header.Length(), ts, scheduler)
			if err != nil || ok {
				return f, ok, err
			}
		}
		pos, next = pos+int64(header.Length()), header.NextOffset()
	}
}

// headerError classifies a failure to read the header of the batch that is expected at offset.
func (v *View) headerError(seg *logSegment, offset int64, err error) error {
	if errors.Is(err, segment.ErrTorn) {
		return &CorruptError{Dir: v.dir, Segment: segment.LogName(seg.base), Offset: offset, Err: err}
	}
	return v.readFailed(err)
}

// recordsError classifies a failure to read the records of b.
func (v *View) recordsError(seg *logSegment, b record.Batch, err error) error {
	if errors.Is(err, record.ErrAbandoned) {
		return err // the client has left, which must not make the segment suspect
	}
	return &CorruptError{Dir: v.dir, Segment: segment.LogName(seg.base), Offset: b.BaseOffset(), Err: err}
}

// firstRecord finds the first record of a batch with a timestamp of at least ts and not below the log start.
func (v *View) firstRecord(
	seg *logSegment, pos int64, size int, ts int64, scheduler record.Scheduler,
) (Found, bool, error) {
	b, err := segment.ReadBatch(seg.file, pos, size, nil)
	if err != nil {
		return Found{}, false, v.readFailed(err)
	}
	for r, err := range b.ScheduledStamps(record.Limits{}, scheduler) {
		if err != nil {
			return Found{}, false, v.recordsError(seg, b, err)
		}
		if r.Timestamp >= ts && r.Offset >= v.LocalLogStartOffset {
			return Found{Offset: r.Offset, Timestamp: r.Timestamp, Epoch: b.PartitionLeaderEpoch()}, true, nil
		}
	}
	return Found{}, false, nil
}

// MaxTimestamp returns the first record with the max timestamp at or above the local log start offset (KIP-734). It
// returns false if the log is empty or that record is at or above bound. scheduler is as in OffsetForTime.
func (v *View) MaxTimestamp(bound int64, scheduler record.Scheduler) (f Found, ok bool, err error) {
	if err := v.usable(); err != nil {
		return Found{}, false, err
	}
	best, largest := -1, timestampOffset{record.NoTimestamp, -1}
	for i := v.list.find(v.LocalLogStartOffset); i < len(v.list.segs); i++ {
		candidate, err := v.maxUndeletedTimestamp(i, scheduler)
		if err != nil {
			return Found{}, false, err
		}
		// Of equal timestamps, the one with the lowest offset wins.
		if candidate.timestamp > largest.timestamp {
			best, largest = i, candidate
		}
	}
	if best < 0 {
		// No record has a timestamp. Like Kafka, return the first record.
		if v.EndOffset <= v.LocalLogStartOffset {
			return Found{}, false, nil
		}
		best, largest = v.list.find(v.LocalLogStartOffset), timestampOffset{record.NoTimestamp, v.LocalLogStartOffset}
	}
	b, ok, err := v.locate(best, largest.offset)
	if err != nil || !ok {
		return Found{}, false, err
	}
	f, ok, err = v.firstRecord(v.list.segs[best], b.pos, b.size, largest.timestamp, scheduler)
	return f, ok && f.Offset < bound, err
}

// maxUndeletedTimestamp returns the max timestamp of segment i at or above the local log start offset.
func (v *View) maxUndeletedTimestamp(i int, scheduler record.Scheduler) (timestampOffset, error) {
	largest := v.maxTimestamp(i)
	partlyDeleted := v.list.segs[i].base < v.LocalLogStartOffset
	if !partlyDeleted || largest.timestamp < 0 {
		return largest, nil
	}
	// DeleteRecords may have removed that record, even from the middle of a batch.
	b, ok, err := v.locate(i, largest.offset)
	if err != nil {
		return largest, err
	}
	if ok && b.base >= v.LocalLogStartOffset {
		return largest, nil
	}
	return v.maxTimestampFrom(i, v.LocalLogStartOffset, scheduler)
}

// maxTimestampFrom returns the max timestamp in segment i at or above offset.
func (v *View) maxTimestampFrom(i int, offset int64, scheduler record.Scheduler) (timestampOffset, error) {
	seg, st := v.list.segs[i], v.state(i)
	largest := timestampOffset{record.NoTimestamp, seg.base}
	first, ok, err := v.locate(i, offset)
	if err != nil || !ok {
		return largest, err
	}
	r := segment.NewHeaderReader(seg.file, st.size)
	defer r.Close()
	for pos, next := first.pos, first.base; ; {
		header, err := r.Header(pos)
		if err == io.EOF {
			return largest, nil
		}
		if err != nil {
			return largest, v.headerError(seg, next, err)
		}
		if timestamp := header.MaxTimestamp(); timestamp > largest.timestamp {
			last := header.LastOffset()
			if header.BaseOffset() < offset {
				// The header's timestamp may be that of a record below offset.
				if timestamp, err = v.maxRecordTimestamp(seg, pos, header.Length(), offset, scheduler); err != nil {
					return largest, err
				}
			}
			if timestamp > largest.timestamp {
				largest = timestampOffset{timestamp, last}
			}
		}
		pos, next = pos+int64(header.Length()), header.NextOffset()
	}
}

// maxRecordTimestamp returns the max timestamp of the batch's records at or above offset, or -1.
func (v *View) maxRecordTimestamp(
	seg *logSegment, pos int64, size int, offset int64, scheduler record.Scheduler,
) (int64, error) {
	b, err := segment.ReadBatch(seg.file, pos, size, nil)
	if err != nil {
		return 0, v.readFailed(err)
	}
	largest := record.NoTimestamp
	for r, err := range b.ScheduledStamps(record.Limits{}, scheduler) {
		if err != nil {
			return 0, v.recordsError(seg, b, err)
		}
		if r.Offset >= offset {
			largest = max(largest, r.Timestamp)
		}
	}
	return largest, nil
}

// UpperBound returns an approximate upper bound on the offsets in d, for use with AbortedTxns.
func (v *View) UpperBound(d Data) (int64, error) {
	if d.Length == 0 {
		return v.LocalLogStartOffset, nil
	}
	st := v.state(d.segment)
	rel, ok, err := st.offsets.OffsetAfter(d.Position + int64(d.Length))
	if err != nil {
		return 0, v.readFailed(err)
	}
	switch {
	case ok:
		return v.list.segs[d.segment].base + rel, nil
	case d.segment+1 < len(v.list.segs):
		// No index entry follows d, but a read never spans segments.
		return v.list.segs[d.segment+1].base, nil
	default:
		return v.EndOffset, nil
	}
}

// AbortedTxns returns a superset of the aborted transactions that overlap [start, end), in marker order.
func (v *View) AbortedTxns(start, end int64) []AbortedTxn {
	out := []AbortedTxn{}
	for i := v.list.find(start); i < len(v.list.segs); i++ {
		for _, e := range v.state(i).txns {
			if e.LastOffset >= start && e.FirstOffset < end {
				out = append(out, AbortedTxn{e.ProducerID, e.FirstOffset})
			}
			if e.LastStableOffset >= end {
				// Every transaction that began below end was complete at this marker, so no later entry can overlap.
				return out
			}
		}
	}
	return out
}

// AbortedTxn is an aborted transaction as a Fetch response lists it.
type AbortedTxn struct {
	ProducerID, FirstOffset int64
}

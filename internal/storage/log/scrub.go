package log

import (
	"bufio"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"os"
	"slices"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/leaderepoch"
)

// errDamaged is the cause of a *CorruptError for offsets that Scrub has found damaged.
var errDamaged = errors.New("the batch is damaged and has not been repaired yet")

// errSegmentChanged means that a segment was truncated, compacted or deleted while it was scrubbed or repaired.
var errSegmentChanged = errors.New("the segment was truncated, compacted or deleted")

// damagedRange is a run of invalid batches in a segment.
type damagedRange struct {
	from, to int64 // offsets [from, to)
	pos, end int64 // bytes [pos, end)
	// readable is set if only the leader epoch differs from the epoch cache. The records are intact, and the cache,
	// which has no checksum, may be the wrong one.
	readable bool
	cause    string
}

// Damage describes a damaged segment.
type Damage struct {
	Base     int64 // of the segment
	From, To int64 // the offsets [From, To) include all its damaged batches
}

// damagedRanges returns the damage that Scrub has found, in order.
func (s *segment) damagedRanges() []damagedRange {
	if ranges := s.damage.Load(); ranges != nil {
		return *ranges
	}
	return nil
}

// unreadableAround returns the byte position after the last unreadable range below offset, and the first unreadable
// range that ends above offset, or nil.
func (s *segment) unreadableAround(offset int64) (floor int64, next *damagedRange) {
	ranges := s.damagedRanges()
	for i := range ranges {
		switch r := &ranges[i]; {
		case r.readable:
		case r.to <= max(offset, s.base):
			floor = r.end
		default:
			return floor, r
		}
	}
	return floor, nil
}

// Damaged returns the segments in which Scrub has found damage, oldest first.
func (l *Log) Damaged() (all []Damage) {
	if !l.everDamaged.Load() {
		return nil
	}
	v := l.View()
	defer v.Release()
	for i, s := range v.list.segs {
		if ranges := s.damagedRanges(); len(ranges) > 0 && !v.belowStart(i) {
			all = append(all, Damage{Base: s.base, From: ranges[0].from, To: ranges[len(ranges)-1].to})
		}
	}
	return all
}

// Unreadable reports whether damage prevents reading some of the log's records.
func (l *Log) Unreadable() bool { return l.UnreadableEnd() >= 0 }

// UnreadableEnd returns the offset after the last record that damage prevents reading, or -1 if there is none.
func (l *Log) UnreadableEnd() int64 {
	end := int64(-1)
	if !l.everDamaged.Load() {
		return end
	}
	v := l.View()
	defer v.Release()
	for _, s := range v.list.segs {
		for _, r := range s.damagedRanges() {
			if !r.readable && r.to > max(v.LogStartOffset, s.base) {
				end = r.to
			}
		}
	}
	return end
}

// belowStart reports whether segment i only awaits deletion. Such a segment may be torn.
func (v *View) belowStart(i int) bool {
	return i+1 < len(v.list.segs) && v.list.segs[i+1].base <= v.LogStartOffset
}

// Suspect records that a reader found corruption in the segment that contains offset, unless that segment is known to
// be damaged. It does not lock the log.
func (l *Log) Suspect(offset int64) {
	v := l.View()
	defer v.Release()
	if v.closed {
		return
	}
	if s := v.list.segs[v.list.find(offset)]; s.damage.Load() == nil {
		l.suspect(s)
	}
}

// SuspectSegment calls Suspect for the segment that a read error names.
func (l *Log) SuspectSegment(err *CorruptError) {
	if base, ok := fileOffset(err.Segment); ok {
		l.Suspect(base)
	}
}

func (l *Log) suspect(s *segment) {
	s.suspected.Store(true)
	l.suspected.Store(true)
}

// TakeSuspects returns the base offsets of the segments suspected since the last call, for Scrub.
func (l *Log) TakeSuspects() (bases []int64) {
	if !l.suspected.Swap(false) {
		return nil
	}
	v := l.View()
	defer v.Release()
	for _, s := range v.list.segs {
		if s.suspected.Swap(false) {
			bases = append(bases, s.base)
		}
	}
	return bases
}

// Scrub checks the length, CRC, offsets and leader epoch of each batch in the segment that contains offset, and returns
// the offset after that segment. Damage that a second scan confirms is reported once by EventDamaged; its offsets are
// not served until Repair succeeds. A segment that is truncated, compacted or deleted meanwhile is skipped. An
// incomplete index of aborted transactions is rebuilt.
//
// throttle is called, with no lock held, with the number of bytes before each read; its error ends the scan. A read
// error takes the directory offline.
func (l *Log) Scrub(offset int64, throttle func(bytes int) error) (next int64, err error) {
	s, err := l.startScrub(offset, throttle)
	if s.seg != nil && isNotExist(err) {
		// The file was removed while the log was open. Readers may still have it open, but it would not survive a restart.
		gone := damagedRange{from: s.seg.base, to: s.limit, end: s.size, cause: "was removed"}
		return s.limit, ignoreChanged(s.record([]damagedRange{gone}))
	}
	if err != nil || s.file == nil {
		return s.limit, err
	}
	defer s.file.Close()
	found, err := s.scan()
	if err == nil && len(found) > 0 && !slices.Equal(found, s.seg.damagedRanges()) {
		found, err = s.scan()
	}
	if err == nil {
		err = s.record(found)
	}
	if err == nil && len(found) == 0 && s.hasMarkers {
		err = l.checkTxnIndex(s.seg.base)
	}
	return s.limit, ignoreChanged(err)
}

func ignoreChanged(err error) error {
	if err == errSegmentChanged {
		return nil
	}
	return err
}

// scrubbing is the state of one Scrub call. It holds no view, which would delay truncations, so its result counts only
// if the segment is unchanged afterwards.
type scrubbing struct {
	l           *Log
	seg         *segment
	file        vfs.File // nil if there is nothing to scan
	disk        io.ReaderAt
	size, limit int64 // bytes, and the offset after the segment
	incomplete  bool  // see segmentState
	hasMarkers  bool  // the scan has met a transaction marker
	logStart    int64
	epochs      epoch.Cache
	truncations int
	throttle    func(int) error
	reader      *bufio.Reader
}

func (l *Log) startScrub(offset int64, throttle func(int) error) (*scrubbing, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	s := &scrubbing{
		l: l, limit: l.leo, logStart: l.logStart, epochs: l.epochs, truncations: l.truncations, throttle: throttle,
	}
	if err := l.usable(); err != nil {
		return s, err
	}
	i := l.list.find(max(offset, l.logStart))
	s.seg, s.size = l.list.segs[i], l.active.size
	if i+1 < len(l.list.segs) {
		s.size, s.limit, s.incomplete = s.seg.sealed.size, l.list.segs[i+1].base, s.seg.sealed.incomplete
	}
	if s.size == 0 {
		return s, nil
	}
	// The name refers to this segment only under the lock.
	f, err := l.o.FS.OpenFile(l.path(logName(s.seg.base)), os.O_RDONLY, 0)
	if err == nil {
		s.file, s.disk = f, vfs.Uncached(f)
	}
	return s, err
}

// unchanged returns errSegmentChanged if the scanned bytes may no longer be the log's. The caller holds Log.mu.
func (s *scrubbing) unchanged() error {
	l := s.l
	if l.usable() != nil || l.truncations != s.truncations || l.list.segs[l.list.find(s.seg.base)] != s.seg {
		return errSegmentChanged
	}
	return nil
}

// ReadAt is a throttled read of the segment.
func (s *scrubbing) ReadAt(p []byte, pos int64) (int, error) {
	if err := s.throttle(len(p)); err != nil {
		return 0, err
	}
	n, err := s.disk.ReadAt(p, pos)
	s.l.mu.Lock()
	defer s.l.mu.Unlock()
	if err := s.unchanged(); err != nil {
		return 0, err
	}
	if err != nil && err != io.EOF {
		return 0, s.l.offline("scrub", err)
	}
	return n, err
}

func (s *scrubbing) seek(pos int64) {
	if s.reader == nil {
		s.reader = bufio.NewReaderSize(nil, int(min(scanBufSize, s.size)))
	}
	s.reader.Reset(io.NewSectionReader(s, pos, s.size-pos))
}

// scan returns the segment's damaged ranges.
func (s *scrubbing) scan() (found []damagedRange, err error) {
	header := make(record.Batch, record.HeaderSize)
	next := s.seg.base
	// If the previous batch follows a gap, its base offset may be the wrong one. doubted is then the range it would
	// start.
	var doubted *damagedRange
	open := false // the last range has no end yet
	s.seek(0)
	for pos := int64(0); pos < s.size; {
		problem, framed, err := s.readBatch(pos, header)
		if err != nil {
			return nil, err
		}
		base, end := header.BaseOffset(), pos+int64(header.Length())
		start := damagedRange{from: next, pos: pos}
		if problem == "" && (base < next || base >= s.limit || header.LastOffset() >= s.limit) {
			problem = fmt.Sprintf("base offset %d is out of order", base)
			if doubted != nil && base < next {
				start = *doubted
			}
		}
		if problem != "" {
			if !open {
				found, open = openRange(found, start, fmt.Sprintf("at position %d: %s", pos, problem)), true
				next, doubted = found[len(found)-1].from, nil
			}
			if pos, err = s.resume(pos, end, framed); err != nil {
				return nil, err
			}
			continue
		}
		if open {
			found[len(found)-1].to, found[len(found)-1].end, open = base, pos, false
		}
		if doubted = nil; base > next {
			doubted = &start
		}
		if want, ok := epochDiffers(s.epochs, s.logStart, header); ok {
			found = addEpochMismatch(found, header, pos, want)
		}
		s.hasMarkers = s.hasMarkers || header.IsControl()
		pos, next = end, header.NextOffset()
	}
	if open {
		found[len(found)-1].to, found[len(found)-1].end = s.limit, s.size
	} else if s.incomplete && next < s.limit {
		found = append(found, missingRange(next, s.limit, s.size))
	}
	return found, nil
}

// openRange appends an unreadable range that has no end yet. It absorbs the ranges that it touches.
func openRange(found []damagedRange, r damagedRange, cause string) []damagedRange {
	r.cause = cause
	for n := len(found); n > 0 && found[n-1].end >= r.pos; n-- {
		last := found[n-1]
		if last.readable && last.end == r.pos {
			break
		}
		r.from, r.pos, r.cause, found = min(r.from, last.from), min(r.pos, last.pos), last.cause, found[:n-1]
	}
	return append(found, r)
}

// addEpochMismatch adds the batch at pos to the readable ranges.
func addEpochMismatch(found []damagedRange, b record.Batch, pos int64, want int32) []damagedRange {
	if n := len(found); n == 0 || !found[n-1].readable || found[n-1].end != pos {
		found = append(found, damagedRange{from: b.BaseOffset(), pos: pos, readable: true, cause: fmt.Sprintf(
			"at position %d: leader epoch is %d, but the epoch checkpoint has %d",
			pos, b.PartitionLeaderEpoch(), want)})
	}
	last := &found[len(found)-1]
	last.to, last.end = b.NextOffset(), pos+int64(b.Length())
	return found
}

// epochDiffers reports whether epochs assigns b another leader epoch than its header does.
func epochDiffers(epochs epoch.Cache, logStart int64, b record.Batch) (want int32, differs bool) {
	want, known := epochs.ForOffset(b.BaseOffset())
	got := b.PartitionLeaderEpoch()
	return want, known && b.BaseOffset() >= logStart && got != record.NoLeaderEpoch && got != want
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// crcStart is the position in a batch of the first byte that its CRC covers.
const crcStart = 21

// readBatch reads the batch at pos into header and checks its CRC. It streams, because a corrupt length can be as large
// as the segment. problem is empty for a valid batch. framed is set if the length is plausible.
func (s *scrubbing) readBatch(pos int64, header record.Batch) (problem string, framed bool, err error) {
	_, err = io.ReadFull(s.reader, header)
	if length := int64(header.Length()); err == nil && (length < record.HeaderSize || length > s.size-pos) {
		return fmt.Sprintf("length is %d bytes", length), false, nil
	}
	crc := crc32.Checksum(header[crcStart:], castagnoli)
	for left := header.Length() - record.HeaderSize; err == nil && left > 0; {
		if _, err = s.reader.Peek(1); err == nil {
			chunk, _ := s.reader.Peek(min(left, s.reader.Buffered()))
			crc, left = crc32.Update(crc, castagnoli, chunk), left-len(chunk)
			_, err = s.reader.Discard(len(chunk))
		}
	}
	switch {
	case err == io.EOF || err == io.ErrUnexpectedEOF:
		return "file ends early", false, nil
	case err != nil:
		return "", false, err
	case crc != header.CRC():
		return "CRC mismatch", true, nil
	case header.Magic() != record.Magic:
		return fmt.Sprintf("magic is %d", header.Magic()), true, nil
	}
	return "", true, nil
}

// resume returns the position of the first batch after the invalid one at pos, as far as its length or the offset index
// shows it, and seeks there.
func (s *scrubbing) resume(pos, end int64, framed bool) (int64, error) {
	indexed, err := s.indexedAfter(pos)
	if err != nil {
		return 0, err
	}
	if !framed || indexed < end {
		end = indexed
		s.seek(end)
	}
	return end, nil
}

// indexedAfter returns the first position after pos in the offset index, or the segment's size.
func (s *scrubbing) indexedAfter(pos int64) (int64, error) {
	v := s.l.View()
	defer v.Release()
	i := v.list.find(s.seg.base)
	if v.closed || v.list.segs[i] != s.seg {
		return 0, errSegmentChanged
	}
	offsets := &v.state(i).offsets
	first := s.size
	for lo, hi := 0, offsets.Len(); lo < hi; {
		mid := (lo + hi) / 2
		e, err := offsets.At(mid)
		if err != nil {
			return 0, v.readFailed(err)
		}
		if at := int64(e.Position); at > pos {
			first, hi = min(first, at), mid
		} else {
			lo = mid + 1
		}
	}
	return first, nil
}

// record publishes the result of the scan.
func (s *scrubbing) record(found []damagedRange) error {
	l := s.l
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := s.unchanged(); err != nil {
		return err
	}
	if len(found) == 0 {
		s.seg.damage.Store(nil)
		return nil
	}
	l.everDamaged.Store(true)
	if s.seg.damage.Swap(&found) == nil {
		l.event(Event{Kind: EventDamaged, From: found[0].from, To: found[len(found)-1].to,
			Cause: l.path(logName(s.seg.base)) + " " + found[0].cause})
	}
	return nil
}

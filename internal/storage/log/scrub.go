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
	"github.com/stelelog/stele/internal/storage/segment"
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
func (s *logSegment) damagedRanges() []damagedRange {
	if ranges := s.damage.Load(); ranges != nil {
		return *ranges
	}
	return nil
}

// unreadableAround returns the byte position after the last unreadable range below offset, and the first unreadable
// range that ends above offset, or nil.
func (s *logSegment) unreadableAround(offset int64) (floor int64, next *damagedRange) {
	ranges := s.damagedRanges()
	for i := range ranges {
		switch r := &ranges[i]; {
		case r.readable:
			// Only a leader epoch differs, so these batches are still served.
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
	if !l.damage.everDamaged.Load() {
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
	if !l.damage.everDamaged.Load() {
		return end
	}
	v := l.View()
	defer v.Release()
	for _, s := range v.list.segs {
		for _, r := range s.damagedRanges() {
			// Damage below the log start offset is in records that nobody can ask for.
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
		// The view of a closed log has no segments.
		return
	}
	if s := v.list.segs[v.list.find(offset)]; s.damage.Load() == nil {
		l.damage.suspect(s)
	}
}

// SuspectSegment calls Suspect for the segment that a read error names.
func (l *Log) SuspectSegment(err *CorruptError) {
	if base, ok := segment.FileOffset(err.Segment); ok {
		l.Suspect(base)
	}
}

// TakeSuspects returns the base offsets of the segments suspected since the last call, for Scrub.
func (l *Log) TakeSuspects() (bases []int64) {
	if !l.damage.anySuspect.Swap(false) {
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
		// The file was removed, and housekeeping has not noticed that yet.
		return s.limit, l.replaceRemoved()
	}
	if err != nil || s.file == nil {
		return s.limit, err
	}
	defer s.file.Close()
	found, err := s.scan()
	isNewDamage := len(found) > 0 && !slices.Equal(found, s.seg.damagedRanges())
	if err == nil && isNewDamage {
		// Damage stops the offsets from being served, so a single bad read is not enough.
		found, err = s.scan()
	}
	if err == nil {
		err = s.record(found)
	}
	if err == nil && len(found) == 0 && s.hasMarkers {
		// Only a segment with markers can have aborted transactions, and only an intact one can be replayed.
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
	seg         *logSegment
	file        vfs.File // nil if there is nothing to scan
	disk        io.ReaderAt
	size, limit int64 // bytes, and the offset after the segment
	contents    segmentContents
	hasMarkers  bool // the scan has met a transaction marker
	logStart    int64
	epochs      leaderepoch.Cache
	truncations int
	throttle    func(int) error
	reader      *bufio.Reader
}

func (l *Log) startScrub(offset int64, throttle func(int) error) (*scrubbing, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	s := &scrubbing{
		l: l, limit: l.leo, logStart: l.logStart, epochs: l.epochs.cache,
		truncations: l.truncations, throttle: throttle,
	}
	if err := l.usable(); err != nil {
		return s, err
	}
	i := l.list.find(max(offset, l.logStart))
	s.seg, s.size = l.list.segs[i], l.active.size
	if i+1 < len(l.list.segs) {
		s.size = s.seg.sealed.size
		s.limit = l.list.segs[i+1].base
		s.contents = s.seg.sealed.contents
	}
	if s.size == 0 {
		// There is nothing to read. If the file was emptied, the damage that Open recorded stays.
		return s, nil
	}
	// The name refers to this segment only under the lock.
	f, err := l.o.FS.OpenFile(l.path(segment.LogName(s.seg.base)), os.O_RDONLY, 0)
	if err == nil {
		// The page cache could hide damage on the disk.
		s.file, s.disk = f, vfs.Uncached(f)
	}
	return s, err
}

// unchanged returns errSegmentChanged if the scanned bytes may no longer be the log's. The caller holds Log.mu.
func (s *scrubbing) unchanged() error {
	l := s.l
	if l.usable() != nil || l.truncations != s.truncations {
		return errSegmentChanged
	}
	// Compaction and repair put another segment at the same offsets, and retention removes it.
	if l.list.segs[l.list.find(s.seg.base)] != s.seg {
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
	// Check this first: a read that a truncation made fail is no reason to take the directory offline.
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
		s.reader = bufio.NewReaderSize(nil, int(min(segment.ScanBufSize, s.size)))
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
	inDamage := false // the last range has no end yet
	s.seek(0)
	for pos := int64(0); pos < s.size; {
		problem, framed, err := s.readBatch(pos, header)
		if err != nil {
			return nil, err
		}
		base := header.BaseOffset()
		end := pos + int64(header.Length())
		start := damagedRange{from: next, pos: pos}
		// The CRC does not cover the base offset, so only the neighbours can show that it is wrong.
		overlapsPrevious := base < next
		beyondSegment := base >= s.limit || header.LastOffset() >= s.limit
		if problem == "" && (overlapsPrevious || beyondSegment) {
			problem = fmt.Sprintf("base offset %d is out of order", base)
			if doubted != nil && overlapsPrevious {
				// Either this batch was lowered or the previous one was raised, so both count as damaged.
				start = *doubted
			}
		}
		if problem != "" {
			if !inDamage {
				found = openRange(found, start, fmt.Sprintf("at position %d: %s", pos, problem))
				inDamage = true
				// No offset from the start of the range on is certain.
				next = found[len(found)-1].from
				doubted = nil
			}
			if pos, err = s.resume(pos, end, framed); err != nil {
				return nil, err
			}
			continue
		}
		if inDamage {
			// The first valid batch ends the range.
			found[len(found)-1].closeAt(base, pos)
			inDamage = false
		}
		doubted = nil
		if base > next {
			// Only the next batch can show whether compaction made this gap, or the base offset was raised.
			doubted = &start
		}
		if want, differs := segment.EpochDiffers(s.epochs, s.logStart, header); differs {
			found = addEpochMismatch(found, header, pos, want)
		}
		s.hasMarkers = s.hasMarkers || header.IsControl()
		pos = end
		next = header.NextOffset()
	}
	switch {
	case inDamage:
		found[len(found)-1].closeAt(s.limit, s.size)
	case s.contents == batchesLost && next < s.limit:
		// The gap that Open found looks like compaction to a scan, and must not be forgotten.
		found = append(found, missingRange(next, s.limit, s.size))
	}
	return found, nil
}

// closeAt ends the range before the batch with the given base offset and byte position.
func (r *damagedRange) closeAt(offset, pos int64) {
	r.to = offset
	r.end = pos
}

// openRange appends an unreadable range that has no end yet. It absorbs the ranges that it touches.
func openRange(found []damagedRange, r damagedRange, cause string) []damagedRange {
	r.cause = cause
	for n := len(found); n > 0 && found[n-1].end >= r.pos; n-- {
		last := found[n-1]
		if last.readable && last.end == r.pos {
			// Its batches are intact and only adjacent, so they can still be served.
			break
		}
		r.from = min(r.from, last.from)
		r.pos = min(r.pos, last.pos)
		r.cause = last.cause
		found = found[:n-1]
	}
	return append(found, r)
}

// addEpochMismatch adds the batch at pos to the readable ranges.
func addEpochMismatch(found []damagedRange, b record.Batch, pos int64, want int32) []damagedRange {
	n := len(found)
	continuesLast := n > 0 && found[n-1].readable && found[n-1].end == pos
	if !continuesLast {
		found = append(found, damagedRange{from: b.BaseOffset(), pos: pos, readable: true, cause: fmt.Sprintf(
			"at position %d: leader epoch is %d, but the epoch checkpoint has %d",
			pos, b.PartitionLeaderEpoch(), want)})
	}
	found[len(found)-1].closeAt(b.NextOffset(), pos+int64(b.Length()))
	return found
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// crcStart is the position in a batch of the first byte that its CRC covers.
const crcStart = 21

// readBatch reads the batch at pos into header and checks its CRC. It streams, because a corrupt length can be as large
// as the segment. problem is empty for a valid batch. framed is set if the length is plausible.
func (s *scrubbing) readBatch(pos int64, header record.Batch) (problem string, framed bool, err error) {
	_, err = io.ReadFull(s.reader, header)
	length := int64(header.Length())
	lengthPlausible := length >= record.HeaderSize && length <= s.size-pos
	if err == nil && !lengthPlausible {
		return fmt.Sprintf("length is %d bytes", length), false, nil
	}
	crc := crc32.Checksum(header[crcStart:], castagnoli)
	for left := header.Length() - record.HeaderSize; err == nil && left > 0; {
		// Peek fills the buffer, whose bytes are then checksummed without a copy.
		if _, err = s.reader.Peek(1); err == nil {
			chunk, _ := s.reader.Peek(min(left, s.reader.Buffered()))
			crc = crc32.Update(crc, castagnoli, chunk)
			left -= len(chunk)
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
		// The CRC does not cover the magic byte.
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
		// The length is impossible, or would skip a batch that the index knows, so it is damaged too.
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
		// What an earlier scrub found is no longer there, so the offsets are served again.
		s.seg.damage.Store(nil)
		return nil
	}
	if isNew := l.damage.mark(s.seg, found); isNew {
		// Every pass finds unrepaired damage again, but it is reported once.
		l.event(Event{Kind: EventDamaged, From: found[0].from, To: found[len(found)-1].to,
			Cause: l.path(segment.LogName(s.seg.base)) + " " + found[0].cause})
	}
	return nil
}

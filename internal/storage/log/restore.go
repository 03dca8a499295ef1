package log

import (
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/index"
	"github.com/stelelog/stele/internal/storage/producer"
)

// installProducers replaces the producer state with the result of replayProducers, and keeps what a replay cannot know.
func (l *Log) installProducers(p producer.Table) {
	p.KeepBatches(&l.producers)
	p.KeepDeleted(&l.producers, l.logStartForLoad())
	l.producers = p
}

// recoverDeletedProducers adds the producers whose batches are below the log start offset, if recovery scanned from
// there and so could not begin with a snapshot.
func (d *loader) recoverDeletedProducers() error {
	l := d.l
	if l.loadStart == 0 || d.recoverFrom >= len(d.segs) || d.segs[d.recoverFrom].base > l.loadStart {
		return nil
	}
	newest, _, err := l.newestSnapshot(l.leo, l.leo)
	l.producers.KeepDeleted(&newest, l.loadStart)
	return err
}

// snapshotOffsets returns the offsets of the producer snapshots in ascending order.
func (l *Log) snapshotOffsets() ([]int64, error) {
	names := l.names
	if names == nil {
		var err error
		if names, err = fileNames(l.o.FS, l.o.Dir); err != nil {
			return nil, err
		}
	}
	var out []int64
	for _, n := range names {
		if o := snapshotOffset(n); o >= 0 {
			out = append(out, o)
		}
	}
	slices.Sort(out)
	return out, nil
}

// newestSnapshot loads the latest usable snapshot at or below upTo and removes corrupt ones. Snapshots omit
// transactions completed above the high watermark, so in a transactional log those above hw are skipped. So are those
// with an open transaction whose marker compaction may have removed, because replay would never close it.
func (l *Log) newestSnapshot(upTo, hw int64) (p producer.Table, at int64, err error) {
	offsets, err := l.snapshotOffsets()
	if err != nil {
		return producer.Table{}, 0, err
	}
	for _, o := range slices.Backward(offsets) {
		if o > upTo || o < l.logStartForLoad() {
			continue
		}
		data, err := vfs.ReadFile(l.o.FS, l.path(snapshotName(o)))
		if err != nil {
			return producer.Table{}, 0, err
		}
		p, err := producer.ParseSnapshot(data)
		if err == nil && (o > max(hw, l.logStartForLoad()) && p.SeenMarkers() || o < l.removal.End && len(p.Open) > 0) {
			continue
		}
		if err == nil {
			return p, o, nil
		}
		l.names = nil
		l.event(Event{Kind: EventRebuilt, From: o, To: upTo, Cause: snapshotName(o) + ": " + err.Error()})
		if err := removeIfExists(l.o.FS, l.path(snapshotName(o))); err != nil {
			return producer.Table{}, 0, err
		}
		if l.snapshotAt == o {
			l.snapshotAt = -1
		}
	}
	return producer.Table{}, -1, nil
}

// snapshotForReplay is newestSnapshot for a log that may lack the batches of a removed segment. A replay across those would
// forget the transactions that they began, and read_committed and the cleaner would take their records for committed. A
// snapshot after them is therefore used even if it is above hw.
func (l *Log) snapshotForReplay(segs []*segment, upTo, hw int64) (p producer.Table, at int64, err error) {
	missingEnd := int64(-1)
	for _, seg := range segs {
		for _, r := range seg.damagedRanges() {
			if r.missing() && r.to <= upTo {
				missingEnd = max(missingEnd, r.to)
			}
		}
	}
	p, at, err = l.newestSnapshot(upTo, max(hw, missingEnd))
	if err != nil || at >= missingEnd {
		return p, at, err
	}
	return l.newestSnapshot(upTo, upTo)
}

// logStartForLoad returns the local log start offset, also during Open. Earlier snapshots are unusable because the
// batches after them may be gone.
func (l *Log) logStartForLoad() int64 {
	if l.list == nil {
		return l.loadStart
	}
	return l.localStart()
}

// replayProducers computes the producer state at upTo, including transactions completed at or above hw. Without a
// snapshot it reads all batch headers.
func (l *Log) replayProducers(segs []*segment, state func(int) *segmentState, upTo, hw int64) (producer.Table, error) {
	p, from, err := l.snapshotForReplay(segs, upTo, hw)
	if err != nil {
		return p, err
	}
	if !l.o.Clean && l.list == nil {
		if err := l.restoreRecentBatches(&p, segs, state, from); err != nil {
			return p, err
		}
	}
	from = max(from, l.logStartForLoad()) // earlier data may not be on disk
	// Activity times are not persisted. Reset them to now, so that a restart cannot expire a producer that is retrying.
	wall := l.now().UnixMilli()
	for _, st := range p.ByID {
		st.LastSeen = max(st.LastSeen, wall)
	}
	for i, seg := range segs {
		st := state(i)
		if st.end <= from || seg.base >= upTo {
			continue
		}
		if err := replaySegment(l.o.Dir, &p, seg, st, from, upTo, wall, func(index.TxnEntry) {}); err != nil {
			return p, err
		}
	}
	return p, nil
}

// recentBatchBytes is how far restoreRecentBatches scans: five batches of the default max.message.bytes.
const recentBatchBytes = 5 << 20

// collectBatches scans roughly the given number of bytes at the end of a segment, and adds known producers' batches
// below offset at to before.
func collectBatches(
	p *producer.Table, before map[int64][]producer.BatchMetadata, seg *segment, st *segmentState, bytes, at int64,
) error {
	pos := int64(0)
	for k := st.offsets.Len() - 1; k >= 0; k-- {
		e, err := st.offsets.At(k)
		if err != nil {
			return err
		}
		if int64(e.Position) < st.size-bytes {
			pos = int64(e.Position)
			break
		}
	}
	r := newHeaderReader(seg.file, st.size)
	defer r.close()
	for {
		b, err := r.header(pos)
		if err == io.EOF || errors.Is(err, errTorn) || err == nil && b.BaseOffset() >= at {
			return nil // recovery reports corruption
		}
		if err != nil {
			return err
		}
		if known := p.ByID[b.ProducerID()]; b.HasProducerID() && !b.IsControl() && known != nil &&
			known.Epoch == b.ProducerEpoch() {
			before[known.ID] = append(before[known.ID], producer.BatchMetadata{FirstSequence: b.BaseSequence(),
				LastSequence: b.LastSequence(),
				OffsetDelta:  b.LastOffsetDelta(), LastOffset: b.LastOffset(), Timestamp: b.MaxTimestamp()})
		}
		pos += int64(b.Length())
	}
}

// restoreRecentBatches reloads the batches preceding the snapshot at offset at. A snapshot stores only each producer's
// last batch, but after a crash a producer may retry five, which can span a segment roll.
func (l *Log) restoreRecentBatches(p *producer.Table, segs []*segment, state func(int) *segmentState, at int64) error {
	i := len(segs) - 1
	for i >= 0 && segs[i].base >= at {
		i--
	}
	if i < 0 || len(p.ByID) == 0 || segs[i].base < l.logStartForLoad() || state(i).end < at {
		return nil
	}
	first, left := i, int64(recentBatchBytes)
	for first > 0 && state(first).size < left && segs[first-1].base >= l.logStartForLoad() {
		left -= state(first).size
		first--
	}
	before := map[int64][]producer.BatchMetadata{}
	for k := first; k <= i; k, left = k+1, recentBatchBytes {
		if err := collectBatches(p, before, segs[k], state(k), left, at); err != nil {
			return err
		}
	}
	for id, batches := range before {
		known := p.ByID[id]
		last, ok := known.LastBatch()
		if n := len(batches); !ok || known.Count != 1 || batches[n-1].LastOffset != last.LastOffset ||
			batches[n-1].LastSequence != last.LastSequence {
			continue
		}
		known.Count = 0
		for _, m := range batches[max(0, len(batches)-producer.RememberedBatches):] {
			known.Remember(m)
		}
	}
	return nil
}

// continuesProducer reports whether the batch with header b has no producer, or only advances its producer's sequence.
func continuesProducer(p *producer.Table, b record.Batch) bool {
	if b.IsControl() || !b.HasProducerID() {
		return !b.IsControl() && !b.IsTransactional()
	}
	st := p.ByID[b.ProducerID()]
	if st == nil || st.Epoch != b.ProducerEpoch() {
		return false
	}
	if last, ok := st.LastBatch(); !ok || b.BaseSequence() != last.LastSequence+1 {
		return false
	}
	if b.IsTransactional() {
		return st.TxnFirstOffset >= 0
	}
	return st.TxnFirstOffset < 0 && st.CoordinatorEpoch < 0 // it has never had a transaction
}

// replaySegment applies the segment's batches in [from, upTo) to p, and calls aborted for each aborted transaction.
func replaySegment(
	dir string, p *producer.Table, seg *segment, st *segmentState, from, upTo, wall int64, aborted func(index.TxnEntry),
) error {
	r := newHeaderReader(seg.file, st.size)
	defer r.close()
	pos := int64(0)
	var buf []byte // for the batches whose CRC is checked
	if from > seg.base {
		var err error
		if pos, err = st.offsets.Lookup(from - seg.base - 1); err != nil {
			return err
		}
	}
	for {
		b, err := r.header(pos)
		if err == io.EOF {
			return nil
		}
		if err != nil {
			return unreadable(dir, seg, pos, err)
		}
		size := b.Length()
		if b.BaseOffset() >= st.end && (b.HasProducerID() || len(p.Open) > 0) { // would hide the rest of the segment
			return unreadable(dir, seg, pos, errTorn)
		}
		if b.BaseOffset() >= upTo {
			return nil
		}
		// Repair does not correct producer state, so a header that changes it in any other way needs a valid CRC.
		if b.LastOffset() >= from && !continuesProducer(p, b) {
			whole := batchScanner{file: seg.file, pos: pos, end: pos + int64(size), buf: buf}
			if b, err = whole.next(); err != nil {
				return unreadable(dir, seg, pos, err)
			}
			buf = whole.buf
		}
		if b.LastOffset() >= from && b.HasProducerID() {
			if e, ok := p.Appended(b, wall); ok {
				aborted(e)
			}
		}
		pos += int64(size)
	}
}

// unreadable converts an invalid header to a *CorruptError and returns I/O errors unchanged.
func unreadable(dir string, seg *segment, pos int64, err error) error {
	if !errors.Is(err, errTorn) {
		return err
	}
	return &CorruptError{
		Dir: dir, Segment: logName(seg.base), Offset: seg.base, Err: fmt.Errorf("at position %d: %w", pos, err),
	}
}

// checkSnapshots removes partially written snapshots.
func (l *Log) checkSnapshots() error {
	offsets, err := l.snapshotOffsets()
	if err != nil {
		return err
	}
	for _, o := range offsets {
		data, err := vfs.ReadFile(l.o.FS, l.path(snapshotName(o)))
		if err != nil {
			return err
		}
		if _, err := producer.ParseSnapshot(data); err == nil {
			continue
		}
		l.names = nil
		if err := removeIfExists(l.o.FS, l.path(snapshotName(o))); err != nil {
			return err
		}
	}
	return nil
}

// removeSnapshotsAbove removes the snapshots at offsets above offset.
func (l *Log) removeSnapshotsAbove(offset int64) error {
	return l.removeSnapshots(func(o int64) bool { return o > offset })
}

// pruneSnapshots removes all snapshots except the latest and those at segment base offsets.
func (l *Log) pruneSnapshots() error {
	offsets, err := l.snapshotOffsets()
	if err != nil {
		return err
	}
	newest := int64(-1)
	for _, o := range offsets {
		if o <= l.leo {
			newest = o
		}
	}
	return l.removeSnapshots(func(o int64) bool {
		return o > l.leo || o != newest && l.list.segs[l.list.find(o)].base != o
	})
}

func (l *Log) removeSnapshots(matches func(int64) bool) error {
	offsets, err := l.snapshotOffsets()
	if err != nil {
		return err
	}
	l.snapshotAt = -1
	for _, o := range offsets {
		if !matches(o) {
			l.snapshotAt = o
			continue
		}
		l.names = nil
		l.dirChanges++
		if err := removeIfExists(l.o.FS, l.path(snapshotName(o))); err != nil {
			return err
		}
	}
	return nil
}

// readTxnIndex reads a segment's transaction index; a missing file is empty. rebuild reports corruption, err an I/O
// error.
func (l *Log) readTxnIndex(base int64) (entries []index.TxnEntry, rebuild, err error) {
	data, err := vfs.ReadFile(l.o.FS, l.path(txnName(base)))
	if isNotExist(err) {
		return nil, nil, nil
	}
	if err != nil {
		return nil, nil, err
	}
	entries, rebuild = index.ParseTxnIndex(data, base)
	return entries, rebuild, nil
}

// readIndexes loads a segment's offset and time indexes. rebuild reports a missing or corrupt file, err an I/O error.
func (l *Log) readIndexes(base int64, st *segmentState) (rebuild, err error) {
	data, err := vfs.ReadFile(l.o.FS, l.path(indexName(base)))
	if err != nil {
		return missing(err)
	}
	if st.offsets.Entries, rebuild = index.ParseOffsetIndex(data, st.size); rebuild != nil {
		return rebuild, nil
	}
	if data, err = vfs.ReadFile(l.o.FS, l.path(timeName(base))); err != nil {
		return missing(err)
	}
	if st.times.Entries, rebuild = index.ParseTimeIndex(data); rebuild != nil {
		return rebuild, nil
	}
	if len(st.times.Entries) == 0 && st.size > 0 {
		// An empty time index may be valid, but only a scan of the headers can confirm it.
		return fmt.Errorf("%s: %w", timeName(base), index.ErrNoTimes), nil
	}
	if n := len(st.times.Entries); n > 0 {
		e := st.times.Entries[n-1]
		st.maxTimestamp = timestampOffset{e.Timestamp, base + int64(e.RelativeOffset)}
	}
	return nil, nil
}

// missing returns a not-exist error as rebuild and any other error as failed.
func missing(err error) (rebuild, failed error) {
	if isNotExist(err) {
		return err, nil
	}
	return nil, err
}

// saveIndexes writes the indexes of a sealed segment. Set sync if recovery will not revisit it. The offset index is
// written last because its absence triggers a full rebuild, whereas a missing transaction index is normal.
func (l *Log) saveIndexes(base int64, st *segmentState, sync bool) error {
	replace := vfs.ReplaceFile
	if sync {
		replace = vfs.ReplaceFileSynced
	}
	if len(st.txns) == 0 {
		if err := removeIfExists(l.o.FS, l.path(txnName(base))); err != nil {
			return err
		}
	} else if err := replace(l.o.FS, l.path(txnName(base)), index.FormatTxnEntries(st.txns)); err != nil {
		return err
	}
	if err := replace(l.o.FS, l.path(timeName(base)), index.FormatTimeEntries(st.times.Entries)); err != nil {
		return err
	}
	return replace(l.o.FS, l.path(indexName(base)), index.FormatOffsetEntries(st.offsets.Entries))
}

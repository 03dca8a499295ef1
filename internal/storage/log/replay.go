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
	"github.com/stelelog/stele/internal/storage/segment"
)

// installProducers replaces the producer state with the result of replayProducers, and keeps what a replay cannot know.
func (l *Log) installProducers(p producer.Table) {
	p.KeepBatches(&l.producers.table)
	p.KeepDeleted(&l.producers.table, l.replayStart())
	l.producers.table = p
}

// recoverDeletedProducers adds the producers whose batches are below the log start offset, if recovery scanned from
// there and so could not begin with a snapshot.
func (d *loader) recoverDeletedProducers() error {
	l := d.l
	start := l.opened.localStart
	scannedFromStart := d.recoverFrom < len(d.segs) && d.segs[d.recoverFrom].base <= start
	if start == 0 || !scannedFromStart {
		// No record was deleted, or the producer state is based on a snapshot that has those producers.
		return nil
	}
	newest, _, err := l.newestSnapshot(l.leo, l.leo)
	l.producers.table.KeepDeleted(&newest, start)
	return err
}

// snapshotOffsets returns the offsets of the producer snapshots in ascending order.
func (l *Log) snapshotOffsets() ([]int64, error) {
	names := l.opened.names
	if names == nil {
		var err error
		if names, err = segment.ListFiles(l.o.FS, l.o.Dir); err != nil {
			return nil, err
		}
	}
	var out []int64
	for _, n := range names {
		if o := segment.SnapshotOffset(n); o >= 0 {
			out = append(out, o)
		}
	}
	slices.Sort(out)
	return out, nil
}

// newestSnapshot loads the latest usable snapshot at or below upTo, and returns its offset, or -1 if there is none. It
// removes corrupt ones. hw is the high watermark.
func (l *Log) newestSnapshot(upTo, hw int64) (p producer.Table, at int64, err error) {
	offsets, err := l.snapshotOffsets()
	if err != nil {
		return producer.Table{}, 0, err
	}
	for _, offset := range slices.Backward(offsets) {
		if offset > upTo || offset < l.replayStart() {
			// A replay cannot go backwards, or across deleted batches.
			continue
		}
		path := l.path(segment.SnapshotName(offset))
		data, err := vfs.ReadFile(l.o.FS, path)
		if err != nil {
			return producer.Table{}, 0, err
		}
		table, corruption := producer.ParseSnapshot(data)
		if corruption != nil {
			// An older snapshot and a longer replay give the same state.
			l.opened.names = nil
			l.event(Event{
				Kind: EventRebuilt, From: offset, To: upTo,
				Cause: segment.SnapshotName(offset) + ": " + corruption.Error(),
			})
			if err := segment.RemoveIfExists(l.o.FS, path); err != nil {
				return producer.Table{}, 0, err
			}
			l.producers.snapshotRemoved(offset)
			continue
		}
		// A snapshot omits the transactions that have a marker. Until that is committed, they must still hold back the
		// last stable offset.
		mayOmitUnstableTxns := offset > max(hw, l.replayStart()) && table.SeenMarkers()
		// If compaction has removed the marker of a transaction that is open in the snapshot, a replay would never
		// close it.
		mayNeverClose := offset < l.compaction.removal.End && len(table.Open) > 0
		if !mayOmitUnstableTxns && !mayNeverClose {
			return table, offset, nil
		}
	}
	return producer.Table{}, -1, nil
}

// snapshotForReplay is newestSnapshot for a log that may lack the batches of a removed segment. A replay across those
// would forget the transactions that they began, and read_committed and the cleaner would take their records for
// committed. A snapshot after them is therefore used even if it is above hw.
func (l *Log) snapshotForReplay(segs []*logSegment, upTo, hw int64) (p producer.Table, at int64, err error) {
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
	// There is no snapshot between the missing batches and hw, so take any.
	return l.newestSnapshot(upTo, upTo)
}

// replayStart returns the local log start offset, also during Open. Earlier snapshots are unusable because the
// batches after them may be gone.
func (l *Log) replayStart() int64 {
	if l.list == nil {
		return l.opened.localStart
	}
	return l.localStart()
}

// replayProducers computes the producer state at upTo, including transactions completed at or above hw. Without a
// snapshot it reads all batch headers.
func (l *Log) replayProducers(
	segs []*logSegment, state func(int) *segmentState, upTo, hw int64,
) (producer.Table, error) {
	p, from, err := l.snapshotForReplay(segs, upTo, hw)
	if err != nil {
		return p, err
	}
	if recovering := !l.o.Clean && l.list == nil; recovering {
		// The crash may have swallowed responses, so producers can retry more than their last batch.
		if err := l.reloadRecentBatches(&p, segs, state, from); err != nil {
			return p, err
		}
	}
	from = max(from, l.replayStart()) // earlier data may not be on disk
	// Activity times are not persisted. Reset them to now, so that a restart cannot expire a producer that is retrying.
	wall := l.agreedNow().UnixMilli()
	for _, st := range p.ByID {
		st.LastSeen = max(st.LastSeen, wall)
	}
	for i, seg := range segs {
		st := state(i)
		if st.end <= from || seg.base >= upTo {
			// The snapshot covers the segment, or it lies after upTo.
			continue
		}
		if err := replaySegment(l.o.Dir, &p, seg, st, from, upTo, wall, func(index.TxnEntry) {}); err != nil {
			return p, err
		}
	}
	return p, nil
}

// recentBatchBytes is how far reloadRecentBatches scans: five batches of the default max.message.bytes.
const recentBatchBytes = 5 << 20

// collectBatches scans roughly the given number of bytes at the end of a segment, and adds known producers' batches
// below offset at to before.
func collectBatches(
	p *producer.Table, before map[int64][]producer.BatchMetadata, seg *logSegment, st *segmentState, bytes, at int64,
) error {
	// Start at the last index entry that is far enough from the end.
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
	r := segment.NewHeaderReader(seg.file, st.size)
	defer r.Close()
	for {
		b, err := r.Header(pos)
		if err == io.EOF || errors.Is(err, segment.ErrTorn) {
			return nil // recovery reports corruption
		}
		if err != nil {
			return err
		}
		if b.BaseOffset() >= at {
			return nil // the replay adds the batches after the snapshot
		}
		// Only a data batch of the producer's current epoch can be retried.
		known := p.ByID[b.ProducerID()]
		isData := b.HasProducerID() && !b.IsControl()
		if isData && known != nil && known.Epoch == b.ProducerEpoch() {
			before[known.ID] = append(before[known.ID], producer.BatchMetadata{
				FirstSequence: b.BaseSequence(), LastSequence: b.LastSequence(),
				OffsetDelta: b.LastOffsetDelta(), LastOffset: b.LastOffset(), Timestamp: b.MaxTimestamp(),
			})
		}
		pos += int64(b.Length())
	}
}

// reloadRecentBatches reloads the batches preceding the snapshot at offset at. A snapshot stores only each producer's
// last batch, but after a crash a producer may retry five, which can span a segment roll.
func (l *Log) reloadRecentBatches(
	p *producer.Table, segs []*logSegment, state func(int) *segmentState, at int64,
) error {
	i := len(segs) - 1
	for i >= 0 && segs[i].base >= at {
		i--
	}
	if i < 0 || len(p.ByID) == 0 {
		return nil
	}
	if segs[i].base < l.replayStart() || state(i).end < at {
		// The segment before the snapshot is partly deleted and may be torn, or it does not reach the snapshot.
		return nil
	}
	// Go back over small segments until recentBatchBytes are covered. Only the first one is then read in part.
	first, left := i, int64(recentBatchBytes)
	for first > 0 && state(first).size < left && segs[first-1].base >= l.replayStart() {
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
		newest := batches[len(batches)-1]
		endsAtSnapshot := ok && newest.LastOffset == last.LastOffset && newest.LastSequence == last.LastSequence
		if known.Count != 1 || !endsAtSnapshot {
			// The headers were read without a CRC check, so they are used only if the snapshot confirms the last one.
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
	if b.IsControl() {
		return false // a marker ends a transaction
	}
	if !b.HasProducerID() {
		// A transactional batch always has a producer ID, so that combination is damage.
		return !b.IsTransactional()
	}
	st := p.ByID[b.ProducerID()]
	if st == nil || st.Epoch != b.ProducerEpoch() {
		return false // b adds a producer or changes its epoch
	}
	if last, ok := st.LastBatch(); !ok || b.BaseSequence() != last.LastSequence+1 {
		// The sequence number may be damaged, and would then make the log reject or duplicate a retry.
		return false
	}
	inTxn := st.TxnFirstOffset >= 0
	if b.IsTransactional() {
		return inTxn // otherwise b begins one
	}
	// If the producer has ever had a transaction, the transactional flag of b may have been lost to damage.
	return !inTxn && st.CoordinatorEpoch < 0
}

// replaySegment applies the segment's batches in [from, upTo) to p, and calls aborted for each aborted transaction.
func replaySegment(
	dir string, p *producer.Table, seg *logSegment, st *segmentState, from, upTo, wall int64,
	aborted func(index.TxnEntry),
) error {
	r := segment.NewHeaderReader(seg.file, st.size)
	defer r.Close()
	pos := int64(0)
	var buf []byte // for the batches whose CRC is checked
	if from > seg.base {
		var err error
		if pos, err = st.offsets.Lookup(from - seg.base - 1); err != nil {
			return err
		}
	}
	for {
		b, err := r.Header(pos)
		if err == io.EOF {
			return nil
		}
		if err != nil {
			return unreadable(dir, seg, pos, err)
		}
		size := b.Length()
		affectsProducers := b.HasProducerID() || len(p.Open) > 0
		if b.BaseOffset() >= st.end && affectsProducers {
			// The base offset is damaged. Taking it for the end of the replay would hide the rest of the segment.
			return unreadable(dir, seg, pos, segment.ErrTorn)
		}
		if b.BaseOffset() >= upTo {
			return nil
		}
		// Repair does not correct producer state, so a header that changes it in any other way needs a valid CRC.
		if b.LastOffset() >= from && !continuesProducer(p, b) {
			whole := segment.BatchScanner{File: seg.file, Pos: pos, End: pos + int64(size), Buf: buf}
			if b, err = whole.Next(); err != nil {
				return unreadable(dir, seg, pos, err)
			}
			buf = whole.Buf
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
func unreadable(dir string, seg *logSegment, pos int64, err error) error {
	if !errors.Is(err, segment.ErrTorn) {
		return err
	}
	return &CorruptError{
		Dir: dir, Segment: segment.LogName(seg.base), Offset: seg.base, Err: fmt.Errorf("at position %d: %w", pos, err),
	}
}

// checkSnapshots removes partially written snapshots.
func (l *Log) checkSnapshots() error {
	offsets, err := l.snapshotOffsets()
	if err != nil {
		return err
	}
	for _, o := range offsets {
		data, err := vfs.ReadFile(l.o.FS, l.path(segment.SnapshotName(o)))
		if err != nil {
			return err
		}
		if _, err := producer.ParseSnapshot(data); err == nil {
			continue
		}
		l.opened.names = nil
		if err := segment.RemoveIfExists(l.o.FS, l.path(segment.SnapshotName(o))); err != nil {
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
	return l.removeSnapshots(func(offset int64) bool {
		if offset > l.leo {
			return true // it describes records that a crash has lost
		}
		// A truncation or an upload replays from the start of a segment, and the next Open from the newest snapshot.
		atSegmentBase := l.list.segs[l.list.find(offset)].base == offset
		return offset != newest && !atSegmentBase
	})
}

func (l *Log) removeSnapshots(matches func(int64) bool) error {
	offsets, err := l.snapshotOffsets()
	if err != nil {
		return err
	}
	l.producers.snapshotAt = -1
	for _, o := range offsets {
		if !matches(o) {
			// The offsets ascend, so the last one that is kept is the newest.
			l.producers.snapshotAt = o
			continue
		}
		l.opened.names = nil
		l.durable.dirChanged()
		if err := segment.RemoveIfExists(l.o.FS, l.path(segment.SnapshotName(o))); err != nil {
			return err
		}
	}
	return nil
}

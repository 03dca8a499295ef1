package log

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/index"
	"github.com/stelelog/stele/internal/storage/leaderepoch"
	"github.com/stelelog/stele/internal/storage/producer"
)

// Loss is a run of damaged batches that Salvage gives up.
type Loss struct {
	Segment  string // file name
	From, To int64  // offsets [From, To)
	Bytes    int64
	// Notes describe the transactions that were open at these offsets, unless they are known to be unaffected.
	Notes []string
	// Original is the name of the copy of the damaged segment. It is empty in a dry run, or if the file was missing.
	Original string
}

// Salvage finds the damaged or missing batches in the flushed part of a closed partition directory. If execute is set,
// it replaces them with batches without records and keeps a copy of each damaged segment. All other records keep their
// offsets and leader epochs, and the log ends at or above its recovery point. Transaction markers among the damaged
// batches are restored from the transaction indexes and producer snapshots. An interrupted call can be repeated.
func Salvage(fsys vfs.FS, dir string, execute bool, now time.Time) ([]Loss, error) {
	s := &salvage{fs: fsys, dir: dir, lastEpoch: record.NoLeaderEpoch, doubts: map[int64]doubt{}}
	if err := s.readEvidence(execute); err != nil {
		return nil, err
	}
	for i := range s.bases {
		if done, err := s.scan(i); err != nil {
			return nil, err
		} else if done {
			break
		}
	}
	s.settleAll()
	lostTail := max(s.next, s.logStart) < s.flushed // no segment is left that can hold these offsets
	var losses []Loss
	for _, base := range s.bases {
		holes := slices.DeleteFunc(slices.Clone(s.holes), func(h *hole) bool { return h.Segment != logName(base) })
		original := ""
		if execute && len(holes) > 0 {
			original = corruptName(logName(base), now)
			if err := s.rewrite(base, holes, original); err != nil {
				return losses, fmt.Errorf("rewrite %s: %w", s.path(logName(base)), err)
			}
		}
		for _, h := range holes {
			h.Original = original
			losses = append(losses, h.Loss)
		}
	}
	if !lostTail {
		return losses, nil
	}
	if execute {
		if err := s.continueAtRecoveryPoint(); err != nil {
			return losses, err
		}
	}
	return append(losses, Loss{Segment: logName(s.flushed), From: max(s.next, s.logStart), To: s.flushed}), nil
}

// continueAtRecoveryPoint adds an empty segment at the recovery point.
func (s *salvage) continueAtRecoveryPoint() error {
	if err := vfs.WriteFileAtomic(s.fs, s.path(logName(s.flushed)), nil); err != nil {
		return err
	}
	if _, err := s.fs.Stat(s.path(remoteMarker)); len(s.bases) > 0 || !isNotExist(err) {
		return nil
	}
	// The new segment is the only one, so the log starts there. Open would take a lower log start offset in the checkpoint
	// as the trace of a missing segment, and report the same offsets as damaged again.
	path := filepath.Join(filepath.Dir(s.dir), LogStartCheckpoint)
	data, err := vfs.ReadFile(s.fs, path)
	if isNotExist(err) {
		return nil
	} else if err != nil {
		return err
	}
	starts, err := parseCheckpoint(data)
	if err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	tp, _ := ParsePartitionDir(filepath.Base(s.dir))
	delete(starts, tp)
	return vfs.WriteFileAtomic(s.fs, path, formatCheckpoint(starts))
}

// salvage is the state of one Salvage call.
type salvage struct {
	fs                vfs.FS
	dir               string
	bases, snapshots  []int64 // offsets in the file names
	logStart, flushed int64
	cleanedTo         int64
	compacted         bool    // see everCompacted
	missing           []int64 // see missingFiles; they are among bases
	epochs            epoch.Cache
	// The transaction indexes and the newest flushed snapshot were written from intact batches.
	aborted    map[int64][]index.TxnEntry // by producer
	snapshot   producer.Table
	snapshotAt int64

	next, lastTimestamp int64
	lastEpoch           int32
	producers           producer.Table
	holes               []*hole
	doubts              map[int64]doubt // by producer
}

// hole is a run of damaged batches, and the markers that replace some of its offsets.
type hole struct {
	Loss
	pos, timestamp int64
	epoch          int32 // of the batch before it
	markers        map[int64]record.EndTxnMarker
	// missing is set if the bytes are gone rather than damaged. A transaction index may be gone with them.
	missing bool
}

// doubt is a transaction that was open at a hole, and whose marker has not been seen since.
type doubt struct {
	hole    *hole
	earlier []*hole // other holes since the producer's last batch
	state   producer.State
}

func (s *salvage) path(name string) string { return filepath.Join(s.dir, name) }

func (s *salvage) readEvidence(execute bool) error {
	tp, ok := ParsePartitionDir(filepath.Base(s.dir))
	if !ok {
		return fmt.Errorf("%s is not a partition directory", s.dir)
	}
	for name, offset := range map[string]*int64{
		LogStartCheckpoint: &s.logStart, RecoveryPointCheckpoint: &s.flushed, CleanerCheckpoint: &s.cleanedTo,
	} {
		path := filepath.Join(filepath.Dir(s.dir), name)
		data, err := vfs.ReadFile(s.fs, path)
		if isNotExist(err) && name != RecoveryPointCheckpoint {
			continue
		}
		if err != nil {
			return err
		}
		offsets, err := parseCheckpoint(data)
		if err != nil {
			return fmt.Errorf("%s: %w", path, err)
		}
		*offset = offsets[tp]
	}
	list := fileNames
	if execute {
		list = sweep
	}
	names, err := list(s.fs, s.dir)
	if err != nil {
		return err
	}
	s.epochs, _ = epoch.Read(s.fs, s.path(epoch.CheckpointName)) // without it, a hole continues the previous epoch
	s.aborted = map[int64][]index.TxnEntry{}
	closed, err := readClosedLog(s.fs, s.dir)
	if err != nil {
		return err
	}
	s.compacted = everCompacted(names, s.cleanedTo)
	s.missing = slices.DeleteFunc(closed.missingFiles(names), func(base int64) bool { return base >= s.flushed })
	for _, base := range s.missing {
		names = append(names, logName(base))
		if !execute {
			continue
		}
		if err := vfs.WriteFileAtomic(s.fs, s.path(logName(base)), nil); err != nil {
			return err
		}
	}
	slices.Sort(names)
	for _, name := range names {
		offset, ok := fileOffset(name)
		if ok && name == logName(offset) {
			if offset <= s.logStart {
				s.bases = s.bases[:0] // earlier segments only await deletion, and may be torn
			}
			s.bases = append(s.bases, offset)
		} else if ok && name == snapshotName(offset) {
			s.snapshots = append(s.snapshots, offset)
		}
	}
	for _, name := range slices.Backward(names) {
		if offset := snapshotOffset(name); offset >= 0 {
			if p, ok := s.readSnapshot(offset); ok {
				s.snapshot, s.snapshotAt = p, offset
				break
			}
		}
	}
	return s.readAborted()
}

// readSnapshot returns the producer snapshot at offset, if it is valid and flushed.
func (s *salvage) readSnapshot(offset int64) (p producer.Table, ok bool) {
	data, err := vfs.ReadFile(s.fs, s.path(snapshotName(offset)))
	if err == nil {
		p, err = producer.ParseSnapshot(data)
	}
	return p, err == nil && offset <= s.flushed
}

// beginSegment uses the snapshot at the base of segment i, which shows the transactions that have ended.
func (s *salvage) beginSegment(i int) {
	s.next = max(s.next, s.bases[i])
	p, ok := s.readSnapshot(s.bases[i])
	if !ok {
		return
	}
	for _, open := range slices.Clone(s.producers.Open) {
		if d, ok := s.doubts[open.ProducerID]; ok && !openAt(&p, open.ProducerID, open.First) {
			s.settle(d)
		}
	}
	clear(s.doubts)
	s.producers = p
}

// readAborted reads the transaction indexes. Those after the snapshot may be incomplete.
func (s *salvage) readAborted() error {
	for _, base := range s.bases {
		data, err := vfs.ReadFile(s.fs, s.path(txnName(base)))
		if err != nil && !isNotExist(err) {
			return err
		}
		entries, err := index.ParseTxnIndex(data, base)
		if err != nil && base < s.snapshotAt {
			return fmt.Errorf("%s is damaged too, so aborted transactions cannot be told from committed ones; restore "+
				"it from a backup: %w", s.path(txnName(base)), err)
		}
		for _, e := range entries {
			s.aborted[e.ProducerID] = append(s.aborted[e.ProducerID], e)
		}
	}
	return nil
}

// scan finds the holes of segment i. done is set at invalid data that was never flushed, which recovery truncates.
func (s *salvage) scan(i int) (done bool, err error) {
	name := logName(s.bases[i])
	if slices.Contains(s.missing, s.bases[i]) {
		s.beginSegment(i)
		s.damaged(&hole{Loss: Loss{Segment: name, From: s.next, To: s.bases[i+1]}, missing: true})
		return false, nil
	}
	f, err := s.fs.OpenFile(s.path(name), os.O_RDONLY, 0)
	if err != nil {
		return false, err
	}
	defer f.Close()
	size, err := f.Size()
	if err != nil {
		return false, err
	}
	limit := s.bases[i] + math.MaxInt32
	if i+1 < len(s.bases) {
		limit = min(limit, s.bases[i+1])
	}
	s.beginSegment(i)
	for batches := (&batchScanner{file: f, end: size}); ; {
		pos := batches.pos
		b, err := batches.next()
		if err == nil {
			err = s.checkOrder(b, batches, limit)
		}
		switch {
		case err == nil:
			s.intact(b)
			continue
		case err == io.EOF:
			if to := min(limit, s.flushed); s.endsEarly(i, size) && max(s.next, s.logStart) < to {
				s.damaged(&hole{Loss: Loss{Segment: name, From: s.next, To: to}, pos: pos, missing: true})
			}
			return false, nil
		case !errors.Is(err, errTorn):
			return false, err
		case s.next >= s.flushed:
			return true, nil
		}
		end, to, err := findIntact(f, pos, size, s.next, limit)
		if err != nil {
			return false, err
		}
		missing := false
		if end == size {
			to = min(limit, s.flushed)
			// Every roll writes a snapshot, so one among these offsets may be all that is left of a later segment.
			missing = slices.ContainsFunc(s.snapshots, func(offset int64) bool { return s.next < offset && offset < to })
		}
		s.damaged(&hole{Loss: Loss{Segment: name, From: s.next, To: to, Bytes: end - pos}, pos: pos, missing: missing})
		batches = &batchScanner{file: f, pos: end, end: size}
	}
}

// endsEarly reports whether offsets that follow the last batch of segment i, which has size bytes, would be a loss.
// Compaction can remove the end of a sealed segment; see loader.holeAfter.
func (s *salvage) endsEarly(i int, size int64) bool {
	if i+1 == len(s.bases) || s.bases[i+1] > max(s.flushed, s.cleanedTo) {
		return true
	}
	extent := sealedExtent{base: s.bases[i], size: size, end: s.next, next: s.bases[i+1]}
	return extent.lacksBatches(s.fs, s.dir, s.logStart, s.compacted)
}

// checkOrder returns errTorn if the base offset or leader epoch of b, which its CRC does not cover, is damaged.
func (s *salvage) checkOrder(b record.Batch, batches *batchScanner, limit int64) error {
	following, err := batches.peek()
	if err != nil {
		return err
	}
	boundary := flushedBoundary(s.flushed, s.logStart, s.cleanedTo)
	raised, err := baseOffsetRaised(b, batches, s.next, boundary)
	if err != nil {
		return err
	}
	_, differs := epochDiffers(s.epochs, s.logStart, b)
	if b.BaseOffset() < s.next || b.BaseOffset() >= limit || b.LastOffset() >= limit ||
		raised || differs && (epochStandsAlone(b, following, s.lastEpoch) || stopsShort(b, following, boundary)) {
		return errTorn
	}
	return nil
}

// findIntact returns the position and base offset of the first valid batch after the invalid one at pos and
// offset next that ends below limit. The position is size if there is none.
func findIntact(f vfs.File, pos, size, next, limit int64) (at, base int64, err error) {
	r := newHeaderReader(f, size)
	defer r.close()
	intact := func(at int64) (bool, error) {
		h, err := r.header(at)
		if err == nil && (h.BaseOffset() <= next || h.BaseOffset() >= limit || h.LastOffset() >= limit) {
			return false, nil
		}
		if err == nil {
			base = h.BaseOffset()
			_, err = (&batchScanner{file: f, pos: at, end: at + int64(h.Length())}).next()
		}
		if err == io.EOF || errors.Is(err, errTorn) {
			return false, nil
		}
		return err == nil, err
	}
	// The stored length is tried first, because a record's value may itself contain a batch.
	if h, err := r.header(pos); err == nil {
		at = pos + int64(h.Length())
		if ok, err := intact(at); ok || err != nil {
			return at, base, err
		}
	}
	for at = pos + record.HeaderSize; at < size; at++ {
		if ok, err := intact(at); ok || err != nil {
			return at, base, err
		}
	}
	return size, 0, nil
}

func (s *salvage) intact(b record.Batch) {
	if d, ok := s.doubts[b.ProducerID()]; ok {
		m, isMarker, _ := record.ParseEndTxnMarker(b)
		switch {
		case s.endedBefore(d, b):
			s.settle(d)
		case isMarker && d.hole.To > s.snapshotAt:
			outcome := map[bool]string{true: "committed", false: "aborted"}[m.Commit]
			d.note("is taken as %s by the marker at offset %d; if its own marker was among the damaged batches, its "+
				"outcome may have been different", outcome, b.BaseOffset())
			fallthrough
		case isMarker:
			delete(s.doubts, b.ProducerID())
		}
	}
	s.producers.Appended(b, 0)
	s.producers.Replicated(b.NextOffset())
	s.next, s.lastEpoch, s.lastTimestamp = b.NextOffset(), b.PartitionLeaderEpoch(), b.MaxTimestamp()
}

// endedBefore reports whether b, a batch of the same producer, provably belongs to a later transaction than d.
func (s *salvage) endedBefore(d doubt, b record.Batch) bool {
	// A transaction's own marker may have the next producer epoch (KIP-890).
	if newer := int(b.ProducerEpoch()) - int(d.state.Epoch); newer > 1 || newer == 1 && !b.IsControl() {
		return true
	}
	if d.hole.To > s.snapshotAt {
		return false
	}
	_, aborted := s.abortedAt(d.state.ID, b.BaseOffset())
	return aborted || openAt(&s.snapshot, d.state.ID, b.BaseOffset()) || b.BaseOffset() >= s.snapshotAt
}

func (s *salvage) abortedAt(producerID, offset int64) (index.TxnEntry, bool) {
	entries := s.aborted[producerID]
	i, _ := slices.BinarySearchFunc(entries, offset, func(e index.TxnEntry, offset int64) int {
		return cmp.Compare(e.LastOffset, offset)
	})
	if i == len(entries) || entries[i].FirstOffset > offset {
		return index.TxnEntry{}, false
	}
	return entries[i], true
}

// openAt reports whether the producer's open transaction in p includes offset.
func openAt(p *producer.Table, producerID, offset int64) bool {
	st := p.ByID[producerID]
	return st != nil && st.TxnFirstOffset >= 0 && st.TxnFirstOffset <= offset
}

func (s *salvage) damaged(h *hole) {
	h.timestamp, h.epoch, h.markers = s.lastTimestamp, s.lastEpoch, map[int64]record.EndTxnMarker{}
	s.holes, s.next = append(s.holes, h), h.To
	for _, open := range slices.Clone(s.producers.Open) {
		d := doubt{hole: h, state: *s.producers.ByID[open.ProducerID]}
		if before, ok := s.doubts[open.ProducerID]; ok && before.state == d.state {
			d.earlier = append(before.earlier, before.hole)
		}
		if e, aborted := s.abortedAt(open.ProducerID, open.First); aborted && e.LastOffset >= h.To {
			continue
		} else if aborted {
			s.closeTransaction(d.state)
		} else if h.To > s.snapshotAt || !openAt(&s.snapshot, open.ProducerID, open.First) {
			s.doubts[open.ProducerID] = d
		}
	}
	// A consumer drops a producer's records from the first offset of an index entry until it reads the marker.
	for id, entries := range s.aborted {
		for _, e := range entries {
			if h.From <= e.LastOffset && e.LastOffset < h.To {
				h.markers[e.LastOffset] = endMarker(cmp.Or(s.producers.ByID[id], &producer.State{ID: id}), false)
			}
		}
	}
	// Such a marker must not end an earlier transaction of its producer.
	for _, offset := range slices.Sorted(maps.Keys(h.markers)) {
		if d, ok := s.doubts[h.markers[offset].ProducerID]; ok {
			s.settle(d)
		}
	}
}

func endMarker(st *producer.State, commit bool) record.EndTxnMarker {
	return record.EndTxnMarker{
		Commit: commit, ProducerID: st.ID, ProducerEpoch: st.Epoch, CoordinatorEpoch: max(st.CoordinatorEpoch, 0),
	}
}

func (s *salvage) closeTransaction(st producer.State) {
	s.producers.Appended(record.NewEndTxnBatch(endMarker(&st, true), 0), 0)
}

// settle ends a transaction whose marker was in its hole. It was committed if the transaction indexes cover the hole,
// because they do not list it. Otherwise it is aborted, so that no aborted record can become visible.
func (s *salvage) settle(d doubt) {
	delete(s.doubts, d.state.ID)
	commit := d.hole.To <= s.snapshotAt && !d.hole.missing
	for _, h := range append(d.earlier, d.hole) {
		offset, ok := h.freeOffset(d.state.ID)
		if !ok {
			continue
		}
		h.markers[offset], d.hole = endMarker(&d.state, commit), h
		s.closeTransaction(d.state)
		if commit {
			d.note("is not in an index of aborted transactions, so its commit marker is restored")
		} else {
			d.note("lost its marker and is aborted; it may have been committed")
		}
		return
	}
	d.note("may have lost its marker; if it stays open, end it with stele txn abort")
}

// freeOffset returns the first offset of h that has no marker and precedes all markers of the producer.
func (h *hole) freeOffset(producerID int64) (int64, bool) {
	for offset := h.From; offset < h.To; offset++ {
		if m, taken := h.markers[offset]; !taken || m.ProducerID == producerID {
			return offset, !taken
		}
	}
	return 0, false
}

// settleAll handles the transactions whose producers wrote nothing conclusive after the hole.
func (s *salvage) settleAll() {
	for _, open := range slices.Clone(s.producers.Open) {
		if d, ok := s.doubts[open.ProducerID]; ok && d.hole.To <= s.snapshotAt {
			s.settle(d)
		} else if ok {
			d.note("may have lost its marker; if it stays open, end it with stele txn abort")
		}
	}
}

func (d doubt) note(format string, args ...any) {
	d.hole.Notes = append(d.hole.Notes, fmt.Sprintf("the transaction of producer %d from offset %d ",
		d.state.ID, d.state.TxnFirstOffset)+fmt.Sprintf(format, args...))
}

// fill returns batches for all offsets of h: its markers, and between them one empty batch per leader epoch.
func (s *salvage) fill(h *hole) (batches []byte) {
	ends := []int64{h.To}
	for offset := range h.markers {
		ends = append(ends, offset, offset+1)
	}
	for _, e := range s.epochs.Entries() {
		ends = append(ends, e.StartOffset)
	}
	slices.Sort(ends)
	from := h.From
	for _, end := range ends {
		if end <= from || end > h.To {
			continue
		}
		var b record.Batch
		if m, ok := h.markers[from]; ok {
			b = record.NewEndTxnBatch(m, h.timestamp)
		} else {
			empty := record.NewBuilder(record.BuilderOptions{})
			empty.SetLastOffsetDelta(int32(end - from - 1))
			b = empty.Bytes()
		}
		e, known := s.epochs.ForOffset(from)
		if !known {
			e = h.epoch
		}
		b.SetBaseOffset(from)
		b.SetPartitionLeaderEpoch(e)
		batches, from = append(batches, b...), end
	}
	return batches
}

// rewrite replaces the holes of the segment at base, and leaves its indexes for Open to rebuild. The transaction index
// is removed last, because a repeated call needs it.
func (s *salvage) rewrite(base int64, holes []*hole, original string) error {
	path := s.path(logName(base))
	info, err := s.fs.Stat(path)
	if err != nil {
		return err
	}
	f, err := s.fs.OpenFile(path, os.O_RDONLY, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	err = copyFile(s.fs, f, info.Size(), s.path(original))
	if err == nil {
		err = s.writeFilled(f, info.Size(), holes, path+tmpSuffix)
	}
	if err != nil {
		_, _ = s.fs.Remove(s.path(original)), s.fs.Remove(path+tmpSuffix) // the segment is unchanged
		return err
	}
	for _, step := range []func() error{
		func() error { return s.fs.SetModTime(path+tmpSuffix, info.ModTime()) }, // retention may depend on it
		func() error { return removeIfExists(s.fs, s.path(indexName(base))) },
		func() error { return removeIfExists(s.fs, s.path(timeName(base))) },
		func() error { return s.fs.SyncDir(s.dir) },
		func() error { return s.fs.Rename(path+tmpSuffix, path) },
		func() error { return s.fs.SyncDir(s.dir) },
		func() error { return removeIfExists(s.fs, s.path(txnName(base))) },
	} {
		if err := step(); err != nil {
			return err
		}
	}
	return s.fs.SyncDir(s.dir)
}

// writeFilled durably writes segment f, with its holes filled, to a new file at path.
func (s *salvage) writeFilled(f vfs.File, size int64, holes []*hole, path string) error {
	out, err := s.fs.OpenFile(path, os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o644)
	if err != nil {
		return err
	}
	var parts []io.Reader
	pos := int64(0)
	for _, h := range holes {
		parts = append(parts, io.NewSectionReader(f, pos, h.pos-pos), bytes.NewReader(s.fill(h)))
		pos = h.pos + h.Bytes
	}
	parts = append(parts, io.NewSectionReader(f, pos, size-pos))
	_, err = io.Copy(io.NewOffsetWriter(out, 0), io.MultiReader(parts...))
	return errors.Join(err, out.Sync(), out.Close())
}

package fsck

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"math"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/index"
	"github.com/stelelog/stele/internal/storage/leaderepoch"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/storage/producer"
	"github.com/stelelog/stele/internal/storage/segment"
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
	return (&salvage{fs: fsys, dir: dir, dryRun: !execute, unusedEpoch: record.NoLeaderEpoch}).run(now)
}

// SalvageOnlyReplica executes [Salvage] for a log of which no other copy exists. unusedEpoch is a leader epoch that is above all
// those in the log, and that has never had a leader. If the end of the log is lost, its offsets get that epoch. A consumer that
// has read the lost records then learns of a truncation (KIP-320), as it does after any other loss of a log's end.
//
// The offsets below remoteEnd keep their epochs, because the remote log still has those records, and would be in conflict.
func SalvageOnlyReplica(fsys vfs.FS, dir string, unusedEpoch int32, remoteEnd int64, now time.Time) ([]Loss, error) {
	return (&salvage{fs: fsys, dir: dir, unusedEpoch: unusedEpoch, remoteEnd: remoteEnd}).run(now)
}

func (s *salvage) run(now time.Time) ([]Loss, error) {
	s.lastEpoch, s.doubts = record.NoLeaderEpoch, map[int64]doubt{}
	if err := s.readEvidence(); err != nil {
		return nil, err
	}
	// Nothing is rewritten before the scan has ended, because a later batch can decide which marker belongs in a hole.
	for i := range s.bases {
		done, err := s.scan(i)
		if err != nil {
			return nil, err
		}
		if done {
			break
		}
	}
	s.settleAll()
	if err := s.endLastEpoch(); err != nil {
		return nil, err
	}
	if err := s.markLostEnd(); err != nil {
		return nil, err
	}
	losses, err := s.fillHoles(now)
	if err != nil {
		return losses, err
	}
	end := max(s.next, s.logStart)
	if end >= s.flushed {
		return losses, nil
	}
	// No segment is left that can hold the last flushed offsets. They must not be assigned again.
	// Neither must the committed offsets above them, which consumers may have read.
	s.flushed = max(s.flushed, s.highWatermark)
	if !s.dryRun {
		if err := s.continueAtRecoveryPoint(); err != nil {
			return losses, err
		}
	}
	return append(losses, Loss{Segment: segment.LogName(s.flushed), From: end, To: s.flushed}), nil
}

// lostEnd returns the offsets that follow the last intact batch.
func (s *salvage) lostEnd() (from, to int64) {
	from = max(s.next, s.logStart)
	to = max(from, s.flushed)
	for _, h := range slices.Backward(s.holes) {
		if h.To == from {
			from = h.From
		}
	}
	return from, to
}

// markLostEnd makes a leader of this log leave a gap (P20). After a crash, the lost files may have had records beyond the saved high
// watermark. The salvage cannot append the gap itself, because the other replicas may have those records. The file is written before
// the segments, after which a repeated call would find no loss.
func (s *salvage) markLostEnd() error {
	from, to := s.lostEnd()
	if s.dryRun || from >= to {
		return nil
	}
	return vfs.WriteFileAtomic(s.fs, s.path(fmt.Sprint(extension.FileSalvagedEndPrefix, max(to, s.highWatermark))), nil)
}

// endLastEpoch begins unusedEpoch after the last intact batch, if any offsets follow that batch. The checkpoint is written before the
// segments, so that a repeated call fills the holes in the same way.
func (s *salvage) endLastEpoch() error {
	lostFrom, end := s.lostEnd()
	lostFrom = max(lostFrom, s.remoteEnd)
	// Open rebuilds a lost checkpoint from the batches. A checkpoint with only the new epoch would prevent that.
	lacksEarlierEpochs := s.epochs.Len() == 0 && lostFrom > s.logStart
	if s.unusedEpoch == record.NoLeaderEpoch || lostFrom >= end || lacksEarlierEpochs {
		return nil
	}
	var err error
	s.epochs, _, err = s.epochs.Assign(s.unusedEpoch, lostFrom)
	if err != nil {
		return err
	}
	return leaderepoch.Write(s.fs, s.path(leaderepoch.CheckpointName), s.epochs)
}

// fillHoles rewrites the segments that have holes, except in a dry run. After an error it returns the losses so far.
func (s *salvage) fillHoles(now time.Time) (losses []Loss, err error) {
	for _, base := range s.bases {
		name := segment.LogName(base)
		holes := slices.DeleteFunc(slices.Clone(s.holes), func(h *hole) bool { return h.Segment != name })
		original := ""
		if !s.dryRun && len(holes) > 0 {
			original = segment.CorruptName(name, now)
			if err := s.rewrite(base, holes, original); err != nil {
				return losses, fmt.Errorf("rewrite %s: %w", s.path(name), err)
			}
		}
		for _, h := range holes {
			h.Original = original
			losses = append(losses, h.Loss)
		}
	}
	return losses, nil
}

// continueAtRecoveryPoint adds an empty segment at the recovery point.
func (s *salvage) continueAtRecoveryPoint() error {
	if len(s.bases) == 0 {
		// Only the .log files may be gone. Open would take their indexes for the traces of missing segments before the
		// new one, and report the same offsets as damaged again.
		if err := s.removeIndexes(); err != nil {
			return err
		}
	}
	if err := vfs.WriteFileAtomic(s.fs, s.path(segment.LogName(s.flushed)), nil); err != nil {
		return err
	}
	_, err := s.fs.Stat(s.path(extension.FileRemoteMarker))
	mayBeTiered := !errors.Is(err, fs.ErrNotExist)
	if len(s.bases) > 0 || mayBeTiered {
		// The log start offset still refers to records, in an earlier segment or in the remote tier.
		return nil
	}
	// The new segment is the only one, so the log starts there. Open would take a lower log start offset in the
	// checkpoint as the trace of a missing segment, and report the same offsets as damaged again.
	path := filepath.Join(filepath.Dir(s.dir), log.LogStartCheckpoint)
	data, err := vfs.ReadFile(s.fs, path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	starts, err := log.ParseCheckpoint(data)
	if err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	tp, _ := log.ParsePartitionDir(filepath.Base(s.dir))
	delete(starts, tp)
	return vfs.WriteFileAtomic(s.fs, path, log.FormatLogStarts(starts))
}

// removeIndexes durably removes all indexes.
func (s *salvage) removeIndexes() error {
	names, err := segment.ListFiles(s.fs, s.dir)
	if err != nil {
		return err
	}
	for _, name := range names {
		base, ok := segment.FileOffset(name)
		indexes := segment.IndexNames(base)
		if !ok || !slices.Contains(indexes[:], name) {
			continue
		}
		if err := s.fs.Remove(s.path(name)); err != nil {
			return err
		}
	}
	return s.fs.SyncDir(s.dir)
}

// salvage is the state of one Salvage call.
type salvage struct {
	fs     vfs.FS
	dir    string
	dryRun bool
	// These are as in SalvageOnlyReplica. Otherwise unusedEpoch is record.NoLeaderEpoch.
	unusedEpoch int32
	remoteEnd   int64

	// What readEvidence has found.
	bases, snapshots  []int64 // offsets in the file names
	logStart, flushed int64   // the checkpointed log start offset and recovery point, or 0
	cleanedTo         int64
	highWatermark     int64 // as checkpointed
	knownGaps         segment.KnownGaps
	missing           []int64 // see segment.MissingFiles; they are among bases
	epochs            leaderepoch.Cache
	// The transaction indexes and the newest flushed snapshot were written from intact batches.
	aborted    map[int64][]index.TxnEntry // by producer
	snapshot   producer.Table
	snapshotAt int64

	// The state of the scan.
	next          int64 // the offset after the last batch or hole
	lastTimestamp int64 // of the last intact batch
	lastEpoch     int32 // of the last intact batch
	producers     producer.Table
	holes         []*hole
	doubts        map[int64]doubt // by producer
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

// readEvidence reads what the files other than the segments say about the log.
func (s *salvage) readEvidence() error {
	if err := s.readCheckpoints(); err != nil {
		return err
	}
	// An interrupted compaction or deletion is completed first, as at a start. A dry run must not modify any file.
	list := log.Sweep
	if s.dryRun {
		list = segment.ListFiles
	}
	names, err := list(s.fs, s.dir)
	if err != nil {
		return err
	}
	// Without the checkpoint, a hole continues the previous epoch.
	s.epochs, _ = leaderepoch.Read(s.fs, s.path(leaderepoch.CheckpointName))
	if names, err = s.addMissingFiles(names); err != nil {
		return err
	}
	for _, name := range names {
		offset, ok := segment.FileOffset(name)
		if ok && name == segment.LogName(offset) {
			if offset <= s.logStart {
				s.bases = s.bases[:0] // earlier segments only await deletion, and may be torn
			}
			s.bases = append(s.bases, offset)
		} else if ok && name == segment.SnapshotName(offset) {
			s.snapshots = append(s.snapshots, offset)
		}
	}
	for _, offset := range slices.Backward(s.snapshots) {
		if snapshot, ok := s.readSnapshot(offset); ok {
			s.snapshot = snapshot
			s.snapshotAt = offset
			break
		}
	}
	return s.readAborted()
}

func (s *salvage) readCheckpoints() error {
	tp, ok := log.ParsePartitionDir(filepath.Base(s.dir))
	if !ok {
		return fmt.Errorf("%s is not a partition directory", s.dir)
	}
	for name, offset := range map[string]*int64{
		log.LogStartCheckpoint: &s.logStart, log.RecoveryPointCheckpoint: &s.flushed,
		log.CleanerCheckpoint: &s.cleanedTo, log.HighWatermarkCheckpoint: &s.highWatermark,
	} {
		path := filepath.Join(filepath.Dir(s.dir), name)
		data, err := vfs.ReadFile(s.fs, path)
		// The recovery point is required, because it alone tells damage from a write that a crash interrupted.
		if errors.Is(err, fs.ErrNotExist) && name != log.RecoveryPointCheckpoint {
			continue
		}
		if err != nil {
			return err
		}
		offsets, err := log.ParseCheckpoint(data)
		// The high watermark is only a lower bound, so damage to its file must not prevent a salvage.
		if err != nil && name != log.HighWatermarkCheckpoint {
			return fmt.Errorf("%s: %w", path, err)
		}
		*offset = offsets[tp]
	}
	return nil
}

// addMissingFiles adds the flushed segments that are gone to names, and keeps it sorted. Except in a dry run, it
// creates an empty file for each, which is then rewritten like a damaged one.
func (s *salvage) addMissingFiles(names []string) ([]string, error) {
	closed, err := readClosedLog(s.fs, s.dir)
	if err != nil {
		return nil, err
	}
	s.knownGaps = closed.KnownGaps(s.fs, s.dir, names)
	s.missing = slices.DeleteFunc(missingFiles(closed, names), func(base int64) bool { return base >= s.flushed })
	for _, base := range s.missing {
		names = append(names, segment.LogName(base))
		if s.dryRun {
			continue
		}
		if err := vfs.WriteFileAtomic(s.fs, s.path(segment.LogName(base)), nil); err != nil {
			return nil, err
		}
	}
	slices.Sort(names)
	return names, nil
}

// readSnapshot returns the producer snapshot at offset, if it is valid and flushed.
func (s *salvage) readSnapshot(offset int64) (p producer.Table, ok bool) {
	data, err := vfs.ReadFile(s.fs, s.path(segment.SnapshotName(offset)))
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
	s.aborted = map[int64][]index.TxnEntry{}
	for _, base := range s.bases {
		data, err := vfs.ReadFile(s.fs, s.path(segment.TxnIndexName(base)))
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		entries, err := index.ParseTxnIndex(data, base)
		if err != nil && base < s.snapshotAt {
			return fmt.Errorf("%s is damaged too, so aborted transactions cannot be told from committed ones; restore "+
				"it from a backup: %w", s.path(segment.TxnIndexName(base)), err)
		}
		for _, e := range entries {
			s.aborted[e.ProducerID] = append(s.aborted[e.ProducerID], e)
		}
	}
	return nil
}

// scan finds the holes of segment i. done is set at invalid data that was never flushed, which recovery truncates.
func (s *salvage) scan(i int) (done bool, err error) {
	name := segment.LogName(s.bases[i])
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
	// No offset of this segment can reach limit.
	limit := s.bases[i] + math.MaxInt32
	if i+1 < len(s.bases) {
		limit = min(limit, s.bases[i+1])
	}
	s.beginSegment(i)
	batches := &segment.BatchScanner{File: f, End: size}
	for {
		pos := batches.Pos
		b, err := batches.Next()
		if err == nil {
			err = s.checkOrder(b, batches, limit)
		}
		switch {
		case err == nil:
			s.intact(b)
			continue
		case err == io.EOF:
			if endIsMissing := i+1 == len(s.bases) && max(s.next, s.logStart) < s.flushed; endIsMissing {
				// The committed offsets above the recovery point are gone too, and must not be assigned again.
				s.flushed = max(s.flushed, s.highWatermark)
			}
			// A file that was cut between two batches has no invalid bytes, but lacks flushed offsets.
			to := min(limit, s.flushed)
			if s.endsEarly(i, size) && max(s.next, s.logStart) < to {
				s.damaged(&hole{Loss: Loss{Segment: name, From: s.next, To: to}, pos: pos, missing: true})
			}
			return false, nil
		case !errors.Is(err, segment.ErrTorn):
			return false, err
		case s.next >= s.flushed:
			return true, nil
		}
		end, to, err := segment.FindIntact(f, pos, size, s.next, limit)
		if err != nil {
			return false, err
		}
		missing := false
		if end == size {
			// No intact batch follows, so the hole takes all flushed offsets that the segment can have had.
			to = min(limit, s.flushed)
			// Every roll writes a snapshot, so one among these offsets may be all that is left of a later segment.
			inHole := func(offset int64) bool { return s.next < offset && offset < to }
			missing = slices.ContainsFunc(s.snapshots, inHole)
		}
		s.damaged(&hole{Loss: Loss{Segment: name, From: s.next, To: to, Bytes: end - pos}, pos: pos, missing: missing})
		batches = &segment.BatchScanner{File: f, Pos: end, End: size}
	}
}

// endsEarly reports whether offsets that follow the last batch of segment i, which has size bytes, would be a loss.
// Compaction can remove the end of a sealed segment; see loader.holeAfter in package log.
func (s *salvage) endsEarly(i int, size int64) bool {
	if i+1 == len(s.bases) || s.bases[i+1] > max(s.flushed, s.cleanedTo) {
		// The cleaner rewrites neither the active segment nor one that was not flushed.
		return true
	}
	extent := segment.SealedExtent{Base: s.bases[i], Size: size, End: s.next, Next: s.bases[i+1]}
	return extent.LacksBatches(s.fs, s.dir, s.logStart, s.knownGaps)
}

// checkOrder returns segment.ErrTorn if the base offset or leader epoch of b, which its CRC does not cover, is damaged.
func (s *salvage) checkOrder(b record.Batch, batches *segment.BatchScanner, limit int64) error {
	following, err := batches.Peek()
	if err != nil {
		return err
	}
	boundary := segment.FlushedBoundary(s.flushed, s.logStart, s.cleanedTo)
	raised, err := segment.BaseOffsetRaised(b, batches, s.next, boundary)
	if err != nil {
		return err
	}
	_, differs := segment.EpochDiffers(s.epochs, s.logStart, b)
	inRange := s.next <= b.BaseOffset() && b.BaseOffset() < limit && b.LastOffset() < limit
	// If the batch and the epoch checkpoint disagree, either may be damaged. The batch's neighbours decide.
	epochDamaged := differs &&
		(segment.EpochStandsAlone(b, following, s.lastEpoch) || segment.StopsShort(b, following, boundary))
	if !inRange || raised || epochDamaged {
		return segment.ErrTorn
	}
	return nil
}

// intact accounts for a valid batch.
func (s *salvage) intact(b record.Batch) {
	if d, ok := s.doubts[b.ProducerID()]; ok {
		s.reconsider(d, b)
	}
	s.producers.Appended(b, 0)
	s.producers.Replicated(b.NextOffset())
	s.next = b.NextOffset()
	s.lastEpoch = b.PartitionLeaderEpoch()
	s.lastTimestamp = b.MaxTimestamp()
}

// reconsider resolves d if b, a later batch of the same producer, shows where the transaction ended.
func (s *salvage) reconsider(d doubt, b record.Batch) {
	m, isMarker, _ := record.ParseEndTxnMarker(b)
	if s.endedBefore(d, b) {
		s.settle(d)
		return
	}
	if !isMarker {
		// The batch may continue the transaction, or start the next one.
		return
	}
	if !s.indexesCover(d.hole) {
		// Nothing shows whether this is the transaction's own marker, so the operator is told.
		outcome := "aborted"
		if m.Commit {
			outcome = "committed"
		}
		d.note("is taken as %s by the marker at offset %d; if its own marker was among the damaged batches, its "+
			"outcome may have been different", outcome, b.BaseOffset())
	}
	delete(s.doubts, b.ProducerID())
}

// indexesCover reports whether h is below the newest flushed snapshot, up to which the transaction indexes are
// complete.
func (s *salvage) indexesCover(h *hole) bool { return h.To <= s.snapshotAt }

// endedBefore reports whether b, a batch of the same producer, provably belongs to a later transaction than d.
func (s *salvage) endedBefore(d doubt, b record.Batch) bool {
	// A transaction's own marker may have the next producer epoch (KIP-890).
	bumps := int(b.ProducerEpoch()) - int(d.state.Epoch)
	mayBeOwnMarker := bumps == 1 && b.IsControl()
	if bumps > 0 && !mayBeOwnMarker {
		return true
	}
	if !s.indexesCover(d.hole) {
		return false
	}
	// The transaction of d is neither in an index nor open in the snapshot, or it would not be in doubt. So it was
	// committed below the snapshot, and a batch to which that does not apply belongs to another one.
	_, aborted := s.abortedAt(d.state.ID, b.BaseOffset())
	return aborted || openAt(&s.snapshot, d.state.ID, b.BaseOffset()) || b.BaseOffset() >= s.snapshotAt
}

// abortedAt returns the producer's aborted transaction that includes offset.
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

// damaged accounts for a hole, which may have held the marker of any open transaction.
func (s *salvage) damaged(h *hole) {
	h.timestamp = s.lastTimestamp
	h.epoch = s.lastEpoch
	h.markers = map[int64]record.EndTxnMarker{}
	s.holes = append(s.holes, h)
	s.next = h.To
	for _, open := range slices.Clone(s.producers.Open) {
		d := doubt{hole: h, state: *s.producers.ByID[open.ProducerID]}
		if before, ok := s.doubts[open.ProducerID]; ok && before.state == d.state {
			// The producer has no batch between the two holes, so its marker may be put into either.
			d.earlier = append(before.earlier, before.hole)
		}
		entry, aborted := s.abortedAt(open.ProducerID, open.First)
		switch {
		case aborted && entry.LastOffset >= h.To:
			// Its marker comes after the hole.
		case aborted:
			// Its marker was in the hole, and is put back below.
			s.closeTransaction(d.state)
		case s.indexesCover(h) && openAt(&s.snapshot, open.ProducerID, open.First):
			// It was still open after the hole.
		default:
			s.doubts[open.ProducerID] = d
		}
	}
	// A consumer drops a producer's records from the first offset of an index entry until it reads the marker.
	for id, entries := range s.aborted {
		for _, e := range entries {
			if h.From <= e.LastOffset && e.LastOffset < h.To {
				// The producer is unknown if all of its batches were in holes.
				state := cmp.Or(s.producers.ByID[id], &producer.State{ID: id})
				h.markers[e.LastOffset] = endMarker(state, false)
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

// closeTransaction ends a transaction in the state of the scan, where its outcome does not matter.
func (s *salvage) closeTransaction(st producer.State) {
	s.producers.Appended(record.NewEndTxnBatch(endMarker(&st, true), 0), 0)
}

// settle ends a transaction whose marker was in its hole. It was committed if the transaction indexes cover the hole,
// because they do not list it. Otherwise it is aborted, so that no aborted record can become visible.
func (s *salvage) settle(d doubt) {
	delete(s.doubts, d.state.ID)
	commit := s.indexesCover(d.hole) && !d.hole.missing
	for _, h := range append(d.earlier, d.hole) {
		offset, ok := h.freeOffset(d.state.ID)
		if !ok {
			continue
		}
		h.markers[offset] = endMarker(&d.state, commit)
		d.hole = h // the note belongs to the hole that gets the marker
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
		d, ok := s.doubts[open.ProducerID]
		if !ok {
			continue
		}
		if s.indexesCover(d.hole) {
			// The snapshot does not have it as open, and no marker followed, so the marker was in the hole.
			s.settle(d)
		} else {
			// It may really be open. A marker would then end it behind the back of its coordinator.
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
			// The boundary is a duplicate, or that of an epoch outside the hole.
			continue
		}
		var b record.Batch
		if m, ok := h.markers[from]; ok {
			b = record.NewEndTxnBatch(m, h.timestamp)
		} else {
			b = record.NewSalvagedBatch(from, end-1, record.NoLeaderEpoch)
		}
		e, known := s.epochs.ForOffset(from)
		if !known {
			e = h.epoch
		}
		b.SetBaseOffset(from)
		b.SetPartitionLeaderEpoch(e)
		batches = append(batches, b...)
		from = end
	}
	return batches
}

// rewrite replaces the holes of the segment at base, and leaves its indexes for Open to rebuild. The transaction index
// is removed last, because a repeated call needs it.
func (s *salvage) rewrite(base int64, holes []*hole, original string) error {
	path := s.path(segment.LogName(base))
	info, err := s.fs.Stat(path)
	if err != nil {
		return err
	}
	f, err := s.fs.OpenFile(path, os.O_RDONLY, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	err = segment.CopyFile(s.fs, f, info.Size(), s.path(original))
	if err == nil {
		err = s.writeFilled(f, info.Size(), holes, path+segment.TmpSuffix)
	}
	if err != nil {
		// The segment is unchanged, so neither copy is needed.
		_ = s.fs.Remove(s.path(original))
		_ = s.fs.Remove(path + segment.TmpSuffix)
		return err
	}
	modified := info.ModTime()
	if info.Size() == 0 {
		// The file was created in place of a missing one. With its own time, it would keep all later segments on the
		// disk for another retention.ms.
		modified = s.earliestWriteAfter(base, modified)
	}
	// The positions in the indexes do not apply to the new file, so they must be durably gone before it has its name.
	for _, step := range []func() error{
		func() error { return s.fs.SetModTime(path+segment.TmpSuffix, modified) }, // retention may depend on it
		func() error { return segment.RemoveIfExists(s.fs, s.path(segment.IndexName(base))) },
		func() error { return segment.RemoveIfExists(s.fs, s.path(segment.TimeIndexName(base))) },
		func() error { return s.fs.SyncDir(s.dir) },
		func() error { return s.fs.Rename(path+segment.TmpSuffix, path) },
		func() error { return s.fs.SyncDir(s.dir) },
		func() error { return segment.RemoveIfExists(s.fs, s.path(segment.TxnIndexName(base))) },
	} {
		if err := step(); err != nil {
			return err
		}
	}
	return s.fs.SyncDir(s.dir)
}

// earliestWriteAfter returns the earliest modification time of the segments after base, or limit if that is earlier.
func (s *salvage) earliestWriteAfter(base int64, limit time.Time) time.Time {
	for _, later := range s.bases[slices.Index(s.bases, base)+1:] {
		if info, err := s.fs.Stat(s.path(segment.LogName(later))); err == nil && info.ModTime().Before(limit) {
			limit = info.ModTime()
		}
	}
	return limit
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

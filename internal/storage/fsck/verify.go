// Package fsck examines the partition directories of a stopped node: Verify checks one, Salvage gives up its damaged
// batches, and ScanPartition reads it. It works on the files alone and never opens a log, because that would run
// recovery, which changes them.
package fsck

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"math"
	"path/filepath"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/index"
	"github.com/stelelog/stele/internal/storage/leaderepoch"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/storage/producer"
	"github.com/stelelog/stele/internal/storage/segment"
)

// Problem is an inconsistency found by Verify.
type Problem struct {
	File   string // name in the directory
	Offset int64  // -1 if not applicable
	Text   string
}

func (p Problem) String() string {
	if p.Offset < 0 {
		return p.File + ": " + p.Text
	}
	return fmt.Sprintf("%s: offset %d: %s", p.File, p.Offset, p.Text)
}

// Report is the result of VerifyPartition.
type Report struct {
	Problems []Problem
	// Start is the first segment's base and End the log end offset. Both are -1 if there is no segment.
	Start, End int64
	// Batches is the number of batches read.
	Batches int
}

// Verify checks a closed partition directory: batch integrity, offset and epoch order, the topic ID, and that indexes,
// producer snapshots and the epoch checkpoint match the batches. It returns an error only for I/O failures.
func Verify(fsys vfs.FS, dir string) ([]Problem, error) {
	report, err := verify(fsys, dir, true)
	return report.Problems, err
}

// VerifyPartition is like Verify and also returns the offset range and batch count. The log need not have been closed: its
// node may be running or have crashed, or its topic may have been deleted.
func VerifyPartition(fsys vfs.FS, dir string) (Report, error) { return verify(fsys, dir, false) }

func verify(fsys vfs.FS, dir string, isKnownClosed bool) (Report, error) {
	names, err := segment.ListFiles(fsys, dir)
	if err != nil {
		return Report{}, err
	}
	v := &verifier{fs: fsys, dir: dir, nextOffset: -1, firstSeen: -1, lastEpoch: record.NoLeaderEpoch}
	closed, err := readClosedLog(fsys, dir)
	if err != nil {
		return Report{}, err
	}
	v.logStart = max(closed.LogStart, 0)
	v.knownGaps = closed.KnownGaps(fsys, dir, names)
	v.missing = missingFiles(closed, names)
	for _, base := range v.missing {
		v.found(segment.LogName(base), base, "the segment file is missing")
	}
	wasClosed := isKnownClosed || closed.Clean
	v.unclosedBase = -1
	for _, name := range names {
		base, ok := segment.FileOffset(name)
		if isSegment := ok && name == segment.LogName(base); isSegment && !wasClosed {
			v.unclosedBase = max(v.unclosedBase, base)
		}
		if at := segment.SnapshotOffset(name); at >= 0 {
			v.snapshots = append(v.snapshots, at)
		}
	}
	for _, name := range names {
		if base, ok := segment.FileOffset(name); ok && name == segment.LogName(base) {
			if err := v.checkSegment(base); err != nil {
				return v.report(), err
			}
		}
	}
	// The snapshots at and beyond the log end offset have no batch after them, so they are still unchecked.
	if err := v.snapshotsTo(math.MaxInt64); err != nil {
		return v.report(), err
	}
	if err := v.epochs(); err != nil {
		return v.report(), err
	}
	err = v.topicID()
	return v.report(), err
}

// verifier is the state of one VerifyPartition call.
type verifier struct {
	fs         vfs.FS
	dir        string
	problems   []Problem
	nextOffset int64
	start      int64 // base of the first segment
	segments   int
	logStart   int64 // checkpointed log start offset, or 0
	firstSeen  int64 // offset of the first batch, or the log start if that is higher
	lastEpoch  int32
	seen       leaderepoch.Cache // derived from the batches
	batches    int
	// gaps is set if offsets are missing, as after compaction.
	gaps         bool
	knownGaps    segment.KnownGaps
	missing      []int64              // see segment.MissingFiles
	previous     segment.SealedExtent // the last segment that was read to its end; its next is not known yet
	producers    producer.Table       // derived from the batches
	snapshots    []int64              // offsets of the snapshots still to check
	unclosedBase int64                // base of the active segment if the log was not closed, or else -1
}

func (v *verifier) report() Report {
	r := Report{Problems: v.problems, Start: -1, End: v.nextOffset, Batches: v.batches}
	if v.segments > 0 {
		r.Start = v.start
	}
	return r
}

func (v *verifier) found(file string, offset int64, format string, args ...any) {
	v.problems = append(v.problems, Problem{file, offset, fmt.Sprintf(format, args...)})
}

// segmentFacts is what the batches of one segment say, for comparison with its indexes.
type segmentFacts struct {
	base, size   int64
	lastOffsets  map[int64]int64 // by the position of each batch
	maxTimestamp int64
	timestamps   map[int64]int64 // the max timestamp so far, by the last offset of each batch
	markers      map[int64]bool  // offsets of the control batches
	aborted      []index.TxnEntry
}

// checkSegment checks one segment and its indexes.
func (v *verifier) checkSegment(base int64) error {
	name := segment.LogName(base)
	v.segments++
	if v.segments == 1 {
		v.start = base
	}
	if base < v.nextOffset {
		v.found(name, base, "segment begins below the end offset %d of the previous segment", v.nextOffset)
	}
	v.checkGap(base)
	v.advanceTo(base)
	facts := &segmentFacts{
		base: base, maxTimestamp: record.NoTimestamp,
		lastOffsets: map[int64]int64{}, timestamps: map[int64]int64{}, markers: map[int64]bool{},
	}
	err := ScanSegment(v.fs, filepath.Join(v.dir, name), func(pos int64, b record.Batch) error {
		if err := v.snapshotsTo(b.BaseOffset()); err != nil {
			return err
		}
		v.batch(name, b)
		v.collect(facts, pos, b)
		return nil
	})
	v.previous = segment.SealedExtent{Base: base, Size: facts.size, End: v.nextOffset}
	if corrupt, ok := errors.AsType[*log.CorruptError](err); ok {
		v.previous.End = math.MaxInt64 // unknown, and the segment is reported already
		v.found(name, v.nextOffset, "at position %d: %v", corrupt.Offset, corrupt.Err)
	} else if err != nil {
		return err
	}
	if err := v.offsetIndex(facts); err != nil {
		return err
	}
	if err := v.timeIndex(facts); err != nil {
		return err
	}
	return v.transactions(facts)
}

// advanceTo accounts for a segment that starts at base.
func (v *verifier) advanceTo(base int64) {
	if v.batches > 0 && base > v.nextOffset {
		v.gaps = true
	}
	v.nextOffset = max(v.nextOffset, base)
}

// collect adds the batch at pos to facts and to the producer state.
func (v *verifier) collect(facts *segmentFacts, pos int64, b record.Batch) {
	// Snapshots may or may not reflect batches below the log start offset, so skip them.
	if b.BaseOffset() >= v.logStart {
		if entry, aborted := v.producers.Appended(b, 0); aborted {
			facts.aborted = append(facts.aborted, entry)
		}
	}
	if b.IsControl() {
		facts.markers[b.LastOffset()] = true
	}
	// An index entry has 32 bits for the offset.
	if b.LastOffset()-facts.base > math.MaxInt32 {
		v.found(segment.LogName(facts.base), b.BaseOffset(), "too far from the segment's base")
	}
	facts.maxTimestamp = max(facts.maxTimestamp, b.MaxTimestamp())
	facts.lastOffsets[pos] = b.LastOffset()
	facts.timestamps[b.LastOffset()] = facts.maxTimestamp
	facts.size = pos + int64(len(b))
}

// checkGap reports the offsets that are lost between the previous segment and the one at next.
func (v *verifier) checkGap(next int64) {
	gap := v.previous
	gap.Next = next
	reported := slices.Contains(v.missing, gap.End)
	if v.segments > 1 && !reported && gap.LacksBatches(v.fs, v.dir, v.logStart, v.knownGaps) {
		v.found(segment.LogName(gap.Base), gap.End, "%s", segment.DescribeGap(gap.End, next))
	}
}

// batch checks a batch's offsets, leader epoch and records.
func (v *verifier) batch(name string, b record.Batch) {
	if b.BaseOffset() < v.nextOffset {
		v.found(name, b.BaseOffset(), "batch begins below the end offset %d of the previous batch", v.nextOffset)
	}
	if b.LastOffset() < b.BaseOffset() {
		v.found(name, b.BaseOffset(), "batch ends at %d", b.LastOffset())
	}
	if e := b.PartitionLeaderEpoch(); e < v.lastEpoch {
		v.found(name, b.BaseOffset(), "leader epoch falls from %d to %d", v.lastEpoch, e)
	} else if e > v.lastEpoch {
		v.lastEpoch = e
		if next, _, err := v.seen.Assign(e, b.BaseOffset()); err == nil {
			v.seen = next
		}
	}
	last := int64(-1)
	for r, err := range b.Stamps(record.Limits{}) {
		if err != nil {
			v.found(name, b.BaseOffset(), "%v", err)
			break
		}
		inBatch := b.BaseOffset() <= r.Offset && r.Offset <= b.LastOffset()
		if r.Offset <= last || !inBatch {
			v.found(name, r.Offset, "record out of order in the batch %d-%d", b.BaseOffset(), b.LastOffset())
			break
		}
		last = r.Offset
	}
	if v.batches == 0 {
		v.firstSeen = max(b.BaseOffset(), v.logStart)
	}
	gapBefore := v.batches > 0 && b.BaseOffset() != v.nextOffset
	gapInside := b.LastOffsetDelta() != b.Count()-1
	if gapBefore || gapInside {
		v.gaps = true
	}
	v.batches++
	v.nextOffset = max(v.nextOffset, b.NextOffset())
}

// offsetIndex checks that each entry leads to a batch from which a forward scan finds the entry's offset.
func (v *verifier) offsetIndex(facts *segmentFacts) error {
	name := segment.IndexName(facts.base)
	data, err := v.read(name)
	if err != nil {
		return err
	}
	entries, err := index.ParseOffsetIndex(data, facts.size)
	if err != nil {
		v.found(name, -1, "%v", err)
	}
	for _, e := range entries {
		offset := facts.base + int64(e.RelativeOffset)
		last, ok := facts.lastOffsets[int64(e.Position)]
		if !ok {
			v.found(name, offset, "no batch begins at position %d", e.Position)
		} else if last > offset {
			// A lower one is valid: Kafka indexes the batches of one append by the position of the first.
			v.found(name, offset, "the batch at position %d ends at %d", e.Position, last)
		}
	}
	return nil
}

// timeIndex checks that no entry would make a search by timestamp skip a later timestamp.
func (v *verifier) timeIndex(facts *segmentFacts) error {
	name := segment.TimeIndexName(facts.base)
	data, err := v.read(name)
	if err != nil {
		return err
	}
	// Ignore the trailing zeros of an index preallocated by Kafka.
	unused := make([]byte, index.TimeEntrySize)
	for bytes.HasSuffix(data, unused) {
		data = data[:len(data)-len(unused)]
	}
	entries, err := index.ParseTimeIndex(data)
	if err != nil {
		v.found(name, -1, "%v", err)
	}
	for _, e := range entries {
		offset := facts.base + int64(e.RelativeOffset)
		timestamp, ok := facts.timestamps[offset]
		if !ok {
			v.found(name, offset, "no batch ends at this offset")
		} else if timestamp > e.Timestamp {
			v.found(name, offset, "max timestamp up to this offset is %d, but the index has %d", timestamp, e.Timestamp)
		}
	}
	return nil
}

// transactions compares a segment's index of aborted transactions with its markers.
func (v *verifier) transactions(facts *segmentFacts) error {
	name := segment.TxnIndexName(facts.base)
	data, err := v.read(name)
	if err != nil {
		return err
	}
	entries, err := index.ParseTxnIndex(data, facts.base)
	if err != nil {
		v.found(name, -1, "%v", err)
		return nil
	}
	if v.gaps {
		return nil // compaction may have removed markers and first records
	}
	for _, e := range entries {
		if !facts.markers[e.LastOffset] {
			v.found(name, e.LastOffset, "no marker at the end of the aborted transaction of producer %d", e.ProducerID)
		}
	}
	if facts.base == v.unclosedBase {
		// The newest index entries of an active segment are only in memory, and recovery rebuilds them from the markers.
		return nil
	}
	for _, want := range facts.aborted {
		matches := func(e index.TxnEntry) bool {
			// The entry starts earlier if retention has deleted the transaction's first batches.
			return e.ProducerID == want.ProducerID && e.FirstOffset <= want.FirstOffset &&
				e.LastOffset == want.LastOffset
		}
		if !slices.ContainsFunc(entries, matches) {
			v.found(name, want.LastOffset, "the aborted transaction of producer %d from offset %d is missing",
				want.ProducerID, want.FirstOffset)
		}
	}
	return nil
}

// read returns a file's content. A missing file counts as empty, since it can be rebuilt.
func (v *verifier) read(name string) ([]byte, error) {
	data, err := vfs.ReadFile(v.fs, filepath.Join(v.dir, name))
	if errors.Is(err, fs.ErrNotExist) || err == io.EOF {
		return nil, nil
	}
	return data, err
}

// snapshotsTo checks the producer snapshots up to offset against the replayed state.
func (v *verifier) snapshotsTo(offset int64) error {
	for len(v.snapshots) > 0 && v.snapshots[0] <= offset {
		at := v.snapshots[0]
		v.snapshots = v.snapshots[1:]
		name := segment.SnapshotName(at)
		data, err := v.read(name)
		if err != nil {
			return err
		}
		p, err := producer.ParseSnapshot(data)
		if err != nil {
			v.found(name, -1, "%v", err)
			continue
		}
		// Snapshots outside the range of the batches cannot be checked.
		if at <= v.nextOffset {
			v.compare(name, at, &p)
		}
	}
	return nil
}

// compare reports differences between a snapshot and the replayed state. Missing producers may have expired and are
// ignored.
func (v *verifier) compare(name string, at int64, p *producer.Table) {
	for id, st := range p.ByID {
		if last, ok := st.LastBatch(); ok && last.LastOffset >= at {
			v.found(name, last.LastOffset, "producer %d has its last batch at or above the snapshot's own offset", id)
		}
	}
	for _, id := range slices.Sorted(maps.Keys(v.producers.ByID)) {
		if saved := p.ByID[id]; saved != nil {
			v.compareProducer(name, id, v.producers.ByID[id], saved)
		}
	}
}

// compareProducer reports the first difference between a producer's replayed state and that in the snapshot name. The
// snapshot may be ahead, since it has also seen the batches that compaction has removed.
func (v *verifier) compareProducer(name string, id int64, replayed, saved *producer.State) {
	want, hasBatch := replayed.LastBatch()
	got, hasSavedBatch := saved.LastBatch()
	behind := !hasSavedBatch || got.LastOffset < want.LastOffset
	differs := got.LastOffset != want.LastOffset || got.LastSequence != want.LastSequence
	differsWithoutGaps := differs && !v.gaps
	wrongLastBatch := hasBatch && (behind || differsWithoutGaps)
	// The replay cannot know where a transaction began if that was before the first batch.
	beganEarlier := saved.TxnFirstOffset >= 0 && saved.TxnFirstOffset < v.firstSeen
	wrongTransaction := replayed.TxnFirstOffset != saved.TxnFirstOffset && !v.gaps && !beganEarlier
	switch {
	case saved.Epoch < replayed.Epoch:
		v.found(name, -1, "producer %d has epoch %d, but its batches have epoch %d", id, saved.Epoch, replayed.Epoch)
	case saved.Epoch == replayed.Epoch && wrongLastBatch:
		v.found(name, want.LastOffset,
			"producer %d has its last batch at this offset, with sequence %d; the snapshot has offset %d, sequence %d",
			id, want.LastSequence, got.LastOffset, got.LastSequence)
	case wrongTransaction:
		v.found(name, replayed.TxnFirstOffset,
			"producer %d has an open transaction since offset %d, the snapshot says %d (-1: none)", id,
			replayed.TxnFirstOffset, saved.TxnFirstOffset)
	}
}

// epochs checks that the checkpoint assigns each batch its leader epoch.
func (v *verifier) epochs() error {
	data, err := v.read(leaderepoch.CheckpointName)
	if err != nil {
		return err
	}
	c, err := leaderepoch.Parse(data)
	if err != nil {
		v.found(leaderepoch.CheckpointName, -1, "%v", err)
		return nil
	}
	for _, e := range v.seen.Entries() {
		got, ok := c.ForOffset(e.StartOffset)
		if ok && got == e.Epoch {
			continue
		}
		first, hasEntries := c.Earliest()
		beforeFirstEntry := !ok && e.StartOffset < first.StartOffset
		if !hasEntries || beforeFirstEntry {
			continue // possibly below the log start offset
		}
		advice := ""
		if latest, _ := c.Latest(); latest.Epoch < e.Epoch && latest.StartOffset <= e.StartOffset {
			advice = "; this is expected after a power loss, and the node adds the epoch when it starts"
		}
		v.found(leaderepoch.CheckpointName, e.StartOffset, "batches have leader epoch %d, the checkpoint says %v%s",
			e.Epoch, c, advice)
	}
	return nil
}

// topicID checks that a non-empty log has a valid partition.metadata.
func (v *verifier) topicID() error {
	_, err := log.ReadPartitionMetadata(v.fs, v.dir)
	var disk *fs.PathError
	switch {
	case err == nil || v.batches == 0:
		// A crash while a log is created can leave it without the file, but then also without records.
		return nil
	case errors.Is(err, fs.ErrNotExist):
		v.found(log.PartitionMetadataName, -1, "is missing")
	case errors.As(err, &disk):
		return err
	default:
		v.found(log.PartitionMetadataName, -1, "%v", strings.TrimPrefix(err.Error(), log.PartitionMetadataName+": "))
	}
	return nil
}

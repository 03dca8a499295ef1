package log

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
	"github.com/stelelog/stele/internal/storage/producer"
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
	report, err := VerifyPartition(fsys, dir)
	return report.Problems, err
}

// VerifyPartition is like Verify and also returns the offset range and batch count.
func VerifyPartition(fsys vfs.FS, dir string) (Report, error) {
	names, err := fileNames(fsys, dir)
	if err != nil {
		return Report{}, err
	}
	v := &verifier{fs: fsys, dir: dir, nextOffset: -1, firstSeen: -1, lastEpoch: record.NoLeaderEpoch}
	closed, err := readClosedLog(fsys, dir)
	if err != nil {
		return Report{}, err
	}
	v.logStart, v.compacted = max(closed.logStart, 0), everCompacted(names, closed.cleanedTo)
	v.missing = closed.missingFiles(names)
	for _, base := range v.missing {
		v.found(logName(base), base, "the segment file is missing")
	}
	for _, n := range names {
		if at := snapshotOffset(n); at >= 0 {
			v.snapshots = append(v.snapshots, at)
		}
	}
	for _, n := range names {
		if o, ok := fileOffset(n); ok && n == logName(o) {
			if err := v.segment(o); err != nil {
				return v.report(), err
			}
		}
	}
	if err := v.snapshotsTo(math.MaxInt64); err != nil {
		return v.report(), err
	}
	if err := v.epochs(); err != nil {
		return v.report(), err
	}
	err = v.topicID()
	return v.report(), err
}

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
	seen       epoch.Cache // derived from the batches
	batches    int
	// gaps is set if offsets are missing, as after compaction.
	gaps      bool
	compacted bool           // see everCompacted
	missing   []int64        // see missingFiles
	previous  sealedExtent   // the last segment that was read to its end; its next is not known yet
	producers producer.Table // derived from the batches
	snapshots []int64        // offsets of the snapshots still to check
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

// segment checks one segment and its indexes.
func (v *verifier) segment(base int64) error {
	name := logName(base)
	if v.segments++; v.segments == 1 {
		v.start = base
	}
	ends := map[int64]int64{} // position of each batch -> its last offset
	markers := map[int64]bool{}
	var aborted []index.TxnEntry
	times := map[int64]int64{}
	largest := record.NoTimestamp
	if base < v.nextOffset {
		v.found(name, base, "segment begins below the end offset %d of the previous segment", v.nextOffset)
	}
	v.checkGap(base)
	v.gaps = v.gaps || v.batches > 0 && base > v.nextOffset
	v.nextOffset = max(v.nextOffset, base)
	size := int64(0)
	err := ScanSegment(v.fs, filepath.Join(v.dir, name), func(pos int64, b record.Batch) error {
		if err := v.snapshotsTo(b.BaseOffset()); err != nil {
			return err
		}
		v.batch(name, b)
		// Snapshots may or may not reflect batches below the log start offset, so skip them.
		if b.BaseOffset() >= v.logStart {
			if e, ok := v.producers.Appended(b, 0); ok {
				aborted = append(aborted, e)
			}
		}
		if b.IsControl() {
			markers[b.LastOffset()] = true
		}
		if b.LastOffset()-base > 1<<31-1 {
			v.found(name, b.BaseOffset(), "too far from the segment's base")
		}
		largest = max(largest, b.MaxTimestamp())
		ends[pos], times[b.LastOffset()] = b.LastOffset(), largest
		size = pos + int64(len(b))
		return nil
	})
	v.previous = sealedExtent{base: base, size: size, end: v.nextOffset}
	var ce *CorruptError
	if errors.As(err, &ce) {
		v.previous.end = math.MaxInt64 // unknown, and the segment is reported already
		v.found(name, v.nextOffset, "at position %d: %v", ce.Offset, ce.Err)
	} else if err != nil {
		return err
	}
	if err := v.indexes(base, size, ends, times); err != nil {
		return err
	}
	return v.transactions(base, markers, aborted)
}

// checkGap reports the offsets that are lost between the previous segment and the one at next.
func (v *verifier) checkGap(next int64) {
	gap := v.previous
	gap.next = next
	reported := slices.Contains(v.missing, gap.end)
	if v.segments > 1 && !reported && gap.lacksBatches(v.fs, v.dir, v.logStart, v.compacted) {
		v.found(logName(gap.base), gap.end, "%s", missingRange(gap.end, next, gap.size).cause)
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
		if o := r.Offset; o <= last || o < b.BaseOffset() || o > b.LastOffset() {
			v.found(name, o, "record out of order in the batch %d-%d", b.BaseOffset(), b.LastOffset())
			break
		}
		last = r.Offset
	}
	if v.batches == 0 {
		v.firstSeen = max(b.BaseOffset(), v.logStart)
	}
	v.gaps = v.gaps || v.batches > 0 && b.BaseOffset() != v.nextOffset || b.LastOffsetDelta() != b.Count()-1
	v.batches++
	v.nextOffset = max(v.nextOffset, b.NextOffset())
}

func (v *verifier) indexes(base, size int64, ends, times map[int64]int64) error {
	name := indexName(base)
	data, err := v.read(name)
	if err != nil {
		return err
	}
	entries, err := index.ParseOffsetIndex(data, size)
	if err != nil {
		v.found(name, -1, "%v", err)
	}
	for _, e := range entries {
		if last, ok := ends[int64(e.Position)]; !ok {
			v.found(name, base+int64(e.RelativeOffset), "no batch begins at position %d", e.Position)
		} else if last > base+int64(e.RelativeOffset) {
			v.found(name, base+int64(e.RelativeOffset), "the batch at position %d ends at %d", e.Position, last)
		}
	}
	name = timeName(base)
	if data, err = v.read(name); err != nil {
		return err
	}
	// Ignore the trailing zeros of an index preallocated by Kafka.
	for len(data) >= index.TimeEntrySize &&
		bytes.Count(data[len(data)-index.TimeEntrySize:], []byte{0}) == index.TimeEntrySize {
		data = data[:len(data)-index.TimeEntrySize]
	}
	stamps, err := index.ParseTimeIndex(data)
	if err != nil {
		v.found(name, -1, "%v", err)
	}
	for _, e := range stamps {
		if t, ok := times[base+int64(e.RelativeOffset)]; !ok {
			v.found(name, base+int64(e.RelativeOffset), "no batch ends at this offset")
		} else if t > e.Timestamp {
			v.found(name, base+int64(e.RelativeOffset), "max timestamp up to this offset is %d, but the index has %d",
				t, e.Timestamp)
		}
	}
	return nil
}

// transactions compares a segment's index of aborted transactions with its markers.
func (v *verifier) transactions(base int64, markers map[int64]bool, aborted []index.TxnEntry) error {
	name := txnName(base)
	data, err := v.read(name)
	if err != nil {
		return err
	}
	entries, err := index.ParseTxnIndex(data, base)
	if err != nil {
		v.found(name, -1, "%v", err)
		return nil
	}
	if v.gaps {
		return nil // compaction may have removed markers and first records
	}
	for _, e := range entries {
		if !markers[e.LastOffset] {
			v.found(name, e.LastOffset, "no marker at the end of the aborted transaction of producer %d", e.ProducerID)
		}
	}
	for _, want := range aborted {
		if !slices.ContainsFunc(entries, func(e index.TxnEntry) bool {
			return e.ProducerID == want.ProducerID && e.FirstOffset <= want.FirstOffset &&
				e.LastOffset == want.LastOffset
		}) {
			v.found(name, want.LastOffset, "the aborted transaction of producer %d from offset %d is missing",
				want.ProducerID, want.FirstOffset)
		}
	}
	return nil
}

// read returns a file's content. A missing file counts as empty, since it can be rebuilt.
func (v *verifier) read(name string) ([]byte, error) {
	data, err := vfs.ReadFile(v.fs, filepath.Join(v.dir, name))
	if isNotExist(err) || err == io.EOF {
		return nil, nil
	}
	return data, err
}

// snapshotsTo checks the producer snapshots up to offset against the replayed state.
func (v *verifier) snapshotsTo(offset int64) error {
	for len(v.snapshots) > 0 && v.snapshots[0] <= offset {
		at := v.snapshots[0]
		v.snapshots = v.snapshots[1:]
		name := snapshotName(at)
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
		want, got := v.producers.ByID[id], p.ByID[id]
		if got == nil {
			continue
		}
		w, wok := want.LastBatch()
		g, gok := got.LastBatch()
		switch {
		case got.Epoch < want.Epoch:
			v.found(name, -1, "producer %d has epoch %d, but its batches have epoch %d", id, got.Epoch, want.Epoch)
		case got.Epoch == want.Epoch && wok &&
			(!gok || g.LastOffset < w.LastOffset ||
				!v.gaps && (g.LastOffset != w.LastOffset || g.LastSequence != w.LastSequence)):
			v.found(name,
				w.LastOffset, "producer %d has its last batch at this offset, with sequence %d; the snapshot has offset %d, sequence %d",
				id, w.LastSequence, g.LastOffset, g.LastSequence)
		case !v.gaps && want.TxnFirstOffset != got.TxnFirstOffset &&
			(got.TxnFirstOffset < 0 || got.TxnFirstOffset >= v.firstSeen):
			v.found(name, want.TxnFirstOffset,
				"producer %d has an open transaction since offset %d, the snapshot says %d (-1: none)", id,
				want.TxnFirstOffset, got.TxnFirstOffset)
		}
	}
}

// epochs checks that the checkpoint assigns each batch its leader epoch.
func (v *verifier) epochs() error {
	data, err := v.read(epoch.CheckpointName)
	if err != nil {
		return err
	}
	c, err := epoch.Parse(data)
	if err != nil {
		v.found(epoch.CheckpointName, -1, "%v", err)
		return nil
	}
	for _, e := range v.seen.Entries() {
		got, ok := c.ForOffset(e.StartOffset)
		if ok && got == e.Epoch {
			continue
		}
		if first, any := c.Earliest(); !any || !ok && e.StartOffset < first.StartOffset {
			continue // possibly below the log start offset
		}
		advice := ""
		if latest, _ := c.Latest(); latest.Epoch < e.Epoch && latest.StartOffset <= e.StartOffset {
			advice = "; this is expected after a power loss, and the node adds the epoch when it starts"
		}
		v.found(epoch.CheckpointName, e.StartOffset, "batches have leader epoch %d, the checkpoint says %v%s", e.Epoch, c,
			advice)
	}
	return nil
}

// topicID checks that a non-empty log has a valid partition.metadata.
func (v *verifier) topicID() error {
	_, err := ReadPartitionMetadata(v.fs, v.dir)
	var disk *fs.PathError
	switch {
	case err == nil || v.batches == 0:
		return nil
	case isNotExist(err):
		v.found(PartitionMetadataName, -1, "is missing")
	case errors.As(err, &disk):
		return err
	default:
		v.found(PartitionMetadataName, -1, "%v", strings.TrimPrefix(err.Error(), PartitionMetadataName+": "))
	}
	return nil
}

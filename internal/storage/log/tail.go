package log

import (
	"errors"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/storage/leaderepoch"
	"github.com/stelelog/stele/internal/storage/segment"
)

// Tail describes the end of a closed log, as recovery would find it.
type Tail struct {
	EndOffset int64
	// LastEpoch is the leader epoch of the last record, even if that was deleted, or -1 if unknown.
	LastEpoch int32
	// HighWatermark is the checkpointed high watermark, at most EndOffset, or 0 if unknown.
	HighWatermark int64
	// CommittedEpoch is the leader epoch of the last record below HighWatermark, or -1 if unknown.
	CommittedEpoch int32
	// Uncommitted lists the leader epochs that have records, but none below HighWatermark. It is empty if the high
	// watermark or the epochs are unknown.
	Uncommitted []leaderepoch.Entry
	// Remote is set if some records are only in remote storage.
	Remote bool
}

// TailReader finds the ends of the logs in a closed log directory, without modifying it.
type TailReader struct {
	fs vfs.FS
	// recoveryPoints is nil if the checkpoint is missing.
	recoveryPoints, cleanedTo, highWatermarks map[kafka.TopicPartition]int64
}

// NewTailReader reads the checkpoints of a log directory. Without them, every log is scanned from its start.
func NewTailReader(fsys vfs.FS, logDir string) TailReader {
	read := func(name string) map[kafka.TopicPartition]int64 {
		data, err := vfs.ReadFile(fsys, filepath.Join(logDir, name))
		if err != nil {
			return nil
		}
		// A malformed file yields an empty map, so that it can be told from a missing one.
		offsets := map[kafka.TopicPartition]int64{}
		if parsed, err := ParseCheckpoint(data); err == nil {
			maps.Copy(offsets, parsed)
		}
		return offsets
	}
	return TailReader{fsys, read(RecoveryPointCheckpoint), read(CleanerCheckpoint), read(HighWatermarkCheckpoint)}
}

// Read returns the tail of partition tp in dir. Like recovery, it verifies the batches from the recovery point on, and
// stops at the first one that is incomplete, corrupt or missing.
func (r TailReader) Read(dir string, tp kafka.TopicPartition) (Tail, error) {
	fsys, recoveryPoint := r.fs, r.recoveryPoints[tp]
	names, err := segment.ListFiles(fsys, dir)
	if err != nil {
		return Tail{}, err
	}
	tail := Tail{LastEpoch: -1, CommittedEpoch: -1, Remote: slices.Contains(names, remoteMarker)}
	scanned, err := r.findEnd(&tail, dir, names, tp)
	if err != nil {
		return Tail{}, err
	}
	highWatermark, known := r.highWatermarks[tp]
	tail.HighWatermark = min(max(highWatermark, 0), tail.EndOffset)
	epochs, err := leaderepoch.Read(fsys, filepath.Join(dir, leaderepoch.CheckpointName))
	if err != nil && recoveryPoint > 0 {
		return tail, nil // a missing or corrupt checkpoint leaves the epochs of flushed records unknown
	}
	for _, e := range scanned { // power loss can take the latest epochs from the checkpoint, but not their batches
		if last, ok := epochs.Latest(); !ok || e.Epoch > last.Epoch {
			if epochs, _, err = epochs.Assign(e.Epoch, e.StartOffset); err != nil {
				return Tail{}, err
			}
		}
	}
	if last, ok := epochs.ForOffset(tail.EndOffset); ok && tail.LastEpoch < 0 && tail.EndOffset > 0 {
		// The scan met no batch, as when retention has deleted them all. The checkpoint still has their last epoch.
		tail.LastEpoch = last
	}
	for _, e := range epochs.Entries() {
		if e.StartOffset < tail.HighWatermark {
			tail.CommittedEpoch = e.Epoch
		}
		if known && e.StartOffset >= highWatermark && e.StartOffset < tail.EndOffset {
			// The epoch starts above the committed records, and has at least one record.
			tail.Uncommitted = append(tail.Uncommitted, e)
		}
	}
	return tail, nil
}

// findEnd sets the end offset and last epoch of tail from the segments among names. It returns the leader epochs of the
// batches that it read.
func (r TailReader) findEnd(
	tail *Tail, dir string, names []string, tp kafka.TopicPartition,
) (scanned []leaderepoch.Entry, err error) {
	recoveryPoint := r.recoveryPoints[tp]
	var bases []int64
	for _, name := range names {
		if base, ok := segment.FileOffset(name); ok && name == segment.LogName(base) {
			bases = append(bases, base)
		}
	}
	for i, base := range bases {
		isLast := i+1 == len(bases)
		if !isLast && bases[i+1] < recoveryPoint {
			// The segment is flushed, and a later one has the last flushed batch.
			continue
		}
		tail.EndOffset = max(tail.EndOffset, base)
		err := tail.scan(r.fs, dir, base, recoveryPoint, &scanned)
		torn := errors.Is(err, segment.ErrTorn)
		if err != nil && !torn {
			return nil, err
		}
		if isLast || bases[i+1] <= recoveryPoint {
			continue // flushed segments are never truncated
		}
		// Recovery ends the log at a gap that neither compaction nor an index overflow explains; see loader.holeAfter.
		next := bases[i+1]
		unexplainedGap := next > max(tail.EndOffset, r.cleanedTo[tp]) && !overflows(tail.EndOffset, next)
		hole := r.recoveryPoints != nil && unexplainedGap
		if torn || hole {
			break
		}
	}
	return scanned, nil
}

// scan advances the tail over a segment's batches, beginning with one below from if there is any. It appends each
// new leader epoch to epochs.
func (t *Tail) scan(fsys vfs.FS, dir string, base, from int64, epochs *[]leaderepoch.Entry) error {
	f, err := fsys.OpenFile(filepath.Join(dir, segment.LogName(base)), os.O_RDONLY, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	size, err := f.Size()
	if err != nil {
		return err
	}
	s := &segment.BatchScanner{File: f, End: size, Pos: segment.PositionBelow(fsys, f, dir, base, from, size)}
	for {
		b, err := s.Next()
		if err == io.EOF {
			return nil
		}
		if err != nil {
			return err
		}
		if e := b.PartitionLeaderEpoch(); e > max(t.LastEpoch, -1) && b.BaseOffset() >= 0 {
			// The batch starts an epoch. A negative base offset is damage, which the epoch cache would reject.
			*epochs = append(*epochs, leaderepoch.Entry{Epoch: e, StartOffset: b.BaseOffset()})
		}
		t.EndOffset, t.LastEpoch = b.NextOffset(), b.PartitionLeaderEpoch()
	}
}

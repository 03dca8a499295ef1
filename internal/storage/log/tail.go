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
	Uncommitted []epoch.Entry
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
		offsets := map[kafka.TopicPartition]int64{}
		if parsed, err := parseCheckpoint(data); err == nil {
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
	names, err := fileNames(fsys, dir)
	if err != nil {
		return Tail{}, err
	}
	tail := Tail{LastEpoch: -1, CommittedEpoch: -1, Remote: slices.Contains(names, remoteMarker)}
	var bases []int64
	var scanned []epoch.Entry
	for _, name := range names {
		if base, ok := fileOffset(name); ok && name == logName(base) {
			bases = append(bases, base)
		}
	}
	for i, base := range bases {
		if i+1 < len(bases) && bases[i+1] < recoveryPoint {
			continue
		}
		tail.EndOffset = max(tail.EndOffset, base)
		err := tail.scan(fsys, dir, base, recoveryPoint, &scanned)
		if err != nil && !errors.Is(err, errTorn) {
			return Tail{}, err
		}
		if i+1 == len(bases) || bases[i+1] <= recoveryPoint {
			continue // flushed segments are never truncated
		}
		next := bases[i+1]
		hole := r.recoveryPoints != nil && next > max(tail.EndOffset, r.cleanedTo[tp]) &&
			!overflows(tail.EndOffset, next)
		if err != nil || hole { // see loader.holeAfter
			break
		}
	}
	highWatermark, known := r.highWatermarks[tp]
	tail.HighWatermark = min(max(highWatermark, 0), tail.EndOffset)
	epochs, err := epoch.Read(fsys, filepath.Join(dir, epoch.CheckpointName))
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
		tail.LastEpoch = last
	}
	for _, e := range epochs.Entries() {
		if e.StartOffset < tail.HighWatermark {
			tail.CommittedEpoch = e.Epoch
		}
		if known && e.StartOffset >= highWatermark && e.StartOffset < tail.EndOffset {
			tail.Uncommitted = append(tail.Uncommitted, e)
		}
	}
	return tail, nil
}

// scan advances the tail over a segment's batches, beginning with one below from if there is any. It appends each
// new leader epoch to epochs.
func (t *Tail) scan(fsys vfs.FS, dir string, base, from int64, epochs *[]epoch.Entry) error {
	f, err := fsys.OpenFile(filepath.Join(dir, logName(base)), os.O_RDONLY, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	size, err := f.Size()
	if err != nil {
		return err
	}
	s := &batchScanner{file: f, end: size, pos: positionBelow(fsys, f, dir, base, from, size)}
	for {
		b, err := s.next()
		if err == io.EOF {
			return nil
		}
		if err != nil {
			return err
		}
		if e := b.PartitionLeaderEpoch(); e > max(t.LastEpoch, -1) && b.BaseOffset() >= 0 {
			*epochs = append(*epochs, epoch.Entry{Epoch: e, StartOffset: b.BaseOffset()})
		}
		t.EndOffset, t.LastEpoch = b.NextOffset(), b.PartitionLeaderEpoch()
	}
}

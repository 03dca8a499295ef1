package log

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"

	"github.com/stelelog/stele/internal/epoch"
	"github.com/stelelog/stele/internal/vfs"
)

// Tail describes the end of a closed log, as recovery would find it.
type Tail struct {
	EndOffset int64
	// LastEpoch is the leader epoch of the last record, even if that was deleted, or -1 if unknown.
	LastEpoch int32
	// Remote is set if some records are only in remote storage.
	Remote bool
}

// ReadTail finds the end of a closed partition directory without modifying it. It verifies the batches from
// recoveryPoint on, and stops at the first incomplete or corrupt one.
func ReadTail(fsys vfs.FS, dir string, recoveryPoint int64) (Tail, error) {
	names, err := fileNames(fsys, dir)
	if err != nil {
		return Tail{}, err
	}
	tail := Tail{LastEpoch: -1, Remote: slices.Contains(names, remoteMarker)}
	var bases []int64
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
		if err := tail.scan(fsys, dir, base, recoveryPoint); errors.Is(err, errTorn) {
			break
		} else if err != nil {
			return Tail{}, err
		}
	}
	if tail.LastEpoch >= 0 {
		return tail, nil
	}
	// A missing or corrupt checkpoint leaves the epoch unknown.
	if epochs, err := epoch.Read(fsys, filepath.Join(dir, epoch.CheckpointName)); err == nil && tail.EndOffset > 0 {
		if last, ok := epochs.ForOffset(tail.EndOffset); ok {
			tail.LastEpoch = last
		}
	}
	return tail, nil
}

// scan advances the tail over a segment's batches, beginning with one below from if there is any.
func (t *Tail) scan(fsys vfs.FS, dir string, base, from int64) error {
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
		t.EndOffset, t.LastEpoch = b.NextOffset(), b.PartitionLeaderEpoch()
	}
}

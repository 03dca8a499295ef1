package fsck

import (
	"errors"
	"io"
	"os"
	"path/filepath"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/storage/segment"
)

// ScanPartition calls fn for each batch of a closed partition directory, in order, without modifying it. The batch is
// valid only during the call. The scan stops at the first corrupt batch, which torn locates. It skips .deleted,
// .cleaned and .swap files.
func ScanPartition(fsys vfs.FS, dir string, fn func(record.Batch) error) (torn *log.CorruptError, err error) {
	names, err := segment.ListFiles(fsys, dir)
	if err != nil {
		return nil, err
	}
	for _, name := range names {
		if base, ok := segment.FileOffset(name); !ok || name != segment.LogName(base) {
			continue
		}
		err := ScanSegment(fsys, filepath.Join(dir, name), func(_ int64, b record.Batch) error { return fn(b) })
		if errors.As(err, &torn) {
			return torn, nil
		}
		if err != nil {
			return nil, err
		}
	}
	return nil, nil
}

// ScanSegment calls fn with each batch of a segment file and its position. The batch is valid only during the call. It
// stops at the first error; an invalid batch yields a *log.CorruptError whose Offset is the byte position.
func ScanSegment(fsys vfs.FS, path string, fn func(pos int64, b record.Batch) error) error {
	f, err := fsys.OpenFile(path, os.O_RDONLY, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	size, err := f.Size()
	if err != nil {
		return err
	}
	s := &segment.BatchScanner{File: f, End: size}
	for {
		pos := s.Pos
		b, err := s.Next()
		switch {
		case err == io.EOF:
			return nil
		case errors.Is(err, segment.ErrTorn):
			return &log.CorruptError{Segment: path, Offset: pos, Err: err}
		case err != nil:
			return err
		}
		if err := fn(pos, b); err != nil {
			return err
		}
	}
}

package log

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/index"
	"github.com/stelelog/stele/internal/storage/producer"
)

// ScanPartition calls fn for each batch of a closed partition directory, in order, without modifying it. The batch is
// valid only during the call. The scan stops at the first corrupt batch, which torn locates. It skips .deleted,
// .cleaned and .swap files.
func ScanPartition(fsys vfs.FS, dir string, fn func(record.Batch) error) (torn *CorruptError, err error) {
	names, err := fileNames(fsys, dir)
	if err != nil {
		return nil, err
	}
	for _, name := range names {
		if base, ok := fileOffset(name); !ok || name != logName(base) {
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

// OpenTransaction is a transaction with records in a partition but no end marker.
type OpenTransaction struct {
	ProducerID  int64
	FirstOffset int64
}

// OpenTransactions returns the ongoing transactions of a closed partition directory, sorted by first offset. It reads
// the latest producer snapshot and the batch headers after it, and modifies nothing.
func OpenTransactions(fsys vfs.FS, dir string) ([]OpenTransaction, error) {
	names, err := fileNames(fsys, dir)
	if err != nil {
		return nil, err
	}
	var p producer.Table
	from := int64(0)
	for _, name := range slices.Backward(names) {
		at := snapshotOffset(name)
		if at < 0 {
			continue
		}
		data, err := vfs.ReadFile(fsys, filepath.Join(dir, name))
		if err != nil {
			return nil, err
		}
		if found, err := producer.ParseSnapshot(data); err == nil {
			p, from = found, at
			break
		}
	}
	var bases []int64
	for _, name := range names {
		if base, ok := fileOffset(name); ok && strings.HasSuffix(name, ".log") && name == logName(base) {
			bases = append(bases, base)
		}
	}
	for i, base := range bases {
		if i+1 < len(bases) && bases[i+1] <= from {
			continue
		}
		if err := feedProducers(fsys, dir, base, from, &p); err != nil {
			return nil, err
		}
	}
	var open []OpenTransaction
	for _, t := range p.Open {
		open = append(open, OpenTransaction{t.ProducerID, t.First})
	}
	return open, nil
}

// feedProducers applies a segment's batches at or above from to p. If the index is corrupt, it scans the whole segment.
func feedProducers(fsys vfs.FS, dir string, base, from int64, p *producer.Table) error {
	f, err := fsys.OpenFile(filepath.Join(dir, logName(base)), os.O_RDONLY, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	size, err := f.Size()
	if err != nil {
		return err
	}
	start := positionBelow(fsys, f, dir, base, from, size)
	r := newHeaderReader(f, size)
	defer r.close()
	for pos := start; ; {
		b, err := r.header(pos)
		if err == io.EOF || errors.Is(err, errTorn) {
			return nil // recovery will truncate a torn tail
		}
		if err != nil {
			return err
		}
		length := int64(b.Length())
		if b.LastOffset() >= from && b.HasProducerID() {
			if b.IsControl() {
				if b, err = readBatch(f, pos, int(length), nil); err != nil {
					return err
				}
			}
			p.Appended(b, 0)
		}
		pos += length
	}
}

// positionBelow returns the last indexed position below offset in the segment f, or 0 if the index is unusable.
func positionBelow(fsys vfs.FS, f vfs.File, dir string, base, offset, size int64) int64 {
	start := int64(0)
	if data, err := vfs.ReadFile(fsys, filepath.Join(dir, indexName(base))); err == nil {
		if entries, err := index.ParseOffsetIndex(data, size); err == nil {
			for _, e := range entries {
				if base+int64(e.RelativeOffset) < offset {
					start = int64(e.Position)
				}
			}
		}
	}
	if start > 0 && !wholeBatchAt(f, start, size) {
		return 0
	}
	return start
}

// wholeBatchAt reports whether a valid batch starts at pos.
func wholeBatchAt(f vfs.File, pos, size int64) bool {
	r := newHeaderReader(f, size)
	defer r.close()
	header, err := r.header(pos)
	if err != nil {
		return false
	}
	b, err := readBatch(f, pos, header.Length(), nil)
	return err == nil && b.VerifyCRC() == nil
}

// ParseCheckpoint decodes an offset checkpoint file.
func ParseCheckpoint(data []byte) (map[kafka.TopicPartition]int64, error) {
	return parseCheckpoint(data)
}

// ParsePartitionDir parses a partition directory name. It returns false for invalid names and for -delete, -stray and
// -future directories.
func ParsePartitionDir(name string) (tp kafka.TopicPartition, ok bool) {
	tp, suffix, ok := parseDirName(name)
	return tp, ok && suffix == ""
}

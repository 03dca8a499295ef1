package log

import (
	"errors"
	"fmt"
	"io"
	"math"
	"os"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/index"
	"github.com/stelelog/stele/internal/storage/segment"
)

// overflowError reports a segment whose relative offsets overflow int32. Old Kafka versions could write such segments.
type overflowError struct {
	base, offset int64
}

func (e *overflowError) Error() string {
	return fmt.Sprintf("segment %s holds offset %d, too far from its base", segment.LogName(e.base), e.offset)
}

// overflows reports whether last, relative to base, overflows int32.
func overflows(base, last int64) bool { return last-base > math.MaxInt32 }

// split rewrites a segment with offset overflow as several segments, using the cleaner's crash-safe swap. It runs
// during Open.
func (l *Log) split(base int64) error {
	old, err := l.o.FS.OpenFile(l.path(segment.LogName(base)), os.O_RDONLY, 0)
	if err != nil {
		return err
	}
	defer old.Close()
	size, err := old.Size()
	if err != nil {
		return err
	}
	info, err := l.o.FS.Stat(l.path(segment.LogName(base)))
	if err != nil {
		return err
	}
	txns, _, err := l.readTxnIndex(base) // Open rebuilds a corrupt index
	if err != nil {
		return err
	}
	w := &cleanedWriter{l: l, dir: l.o.Dir, limit: math.MaxInt32}
	defer w.close()
	if err := w.copySplit(old, base, size, txns); err != nil {
		return err
	}
	if err := w.finish(info.ModTime()); err != nil {
		return err
	}
	// The original is about to be deleted, so every byte of it must have been copied.
	total, err := totalFileSize(w.done)
	if err != nil {
		return err
	}
	if total != size {
		return &CorruptError{
			Dir: l.o.Dir, Segment: segment.LogName(base), Offset: base,
			Err: fmt.Errorf("splitting changed the size from %d to %d bytes", size, total),
		}
	}
	if err := l.commitSwap(w.done); err != nil {
		return err
	}
	if err := l.retireReplaced([]*logSegment{{base: base}}); err != nil {
		return err
	}
	if err := l.completeSwap(w.done); err != nil {
		return err
	}
	l.event(Event{
		Kind: EventRebuilt, From: base, To: w.done[len(w.done)-1].base, Bytes: size,
		Cause: fmt.Sprintf("%s split into %d segments because of offset overflow", segment.LogName(base), len(w.done)),
	})
	return nil
}

func totalFileSize(segs []*logSegment) (total int64, err error) {
	for _, seg := range segs {
		size, err := seg.file.Size()
		if err != nil {
			return 0, err
		}
		total += size
	}
	return total, nil
}

// copySplit copies the segment at base, and starts a new one wherever the relative offsets would overflow. txns is its
// transaction index.
func (w *cleanedWriter) copySplit(old vfs.File, base, size int64, txns []index.TxnEntry) error {
	abortedAt := map[int64]index.TxnEntry{} // by the offset of the marker
	for _, e := range txns {
		abortedAt[e.LastOffset] = e
	}
	batches := &segment.BatchScanner{File: old, End: size}
	for {
		b, err := batches.Next()
		switch {
		case err == io.EOF:
			return nil
		case errors.Is(err, segment.ErrTorn) && w.cur != nil:
			// Keep the corrupt tail; recovery decides whether to truncate it.
			return w.copyRest(old, batches.Pos, size)
		case err != nil:
			return err
		}
		if w.cur == nil || overflows(w.cur.base, b.LastOffset()) {
			if err := w.next(w.splitBase(base, b)); err != nil {
				return err
			}
		}
		entry, indexed := abortedAt[b.LastOffset()]
		if err := w.add(b, entry, indexed); err != nil {
			return err
		}
	}
}

// splitBase returns the base offset of a new segment that starts with b. base is that of the original segment.
func (w *cleanedWriter) splitBase(base int64, b record.Batch) int64 {
	// Keep segments contiguous, as nextBase does, so that recovery sees no gap.
	contiguous := base
	if w.cur != nil {
		contiguous = w.state.end
	}
	if overflows(contiguous, b.LastOffset()) {
		// The gap before b is itself too wide for one segment.
		return b.BaseOffset()
	}
	return contiguous
}

// copyRest appends the bytes [from, to) of f to the segment that is being written.
func (w *cleanedWriter) copyRest(f io.ReaderAt, from, to int64) error {
	if err := w.flush(); err != nil {
		return err
	}
	buf := make([]byte, min(to-from, cleanedBufSize))
	for from < to {
		n, err := f.ReadAt(buf[:min(int64(len(buf)), to-from)], from)
		if n == 0 && err != nil {
			return err
		}
		if _, err := w.cur.file.WriteAt(buf[:n], w.at); err != nil {
			return err
		}
		from += int64(n)
		w.at += int64(n)
	}
	return nil
}

package segment

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"sync"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/index"
)

// ErrTorn reports an incomplete or corrupt batch.
var ErrTorn = errors.New("incomplete or corrupt batch")

const headerBufSize = 4096

var headerBufs = sync.Pool{New: func() any { b := make([]byte, headerBufSize); return &b }}

// HeaderReader reads batch headers through a pooled buffer, which Close releases. It is not safe for concurrent use.
type HeaderReader struct {
	file vfs.File
	end  int64
	buf  *[]byte
	at   int64 // position of the buffer's first byte
	n    int   // bytes in the buffer
}

// NewHeaderReader returns a reader of the first end bytes of f.
func NewHeaderReader(f vfs.File, end int64) *HeaderReader {
	return &HeaderReader{file: f, end: end, buf: headerBufs.Get().(*[]byte)}
}

// Close releases the buffer. It does not close the file.
func (r *HeaderReader) Close() { headerBufs.Put(r.buf) }

// Header returns only the header of the batch at pos, valid until the next call. It returns io.EOF at the end, ErrTorn
// for an invalid batch, or an I/O error.
func (r *HeaderReader) Header(pos int64) (record.Batch, error) {
	if pos >= r.end {
		return nil, io.EOF
	}
	if r.end-pos < record.HeaderSize {
		// The segment ends inside a header.
		return nil, ErrTorn
	}
	buffered := pos >= r.at && pos+record.HeaderSize <= r.at+int64(r.n)
	if !buffered {
		want := min(int64(len(*r.buf)), r.end-pos)
		n, err := r.file.ReadAt((*r.buf)[:want], pos)
		if err != nil && err != io.EOF {
			return nil, err
		}
		if n < record.HeaderSize {
			// The file is shorter than the segment's state says.
			return nil, ErrTorn
		}
		r.at, r.n = pos, n
	}
	b := record.Batch((*r.buf)[pos-r.at:][:record.HeaderSize])
	// Without the records the CRC cannot be checked. These checks keep a caller from looping or leaving the segment.
	lengthPlausible := b.Length() >= record.HeaderSize && pos+int64(b.Length()) <= r.end
	if b.Magic() != record.Magic || !lengthPlausible || b.LastOffsetDelta() < 0 {
		return nil, ErrTorn
	}
	return b, nil
}

// ReadBatch reads a whole batch of size bytes into buf, which grows if needed.
func ReadBatch(f vfs.File, pos int64, size int, buf []byte) (record.Batch, error) {
	if cap(buf) < size {
		buf = make([]byte, size)
	}
	buf = buf[:size]
	if n, err := f.ReadAt(buf, pos); n < size {
		if err == nil || err == io.EOF {
			// The caller has the size from a header, so a short file is an error and not the end.
			err = io.ErrUnexpectedEOF
		}
		return nil, err
	}
	return record.Batch(buf), nil
}

const (
	// ScanBufSize is the number of bytes that a sequential scan reads at once.
	ScanBufSize = 256 << 10
	// lengthPosition is the position of the length field in a batch.
	lengthPosition = 8
)

// BatchScanner reads whole batches in sequence, checking size, magic and CRC.
type BatchScanner struct {
	File vfs.File
	End  int64 // position at which the batches end
	Pos  int64 // position of the next batch
	// Buf is created on first use. It may be set to the Buf of an earlier scanner, to avoid that allocation.
	Buf []byte
	// Buf[head:tail] has the bytes from Pos on that were already read.
	head, tail int
}

// Next returns the next batch, valid until the next call. It returns io.EOF at the end, a wrapped ErrTorn for an
// invalid batch, or an I/O error.
func (s *BatchScanner) Next() (record.Batch, error) {
	if s.Pos >= s.End {
		return nil, io.EOF
	}
	if err := s.fill(record.HeaderSize); err != nil {
		return nil, err
	}
	header := record.Batch(s.Buf[s.head:s.tail])
	length := int64(int32(binary.BigEndian.Uint32(header[lengthPosition:]))) + record.LogOverhead
	// The length is checked before it is used to size the buffer.
	if length < record.HeaderSize || length > s.End-s.Pos {
		return nil, fmt.Errorf("%w: length is %d bytes, %d left", ErrTorn, length, s.End-s.Pos)
	}
	// The CRC does not cover the magic byte, and other versions have another layout.
	if header.Magic() != record.Magic {
		return nil, fmt.Errorf("%w: magic %d", ErrTorn, header.Magic())
	}
	if err := s.fill(int(length)); err != nil {
		return nil, err
	}
	b := record.Batch(s.Buf[s.head : s.head+int(length) : s.head+int(length)])
	if err := b.VerifyCRC(); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrTorn, err)
	}
	s.head += int(length)
	s.Pos += length
	return b, nil
}

// Peek returns the header of the next batch, unchecked, or nil at the end. It keeps the last batch valid.
func (s *BatchScanner) Peek() (record.Batch, error) {
	if s.tail-s.head >= record.HeaderSize {
		return s.Buf[s.head : s.head+record.HeaderSize], nil
	}
	// Filling the buffer would overwrite the last batch.
	header := make(record.Batch, record.HeaderSize)
	if n, err := s.File.ReadAt(header, s.Pos); n < len(header) {
		if err == io.EOF {
			err = nil
		}
		return nil, err
	}
	return header, nil
}

// fill buffers at least n bytes from pos.
func (s *BatchScanner) fill(n int) error {
	if s.tail-s.head >= n {
		return nil
	}
	if s.End-s.Pos < int64(n) {
		return fmt.Errorf("%w: %d bytes left", ErrTorn, s.End-s.Pos)
	}
	if len(s.Buf) < n || s.Buf == nil {
		// The buffer is created on first use, and grows only for a batch that is larger than it.
		buf := make([]byte, max(n, int(min(ScanBufSize, s.End-s.Pos))))
		s.tail = copy(buf, s.Buf[s.head:s.tail])
		s.Buf, s.head = buf, 0
	} else {
		s.tail = copy(s.Buf, s.Buf[s.head:s.tail])
		s.head = 0
	}
	want := min(int64(len(s.Buf)-s.tail), s.End-s.Pos-int64(s.tail))
	m, err := s.File.ReadAt(s.Buf[s.tail:s.tail+int(want)], s.Pos+int64(s.tail))
	s.tail += m
	if err != nil && err != io.EOF {
		return err
	}
	if s.tail < n {
		return fmt.Errorf("%w: file ends early", ErrTorn)
	}
	return nil
}

// PositionBelow returns the last indexed position below offset in the segment f, or 0 if the index is unusable.
func PositionBelow(fsys vfs.FS, f vfs.File, dir string, base, offset, size int64) int64 {
	start := int64(0)
	if data, err := vfs.ReadFile(fsys, filepath.Join(dir, IndexName(base))); err == nil {
		if entries, err := index.ParseOffsetIndex(data, size); err == nil {
			for _, e := range entries {
				if base+int64(e.RelativeOffset) < offset {
					start = int64(e.Position)
				}
			}
		}
	}
	if start > 0 && !wholeBatchAt(f, start, size) {
		// The index has no checksum. A wrong position would look like a torn tail, and hide the batches after it.
		return 0
	}
	return start
}

// wholeBatchAt reports whether a valid batch starts at pos.
func wholeBatchAt(f vfs.File, pos, size int64) bool {
	r := NewHeaderReader(f, size)
	defer r.Close()
	header, err := r.Header(pos)
	if err != nil {
		return false
	}
	b, err := ReadBatch(f, pos, header.Length(), nil)
	return err == nil && b.VerifyCRC() == nil
}

package wire

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
)

// DefaultMaxFrame is the largest frame, in bytes, that a reader accepts if no setting gives a limit.
const DefaultMaxFrame = 104857600

// FrameSizeBytes is the length of a frame's size prefix.
const FrameSizeBytes = 4

// minFrame is the minimum request size: API key, version and correlation ID.
const minFrame = 8

// firstRead caps a frame's initial buffer. It grows only as data arrives, so a large size prefix alone costs little.
const firstRead = 256 << 10

// FrameSizeError reports an invalid frame size. The frame was not consumed, so the connection must be closed.
type FrameSizeError struct {
	Size int32 // declared size; may be negative
	Max  int   // maximum accepted size
}

func (e *FrameSizeError) Error() string {
	if e.Size >= 0 && int(e.Size) <= e.Max {
		return fmt.Sprintf("frame of %d bytes is too short to hold a request", e.Size)
	}
	return fmt.Sprintf("frame size %d is not between 0 and the limit of %d bytes", e.Size, e.Max)
}

// ParseFrameSize decodes a request's four-byte size prefix. It returns *FrameSizeError if the size is too small for a
// header or exceeds max.
func ParseFrameSize(b []byte, max int) (int, error) {
	size := int32(binary.BigEndian.Uint32(b))
	if size < minFrame || int(size) > max {
		return 0, &FrameSizeError{Size: size, Max: max}
	}
	return int(size), nil
}

// ReadFrame reads one response frame of at most max bytes. It returns io.EOF between frames and io.ErrUnexpectedEOF
// inside one.
func ReadFrame(r io.Reader, max int) (*Buffer, error) {
	var head [FrameSizeBytes]byte
	if _, err := io.ReadFull(r, head[:]); err != nil {
		return nil, err
	}
	size := int32(binary.BigEndian.Uint32(head[:]))
	if size < 4 || int(size) > max {
		return nil, &FrameSizeError{Size: size, Max: max}
	}
	return ReadBody(r, int(size))
}

// ReadBody reads exactly n bytes. Beyond firstRead, its buffer is at most eight times the bytes received. It returns
// io.ErrUnexpectedEOF if the stream ends early.
func ReadBody(r io.Reader, n int) (*Buffer, error) {
	buf := NewBuffer(min(n, firstRead))
	for len(buf.B) < n {
		if len(buf.B) == cap(buf.B) {
			grown := NewBuffer(min(n, 8*cap(buf.B)))
			grown.B = append(grown.B, buf.B...)
			buf.Release()
			buf = grown
		}
		have := len(buf.B)
		part := buf.B[have:min(n, cap(buf.B))]
		m, err := r.Read(part)
		buf.B = buf.B[:have+m]
		if err != nil && len(buf.B) < n {
			buf.Release()
			if errors.Is(err, io.EOF) {
				err = io.ErrUnexpectedEOF
			}
			return nil, err
		}
	}
	return buf, nil
}

// AppendFrame appends a size prefix and the body that fill appends.
func AppendFrame(dst []byte, fill func([]byte) []byte) []byte {
	start := len(dst)
	dst = append(dst, 0, 0, 0, 0)
	dst = fill(dst)
	binary.BigEndian.PutUint32(dst[start:], uint32(len(dst)-start-FrameSizeBytes))
	return dst
}

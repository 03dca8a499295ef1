package record

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"sync"

	"github.com/klauspost/compress/snappy"
)

// Clients send snappy either in snappy-java's stream format (a header, then length-prefixed blocks) or as one raw
// block. The first eight bytes distinguish them. This package writes the stream format.

const (
	snappyMagic      = "\x82SNAPPY\x00"
	snappyHeaderSize = 16
	snappyVersion    = 1
	snappyChunk      = 32 << 10 // uncompressed bytes per written chunk
)

var errSnappy = errors.New("snappy: corrupt block")

type snappyReader struct {
	blockReader
	in     []byte
	framed bool
	done   bool // the raw block has been decoded
	max    int64
	buf    []byte
	permit memoryPermit
}

var snappyReaders = sync.Pool{New: func() any { return new(snappyReader) }}

func (r *snappyReader) reset(payload []byte, max int64) {
	r.in, r.max, r.done = payload, max, false
	r.framed = len(payload) >= len(snappyMagic) && string(payload[:len(snappyMagic)]) == snappyMagic
	if r.framed {
		r.err = r.header()
	}
}

// header validates and skips a stream header.
func (r *snappyReader) header() error {
	if len(r.in) < snappyHeaderSize || string(r.in[:len(snappyMagic)]) != snappyMagic {
		return errors.New("snappy: corrupt stream header")
	}
	if v := int32(binary.BigEndian.Uint32(r.in[8:])); v < snappyVersion {
		return fmt.Errorf("snappy: stream version %d", v)
	}
	r.in = r.in[snappyHeaderSize:]
	return nil
}

func (r *snappyReader) Read(p []byte) (int, error) { return r.read(p, r.next) }

func (r *snappyReader) next() ([]byte, error) {
	if !r.framed {
		if r.done {
			return nil, io.EOF
		}
		r.done = true
		return r.decode(r.in)
	}
	if len(r.in) == 0 {
		return nil, io.EOF
	}
	if len(r.in) < 4 {
		return nil, io.ErrUnexpectedEOF
	}
	if string(r.in[:4]) == snappyMagic[:4] { // concatenated streams
		return nil, r.header()
	}
	size := int32(binary.BigEndian.Uint32(r.in))
	if size < 0 || int(size) > len(r.in)-4 {
		return nil, fmt.Errorf("snappy: chunk of %d bytes, %d left", size, len(r.in)-4)
	}
	block := r.in[4 : 4+size]
	r.in = r.in[4+size:]
	return r.decode(block)
}

func (r *snappyReader) decode(block []byte) ([]byte, error) {
	size, err := checkSnappy(block)
	if err != nil {
		return nil, err
	}
	if int64(size) > r.max {
		return nil, errTooMuchData
	}
	r.permit.acquire(uint64(size))
	r.buf = grow(r.buf, size)
	return snappy.Decode(r.buf, block)
}

func (r *snappyReader) release() {
	if cap(r.buf) > maxPooledBlock {
		r.buf = nil
	}
	r.permit.release()
	*r = snappyReader{buf: r.buf}
	snappyReaders.Put(r)
}

// checkSnappy validates a block without decoding it and returns its output size, which is then safe to allocate. It
// also rejects copy offset 0, which the Go library accepts as an extension but other decoders do not.
func checkSnappy(b []byte) (int, error) {
	size, n := binary.Uvarint(b)
	if n <= 0 || size > 1<<32-1 {
		return 0, errSnappy
	}
	b = b[n:]
	produced := uint64(0)
	for len(b) > 0 {
		tag := b[0]
		b = b[1:]
		length := uint64(tag>>2) + 1
		var offset uint64
		extra := 0 // operand bytes after the tag
		switch tag & 3 {
		case 0:
			if length > 60 {
				extra = int(length) - 60
			}
		case 1:
			extra = 1
		case 2:
			extra = 2
		case 3:
			extra = 4
		}
		if len(b) < extra {
			return 0, errSnappy
		}
		var operand uint64
		for i := range extra {
			operand |= uint64(b[i]) << (8 * i)
		}
		b = b[extra:]
		switch tag & 3 {
		case 0:
			if extra > 0 {
				length = operand + 1
			}
			if length > uint64(len(b)) {
				return 0, errSnappy
			}
			b = b[length:]
		case 1:
			length = uint64(tag>>2&7) + 4
			offset = uint64(tag>>5)<<8 | operand
		default:
			offset = operand
		}
		if tag&3 != 0 && (offset == 0 || offset > produced) {
			return 0, errSnappy
		}
		produced += length
		if produced > size {
			return 0, errSnappy
		}
	}
	if produced != size {
		return 0, errSnappy
	}
	return int(size), nil
}

type snappyWriter struct {
	out   *outBuf
	in    []byte // pending input, less than a chunk
	block []byte
}

var snappyWriters = sync.Pool{New: func() any { return new(snappyWriter) }}

func (w *snappyWriter) reset(out *outBuf) error {
	w.out, w.in = out, w.in[:0]
	header := [snappyHeaderSize]byte{11: snappyVersion, 15: snappyVersion}
	copy(header[:], snappyMagic)
	_, err := out.Write(header[:])
	return err
}

func (w *snappyWriter) Write(p []byte) (int, error) {
	return chunk(p, &w.in, snappyChunk, w.flush)
}

func (w *snappyWriter) flush() error {
	w.block = snappy.Encode(w.block[:cap(w.block)], w.in)
	w.in = w.in[:0]
	var size [4]byte
	binary.BigEndian.PutUint32(size[:], uint32(len(w.block)))
	if _, err := w.out.Write(size[:]); err != nil {
		return err
	}
	_, err := w.out.Write(w.block)
	return err
}

func (w *snappyWriter) Close() error {
	if len(w.in) == 0 {
		return nil
	}
	return w.flush()
}

func (w *snappyWriter) release() {
	w.out = nil
	snappyWriters.Put(w)
}

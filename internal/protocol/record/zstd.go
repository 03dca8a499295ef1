package record

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math/bits"
	"sync"

	"github.com/klauspost/compress/zstd"
)

const (
	zstdMagic         = 0xfd2fb528
	zstdSkippable     = 0x184d2a50 // first of 16 skippable frame magics
	zstdSkippableMask = 0xfffffff0
	zstdMaxBlock      = 128 << 10

	// zstdMaxWindow is the largest accepted window: libzstd's default limit, and the window of level 22.
	zstdMaxWindow = 128 << 20
	// zstdMaxPooledWindow is the largest window of a decoder that is returned to the pool. It covers levels up to 19.
	zstdMaxPooledWindow = 8 << 20
	// zstdWrittenWindow matches Kafka's default level, so that consumers need no extra memory.
	zstdWrittenWindow = 2 << 20
)

var (
	errZstd           = errors.New("zstd: corrupt frame")
	errZstdDictionary = errors.New("zstd: dictionaries are not supported")
)

// zstdFrame holds the information in a frame's headers.
type zstdFrame struct {
	size     int    // compressed size in bytes
	windowAt int    // position of the window descriptor, or 0
	window   uint64 // declared window size
	bound    uint64 // upper bound on the decompressed size
}

// scanZstd parses the frame and block headers at the start of b. The library allocates the declared window up front, so
// a tiny frame could cost 128 MiB; the computed bound lets the caller shrink the window.
func scanZstd(b []byte) (f zstdFrame, err error) {
	if len(b) < 5 {
		return f, io.ErrUnexpectedEOF
	}
	descriptor := b[4]
	if descriptor&0x08 != 0 {
		return f, errZstd
	}
	single := descriptor&0x20 != 0
	at := 5
	if !single {
		if len(b) < at+1 {
			return f, io.ErrUnexpectedEOF
		}
		base := uint64(1) << (10 + b[at]>>3)
		f.window = base + base/8*uint64(b[at]&7)
		f.windowAt = at
		at++
	}
	dictSize := [4]int{0, 1, 2, 4}[descriptor&3]
	sizeSize := [4]int{0, 2, 4, 8}[descriptor>>6]
	if single && sizeSize == 0 {
		sizeSize = 1
	}
	if len(b) < at+dictSize+sizeSize {
		return f, io.ErrUnexpectedEOF
	}
	if littleEndian(b[at:at+dictSize]) != 0 {
		return f, errZstdDictionary
	}
	at += dictSize
	contentSize := littleEndian(b[at : at+sizeSize])
	if sizeSize == 2 {
		contentSize += 256
	}
	at += sizeSize
	for last := false; !last; {
		if len(b) < at+3 {
			return f, io.ErrUnexpectedEOF
		}
		head := littleEndian(b[at : at+3])
		at += 3
		last = head&1 != 0
		size := head >> 3
		stored := size
		if size > zstdMaxBlock {
			return f, errZstd
		}
		switch head >> 1 & 3 {
		case 1:
			stored = 1
		case 2:
			size = zstdMaxBlock
		case 3:
			return f, errZstd
		}
		if uint64(len(b)-at) < stored {
			return f, io.ErrUnexpectedEOF
		}
		at += int(stored)
		f.bound += size
	}
	if descriptor&0x04 != 0 {
		if len(b) < at+4 {
			return f, io.ErrUnexpectedEOF
		}
		at += 4
	}
	if sizeSize > 0 && contentSize > f.bound {
		return f, errZstd
	}
	if single {
		f.window = contentSize
	}
	if f.window > zstdMaxWindow {
		return f, fmt.Errorf("zstd: window of %d bytes, at most %d are supported", f.window, zstdMaxWindow)
	}
	f.size = at
	return f, nil
}

func littleEndian(b []byte) (v uint64) {
	for i, c := range b {
		v |= uint64(c) << (8 * i)
	}
	return v
}

// zstdReader decodes frame by frame.
type zstdReader struct {
	dec    *zstd.Decoder
	in     []byte // unread frames
	frame  patchedReader
	open   bool // dec is inside a frame
	large  bool // dec is too large to pool
	permit memoryPermit
	err    error
}

var zstdReaders = sync.Pool{New: func() any {
	dec, err := zstd.NewReader(nil, zstd.WithDecoderConcurrency(1), zstd.WithDecoderLowmem(true),
		zstd.WithDecoderMaxWindow(zstdMaxWindow))
	if err != nil {
		panic(fmt.Sprintf("zstd decoder: %v", err)) // unreachable: the options are constant
	}
	return &zstdReader{dec: dec}
}}

func (r *zstdReader) reset(payload []byte, _ int64) {
	r.in, r.open, r.err = payload, false, nil
	if len(payload) == 0 {
		r.err = io.ErrUnexpectedEOF
	}
}

func (r *zstdReader) Read(p []byte) (int, error) {
	for {
		if r.err != nil {
			return 0, r.err
		}
		if !r.open {
			r.err = r.next()
			continue
		}
		n, err := r.dec.Read(p)
		if err == io.EOF {
			r.open = false
		} else if err != nil {
			r.err = err
		}
		if n > 0 {
			return n, nil
		}
	}
}

// next begins the next frame.
func (r *zstdReader) next() error {
	if len(r.in) == 0 {
		return io.EOF
	}
	if len(r.in) < 8 {
		return io.ErrUnexpectedEOF
	}
	magic := binary.LittleEndian.Uint32(r.in)
	if magic&zstdSkippableMask == zstdSkippable {
		size := uint64(binary.LittleEndian.Uint32(r.in[4:]))
		if uint64(len(r.in)-8) < size {
			return io.ErrUnexpectedEOF
		}
		r.in = r.in[8+size:]
		return nil
	}
	if magic != zstdMagic {
		return fmt.Errorf("zstd: magic %08x", magic)
	}
	f, err := scanZstd(r.in)
	if err != nil {
		return err
	}
	r.frame = patchedReader{b: r.in[:f.size], patchAt: -1}
	if f.windowAt > 0 && f.bound < f.window {
		// Shrink the window to the maximum output size. The result is identical and needs less memory.
		exponent := max(bits.Len64(max(f.bound, 1)-1), 10)
		f.window = min(f.window, 1<<exponent)
		if f.window == 1<<exponent {
			r.frame.patchAt, r.frame.patch = f.windowAt, byte(exponent-10)<<3
		}
	}
	r.large = r.large || f.window > zstdMaxPooledWindow
	r.permit.acquire(f.window)
	r.in = r.in[f.size:]
	r.open = true
	return r.dec.Reset(&r.frame)
}

func (r *zstdReader) release() {
	r.in, r.frame = nil, patchedReader{}
	if r.large || r.dec.Reset(nil) != nil {
		r.dec.Close()
		r.permit.release()
		return
	}
	r.permit.release()
	zstdReaders.Put(r)
}

// patchedReader reads b with one byte replaced, without modifying b.
type patchedReader struct {
	b       []byte
	at      int
	patchAt int // -1: none
	patch   byte
}

func (r *patchedReader) Read(p []byte) (int, error) {
	if r.at == len(r.b) {
		return 0, io.EOF
	}
	n := copy(p, r.b[r.at:])
	if i := r.patchAt - r.at; i >= 0 && i < n {
		p[i] = r.patch
	}
	r.at += n
	return n, nil
}

type zstdWriter struct {
	*zstd.Encoder
	level zstd.EncoderLevel
}

// zstdWriters has a pool for each of the library's levels that is used.
var zstdWriters [zstd.SpeedBestCompression + 1]sync.Pool

func acquireZstdWriter(level int) *zstdWriter {
	if level == DefaultLevel {
		level = defaultZstdLevel
	}
	// For levels of 18 and more, the library has an encoder that is up to 40 times slower and takes 30 MB. One topic with
	// such a level would take the CPU from all other clients.
	l := min(zstd.EncoderLevelFromZstd(level), zstd.SpeedBestCompression)
	if w, ok := zstdWriters[l].Get().(*zstdWriter); ok {
		return w
	}
	enc, err := zstd.NewWriter(nil, zstd.WithEncoderLevel(l), zstd.WithEncoderConcurrency(1),
		zstd.WithEncoderCRC(false), zstd.WithLowerEncoderMem(true), zstd.WithZeroFrames(true),
		zstd.WithWindowSize(zstdWrittenWindow))
	if err != nil {
		panic(fmt.Sprintf("zstd encoder of level %d: %v", level, err)) // unreachable: the options are constant
	}
	return &zstdWriter{Encoder: enc, level: l}
}

func (w *zstdWriter) release() {
	w.Reset(nil)
	zstdWriters[w.level].Put(w)
}

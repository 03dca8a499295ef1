package record

import (
	"bytes"
	"errors"
	"io"
	"sync"

	"github.com/klauspost/compress/gzip"
)

// decompressor is a pooled decompressing reader. Read returns io.EOF only for a complete stream without trailing bytes.
// It buffers at most one window or block, sized by what the payload can actually produce; the caller limits the total
// output.
type decompressor interface {
	io.Reader
	// reset starts reading payload. A single block larger than max bytes is rejected. Header errors are returned by
	// Read.
	reset(payload []byte, max int64)
	// release returns the decompressor to its pool.
	release()
}

// ErrDecompressedTooLarge is returned by Decompress for data beyond its limit.
var ErrDecompressedTooLarge = errors.New("the decompressed data exceeds the limit")

// Decompress decodes payload, which has the framing of a batch's records but any content. c must be known. The result
// has at most limit bytes, and is payload itself if c is None.
func Decompress(c Codec, payload []byte, limit int64) (data []byte, err error) {
	if data = payload; c != None {
		d := acquireDecompressor(c)
		defer d.release()
		d.reset(payload, limit)
		data, err = io.ReadAll(io.LimitReader(d, limit+1))
	}
	if int64(len(data)) > limit || errors.Is(err, errTooMuchData) {
		return nil, ErrDecompressedTooLarge
	}
	return data, err
}

func acquireDecompressor(c Codec) decompressor {
	switch c {
	case Gzip:
		return gzipReaders.Get().(*gzipReader)
	case Snappy:
		return snappyReaders.Get().(*snappyReader)
	case LZ4:
		return lz4Readers.Get().(*lz4Reader)
	default:
		return zstdReaders.Get().(*zstdReader)
	}
}

// gzipReader accepts any number of members; checksums and sizes are verified by the library.
type gzipReader struct {
	in  bytes.Reader
	gz  gzip.Reader
	err error
}

var gzipReaders = sync.Pool{New: func() any { return new(gzipReader) }}

func (g *gzipReader) reset(payload []byte, _ int64) {
	g.in.Reset(payload)
	g.err = g.gz.Reset(&g.in)
	if g.err == io.EOF {
		g.err = io.ErrUnexpectedEOF // an empty payload is not a valid stream
	}
}

func (g *gzipReader) Read(p []byte) (int, error) {
	if g.err != nil {
		return 0, g.err
	}
	return g.gz.Read(p)
}

func (g *gzipReader) release() {
	g.in.Reset(nil)
	gzipReaders.Put(g)
}

// blockReader adapts a block decoder to a stream.
type blockReader struct {
	out []byte // decoded and not yet read
	err error
}

func (r *blockReader) read(p []byte, next func() ([]byte, error)) (int, error) {
	for len(r.out) == 0 {
		if r.err != nil {
			return 0, r.err
		}
		r.out, r.err = next()
	}
	n := copy(p, r.out)
	r.out = r.out[n:]
	return n, nil
}

// grow returns buf with length n, reallocating if it is too small.
func grow(buf []byte, n int) []byte {
	if cap(buf) < n {
		return make([]byte, n)
	}
	return buf[:n]
}

// maxPooledBlock is the largest block buffer that is kept in a pool.
const maxPooledBlock = 1 << 20

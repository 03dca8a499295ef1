package vfs

import (
	"errors"
	"io"
	"syscall"
	"unsafe"
)

// directAlign is the alignment of the buffers, positions and lengths of direct reads.
const directAlign = 4096

// Uncached returns a reader of f that bypasses the page cache, so that it sees the disk's content and evicts nothing.
// It returns f itself if the file system does not support that. The caller must not use f for anything else but Close.
// The reader is not safe for concurrent use.
func Uncached(f File) io.ReaderAt {
	if file, ok := f.OSFile(); ok && setDirect(file, true) == nil {
		return &directReader{file: f}
	}
	return f
}

type directReader struct {
	file File
	buf  []byte
}

func (r *directReader) ReadAt(p []byte, off int64) (int, error) {
	skip := int(off % directAlign)
	size := (skip + len(p) + directAlign - 1) / directAlign * directAlign
	if len(r.buf) < size {
		buf := make([]byte, size+directAlign)
		r.buf = buf[directAlign-uintptr(unsafe.Pointer(&buf[0]))%directAlign:][:size]
	}
	n, err := r.file.ReadAt(r.buf[:size], off-int64(skip))
	if n >= skip+len(p) {
		return copy(p, r.buf[skip:n]), nil
	}
	if file, _ := r.file.OSFile(); errors.Is(err, syscall.EINVAL) && setDirect(file, false) == nil {
		return r.file.ReadAt(p, off) // the device needs another alignment, or the file ends early
	}
	return copy(p, r.buf[min(skip, n):n]), err
}

package vfs

import (
	"bytes"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"
)

func TestUncachedReadsAnyRange(t *testing.T) {
	t.Parallel()
	data, path := make([]byte, 3*directAlign+100), filepath.Join(t.TempDir(), "file")
	_, _ = rand.NewChaCha8([32]byte{}).Read(data)
	if err := os.WriteFile(path, data, 0o644); err != nil {
		t.Fatal(err)
	}
	f, err := OS().OpenFile(path, os.O_RDONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	r := Uncached(f)
	for _, off := range []int{0, 1, directAlign - 1, directAlign, len(data) - 1, len(data)} {
		for _, size := range []int{1, 61, directAlign, len(data)} {
			got, want := make([]byte, size), data[off:min(off+size, len(data))]
			n, err := r.ReadAt(got, int64(off))
			if !bytes.Equal(got[:n], want) || (n == size && err != nil) || (n < size && err != io.EOF) {
				t.Errorf("%d bytes at %d: read %d, %v", size, off, n, err)
			}
		}
	}
}

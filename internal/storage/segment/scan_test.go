package segment

import (
	"errors"
	"io"
	"os"
	"slices"
	"syscall"
	"testing"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/record"
)

func batchAt(t *testing.T, offset int64, value []byte) []byte {
	t.Helper()
	builder := record.NewBuilder(record.BuilderOptions{BaseOffset: offset})
	if err := builder.Append(0, nil, value, nil); err != nil {
		t.Fatal(err)
	}
	return builder.Bytes()
}

func fileWith(t *testing.T, data []byte) vfs.File {
	t.Helper()
	return fileIn(t, vfs.NewMem(), data)
}

func fileIn(t *testing.T, fsys vfs.FS, data []byte) vfs.File {
	t.Helper()
	f, err := fsys.OpenFile("/"+LogName(0), os.O_RDWR|os.O_CREATE, 0o644)
	if err == nil {
		_, err = f.WriteAt(data, 0)
	}
	if err != nil {
		t.Fatal(err)
	}
	return f
}

func TestTheScannerStopsAtTheFirstInvalidBatch(t *testing.T) {
	t.Parallel()
	const magicPosition = 16
	for name, c := range map[string]struct {
		change func(second []byte) []byte
		want   error
	}{
		"no second batch": {func([]byte) []byte { return nil }, io.EOF},
		"half a header":   {func(b []byte) []byte { return b[:30] }, ErrTorn},
		"one byte short":  {func(b []byte) []byte { return b[:len(b)-1] }, ErrTorn},
		"negative length": {func(b []byte) []byte { b[lengthPosition] = 0x80; return b }, ErrTorn},
		"older magic":     {func(b []byte) []byte { b[magicPosition] = 1; return b }, ErrTorn},
		"wrong CRC":       {func(b []byte) []byte { b[len(b)-1]++; return b }, ErrTorn},
	} {
		first := batchAt(t, 0, make([]byte, ScanBufSize)) // larger than the buffer
		data := slices.Concat(first, c.change(batchAt(t, 1, nil)))
		batches := BatchScanner{File: fileWith(t, data), End: int64(len(data))}
		if b, err := batches.Next(); err != nil || !slices.Equal(b, first) {
			t.Fatalf("%s: got %d bytes and %v, want the first batch", name, len(b), err)
		}
		if _, err := batches.Next(); !errors.Is(err, c.want) || batches.Pos != int64(len(first)) {
			t.Errorf("%s: got %v at position %d, want %v at %d", name, err, batches.Pos, c.want, len(first))
		}
	}
}

func TestABatchInsideADamagedRecordIsNotTakenForTheNextOne(t *testing.T) {
	t.Parallel()
	damaged := batchAt(t, 0, batchAt(t, 5, nil))
	damaged[len(damaged)-1]++
	data := slices.Concat(damaged, batchAt(t, 1, nil))
	pos, base, err := FindIntact(fileWith(t, data), 0, int64(len(data)), 0, 100)
	if err != nil || pos != int64(len(damaged)) || base != 1 {
		t.Errorf("found offset %d at position %d (%v), want offset 1 at %d", base, pos, err, len(damaged))
	}
}

// The search byte by byte would find the batch inside the record.
func TestAFailedReadOfTheDamagedHeaderEndsTheSearch(t *testing.T) {
	t.Parallel()
	data := slices.Concat(batchAt(t, 0, batchAt(t, 5, nil)), batchAt(t, 1, nil))
	faults := vfs.NewFault(vfs.NewMem(), vfs.Rule{Kind: vfs.OpRead, Err: syscall.EIO})
	_, base, err := FindIntact(fileIn(t, faults, data), 0, int64(len(data)), 0, 100)
	if !errors.Is(err, syscall.EIO) {
		t.Errorf("found offset %d (%v), want EIO", base, err)
	}
}

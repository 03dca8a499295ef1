package record

import (
	"context"

	"golang.org/x/sync/semaphore"
)

// Most batches decompress through small pooled buffers. But a 1 MB raw snappy block can expand to 20 MB, and a zstd
// frame can require a 128 MB window. A semaphore bounds the total memory of such batches. This costs little throughput,
// since decompression is CPU-bound.
const (
	// largeOutput is the block or window size in bytes above which a permit is needed. Kafka's default zstd level needs
	// none.
	largeOutput = zstdWrittenWindow
	// largeTotal is the semaphore's capacity in bytes. A larger request runs alone.
	largeTotal = 32 << 20
)

var largeMemory = semaphore.NewWeighted(largeTotal)

// memoryPermit is a decompressor's share of largeMemory. The zero value holds nothing.
type memoryPermit struct{ held int64 }

// acquire blocks until size bytes may be allocated. It releases the current share first, to avoid deadlock.
func (t *memoryPermit) acquire(size uint64) {
	if size <= largeOutput || size <= uint64(t.held) {
		return
	}
	t.release()
	n := int64(min(size, largeTotal))
	_ = largeMemory.Acquire(context.Background(), n) // fails only when its context ends
	t.held = n
}

func (t *memoryPermit) release() {
	if t.held > 0 {
		largeMemory.Release(t.held)
		t.held = 0
	}
}

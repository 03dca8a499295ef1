package wire

import (
	"math/bits"
	"sync"
	"weak"
)

// Buffers are pooled in power-of-two size classes from 1 KiB to 16 MiB, which covers a Produce request with full batches
// for many partitions, and a follower's Fetch response at the default replica.fetch.response.max.bytes. Allocating those
// took a third of the broker's CPU time.
//
// The content of a sync.Pool survives one garbage collection and counts as live, outside the request budget. Buffers
// above maxRetained are therefore pooled as weak pointers, so that the next collection reclaims the unused ones.
const (
	minPooledBits = 10
	maxPooledBits = 24
	maxPooled     = 1 << maxPooledBits
	maxRetained   = 2 << 20
)

var pools [maxPooledBits - minPooledBits + 1]sync.Pool // of *Buffer or weak.Pointer[Buffer]

// Buffer is a pooled byte slice with a single owner, who releases it at most once.
type Buffer struct {
	B []byte
}

// NewBuffer returns an empty buffer with a capacity of at least n bytes.
func NewBuffer(n int) *Buffer {
	if n > maxPooled {
		return &Buffer{B: make([]byte, 0, n)}
	}
	class := sizeClass(n)
	for pooled := pools[class].Get(); pooled != nil; pooled = pools[class].Get() {
		b, retained := pooled.(*Buffer)
		if !retained {
			b = pooled.(weak.Pointer[Buffer]).Value()
		}
		if b != nil {
			b.B = b.B[:0]
			return b
		}
	}
	return &Buffer{B: make([]byte, 0, 1<<(class+minPooledBits))}
}

// Release returns the buffer to its pool and invalidates all slices of it.
func (b *Buffer) Release() {
	c := cap(b.B)
	// append may have changed the capacity. Pool only exact size classes.
	if c < 1<<minPooledBits || c > maxPooled || c&(c-1) != 0 {
		b.B = nil
		return
	}
	if c > maxRetained {
		pools[sizeClass(c)].Put(weak.Make(b)) //nolint:staticcheck // boxing is negligible beside such a buffer
	} else {
		pools[sizeClass(c)].Put(b)
	}
}

// BufferSize returns the capacity that NewBuffer(n) allocates.
func BufferSize(n int) int {
	if n > maxPooled {
		return n
	}
	return 1 << (sizeClass(n) + minPooledBits)
}

func sizeClass(n int) int {
	if n <= 1<<minPooledBits {
		return 0
	}
	return bits.Len(uint(n-1)) - minPooledBits
}

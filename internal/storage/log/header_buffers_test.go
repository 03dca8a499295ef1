//go:build !race

// The race detector makes sync.Pool drop buffers at random.

package log

import (
	"runtime"
	"testing"

	"github.com/stelelog/stele/internal/storage/index"
	"github.com/stelelog/stele/internal/storage/producer"
	"github.com/stelelog/stele/internal/storage/segment"
)

// bytesAllocatedPerCall returns the average over enough calls to hide what other goroutines allocate.
func bytesAllocatedPerCall(f func()) uint64 {
	const calls = 50
	f()
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	for range calls {
		f()
	}
	runtime.ReadMemStats(&after)
	return (after.TotalAlloc - before.TotalAlloc) / calls
}

func TestReadersOfHeadersReuseTheirBuffer(t *testing.T) {
	x := newTester(t, DefaultConfig()).open()
	x.replicate(placedAt(stampedBatch(9, 1, 2), 0, 0), placedAt(stampedBatch(3, 4, 7), 3, 0))
	x.log.SetHighWatermark(6)
	succeed(t, x.log.AdvanceLogStart(1, "test"))
	v := x.viewUntilEnd(t)
	seg, st := v.list.last(), v.state(0)
	large := headersOnly(x.fs, trimBatchSize+10, trimBatchSize, trimBatchSize)
	find := func(trust headerTrust) func() error {
		return func() error {
			_, _, err := findTruncationPoint(seg, st, 3, trust)
			return err
		}
	}
	readers := map[string]func() error{
		"Trimmed":                    func() error { large.Trimmed(); return nil },
		"a search for a truncation":  find(headersUnchecked),
		"a search after a scrub":     find(headersScrubbed),
		"the first timestamp":        func() error { _, err := firstTimestamp(seg.file, st.size); return err },
		"the largest timestamp":      func() error { _, err := scanMaxTimestamp(seg.file, 0, st); return err },
		"a reload of recent batches": func() error { return collectBatches(&producer.Table{}, nil, seg, st, 1000, 6) },
		"a replay": func() error {
			return replaySegment(x.dir, &producer.Table{}, seg, st, 0, 6, ts0, func(index.TxnEntry) {})
		},
	}
	for name, query := range viewQueries {
		readers[name] = func() error { _, err := query(v); return err }
	}
	var unreleased *segment.HeaderReader
	bufferSize := bytesAllocatedPerCall(func() { unreleased = segment.NewHeaderReader(seg.file, 0) })
	unreleased.Close()
	for name, read := range readers {
		if got := bytesAllocatedPerCall(func() { succeed(t, read()) }); got >= bufferSize*3/4 {
			t.Errorf("%s allocates %d bytes, want well below the %d of a buffer", name, got, bufferSize)
		}
	}
}

package coordinator

import (
	"runtime"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stelelog/stele/internal/coordinator/group"
	"github.com/stelelog/stele/internal/protocol/record"
)

// observedPartition calls beforeAppend, if it is set, before each append.
type observedPartition struct {
	*memoryPartition
	beforeAppend func()
}

func (p *observedPartition) Append(batch record.Batch, epoch int32, base int64, opts AppendOptions) error {
	if p.beforeAppend != nil {
		p.beforeAppend()
	}
	return p.memoryPartition.Append(batch, epoch, base, opts)
}

func liveHeap() int64 {
	runtime.GC()
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return int64(stats.HeapAlloc)
}

// The test is not parallel, because it measures the heap.
func TestAGroupWithALongIDAndManyOffsetsIsDeletedBatchByBatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const offsets, idLength = 600, 32_000
		p := &observedPartition{memoryPartition: newMemoryPartition()}
		p.limit = 1 << 20
		r := newTestRuntime(p)
		defer r.Close()
		waitActive(t, r)
		id := strings.Repeat("g", idLength)
		for i := range int32(offsets) {
			reply, err := r.OffsetCommit(t.Context(), group.RequestContext{}, commitOf(id, i, 1, 1))
			if err != nil || commitError(reply) != nil {
				t.Fatalf("commit %d: %+v, %v", i, reply, err)
			}
		}
		synctest.Wait()

		before, atFirstAppend := liveHeap(), int64(0)
		p.beforeAppend = func() { atFirstAppend, p.beforeAppend = liveHeap(), nil }
		reply, err := r.DeleteGroup(t.Context(), id)
		if err == nil {
			err = reply.Err
		}
		if err != nil {
			t.Fatalf("the deletion failed: %v", err)
		}
		if growth, most := atFirstAppend-before, int64(offsets*idLength/3); growth > most {
			t.Errorf("the tombstones took %d bytes at once, want at most %d", growth, most)
		}
		if fetched, err := r.OffsetFetch(t.Context(), fetchOf(id), true); err != nil || len(fetched.Topics) != 0 {
			t.Errorf("%d topics have offsets after the deletion (%v), want none", len(fetched.Topics), err)
		}
	})
}

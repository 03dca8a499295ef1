package mirror

import (
	"slices"
	"strings"
	"testing"
)

func TestPartitionsThatAreBehindShareAResponse(t *testing.T) {
	idle := slices.Repeat([]*task{{caughtUp: true}}, 100)
	for behind, want := range map[int]int32{0: 32 << 20, 1: 32 << 20, 4: 8 << 20, 200: 4 << 20} {
		members := slices.Concat(idle, slices.Repeat([]*task{{}}, behind))
		if got := partitionLimit(members); got != want {
			t.Errorf("with %d partitions behind, each may have %d bytes, want %d", behind, got, want)
		}
	}
}

// largeValue makes a batch of ten records take more than half of the first response.
var largeValue = strings.Repeat("a", 60_000)

func TestABacklogOfSeveralResponsesIsFetchedOnlyOnce(t *testing.T) {
	run(t, func(w *world) {
		w.source.writeTo(50, largeValue)
		w.source.elect(3)
		w.source.writeTo(120, largeValue)
		w.mirror()
		w.wantCaughtUp()
		if want := len(slices.Concat(w.source.batches...)); w.source.fetchedBytes != want {
			w.Errorf("the source has sent %d bytes, want %d", w.source.fetchedBytes, want)
		}
	})
}

func TestRecordsThatWereFetchedAheadOfAFailedAppendLeaveNoGap(t *testing.T) {
	run(t, func(w *world) {
		w.source.writeTo(120, largeValue)
		damaged := w.source.batches[2]
		flipBit := func() { damaged[len(damaged)-2] ^= 1 }
		w.source.edit(flipBit)
		w.mirror()
		if end := w.status().HighWatermark; end > damaged.BaseOffset() {
			w.Fatalf("the mirror ends at offset %d, want it to stop before the damaged batch", end)
		}
		w.source.edit(flipBit)
		w.settle()
		w.wantCaughtUp()
	})
}

package coordinator

import (
	"testing"
	"testing/synctest"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/coordinator/group"
	"github.com/stelelog/stele/internal/metadata"
)

func TestASnapshotHasTheOffsetsOfItsHighWatermarkAfterLaterCommits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newMemoryPartition()
		r := newTestRuntime(p)
		defer r.Close()
		synctest.Wait()
		delta := metadata.NewDelta(metadata.EmptyImage())
		if err := delta.Replay(&metadata.TopicRecord{Name: "t", TopicID: kafka.UUID{1}}, 0); err != nil {
			t.Fatal(err)
		}
		r.image.Store(delta.Apply(0, 0))
		commit := func(offset int64) {
			if _, err := r.OffsetCommit(t.Context(), group.RequestContext{}, commitOf("g", 0, offset, 0)); err != nil {
				t.Errorf("the commit of offset %d has failed: %v", offset, err)
			}
		}
		commit(5)
		p.hold()
		go commit(9)
		synctest.Wait()
		held := p.HighWatermark()
		snapshot := r.NewSnapshot(0, 0)
		snapshot.Pin(held)
		p.release()
		synctest.Wait()
		if state := snapshot.State(t.Context()); state == nil || state.Groups[0].Offsets[0].Offset != 5 {
			t.Errorf("the snapshot is %+v, want the offset 5", state)
		}

		late := r.NewSnapshot(0, 0)
		late.Pin(held)
		if state := late.State(t.Context()); state != nil {
			t.Errorf("a snapshot that was pinned after the hold is %+v, want none", state)
		}
	})
}

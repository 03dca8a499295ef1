package coordinator

import (
	"errors"
	"testing"
	"testing/synctest"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/coordinator/group"
	"github.com/stelelog/stele/internal/metadata"
)

// offsetsTopicImage is a cluster with __consumer_offsets under this id, its partition led by broker 2 in leader epoch
// 0.
func offsetsTopicImage(t *testing.T, base *metadata.Image, remove, id kafka.UUID) (*metadata.Image, *metadata.Delta) {
	t.Helper()
	delta := metadata.NewDelta(base)
	records := []metadata.Record{
		&metadata.TopicRecord{Name: kafka.GroupTopic, TopicID: id},
		&metadata.PartitionRecord{TopicID: id, Replicas: []int32{2}, ISR: []int32{2}, Leader: 2},
	}
	if remove != kafka.ZeroUUID {
		records = append([]metadata.Record{&metadata.RemoveTopicRecord{TopicID: remove}}, records...)
	}
	for i, rec := range records {
		if err := delta.Replay(rec, int64(i)); err != nil {
			t.Fatal(err)
		}
	}
	return delta.Apply(base.Offset()+int64(len(records)), 0), delta
}

// Recreating __consumer_offsets unloads the old shards, even if the new leader epoch equals the old one.
func TestRecreatedTopicUnloadsTheOldShards(t *testing.T) {
	for name, withDelta := range map[string]bool{"delta": true, "snapshot": false} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newTestRuntime(newMemoryPartition())
				defer r.Close()
				waitActive(t, r)
				old := kafka.UUID{1}
				before, _ := offsetsTopicImage(t, metadata.EmptyImage(), kafka.ZeroUUID, old)
				r.Apply(1, nil, before, nil)
				if r.shards[0] == nil {
					t.Fatal("the shard of the election was unloaded by an image of its own epoch")
				}
				after, delta := offsetsTopicImage(t, before, old, kafka.UUID{2})
				if !withDelta {
					delta = nil
				}
				r.Apply(1, nil, after, delta)
				if _, err := r.OffsetFetch(t.Context(), fetchOf("g"), false); !errors.Is(err, group.ErrNotCoordinator) {
					t.Errorf("the old topic's shard still answers: %v", err)
				}
			})
		})
	}
}

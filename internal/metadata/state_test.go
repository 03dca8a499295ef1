package metadata

import (
	"reflect"
	"testing"

	"github.com/stelelog/stele/internal/base/kafka"
)

// throughSnapshot replays the records, and returns the image that a node loads from their snapshot.
func throughSnapshot(t *testing.T, records ...Record) *Image {
	t.Helper()
	delta := NewDelta(EmptyImage())
	for _, rec := range records {
		if err := delta.Replay(rec, 0); err != nil {
			t.Fatal(err)
		}
	}
	saved, err := NewCopy(delta.Apply(0, 0))
	if err != nil {
		t.Fatal(err)
	}
	image, err := saved.Image()
	if err != nil {
		t.Fatal(err)
	}
	return image
}

func TestTheClusterStateAndRemovedBrokersSurviveASnapshot(t *testing.T) {
	state := ClusterState{Incarnation: 1, RetentionPausedUntil: 2, PurgeBefore: 3, Acknowledged: []string{"a:4"}}
	dirs := []kafka.UUID{{7}, {8}}
	image := throughSnapshot(t, ClusterState{}.Record(), state.Record(),
		RemovedBrokerRecord(1, dirs), RemovedBrokerRecord(2, dirs), RemovedBrokerRecord(2, nil))
	if got := image.ClusterState(); !reflect.DeepEqual(got, state) {
		t.Errorf("the state is %+v, want %+v", got, state)
	}
	if !image.RemovedWithAny(1, [][16]byte{{8}}) || image.RemovedWithAny(1, [][16]byte{{9}}) || image.BrokerRemoved(2) {
		t.Error("want only broker 1 to be removed, and only with its own directories")
	}
}

func TestARestoreSourceStaysWithItsTopicUntilTheRestoreEnds(t *testing.T) {
	id, source := kafka.UUID{1}, RestoreSource{Topic: kafka.UUID{2}, LeaderEpoch: 3, Point: "p", Committed: []int64{4}, Waits: true}
	topic, begin := &TopicRecord{Name: "t", TopicID: id}, source.Record("t")
	if got := throughSnapshot(t, topic, begin).RestoreSource("t"); !reflect.DeepEqual(got, source) {
		t.Errorf("during the restore: got %+v, want %+v", got, source)
	}
	if got := throughSnapshot(t, topic, begin, RestoreSource{}.Record("t")).RestoreSource("t"); got.Active() {
		t.Errorf("after the restore: got %+v, want no source", got)
	}
	image := throughSnapshot(t, topic, begin, Deletion{}.Record(id), &TopicRecord{Name: "t", TopicID: kafka.UUID{5}})
	if got := image.RestoreSource("t"); got.Active() {
		t.Errorf("a new topic with the same name has %+v, want no source", got)
	}
	if deleted, _ := image.DeletedTopics().Get(id); !reflect.DeepEqual(deleted.Restore, source) {
		t.Errorf("the deleted topic has %+v, want %+v for an undelete", deleted.Restore, source)
	}
}

package group

import (
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
)

var firstID, secondID = kafka.UUID{1, 1}, kafka.UUID{2, 2}

// deletionRig is a shard in which the group g has committed offset 7 of the topic t, which was then deleted.
type deletionRig struct {
	*rig
	t *testing.T
}

func newDeletionRig(t *testing.T) deletionRig {
	r := deletionRig{newRig(Config{}), t}
	r.image = metadata.EmptyImage()
	r.create(firstID)
	r.commit(firstID, 7)
	r.delete(firstID)
	return r
}

// change applies a metadata record as the runtime does.
func (r deletionRig) change(rec metadata.Record, deleted ...DeletedTopic) {
	delta := metadata.NewDelta(r.image)
	if err := delta.Replay(rec, 0); err != nil {
		r.t.Fatal(err)
	}
	r.image = delta.Apply(0, 0)
	r.s.SetImage(r.image)
	r.apply(r.s.TopicsDeleted(deleted))
}

func (r deletionRig) create(id kafka.UUID) { r.change(&metadata.TopicRecord{Name: "t", TopicID: id}) }

func (r deletionRig) delete(id kafka.UUID) {
	r.change(metadata.Deletion{}.Record(id), DeletedTopic{"t", id})
}

func (r deletionRig) commit(id kafka.UUID, offset int64) {
	partitions := []kmsg.OffsetCommitRequestTopicPartition{{Offset: offset}}
	r.apply(r.s.OffsetCommit(r.now, r.handle("commit"), RequestContext{}, &kmsg.OffsetCommitRequest{
		Version: 9, Group: "g", Generation: -1,
		Topics: []kmsg.OffsetCommitRequestTopic{{Topic: "t", TopicID: id, Partitions: partitions}},
	}))
}

func (r deletionRig) expectOffset(when string, want int64) {
	r.t.Helper()
	reply := r.s.FetchCommitted(FetchRequest{Group: "g", Topics: []FetchTopic{{Topic: "t", Partitions: []int32{0}}}})
	if got := reply.Topics[0].Partitions[0].Offset; got != want {
		r.t.Errorf("%s: got offset %d, want %d", when, got, want)
	}
}

func TestOffsetsOfADeletedTopicAreHiddenUntilItIsUndeleted(t *testing.T) {
	r := newDeletionRig(t)
	r.expectOffset("after the deletion", -1)
	if groups := r.s.ListGroups(r.now, nil, nil); len(groups) > 0 {
		t.Errorf("got the groups %v, want none as in Kafka", groups)
	}
	r.create(secondID)
	r.expectOffset("in a new topic of the same name", -1)
	r.commit(secondID, 3)
	r.delete(secondID)
	r.load()

	r.hold = true
	r.create(firstID)
	r.expectOffset("before the restored offset is replicated", 7)
	r.hold = false
	r.commit(firstID, 9)
	r.delete(firstID)
	r.create(secondID)
	r.expectOffset("after undeleting the second topic", 3)
	r.delete(secondID)
	r.create(firstID)
	r.expectOffset("after undeleting the first topic again", 9)
}

func TestPurgeFreesTheMemoryOfKeptOffsets(t *testing.T) {
	r := newDeletionRig(t)
	if len(r.s.held.groups) != 1 {
		t.Fatal("want the kept offset to be charged to its group")
	}
	deleted, _ := r.image.DeletedTopics().Get(firstID)
	r.change(deleted.PurgeRecord())
	if len(r.s.held.groups) != 0 {
		t.Errorf("memory is still charged to %v, want none", r.s.held.groups)
	}
}

func TestUndeleteDoesNotBringBackADeletedGroup(t *testing.T) {
	r := newDeletionRig(t)
	r.create(secondID)
	r.commit(secondID, 3)
	r.apply(r.s.DeleteGroup(r.now, r.handle("delete"), "g"))
	r.delete(secondID)
	r.create(firstID)
	r.expectOffset("after the undelete", -1)
}

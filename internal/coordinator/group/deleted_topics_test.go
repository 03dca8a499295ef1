package group

import (
	"errors"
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

func (r deletionRig) purge(id kafka.UUID) {
	deleted, _ := r.image.DeletedTopics().Get(id)
	r.change(deleted.PurgeRecord())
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
	r.purge(firstID)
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

// producerOfTheTest has the transactions of a deletionRig.
const producerOfTheTest = 4

func (r deletionRig) commitInTransaction(id kafka.UUID, offset int64) {
	partitions := []kmsg.TxnOffsetCommitRequestTopicPartition{{Offset: offset}}
	r.apply(r.s.TxnOffsetCommit(r.now, r.handle("commit"), RequestContext{}, &kmsg.TxnOffsetCommitRequest{
		Group: "g", Generation: -1, ProducerID: producerOfTheTest,
		Topics: []kmsg.TxnOffsetCommitRequestTopic{{Topic: "t", TopicID: id, Partitions: partitions}},
	}))
}

func (r deletionRig) appendMarker(commit bool) {
	r.append(rigRecord{producerID: producerOfTheTest, end: true, commit: commit})
	r.release()
}

func (r deletionRig) endTransaction(commit bool) {
	r.appendMarker(commit)
	r.apply(r.s.TransactionEnded())
}

// failOver loads the log as a new coordinator does, which then finds the offsets of the deleted topic.
func (r deletionRig) failOver() {
	r.load()
	r.apply(r.s.TopicsDeleted([]DeletedTopic{{"t", firstID}}))
}

func (r deletionRig) fetchStable(req FetchRequest) []FetchedTopic {
	req.Group = "g"
	return r.s.FetchStable(r.handle("fetch"), req).Replies[0].Response.(*FetchReply).Topics
}

func (r deletionRig) stableOffset() FetchedPartition {
	return r.fetchStable(FetchRequest{Topics: []FetchTopic{{Topic: "t", Partitions: []int32{0}}}})[0].Partitions[0]
}

// newRigWithPendingOffset is like newDeletionRig, but offset 9 was pending in a transaction at the deletion.
func newRigWithPendingOffset(t *testing.T) deletionRig {
	r := newDeletionRig(t)
	r.create(firstID)
	r.commitInTransaction(firstID, 9)
	r.delete(firstID)
	return r
}

func TestTheOffsetAfterAnUndeleteFollowsTheTransactionThatWasOpenAtTheDeletion(t *testing.T) {
	undelete := func(r deletionRig) { r.create(firstID) }
	sequences := map[string]func(r deletionRig, commit bool){
		"it ends before the undelete": func(r deletionRig, commit bool) {
			r.endTransaction(commit)
			undelete(r)
		},
		"it ends after the undelete": func(r deletionRig, commit bool) {
			undelete(r)
			if err := r.stableOffset().Err; !errors.Is(err, ErrUnstableOffsetCommit) {
				r.t.Errorf("got the error %v, want a consumer to wait for the transaction", err)
			}
			r.endTransaction(commit)
		},
		"the coordinator moves before it ends": func(r deletionRig, commit bool) {
			r.failOver()
			r.endTransaction(commit)
			undelete(r)
		},
		"the coordinator moves right after the marker": func(r deletionRig, commit bool) {
			r.appendMarker(commit)
			r.failOver()
			undelete(r)
		},
		"a new topic has the name when it ends": func(r deletionRig, commit bool) {
			r.create(secondID)
			r.endTransaction(commit)
			r.commit(secondID, 3)
			r.delete(secondID)
			undelete(r)
		},
		"a new topic comes and goes before it ends": func(r deletionRig, commit bool) {
			r.create(secondID)
			r.delete(secondID)
			r.endTransaction(commit)
			undelete(r)
		},
	}
	for name, sequence := range sequences {
		t.Run(name, func(t *testing.T) {
			committed := newRigWithPendingOffset(t)
			sequence(committed, true)
			committed.expectOffset("after a commit", 9)
			aborted := newRigWithPendingOffset(t)
			sequence(aborted, false)
			aborted.expectOffset("after an abort", 7)
		})
	}
}

func TestAnOffsetThatWaitsForATransactionLooksDeleted(t *testing.T) {
	r := newRigWithPendingOffset(t)
	if all := r.fetchStable(FetchRequest{All: true}); len(all) > 0 {
		t.Errorf("got the offsets %v, want none as in Kafka", all)
	}
	r.create(secondID)
	if got := r.stableOffset(); got.Offset != -1 || got.Err != nil {
		t.Errorf("in a new topic of the same name: got %+v, want no offset and no error", got)
	}
	r.commit(secondID, 3)
	r.endTransaction(true)
	r.expectOffset("in the new topic, after the old topic's transaction", 3)
}

func TestAnOffsetThatWaitsForATransactionGoesWithItsEndOrWithAPurge(t *testing.T) {
	ends := map[string]func(deletionRig){
		"the commit": func(r deletionRig) { r.endTransaction(true) },
		"the purge":  func(r deletionRig) { r.purge(firstID) },
	}
	for name, end := range ends {
		r := newRigWithPendingOffset(t)
		end(r)
		if r.s.replicated.hasOffsets("g") || len(r.s.soft.toRemove) > 0 {
			t.Errorf("after %s: the group still has an offset, want its tombstone", name)
		}
	}
}

func TestANewCoordinatorKeepsTheFirstPendingOffsetOfATopicThatWasCreatedAgain(t *testing.T) {
	r := newDeletionRig(t)
	r.purge(firstID)
	r.create(secondID)
	r.commitInTransaction(secondID, 3)
	r.failOver()
	r.endTransaction(true)
	r.expectOffset("after the commit", 3)
}

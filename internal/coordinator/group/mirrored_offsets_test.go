package group

import (
	"errors"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// mirrorRig is a shard whose topic t follows the link east.
type mirrorRig struct{ deletionRig }

func newMirrorRig(t *testing.T) mirrorRig {
	r := mirrorRig{deletionRig{newRig(Config{}), t}}
	r.image = metadata.EmptyImage()
	r.create(firstID)
	r.change(&metadata.PartitionRecord{TopicID: firstID})
	r.setState(metadata.MirroredTopic{State: extension.MirrorFollowing})
	return r
}

func (r mirrorRig) setState(state metadata.MirroredTopic) {
	state.ID, state.Link = firstID, "east"
	r.change(state.Record())
}

// promote promotes t by force. end is -1 until its leader has reported.
func (r mirrorRig) promote(at time.Time, end int64) {
	r.setState(metadata.MirroredTopic{State: extension.MirrorPromoted, Promotion: extension.MirrorPromotion{
		Time: at.UnixMilli(), Forced: true, LeaderEpoch: 100_001, Partitions: []extension.PromotedPartition{{End: end}},
	}})
}

// copy stores an offset of the source for the group g, and checks that the result is want. It returns the number of
// records.
func (r mirrorRig) copy(offset int64, want error) int {
	r.t.Helper()
	var got error
	r.onResponse = func(_ string, response Response) { got = response.(*MirrorReply).Err }
	fx := r.s.MirrorOffsets(r.now, r.handle("copy"), "east", extension.GroupState{
		Group: "g", Offsets: []extension.GroupOffset{{TopicID: firstID, Offset: offset, LeaderEpoch: 4}},
	})
	r.apply(fx)
	r.onResponse = nil
	if !errors.Is(got, want) {
		r.t.Errorf("copying offset %d: got %v, want %v", offset, got, want)
	}
	return len(fx.Records)
}

func (r mirrorRig) lower() Effects {
	var fx Effects
	r.s.LowerMirroredOffsets(&fx)
	r.apply(fx)
	return fx
}

func TestACopiedOffsetFollowsTheSourceButALocalCommitDoesNot(t *testing.T) {
	r := newMirrorRig(t)
	r.copy(10, nil)
	r.load()
	r.copy(5, nil)
	r.expectOffset("after a reset at the source", 5)
	r.commit(firstID, 20)
	r.load()
	r.copy(10, nil)
	r.expectOffset("after the group has consumed from the mirror", 20)
	r.copy(30, nil)
	r.expectOffset("after the group has gone on at the source", 20)
	r.copy(-1, nil)
	r.expectOffset("after the source has deleted the group", 20)
}

func TestACopiedOffsetExpiresOnlyAfterThePromotion(t *testing.T) {
	r := newMirrorRig(t)
	r.copy(10, nil)
	if written := r.copy(10, nil); written != 0 {
		t.Errorf("got %d records for the same offset, want none", written)
	}
	expireAfterDays := func(days time.Duration) {
		r.now = r.now.Add(days * 24 * time.Hour)
		var fx Effects
		r.s.expire(r.now, "g", &fx)
		r.apply(fx)
	}
	expireAfterDays(30)
	r.promote(r.now, 60)
	expireAfterDays(6)
	r.expectOffset("six days after the promotion", 10)
	expireAfterDays(2)
	r.expectOffset("eight days after the promotion", -1)
}

func TestAfterAFailbackTheNewSourceReplacesEarlierLocalCommits(t *testing.T) {
	r := newMirrorRig(t)
	r.commit(firstID, 100)
	// The controller's clock is behind the coordinator's.
	r.setState(metadata.MirroredTopic{State: extension.MirrorRewinding, ReversedAt: r.now.UnixMilli() - 5000})
	r.copy(80, nil)
	r.expectOffset("for a commit in the discarded tail", 80)
}

func TestAnOffsetInTheTailThatAFailbackDiscardsIsLowered(t *testing.T) {
	r := newMirrorRig(t)
	r.commit(firstID, 100)
	r.now = r.now.Add(time.Second)
	r.setState(metadata.MirroredTopic{
		State: extension.MirrorRewinding, ReversedAt: r.now.UnixMilli(), SharedEnds: []int64{60},
	})
	r.expectOffset("before the lowered offset is written", 60)
	if fx := r.lower(); len(fx.Records) != 1 || len(fx.Notes) != 1 {
		t.Errorf("got %+v, want one record with an event", fx)
	}
	r.copy(80, nil)
	r.lower()
	r.expectOffset("after the group has read new records at the source", 80)
	r.commit(firstID, 90)
	r.lower()
	r.expectOffset("after the group has read new records here", 90)
}

func TestOffsetsAreCopiedUntilThePromotionEvenIntoAGroupWithMembers(t *testing.T) {
	r := newMirrorRig(t)
	r.promote(r.now, 60)
	r.copy(10, ErrNotMirrored)
	r.setState(metadata.MirroredTopic{State: extension.MirrorFollowing})
	r.apply(r.s.JoinGroup(r.now, r.handle("join"), RequestContext{}, &kmsg.JoinGroupRequest{
		Group: "g", SessionTimeoutMillis: 10_000, ProtocolType: "consumer",
		Protocols: []kmsg.JoinGroupRequestProtocol{{Name: "range"}},
	}))
	r.copy(10, nil)
	r.expectOffset("while the member has committed nothing in the topic", 10)
}

// KAFKA-13178: the group would skip the new records at offsets 60 to 99.
func TestAnOffsetBeyondAForcedPromotionIsNeverHandedToAConsumer(t *testing.T) {
	for name, commit := range map[string]func(mirrorRig){
		"copied":                          func(r mirrorRig) { r.copy(100, nil) },
		"committed by a waiting consumer": func(r mirrorRig) { r.commit(firstID, 100) },
	} {
		t.Run(name, func(t *testing.T) {
			r := newMirrorRig(t)
			commit(r)
			r.now = r.now.Add(time.Second)
			r.promote(r.now, -1)
			reply := r.s.FetchCommitted(FetchRequest{
				Group: "g", Topics: []FetchTopic{{Topic: "t", Partitions: []int32{0}}},
			})
			if !errors.Is(reply.Err, ErrPromotionPending) || len(r.lower().Records) > 0 {
				t.Errorf("while the end is unknown: got %+v, want a retriable error and no change", reply)
			}
			r.promote(r.now, 60)
			r.expectOffset("before the lowered offset is written", 60)
			if first, again := r.lower(), r.lower(); len(first.Records) != 1 || len(first.Notes) != 1 ||
				len(again.Records) != 0 {
				t.Errorf("got %+v and then %+v, want one record with an event and then nothing", first, again)
			}
			r.commit(firstID, 110)
			r.lower()
			r.expectOffset("after the group has read new records", 110)
		})
	}
}

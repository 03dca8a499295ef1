package share

import (
	"errors"
	"slices"
	"testing"

	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
)

func (f *fixture) setMirror(state metadata.MirroredTopic) {
	state.ID, state.Link = testKey.TopicID, "east"
	delta := metadata.NewDelta(f.image)
	if err := delta.Replay(state.Record(), 1); err != nil {
		f.t.Fatal(err)
	}
	f.SetImage(delta.Apply(1, 0))
}

func (f *fixture) expectCopy(start int64, want error, ranges ...Range) {
	f.t.Helper()
	req := Request{Op: Initialize, StartOffset: start, Owner: metadata.MirrorOwner("east"), Copy: &Copy{"east", ranges}}
	if err := f.do(req).Err; !errors.Is(err, want) {
		f.t.Errorf("copying the start offset %d: got %v, want %v", start, err, want)
	}
}

func TestALinkReplacesStateUnlessRecordsWereDeliveredSinceTheLastReversal(t *testing.T) {
	f := newFixture(t)
	f.expectCopy(10, ErrInvalidRequest)
	f.setMirror(metadata.MirroredTopic{State: extension.MirrorFollowing})
	acknowledged := Range{12, 14, Acknowledged, 1}
	f.expectCopy(10, nil, acknowledged)
	if got := f.do(Request{Op: Read}); got.StartOffset != 10 || got.Complete != 3 || !slices.Equal(got.Ranges, []Range{acknowledged}) {
		t.Errorf("a leader reads %+v, want the copy with its acknowledgements", got.State)
	}
	f.expectCopy(20, nil)
	progress := Request{Op: Write, StateEpoch: 2, StartOffset: 21}
	if err := f.do(progress).Err; !errors.Is(err, ErrFencedStateEpoch) {
		t.Errorf("a leader with the earlier copy gets %v, want it to be fenced", err)
	}
	f.do(Request{Op: Read})
	f.do(progress)
	f.load(0)
	f.setMirror(metadata.MirroredTopic{State: extension.MirrorFollowing})
	f.expectCopy(30, ErrFencedStateEpoch)
	f.setMirror(metadata.MirroredTopic{State: extension.MirrorRewinding, ReversedAt: 5})
	f.expectCopy(30, nil)
}

func TestACopiedStartOffsetBeyondAPromotionSkipsNoNewRecord(t *testing.T) {
	f := newFixture(t)
	f.setMirror(metadata.MirroredTopic{State: extension.MirrorFollowing})
	f.expectCopy(100, nil)
	f.setMirror(metadata.MirroredTopic{State: extension.MirrorPromoted, Promotion: extension.MirrorPromotion{
		LeaderEpoch: 100_001, Partitions: []extension.PromotedPartition{{End: -1}},
	}})
	f.read(4, 0, 100_001, 60)
	if got := f.do(Request{Op: Summarize}).StartOffset; got != 60 {
		t.Errorf("the group starts at %d, want 60, where the mirrored records end", got)
	}
}

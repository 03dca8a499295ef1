package mirror

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
)

var mirroredID = kafka.UUID{1, 1}

// caughtUpView is the view of a broker that leads the only partition of a mirror, which has all 10 records of its
// source.
func caughtUpView() extension.MirrorStatus {
	return extension.MirrorStatus{
		MetadataOffset: 5,
		Topics: []extension.MirrorTopic{
			{Topic: "t", ID: mirroredID, Partitions: 1, State: extension.MirrorFollowing, StateEpoch: 1},
		}, Partitions: []extension.MirrorPartition{
			{Topic: "t", TopicID: mirroredID, StateEpoch: 1, HighWatermark: 10, SourceEnd: 10},
		},
	}
}

func sourceEndingAt(end int64) extension.SourceTopic {
	return extension.SourceTopic{
		Topic: "t", ID: mirroredID, Partitions: 1, Starts: []int64{0}, Ends: []int64{end}, StableEnds: []int64{end},
		LogEnds: []int64{end},
	}
}

func TestABrokerIsStaleUntilItHasAppliedTheLatestStateOfEachTopic(t *testing.T) {
	t.Parallel()
	later := caughtUpView()
	later.MetadataOffset++
	if Merge([]extension.MirrorStatus{later, caughtUpView()}).hasStaleBroker {
		t.Error("a broker that lacks only unrelated metadata counts as stale, want it to count as current")
	}
	later.Topics[0].State, later.Topics[0].StateEpoch = extension.MirrorPromoted, 2
	if !Merge([]extension.MirrorStatus{later, caughtUpView()}).hasStaleBroker {
		t.Error("a broker that lacks the promotion counts as current, want it to count as stale")
	}
}

func TestTheLagIsUnknownUnlessEveryLeaderHasReportedInTheCurrentState(t *testing.T) {
	t.Parallel()
	failed, grown := caughtUpView(), caughtUpView()
	failed.MetadataOffset, failed.Partitions = 6, nil
	failed.Topics[0].State, failed.Topics[0].StateEpoch = extension.MirrorFailed, 2
	grown.Topics[0].Partitions = 2
	for name, c := range map[string]struct {
		views []extension.MirrorStatus
		want  int64
	}{
		"caught up":                            {[]extension.MirrorStatus{caughtUpView()}, 0},
		"the leader does not know the failure": {[]extension.MirrorStatus{failed, caughtUpView()}, -1},
		"a partition has no leader":            {[]extension.MirrorStatus{grown}, -1},
	} {
		if got := Merge(c.views).Topics[0]; got.LagRecords != c.want || got.LagMs != c.want {
			t.Errorf("%s: the lag is %d records and %d ms, want %d", name, got.LagRecords, got.LagMs, c.want)
		}
	}
}

func TestAPlannedPromotionWaitsForEveryDifference(t *testing.T) {
	t.Parallel()
	for want, change := range map[string]func(*extension.MirrorPartition, *extension.SourceTopic){
		"":                        func(*extension.MirrorPartition, *extension.SourceTopic) {},
		"at 10; allow more time":  func(p *extension.MirrorPartition, _ *extension.SourceTopic) { p.HighWatermark = 9 },
		"source has lost records": func(p *extension.MirrorPartition, _ *extension.SourceTopic) { p.HighWatermark = 11 },
		"is not being copied":     func(p *extension.MirrorPartition, _ *extension.SourceTopic) { p.LagRecords = -1 },
		"a transaction is open":   func(_ *extension.MirrorPartition, s *extension.SourceTopic) { s.StableEnds[0] = 8 },
		"has uncommitted records": func(_ *extension.MirrorPartition, s *extension.SourceTopic) { s.LogEnds[0] = 12 },
		"does not return the end": func(_ *extension.MirrorPartition, s *extension.SourceTopic) { s.Ends[0] = -1 },
		"has 1 partitions here":   func(_ *extension.MirrorPartition, s *extension.SourceTopic) { s.Ends = []int64{10, 0} },
		"does not show topic":     func(_ *extension.MirrorPartition, s *extension.SourceTopic) { s.ID = kafka.UUID{2, 2} },
	} {
		view, source := caughtUpView(), sourceEndingAt(10)
		change(&view.Partitions[0], &source)
		topics := Merge([]extension.MirrorStatus{view}).Topics
		ends := eachPartition(topics, view.Partitions[0].HighWatermark)
		pairs, err := pairPartitions(topics[0], source, eachPartition(topics, 0), ends)
		got := fmt.Sprint(err)
		if err == nil {
			got = pairs[0].endDifference()
		}
		if !strings.Contains(got, want) || (got == "") != (want == "") {
			t.Errorf("got the obstacle %q, want %q", got, want)
		}
	}
}

func TestASourceStandsStillOnlyASecondAfterItsLastWrite(t *testing.T) {
	t.Parallel()
	topics := Merge([]extension.MirrorStatus{caughtUpView()}).Topics
	var watch sourceWatch
	for _, step := range []struct {
		atMs, end int64
		want      string
	}{{0, 9, "not yet stood still"}, {900, 10, "stop its producers"}, {1800, 10, "stop its producers"}, {1900, 10, ""}} {
		now := time.UnixMilli(step.atMs)
		watch.observe(topics, map[kafka.UUID]extension.SourceTopic{mirroredID: sourceEndingAt(step.end)}, now)
		got := watch.obstacle(time.Second, now)
		if !strings.Contains(got, step.want) || (got == "") != (step.want == "") {
			t.Errorf("at %d ms: got the obstacle %q, want %q", step.atMs, got, step.want)
		}
	}
}

func TestAMirrorThatLacksOldRecordsIsPromotedOnlyIfItWasToldToRemoveThem(t *testing.T) {
	t.Parallel()
	for retentionMs, wantRejected := range map[int64]bool{0: true, 1000: false} {
		var p promotion
		var c MirrorComparison
		p.link.RetentionMs = retentionMs
		p.compareStarts(&c, MirroredTopic{}, []partitionPair{{start: 1000, sourceStart: 0}})
		if len(c.Differences) != 1 || c.NeedsOperator() != wantRejected {
			t.Errorf("with the retention %d: got %+v, want one difference that prevents the promotion: %t",
				retentionMs, c, wantRejected)
		}
	}
}

// timestampLog responds to ListOffsets for one partition, whose records have these ascending timestamps.
type timestampLog []int64

func (l timestampLog) Request(_ context.Context, req kmsg.Request) (kmsg.Response, error) {
	wanted := req.(*kmsg.ListOffsetsRequest).Topics[0].Partitions[0].Timestamp
	at, _ := slices.BinarySearch(l, wanted)
	if wanted == atMaxTimestamp {
		at = len(l) - 1
	}
	return &kmsg.ListOffsetsResponse{Topics: []kmsg.ListOffsetsResponseTopic{{
		Topic: "t", Partitions: []kmsg.ListOffsetsResponseTopicPartition{{Offset: int64(at), Timestamp: l[at]}},
	}}}, nil
}

func TestTheRequiredSilenceOutlastsTheIntervalOfAPeriodicProducer(t *testing.T) {
	t.Parallel()
	topics := Merge([]extension.MirrorStatus{caughtUpView()}).Topics
	for _, interval := range []time.Duration{5 * time.Second, time.Minute, time.Hour} {
		var written timestampLog
		for i := range int64(3) {
			written = append(written, 1e12+i*interval.Milliseconds())
		}
		history, err := readWriteHistory(t.Context(), written, topics)
		if pause := history["t"].longestPause; err != nil || pause > interval || pauseFactor*pause <= interval {
			t.Errorf("a write every %v shows a pause of %v (%v), want more than half of the interval", interval, pause, err)
		}
	}
}

func TestAKeptTopicBlocksAPromotionAsSoonAsTheSourceHasItAgain(t *testing.T) {
	t.Parallel()
	var kept MirroredTopic
	kept.Topic, kept.Failure = "orders", &extension.MirrorFailure{Cause: extension.MirrorSourceDeleted}
	p := &promotion{mirrors: Mirrors{Topics: []MirroredTopic{kept}}, kept: []string{kept.Topic}}
	for _, atSource := range [][]extension.SourceTopic{nil, {{Topic: kept.Topic}}} {
		var c MirrorComparison
		p.compareTopicLists(&c, extension.MirrorSource{Topics: atSource})
		if got := c.Blocking(); len(got) != len(atSource) {
			t.Errorf("with %+v at the source, the blocking differences are %+v, want %d", atSource, got, len(atSource))
		}
	}
}

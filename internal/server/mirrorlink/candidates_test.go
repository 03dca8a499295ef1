package mirrorlink

import (
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
)

var inputID, outputID = kafka.UUID{1}, kafka.UUID{2}

// queueTest has a source whose topics input and output each get one record a second. The mirror of input never lags.
type queueTest struct {
	queue
	mirrors *survey
	second  int64
}

func newQueueTest(t *testing.T, compare func(extension.MirrorLog, extension.PointPosition) shortfall) *queueTest {
	t.Parallel()
	link := &metadata.MirrorLink{Name: "east", State: extension.MirrorFollowing}
	records := []metadata.Record{link.Record()}
	for name, id := range map[string]kafka.UUID{"input": inputID, "output": outputID} {
		state := &metadata.MirroredTopic{ID: id, Link: link.Name, State: extension.MirrorFollowing}
		records = append(records, &metadata.TopicRecord{Name: name, TopicID: id}, state.Record())
	}
	delta := metadata.NewDelta(metadata.EmptyImage())
	for offset, r := range records {
		if err := delta.Replay(r, int64(offset)); err != nil {
			t.Fatal(err)
		}
	}
	return &queueTest{queue: queue{compare: compare}, mirrors: &survey{image: delta.Apply(int64(len(records)-1), 0), link: link}}
}

func logUpTo(end, lagMs int64) extension.MirrorLog {
	return extension.MirrorLog{Stable: end, HighWatermark: end, End: end, LagMs: lagMs}
}

// pass adds a candidate each second. output returns the mirror of that topic, given the source's end offset.
func (q *queueTest) pass(seconds int, output func(sourceEnd int64) extension.MirrorLog) {
	for range seconds {
		q.second++
		at := []extension.PointPosition{{End: q.second, Stable: q.second}}
		q.add(newCandidate(time.Unix(q.second, 0), extension.SourcePoint{Topics: []extension.PointTopic{
			{Topic: "input", ID: inputID, Partitions: at}, {Topic: "output", ID: outputID, Partitions: at},
		}}))
		q.mirrors.logs = map[kafka.TopicIDPartition]extension.MirrorLog{
			{TopicID: inputID}: logUpTo(q.second, 0), {TopicID: outputID}: output(q.second),
		}
		q.advance(q.mirrors)
	}
}

// wantLast checks that the latest complete candidate is from a second between from and to.
func (q *queueTest) wantLast(t *testing.T, from, to int64, lacksOutput bool) {
	t.Helper()
	second, lacking := q.last.Topic(inputID).Partitions[0].End, q.last.Topic(outputID).Lacking
	if second < from || second > to || (lacking != "") != lacksOutput {
		t.Fatalf("at second %d the complete candidate is %+v, want one from %d to %d that lacks output: %t", q.second,
			q.last, from, to, lacksOutput)
	}
}

func withoutLag(end int64) extension.MirrorLog { return logUpTo(end, 0) }

func TestALinkThatAlwaysLagsCompletesWholePointsWithABoundedQueue(t *testing.T) {
	q := newQueueTest(t, hasPoint)
	q.pass(2000, func(end int64) extension.MirrorLog { return logUpTo(max(end-600, 0), 600_000) })
	q.wantLast(t, 1300, 1400, false)
	if len(q.candidates) > maxCandidates {
		t.Errorf("the queue has %d candidates, want at most %d", len(q.candidates), maxCandidates)
	}
}

func TestATopicThatIsNotBeingCopiedHoldsUpTheOthersForAMinute(t *testing.T) {
	q := newQueueTest(t, hasPoint)
	q.pass(10, withoutLag)
	offline := func(int64) extension.MirrorLog { return logUpTo(10, -1) }
	q.pass(60, offline)
	q.wantLast(t, 10, 10, false)
	q.pass(5, offline)
	q.wantLast(t, 75, 75, true)
	q.pass(1, withoutLag)
	q.wantLast(t, 76, 76, false)
}

func TestAnOutageOfTheWholeSourceCountsAgainstNoTopic(t *testing.T) {
	q := newQueueTest(t, hasPoint)
	q.pass(10, withoutLag)
	offline := func(int64) extension.MirrorLog { return logUpTo(10, -1) }
	q.pass(1, offline)
	q.second += 3600
	q.pass(5, offline)
	q.wantLast(t, 10, 10, false)
}

func TestACandidateWaitsOnlyForNewTopicsThatTheLinkWillCreate(t *testing.T) {
	keptID, newID := kafka.UUID{3}, kafka.UUID{4}
	for name, c := range map[string]struct {
		topic     extension.PointTopic
		wantsWait bool
	}{
		"a new topic":  {extension.PointTopic{Topic: "new", ID: newID}, true},
		"a kept copy":  {extension.PointTopic{Topic: "gone", ID: keptID, Lacking: "the topic is a mirror"}, false},
		"no ID":        {extension.PointTopic{Topic: "new"}, false},
		"a taken name": {extension.PointTopic{Topic: "output", ID: newID}, false},
	} {
		t.Run(name, func(t *testing.T) {
			q := newQueueTest(t, hasPoint)
			q.mirrors.keptBySource = map[kafka.UUID]bool{keptID: true}
			topics := []extension.PointTopic{{Topic: "input", ID: inputID}, c.topic}
			q.add(newCandidate(time.Unix(1, 0), extension.SourcePoint{Topics: topics}))
			if result := q.advance(q.mirrors); (result.complete == nil) != c.wantsWait {
				t.Errorf("got %+v, want the candidate to wait: %t", result, c.wantsWait)
			}
		})
	}
}

func TestALongFirstCopyIsLeftOut(t *testing.T) {
	q := newQueueTest(t, hasPoint)
	q.pass(70, func(end int64) extension.MirrorLog { return extension.MirrorLog{LagMs: end * 1000, FirstCopy: true} })
	q.wantLast(t, 70, 70, true)
}

func TestGroupOffsetsWaitForTheMarkersOfEarlierRecords(t *testing.T) {
	q := newQueueTest(t, hasResults)
	q.pass(10, withoutLag)
	q.pass(300, func(end int64) extension.MirrorLog {
		return extension.MirrorLog{Stable: 10, HighWatermark: end, End: end}
	})
	q.wantLast(t, 10, 10, false)
}

func TestTheOffsetsOfAPlannedPromotionWaitForTheRecordsOfItsTopicsOnly(t *testing.T) {
	q := newQueueTest(t, hasResults)
	q.pass(1, func(int64) extension.MirrorLog { return logUpTo(0, 1000) })
	offsets, latest := orderedOffsets{queue: q.queue}, q.candidates[0]
	if err := offsets.completeFor([]kafka.UUID{inputID, outputID}, latest, q.mirrors); err == nil {
		t.Fatal("the offsets are due, want them to wait for output")
	}
	if err := offsets.completeFor([]kafka.UUID{inputID}, latest, q.mirrors); err != nil || len(offsets.last.Topics) != 1 {
		t.Errorf("got %v with offsets due in %+v, want them due in input alone", err, offsets.last.Topics)
	}
}

func TestALogCanGoBackToAPointOnlyWithAllItsRecords(t *testing.T) {
	t.Parallel()
	type log = extension.MirrorLog
	position := extension.PointPosition{Start: 10, Stable: 40, End: 50, LastEpoch: 4}
	for name, c := range map[string]struct {
		log  log
		want string
	}{
		"a longer log":             {log{End: 90, ReliedTo: 40, Epochs: []extension.EpochStart{{Epoch: 4}, {Epoch: 5, Offset: 50}}}, ""},
		"a shorter own retention":  {log{Start: 20, End: 90, SourceStart: 10}, ""},
		"a tail lost with power":   {log{End: 49}, "ends at offset 49"},
		"a later deletion":         {log{Start: 20, End: 90, SourceStart: 20}, "starts at offset 20"},
		"a skip before a restart":  {log{Start: 60, End: 90, SourceStart: -1}, "starts at offset 60"},
		"a compacted transaction":  {log{End: 90, ReliedTo: 45}, "compacted"},
		"an unclean election":      {log{End: 90, Epochs: []extension.EpochStart{{Epoch: 4}, {Epoch: 5, Offset: 45}}}, "another history"},
		"no local copy of the end": {log{LocalStart: 60, End: 90}, "remote tier"},
	} {
		if got := whyNotAt(c.log, position); !strings.Contains(got, c.want) || (got == "") != (c.want == "") {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}

func TestAPointWithTooManyValuesIsNotDecoded(t *testing.T) {
	t.Parallel()
	resp := kmsg.NewPtrDescribeClusterResponse()
	extension.TagCall.Set(&resp.UnknownTags, []byte(`{"topics":[`+strings.Repeat("{},", maxPointValues+1)+`{}]}`))
	if _, err := decodePoint(resp); err == nil || !strings.Contains(err.Error(), "too large") {
		t.Errorf("got %v, want the point to be rejected as too large", err)
	}
}

package replica

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/replication/partitionstate"
)

// Reading F1 from 0 returns epochs a, b and c. A
// producer-supplied epoch is overwritten.
func TestBatchesCarryTheEpochTheyWereAppendedIn(t *testing.T) {
	t.Parallel()
	n := fixtureF1(t)
	forged := stamped(1, 21000)
	copy(forged[12:16], []byte{0, 0, 0, 99})
	if r := n.produce("t", forged); r.Err != nil {
		t.Fatal(r.Err)
	}
	if got, want := n.fetch(consume(0, -1, -1)), "[0-9 e0][10-14 e2][15-19 e5][20-20 e5]"; got != want {
		t.Errorf("%s, want %s", got, want)
	}
}

// Offset 20 is empty after the whole wait; 21 is out of range at once, with HW, LSO and
// log start -1.
func TestFetchWaitsAtTheEndAndIsOutOfRangeBeyondIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := fixtureF1(t)
		req := consume(20, -1, -1)
		req.MaxWait = 500 * time.Millisecond
		began := time.Now()
		if got := n.fetch(req); got != "empty" || time.Since(began) != req.MaxWait {
			t.Errorf("at the end: %s after %v", got, time.Since(began))
		}
		req = consume(21, -1, -1)
		req.MaxWait = 500 * time.Millisecond
		began = time.Now()
		if got := n.fetch(req); got != "OFFSET_OUT_OF_RANGE" || time.Since(began) != 0 {
			t.Errorf("beyond: %s after %v", got, time.Since(began))
		}
	})
}

// After deletion up to 12, offset 11 is out of range and 12 has records.
func TestFetchBelowTheLogStartIsOutOfRange(t *testing.T) {
	t.Parallel()
	n := fixtureF1(t)
	n.deleteTo(12)
	if got := n.fetch(consume(11, -1, -1)); got != "OFFSET_OUT_OF_RANGE" {
		t.Errorf("11: %s, want OFFSET_OUT_OF_RANGE", got)
	}
	if got := n.fetch(consume(12, -1, -1)); got != "[10-14 e2][15-19 e5]" {
		t.Errorf("12: %s, want [10-14 e2][15-19 e5]", got)
	}
}

func (n *node) deleteTo(offset int64) DeletedRecords {
	n.t.Helper()
	return n.m.DeleteRecords(context.Background(), time.Second,
		[]DeleteRecordsPartition{{Topic: "t", Offset: offset}})[0]
}

// TestConsumerThatSendsItsLastEpochLearnsOfDivergence: (20,c) waits; (20,b) diverges at (b,15); (15,b) has records; (12,a)
// diverges at (a,10); (5,c+1) is out of range.
func TestConsumerThatSendsItsLastEpochLearnsOfDivergence(t *testing.T) {
	t.Parallel()
	n := fixtureF1(t)
	for _, c := range []struct {
		offset int64
		last   int32
		want   string
	}{
		{20, epochC, "empty"}, {20, epochB, "div(2,15)"}, {15, epochB, "[15-19 e5]"}, {12, epochA, "div(0,10)"},
		{5, epochC + 1, "OFFSET_OUT_OF_RANGE"},
	} {
		if got := n.fetch(consume(c.offset, c.last, -1)); got != c.want {
			t.Errorf("(%d,%d): %s, want %s", c.offset, c.last, got, c.want)
		}
	}
}

// F1 with records deleted up to 12, g never used between b and c: (13, g) diverges
// at (b,15); (11, g) is out of range without a diverging epoch (KAFKA-12996).
func TestDivergenceIsReportedOnlyAboveTheLogStart(t *testing.T) {
	t.Parallel()
	n := fixtureF1(t)
	n.deleteTo(12)
	if got := n.fetch(consume(13, epochB+1, -1)); got != "div(2,15)" {
		t.Errorf("13: %s, want div(2,15)", got)
	}
	if got := n.fetch(consume(11, epochB+1, -1)); got != "OFFSET_OUT_OF_RANGE" {
		t.Errorf("11: %s, want OFFSET_OUT_OF_RANGE", got)
	}
}

// TestFetchBeyondTheEndWithAnEpochDiverges: (25, c) diverges at (c,20); without an epoch it is out of range.
func TestFetchBeyondTheEndWithAnEpochDiverges(t *testing.T) {
	t.Parallel()
	n := fixtureF1(t)
	if got := n.fetch(consume(25, epochC, -1)); got != "div(5,20)" {
		t.Errorf("with: %s, want div(5,20)", got)
	}
	if got := n.fetch(consume(25, -1, -1)); got != "OFFSET_OUT_OF_RANGE" {
		t.Errorf("without: %s, want OFFSET_OUT_OF_RANGE", got)
	}
}

// Every diverging fetch returns immediately, with the high watermark
// and log start offset set.
func TestDivergingFetchReturnsImmediately(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := fixtureF1(t)
		began := time.Now()
		for range 3 {
			req := consume(20, epochB, -1)
			req.MaxWait = time.Minute
			res := n.m.Fetch(t.Context(), req)
			f := res.Partitions[0]
			if !f.HasDiverging || f.HighWatermark != 20 || f.LogStartOffset != 0 || f.Records.Length != 0 {
				t.Errorf("%+v", f)
			}
			res.Release()
		}
		if time.Since(began) != 0 {
			t.Errorf("waited %v", time.Since(began))
		}
	})
}

// Epoch c-1 gets FENCED_LEADER_EPOCH with a leader hint, and c+1 gets
// UNKNOWN_LEADER_EPOCH.
func TestFetchChecksTheCurrentEpoch(t *testing.T) {
	t.Parallel()
	n := fixtureF1(t)
	res := n.m.Fetch(t.Context(), consume(0, -1, epochC-1))
	defer res.Release()
	var fenced *partitionstate.FencedLeaderEpochError
	if !errors.As(res.Partitions[0].Err, &fenced) || fenced.Current != (partitionstate.LeaderAndEpoch{Leader: 1, Epoch: epochC}) {
		t.Errorf("older: %v", res.Partitions[0].Err)
	}
	if got := n.fetch(consume(0, -1, epochC+1)); got != "UNKNOWN_LEADER_EPOCH" {
		t.Errorf("newer: %s, want UNKNOWN_LEADER_EPOCH", got)
	}
	if c := n.counters.Counts(); c.EpochsFenced != 1 || c.EpochsUnknown != 1 {
		t.Errorf("%+v", c)
	}
	if want := "\"fenced leader epoch\" topic=t partition=0 requested=4 leaderEpoch=5 leader=1 cause=Fetch replica=-1"; !strings.Contains(
		n.logs.String(), want) {
		t.Errorf("no line says %s", want)
	}
}

// A follower rejects consumers below Fetch v11, and serves later versions up to
// its high watermark.
func TestAConsumerReadsAFollower(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.create("t", 1, 1, 2)
	n.setISR("t", 1)
	n.mustProduce("t", 5)
	n.elect("t", 2)
	if got := n.fetch(consume(0, -1, -1)); got != "[0-4 e0]" {
		t.Errorf("v16: %s, want [0-4 e0]", got)
	}
	old := consume(0, -1, -1)
	old.Version = 10
	if got := n.fetch(old); got != "NOT_LEADER_OR_FOLLOWER" {
		t.Errorf("v10: %s, want NOT_LEADER_OR_FOLLOWER", got)
	}
	if r := n.produce("t", stamped(1, 0)); kind(r.Err) != "NOT_LEADER_OR_FOLLOWER" || r.BaseOffset != -1 {
		t.Errorf("produce to the follower: %+v", r)
	}
}

// TestLongPollWakesOnProduce: a delayed fetch completes exactly when MinBytes are available.
func TestLongPollWakesOnProduce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t)
		n.create("t", 1)
		one := len(stamped(1, 0))
		req := consume(0, -1, -1)
		req.MinBytes, req.MaxWait = 2*one, time.Minute
		got := make(chan string)
		began := time.Now()
		go func() { got <- n.fetch(req) }()
		synctest.Wait()
		n.produceAcks("t", 1, stamped(1, 0))
		synctest.Wait()
		select {
		case s := <-got:
			t.Fatalf("answered with half the bytes: %s", s)
		default:
		}
		<-time.After(time.Second)
		n.produceAcks("t", 0, stamped(1, 0))
		if s := <-got; s != "[0-0 e0][1-1 e0]" || time.Since(began) != time.Second {
			t.Errorf("%s after %v", s, time.Since(began))
		}
		if w := n.m.purgatory.waiting.Load(); w != 0 {
			t.Errorf("%d still counted as waiting, want 0", w)
		}
		if p := n.partition("t"); !p.wait.empty() {
			t.Error("a watch was left behind")
		}
	})
}

// TestLongPollEndsWithItsContext: a delayed fetch ends when its client disconnects or the manager closes.
func TestLongPollEndsWithItsContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t)
		n.create("t", 1)
		req := consume(0, -1, -1)
		req.MaxWait = time.Hour
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan struct{}, 2)
		began := time.Now()
		go func() { n.m.Fetch(ctx, req).Release(); done <- struct{}{} }()
		go func() { n.m.Fetch(t.Context(), req).Release(); done <- struct{}{} }()
		synctest.Wait()
		cancel()
		<-done
		n.m.Close(context.Background(), -1)
		<-done
		if time.Since(began) != 0 {
			t.Errorf("took %v", time.Since(began))
		}
	})
}

// Deleting a topic promptly fails delayed fetches and produces with
// UNKNOWN_TOPIC_OR_PARTITION. A recreated topic starts at epoch 0, and the old ID gets UNKNOWN_TOPIC_ID.
func TestADelayedFetchLearnsOfTheDeletion(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t)
		n.create("t", 1)
		n.elect("t", 1)
		n.mustProduce("t", 3)
		req := consume(3, -1, -1)
		req.MaxWait = 30 * time.Second
		got := make(chan string)
		began := time.Now()
		go func() { got <- n.fetch(req) }()
		synctest.Wait()
		old := topicID("t")
		n.replay(&metadata.RemoveTopicRecord{TopicID: old})
		if s := <-got; s != "UNKNOWN_TOPIC_OR_PARTITION" || time.Since(began) != 0 {
			t.Errorf("parked fetch: %s after %v", s, time.Since(began))
		}
		if r := n.produce("t", stamped(1, 0)); kind(r.Err) != "UNKNOWN_TOPIC_OR_PARTITION" {
			t.Errorf("produce: %v, want UNKNOWN_TOPIC_OR_PARTITION", r.Err)
		}
		if _, err := n.m.PartitionByID(old, 0); kind(err) != "UNKNOWN_TOPIC_ID" {
			t.Errorf("old id: %v, want UNKNOWN_TOPIC_ID", err)
		}
		n.createWithID("t", kafka.UUID{7}, 1)
		if e := n.partition("t").Role().LeaderEpoch; e != 0 {
			t.Errorf("new topic at epoch %d, want 0", e)
		}
		if s := n.fetch(consume(0, -1, -1)); s != "empty" {
			t.Errorf("new topic: %s, want empty", s)
		}
		wrong := consume(0, -1, -1)
		wrong.Partitions[0].TopicID = old
		if s := n.fetch(wrong); s != "INCONSISTENT_TOPIC_ID" {
			t.Errorf("name with the old id: %s, want INCONSISTENT_TOPIC_ID", s)
		}
	})
}

// TestRecreatedWithinOneDelta: a topic deleted and made again between two images is a new log.
func TestRecreatedWithinOneDelta(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.create("t", 1)
	n.mustProduce("t", 3)
	id := kafka.UUID{9}
	n.replay(&metadata.RemoveTopicRecord{TopicID: topicID("t")}, &metadata.TopicRecord{Name: "t", TopicID: id},
		&metadata.PartitionRecord{
			TopicID: id, Replicas: []int32{1}, ISR: []int32{1}, Leader: 1, Directories: make([]kafka.UUID, 1),
		})
	p := n.partition("t")
	if p.TopicID() != id || p.Positions().End != 0 || p.Role().Kind != partitionstate.RoleLeader {
		t.Errorf("%v %+v %+v", p.TopicID(), p.Positions(), p.Role())
	}
}

// A delayed fetch is fenced on a leader change, well before its
// 30 s timeout.
func TestADelayedFetchLearnsThatLeadershipLeft(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t)
		n.create("t", 1, 1, 2)
		req := consume(0, -1, 0)
		req.MaxWait = 30 * time.Second
		old := consume(0, -1, -1)
		old.Version, old.MaxWait = 10, 30*time.Second
		got := make(chan string, 2)
		began := time.Now()
		go func() { got <- n.fetch(req) }()
		go func() { got <- n.fetch(old) }()
		synctest.Wait()
		n.elect("t", 2)
		a, b := <-got, <-got
		if min(a, b) != "FENCED_LEADER_EPOCH" || max(a, b) != "NOT_LEADER_OR_FOLLOWER" || time.Since(began) != 0 {
			t.Errorf("%s and %s after %v, want FENCED_LEADER_EPOCH and NOT_LEADER_OR_FOLLOWER at once",
				a, b, time.Since(began))
		}
	})
}

// With 1-byte limits, the response has exactly the first
// batch of the first nonempty partition.
func TestABatchLargerThanTheLimitIsReturnedWhole(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.create("t", 1)
	n.create("empty", 1)
	n.create("other", 1)
	n.mustProduce("t", 300)
	for range 3 {
		n.mustProduce("t", 1)
	}
	n.mustProduce("other", 1)
	req := consume(0, -1, -1)
	req.MaxBytes = 1
	req.Partitions[0].MaxBytes = 1
	req.Partitions = []FetchPartition{{Topic: "empty", CurrentLeaderEpoch: -1, LastFetchedEpoch: -1, MaxBytes: 1},
		req.Partitions[0],
		{Topic: "other", CurrentLeaderEpoch: -1, LastFetchedEpoch: -1, MaxBytes: 1 << 20}}
	for _, c := range []struct {
		offset int64
		want   string
	}{{0, "[0-299 e0]"}, {300, "[300-300 e0]"}} {
		req.Partitions[1].FetchOffset = c.offset
		res := n.m.Fetch(t.Context(), req)
		got := n.format(&res.Partitions[0]) + n.format(&res.Partitions[1]) + n.format(&res.Partitions[2])
		if want := "empty" + c.want + "empty"; got != want {
			t.Errorf("from %d: %s, want %s", c.offset, got, want)
		}
		res.Release()
	}
}

// Partitions share the request's MaxBytes, which the broker caps.
func TestAResponseIsBoundedByTheRequest(t *testing.T) {
	t.Parallel()
	n := newNode(t, func(o *Options) { o.FetchMaxBytes = 4000 })
	const partitions = 20
	n.create("t", partitions)
	size := 0
	for i := range int32(partitions) {
		for range 3 {
			b := stamped(20, 0)
			size = len(b)
			d := n.m.Produce(ProduceRequest{
				Acks: 1, Partitions: []ProducePartition{{Topic: "t", Partition: i, Records: b}},
			})
			if r := d.Results()[0]; r.Err != nil {
				t.Fatal(r.Err)
			}
		}
	}
	for _, limit := range []int{1000, 1<<31 - 1} {
		req := FetchRequest{ReplicaID: partitionstate.ConsumerID, Version: 16, MinBytes: 1, MaxBytes: limit}
		for i := range int32(partitions) {
			req.Partitions = append(req.Partitions, FetchPartition{
				Topic: "t", Partition: i, CurrentLeaderEpoch: -1, LastFetchedEpoch: -1, MaxBytes: 10 << 20,
			})
		}
		res := n.m.Fetch(t.Context(), req)
		if got := res.bytes(); got == 0 || got > min(limit, 4000)+size {
			t.Errorf("limit %d: %d bytes", limit, got)
		}
		res.Release()
	}
}

// A shadow follower at 20 brings the high watermark to 20; when it
// then diverges, HW, ISR and its caught-up time stay as they are (KAFKA-13141).
func TestADivergingFollowerMakesNoProgress(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.register(1, 2)
	n.create("t", 1, 1, 2)
	n.elect("t", 1)
	for i := range 4 {
		if r := n.produceAcks("t", 1, stamped(5, int64(i))); r.Err != nil {
			t.Fatal(r.Err)
		}
	}
	shadow := func(offset int64, last int32, epoch int64) string {
		req := consume(offset, last, 1)
		req.ReplicaID, req.ReplicaEpoch = 2, epoch
		req.Partitions[0].LogStartOffset = 0
		return n.fetch(req)
	}
	p := n.partition("t")
	if got := shadow(15, 1, 20); got != "[15-19 e1]" || p.Positions().HighWatermark != 15 {
		t.Fatalf("%s, %+v", got, p.Positions())
	}
	if got := shadow(20, 1, 20); got != "empty" || p.Positions().HighWatermark != 20 {
		t.Fatalf("%s, %+v", got, p.Positions())
	}
	p.mu.Lock()
	before := p.state.Followers()[0]
	p.mu.Unlock()
	if got := shadow(20, 0, 20); got != "div(0,0)" {
		t.Errorf("%s, want div(0,0)", got)
	}
	// Fetches with a stale broker epoch or from a non-replica are rejected.
	if got := shadow(20, 1, 19); got != "NOT_LEADER_OR_FOLLOWER" {
		t.Errorf("replica epoch one lower: %s, want NOT_LEADER_OR_FOLLOWER", got)
	}
	req := consume(20, 1, 1)
	req.ReplicaID = 9
	if got := n.fetch(req); got != "UNKNOWN_LEADER_EPOCH" {
		t.Errorf("stranger with an epoch: %s, want UNKNOWN_LEADER_EPOCH", got)
	}
	req.Partitions[0].CurrentLeaderEpoch = -1
	if got := n.fetch(req); got != "NOT_LEADER_OR_FOLLOWER" {
		t.Errorf("stranger without: %s, want NOT_LEADER_OR_FOLLOWER", got)
	}
	p.mu.Lock()
	after := p.state.Followers()[0]
	p.mu.Unlock()
	if before != after {
		t.Errorf("progress changed: %+v, then %+v", before, after)
	}
}

// A consumer in the follower's rack is redirected, with offsets but no records. The leader
// serves consumers in its own rack, without a rack, on old versions, or outside the follower's offset range.
func TestConsumerIsRedirectedToItsRack(t *testing.T) {
	t.Parallel()
	n := newNode(t, func(o *Options) { o.RackAware = true })
	for id, rack := range map[int32]string{1: "east", 2: "west"} {
		n.replay(&metadata.RegisterBrokerRecord{BrokerID: id, BrokerEpoch: int64(id) * 10, Rack: &rack})
	}
	n.create("t", 1, 1, 2)
	n.produceAcks("t", 1, stamped(5, 0))
	ask := func(rack string, offset int64, version int16) string {
		req := consume(offset, -1, 0)
		req.RackID, req.Version, req.MaxWait = rack, version, time.Hour
		res := n.m.Fetch(t.Context(), req)
		defer res.Release()
		if f := res.Partitions[0]; f.PreferredReadReplica >= 0 {
			if f.HighWatermark != 5 || f.LastStableOffset != 5 || f.LogStartOffset != 0 || f.Records.Length != 0 ||
				f.Err != nil {
				t.Errorf("%+v", f)
			}
			return fmt.Sprint("ask ", f.PreferredReadReplica)
		}
		return n.format(&res.Partitions[0])
	}
	n.shadow(5, 0)
	for _, c := range []struct {
		rack    string
		offset  int64
		version int16
		want    string
	}{{"west", 0, 11, "ask 2"}, {"west", 5, 11, "ask 2"}, {"west", 0, 10, "[0-4 e0]"}, {"east", 0, 11, "[0-4 e0]"},
		{"north", 0, 11, "[0-4 e0]"},
		{"", 0, 11, "[0-4 e0]"}, {"west", 6, 11, "OFFSET_OUT_OF_RANGE"}} {
		if got := ask(c.rack, c.offset, c.version); got != c.want {
			t.Errorf("%q at %d, v%d: %s, want %s", c.rack, c.offset, c.version, got, c.want)
		}
	}
	n.setISR("t", 1)
	if got := ask("west", 0, 11); got != "[0-4 e0]" {
		t.Errorf("follower out of the ISR: %s, want [0-4 e0]", got)
	}
	if s := n.m.Stats(); s != (Stats{Partitions: 1, Leaders: 1, UnderReplicated: 1, AtMinISR: 1}) {
		t.Errorf("%+v", s)
	}
}

func TestCreatingPartitionsLogsOneLineAndNoLeaderChange(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.register(2)
	n.create("t", 50)
	if got := strings.Count(n.logs.String(), "msg=\"leader change\""); got != 0 {
		t.Errorf("%d lines in full, want 0", got)
	}
	if !strings.Contains(n.logs.String(), "partitions created\" partitions=50") {
		t.Errorf("no summary in:\n%s", n.logs)
	}
	if got := n.counters.Counts().RoleChanges[partitionstate.RoleLeader]; got != 50 {
		t.Errorf("%d counted, want 50", got)
	}
	n.replay(&metadata.RemoveTopicRecord{TopicID: topicID("t")})
	if got := strings.Count(n.logs.String(), "msg=\"replica deleted\""); got != applyLines {
		t.Errorf("%d deletions told in full", got)
	}
	if !strings.Contains(n.logs.String(), "replica deletion messages suppressed\" partitions=45") {
		t.Error("no summary of the deletions")
	}
	n.create("t", 1)
	n.elect("t", 1)
	want := "topic=t partition=0 role=leader fromLeader=1 toLeader=1 fromEpoch=0 leaderEpoch=1 partitionEpoch=1 endOffset=0"
	if !strings.Contains(n.logs.String(), want) {
		t.Errorf("the line does not say %q", want)
	}
}

// A follower whose records were all deleted is sent back to the leader's log start, unless it may be elected.
func TestAnEligibleReplicaWithAnEmptyLogIsNotSentBack(t *testing.T) {
	t.Parallel()
	for _, eligible := range []bool{false, true} {
		n := newNode(t)
		n.register(1, 2)
		n.create("t", 1, 1, 2)
		n.produceAcks("t", 1, stamped(5, 0))
		change := metadata.NewPartitionChange(topicID("t"), 0)
		change.ISR = []int32{1}
		if eligible {
			change.EligibleLeaderReplicas = []int32{2}
		}
		n.replay(change)
		req := consume(5, -1, 0)
		req.ReplicaID, req.Partitions[0].LogStartOffset = 2, 5
		res := n.m.Fetch(t.Context(), req)
		if got := res.Partitions[0]; got.Err != nil || got.HasDiverging == eligible {
			t.Errorf("eligible %v: diverging %v, error %v", eligible, got.HasDiverging, got.Err)
		}
		res.Release()
	}
}

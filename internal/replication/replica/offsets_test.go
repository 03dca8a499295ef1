package replica

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/storage/log"
)

// list looks up one offset of topic t.
func (n *node) list(ts int64, current int32) string {
	n.t.Helper()
	return n.listAs(ListOffsetsRequest{
		ReplicaID: partitionstate.ConsumerID, Version: 11,
		Partitions: []ListOffsetsPartition{{Topic: "t", CurrentLeaderEpoch: current, Timestamp: ts}},
	})
}

func (n *node) listAs(req ListOffsetsRequest) string {
	n.t.Helper()
	r := n.m.ListOffsets(context.Background(), req)[0]
	out := fmt.Sprintf("(%d,%d,%d)", r.Offset, r.Timestamp, r.Epoch)
	if r.Err != nil {
		if out != "(-1,-1,-1)" {
			n.t.Errorf("values %s beside %v", out, r.Err)
		}
		return kind(r.Err)
	}
	return out
}

// F1: -1 is (20,-1,c), -2 and -4 are (0,-1,a), -5 and -6 unknown.
func TestSpecialOffsetsCarryTheirEpochs(t *testing.T) {
	t.Parallel()
	n := fixtureF1(t)
	for ts, want := range map[int64]string{
		-1: "(20,-1,5)", -2: "(0,-1,0)", -4: "(0,-1,0)", -5: "(-1,-1,-1)", -6: "(-1,-1,-1)",
	} {
		if got := n.list(ts, -1); got != want {
			t.Errorf("%d: %s, want %s", ts, got, want)
		}
	}
}

// The latest offset carries the current leader epoch, even if that epoch has
// no records.
func TestLatestCarriesTheLeadersEpoch(t *testing.T) {
	t.Parallel()
	n := fixtureF1(t)
	n.elect("t", 1)
	if got := n.list(-1, -1); got != "(20,-1,6)" {
		t.Errorf("%s, want (20,-1,6)", got)
	}
}

// Record 12's timestamp returns (12,ts,b), a future timestamp returns nothing, and 0 returns the
// first record.
func TestLookupByTimeReturnsTheFirstLaterRecord(t *testing.T) {
	t.Parallel()
	n := fixtureF1(t)
	for ts, want := range map[int64]string{
		13000: "(12,13000,2)", 12001: "(12,13000,2)", 1 << 50: "(-1,-1,-1)", 0: "(0,1000,0)",
	} {
		if got := n.list(ts, -1); got != want {
			t.Errorf("%d: %s, want %s", ts, got, want)
		}
	}
}

// If offsets 7 and 18 share the max timestamp, the result is 7 with its epoch.
func TestMaxTimestampFindsTheFirst(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.create("t", 1)
	if got := n.list(-3, -1); got != "(-1,-1,-1)" {
		t.Errorf("empty log: %s, want (-1,-1,-1)", got)
	}
	stamps := make([]int64, 20)
	for i := range stamps {
		stamps[i] = int64(i)
	}
	stamps[7], stamps[18] = 500, 500
	n.produce("t", batch(stamps[:10]...))
	n.elect("t", 1)
	n.produce("t", batch(stamps[10:]...))
	if got := n.list(-3, -1); got != "(7,500,0)" {
		t.Errorf("%s, want (7,500,0)", got)
	}
}

// TestUnknownNegativeTimestampsAreRejected: -7, -3 at v6 and -6 at v10 are rejected; -2 at v1 works.
func TestUnknownNegativeTimestampsAreRejected(t *testing.T) {
	t.Parallel()
	n := fixtureF1(t)
	for _, c := range []struct {
		ts      int64
		version int16
		want    string
	}{{-7, 11, "UNSUPPORTED_VERSION"}, {-3, 6, "UNSUPPORTED_VERSION"}, {-6, 10, "UNSUPPORTED_VERSION"},
		{-2, 1, "(0,-1,0)"}} {
		req := ListOffsetsRequest{
			ReplicaID: partitionstate.ConsumerID, Version: c.version,
			Partitions: []ListOffsetsPartition{{Topic: "t", CurrentLeaderEpoch: -1, Timestamp: c.ts}},
		}
		if got := n.listAs(req); got != c.want {
			t.Errorf("%d at v%d: %s, want %s", c.ts, c.version, got, c.want)
		}
	}
}

// Every duplicate fails, and the other partitions succeed.
func TestDuplicatePartitionsInListOffsetsFail(t *testing.T) {
	t.Parallel()
	n := fixtureF1(t)
	n.create("other", 1)
	one := ListOffsetsPartition{Topic: "t", CurrentLeaderEpoch: -1, Timestamp: -1}
	got := n.m.ListOffsets(context.Background(), ListOffsetsRequest{ReplicaID: partitionstate.ConsumerID, Version: 7,
		Partitions: []ListOffsetsPartition{one,
			{Topic: "other", CurrentLeaderEpoch: -1, Timestamp: -1}, one,
			{Topic: "nowhere", CurrentLeaderEpoch: -1, Timestamp: -1}}})
	for i, want := range []string{"INVALID_REQUEST", "NONE", "INVALID_REQUEST", "UNKNOWN_TOPIC_OR_PARTITION"} {
		if kind(got[i].Err) != want {
			t.Errorf("%d: %v, want %s", i, got[i].Err, want)
		}
	}
}

// Epoch c-1 gets FENCED_LEADER_EPOCH and c+1 gets UNKNOWN_LEADER_EPOCH.
func TestListOffsetsChecksTheEpoch(t *testing.T) {
	t.Parallel()
	n := fixtureF1(t)
	for current, want := range map[int32]string{epochC - 1: "FENCED_LEADER_EPOCH", epochC + 1: "UNKNOWN_LEADER_EPOCH",
		epochC: "(20,-1,5)"} {
		if got := n.list(-1, current); got != want {
			t.Errorf("epoch %d: %s, want %v", current, got, want)
		}
	}
}

// After deletion up to 20 earliest and latest are (20,-1,c), and times are not found.
func TestEmptiedLogHasEqualEarliestAndLatestOffsets(t *testing.T) {
	t.Parallel()
	n := fixtureF1(t)
	if r := n.deleteTo(20); r.Err != nil || r.LowWatermark != 20 {
		t.Fatalf("%+v", r)
	}
	for ts, want := range map[int64]string{-2: "(20,-1,5)", -1: "(20,-1,5)", -3: "(-1,-1,-1)", 0: "(-1,-1,-1)"} {
		if got := n.list(ts, -1); got != want {
			t.Errorf("%d: %s, want %s", ts, got, want)
		}
	}
}

// A new leader returns OFFSET_NOT_AVAILABLE for the latest
// offset until its high watermark reaches the epoch start. Lookups below the high watermark still work.
func TestALaggingLeaderReturnsOffsetNotAvailable(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.register(1, 2)
	n.create("t", 1, 1, 2)
	n.elect("t", 1)
	n.produceAcks("t", 1, stamped(10, 1000))
	shadow := func(offset int64, current int32) {
		req := consume(offset, current, current)
		req.ReplicaID, req.ReplicaEpoch = 2, 20
		n.fetch(req)
	}
	shadow(5, 1)
	n.elect("t", 2)
	n.elect("t", 1)
	for ts, want := range map[int64]string{-1: "OFFSET_NOT_AVAILABLE", -2: "(0,-1,1)", 2000: "(1,2000,1)",
		8000: "OFFSET_NOT_AVAILABLE"} {
		if got := n.list(ts, -1); got != want {
			t.Errorf("%d: %s, want %s", ts, got, want)
		}
	}
	shadow(10, 3)
	if got := n.list(-1, -1); got != "(10,-1,3)" {
		t.Errorf("after the follower's fetch: %s, want (10,-1,3)", got)
	}
}

// A follower rejects a consumer but serves the debugging replica ID.
func TestFollowerListsOffsetsOnlyForTheDebuggingID(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.create("t", 1, 1, 2)
	n.elect("t", 2)
	req := ListOffsetsRequest{
		ReplicaID: partitionstate.ConsumerID, Version: 7,
		Partitions: []ListOffsetsPartition{{Topic: "t", CurrentLeaderEpoch: -1, Timestamp: -1}},
	}
	if got := n.listAs(req); got != "NOT_LEADER_OR_FOLLOWER" {
		t.Errorf("consumer: %s, want NOT_LEADER_OR_FOLLOWER", got)
	}
	req.ReplicaID = partitionstate.DebugConsumerID
	if got := n.listAs(req); got != "(0,-1,1)" {
		t.Errorf("debug: %s, want (0,-1,1)", got)
	}
}

// It looks up known, skipped, unknown, empty and
// deleted epochs, and covers a wrong current epoch, a follower and an unknown partition.
func TestEndOffsetsOfOldEpochsAreLookedUp(t *testing.T) {
	t.Parallel()
	n := fixtureF1(t)
	ask := func(current, requested int32) string {
		r := n.m.OffsetForLeaderEpoch([]EpochQuery{
			{Topic: "t", CurrentLeaderEpoch: current, LeaderEpoch: requested},
		})[0]
		if r.Err != nil {
			return kind(r.Err)
		}
		return fmt.Sprintf("(%d,%d)", r.Epoch, r.Offset)
	}
	check := func(current, requested int32, want string) {
		t.Helper()
		if got := ask(current, requested); got != want {
			t.Errorf("(%d,%d): %s, want %s", current, requested, got, want)
		}
	}
	check(epochC, epochA, "(0,10)")
	check(epochC, epochA+1, "(0,10)")
	check(epochC, epochB, "(2,15)")
	check(epochC, epochC, "(5,20)")
	check(epochC, epochC+1, "(-1,-1)")
	check(epochC, -1, "(-1,-1)")
	check(epochC-1, epochA, "FENCED_LEADER_EPOCH")
	check(epochC+1, epochA, "UNKNOWN_LEADER_EPOCH")
	check(-1, epochA, "(0,10)")
	check(-2, epochA, "FENCED_LEADER_EPOCH")
	n.deleteTo(12)
	check(epochC, epochA, "(0,12)")
	check(epochC, epochB, "(2,15)")
	n.elect("t", 1)
	n.elect("t", 1)
	check(7, 6, "(5,20)") // An empty epoch ends at its start offset
	check(7, 7, "(7,20)")
	nowhere := []EpochQuery{{Topic: "nowhere", CurrentLeaderEpoch: -1}}
	if r := n.m.OffsetForLeaderEpoch(nowhere)[0]; kind(r.Err) != "UNKNOWN_TOPIC_OR_PARTITION" ||
		r.Offset != -1 {
		t.Errorf("unknown topic: %+v", r)
	}
}

// TestDeleteRecords: -1 means the high watermark; other negative or higher offsets are out of range. An offset below
// the log start is a no-op, a compacted topic is rejected, and the log may start inside a batch.
func TestDeleteRecords(t *testing.T) {
	t.Parallel()
	n := fixtureF1(t)
	n.configs["compacted"] = TopicConfig{Log: log.Config{Cleanup: log.CleanupCompact}, MinISR: 1}
	n.create("compacted", 1)
	check := func(offset int64, want string, low int64) {
		t.Helper()
		if r := n.deleteTo(offset); kind(r.Err) != want || r.LowWatermark != low {
			t.Errorf("%d: %v low watermark %d, want %s %d", offset, r.Err, r.LowWatermark, want, low)
		}
	}
	check(4, "NONE", 4)
	if got := n.list(-2, -1) + n.fetch(consume(4, -1, -1)) +
		n.fetch(consume(3, -1, -1)); got != "(4,-1,0)[0-9 e0][10-14 e2][15-19 e5]OFFSET_OUT_OF_RANGE" {
		t.Errorf("log start inside a batch: %s", got)
	}
	check(2, "NONE", 4)
	check(21, "OFFSET_OUT_OF_RANGE", -1)
	check(-2, "OFFSET_OUT_OF_RANGE", -1)
	check(-1, "NONE", 20)
	r := n.m.DeleteRecords(context.Background(), 0,
		[]DeleteRecordsPartition{{Topic: "compacted", Offset: -1}, {Topic: "nowhere"}})
	if kind(r[0].Err) != "POLICY_VIOLATION" || kind(r[1].Err) != "UNKNOWN_TOPIC_OR_PARTITION" {
		t.Errorf("%+v", r)
	}
}

// The low watermark is the minimum over all replicas. The request
// completes when the follower reports its new log start offset, or times out.
func TestDeleteRecordsWaitsForTheFollowers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t)
		n.register(1, 2)
		n.create("t", 1, 1, 2)
		n.produceAcks("t", 1, stamped(10, 0))
		shadow := func(logStart int64) {
			req := consume(10, 0, 0)
			req.ReplicaID, req.ReplicaEpoch = 2, 20
			req.Partitions[0].LogStartOffset = logStart
			n.fetch(req)
		}
		shadow(0)
		began := time.Now()
		if r := n.deleteTo(6); kind(r.Err) != "REQUEST_TIMED_OUT" || time.Since(began) != time.Second {
			t.Errorf("without the follower: %+v after %v", r, time.Since(began))
		}
		got := make(chan DeletedRecords)
		go func() { got <- n.deleteTo(7) }()
		synctest.Wait()
		shadow(7)
		if r := <-got; r.Err != nil || r.LowWatermark != 7 {
			t.Errorf("%+v", r)
		}
	})
}

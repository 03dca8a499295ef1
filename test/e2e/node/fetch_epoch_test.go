package node

import (
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/test/harness"
)

// A fetch at the log end waits and returns nothing; a fetch beyond it returns
// OFFSET_OUT_OF_RANGE with all offsets -1.
func TestFetchWaitsAtTheEndAndIsOutOfRangeBeyondIt(t *testing.T) {
	t.Parallel()
	c, made := histories(t)
	h := made["plain"]
	req := fetchRequest(at(h.topic, 20))
	req.MaxWaitMillis = 150
	before := time.Now()
	p := c.only(c.fetchAll(16, req))
	if waited := time.Since(before); waited < 150*time.Millisecond {
		t.Errorf("an empty fetch waited only %v", waited)
	}
	if p.ErrorCode != 0 || len(p.RecordBatches) != 0 || p.HighWatermark != 20 || p.LastStableOffset != 20 ||
		p.LogStartOffset != 0 {
		t.Errorf("at the end: %+v", p)
	}
	req = fetchRequest(at(h.topic, 21))
	req.MaxWaitMillis = 30000
	if p := c.only(c.fetchAll(16, req)); p.ErrorCode != 1 || p.HighWatermark != -1 || p.LastStableOffset != -1 ||
		p.LogStartOffset != -1 {
		t.Errorf("above the end: %+v", p)
	}
}

// After DeleteRecords(12) offset 11 is out of range and 12 has records.
func TestFetchBelowTheLogStartIsOutOfRange(t *testing.T) {
	t.Parallel()
	c, made := histories(t)
	h := made["deleted-22"]
	c.mustDeleteRecords(h.topic, 12)
	if p := c.fetch(12, at(h.topic, 11)); p.ErrorCode != 1 {
		t.Errorf("below the log start: error %d, want 1", p.ErrorCode)
	}
	p := c.fetch(12, at(h.topic, 12))
	if p.ErrorCode != 0 || p.LogStartOffset != 12 || len(batches(t, p.RecordBatches)) != 2 {
		t.Errorf("at the log start: error %d, log start %d, %d bytes", p.ErrorCode, p.LogStartOffset,
			len(p.RecordBatches))
	}
}

// divergence is the result of a fetch with a last fetched epoch.
type divergence struct {
	code    int16
	epoch   int32
	end     int64
	records bool
}

func (c *client) wantDivergence(h history, offset int64, last int32, want divergence) {
	c.t.Helper()
	for _, version := range []int16{12, 13, 18} {
		where := at(h.topic, offset)
		where.epoch, where.last = h.c, last
		p := c.fetch(version, where)
		got := divergence{p.ErrorCode, p.DivergingEpoch.Epoch, p.DivergingEpoch.EndOffset, len(p.RecordBatches) > 0}
		if got != want {
			c.t.Errorf("v%d, fetch (%d, last epoch %d): %+v, want %+v", version, offset, last, got, want)
		}
	}
}

// Fetch returns a diverging epoch if the last fetched epoch ended below the fetch offset,
// OFFSET_OUT_OF_RANGE for a future epoch, and records otherwise.
func TestFetchReportsTheDivergingEpoch(t *testing.T) {
	t.Parallel()
	c, made := histories(t)
	h := made["plain"]
	c.wantDivergence(h, 20, h.c, divergence{0, -1, -1, false})
	c.wantDivergence(h, 20, h.b, divergence{0, h.b, 15, false})
	c.wantDivergence(h, 15, h.b, divergence{0, -1, -1, true})
	c.wantDivergence(h, 12, h.a, divergence{0, h.a, 10, false})
	c.wantDivergence(h, 5, h.c+1, divergence{1, -1, -1, false})

	// A diverging fetch returns without waiting.
	where := at(h.topic, 20)
	where.last = h.b
	req := fetchRequest(where)
	req.MaxWaitMillis = 30000
	before := time.Now()
	c.fetchAll(12, req)
	if waited := time.Since(before); waited > testTimeout/2 {
		t.Errorf("a divergence waited %v", waited)
	}
}

// Below the log start a fetch is out of range even where its epoch diverges as
// well (KAFKA-12996).
func TestOutOfRangeWinsOverDivergenceBelowTheLogStart(t *testing.T) {
	t.Parallel()
	c, made := histories(t)
	h := made["deleted-24"]
	c.mustDeleteRecords(h.topic, 12)
	c.wantDivergence(h, 13, h.c-1, divergence{0, h.b, 15, false})
	c.wantDivergence(h, 11, h.c-1, divergence{1, -1, -1, false})
}

// A fetch beyond the log end diverges at the end if it carries the current epoch,
// and is out of range without an epoch.
func TestFetchBeyondTheEndWithAnEpochDiverges(t *testing.T) {
	t.Parallel()
	c, made := histories(t)
	h := made["plain"]
	c.wantDivergence(h, 25, h.c, divergence{0, h.c, 20, false})
	c.wantDivergence(h, 25, -1, divergence{1, -1, -1, false})
}

// An incremental session repeats a diverging epoch until the fetcher corrects its
// offset, then omits the idle partition.
func TestSessionRepeatsADivergingEpoch(t *testing.T) {
	t.Parallel()
	c, made := histories(t)
	h := made["session"]
	where := at(h.topic, 20)
	where.last = h.b
	s := c.session(13, where)
	for range 3 {
		if p := c.only(s.next(0)); p.DivergingEpoch.Epoch != h.b || p.DivergingEpoch.EndOffset != 15 {
			t.Fatalf("while it diverges: %+v", p)
		}
	}
	where.last = h.c
	s.next(0, where)
	for range 2 {
		if resp := s.next(0); len(resp.Topics) != 0 {
			t.Errorf("nothing changed, but the response has %+v", resp.Topics)
		}
	}
}

// A fetch session keeps validating the leader epoch from its first request. A
// sessionless fetch rejects a wrong epoch and skips the check for -1.
func TestSessionRemembersTheEpoch(t *testing.T) {
	t.Parallel()
	c, made := histories(t)
	h := made["session-epoch"]
	for epoch, want := range map[int32]int16{h.c - 1: 74, h.c + 5: 75, -1: 0, h.c: 0} {
		where := at(h.topic, 0)
		where.epoch = epoch
		s := c.session(9, where)
		if p := c.only(s.first); p.ErrorCode != want {
			t.Errorf("epoch %d: error %d, want %d", epoch, p.ErrorCode, want)
		}
		if p := c.only(s.next(0)); p.ErrorCode != want {
			t.Errorf("epoch %d, next fetch: error %d, want %d", epoch, p.ErrorCode, want)
		}
	}
}

// After a topic is recreated, its old ID is unknown and its leader epoch restarts at 0.
func TestRecreatedTopicRestartsAtEpochZero(t *testing.T) {
	t.Parallel()
	c := shared(t).dial(t)
	old := c.topic(1)
	c.mustProduce(old, 0, exampleA())
	c.deleteTopic(old)
	again := c.createTopic(old.name, 1)
	if again.id == old.id {
		t.Fatal("the new topic has the old id")
	}
	if p := c.fetch(13, at(old, 0)); p.ErrorCode != 100 {
		t.Errorf("fetch by the old id: error %d, want 100", p.ErrorCode)
	}
	if p := c.produce(13, old, 0, exampleA()); p.ErrorCode != 100 {
		t.Errorf("produce by the old id: error %d, want 100", p.ErrorCode)
	}
	if p := c.fetch(13, at(again, 0)); p.ErrorCode != 0 || p.HighWatermark != 0 {
		t.Errorf("fetch by the new id: error %d, high watermark %d", p.ErrorCode, p.HighWatermark)
	}
	if epoch := c.leaderEpoch(again); epoch != 0 {
		t.Errorf("leader epoch %d, want 0", epoch)
	}
}

func (c *client) deleteTopic(tp topic) {
	c.t.Helper()
	req := kmsg.NewPtrDeleteTopicsRequest()
	req.TopicNames, req.TimeoutMillis = []string{tp.name}, 10000
	if got := do[*kmsg.DeleteTopicsResponse](c, 4, req).Topics[0]; got.ErrorCode != 0 {
		c.t.Fatalf("delete %s: error %d", tp.name, got.ErrorCode)
	}
	await(c.t, func() error {
		return harness.Expect(c.offset(4, tp, 0, -1, -1).ErrorCode == 3, "%s is still there", tp.name)
	})
}

// A waiting fetch ends as soon as a controlled shutdown removes leadership.
func TestWaitingFetchEndsWhenTheLeaderLeaves(t *testing.T) {
	t.Parallel()
	n := start(t)
	c := n.dial(t)
	tp := c.topic(1)
	c.mustProduce(tp, 0, exampleA())
	req := fetchRequest(at(tp, 2))
	req.MaxWaitMillis = 30000
	correlation := c.send(12, req)
	before := time.Now()
	n.Shutdown(t)
	if frame, err := c.conn.ReadFrame(); err == nil {
		p := c.only(c.decode(12, req, correlation, frame).(*kmsg.FetchResponse))
		if p.ErrorCode != 6 && p.ErrorCode != 74 {
			t.Errorf("error %d, want 6 or 74", p.ErrorCode)
		}
	}
	if waited := time.Since(before); waited > testTimeout/2 {
		t.Errorf("the long poll ended only after %v", waited)
	}
}

package replica

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/replication/partitionstate"
)

// counting is a waiter that counts its wakes.
type counting struct {
	mu sync.Mutex
	n  int
}

func (c *counting) wake() { c.mu.Lock(); c.n++; c.mu.Unlock() }

// TestWatchesWakeWhenTheirBoundHasPassed: each kind of watch looks at its own position, is woken only above its offset,
// and not after its removal.
func TestWatchesWakeWhenTheirBoundHasPassed(t *testing.T) {
	t.Parallel()
	var l watchList
	var end, hw, lso, any counting
	watches := []*watch{{kind: boundEnd, offset: 9, waiter: &end}, {kind: boundHighWatermark, offset: 9, waiter: &hw},
		{kind: boundLastStable, offset: 9, waiter: &lso}, {kind: boundAny, waiter: &any}}
	for _, w := range watches {
		l.add(w)
	}
	check := func(what string, wantEnd, wantHW, wantLSO, wantAny int) {
		t.Helper()
		if end.n != wantEnd || hw.n != wantHW || lso.n != wantLSO || any.n != wantAny {
			t.Errorf("%s: woken %d %d %d %d, want %d %d %d %d", what, end.n, hw.n, lso.n, any.n, wantEnd, wantHW,
				wantLSO, wantAny)
		}
	}
	l.passed(partitionstate.Positions{End: 9, HighWatermark: 9, LastStable: 9})
	check("at", 0, 0, 0, 1)
	l.passed(partitionstate.Positions{End: 10, HighWatermark: 9, LastStable: 9})
	check("end", 1, 0, 0, 2)
	l.passed(partitionstate.Positions{End: 10, HighWatermark: 10, LastStable: 9})
	check("high watermark", 1, 1, 0, 3)
	l.passed(partitionstate.Positions{End: 10, HighWatermark: 10, LastStable: 10})
	check("last stable", 1, 2, 1, 4)
	l.all()
	check("all", 2, 3, 2, 5)
	watches[0].remove()
	watches[0].remove()
	watches[3].remove()
	l.all()
	check("removed", 2, 4, 3, 5)
	watches[1].remove()
	watches[2].remove()
	if !l.empty() {
		t.Error("not empty")
	}
}

// A delayed fetch is fenced by a new leader epoch, even with the same
// leader. A fetch without an epoch keeps waiting.
func TestADelayedFetchLearnsOfANewEpoch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t)
		n.create("t", 1)
		named, unnamed := consume(0, -1, 0), consume(0, -1, -1)
		named.MaxWait, unnamed.MaxWait = time.Hour, time.Minute
		got := make(chan string, 2)
		began := time.Now()
		go func() { got <- "named " + n.fetch(named) }()
		go func() { got <- "unnamed " + n.fetch(unnamed) }()
		synctest.Wait()
		n.elect("t", 1)
		if s := <-got; s != "named FENCED_LEADER_EPOCH" || time.Since(began) != 0 {
			t.Errorf("%s after %v", s, time.Since(began))
		}
		if s := <-got; s != "unnamed empty" || time.Since(began) != time.Minute {
			t.Errorf("%s after %v", s, time.Since(began))
		}
	})
}

// TestAcknowledgementOfAnEarlierEpoch: a batch appended before a period as follower fails with NOT_LEADER_OR_FOLLOWER,
// because it may have been truncated.
func TestAcknowledgementOfAnEarlierEpoch(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.create("t", 1, 1, 2)
	n.setISR("t", 1)
	n.mustProduce("t", 1)
	p := n.partition("t")
	n.elect("t", 1)
	if done, err := p.acked(1, 0); !done || err != nil {
		t.Errorf("the same leader epoch: %v %v", done, err)
	}
	n.elect("t", 2)
	n.elect("t", 1)
	if done, err := p.acked(1, 0); !done || kind(err) != "NOT_LEADER_OR_FOLLOWER" {
		t.Errorf("an earlier leader epoch: %v %v", done, err)
	}
}

// TestProgressOfAnEarlierEpochDoesNotCount: follower progress read in an earlier leader epoch is rejected.
func TestProgressOfAnEarlierEpochDoesNotCount(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.register(2)
	n.create("t", 1, 1, 2)
	p := n.partition("t")
	role := p.Role()
	n.elect("t", 1)
	f := partitionstate.FollowerFetch{ReplicaID: 2, BrokerEpoch: 20, FetchOffset: 0, LeaderEnd: 0, At: time.Now()}
	if err := p.followerFetched(f, role); kind(err) != "NOT_LEADER_OR_FOLLOWER" {
		t.Errorf("%v, want NOT_LEADER_OR_FOLLOWER", err)
	}
	if err := p.followerFetched(f, p.Role()); err != nil {
		t.Error(err)
	}
}

// TestAnAcknowledgementBeforeParkingIsNotMissed: a produce completes if the high watermark advances between the first
// check and the watch registration.
func TestAnAcknowledgementBeforeParkingIsNotMissed(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.create("t", 1)
	n.mustProduce("t", 1)
	d := &DelayedProduce{m: n.m, results: make([]ProduceResult, 1)}
	d.pending = []*pendingAck{{d: d, p: n.partition("t"), result: &d.results[0], required: 1}}
	d.park(time.Hour)
	select {
	case <-d.Done(): // check immediately: an unrelated wakeup could hide the bug
	default:
		t.Fatal("parked, though acknowledged")
	}
	if err := d.Results()[0].Err; err != nil {
		t.Error(err)
	}
}

// TestDeletionBelowADelayedFetch: read_committed is delayed at an open transaction when its records are deleted: the
// fetch learns at once that its offset is out of range.
func TestDeletionBelowADelayedFetch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t)
		n.create("t", 1)
		b := record.NewBuilder(record.BuilderOptions{Producer: &record.Producer{ID: 7}, Transactional: true})
		if err := b.Append(1, nil, []byte("v"), nil); err != nil {
			t.Fatal(err)
		}
		d := n.m.Produce(ProduceRequest{
			Acks: 1, TxnVerified: true, Partitions: []ProducePartition{{Topic: "t", Records: b.Bytes()}},
		})
		if err := d.Results()[0].Err; err != nil {
			t.Fatal(err)
		}
		req := consume(0, -1, -1)
		req.Isolation, req.MaxWait = partitionstate.ReadCommitted, time.Hour
		got := make(chan string)
		began := time.Now()
		go func() { got <- n.fetch(req) }()
		synctest.Wait()
		if r := n.deleteTo(-1); r.Err != nil {
			t.Fatal(r.Err)
		}
		if s := <-got; s != "OFFSET_OUT_OF_RANGE" || time.Since(began) != 0 {
			t.Errorf("%s after %v", s, time.Since(began))
		}
	})
}

// TestEverythingAtOnce: with concurrent topic changes, elections and requests, nothing hangs, all errors are protocol
// errors, and the purgatory drains (run with -race).
func TestEverythingAtOnce(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.create("t", 1)
	stop := make(chan struct{})
	var all sync.WaitGroup
	until := func(f func()) {
		all.Go(func() {
			for {
				select {
				case <-stop:
					return
				default:
					f()
				}
			}
		})
	}
	fine := map[string]bool{"NONE": true, "OFFSET_OUT_OF_RANGE": true, "UNKNOWN_TOPIC_OR_PARTITION": true,
		"NOT_LEADER_OR_FOLLOWER": true, "REQUEST_TIMED_OUT": true, "FENCED_LEADER_EPOCH": true,
		"UNKNOWN_LEADER_EPOCH": true, "UNKNOWN_TOPIC_ID": true}
	check := func(what string, err error) {
		if !fine[kind(err)] {
			t.Errorf("%s: %v", what, err)
		}
	}
	for range 2 {
		until(func() { check("produce", n.produce("t", stamped(1, 0)).Err) })
		until(func() {
			req := consume(0, -1, -1)
			if p, err := n.m.Partition("t", 0); err == nil {
				req.Partitions[0].FetchOffset = p.Positions().End
			}
			req.MaxWait = 20 * time.Millisecond
			res := n.m.Fetch(t.Context(), req)
			f := &res.Partitions[0]
			if _, err := f.Records.ReadAll(nil); err != nil {
				t.Errorf("read: %v, want no error", err)
			}
			check("fetch", f.Err)
			res.Release()
		})
	}
	until(func() {
		check("list", n.m.ListOffsets(context.Background(), ListOffsetsRequest{ReplicaID: partitionstate.ConsumerID, Version: 7,
			Partitions: []ListOffsetsPartition{{Topic: "t", CurrentLeaderEpoch: -1, Timestamp: 1}}})[0].Err)
		check("delete", n.deleteTo(-1).Err)
	})
	for round := range byte(10) {
		id := n.partition("t").TopicID()
		for _, leader := range []int32{-1, 1, 1} {
			c := metadata.NewPartitionChange(id, 0)
			c.Leader = leader
			n.replay(c)
		}
		n.replay(&metadata.RemoveTopicRecord{TopicID: id})
		n.createWithID("t", kafka.UUID{0, 0, 0, round + 1}, 1)
		check("produce", n.produce("t", stamped(1, 0)).Err)
	}
	close(stop)
	all.Wait()
	if n.m.purgatory.waiting.Load() != 0 || !n.partition("t").wait.empty() {
		t.Error("something is still parked")
	}
}

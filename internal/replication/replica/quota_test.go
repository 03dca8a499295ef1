package replica

import (
	"errors"
	"fmt"
	"math"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/replication/partitionstate"
)

// throttledPair returns a pair with the given rates. The flags select which replicas are throttled.
func throttledPair(t *testing.T, rates Rates, leader, follower bool) *pair {
	p := newPair(t)
	for _, n := range []*node{p.l, p.f} {
		n.configs["t"] = TopicConfig{
			MinISR: 1, LeaderThrottled: Throttled{All: leader}, FollowerThrottled: Throttled{All: follower},
		}
		n.m.setRates(rates)
	}
	return p
}

// The leader and follower quotas limit out-of-sync followers. In-sync and unthrottled replicas are not limited.
func TestReplicationQuotas(t *testing.T) {
	const bytes = 200_000
	for name, c := range map[string]struct {
		rates            Rates
		leader, follower bool
		inSync           bool
		slow             bool
	}{
		"leader": {
			Rates{Leader: 10_000, Follower: math.MaxInt64, Moves: math.MaxInt64}, true, false, false, true,
		},
		"leader, in sync": {
			Rates{Leader: 10_000, Follower: math.MaxInt64, Moves: math.MaxInt64}, true, false, true, false,
		},
		"leader, not listed": {
			Rates{Leader: 10_000, Follower: math.MaxInt64, Moves: math.MaxInt64}, false, true, false, false,
		},
		"follower": {
			Rates{Leader: math.MaxInt64, Follower: 10_000, Moves: math.MaxInt64}, false, true, false, true,
		},
		"follower, not listed": {
			Rates{Leader: math.MaxInt64, Follower: 10_000, Moves: math.MaxInt64}, true, false, false, false,
		},
		"neither rate is bound": {NoRates, true, true, false, false},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := throttledPair(t, c.rates, c.leader, c.follower)
				p.line.setDown(errors.New("not yet"))
				p.l.create("t", 1, 1, 2)
				p.f.create("t", 1, 1, 2)
				if !c.inSync {
					p.l.setISR("t", 1)
					settle(40 * time.Second) // until the high watermark does not wait for it any more
				}
				for size := 0; size < bytes; {
					big := sizedBatch(5000)
					size += len(big)
					if p.l.produceAcks("t", 1, big).Err != nil {
						t.Fatal("not taken")
					}
				}
				p.line.mu.Lock()
				p.line.most = 8000
				p.line.down = nil
				p.line.mu.Unlock()
				settle(8 * time.Second)
				got, all := p.f.partition("t").log().Size(), p.l.partition("t").log().Size()
				if slow := got < all; slow != c.slow || (c.slow && (got < 40_000 || got > 120_000)) {
					t.Errorf("%d of %d bytes after eight seconds", got, all)
				}
				if c.slow {
					p.l.m.setRates(NoRates)
					p.f.m.setRates(NoRates)
					settle(5 * time.Second)
					p.same(t)
				}
			})
		})
	}
}

// sizedBatch is a batch of one record with a value of that many bytes.
func sizedBatch(size int) []byte {
	b := record.NewBuilder(record.BuilderOptions{})
	if err := b.Append(1000, nil, []byte(strings.Repeat("x", size)), nil); err != nil {
		panic(err)
	}
	return b.Bytes()
}

// With flush.messages=1, a response's partitions are flushed in parallel, and each is acknowledged only after its
// flush.
func TestFollowerFlushesInParallel(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t)
		fault := p.faultyFollower()
		var at, most atomic.Int64
		fault.Add(vfs.Rule{Kind: vfs.OpSync, Name: "00000000000000000000.log", Count: -1, Before: func() {
			for now := at.Add(1); ; {
				if old := most.Load(); now <= old || most.CompareAndSwap(old, now) {
					break
				}
			}
			<-time.After(100 * time.Millisecond)
			at.Add(-1)
		}})
		for _, n := range []*node{p.l, p.f} {
			n.register(1, 2)
			for i := range 8 {
				topic := fmt.Sprint("t", i)
				c := TopicConfig{MinISR: 2}
				if n == p.f {
					c.Log.FlushMessages = 1
				}
				n.configs[topic] = c
				n.create(topic, 1, 1, 2)
			}
		}
		settle(time.Second)
		p.line.setDown(errors.New("not yet"))
		var waiting []*DelayedProduce
		for i := range 8 {
			waiting = append(waiting, p.l.m.Produce(ProduceRequest{Acks: -1, Timeout: time.Minute,
				Partitions: []ProducePartition{{Topic: fmt.Sprint("t", i), Records: stamped(3, 1000)}}}))
		}
		settle(time.Second)
		began := time.Now()
		p.line.setDown(nil)
		for i, d := range waiting {
			<-d.Done()
			if err := d.Results()[0].Err; err != nil {
				t.Fatal(err)
			}
			q, err := p.f.m.Partition(fmt.Sprint("t", i), 0)
			if err != nil {
				t.Fatal(err)
			}
			if pos := q.Positions(); pos.AckEnd != 3 {
				t.Errorf("t%d was acknowledged before it was flushed: %+v", i, pos)
			}
		}
		if took := time.Since(began); most.Load() < 4 || took > 1500*time.Millisecond {
			t.Errorf("%d flushes at once at most, all took %s", most.Load(), took)
		}
	})
}

// An hour of in-sync traffic at ten times the quota delays other replicas by seconds, not hours.
func TestDebtOfAThrottleIsBounded(t *testing.T) {
	t.Parallel()
	var r byteRate
	now := time.Unix(0, 0)
	r.set(1000, now)
	for range 3600 {
		now = now.Add(time.Second)
		r.charge(10_000, now)
	}
	if soon, later := r.pause(now.Add(5*time.Second)), r.pause(now.Add(12*time.Second)); soon == 0 || later != 0 {
		t.Errorf("the pause is %v after 5 s, and %v after 12 s", soon, later)
	}
}

// A throttled partition does not delay acks=all on other partitions of the same fetch.
func TestThrottledPartitionHoldsUpNoOther(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := throttledPair(t, Rates{Leader: 0, Follower: math.MaxInt64, Moves: math.MaxInt64}, true, false)
		for _, n := range []*node{p.l, p.f} {
			n.create("t", 1, 1, 2)
			n.setISR("t", 1)
			n.create("other", 1, 1, 2)
			if n == p.l {
				n.produceAcks("t", 1, sizedBatch(5000))
			}
		}
		for range 5 {
			settle(730 * time.Millisecond)
			began := time.Now()
			if r := p.l.produce("other", sizedBatch(10)); r.Err != nil || time.Since(began) > 0 {
				t.Fatalf("acknowledged after %v: %v", time.Since(began), r.Err)
			}
		}
		if end := p.f.partition("t").Positions().End; end != 0 {
			t.Errorf("the throttled replica has come to %d, want 0", end)
		}
	})
}

func TestQuotaPausesUntilItsDebtIsRepaid(t *testing.T) {
	t.Parallel()
	start := time.Unix(1000, 0)
	for name, c := range map[string]struct {
		use   func(*byteRate)
		after time.Duration
		want  time.Duration
	}{
		"within the burst": {func(r *byteRate) { r.charge(999, start) }, 0, 0},
		"in debt":          {func(r *byteRate) { r.charge(1500, start) }, 0, 501 * time.Millisecond},
		"one response above the debt limit": {
			func(r *byteRate) { r.charge(21_000, start) }, 19500 * time.Millisecond, 501 * time.Millisecond,
		},
		"several responses within the debt limit": {
			func(r *byteRate) { r.charge(2000, start); r.charge(2000, start) }, 2500 * time.Millisecond,
			501 * time.Millisecond,
		},
		"a new rate keeps the debt": {
			func(r *byteRate) { r.charge(2000, start); r.set(2000, start) }, 0, 501 * time.Millisecond,
		},
		"the time before a new rate counts at the old one": {
			func(r *byteRate) { r.charge(3000, start); r.set(2000, start.Add(time.Second)) }, time.Second,
			501 * time.Millisecond,
		},
		"switching it off clears the debt": {
			func(r *byteRate) { r.charge(5000, start); r.set(math.MaxInt64, start); r.set(1000, start) }, 0, 0,
		},
		"a rate of zero": {func(r *byteRate) { r.set(0, start) }, time.Hour, maxPause},
	} {
		var rate byteRate
		rate.set(1000, start)
		c.use(&rate)
		if got := rate.pause(start.Add(c.after)); got != c.want {
			t.Errorf("%s: the pause is %v, want %v", name, got, c.want)
		}
	}
}

// throttledLeader leads t-0 with one batch, under a quota of 1,000 bytes per second. Of its followers, broker 2 is in
// sync and broker 3 is not.
func throttledLeader(t *testing.T, throttled bool, with ...func(*Options)) *node {
	n := newNode(t, with...)
	n.configs["t"] = TopicConfig{MinISR: 1, LeaderThrottled: Throttled{All: throttled}}
	n.create("t", 1, 1, 2, 3)
	n.setISR("t", 1, 2)
	n.produceAcks("t", 1, sizedBatch(1500))
	n.fetch(replicate(2, 1))
	n.m.setRates(Rates{Leader: 1000})
	return n
}

func TestLeaderQuotaCountsReplicationAndDelaysOnlyFollowersOutOfSync(t *testing.T) {
	for name, c := range map[string]struct {
		throttled        bool
		replica          int32
		charged, delayed bool
	}{
		"out of sync":   {true, 3, true, true},
		"in sync":       {true, 2, true, false},
		"consumer":      {true, partitionstate.ConsumerID, false, false},
		"not throttled": {false, 3, false, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			n := throttledLeader(t, c.throttled)
			n.fetch(replicate(c.replica, 0))
			if charged := n.m.leaderRate.pause(time.Now()) > 0; charged != c.charged {
				t.Errorf("%s: the fetch uses the quota: %t, want %t", name, charged, c.charged)
			}
			n.m.leaderRate.charge(1500, time.Now())
			if delayed := n.fetch(replicate(c.replica, 0)) == "empty"; delayed != c.delayed {
				t.Errorf("%s: the quota withholds the records: %t, want %t", name, delayed, c.delayed)
			}
		})
	}
}

func TestThrottledFetchSleepsUntilTheQuotaAllowsItsRecords(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var clock testClock
		n := throttledLeader(t, true, clock.install)
		n.m.leaderRate.charge(1500, n.m.now())
		follower := n.startFetch(replicate(3, 0))
		reads := clock.reads.Load()
		settle(500 * time.Millisecond)
		if got := clock.reads.Load() - reads; got > 0 || !n.partition("t").wait.empty() {
			t.Errorf("the fetch read the clock %d times, or watches the partition; want it to sleep", got)
		}
		clock.advance(501 * time.Millisecond)
		settle(time.Millisecond)
		n.wantFetched(follower, "[0-0 e0]")
	})
}

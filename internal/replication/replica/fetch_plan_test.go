package replica

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/storage/log"
)

// leaveFollowerBehind commits four batches of one record on the leader. The follower is outside the ISR, gets one batch
// per fetch, and cannot reach the leader yet.
func (p *pair) leaveFollowerBehind(follower log.Config) {
	p.line.most = 1
	p.line.setDown(errors.New("not yet"))
	p.f.configs["t"] = TopicConfig{MinISR: 1, Log: follower}
	for _, n := range []*node{p.l, p.f} {
		n.create("t", 1, 1, 2)
		n.setISR("t", 1)
	}
	settle(time.Minute) // until then the high watermark waits for the follower
	for range 4 {
		p.l.mustProduce("t", 1)
	}
}

// A failed append shows whether the next fetch was sent before it. A fetch at the high watermark would admit the
// follower to the ISR without the records.
func TestAFollowerFetchesAheadOnlyBelowTheHighWatermark(t *testing.T) {
	for damaged, want := range map[int64]string{
		0: "fetch(0,-1)", // starts a leader epoch
		1: "fetch(0,-1) fetch(1,0) fetch(2,0) fetch(1,0)",
		2: "fetch(0,-1) fetch(1,0) fetch(2,0) fetch(3,0) fetch(2,0)",
		3: "fetch(0,-1) fetch(1,0) fetch(2,0) fetch(3,0)",
	} {
		synctest.Test(t, func(t *testing.T) {
			p := newPair(t)
			p.leaveFollowerBehind(log.Config{})
			failures := 0
			p.line.tamper = func(q FollowQuery, a *Followed) {
				if q.FetchOffset == damaged && len(a.Records) > 0 {
					failures++
					a.Records[len(a.Records)-1] ^= 0xff
				}
			}
			p.line.setDown(nil)
			settle(10 * time.Second)
			got, end := p.line.exchange(), p.f.partition("t").Positions().End
			if got != want || end != damaged {
				t.Errorf("batch %d is damaged: the log ends at %d after %s, want %s", damaged, end, got, want)
			}
			p.line.mu.Lock()
			if p.line.tamper = nil; failures > 20 {
				t.Errorf("batch %d was fetched %d times in 10 s: the backoff does not grow", damaged, failures)
			}
			p.line.mu.Unlock()
			settle(5 * time.Second)
			p.same(t)
		})
	}
}

func TestWaitingForAFlushKeepsTheRecordsThatWereFetchedAhead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t)
		fault := p.faultyFollower()
		p.f.register(1, 2)
		p.leaveFollowerBehind(log.Config{FlushMessages: 1})
		fault.Add(vfs.Rule{Kind: vfs.OpSync, Name: "00000000000000000000.log", Count: -1, Before: func() {
			<-time.After(100 * time.Millisecond)
		}})
		p.line.setDown(nil)
		settle(10 * time.Second)
		p.same(t)
		p.line.mu.Lock()
		defer p.line.mu.Unlock()
		if got := p.line.requested; len(got) < 5 || got[4] != "fetch(4,0)" {
			t.Errorf("requests %v, want each batch to be fetched once", got)
		}
	})
}

func TestALeaderFindsTheDamageAtWhichAFollowerStopsCatchingUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t)
		p.leaveFollowerBehind(log.Config{})
		p.l.damageLastBatch()
		p.l.mustProduce("t", 1)
		p.line.setDown(nil)
		settle(10 * time.Second)
		if len(p.l.partition("t").log().Damaged()) == 0 {
			t.Errorf("no damage was found after %s", p.line.exchange())
		}
	})
}

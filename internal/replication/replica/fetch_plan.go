package replica

import (
	"context"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/replication/partitionstate"
)

// replanInterval is the longest time for which a fetchPlan is used. Only the fetcher moves a follower's log end, but
// retention moves its start.
const replanInterval = 5 * time.Second

// fetchPlan holds the partitions to fetch. Between rounds only the queries of those in the response are updated, so
// that idle partitions cost little.
type fetchPlan struct {
	queries []FollowQuery
	targets []fetchTarget // parallel to queries
	index   map[kafka.TopicIDPartition]int
	touched []int     // positions whose query is out of date, and whose log may await a flush
	next    time.Time // when the first delayed partition is due; zero if none
	made    time.Time
}

// fetchTarget is a partition in a fetch request, with its state.
type fetchTarget struct {
	p *Partition
	s *fetchState
}

// updatePlan brings f.plan up to date.
func (f *fetcher) updatePlan(now time.Time) {
	f.mu.Lock()
	defer f.mu.Unlock()
	select {
	case <-f.wake: // this request covers any added partitions
	default:
	}
	plan, held := &f.plan, f.m.followerRate.pause(now)
	age := now.Sub(plan.made)
	current := !f.replan && held == 0 && plan.next.IsZero() && age >= 0 && age < replanInterval && len(plan.queries) > 0
	for _, i := range plan.touched {
		if current {
			plan.queries[i], current = plan.targets[i].p.followQuery(f.key.leader)
		}
	}
	if !current {
		f.plan, f.replan = f.newPlan(now, held), false
	}
}

// newPlan examines all partitions. held is the delay that the replication quota imposes. The caller holds mu.
func (f *fetcher) newPlan(now time.Time, held time.Duration) fetchPlan {
	plan := fetchPlan{made: now, index: make(map[kafka.TopicIDPartition]int, len(f.parts))}
	delay := func(until time.Time) {
		if plan.next.IsZero() || until.Before(plan.next) {
			plan.next = until
		}
	}
	due := make([]fetchTarget, 0, len(f.parts))
	for p, s := range f.parts {
		switch {
		case s.stopped, s.rebuilding:
		case held > 0 && !s.inSync && p.followerThrottled.Load() && !s.until.After(now.Add(held)):
			delay(now.Add(held))
		case s.until.After(now):
			delay(s.until)
		default:
			due = append(due, fetchTarget{p, s})
		}
	}
	slices.SortFunc(due, func(a, b fetchTarget) int { return comparePartitions(a.p, b.p) })
	plan.targets, plan.queries = due[:0], make([]FollowQuery, 0, len(due))
	for _, a := range due {
		if q, ok := a.p.followQuery(f.key.leader); ok {
			plan.index[a.p.key()], plan.touched = len(plan.queries), append(plan.touched, len(plan.queries))
			plan.queries, plan.targets = append(plan.queries, q), append(plan.targets, a)
		}
	}
	return plan
}

// offsetAfter returns the offset that follows the complete batches of a, the response to q. behind reports that this
// offset may be fetched before those batches are appended.
//
// A fetch offset acknowledges all earlier records, so that is allowed only below the leader's high watermark. Such an
// offset cannot advance the high watermark or admit the replica to the ISR, as long as the high watermark does not fall
// within a leader epoch, which the ISR depends on anyway. The batches must also continue q's last epoch, so that
// only the offset changes.
func offsetAfter(q FollowQuery, a *Followed) (next int64, behind bool) {
	if !a.Behind() || a.Err != nil || a.Diverging || a.Removal.End > 0 {
		return q.FetchOffset, false
	}
	next = q.FetchOffset
	for b, err := range record.Batches(a.Records) {
		if err != nil || b.PartitionLeaderEpoch() != q.LastFetchedEpoch {
			return q.FetchOffset, false
		}
		next = b.NextOffset()
	}
	return next, q.FetchOffset < next && next < a.HighWatermark
}

// fetchAfter moves the queries of deferred responses past their records, and returns those responses. It drops the
// response of a partition that has left the plan, or whose position has changed.
func (plan *fetchPlan) fetchAfter(deferred []fetchResult) []fetchResult {
	return slices.DeleteFunc(deferred, func(t fetchResult) bool {
		k, ok := plan.index[t.a.key()]
		if !ok || plan.targets[k] != t.fetchTarget || plan.queries[k].FollowPosition != t.q.FollowPosition {
			return true
		}
		plan.queries[k].FetchOffset, _ = offsetAfter(t.q, t.a)
		plan.touched = append(plan.touched, k)
		return false
	})
}

// awaitFlushes waits for the flushes that flush.messages requires, because the next fetch offset acknowledges all
// appended records, including those from an earlier leader. The flushes run in parallel.
func (plan *fetchPlan) awaitFlushes(ctx context.Context) (waited bool) {
	var all []*Partition
	for _, i := range plan.touched {
		if p := plan.targets[i].p; p.followerFlushPending() {
			all = append(all, p)
		}
	}
	if len(all) == 0 {
		return false
	}
	woken := newSignal()
	watches := make([]watch, len(all))
	defer func() {
		for i := range watches {
			watches[i].remove()
		}
	}()
	for i, p := range all {
		watches[i] = watch{kind: boundAny, waiter: woken}
		p.wait.add(&watches[i])
	}
	for ctx.Err() == nil && slices.ContainsFunc(all, (*Partition).followerFlushPending) {
		select {
		case <-woken:
		case <-ctx.Done():
		}
	}
	return true
}

// followerFlushPending reports whether this is a follower with records awaiting a required flush.
func (p *Partition) followerFlushPending() bool {
	pos := p.Positions()
	return pos.AckEnd < pos.End && p.Err() == nil && p.Role().Kind == core.RoleFollower
}

func comparePartitions(a, b *Partition) int {
	if a.topic != b.topic {
		if a.topic < b.topic {
			return -1
		}
		return 1
	}
	return int(a.id) - int(b.id)
}

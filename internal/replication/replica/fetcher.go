package replica

import (
	"context"
	"errors"
	"hash/fnv"
	"slices"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/base/backoff"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/replication/partitionstate"
)

// firstBackoff is a follower's initial retry delay, which grows to FetchBackoff. It is short because a new leader is
// often only slightly behind on metadata.
const firstBackoff = 20 * time.Millisecond

// interruptInterval is the minimum time between interruptions of a long-polling fetch to add partitions.
const interruptInterval = 50 * time.Millisecond

// fetchers manages the replica fetcher goroutines, num.replica.fetchers per leader.
type fetchers struct {
	m        *Manager
	running  sync.WaitGroup
	ctx      context.Context
	cancel   context.CancelFunc
	rebuilds chan struct{} // semaphore of maxRebuilds

	mu        sync.Mutex
	all       map[fetcherKey]*fetcher
	of        map[*Partition]*fetcher
	ended     bool
	perLeader int // num.replica.fetchers; accessed only under Manager.applying
}

type fetcherKey struct {
	leader int32
	index  uint32
}

func newFetchers(m *Manager) *fetchers {
	f := &fetchers{m: m, perLeader: 1, all: map[fetcherKey]*fetcher{}, of: map[*Partition]*fetcher{}}
	f.rebuilds = make(chan struct{}, maxRebuilds)
	f.ctx, f.cancel = context.WithCancel(context.Background())
	return f
}

// follow starts replicating a partition from its log end offset, removing it from its previous fetcher. The follower
// role must already be published.
func (f *fetchers) follow(p *Partition, role *core.Role) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.followLocked(p, role)
}

// resize redistributes the partitions over perLeader fetchers per leader. The caller holds Manager.applying. The old
// fetchers exit before the new ones start: the leader epoch does not change, so it could not fence a late response.
func (f *fetchers) resize(perLeader int) {
	if perLeader == f.perLeader {
		return
	}
	f.cancel()
	f.running.Wait()
	f.mu.Lock()
	defer f.mu.Unlock()
	followed := f.of
	f.perLeader, f.all, f.of = perLeader, map[fetcherKey]*fetcher{}, map[*Partition]*fetcher{}
	f.ctx, f.cancel = context.WithCancel(context.Background())
	for p := range followed {
		f.followLocked(p, p.role.Load())
	}
}

func (f *fetchers) followLocked(p *Partition, role *core.Role) {
	f.forgetLocked(p)
	if f.ended || role.Leader < 0 || f.m.o.Leader == nil {
		return
	}
	key := fetcherKey{role.Leader, fetcherIndex(p, f.perLeader)}
	one := f.all[key]
	if one == nil {
		one = &fetcher{m: f.m, key: key, parts: map[*Partition]*fetchState{}, wake: make(chan struct{}, 1)}
		f.all[key] = one
		f.running.Go(func() { f.run(one) })
	}
	f.of[p] = one
	one.add(p)
}

// forget stops replicating a partition.
func (f *fetchers) forget(p *Partition) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.forgetLocked(p)
}

func (f *fetchers) forgetLocked(p *Partition) {
	if one := f.of[p]; one != nil {
		one.remove(p)
		delete(f.of, p)
	}
}

func (f *fetchers) close() {
	f.mu.Lock()
	f.ended = true
	f.mu.Unlock()
	f.cancel()
	f.running.Wait()
}

// failed returns the number of partitions stopped by a local error (Kafka's FailedPartitionsCount).
func (f *fetchers) failed() (n int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, one := range f.all {
		n += one.failed()
	}
	return n
}

func fetcherIndex(p *Partition, n int) uint32 {
	h := fnv.New32a()
	h.Write([]byte(p.topic))
	h.Write([]byte{byte(p.id), byte(p.id >> 8), byte(p.id >> 16), byte(p.id >> 24)})
	return h.Sum32() % uint32(n)
}

// run drives a fetcher until it has no partitions left.
func (f *fetchers) run(one *fetcher) {
	leader := f.m.o.Leader(one.key.leader)
	defer leader.Close()
	for f.ctx.Err() == nil {
		if one.round(f.ctx, leader) {
			continue
		}
		f.mu.Lock()
		if one.empty() {
			delete(f.all, one.key)
			f.mu.Unlock()
			return
		}
		f.mu.Unlock()
	}
}

// fetcher replicates a subset of one leader's partitions. It is the only appender to their logs.
type fetcher struct {
	m   *Manager
	key fetcherKey

	mu            sync.Mutex
	parts         map[*Partition]*fetchState
	wake          chan struct{} // signalled when parts changes
	interval      time.Duration // backoff after the last failed request
	lastError     string        // last logged request error
	lastInterrupt time.Time     // when a fetch was last interrupted
	replan        bool          // parts, or the state of one, has changed since plan was made

	// These are used by the fetcher's goroutine only.
	plan     fetchPlan
	deferred []fetchResult // of the last response; appended while the next fetch is in flight
}

// fetchState is a fetcher's state for one partition.
type fetchState struct {
	pause     time.Duration // current backoff
	until     time.Time     // end of the backoff
	stopped   bool          // until the leader epoch rises
	failed    bool          // stopped by a local error
	lastError string        // last logged error
	inSync    bool          // reached the leader's high watermark, so exempt from throttling
	// rebuilding pauses fetches during a rebuild from the remote tier. triedSkip is set once one has begun.
	rebuilding, triedSkip bool
}

func (f *fetcher) add(p *Partition) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.parts[p] = &fetchState{}
	f.notify()
}

func (f *fetcher) remove(p *Partition) {
	f.mu.Lock()
	defer f.mu.Unlock()
	delete(f.parts, p)
	f.notify()
}

// notify ends the wait of the fetcher after a change of its partitions. The caller holds mu.
func (f *fetcher) notify() {
	f.replan = true
	f.wakeUp()
}

func (f *fetcher) wakeUp() {
	select {
	case f.wake <- struct{}{}:
	default:
	}
}

func (f *fetcher) empty() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return len(f.parts) == 0
}

func (f *fetcher) failed() (n int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, s := range f.parts {
		if s.failed {
			n++
		}
	}
	return n
}

// round sends one fetch and processes the response. It returns false if there was nothing to fetch.
func (f *fetcher) round(ctx context.Context, leader Leader) (more bool) {
	f.updatePlan(f.m.now())
	next := f.plan.next
	if len(f.plan.queries) == 0 {
		f.deferred = nil
		f.idle(ctx, next)
		return false
	}
	if f.plan.awaitFlushes(ctx) {
		return true // a flush may have failed, or a role changed
	}
	f.plan.touched = nil
	deferred := f.plan.fetchAfter(f.deferred)
	f.deferred = nil
	fetching, interrupt := context.WithCancel(ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		for i := range deferred {
			deferred[i].apply()
		}
		f.interruptOnChange(fetching, interrupt, next)
	}()
	responses, err := leader.Fetch(fetching, f.plan.queries)
	interrupted := fetching.Err() != nil
	interrupt()
	<-done
	for _, t := range deferred {
		f.finish(ctx, leader, t)
		if t.step != core.FollowAppend { // a stale response would reset the partition's backoff
			responses = slices.DeleteFunc(responses, func(a Followed) bool { return a.key() == t.a.key() })
		}
	}
	if err != nil {
		if !interrupted {
			f.leaderFailed(ctx, err)
		}
		return true
	}
	f.interval, f.lastError = 0, ""
	f.processResponse(ctx, leader, responses)
	return true
}

// idle waits until the partition set changes, ctx is done or next (if nonzero) is reached.
func (f *fetcher) idle(ctx context.Context, next time.Time) {
	if next.IsZero() {
		select {
		case <-ctx.Done():
		case <-f.wake:
		}
		return
	}
	timer := time.NewTimer(until(f.m.now(), next))
	defer timer.Stop()
	select {
	case <-ctx.Done():
	case <-f.wake:
	case <-timer.C:
	}
}

// interruptOnChange cancels a long-polling fetch when the partition set changes or a partition's backoff ends.
func (f *fetcher) interruptOnChange(ctx context.Context, interrupt func(), next time.Time) {
	var due <-chan time.Time
	if !next.IsZero() {
		timer := time.NewTimer(until(f.m.now(), next))
		defer timer.Stop()
		due = timer.C
	}
	select {
	case <-ctx.Done():
		return
	case <-due:
	case <-f.wake:
	}
	// Partitions are usually added in bursts; coalesce them.
	pause := time.NewTimer(max(time.Millisecond, interruptInterval-time.Since(f.lastInterrupt)))
	defer pause.Stop()
	select {
	case <-ctx.Done():
		f.wakeUp()
	case <-pause.C:
		f.lastInterrupt = time.Now()
		interrupt()
	}
}

// leaderFailed logs a request-level failure and backs off.
func (f *fetcher) leaderFailed(ctx context.Context, err error) {
	if ctx.Err() != nil {
		return
	}
	if reason := err.Error(); reason != f.lastError {
		f.lastError = reason
		f.m.o.Logger.Info("fetch from leader failed; retrying", "leader", f.key.leader, "cause", reason)
	}
	f.interval = backoff.Next(f.interval, firstBackoff, f.m.o.FetchBackoff)
	f.idle(ctx, f.m.now().Add(f.interval))
}

// fetchResult is one partition of a fetch response, and the outcome of applying it.
type fetchResult struct {
	fetchTarget
	q    FollowQuery
	a    *Followed
	step core.FollowStep
	err  error
	// deferred is set if the response is applied while the next fetch is in flight.
	deferred bool
}

func (t *fetchResult) apply() { t.step, t.err = t.p.applyFetched(t.q, t.a) }

// processResponse applies a fetch response to each partition, or defers that to the next round; see offsetAfter.
func (f *fetcher) processResponse(ctx context.Context, leader Leader, responses []Followed) {
	plan, seen := &f.plan, make(map[int]bool, len(responses))
	all := make([]fetchResult, 0, len(responses))
	var syncing []*fetchResult // these start a leader epoch, which needs an fsync
	for i := range responses {
		a := &responses[i]
		k, ok := plan.index[a.key()]
		if !ok || seen[k] { // ignore duplicates, so that each log has one writer
			continue
		}
		seen[k], plan.touched = true, append(plan.touched, k)
		t := fetchResult{fetchTarget: plan.targets[k], q: plan.queries[k], a: a}
		skips := len(a.Records) > 0 && !t.s.triedSkip && t.p.maySkipUploaded()
		// A retry must repeat its offset, which makes the leader verify its own records; see checkRefetch.
		if _, behind := offsetAfter(t.q, a); behind && !skips && t.s.pause == 0 && !t.p.followerThrottled.Load() {
			t.deferred = true
			f.deferred = append(f.deferred, t)
			continue
		}
		all = append(all, t)
		switch t := &all[len(all)-1]; {
		case skips:
			t.step = core.FollowTiered
		case len(a.Records) >= record.HeaderSize && record.Batch(a.Records).PartitionLeaderEpoch() != t.q.LastFetchedEpoch:
			syncing = append(syncing, t)
		default:
			t.apply()
		}
	}
	forEachParallel(syncing, (*fetchResult).apply)
	throttled := 0
	for _, t := range all {
		if t.p.followerThrottled.Load() {
			throttled += len(t.a.Records)
		}
		f.finish(ctx, leader, t)
	}
	f.m.followerRate.charge(throttled, f.m.now())
}

// finish takes the step that applying a response has left to do, and updates the partition's state.
func (f *fetcher) finish(ctx context.Context, leader Leader, t fetchResult) {
	if t.step == core.FollowRange {
		t.step, t.err = f.outOfRange(ctx, leader, t.q, t.p)
	}
	f.m.notifyFollow(FollowEvent{
		Partition: t.p, Response: t.a.FollowResponse, Step: t.step, Err: t.err, Deferred: t.deferred,
	})
	if t.step == core.FollowTiered && t.p.remote.Load() != nil {
		f.rebuild(ctx, t.fetchTarget, t.q)
		return
	}
	f.updateState(t.fetchTarget, t.step, t.err)
	if t.step == core.FollowAppend {
		f.setInSync(t.s, t.a.HighWatermark >= 0 && t.p.Positions().End >= t.a.HighWatermark)
	}
}

func (f *fetcher) setInSync(s *fetchState, inSync bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	s.inSync = inSync
}

// updateState updates a partition's backoff after a response and logs any new error.
func (f *fetcher) updateState(a fetchTarget, step core.FollowStep, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	s := a.s
	switch step {
	case core.FollowBackoff, core.FollowTiered:
		s.pause = backoff.Next(s.pause, firstBackoff, f.m.o.FetchBackoff)
		s.until = f.m.now().Add(s.pause)
	case core.FollowStop:
		s.stopped = true
	case core.FollowFail:
		s.stopped, s.failed = true, true
	default:
		s.pause, s.until, s.lastError = 0, time.Time{}, ""
		return
	}
	f.replan = true
	reason := "unknown"
	if err != nil {
		reason = err.Error()
	}
	if reason == s.lastError {
		return
	}
	s.lastError = reason
	role, pos := a.p.Role(), a.p.Positions()
	line := []any{
		"topic", a.p.topic, "partition", a.p.id, "leader", f.key.leader, "leaderEpoch", role.LeaderEpoch, "endOffset",
		pos.End, "cause", reason,
	}
	switch {
	case step == core.FollowFail:
		f.m.o.Logger.Error("replication failed; partition stopped until the next leader epoch", line...)
	case step == core.FollowStop:
		f.m.o.Logger.Info("replica fetch fenced; waiting for the new leader epoch", line...)
	case step == core.FollowTiered && a.s.rebuilding && !errors.Is(err, errNothingRemote):
		f.m.o.Logger.Info("rebuild from the remote tier failed; retrying", line...)
	default:
		f.m.o.Logger.Debug("replica fetch failed; backing off", line...)
	}
}

// outOfRange handles OFFSET_OUT_OF_RANGE by comparing the local log with the leader's offset range.
func (f *fetcher) outOfRange(ctx context.Context, leader Leader, q FollowQuery, p *Partition) (core.FollowStep, error) {
	latest, earliest, err := fetchRange(ctx, leader, q)
	if err != nil {
		step := core.Follow(q.FollowPosition, q.FollowPosition, core.FollowResponse{Err: err})
		if step == core.FollowRange || step == core.FollowAppend {
			step = core.FollowBackoff
		}
		return step, err
	}
	return p.applyRange(q, latest, earliest)
}

// fetchRange returns the leader's log end offset and, unless that is below the fetch offset, its log start offset. -1
// means unknown.
func fetchRange(ctx context.Context, leader Leader, q FollowQuery) (latest, earliest int64, err error) {
	last, err := leader.Offset(ctx, q, core.LatestTimestamp)
	if err != nil || last.Offset < q.FetchOffset {
		return last.Offset, core.NoOffset, err
	}
	first, err := leader.Offset(ctx, q, core.EarliestTimestamp)
	return last.Offset, first.Offset, err
}

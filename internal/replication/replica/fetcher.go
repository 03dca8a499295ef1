package replica

import (
	"context"
	"errors"
	"hash/fnv"
	"slices"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/base/backoff"
	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/replication/partitionstate"
)

// firstBackoff is a follower's initial retry delay, which grows to FetchBackoff. It is short because a new leader is
// often only slightly behind on metadata.
const firstBackoff = 20 * time.Millisecond

// endWaitDelay is how long a fetcher collects changes of its partitions, which come in bursts, before it asks the leader to
// respond at once.
const endWaitDelay = time.Millisecond

// abandonDelay is how long a fetch may still take after the fetcher has asked the leader to respond at once. It is above the
// default replica.fetch.wait.max.ms, for which a leader of Kafka or of Stele 0.1.0 waits regardless.
const abandonDelay = 2 * time.Second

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
func (f *fetchers) follow(p *Partition, role *partitionstate.Role) {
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

func (f *fetchers) followLocked(p *Partition, role *partitionstate.Role) {
	// A partition belongs to at most one fetcher, or two could append to its log.
	f.forgetLocked(p)
	hasLeader := role.Kind == partitionstate.RoleFollower && role.Leader != partitionstate.NoLeader
	if f.ended || !hasLeader || f.m.o.Leader == nil {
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

// fetcherIndex spreads the partitions over n fetchers. A partition always gets the same one.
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
		// This is checked under the lock, so that no partition is added to a fetcher that is about to exit.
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

	mu           sync.Mutex
	parts        map[*Partition]*fetchState
	wake         chan struct{} // signalled when parts changes
	interval     time.Duration // backoff after the last failed request
	lastError    string        // last logged request error
	replan       bool          // parts, or the state of one, has changed since plan was made
	awaited      awaited       // see Links
	awaitedSince time.Time

	// These are used by the fetcher's goroutine only.
	plan     fetchPlan
	deferred []fetchResult // of the last response; appended while the next fetch is in flight
}

// fetchState is a fetcher's state for one partition.
type fetchState struct {
	pause     time.Duration // current backoff
	until     time.Time     // end of the backoff
	backoffs  int           // see FollowQuery.Backoffs
	halt      haltCause
	lastError string // last logged error
	inSync    bool   // reached the leader's high watermark, so exempt from throttling
	// rebuilding is set while a rebuild from the remote tier runs, during which the partition is not fetched.
	rebuilding bool
	// triedSkip is set once a rebuild has begun. The follower then accepts the leader's records, so that it catches up
	// even if it could not skip the uploaded ones.
	triedSkip bool
	// catchUp is used by the fetcher's goroutine only.
	catchUp catchUp
}

// haltCause says why a partition is not fetched until its leader epoch rises, which gives it a new fetchState.
type haltCause int8

const (
	notHalted       haltCause = iota
	haltedByFencing           // the leader has a newer epoch
	haltedByFailure           // a local error, or a response that no retry can fix
)

func (f *fetcher) add(p *Partition) {
	f.mu.Lock()
	defer f.mu.Unlock()
	// No response has shown yet whether the replica lags. If a member of the ISR were throttled until one does, a quota that
	// is used up would keep it from ever fetching, and writes with acks=all would wait until it leaves the ISR.
	f.parts[p] = &fetchState{inSync: slices.Contains(p.Role().ISR, f.m.o.BrokerID)}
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
		if s.halt == haltedByFailure {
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
		// Every partition is halted or backing off. Deferred records are dropped, and will be fetched again.
		f.deferred = nil
		f.await(awaitsNothing)
		f.idle(ctx, next)
		return false
	}
	if f.plan.awaitFlushes(ctx) {
		return true // a flush may have failed, or a role changed
	}
	f.plan.touched = nil
	deferred := f.plan.fetchAfter(f.deferred)
	f.deferred = nil
	fetching, abandon := context.WithCancel(ctx)
	endWait := make(chan struct{})
	done := make(chan struct{})
	// The records of the previous response are appended while the leader serves this request.
	go func() {
		defer close(done)
		for i := range deferred {
			deferred[i].apply()
		}
		f.endFetchOnChange(fetching, next, endWait, abandon)
	}()
	f.await(awaitsLeader)
	responses, err := leader.Fetch(fetching, f.plan.queries, endWait)
	if err == nil {
		f.await(awaitsDisk)
	}
	abandoned := fetching.Err() != nil
	abandon()
	<-done
	for _, t := range deferred {
		f.finish(ctx, leader, t)
		if t.step != partitionstate.FollowAppend {
			// The new response continues records that were not appended. It would be ignored, which resets the
			// partition's backoff.
			responses = slices.DeleteFunc(responses, func(a Followed) bool { return a.key() == t.response.key() })
		}
	}
	if err != nil {
		// The fetcher has abandoned the request itself, so the next request follows at once.
		if !abandoned {
			f.leaderFailed(ctx, err)
		}
		return true
	}
	f.interval = 0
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

// endFetchOnChange ends a long-polling fetch when the fetcher's partitions change, or when a partition's backoff ends at next.
// It returns once ctx, the context of that fetch, is done.
//
// It asks the leader to respond by closing endWait, and calls abandon only if the leader does not. An abandoned fetch costs the
// connection and the fetch session. With TLS and SASL, each new connection would hold up all partitions of the fetcher for
// several round trips and signatures, again and again while replicas or leaders move.
func (f *fetcher) endFetchOnChange(ctx context.Context, next time.Time, endWait chan<- struct{}, abandon func()) {
	var due <-chan time.Time
	if !next.IsZero() {
		timer := time.NewTimer(until(f.m.now(), next))
		defer timer.Stop()
		due = timer.C
	}
	changed := false
	select {
	case <-ctx.Done():
		return
	case <-due:
	case <-f.wake:
		changed = true
	}
	if chans.Sleep(ctx, endWaitDelay) {
		close(endWait)
	}
	if !changed {
		// The backoff of a partition that keeps failing ends every second. If that abandoned the fetch, a large response would
		// never arrive over a slow network.
		select {
		case <-ctx.Done():
			return
		case <-f.wake:
		}
	}
	if chans.Sleep(ctx, abandonDelay) {
		// The connection may lead to a machine that is gone, and would otherwise be kept for replica.socket.timeout.ms.
		abandon()
	}
	// If the fetch has failed, the change must also end the backoff that follows.
	f.wakeUp()
}

// leaderFailed logs a request-level failure and backs off.
func (f *fetcher) leaderFailed(ctx context.Context, err error) {
	if ctx.Err() != nil {
		// The fetchers are being closed or resized, which is no failure of the leader.
		return
	}
	// A leader that stays down is logged once.
	if reason := err.Error(); reason != f.lastError {
		f.mu.Lock() // Links reads it
		f.lastError = reason
		f.mu.Unlock()
		f.m.o.Logger.Info("fetch from leader failed; retrying", "leader", f.key.leader, "cause", reason)
	}
	f.interval = backoff.Next(f.interval, firstBackoff, f.m.o.FetchBackoff)
	f.idle(ctx, f.m.now().Add(f.interval))
}

// fetchResult is one partition of a fetch response, and the outcome of applying it.
type fetchResult struct {
	fetchTarget
	query    FollowQuery
	response *Followed
	step     partitionstate.FollowStep
	err      error
	// deferred is set if the response is applied while the next fetch is in flight.
	deferred bool
}

func (t *fetchResult) apply() { t.step, t.err = t.p.applyFetched(t.query, t.response) }

// mayDefer reports whether the next fetch may be sent before the records are appended; see offsetAfter.
func (t *fetchResult) mayDefer() bool {
	_, behind := offsetAfter(t.query, t.response)
	// A retry must repeat its offset, which makes the leader verify its own records; see checkRefetch.
	retrying := t.state.pause != 0
	// The bytes of a throttled partition must be charged to the quota before the next fetch is planned.
	return behind && !retrying && !t.p.followerThrottled.Load() && !t.p.balancerThrottled.Load()
}

// startsEpoch reports whether the records begin with another leader epoch than the log's last.
func (t *fetchResult) startsEpoch() bool {
	records := t.response.Records
	return len(records) >= record.HeaderSize && record.Batch(records).PartitionLeaderEpoch() != t.query.LastFetchedEpoch
}

// processResponse applies a fetch response to each partition, or defers that to the next round; see offsetAfter.
func (f *fetcher) processResponse(ctx context.Context, leader Leader, responses []Followed) {
	plan, seen := &f.plan, make(map[int]bool, len(responses))
	all := make([]fetchResult, 0, len(responses))
	var syncing []*fetchResult // these start a leader epoch, which needs an fsync
	for i := range responses {
		response := &responses[i]
		k, requested := plan.index[response.key()]
		if !requested || seen[k] { // ignore duplicates, so that each log has one writer
			continue
		}
		seen[k] = true
		plan.touched = append(plan.touched, k)
		t := fetchResult{fetchTarget: plan.targets[k], query: plan.queries[k], response: response}
		// A batch of the follower's own last epoch would prove that the leader has the same records before it (P4).
		if response.Err == nil && t.startsEpoch() {
			t.p.refetchUnconfirmed(t.query, response)
		}
		// An empty follower drops the records, and starts after the uploaded ones instead (KIP-1023).
		skips := len(response.Records) > 0 && !t.state.triedSkip && t.p.maySkipUploaded()
		if !skips && t.mayDefer() {
			t.deferred = true
			f.deferred = append(f.deferred, t)
			continue
		}
		all = append(all, t)
		switch t := &all[len(all)-1]; {
		case skips:
			t.step = partitionstate.FollowTiered
		case t.startsEpoch():
			// After a failover this holds for every partition, so the fsyncs run in parallel.
			syncing = append(syncing, t)
		default:
			t.apply()
		}
	}
	forEachParallel(syncing, (*fetchResult).apply)
	throttled, caughtUp := 0, 0
	for _, t := range all {
		if t.p.followerThrottled.Load() {
			throttled += len(t.response.Records)
		}
		if t.p.balancerThrottled.Load() {
			appended := t.p.Positions().End - t.query.FetchOffset
			caughtUp += t.state.catchUp.charge(len(t.response.Records), appended, t.response.HighWatermark)
		}
		f.finish(ctx, leader, t)
	}
	f.m.followerRate.charge(throttled, f.m.now())
	if caughtUp > 0 {
		f.m.balancerRate.charge(caughtUp, f.m.now())
	}
}

// finish takes the step that applying a response has left to do, and updates the partition's state.
func (f *fetcher) finish(ctx context.Context, leader Leader, t fetchResult) {
	if t.step == partitionstate.FollowRange {
		t.step, t.err = f.outOfRange(ctx, leader, t.query, t.p)
	}
	f.m.notifyFollow(FollowEvent{
		Partition: t.p, Response: t.response.FollowResponse, Step: t.step, Err: t.err, Deferred: t.deferred,
	})
	// If this broker does not know yet that the topic is tiered, the partition backs off instead.
	if t.step == partitionstate.FollowTiered && t.p.remote.Load() != nil {
		f.rebuild(ctx, t.fetchTarget, t.query)
		return
	}
	f.updateState(t.fetchTarget, t.step, t.err)
	if t.step == partitionstate.FollowAppend {
		leaderHW := t.response.HighWatermark
		f.setInSync(t.state, leaderHW >= 0 && t.p.Positions().End >= leaderHW)
	}
}

func (f *fetcher) setInSync(s *fetchState, inSync bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	s.inSync = inSync
}

// updateState updates a partition's backoff after a response and logs any new error.
func (f *fetcher) updateState(target fetchTarget, step partitionstate.FollowStep, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	p, s := target.p, target.state
	switch step {
	case partitionstate.FollowBackoff, partitionstate.FollowTiered:
		s.pause = backoff.Next(s.pause, firstBackoff, f.m.o.FetchBackoff)
		s.until = f.m.now().Add(s.pause)
		s.backoffs++
	case partitionstate.FollowStop:
		s.halt = max(s.halt, haltedByFencing)
	case partitionstate.FollowFail:
		s.halt = haltedByFailure
	default:
		// The response was applied or stale, so the partition is fetched again at once.
		s.pause = 0
		s.until = time.Time{}
		s.lastError = ""
		return
	}
	f.replan = true
	reason := "unknown"
	if err != nil {
		reason = err.Error()
	}
	if reason == s.lastError {
		// A lasting fault is logged once, not at every retry.
		return
	}
	s.lastError = reason
	line := []any{
		"topic", p.topic, "partition", p.id, "leader", f.key.leader, "leaderEpoch", p.Role().LeaderEpoch,
		"endOffset", p.Positions().End, "cause", reason,
	}
	switch {
	case step == partitionstate.FollowFail:
		f.m.o.Logger.Error("replication failed; partition stopped until the next leader epoch", line...)
	case step == partitionstate.FollowStop:
		f.m.o.Logger.Info("replica fetch fenced; waiting for the new leader epoch", line...)
	case step == partitionstate.FollowTiered && s.rebuilding && !errors.Is(err, errNothingRemote):
		f.m.o.Logger.Info("rebuild from the remote tier failed; retrying", line...)
	default:
		// Most of these are part of every leader change, while the brokers' metadata differs.
		f.m.o.Logger.Debug("replica fetch failed; backing off", line...)
	}
}

// outOfRange handles OFFSET_OUT_OF_RANGE by comparing the local log with the leader's offset range.
func (f *fetcher) outOfRange(
	ctx context.Context, leader Leader, q FollowQuery, p *Partition,
) (partitionstate.FollowStep, error) {
	latest, earliest, err := fetchRange(ctx, leader, q)
	if err != nil {
		// The lookup's error is treated like that of a fetch, except that it must not start another lookup.
		step := partitionstate.Follow(q.FollowPosition, q.FollowPosition, partitionstate.FollowResponse{Err: err})
		if step == partitionstate.FollowRange || step == partitionstate.FollowAppend {
			step = partitionstate.FollowBackoff
		}
		return step, err
	}
	return p.applyRange(q, latest, earliest)
}

// fetchRange returns the leader's log end offset and, unless that is below the fetch offset, its log start offset. -1
// means unknown.
func fetchRange(ctx context.Context, leader Leader, q FollowQuery) (latest, earliest int64, err error) {
	last, err := leader.Offset(ctx, q, partitionstate.LatestTimestamp)
	if err != nil || last.Offset < q.FetchOffset {
		return last.Offset, partitionstate.NoOffset, err
	}
	first, err := leader.Offset(ctx, q, partitionstate.EarliestTimestamp)
	return last.Offset, first.Offset, err
}

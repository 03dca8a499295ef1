package replica

import (
	"context"
	"errors"
	"fmt"
	"hash/fnv"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/backoff"
	"github.com/stelelog/stele/internal/kafka"
	"github.com/stelelog/stele/internal/log"
	"github.com/stelelog/stele/internal/record"
	"github.com/stelelog/stele/internal/replica/core"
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

	plan fetchPlan // used by the fetcher's goroutine only
}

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

// round sends one fetch and processes the response. It returns false if there was nothing to fetch.
func (f *fetcher) round(ctx context.Context, leader Leader) (more bool) {
	f.updatePlan(f.m.now())
	next := f.plan.next
	if len(f.plan.queries) == 0 {
		f.idle(ctx, next)
		return false
	}
	if f.plan.awaitFlushes(ctx) {
		return true // a flush may have failed, or a role changed
	}
	f.plan.touched = nil
	fetching, interrupt := context.WithCancel(ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		f.interruptOnChange(fetching, interrupt, next)
	}()
	responses, err := leader.Fetch(fetching, f.plan.queries)
	interrupted := fetching.Err() != nil
	interrupt()
	<-done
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

// processResponse applies a fetch response to each partition.
func (f *fetcher) processResponse(ctx context.Context, leader Leader, responses []Followed) {
	plan, seen := &f.plan, make(map[int]bool, len(responses))
	type partitionResult struct {
		fetchTarget
		q    *FollowQuery
		a    *Followed
		step core.FollowStep
		err  error
	}
	take := func(t *partitionResult) { t.step, t.err = t.p.applyFetched(*t.q, t.a) }
	all := make([]partitionResult, 0, len(responses))
	var syncing []*partitionResult // these start a leader epoch, which needs an fsync
	for i := range responses {
		a := &responses[i]
		k, ok := plan.index[kafka.TopicIDPartition{TopicID: a.TopicID, Partition: a.Partition}]
		if !ok || seen[k] { // ignore duplicates, so that each log has one writer
			continue
		}
		seen[k], plan.touched = true, append(plan.touched, k)
		all = append(all, partitionResult{fetchTarget: plan.targets[k], q: &plan.queries[k], a: a})
		if t := &all[len(all)-1]; len(a.Records) > 0 && !t.s.triedSkip && t.p.maySkipUploaded() {
			t.step = core.FollowTiered
		} else if len(a.Records) >= record.HeaderSize &&
			record.Batch(a.Records).PartitionLeaderEpoch() != t.q.LastFetchedEpoch {
			syncing = append(syncing, t)
		} else {
			take(t)
		}
	}
	forEachParallel(syncing, take)
	throttled := 0
	for _, t := range all {
		if t.p.followerThrottled.Load() {
			throttled += len(t.a.Records)
		}
		if t.step == core.FollowRange {
			t.step, t.err = f.outOfRange(ctx, leader, *t.q, t.p)
		}
		f.m.notifyFollow(FollowEvent{Partition: t.p, Response: t.a.FollowResponse, Step: t.step, Err: t.err})
		if t.step == core.FollowTiered && t.p.remote.Load() != nil {
			f.rebuild(ctx, t.fetchTarget, *t.q)
			continue
		}
		f.updateState(t.fetchTarget, t.step, t.err)
		if t.step == core.FollowAppend {
			f.setInSync(t.s, t.a.HighWatermark >= 0 && t.p.Positions().End >= t.a.HighWatermark)
		}
	}
	f.m.followerRate.charge(throttled, f.m.now())
}

func (f *fetcher) setInSync(s *fetchState, inSync bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	s.inSync = inSync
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

// followQuery returns the partition's next fetch. ok is false unless it follows leader.
func (p *Partition) followQuery(leader int32) (q FollowQuery, ok bool) {
	if p.Err() != nil {
		return q, false
	}
	role, v := p.roleAndView()
	defer v.Release()
	if role.Kind != core.RoleFollower || role.Leader != leader {
		return q, false
	}
	q = FollowQuery{Topic: p.topic, TopicID: p.topicID, Partition: p.id, LogStart: v.LogStartOffset}
	q.FetchOffset, q.CurrentLeaderEpoch, q.LastFetchedEpoch = v.EndOffset, role.LeaderEpoch, core.NoEpoch
	if latest, known := v.Epochs.Latest(); known {
		q.LastFetchedEpoch = latest.Epoch
	}
	return q, true
}

// applyFetched applies the leader's response to q, unless the fetch position has changed since.
func (p *Partition) applyFetched(q FollowQuery, a *Followed) (step core.FollowStep, err error) {
	now, ok := p.followQuery(p.Role().Leader)
	if !ok {
		return core.FollowIgnore, nil
	}
	switch step = core.Follow(q.FollowPosition, now.FollowPosition, a.FollowResponse); step {
	case core.FollowAppend:
		return p.appendFollowed(q, a)
	case core.FollowTruncate:
		return p.truncateFollowed(q, a.DivergingEpoch)
	default:
		return step, a.Err
	}
}

// asFollower runs f under roleMu if the partition is still a follower in q's leader epoch. If f may truncate, set
// truncates to wake all waiters.
func (p *Partition) asFollower(q FollowQuery, truncates bool, f func() error) (core.FollowStep, error) {
	p.roleMu.RLock()
	role := p.role.Load()
	if p.Err() != nil || role.Kind != core.RoleFollower || role.LeaderEpoch != q.CurrentLeaderEpoch {
		p.roleMu.RUnlock()
		return core.FollowIgnore, nil
	}
	err := f()
	p.roleMu.RUnlock()
	if truncates {
		p.wait.all()
	} else {
		p.wakeWaiters()
	}
	if err == nil {
		return core.FollowAppend, nil
	}
	err = p.failedIO(err)
	var corrupt *record.CorruptError
	if errors.As(err, &corrupt) {
		return core.FollowBackoff, err // nothing was appended; the corruption may be transient
	}
	if log.IsFull(err) || errors.Is(err, errRebuildInSync) || errors.Is(err, log.ErrNeedsRepair) {
		return core.FollowBackoff, err // the log is intact, and the cause is temporary
	}
	return core.FollowFail, err
}

// storeFollowed appends the leader's records. It rejects batches that do not continue the local log, with an error that
// describes both sides.
func (p *Partition) storeFollowed(q FollowQuery, a *Followed) error {
	err := appendReplicated(p.log(), (*log.Log).AppendAsFollowerDeferred, a.Records, q.CurrentLeaderEpoch, a.LogStart)
	if err == nil {
		return nil
	}
	var offset *log.UnexpectedOffsetError
	var epoch *log.UnexpectedEpochError
	if !errors.As(err, &epoch) && !errors.As(err, &offset) {
		return err
	}
	return fmt.Errorf(
		"fetched from offset %d in leader epoch %d, last epoch %d, the leader sent %s; this log has %s: %w",
		q.FetchOffset, q.CurrentLeaderEpoch, q.LastFetchedEpoch, describeSent(a.Records), p.describeLog(), err)
}

// appendReplicated appends a source log's records using add. If l ends inside the first batch, l restarts at that
// batch's base offset, provided that no data is lost: l is empty or entirely below the source's logStart.
func appendReplicated(
	l *log.Log, add func(*log.Log, []byte, int32) (log.AppendInfo, error), records []byte, leaderEpoch int32,
	logStart int64,
) error {
	_, err := add(l, records, leaderEpoch)
	if _, misplaced := errors.AsType[*log.UnexpectedOffsetError](err); !misplaced {
		return err
	}
	v := l.View()
	pos, first := positionsOf(v), record.Batch(records)
	v.Release()
	if max(pos.LogStart, logStart) < pos.End || first.BaseOffset() >= pos.End || first.LastOffset() < pos.End {
		return err
	}
	if err := l.TruncateFullyAndStartAt(first.BaseOffset(), "the leader's first batch begins earlier"); err != nil {
		return err
	}
	_, err = add(l, records, leaderEpoch)
	return err
}

// evidenceBatches limits the batches and epochs listed in a log mismatch error.
const evidenceBatches = 8

// describeSent lists the batches that a leader sent, by offsets and epoch.
func describeSent(records []byte) string {
	var all []string
	more := 0
	for b, err := range record.Batches(records) {
		if err != nil {
			break
		}
		if len(all) == evidenceBatches {
			more++
			continue
		}
		all = append(all, fmt.Sprintf("%d-%d epoch %d", b.BaseOffset(), b.LastOffset(), b.PartitionLeaderEpoch()))
	}
	if more > 0 {
		all = append(all, fmt.Sprintf("and %d batches more", more))
	}
	return "[" + strings.Join(all, ", ") + "]"
}

// describeLog formats the log's offsets and latest epoch entries.
func (p *Partition) describeLog() string {
	v := p.log().View()
	defer v.Release()
	entries := v.Epochs.Entries()
	var epochs []string
	for _, e := range entries[max(0, len(entries)-evidenceBatches):] {
		epochs = append(epochs, fmt.Sprintf("%d:%d", e.Epoch, e.StartOffset))
	}
	return fmt.Sprintf("log start %d, high watermark %d, end offset %d, epochs {%s}", v.LogStartOffset, v.HighWatermark,
		v.EndOffset, strings.Join(epochs, ", "))
}

// appendFollowed appends the leader's records, then updates the high watermark, then the log start offset.
func (p *Partition) appendFollowed(q FollowQuery, a *Followed) (core.FollowStep, error) {
	var wait error
	step, err := p.asFollower(q, a.Removal.End > 0, func() error {
		if ok, err := p.prepareCopy(p.log(), a); !ok || err != nil {
			return err
		}
		if q.LastFetchedEpoch == core.NoEpoch && endsInRemoteTier(p.Positions()) {
			wait = core.ErrEpochsLost // the leader could not check for divergence
		} else if len(a.Records) > 0 {
			if err := p.storeFollowed(q, a); err != nil {
				return err
			}
			if p.Positions().End == q.FetchOffset {
				wait = errAhead // avoid a busy loop until the metadata arrives
			}
		}
		if a.HighWatermark >= 0 {
			p.log().SetHighWatermark(core.FollowerHighWatermark(a.HighWatermark, p.Positions()))
		}
		if start, ok := core.FollowerLogStart(a.LogStart, p.Positions()); ok {
			return p.log().AdvanceLogStart(start, "the leader's log start")
		}
		return nil
	})
	if wait != nil && err == nil && step == core.FollowAppend {
		return core.FollowBackoff, wait
	}
	return step, err
}

// errAhead means that a response held only batches of a newer leader epoch (KAFKA-18723), or one partial batch.
var errAhead = errors.New("fetched records have a leader epoch newer than this broker's metadata")

// truncateFollowed truncates the log at the point where it diverges from the leader's.
func (p *Partition) truncateFollowed(q FollowQuery, diverging core.OffsetAndEpoch) (core.FollowStep, error) {
	if p.epochLost(diverging.Epoch) {
		return core.FollowBackoff, core.ErrEpochsLost
	}
	return p.asFollower(q, true, func() error {
		v := p.log().View()
		pos, epochs := positionsOf(v), v.Epochs
		v.Release()
		truncation := core.TruncationFor(diverging, epochs, pos.HighWatermark, pos.End)
		p.m.notifyFollow(FollowEvent{
			Partition: p, Response: core.FollowResponse{Diverging: true}, Step: core.FollowTruncate, Leader: diverging,
			Truncation: &truncation,
		})
		p.logTruncation(q, pos, truncation.To, diverging)
		return p.truncateDiverged(p.log(), truncation.To, "the leader's history differs")
	})
}

// logTruncation logs and counts an upcoming truncation. Truncating below the high watermark loses committed records,
// and happens only after an unclean election or disk loss.
func (p *Partition) logTruncation(q FollowQuery, pos core.Positions, to int64, leader core.OffsetAndEpoch) {
	if to >= pos.End || pos.LogStart == pos.End {
		return
	}
	p.m.events.countTruncation(pos, to)
	line := []any{"topic", p.topic, "partition", p.id, "leader", p.Role().Leader, "leaderEpoch", q.CurrentLeaderEpoch,
		"from", pos.End, "to", to,
		"highWatermark", pos.HighWatermark, "lastEpoch", q.LastFetchedEpoch, "leadersEpoch", leader.Epoch,
		"leadersEndOffset", leader.Offset,
		"cause", "the leader's history differs"}
	if to < pos.HighWatermark {
		p.m.o.Logger.Warn("truncating below the high watermark: records that were acknowledged are lost", line...)
		return
	}
	p.m.o.Logger.Info("truncating to match the leader", line...)
}

// applyRange truncates or resets the log to fit the leader's offset range after OFFSET_OUT_OF_RANGE.
func (p *Partition) applyRange(q FollowQuery, latest, earliest int64) (core.FollowStep, error) {
	var wait error
	step, err := p.asFollower(q, true, func() error {
		pos := p.Positions()
		switch step, to := core.OutOfRange(pos.End, latest, earliest); step {
		case core.RangeTruncate:
			p.m.events.countTruncation(pos, to)
			p.m.o.Logger.Warn("truncating to the leader's log end offset", "topic", p.topic, "partition", p.id,
				"from", pos.End, "to", to,
				"highWatermark", pos.HighWatermark, "leaderEpoch", q.CurrentLeaderEpoch, "cause", "unclean election")
			return p.truncateDiverged(p.log(), to, "the leader's log ends earlier")
		case core.RangeStartOver:
			p.m.o.Logger.Info("log end offset is below the leader's log start offset; resetting the log",
				"topic", p.topic, "partition", p.id, "from", pos.End, "to", to,
				"leaderEpoch", q.CurrentLeaderEpoch, "cause", "too far behind")
			return p.log().TruncateFullyAndStartAt(to, "the leader's log begins later")
		case core.RangeUnknown:
			wait = errRangeUnknown
		case core.RangeContinue:
			wait = errInRange
		}
		return nil
	})
	if wait != nil && err == nil && step == core.FollowAppend {
		return core.FollowBackoff, wait
	}
	return step, err
}

// errInRange means that the leader's range changed after the fetch, or that the leader lost its epoch cache (T10), in
// which case the error persists.
var errInRange = errors.New("leader returned OFFSET_OUT_OF_RANGE for an offset within its log")

var errRangeUnknown = errors.New("leader's log start or end offset is unknown")

func comparePartitions(a, b *Partition) int {
	if a.topic != b.topic {
		if a.topic < b.topic {
			return -1
		}
		return 1
	}
	return int(a.id) - int(b.id)
}

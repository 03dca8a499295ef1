package sharepartition

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/base/backoff"
	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/coordinator/share"
	"github.com/stelelog/stele/internal/coordinator/timeline"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// errReload closes a partition whose state may be loaded again. To a client, it is a leader change.
var errReload = fmt.Errorf("%w: the share partition was reloaded", partitionstate.ErrNotLeaderOrFollower)

// Backoff between attempts to load or store state, or to write dead letters.
const (
	firstPause = 20 * time.Millisecond
	maxPause   = time.Second
	// rejectedTries selects the pause after a rejected write, which keeps reloads from spinning.
	rejectedTries = 5
)

// narrowTime is the minimum time between a rejected write and the next attempt to deliver at full speed.
const narrowTime = 30 * time.Second

// sentEpochs limits the leader epochs that are sent to the coordinator for comparison.
const sentEpochs = 1024

// A partition drives a share.Partition during one leader epoch.
type partition struct {
	m           *Manager
	group       *group
	id          kafka.TopicIDPartition
	hosted      *replica.Partition
	leaderEpoch int32
	life        context.Context // ends when the partition is closed; its cause is the reason
	cancel      context.CancelCauseFunc

	acquiring sync.Mutex  // makes concurrent fetches read different parts of the log
	unused    atomic.Bool // no session has the partition; set under Manager.mu

	// After a rejected write, the state is narrow until this time, and until a start offset above narrowFrom is stored.
	narrowUntil time.Time
	narrowFrom  int64

	mu         sync.Mutex
	state      *share.Partition // nil while loading and after closing
	stateEpoch int32
	// acknowledgedAt is the time of the last acknowledgement, or else when the state was loaded.
	acknowledgedAt time.Time
	unwatch        func()
	waiters        []*waiter // oldest first
	next           *commit   // the write that will carry the current changes; nil if there are none
	writing        bool      // the store job is running
	stalled        bool      // the last write failed
	archiving      bool      // the dead letter job is running
	timer          *time.Timer
	timerAt        int64 // Unix ms; 0 if the timer is not running
}

// A commit is the outcome of one write of state.
type commit struct {
	done chan struct{}
	err  error
}

// wait returns within two write timeouts. c may be nil.
func (c *commit) wait() error {
	if c == nil {
		return nil
	}
	<-c.done
	return c.err
}

func (c *commit) finish(err error) {
	c.err = err
	close(c.done)
}

// A waiter is a fetch that waits for records.
type waiter struct {
	woken chan struct{}
	// choosy is set if the fetch waits for more than one byte, so that it may leave the records to others.
	choosy bool
}

func (w *waiter) wake() {
	chans.Notify(w.woken)
}

func newPartition(m *Manager, g *group, hosted *replica.Partition, leaderEpoch int32) *partition {
	p := &partition{
		m: m, group: g, hosted: hosted, leaderEpoch: leaderEpoch,
		id: kafka.TopicIDPartition{TopicID: hosted.TopicID(), Partition: hosted.ID()},
	}
	p.life, p.cancel = context.WithCancelCause(context.Background())
	p.mu.Lock()
	defer p.mu.Unlock()
	p.unwatch = hosted.WatchHighWatermark(func(int64) { p.logChanged() })
	return p
}

func (p *partition) key() share.Key {
	return share.Key{Group: p.group.id, TopicID: p.id.TopicID, Partition: p.id.Partition}
}

func (p *partition) leads() bool {
	role := p.hosted.Role()
	return role.Kind == partitionstate.RoleLeader && role.LeaderEpoch == p.leaderEpoch && p.hosted.Err() == nil
}

func (p *partition) logChanged() {
	if !p.leads() {
		p.close(errReload)
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.wakeLocked()
}

func (p *partition) close(cause error) {
	p.m.mu.Lock()
	defer p.m.mu.Unlock()
	p.mu.Lock()
	defer p.mu.Unlock()
	p.closeLocked(cause)
	p.m.forget(p)
}

func (p *partition) closeLocked(cause error) {
	p.cancel(cause)
	p.unwatch()
	if p.timer != nil {
		p.timer.Stop()
	}
	if p.next != nil {
		p.next.finish(context.Cause(p.life))
	}
	for _, w := range p.waiters {
		w.wake()
	}
	p.state, p.next = nil, nil
}

// pause waits before the next attempt, and reports whether the partition is still open.
func (p *partition) pause(tries int) bool {
	return chans.Sleep(p.life, backoff.After(tries, firstPause, maxPause))
}

func (p *partition) call(req share.Request) share.Reply {
	ctx, cancel := context.WithTimeout(p.life, p.m.o.WriteTimeout)
	defer cancel()
	req.Key, req.LeaderEpoch = p.key(), p.leaderEpoch
	return p.m.o.Cluster.State(ctx, []share.Request{req})[0]
}

// load reads the state from the coordinator, which also fences the previous leader.
func (p *partition) load() {
	for tries := 0; ; tries++ {
		epochs := p.hosted.LeaderEpochs()
		if !p.leads() {
			p.close(errReload)
			return
		}
		reply := p.call(share.Request{Op: share.Read, Epochs: epochs[max(0, len(epochs)-sentEpochs):]})
		fresh := reply.Err == nil && reply.StartOffset == share.Unset
		if fresh {
			reply.StartOffset, reply.Err = p.resetOffset()
		}
		switch {
		case reply.Err == nil:
			p.loaded(&reply.State, fresh)
			return
		case errors.Is(reply.Err, share.ErrFencedLeaderEpoch):
			p.close(partitionstate.ErrNotLeaderOrFollower)
			return
		case errors.Is(reply.Err, share.ErrUninitialized):
			p.close(fmt.Errorf("%w: %v", timeline.ErrUnknownServer, reply.Err)) // the code that clients expect
			return
		case errors.Is(reply.Err, share.ErrInvalidRequest):
			p.close(reply.Err)
			return
		case tries == 0 && p.life.Err() == nil:
			p.warn("share partition failed to load; retrying", reply.Err)
		}
		if !p.pause(tries) {
			return
		}
	}
}

func (p *partition) warn(message string, cause error) {
	p.m.o.Logger.Warn(message, "group", p.group.id, "topic", p.hosted.Topic(), "partition", p.id.Partition,
		"cause", cause)
}

// resetOffset applies share.auto.offset.reset.
func (p *partition) resetOffset() (int64, error) {
	ctx, cancel := context.WithTimeout(p.life, time.Minute)
	defer cancel()
	q := partitionstate.OffsetQuery{
		Timestamp: p.m.settingsOf(p.group).Reset, ReplicaID: partitionstate.ConsumerID, CurrentLeaderEpoch: p.leaderEpoch,
	}
	// The end is looked up first, so that no record that arrives meanwhile is skipped.
	latest := q
	latest.Timestamp = partitionstate.LatestTimestamp
	end, err := p.hosted.ListOffset(ctx, latest)
	if err != nil || q == latest {
		return end.Offset, err
	}
	if q.Timestamp >= 0 {
		q.Timestamp = max(0, p.m.o.Now().UnixMilli()-q.Timestamp)
	}
	found, err := p.hosted.ListOffset(ctx, q)
	if found.Offset < 0 {
		return end.Offset, err
	}
	return found.Offset, err
}

func (p *partition) loaded(state *share.State, fresh bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.life.Err() != nil {
		return
	}
	p.state, p.stateEpoch = share.NewPartition(state, p.m.settingsOf(p.group).Limits), state.StateEpoch
	p.acknowledgedAt = p.m.lockTime()
	p.state.Narrow, p.narrowFrom = !p.narrowUntil.IsZero(), p.state.StartOffset()
	if fresh {
		p.changedLocked() // otherwise the next leader would apply "latest" again, and skip records
	}
	p.archiveLocked()
	p.wakeLocked()
}

// lock locks the partition and refreshes its limits. It returns false, with the lock held, if there is no state.
func (p *partition) lock() bool {
	limits := p.m.settingsOf(p.group).Limits
	if p.mu.Lock(); p.state != nil {
		p.state.Limits = limits
	}
	return p.state != nil
}

// changedLocked follows up on a change of the state, and returns the write that will store it.
func (p *partition) changedLocked() *commit {
	for _, r := range p.state.TakeExhausted() {
		p.m.counts.exhausted.Add(r.Len())
		p.record(events.DeliveryLimitReached, "", events.UndeliveredInfo{
			FirstOffset: r.First, LastOffset: r.Last, DeliveryCount: int32(r.Count),
		})
	}
	if p.next == nil {
		p.next = &commit{done: make(chan struct{})}
	}
	if !p.writing {
		p.writing = true
		p.m.start(p.store)
	}
	p.archiveLocked()
	p.wakeLocked()
	return p.next
}

func (p *partition) record(reason events.Reason, cause string, info events.Payload) {
	p.m.o.Ledger.Record(p.m.o.Logger, events.Entry{
		Group: p.group.id, Topic: p.hosted.Topic(), Partition: new(p.id.Partition), Reason: reason, Cause: cause,
		Info: info,
	})
}

// store writes changes until there are none. After a failure it keeps trying, and no record is acquired meanwhile.
func (p *partition) store() {
	for failures := 0; ; {
		p.mu.Lock()
		c := p.next
		p.next = nil
		if p.state == nil || (c == nil && failures == 0) {
			p.writing = false
			p.mu.Unlock()
			p.m.evict(p)
			return
		}
		changes, narrow := p.state.TakeChanges(failures > 0), p.state.Narrow
		p.mu.Unlock()
		err := p.outcome(p.call(share.Request{
			Op: share.Write, StateEpoch: p.stateEpoch, StartOffset: changes.StartOffset, Complete: changes.Complete,
			Ranges: changes.Ranges,
		}).Err, failures == 0)
		if err != nil || failures > 0 {
			p.mu.Lock()
			p.stalled = err != nil
			p.wakeLocked()
			p.mu.Unlock()
		}
		if narrow && err == nil {
			p.widen(changes.StartOffset)
		}
		if c != nil {
			c.finish(err)
		}
		if err == nil {
			failures = 0
			continue
		}
		p.pause(failures)
		failures++
	}
}

// widen ends narrow delivery when it is due. It waits for progress, because the next rejection ends all locks.
func (p *partition) widen(storedStart int64) {
	defer p.mu.Unlock()
	if p.lock() && storedStart > p.narrowFrom && !p.m.o.Now().Before(p.narrowUntil) {
		p.state.Narrow = false
		p.archiveLocked()
		p.wakeLocked()
	}
}

// outcome closes the partition if a write was fenced, and returns the error for the requests that wait for the write.
func (p *partition) outcome(err error, report bool) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, share.ErrFencedLeaderEpoch):
		p.close(partitionstate.ErrNotLeaderOrFollower)
	case errors.Is(err, share.ErrFencedStateEpoch), errors.Is(err, share.ErrUninitialized):
		p.close(errReload)
	case errors.Is(err, share.ErrStateLimit):
		// A retry would fail too. Delivery resumes from the stored state, within the narrow window.
		p.m.counts.failedWrites.Add(1)
		p.warn("share partition state was rejected; delivering a few records at a time from the stored state", err)
		p.pause(rejectedTries)
		p.m.rejected(p)
		p.close(errReload)
	}
	if p.life.Err() != nil {
		return context.Cause(p.life)
	}
	if p.m.counts.failedWrites.Add(1); report {
		p.warn("share partition state was not stored; delivery pauses until a retry succeeds", err)
	}
	return timeline.ErrCoordinatorNotAvailable
}

// verify checks in the background that the state has not been reset or deleted since it was loaded.
func (p *partition) verify() {
	defer p.mu.Unlock()
	if p.lock() {
		p.changedLocked()
	}
}

func (p *partition) acknowledge(member string, acks []share.Acknowledgement) (*commit, error) {
	defer p.mu.Unlock()
	if !p.lock() {
		return nil, errNothingAcquired
	}
	now := p.m.lockTime()
	tally, err := p.state.Acknowledge(now, member, acks)
	if err != nil {
		return nil, err
	}
	p.acknowledgedAt = now
	for typ, n := range tally {
		if n > 0 {
			p.m.counts.acknowledged[typ].Add(n)
		}
	}
	if tally[share.Renew] > 0 {
		p.expireAtLocked(now, now.Add(p.state.Limits.LockDuration).UnixMilli())
	}
	return p.changedLocked(), nil
}

var errNothingAcquired = fmt.Errorf("%w: the member holds no records of this partition; its leader may have changed",
	share.ErrInvalidRecordState)

func (p *partition) releaseMember(member string) {
	defer p.mu.Unlock()
	if p.lock() && p.state.ReleaseMember(member) > 0 {
		p.changedLocked()
	}
}

func (p *partition) abandon(member string, acquired []share.Range) {
	defer p.m.evict(p)
	defer p.mu.Unlock()
	if p.lock() {
		p.state.Abandon(member, acquired)
		p.wakeLocked()
	}
}

// expireAtLocked makes the lock timer fire no later than at, in Unix ms.
func (p *partition) expireAtLocked(now time.Time, at int64) {
	if p.timerAt != 0 && p.timerAt <= at {
		return
	}
	p.timerAt = at
	if wait := time.UnixMilli(at).Sub(now); p.timer == nil {
		p.timer = time.AfterFunc(wait, p.expire)
	} else {
		p.timer.Reset(wait)
	}
}

func (p *partition) expire() {
	defer p.mu.Unlock()
	if !p.lock() {
		return
	}
	now := p.m.lockTime()
	expired, next := p.state.Expire(now)
	p.timerAt = 0
	if next != 0 {
		p.expireAtLocked(now, next)
	}
	if expired > 0 {
		p.m.counts.expired.Add(expired)
		p.changedLocked()
	}
}

// nextLocked returns the part of the log to read for up to maxRecords records. span is 0 if there is nothing to read.
func (p *partition) nextLocked(maxRecords int64) (from, span int64) {
	if p.state == nil || p.stalled {
		return 0, 0
	}
	pos := p.hosted.Positions()
	bound := pos.HighWatermark
	if p.m.settingsOf(p.group).Isolation == partitionstate.ReadCommitted {
		bound = pos.LastStable
	}
	if from, span = p.state.Next(maxRecords); from >= bound && from >= pos.LogStart {
		return 0, 0
	}
	return from, span
}

// wakeLocked wakes the oldest waiter if there are records for it. That waiter wakes the next one when it leaves, so an
// append does not wake all members.
func (p *partition) wakeLocked() {
	if len(p.waiters) == 0 {
		return
	}
	if _, span := p.nextLocked(1); span > 0 {
		for _, w := range p.waiters {
			if w.wake(); !w.choosy {
				return
			}
		}
	}
}

func (p *partition) watch(w *waiter) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.waiters = append(p.waiters, w)
}

func (p *partition) leave(w *waiter) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if i := slices.Index(p.waiters, w); i >= 0 {
		p.waiters = slices.Delete(p.waiters, i, i+1)
	}
	p.wakeLocked()
}

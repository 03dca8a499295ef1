package consumer

import (
	"context"
	"errors"
	"math/rand/v2"
	"regexp"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/backoff"
)

var balancers = map[Assignor]kgo.GroupBalancer{
	RangeAssignor: kgo.RangeBalancer(), RoundRobinAssignor: kgo.RoundRobinBalancer(),
	StickyAssignor: kgo.StickyBalancer(), CooperativeStickyAssignor: kgo.CooperativeStickyBalancer(),
}

// subscription is a group member's topic list or pattern.
type subscription struct {
	topics  []string // sorted; for a pattern, the matching topics
	pattern *regexp.Regexp
}

func newSubscription(topics []string, pattern *regexp.Regexp) subscription {
	if pattern != nil {
		// Whole names must match, and leftmost-first matching of "a|ab" would stop after "a".
		pattern = new(*pattern)
		pattern.Longest()
	}
	return subscription{sortedSet(topics), pattern}
}

// update matches the pattern, if any, against the known topics.
func (s *subscription) update(c *cluster) {
	if s.pattern == nil {
		return
	}
	s.topics = nil
	for name, t := range c.topics {
		if !t.internal && s.pattern.FindString(name) == name {
			s.topics = append(s.topics, name)
		}
	}
	slices.Sort(s.topics)
}

// membership identifies the member in OffsetCommit and OffsetFetch requests.
type membership struct {
	id         string
	generation int32 // the member epoch under KIP-848
	instance   *string
}

// group maintains the consumer's group membership. c.mu guards started, joining and watched; the other fields belong
// to run's goroutine.
type group struct {
	c       *Consumer
	started bool
	joining bool          // classic protocol: between JoinGroup and a successful SyncGroup
	watched []string      // classic protocol: topics whose partition counts the assignment depends on
	wake    chan struct{} // the subscription or the metadata changed
	ctx     context.Context
	cancel  context.CancelFunc
	done    chan struct{} // closed when run has ended

	id             string
	instance       *string
	outage         outage
	unreported     []TopicPartition   // lost after the last Poll; Close calls OnLost for them
	lastAssignment map[string][]int32 // classic protocol: what an eager member tells the sticky assignor
	gone           bool               // the member has left or was fenced
	protocol       groupProtocol
}

// groupProtocol is the classic or the KIP-848 membership protocol.
type groupProtocol interface {
	// runSession joins the group and maintains membership until the member must rejoin, a request fails or g.ctx ends.
	runSession(g *group) error
	// keepAlive sends a heartbeat while a rebalance step waits for Poll or runs a callback. It sets g.gone if the
	// coordinator has removed the member.
	keepAlive(g *group)
	// leave leaves the group, sending reason if the protocol supports it (KIP-800).
	leave(ctx context.Context, g *group, reason string) error
}

func newGroup(c *Consumer) *group {
	g := &group{c: c, wake: make(chan struct{}, 1), done: make(chan struct{}), protocol: &classic{generation: -1}}
	g.ctx, g.cancel = context.WithCancel(c.ctx)
	if c.options.GroupInstanceID != "" {
		g.instance = new(c.options.GroupInstanceID)
	}
	if c.options.Protocol == ConsumerProtocol {
		g.protocol = &nextGen{}
	}
	return g
}

// errRejoin makes the member rejoin without backoff.
var errRejoin = errors.New("a rebalance has begun")

// run maintains membership until g.ctx ends or an error is fatal. It rejoins after other failures, and passes
// non-retriable ones to Poll.
func (g *group) run() {
	defer close(g.done)
	for wait := g.c.options.RetryBackoff; g.ctx.Err() == nil; {
		if !g.awaitTopics() {
			return
		}
		err := g.protocol.runSession(g)
		switch {
		case g.ctx.Err() != nil:
			return
		case err == nil, errors.Is(err, errRejoin):
			wait = g.c.options.RetryBackoff
			continue
		}
		if remedy := fatalRemedy(err); remedy != "" {
			g.stop(&FatalError{Err: err, Remedy: remedy})
			return
		}
		if _, rejected := errors.AsType[*GroupError](err); rejected {
			g.c.mu.Lock()
			g.c.raise(err)
			g.c.mu.Unlock()
			wait = g.c.options.RetryBackoffMax
		} else {
			g.retrying(err)
		}
		if !sleep(g.ctx, wait/2+rand.N(wait/2+1)) {
			return
		}
		wait = backoff.Next(wait, 0, g.c.options.RetryBackoffMax)
	}
}

// stop ends the membership for good. OnLost runs before Poll returns the error.
func (g *group) stop(fatal *FatalError) {
	g.c.log.Error("consumer stopped", "group", g.c.options.GroupID, "error", fatal)
	if lost := g.lose(CauseSessionLost); len(lost) > 0 {
		g.notifyLost(lost)
	}
	g.c.mu.Lock()
	defer g.c.mu.Unlock()
	g.c.fatal = fatal
	signal(g.c.ready)
}

// awaitTopics waits for the first metadata refresh, before which a pattern matches nothing. It returns false if g.ctx
// ends.
func (g *group) awaitTopics() bool {
	for {
		g.c.mu.Lock()
		ready := g.c.refreshing.rounds > 0
		g.c.mu.Unlock()
		if ready {
			return true
		}
		select {
		case <-g.ctx.Done():
			return false
		case <-g.wake:
		}
	}
}

// retrying records a retriable failure of a group request, and reports it to Poll if such failures persist.
func (g *group) retrying(cause error) {
	g.c.log.Debug("group request failed; retrying", "group", g.c.options.GroupID, "error", cause)
	err := ownError(cause)
	if !groupDenied(cause) {
		err = g.outage.fail(cause, time.Now(), g.c.options.RequestTimeout)
	}
	if err != nil {
		g.c.mu.Lock()
		defer g.c.mu.Unlock()
		g.c.raise(g.c.groupError("contact the coordinator", err))
	}
}

// topics returns the subscribed topics.
func (g *group) topics() []string {
	g.c.mu.Lock()
	defer g.c.mu.Unlock()
	return slices.Clone(g.c.subscription.topics)
}

// owned returns the assigned partitions by topic.
func (g *group) owned() map[string][]int32 {
	byTopic := map[string][]int32{}
	for _, tp := range g.c.Assignment() {
		byTopic[tp.Topic] = append(byTopic[tp.Topic], tp.Partition)
	}
	return byTopic
}

// pollExpired reports whether the program is stuck: for max.poll.interval.ms it has neither polled nor taken a record,
// or a handler of Process, OnError or OnReset has been running.
func (g *group) pollExpired() bool {
	c := g.c
	c.mu.Lock()
	defer c.mu.Unlock()
	c.advancePositions()
	since := earlier(c.idleSince, c.callbackSince)
	for _, p := range c.partitions {
		since = earlier(since, p.handlingSince)
	}
	return !since.IsZero() && time.Since(since) >= c.options.MaxPollInterval
}

// requestPoll makes loops over records return to Poll, and returns the channel on which Poll accepts a job.
func (g *group) requestPoll() chan<- job {
	g.c.jobWaiting.Store(true)
	return g.c.jobs
}

// inPoll runs do inside Poll until it returns true, and sends heartbeats meanwhile. It returns false if the partitions
// were lost because max.poll.interval.ms passed without a Poll or the member was fenced, or if g.ctx ended.
func (g *group) inPoll(do func(context.Context) bool) bool {
	j := job{do, make(chan bool, 1)}
	beat := time.NewTicker(g.c.options.HeartbeatInterval)
	defer beat.Stop()
	jobs := g.requestPoll()
	for {
		select {
		case jobs <- j:
			jobs = nil
		case finished := <-j.done:
			if finished && !g.gone {
				return true
			}
			jobs = g.requestPoll()
		case <-beat.C:
			if jobs != nil && g.pollExpired() {
				g.abandon()
				return false
			}
			if !g.gone {
				g.protocol.keepAlive(g)
			}
		case <-g.ctx.Done():
			return jobs == nil && <-j.done // wait for a running callback
		}
		if stepRuns := jobs == nil; g.gone && !stepRuns {
			// Other members have the partitions by now, so the handlers that the step waits for must be canceled.
			g.notifyLost(g.lose(CauseSessionLost))
			return false
		}
	}
}

// abandon leaves the group after max.poll.interval.ms has expired, and calls OnLost in the next Poll.
func (g *group) abandon() {
	g.c.log.Warn("max.poll.interval.ms exceeded; leaving the group. Process records faster, or raise the setting",
		"group", g.c.options.GroupID, "maxPollInterval", g.c.options.MaxPollInterval)
	lost := g.lose(CausePollIntervalExceeded)
	ctx, cancel := context.WithTimeout(g.ctx, g.c.options.RequestTimeout)
	_ = g.protocol.leave(ctx, g, "the program did not poll within max.poll.interval.ms")
	cancel()
	g.notifyLost(lost)
}

// lose clears the assignment without committing and returns the lost partitions. Later commits for them fail.
func (g *group) lose(cause Cause) []TopicPartition {
	g.c.mu.Lock()
	defer g.c.mu.Unlock()
	lost := sortedKeys(g.c.partitions)
	g.c.setAssignment(nil, nil)
	for _, tp := range lost {
		g.c.expectations[tp].interruption = cause
	}
	g.c.member = nil
	g.gone = true
	return lost
}

// notifyLost waits for the next Poll and calls OnLost in it.
func (g *group) notifyLost(lost []TopicPartition) {
	j := job{func(ctx context.Context) bool {
		if g.c.options.OnLost != nil && len(lost) > 0 {
			g.c.options.OnLost(ctx, lost)
		}
		return true
	}, make(chan bool, 1)}
	select {
	case g.requestPoll() <- j:
		<-j.done
	case <-g.ctx.Done():
		g.unreported = append(g.unreported, lost...)
	}
}

// onFenced drops the member ID and the assignment after the coordinator has removed the member.
func (g *group) onFenced(cause error) {
	g.c.log.Warn("member removed from the group; assigned partitions lost",
		"group", g.c.options.GroupID, "member", g.id, "cause", cause)
	g.id = ""
	if lost := g.lose(CauseSessionLost); len(lost) > 0 {
		g.notifyLost(lost)
	}
}

// revoke gives up partitions inside Poll: their positions are committed and OnRevoked is called while this member still
// owns them. It returns false if they were lost instead.
func (g *group) revoke(partitions []TopicPartition) bool {
	if len(partitions) == 0 {
		return true
	}
	c := g.c
	var committed <-chan struct{}
	return g.inPoll(func(ctx context.Context) bool {
		if committed == nil {
			c.deliverEvents() // the commit omits the partitions with a pending event
			committed = g.holdAndCommit(partitions)
		}
		select {
		case <-committed:
		case <-ctx.Done():
			return false
		}
		c.deliverEvents()
		if c.options.OnRevoked != nil {
			c.options.OnRevoked(ctx, slices.Clone(partitions))
		}
		c.mu.Lock()
		defer c.mu.Unlock()
		c.setAssignment(without(sortedKeys(c.partitions), partitions), nil)
		return true
	})
}

// holdAndCommit stops delivery from partitions and starts an automatic commit, which is their last. It runs in the
// background so that a short Poll deadline cannot cancel it; the returned channel is closed when it has ended.
func (g *group) holdAndCommit(partitions []TopicPartition) <-chan struct{} {
	c := g.c
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, tp := range partitions {
		if p := c.partitions[tp]; p != nil {
			p.revoking = true
		}
	}
	var entries map[TopicPartition]commitEntry
	if !c.options.DisableAutoCommit {
		entries = c.prepareConsumed()
	}
	done := make(chan struct{})
	c.wg.Go(func() {
		defer close(done)
		if err := ignoreStale(c.sendCommit(g.ctx, entries)); err != nil && g.ctx.Err() == nil {
			c.mu.Lock()
			defer c.mu.Unlock()
			c.raise(&GroupError{c.options.GroupID, "commit revoked partitions (records may be delivered again)", err})
		}
	})
	return done
}

// assign replaces the assignment inside Poll and calls OnAssigned. ids is as for Consumer.setAssignment.
func (g *group) assign(partitions []TopicPartition, ids map[string][16]byte) bool {
	c := g.c
	return g.inPoll(func(ctx context.Context) bool {
		c.mu.Lock()
		added := slices.DeleteFunc(slices.Clone(partitions), func(tp TopicPartition) bool {
			return c.partitions[tp] != nil
		})
		c.stats.Rebalances++
		c.setAssignment(partitions, ids)
		c.mu.Unlock()
		if c.options.OnAssigned != nil {
			c.options.OnAssigned(ctx, added)
		}
		return true
	})
}

// leave commits, runs the final callbacks and leaves the group.
func (g *group) leave(ctx context.Context) error {
	g.c.mu.Lock()
	started := g.started
	g.c.mu.Unlock()
	if !started {
		return nil
	}
	// The membership continues during the commit, which needs the current generation or member epoch.
	err := g.c.commitFinally(ctx)
	g.cancel()
	<-g.done
	if g.c.options.OnLost != nil && len(g.unreported) > 0 {
		g.c.options.OnLost(ctx, g.unreported)
	}
	owned := g.c.Assignment()
	if len(owned) > 0 {
		g.c.deliverEvents()
		if g.c.options.OnRevoked != nil {
			g.c.options.OnRevoked(ctx, owned)
		}
	}
	if !g.gone {
		if e := g.protocol.leave(ctx, g, "the consumer is closed"); e != nil && err == nil {
			g.c.log.Debug("failed to leave the group", "group", g.c.options.GroupID, "error", e)
		}
	}
	g.c.mu.Lock()
	g.c.member = nil
	g.c.mu.Unlock()
	return err
}

// leaveRetryTime is for how long a failed request to leave is repeated. It is short, because a whole cluster may be down.
const leaveRetryTime = 3 * time.Second

// sendLeave sends a request to leave the group. Just after the coordinator has crashed, the client may give up at a refused
// connection. Without another attempt, the other members would wait for this member's session timeout.
func (g *group) sendLeave(ctx context.Context, req kmsg.Request) error {
	retrying, cancel := context.WithTimeout(ctx, leaveRetryTime)
	defer cancel()
	return g.c.retry(retrying, func(context.Context) error {
		_, err := g.c.client.Request(ctx, req) // one attempt may take longer, while the client waits for the next coordinator
		return err
	})
}

// flatten converts partitions by topic to a sorted list.
func flatten(byTopic map[string][]int32) (partitions []TopicPartition) {
	for topic, numbers := range byTopic {
		for _, n := range numbers {
			partitions = append(partitions, TopicPartition{topic, n})
		}
	}
	slices.SortFunc(partitions, compareTopicPartitions)
	return partitions
}

// without returns the partitions of a that are not in b.
func without(a, b []TopicPartition) (rest []TopicPartition) {
	for _, tp := range a {
		if !slices.Contains(b, tp) {
			rest = append(rest, tp)
		}
	}
	return rest
}

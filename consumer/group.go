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

	"github.com/stelelog/stele/internal/backoff"
)

var balancers = map[Assignor]kgo.GroupBalancer{
	RangeAssignor: kgo.RangeBalancer(), RoundRobinAssignor: kgo.RoundRobinBalancer(),
	StickyAssignor: kgo.StickyBalancer(), CooperativeStickyAssignor: kgo.CooperativeStickyBalancer(),
}

// subscription is what a group member wants to read.
type subscription struct {
	topics  []string // sorted; with a pattern those that match it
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

// membership is what a member shows the coordinator.
type membership struct {
	id         string
	generation int32 // or the member epoch
	instance   *string
}

// group keeps a consumer in its group. c.mu guards started and watched; the other fields belong to run's goroutine.
type group struct {
	c       *Consumer
	started bool
	watched []string      // classic protocol: topics whose partition counts the assignment depends on
	wake    chan struct{} // the subscription or the metadata changed
	ctx     context.Context
	cancel  context.CancelFunc
	done    chan struct{} // closed when run has ended

	id         string
	instance   *string
	outage     outage
	unreported []TopicPartition // lost after the last Poll; Close calls OnLost for them
	last       map[string][]int32
	gone       bool // no longer a member, whatever partitions it has
	protocol   groupProtocol
}

// groupProtocol is one way to be a member.
type groupProtocol interface {
	// live is a member until it has to begin anew: a while, or at once with an error. It returns when g.ctx ends.
	live(g *group) error
	// beat tells the coordinator that the member is there, while its program deals with a rebalance.
	beat(g *group)
	// leave tells it that the member is not, and why, where the protocol has room for that (KIP-800).
	leave(ctx context.Context, g *group, reason string) error
}

func newGroup(c *Consumer) *group {
	g := &group{c: c, wake: make(chan struct{}, 1), done: make(chan struct{}), protocol: &classic{generation: -1}}
	g.ctx, g.cancel = context.WithCancel(c.ctx)
	if c.o.GroupInstanceID != "" {
		g.instance = kmsg.StringPtr(c.o.GroupInstanceID)
	}
	if c.o.Protocol == ConsumerProtocol {
		g.protocol = &nextGen{}
	}
	return g
}

// errRejoin says that a membership ended as it should: it begins anew at once.
var errRejoin = errors.New("consumer: a rebalance has begun")

// run is the life of a member. It ends with g.ctx, or when the group will not have it.
func (g *group) run() {
	defer close(g.done)
	for wait := g.c.o.RetryBackoff; g.ctx.Err() == nil; {
		if !g.awaitTopics() {
			return
		}
		err := g.protocol.live(g)
		switch {
		case g.ctx.Err() != nil:
			return
		case err == nil, errors.Is(err, errRejoin):
			wait = g.c.o.RetryBackoff
			continue
		}
		var fatal *GroupError
		if errors.As(err, &fatal) {
			g.c.mu.Lock()
			g.c.raise(err)
			g.c.mu.Unlock()
			wait = g.c.o.RetryBackoffMax
		} else {
			g.retrying(err)
		}
		if !sleep(g.ctx, wait/2+rand.N(wait/2+1)) {
			return
		}
		wait = backoff.Next(wait, 0, g.c.o.RetryBackoffMax)
	}
}

// awaitTopics waits until the metadata has been had once: without it a pattern matches nothing.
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
	g.c.log.Debug("group request failed; retrying", "group", g.c.o.GroupID, "error", cause)
	if err := g.outage.fail(cause, time.Now(), g.c.o.RequestTimeout); err != nil {
		g.c.mu.Lock()
		defer g.c.mu.Unlock()
		g.c.raise(&GroupError{g.c.o.GroupID, "contact the coordinator", err})
	}
}

// topics is the subscription now.
func (g *group) topics() []string {
	g.c.mu.Lock()
	defer g.c.mu.Unlock()
	return slices.Clone(g.c.subscription.topics)
}

// owned is the partitions this consumer has, by topic.
func (g *group) owned() map[string][]int32 {
	byTopic := map[string][]int32{}
	for _, tp := range g.c.Assignment() {
		byTopic[tp.Topic] = append(byTopic[tp.Topic], tp.Partition)
	}
	return byTopic
}

// late says whether the program has not polled for too long.
func (g *group) late() bool {
	g.c.mu.Lock()
	defer g.c.mu.Unlock()
	return !g.c.idleSince.IsZero() && time.Since(g.c.idleSince) >= g.c.o.MaxPollInterval
}

// inPoll runs do inside Poll until it returns true, and sends heartbeats meanwhile. It returns false if the partitions
// were lost because max.poll.interval.ms passed without a Poll, or if g.ctx ended.
func (g *group) inPoll(do func(context.Context) bool) bool {
	j := job{do, make(chan bool, 1)}
	beat := time.NewTicker(g.c.o.HeartbeatInterval)
	defer beat.Stop()
	jobs := g.c.jobs
	for {
		select {
		case jobs <- j:
			jobs = nil
		case finished := <-j.done:
			if finished {
				return true
			}
			jobs = g.c.jobs
		case <-beat.C:
			if jobs != nil && g.late() {
				g.abandon()
				return false
			}
			if !g.gone {
				g.protocol.beat(g)
			}
		case <-g.ctx.Done():
			return jobs == nil && <-j.done // a running callback is waited for
		}
	}
}

// abandon leaves the group because the program does not poll, and tells the program when it does.
func (g *group) abandon() {
	g.c.log.Warn("the program has not polled for max.poll.interval.ms: its partitions go to other members; poll more often, or set max.poll.interval.ms higher or max.poll.records lower",
		"group", g.c.o.GroupID, "max_poll_interval", g.c.o.MaxPollInterval)
	lost := g.lose()
	ctx, cancel := context.WithTimeout(g.ctx, g.c.o.RequestTimeout)
	_ = g.protocol.leave(ctx, g, "the program did not poll within max.poll.interval.ms")
	cancel()
	g.tellLost(lost)
}

// lose takes all partitions from this consumer at once; commits for them are refused from now on.
func (g *group) lose() []TopicPartition {
	g.c.mu.Lock()
	defer g.c.mu.Unlock()
	lost := sortedKeys(g.c.parts)
	g.c.own(nil, nil)
	g.c.member = nil
	g.gone = true
	return lost
}

// tellLost waits for a Poll and tells the program.
func (g *group) tellLost(lost []TopicPartition) {
	j := job{func(ctx context.Context) bool {
		if g.c.o.OnLost != nil && len(lost) > 0 {
			g.c.o.OnLost(ctx, lost)
		}
		return true
	}, make(chan bool, 1)}
	select {
	case g.c.jobs <- j:
		<-j.done
	case <-g.ctx.Done():
		g.unreported = append(g.unreported, lost...)
	}
}

// forsake is what follows when the coordinator does not know the member any more.
func (g *group) forsake(cause error) {
	g.c.log.Warn("the group goes on without this member: its partitions are lost", "group", g.c.o.GroupID, "member", g.id, "cause", cause)
	g.id = ""
	if lost := g.lose(); len(lost) > 0 {
		g.tellLost(lost)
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
			committed = g.holdAndCommit(partitions)
		}
		select {
		case <-committed:
		case <-ctx.Done():
			return false
		}
		c.deliverEvents()
		if c.o.OnRevoked != nil {
			c.o.OnRevoked(ctx, slices.Clone(partitions))
		}
		c.mu.Lock()
		defer c.mu.Unlock()
		c.own(without(sortedKeys(c.parts), partitions), nil)
		return true
	})
}

// holdAndCommit stops delivery from partitions and starts their final automatic commit. The commit runs in the
// background so that a short Poll deadline cannot cancel it; the returned channel is closed when it has ended.
func (g *group) holdAndCommit(partitions []TopicPartition) <-chan struct{} {
	c := g.c
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, tp := range partitions {
		if p := c.parts[tp]; p != nil {
			p.held = true
		}
	}
	var entries map[TopicPartition]commitEntry
	if !c.o.DisableAutoCommit {
		entries = c.prepareConsumed(partitions...)
	}
	done := make(chan struct{})
	c.wg.Go(func() {
		defer close(done)
		if err := ignoreStale(c.send(g.ctx, entries)); err != nil && g.ctx.Err() == nil {
			c.mu.Lock()
			defer c.mu.Unlock()
			c.raise(&GroupError{c.o.GroupID, "commit revoked partitions (records may be delivered again)", err})
		}
	})
	return done
}

// assign replaces the assignment inside Poll and calls OnAssigned. ids is as for Consumer.own.
func (g *group) assign(partitions []TopicPartition, ids map[string][16]byte) bool {
	c := g.c
	return g.inPoll(func(ctx context.Context) bool {
		c.mu.Lock()
		added := slices.DeleteFunc(slices.Clone(partitions), func(tp TopicPartition) bool { return c.parts[tp] != nil })
		c.stats.Rebalances++
		c.own(partitions, ids)
		c.mu.Unlock()
		if c.o.OnAssigned != nil {
			c.o.OnAssigned(ctx, added)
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
	g.cancel()
	<-g.done
	if g.c.o.OnLost != nil && len(g.unreported) > 0 {
		g.c.o.OnLost(ctx, g.unreported)
	}
	var err error
	owned := g.c.Assignment()
	if len(owned) > 0 {
		if !g.c.o.DisableAutoCommit {
			err = g.c.commitConsumed(ctx)
		}
		g.c.deliverEvents()
		if g.c.o.OnRevoked != nil {
			g.c.o.OnRevoked(ctx, owned)
		}
	}
	if !g.gone {
		if e := g.protocol.leave(ctx, g, "the consumer is closed"); e != nil && err == nil {
			g.c.log.Debug("group: leaving", "group", g.c.o.GroupID, "error", e)
		}
	}
	g.c.mu.Lock()
	g.c.member = nil
	g.c.mu.Unlock()
	return err
}

// flatten lists partitions by topic, in order.
func flatten(byTopic map[string][]int32) (partitions []TopicPartition) {
	for topic, numbers := range byTopic {
		for _, n := range numbers {
			partitions = append(partitions, TopicPartition{topic, n})
		}
	}
	slices.SortFunc(partitions, compareTopicPartitions)
	return partitions
}

// without is the partitions of a that are not in b.
func without(a, b []TopicPartition) (rest []TopicPartition) {
	for _, tp := range a {
		if !slices.Contains(b, tp) {
			rest = append(rest, tp)
		}
	}
	return rest
}

package cluster

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/stelelog/stele/test/sim/oracle"
)

// This file checks P21: retention by time keeps a record until its declared reader has committed it, or until the limit.

var inboxKind = &topicKind{name: "inbox", partitions: 2, replicas: 3, minISR: 2}

const (
	inboxRetention = 15 * time.Second
	inboxWait      = 45 * time.Second
	// retentionInterval is log.retention.check.interval.ms.
	retentionInterval = 3 * time.Second
)

// inbox is a topic with a short retention.ms, whose declared reader is often away for longer. world.mu guards it.
type inbox struct {
	w *world
	// committed has, by partition, the highest offset that the reader has tried to commit.
	committed map[int32]int64
	// unread has the timestamps of the records from that offset on that a replica has had.
	unread map[recordPlace]time.Time
}

func (x *inbox) prepare(ctx context.Context, a *admin) error {
	for _, setting := range [][3]string{
		{"", "application.inbox", `{"reads":["inbox"],"groups":["inbox"]}`},
		{inboxKind.name, "segment.ms", "4000"},
		{inboxKind.name, "retention.reader.wait.ms", fmt.Sprint(inboxWait.Milliseconds())},
		{inboxKind.name, "retention.ms", fmt.Sprint(inboxRetention.Milliseconds())},
	} {
		if err := a.set(ctx, setting[0], setting[1], setting[2]); err != nil {
			return err
		}
	}
	return nil
}

// read is the application. Its pauses are shorter than the retention, within the wait, or beyond it.
func (x *inbox) read(ctx context.Context, c *consumer) {
	defer c.close()
	c.commits = newCommits(c.client, c.group)
	for c.step(ctx, 500*time.Millisecond) {
		partition := int32(c.rng.IntN(inboxKind.partitions))
		c.fetch(ctx, int(partition))
		if c.positions != nil && c.positions[partition].set {
			at := c.positions[partition]
			x.w.mu.Lock()
			x.committed[partition] = max(x.committed[partition], at.offset)
			x.w.mu.Unlock()
			c.commits.commit(ctx, inboxKind.name, c.topic, partition, at.offset, at.epoch)
		}
		if c.rng.IntN(20) == 0 {
			sleep(ctx, pick(c.rng, 10*time.Second, 45*time.Second, 45*time.Second, 80*time.Second))
		}
	}
}

// note remembers the records of a batch.
func (x *inbox) note(p *partitionState, b *oracle.Batch) {
	for _, r := range b.Records {
		if r.Offset >= x.committed[p.id] {
			x.unread[recordPlace{p.id, r.Offset}] = time.UnixMilli(b.MaxTimestamp)
		}
	}
}

// checkKept checks the records that a replica has deleted since the last check, which are those in [from, to).
func (x *inbox) checkKept(p *partitionState, from, to int64) error {
	// If most clocks are ahead, the cluster cannot know better.
	now := time.Now().Add(x.w.mostAhead)
	oldest := recordPlace{offset: to}
	for at, written := range x.unread {
		isDeletedUnread := at.partition == p.id && at.offset >= max(from, x.committed[p.id]) && at.offset < to
		switch {
		case !isDeletedUnread:
		case now.Sub(written) >= inboxRetention+inboxWait:
			x.w.coverage.hit("retention: unread records deleted at the limit")
		case at.offset < oldest.offset:
			oldest = at
		}
	}
	if oldest.offset < to {
		return fmt.Errorf("P21: offset %d is deleted after %v, although its reader has committed only %d", oldest.offset,
			time.Since(x.unread[oldest]), x.committed[p.id])
	}
	next, isUnread := x.unread[recordPlace{p.id, max(to, x.committed[p.id])}]
	if isUnread && time.Since(next) > 2*inboxRetention {
		x.w.coverage.hit("retention: waits for a reader")
	}
	return nil
}

// checkWaitEnds checks that the limit holds on every replica, when the writer and the reader have stopped.
func (x *inbox) checkWaitEnds() error {
	// A replica that is copied has new files, from whose age its limit counts. If most clocks are behind, it takes that longer.
	patience := inboxRetention + inboxWait + 5*retentionInterval
	x.w.mu.Lock()
	behind := x.w.mostBehind
	x.w.mu.Unlock()
	if behind > time.Minute {
		return nil
	}
	// The balancer may copy a replica meanwhile. That replica gets the whole time too, but no other replica gets longer.
	type place struct {
		node      int
		partition *partitionState
	}
	firstSeen := map[place]time.Time{}
	var overdue error
	err := within(4*(patience+behind), func() (remaining error) {
		x.w.check(false)
		for _, p := range x.w.partitionsOf(inboxKind.name) {
			for _, h := range x.w.hosts {
				one := x.w.replicaAt(h.id, p.topic.id, p.id)
				at := place{h.id, p}
				if one == nil {
					delete(firstSeen, at)
					continue
				}
				if firstSeen[at].IsZero() {
					firstSeen[at] = time.Now()
				}
				x.w.mu.Lock()
				m := x.w.checker.mirrors[mirrorKey{h.now(), p}]
				x.w.mu.Unlock()
				if m != nil && len(m.entries) > 0 && !m.entries[len(m.entries)-1].control {
					remaining = fmt.Errorf("P21: node %d still has records of %s, want them deleted after the limit: %+v", h.id, p, one.Positions())
					if time.Since(firstSeen[at]) > patience+behind {
						overdue = remaining
						return nil
					}
				}
			}
		}
		return remaining
	})
	return cmp.Or(overdue, err)
}

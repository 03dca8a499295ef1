package cluster

import (
	"fmt"

	"github.com/stelelog/stele/internal/base/kafka"
)

// This file checks that partitions are linearizable. Offsets give the only candidate order, and the checker verifies
// that replicas agree on it (P4, P5). It remains to check real time: an operation that starts after another has
// completed must be ordered after it.

// advance records that a completed operation wrote or read the log up to v.
func (p *partitionState) advance(v evidence) {
	if f := p.frontier; f == nil || v.low > f.high || v.offset > f.offset {
		p.frontier = &v
	}
}

// call is an operation on a partition that has begun.
type call struct {
	w      *world
	p      *partitionState
	before *evidence // the frontier when the call began, or nil
}

func (w *world) begin(topic kafka.UUID, partition int) call {
	w.mu.Lock()
	defer w.mu.Unlock()
	c := call{w: w, p: w.partition(topic, int32(partition))}
	if c.p != nil {
		c.before = c.p.frontier
	}
	return c
}

// produced ends a produce with acks=all, sent to the leader of an epoch.
func (c call) produced(epoch int32, base int64) {
	c.after("order: a produce follows earlier operations", epoch, base)
}

// listed completes a ListOffsets call for the latest offset (KIP-207). Not even a deposed leader may return an old one.
func (c call) listed(epoch int32, latest int64) {
	c.after("order: a read sees earlier operations", epoch, latest)
}

// fetched completes a fetch. A new leader's high watermark may lag, so it is compared only within one leader epoch. A
// record of that epoch may have been acknowledged by the next leader, and an ordinary Fetch takes no barrier.
func (c call) fetched(epoch int32, highWatermark int64) {
	if c.before != nil && epoch == c.before.low && epoch >= c.before.high {
		c.listed(epoch, highWatermark)
	}
}

func (c call) after(rule string, epoch int32, offset int64) {
	if c.before == nil {
		return
	}
	w, v := c.w, c.before
	w.coverage.hit(rule)
	if offset > v.offset {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if err := w.decided.follow(); err != nil {
		w.failLocked(err)
	}
	// An epoch that the checker has not replayed may have begun with an unclean election.
	if epoch > c.p.leaderEpoch {
		w.coverage.excuse(epochNotReplayed)
		return
	}
	// A leader that an unclean election has deposed may still acknowledge records.
	if c.p.chosenBetween(epoch, c.p.leaderEpoch) {
		w.coverage.excuse(deposedUncleanly)
		return
	}
	objection := w.newJudge(c.p).judgeLoss(v.record(), v.low)
	if objection == nil {
		return
	}
	w.failLocked(fmt.Errorf("%s breaks %q: offset %d in epoch %d, after offset %d was %s in epoch %d: %w", c.p,
		rule, offset, epoch, v.offset, v.what, v.low, objection))
}

package cluster

import (
	"fmt"

	"github.com/stelelog/stele/internal/kafka"
)

// Linearizability of a partition. Records are unique and every answer names its offsets, so there is one candidate for
// the sequential order, that of the offsets, and no search is needed. The judge checks that all agree on it (P4, P5).
// What is left is checked here: that it agrees with real time. An operation that begins after another was complete
// comes after it.

// advance notes that an operation is complete which has written or read the log up to v.
func (p *partitionState) advance(v evidence) {
	if f := p.frontier; f == nil || v.low > f.high || v.offset > f.offset {
		p.frontier = &v
	}
}

// call is an operation on a partition that has begun.
type call struct {
	w      *world
	p      *partitionState
	before *evidence // what was complete then; nil: nothing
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
	c.after("order: a produce lands behind what was complete before it", epoch, base)
}

// listed ends a ListOffsets for the latest offset (KIP-207). A leader that does not know yet that it was deposed
// answers from the past, and the epoch of the request says so.
func (c call) listed(epoch int32, latest int64) {
	if c.before != nil && epoch >= c.before.high {
		c.after("order: a fetch or a listing sees what was complete before it", epoch, latest)
	}
}

// fetched ends a fetch. The high watermark of a new leader may lag that of the old one, so only one reign is compared.
func (c call) fetched(epoch int32, highWatermark int64) {
	if c.before != nil && epoch == c.before.low {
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
	// Of an epoch that no running controller can tell of it is not known whether it began cleanly.
	if epoch > c.p.leaderEpoch || c.p.uncleanBetween(min(v.low, epoch), c.p.leaderEpoch) || w.allLost(c.p, v) {
		return
	}
	w.failLocked(fmt.Errorf("%s breaks %q: offset %d in epoch %d, after offset %d was %s in epoch %d", c.p, rule, offset, epoch, v.offset, v.what, v.low))
}

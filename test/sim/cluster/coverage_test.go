package cluster

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/stelelog/stele/internal/replica"
	"github.com/stelelog/stele/internal/replica/core"
)

// rows are the cases that a run must cover: follower response handling (4.2), truncation (4.3), out-of-range offsets
// (4.6) and leader election (4.8).
var rows = []string{
	"follow: records appended",
	"follow: diverging epoch, cut",
	"follow: offset out of range (1)",
	"follow: moved to tiered storage (109)",
	"follow: fenced epoch (74), stopped",
	"follow: fenced epoch (74), answer to an older epoch",
	"follow: unknown epoch, not leader, unknown topic (75 6 3 100 103), backed off",
	"follow: corrupt records (2 87, CRC), backed off",
	"follow: failure here (56, out of order), stopped as failed",
	"follow: records of a later epoch than the request's left out (KAFKA-18723)",
	"cut: no end offset, to the high watermark",
	"cut: no epoch, to the leader's end",
	"cut: the leader's epoch is ours, least of both ends",
	"cut: the leader's epoch is not ours, asked again",
	"cut: the leader's epoch is beyond ours, to its end",
	"cut: nothing but an empty reign",
	"range: the leader begins later, started over",
	"elect: a member leaves, ISR at or above min",
	"elect: ISR falls under min, the member becomes eligible",
	"elect: the last member leaves, no leader, last known noted",
	"elect: an eligible replica is elected",
	"elect: ISR back at min, nobody eligible beside it",
	"elect: an unclean stop ends eligibility",
	"elect: nobody eligible any more, last known stays",
	"elect: the most complete log",
	"elect: unclean by configuration",
	"elect: another in-sync replica",
	"move: a copy takes the place of its replica",
	"fault: a clock jumps",
	"fault: a broker comes back with an empty disk",
	"fault: a setting of a topic is changed",
	"order: a produce lands behind what was complete before it",
	"order: a fetch or a listing sees what was complete before it",
}

type coverage struct{ counts []atomic.Int64 }

func newCoverage() *coverage { return &coverage{counts: make([]atomic.Int64, len(rows))} }

func (c *coverage) hit(row string) {
	i := slices.Index(rows, row)
	if i < 0 {
		panic("no such row: " + row)
	}
	c.counts[i].Add(1)
}

// followed counts a follower event.
func (c *coverage) followed(e replica.FollowEvent) {
	if e.Truncation != nil {
		switch {
		case e.Leader.Offset == core.NoOffset:
			c.hit("cut: no end offset, to the high watermark")
		case e.Leader.Epoch == core.NoEpoch:
			c.hit("cut: no epoch, to the leader's end")
		case e.Truncation.Epoch == core.NoEpoch:
			c.hit("cut: the leader's epoch is beyond ours, to its end")
		case e.Truncation.Finished:
			c.hit("cut: the leader's epoch is ours, least of both ends")
		default:
			c.hit("cut: the leader's epoch is not ours, asked again")
		}
		if e.Truncation.To == e.Partition.Positions().End {
			c.hit("cut: nothing but an empty reign")
		}
		return
	}
	switch err := e.Response.Err; {
	case e.Response.Diverging && e.Step != core.FollowIgnore:
		c.hit("follow: diverging epoch, cut")
	case errors.Is(err, core.ErrFencedLeaderEpoch) && e.Step == core.FollowIgnore:
		c.hit("follow: fenced epoch (74), answer to an older epoch")
	case e.Step == core.FollowIgnore:
	case errors.Is(err, core.ErrOffsetOutOfRange):
		c.hit("follow: offset out of range (1)")
		if e.Step == core.FollowAppend && e.Partition.Positions().LogStart > 0 {
			c.hit("range: the leader begins later, started over")
		}
	case errors.Is(err, core.ErrOffsetMovedToTieredStorage):
		c.hit("follow: moved to tiered storage (109)")
	case errors.Is(err, core.ErrFencedLeaderEpoch):
		c.hit("follow: fenced epoch (74), stopped")
	case e.Step == core.FollowFail:
		c.hit("follow: failure here (56, out of order), stopped as failed")
	case errors.Is(err, core.ErrCorrupt),
		e.Step == core.FollowBackoff && err == nil && !strings.Contains(e.Err.Error(), "leader epoch newer than"):
		c.hit("follow: corrupt records (2 87, CRC), backed off")
	case e.Step == core.FollowBackoff && err == nil:
		c.hit("follow: records of a later epoch than the request's left out (KAFKA-18723)")
	case err != nil:
		c.hit("follow: unknown epoch, not leader, unknown topic (75 6 3 100 103), backed off")
	default:
		c.hit("follow: records appended")
	}
}

// decided counts a partition change.
func (c *coverage) decided(was, is *partitionState, leaderSet bool) {
	if is.topic.kind == nil {
		return
	}
	minimum := min(is.topic.minISR, len(is.replicas))
	left := len(is.isr) < len(was.isr)
	switch {
	case left && len(is.isr) == 0 && is.leader == -1 && len(is.lastKnown) > 0:
		c.hit("elect: the last member leaves, no leader, last known noted")
	case left && len(is.isr) < minimum && len(is.elr) > len(was.elr):
		c.hit("elect: ISR falls under min, the member becomes eligible")
	case left && len(is.isr) >= minimum:
		c.hit("elect: a member leaves, ISR at or above min")
	case len(is.isr) > len(was.isr) && len(was.isr) < minimum && len(is.isr) >= minimum && len(is.elr) == 0:
		c.hit("elect: ISR back at min, nobody eligible beside it")
	}
	if len(is.elr) < len(was.elr) && len(is.isr) <= len(was.isr) {
		c.hit("elect: an unclean stop ends eligibility")
		if len(is.elr) == 0 && len(is.isr) == 0 && len(is.lastKnown) > 0 {
			c.hit("elect: nobody eligible any more, last known stays")
		}
	}
	if !leaderSet || is.leader < 0 {
		return
	}
	switch {
	case slices.Contains(was.isr, is.leader):
		c.hit("elect: another in-sync replica")
	case slices.Contains(was.elr, is.leader):
		c.hit("elect: an eligible replica is elected")
	case !is.recovering:
		c.hit("elect: the most complete log")
	default:
		c.hit("elect: unclean by configuration")
	}
}

// below lists the rows that were seen fewer than n times.
func (c *coverage) below(n int64) (rare []string) {
	for i, row := range rows {
		if c.counts[i].Load() < n {
			rare = append(rare, row)
		}
	}
	return rare
}

func (c *coverage) String() string {
	var b strings.Builder
	for i, row := range rows {
		fmt.Fprintf(&b, "%8d  %s\n", c.counts[i].Load(), row)
	}
	return b.String()
}

package cluster

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/test/sim/guard"
	"github.com/stelelog/stele/test/sim/oracle"
)

func clusterGuards() guards { return newGuards("cluster", required, newScenario) }

// required are the cases that a run must reach, among them each way in which a follower handles a response and
// truncates, and each kind of leader election.
var required = []string{
	"gaps: passed by a consumer", "gaps: lost offsets watched for reuse",
	"retention: waits for a reader", "retention: unread records deleted at the limit",
	"follow: records appended",
	"follow: diverging epoch",
	"follow: appended during the next fetch",
	"follow: offset out of range (1)",
	"follow: moved to tiered storage (109)",
	"follow: fenced epoch (74), stopped",
	"follow: fenced epoch (74), response to an older request",
	"follow: unknown epoch, not leader, unknown topic (75 6 3 100 103), backed off",
	"follow: corrupt records (2 87, CRC), backed off",
	"follow: local failure (56, out of order), stopped",
	"follow: records of a later epoch than the request's left out (KAFKA-18723)",
	"truncate: no end offset, to the high watermark",
	"truncate: no epoch, to the leader's end offset",
	"truncate: known epoch, to the lower end offset",
	"truncate: unknown epoch, asked again",
	"truncate: later epoch, to the leader's end offset",
	"truncate: only a leader epoch without records",
	"follow: restarted at the leader's log start offset",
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
	"elect: an unresponsive broker is fenced before its session expires",
	"faults: stalled disk", "faults: slow disk", "health: a stalled leader was replaced in time",
	"health: a broker is demoted", "health: records were committed throughout a long cut", "faults: late requests",
	"admin: directory move completed",
	"faults: clock step", "faults: empty disk", "faults: remote store", "admin: voter removed", "admin: reassignment",
	"transactions: committed, version 1", "transactions: committed, version 2", "transactions: producer fenced",
	"scrub: segments repaired", "compaction: gaps read", "Go consumer: records", "Go consumer: assignments",
	"tier: uploads", "tier: deleted objects", "tier: reads", "tier: replicas rebuilt", "tier: truncations",
	"tier: leaders that continued the remote log",
	"backup: complete points", "backup: incomplete points", "backup: points of an idle cluster extended",
	"backup: positions checked", "backup: restores to a point during the faults", "backup: transactions open at a restored point",
	"backup: compacted copies rewritten", "backup: offsets restored",
	"backup: restores run again", "admin: topic undeleted",
	"admin: topic setting changed", "share: records delivered again",
	"records " + string(oracle.UncleanElectionChosen), "records " + string(oracle.NoReachableCopy),
	"truncate: committed records, reported and kept",
	"records: lost, and reported with their offsets", "records: lost below a checkpointed high watermark, and reported",
	"faults: power cut after a clean shutdown",
	"balancer: started for broker-draining", "balancer: started for broker-gone", "balancer: started for replica-balance",
	"balancer: started for leader-balance", "balancer: completed", "balancer: cancelled", "balancer: at rest, and even",
	"order: a produce follows earlier operations",
	"order: a read sees earlier operations",
}

// coverage counts what happened in one run or in many.
type coverage struct {
	mu     sync.Mutex
	counts map[string]int
}

func newCoverage() *coverage { return &coverage{counts: map[string]int{}} }

// excuse counts one use of an excuse.
func (c *coverage) excuse(e oracle.Excuse) { c.hit(guard.ExcusePrefix + string(e)) }

// excuseIf returns applies, and counts one use of the excuse if it is true.
func (c *coverage) excuseIf(applies bool, e oracle.Excuse) bool {
	if applies {
		c.excuse(e)
	}
	return applies
}

func (c *coverage) hit(row string) { c.add(row, 1) }

func (c *coverage) add(row string, n int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.counts[row] += n
}

// followed counts a follower event.
func (c *coverage) followed(e replica.FollowEvent) {
	if e.Truncation != nil {
		switch {
		case e.Leader.Offset == partitionstate.NoOffset:
			c.hit("truncate: no end offset, to the high watermark")
		case e.Leader.Epoch == partitionstate.NoEpoch:
			c.hit("truncate: no epoch, to the leader's end offset")
		case e.Truncation.Epoch == partitionstate.NoEpoch:
			c.hit("truncate: later epoch, to the leader's end offset")
		case e.Truncation.Finished:
			c.hit("truncate: known epoch, to the lower end offset")
		default:
			c.hit("truncate: unknown epoch, asked again")
		}
		if e.Truncation.To == e.Partition.Positions().End {
			c.hit("truncate: only a leader epoch without records")
		}
		return
	}
	if e.Deferred {
		c.hit("follow: appended during the next fetch")
	}
	switch err := e.Response.Err; {
	case e.Response.Diverging && e.Step != partitionstate.FollowIgnore:
		c.hit("follow: diverging epoch")
	case errors.Is(err, partitionstate.ErrFencedLeaderEpoch) && e.Step == partitionstate.FollowIgnore:
		c.hit("follow: fenced epoch (74), response to an older request")
	case e.Step == partitionstate.FollowIgnore:
	case errors.Is(err, partitionstate.ErrOffsetOutOfRange):
		c.hit("follow: offset out of range (1)")
		if e.Step == partitionstate.FollowAppend && e.Partition.Positions().LogStart > 0 {
			c.hit("follow: restarted at the leader's log start offset")
		}
	case errors.Is(err, partitionstate.ErrOffsetMovedToTieredStorage):
		c.hit("follow: moved to tiered storage (109)")
	case errors.Is(err, partitionstate.ErrFencedLeaderEpoch):
		c.hit("follow: fenced epoch (74), stopped")
	case e.Step == partitionstate.FollowFail:
		c.hit("follow: local failure (56, out of order), stopped")
	case errors.Is(err, partitionstate.ErrCorrupt),
		e.Step == partitionstate.FollowBackoff && err == nil && !strings.Contains(e.Err.Error(), "leader epoch newer than"):
		c.hit("follow: corrupt records (2 87, CRC), backed off")
	case e.Step == partitionstate.FollowBackoff && err == nil:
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

func (c *coverage) String() string {
	var b strings.Builder
	for _, row := range slices.Sorted(maps.Keys(c.counts)) {
		fmt.Fprintf(&b, "%9d  %s\n", c.counts[row], row)
	}
	return b.String()
}

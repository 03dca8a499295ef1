package replica

import (
	"sync/atomic"

	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/storage/log"
)

// Counters counts role changes, ISR changes and log events for the broker's metrics. It records nothing in the ledger.
// The zero value is ready for use and safe for concurrent use.
type Counters struct {
	roles     [partitionstate.RoleFollower + 1]atomic.Int64
	shrinks   atomic.Int64
	expands   atomic.Int64
	timedOut  atomic.Int64
	fenced    atomic.Int64
	unknown   atomic.Int64
	unclean   atomic.Int64
	rebuilds  atomic.Int64
	recovered atomic.Int64
	truncated [2]atomic.Int64 // offsets truncated above and below the high watermark
	logs      [log.EventKinds]atomic.Int64
}

// Counts holds the event totals since startup.
type Counts struct {
	// RoleChanges counts changes of a partition's leader or leader epoch, by the role this broker has after it. An
	// elected replica that waits for the remote tier counts as a follower.
	RoleChanges map[partitionstate.RoleKind]int64
	// ISRShrinks and ISRExpands count committed ISR changes of partitions that this broker leads.
	ISRShrinks, ISRExpands int64
	// ProduceTimeouts counts partitions of Produce requests that were not acknowledged in time.
	ProduceTimeouts int64
	// EpochsFenced and EpochsUnknown count FENCED_LEADER_EPOCH and UNKNOWN_LEADER_EPOCH errors.
	EpochsFenced, EpochsUnknown int64
	// UncleanElections counts the unclean elections that made this broker leader.
	UncleanElections int64
	// RecoveryElections counts the elections that this broker won because it had the most complete log.
	RecoveryElections int64
	// TruncatedUncommitted and TruncatedCommitted count the divergent offsets that local followers truncated above and
	// below the high watermark, respectively.
	TruncatedUncommitted, TruncatedCommitted int64
	// CompactionRebuilds counts the local followers that were emptied because they may have missed compacted tombstones
	// or transaction markers.
	CompactionRebuilds int64
	// LogEvents counts truncations, moves of log start, recoveries and other events of logs.
	LogEvents map[log.EventKind]int64
}

// Counts returns a snapshot of the counters.
func (c *Counters) Counts() Counts {
	counts := Counts{RoleChanges: map[partitionstate.RoleKind]int64{}, LogEvents: map[log.EventKind]int64{},
		ISRShrinks: c.shrinks.Load(), ISRExpands: c.expands.Load(), ProduceTimeouts: c.timedOut.Load(),
		EpochsFenced: c.fenced.Load(), EpochsUnknown: c.unknown.Load(), UncleanElections: c.unclean.Load(),
		TruncatedUncommitted: c.truncated[0].Load(), TruncatedCommitted: c.truncated[1].Load(),
		CompactionRebuilds: c.rebuilds.Load(),
		RecoveryElections:  c.recovered.Load()}
	for k := range c.roles {
		counts.RoleChanges[partitionstate.RoleKind(k)] = c.roles[k].Load()
	}
	for k := range c.logs {
		counts.LogEvents[log.EventKind(k)] = c.logs[k].Load()
	}
	return counts
}

// LogEvent counts a log event. Use it as the OnEvent callback of log.Dirs.
func (c *Counters) LogEvent(ev log.Event) {
	c.logs[ev.Kind].Add(1)
}

func (c *Counters) roleChanged(kind partitionstate.RoleKind) {
	if kind == partitionstate.RoleElected {
		// The metric has no label for this role. The replica is counted as leader when its wait ends.
		kind = partitionstate.RoleFollower
	}
	c.roles[kind].Add(1)
}

func (c *Counters) isrChanged(shrink bool) {
	if shrink {
		c.shrinks.Add(1)
	} else {
		c.expands.Add(1)
	}
}

func (c *Counters) produceTimedOut() { c.timedOut.Add(1) }

// countTruncation counts the offsets removed by truncating to the given offset.
func (c *Counters) countTruncation(pos partitionstate.Positions, to int64) {
	c.truncated[0].Add(max(0, pos.End-max(to, pos.HighWatermark)))
	c.truncated[1].Add(max(0, pos.HighWatermark-to))
}

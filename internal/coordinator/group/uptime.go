package group

import (
	"time"

	"github.com/stelelog/stele/internal/protocol/extension"
)

// A group's net uptime is the time for which its consumers have run, minus the time for which they have not. It tells a
// service from a scheduled job or an experiment. It is stored in the group's records, so that a dead service is still
// recognized after compaction and on another coordinator. See docs/design/group-diagnosis.md.
const (
	// The bounds let a job become a service within hours, and a service become a job within days.
	minNetUptime = -6 * time.Hour
	maxNetUptime = 3 * 24 * time.Hour
	// maxRestartTime is the longest downtime that is not subtracted for a steady group. It exceeds the five minutes for
	// which Kubernetes delays a restart. Otherwise a service in a crash loop would soon count as a job.
	maxRestartTime = 10 * time.Minute
	// maxManualCommitGap is the longest time between two commits for which a consumer that is no member counts as running.
	maxManualCommitGap = 90 * time.Second
)

// addUptime returns a net uptime in ms after the consumers were first down, and then up, for the given times.
func addUptime(netMs int32, down, up time.Duration) int32 {
	net := time.Duration(netMs) * time.Millisecond
	isRestart := net >= extension.SteadyUptime && down <= maxRestartTime
	// An operator may set a group's offsets long before its first consumer starts.
	hasNeverRun := net == 0
	if !isRestart && !hasNeverRun {
		net = max(net-min(down, maxNetUptime-minNetUptime), minNetUptime)
	}
	net = min(net+min(up, maxNetUptime), maxNetUptime)
	return int32(net.Milliseconds())
}

// commitTimes has the first and the last commit of a member at this coordinator. Both are zero if there was none.
type commitTimes struct{ first, last time.Time }

func (c *commitTimes) add(now time.Time) {
	if c.first.IsZero() {
		c.first = now
	}
	c.last = now
}

// uptimeAt returns the net uptime of the commit that replaces v. member is nil if the committer is no member.
func (v *OffsetCommitValue) uptimeAt(now time.Time, member *commitTimes) int32 {
	gap := elapsedSince(v.CommitTimestamp, now)
	var up time.Duration
	if member != nil {
		// A job may commit only once in each run. Without the millisecond, it would for ever count as one that has never run.
		up = min(gap, max(time.Millisecond, elapsedSince(member.first.UnixMilli(), now)))
	} else if gap <= maxManualCommitGap {
		up = gap
	}
	return addUptime(v.NetUptimeMs, gap-up, up)
}

// elapsedSince returns whole milliseconds, so that the rounding errors of frequent commits do not add up.
func elapsedSince(unixMs int64, now time.Time) time.Duration {
	return max(0, time.UnixMilli(now.UnixMilli()).Sub(time.UnixMilli(unixMs)))
}

// nextEpoch returns the group's value for its next epoch. Every change of the members starts an epoch, so the group has
// been either up or down throughout the current epoch.
func (g *shareGroup) nextEpoch(now time.Time) ShareGroupValue {
	next := g.groupValue()
	elapsed := elapsedSince(next.EpochTimestamp, now)
	switch {
	case next.EpochTimestamp == 0: // the group is new, or its record is from Apache Kafka
	case g.empty():
		next.NetUptimeMs = addUptime(next.NetUptimeMs, elapsed, 0)
	default:
		next.NetUptimeMs = addUptime(next.NetUptimeMs, 0, elapsed)
	}
	next.Epoch++
	next.EpochTimestamp = now.UnixMilli()
	return next
}

// uptime returns the net uptime of a group, or nil if the group has no offsets and is no share group.
func (s *Shard) uptime(now time.Time, group string) *extension.Uptime {
	if g := s.replicated.shares[group]; g.exists() {
		v := g.groupValue()
		return &extension.Uptime{NetMs: int64(v.NetUptimeMs), AgoMs: elapsedSince(v.EpochTimestamp, now).Milliseconds()}
	}
	table := s.replicated.offsets[group]
	if table == nil {
		return nil
	}
	var lastCommit int64
	for _, entry := range table.Newest() {
		lastCommit = max(lastCommit, entry.CommitTimestamp)
	}
	uptime := &extension.Uptime{NetMs: minNetUptime.Milliseconds(), AgoMs: elapsedSince(lastCommit, now).Milliseconds()}
	for _, entry := range table.Newest() {
		// An offset from an earlier run does not include the downtime that followed that run.
		if lastCommit-entry.CommitTimestamp <= maxRestartTime.Milliseconds() {
			uptime.NetMs = max(uptime.NetMs, int64(entry.NetUptimeMs))
		}
	}
	return uptime
}

// groupUptimeAt is like uptimeAt, for a commit that follows the last commit of the whole group.
func (s *Shard) groupUptimeAt(now time.Time, group string, member *commitTimes) int32 {
	// Reading all offsets for each new one would take quadratic time. In a larger group, a partition starts its own history.
	const maxOffsets, ownHistoryMs = 1000, 1
	table := s.replicated.offsets[group]
	if table == nil || len(table.Newest()) == 0 {
		return 0
	}
	if len(table.Newest()) > maxOffsets {
		return ownHistoryMs
	}
	uptime := s.uptime(now, group)
	last := OffsetCommitValue{NetUptimeMs: int32(uptime.NetMs), CommitTimestamp: now.UnixMilli() - uptime.AgoMs}
	return last.uptimeAt(now, member)
}

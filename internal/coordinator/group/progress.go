package group

import (
	"math"
	"time"

	"github.com/stelelog/stele/internal/protocol/extension"
)

// This file keeps what `stele doctor` and `stele group explain` need to tell a stuck group from a slow one. Nothing here
// affects other responses or records.

const (
	// markIntervalMs is the least time between two entries of commitHistory.marks, unless the offset moved back.
	markIntervalMs = 90_000
	// A gap between two commits is a pause of the consumer if it exceeds both pauseMs and pauseFactor times the gap
	// before it.
	pauseMs     = 30_000
	pauseFactor = 4

	maxCommitsWithoutMember = 100
)

// A commitHistory summarizes the commits of one partition. Replay derives it from the commit timestamps, so it is
// reverted with its offset, and a new coordinator recovers as much of it as compaction has left. Times are Unix ms.
type commitHistory struct {
	first   commitMark
	changed int64    // the first commit of the current offset
	resumed int64    // the first commit after the last pause, or the last one that moved the offset back
	gapsMs  [3]int32 // between the last commits, newest first
	gaps    int8     // how many of gapsMs are set
	// withoutMember counts the last commits in a row that were made while the group had no members.
	withoutMember int8
	// marks has earlier commits, newest first; unused ones are zero. Successive histories share the array and never
	// modify it, so that most commits allocate nothing.
	marks *[3]commitMark
}

type commitMark struct{ at, offset int64 }

// historyAfter returns the history once v has replaced the entry, which is the zero value if there was no offset.
func (e offsetEntry) historyAfter(v *OffsetCommitValue, hasMembers bool) commitHistory {
	h, at := e.history, v.CommitTimestamp
	h.withoutMember = min(h.withoutMember+1, maxCommitsWithoutMember)
	if hasMembers {
		h.withoutMember = 0
	}
	if e.OffsetCommitValue == nil {
		h.first, h.changed, h.resumed = commitMark{at, v.Offset}, at, at
		return h
	}
	if v.Offset != e.Offset {
		h.changed = at
	}
	gap := min(max(at-e.CommitTimestamp, 0), math.MaxInt32)
	wasPaused := gap > pauseMs && gap > pauseFactor*int64(h.gapsMs[0])
	// A rate across a rewind would count only what lies beyond the old offset, and make a fast consumer look slow.
	wasRewound := v.Offset < e.Offset
	if wasPaused || wasRewound {
		h.resumed = at
	}
	h.gapsMs = [3]int32{int32(gap), h.gapsMs[0], h.gapsMs[1]}
	h.gaps = min(h.gaps+1, int8(len(h.gapsMs)))
	switch {
	case h.marks == nil:
		h.marks = &[3]commitMark{{at, v.Offset}}
	case wasRewound, at-h.marks[0].at >= markIntervalMs:
		h.marks = &[3]commitMark{{at, v.Offset}, h.marks[0], h.marks[1]}
	}
	return h
}

// hasMembers reports whether the records of a group have members. A classic group's record is written before its
// members get their assignment, and so before their first commit.
func (r *replicated) hasMembers(group string) bool {
	if classic, ok := r.groups.Get(group); ok && len(classic.Members) > 0 {
		return true
	}
	if g := r.consumers[group]; g != nil && !g.empty() {
		return true
	}
	return r.streams[group].hasMembers()
}

// Progress returns the history of a group's newest offsets, in no order, and the members that keep a rebalance waiting.
// Both are empty for an unknown group.
func (s *Shard) Progress(now time.Time, group string) extension.GroupProgress {
	ago := func(unixMs int64) int64 { return max(0, now.UnixMilli()-unixMs) }
	progress := extension.GroupProgress{LoadedMs: ago(s.soft.loadedAt.UnixMilli())}
	awaited := s.awaitedMembers(now, group)
	progress.Awaited = awaited[:min(len(awaited), extension.MaxListed)]
	progress.Silent = s.silentMembers(now, group)
	progress.Uptime = s.uptime(now, group)
	progress.Unassigned = s.unassigned(group)
	table := s.replicated.offsets[group]
	if table == nil {
		return progress
	}
	for tp, entry := range table.Newest() {
		h, commit := entry.history, entry.CommitTimestamp
		offset := extension.OffsetProgress{
			Topic: tp.Topic, Partition: tp.Partition, Offset: entry.Offset,
			ChangedMs: ago(h.changed), ResumedMs: ago(h.resumed), CommitsMs: []int64{ago(commit)},
			First:                extension.PastOffset{AgoMs: ago(h.first.at), Offset: h.first.offset},
			CommitsWithoutMember: int(h.withoutMember),
		}
		for _, gap := range h.gapsMs[:h.gaps] {
			commit -= int64(gap)
			offset.CommitsMs = append(offset.CommitsMs, ago(commit))
		}
		for i := 0; h.marks != nil && i < len(h.marks) && h.marks[i].at != 0; i++ {
			offset.Earlier = append(offset.Earlier,
				extension.PastOffset{AgoMs: ago(h.marks[i].at), Offset: h.marks[i].offset})
		}
		progress.Offsets = append(progress.Offsets, offset)
	}
	return progress
}

// minSilence is longer than the heartbeat interval of any usual client.
const minSilence = 20 * time.Second

// silentMembers returns the members of a classic or consumer group whose heartbeats have stopped. A static member that is shut
// down does not leave, and commonly has a session of many minutes.
func (s *Shard) silentMembers(now time.Time, group string) (silent []extension.SilentMember) {
	add := func(id string, session *timer, timeout time.Duration) {
		silence := timeout - session.at.Sub(now)
		if session.running() && silence >= minSilence && len(silent) < extension.MaxListed {
			silent = append(silent, extension.SilentMember{Member: id, SilentMs: silence.Milliseconds(), TimeoutMs: timeout.Milliseconds()})
		}
	}
	if g := s.soft.groups[group]; g != nil {
		for _, m := range g.members {
			if !m.joining && !m.syncing { // a member that waits for a response sends no heartbeats
				add(m.id, &m.session, m.sessionTimeout)
			}
		}
	}
	if g := s.soft.consumers[group]; g != nil {
		for _, id := range sortedKeys(g.timers) {
			add(id, &g.timers[id].session, g.timers[id].timeout)
		}
	}
	return silent
}

// awaitedMembers returns the members for which a rebalance of the group is waiting.
func (s *Shard) awaitedMembers(now time.Time, group string) (awaited []extension.AwaitedMember) {
	if g := s.soft.groups[group]; g != nil {
		return g.awaitedMembers(now)
	}
	// The revocation timer of a member was started with its rebalance timeout when it was told to revoke.
	addRevoking := func(id, clientID, host string, timeoutMs int32, revocation *timer) {
		if revocation.running() {
			awaited = append(awaited, extension.AwaitedMember{
				Member: id, ClientID: clientID, Host: host, Action: extension.AwaitedRevocation,
				WaitedMs:  max(0, int64(timeoutMs)-revocation.at.Sub(now).Milliseconds()),
				TimeoutMs: int64(timeoutMs),
			})
		}
	}
	if g, soft := s.replicated.consumers[group], s.soft.consumers[group]; g != nil && soft != nil {
		for _, id := range sortedKeys(soft.timers) {
			if m, ok := g.members.Get(id); ok && g.currentOf(id).State == memberUnrevoked {
				addRevoking(id, m.ClientID, m.ClientHost, m.RebalanceTimeoutMs, &soft.timers[id].revocation)
			}
		}
	}
	if g, soft := s.replicated.streams[group], s.soft.streams[group]; g != nil && soft != nil {
		for _, id := range sortedKeys(soft.members) {
			if m, ok := g.members.Get(id); ok && g.currentOf(id).State == tasksUnrevoked {
				addRevoking(id, m.ClientID, m.ClientHost, m.RebalanceTimeoutMs, &soft.members[id].revocation)
			}
		}
	}
	return awaited
}

func (g *classicGroup) awaitedMembers(now time.Time) (awaited []extension.AwaitedMember) {
	timeout := g.rebalanceTimeout()
	for _, m := range g.members {
		var action string
		switch {
		case g.state == PreparingRebalance && !m.joining:
			action = extension.AwaitedJoin
		case g.state == CompletingRebalance && m == g.leader && !m.syncing:
			action = extension.AwaitedAssignment
		default:
			continue
		}
		awaited = append(awaited, extension.AwaitedMember{
			Member: m.id, ClientID: m.clientID, Host: m.clientHost, Action: action,
			WaitedMs: max(0, now.UnixMilli()-g.stateSince), TimeoutMs: timeout.Milliseconds(),
		})
	}
	return awaited
}

package rules

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/admin/groups"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// The rules in this file concern records that no consumer reads. The group's own history says whether that is a fault.

const (
	// unreadTime is how long records may wait for a consumer to start.
	unreadTime = time.Minute
	// A crash loop is minCrashes memberships in a row, each shorter than startTime. The loop has ended if no member has
	// left for maxBackOff, which is twice the longest delay with which Kubernetes restarts a container.
	minCrashes = 3
	startTime  = 2 * time.Minute
	maxBackOff = 10 * time.Minute
	// A scheduled job has come back after being down for minJobDowntime, and has run within maxJobInterval.
	minJobDowntime = time.Hour
	maxJobInterval = 26 * time.Hour
	// metadataRefreshTime is the default metadata.max.age.ms, with time for a rebalance.
	metadataRefreshTime = 5*time.Minute + 30*time.Second
)

// isOfConsole reports whether the group has a name that Kafka's console consumers choose if they are given none.
func (g *Group) isOfConsole() bool {
	return strings.HasPrefix(g.Name, "console-consumer-") || g.Name == "console-share-consumer"
}

// isSteady reports whether the group's consumers are expected to run all the time.
func (g *Group) isSteady() bool {
	return g.Uptime != nil && millis(g.Uptime.NetMs) >= extension.SteadyUptime && !g.isOfConsole()
}

// IsUnused reports whether nothing suggests that a group without members will read again. It must follow
// snapshot.ReadProgress, and returns false if the coordinator has reported no history.
func (g *Group) IsUnused() bool {
	if g.Uptime == nil {
		return false
	}
	isJob := g.Uptime.NetMs <= -minJobDowntime.Milliseconds() && g.Uptime.AgoMs <= maxJobInterval.Milliseconds()
	return !g.isSteady() && !isJob && len(g.manualTopics()) == 0
}

// MayHaveStopped reports whether the leaders should be asked about a group even where no member owns a partition. It
// must follow snapshot.ReadProgress.
func (h *History) MayHaveStopped(g *Group) bool {
	isUnchanged := func(p Position) bool { return p.Lag > 0 && g.unchangedFor(&p) >= unreadTime }
	return slices.ContainsFunc(g.Positions, isUnchanged) && (g.isSteady() || len(h.crashes(g)) >= minCrashes)
}

// unchangedFor returns for how long the group's offset in a partition has been the same, at least.
func (g *Group) unchangedFor(p *Position) time.Duration {
	switch {
	case g.Share && g.Uptime != nil && len(g.Members) == 0:
		return millis(g.Uptime.AgoMs)
	case p.Progress != nil && p.Progress.Offset == p.Offset:
		return millis(p.Progress.ChangedMs)
	}
	return 0
}

// unread returns the partitions whose next record has waited for unreadTime, the longest wait first.
func (g *Group) unread() (found []stall) {
	for i := range g.Positions {
		p := &g.Positions[i]
		hasOnlyAborted := len(p.Ends) > 0 && p.Waiting.Offset < 0
		if p.Lag <= 0 || hasOnlyAborted || p.InTransaction() {
			continue
		}
		// A new leader has no history. Without the record's timestamp, each election would interrupt the finding.
		recordAge := max(p.readableFor(p.Waiting.Offset), p.LagTime)
		if waited := min(recordAge, g.unchangedFor(p)); waited >= unreadTime {
			found = append(found, stall{Position: p, waited: waited})
		}
	}
	slices.SortStableFunc(found, func(a, b stall) int { return cmp.Compare(b.waited, a.waited) })
	return found
}

// crashes returns the short memberships that have followed one another lately.
func (h *History) crashes(g *Group) []membership {
	return h.crashesWithin(g, timeoutTime)
}

func (h *History) crashesWithin(g *Group, window time.Duration) []membership {
	chain := h.successive(g.Name, window, func(m membership) bool {
		isSlow := m.left.Reason == events.PollTimeout || m.likelySlowPoll() // timingOut has the advice for such a member
		return !isSlow && m.ended().Sub(m.joined) < startTime
	})
	if len(chain) == 0 || h.now.Sub(chain[len(chain)-1].left.Time) > maxBackOff {
		return nil
	}
	return chain
}

// crashesAt returns the memberships of a crash loop in which no member got past a waiting record, or nothing.
func (h *History) crashesAt(g *Group, s stall) []membership {
	chain := slices.DeleteFunc(h.crashes(g), func(m membership) bool { return h.now.Sub(m.ended()) > s.waited })
	if len(chain) < minCrashes || h.hasMemberSince(g, chain[0].ended()) {
		return nil
	}
	// A frequent job also has short memberships, and keeps the offsets of a topic that it no longer reads.
	readsOtherTopic := slices.ContainsFunc(g.Positions, func(p Position) bool {
		return p.Offset >= 0 && p.Topic != s.Topic && h.now.Add(-g.unchangedFor(&p)).After(chain[1].joined)
	})
	if readsOtherTopic {
		return nil
	}
	return chain
}

// backOffLoop returns the latest short memberships since the delay between them has doubled twice in a row, or nothing.
// A supervisor restarts a failing process that way, whereas a scheduled job starts at regular times.
func (h *History) backOffLoop(g *Group) (loop []membership) {
	const window, minDelay = 24 * time.Hour, 5 * time.Second
	chain := h.crashesWithin(g, window)
	var previous time.Duration
	doublings := 0
	for i := 1; i < len(chain); i++ {
		delay := chain[i].joined.Sub(chain[i-1].ended())
		// The time that the process needs to start is part of each delay, so the factor is not exactly 2.
		hasDoubled := previous >= minDelay && delay >= previous*3/2 && delay <= previous*5/2
		switch {
		case delay > maxBackOff:
			loop, doublings = nil, 0
		case hasDoubled:
			doublings++
		default:
			doublings = 0
		}
		if doublings == 2 && loop == nil {
			loop = chain[i-3:] // three delays lie between four memberships
		}
		previous = delay
	}
	return loop
}

// crashingWithoutCommit reports a crash loop that no committed offset shows. A group has no lag in a partition in which it
// has never committed, and the coordinator does not know the topics of a group without members.
func (h *History) crashingWithoutCommit(g *Group) []Finding {
	loop := h.backOffLoop(g)
	if loop == nil || g.Share || g.isOfConsole() || h.hasMemberSince(g, h.now.Add(-startTime)) {
		return nil
	}
	hasProgress := func(p Position) bool { return p.Offset >= 0 && g.unchangedFor(&p) < h.now.Sub(loop[1].joined) }
	if slices.ContainsFunc(g.Positions, hasProgress) {
		return nil
	}
	left := loop[len(loop)-1].left
	return g.warnings(Finding{
		Check: GroupStopped, Time: h.now,
		CrashLoop: true,
		Summary: fmt.Sprintf("the consumer of group %s keeps joining and leaving without committing a new offset, %d times in %s",
			g.Name, len(loop), humanize.Duration(h.now.Sub(loop[0].joined))),
		Evidence: []string{fmt.Sprintf("%s left at %s: %s", left.Actor, humanize.Time(&left.Time), left.Cause)},
		Advice: "read that consumer's log: it may fail while it starts, or on one of the first records of a partition in " +
			"which the group has never committed",
	})
}

// OpenCrashLoop returns the open incident about a crash loop of a group's consumer, or nil.
func (s *Snapshot) OpenCrashLoop(group string) *extension.Incident {
	return s.openIncident(func(i extension.Incident) bool {
		return slices.Contains(i.Cause.Groups, group) && i.Cause.CrashLoop
	})
}

// stillCrashing continues the finding of an open incident after a restart of the coordinator has lost the events behind
// it. New events would not bring the finding back, because a back-off that has reached its limit no longer doubles.
func (h *History) stillCrashing(g *Group, incident *extension.Incident) []Finding {
	loadedAt := h.now.Add(-g.CoordinatorAge)
	mayLackEvents := loadedAt.After(incident.Started)
	if !mayLackEvents || h.hasMemberSince(g, h.now.Add(-startTime)) {
		return nil
	}
	hasProgress := slices.ContainsFunc(g.Positions, func(p Position) bool { return p.Offset >= 0 && g.unchangedFor(&p) < g.CoordinatorAge })
	// A consumer can commit in other partitions before it reaches the record on which it crashes.
	isStuck := slices.ContainsFunc(g.unread(), func(s stall) bool { return slices.Contains(incident.Cause.Topics, s.Topic) })
	if hasProgress && !isStuck {
		return nil
	}
	left := lastEvent(h.byGroup[g.Name], func(e *events.Event) bool { return e.Kind == events.MemberLeft })
	hasLeftLately := left != nil && h.now.Sub(left.Time) <= maxBackOff
	isGone := len(g.Members) == 0 && !hasLeftLately && g.CoordinatorAge > maxBackOff
	if isGone {
		return nil
	}
	return g.warnings(Finding{
		Check: GroupStopped, Time: h.now,
		CrashLoop: true,
		Summary: fmt.Sprintf("the consumer of group %s keeps joining and leaving, and has not recovered since %s", g.Name,
			humanize.Time(&incident.Started)),
		Evidence: []string{"the group's coordinator has restarted or moved since then, so the attempts are not counted here"},
		Advice:   "read that consumer's log: it may fail while it starts, or on one of the waiting records",
	})
}

// isDown reports whether a group has no running consumer. Members that have just started count only once the group has
// made progress. Otherwise each attempt of a crashing consumer would interrupt the finding.
func (h *History) isDown(g *Group) bool {
	if len(g.Members) == 0 {
		return len(g.manualTopics()) == 0
	}
	patience := h.patience(g)
	hasProgress := slices.ContainsFunc(g.Positions, func(p Position) bool { return p.Offset >= 0 && g.unchangedFor(&p) < patience })
	lastLeave := lastEvent(h.byGroup[g.Name], func(e *events.Event) bool { return e.Kind == events.MemberLeft })
	wasEmpty := lastLeave == nil || !h.hasMemberSince(g, lastLeave.Time.Add(unreadTime))
	return !hasProgress && wasEmpty && !h.hasMemberSince(g, h.now.Add(-unreadTime))
}

// stopped reports a steady consumer that is gone, and any consumer that keeps exiting at the same offset. Both are one
// check, because a crash loop looks like a dead consumer between its attempts.
func (h *History) stopped(g *Group) []Finding {
	unread := g.unread()
	if len(unread) == 0 {
		return h.crashingWithoutCommit(g)
	}
	first := unread[0]
	crashes := h.crashesAt(g, first)
	isDead := g.isSteady() && h.isDown(g)
	if crashes == nil && !isDead {
		return h.crashingWithoutCommit(g)
	}
	f := Finding{Check: GroupStopped, Time: h.now}
	if left := lastEvent(h.byGroup[g.Name], func(e *events.Event) bool { return e.Kind == events.MemberLeft }); left != nil {
		f.Evidence = append(f.Evidence, fmt.Sprintf("%s left at %s: %s", left.Actor, humanize.Time(&left.Time), left.Cause))
	}
	for _, s := range unread {
		f.Partitions = append(f.Partitions, s.TopicPartition)
		f.Evidence = append(f.Evidence, fmt.Sprintf("%s: %s waiting from offset %d, the first for at least %s",
			s.TopicPartition, records(s.Lag), s.Offset, humanize.Duration(s.waited)))
	}
	where := fmt.Sprintf("at offset %d of %s", first.Offset, first.TopicPartition)
	if len(unread) > 1 {
		where += " and in " + humanize.Plural(len(unread)-1, "more partition")
	}
	if crashes != nil {
		f.CrashLoop = true
		f.Summary = fmt.Sprintf("group %s is stuck %s: its consumer keeps joining and leaving, %d times in %s", g.Name, where,
			len(crashes), humanize.Duration(h.now.Sub(crashes[0].joined)))
		f.Advice = "read that consumer's log: it may crash on one of the waiting records each time it starts" +
			skipAdvice(g, first.Position)
		if len(unread) > 1 {
			f.Advice += ", and --topic if the error names another partition"
		}
		return g.warnings(f)
	}
	f.Summary = fmt.Sprintf("group %s used to consume steadily, and has stopped %s, where records have waited for at least %s",
		g.Name, where, humanize.Duration(first.waited))
	f.Advice = fmt.Sprintf("read the consumer's log to see why it has stopped, and start it again; if it is paused on "+
		"purpose, acknowledge this finding; if it is no longer needed, run `stele group delete %s`", operand(g.Name))
	if millis(g.Uptime.NetMs) < maxJobInterval/2 {
		f.Advice += "; if this was the first run of a scheduled job, keep the group and acknowledge this finding until the " +
			"next run: from then on, the group is recognized as a job"
	}
	return g.warnings(f)
}

// checkUnassigned reports the groups whose members ignore partitions that were added to their topics.
func (s *Snapshot) checkUnassigned() []Finding {
	return fewestOfEachCheck(unassignedProblems(s.Unassigned, s.Recent, s.Now))
}

// unassignedProblems judges the lags of groups in the partitions of Group.Unassigned.
func unassignedProblems(lags []groups.GroupLag, recorded []*events.Event, now time.Time) (found []Finding) {
	addedAt := partitionsAddedAt(recorded)
	for _, g := range lags {
		f := Finding{
			Check: PartitionsUnassigned, Severity: Warning, Groups: []string{g.Group}, subject: g.Group, Time: now,
			Advice: "restart one of the group's consumers, with auto.offset.reset=earliest so that it does not skip these " +
				"records; most clients notice new partitions within metadata.max.age.ms (5 minutes), but kafka-go does so " +
				"only with WatchPartitionChanges",
			Fix: "stele group explain " + operand(g.Group),
		}
		var longest time.Duration
		for _, p := range g.Partitions {
			if p.Lag <= 0 {
				continue
			}
			waited := now.Sub(addedAt[p.Topic]) // very long if that event is gone
			if p.LagTime != nil {
				waited = min(waited, time.Duration(*p.LagTime))
			}
			longest = max(longest, waited)
			f.Partitions = append(f.Partitions, p.TopicPartition())
			f.Evidence = append(f.Evidence, fmt.Sprintf("%s has %s", p.TopicPartition(), records(p.Lag)))
		}
		if longest >= unreadTime {
			f.Summary = fmt.Sprintf("group %s has not read %s, because it has assigned %s to no member", g.Group,
				records(g.Lag), namePartitions(f.Partitions))
			f.Quiet = longest < metadataRefreshTime
			found = append(found, f)
		}
	}
	return found
}

// expectedReaders returns a function that tells whether a group is expected to read more of a partition.
func (s *Snapshot) expectedReaders() func(group string, at kafka.TopicPartition) bool {
	members := map[string][]groups.GroupMember{}
	for _, g := range s.ExaminedGroups {
		members[g.Name] = g.Members
	}
	return func(group string, at kafka.TopicPartition) bool {
		// A running group keeps the offsets of a topic for a week after it has unsubscribed.
		mayRead := func(m groups.GroupMember) bool {
			return len(m.Subscribed) == 0 || slices.Contains(m.Subscribed, at.Topic) || len(m.Assigned[at.Topic]) > 0
		}
		return !s.UnusedGroups[group] && (len(members[group]) == 0 || slices.ContainsFunc(members[group], mayRead))
	}
}

// unusedGroupNotes describes the unused groups whose unread records were deleted. Someone may still miss those records.
func (s *Snapshot) unusedGroupNotes() (notes []string) {
	for _, g := range s.Groups {
		if s.UnusedGroups[g.Group] && g.IsBelowLogStart() {
			notes = append(notes, fmt.Sprintf("group %s seems unused, and records were deleted that it had not read; see "+
				"`stele group explain %s`", g.Group, operand(g.Group)))
		}
	}
	return notes
}

package rules

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// The rules in this file concern records that no consumer reads. Without an expectation, the group's own history says
// whether that is a fault.

const (
	// unreadTime is how long records may wait for a consumer to start.
	unreadTime = time.Minute
	// A crash loop is minCrashes memberships in a row, each shorter than startTime. The loop has ended if no member has
	// left for maxBackOff, which is twice the longest delay with which Kubernetes restarts a container.
	minCrashes = 3
	startTime  = 2 * time.Minute
	maxBackOff = 10 * time.Minute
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

// IsUnused reports whether a group without members is an experiment: it has run only once, and briefly. It must follow
// snapshot.ReadProgress, and returns false if the coordinator has reported no history.
func (g *Group) IsUnused() bool {
	if g.Uptime == nil {
		return false
	}
	hasReturned := g.Uptime.NetMs < 0 && !g.isOfConsole()
	return !g.isSteady() && !hasReturned && len(g.manualTopics()) == 0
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
	case p.Offset < 0:
		return p.LagTime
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
		if waited := min(max(p.readableFor(p.Waiting.Offset), p.LagTime), g.unchangedFor(p)); waited >= unreadTime {
			found = append(found, stall{Position: p, waited: waited})
		}
	}
	slices.SortStableFunc(found, func(a, b stall) int { return cmp.Compare(b.waited, a.waited) })
	return found
}

// crashes returns the short memberships that have followed one another lately.
func (h *History) crashes(g *Group) []membership {
	chain := h.successive(g.Name, timeoutTime, func(m membership) bool {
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

// isDown reports whether a group has no running consumer. Members that have just started count only once the group has
// made progress. Otherwise each attempt of a crashing consumer would interrupt the finding.
func (h *History) isDown(g *Group) bool {
	if len(g.Members) == 0 {
		return len(g.manualTopics()) == 0
	}
	patience := g.patience()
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
		return nil
	}
	first := unread[0]
	crashes := h.crashesAt(g, first)
	isDead := g.isSteady() && h.isDown(g)
	if crashes == nil && !isDead {
		return nil
	}
	f := Finding{Check: GroupStopped, Time: h.now}
	if left := lastEvent(h.byGroup[g.Name], func(e *events.Event) bool { return e.Kind == events.MemberLeft }); left != nil {
		f.Evidence = append(f.Evidence, fmt.Sprintf("%s left at %s: %s", left.Actor, humanize.Time(&left.Time), left.Cause))
	}
	for _, s := range unread {
		f.Partitions = append(f.Partitions, s.TopicPartition)
		f.Evidence = append(f.Evidence, fmt.Sprintf("%s: %s waiting from offset %d, the first for at least %s",
			s.TopicPartition, records(s.Lag), s.From(), humanize.Duration(s.waited)))
	}
	where := fmt.Sprintf("at offset %d of %s", first.From(), first.TopicPartition)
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
	f.Advice = fmt.Sprintf("read the consumer's log to see why it has stopped, and start it again; if it is no longer "+
		"needed, run `stele group delete %s`", operand(g.Name))
	return g.warnings(f)
}

// unassigned reports a group whose members ignore partitions that were added to their topics.
func (h *History) unassigned(g *Group) []Finding {
	f := Finding{
		Check: PartitionsUnassigned, Time: h.now,
		Advice: "restart one of the group's consumers, with auto.offset.reset=earliest so that it does not skip these " +
			"records; most clients notice new partitions within metadata.max.age.ms (5 minutes), but kafka-go does so " +
			"only with WatchPartitionChanges",
	}
	var longest time.Duration
	var lag int64
	for _, p := range g.Positions {
		if p.Lag <= 0 || !slices.Contains(g.Unassigned, p.TopicPartition) {
			continue
		}
		longest, lag = max(longest, p.LagTime), lag+p.Lag
		f.Partitions = append(f.Partitions, p.TopicPartition)
		f.Evidence = append(f.Evidence, fmt.Sprintf("%s has %s", p.TopicPartition, records(p.Lag)))
	}
	if longest < unreadTime {
		return nil
	}
	f.Summary = fmt.Sprintf("group %s has not read %s, because it has assigned %s to no member", g.Name, records(lag),
		namePartitions(f.Partitions))
	f.Quiet = longest < metadataRefreshTime
	return g.warnings(f)
}

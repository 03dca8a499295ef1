package explain

import (
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// groupsOf returns the groups in which the actor of fetch was a member at that time, each with the time of its latest
// join. The time is zero if that event is gone.
func (x *Explanation) groupsOf(fetch *events.Event, recorded []*events.Event) map[string]time.Time {
	type membership struct{ group, member string }
	joined, seen := map[membership]time.Time{}, map[membership]bool{}
	for _, e := range recorded {
		m, before := membership{e.Group, e.Details["member"]}, !e.Time.After(fetch.Time)
		switch {
		case e.Actor != fetch.Actor:
			continue
		case e.Kind == events.MemberJoined && before:
			joined[m] = e.Time
		case e.Kind == events.MemberLeft && before:
			delete(joined, m)
		case e.Kind == events.MemberLeft && !seen[m]:
			joined[m] = time.Time{}
		}
		seen[m] = true
	}
	for _, member := range x.Members {
		if m := (membership{x.Group, member.MemberID}); !seen[m] && events.Client(member.ClientID,
			member.Host) == fetch.Actor {
			joined[m] = time.Time{}
		}
	}
	groups := map[string]time.Time{}
	for m, at := range joined {
		if !at.Before(groups[m.group]) {
			groups[m.group] = at
		}
	}
	return groups
}

// firstFetchTime is how long a consumer takes at most from joining to its first fetch, with the default settings.
const firstFetchTime = 10 * time.Second

// attribute reports whether an out-of-range fetch may have come from this group. A fetch names only its client ID and
// host, so rivals lists the other groups from which it may have come.
func (x *Explanation) attribute(
	p *PartitionExplanation, fetch *events.Event, recorded []*events.Event,
) (possible bool, rivals []string) {
	groups := x.groupsOf(fetch, recorded)
	if _, member := groups[x.Group]; !member {
		return false, nil
	}
	if p.CommittedOffset == events.Decode[events.OutOfRangeInfo](fetch).Offset {
		return true, nil
	}
	// Most resets happen at the first fetch of a member.
	starting := maps.Clone(groups)
	maps.DeleteFunc(starting, func(_ string, joined time.Time) bool { return fetch.Time.Sub(joined) > firstFetchTime })
	if len(starting) > 0 {
		groups = starting
	}
	_, possible = groups[x.Group]
	delete(groups, x.Group)
	return possible, slices.Sorted(maps.Keys(groups))
}

// remarkOnOutOfRange reports the group's last offset reset in a partition. By the time an operator looks, the consumer
// has usually committed again.
func (x *Explanation) remarkOnOutOfRange(p *PartitionExplanation, recorded []*events.Event) {
	const maxExamined = 20 // each takes a pass over the events
	var rivals []string
	examined := 0
	e := lastEvent(p.events, func(e *events.Event) (possible bool) {
		if e.Kind == events.OutOfRange && examined < maxExamined {
			examined++
			possible, rivals = x.attribute(p, e, recorded)
		}
		return possible
	})
	if e == nil {
		return
	}
	fetch := events.Decode[events.OutOfRangeInfo](e)
	why, advice := p.truncationCause(fetch.Offset),
		"commit with leader epochs, so that consumers resume at the truncation offset instead of resetting"
	switch {
	case fetch.Offset < fetch.LogStart:
		why, advice = p.deletionCause(fetch.Offset), "set retention longer than the longest consumer downtime; "+
			"auto.offset.reset=none raises an error instead of skipping records"
	case p.CommittedEpoch >= 0 && p.last(events.EpochlessCommit) == nil:
		advice = "the group commits leader epochs, so the client either sought this offset or does not validate its " +
			"position (KIP-320); auto.offset.reset=none raises an error instead of resetting"
	}
	if len(rivals) > 0 {
		why += "; it may have been a consumer of " + strings.Join(rivals[:min(len(rivals), 3)], " or ") +
			" instead, which has the same client.id and host"
		advice = "give each application its own client.id"
	}
	x.addRemark(e, advice,
		"%s-%d: %s requested offset %d when the log was [%d, %d), so auto.offset.reset was applied%s",
		p.Topic, p.Partition, e.Actor, fetch.Offset, fetch.LogStart, fetch.LogEnd, why)
	x.Remarks[len(x.Remarks)-1].Uncertain = len(rivals) > 0
}

// autoCommitSlack is how long after its last poll a client may still commit: auto.commit.interval.ms, with a margin.
const autoCommitSlack = 6 * time.Second

// likelySlowPoll reports whether a member that left without giving a reason exceeded max.poll.interval.ms. Only Java's
// classic consumer says so; librdkafka and all KIP-848 members just leave. idle is the time without a commit.
func (x *Explanation) likelySlowPoll(left *events.Event) (idle time.Duration, likely bool) {
	info := events.Decode[events.LeaveInfo](left)
	limit := time.Duration(info.MaxPollIntervalMs) * time.Millisecond
	if left.Reason != events.LeaveRequested || left.Cause != left.Reason.Description() || limit <= 0 {
		return 0, false
	}
	idle = -1
	var sameClient, sameMember bool // joined afterwards
	for _, e := range x.Events {
		if e.Kind != events.MemberJoined || e.Actor != left.Actor {
			continue
		}
		if same := e.Details["member"] == info.Member; e.Time.After(left.Time) {
			sameClient, sameMember = true, sameMember || same
		} else if same {
			idle = left.Time.Sub(e.Time)
		}
	}
	if idle >= 0 && idle < limit {
		return 0, false
	}
	if info.SinceCommitMs != nil {
		idle = time.Duration(*info.SinceCommitMs) * time.Millisecond
	}
	if idle < max(limit-autoCommitSlack, time.Second) {
		return 0, false
	}
	// An idle consumer that is closed or restarted shows one of these signs at most. A KIP-848 member keeps its ID only
	// while its process runs.
	signs := 0
	for _, sign := range []bool{
		sameClient, sameMember, idle <= limit+2*autoCommitSlack,
		slices.ContainsFunc(x.Partitions, func(p PartitionExplanation) bool {
			return p.NextTime != nil && left.Time.Sub(*p.NextTime) >= limit // records were waiting
		}),
	} {
		if sign {
			signs++
		}
	}
	return idle, signs >= 2
}

// remarkOnSlowPolls reports the last member that likely left because of a slow poll.
func (x *Explanation) remarkOnSlowPolls() {
	const maxExamined = 100 // each takes a pass over the events
	examined := 0
	for _, e := range slices.Backward(x.Events) {
		if e.Kind != events.MemberLeft {
			continue
		}
		if idle, likely := x.likelySlowPoll(e); likely {
			x.addRemark(e, slowPollAdvice, "%s likely polled too slowly: it left without giving a reason after %s "+
				"without a commit, and its max.poll.interval.ms is %s", e.Actor, humanize.Duration(idle),
				e.Details["maxPollIntervalMs"])
			return
		}
		if examined++; examined == maxExamined {
			return
		}
	}
}

const slowPollAdvice = "processing one poll takes longer than max.poll.interval.ms: raise it or lower " +
	"max.poll.records; uncommitted records are redelivered"

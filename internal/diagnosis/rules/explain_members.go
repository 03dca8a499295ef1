package rules

import (
	"slices"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// remarkOnReset reports a fetch beyond the end of a partition. By the time an operator looks, the consumer has usually
// committed again.
func (x *Explanation) remarkOnReset(p *PartitionExplanation, r Reset) {
	why := p.truncationCause(r.Offset)
	advice := "commit with leader epochs, so that consumers resume at the truncation offset instead of resetting; current " +
		"Java clients do so unless the application commits bare offsets"
	if why == "" {
		advice = "no event shows an unclean election, so the cause is unknown; if the log was truncated, " + advice
	}
	if p.CommittedEpoch >= 0 && p.last(events.EpochlessCommit) == nil {
		advice = "the group commits leader epochs, so it is unknown where this offset came from: a seek, another cluster, or a " +
			"client that does not validate its position (KIP-320); auto.offset.reset=none raises an error instead of resetting"
	}
	if e := r.damageIn(p.events); why == "" && e != nil {
		why = "; a damaged segment was found in this log at " + humanize.Time(&e.Time)
		advice = damagedBatchAdvice
	}
	if e := p.removed; why == "" && e != nil && e.Reason == events.TopicDeleted {
		why = "; the topic was deleted at " + humanize.Time(&e.Time) + " and created again"
		advice = "an offset from before then belongs to the old topic: reset it wherever the application keeps it"
	}
	if len(r.Rivals) > 0 {
		why += "; it may have been a consumer of " + strings.Join(r.Rivals[:min(len(r.Rivals), 3)], " or ") +
			" instead, which has the same client.id and host"
		advice = "give each application its own client.id"
	}
	x.addRemark(r.Fetch, advice,
		"%s-%d: %s requested offset %d when the log began at %d and ended before %d, so its auto.offset.reset decided what followed%s",
		p.Topic, p.Partition, r.Fetch.Actor, r.Offset, r.LogStart, r.LogEnd, why)
	x.Remarks[len(x.Remarks)-1].Doubtful = len(r.Rivals) > 0
}

// likelySlowPoll reports whether a member that left without giving a reason exceeded max.poll.interval.ms. Only Java's
// classic consumer says so; librdkafka and all KIP-848 members just leave. idle is the time without a commit.
func (x *Explanation) likelySlowPoll(left *events.Event) (idle time.Duration, likely bool) {
	info := events.Decode[events.LeaveInfo](left)
	limit := time.Duration(info.MaxPollIntervalMs) * time.Millisecond
	if left.Reason != events.LeaveRequested || info.HasClientReason || limit <= 0 {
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
			x.addRemark(e, slowPollAdvice,
				"%s likely polled too slowly: it left without giving a reason after %s "+
					"without a commit, and its max.poll.interval.ms is %s", e.Actor, humanize.Duration(idle),
				e.Details["maxPollIntervalMs"])
			return
		}
		if examined++; examined == maxExamined {
			return
		}
	}
}

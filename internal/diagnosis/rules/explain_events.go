package rules

import (
	"fmt"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/admin/history"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/quota"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// applyEvents selects the events relevant to the group. Events before since are not listed, but can still be cited as
// causes.
func (x *Explanation) applyEvents(recorded []*events.Event, resets []Reset, since time.Time) {
	clients, read := map[string]bool{}, map[kafka.TopicPartition]bool{}
	for _, m := range x.Members {
		clients[events.Client(m.ClientID, m.Host)] = true
	}
	for _, p := range x.Partitions {
		read[p.TopicPartition()], read[partitionID(p.Topic, -1)] = true, true
	}
	x.Events, x.Remarks = []*events.Event{}, []Finding{}
	byTopic := map[string][]*events.Event{}
	for _, e := range recorded {
		ofNode := e.Topic == "" && (e.Kind == events.Disk || e.Kind == events.BrokerChange || e.Kind == events.Tier)
		if e.Group != x.Group && (e.Group != "" ||
			(!ofNode && !read[kafka.TopicPartition{Topic: e.Topic, Partition: e.Partition}])) {
			continue
		}
		if e.Kind == events.MemberJoined {
			clients[e.Actor] = true
		}
		byTopic[e.Topic] = append(byTopic[e.Topic], e)
		if e.Time.After(since) {
			x.Events = append(x.Events, e)
		}
	}
	lastResets := map[kafka.TopicPartition]Reset{}
	for _, r := range resets {
		if r.Offset >= r.LogStart { // Problems has those below the log start
			lastResets[r.TopicPartition] = r
		}
	}
	for i := range x.Partitions {
		p := &x.Partitions[i]
		at := p.TopicPartition()
		p.events = history.EventsOfLog(byTopic[p.Topic], at)
		p.removed = lastEvent(byTopic[p.Topic], func(e *events.Event) bool {
			return e.Kind == events.OffsetRemoved && history.Concerns(e, at)
		})
		if r, found := lastResets[at]; found {
			x.remarkOnReset(p, r)
		}
		x.remarkOnPartition(p)
		x.remarkOnTier(p)
		x.remarkOnShare(p)
	}
	if !x.hasProblem(GroupRebalancing) { // which says the same, with the client that is to blame
		x.remarkOnMembers()
		x.remarkOnSlowPolls()
	}
	x.remarkOnDisks()
	if !slices.ContainsFunc(x.Observations, func(o Finding) bool { return o.isThrottle }) {
		x.remarkOnThrottles(recorded, clients)
	}
	x.Remarks = slices.DeleteFunc(x.Remarks, func(r Finding) bool { return r.Time.Before(since) })
	x.remarkOnPromotions()
	slices.SortStableFunc(x.Remarks, func(a, b Finding) int { return a.Time.Compare(b.Time) })
	x.groupRemarks()
}

func (x *Explanation) addRemark(e *events.Event, advice, format string, args ...any) {
	x.Remarks = append(x.Remarks, Finding{
		Check: Remark, Severity: Info, Time: e.Time, Summary: humanize.OneLine(fmt.Sprintf(format, args...)), Advice: advice,
		subject: string(e.Reason) + format,
	})
}

func (p *PartitionExplanation) last(kind events.Kind) *events.Event {
	return lastEvent(p.events, func(e *events.Event) bool { return e.Kind == kind })
}

func (p *PartitionExplanation) lastWith(reason events.Reason) *events.Event {
	return lastEvent(p.events, func(e *events.Event) bool { return e.Reason == reason })
}

// remarkOnPartition reports past changes of a partition's leader, replicas and committed offset.
func (x *Explanation) remarkOnPartition(p *PartitionExplanation) {
	name := fmt.Sprintf("%s-%d", p.Topic, p.Partition)
	if e := p.last(events.CommitMovedBack); e != nil && e.Reason != events.OffsetRestored &&
		e.Reason != events.ShareStateTruncated && e.Reason != events.MirrorOffsetLowered {
		moved := events.Decode[events.CommitMovedBackInfo](e)
		x.addRemark(e,
			"unless this followed a reset or truncation, look for a seek in the application or a reset-offsets command",
			"%s: %s moved the committed offset back from %d to %d, which repeats up to %s", name, e.Actor, moved.From,
			moved.To, humanize.Plural(int(moved.From-moved.To), "record"))
	}
	if e := p.lastWith(events.OffsetMovedForward); e != nil {
		moved := events.Decode[events.OffsetMovedInfo](e)
		undo := resetCommand(x.Group, p.TopicPartition(), moved.From)
		x.addRemark(e, "unless this was meant, stop the consumers and move the group back with "+undo,
			"%s: %s moved the committed offset forward from %d to %d, as a reset of offsets does, which skips up to %s", name,
			e.Actor, moved.From, moved.To, humanize.Plural(int(moved.To-moved.From), "record"))
	}
	if e := p.last(events.UncleanElection); e != nil {
		why := "with unclean.leader.election.enable=false a partition waits for a replica that is in sync"
		// Another node records the request when it responds, which can be shortly before or after the election.
		if requested := lastEvent(p.events, func(a *events.Event) bool {
			return a.Reason == events.UncleanElectionRequested && a.Time.Sub(e.Time).Abs() < time.Minute
		}); requested != nil {
			why = requested.Actor + " requested this election, which no setting prevents"
		}
		x.addRemark(e, fmt.Sprintf("have the lost records written again; for the details, run stele partition history %s %d; %s",
			p.Topic, p.Partition, why),
			"%s: broker %d was elected though it was not in sync: any records from offset %d on are lost",
			name, e.Node, events.Decode[events.UncleanElectionInfo](e).EndOffset)
	}
	if e := p.last(events.Recovery); e != nil && p.HighWatermark < 0 {
		x.addRemark(e, events.Decode[events.RecoveryInfo](e).Advice, "%s: no leader, %s", name, e.Cause)
	}
	if e := p.last(events.ISRChange); e != nil && e.Warning {
		x.addRemark(e, "nothing new can be read until a replica is back: stele topic describe "+p.Topic, "%s: %s (%s)",
			name, e.Message, e.Cause)
	}
	if e := p.removed; e != nil && e.Reason == events.ShareStateLost {
		x.addRemark(e, "records may be skipped or delivered again", "%s: %s", name, e.Cause)
	} else if e != nil && p.CommittedOffset >= 0 {
		x.addRemark(e, "the next consumer started according to auto.offset.reset",
			"%s: the committed offset %d was removed: %s", name, events.Decode[events.OffsetRemovedInfo](e).Offset,
			e.Cause)
	}
}

// remarkOnMembers reports members that left because of a timeout.
func (x *Explanation) remarkOnMembers() {
	for _, trouble := range []struct {
		reason       events.Reason
		what, advice string
	}{
		{events.PollTimeout, "polled too slowly", slowPollAdvice},
		{
			events.SessionTimeout, "stopped heartbeating",
			"look for a crash, a long pause or a network fault on that host; uncommitted records are redelivered",
		},
	} {
		left := slices.DeleteFunc(slices.Clone(x.Events), func(e *events.Event) bool {
			return e.Kind != events.MemberLeft || e.Reason != trouble.reason
		})
		if len(left) > 0 {
			e := left[len(left)-1]
			x.addRemark(e, trouble.advice, "%s %s and dropped out of the group, last %s: %s",
				humanize.Plural(len(left), "member"), trouble.what, e.Actor, e.Cause)
		}
	}
}

// remarkOnThrottles reports the last time that a quota slowed down a member.
func (x *Explanation) remarkOnThrottles(recorded []*events.Event, clients map[string]bool) {
	if e := lastEvent(recorded, func(e *events.Event) bool {
		return e.Kind == events.Throttle && clients[e.Actor] &&
			events.Decode[events.ThrottleInfo](e).Quota != quota.Produce.String()
	}); e != nil {
		x.addRemark(e, "if the group falls behind, raise the quota with stele quota set",
			"broker %d throttled %s: %s", e.Node, e.Actor, e.Cause)
	}
}

// remarkOnDisks reports log directories whose latest event is a warning.
func (x *Explanation) remarkOnDisks() {
	seen := map[string]bool{}
	for _, e := range slices.Backward(x.Events) {
		dir := events.Decode[events.DiskInfo](e).Dir
		where := fmt.Sprintf("%s on node %d", dir, e.Node)
		if e.Kind != events.Disk || dir == "" || seen[where] {
			continue
		}
		// A forecast has had no effect on any group yet. Doctor reports it.
		if seen[where] = true; e.Warning && e.Reason != events.DiskFilling {
			x.addRemark(
				e, "check that disk and its free space: stele cluster log-dirs shows its state and disk usage; log.dir.reserve.bytes "+
					"sets the space that is kept free",
				"%s: %s (%s)", where, e.Message, e.Cause)
		}
	}
}

// deletionCause returns a clause that explains why the log start offset passed offset, or "" if unknown.
func (p *PartitionExplanation) deletionCause(offset int64) string {
	for _, e := range p.events { // the first match is normally the leader's
		if moved := events.Decode[events.LogStartInfo](e); e.Kind == events.LogStart && moved.From <= offset &&
			offset < moved.To {
			return fmt.Sprintf("; offset %d was deleted at %s (cause: %s)", offset, humanize.Time(&e.Time), e.Cause)
		}
	}
	return ""
}

// uncleanElectionBelow returns the last unclean election whose winner's log ended below offset, or nil.
func (p *PartitionExplanation) uncleanElectionBelow(offset int64) *events.Event {
	return lastEvent(p.events, func(e *events.Event) bool {
		return e.Kind == events.UncleanElection && events.Decode[events.UncleanElectionInfo](e).EndOffset < offset
	})
}

// truncationCause returns a clause that names the election which truncated offset, or "" if unknown.
func (p *PartitionExplanation) truncationCause(offset int64) string {
	e := p.uncleanElectionBelow(offset)
	if e == nil {
		return ""
	}
	return fmt.Sprintf("; an unclean election at %s made broker %d the leader, whose log ended at %d",
		humanize.Time(&e.Time), e.Node, events.Decode[events.UncleanElectionInfo](e).EndOffset)
}

// diagnoseFromEvents detects a removed offset, or a truncation below a commit without an epoch; no API shows either. It
// reports whether it set a finding.
func (p *PartitionExplanation) diagnoseFromEvents() bool {
	if e := p.removed; e != nil && p.CommittedOffset < 0 {
		p.setFinding(FindingRemoved, fmt.Sprintf("the committed offset %d was removed at %s: %s",
			events.Decode[events.OffsetRemovedInfo](e).Offset, humanize.Time(&e.Time), e.Cause), "")
		if !p.TopicGone {
			p.Advice = "consumers will apply auto.offset.reset and may skip or repeat records; before they start, run " +
				p.resetTo(anyOffset)
			if p.MemberID != "" {
				p.Advice = "its consumer is running, and applies auto.offset.reset whenever it starts without a commit, which " +
					"may skip or repeat records; to choose the offset, stop the group and run " + p.resetTo(anyOffset)
			}
			if e.Reason == events.TopicDeleted {
				p.Verdict += "; the topic of that name that exists now is a new one, with other records"
			}
		}
		return true
	}
	return p.diagnoseGap()
}

// diagnoseGap sets a finding and returns true if a commit without an epoch is in a gap. No record has had such an offset since
// the gap, so the commit is certainly from before the loss.
func (p *PartitionExplanation) diagnoseGap() bool {
	e := lastEvent(p.events, func(e *events.Event) bool {
		gap := events.Decode[events.GapInfo](e)
		return e.Kind == events.Gap && gap.From < p.CommittedOffset && p.CommittedOffset < gap.To
	})
	if e == nil || p.CommittedEpoch >= 0 || p.CommittedOffset < p.LogStart || p.HighWatermark < 0 {
		return false
	}
	gap := events.Decode[events.GapInfo](e)
	p.setFinding(FindingTruncated,
		fmt.Sprintf("the commit is in a gap: the log has lost its records from offset %d on, and continues at %d%s", gap.From, gap.To,
			p.truncationCause(p.CommittedOffset)),
		fmt.Sprintf("its consumers continue at %d, and miss no new record; the records that they processed at %d to %d are gone",
			gap.To, gap.From, p.CommittedOffset-1))
	return true
}

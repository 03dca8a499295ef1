package group

import (
	"fmt"
	"hash/crc32"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// This file builds the events of a shard. Nothing here affects responses or records.

// departure describes why a member left its group.
type departure struct {
	reason  events.Reason
	cause   string
	stalled time.Duration // longest time that the member may have held partitions without consuming
	// sinceCommit is the time since the last commit of a member that requested to leave, in ms; nil if there was none.
	// Most clients give no reason when they leave after a slow poll, so this is the evidence for it.
	sinceCommit *int64
	// hasClientReason is set if a member that requested to leave said why.
	hasClientReason bool
}

// lastCommit adds the time of the member's last commit, which is zero if there was none.
func (d departure) lastCommit(at, now time.Time) departure {
	if !at.IsZero() {
		d.sinceCommit = new(max(0, now.Sub(at).Milliseconds()))
	}
	return d
}

// pollTimeoutReasons are the LeaveGroup reasons (KIP-800) with which the Java client and Stele's consumer report that
// max.poll.interval.ms expired. Applications can send any other text.
var pollTimeoutReasons = []string{
	"consumer poll timeout has expired.",
	"the program did not poll within max.poll.interval.ms",
}

// leaveRequested returns the departure of a member that requested to leave.
func leaveRequested(clientReason *string) departure {
	d := departure{reason: events.LeaveRequested, cause: withReason(events.LeaveRequested, clientReason)}
	d.hasClientReason = deref(clientReason) != ""
	if slices.Contains(pollTimeoutReasons, deref(clientReason)) {
		d.reason = events.PollTimeout
	}
	return d
}

// departedEarlier returns the departure of a member that the previous coordinator had removed, and has reported in detail.
func departedEarlier() departure {
	return departure{reason: events.LeaveRequested, cause: "it had left the group before the coordinator moved"}
}

func removedByAdmin(clientReason *string) departure {
	return departure{reason: events.RemovedByAdmin, cause: withReason(events.RemovedByAdmin, clientReason)}
}

func sessionExpired(timeout time.Duration) departure {
	const cause = "no heartbeat within its session timeout of %v: the process died, paused or lost its connection"
	return departure{reason: events.SessionTimeout, cause: fmt.Sprintf(cause, timeout), stalled: timeout}
}

func rebalanceTimedOut(action string, timeout time.Duration) departure {
	const cause = "it did not %s within the rebalance timeout (max.poll.interval.ms) of %v"
	return departure{reason: events.PollTimeout, cause: fmt.Sprintf(cause, action, timeout), stalled: timeout}
}

func missedRebalance(timeout time.Duration) departure {
	return rebalanceTimedOut("take part in a rebalance", timeout)
}

// withReason describes a reason and appends the client's text, truncated to the length that KIP-800 allows.
func withReason(reason events.Reason, clientReason *string) string {
	if deref(clientReason) == "" {
		return reason.Description()
	}
	return fmt.Sprintf("%s; client reason: %.255s", reason.Description(), *clientReason)
}

func noteJoined(fx *Effects, group, member string, client RequestContext, reason events.Reason) {
	fx.Notes = append(fx.Notes, events.Entry{
		Group: group, Reason: reason, Actor: events.Client(client.ClientID, client.ClientHost),
		Info: events.JoinInfo{Member: member},
	})
}

func noteLeft(fx *Effects, group, member, actor string, pollInterval time.Duration, why departure) {
	fx.Notes = append(fx.Notes, events.Entry{
		Group: group, Reason: why.reason, Cause: why.cause, Actor: actor,
		Info: events.LeaveInfo{
			Member: member, MaxPollIntervalMs: pollInterval.Milliseconds(), SinceCommitMs: why.sinceCommit,
			HasClientReason: why.hasClientReason, Stalled: why.stalled,
		},
	})
}

func (m *member) actor() string { return events.Client(m.clientID, m.clientHost) }

// rebalanceTrigger holds the start time and the first trigger of a classic rebalance in progress.
type rebalanceTrigger struct {
	began        time.Time
	reason       events.Reason
	cause, actor string
}

func (r *rebalanceTrigger) setOnce(reason events.Reason, clientReason *string, actor string) {
	if r.reason == "" {
		r.reason, r.cause, r.actor = reason, withReason(reason, clientReason), actor
	}
}

// noteRebalanced emits the event of a rebalance after which the group is Stable or Empty.
func (g *classicGroup) noteRebalanced(now time.Time, fx *Effects) {
	g.rebalance.setOnce(events.CoordinatorDecision, nil, "")
	fx.Notes = append(fx.Notes, events.Entry{
		Group: g.id, Reason: g.rebalance.reason, Cause: g.rebalance.cause, Actor: g.rebalance.actor,
		Info: events.RebalanceInfo{
			Generation: g.generation, Members: new(len(g.members)),
			TookMs: new(now.Sub(g.rebalance.began).Milliseconds()),
			Eager:  deref(g.protocol) != "cooperative-sticky", // KIP-429
		},
	})
	g.rebalance = rebalanceTrigger{}
}

// noteGroupEpoch emits the event of a rebalance in a consumer, share or streams group.
func noteGroupEpoch(fx *Effects, group string, epoch int32, reason events.Reason, actor string) {
	fx.Notes = append(fx.Notes, events.Entry{
		Group: group, Reason: reason, Actor: actor, Info: events.RebalanceInfo{GroupEpoch: epoch},
	})
}

// noteHeartbeatEpoch emits the event of a heartbeat that raised the group epoch.
func noteHeartbeatEpoch(fx *Effects, group string, epoch int32, reason events.Reason, client RequestContext) {
	actor := events.Client(client.ClientID, client.ClientHost)
	if reason == events.MetadataChanged {
		actor = "" // the member only happened to send the first heartbeat after the change
	}
	noteGroupEpoch(fx, group, epoch, reason, actor)
}

// noteRaised emits the event of a heartbeat that raised the epoch of a consumer group.
func (b *heartbeatUpdate) noteRaised() {
	reason := events.SubscriptionChanged
	if b.known == nil {
		reason = events.NewMember
	} else if !b.changed && deref(b.known.Assignor) == deref(b.member.Assignor) {
		reason = events.MetadataChanged
	}
	noteHeartbeatEpoch(b.fx, b.g.id, b.epoch, reason, b.client)
}

// epochlessEvery is the interval, in milliseconds, between events for a partition whose commits have no leader epoch.
const epochlessEvery = int64(time.Hour / time.Millisecond)

// reminderDue reports whether an epochless-commit event is due between two commits. Each partition has its own phase,
// to spread the events over the hour.
func reminderDue(group string, tp kafka.TopicPartition, before, now int64) bool {
	phase := int64(crc32.ChecksumIEEE([]byte(group+tp.Topic))) + int64(tp.Partition)*61_000
	return (before+phase)/epochlessEvery != (now+phase)/epochlessEvery
}

// noteCommit emits events for a commit that moves back, is moved forward from outside, is a first offset set by a tool,
// or has no leader epoch.
func (s *Shard) noteCommit(fx *Effects, c committer, tp kafka.TopicPartition, v *OffsetCommitValue) {
	old, had := s.replicated.offset(c.group, tp)
	emit := func(reason events.Reason, info events.Payload) {
		cause := ""
		if c.client.Principal != "" && reason != events.CommitWithoutEpoch {
			cause = c.describeRequest()
		}
		fx.Notes = append(fx.Notes, events.Entry{
			Group: c.group, Topic: tp.Topic, Partition: new(tp.Partition), Reason: reason, Actor: s.actorOf(c),
			Cause: cause, Info: info, Owner: c.client.Owner,
		})
	}
	if had && v.Offset < old.Offset {
		emit(events.LowerCommit, events.CommitMovedBackInfo{From: old.Offset, To: v.Offset})
	}
	// Producers before KIP-447 name no member in any transaction, so a transactional commit alone suggests no reset.
	isFromOutside := c.memberID == "" && !c.transactional
	movesForward := had && v.Offset > old.Offset
	if movesForward && (c.client.IsAdminTool || (isFromOutside && s.isReset(c.group, old, v))) {
		emit(events.OffsetMovedForward, events.OffsetMovedInfo{From: old.Offset, To: v.Offset})
	}
	if !had && c.client.IsAdminTool {
		emit(events.FirstOffsetSet, events.FirstOffsetInfo{Offset: v.Offset})
	}
	if v.LeaderEpoch < 0 && (!had || old.LeaderEpoch >= 0 ||
		reminderDue(c.group, tp, old.CommitTimestamp, v.CommitTimestamp)) {
		emit(events.CommitWithoutEpoch, events.EpochlessCommitInfo{Offset: v.Offset})
	}
}

// describeRequest returns the cause for the event of a commit that names no member.
func (c committer) describeRequest() string {
	if c.transactional {
		return "TxnOffsetCommit request of " + c.client.Principal + ", effective only if its transaction commits"
	}
	return "OffsetCommit request of " + c.client.Principal
}

// isReset reports whether a commit without a member counts as a tool's. A consumer that uses assign() sends the same
// request, but its group has usually never had members. If it has, the events stop once the commits keep coming.
func (s *Shard) isReset(group string, old offsetEntry, v *OffsetCommitValue) bool {
	const maxResetsInARow, minPause = 10, time.Hour
	if old.history.withoutMember == 0 {
		return true
	}
	classic, isClassic := s.replicated.groups.Get(group)
	hadMembers := (isClassic && classic.ProtocolType != "") || s.replicated.consumers[group].exists() ||
		s.replicated.streams[group].exists()
	followsPause := v.CommitTimestamp-old.CommitTimestamp >= minPause.Milliseconds()
	return hadMembers && (old.history.withoutMember < maxResetsInARow || followsPause)
}

// commitTimesOf returns where the times of a member's commits are kept, or nil if the member is unknown.
func (s *Shard) commitTimesOf(group, member string) *commitTimes {
	if g := s.soft.groups[group]; g != nil && g.byID[member] != nil {
		return &g.byID[member].commits
	}
	if g := s.soft.consumers[group]; g != nil && g.timers[member] != nil {
		return &g.timers[member].commits
	}
	if g := s.soft.streams[group]; g != nil && g.members[member] != nil {
		return &g.members[member].commits
	}
	return nil
}

func (s *Shard) actorOf(c committer) string {
	if g := s.soft.groups[c.group]; g != nil && g.byID[c.memberID] != nil {
		return g.byID[c.memberID].actor()
	}
	if m, ok := s.replicated.consumers[c.group].member(c.memberID); ok {
		return m.profile().actor()
	}
	if g := s.replicated.streams[c.group]; g != nil {
		if m, ok := g.members.Get(c.memberID); ok {
			return m.profile().actor()
		}
	}
	if c.client.ClientHost != "" {
		return events.Client(c.client.ClientID, c.client.ClientHost)
	}
	return "a client that is not a member"
}

// removeOffset writes an offset's tombstone, and an event that preserves its value.
func (s *Shard) removeOffset(fx *Effects, group string, tp kafka.TopicPartition, reason events.Reason, cause string) {
	if old, ok := s.replicated.offset(group, tp); ok {
		fx.Notes = append(fx.Notes, events.Entry{
			Group: group, Topic: tp.Topic, Partition: new(tp.Partition), Reason: reason, Cause: cause,
			Info: events.OffsetRemovedInfo{Offset: old.Offset},
		})
	}
	fx.Append(offsetTombstone(group, tp))
}

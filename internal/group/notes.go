package group

import (
	"fmt"
	"hash/crc32"
	"log/slog"
	"time"

	"github.com/stelelog/stele/internal/ledger"
)

// What a shard says to the cause ledger. Nothing here changes what it answers or writes.

// note adds an event of a group. All are at info: clients can cause any number of them.
func note(fx *Effects, kind ledger.Kind, message, group string, args ...any) {
	fx.Notes = append(fx.Notes, ledger.Note{Kind: kind, Level: slog.LevelInfo, Message: message, Args: append([]any{"group", group}, args...)})
}

// A departure is why a member is one no more.
type departure struct {
	cause   string
	stalled time.Duration // how long it may have held its partitions without consuming
}

// leftSaying is the departure of a member that asked for it, with its reason if it gave one (KIP-800).
func leftSaying(reason *string) departure {
	return departure{cause: withReason("it asked to leave", reason)}
}

func fellSilent(timeout time.Duration) departure {
	return departure{fmt.Sprintf("no heartbeat within its session timeout of %v: its process died, was paused or was cut off", timeout), timeout}
}

func tooSlowTo(what string, timeout time.Duration) departure {
	return departure{fmt.Sprintf("it did not %s within the rebalance timeout (max.poll.interval.ms) of %v", what, timeout), timeout}
}

func missedRebalance(timeout time.Duration) departure {
	return tooSlowTo("take part in a rebalance", timeout)
}

// withReason adds what a client said, cut to the length that KIP-800 allows.
func withReason(what string, reason *string) string {
	if deref(reason) == "" {
		return what
	}
	return fmt.Sprintf("%s, saying: %.255s", what, *reason)
}

func noteJoined(fx *Effects, group, member string, client RequestContext, cause string) {
	note(fx, ledger.MemberJoined, "member joined", group, "member", member, "cause", cause, "actor", ledger.Client(client.ClientID, client.ClientHost))
}

func noteLeft(fx *Effects, group, member, actor string, pollInterval time.Duration, why departure) {
	note(fx, ledger.MemberLeft, "member left", group, "member", member, "maxPollIntervalMs", pollInterval.Milliseconds(), "cause", why.cause, "actor", actor,
		"cost", ledger.Cost{StalledMs: why.stalled.Milliseconds()})
}

func (m *member) actor() string { return ledger.Client(m.clientID, m.clientHost) }

// A rebalanceStory is what is known of a classic group's rebalance while it lasts.
type rebalanceStory struct {
	began        time.Time
	cause, actor string // of the first thing that asked for it
}

func (r *rebalanceStory) askedFor(cause, actor string) {
	if r.cause == "" {
		r.cause, r.actor = cause, actor
	}
}

// noteRebalanced ends the story: the group is Stable or Empty.
func (g *classicGroup) noteRebalanced(now time.Time, fx *Effects) {
	g.rebalance.askedFor("the coordinator asked for it", "")
	message, took, cost := "group rebalanced", now.Sub(g.rebalance.began).Milliseconds(), ledger.Cost{}
	if len(g.members) == 0 {
		message = "group is empty"
	} else if deref(g.protocol) != "cooperative-sticky" { // whose members go on consuming meanwhile (KIP-429)
		cost.StalledMs = took
	}
	note(fx, ledger.Rebalance, message, g.id, "generation", g.generation, "members", len(g.members), "tookMs", took,
		"cause", g.rebalance.cause, "actor", g.rebalance.actor, "cost", cost)
	g.rebalance = rebalanceStory{}
}

// noteGroupEpoch tells a rebalance of the consumer protocol. It has no cost: members go on consuming what they keep.
func noteGroupEpoch(fx *Effects, group string, epoch int32, cause, actor string) {
	note(fx, ledger.Rebalance, "group epoch raised", group, "groupEpoch", epoch, "cause", cause, "actor", actor)
}

// noteRaised tells why a heartbeat raised the group epoch.
func (b *beat) noteRaised() {
	cause, actor := "a member changed its subscription", ledger.Client(b.client.ClientID, b.client.ClientHost)
	if b.known == nil {
		cause = "a member joined"
	} else if !b.changed {
		cause, actor = "its topics or its assignor changed", ""
	}
	noteGroupEpoch(b.fx, b.g.id, b.epoch, cause, actor)
}

// epochlessEvery is how often a partition whose commits never have an epoch is told again, in milliseconds.
const epochlessEvery = int64(time.Hour / time.Millisecond)

// reminderDue says whether a partition's moment in the hour lies between two commits. Each has its own, or the reminders
// of all would be a storm on the full hour.
func reminderDue(group string, tp TopicPartition, before, now int64) bool {
	phase := int64(crc32.ChecksumIEEE([]byte(group+tp.Topic))) + int64(tp.Partition)*61_000
	return (before+phase)/epochlessEvery != (now+phase)/epochlessEvery
}

// noteCommit tells what is remarkable about a commit that is about to be written.
func (s *Shard) noteCommit(fx *Effects, c committer, tp TopicPartition, v *OffsetCommitValue) {
	old, had := s.replicated.offset(c.group, tp)
	if had && v.Offset < old.Offset {
		note(fx, ledger.CommitMovedBack, "committed offset moved back", c.group, "topic", tp.Topic, "partition", tp.Partition, "from", old.Offset, "to", v.Offset,
			"cause", "a lower offset was committed", "actor", s.actorOf(c), "cost", ledger.Cost{Records: old.Offset - v.Offset})
	}
	if v.LeaderEpoch < 0 && (!had || old.LeaderEpoch >= 0 || reminderDue(c.group, tp, old.CommitTimestamp, v.CommitTimestamp)) {
		note(fx, ledger.EpochlessCommit, "offset committed without a leader epoch", c.group, "topic", tp.Topic, "partition", tp.Partition, "offset", v.Offset,
			"cause", "the client sent a bare offset", "actor", s.actorOf(c))
	}
}

func (s *Shard) actorOf(c committer) string {
	if g := s.soft.groups[c.group]; g != nil && g.byID[c.memberID] != nil {
		return g.byID[c.memberID].actor()
	}
	if m, ok := s.replicated.consumers[c.group].member(c.memberID); ok {
		return ledger.Client(m.ClientID, m.ClientHost)
	}
	return "a client that is not a member"
}

// removeOffset writes the tombstone of an offset, and tells what it was: nothing else will remember.
func (s *Shard) removeOffset(fx *Effects, group string, tp TopicPartition, cause string) {
	if old, ok := s.replicated.offset(group, tp); ok {
		note(fx, ledger.OffsetRemoved, "committed offset removed", group, "topic", tp.Topic, "partition", tp.Partition, "offset", old.Offset, "cause", cause)
	}
	fx.Append(offsetTombstone(group, tp))
}

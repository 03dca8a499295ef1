package replica

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync/atomic"

	"github.com/stelelog/stele/internal/kafka"
	"github.com/stelelog/stele/internal/ledger"
	"github.com/stelelog/stele/internal/log"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/replica/core"
)

// Events counts each change of a role, of an in-sync set and of a log's positions. The log lines are written where the
// change is made. The zero value is ready; all methods may be called concurrently.
type Events struct {
	roles    [core.RoleFollower + 1]atomic.Int64
	shrinks  atomic.Int64
	expands  atomic.Int64
	timedOut atomic.Int64
	fenced   atomic.Int64
	unknown  atomic.Int64
	unclean  atomic.Int64
	cut      [2]atomic.Int64 // above and below the high watermark
	logs     [log.EventHeldByFuture + 1]atomic.Int64
}

// Counts is what has been counted since the start.
type Counts struct {
	// RoleChanges counts changes of a partition's leader or leader epoch, by the role this broker has after it.
	RoleChanges map[core.RoleKind]int64
	// ISRShrinks and ISRExpands count the committed changes of in-sync sets that this broker leads.
	ISRShrinks, ISRExpands int64
	// ProduceTimeouts counts partitions of Produce requests that were not acknowledged in time.
	ProduceTimeouts int64
	// EpochsFenced and EpochsUnknown count the answers that a request's leader epoch is older, or newer, than the one here.
	EpochsFenced, EpochsUnknown int64
	// UncleanElections counts how often this broker came to lead a partition without being known to have all that was
	// acknowledged.
	UncleanElections int64
	// CutUncommitted and CutCommitted count the offsets that followers here have cut because the leader's log has others:
	// above the high watermark, where only acks=1 or 0 had acknowledged anything, and below it.
	CutUncommitted, CutCommitted int64
	// LogEvents counts truncations, moves of log start, recoveries and other events of logs.
	LogEvents map[log.EventKind]int64
}

// Counts is a snapshot.
func (e *Events) Counts() Counts {
	c := Counts{RoleChanges: map[core.RoleKind]int64{}, LogEvents: map[log.EventKind]int64{},
		ISRShrinks: e.shrinks.Load(), ISRExpands: e.expands.Load(), ProduceTimeouts: e.timedOut.Load(),
		EpochsFenced: e.fenced.Load(), EpochsUnknown: e.unknown.Load(), UncleanElections: e.unclean.Load(),
		CutUncommitted: e.cut[0].Load(), CutCommitted: e.cut[1].Load()}
	for k := range e.roles {
		c.RoleChanges[core.RoleKind(k)] = e.roles[k].Load()
	}
	for k := range e.logs {
		c.LogEvents[log.EventKind(k)] = e.logs[k].Load()
	}
	return c
}

// LogEvent counts an event of a log; give it to the log directories as their OnEvent.
func (e *Events) LogEvent(ev log.Event) {
	if k := int(ev.Kind); k >= 0 && k < len(e.logs) {
		e.logs[k].Add(1)
	}
}

func (e *Events) roleChanged(k core.RoleKind) { e.roles[k].Add(1) }
func (e *Events) isrChanged(shrink bool) {
	if shrink {
		e.shrinks.Add(1)
	} else {
		e.expands.Add(1)
	}
}
func (e *Events) produceTimedOut() { e.timedOut.Add(1) }

// offsetsCut counts what a cut from end to offset to takes.
func (e *Events) offsetsCut(pos core.Positions, to int64) {
	e.cut[0].Add(max(0, pos.End-max(to, pos.HighWatermark)))
	e.cut[1].Add(max(0, pos.HighWatermark-to))
}

// uncleanElection tells and counts that this broker leads without being known to have all that was acknowledged. What was
// lost shows where the others cut their logs.
func (s *storm) uncleanElection(is *core.Role, pos core.Positions) {
	s.events.unclean.Add(1)
	ledger.Record(s.logger, ledger.Entry{
		Topic: is.Topic, Partition: &is.Partition, Reason: ledger.NoReplicaInSync, Actor: "controller",
		Info: ledger.UncleanElectionInfo{
			LeaderEpoch: is.LeaderEpoch, PartitionEpoch: is.PartitionEpoch, HighWatermark: pos.HighWatermark,
			EndOffset: pos.End, ISR: is.ISR, Replicas: is.Replicas,
		},
	})
}

// applyLines is how many changes of one Apply are each told in full at info, fullLines how many requests in one second
// are; of a storm of more the rest is told at debug, and summed up in one line.
const (
	applyLines = 5
	fullLines  = 20
)

// storm tells the role changes of one Apply.
type storm struct {
	logger        *slog.Logger
	events        *Events
	before, after *metadata.Image // before is nil for the first
	told          int
	created       int
	drops         int
}

// roleChange tells one change: what the partition was, what it is, and why.
func (s *storm) roleChange(was, is *core.Role, end int64, a assignment) {
	if was.Kind == is.Kind && was.Leader == is.Leader && was.LeaderEpoch == is.LeaderEpoch {
		return
	}
	s.events.roleChanged(is.Kind)
	entry := ledger.Entry{Topic: is.Topic, Partition: &is.Partition, Actor: "controller", Info: ledger.ElectionInfo{
		Role: is.Kind.String(), FromLeader: was.Leader, ToLeader: is.Leader, FromEpoch: was.LeaderEpoch,
		LeaderEpoch: is.LeaderEpoch, PartitionEpoch: is.PartitionEpoch, EndOffset: end, ISR: is.ISR,
	}}
	entry.Reason, entry.Cause = electionCause(s.before, s.after, a)
	if entry.Reason == ledger.PartitionCreated {
		s.created++
		entry.Quiet = true
	} else {
		s.told++
		entry.Quiet = s.told > applyLines
	}
	if is.Kind == core.RoleLeader { // only the leader knows the start offset of the epoch
		ledger.Record(s.logger, entry)
	} else {
		ledger.Log(s.logger, entry)
	}
}

// dropped tells that a replica was removed from here.
func (s *storm) dropped(p *Partition, cause string) {
	level := slog.LevelInfo
	if s.drops++; s.drops > applyLines {
		level = slog.LevelDebug
	}
	s.logger.Log(context.Background(), level, "replica deleted", "topic", p.topic, "partition", p.id,
		"leaderEpoch", p.Role().LeaderEpoch, "endOffset", p.Positions().End, "cause", cause)
}

// done sums up what was told at debug only.
func (s *storm) done(offset int64) {
	if s.created > 0 {
		s.logger.Info("partitions created", "partitions", s.created, "metadataOffset", offset)
	}
	if s.told > applyLines {
		s.logger.Info("partition state messages suppressed", "partitions", s.told-applyLines, "metadataOffset", offset)
	}
	if s.drops > applyLines {
		s.logger.Info("replica deletion messages suppressed", "partitions", s.drops-applyLines, "metadataOffset", offset)
	}
}

// tellEpoch tells and counts that a request was refused for its leader epoch; other errors are not its business.
func (m *Manager) tellEpoch(api string, replicaID int32, err error) {
	var fenced *core.FencedLeaderEpochError
	var unknown *core.UnknownLeaderEpochError
	var tp kafka.TopicPartition
	var requested int32
	var current core.LeaderAndEpoch
	msg := "fenced leader epoch"
	switch {
	case errors.As(err, &fenced):
		m.events.fenced.Add(1)
		tp, requested, current = kafka.TopicPartition{Topic: fenced.Topic, Partition: fenced.Partition}, fenced.Requested, fenced.Current
	case errors.As(err, &unknown):
		m.events.unknown.Add(1)
		msg = "unknown leader epoch"
		tp, requested, current = kafka.TopicPartition{Topic: unknown.Topic, Partition: unknown.Partition}, unknown.Requested, unknown.Current
	default:
		return
	}
	full, hidden := m.epochLines.Allow(m.now(), fullLines)
	if hidden > 0 {
		m.o.Logger.Info("fenced or unknown leader epoch messages suppressed", "partitions", hidden)
	}
	level := slog.LevelInfo
	if !full {
		level = slog.LevelDebug
	}
	m.o.Logger.Log(context.Background(), level, msg, "topic", tp.Topic, "partition", tp.Partition, "requested", requested,
		"leaderEpoch", current.Epoch, "leader", current.Leader, "cause", api, "replica", replicaID)
}

// tellISR tells and counts one committed change of the in-sync set of a partition that this broker leads.
func (m *Manager) tellISR(p *Partition, was, is *core.Role) {
	if slices.Equal(was.ISR, is.ISR) {
		return
	}
	p.mu.Lock()
	tooFew := len(is.ISR) < p.state.EffectiveMinISR()
	p.mu.Unlock()
	if was.Kind == core.RoleLeader {
		m.events.isrChanged(len(is.ISR) < len(was.ISR))
	} else if !tooFew {
		return // the election has told who is in sync
	}
	full, hidden := m.isrLines.Allow(m.now(), fullLines)
	if hidden > 0 {
		m.o.Logger.Info("ISR change messages suppressed", "partitions", hidden)
	}
	reason := ledger.ISRExpanded
	if tooFew {
		reason = ledger.BelowMinISR
	} else if len(is.ISR) < len(was.ISR) {
		reason = ledger.ISRShrunk
	}
	ledger.Record(m.o.Logger, ledger.Entry{
		Topic: is.Topic, Partition: &is.Partition, Reason: reason, Cause: isrCause(m.image.Load(), was, is), Quiet: !full,
		Info: ledger.ISRInfo{From: was.ISR, To: is.ISR, LeaderEpoch: is.LeaderEpoch, PartitionEpoch: is.PartitionEpoch},
	})
}

// FollowEvent is what a follower made of its leader's answer for one partition: the step it took, with the error that it
// names; or where it is about to cut its log. It is for tests that count which of them a run has seen.
type FollowEvent struct {
	Partition *Partition
	Answer    core.FollowAnswer
	Step      core.FollowStep
	Err       error
	// Leader is where the leader's history ends that differs, and Cut where this one is cut; nil unless it is.
	Leader core.OffsetAndEpoch
	Cut    *core.Truncation
}

func (m *Manager) tellFollow(e FollowEvent) {
	if m.o.Follow != nil {
		m.o.Follow(e)
	}
}

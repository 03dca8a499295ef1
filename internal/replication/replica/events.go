package replica

import (
	"context"
	"errors"
	"log/slog"
	"slices"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// uncleanElection records that this broker became leader in an unclean election. Any data loss becomes visible when the
// followers truncate.
func (s *roleChangeLogger) uncleanElection(is *partitionstate.Role, pos partitionstate.Positions) {
	s.counters.unclean.Add(1)
	s.ledger.Record(s.logger, events.Entry{
		Topic: is.Topic, Partition: &is.Partition, Reason: events.NoReplicaInSync, Actor: "controller",
		Info: events.UncleanElectionInfo{
			LeaderEpoch: is.LeaderEpoch, PartitionEpoch: is.PartitionEpoch, HighWatermark: pos.HighWatermark,
			EndOffset: pos.End, ISR: is.ISR, Replicas: is.Replicas,
		},
	})
}

// Limits on info-level messages: applyLines per Apply call and fullLines per second. Further messages are logged at
// debug level and summarized in one line.
const (
	applyLines = 5
	fullLines  = 20
)

// roleChangeLogger logs the role changes of one Apply call.
type roleChangeLogger struct {
	logger        *slog.Logger
	ledger        *events.Ledger
	counters      *Counters
	before, after *metadata.Image // before is nil at startup
	logged        int
	created       int
	drops         int
}

func (m *Manager) newRoleChangeLogger(before, after *metadata.Image) *roleChangeLogger {
	return &roleChangeLogger{logger: m.o.Logger, ledger: m.o.Ledger, counters: m.counters, before: before, after: after}
}

// roleChange logs and counts a change of role, leader or leader epoch.
func (s *roleChangeLogger) roleChange(was, is *partitionstate.Role, end int64, a assignment) {
	if was.Kind == is.Kind && was.Leader == is.Leader && was.LeaderEpoch == is.LeaderEpoch {
		// Only the ISR or the replica set has changed.
		return
	}
	s.counters.roleChanged(is.Kind)
	entry := events.Entry{Topic: is.Topic, Partition: &is.Partition, Actor: "controller", Info: events.ElectionInfo{
		Role: is.Kind.String(), FromLeader: was.Current().Leader, ToLeader: is.Leader, FromEpoch: was.LeaderEpoch,
		LeaderEpoch: is.LeaderEpoch, PartitionEpoch: is.PartitionEpoch, EndOffset: end, ISR: is.ISR,
	}}
	entry.Reason, entry.Cause = electionCause(s.before, s.after, a)
	if entry.Reason == events.PartitionCreated {
		// A new topic can have thousands of partitions; done logs their number.
		s.created++
		entry.Quiet = true
	} else if is.Leader == metadata.NoLeader && entry.Reason == events.LeaderUnavailable {
		entry.Quiet = true // recordClusterEvents logs one line for all of them
	} else {
		s.logged++
		entry.Quiet = s.logged > applyLines
	}
	if is.Kind == partitionstate.RoleLeader { // only the leader knows the start offset of the epoch
		if entry.Reason == events.MostCompleteLog {
			s.counters.recovered.Add(1)
		}
		s.ledger.Record(s.logger, entry)
	} else {
		events.Log(s.logger, entry)
	}
}

// dropped logs the deletion of a local replica.
func (s *roleChangeLogger) dropped(p *Partition, cause string) {
	level := slog.LevelInfo
	s.drops++
	if s.drops > applyLines {
		level = slog.LevelDebug
	}
	s.logger.Log(context.Background(), level, "replica deleted", "topic", p.topic, "partition", p.id,
		"leaderEpoch", p.Role().LeaderEpoch, "endOffset", p.Positions().End, "cause", cause)
}

// done summarizes the messages that were demoted to debug level.
func (s *roleChangeLogger) done(offset int64) {
	if s.created > 0 {
		s.logger.Info("partitions created", "partitions", s.created, "metadataOffset", offset)
	}
	if s.logged > applyLines {
		s.logger.Info("partition state messages suppressed", "partitions", s.logged-applyLines,
			"metadataOffset", offset)
	}
	if s.drops > applyLines {
		s.logger.Info("replica deletion messages suppressed", "partitions", s.drops-applyLines,
			"metadataOffset", offset)
	}
}

// logEpochError logs and counts a fenced or unknown leader epoch error. It ignores other errors.
func (m *Manager) logEpochError(api string, replicaID int32, err error) {
	var fenced *partitionstate.FencedLeaderEpochError
	var unknown *partitionstate.UnknownLeaderEpochError
	var tp kafka.TopicPartition
	var requested int32
	var current partitionstate.LeaderAndEpoch
	msg := "fenced leader epoch"
	switch {
	case errors.As(err, &fenced):
		m.counters.fenced.Add(1)
		tp = kafka.TopicPartition{Topic: fenced.Topic, Partition: fenced.Partition}
		requested, current = fenced.Requested, fenced.Current
	case errors.As(err, &unknown):
		m.counters.unknown.Add(1)
		msg = "unknown leader epoch"
		tp = kafka.TopicPartition{Topic: unknown.Topic, Partition: unknown.Partition}
		requested, current = unknown.Requested, unknown.Current
	default:
		return
	}
	full, hidden := m.lines.epoch.Allow(m.now(), fullLines)
	if hidden > 0 {
		m.o.Logger.Info("fenced or unknown leader epoch messages suppressed", "partitions", hidden)
	}
	level := slog.LevelInfo
	if !full {
		level = slog.LevelDebug
	}
	m.o.Logger.Log(context.Background(), level, msg, "topic", tp.Topic, "partition", tp.Partition,
		"requested", requested,
		"leaderEpoch", current.Epoch, "leader", current.Leader, "cause", api, "replica", replicaID)
}

// recordISRChange logs and counts a committed ISR change on the leader.
func (m *Manager) recordISRChange(p *Partition, was, is *partitionstate.Role) {
	if slices.Equal(was.ISR, is.ISR) {
		return
	}
	p.mu.Lock()
	tooFew := len(is.ISR) < p.state.EffectiveMinISR()
	p.mu.Unlock()
	if was.Kind == partitionstate.RoleLeader {
		m.counters.isrChanged(len(is.ISR) < len(was.ISR))
	} else if !tooFew {
		return // the election event already includes the ISR
	}
	full, hidden := m.lines.isr.Allow(m.now(), fullLines)
	if hidden > 0 {
		m.o.Logger.Info("ISR change messages suppressed", "partitions", hidden)
	}
	reason := events.ISRExpanded
	if tooFew {
		reason = events.BelowMinISR
	} else if len(is.ISR) < len(was.ISR) {
		reason = events.ISRShrunk
	}
	m.o.Ledger.Record(m.o.Logger, events.Entry{
		Topic: is.Topic, Partition: &is.Partition, Reason: reason, Cause: isrCause(m.image.Load(), was, is),
		Quiet: !full,
		Info: events.ISRInfo{
			From: was.ISR, To: is.ISR, LeaderEpoch: is.LeaderEpoch, PartitionEpoch: is.PartitionEpoch,
		},
	})
}

// FollowEvent describes how a follower handled one partition of a fetch response, or a truncation it is about to
// perform. Tests use it to measure coverage.
type FollowEvent struct {
	Partition *Partition
	Response  partitionstate.FollowResponse
	Step      partitionstate.FollowStep
	Err       error
	Deferred  bool // the next fetch was sent before the records were appended
	// Leader is the leader's diverging epoch. Truncation is nil unless the follower truncates.
	Leader     partitionstate.OffsetAndEpoch
	Truncation *partitionstate.Truncation
}

func (m *Manager) notifyFollow(e FollowEvent) {
	if m.o.OnFollow != nil {
		m.o.OnFollow(e)
	}
}

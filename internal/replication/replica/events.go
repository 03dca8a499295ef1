package replica

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync/atomic"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// Events counts role changes, ISR changes and log events. The zero value is ready for use and safe for concurrent use.
type Events struct {
	roles     [core.RoleFollower + 1]atomic.Int64
	shrinks   atomic.Int64
	expands   atomic.Int64
	timedOut  atomic.Int64
	fenced    atomic.Int64
	unknown   atomic.Int64
	unclean   atomic.Int64
	rebuilds  atomic.Int64
	repaired  atomic.Int64
	recovered atomic.Int64
	truncated [2]atomic.Int64 // offsets truncated above and below the high watermark
	logs      [log.EventHeldByFuture + 1]atomic.Int64
}

// Counts holds the event totals since startup.
type Counts struct {
	// RoleChanges counts changes of a partition's leader or leader epoch, by the role this broker has after it.
	RoleChanges map[core.RoleKind]int64
	// ISRShrinks and ISRExpands count committed ISR changes of partitions that this broker leads.
	ISRShrinks, ISRExpands int64
	// ProduceTimeouts counts partitions of Produce requests that were not acknowledged in time.
	ProduceTimeouts int64
	// EpochsFenced and EpochsUnknown count FENCED_LEADER_EPOCH and UNKNOWN_LEADER_EPOCH errors.
	EpochsFenced, EpochsUnknown int64
	// UncleanElections counts the unclean elections that made this broker leader.
	UncleanElections int64
	// RecoveryElections counts the elections that this broker won because it had the most complete log.
	RecoveryElections int64
	// TruncatedUncommitted and TruncatedCommitted count the divergent offsets that local followers truncated above and
	// below the high watermark, respectively.
	TruncatedUncommitted, TruncatedCommitted int64
	// CompactionRebuilds counts the local followers that were emptied because they may have missed compacted tombstones
	// or transaction markers.
	CompactionRebuilds int64
	// LogEvents counts truncations, moves of log start, recoveries and other events of logs.
	LogEvents map[log.EventKind]int64
}

// Counts returns a snapshot of the counters.
func (e *Events) Counts() Counts {
	c := Counts{RoleChanges: map[core.RoleKind]int64{}, LogEvents: map[log.EventKind]int64{},
		ISRShrinks: e.shrinks.Load(), ISRExpands: e.expands.Load(), ProduceTimeouts: e.timedOut.Load(),
		EpochsFenced: e.fenced.Load(), EpochsUnknown: e.unknown.Load(), UncleanElections: e.unclean.Load(),
		TruncatedUncommitted: e.truncated[0].Load(), TruncatedCommitted: e.truncated[1].Load(),
		CompactionRebuilds: e.rebuilds.Load(),
		RecoveryElections:  e.recovered.Load()}
	for k := range e.roles {
		c.RoleChanges[core.RoleKind(k)] = e.roles[k].Load()
	}
	for k := range e.logs {
		c.LogEvents[log.EventKind(k)] = e.logs[k].Load()
	}
	return c
}

// LogEvent counts a log event. Use it as the OnEvent callback of log.Dirs.
func (e *Events) LogEvent(ev log.Event) {
	if ev.Kind == log.EventRepaired {
		e.repaired.Add(1)
	}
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

// countTruncation counts the offsets removed by truncating to the given offset.
func (e *Events) countTruncation(pos core.Positions, to int64) {
	e.truncated[0].Add(max(0, pos.End-max(to, pos.HighWatermark)))
	e.truncated[1].Add(max(0, pos.HighWatermark-to))
}

// uncleanElection records that this broker became leader in an unclean election. Any data loss becomes visible when the
// followers truncate.
func (s *roleChangeLogger) uncleanElection(is *core.Role, pos core.Positions) {
	s.events.unclean.Add(1)
	ledger.Record(s.logger, ledger.Entry{
		Topic: is.Topic, Partition: &is.Partition, Reason: ledger.NoReplicaInSync, Actor: "controller",
		Info: ledger.UncleanElectionInfo{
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
	events        *Events
	before, after *metadata.Image // before is nil at startup
	logged        int
	created       int
	drops         int
}

// roleChange logs and counts a change of role, leader or leader epoch.
func (s *roleChangeLogger) roleChange(was, is *core.Role, end int64, a assignment) {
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
	} else if is.Leader == metadata.NoLeader && entry.Reason == ledger.LeaderUnavailable {
		entry.Quiet = true // recordClusterEvents logs one line for all of them
	} else {
		s.logged++
		entry.Quiet = s.logged > applyLines
	}
	if is.Kind == core.RoleLeader { // only the leader knows the start offset of the epoch
		if entry.Reason == ledger.MostCompleteLog {
			s.events.recovered.Add(1)
		}
		ledger.Record(s.logger, entry)
	} else {
		ledger.Log(s.logger, entry)
	}
}

// dropped logs the deletion of a local replica.
func (s *roleChangeLogger) dropped(p *Partition, cause string) {
	level := slog.LevelInfo
	if s.drops++; s.drops > applyLines {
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
	var fenced *core.FencedLeaderEpochError
	var unknown *core.UnknownLeaderEpochError
	var tp kafka.TopicPartition
	var requested int32
	var current core.LeaderAndEpoch
	msg := "fenced leader epoch"
	switch {
	case errors.As(err, &fenced):
		m.events.fenced.Add(1)
		tp, requested, current = kafka.TopicPartition{Topic: fenced.Topic, Partition: fenced.Partition},
			fenced.Requested, fenced.Current
	case errors.As(err, &unknown):
		m.events.unknown.Add(1)
		msg = "unknown leader epoch"
		tp, requested, current = kafka.TopicPartition{Topic: unknown.Topic, Partition: unknown.Partition},
			unknown.Requested, unknown.Current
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
	m.o.Logger.Log(context.Background(), level, msg, "topic", tp.Topic, "partition", tp.Partition,
		"requested", requested,
		"leaderEpoch", current.Epoch, "leader", current.Leader, "cause", api, "replica", replicaID)
}

// recordISRChange logs and counts a committed ISR change on the leader.
func (m *Manager) recordISRChange(p *Partition, was, is *core.Role) {
	if slices.Equal(was.ISR, is.ISR) {
		return
	}
	p.mu.Lock()
	tooFew := len(is.ISR) < p.state.EffectiveMinISR()
	p.mu.Unlock()
	if was.Kind == core.RoleLeader {
		m.events.isrChanged(len(is.ISR) < len(was.ISR))
	} else if !tooFew {
		return // the election event already includes the ISR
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
		Topic: is.Topic, Partition: &is.Partition, Reason: reason, Cause: isrCause(m.image.Load(), was, is),
		Quiet: !full,
		Info: ledger.ISRInfo{
			From: was.ISR, To: is.ISR, LeaderEpoch: is.LeaderEpoch, PartitionEpoch: is.PartitionEpoch,
		},
	})
}

// FollowEvent describes how a follower handled one partition of a fetch response, or a truncation it is about to
// perform. Tests use it to measure coverage.
type FollowEvent struct {
	Partition *Partition
	Response  core.FollowResponse
	Step      core.FollowStep
	Err       error
	Deferred  bool // the next fetch was sent before the records were appended
	// Leader is the leader's diverging epoch. Truncation is nil unless the follower truncates.
	Leader     core.OffsetAndEpoch
	Truncation *core.Truncation
}

func (m *Manager) notifyFollow(e FollowEvent) {
	if m.o.OnFollow != nil {
		m.o.OnFollow(e)
	}
}

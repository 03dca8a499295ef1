// Package election compares the replicas of a leaderless partition (KIP-966's unclean recovery), and explains to an
// operator what an election is waiting for. Brokers report a [Log], the controller elects [MostComplete], and brokers
// show [Explain].
package election

import (
	"slices"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// State is what is known about a replica's log. The values are sent between nodes and must not change.
type State int8

// A broker reports one of the first three states. The controller adds the others.
const (
	HasLog       State = 0
	NoLog        State = 1 // its log directory was emptied or removed, or its broker was unregistered
	Unreadable   State = 2 // its log or log directory has failed, so it may still have records
	NotReported  State = 3 // its broker is down or still recovering its logs
	CannotReport State = 4 // its broker is running but sends no reports, like Apache Kafka's
)

// Log describes one replica. The epoch and the offsets are meaningful only in state HasLog, or if it is Damaged.
type Log struct {
	Broker int32
	State  State
	// Required is set by the controller if the replica had every committed record when it stopped: it is in the ISR,
	// the ELR or the last known ELR.
	Required bool
	// LastEpoch is the leader epoch of the last record, or -1 if the log is empty or has lost its epochs.
	LastEpoch int32
	// FromLastLeader is set if LastEpoch directly precedes the epoch without a leader. [Reports] derives it.
	FromLastLeader bool
	EndOffset      int64
	// HighWatermark exceeds EndOffset if a crash lost records below the checkpointed high watermark.
	HighWatermark int64
	// Earlier has the leader epochs with records that precede LastEpoch, the latest first. It shows whether the log
	// contains one that ends in an older epoch. Unused elements are zero.
	Earlier EarlierEpochs
	// SyncedBy is the broker epoch of an earlier process that synced every record of this log before it acknowledged it,
	// if the log still ends where that process left it. Otherwise it is 0.
	SyncedBy int64
	// Gap is how many offsets the partition may have used beyond EndOffset, judging by this replica's history, or 0 if that is
	// unknown; see extension.EstimateGap.
	Gap int64
}

// EarlierEpochs is the part of a log's leader epoch history that a report has room for.
type EarlierEpochs [4]EpochEnd

// EpochEnd is a leader epoch and the offset after its last record.
type EpochEnd = extension.EpochEnd

// Report is a Log of a partition that has no leader in LeaderEpoch. No log changes during such an epoch, so a report
// stays true until the leader epoch changes or its broker restarts.
type Report struct {
	Partition   kafka.TopicIDPartition
	LeaderEpoch int32
	Log
}

// MaxReports is the limit of reports in one heartbeat. A broker with more sends several heartbeats.
const MaxReports = extension.MaxLogReports

// Unknown reports whether the replica may have records that no report shows.
func (l Log) Unknown() bool { return l.State != HasLog && l.State != NoLog }

// Damaged reports whether the log is unreadable, but its end offset is known.
func (l Log) Damaged() bool { return l.State == Unreadable && l.EndOffset > 0 }

// Awaited reports whether an election of best must wait for l, because l may have committed records that best lacks.
func (l Log) Awaited(best Log) bool {
	covered := l.Damaged() && best.covers(l)
	return l.Required && l.Unknown() && !covered
}

// covers reports whether l has every committed record that the damaged log is known to have had.
func (l Log) covers(damaged Log) bool {
	// Only a required log is known to have no other records at committed offsets.
	if !l.Required || l.State != HasLog {
		return false
	}
	// A partition directory that was removed has lost its epochs too, and only a checkpoint shows its end. Waiting for
	// it would keep the partition offline after a full outage, although the other replicas are intact.
	epochsLost := damaged.LastEpoch < 0
	if epochsLost || l.LastEpoch == damaged.LastEpoch {
		return l.EndOffset >= damaged.EndOffset
	}
	return l.LastEpoch > damaged.LastEpoch
}

// MostComplete returns the log to elect; ok is false if no replica has reported one. Of equal logs it returns the
// first. lost is true if a high watermark proves that all required logs lack committed records.
//
// The comparison starts from the required log with the highest last epoch and end offset. That replica has crashed, so
// it may have lost records that a replica outside the ISR still has. Such a replica wins if it contains that log, or if
// that log is known to be incomplete. A higher last epoch alone is not enough: the replica may have led briefly and
// written records that were never committed, after which the next leader committed records of an older epoch. It is
// enough if there has been no next leader.
func MostComplete(logs []Log) (best Log, lost, ok bool) {
	required, ok := longest(logs, func(l Log) bool { return l.Required })
	lost = ok && required.LacksCommitted(logs)
	if !ok || lost {
		best, ok = longest(logs, func(Log) bool { return true })
		return best, lost, ok
	}
	if better, found := longest(logs, func(l Log) bool { return l.extends(required) || l.supersedes(required) }); found {
		return better, false, true
	}
	return required, false, true
}

// LacksCommitted reports whether the high watermark in any of logs shows a committed record that l does not have.
func (l Log) LacksCommitted(logs []Log) bool {
	return slices.ContainsFunc(logs, func(other Log) bool { return other.committedMoreThan(l) })
}

// endOf returns the latest epoch of l that is not above epoch, and its end. ok is false if the report does not show it.
func (l Log) endOf(epoch int32) (end EpochEnd, ok bool) {
	last := EpochEnd{Epoch: l.LastEpoch, EndOffset: l.EndOffset}
	for _, e := range append([]EpochEnd{last}, l.Earlier[:]...) {
		if e.Epoch >= 0 && e.Epoch <= epoch && e.EndOffset > 0 {
			return e, true
		}
	}
	return EpochEnd{}, false
}

// Contains reports whether l is known to have every record of other.
func (l Log) Contains(other Log) bool {
	sameEnd := l.LastEpoch == other.LastEpoch && l.EndOffset == other.EndOffset
	return sameEnd || l.extends(other)
}

// extends reports whether l has every record of other, and more. Two logs with the same leader epoch at an offset are
// identical up to it (P4).
func (l Log) extends(other Log) bool {
	end, known := l.endOf(other.LastEpoch)
	contains := known && end.Epoch == other.LastEpoch && end.EndOffset >= other.EndOffset
	// An empty log has no epoch to compare, but need not end at 0: retention empties logs, and a follower restarts at its
	// leader's log start offset. A log that is committed up to that offset continues it.
	continuesEmpty := other.LastEpoch < 0 && l.HighWatermark >= other.EndOffset
	return l.EndOffset > other.EndOffset && (contains || continuesEmpty || other.EndOffset == 0)
}

// supersedes reports whether l has records of the last leader, and other ends in an earlier epoch. l then has everything
// that this leader had from earlier epochs, so whatever else other has was either not committed or has been replaced. That
// happens if other is an old copy of its disk, and the records of l may then be the only ones left.
func (l Log) supersedes(other Log) bool {
	return l.FromLastLeader && other.LastEpoch >= 0 && other.LastEpoch < l.LastEpoch
}

// committedMoreThan reports whether the high watermark of l covers a record that other lacks.
func (l Log) committedMoreThan(other Log) bool {
	// The end of an out-of-sync log in an older epoch was given up earlier, by an unclean election.
	givenUp := !l.Required && l.LastEpoch >= 0 && l.LastEpoch < other.LastEpoch
	if l.State != HasLog || givenUp {
		return false
	}
	shared := other.EndOffset
	if end, known := l.endOf(other.LastEpoch); known && l.LastEpoch > other.LastEpoch {
		shared = min(shared, end.EndOffset) // from there on, l has epochs that other never saw
	}
	return l.HighWatermark > shared
}

// longest returns the selected log with the highest last epoch and end offset. A log that retention has emptied has no
// epoch, and is compared by its end offset.
func longest(logs []Log, selected func(Log) bool) (best Log, ok bool) {
	for _, l := range logs {
		if l.State != HasLog || !selected(l) {
			continue
		}
		better := l.EndOffset > best.EndOffset
		if l.LastEpoch != best.LastEpoch && min(l.LastEpoch, best.LastEpoch) >= 0 {
			better = l.LastEpoch > best.LastEpoch
		}
		if !ok || better {
			best, ok = l, true
		}
	}
	return best, ok
}

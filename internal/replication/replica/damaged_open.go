package replica

import (
	"context"
	"errors"
	"maps"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// errReplaceable replaces a *log.DamagedFlushedError once another broker has shown that it leads the partition.
// It is a storage error, so that a client with old metadata retries.
var errReplaceable error = &log.StorageError{
	Op: "open", Err: errors.New("the damaged log is about to be truncated and replicated again"),
}

// replaceInterval is the time between attempts to truncate one damaged log in one leader epoch. Each scans and copies its segments.
const replaceInterval = time.Minute

// replaceAttempt identifies an attempt to truncate a damaged log. An attempt ends without a truncation if the partition loses its
// leader meanwhile. Without the leader epoch, the replica would then stay offline for replaceInterval under the next leader.
type replaceAttempt struct {
	partition   kafka.TopicPartition
	leaderEpoch int32
}

// findLeadersOfDamaged lets recovery truncate the logs that it left closed because of damage, if another broker leads
// their partitions. The metadata alone does not show that: after an outage it can name a leader whose disk is gone.
// tried has the times of earlier attempts.
func (m *Manager) findLeadersOfDamaged(ctx context.Context, tried map[replaceAttempt]time.Time) {
	maps.DeleteFunc(tried, func(_ replaceAttempt, at time.Time) bool { return time.Since(at) > replaceInterval })
	failed := map[int32]bool{} // so that a hung leader costs one timeout
	for _, tp := range m.replicas.unopenedWith(log.IsDamagedFlushed) {
		a, exists := assignmentOf(m.image.Load(), tp)
		if !exists || !m.ledElsewhere(a.state) || m.o.Leader == nil {
			continue
		}
		attempt := replaceAttempt{partition: tp, leaderEpoch: a.state.LeaderEpoch}
		if triedRecently := !tried[attempt].IsZero(); triedRecently || failed[a.state.Leader] {
			continue
		}
		if !m.leaderResponds(ctx, a) {
			failed[a.state.Leader] = true
			continue
		}
		// The error is checked again, because Apply may have opened or dropped the log during the request.
		if m.replicas.replaceOpenError(tp, log.IsDamagedFlushed, errReplaceable) {
			tried[attempt] = time.Now()
		}
	}
}

// leaderResponds reports whether the partition's leader serves it in the current leader epoch, and so has its log.
func (m *Manager) leaderResponds(ctx context.Context, a assignment) bool {
	q := FollowQuery{Topic: a.topic.Name, TopicID: a.topic.ID, Partition: a.state.ID}
	q.CurrentLeaderEpoch = a.state.LeaderEpoch
	leader := m.o.Leader(a.state.Leader)
	defer leader.Close()
	_, err := leader.EndOffset(ctx, q, a.state.LeaderEpoch)
	return err == nil
}

// staysClosed reports whether a damaged replica waits for another leader or for a salvage. Opening it would only scan it
// again.
func (m *Manager) staysClosed(a assignment) bool {
	err := m.replicas.openError(a.name())
	isReportedLost := log.IsDamagedFlushed(err) && directoryOf(a.state, m.o.BrokerID) == kafka.DirLost
	return isReportedLost || m.awaitsSalvage(a.state, err)
}

// awaitsSalvage reports whether openErr says that recovery has left a partition's only log closed because of damage.
//
// The metadata still names this broker as the leader, but the replica has no Partition. So no record is appended, and no
// coordinator loads the log. Consumers retry the errors of ListOffsets and OffsetForLeaderEpoch in silence. These two
// requests therefore succeed, and the Fetch that follows fails with ErrRecordsLost.
func (m *Manager) awaitsSalvage(state *metadata.Partition, openErr error) bool {
	return log.IsDamagedFlushed(openErr) && m.isOnlyReplica(state)
}

// listOffsetOfClosed answers ListOffsets for a log that awaits a salvage; see awaitsSalvage. It returns openErr for a lookup
// that needs the records.
func listOffsetOfClosed(openErr error, timestamp int64) (int64, error) {
	damage, isDamaged := errors.AsType[*log.DamagedFlushedError](openErr)
	switch {
	case isDamaged && timestamp == partitionstate.EarliestTimestamp:
		return damage.StartOffset, nil
	case isDamaged && timestamp == partitionstate.LatestTimestamp:
		return max(damage.EndOffset, damage.To), nil
	}
	return partitionstate.NoOffset, openErr
}

// closedOnlyLogError wraps the open error of a log that awaits a salvage; see awaitsSalvage.
type closedOnlyLogError struct{ error }

func (e closedOnlyLogError) Unwrap() error { return e.error }

func isClosedOnlyLog(err error) bool {
	_, ok := errors.AsType[closedOnlyLogError](err)
	return ok
}

func (m *Manager) ledElsewhere(state *metadata.Partition) bool {
	return state.Leader != metadata.NoLeader && state.Leader != m.o.BrokerID
}

// recordDamage records an event with the damaged offsets, if err says that recovery left a log closed because of them.
func (m *Manager) recordDamage(tp kafka.TopicPartition, err error) {
	damage, ok := errors.AsType[*log.DamagedFlushedError](err)
	if !ok {
		return
	}
	m.o.Ledger.Record(m.o.Logger, events.Entry{
		Topic: tp.Topic, Partition: &tp.Partition, Reason: events.SegmentDamaged, Cause: err.Error(),
		Info: events.DiskInfo{Log: &events.LogChange{From: damage.From, To: damage.To, LeaderEpoch: damage.LastEpoch}},
	})
}

// damageOfUnopened returns the damaged offsets of the logs that recovery left closed.
func (m *Manager) damageOfUnopened() (ranges []DamagedRange) {
	img := m.image.Load()
	for tp, err := range m.replicas.openErrors() {
		damage, isDamaged := errors.AsType[*log.DamagedFlushedError](err)
		state, exists := img.Partition(tp.Topic, tp.Partition)
		if isDamaged && exists {
			ranges = append(ranges, DamagedRange{
				Topic: tp.Topic, Partition: tp.Partition, From: damage.From, To: damage.To,
				Unrepaired: !m.ledElsewhere(state), // without another leader, there is no copy to replicate from
			})
		}
	}
	return ranges
}

// checkLoadedLog reports the committed records that a partition's only replica lacks when it first leads, for example
// after a power loss. By then a tiered log has continued from the remote tier. With several replicas, the controller
// compares their logs and reports such a loss. The caller holds Manager.applying.
func (p *Partition) checkLoadedLog(state partitionstate.LeaderAndISR) error {
	if p.loadedLogChecked || state.Leader == metadata.NoLeader {
		return nil
	}
	p.loadedLogChecked = true
	if len(state.Replicas) > 1 {
		return nil
	}
	p.lostEnd = max(p.lostEnd, p.log().LoadedHighWatermark())
	return p.log().ReportLostRecords(p.log().LoadedHighWatermark())
}

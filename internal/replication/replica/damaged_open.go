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

// replaceInterval is the time between attempts to truncate one damaged log. Each scans and copies its segments.
const replaceInterval = time.Minute

// findLeadersOfDamaged lets recovery truncate the logs that it left closed because of damage, if another broker leads
// their partitions. The metadata alone does not show that: after an outage it can name a leader whose disk is gone.
// tried has the times of earlier attempts.
func (m *Manager) findLeadersOfDamaged(ctx context.Context, tried map[kafka.TopicPartition]time.Time) {
	maps.DeleteFunc(tried, func(_ kafka.TopicPartition, at time.Time) bool { return time.Since(at) > replaceInterval })
	failed := map[int32]bool{} // so that a hung leader costs one timeout
	for _, tp := range m.unopenedWith(log.IsDamagedFlushed) {
		img := m.image.Load()
		t, _ := img.Topic(tp.Topic)
		state, ok := img.Partition(tp.Topic, tp.Partition)
		if !ok || !m.ledElsewhere(state) || m.o.Leader == nil || !tried[tp].IsZero() || failed[state.Leader] {
			continue
		}
		q := FollowQuery{Topic: tp.Topic, TopicID: t.ID, Partition: tp.Partition}
		q.CurrentLeaderEpoch = state.LeaderEpoch
		leader := m.o.Leader(state.Leader)
		_, err := leader.EndOffset(ctx, q, state.LeaderEpoch)
		if leader.Close(); err != nil {
			failed[state.Leader] = true
			continue
		}
		m.mu.Lock()
		if log.IsDamagedFlushed(m.unopened[tp]) {
			m.unopened[tp], tried[tp] = errReplaceable, time.Now()
		}
		m.mu.Unlock()
	}
}

// awaitsLeader reports whether a replica was reported as lost because of damage. Opening it would only scan it again.
func (m *Manager) awaitsLeader(a assignment) bool {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return log.IsDamagedFlushed(m.unopened[kafka.TopicPartition{Topic: a.topic.Name, Partition: a.state.ID}]) &&
		directoryOf(a.state, m.o.BrokerID) == kafka.DirLost
}

func (m *Manager) ledElsewhere(state *metadata.Partition) bool {
	return state.Leader != metadata.NoLeader && state.Leader != m.o.BrokerID
}

// unopenedWith returns the partitions whose log failed to open with a matching error.
func (m *Manager) unopenedWith(matches func(error) bool) (all []kafka.TopicPartition) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	for tp, err := range m.unopened {
		if matches(err) {
			all = append(all, tp)
		}
	}
	return all
}

// recordDamage records an event with the damaged offsets, if err says that recovery left a log closed because of them.
func (m *Manager) recordDamage(tp kafka.TopicPartition, err error) {
	damage, ok := errors.AsType[*log.DamagedFlushedError](err)
	if !ok {
		return
	}
	ledger.Record(m.o.Logger, ledger.Entry{
		Topic: tp.Topic, Partition: &tp.Partition, Reason: ledger.SegmentDamaged, Cause: err.Error(),
		Info: ledger.DiskInfo{Log: &ledger.LogChange{From: damage.From, To: damage.To, LeaderEpoch: damage.LastEpoch}},
	})
}

// damageOfUnopened returns the damaged offsets of the logs that recovery left closed.
func (m *Manager) damageOfUnopened() (ranges []DamagedRange) {
	img := m.image.Load()
	m.mu.RLock()
	defer m.mu.RUnlock()
	for tp, err := range m.unopened {
		damage, isDamaged := errors.AsType[*log.DamagedFlushedError](err)
		state, exists := img.Partition(tp.Topic, tp.Partition)
		if isDamaged && exists {
			ranges = append(ranges, DamagedRange{tp.Topic, tp.Partition, damage.From, damage.To, !m.ledElsewhere(state)})
		}
	}
	return ranges
}

// checkLoadedLog reports the committed records that a partition's only replica lacks when it first leads, for example
// after a power loss. By then a tiered log has continued from the remote tier. With several replicas, the controller
// compares their logs and reports such a loss. The caller holds Manager.applying.
func (p *Partition) checkLoadedLog(state core.LeaderAndISR) error {
	if p.loadedLogChecked || state.Leader == metadata.NoLeader {
		return nil
	}
	p.loadedLogChecked = true
	if len(state.Replicas) > 1 {
		return nil
	}
	return p.log().ReportLostRecords(p.log().LoadedHighWatermark())
}

package replica

import (
	"context"
	"errors"

	"github.com/stelelog/stele/internal/kafka"
	"github.com/stelelog/stele/internal/log"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/replica/core"
)

// errReplaceable replaces log.ErrDamagedFlushed once another broker has shown that it leads the partition.
var errReplaceable = errors.New("the damaged log is about to be truncated and replicated again")

// findLeadersOfDamaged lets recovery truncate the logs that it left closed because of damage, if another broker leads
// their partitions. The metadata alone does not show that: after an outage it can name a leader whose disk is gone.
func (m *Manager) findLeadersOfDamaged(ctx context.Context) {
	for _, tp := range m.unopenedWith(func(err error) bool { return errors.Is(err, log.ErrDamagedFlushed) }) {
		img := m.image.Load()
		t, _ := img.Topic(tp.Topic)
		state, ok := img.Partition(tp.Topic, tp.Partition)
		if !ok || state.Leader == metadata.NoLeader || state.Leader == m.o.BrokerID || m.o.Peer == nil {
			continue
		}
		// No log reaches this offset, so a broker with an open replica responds without reading records.
		q := FollowQuery{Topic: tp.Topic, TopicID: t.ID, Partition: tp.Partition}
		q.FetchOffset = 1 << 62
		peer := m.o.Peer(state.Leader)
		a, err := peer.Read(ctx, q)
		if peer.Close(); err != nil || !errors.Is(a.Err, core.ErrOffsetOutOfRange) {
			continue
		}
		m.mu.Lock()
		if errors.Is(m.unopened[tp], log.ErrDamagedFlushed) {
			m.unopened[tp] = errReplaceable
		}
		m.mu.Unlock()
	}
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

// mayBeLastCopy is log.Options.LastCopy for a partition that is opened again.
func (m *Manager) mayBeLastCopy(tp kafka.TopicPartition, state *metadata.Partition) bool {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.unopened[tp] != errReplaceable || state.Leader == metadata.NoLeader || state.Leader == m.o.BrokerID
}

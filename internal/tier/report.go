package tier

import (
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/stelelog/stele/internal/log"
)

// PartitionReport is a leader's view of a tiered partition, for operators. See wire.TierPartition for the fields.
type PartitionReport struct {
	Topic                                          string
	Partition                                      int32
	LogStart, RemoteEnd, LocalStart, HighWatermark int64
	RemoteBytes, LagBytes, LagSegments             int64
	OldestPending                                  int64
	Error                                          string
}

// Report describes the tiered partitions of the selected topics that this broker leads or is about to lead, in no
// order. It sends no request to the store.
func (m *Manager) Report(selected func(topic string) bool) (all []PartitionReport) {
	m.mu.Lock()
	partitions := slices.Collect(maps.Keys(m.partitions))
	m.mu.Unlock()
	for _, p := range partitions {
		if !p.topicConfig().Enabled || !selected(p.topic) {
			continue
		}
		if report, leads := p.report(); leads {
			all = append(all, report)
		}
	}
	return all
}

func (p *Partition) report() (r PartitionReport, leads bool) {
	status := p.Status()
	role, _, v := p.replica.State()
	defer v.Release()
	if role.Duty == Following {
		return r, false
	}
	r = PartitionReport{
		Topic: p.topic, Partition: p.id.Partition, LogStart: v.LogStartOffset, RemoteEnd: -1,
		LocalStart: v.LocalLogStartOffset, HighWatermark: v.HighWatermark, RemoteBytes: status.RemoteBytes,
		LagBytes: status.LagBytes, LagSegments: status.LagSegments, OldestPending: -1,
	}
	if m := p.claimed(role.LeaderEpoch); m != nil {
		r.RemoteEnd = max(m.End(), r.LogStart)
		r.OldestPending = v.TimestampAt(max(r.RemoteEnd, r.LocalStart))
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.failure != nil {
		r.Error = p.failure.Error()
	}
	return r, true
}

// interrupted reports whether err only postpones a task, as is normal during a leader change.
func interrupted(err error) bool {
	return errors.Is(err, context.Canceled) || errors.Is(err, ErrRoleChanged) || errors.Is(err, log.ErrClosed) ||
		errors.Is(err, errInactive) || errors.Is(err, ErrConflict)
}

// noteOutcome keeps the result of a round for Report.
func (p *Partition) noteOutcome(err error) {
	if !interrupted(err) {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.failure = err
	}
}

// Health returns when this broker last completed its part of the cluster snapshot (Unix ms, or -1), and why the probe
// or the last snapshot failed, if one did.
func (m *Manager) Health() (snapshot int64, failure string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if snapshot = -1; !m.snapshotAt.IsZero() {
		snapshot = m.snapshotAt.UnixMilli()
	}
	for _, err := range [...]error{m.probeErr, m.snapshotErr} {
		if err != nil {
			return snapshot, err.Error()
		}
	}
	return snapshot, ""
}

// WithDeadlines returns a Store whose requests time out like those of a broker.
func WithDeadlines(store Store) Store { return &meter{store: store} }

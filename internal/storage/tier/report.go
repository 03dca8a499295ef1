package tier

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// Report describes the partitions of the selected topics that this broker leads or is about to lead, in no order, if
// they are tiered, backed up or being restored. It leaves RecoveryPoint and Overdue to the caller, which knows the restore
// points. It sends no request to the store.
func (m *Manager) Report(selected func(topic string) bool) (all []extension.TierPartition) {
	for _, p := range m.allPartitions() {
		if !p.topicConfig().reported() || !selected(p.topic) {
			continue
		}
		if report, leads := p.report(); leads {
			all = append(all, report)
		}
	}
	return all
}

func (p *Partition) report() (r extension.TierPartition, leads bool) {
	status := p.Status()
	role, _, v := p.replica.State()
	defer v.Release()
	if role.Duty == Following {
		return r, false
	}
	config := p.topicConfig()
	r = extension.TierPartition{
		Tiered: config.Enabled, BackedUp: config.BackupInterval > 0, RecoveryPoint: -1,
		RateLimited: p.m.copyQuota.limiting(), RestoredFrom: config.Restore.Topic,
		Downloading: role.Duty == Elected && config.Restore.Active(), Waits: config.Restore.Waits,
		Topic: p.topic, Partition: p.id.Partition, LogStart: v.LogStartOffset, RemoteEnd: -1,
		LocalStart: v.LocalLogStartOffset, HighWatermark: v.HighWatermark, RemoteBytes: status.RemoteBytes,
		LagBytes: status.LagBytes, LagSegments: status.LagSegments, OldestPending: -1,
	}
	if m := p.claimed(role.LeaderEpoch); m != nil {
		// DeleteRecords can raise the log start offset beyond the remote end before the leader commits it.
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
		errors.Is(err, errInactive) || errors.Is(err, ErrConflict) || errors.Is(err, errNewWriter) ||
		errors.Is(err, log.ErrTruncated)
}

// Problem is a range of a remote log that needs an operator. See extension.TierProblem for the fields.
type Problem struct {
	Topic     string
	Partition int32
	Conflict  bool
	From, To  int64
	LocalCopy bool
	Detail    string
}

// noteOutcome keeps the result of a round for Report and Problems. A problem stays until a round succeeds, because one
// that fails earlier, as in an outage, shows nothing about it.
func (p *Partition) noteOutcome(err error) {
	if interrupted(err) {
		return
	}
	var found *Problem
	reason := events.RemoteLogConflict
	if conflict, ok := errors.AsType[*ConflictError](err); ok {
		found = &Problem{Conflict: true, From: conflict.From, To: conflict.To, Detail: conflict.Error()}
	} else if damage, ok := errors.AsType[*Damage](err); ok {
		found = &Problem{From: damage.From, To: damage.To, Detail: damage.Cause}
		reason = events.RemoteObjectDamaged
	}
	p.mu.Lock()
	before := p.problem
	p.failure = err
	if found != nil || err == nil {
		p.problem = found
	}
	p.mu.Unlock()
	if found == nil {
		return
	}
	// Every round meets the problem again, so only a new one is an event.
	alreadyKnown := before != nil && before.Conflict == found.Conflict && before.From == found.From
	if !alreadyKnown {
		p.record(reason, offsetRange{found.From, found.To}, found.Detail)
	}
}

// problems returns the partition's conflict and damage, as far as this replica knows them.
func (p *Partition) problems() (all []Problem) {
	role, _, v := p.replica.State()
	defer v.Release()
	if m := p.claimed(role.LeaderEpoch); m != nil && role.Duty == Leading {
		for _, d := range m.Damaged {
			all = append(all, Problem{From: max(d.From, m.LogStart), To: d.To, Detail: d.Cause})
		}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	// A round that fails on damage that the manifest lists must not make it count twice.
	if p.problem != nil && !slices.ContainsFunc(all, func(other Problem) bool { return other.To == p.problem.To }) {
		all = append(all, *p.problem)
	}
	for i := range all {
		all[i].Topic, all[i].Partition = p.topic, p.id.Partition
		all[i].LocalCopy = v.LocalLogStartOffset < all[i].To && all[i].From < v.EndOffset
	}
	return all
}

// Problems returns the conflicts and the damage that the replicas of the selected topics have found, in no order. It
// sends no request to the store.
func (m *Manager) Problems(selected func(topic string) bool) (all []Problem) {
	for _, p := range m.allPartitions() {
		if p.topicConfig().reported() && selected(p.topic) {
			all = append(all, p.problems()...)
		}
	}
	return append(all, slices.DeleteFunc(m.historyProblems(), func(p Problem) bool { return !selected(p.Topic) })...)
}

// SecondWriter describes another cluster with this one's ID that has written to the store or has tried to, or returns
// "". lockedOut reports that this broker may not write because of it.
func (m *Manager) SecondWriter() (description string, lockedOut bool) {
	check := m.admission.current()
	if check.storeEpoch != m.Settings().Incarnation {
		return "", false // an operator has resolved what that check found
	}
	return check.conflict(), check.verdict != nil
}

// Admitted reports whether this process has signed the owner document, and may still write. It sends no request to the store.
func (m *Manager) Admitted() bool {
	check := m.admission.current()
	return check.signed != nil && check.verdict == nil
}

// Discarded returns the remote records that are kept for the grace period: those of deleted topics, with partition -1,
// and those that were removed from the partitions that this broker leads. Dir is a key or a prefix in the store.
func (m *Manager) Discarded() []log.Discarded {
	m.mu.Lock()
	all := slices.Clone(m.kept)
	m.mu.Unlock()
	for _, p := range m.allPartitions() {
		role, _, v := p.replica.State()
		v.Release()
		claimed := p.claimed(role.LeaderEpoch)
		if claimed == nil {
			continue
		}
		for _, d := range claimed.Discarded {
			all = append(all, log.Discarded{
				Topic: p.topic, Partition: p.id.Partition, From: d.From, To: d.To, Bytes: d.Bytes, Time: d.Time,
				Cause: d.Cause, Requested: d.Requested, Dir: m.bucket.Key(p.id, d.Object),
			})
		}
	}
	return all
}

func (m *Manager) allPartitions() []*Partition {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.Collect(maps.Keys(m.partitions))
}

// LedPartitions returns the partitions that this broker leads and that restore points include, in no order.
func (m *Manager) LedPartitions() []*Partition {
	return slices.DeleteFunc(m.allPartitions(), func(p *Partition) bool {
		role, _, v := p.replica.State()
		v.Release()
		return role.Duty != Leading || !p.InPoints()
	})
}

// ID returns the partition's topic ID and number.
func (p *Partition) ID() kafka.TopicIDPartition { return p.id }

// Name returns the partition's topic and number.
func (p *Partition) Name() kafka.TopicPartition {
	return kafka.TopicPartition{Topic: p.topic, Partition: p.id.Partition}
}

// Failure returns why the probe has failed, the last attempt to read or write the restore points, or the last content
// check. It is empty if none has.
func (m *Manager) Failure() string {
	m.mu.Lock()
	defer m.mu.Unlock()
	if err := cmp.Or(m.probeErr, m.pointErr, m.checkErr); err != nil {
		return err.Error()
	}
	return ""
}

// WithDeadlines returns a Store whose requests time out like those of a broker.
func WithDeadlines(store Store) Store { return &meter{store: store} }

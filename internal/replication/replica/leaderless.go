package replica

import (
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/control/election"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/storage/leaderepoch"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// announceAfter is how long the controller's view of a leaderless partition must stay the same to be logged. Shorter
// waits are part of every restart.
const announceAfter = time.Second

// leaderless is a local replica of a partition that has no leader.
type leaderless struct {
	assignment
	logs      []candidate.Log // the controller's view of all replicas; nil until it responds
	since     time.Time       // when logs last changed
	announced bool
}

// trackLeaderless updates the set of leaderless replicas. Apply calls it after the role changes, so that the fetchers
// of those replicas have stopped and their logs no longer change.
func (m *Manager) trackLeaderless(img *metadata.Image, changed []assignment) {
	added := false
	m.leaderlessMu.Lock()
	for _, a := range changed {
		key := kafka.TopicIDPartition{TopicID: a.topic.ID, Partition: a.state.ID}
		if a.state.Leader != metadata.NoLeader || !slices.Contains(a.state.Replicas, m.o.BrokerID) {
			delete(m.leaderless, key)
		} else if l := m.leaderless[key]; l == nil || l.state.LeaderEpoch != a.state.LeaderEpoch {
			m.leaderless[key], added = &leaderless{assignment: a}, true
		}
	}
	maps.DeleteFunc(m.leaderless, func(key kafka.TopicIDPartition, _ *leaderless) bool {
		_, exists := img.TopicByID(key.TopicID)
		return !exists
	})
	m.leaderlessMu.Unlock()
	if added && m.o.OnLeaderless != nil {
		m.o.OnLeaderless()
	}
}

// LeaderlessLogs returns a report for each local replica of a partition that has no leader (KIP-966).
func (m *Manager) LeaderlessLogs() []candidate.Report {
	m.leaderlessMu.Lock()
	all := slices.Collect(maps.Values(m.leaderless))
	m.leaderlessMu.Unlock()
	slices.SortFunc(all, func(a, b *leaderless) int { return compareAssignments(a.assignment, b.assignment) })
	reports := make([]candidate.Report, len(all))
	for i, l := range all {
		reports[i] = candidate.Report{
			Partition:   kafka.TopicIDPartition{TopicID: l.topic.ID, Partition: l.state.ID},
			LeaderEpoch: l.state.LeaderEpoch, Log: m.describeLog(l.assignment),
		}
	}
	return reports
}

func (m *Manager) describeLog(a assignment) candidate.Log {
	l := candidate.Log{Broker: m.o.BrokerID, State: candidate.Unreadable, LastEpoch: core.NoEpoch}
	p, err := m.PartitionByID(a.topic.ID, a.state.ID)
	if err != nil {
		// A directory that failed at startup has no known ID, so the log may be in it.
		if errors.Is(err, core.ErrDirectoryMissing) && len(m.o.Dirs.Offline()) == 0 {
			l.State = candidate.NoLog
		} else if damaged, ok := errors.AsType[*log.DamagedFlushedError](err); ok {
			l.LastEpoch, l.EndOffset = damaged.LastEpoch, damaged.EndOffset
		}
		return l
	}
	v := p.log().View()
	defer v.Release()
	l.State, l.EndOffset = candidate.HasLog, v.EndOffset
	l.HighWatermark = max(v.HighWatermark, p.checkpointedHW.Load())
	// The latest entry of the epoch cache may have no records.
	if last, ok := v.Epochs.ForOffset(v.EndOffset - 1); ok && v.EndOffset > v.LogStartOffset {
		l.LastEpoch, l.Earlier = last, earlierEpochs(v.Epochs.Entries(), last)
	}
	return l
}

// earlierEpochs returns the latest leader epochs below last, with their end offsets.
func earlierEpochs(entries []epoch.Entry, last int32) (earlier candidate.EarlierEpochs) {
	n := 0
	for i := len(entries) - 1; i > 0 && n < len(earlier); i-- {
		if previous := entries[i-1].Epoch; previous < last {
			earlier[n] = candidate.EpochEnd{Epoch: previous, EndOffset: entries[i].StartOffset}
			n++
		}
	}
	return earlier
}

// SetCandidates stores the controller's view of partitions that remain leaderless, and logs those that keep waiting.
// The reports of one partition must be adjacent.
func (m *Manager) SetCandidates(reports []candidate.Report) {
	for len(reports) > 0 {
		first := reports[0]
		var logs []candidate.Log
		for ; len(reports) > 0 && reports[0].Partition == first.Partition; reports = reports[1:] {
			logs = append(logs, reports[0].Log)
		}
		m.leaderlessMu.Lock()
		l, announce := m.leaderless[first.Partition], false
		switch {
		case l == nil || l.state.LeaderEpoch != first.LeaderEpoch:
		case !slices.Equal(l.logs, logs):
			l.logs, l.since, l.announced = logs, m.now(), false
		case !l.announced && m.now().Sub(l.since).Abs() >= announceAfter:
			l.announced, announce = true, true
		}
		m.leaderlessMu.Unlock()
		if announce {
			m.announceWait(l.assignment, logs)
		}
	}
}

// announceWait logs why a partition has no leader. The first replica that has reported also records the event.
func (m *Manager) announceWait(a assignment, logs []candidate.Log) {
	full, hidden := m.waitLines.Allow(m.now(), fullLines)
	if hidden > 0 {
		m.o.Logger.Warn("messages about partitions without a leader suppressed", "partitions", hidden)
	}
	status := a.explain(logs)
	entry := ledger.Entry{
		Topic: a.topic.Name, Partition: &a.state.ID, Reason: ledger.ReplicaAwaited, Cause: status.Summary(),
		Actor: "controller", Quiet: !full,
		Info: ledger.RecoveryInfo{LeaderEpoch: a.state.LeaderEpoch, WaitingFor: status.WaitingFor, Advice: status.Advice},
	}
	first := slices.IndexFunc(logs, func(l candidate.Log) bool {
		return l.State <= candidate.Unreadable && m.active(l.Broker)
	})
	if first < 0 || logs[first].Broker == m.o.BrokerID {
		ledger.Record(m.o.Logger, entry)
	} else {
		ledger.Log(m.o.Logger, entry)
	}
}

func (m *Manager) active(id int32) bool {
	b, ok := m.image.Load().Broker(id)
	return ok && b.Active()
}

func (a assignment) explain(logs []candidate.Log) candidate.Status {
	return candidate.Explain(kafka.TopicPartition{Topic: a.topic.Name, Partition: a.state.ID}.String(), logs)
}

// RecoveryStatus explains the leaderless partitions of a topic. If the controller has sent no view of one, because this
// broker is not a replica or the controller is Apache Kafka's, it is included only if all its replicas are down.
func (m *Manager) RecoveryStatus(name string) map[int32]candidate.Status {
	all := map[int32]candidate.Status{}
	topic, ok := m.image.Load().Topic(name)
	if !ok {
		return all
	}
	for id, p := range topic.Partitions().All() {
		if p.Leader != metadata.NoLeader {
			continue
		}
		var logs []candidate.Log
		m.leaderlessMu.Lock()
		if l := m.leaderless[kafka.TopicIDPartition{TopicID: topic.ID, Partition: id}]; l != nil {
			logs = l.logs
		}
		m.leaderlessMu.Unlock()
		if logs == nil && !slices.ContainsFunc(p.Replicas, m.active) {
			required := slices.Concat(p.ISR, p.ELR, p.LastKnownELR)
			for _, broker := range p.Replicas {
				logs = append(logs, candidate.Log{
					Broker: broker, State: candidate.NotReported, Required: slices.Contains(required, broker),
				})
			}
		}
		if logs != nil {
			all[id] = assignment{topic, p}.explain(logs)
		}
	}
	return all
}

// previousState returns a partition's state in before, or nil if before is nil or lacks it.
func previousState(before *metadata.Image, a assignment) (was *metadata.Partition) {
	if before != nil {
		if t, ok := before.TopicByID(a.topic.ID); ok {
			was, _ = t.Partition(a.state.ID)
		}
	}
	return was
}

func inSyncOrEligible(p *metadata.Partition, id int32) bool {
	return slices.Contains(p.ISR, id) || slices.Contains(p.ELR, id)
}

// electedByLog reports whether the controller elected the leader because it had the most complete log. The leader has
// reported in the previous state, so its own before always shows that state.
func electedByLog(before *metadata.Image, a assignment) bool {
	was := previousState(before, a)
	return was != nil && was.Leader == metadata.NoLeader && a.state.Leader != metadata.NoLeader &&
		len(was.ISR) == 0 && !inSyncOrEligible(was, a.state.Leader) && len(was.Replicas) > 1 &&
		slices.Contains(was.Replicas, a.state.Leader) && a.state.RecoveryState == metadata.Recovered
}

// electedUncleanly reports whether a new leader was elected uncleanly. The recovery state alone does not tell, because
// it lasts until the ISR next expands, and so may outlast later elections.
func electedUncleanly(before *metadata.Image, a assignment) bool {
	was := previousState(before, a)
	return a.state.RecoveryState == metadata.Recovering &&
		(was == nil || was.RecoveryState != metadata.Recovering || !inSyncOrEligible(was, a.state.Leader))
}

package replica

import (
	"errors"
	"maps"
	"slices"
	"sync"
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
	logs      []election.Log // the controller's view of all replicas; nil until it responds
	since     time.Time      // when logs last changed
	announced bool
}

// leaderlessSet holds the local replicas of the partitions that have no leader.
type leaderlessSet struct {
	mu  sync.Mutex // guards the map and its values, whose assignments never change
	all map[kafka.TopicIDPartition]*leaderless
}

// update applies the changes of img for the broker self, and reports whether a replica has a new log to report.
func (s *leaderlessSet) update(img *metadata.Image, changed []assignment, self int32) (added bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, a := range changed {
		key := kafka.TopicIDPartition{TopicID: a.topic.ID, Partition: a.state.ID}
		if a.state.Leader != metadata.NoLeader || !slices.Contains(a.state.Replicas, self) {
			delete(s.all, key)
			continue
		}
		// A report is valid for one leader epoch, because a leader in between may have changed the log.
		if known := s.all[key]; known == nil || known.state.LeaderEpoch != a.state.LeaderEpoch {
			s.all[key] = &leaderless{assignment: a}
			added = true
		}
	}
	// The partitions of deleted topics are not among the changed ones.
	maps.DeleteFunc(s.all, func(key kafka.TopicIDPartition, _ *leaderless) bool {
		_, exists := img.TopicByID(key.TopicID)
		return !exists
	})
	return added
}

// assignments returns the replicas, sorted.
func (s *leaderlessSet) assignments() (all []assignment) {
	s.mu.Lock()
	for _, l := range s.all {
		all = append(all, l.assignment)
	}
	s.mu.Unlock()
	slices.SortFunc(all, compareAssignments)
	return all
}

// setView stores the controller's view of a partition. announce is set once for each view that has lasted.
func (s *leaderlessSet) setView(
	key kafka.TopicIDPartition, leaderEpoch int32, logs []election.Log, now time.Time,
) (a assignment, announce bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	l := s.all[key]
	switch {
	case l == nil || l.state.LeaderEpoch != leaderEpoch:
	// The partition has had an election since the controller sent this view.
	case !slices.Equal(l.logs, logs):
		l.logs = logs
		l.since = now
		l.announced = false
	case !l.announced && now.Sub(l.since).Abs() >= announceAfter:
		l.announced = true
		return l.assignment, true
	}
	return assignment{}, false
}

// view returns the controller's view of a partition, or nil.
func (s *leaderlessSet) view(key kafka.TopicIDPartition) []election.Log {
	s.mu.Lock()
	defer s.mu.Unlock()
	if l := s.all[key]; l != nil {
		return l.logs
	}
	return nil
}

// trackLeaderless updates the set of leaderless replicas. Apply calls it after the role changes, so that the fetchers
// of those replicas have stopped and their logs no longer change.
func (m *Manager) trackLeaderless(img *metadata.Image, changed []assignment) {
	added := m.leaderless.update(img, changed, m.o.BrokerID)
	if added && m.o.OnLeaderless != nil {
		m.o.OnLeaderless()
	}
}

// LeaderlessLogs returns a report for each local replica of a partition that has no leader (KIP-966).
func (m *Manager) LeaderlessLogs() []election.Report {
	all := m.leaderless.assignments()
	reports := make([]election.Report, len(all))
	for i, a := range all {
		reports[i] = election.Report{
			Partition:   kafka.TopicIDPartition{TopicID: a.topic.ID, Partition: a.state.ID},
			LeaderEpoch: a.state.LeaderEpoch, Log: m.describeLog(a),
		}
	}
	return reports
}

// describeLog returns what the controller needs to compare the local replica with the others.
func (m *Manager) describeLog(a assignment) election.Log {
	l := election.Log{Broker: m.o.BrokerID, State: election.Unreadable, LastEpoch: partitionstate.NoEpoch}
	p, err := m.PartitionByID(a.topic.ID, a.state.ID)
	if err != nil {
		// A directory that failed at startup has no known ID, so the log may be in it.
		if errors.Is(err, partitionstate.ErrDirectoryMissing) && len(m.o.Dirs.Offline()) == 0 {
			l.State = election.NoLog
		} else if damaged, ok := errors.AsType[*log.DamagedFlushedError](err); ok {
			// The log is closed, but its end still tells whether electing another replica would lose records.
			l.LastEpoch, l.EndOffset = damaged.LastEpoch, damaged.EndOffset
		}
		return l
	}
	v := p.log().View()
	defer v.Release()
	l.State, l.EndOffset = election.HasLog, v.EndOffset
	l.Gap = p.estimateGap(v)
	// A checkpoint above the log end offset tells the controller that a crash has lost committed records.
	l.HighWatermark = max(v.HighWatermark, p.checkpointedHW.Load())
	// The latest entry of the epoch cache may have no records.
	if last, ok := v.Epochs.ForOffset(v.EndOffset - 1); ok && v.EndOffset > v.LogStartOffset {
		l.LastEpoch, l.Earlier = last, earlierEpochs(v.Epochs.Entries(), last)
	}
	if mirrored := m.image.Load().MirroredTopic(p.topicID); mirrored != nil {
		discountCopied(&l, mirrored, p.id, v)
	} else if m.o.Directories[directoryOf(a.state, m.o.BrokerID)] == p.directory() {
		// A log in another directory than the assigned one may be an old copy, on a disk that had failed.
		l.SyncedBy = m.o.Dirs.SyncedBy(p.log())
	}
	return l
}

// discountCopied removes from the report of a mirror's log what its leader may have taken from the source without any other
// replica. The controller would conclude that the others have lost committed records, and elect this one uncleanly.
func discountCopied(l *election.Log, topic *metadata.MirroredTopic, partition int32, v *log.View) {
	if topic.ReadOnly() && l.HighWatermark <= v.LogStartOffset {
		// A skip to the source's log start offset raises the high watermark, and commits nothing.
		l.HighWatermark = 0
	}
	if topic.Promoting() && int(partition) < len(topic.Target.Ends) {
		// This replica may not have truncated to the restore point yet, while others have.
		l.EndOffset = min(l.EndOffset, topic.Target.Ends[partition])
		l.HighWatermark = min(l.HighWatermark, topic.Target.Ends[partition])
	}
	end, promoted := topic.MirroredEnd(partition)
	latest, hasEpoch := v.Epochs.Latest()
	missedPromotion := promoted && hasEpoch && latest.Epoch < topic.Promotion.LeaderEpoch
	if missedPromotion && end >= 0 {
		// A deposed leader went on copying. The promotion has given up those records, and has reported that.
		l.EndOffset = min(l.EndOffset, end)
		l.HighWatermark = min(l.HighWatermark, end)
	}
}

// earlierEpochs returns the latest leader epochs below last, with their end offsets.
func earlierEpochs(entries []leaderepoch.Entry, last int32) (earlier election.EarlierEpochs) {
	n := 0
	for i := len(entries) - 1; i > 0 && n < len(earlier); i-- {
		if previous := entries[i-1].Epoch; previous < last {
			earlier[n] = election.EpochEnd{Epoch: previous, EndOffset: entries[i].StartOffset}
			n++
		}
	}
	return earlier
}

// SetCandidates stores the controller's view of partitions that remain leaderless, and logs those that keep waiting.
// The reports of one partition must be adjacent.
func (m *Manager) SetCandidates(reports []election.Report) {
	for len(reports) > 0 {
		first := reports[0]
		var logs []election.Log
		for ; len(reports) > 0 && reports[0].Partition == first.Partition; reports = reports[1:] {
			l := reports[0].Log
			l.Gap = 0 // it grows with the time, so the view would never stay the same
			logs = append(logs, l)
		}
		if a, announce := m.leaderless.setView(first.Partition, first.LeaderEpoch, logs, m.now()); announce {
			m.announceWait(a, logs)
		}
	}
}

// announceWait logs why a partition has no leader. The first replica that has reported also records the event.
func (m *Manager) announceWait(a assignment, logs []election.Log) {
	full, hidden := m.lines.leaderless.Allow(m.now(), fullLines)
	if hidden > 0 {
		m.o.Logger.Warn("messages about partitions without a leader suppressed", "partitions", hidden)
	}
	status := a.explain(logs)
	entry := events.Entry{
		Topic: a.topic.Name, Partition: &a.state.ID, Reason: events.ReplicaAwaited, Cause: status.Summary(),
		Actor: "controller", Quiet: !full,
		Info: events.RecoveryInfo{
			LeaderEpoch: a.state.LeaderEpoch, WaitingFor: status.WaitingFor, Advice: status.Advice,
		},
	}
	first := slices.IndexFunc(logs, func(l election.Log) bool {
		hasReported := l.State <= election.Unreadable
		return hasReported && m.active(l.Broker)
	})
	if first < 0 || logs[first].Broker == m.o.BrokerID {
		m.o.Ledger.Record(m.o.Logger, entry)
	} else {
		events.Log(m.o.Logger, entry)
	}
}

func (m *Manager) active(id int32) bool {
	b, ok := m.image.Load().Broker(id)
	return ok && b.Active()
}

func (a assignment) explain(logs []election.Log) election.Status {
	return election.Explain(a.name().String(), logs)
}

// RecoveryStatus explains the leaderless partitions of a topic. If the controller has sent no view of one, because this
// broker is not a replica or the controller is Apache Kafka's, it is included only if all its replicas are down.
func (m *Manager) RecoveryStatus(name string) map[int32]election.Status {
	all := map[int32]election.Status{}
	topic, ok := m.image.Load().Topic(name)
	if !ok {
		return all
	}
	for id, p := range topic.Partitions().All() {
		if p.Leader != metadata.NoLeader {
			continue
		}
		logs := m.leaderless.view(kafka.TopicIDPartition{TopicID: topic.ID, Partition: id})
		if logs == nil && !slices.ContainsFunc(p.Replicas, m.active) {
			// No replica can have reported, so the metadata alone shows what the partition waits for.
			required := slices.Concat(p.ISR, p.ELR, p.LastKnownELR)
			for _, broker := range p.Replicas {
				logs = append(logs, election.Log{
					Broker: broker, State: election.NotReported, Required: slices.Contains(required, broker),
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
	if was == nil {
		return false
	}
	gotLeader := was.Leader == metadata.NoLeader && a.state.Leader != metadata.NoLeader
	// Neither the ISR nor the ELR offered this leader, and there were several logs to choose from.
	wasNotEligible := len(was.ISR) == 0 && !inSyncOrEligible(was, a.state.Leader)
	wasOneOfSeveral := len(was.Replicas) > 1 && slices.Contains(was.Replicas, a.state.Leader)
	isClean := a.state.RecoveryState == metadata.Recovered
	return gotLeader && wasNotEligible && wasOneOfSeveral && isClean
}

// electedUncleanly reports whether a new leader was elected uncleanly. The recovery state alone does not tell, because
// it lasts until the ISR next expands, and so may outlast later elections.
func electedUncleanly(before *metadata.Image, a assignment) bool {
	if a.state.RecoveryState != metadata.Recovering {
		return false
	}
	was := previousState(before, a)
	// If the state was set before and the leader was electable, it is left over from an earlier election.
	leftOver := was != nil && was.RecoveryState == metadata.Recovering && inSyncOrEligible(was, a.state.Leader)
	return !leftOver
}

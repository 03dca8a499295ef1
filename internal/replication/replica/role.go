package replica

import (
	"errors"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// applyRole gives a partition the role that the metadata implies. The caller holds applying.
func (m *Manager) applyRole(a assignment, now time.Time, changes *roleChangeLogger) {
	p := m.hosted(a)
	if p == nil || p.Err() != nil {
		return
	}
	p.noteReassignment(a.state)
	state := partitionstate.LeaderAndISR{
		Leader: a.state.Leader, LeaderEpoch: a.state.LeaderEpoch, PartitionEpoch: a.state.PartitionEpoch,
		Replicas: a.state.Replicas, ISR: a.state.ISR, ELR: a.state.ELR,
		Recovering: a.state.RecoveryState == metadata.Recovering,
		Mirror:     mirrorMode(m.applied.MirroredTopic(a.topic.ID)),
	}
	defer p.tierRoleChanged()
	// A mirror copies what its log has lost. A later promotion must not take that loss for the reason of a gap.
	defer func() {
		if state.Mirror != partitionstate.Writable {
			p.lostEnd = 0
		}
	}()
	if slices.Contains(state.ISR, m.o.BrokerID) {
		// The replica counts as complete again, so what it lost in a crash no longer matters for an election.
		p.checkpointedHW.Store(partitionstate.NoOffset)
		p.sampleEmptyLog(now)
	}
	if remote := p.remote.Load(); remote != nil && state.Recovering && state.Leader == m.o.BrokerID {
		remote.NoteUncleanElection()
	}
	next := p.nextRole(state)
	switch {
	case next != partitionstate.RoleElected:
		p.beforeElection = nil
	case p.Role().Kind != partitionstate.RoleElected:
		// The wait begins. By the time it ends, the previous image will no longer show the election.
		p.beforeElection = changes.before
	}
	// An elected replica may still get the records that it lacks from the remote tier.
	if next != partitionstate.RoleElected {
		if err := p.checkLoadedLog(state); err != nil {
			m.o.Logger.Error("failed to record lost offsets", "topic", p.topic, "partition", p.id,
				"error", p.failedIO(err))
			return
		}
	}
	if next == partitionstate.RoleLeader {
		m.makeLeader(p, a, state, now, changes)
	} else {
		m.makeFollowerOrElected(p, a, next, state, changes)
	}
}

// nextRole calls partitionstate.State.NextRole for the partition's log.
func (p *Partition) nextRole(state partitionstate.LeaderAndISR) partitionstate.RoleKind {
	pos := p.Positions()
	remote := p.remote.Load()
	needsStore := p.tiered() != nil || (remote != nil && remote.Restoring())
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.state.NextRole(state, pos, needsStore)
}

// transition is the outcome of applying a state of the partition.
type transition struct {
	was, is *partitionstate.Role
	// applied is false if the state was stale: an AlterPartition response has already brought a newer one.
	applied bool
	// gap is the gap with which a new leader has continued, or nil.
	gap *events.GapInfo
}

func (m *Manager) makeLeader(
	p *Partition, a assignment, state partitionstate.LeaderAndISR, now time.Time, changes *roleChangeLogger,
) {
	m.fetchers.forget(p)
	t, err := p.lead(state, a, now)
	if isTransient(err) {
		m.postponeLeading(p, state, err)
		return
	}
	if err != nil {
		m.o.Logger.Error("failed to become leader", "topic", p.topic, "partition", p.id,
			"leaderEpoch", state.LeaderEpoch, "error", err)
		_ = p.failedIO(err)
		// Otherwise the controller would keep a leader that serves nothing.
		m.reportLost(p.topicID, p.id)
		return
	}
	if !t.applied {
		return
	}
	pos := p.Positions()
	if t.gap != nil {
		// The events of the election say from which offset on records may be lost.
		pos.End, pos.HighWatermark = t.gap.From, min(pos.HighWatermark, t.gap.From)
	}
	startsEpoch := t.was.Kind != partitionstate.RoleLeader || t.was.LeaderEpoch < state.LeaderEpoch
	if startsEpoch && electedUncleanly(changes.before, a) {
		changes.uncleanElection(t.is, pos)
	}
	changes.roleChange(t.was, t.is, pos.End, a)
	m.recordISRChange(p, t.was, t.is)
}

// isTransient reports whether err comes from a write that was undone because the disk is full.
func isTransient(err error) bool {
	storage, ok := errors.AsType[*log.StorageError](err)
	return ok && !storage.Offline && log.IsFull(err)
}

// postponeLeading handles a new leader that has no space for the markers with which it must start. If the partition
// stopped, as after other errors, it would stay offline until a restart, although the disk soon has space again.
func (m *Manager) postponeLeading(p *Partition, state partitionstate.LeaderAndISR, cause error) {
	if isNew := m.replicas.postpone(p); isNew {
		m.o.Logger.Error("failed to become leader: disk is full; retrying", "topic", p.topic, "partition", p.id,
			"leaderEpoch", state.LeaderEpoch, "error", cause)
	}
	if anotherCanLead := len(state.ISR) > 1; anotherCanLead {
		m.reportLost(p.topicID, p.id)
	}
}

// retryPostponed applies the roles of the partitions of postponeLeading again.
func (m *Manager) retryPostponed() {
	postponed := m.replicas.allPostponed()
	if len(postponed) == 0 {
		return
	}
	m.applying.Lock()
	defer m.applying.Unlock()
	if m.isClosing() {
		return
	}
	changes := m.newRoleChangeLogger(nil, nil)
	for _, p := range postponed {
		a, exists := assignmentOf(m.applied, p.name())
		if !exists || p.Err() != nil {
			m.replicas.resume(p) // it was deleted, or has failed since
			continue
		}
		m.applyRole(a, m.now(), changes)
		if p.Err() == nil && p.Role().Kind != partitionstate.RoleNone {
			m.replicas.resume(p)
			m.reportDirectory(p) // the replica may have been reported as lost
		}
	}
	changes.done(m.applied.Offset())
}

func (m *Manager) makeFollowerOrElected(
	p *Partition, a assignment, kind partitionstate.RoleKind, state partitionstate.LeaderAndISR,
	changes *roleChangeLogger,
) {
	t, start, err := p.awaitRecords(kind, state)
	if !t.applied {
		return
	}
	changes.roleChange(t.was, t.is, p.Positions().End, a)
	if err != nil {
		m.fetchers.forget(p) // a fetch would continue after records that cannot be validated
		m.o.Logger.Error("failed to truncate a log without leader epochs; replication resumes in the next leader epoch",
			"topic", p.topic, "partition", p.id, "cause", p.failedIO(err))
		return
	}
	// After a mere ISR change, the fetcher goes on undisturbed.
	if start.Restart || t.was.Leader != t.is.Leader {
		m.fetchers.follow(p, t.is)
	}
}

// lead becomes leader, or updates the ISR within the current leader epoch. An error stops the partition, unless
// it is transient: then the partition has no role.
func (p *Partition) lead(state partitionstate.LeaderAndISR, a assignment, now time.Time) (t transition, err error) {
	p.roleMu.Lock()
	p.mu.Lock()
	t.was = p.state.Role()
	var start partitionstate.LeaderStart
	start, t.applied = p.state.BecomeLeader(state, p.Positions().End, now)
	t.is = p.state.Role()
	var began epochStart
	// The log of a mirror has only the source's epochs and markers. Its next batch would have a lower epoch than this one.
	if start.NewEpoch && state.Mirror == partitionstate.Writable {
		began, err = p.startEpoch(a)
	}
	// The role is published only once the log has the epoch, so that every request in this role finds it there.
	if t.applied && err == nil {
		p.role.Store(t.is)
		p.advanceLocked(now) // the ISR may have lost its slowest member
	}
	if isTransient(err) {
		p.state.UndoLeaderStart()
		p.role.Store(p.state.Role())
	}
	p.mu.Unlock()
	p.roleMu.Unlock()
	p.recordAborted(began.aborted)
	t.gap = began.gap
	if t.gap != nil {
		p.m.o.Ledger.Record(p.m.o.Logger, events.Entry{Topic: p.topic, Partition: &p.id, Reason: events.OffsetsSkipped, Info: *t.gap})
	}
	if isTransient(err) {
		p.wait.all() // it may have led the previous epoch
		return transition{}, err
	}
	if err != nil {
		p.stop(err)
		return transition{}, err
	}
	if t.applied {
		p.wait.all()
	}
	return t, nil
}

// epochStart is what startEpoch has appended. Its events are recorded once no lock is held.
type epochStart struct {
	aborted []abortedTransaction
	gap     *events.GapInfo // nil if there is none
}

// startEpoch adds the leader epoch of a to the log, aborts the transactions that no coordinator will end, and skips the offsets
// of lost records. The caller holds Manager.applying, roleMu and mu.
func (p *Partition) startEpoch(a assignment) (began epochStart, err error) {
	leaderEpoch := a.state.LeaderEpoch
	gapEnd := p.neededGapEnd(a.state.Gap)
	if _, err := p.log().BecomeLeader(leaderEpoch); err != nil {
		return began, err
	}
	if promotion := promotionOf(p.m.applied, a); promotion != nil {
		began.aborted, err = p.takeOverFromSource(p.m.applied, promotion, leaderEpoch)
		if err != nil {
			return began, err
		}
	}
	ofDeletedTopic, err := p.abortDeletedTransactions(a.state.Undelete, leaderEpoch)
	began.aborted = append(began.aborted, ofDeletedTopic...)
	if err != nil {
		return began, err
	}
	began.gap, err = p.appendGap(gapEnd, leaderEpoch)
	return began, err
}

// awaitRecords enters kind, which is RoleFollower or RoleElected. The role changes even if there is an error.
func (p *Partition) awaitRecords(
	kind partitionstate.RoleKind, state partitionstate.LeaderAndISR,
) (t transition, start partitionstate.FollowerStart, err error) {
	p.roleMu.Lock()
	p.mu.Lock()
	t.was = p.state.Role()
	v := p.log().View()
	latest, known := v.Epochs.Latest()
	if kind == partitionstate.RoleElected {
		start, t.applied = p.state.BecomeElected(state, positionsOf(v), latest.Epoch, known)
	} else {
		start, t.applied = p.state.BecomeFollower(state, positionsOf(v), latest.Epoch, known)
	}
	v.Release()
	t.is = p.state.Role()
	p.mu.Unlock()
	if start.Restart && state.Mirror != partitionstate.Writable {
		// The new leader may have copied other records in the same epoch, from a source that was restored meanwhile.
		p.lastBatch.Store(nil)
		p.sourceEnd.Store(nil) // it may be that of another history by the time this replica leads
	}
	if start.Truncate {
		// Without epochs, records above the high watermark cannot be validated. Truncate before publishing the role,
		// after which a fetcher may append and acknowledge new records.
		err = p.log().TruncateTo(start.FetchOffset, "no leader epoch is known")
	}
	p.role.Store(t.is)
	p.roleMu.Unlock()
	if t.applied {
		p.wait.all() // requests that wait on a former leader must fail now
	}
	return t, start, err
}

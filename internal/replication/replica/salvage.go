package replica

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/storage/fsck"
	"github.com/stelelog/stele/internal/storage/log"
)

// ErrRecordsLost is the error of a consumer's fetch of damaged or missing records that no other replica has.
var ErrRecordsLost = errors.New("the only copy of the records is damaged or missing")

// errSalvaging is a storage error, so that clients retry.
var errSalvaging error = &log.StorageError{Op: "open", Err: errors.New("the log is being salvaged")}

const (
	// salvageWait is how long Salvage waits for each of the controller's two decisions.
	salvageWait = 30 * time.Second
	salvagePoll = 50 * time.Millisecond
)

// isOnlyReplica reports whether no other broker has all records. A replica that is being added cannot get past damage.
func (m *Manager) isOnlyReplica(state *metadata.Partition) bool {
	return !slices.ContainsFunc(state.Replicas, func(id int32) bool {
		isIncomplete := slices.Contains(state.AddingReplicas, id) && !slices.Contains(state.ISR, id)
		return id != m.o.BrokerID && !isIncomplete
	})
}

// unrepaired returns the damage of a replica for which no other copy was found.
func (m *Manager) unrepaired(tp kafka.TopicPartition) (lost []extension.LostOffsets) {
	for _, d := range m.Damaged() {
		if d.Unrepaired && d.Topic == tp.Topic && d.Partition == tp.Partition {
			lost = append(lost, extension.LostOffsets{From: d.From, To: d.To})
		}
	}
	return lost
}

// hasLost reports whether a read has failed because of damage that only an operator can end.
func (p *Partition) hasLost(readErr error) bool {
	if _, isDamage := errors.AsType[*log.CorruptError](readErr); !isDamage {
		return false
	}
	state, exists := p.m.image.Load().Partition(p.topic, p.id)
	return exists && p.m.isOnlyReplica(state) && len(p.m.unrepaired(p.name())) > 0
}

// Salvage runs fsck.Salvage on a partition's only replica, and returns the lost offsets once the replica leads again.
// Without execute, it only returns the known damage. It does nothing if there is none. One replica is salvaged at a time.
//
// The partition is offline meanwhile, and comes back in a new leader epoch. Everything that depends on its records, such
// as a coordinator, therefore loads them again.
func (m *Manager) Salvage(ctx context.Context, tp kafka.TopicPartition, execute bool) ([]extension.LostOffsets, error) {
	a, known, err := m.checkSalvage(tp)
	if err != nil || !execute || len(known) == 0 {
		return known, err
	}
	if err := m.beginSalvage(tp); err != nil {
		return nil, err
	}
	lost, err := m.salvageOffline(ctx, a)
	m.endSalvage(a)
	if err != nil {
		return lost, err
	}
	if len(lost) == 0 {
		// Where Kafka has compacted the log, an empty file in place of a missing one is a valid gap, and is not rewritten.
		lost = known
	}
	isServing := func() bool {
		p := m.hosted(a)
		leads := p != nil && p.Err() == nil && p.Role().Kind == partitionstate.RoleLeader
		return leads && !p.log().Unreadable() && len(m.unrepaired(tp)) == 0
	}
	if !m.awaitForSalvage(ctx, isServing) {
		return lost, errors.New("the records were given up, but the partition is not available yet; run `stele doctor`")
	}
	return lost, nil
}

// checkSalvage returns the known damage of a replica, or why it must not be salvaged.
func (m *Manager) checkSalvage(tp kafka.TopicPartition) (assignment, []extension.LostOffsets, error) {
	a, exists := assignmentOf(m.image.Load(), tp)
	if !exists || !m.isReplica(a.state) {
		return a, nil, fmt.Errorf("broker %d has no such replica", m.o.BrokerID)
	}
	if !m.isOnlyReplica(a.state) {
		return a, nil, errors.New("the partition has other replicas, from which damage is repaired once they run; if " +
			"none has the records, stop one broker at a time and run `stele log salvage` there")
	}
	if known := m.unrepaired(tp); len(known) > 0 {
		return a, known, nil
	}
	p, err := m.Partition(tp.Topic, tp.Partition)
	if log.IsDamagedFlushed(err) || (err == nil && p.log().Unreadable()) {
		err = errors.New("the broker is still looking for another copy of the records; try again in a few seconds")
	}
	return a, nil, err
}

// beginSalvage keeps Apply from opening the log, and Close from closing its directory, until endSalvage.
func (m *Manager) beginSalvage(tp kafka.TopicPartition) error {
	m.applying.Lock()
	defer m.applying.Unlock()
	if m.isClosing() || m.applied == nil {
		return errors.New("the broker is starting or stopping; try again when it runs")
	}
	if m.salvaging != (kafka.TopicPartition{}) {
		return errors.New("the broker is salvaging a partition already; try again when that has ended")
	}
	m.salvaging = tp
	m.stopped.Add(1)
	return nil
}

// salvageOffline has the controller take the replica offline, and rewrites its files.
func (m *Manager) salvageOffline(ctx context.Context, a assignment) (lost []extension.LostOffsets, err error) {
	m.reportLost(a.topic.ID, a.state.ID)
	if !m.awaitForSalvage(ctx, func() bool { return m.dropIfOffline(a) }) {
		return nil, errors.New("nothing was changed, because the controller did not take the partition offline; run " +
			"`stele doctor`, or stop the broker and run `stele log salvage`")
	}
	img := m.image.Load()
	settings := m.o.TopicConfig(img, a.topic.Name).Log
	// The partition has no leader in its present epoch. A mirror has the epochs of its source, and must not add one.
	unusedEpoch := int32(record.NoLeaderEpoch)
	state, exists := img.Partition(a.topic.Name, a.state.ID)
	if exists && state.Leader == metadata.NoLeader && !img.MirroredTopic(a.topic.ID).ReadOnly() {
		unusedEpoch = state.LeaderEpoch
	}
	var remoteEnd int64
	if m.o.Tier != nil {
		// An unreachable store must not prevent a salvage. The lost offsets then keep their epoch, which contradicts nothing.
		if remoteEnd, err = m.o.Tier.RemoteEnd(ctx, kafka.TopicIDPartition{TopicID: a.topic.ID, Partition: a.state.ID}); err != nil {
			unusedEpoch = record.NoLeaderEpoch
		}
	}
	err = m.o.Dirs.Rewrite(a.name(), a.topic.ID, settings, func(fsys vfs.FS, dir string) error {
		losses, err := fsck.SalvageOnlyReplica(fsys, dir, unusedEpoch, remoteEnd, m.now())
		for _, loss := range losses {
			if loss.To > loss.From { // otherwise the invalid bytes held no record
				lost = append(lost, extension.LostOffsets{From: loss.From, To: loss.To, Notes: loss.Notes})
			}
		}
		return err
	})
	return lost, err
}

// dropIfOffline stops the replica if the applied metadata has it offline, and reports whether it does.
func (m *Manager) dropIfOffline(a assignment) bool {
	m.applying.Lock()
	defer m.applying.Unlock()
	state := previousState(m.applied, a)
	if state == nil || state.Leader != metadata.NoLeader || directoryOf(state, m.o.BrokerID) != kafka.DirLost {
		return false
	}
	_ = m.replicas.setOpenError(a.name(), errSalvaging) // the result is the previous error
	if p := m.hosted(a); p != nil {
		changes := m.newRoleChangeLogger(nil, nil)
		m.drop(p, errSalvaging, "the log is being salvaged", changes)
		changes.done(m.applied.Offset())
	}
	return true
}

// endSalvage brings the replica back, whether or not its files were rewritten.
func (m *Manager) endSalvage(salvaged assignment) {
	defer m.stopped.Done()
	m.applying.Lock()
	defer m.applying.Unlock()
	m.salvaging = kafka.TopicPartition{}
	if m.isClosing() {
		return
	}
	if p := m.hosted(salvaged); p != nil {
		m.reportDirectory(p) // it was never dropped, but the controller may yet hear that it is lost
		return
	}
	if _, exists := m.applied.TopicByID(salvaged.topic.ID); !exists {
		// The topic was deleted meanwhile. A new one with its name must not get this log.
		m.discardLog(salvaged.name(), salvaged.topic.ID)
	}
	m.openAgain([]kafka.TopicPartition{salvaged.name()})
}

// awaitForSalvage reports whether done returns true within salvageWait.
func (m *Manager) awaitForSalvage(ctx context.Context, done func() bool) bool {
	ctx, cancel := context.WithTimeout(ctx, salvageWait)
	defer cancel()
	for !done() {
		if m.isClosing() || !sleep(ctx, salvagePoll) {
			return false
		}
	}
	return true
}

package replica

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/storage/log"
)

// assignment is a partition and its topic in the cluster metadata.
type assignment struct {
	topic *metadata.Topic
	state *metadata.Partition
}

func (a assignment) name() kafka.TopicPartition {
	return kafka.TopicPartition{Topic: a.topic.Name, Partition: a.state.ID}
}

// assignmentOf looks a partition up in img.
func assignmentOf(img *metadata.Image, tp kafka.TopicPartition) (a assignment, ok bool) {
	topic, ok := img.Topic(tp.Topic)
	if !ok {
		return assignment{}, false
	}
	state, ok := topic.Partition(tp.Partition)
	return assignment{topic, state}, ok
}

// isReplica reports whether the partition is assigned to this broker.
func (m *Manager) isReplica(state *metadata.Partition) bool {
	return slices.Contains(state.Replicas, m.o.BrokerID)
}

func compareAssignments(a, b assignment) int {
	return cmp.Or(cmp.Compare(a.topic.Name, b.topic.Name), cmp.Compare(a.state.ID, b.state.ID))
}

// Load opens the existing logs and renames those that img does not assign to this broker. Call it once, with the first
// image, before Apply. If a log cannot be opened, requests for its partition fail with the cause. Load returns an error
// only if ctx is done or startup must abort (a partition is in two directories).
func (m *Manager) Load(ctx context.Context, img *metadata.Image) error {
	m.applying.Lock()
	defer m.applying.Unlock()
	m.image.Store(img)
	if self, registered := img.Broker(m.o.BrokerID); registered {
		m.synced.brokerEpoch = self.Epoch
	}
	m.setGrace(img)
	failed, err := m.o.Dirs.Load(ctx, func(tp kafka.TopicPartition, id [16]byte) log.Verdict {
		return m.classifyLog(img, tp, id)
	})
	for tp, why := range failed {
		if a, ok := assignmentOf(img, tp); ok {
			m.recordOpenFailure(a, why)
		}
	}
	if err == nil {
		m.findMovedLogs(img)
		m.limitLoadedLogs(img)
		m.startCleaner(img)
		m.startScrubber(img)
	}
	return err
}

// classifyLog decides whether the log of tp, with the given topic ID, belongs to this broker.
func (m *Manager) classifyLog(img *metadata.Image, tp kafka.TopicPartition, id [16]byte) log.Verdict {
	t, ok := img.Topic(tp.Topic)
	switch {
	case id == [16]byte{}:
		// The directory has no readable topic ID. If the partition is assigned here, its records may be the replica's,
		// so the verdict names the topic. The partition then fails rather than adopt or discard them.
		v := log.Verdict{Reason: "no topic id"}
		if state, found := img.Partition(tp.Topic, tp.Partition); found && m.isReplica(state) {
			v.TopicID = t.ID
		}
		return v
	case !ok || t.ID != id:
		// The topic was deleted while this broker was down, and may have been created again under the same name.
		_, listed := img.DeletedTopics().Get(id)
		listed = listed || renamed(img, id, tp.Topic)
		// After a restore or a quorum recovery, the metadata may be older than this log, which must then not expire.
		settings := m.o.TopicConfig(img, tp.Topic).Log
		return log.Verdict{Reason: "no such topic", Restorable: listed && !settings.Paused(m.now())}
	}
	state, ok := t.Partition(tp.Partition)
	switch {
	case !ok:
		return log.Verdict{Reason: "no such partition"}
	case !m.isReplica(state):
		settings := m.o.TopicConfig(img, tp.Topic).Log
		// After a restore or a quorum recovery, the metadata may be older than this log, which an operator must then judge.
		mayBeOutdated := settings.Paused(m.now())
		canCompare := !mayBeOutdated && m.o.Leader != nil && m.checkTier(img, tp.Topic) == nil
		return log.Verdict{Reason: "not a replica", Moved: canCompare, Config: settings, LastCopy: canCompare}
	}
	// The log of a topic that was deleted may rightly be gone, as on a full disk. Recovery would replace it with a damaged
	// one, which could win the first election after an undelete.
	required := !state.Undeleting() && slices.Contains(slices.Concat(state.ISR, state.ELR, state.LastKnownELR), m.o.BrokerID)
	return log.Verdict{
		Keep: true, Config: m.o.TopicConfig(img, tp.Topic).Log, Unusable: m.checkTier(img, tp.Topic),
		Assigned:    m.o.Directories[directoryOf(state, m.o.BrokerID)],
		Required:    required,
		OnlyReplica: len(state.Replicas) == 1,
		LastCopy:    true, // until findLeadersOfDamaged shows otherwise
	}
}

// Apply creates, deletes and reconfigures logs and changes roles to match img. delta is the change since the last
// applied image; if it is nil or has another base (after a snapshot load), all partitions are examined. A partition
// that fails keeps its error and does not block the others. Apply is called from one goroutine and is a no-op after
// Close.
func (m *Manager) Apply(img *metadata.Image, delta *metadata.Delta) {
	m.applying.Lock()
	defer m.applying.Unlock()
	if m.isClosing() {
		return
	}
	previous := m.applied
	m.applied = img
	m.image.Store(img)
	defer m.caughtUpWith(img)
	changes := m.newRoleChangeLogger(previous, img)
	var changed []assignment
	var scope configScope
	if delta == nil || previous == nil || delta.Base() != previous {
		// Nothing says what has changed since the previous image, so anything may have.
		m.dropVanished(img, changes)
		changed = allAssignments(img)
		scope.all = true
	} else {
		changed = m.changedBy(img, delta, changes)
		changes.recordClusterEvents(m.o.BrokerID, delta, changed)
		scope = reconfigured(delta)
	}
	// Logs are dropped before any is created, because a new topic may have the name of a deleted one.
	m.dropMoved(changed, changes)
	m.reviewMovedLogs(img)
	m.forgetUnopened(img)
	if scope.all || delta.DeletedTopics {
		m.reviewRestorables(img)
	}
	m.createMissing(img, changed)

	if !scope.empty() {
		m.configureBeforeRoles(img, scope)
	}
	now := m.now()
	for _, a := range changed {
		m.applyRole(a, now, changes)
	}
	changes.done(img.Offset())
	m.trackLeaderless(img, changed)
	m.resumeMoves(changed)

	if !scope.empty() {
		m.reconfigure(img, scope)
	}
	if !scope.empty() || len(changed) > 0 {
		m.recordSyncedTopics()
	}
}

// allAssignments returns every partition of the cluster.
func allAssignments(img *metadata.Image) (all []assignment) {
	for _, t := range img.Topics().All() {
		for _, p := range t.Partitions().All() {
			all = append(all, assignment{t, p})
		}
	}
	return all
}

// configureBeforeRoles applies the settings on which the role changes of the same image depend.
func (m *Manager) configureBeforeRoles(img *metadata.Image, scope configScope) {
	if m.o.Fetchers != nil {
		m.fetchers.resize(m.o.Fetchers(img))
	}
	m.stopUnreadableTiers(img)
	m.eachConfig(img, scope, func(p *Partition, c TopicConfig) {
		// Raise min.insync.replicas before applying ISR shrinks. Otherwise the high watermark could advance under the
		// old minimum, past replicas that are now eligible leaders (KIP-966).
		p.raiseMinISR(c.MinISR)
		if c.Tier.Enabled {
			// A new leader must know that the topic is tiered, or it would not wait for the remote tier.
			p.configureLog(c)
		}
	})
}

// changedBy returns the partitions changed by delta and drops those of deleted topics.
func (m *Manager) changedBy(
	img *metadata.Image, delta *metadata.Delta, changes *roleChangeLogger,
) (changed []assignment) {
	var deleted []*Partition
	for id, c := range delta.Topics {
		if c.Removed || renamed(delta.Base(), id, c.Name) {
			deleted = append(deleted, m.hostedOf(delta.Base(), id)...)
		}
		t, ok := img.TopicByID(id)
		if !ok {
			continue
		}
		for number := range c.Partitions {
			if p, ok := t.Partition(number); ok {
				changed = append(changed, assignment{t, p})
			}
		}
	}
	m.dropDeleted(deleted, "topic deleted", changes)
	// The delta is a map. Sorting makes the order of the role changes and of their log lines repeatable.
	slices.SortFunc(changed, compareAssignments)
	return changed
}

// dropVanished removes the hosted partitions that no longer exist in img.
func (m *Manager) dropVanished(img *metadata.Image, changes *roleChangeLogger) {
	var ofDeletedTopics, deleted []*Partition
	for _, p := range m.partitions() {
		t, ok := img.TopicByID(p.topicID)
		if !ok || renamed(img, p.topicID, p.topic) {
			ofDeletedTopics = append(ofDeletedTopics, p)
		} else if _, ok := t.Partition(p.id); !ok {
			deleted = append(deleted, p)
		}
	}
	m.dropDeleted(ofDeletedTopics, "topic deleted", changes)
	m.dropDeleted(deleted, "partition deleted", changes)
}

// hostedOf returns the hosted partitions of a topic that was deleted after the image before.
func (m *Manager) hostedOf(before *metadata.Image, id kafka.UUID) (hosted []*Partition) {
	t, existed := before.TopicByID(id)
	if !existed {
		// It was created and deleted within one delta, so this broker never opened it.
		return nil
	}
	for _, state := range t.Partitions().All() {
		if p := m.hosted(assignment{t, state}); p != nil && p.topicID == id {
			hosted = append(hosted, p)
		}
	}
	return hosted
}

// dropDeleted stops partitions that no longer exist, and disposes of their logs in parallel, because each needs syncs.
func (m *Manager) dropDeleted(deleted []*Partition, cause string, changes *roleChangeLogger) {
	for _, p := range deleted {
		m.drop(p, partitionstate.ErrUnknownTopicOrPartition, cause, changes)
	}
	forEachParallel(deleted, func(p *Partition) { m.discardLog(p.name(), p.topicID) })
}

// drop stops a partition. Pending requests fail with err. The caller disposes of its log.
func (m *Manager) drop(p *Partition, err error, cause string, changes *roleChangeLogger) {
	m.replicas.remove(p)
	m.fetchers.forget(p)
	m.endMove(p, cause)
	m.traffic.leave(p.topic)
	p.stop(err)
	changes.dropped(p, cause)
}

// deleteLog deletes the log of a partition that is no longer hosted.
func (m *Manager) deleteLog(tp kafka.TopicPartition, disposal log.Disposal) {
	m.checkDeletion(tp, m.o.Dirs.Delete(tp, disposal))
}

// checkDeletion handles the result of deleting a log.
func (m *Manager) checkDeletion(tp kafka.TopicPartition, err error) {
	if err == nil {
		return
	}
	m.o.Logger.Error("failed to delete replica", "topic", tp.Topic, "partition", tp.Partition, "error", err)
	if storage, ok := errors.AsType[*log.StorageError](err); ok && storage.Offline {
		m.DirectoryOffline(storage.Dir, storage)
	}
}

// dropMoved removes the replicas that were reassigned to other brokers.
func (m *Manager) dropMoved(changed []assignment, changes *roleChangeLogger) {
	for _, a := range changed {
		p := m.hosted(a)
		if p == nil || m.isReplica(a.state) {
			continue
		}
		// Requests that still wait here tell their clients where the partition has gone.
		moved := &partitionstate.NotLeaderOrFollowerError{
			Topic: p.topic, Partition: p.id,
			Current: partitionstate.LeaderAndEpoch{Leader: a.state.Leader, Epoch: a.state.LeaderEpoch},
		}
		m.drop(p, moved, "reassigned to other brokers", changes)
		m.retire(p)
	}
}

// hosted returns the local replica with a's name, or nil.
func (m *Manager) hosted(a assignment) *Partition { return m.replicas.named(a.name()) }

// createMissing creates the logs of newly assigned partitions in parallel.
func (m *Manager) createMissing(img *metadata.Image, changed []assignment) {
	type placed struct {
		assignment
		place *log.Place
	}
	var all []placed
	kept := sync.OnceValue(m.o.Dirs.Restorables)
	for _, a := range changed {
		if !m.isReplica(a.state) || m.hosted(a) != nil || m.staysClosed(a) || a.name() == m.salvaging {
			continue
		}
		if err := m.checkTier(img, a.topic.Name); err != nil {
			m.recordOpenFailure(a, err)
			continue
		}
		place, err := m.placeLog(a, kept)
		if err != nil {
			m.recordOpenFailure(a, err)
			continue
		}
		m.o.Dirs.PrepareConfig(a.topic.ID, m.o.TopicConfig(img, a.topic.Name).Log) // not safe for concurrent use
		all = append(all, placed{a, place})
	}
	// All logs are written before any is synced, so that the syncs share the file system's metadata writes.
	forEachParallel(all, func(one placed) {
		one.place.Prepare(one.name(), one.topic.ID, m.isNew(one.state))
	})
	forEachParallel(all, func(one placed) {
		if err := m.create(img, one.topic, one.state, one.place); err != nil {
			m.recordOpenFailure(one.assignment, err)
		}
	})
}

// isNew reports whether no log can exist yet: the replica has no directory assignment, or the partition has never
// changed.
func (m *Manager) isNew(state *metadata.Partition) bool {
	return directoryOf(state, m.o.BrokerID) == kafka.DirUnassigned || state.PartitionEpoch == 0
}

// create opens or creates the log of a newly assigned partition. The caller has called Dirs.PrepareConfig.
func (m *Manager) create(img *metadata.Image, t *metadata.Topic, state *metadata.Partition, place *log.Place) error {
	c := m.o.TopicConfig(img, t.Name)
	tp := kafka.TopicPartition{Topic: t.Name, Partition: state.ID}
	failed := m.replicas.openError(tp)
	// Recovery may cut a damaged log short only while another broker is known to lead with the lost records.
	replaceable := failed == errReplaceable && m.ledElsewhere(state)
	place.LastCopy = !replaceable
	l, err := place.Create(tp, t.ID, c.Log, m.isNew(state))
	if err != nil {
		return err
	}
	l.SetConfig(c.Log) // the log may be open already, from before the replica was moved away and back
	p := newPartition(m, t.Name, state.ID, t.ID, l, c.MinISR)
	p.setThrottled(c)
	p.configureTier(c.Tier)
	m.replicas.add(p)
	isAssignedThere := m.o.Directories[directoryOf(state, m.o.BrokerID)] == p.directory()
	// After a failure, an assignment to the LOST directory may still be on its way to the metadata.
	if !isAssignedThere || failed != nil {
		m.reportDirectory(p)
	}
	return nil
}

// logDirFor returns the log directory for a partition, or "" if any may be chosen. It fails if the assigned directory
// is missing while the replica is still electable, because an empty log would then replace committed records. A replica
// that is not electable is replicated from scratch.
func (m *Manager) logDirFor(a assignment) (path string, missing error) {
	assigned := directoryOf(a.state, m.o.BrokerID)
	path, known := m.o.Directories[assigned]
	tp := a.name()
	// A move is reported to the controller before promotion, so the assigned directory may hold only the future
	// replica.
	if known && !m.o.Dirs.HasOrphanedFuture(tp, a.topic.ID) {
		return path, nil
	}
	if len(m.o.Directories) == 0 || m.isNew(a.state) {
		// Directories are not tracked, or there is no earlier log that could be missing.
		return path, nil
	}
	if path, found := m.o.Dirs.Holds(tp); found {
		// The log is in another directory than the metadata says, as after an interrupted move.
		return path, nil
	}
	countedOn := a.state.ISR
	if len(countedOn) == 0 { // the next leader is one of these (KIP-966)
		countedOn = slices.Concat(a.state.ELR, a.state.LastKnownELR)
	}
	if assigned == kafka.DirMigrating || !slices.Contains(countedOn, m.o.BrokerID) {
		// The metadata has never named a directory, or no election relies on this replica's records.
		return "", nil
	}
	return "", &log.StorageError{
		Dir: "with id " + assigned.String(), Op: "open " + tp.String(), Err: partitionstate.ErrDirectoryMissing,
	}
}

// recordOpenFailure logs and stores the error of a log that failed to open. Requests for the partition return it.
func (m *Manager) recordOpenFailure(a assignment, err error) {
	tp := a.name()
	before := m.replicas.setOpenError(tp, err)
	if log.IsFull(err) {
		// retryUnopened tries again every second, so only the first failure is logged, and the replica is not lost.
		if !log.IsFull(before) {
			m.o.Logger.Error("failed to open replica: disk is full; retrying", "topic", a.topic.Name,
				"partition", a.state.ID, "error", err)
		}
		return
	}
	if errors.Is(err, partitionstate.ErrDirectoryMissing) {
		// The assignment is left as it is, so that the log is used again if its directory comes back.
		if !errors.Is(before, partitionstate.ErrDirectoryMissing) {
			m.o.Logger.Warn("replica is offline until another replica leads or you restore its log directory",
				"topic", a.topic.Name, "partition", a.state.ID, "error", err)
		}
		return
	}
	if errors.Is(before, ErrTiered) && directoryOf(a.state, m.o.BrokerID) == kafka.DirLost {
		return // reported already
	}
	m.o.Logger.Error("failed to open replica", "topic", a.topic.Name, "partition", a.state.ID, "error", err)
	// A damaged log may be opened several times, and its damage is one event.
	if !log.IsDamagedFlushed(before) {
		m.recordDamage(tp, err)
	}
	var storage *log.StorageError
	if errors.As(err, &storage) && storage.Offline {
		// The controller hears of the whole directory, which covers this replica.
		m.DirectoryOffline(storage.Dir, storage)
		return
	}
	if m.awaitsSalvage(a.state, err) {
		// No other replica can take over. Without a leader, no broker could tell consumers that records are lost.
		return
	}
	m.reportLost(a.topic.ID, a.state.ID)
}

// retryUnopened retries the partitions that failed to open for a reason that may have passed.
func (m *Manager) retryUnopened() {
	due := m.replicas.unopenedWith(func(err error) bool { return log.IsFull(err) || err == errReplaceable })
	if len(due) == 0 {
		return
	}
	m.applying.Lock()
	defer m.applying.Unlock()
	if m.isClosing() || m.applied == nil {
		// The logs are being closed, or the failures are from Load and the first Apply has not run yet.
		return
	}
	m.openAgain(due)
}

// openAgain opens replicas that are assigned to this broker, and gives them their roles. The caller holds applying.
func (m *Manager) openAgain(due []kafka.TopicPartition) {
	img := m.applied
	var again []assignment
	for _, tp := range due {
		if a, ok := assignmentOf(img, tp); ok {
			again = append(again, a)
		}
	}
	changes := m.newRoleChangeLogger(nil, nil)
	m.createMissing(img, again)
	for _, a := range again {
		m.applyRole(a, m.now(), changes)
	}
	changes.done(img.Offset())
}

// forgetUnopened clears the open errors of partitions that are no longer assigned to this broker.
func (m *Manager) forgetUnopened(img *metadata.Image) {
	m.replicas.forgetOpenErrors(func(tp kafka.TopicPartition) bool {
		state, exists := img.Partition(tp.Topic, tp.Partition)
		return !exists || !m.isReplica(state)
	})
}

// reportLost assigns an unusable replica to the LOST directory, so that the controller treats it as offline (KIP-858).
func (m *Manager) reportLost(topic kafka.UUID, partition int32) {
	m.reporting.Lock()
	defer m.reporting.Unlock()
	if m.o.DirectoryAssigned != nil {
		m.o.DirectoryAssigned(topic, partition, kafka.DirLost)
	}
}

// configScope is the set of topics whose configuration may have changed.
type configScope struct {
	all    bool            // every topic, and the broker's own settings
	topics map[string]bool // unused if all is set
}

func (s configScope) empty() bool { return !s.all && len(s.topics) == 0 }

func (s configScope) includes(topic string) bool { return s.all || s.topics[topic] }

// reconfigured returns the topics whose configuration delta may have changed.
func reconfigured(delta *metadata.Delta) configScope {
	topics := map[string]bool{}
	for r := range delta.Configs {
		switch r.Type {
		case metadata.ResourceBroker:
			return configScope{all: true} // broker defaults affect every topic
		case metadata.ResourceTopic:
			topics[r.Name] = true
		}
	}
	return configScope{topics: topics}
}

// reconfigure applies the configuration of the topics in scope.
func (m *Manager) reconfigure(img *metadata.Image, scope configScope) {
	if scope.all {
		if m.o.Rates != nil {
			m.setRates(m.o.Rates(img))
		}
		m.scrubber.configure(img)
		m.setGrace(img)
		if cleaner := m.cleaner.Load(); cleaner != nil {
			cleaner.SetOptions(m.o.Cleaner(img))
		}
	}
	m.eachConfig(img, scope, func(p *Partition, c TopicConfig) {
		p.configureLog(c)
		p.setMinISR(c.MinISR)
		p.setThrottled(c)
	})
	for _, moved := range m.moved.sorted() {
		if scope.includes(moved.name.Topic) {
			moved.log.SetConfig(m.o.TopicConfig(img, moved.name.Topic).Log) // the cleaner still works on it
		}
	}
}

func (m *Manager) setGrace(img *metadata.Image) {
	if m.o.Grace != nil {
		m.o.Dirs.SetGrace(m.o.Grace(img))
	}
}

// Discarded returns the records that this broker's disks keep for the grace period, newest first.
func (m *Manager) Discarded() []log.Discarded { return m.o.Dirs.Discarded() }

// ReadDiscarded is log.Dirs.ReadDiscarded.
func (m *Manager) ReadDiscarded(read extension.DiscardedRead) ([]byte, error) {
	return m.o.Dirs.ReadDiscarded(read)
}

// CorruptLogStarts returns the paths of the log start offset checkpoints that were set aside as corrupt.
func (m *Manager) CorruptLogStarts() []string { return m.o.Dirs.CorruptLogStarts() }

// DamagedJournals returns the paths of the journal files that were set aside because their replay was incomplete.
func (m *Manager) DamagedJournals() []string { return m.o.Dirs.DamagedJournals() }

// configureLog applies the settings of the log and its remote tier. The caller holds Manager.applying.
func (p *Partition) configureLog(c TopicConfig) {
	p.m.o.Dirs.PrepareConfig(p.topicID, c.Log)
	p.roleMu.RLock() // excludes promotion of a future replica with the old settings
	p.log().SetConfig(c.Log)
	p.roleMu.RUnlock()
	p.configureTier(c.Tier)
}

// eachConfig calls f for the partitions of the topics in scope, with their configurations.
func (m *Manager) eachConfig(img *metadata.Image, scope configScope, f func(*Partition, TopicConfig)) {
	known := map[string]TopicConfig{} // a topic's configuration is computed once for all its partitions
	for _, p := range m.partitions() {
		if !scope.includes(p.topic) {
			continue
		}
		c, ok := known[p.topic]
		if !ok {
			c = m.o.TopicConfig(img, p.topic)
			known[p.topic] = c
		}
		f(p, c)
	}
}

// DirectoryOffline stops every partition in the failed log directory at path and calls Options.DirectoryFailed. It is
// idempotent.
func (m *Manager) DirectoryOffline(path string, cause error) {
	if first := m.failedDirs.add(path); !first {
		// Every log in the directory may report the failure, and MarkOffline below may call back.
		return
	}
	m.o.Dirs.MarkOffline(path, cause)
	var err error = &log.StorageError{Dir: path, Op: "use", Err: cause, Offline: true}
	if storage, ok := errors.AsType[*log.StorageError](cause); ok {
		err = storage // it names the operation that failed
	}
	for _, p := range m.partitions() {
		inDirectory := p.directory() == path
		if mv := m.moveOf(p); mv != nil {
			if inDirectory || mv.dest == path {
				mv.cancel(err) // do not wait: the caller may be the move's own goroutine
			}
		}
		if !inDirectory {
			continue
		}
		m.fetchers.forget(p)
		p.stop(err)
		if state, ok := m.image.Load().Partition(p.topic, p.id); ok {
			if at, known := m.o.Directories[directoryOf(state, m.o.BrokerID)]; known && at != path {
				// A move has not completed. The LOST directory would make the log count as created again when it
				// returns.
				m.reportDirectory(p)
			}
		}
	}
	if m.o.DirectoryFailed != nil {
		m.o.DirectoryFailed(path, cause)
	}
}

func directoryOf(state *metadata.Partition, broker int32) kafka.UUID {
	id, _ := state.Directory(broker)
	return id
}

// proposeISR sends an ISR change to the controller.
func (m *Manager) proposeISR(p *Partition, change partitionstate.AlterPartition) {
	what := "expand"
	if change.Joining < 0 {
		what = "shrink"
	}
	m.o.Logger.Debug("ISR change proposed", "topic", p.topic, "partition", p.id, "change", what,
		"joining", change.Joining,
		"leaving", change.Leaving, "from", p.Role().ISR, "leaderEpoch", change.LeaderEpoch,
		"partitionEpoch", change.PartitionEpoch)
	m.sendISR(p, change)
}

// sendISR sends change, and sends it again for as long as its outcome is unknown.
func (m *Manager) sendISR(p *Partition, change partitionstate.AlterPartition) {
	if m.o.AlterPartition == nil {
		// There is no controller. Without a response the change would stay in flight for good.
		p.alterPartitionDone(change, partitionstate.AlterRejected, partitionstate.LeaderAndISR{})
		return
	}
	done := func(outcome partitionstate.AlterOutcome, returned partitionstate.LeaderAndISR) {
		was, is, reaction := p.alterPartitionDone(change, outcome, returned)
		switch reaction {
		case partitionstate.AlterAdopted:
			// The metadata will show no difference when it arrives, so the change is recorded now.
			m.recordISRChange(p, was, is)
		case partitionstate.AlterRetry:
			time.AfterFunc(partitionstate.AlterPartitionRetry, func() {
				if !m.isClosing() {
					m.sendISR(p, change)
				}
			})
		}
	}
	m.o.AlterPartition(p.topicID, change, done)
}

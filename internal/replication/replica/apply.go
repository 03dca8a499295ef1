package replica

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/storage/log"
)

// assignment is a partition and its topic in the cluster metadata.
type assignment struct {
	topic *metadata.Topic
	state *metadata.Partition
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
	m.setGrace(img)
	failed, err := m.o.Dirs.Load(ctx, func(tp kafka.TopicPartition, id [16]byte) log.Verdict {
		return m.classifyLog(img, tp, id)
	})
	for tp, why := range failed {
		if t, ok := img.Topic(tp.Topic); ok {
			if state, ok := t.Partition(tp.Partition); ok {
				m.recordOpenFailure(assignment{t, state}, why)
			}
		}
	}
	if err == nil {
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
		v := log.Verdict{Reason: "no topic id"}
		if state, found := img.Partition(tp.Topic, tp.Partition); found &&
			slices.Contains(state.Replicas, m.o.BrokerID) {
			v.TopicID = t.ID
		}
		return v
	case !ok || t.ID != id:
		return log.Verdict{Reason: "no such topic"}
	}
	state, ok := t.Partition(tp.Partition)
	switch {
	case !ok:
		return log.Verdict{Reason: "no such partition"}
	case !slices.Contains(state.Replicas, m.o.BrokerID):
		return log.Verdict{Reason: "not a replica"}
	}
	return log.Verdict{
		Keep: true, Config: m.o.TopicConfig(img, tp.Topic).Log, Unusable: m.checkTier(img, tp.Topic),
		Assigned:    m.o.Directories[directoryOf(state, m.o.BrokerID)],
		Required:    slices.Contains(slices.Concat(state.ISR, state.ELR, state.LastKnownELR), m.o.BrokerID),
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
	select {
	case <-m.closing:
		return
	default:
	}
	previous := m.applied
	m.applied = img
	m.image.Store(img)
	changes := &roleChangeLogger{logger: m.o.Logger, events: m.events, before: previous, after: img}
	var changed []assignment
	everything := delta == nil || previous == nil || delta.Base() != previous
	if everything {
		m.dropVanished(img, changes)
		for _, t := range img.Topics().All() {
			for _, p := range t.Partitions().All() {
				changed = append(changed, assignment{t, p})
			}
		}
	} else {
		changed = m.changedBy(img, delta, changes)
		changes.recordClusterEvents(m.o.BrokerID, delta, changed)
	}
	m.dropMoved(changed, changes)
	m.forgetUnopened(img)
	m.createMissing(img, changed)

	var topics map[string]bool
	reconfigure := everything
	if !everything {
		topics, reconfigure = reconfigured(delta)
	}
	if reconfigure && m.o.Fetchers != nil {
		m.fetchers.resize(m.o.Fetchers(img))
	}
	if reconfigure {
		m.stopUnreadableTiers(img)
		// Raise min.insync.replicas before applying ISR shrinks. Otherwise the high watermark could advance under the
		// old minimum, past replicas that are now eligible leaders (KIP-966).
		m.eachConfig(img, topics, func(p *Partition, c TopicConfig) {
			p.raiseMinISR(c.MinISR)
			if c.Tier.Enabled { // a new leader must know that the topic is tiered
				p.configureLog(c)
			}
		})
	}
	now := m.now()
	for _, a := range changed {
		m.applyRole(a, now, changes)
	}
	changes.done(img.Offset())
	m.trackLeaderless(img, changed)
	m.resumeMoves(changed)

	if reconfigure {
		m.reconfigure(img, topics)
	}
}

// changedBy returns the partitions changed by delta and drops those of deleted topics.
func (m *Manager) changedBy(
	img *metadata.Image, delta *metadata.Delta, changes *roleChangeLogger,
) (changed []assignment) {
	for id, c := range delta.Topics {
		if c.Removed {
			m.dropTopic(delta.Base(), id, changes)
			continue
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
	slices.SortFunc(changed, compareAssignments)
	return changed
}

// dropVanished removes the hosted partitions that no longer exist in img.
func (m *Manager) dropVanished(img *metadata.Image, changes *roleChangeLogger) {
	for _, p := range m.partitions() {
		t, ok := img.TopicByID(p.topicID)
		if !ok {
			m.drop(p, core.ErrUnknownTopicOrPartition, "topic deleted", changes)
		} else if _, ok := t.Partition(p.id); !ok {
			m.drop(p, core.ErrUnknownTopicOrPartition, "partition deleted", changes)
		}
	}
}

// dropTopic removes all partitions of a topic that was deleted after the image before.
func (m *Manager) dropTopic(before *metadata.Image, id kafka.UUID, changes *roleChangeLogger) {
	t, existed := before.TopicByID(id)
	if !existed {
		return
	}
	for _, state := range t.Partitions().All() {
		if p := m.hosted(assignment{t, state}); p != nil && p.topicID == id {
			m.drop(p, core.ErrUnknownTopicOrPartition, "topic deleted", changes)
		}
	}
}

// drop stops a partition and deletes its log. Pending requests fail with err.
func (m *Manager) drop(p *Partition, err error, cause string, changes *roleChangeLogger) {
	m.remove(p)
	m.fetchers.forget(p)
	m.endMove(p, cause)
	m.traffic.leave(p.topic)
	p.stop(err)
	changes.dropped(p, cause)
	// The records of a reassigned replica are on other brokers. Those of a deleted topic are nowhere else.
	disposal := log.Delete
	if errors.Is(err, core.ErrUnknownTopicOrPartition) {
		disposal = log.Discard
	}
	if err := m.o.Dirs.Delete(kafka.TopicPartition{Topic: p.topic, Partition: p.id}, disposal); err != nil {
		m.o.Logger.Error("failed to delete replica", "topic", p.topic, "partition", p.id, "error", err)
		_ = p.failedIO(err)
	}
}

// dropMoved removes the replicas that were reassigned to other brokers.
func (m *Manager) dropMoved(changed []assignment, changes *roleChangeLogger) {
	for _, a := range changed {
		p := m.hosted(a)
		if p != nil && !slices.Contains(a.state.Replicas, m.o.BrokerID) {
			m.drop(p, &core.NotLeaderOrFollowerError{Topic: p.topic, Partition: p.id,
				Current: core.LeaderAndEpoch{Leader: a.state.Leader, Epoch: a.state.LeaderEpoch}},
				"reassigned to other brokers", changes)
		}
	}
}

func (m *Manager) hosted(a assignment) *Partition {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.byName[kafka.TopicPartition{Topic: a.topic.Name, Partition: a.state.ID}]
}

// createMissing creates the logs of newly assigned partitions in parallel.
func (m *Manager) createMissing(img *metadata.Image, changed []assignment) {
	type placed struct {
		assignment
		place *log.Place
	}
	var all []placed
	for _, a := range changed {
		if !slices.Contains(a.state.Replicas, m.o.BrokerID) || m.hosted(a) != nil {
			continue
		}
		if m.awaitsLeader(a) {
			continue
		}
		if err := m.checkTier(img, a.topic.Name); err != nil {
			m.recordOpenFailure(a, err)
		} else if path, missing := m.logDirFor(a); missing != nil {
			m.recordOpenFailure(a, missing)
		} else {
			all = append(all, placed{a, m.o.Dirs.Place(path)})
		}
	}
	forEachParallel(all, func(one placed) {
		tp := kafka.TopicPartition{Topic: one.topic.Name, Partition: one.state.ID}
		one.place.Prepare(tp, one.topic.ID, m.isNew(one.state))
	})
	forEachParallel(all, func(one placed) {
		if err := m.create(img, one.topic, one.state, one.place); err != nil {
			m.recordOpenFailure(one.assignment, err)
		}
	})
}

// applyRole makes a partition leader or follower according to the metadata.
func (m *Manager) applyRole(a assignment, now time.Time, changes *roleChangeLogger) {
	p := m.hosted(a)
	if p == nil || p.Err() != nil {
		return
	}
	l := core.LeaderAndISR{Leader: a.state.Leader, LeaderEpoch: a.state.LeaderEpoch,
		PartitionEpoch: a.state.PartitionEpoch,
		Replicas:       a.state.Replicas, ISR: a.state.ISR, ELR: a.state.ELR,
		Recovering: a.state.RecoveryState == metadata.Recovering}
	defer p.tierRoleChanged()
	if slices.Contains(l.ISR, m.o.BrokerID) {
		p.checkpointedHW.Store(core.NoOffset)
	}
	p.synced.current = p.synced.current || l.LeaderEpoch == 0 && p.Positions().End == 0
	if l.Leader == m.o.BrokerID && p.mustAwaitTier(l) {
		waiting := p.awaitsTier(p.Role())
		if !waiting {
			p.beforeElection = changes.before
		}
		p.electedUncleanly.Store(l.Recovering || waiting && p.electedUncleanly.Load())
		p.elected.Store(new(l.LeaderEpoch))
		l.Leader = -1 // until tierReplica.Lead
	} else {
		p.beforeElection, p.behindTier = nil, false
	}
	p.synced.observe(m.o.BrokerID, l)
	if err := p.checkLoadedLog(l); err != nil {
		m.o.Logger.Error("failed to record lost offsets", "topic", p.topic, "partition", p.id, "error", p.failedIO(err))
		return
	}
	if l.Leader == m.o.BrokerID {
		m.fetchers.forget(p)
		was, is, changed, err := p.lead(l, now)
		switch {
		case err != nil:
			m.o.Logger.Error("failed to become leader", "topic", p.topic, "partition", p.id,
				"leaderEpoch", l.LeaderEpoch, "error", err)
			_ = p.failedIO(err)
			m.reportLost(p.topicID, p.id)
		case changed:
			pos := p.Positions()
			if electedUncleanly(changes.before, a) && (was.Kind != core.RoleLeader || was.LeaderEpoch < l.LeaderEpoch) {
				changes.uncleanElection(is, pos)
			}
			changes.roleChange(was, is, pos.End, a)
			m.recordISRChange(p, was, is)
		}
		return
	}
	was, is, start, changed, err := p.follow(l)
	if !changed {
		return
	}
	changes.roleChange(was, is, p.Positions().End, a)
	if err != nil {
		m.fetchers.forget(p) // a fetch would continue after records that cannot be validated
		m.o.Logger.Error("failed to truncate a log without leader epochs; replication resumes in the next leader epoch",
			"topic", p.topic, "partition", p.id, "cause", p.failedIO(err))
		return
	}
	if start.Restart || was.Leader != is.Leader {
		m.fetchers.follow(p, is)
	}
}

// isNew reports whether no log can exist yet: the replica has no directory assignment, or the partition has never
// changed.
func (m *Manager) isNew(state *metadata.Partition) bool {
	return directoryOf(state, m.o.BrokerID) == kafka.DirUnassigned || state.PartitionEpoch == 0
}

// create opens or creates the log of a newly assigned partition.
func (m *Manager) create(img *metadata.Image, t *metadata.Topic, state *metadata.Partition, place *log.Place) error {
	c := m.o.TopicConfig(img, t.Name)
	assigned, _ := state.Directory(m.o.BrokerID)
	tp := kafka.TopicPartition{Topic: t.Name, Partition: state.ID}
	m.mu.RLock()
	failed := m.unopened[tp]
	m.mu.RUnlock()
	place.LastCopy = failed != errReplaceable || !m.ledElsewhere(state)
	l, err := place.Create(tp, t.ID, c.Log, m.isNew(state))
	if err != nil {
		return err
	}
	p := newPartition(m, t.Name, state.ID, t.ID, l, c.MinISR)
	p.setThrottled(c)
	p.configureTier(c.Tier)
	m.add(p)
	for id, path := range m.o.Directories {
		// After a failure, an assignment to the LOST directory may still be on its way to the metadata.
		if path == p.directory() && (id != assigned || failed != nil) && m.o.DirectoryAssigned != nil {
			m.o.DirectoryAssigned(t.ID, state.ID, id)
		}
	}
	return nil
}

// logDirFor returns the log directory for a partition, or "" if any may be chosen. It fails if the assigned directory
// is missing while the replica is still electable, because an empty log would then replace committed records. A replica
// that is not electable is replicated from scratch.
func (m *Manager) logDirFor(a assignment) (path string, missing error) {
	assigned, _ := a.state.Directory(m.o.BrokerID)
	path, known := m.o.Directories[assigned]
	tp := kafka.TopicPartition{Topic: a.topic.Name, Partition: a.state.ID}
	// A move is reported to the controller before promotion, so the assigned directory may hold only the future
	// replica.
	known = known && !m.o.Dirs.HasOrphanedFuture(tp, a.topic.ID)
	if known || len(m.o.Directories) == 0 || assigned == kafka.DirUnassigned || a.state.PartitionEpoch == 0 {
		return path, nil
	}
	if path, found := m.o.Dirs.Holds(tp); found {
		return path, nil
	}
	countedOn := a.state.ISR
	if len(countedOn) == 0 { // the next leader is one of these (KIP-966)
		countedOn = slices.Concat(a.state.ELR, a.state.LastKnownELR)
	}
	if assigned == kafka.DirMigrating || !slices.Contains(countedOn, m.o.BrokerID) {
		return "", nil
	}
	return "", &log.StorageError{
		Dir: "with id " + assigned.String(), Op: "open " + tp.String(), Err: core.ErrDirectoryMissing,
	}
}

// recordOpenFailure logs and stores the error of a log that failed to open. Requests for the partition return it.
func (m *Manager) recordOpenFailure(a assignment, err error) {
	tp := kafka.TopicPartition{Topic: a.topic.Name, Partition: a.state.ID}
	m.mu.Lock()
	before := m.unopened[tp]
	m.unopened[tp] = err
	m.mu.Unlock()
	if log.IsFull(err) {
		if !log.IsFull(before) {
			m.o.Logger.Error("failed to open replica: disk is full; retrying", "topic", a.topic.Name,
				"partition", a.state.ID, "error", err)
		}
		return
	}
	if errors.Is(err, core.ErrDirectoryMissing) {
		if !errors.Is(before, core.ErrDirectoryMissing) {
			m.o.Logger.Warn("replica is offline until another replica leads or you restore its log directory",
				"topic", a.topic.Name, "partition", a.state.ID, "error", err)
		}
		return
	}
	if errors.Is(before, ErrTiered) && directoryOf(a.state, m.o.BrokerID) == kafka.DirLost {
		return // reported already
	}
	m.o.Logger.Error("failed to open replica", "topic", a.topic.Name, "partition", a.state.ID, "error", err)
	if !log.IsDamagedFlushed(before) {
		m.recordDamage(tp, err)
	}
	var storage *log.StorageError
	if errors.As(err, &storage) && storage.Offline {
		m.DirectoryOffline(storage.Dir, storage)
		return
	}
	m.reportLost(a.topic.ID, a.state.ID)
}

// retryUnopened retries the partitions that failed to open for a reason that may have passed.
func (m *Manager) retryUnopened() {
	wait := m.unopenedWith(func(err error) bool { return log.IsFull(err) || err == errReplaceable })
	if len(wait) == 0 {
		return
	}
	m.applying.Lock()
	defer m.applying.Unlock()
	select {
	case <-m.closing:
		return
	default:
	}
	img := m.applied
	if img == nil {
		return
	}
	var again []assignment
	for _, tp := range wait {
		if t, ok := img.Topic(tp.Topic); ok {
			if state, ok := t.Partition(tp.Partition); ok {
				again = append(again, assignment{t, state})
			}
		}
	}
	changes := &roleChangeLogger{logger: m.o.Logger, events: m.events}
	m.createMissing(img, again)
	for _, a := range again {
		m.applyRole(a, m.now(), changes)
	}
	changes.done(img.Offset())
}

// forgetUnopened clears the open errors of partitions that are no longer assigned to this broker.
func (m *Manager) forgetUnopened(img *metadata.Image) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for tp := range m.unopened {
		if state, ok := img.Partition(tp.Topic, tp.Partition); !ok || !slices.Contains(state.Replicas, m.o.BrokerID) {
			delete(m.unopened, tp)
		}
	}
}

// reportLost assigns an unusable replica to the LOST directory, so that the controller treats it as offline (KIP-858).
func (m *Manager) reportLost(topic kafka.UUID, partition int32) {
	if m.o.DirectoryAssigned != nil {
		m.o.DirectoryAssigned(topic, partition, kafka.DirLost)
	}
}

// reconfigured returns the topics whose configuration delta may have changed (nil means all), and whether there are
// any.
func reconfigured(delta *metadata.Delta) (topics map[string]bool, any bool) {
	topics = map[string]bool{}
	for r := range delta.Configs {
		switch r.Type {
		case metadata.ResourceBroker:
			return nil, true // broker defaults affect every topic
		case metadata.ResourceTopic:
			topics[r.Name] = true
		}
	}
	return topics, len(topics) > 0
}

// reconfigure applies the configuration of the given topics, or of all topics if nil.
func (m *Manager) reconfigure(img *metadata.Image, topics map[string]bool) {
	if topics == nil && m.o.Rates != nil {
		m.setRates(m.o.Rates(img))
	}
	if topics == nil {
		m.scrubber.configure(img)
		m.setGrace(img)
	}
	if topics == nil && m.cleaner != nil {
		m.cleaner.SetOptions(m.o.Cleaner(img))
	}
	m.eachConfig(img, topics, func(p *Partition, c TopicConfig) {
		p.configureLog(c)
		p.setMinISR(c.MinISR)
		p.setThrottled(c)
	})
}

func (m *Manager) setGrace(img *metadata.Image) {
	if m.o.Grace != nil {
		m.o.Dirs.SetGrace(m.o.Grace(img))
	}
}

// Discarded returns the records that this broker's disks keep for the grace period, newest first.
func (m *Manager) Discarded() []log.Discarded { return m.o.Dirs.Discarded() }

// configureLog applies the settings of the log and its remote tier.
func (p *Partition) configureLog(c TopicConfig) {
	p.roleMu.RLock() // excludes promotion of a future replica with the old settings
	p.log().SetConfig(c.Log)
	p.roleMu.RUnlock()
	p.configureTier(c.Tier)
}

// eachConfig calls f for the partitions of topics, nil for all, with their configurations.
func (m *Manager) eachConfig(img *metadata.Image, topics map[string]bool, f func(*Partition, TopicConfig)) {
	known := map[string]TopicConfig{}
	for _, p := range m.partitions() {
		if topics != nil && !topics[p.topic] {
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
	m.failedMu.Lock()
	known := m.failedDirs[path]
	m.failedDirs[path] = true
	m.failedMu.Unlock()
	if known {
		return
	}
	m.o.Dirs.MarkOffline(path, cause)
	var err error = &log.StorageError{Dir: path, Op: "use", Err: cause, Offline: true}
	if storage := (*log.StorageError)(nil); errors.As(cause, &storage) {
		err = storage
	}
	for _, p := range m.partitions() {
		if mv := m.moveOf(p); mv != nil && (mv.dest == path || p.directory() == path) {
			mv.cancel(err) // do not wait: the caller may be the move's own goroutine
		}
		if p.directory() != path {
			continue
		}
		m.fetchers.forget(p)
		p.stop(err)
		if state, ok := m.image.Load().Partition(p.topic, p.id); ok {
			if at, known := m.o.Directories[directoryOf(state, m.o.BrokerID)]; known && at != path {
				// A move has not completed. The LOST directory would make the log count as created again when it returns.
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
func (m *Manager) proposeISR(p *Partition, change core.AlterPartition) {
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

func (m *Manager) sendISR(p *Partition, change core.AlterPartition) {
	if m.o.AlterPartition == nil {
		p.alterPartitionDone(change, core.AlterRejected, core.LeaderAndISR{})
		return
	}
	m.o.AlterPartition(p.topicID, change, func(outcome core.AlterOutcome, returned core.LeaderAndISR) {
		was, is, reaction := p.alterPartitionDone(change, outcome, returned)
		switch reaction {
		case core.AlterAdopted:
			m.recordISRChange(p, was, is)
		case core.AlterRetry:
			time.AfterFunc(core.AlterPartitionRetry, func() {
				select {
				case <-m.closing:
				default:
					m.sendISR(p, change)
				}
			})
		}
	})
}

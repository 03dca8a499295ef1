package cluster

import (
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/storage/tier"
	"github.com/stelelog/stele/test/sim/oracle"
)

// This file checks the continuous backup while the cluster runs. restore_test.go restores it.

// chooseBackup turns backup on for about 45% of the seeds. It has random numbers of its own, so that the other choices
// of a seed do not depend on it.
func (s *scenario) chooseBackup() {
	rng := rand.New(rand.NewPCG(s.seed, 0xbac0))
	if rng.IntN(100) >= 45 {
		return
	}
	s.backup = pick(rng, 5*time.Second, 10*time.Second, 20*time.Second)
	if !s.tiering {
		s.settings = append(s.settings, storeSettings...)
	}
	s.settings = append(s.settings, fmt.Sprint("remote.log.backup.interval.ms=", s.backup.Milliseconds()))
	switch {
	case !s.lossless:
	case rng.IntN(100) < 60:
		s.disaster = restored
	case s.disaster == "":
		s.disaster = pick(rng, allRolledBack, cloned)
	}
}

// maybeFailBackupStore adds the faults of the store to a scenario that uses it only for backup. It draws from rng, so
// that the other faults of a seed do not depend on it.
func (p *planner) maybeFailBackupStore(rng *rand.Rand) {
	if p.backup == 0 || p.tiering {
		return
	}
	usual := p.rng
	p.rng = rng
	defer func() { p.rng = usual }()
	switch n := rng.IntN(100); {
	case n < 10:
		p.breakStore()
	case n < 14 && p.lossless:
		p.damageManifest()
	}
}

// backsUp reports whether a partition is backed up.
func (w *world) backsUp(p *partitionState) bool { return w.backup > 0 && p.topic.kind != nil }

// acknowledgement is a record that a producer knows to be committed since a time.
type acknowledgement struct {
	offset int64
	id     uint64
	epoch  int32 // a leader epoch in or after which it was committed
	at     time.Time
}

// expectInBackup registers records that were acknowledged with acks=all just now.
func (w *world) expectInBackup(topic kafka.UUID, partition, since int32, base int64, ids ...uint64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	p := w.partition(topic, partition)
	if p == nil || !w.backsUp(p) {
		return
	}
	l := w.remote.log(p)
	for i, id := range ids {
		l.acknowledged = append(l.acknowledged, acknowledgement{base + int64(i), id, since, time.Now()})
	}
}

// skewPeriod is a time in which the clock of a process was ahead by a duration. until is zero while that lasts.
type skewPeriod struct {
	l           *process
	from, until time.Time
	by          time.Duration
}

// noteSkew records that the clock of a process has a new offset. The caller holds world.mu.
func (w *world) noteSkew(l *process) {
	for i, period := range w.skews {
		if period.l == l && period.until.IsZero() {
			w.skews[i].until = time.Now()
		}
	}
	w.skews = append(w.skews, skewPeriod{l: l, from: time.Now(), by: time.Duration(l.skew.Load())})
}

// usualMetadataAge bounds the age of the metadata of a broker that is in contact with the controller.
const usualMetadataAge = 15 * time.Second

// trueTime returns the earliest time at which the clock of a process can have shown point (Unix ms). With nil, it
// considers all processes. The caller holds world.mu.
func (w *world) trueTime(l *process, point int64) time.Time {
	shown := time.UnixMilli(point)
	earliest := shown
	for _, period := range w.skews {
		at := shown.Add(-period.by)
		// A broker subtracts the age of its metadata from its clock, which can lead to a time before the step.
		inPeriod := at.After(period.from.Add(-usualMetadataAge)) && !at.After(cmp.Or(period.until, time.Now()))
		if (l == nil || l == period.l) && inPeriod && at.Before(earliest) {
			earliest = at
		}
	}
	return earliest
}

// checkRecoveryPoint checks that the store has every record that was acknowledged before a recovery point, which the
// process by has stated. The caller holds world.mu.
func (r *remoteTier) checkRecoveryPoint(p *partitionState, by *process, point int64) error {
	l := r.log(p)
	reached, inherited := l.points[point] // a leader repeats what an earlier one has written, by that one's clock
	if !inherited {
		reached = r.w.trueTime(by, point)
		l.points[point] = reached
	}
	r.w.coverage.hit("backup: recovery points checked")
	start := l.manifest.LogStart
	if owner := p.leaders[l.manifest.Owner.LeaderEpoch]; int(owner) != by.h.id {
		// A leader that has not heard of its successor speaks of its own log. What it has deleted is not due in the store,
		// even if it has come back with the successor.
		start = max(start, l.expiredBelow)
	}
	losses := r.w.newJudge(p)
	var excused []acknowledgement
	for _, a := range l.acknowledged {
		if !a.at.Before(reached) {
			break
		}
		record := oracle.Sought{Offset: a.offset, ID: a.id}
		// checkCompactedCopy judges what is missing below the end of a compacted copy.
		maybeSuperseded := r.w.compacts(p) && a.offset < l.manifest.End()
		if a.offset < start || maybeSuperseded || r.factsOf(p).HeldSince(record, time.Now()) {
			continue
		}
		if err := losses.judgeLoss(record, a.epoch); err != nil {
			return fmt.Errorf("the recovery point is %s, but the store, which ends at %d, lacks record %x of offset %d, "+
				"acknowledged at %s: %w", reached.Sub(r.w.lines.began), l.manifest.End(), a.id, a.offset,
				a.at.Sub(r.w.lines.began), err)
		}
		excused = append(excused, a)
	}
	l.acknowledged = slices.DeleteFunc(l.acknowledged, func(a acknowledgement) bool { return slices.Contains(excused, a) })
	return nil
}

// checkBackup checks the manifest of a backed-up partition that the process by has just committed. The caller holds
// world.mu.
func (r *remoteTier) checkBackup(p *partitionState, by *process, entries []tier.Entry) error {
	m := r.log(p).manifest
	deletedBelow := r.w.deletedBelow(p)
	if !r.w.tiers(p) && m.LogStart > deletedBelow {
		return fmt.Errorf("the backup starts at %d, but records were deleted only up to %d", m.LogStart, deletedBelow)
	}
	if r.w.compacts(p) {
		if err := r.checkCompactedCopy(p, entries); err != nil {
			return fmt.Errorf("the compacted copy up to offset %d: %w", m.End(), err)
		}
	}
	if m.CompleteAt == 0 {
		return nil
	}
	return r.checkRecoveryPoint(p, by, m.CompleteAt)
}

// deletedBelow returns the highest offset of any DeleteRecords request for a partition. The caller holds world.mu.
func (w *world) deletedBelow(p *partitionState) (offset int64) {
	for _, d := range w.deletions[topicPartition{p.topic.name, p.id}] {
		offset = max(offset, d.before)
	}
	return offset
}

// checkCompactedCopy checks what read_committed would return after a restore of the entries.
func (r *remoteTier) checkCompactedCopy(p *partitionState, entries []tier.Entry) error {
	l := r.log(p)
	if slices.Equal(entries, l.entries) {
		return nil
	}
	if len(l.entries) > 0 && len(entries) > 0 && entries[0].Object != l.entries[0].Object {
		r.w.coverage.hit("backup: compacted copies rewritten")
	}
	records, err := r.committedRecords(p, entries)
	if err != nil {
		return err
	}
	l.entries, l.latest = entries, latestByKey(records)
	if !r.w.lossless {
		return nil // the history does not tell what the log has lost; see backupBehind
	}
	for _, one := range records {
		if err := r.w.history.checkVisible(one.id, one.offset); err != nil {
			return err
		}
	}
	return r.w.history.checkKeysBelow(l.manifest.End(), l.latest)
}

// committedRecords returns the records of the entries, without those of aborted transactions.
func (r *remoteTier) committedRecords(p *partitionState, entries []tier.Entry) (all []visible, err error) {
	id, l := kafka.TopicIDPartition{TopicID: p.topic.id, Partition: p.id}, r.log(p)
	open := map[int64][]visible{} // by producer
	for _, e := range slices.DeleteFunc(slices.Clone(entries), tier.Entry.Lost) {
		err := oracle.ReadBatches(l.batches[e.Object], true, func(b *oracle.Batch) error {
			for _, one := range b.Records {
				record := visible{one.Offset, one.ID, string(one.Key), one.Value == nil}
				switch {
				case one.Offset < e.Start || one.Offset >= e.End:
				case b.Control && binary.BigEndian.Uint16(one.Key[2:]) == 0:
					delete(open, b.Producer)
				case b.Control:
					all = append(all, open[b.Producer]...)
					delete(open, b.Producer)
				case b.Transactional:
					open[b.Producer] = append(open[b.Producer], record)
				default:
					all = append(all, record)
				}
			}
			return nil
		})
		if err != nil {
			return nil, err
		}
	}
	outcomes, err := r.bucket.OpenTransactions(context.Background(), id, l.manifest, l.manifest.End())
	for _, t := range outcomes {
		if t.Committed {
			all = append(all, open[t.ProducerID]...)
		}
		delete(open, t.ProducerID)
	}
	if err == nil && len(open) > 0 {
		err = fmt.Errorf("these transactions have neither a marker nor an outcome, by producer: %+v", open)
	}
	slices.SortFunc(all, func(a, b visible) int { return cmp.Compare(a.offset, b.offset) })
	return all, err
}

// checkKeysBelow is checkKeys for a copy of the compacted topic that ends at an offset, while the outcomes of some writes
// are still unknown.
func (h *history) checkKeysBelow(end int64, latest []visible) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	last, mayBeDeletedAt := map[string]*write{}, map[string]int64{}
	for _, w := range h.writes {
		if w.key == "" || w.offset >= end || (w.txn != nil && !w.txn.mayCommit) {
			continue
		}
		acknowledged := w.offset >= 0
		if w.tombstone && acknowledged {
			mayBeDeletedAt[w.key] = max(mayBeDeletedAt[w.key], w.offset)
		} else if w.tombstone {
			mayBeDeletedAt[w.key] = end
		}
		committed := acknowledged && (w.txn == nil || w.txn.committed)
		if committed && (last[w.key] == nil || last[w.key].offset < w.offset) {
			last[w.key] = w
		}
	}
	for _, r := range latest {
		if w := last[r.key]; w != nil && w.offset > r.offset {
			return fmt.Errorf("%s has its value of offset %d, but offset %d replaced it (tombstone: %v)", r.key,
				r.offset, w.offset, w.tombstone)
		}
		delete(last, r.key)
	}
	for _, key := range slices.Sorted(maps.Keys(last)) {
		if w := last[key]; !w.tombstone && mayBeDeletedAt[key] <= w.offset {
			return fmt.Errorf("P5: %s has lost its value %x at offset %d", key, w.id, w.offset)
		}
	}
	return nil
}

// reports returns what the process says about the partitions that it leads.
func (l *process) reports() []tier.PartitionReport {
	if l == nil || !l.ready.Load() {
		return nil
	}
	return l.node.Load().Tier().Report(func(string) bool { return true })
}

// watchRecoveryPoints checks the recovery points that a host reports, until the load ends.
func (r *remoteTier) watchRecoveryPoints(h *host) {
	w := r.w
	for sleep(w.load, time.Second) {
		l := h.now()
		for _, report := range l.reports() {
			// A report has no topic ID, and the node may not have heard yet that the name belongs to a new topic.
			topic, exists := l.node.Load().Image().Topic(report.Topic)
			if !exists || report.RecoveryPoint < 0 {
				continue
			}
			w.mu.Lock()
			if p := w.partition(topic.ID, report.Partition); p != nil && !p.topic.deleted {
				if err := r.checkRecoveryPoint(p, l, report.RecoveryPoint); err != nil {
					w.failLocked(fmt.Errorf("report of node %d on %s: %w", h.id, p, err))
				}
			}
			w.mu.Unlock()
		}
	}
}

// backupBehind describes how the backup of a cluster at rest falls short, or returns "".
func (w *world) backupBehind() string {
	for _, h := range w.hosts {
		manager := h.node().Tier()
		if problems := manager.Problems(func(string) bool { return true }); len(problems) > 0 {
			return fmt.Sprintf("node %d has problems with the store: %+v", h.id, problems)
		}
		if manager.SnapshotOverdue() {
			return fmt.Sprintf("the cluster snapshot of node %d is overdue", h.id)
		}
		for _, report := range h.now().reports() {
			partitions := w.partitionsOf(report.Topic)
			if int(report.Partition) >= len(partitions) {
				return fmt.Sprintf("node %d reports an unknown partition: %+v", h.id, report)
			}
			if why := w.copyBehind(h, partitions[report.Partition], report); why != "" {
				return fmt.Sprintf("the backup %s: %+v", why, report)
			}
		}
	}
	return ""
}

// copyBehind is backupBehind for one partition and its leader.
func (w *world) copyBehind(leader *host, p *partitionState, report tier.PartitionReport) string {
	one := w.replicaAt(leader.id, p.topic.id, p.id)
	if one == nil {
		return "has no leader"
	}
	pos := one.Positions()
	w.mu.Lock()
	m, latest := w.remote.log(p).manifest, w.remote.log(p).latest
	w.mu.Unlock()
	// A transaction whose marker was lost stays open, and no recovery point can pass it.
	hanging := pos.LastStable < pos.End
	// If the backup has records of that transaction, a rewrite would remove them, so it waits for an operator's abort.
	rewriteWaits := hanging && pos.LastStable < m.End() && report.WaitsForTransaction
	switch {
	case m.End() < pos.LastStable || m.LogStart < pos.LogStart || (m.Outdated && !rewriteWaits):
		return fmt.Sprintf("has offsets %d to %d of %+v, and is outdated: %v", m.LogStart, m.End(), pos, m.Outdated)
	case hanging:
		return ""
	case report.Overdue || report.RecoveryPoint < 0:
		return "is overdue"
	case !w.compacts(p):
		return ""
	}
	if local := leader.sizeOf(p); m.Size() > 2*local {
		return fmt.Sprintf("has %d bytes for a compacted log of %d", m.Size(), local)
	}
	records, err := readCommitted(leader, p)
	if records = latestByKey(records); err != nil || !slices.Equal(records, latest) {
		return fmt.Sprintf("alone has %+v, and the leader alone %+v (error %v)", without(latest, records),
			without(records, latest), err)
	}
	return ""
}

// sizeOf returns the size of the host's replica in bytes.
func (h *host) sizeOf(p *partitionState) (size int64) {
	for _, dir := range h.node().Replicas().DescribeLogDirs() {
		for _, r := range dir.Replicas {
			if r.Topic == p.topic.name && r.Partition == p.id {
				size = max(size, r.Size)
			}
		}
	}
	return size
}

// checkProduceIgnoresStore replaces a leader of a healthy cluster under load while every request to the store hangs. The
// new leader of a partition that is not tiered must commit records all the same.
func (w *world) checkProduceIgnoresStore() error {
	const outage = 20 * time.Second
	time.Sleep(3 * time.Second) // until the producers are writing
	w.check(false)
	for _, h := range w.hosts {
		w.remote.setFault(h.id, &storeFault{kind: storeHangs, percent: 100}, outage)
	}
	deadline, p := time.Now().Add(outage), w.partitionsOf(w.kinds[orders].name)[0]
	_, old := w.replicasOf(p.topic.name, p.id)
	w.lines.logf("fault: the store hangs and node %d stops, in a healthy cluster", old)
	w.hosts[old-1].stop(time.Second)
	stopped := time.Now()
	err := within(time.Until(deadline), func() error {
		w.mu.Lock()
		defer w.mu.Unlock()
		if all := w.remote.log(p).acknowledged; len(all) == 0 || all[len(all)-1].at.Before(stopped.Add(time.Second)) {
			return fmt.Errorf("%s has acknowledged no record while the store hung, although it is not tiered", p)
		}
		return nil
	})
	if err == nil {
		w.coverage.hit("backup: a new leader did not wait for the store")
	}
	return err
}

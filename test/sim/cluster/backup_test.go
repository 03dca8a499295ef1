package cluster

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/storage/tier"
	"github.com/stelelog/stele/test/sim/oracle"
)

// This file checks the continuous backup while the cluster runs. point_test.go checks its restore points, and
// restore_test.go restores one.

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
	s.shortHistory = rng.IntN(100) < 30
	if s.shortHistory {
		s.settings = append(s.settings, fmt.Sprint("remote.log.backup.retention.ms=", pick(rng, 0, 30_000)))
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

// backsUp reports whether a partition of the clients is backed up.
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

// checkBackup checks the manifest of a backed-up partition that has just been committed. The caller holds world.mu.
func (r *remoteTier) checkBackup(p *partitionState, entries []tier.Entry) error {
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
	return nil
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
	if slices.ContainsFunc(entries, isMissing) {
		// See uploadArrivedLate. A restore of this copy fails, so it has no values to check, and must not be continued.
		if !l.manifest.Outdated {
			return errors.New("it has missing offsets, and is not marked to be uploaded again")
		}
		return nil
	}
	if len(l.entries) > 0 && len(entries) > 0 && entries[0].Object != l.entries[0].Object {
		r.w.coverage.hit("backup: compacted copies rewritten")
	}
	latest, err := r.checkValues(p, entries, l.manifest.End())
	l.entries, l.latest = entries, latest
	return err
}

// checkValues checks the entries of the compacted topic up to an offset, and returns the latest record of each key.
func (r *remoteTier) checkValues(p *partitionState, entries []tier.Entry, end int64) ([]visible, error) {
	records, undecided, err := r.committedRecords(p, entries)
	if err != nil {
		return nil, err
	}
	latest := latestByKey(records)
	if !r.w.lossless {
		return latest, nil // the history does not tell what the log has lost; see backupBehind
	}
	for _, one := range records {
		if err := r.w.history.checkVisible(one.id, one.offset); err != nil {
			return nil, err
		}
	}
	// A restore may abort an open transaction, so the copy must still have the values that it replaces.
	return latest, r.w.history.checkKeysBelow(end, latest, func(w *write) bool { return undecided[w.id] })
}

// eachRecord calls visit for the records of the entries.
func (r *remoteTier) eachRecord(p *partitionState, entries []tier.Entry, visit func(*oracle.Batch, oracle.Record) error) error {
	for _, e := range entries {
		if e.Lost() {
			continue
		}
		raw, known := r.log(p).batches[e.Object]
		if !known {
			return fmt.Errorf("no manifest has ever had %+v", e)
		}
		err := oracle.ReadBatches(raw, p.topic.kind != nil, func(b *oracle.Batch) error {
			for _, one := range b.Records {
				if one.Offset < e.Start || one.Offset >= e.End {
					continue
				}
				if err := visit(b, one); err != nil {
					return err
				}
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// committedRecords returns the records of the entries, without those of transactions that are aborted or have no marker.
// undecided has the IDs of the records without a marker.
func (r *remoteTier) committedRecords(
	p *partitionState, entries []tier.Entry,
) (all []visible, undecided map[uint64]bool, err error) {
	open := map[int64][]visible{} // by producer
	err = r.eachRecord(p, entries, func(b *oracle.Batch, one oracle.Record) error {
		record := visible{one.Offset, one.ID, string(one.Key), one.Value == nil}
		switch {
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
		return nil
	})
	undecided = map[uint64]bool{}
	for _, records := range open {
		for _, one := range records {
			undecided[one.id] = true
		}
	}
	slices.SortFunc(all, func(a, b visible) int { return cmp.Compare(a.offset, b.offset) })
	return all, undecided, err
}

// checkKeysBelow is checkKeys for a copy of the compacted topic that ends at an offset, while the outcomes of some writes
// are still unknown. mayBeOpen selects the transactional writes whose commit may have come after the copy.
func (h *history) checkKeysBelow(end int64, latest []visible, mayBeOpen func(*write) bool) error {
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
		committed := acknowledged && (w.txn == nil || (w.txn.committed && !mayBeOpen(w)))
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
func (l *process) reports() []extension.TierPartition {
	if l == nil || !l.ready.Load() {
		return nil
	}
	return l.node.Load().Tier().Report(func(string) bool { return true })
}

// backupBehind describes how the backup of a cluster at rest falls short, or returns "". committing is as in notConverged.
func (w *world) backupBehind(committing bool) string {
	for _, h := range w.hosts {
		manager := h.node().Tier()
		if problems := manager.Problems(func(string) bool { return true }); len(problems) > 0 {
			return fmt.Sprintf("node %d has problems with the store: %+v", h.id, problems)
		}
		if status := h.node().RestorePoints().Status(); status.Overdue || status.RecoveryPoint < 0 || status.Obstacle != "" {
			return fmt.Sprintf("node %d knows no recent complete restore point: %+v", h.id, status)
		}
		for _, report := range h.now().reports() {
			if committing && report.Topic == offsetsTopic {
				continue
			}
			partitions := w.partitionsOf(report.Topic)
			if int(report.Partition) >= len(partitions) {
				return fmt.Sprintf("node %d reports an unknown partition: %+v", h.id, report)
			}
			if why := w.copyBehind(h, partitions[report.Partition]); why != "" {
				return fmt.Sprintf("the backup %s: %+v", why, report)
			}
		}
	}
	return ""
}

// copyBehind is backupBehind for one partition and its leader.
func (w *world) copyBehind(leader *host, p *partitionState) string {
	one := w.replicaAt(leader.id, p.topic.id, p.id)
	if one == nil {
		return "has no leader"
	}
	pos := one.Positions()
	w.mu.Lock()
	m, latest := w.remote.log(p).manifest, w.remote.log(p).latest
	w.mu.Unlock()
	if m.End() < pos.HighWatermark || m.LogStart < pos.LogStart || m.Outdated {
		return fmt.Sprintf("has offsets %d to %d of %+v, and is outdated: %v", m.LogStart, m.End(), pos, m.Outdated)
	}
	// A transaction whose marker was lost stays open, and hides the leader's later records from read_committed.
	hanging := pos.LastStable < pos.End
	if !w.compacts(p) || !w.backsUp(p) || w.coverage.excuseIf(hanging, transactionHangs) {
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

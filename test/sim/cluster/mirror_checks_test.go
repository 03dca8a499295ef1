//go:build !race

package cluster

import (
	"cmp"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/test/sim/oracle"
)

// This file has the checks of TestMirrorSim that compare the two clusters.

// allPartitions returns the partitions of the topics that clients write, in a fixed order.
func (w *world) allPartitions() (all []*partitionState) {
	for _, k := range w.kinds {
		all = append(all, w.partitionsOf(k.name)...)
	}
	return all
}

// twinOf returns the partition that has the topic ID and number of one in the other cluster, or nil.
func (w *world) twinOf(p *partitionState) *partitionState {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.partition(p.topic.id, p.id)
}

// leaderOf returns the leader's replica of a partition. The cluster must have converged.
func (w *world) leaderOf(p *partitionState) *replica.Partition {
	_, leader := w.replicasOf(p.topic.name, p.id)
	return w.replicaAt(int(leader), p.topic.id, p.id)
}

// logged is a record or a transaction marker in a log. The checksum stands for all bytes of its batch.
type logged struct {
	entry
	producer int64
}

// logContent is a part of a log: its records from the offset start on.
type logContent struct {
	start   int64
	records []logged
}

// readLeader reads the whole log of a partition's leader. The cluster must have converged.
func (w *world) readLeader(p *partitionState) (logContent, error) {
	leader := w.leaderOf(p)
	content := logContent{start: leader.Positions().LogStart}
	for next := content.start; ; {
		raw, err := leader.ReadLog(next, make([]byte, 0, 64<<10))
		if err != nil || len(raw) == 0 {
			return content, err
		}
		err = oracle.ReadBatches(raw, true, func(b *oracle.Batch) error {
			for _, r := range b.Records {
				if r.Offset >= content.start {
					e := entry{offset: r.Offset, id: r.ID, crc: b.CRC, epoch: b.Epoch, control: b.Control}
					content.records = append(content.records, logged{e, b.Producer})
				}
			}
			next = b.Last + 1
			return nil
		})
		if err != nil {
			return content, err
		}
	}
}

// splitAt returns the records below an offset, and the others.
func (c logContent) splitAt(offset int64) (below, rest logContent) {
	i, _ := slices.BinarySearchFunc(c.records, offset, func(r logged, o int64) int { return cmp.Compare(r.offset, o) })
	return logContent{c.start, c.records[:i]}, logContent{max(c.start, offset), c.records[i:]}
}

// sameRecords compares two logs from the later of their start offsets on.
func sameRecords(atSource, atTarget logContent) error {
	_, want := atSource.splitAt(atTarget.start)
	_, got := atTarget.splitAt(atSource.start)
	for i := range min(len(got.records), len(want.records)) {
		if got.records[i] != want.records[i] {
			return fmt.Errorf("P4: the mirror has %+v, and the source %+v", got.records[i], want.records[i])
		}
	}
	if len(got.records) != len(want.records) {
		return fmt.Errorf("the mirror has %d records from offset %d on, and the source %d", len(got.records), got.start,
			len(want.records))
	}
	return nil
}

// checkAcrossClusters checks everything that any replica of either cluster has ever been seen to hold.
func (s *sites) checkAcrossClusters() error {
	for _, p := range s.source.allPartitions() {
		twin := s.target.twinOf(p)
		if twin == nil {
			continue
		}
		if err := s.checkEpochsDiffer(p, twin); err != nil {
			return err
		}
	}
	for at, inTarget := range s.target.checker.truth {
		twin := s.source.twinOf(at.partition)
		inSource, both := s.source.checker.truth[recordKey{twin, at.offset, at.epoch}]
		knowsPredecessors := !inSource.begins && !inTarget.begins
		switch {
		case !both:
		case inSource.id != inTarget.id || inSource.crc != inTarget.crc:
			return fmt.Errorf("P4: offset %d of epoch %d of %s holds %+v in one cluster and %+v in the other", at.offset,
				at.epoch, twin, inSource, inTarget)
		case knowsPredecessors && inSource.beforeIn != inTarget.beforeIn:
			return fmt.Errorf("P4: offset %d of epoch %d of %s follows epoch %d in one cluster and %d in the other",
				at.offset, at.epoch, twin, inSource.beforeIn, inTarget.beforeIn)
		}
	}
	return nil
}

// checkEpochsDiffer requires that no leader epoch of a partition has had a leader in both clusters.
func (s *sites) checkEpochsDiffer(p, twin *partitionState) error {
	s.source.mu.Lock()
	defer s.source.mu.Unlock()
	s.target.mu.Lock()
	defer s.target.mu.Unlock()
	for epoch, leader := range p.leaders {
		if other, both := twin.leaders[epoch]; both && leader >= 0 && other >= 0 {
			return fmt.Errorf("P3: %s has a leader in both clusters in epoch %d", p, epoch)
		}
	}
	return nil
}

// forgetPromisesFrom allows a failback to truncate the acknowledged records of a partition from an offset on.
func (w *world) forgetPromisesFrom(p *partitionState, offset int64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	p.evidence = slices.DeleteFunc(p.evidence, func(e evidence) bool { return e.offset >= offset })
	p.frontier = nil
	// As after an unclean election, the log start offset may move back, and deletions no longer apply.
	p.uncleanIn = append(p.uncleanIn, p.leaderEpoch+1)
}

// discardedRecords returns the IDs of a partition's records in the directories that are kept for inspection.
func (w *world) discardedRecords(p *partitionState) map[uint64]bool {
	var reader oracle.Reader
	ids := map[uint64]bool{}
	for _, h := range w.hosts {
		h.mu.Lock()
		disks := h.disks
		h.mu.Unlock()
		for _, dir := range oracle.LogDirs {
			entries, _ := disks.ReadDir(dir) // an empty disk has none
			for _, e := range entries {
				if !strings.HasPrefix(e.Name(), p.String()+".") || !strings.HasSuffix(e.Name(), "-delete") {
					continue
				}
				reader.Directory(disks, path.Join(dir, e.Name())).EachBatch(func(b *oracle.Batch) {
					for _, r := range b.Records {
						ids[r.ID] = true
					}
				})
			}
		}
	}
	return ids
}

// checkFinal waits until the target has caught up with a source at rest, and then compares everything.
func (s *sites) checkFinal() error {
	if err := s.settle(s.source); err != nil {
		return err
	}
	if err := s.await("the mirror equals the source", s.compareClusters); err != nil {
		return err
	}
	if err := s.await("the link has a current restore point", s.hasCurrentPoint); err != nil {
		return err
	}
	if err := cmp.Or(s.settle(s.source), s.settle(s.target), s.checkAcrossClusters()); err != nil {
		return err
	}
	logs, committed := map[topicPartition]logContent{}, map[uint64]bool{}
	for _, p := range s.source.allPartitions() {
		content, err := s.source.readLeader(p)
		if err != nil {
			return err
		}
		logs[p.key()] = content
	}
	for _, p := range s.source.partitionsOf(payments.name) {
		records, err := s.source.agreedRecords(p)
		if err != nil {
			return err
		}
		for _, r := range records {
			committed[r.id] = true
		}
	}
	for _, w := range s.both() {
		w.checkFinal()
	}
	if err := cmp.Or(s.failure(), s.checkTransactions(committed)); err != nil {
		return err
	}
	return s.await("the Go consumers have read all records", func() error {
		errs := []error{s.group.compare(logs)}
		for _, one := range s.followers {
			errs = append(errs, one.compare(logs))
		}
		return errors.Join(errs...)
	})
}

// compareClusters returns an error unless the target has the source's logs, and says so in its status.
func (s *sites) compareClusters() error {
	mirrors, err := s.status()
	if err != nil {
		return err
	}
	for _, t := range mirrors.Topics {
		if t.LagRecords != 0 {
			return fmt.Errorf("the lag of %s is %d: %+v", t.Topic, t.LagRecords, t.Leaders)
		}
		if len(t.Missed) > 0 && t.Topic != s.source.kinds[events].name {
			return fmt.Errorf("%s has missed %+v, although the source has deleted none of its records", t.Topic, t.Missed)
		}
	}
	for _, w := range s.both() {
		w.check(false)
		if why := w.notConverged(true); why != "" {
			return errors.New(why)
		}
	}
	for _, p := range s.source.allPartitions() {
		if err := s.comparePartition(p); err != nil {
			return fmt.Errorf("%s: %w", p, err)
		}
	}
	return nil
}

func (s *sites) comparePartition(p *partitionState) error {
	twin := s.target.twinOf(p)
	if twin == nil {
		return errors.New("the mirror lacks this partition")
	}
	want, got := s.source.leaderOf(p).Positions(), s.target.leaderOf(twin).Positions()
	startFollows := got.LogStart >= want.LogStart && got.LogStart <= max(want.LogStart, s.deletedEarlier[p.key()])
	if !startFollows || got.End != want.End {
		return fmt.Errorf("the mirror has %+v, and the source %+v", got, want)
	}
	if !p.topic.kind.compacted {
		atSource, sourceErr := s.source.readLeader(p)
		atTarget, targetErr := s.target.readLeader(twin)
		if err := cmp.Or(sourceErr, targetErr, sameRecords(atSource, atTarget)); err != nil || p.topic.kind != payments {
			return err
		}
	}
	atSource, sourceErr := s.source.agreedRecords(p)
	atTarget, targetErr := s.target.agreedRecords(twin)
	if err := cmp.Or(sourceErr, targetErr); err != nil || slices.Equal(atSource, atTarget) {
		return err
	}
	return fmt.Errorf("under read_committed, only the source has %+v, and only the mirror has %+v",
		without(atSource, atTarget), without(atTarget, atSource))
}

// checkTransactions checks P11 across all failovers: each transaction has all of its payments or none, and a confirmed one
// has all. Records that a forced promotion has reported are not counted.
func (s *sites) checkTransactions(committed map[uint64]bool) error {
	s.history.mu.Lock()
	defer s.history.mu.Unlock()
	for _, t := range s.history.transactions {
		var present, absent []uint64
		for _, w := range t.writes {
			switch {
			case w.topic != payments.name:
			case committed[w.id]:
				present = append(present, w.id)
			case !s.excused[w.id]:
				absent = append(absent, w.id)
			}
		}
		if len(absent) > 0 && (t.committed || len(present) > 0) {
			return fmt.Errorf("P11: a transaction of %s (confirmed: %t) has the records %x, and lacks %x without a report",
				t.group, t.committed, present, absent)
		}
	}
	return nil
}

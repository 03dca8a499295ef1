package tier

import (
	"errors"
	"time"

	"github.com/stelelog/stele/internal/storage/history"
	"github.com/stelelog/stele/internal/storage/log"
)

// Backup keeps a copy of a partition in the store. It has the same objects and manifest as a remote tier, but it uploads
// up to the high watermark, also from the active segment, so no segment is rolled for it. Restore points drive the
// uploads; see capture.go. A leader uploads on its own only a backlog, or if no point has come for a whole
// TopicConfig.BackupInterval. See docs/design/backup.md.
//
// For a topic that is not tiered, the local log is complete and the store has no say in it: a leader neither waits for
// the store, nor deletes or truncates anything because of it.

const (
	// roundsPerInterval is the number of times in a backup interval that a leader looks at its log.
	roundsPerInterval = 20
	// earlyBytes of closed segments are uploaded without waiting, because a busy partition could not upload a whole
	// interval's records in the time that is left.
	earlyBytes = 64 << 20
)

// backupState is what a leader remembers between the rounds of one leader epoch.
type backupState struct {
	// currentAt is when the store was last seen to have the whole log, or zero.
	currentAt time.Time
	// last is the latest upload, whose producer state saves the next one from replaying the whole active segment.
	last *log.Sealed
	// leftObjects is set from the start of a rewrite until the next object check. A failed rewrite leaves much of the log
	// behind, which must not wait for the periodic object check.
	leftObjects bool
}

// covers reports whether the remote log has all records of v below the high watermark, and none that v has deleted.
func (m *Manifest) covers(v *log.View) bool {
	return !m.Outdated && m.End() >= v.HighWatermark && m.LogStart >= v.LogStartOffset
}

// backUp is the round of a leader whose topic is backed up, but not tiered.
func (w *worker) backUp() error {
	if err := w.m.writable(w.ctx); err != nil {
		return err
	}
	if err := w.m.defineTopic(w.ctx, w.id.TopicID); err != nil {
		return err
	}
	if err := w.noticeRepairs(); err != nil {
		return err
	}
	if !w.hasClaim() {
		if err := w.claimBackup(); err != nil {
			return err
		}
	}
	copyErr := w.uploadCaptures()
	w.runUnlessFailed(w.copyIfDue, &copyErr)
	// Neither may be held up by a failure of the other, as on a full bucket or one that denies deletions.
	var damageErr, garbageErr error
	w.runUnlessFailed(w.recheckDamage, &damageErr)
	w.runUnlessFailed(w.collectGarbage, &garbageErr)
	return errors.Join(copyErr, damageErr, garbageErr)
}

// claimBackup is claim for a topic that is not tiered. This leader already accepts writes, so it cannot continue after
// uploaded records that it lacks. They are a conflict, unless an unclean election or an operator has given them up.
func (w *worker) claimBackup() error {
	next, err := w.acquire()
	if errors.Is(err, ErrNotFound) {
		return w.create()
	} else if err != nil {
		return err
	}
	rel, err := w.relate(next)
	if err != nil {
		return err
	}
	unshared := rel.agreed.unshared(next)
	_, v, err := w.view()
	if err != nil {
		return err
	}
	compacted := v.MayBeCompacted()
	v.Release()
	// Suppose that a compacted log starts at offset 100, and that its first remaining batch is at 150. A replica that copies
	// this log knows no leader epoch below 150, and cannot compare itself with a backup that ends at 120.
	endsInFirstGap := compacted && rel.agreed.end >= next.End() &&
		rel.agreed.compare(next).Relation == history.Unknown
	if endsInFirstGap && !unshared.empty() {
		return w.claimUncompared(next, unshared)
	}
	w.mu.Lock()
	if w.electedUncleanly {
		w.election = uncleanElection
	}
	w.mu.Unlock()
	if err := w.checkConflict(next, rel.agreed); err != nil {
		return err
	}
	if !unshared.empty() {
		// Compaction may have removed records of the remaining part in favour of those that are now given up.
		next.Outdated = next.Compacted
	}
	return w.reconcile(next, rel.agreed.end)
}

// copyIfDue does the uploads that no restore point asks for. It takes a new view for each commit, because one view for a
// whole backlog would keep the disk space of expired segments in use.
func (w *worker) copyIfDue() error {
	for inBacklog := false; ; inBacklog = true {
		more, err := w.copyOnce(inBacklog)
		if err != nil || !more {
			return err
		}
	}
}

// copyOnce is one step of copyIfDue, and reports whether more records are left. inBacklog is set after the first step.
func (w *worker) copyOnce(inBacklog bool) (more bool, err error) {
	now := w.m.o.Now()
	config, v, err := w.view()
	if err != nil {
		return false, err
	}
	defer v.Release()
	if w.hasCaptures() {
		return false, nil
	}
	due, err := w.copyDue(v)
	if err != nil {
		return false, err
	}
	if due || inBacklog {
		if more, err := w.copyNext(config, v); err != nil || more {
			return more, err
		}
	}
	if w.owned.covers(v) {
		w.backup.currentAt = now
	}
	if w.copiesCompacted(v) {
		return false, w.rewriteIfDue(config, v)
	}
	return false, w.eraseDeletedStart(config, v)
}

// copyDue reports whether the store lacks something that cannot wait for the next restore point.
func (w *worker) copyDue(v *log.View) (bool, error) {
	if w.owned.covers(v) {
		return false, nil // an idle partition costs no request
	}
	interval := w.topicConfig().BackupInterval
	if interval == 0 {
		return false, nil // see TopicConfig.OnlyForPoints
	}
	age := w.m.o.Now().Sub(w.backup.currentAt)
	// A negative age means that the clock was set back, and the true one is unknown.
	if age < 0 || age >= interval || w.owned.Outdated {
		return true, nil
	}
	segments, err := v.SegmentsFrom(max(w.owned.End(), v.LocalLogStartOffset))
	if err != nil {
		return false, w.localError(err)
	}
	closedBytes := int64(0)
	for _, s := range segments[:len(segments)-1] {
		closedBytes += s.Size
	}
	return closedBytes >= earlyBytes, nil
}

// copyNext brings the remote log closer to the high watermark of v, and reports whether more records are left. It commits
// the records of one segment, or all records of a compacted log.
func (w *worker) copyNext(config log.Config, v *log.View) (more bool, err error) {
	if w.copiesCompacted(v) {
		return false, w.copyCompacted(config, v)
	}
	end := min(v.SegmentEnd(max(w.owned.End(), v.LogStartOffset)), v.HighWatermark)
	return end < v.HighWatermark, w.copyUpTo(config, v, end)
}

// copyUpTo extends the remote log to the offset end of v, and takes over its log start offset, in one commit.
func (w *worker) copyUpTo(config log.Config, v *log.View, end int64) error {
	next := w.owned.next()
	next.expire(v.LogStartOffset, w.deletionDue(config), w.readPage)
	for next.End() < end {
		if err := w.addSegment(next, v, end); err != nil {
			return err
		}
	}
	if next.End() == w.owned.End() && next.LogStart == w.owned.LogStart {
		return nil // an idle partition costs no request
	}
	return w.commit(next)
}

// addSegment uploads the records of v from the end of m to that of their segment, but not beyond the committed offset
// limit, and adds them to m.
func (w *worker) addSegment(m *Manifest, v *log.View, limit int64) error {
	if err := w.m.uploads.acquire(w.ctx); err != nil {
		return err
	}
	defer w.m.uploads.release()
	sealed, err := v.SealedTo(m.End(), limit, w.backup.last)
	if err != nil {
		return w.localError(err)
	}
	defer sealed.Release()
	var needsEnd int64
	if w.tiering == backupOnly && sealed.Compacted {
		needsEnd = v.HighWatermark // compaction has used no record or marker from there on
		if w.role.Mirror {
			// A restore point ends a mirror below its high watermark, so it needs the exact bound. 0 would mean no compaction.
			needsEnd = max(sealed.ReliedTo, 1)
		}
	}
	object, err := w.uploadSealed(sealed, needsEnd)
	if err != nil {
		return err
	}
	w.backup.last = &log.Sealed{End: sealed.End, Producers: sealed.Producers} // without the segment and its indexes
	m.add(object.entry, sealed.Epochs)
	m.MaxProducerID = max(m.MaxProducerID, object.maxProducerID)
	return nil
}

// eraseDeletedStart uploads the first object again if DeleteRecords has removed a part of it. In an idle partition, those
// records would otherwise stay in the store without a time limit.
func (w *worker) eraseDeletedStart(config log.Config, v *log.View) error {
	m := w.owned
	oldest := m.Pages
	if len(oldest) == 0 {
		oldest = m.Entries
	}
	hasDeletedRecords := len(oldest) > 0 && oldest[0].Start < m.LogStart
	restIsLocal := v.LocalLogStartOffset <= m.LogStart && m.End() <= v.HighWatermark
	if !hasDeletedRecords || !restIsLocal || !w.erasureStepPassed(m.RewrittenAt) {
		return nil
	}
	first, err := m.find(m.LogStart, w.readPage)
	if err != nil {
		return err
	}
	if err := w.m.uploads.acquire(w.ctx); err != nil {
		return err
	}
	defer w.m.uploads.release()
	next := m.next()
	next.RewrittenAt = w.m.o.Now().UnixMilli()
	replaced := Damage{From: first.Start, To: first.End, Object: first.Object}
	if err := w.newRepairer(next, config, v).repair([]Damage{replaced}); err != nil {
		return err
	}
	if err := w.finishEntries(next, v); err != nil {
		return err
	}
	return w.commit(next)
}

package tier

import (
	"errors"
	"time"

	"github.com/stelelog/stele/internal/storage/history"
	"github.com/stelelog/stele/internal/storage/log"
)

// Backup keeps a copy of a partition in the store that is at most TopicConfig.BackupInterval behind. It has the same
// objects and manifest as a remote tier, but it also uploads the stable part of the active segment, so no segment is
// rolled for it. See docs/design/backup.md.
//
// For a topic that is not tiered, the local log is complete and the store has no say in it: a leader neither waits for
// the store, nor deletes or truncates anything because of it.

const (
	// roundsPerInterval is the number of times in a backup interval that a leader looks at its log.
	roundsPerInterval = 20
	// dueAfterRounds is the age of the recovery point at which an upload begins. The other rounds are the time that it
	// may take.
	dueAfterRounds = 16
	// earlyBytes of closed segments are uploaded without waiting, because a busy partition could not upload a whole
	// interval's records in the time that is left.
	earlyBytes = 64 << 20
)

// logEnd is a log end offset, and a time at which the log did not end later.
type logEnd struct {
	offset int64
	at     time.Time
	// confirmed is the latest time, up to at, at which this replica is known to have led. After that it may have been
	// deposed, and its successor may have acknowledged records that this log lacks.
	confirmed time.Time
}

// backupState is what a leader remembers between the rounds of one leader epoch.
type backupState struct {
	// stable is the latest log end that the last stable offset has passed, and pending the next one. Only stable
	// records are uploaded, so stable.confirmed is the best recovery point that an upload can reach.
	stable, pending logEnd
	// replicated is set once the high watermark has passed the first log end. An open transaction does not delay that.
	replicated bool
	// last is the latest upload, whose producer state saves the next one from replaying the whole active segment.
	last *log.Sealed
	// leftObjects is set from the start of a rewrite until the next audit. One that fails leaves a large part of the log
	// behind, which must not wait for the periodic audit.
	leftObjects bool
}

// observe notes the end of a view that was taken after now, in a role that was current at the time confirmed.
func (b *backupState) observe(v *log.View, now, confirmed time.Time) {
	current := logEnd{v.EndOffset, now, confirmed}
	switch {
	case current.offset <= v.LastStableOffset:
		b.stable, b.pending = current, current
	case b.pending.offset <= v.LastStableOffset:
		// Under load the last records are always still being replicated, or belong to an open transaction.
		b.stable, b.pending = b.pending, current
	}
	// Until a log end is stable, pending stays the first.
	b.replicated = b.replicated || !b.stable.at.IsZero() || b.pending.offset <= v.HighWatermark
}

// observedView is view for a leader that backs up. It advances the recovery point if the store lacks nothing.
func (w *worker) observedView() (log.Config, *log.View, error) {
	now := w.m.o.Now()
	confirmed := w.m.metadataTime()
	active := w.m.o.Active()
	config, v, err := w.view()
	// A broker without contact to the controller may have been deposed, and cannot know what has been written since.
	if err == nil && active {
		w.backup.observe(v, now, confirmed)
		w.noteRecoveryPoint(v)
	}
	return config, v, err
}

// metadataTime returns a time up to which this broker has applied all changes of the metadata, and so of its roles.
func (m *Manager) metadataTime() time.Time { return m.o.Now().Add(-m.o.MetadataAge()) }

// noteRecoveryPoint publishes the time before which the store has everything, given the latest view that was observed.
func (w *worker) noteRecoveryPoint(v *log.View) {
	if !w.hasClaim() {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	switch {
	case w.owned.covers(v) && !w.backup.stable.at.IsZero():
		w.recovery.point = w.backup.stable.confirmed
		w.recovery.observed = w.backup.stable.at
		w.recovery.end = w.owned.End()
	case w.recovery.point.IsZero() && w.owned.CompleteAt > 0:
		w.recovery.point = time.UnixMilli(w.owned.CompleteAt) // an earlier leader has reached it
		w.recovery.observed = w.recovery.point
		w.recovery.end = w.owned.End()
	}
}

// covers reports whether the remote log has all stable records of v, and none that v has deleted.
func (m *Manifest) covers(v *log.View) bool {
	return !m.Outdated && m.End() >= v.LastStableOffset && m.LogStart >= v.LogStartOffset
}

// backUp is the round of a leader whose topic is backed up, but not tiered.
func (w *worker) backUp() error {
	if err := w.m.writable(w.ctx); err != nil {
		return err
	}
	if err := w.m.defineTopic(w.ctx, w.id.TopicID); err != nil {
		return err
	}
	if !w.hasClaim() {
		if err := w.claimBackup(); err != nil {
			return err
		}
	}
	copyErr := w.copyIfDue()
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

// copyIfDue brings the remote log up to the last stable offset, if the recovery point requires it.
func (w *worker) copyIfDue() error {
	config, v, err := w.observedView()
	if err != nil {
		return err
	}
	due, err := w.copyDue(v)
	// A tiered log is no longer compacted, and its remote records cannot be uploaded again.
	if err == nil && w.tiering == backupOnly && (v.MayBeCompacted() || w.owned.Outdated) {
		defer v.Release()
		return w.copyCompacted(config, v, due)
	}
	v.Release()
	for due && err == nil {
		due, err = w.copyNextSegment()
	}
	return err
}

// copyDue reports whether the store lacks something that cannot wait for a later round.
func (w *worker) copyDue(v *log.View) (bool, error) {
	if w.owned.covers(v) {
		return false, nil // an idle partition costs no request
	}
	interval := w.topicConfig().BackupInterval
	age := w.m.o.Now().Sub(w.recoveryPoint().observed)
	// A negative age means that the clock was set back, and the true one is unknown.
	if age < 0 || age >= interval/roundsPerInterval*dueAfterRounds {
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

// copyNextSegment uploads and commits the stable records of one segment, and reports whether more are left. It takes
// a view of its own, because one for the whole backlog would keep the disk space of expired segments in use.
func (w *worker) copyNextSegment() (more bool, err error) {
	config, v, err := w.observedView()
	if err != nil {
		return false, err
	}
	defer v.Release()
	if w.tiering == backupOnly && v.MayBeCompacted() {
		return false, nil // cleanup.policy has just changed, and the next round copies the log as a compacted one
	}
	end := min(v.SegmentEnd(max(w.owned.End(), v.LogStartOffset)), v.LastStableOffset)
	return end < v.LastStableOffset, w.copyUpTo(config, v, end)
}

// copyUpTo extends the remote log to the offset end of v, and takes over its log start offset, in one commit. v is the
// latest view that was observed.
func (w *worker) copyUpTo(config log.Config, v *log.View, end int64) error {
	next := w.owned.next()
	next.expire(v.LogStartOffset, w.deletionDue(config), w.readPage)
	for next.End() < end {
		if err := w.addSegment(next, v, end); err != nil {
			return err
		}
	}
	if next.End() == w.owned.End() && next.LogStart == w.owned.LogStart {
		return nil // only records that are not stable are missing, and a write would change nothing
	}
	return w.commitCopy(next, v)
}

// commitCopy commits a manifest that was extended from v, the latest view that was observed.
func (w *worker) commitCopy(next *Manifest, v *log.View) error {
	if next.covers(v) && !w.backup.stable.at.IsZero() {
		next.CompleteAt = w.backup.stable.confirmed.UnixMilli()
	}
	if err := next.paginate(w.put); err != nil {
		return err
	}
	if err := w.commit(next); err != nil {
		return err
	}
	w.noteRecoveryPoint(v)
	return nil
}

// addSegment uploads the records of v from the end of m to that of their segment, but not beyond the stable offset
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
		needsEnd = v.LastStableOffset // compaction has used no record from there on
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

// recoveryState is the backup's progress in the current leadership. It is zero unless the replica leads and backs up.
type recoveryState struct {
	// point is a time before which the store has every record and deletion. It is zero if none is known.
	point time.Time
	// observed is when the leader looked at the log that the store now has. It is later than point by the age of the
	// metadata, which no upload can shorten. So it decides when an upload is due, and when it is overdue.
	observed time.Time
	// end is the end of the remote log with which point was reached.
	end int64
	// since is when this replica began to lead and back up.
	since time.Time
}

// overdue reports whether this leader has had an interval's time, and the recovery point is still older than that.
func (r recoveryState) overdue(now time.Time, interval time.Duration) bool {
	backsUp := interval > 0 && !r.since.IsZero()
	return backsUp && now.Sub(r.since) > interval && now.Sub(r.observed) > interval
}

// age returns the age of the recovery point or, if there is none yet, for how long that has been so.
func (r recoveryState) age(now time.Time) time.Duration {
	switch {
	case r.since.IsZero():
		return 0
	case r.point.IsZero():
		return now.Sub(r.since)
	}
	return now.Sub(r.point)
}

// timestamp returns the recovery point in Unix ms, or -1.
func (r recoveryState) timestamp() int64 {
	if r.point.IsZero() {
		return -1
	}
	return r.point.UnixMilli()
}

func (p *Partition) recoveryPoint() recoveryState {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.recovery
}

// trackRecoveryPoint begins the round of a partition. It restarts the backup's state if the role or the settings have
// changed, and looks at the log even if the store turns out to be unreachable.
func (w *worker) trackRecoveryPoint(changed bool) {
	backsUp := w.role.Duty == Leading && w.tiering.uploads() && w.topicConfig().BackupInterval > 0
	w.mu.Lock()
	if changed || !backsUp {
		w.backup, w.recovery = backupState{}, recoveryState{}
	}
	if backsUp && w.recovery.since.IsZero() {
		w.recovery.since = w.m.o.Now()
	}
	w.mu.Unlock()
	if !backsUp {
		return
	}
	if _, v, err := w.observedView(); err == nil {
		v.Release()
	}
}

package tier

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/storage/document"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// A new leader compares its log with the remote log, by leader epochs and then by content. There are three outcomes:
//
//   - The remote log is a prefix of the leader's. Uploads continue at its end.
//   - The leader's log is a strict prefix of the remote log. The leader continues at the remote end; see prepareToLead.
//   - They differ. The leader's log wins only if an unclean election or an operator chose that, and the replaced
//     objects are then kept for the grace period. Otherwise neither is changed, and the conflict is reported.

// acquire reads the manifest and returns a copy that names this leader as the owner. It rebuilds one that is missing or
// corrupt from the segment objects. It returns ErrNotFound if there are none, or if the log is empty.
func (w *worker) acquire() (*Manifest, error) {
	m, version, err := w.m.readManifest(w.ctx, w.id)
	w.stored, w.lost = m, nil
	w.version = version // also of a corrupt manifest, so that the commit can replace it
	if damaged(err) {
		m, err = w.rebuildManifest(err)
	} else if err == nil {
		m = m.next()
	}
	if err != nil {
		return nil, err
	}
	if m.Owner.Compare(w.owner()) > 0 {
		// This leader was deposed and has not heard of it yet. A write would take the manifest from its successor.
		return nil, w.lockedOutBy(m)
	}
	m.Owner = w.owner()
	return m, nil
}

// deposedFor is how long a leader may stay in its epoch after a later leader of its own cluster has claimed the
// manifest.
// By then its metadata has caught up, or it has lost its session.
const deposedFor = time.Minute

// lockedOutBy returns the error for a manifest that has a later owner.
func (w *worker) lockedOutBy(m *Manifest) error {
	err := fmt.Errorf("%w: leader epoch %d of store epoch %d; this leader has epoch %d of store epoch %d",
		ErrFenced, m.Owner.LeaderEpoch, m.Owner.Incarnation, w.role.LeaderEpoch, w.owner().Incarnation)
	if m.Owner.Incarnation > w.owner().Incarnation {
		err = w.m.takenOver(w.ctx, err)
	}
	if w.lockedOutAt.IsZero() {
		w.lockedOutAt = time.Now()
	}
	if time.Since(w.lockedOutAt) < deposedFor {
		// This is normal during a leader change, and ends when the metadata arrives.
		return err
	}
	// No later leader of this cluster explains the owner, so waiting does not help and an operator must decide.
	return &ConflictError{From: m.LogStart, To: m.End(), cause: err.Error() + ", and knows of no later one"}
}

// rebuildManifest replaces a manifest that could not be read because of cause.
func (w *worker) rebuildManifest(cause error) (*Manifest, error) {
	local, err := w.localLog()
	if err != nil {
		return nil, err
	}
	// If the last objects are gone too, only a local log shows that their offsets were used. An operator must decide.
	if local.empty() && w.role.Duty == Elected {
		return nil, cause
	}
	rebuilt, err := manifestRequest(w.ctx, w.m, w.rebuildRequest(local.logStart))
	if err != nil {
		return nil, err
	}
	m := rebuilt.current
	w.lost = rebuilt.lost
	if m.empty() {
		// No object has a record to keep, as in a new partition. The caller treats it like one that never had a
		// manifest.
		return nil, fmt.Errorf("%w (%s)", ErrNotFound, cause.Error())
	}
	repaired := "the manifest is rebuilt from the segment objects: " + cause.Error()
	if missing := m.missingOffsets(); m.Compacted && len(missing) > 0 {
		// The leader replaces this whole copy, which then stays in the history. Its check would ask an operator to put back
		// an object that may never have existed, because the last object of a failed upload can arrive without the others.
		m.abandon(missing)
		repaired += fmt.Sprintf("; no object has offsets %d to %d, so the backup is uploaded again",
			missing[0].From, missing[0].To-1)
	}
	w.record(events.RemoteLogRepaired, offsetRange{m.LogStart, m.End()}, repaired)
	return m, nil
}

// missingOffsets returns a Damage without a cause for each missingEntry outside the pages.
func (m *Manifest) missingOffsets() (missing []Damage) {
	for _, e := range m.Entries {
		if e.isPlaceholder() && !e.Lost() {
			missing = append(missing, Damage{From: e.Start, To: e.End, Object: e.Object})
		}
	}
	return missing
}

// rebuiltManifests are two manifests of the same objects. lost starts where the lost manifest started, and current at the
// log start offset of the leader.
type rebuiltManifests struct{ lost, current *Manifest }

// rebuildRequest does not refer to the worker, because manifestRequest may abandon it.
func (w *worker) rebuildRequest(logStart int64) func() (rebuiltManifests, error) {
	ctx, bucket, id := w.ctx, w.m.bucket, w.id
	return func() (none rebuiltManifests, _ error) {
		listed, err := bucket.list(ctx, id)
		if err != nil {
			return none, err
		}
		readable, err := bucket.readObjects(ctx, id, listed, everySegment)
		if err != nil {
			return none, err
		}
		restores, err := bucket.readRestoredLogs(ctx, id, listed)
		if err != nil {
			return none, err
		}
		return rebuiltManifests{
			lost:    rebuiltManifest(listed, readable, restores, -1),
			current: rebuiltManifest(listed, readable, restores, logStart),
		}, nil
	}
}

// relation is how a leader's log relates to the remote log.
type relation struct {
	// agreed is the leader's log, cut at the first batch that has the epoch of the remote one but other records.
	agreed localLog
	// behind is set if the log is a strict prefix of the remote log.
	behind bool
}

// relate compares the log with m. If the last batch with a common leader epoch is equal, so are those before it, as
// good as certainly; offload checks them all before it deletes any.
func (w *worker) relate(m *Manifest) (relation, error) {
	local, err := w.localLog()
	if err != nil {
		return relation{}, err
	}
	common := local.compare(m).SharedEnd
	if common == 0 {
		// No offset has the same leader epoch in both, so there is no content to compare.
		return relation{agreed: local, behind: local.behind(m)}, nil
	}
	ctx, p := w.ctx, w.Partition // manifestRequest may abandon the comparison, so it must not refer to the worker
	compare := func(r offsetRange) error {
		_, err := manifestRequest(ctx, w.m, func() (struct{}, error) {
			return struct{}{}, p.compare(ctx, m, r, trustTrailers)
		})
		return err
	}
	err = compare(offsetRange{common - 1, common})
	conflict, differs := errors.AsType[*ConflictError](err)
	if differs || m.KeepLocal {
		// A difference is known, or an operator has decided one, so all local records are searched for where it begins.
		// Damage may hide the first difference. The one that is known is then the best estimate.
		err = compare(offsetRange{local.localStart, common})
		if first, ok := errors.AsType[*ConflictError](err); ok {
			conflict = first
			differs = true
		}
	}
	// A damaged copy must not prevent the claim, without which nothing is repaired. The leader epochs then decide.
	requestFailed := err != nil && !isConflict(err) && !inconclusive(err)
	if requestFailed {
		return relation{}, err
	}
	if differs {
		local.end = conflict.From
		return relation{agreed: local}, nil
	}
	return relation{agreed: local, behind: local.behind(m)}, nil
}

// claim locks out earlier leaders and makes the manifest agree with this leader's log.
func (w *worker) claim() error {
	next, err := w.acquire()
	if errors.Is(err, ErrNotFound) {
		return w.create()
	} else if err != nil {
		return err
	}
	// A log that has lost its epoch checkpoint would otherwise seem to have nothing in common with the manifest.
	if err := w.replica.Update(w.role, func(l *log.Log) error { return l.RebuildEpochs(next.remote()) }); err != nil {
		return err
	}
	if err := w.dropPresumed(next.MaxEnd); err != nil {
		return err
	}
	rel, err := w.relate(next)
	if err != nil {
		return err
	}
	if rel.behind && !next.KeepLocal && !w.rewound() {
		// The replica began to lead without having read the manifest, and each append would reuse an uploaded offset.
		// It becomes Elected again, and continues at the remote end; see prepareToLead.
		w.replica.Suspend(w.role)
		return ErrRoleChanged
	}
	if err := w.checkConflict(next, rel.agreed); err != nil {
		return err
	}
	// The previous leader may have applied retention or DeleteRecords that this replica has not heard of. The log start
	// offset of a writer that an operator has overruled does not count.
	if !next.KeepLocal {
		if err := w.replica.Update(w.role, func(l *log.Log) error { return l.AdoptRemote(next.remote()) }); err != nil {
			return err
		}
		if err := w.adoptStartOfEmpty(next); err != nil {
			return err
		}
	}
	return w.reconcile(next, rel.agreed.end)
}

// adoptStartOfEmpty raises the log start offset over remote records that the previous leader has deleted, if it has
// deleted all of them. Such a manifest has no leader epoch left by which AdoptRemote could recognize this log, and the
// records would be reported as lost. No local record is deleted on its word. After an unclean election it may be that
// of another history, so the report is then right.
func (w *worker) adoptStartOfEmpty(m *Manifest) error {
	if !m.empty() || w.election == uncleanElection {
		return nil
	}
	return w.replica.Update(w.role, func(l *log.Log) error {
		v := l.View()
		start := v.LogStartOffset
		target := min(m.LogStart, v.LocalLogStartOffset, v.HighWatermark)
		v.Release()
		if target <= start {
			return nil
		}
		return l.AdvanceLogStart(target, "the remote log's start")
	})
}

// checkConflict fails if claiming m would remove uploaded records that nobody chose to give up.
func (w *worker) checkConflict(m *Manifest, local localLog) error {
	removed := local.unshared(m)
	if removed.empty() || m.KeepLocal || w.rewound() {
		return nil
	}
	conflict := &ConflictError{From: removed.from, To: removed.to}
	switch {
	case local.restartedAfter(m):
		// An unclean election accepts the loss of the latest records. This would be the loss of all.
		conflict.cause = "a leader with an empty disk did not find the remote log, and restarted the log at 0"
	case w.election == cleanElection && w.tiering == backupOnly:
		conflict.cause = "the leader lacks these records, as happens when it is started on an old or empty disk"
	case w.election == cleanElection:
		// A clean election promises that no committed record is lost, and both histories have committed records.
		conflict.cause = "the leader accepted other records at these offsets, as happens when an old disk is started " +
			"while the store is unreachable"
	default:
		return nil // whoever allowed the unclean election has accepted the loss
	}
	return conflict
}

// reconcile commits next as a prefix of the leader's log, which agrees with it at most up to agreedEnd.
func (w *worker) reconcile(next *Manifest, agreedEnd int64) error {
	c, v, err := w.view()
	if err != nil {
		return err
	}
	defer v.Release()
	before := next.next()
	local := localLogOf(v)
	local.end = max(min(local.end, agreedEnd), local.logStart)
	removed, gap, err := next.reconcile(local, w.deletionDue(c), w.readPage)
	if err != nil {
		return err
	}
	cause := "the leader does not have these records"
	if next.KeepLocal {
		cause = "an operator chose the leader's records"
	} else if w.rewound() {
		cause = "the mirror was truncated to follow its source"
	}
	if !removed.empty() {
		if cause, err = w.discard(next, before, removed, cause); err != nil {
			return err
		}
	}
	lost, err := w.fillGap(next, before, gap, c, v)
	if err != nil {
		return err
	}
	next.KeepLocal = false // the operator's decision applies to one claim, and not to a later conflict
	if !removed.empty() || !gap.empty() {
		if err := w.finishEntries(next, v); err != nil {
			return err
		}
	}
	// The reports precede the write; see commit.
	if !removed.empty() {
		w.record(events.RemoteLogTruncated, removed, cause)
	}
	for _, d := range lost {
		w.record(events.RemoteRecordsLost, offsetRange{d.From, d.To},
			"the leader had deleted its copy, and the remote log lacks them")
	}
	if err := w.commit(next); err != nil {
		return err
	}
	if next.LogStart <= v.LogStartOffset {
		return nil
	}
	// The remote log starts above this log, as after fillGap has found none of its remote records. Consumers would wait
	// for ever at the offsets in between.
	err = w.replica.Update(w.role, func(l *log.Log) error { return l.DropRemote("no earlier remote records") })
	if err != nil {
		w.dropClaim() // so that the next round tries again
	}
	return err
}

// discard keeps the objects that next has dropped from before for the grace period, by saving before as an object. It
// returns the cause with the name of that object.
func (w *worker) discard(next, before *Manifest, removed offsetRange, cause string) (string, error) {
	name, err := w.put(removed.from, replacedSuffix, BodyOf(document.Encode(before)))
	if err != nil {
		return "", err
	}
	// Dropping the entries has scheduled their objects for deletion, which would not wait for the grace period.
	next.Pending = slices.Clone(before.Pending)
	next.Discarded = append(next.Discarded, Discarded{
		Object: name, From: removed.from, To: removed.to, Bytes: max(before.Size()-next.Size(), 0),
		Time: w.m.o.Now().UnixMilli(), Cause: cause,
	})
	return cause + "; the previous manifest is saved as " + w.m.bucket.Key(w.id, name), nil
}

// fillGap looks in the store for the offsets gap, which the leader no longer has locally and next does not reference.
// An earlier leader may have discarded them, or the manifest may be older than the objects. It returns what is lost.
func (w *worker) fillGap(next, before *Manifest, gap offsetRange, c log.Config, v *log.View) ([]Damage, error) {
	if gap.empty() {
		return nil, nil
	}
	if before.KeepLocal {
		next.Pending = nil // the overruled writer has released objects that this log needs; the object check finds the others
		next.requestObjectCheck()
	}
	// An object that was cut at the start of the gap may have its records too, and no two entries can share it.
	// So its entry, which precedes that of the gap, is merged into the gap and looked for again.
	if n := len(next.Entries); n >= 2 && next.Entries[n-2].cut() {
		gap.from = next.Entries[n-2].Start
		next.Entries = append(next.Entries[:n-2], lostEntry(gap))
	}
	search := w.newRepairer(next, c, v)
	if err := search.repair([]Damage{{From: gap.from, To: gap.to}}); err != nil {
		return nil, err
	}
	missing := search.missing
	if len(missing) == 0 {
		return nil, nil
	}
	if last := missing[len(missing)-1]; last.To > before.MaxEnd {
		// The leader deleted these records because a manifest had them, but this one never did. Giving them up would
		// lose records that the right store still has.
		return nil, &Damage{From: max(last.From, before.MaxEnd), To: last.To, Object: manifestName, Cause: fmt.Sprintf(
			"they are only in the remote tier, but %s is an outdated copy that never had them; check "+
				"remote.log.storage.url, or give them up with `stele backup repair %s --partition %d --end-offset %d`",
			w.m.bucket.Key(w.id, manifestName), w.topic, w.id.Partition, last.To)}
	}
	allLost := len(next.Pages) == 0 && len(next.Entries) == 1 && next.Entries[0].Lost()
	if allLost {
		next.clear(gap.to, 0) // the log may as well start after them
	}
	return missing, nil
}

// finishEntries restores the invariants of next after entries were replaced.
func (w *worker) finishEntries(next *Manifest, v *log.View) (err error) {
	if !next.endsPartially() {
		next.Producers = nil // the last object's trailer has the state at the remote end
	} else if next.End() >= v.LocalLogStartOffset {
		// No trailer has the producer state at this offset, and a replica that continues there needs it.
		next.Producers, err = w.producersAtCut(next, v)
		if err != nil {
			return err
		}
	}
	return nil
}

// dropPresumed starts the log at its first segment if it only presumed earlier remote records, and the remote log,
// which never went beyond maxEnd, cannot have them.
func (w *worker) dropPresumed(maxEnd int64) error {
	return w.replica.Update(w.role, func(l *log.Log) error {
		v := l.View()
		defer v.Release()
		if !v.PresumesRemote() || maxEnd >= v.LocalLogStartOffset {
			return nil
		}
		return l.DropRemote("no earlier remote records")
	})
}

// create writes the first manifest.
func (w *worker) create() error {
	if err := w.dropPresumed(0); err != nil {
		return err
	}
	local, err := w.localLog()
	if err != nil {
		return err
	}
	if local.hasRemoteRecords() {
		// The log has deleted segments because a store had them, so this is the wrong store or it was emptied. A new
		// manifest would give the records up.
		return &Damage{From: local.logStart, To: local.localStart, Object: manifestName, Cause: fmt.Sprintf(
			"they are only in the remote tier, but %s is missing, and so are their objects; check "+
				"remote.log.storage.url, or give them up with DeleteRecords at offset %d",
			w.m.bucket.Key(w.id, manifestName), local.localStart)}
	}
	return w.commit(&Manifest{
		Owner: w.owner(), Sequence: 1, LogStart: local.logStart, MaxProducerID: -1,
		Collected: w.m.o.Now().UnixMilli(),
		// Objects of earlier leaders may be left from a manifest that was lost.
		KeepBelowEpoch: w.role.LeaderEpoch,
	})
}

package tier

import (
	"errors"
	"fmt"

	"github.com/stelelog/stele/internal/base/invariant"
	"github.com/stelelog/stele/internal/base/saturate"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// lead claims the manifest if necessary, then uploads the segments that are due. Retention and deletions run before
// each upload, so that a backlog cannot delay them.
func (w *worker) lead() error {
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
		if err := w.claim(); err != nil {
			return err
		}
	}
	if w.owned.Compacted {
		if err := w.endCompactedCopy(); err != nil {
			return err
		}
	}
	// None of these may stop uploads by failing, as it does if an object is damaged or the store denies deletions.
	damageErr := w.recheckDamage()
	var captureErr, expireErr, offloadErr, garbageErr error
	var uploaded *log.Sealed
	for w.hasClaim() {
		w.runUnlessFailed(w.uploadCaptures, &captureErr)
		w.runUnlessFailed(w.expire, &expireErr)
		w.runUnlessFailed(w.offloadOrRepair, &offloadErr)
		w.runUnlessFailed(w.collectGarbage, &garbageErr)
		if !w.hasClaim() {
			break // a write of the manifest has failed, so the remote end is unknown until the next claim
		}
		var err error
		uploaded, err = w.upload(uploaded)
		if err == nil && uploaded == nil && w.topicConfig().BackupInterval > 0 {
			err = w.copyIfDue()
		}
		if err != nil || uploaded == nil {
			return errors.Join(err, damageErr, captureErr, expireErr, offloadErr, garbageErr, w.checkAfter(offloadErr))
		}
	}
	return errors.Join(damageErr, captureErr, expireErr, offloadErr, garbageErr)
}

// runUnlessFailed runs a step of lead and keeps its error in failure. A step that has failed is left out for the rest
// of the round, so that it does not delay every upload of a backlog.
func (w *worker) runUnlessFailed(step func() error, failure *error) {
	if *failure == nil && w.hasClaim() {
		*failure = step()
	}
}

// checkAfter looks for an operator's decision if local retention has found a conflict.
func (w *worker) checkAfter(offloadErr error) error {
	if isConflict(offloadErr) && w.hasClaim() {
		// The decision is written to the manifest, which a leader with a claim would otherwise not read again.
		return w.checkStillOwned()
	}
	return nil
}

func (w *worker) owner() Owner { return Owner{w.m.Settings().Incarnation, w.role.LeaderEpoch} }

// commit replaces the manifest. After an error the write may still take effect. The next claim finds out, and its own
// write excludes one that is still in flight.
//
// A caller reports lost or damaged records before the call. After a lost response or a crash, the next attempt finds
// nothing left to change, and nobody would learn of them. The price is a report too many if the write fails.
func (w *worker) commit(next *Manifest) error {
	// A failure here leaves the claim intact, so that a full bucket does not keep the leader from deleting objects.
	if err := w.keepHistory(next); err != nil {
		return err
	}
	if err := next.paginate(w.put); err != nil {
		return err
	}
	w.dropClaim() // until the write is known to have succeeded
	next.MaxEnd = max(next.MaxEnd, next.End())
	if w.role.Duty == Leading {
		// A leader has reconciled the manifest with its log. An Elected replica has not done that yet.
		next.AgreedEpoch = new(w.role.LeaderEpoch)
	}
	if err := next.check(); err != nil {
		return fmt.Errorf("refusing to write an invalid manifest: %w", err)
	}
	if _, err := w.localLog(); err != nil {
		return err // next may be based on a log that was truncated since
	}
	if err := w.m.writable(w.ctx); err != nil {
		return err
	}
	if invariant.Enabled {
		assertCommit(w.stored, next)
	}
	// The request must not refer to fields that later rounds change, because manifestRequest may abandon it.
	ctx, expected := w.ctx, w.version
	key := w.m.bucket.Key(w.id, manifestName)
	version, err := manifestRequest(ctx, w.m, func() (Version, error) {
		return w.m.bucket.Write(ctx, key, next, expected)
	})
	if err != nil {
		return err
	}
	w.owned = next
	w.stored, w.lost = next, nil
	w.version = version
	w.endRewind()
	w.mu.Lock()
	defer w.mu.Unlock()
	w.manifest = next
	if w.role.Duty == Leading {
		// Only now may the manifest be reported as this leader's progress; see Partition.claimed.
		w.claimedIn = w.role.LeaderEpoch
	}
	return nil
}

// deletionDue returns when an object that is released now may be deleted.
func (w *worker) deletionDue(c log.Config) int64 {
	return w.m.o.Now().Add(saturate.Millis(c.FileDeleteDelayMs)).UnixMilli()
}

// readPage waits for a page.
func (w *worker) readPage(page Entry) (entries []Entry, err error) {
	err = await(w.ctx, func() error {
		entries, err = w.page(page, reader{})
		return err
	})
	return entries, err
}

// expire applies retention to both tiers, and commits a log start offset that retention or DeleteRecords has raised.
// The log's own offset rises first, so that no reader is sent to a deleted object.
func (w *worker) expire() error {
	config, v, err := w.view()
	if err != nil {
		return err
	}
	start, highWatermark := v.LogStartOffset, v.HighWatermark
	notUploaded, err := v.SegmentsFrom(max(w.owned.End(), start))
	wait := w.newReaderWait(&config, v, notUploaded)
	v.Release()
	if err != nil {
		return err
	}
	// Retention must not count what DeleteRecords has removed.
	next := w.owned.next()
	next.expire(start, w.deletionDue(config), w.readPage)

	var pageErr error
	// Retention is paused after a restore or an operator's resolution, whose settings may be out of date.
	retentionApplies := config.Cleanup.Deletes() && !config.Paused(w.m.o.Now())
	if retentionApplies {
		now := w.m.o.Now().UnixMilli()
		var tail []Entry
		tailSize := notUploaded[len(notUploaded)-1].Size // the active segment counts, but cannot expire
		for _, s := range notUploaded[:len(notUploaded)-1] {
			tail = append(tail, Entry{End: s.EndOffset, Size: s.Size, MaxTimestamp: s.LargestTimestamp, Uploaded: now})
			tailSize += s.Size
		}
		limit := Retention{Ms: config.RetentionMs, Bytes: config.RetentionBytes}
		var retained int64
		retained, pageErr = next.retainedStart(limit, now, tail, tailSize, w.readPage)
		if config.ReaderWaitMs > 0 && retained > start {
			// retention.bytes does not wait.
			bySize, _ := next.retainedStart(Retention{Ms: -1, Bytes: limit.Bytes}, now, tail, tailSize, w.readPage)
			retained = wait.limit(next, offsetRange{bySize, retained}, tail, now, w.readPage)
		}
		// Local segments can expire before they are committed, but the log start offset must not pass the high
		// watermark.
		if retained > start && retained <= highWatermark {
			err := w.replica.Update(w.role, func(l *log.Log) error { return l.AdvanceLogStart(retained, events.ByRemoteRetention) })
			if err != nil {
				return err
			}
			next.expire(retained, w.deletionDue(config), w.readPage)
		}
	}
	if err := w.reportKept(wait); err != nil {
		return err
	}
	if next.LogStart == w.owned.LogStart {
		return pageErr // nothing has expired, and an idle partition must not cost a write per round
	}
	if w.hasCaptures() {
		return pageErr // a restore point may still need a manifest with the previous log start offset
	}
	return errors.Join(pageErr, w.commit(next))
}

// upload copies the next segment and commits it. It returns nil if none is due. previous is the last result.
func (w *worker) upload(previous *log.Sealed) (*log.Sealed, error) {
	if due, err := w.uploadDue(); err != nil || !due {
		return nil, err
	}
	if err := w.m.uploads.acquire(w.ctx); err != nil {
		return nil, err
	}
	defer w.m.uploads.release()
	_, v, err := w.view()
	if err != nil {
		return nil, err
	}
	if w.hasCaptures() {
		v.Release()
		return nil, nil // the restore point comes first, and its upload starts another round
	}
	if v.LogStartOffset > w.owned.LogStart {
		// DeleteRecords has raised the offset since expire ran, perhaps beyond the remote end. An upload from there
		// would leave a gap in the manifest, so the next round commits the offset first.
		v.Release()
		w.Poke()
		return nil, nil
	}
	sealed, err := v.Sealed(w.owned.End(), previous)
	v.Release()
	if err != nil || sealed == nil {
		return nil, w.localError(err)
	}
	defer sealed.Release()
	object, err := w.uploadSealed(sealed, 0)
	if err != nil {
		return nil, err
	}
	next := w.owned.next()
	next.add(object.entry, sealed.Epochs)
	next.MaxProducerID = max(next.MaxProducerID, object.maxProducerID)
	return sealed, w.commit(next)
}

// uploadSealed validates a segment and stores it as an object. The result has a complete entry. needsEnd
// is Trailer.NeedsEnd.
func (w *worker) uploadSealed(sealed *log.Sealed, needsEnd int64) (*segmentObject, error) {
	for !w.m.copyQuota.take(sealed.Batches.Size(), w.m.Settings().CopyRate) {
		if err := sleep(w.ctx, PollInterval); err != nil {
			return nil, err
		}
	}
	object, err := buildSegment(sealed, needsEnd)
	if err != nil {
		return nil, w.localError(err)
	}
	e := &object.entry
	e.Object, err = w.put(e.Start, segmentSuffix, object.body)
	if err != nil {
		return nil, err
	}
	key := w.m.bucket.Key(w.id, e.Object)
	// With the version, a replica can later tell that the object is unchanged without downloading it.
	e.Version, err = storedVersion(w.ctx, w.m.bucket.Store, key)
	if err != nil {
		return nil, fmt.Errorf("read %s after its upload: %w", key, err)
	}
	e.Uploaded = w.m.o.Now().UnixMilli()
	return object, nil
}

// localError passes an error of the local log to the replica, which has a corrupt segment checked and repaired.
func (w *worker) localError(err error) error {
	if err == nil {
		return nil
	}
	return w.replica.Update(w.role, func(*log.Log) error { return err })
}

// uploadDue reports whether the next segment is sealed, stable and past the copy lag.
func (w *worker) uploadDue() (bool, error) {
	config := w.topicConfig()
	_, v, err := w.view()
	if err != nil {
		return false, err
	}
	defer v.Release()
	segments, err := v.SegmentsFrom(max(w.owned.End(), v.LogStartOffset))
	if err != nil || config.CopyDisabled {
		return false, err
	}
	if len(segments) < 2 {
		return false, nil // only the active segment is left, which still changes
	}
	oldest := segments[0]
	if oldest.EndOffset > v.LastStableOffset {
		// Its records could still be truncated, or its trailer could lack a transaction that is aborted later.
		return false, nil
	}
	laterBytes := int64(0)
	for _, s := range segments[1:] {
		laterBytes += s.Size
	}
	ageMs := w.m.o.Now().UnixMilli() - oldest.LargestTimestamp
	return config.pastCopyLag(ageMs, laterBytes), nil
}

// pastCopyLag reports whether a segment with the given age, and laterBytes of log after it, may be uploaded (KIP-1241).
func (c TopicConfig) pastCopyLag(ageMs, laterBytes int64) bool {
	// Without either limit, the segment would never be uploaded.
	noLimit := c.CopyLagMs < 0 && c.CopyLagBytes < 0
	noDelay := c.CopyLagMs == 0
	// A timestamp in the future would keep this segment and all later ones on the disk until that time.
	isFromFuture := ageMs < 0
	oldEnough := c.CopyLagMs > 0 && (ageMs >= c.CopyLagMs || isFromFuture)
	farEnoughBehind := c.CopyLagBytes >= 0 && laterBytes >= c.CopyLagBytes
	return noLimit || noDelay || oldEnough || farEnoughBehind
}

// put stores an object under a new name. A retry gets another name, so a late write cannot replace its result.
func (w *worker) put(start int64, suffix string, body Body) (name string, err error) {
	if err := w.m.writable(w.ctx); err != nil {
		return "", err
	}
	name = objectName(start, w.role.LeaderEpoch, suffix)
	key := w.m.bucket.Key(w.id, name)
	if err := w.m.bucket.Store.Put(w.ctx, key, body); err != nil {
		return "", fmt.Errorf("upload %s: %w", key, err)
	}
	return name, nil
}

// collectGarbage deletes the released objects that are due, and checks the partition's objects when that is due.
func (w *worker) collectGarbage() error {
	// A store that denies deletions must not keep the object check from finding missing objects.
	deleteErr := w.deleteReleased()
	if !w.hasClaim() || !w.objectCheckDue() {
		return deleteErr
	}
	return errors.Join(deleteErr, w.checkObjects())
}

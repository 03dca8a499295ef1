package tier

import (
	"errors"
	"fmt"

	"github.com/stelelog/stele/internal/base/saturate"
	"github.com/stelelog/stele/internal/storage/log"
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
	if w.owned == nil {
		if err := w.claim(); err != nil {
			return err
		}
	}
	// None of these may stop uploads by failing, as it does if an object is damaged or the store denies deletions. Each
	// is left out for the rest of the round once it has failed.
	steps := [...]func() error{w.expire, w.offloadOrMend, w.collectGarbage}
	var failures [len(steps)]error
	damageErr := w.recheckDamage()
	for uploaded := (*log.Sealed)(nil); w.owned != nil; {
		for i, step := range steps {
			if failures[i] == nil && w.owned != nil {
				failures[i] = step()
			}
		}
		if w.owned == nil {
			break // a write of the manifest has failed
		}
		var err error
		if uploaded, err = w.upload(uploaded); err != nil || uploaded == nil {
			return errors.Join(err, damageErr, errors.Join(failures[:]...), w.checkAfter(failures[1]))
		}
	}
	return errors.Join(damageErr, errors.Join(failures[:]...))
}

// checkAfter looks for an operator's decision if local retention has found a conflict.
func (w *worker) checkAfter(offloadErr error) error {
	if _, conflict := errors.AsType[*ConflictError](offloadErr); conflict && w.owned != nil {
		return w.checkStillOwned()
	}
	return nil
}

func (w *worker) owner() Owner { return Owner{w.m.Settings().Incarnation, w.role.LeaderEpoch} }

// commit replaces the manifest. After an error the write may still take effect. The next claim finds out, and its own
// write excludes one that is still in flight.
func (w *worker) commit(next *Manifest) error {
	w.owned, next.MaxEnd = nil, max(next.MaxEnd, next.End())
	if w.role.Duty == Leading { // it has reconciled the manifest with its log
		next.AgreedEpoch = new(w.role.LeaderEpoch)
	}
	if err := next.check(); err != nil {
		return fmt.Errorf("refusing to write an invalid manifest: %w", err)
	}
	if _, err := w.history(); err != nil {
		return err // next may be based on a log that was truncated since
	}
	if err := w.m.writable(w.ctx); err != nil {
		return err
	}
	ctx, key, expected := w.ctx, w.m.bucket.Key(w.id, manifestName), w.version
	version, err := manifestRequest(ctx, w.m, func() (Version, error) {
		return w.m.bucket.Write(ctx, key, next, expected)
	})
	if err != nil {
		return err
	}
	w.owned, w.version = next, version
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.manifest = next; w.role.Duty == Leading {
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
	c, v, err := w.view()
	if err != nil {
		return err
	}
	start, hw := v.LogStartOffset, v.HighWatermark
	segments, err := v.SegmentsFrom(max(w.owned.End(), start))
	v.Release()
	if err != nil {
		return err
	}
	// Retention must not count what DeleteRecords has removed.
	next := w.owned.next()
	next.expire(start, w.deletionDue(c), w.readPage)
	var pageErr error
	if c.Cleanup.Deletes() && !c.Paused(w.m.o.Now()) {
		now := w.m.o.Now().UnixMilli()
		var tail []Entry
		size := segments[len(segments)-1].Size
		for _, s := range segments[:len(segments)-1] {
			tail = append(tail, Entry{End: s.EndOffset, Size: s.Size, MaxTimestamp: s.LargestTimestamp, Uploaded: now})
			size += s.Size
		}
		var retained int64
		retained, pageErr = next.retainedStart(Retention{c.RetentionMs, c.RetentionBytes}, now, tail, size, w.readPage)
		if retained > start && retained <= hw {
			err := w.replica.Update(w.role, func(l *log.Log) error { return l.AdvanceLogStart(retained, "retention") })
			if err != nil {
				return err
			}
			next.expire(retained, w.deletionDue(c), w.readPage)
		}
	}
	if next.LogStart == w.owned.LogStart {
		return pageErr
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
	if v.LogStartOffset > w.owned.LogStart {
		v.Release()
		w.Poke() // the log start offset must be committed first
		return nil, nil
	}
	sealed, err := v.Sealed(w.owned.End(), previous)
	v.Release()
	if err != nil || sealed == nil {
		return nil, w.localError(err)
	}
	defer sealed.Release()
	object, err := w.uploadSealed(sealed)
	if err != nil {
		return nil, err
	}
	next := w.owned.next()
	next.add(object.entry, sealed.Epochs)
	next.MaxProducerID = max(next.MaxProducerID, object.maxProducerID)
	if err := next.paginate(w.put); err != nil {
		return nil, err
	}
	return sealed, w.commit(next)
}

// uploadSealed validates a segment and stores it as an object. The result has a complete entry.
func (w *worker) uploadSealed(sealed *log.Sealed) (*segmentObject, error) {
	for !w.m.copyQuota.take(sealed.Batches.Size(), w.m.Settings().CopyRate) {
		if err := sleep(w.ctx, PollInterval); err != nil {
			return nil, err
		}
	}
	object, err := buildSegment(sealed)
	if err != nil {
		return nil, w.localError(err)
	}
	e := &object.entry
	if e.Object, err = w.put(e.Start, segmentSuffix, object.body); err != nil {
		return nil, err
	}
	key := w.m.bucket.Key(w.id, e.Object)
	if e.Version, err = storedVersion(w.ctx, w.m.bucket.Store, key); err != nil {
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
	c := w.topicConfig()
	_, v, err := w.view()
	if err != nil {
		return false, err
	}
	defer v.Release()
	segments, err := v.SegmentsFrom(max(w.owned.End(), v.LogStartOffset))
	if err != nil || c.CopyDisabled || len(segments) < 2 || segments[0].EndOffset > v.LastStableOffset {
		return false, err
	}
	behind := int64(0)
	for _, s := range segments[1:] {
		behind += s.Size
	}
	age := w.m.o.Now().UnixMilli() - segments[0].LargestTimestamp
	return c.CopyLagMs < 0 && c.CopyLagBytes < 0 || c.CopyLagMs == 0 || c.CopyLagMs > 0 && age >= c.CopyLagMs ||
		c.CopyLagBytes >= 0 && behind >= c.CopyLagBytes, nil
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

// collectGarbage deletes the released objects that are due, and audits the partition's objects when that is due.
func (w *worker) collectGarbage() error {
	// A store that denies deletions must not keep the audit from finding missing objects.
	deleteErr := w.deleteReleased()
	if w.owned == nil || !w.auditDue() {
		return deleteErr
	}
	return errors.Join(deleteErr, w.audit())
}

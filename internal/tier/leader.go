package tier

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/ledger"
	"github.com/stelelog/stele/internal/log"
	"github.com/stelelog/stele/internal/saturate"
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
	var uploaded *log.Sealed
	for {
		// Neither failed retention nor a store that denies deletions may stop uploads.
		retentionErr := w.expire()
		if w.owned == nil {
			return retentionErr
		}
		if _, err := w.offload(w.owned.remote()); err != nil {
			return err
		}
		garbageErr := w.collectGarbage()
		if w.owned == nil {
			return garbageErr
		}
		var err error
		if uploaded, err = w.upload(uploaded); err != nil || uploaded == nil {
			return errors.Join(err, retentionErr, garbageErr)
		}
	}
}

// acquire reads the manifest and returns a copy that names this leader as the owner. A missing manifest yields
// ErrNotFound.
func (w *worker) acquire() (*Manifest, error) {
	m, version, err := w.m.readManifest(w.ctx, w.id)
	if w.version = version; err != nil {
		return nil, err
	}
	if m.Owner.Compare(w.owner()) > 0 {
		return nil, fmt.Errorf("%w: leader epoch %d of incarnation %d; this leader has epoch %d of incarnation %d",
			ErrFenced, m.Owner.LeaderEpoch, m.Owner.Incarnation, w.role.LeaderEpoch, w.owner().Incarnation)
	}
	if err := w.checkNotBypassed(m); err != nil {
		return nil, err
	}
	m = m.next()
	m.Owner = w.owner()
	return m, nil
}

// checkNotBypassed fails if a leader started this log at offset 0 without claiming m. An empty leader does that only
// if it looked in another store, and a claim would then delete the whole remote log. Once retention or DeleteRecords has
// removed the start of that log, the check no longer applies: the remote records are older than the removed ones.
func (w *worker) checkNotBypassed(m *Manifest) error {
	h, err := w.history()
	if err != nil {
		return err
	}
	first, ok := h.epochs.Earliest()
	if !w.enabled || !ok || first.StartOffset > 0 || first.Epoch <= m.Owner.LeaderEpoch || m.End() == m.LogStart {
		return nil
	}
	return fmt.Errorf("%s has offsets %d to %d, but the leader of epoch %d did not find it and restarted the log at 0; "+
		"to keep the remote records, stop the brokers with a replica and remove the partition's directories; to keep "+
		"the local ones, delete that object", w.m.bucket.Key(w.id, manifestName), m.LogStart, m.End()-1, first.Epoch)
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

// claim fences earlier leaders and makes the manifest agree with this leader's log.
func (w *worker) claim() error {
	next, err := w.acquire()
	if errors.Is(err, ErrNotFound) {
		return w.create()
	} else if err != nil {
		return err
	}
	if err := w.replica.Update(w.role, func(l *log.Log) error { return l.AdoptRemote(next.remote()) }); err != nil {
		return err
	}
	if err := w.dropPresumed(next.MaxEnd); err != nil {
		return err
	}
	c, v, err := w.view()
	if err != nil {
		return err
	}
	defer v.Release()
	if historyOf(v).behind(next) {
		w.replica.Suspend(w.role)
		return ErrRoleChanged
	}
	// Reconciling with an old copy would give up records that the right store still has.
	if from := max(next.MaxEnd, v.LogStartOffset); from < v.LocalLogStartOffset {
		return fmt.Errorf("offsets %d to %d are only in the remote tier, but %s is an outdated copy that never had "+
			"them; check remote.log.storage.url, or give up all offsets below %d with DeleteRecords", from,
			v.LocalLogStartOffset-1, w.m.bucket.Key(w.id, manifestName), v.LocalLogStartOffset)
	}
	before := next.next()
	removed, lost, err := next.reconcile(historyOf(v), w.deletionDue(c), w.readPage)
	if err != nil {
		return err
	}
	cause := "the new leader's history differs"
	if !removed.empty() && !w.unclean {
		// No unclean election is known to have given up these records, and the store may have their only copy.
		name, err := w.put(removed.from, replacedSuffix, BodyOf(Encode(before)))
		if err != nil {
			return err
		}
		next.Pending, next.KeepBelowEpoch = before.Pending, w.role.LeaderEpoch
		cause += "; the objects are kept, and the previous manifest is saved as " + w.m.bucket.Key(w.id, name)
	}
	if n := len(next.Entries); n > 0 && next.Entries[n-1].Partial && !(removed.empty() && lost.empty()) {
		if next.Producers, err = v.ProducersAt(next.End(), nil); err != nil {
			return err
		}
	}
	if err := w.commit(next); err != nil {
		return err
	}
	if !removed.empty() {
		w.record(ledger.RemoteLogTruncated, removed, cause)
	}
	if !lost.empty() {
		w.record(ledger.RemoteRecordsLost, lost, "the leader had deleted its copy, and the remote log lacks them")
	}
	if next.LogStart <= v.LogStartOffset {
		return nil
	}
	err = w.replica.Update(w.role, func(l *log.Log) error { return l.DropRemote("no earlier remote records") })
	if err != nil {
		w.owned = nil
	}
	return err
}

// dropPresumed starts the log at its first segment if it only presumed earlier remote records, and the remote log, which
// never went beyond maxEnd, cannot have them.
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
	h, err := w.history()
	if err != nil {
		return err
	}
	if h.logStart < h.localStart {
		return fmt.Errorf("offsets %d to %d are only in the remote tier, but %s is missing (%w); check "+
			"remote.log.storage.url, or give them up with DeleteRecords at offset %d",
			h.logStart, h.localStart-1, w.m.bucket.Key(w.id, manifestName), ErrNotFound, h.localStart)
	}
	return w.commit(&Manifest{
		Owner: w.owner(), Sequence: 1, LogStart: h.logStart, MaxProducerID: -1, Collected: w.m.o.Now().UnixMilli(),
		KeepBelowEpoch: w.role.LeaderEpoch,
	})
}

// disable deletes the remote log of a topic that is no longer tiered (KIP-950). The manifest stays, as a fence.
func (w *worker) disable() error {
	if w.role.Duty == Elected {
		w.replica.Lead(w.role)
		return nil
	}
	if !w.m.o.Active() {
		return errInactive // the setting may be out of date
	}
	w.forgetManifest()
	err := w.replica.Update(w.role, func(l *log.Log) error { return l.DropRemote("remote storage was disabled") })
	if err != nil || w.role.Duty != Leading {
		return err
	}
	if w.owned != nil {
		return w.collectGarbage()
	}
	next, err := w.acquire()
	if errors.Is(err, ErrNotFound) {
		w.owned = &Manifest{Collected: math.MaxInt64} // nothing to delete, now or later
		return nil
	} else if err != nil {
		return err
	}
	if err := w.m.defineTopic(w.ctx, w.id.TopicID); err != nil {
		return err
	}
	c, v, err := w.view()
	if err != nil {
		return err
	}
	next.clear(v.LogStartOffset, w.deletionDue(c))
	if next.KeepBelowEpoch > 0 {
		next.KeepBelowEpoch, next.Collected = 0, 0
	}
	v.Release()
	return w.commit(next)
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
	if c.Cleanup.Deletes() {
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
	for !w.m.copyQuota.take(sealed.Batches.Size(), w.m.Settings().CopyRate) {
		if err := sleep(w.ctx, PollInterval); err != nil {
			return nil, err
		}
	}
	object, err := buildSegment(sealed)
	if err != nil {
		return nil, w.localError(err)
	}
	entry := object.entry
	if entry.Object, err = w.put(entry.Start, segmentSuffix, object.body); err != nil {
		return nil, err
	}
	entry.Uploaded = w.m.o.Now().UnixMilli()
	next := w.owned.next()
	next.add(entry, sealed.Epochs)
	next.MaxProducerID = max(next.MaxProducerID, object.maxProducerID)
	if len(next.Entries) > maxEntries {
		name, err := w.put(next.Entries[0].Start, pageSuffix, BodyOf(Encode(next.Entries[:pageEntries])))
		if err != nil {
			return nil, err
		}
		next.page(pageEntries, name)
	}
	return sealed, w.commit(next)
}

// localError passes an error of the local log to the replica, which takes a corrupt log offline.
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

// collectGarbage deletes the released objects that are due, and looks for orphans when that is due.
func (w *worker) collectGarbage() error {
	now := w.m.o.Now().UnixMilli()
	due := func(d Deletion) bool { return d.Due <= now }
	var keys []string
	for _, d := range w.owned.Pending {
		if due(d) {
			keys = append(keys, w.m.bucket.Key(w.id, d.Object))
		}
	}
	list := len(w.owned.Pending)-len(keys) < maxPending/2 &&
		now-w.owned.Collected >= w.m.o.OrphanInterval.Milliseconds()
	if len(keys) == 0 && !list {
		return nil
	}
	if err := w.m.writable(w.ctx); err != nil {
		return err
	}
	next := w.owned.next()
	next.Pending = slices.DeleteFunc(next.Pending, due)
	if err := w.m.uploads.acquire(w.ctx); err != nil {
		return err
	}
	err := w.m.bucket.deleteKeys(w.ctx, keys)
	if err == nil && list {
		err = w.releaseOrphans(next, time.UnixMilli(now))
	}
	w.m.uploads.release()
	if err != nil {
		return err
	}
	return w.commit(next)
}

// releaseOrphans lists the partition's objects and releases those that next does not reference. They need no minimum
// age. This leader has no upload in progress, an earlier one can no longer commit, and a later one claims the manifest
// before it uploads, which makes the commit of next fail.
func (w *worker) releaseOrphans(next *Manifest, now time.Time) error {
	c, v, err := w.view()
	if err != nil {
		return err
	}
	v.Release()
	entries := slices.Clone(next.Entries)
	var unreadable []Entry
	for _, page := range next.Pages {
		more, err := w.m.bucket.Page(w.ctx, w.id, page)
		if damaged(err) {
			unreadable = append(unreadable, page)
		} else if err != nil {
			return err
		}
		entries = append(entries, more...)
	}
	known := map[string]bool{}
	for _, e := range append(entries, next.Pages...) {
		known[e.Object] = true
	}
	for _, d := range next.Pending {
		known[d.Object] = true
	}
	next.Collected = now.UnixMilli()
	prefix, due, full := w.m.bucket.Key(w.id, ""), w.deletionDue(c), errors.New("too many pending deletions")
	err = w.m.bucket.Store.List(w.ctx, prefix, func(o Object) error {
		name := strings.TrimPrefix(o.Key, prefix)
		start, leaderEpoch, ok := parseObjectName(name)
		keep := known[name] || ok && (leaderEpoch < next.KeepBelowEpoch ||
			slices.ContainsFunc(unreadable, func(page Entry) bool { return page.Start <= start && start < page.End }))
		if strings.HasSuffix(name, tmpSuffix) && !known[name] ||
			!keep && (strings.HasSuffix(name, segmentSuffix) || strings.HasSuffix(name, pageSuffix)) {
			next.release(due, Entry{Object: name})
		}
		if next.Collected == 0 {
			return full // the next listing continues
		}
		return nil
	})
	if err != nil && !errors.Is(err, full) {
		return fmt.Errorf("list %s: %w", prefix, err)
	}
	return nil
}

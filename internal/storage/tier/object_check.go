package tier

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/base/kafka"
)

// maxDamage bounds Manifest.Damaged and the damage that readers have reported. An object check finds the rest again.
const maxDamage = 64

// deleteReleased deletes the released objects that are due.
func (w *worker) deleteReleased() error {
	now := w.m.o.Now().UnixMilli()
	due := func(d Deletion) bool { return d.Due <= now }
	var keys []string
	for _, d := range w.owned.Pending {
		if due(d) {
			keys = append(keys, w.m.bucket.Key(w.id, d.Object))
		}
	}
	if len(keys) == 0 {
		return nil
	}
	if err := w.m.mayDelete(w.ctx); errors.Is(err, errNewWriter) {
		return nil // the objects stay pending, and a later round deletes them
	} else if err != nil {
		return err
	}
	if err := w.m.uploads.acquire(w.ctx); err != nil {
		return err
	}
	err := w.m.bucket.deleteKeys(w.ctx, keys)
	w.m.uploads.release()
	if err != nil {
		return err
	}
	// The keys leave the manifest only after their deletion, so a crash in between merely repeats it.
	next := w.owned.next()
	next.Pending = slices.DeleteFunc(next.Pending, due)
	return w.commit(next)
}

// graceEnded reports whether the objects of a discarded remote log may be released.
func (w *worker) graceEnded(d Discarded) bool {
	return w.m.Settings().Grace.End(d.Time) <= w.m.o.Now().UnixMilli()
}

// objectCheckDue reports whether the partition's objects should be listed. A listing waits while many deletions are pending,
// because it could add none.
func (w *worker) objectCheckDue() bool {
	if len(w.owned.Pending) >= maxPending/2 {
		return false
	}
	intervalPassed := w.m.o.Now().UnixMilli()-w.owned.Collected >= w.m.o.OrphanInterval.Milliseconds()
	somethingExpired := w.historyExpiryDue() || slices.ContainsFunc(w.owned.Discarded, w.graceEnded)
	return intervalPassed || w.backup.leftObjects || somethingExpired
}

// checkObjects compares a listing of the partition's objects with the manifest. It repairs the objects that are missing, and
// releases those that nothing needs.
func (w *worker) checkObjects() error {
	if err := w.m.writable(w.ctx); err != nil {
		return err
	}
	if err := w.m.uploads.acquire(w.ctx); err != nil {
		return err
	}
	defer w.m.uploads.release()
	next := w.owned.next()
	listed, err := w.m.bucket.list(w.ctx, w.id)
	if err != nil {
		return err
	}
	referenced, err := w.m.bucket.contents(w.ctx, w.id, next)
	if err != nil {
		return err
	}
	givenUp, err := w.givenUpButLocal(referenced.entries)
	if err != nil {
		return err
	}
	if damage := append(referenced.listedDamage(w.m.bucket, w.id, listed), givenUp...); len(damage) > 0 {
		// The repair comes first, because it may use objects that look like orphans.
		if err := w.repair(next, damage); err != nil {
			return err
		}
		next = w.owned.next()
		if referenced, err = w.m.bucket.contents(w.ctx, w.id, next); err != nil {
			return err
		}
		if next.HistorySince > 0 {
			// The repair has saved a manifest, whose objects would look like orphans in the first listing.
			if listed, err = w.m.bucket.list(w.ctx, w.id); err != nil {
				return err
			}
		}
	}
	history, err := w.m.bucket.readHistory(w.ctx, w.id, listed)
	if err != nil {
		return err
	}
	if err := w.releaseOrphans(next, listed, referenced, history); err != nil {
		return err
	}
	w.backup.leftObjects = false
	w.m.forgetDefinition(w.id.TopicID) // the next round checks that the store still has it
	if err := w.commit(next); err != nil {
		return err
	}
	return w.storeIndex(history, listed)
}

// releaseOrphans releases the listed objects that neither next nor the history needs. They need no minimum age. This
// leader has no upload in progress, an earlier one can no longer commit, and a later one claims the manifest before
// it uploads, which makes the commit of next fail.
func (w *worker) releaseOrphans(next *Manifest, listed listing, referenced contents, history partitionHistory) error {
	config, v, err := w.view()
	if err != nil {
		return err
	}
	v.Release()
	keepFrom, err := w.keepHistoryFrom(listed, &history)
	if err != nil {
		return err
	}
	// An object that is already pending must not be released a second time.
	for _, d := range next.Pending {
		referenced.objects[d.Object] = true
	}
	needed := []contents{referenced}
	expired := map[string]bool{} // the objects of the discarded remote logs whose grace period has ended
	for _, d := range next.Discarded {
		saved, err := w.m.bucket.discardedContents(w.ctx, w.id, d)
		if err != nil {
			return err
		}
		if w.graceEnded(d) {
			maps.Copy(expired, saved.objects)
		} else {
			needed = append(needed, saved)
		}
	}
	next.Collected = w.m.o.Now().UnixMilli()
	for _, name := range slices.Sorted(maps.Keys(listed)) {
		// A discarded remote log may share objects with the current one, or with a later discarded one.
		isNeeded := func(c contents) bool { return c.mayReference(name) }
		_, inHistory := history.index[name]
		wasCommitted := expired[name] || (inHistory && !strings.HasSuffix(name, savedSuffix))
		collectable := wasCommitted || next.mayCollect(name)
		orphan := collectable && !slices.ContainsFunc(needed, isNeeded) && !history.needs(name, keepFrom)
		// A writer to a directory leaves such a file if it crashes.
		unfinishedWrite := strings.HasSuffix(name, tmpSuffix) && !referenced.objects[name]
		if orphan || unfinishedWrite {
			next.release(w.deletionDue(config), Entry{Object: name})
		}
		if next.Collected == 0 {
			return nil // too many deletions are pending; the next listing continues
		}
	}
	next.Discarded = slices.DeleteFunc(next.Discarded, w.graceEnded)
	next.Abandoned = slices.DeleteFunc(next.Abandoned, func(name string) bool {
		_, exists := listed[name]
		return !exists && !referenced.objects[name] && !history.needs(name, keepFrom)
	})
	w.releaseSaved(next, history, keepFrom, config)
	return nil
}

// mayCollect reports whether an object is garbage if nothing references it. That excludes the manifest itself, saved
// manifests, and whatever else someone has put below the partition's prefix.
func (m *Manifest) mayCollect(name string) bool {
	if restoredIn, ok := parseRestoredName(name); ok {
		// `stele backup resolve` can give the store back to the cluster from before the restore, whose records then count.
		return restoredIn > m.Owner.LeaderEpoch
	}
	ofRemoteLog := strings.HasSuffix(name, segmentSuffix) || strings.HasSuffix(name, pageSuffix)
	_, uploader, parsed := parseObjectName(name)
	mayBeOnlyCopy := parsed && uploader < m.KeepBelowEpoch
	return ofRemoteLog && !mayBeOnlyCopy
}

// discardedContents returns the objects of a discarded remote log, including its saved manifest.
func (b Bucket) discardedContents(ctx context.Context, p kafka.TopicIDPartition, d Discarded) (contents, error) {
	var saved Manifest
	c := contents{objects: map[string]bool{}}
	_, err := b.Read(ctx, b.Key(p, d.Object), &saved)
	if damaged(err) {
		// Any object with these offsets may belong to it.
		c.unreadable = []Damage{{From: d.From, To: d.To}}
		err = nil
	} else if err == nil {
		c, err = b.contents(ctx, p, &saved)
	}
	c.objects[d.Object] = true
	return c, err
}

package tier

import (
	"errors"

	"github.com/stelelog/stele/internal/storage/log"
)

// disable discards the remote log of a topic that is no longer tiered (KIP-950), or has opted out of backup. The
// manifest stays, to lock out earlier leaders.
func (w *worker) disable() error {
	if !w.m.o.Active() {
		return errInactive // the setting may be out of date
	}
	if !w.hasClaim() {
		// A leader with a claim has already emptied the manifest. Any other copy may name objects that will be deleted.
		w.forgetManifest()
	}
	err := w.replica.Update(w.role, func(l *log.Log) error { return l.DropRemote("remote storage was disabled") })
	if err != nil || w.role.Duty != Leading {
		// A follower only stops serving the remote records. The leader removes them from the store.
		return err
	}
	if w.hasClaim() {
		return w.collectGarbage()
	}
	return w.clearRemote()
}

// clearRemote claims the manifest and discards all its entries.
func (w *worker) clearRemote() error {
	if err := w.m.writable(w.ctx); err != nil {
		return err
	}
	next, err := w.acquire()
	if errors.Is(err, ErrNotFound) {
		w.owned = &Manifest{Owner: w.owner(), Collected: never} // nothing to delete, now or later
		return nil
	} else if err != nil {
		return err
	}
	if err := w.m.defineTopic(w.ctx, w.id.TopicID); err != nil {
		return err
	}
	return w.discardAll(next, "remote storage was disabled")
}

// discardAll commits next without its entries, as a user has requested by changing the topic's settings.
func (w *worker) discardAll(next *Manifest, cause string) error {
	c, v, err := w.view()
	if err != nil {
		return err
	}
	defer v.Release()
	before := next.next()
	next.clear(v.LogStartOffset, w.deletionDue(c))
	// The history of a backup keeps the objects for its retention, which takes the place of the grace period.
	if removed := (offsetRange{before.LogStart, before.End()}); !removed.empty() && !w.savesHistory() {
		if _, err := w.discard(next, before, removed, cause); err != nil {
			return err
		}
		next.Discarded[len(next.Discarded)-1].Requested = true
	}
	if next.KeepBelowEpoch > 0 {
		// The user has given up all remote records, so objects that were kept as a possible only copy are garbage too.
		next.KeepBelowEpoch = 0
		next.requestObjectCheck()
	}
	next.KeepLocal = false
	next.Compacted, next.Removal, next.Outdated = false, log.Removal{}, false
	return w.commit(next)
}

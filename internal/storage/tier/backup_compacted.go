package tier

import (
	"cmp"
	"errors"
	"math"
	"slices"

	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/storage/producer"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// The backup of a compacted log is a replica that never compacts. It grows like any other, and is rewritten from the
// leader's log when it has missed a tombstone, or has records that compaction has removed.
//
// Compaction removes a record because of a later one, or of a transaction's marker. A copy that ended between the two
// would lose a key, or could not tell that a transaction was aborted. So every commit brings the copy up to the high
// watermark of the view from which it was taken.

const (
	// rewriteFactor is the size of the copy, relative to the local log, at which it is rewritten. By default, compaction
	// halves a log. With a factor of 2 the copy would survive one such pass, and be three times the log after the next,
	// before its replacement is even uploaded.
	rewriteFactor = 1.5
	// A copy with more than pageEntries objects is also rewritten if the log has less than smallObjectBytes for each,
	// because a restore takes a request for each object.
	smallObjectBytes = 256 << 10
)

// copiesCompacted reports whether the rules of this file apply. A tiered log is no longer compacted, and its remote records
// cannot be uploaded again.
func (w *worker) copiesCompacted(v *log.View) bool {
	return w.tiering == backupOnly && (v.MayBeCompacted() || w.owned.Outdated)
}

// mayEndCopy reports whether a compacted copy may end at the high watermark of v. That of a new leader may be within the
// compacted records, or below the end of the copy.
func (w *worker) mayEndCopy(v *log.View) bool {
	return settled(w.role, v) && v.HighWatermark >= w.owned.End()
}

// copyCompacted brings the copy of a log that may be compacted up to the high watermark of v.
func (w *worker) copyCompacted(config log.Config, v *log.View) error {
	if !w.mayEndCopy(v) {
		return nil
	}
	missedRemoval := w.owned.missedRemoval(v)
	if !w.owned.Compacted || (missedRemoval && !w.owned.Outdated) {
		next := w.owned.next()
		next.Compacted = true
		// Earlier objects that were not copied as a compacted log may come from anywhere, such as a rebuilt manifest.
		next.Outdated = next.Outdated || missedRemoval || !next.empty()
		if err := w.commit(next); err != nil {
			return err
		}
	}
	if w.owned.Outdated {
		return w.rewrite(config, v)
	}
	return w.copyUpTo(config, v, v.HighWatermark)
}

// missedRemoval applies the rule of replicas (log.Removal): a copy that ends below a removed tombstone would restore its
// key if it were continued.
func (m *Manifest) missedRemoval(v *log.View) bool {
	return m.End() < min(v.Removal.End, v.HighWatermark)
}

// rewriteIfDue replaces a copy that is too large, or has records that compaction has removed from the log.
func (w *worker) rewriteIfDue(config log.Config, v *log.View) error {
	if !w.mayEndCopy(v) {
		return nil
	}
	if !w.owned.Compacted {
		// cleanup.policy has changed. Until the manifest says so, a repair would upload single objects of the compacted log.
		return w.copyCompacted(config, v)
	}
	if due, err := w.rewriteDue(config, v); err != nil || !due {
		return err
	}
	if w.owned.Outdated || w.owned.missedRemoval(v) {
		return w.copyCompacted(config, v) // which rewrites such a copy
	}
	// The objects of the rewrite must end where one of the manifest does.
	if err := w.copyUpTo(config, v, v.HighWatermark); err != nil {
		return err
	}
	return w.rewrite(config, v)
}

func (w *worker) rewriteDue(config log.Config, v *log.View) (bool, error) {
	m := w.owned
	if m.oversized(v) {
		return true, nil
	}
	// The history keeps each replaced copy, so a log that is compacted every minute must not be uploaded that often.
	if m.empty() || m.LogStart < v.LogStartOffset || !w.erasureStepPassed(m.RewrittenAt) {
		return false, nil
	}
	// Compaction can remove as many bytes as it adds for delete horizons (KIP-534), so a topic with a deadline for its
	// deletions does not rely on the sizes. The ReliedTo of a mirror is an estimate, which rises without a compaction.
	hasDeadline := config.MaxCompactionLagMs < math.MaxInt64
	if hasDeadline && !w.role.Mirror && v.ReliedTo() > m.ReliedTo {
		return true, nil
	}
	fromStart, startErr := bytesFrom(v, m.LogStart)
	fromEnd, endErr := bytesFrom(v, m.End())
	return m.Size() != fromStart-fromEnd, w.localError(cmp.Or(startErr, endErr))
}

// bytesFrom returns the size of the local batches from an offset on.
func bytesFrom(v *log.View, offset int64) (size int64, err error) {
	segments, err := v.SegmentsFrom(offset)
	for _, s := range segments {
		size += s.Size
	}
	return size, err
}

// oversized reports whether a new copy of v would be much smaller than m, or have far fewer objects.
func (m *Manifest) oversized(v *log.View) bool {
	objects := len(m.Entries) + len(m.Pages)*pageEntries
	fragmented := objects > pageEntries+2*len(v.Segments()) && v.Size < int64(objects)*smallObjectBytes
	return fragmented || float64(m.Size()) > rewriteFactor*float64(v.Size)
}

// rewrite uploads the committed records of v, and replaces the earlier objects with them in one commit.
func (w *worker) rewrite(config log.Config, v *log.View) error {
	// The upload would stop at a damaged segment, and each attempt would leave the objects before it behind.
	err := w.replica.Update(w.role, func(l *log.Log) error {
		if l.Unreadable() {
			return errors.New("the compacted log cannot be uploaded again until its damaged segments are repaired")
		}
		return nil
	})
	if err != nil {
		return err
	}
	reliedTo := v.ReliedTo()
	w.backup.last = nil // it may have an open transaction whose marker has been removed since
	w.backup.leftObjects = true
	fresh := &Manifest{LogStart: max(v.LogStartOffset, w.owned.LogStart), MaxProducerID: -1}
	for fresh.End() < v.HighWatermark {
		if err := w.addSegment(fresh, v, v.HighWatermark); err != nil {
			return err
		}
		if err := w.extendDuringRewrite(); err != nil {
			return err
		}
	}
	next := w.owned.next()
	var later []Entry
	if !next.Outdated && next.End() > fresh.End() {
		all, err := w.m.bucket.Entries(w.ctx, w.id, next)
		if err != nil {
			return err
		}
		later = entriesFrom(all, fresh.End())
	} else {
		next.Epochs = fresh.Epochs
	}
	next.LogStart = max(next.LogStart, fresh.LogStart)
	next.Pages = nil
	next.Entries = entriesFrom(slices.Concat(fresh.Entries, later), next.LogStart)
	next.Producers, next.Damaged = nil, nil
	next.trim()
	next.Removal, next.Outdated = v.Removal, false
	next.RewrittenAt, next.ReliedTo = w.m.o.Now().UnixMilli(), reliedTo
	return w.commit(next)
}

// extendDuringRewrite keeps the earlier copy current while a large log is uploaded again.
func (w *worker) extendDuringRewrite() error {
	if w.owned.Outdated {
		return nil // nothing may be appended to it
	}
	// The captures are older than the view below, so the copy has missed a removal of theirs only if it has of that view.
	captures := w.dueCaptures()
	now := w.m.o.Now()
	config, v, err := w.view()
	if err != nil {
		return err
	}
	defer v.Release()
	if w.owned.End() < v.Removal.End {
		return nil // the next round begins another rewrite
	}
	if w.hasCaptures() {
		return w.uploadEach(captures)
	}
	due, err := w.copyDue(v)
	if err != nil || !due {
		return err
	}
	if err := w.copyUpTo(config, v, v.HighWatermark); err != nil {
		return err
	}
	w.backup.currentAt = now
	return nil
}

// claimUncompared claims a copy whose offsets unshared are hidden by compaction. It stays valid until its rewrite, and
// is then kept for the grace period, because nothing has shown that it is of this log (P13).
func (w *worker) claimUncompared(next *Manifest, unshared offsetRange) error {
	if !next.Outdated { // otherwise an earlier claim has saved it
		const cause = "the backup was replaced, and compaction had left no record to compare it with"
		if _, err := w.discard(next, next.next(), unshared, cause); err != nil {
			return err
		}
		next.Discarded[len(next.Discarded)-1].Requested = true // by cleanup.policy, so it needs no operator
	}
	next.Compacted, next.Outdated, next.KeepLocal = true, true, false
	return w.commit(next)
}

// producersAtCut returns the producer snapshot at the end of m, which lies inside its last object.
func (w *worker) producersAtCut(m *Manifest, v *log.View) ([]byte, error) {
	if m.Compacted {
		// The leader may have compacted away an aborted transaction that the object still has. With the leader's state,
		// a restore would not end that transaction.
		state, err := w.m.bucket.producersAtEnd(w.ctx, w.id, m)
		if err == nil {
			return producer.FormatSnapshot(state), nil
		}
		// A damaged object cannot be restored anyway, and must not keep the copy from being rewritten.
		if !damaged(err) {
			return nil, err
		}
	}
	return v.ProducersAt(m.End(), nil)
}

// outdate has a copy with damaged objects rewritten.
func (w *worker) outdate(next *Manifest, damage []Damage) error {
	if len(damage) == 0 || next.Outdated {
		return nil
	}
	next.Outdated = true
	next.abandon(damage)
	w.record(events.RemoteObjectDamaged, offsetRange{damage[0].From, damage[0].To},
		damage[0].Cause+"; the backup is uploaded again")
	if err := w.commit(next); err != nil {
		return err
	}
	w.Poke()
	return nil
}

// endCompactedCopy discards the backup of a compacted topic that has become a tiered one. Consumers would otherwise read
// the values that it has kept, perhaps without their tombstones.
func (w *worker) endCompactedCopy() error {
	local, err := w.localLog()
	if err != nil {
		return err
	}
	next := w.owned.next()
	if !local.hasRemoteRecords() {
		return w.discardAll(next, "the compacted topic has become a tiered one, and is uploaded again")
	}
	// This leader has continued at the end of the backup, which is now the only copy of those records.
	next.Compacted, next.Outdated = false, false
	return w.commit(next)
}

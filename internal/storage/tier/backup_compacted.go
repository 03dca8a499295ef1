package tier

import (
	"bytes"
	"errors"
	"fmt"
	"slices"

	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/storage/producer"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// The backup of a compacted log is a replica that never compacts. It grows like any other, and is rewritten from the
// leader's log when it has become too large, or has missed a tombstone.
//
// Compaction removes a record because of a later one, or of a transaction's marker. A copy that ended between the two
// would lose a key, or could not tell that a transaction was aborted. So every commit brings the copy up to the last
// stable offset of the view from which it was taken.

const (
	// rewriteFactor is the size of the copy, relative to the local log, at which it is rewritten. By default, compaction
	// halves a log. With a factor of 2 the copy would survive one such pass, and be three times the log after the next,
	// before its replacement is even uploaded.
	rewriteFactor = 1.5
	// A copy with more than pageEntries objects is also rewritten if the log has less than smallObjectBytes for each,
	// because a restore takes two requests per object.
	smallObjectBytes = 256 << 10
)

// copyCompacted is copyIfDue for a log that may be compacted. v is the latest view that was observed.
func (w *worker) copyCompacted(config log.Config, v *log.View, due bool) error {
	if !w.backup.replicated || v.LastStableOffset < w.owned.End() {
		// The high watermark of a new leader may be within the compacted records, or below the end of the copy.
		return nil
	}
	// The rule of replicas applies (log.Removal): a copy that ends below a removed tombstone would restore its key.
	missedRemoval := w.owned.End() < min(v.Removal.End, v.LastStableOffset)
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
	oversized := w.owned.oversized(v)
	if !due && !oversized {
		return nil
	}
	// This also precedes a rewrite, whose objects must end where one of the manifest does.
	if err := w.copyUpTo(config, v, v.LastStableOffset); err != nil || !oversized {
		return err
	}
	return w.rewrite(config, v)
}

// oversized reports whether a new copy of v would be much smaller than m, or have far fewer objects.
func (m *Manifest) oversized(v *log.View) bool {
	objects := len(m.Entries) + len(m.Pages)*pageEntries
	fragmented := objects > pageEntries+2*len(v.Segments()) && v.Size < int64(objects)*smallObjectBytes
	return fragmented || float64(m.Size()) > rewriteFactor*float64(v.Size)
}

// rewrite uploads the stable records of v, and replaces the earlier objects with them in one commit.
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
	stable := w.backup.stable
	w.backup.last = nil // it may have an open transaction whose marker has been removed since
	w.backup.leftObjects = true
	fresh := &Manifest{LogStart: max(v.LogStartOffset, w.owned.LogStart), MaxProducerID: -1}
	for fresh.End() < v.LastStableOffset {
		if err := w.addSegment(fresh, v, v.LastStableOffset); err != nil {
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
		next.CompleteAt = max(next.CompleteAt, stable.confirmed.UnixMilli())
	}
	next.LogStart = max(next.LogStart, fresh.LogStart)
	next.Pages = nil
	next.Entries = entriesFrom(slices.Concat(fresh.Entries, later), next.LogStart)
	next.Producers, next.Damaged = nil, nil
	next.trim()
	next.Removal, next.Outdated = v.Removal, false
	// The audit releases the replaced objects, except those that a discarded remote log still needs.
	next.requestAudit()
	if err := next.paginate(w.put); err != nil {
		return err
	}
	return w.commit(next)
}

// extendDuringRewrite keeps the recovery point while a large log is uploaded again.
func (w *worker) extendDuringRewrite() error {
	if w.owned.Outdated {
		return nil // nothing may be appended to it
	}
	config, v, err := w.observedView()
	if err != nil {
		return err
	}
	defer v.Release()
	due, err := w.copyDue(v)
	if err != nil || !due || w.owned.End() < v.Removal.End {
		return err // after a missed removal, the next round begins another rewrite
	}
	return w.copyUpTo(config, v, v.LastStableOffset)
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
		state, err := w.replayLastObject(m)
		// A damaged object cannot be restored anyway, and must not keep the copy from being rewritten.
		if !damaged(err) {
			return state, err
		}
	}
	return v.ProducersAt(m.End(), nil)
}

// replayLastObject computes the producer snapshot at the end of m from the store alone.
func (w *worker) replayLastObject(m *Manifest) ([]byte, error) {
	last := m.Entries[len(m.Entries)-1]
	var table producer.Table
	if last.Start > m.LogStart {
		before, err := w.m.bucket.stateFrom(w.ctx, w.id, m, last.Start)
		if err != nil {
			return nil, err
		}
		table, _ = producer.ParseSnapshot(before.Producers) // validated by stateFrom
	}
	trailer, err := w.m.bucket.Trailer(w.ctx, w.id, last)
	if err != nil {
		return nil, err
	}
	for _, chunk := range trailer.Chunks {
		if chunk.Start >= last.End {
			break
		}
		var data bytes.Buffer
		if err := w.m.bucket.Chunk(w.ctx, w.id, last, chunk, &data); err != nil {
			return nil, err
		}
		for b, err := range record.Batches(data.Bytes()) {
			if err != nil {
				return nil, fmt.Errorf("%w: %w", ErrCorrupt, err)
			}
			if b.NextOffset() <= last.End {
				table.Appended(b, 0)
			}
		}
	}
	return producer.FormatSnapshot(&table), nil
}

// outdate has a copy with damaged objects rewritten.
func (w *worker) outdate(next *Manifest, damage []Damage) error {
	if len(damage) == 0 || next.Outdated {
		return nil
	}
	next.Outdated = true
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

package log

import (
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/index"
	"github.com/stelelog/stele/internal/storage/producer"
	"github.com/stelelog/stele/internal/storage/segment"
)

// Only segments with aborted transactions have a transaction index, so a lost index is not evident. Open therefore
// scans a segment without one, unless the producer snapshot at its end shows no markers (which is conclusive unless
// those producers expired). Large segments get an empty index, when sealed or scanned, to avoid repeating the scan.

// emptyTxnIndexFrom is the segment size in bytes from which an empty transaction index is cheaper than a scan.
const emptyTxnIndexFrom = 1 << 20

// wantsTxnIndex reports whether a segment of this size gets a transaction index even if it is empty. The caller holds
// mu.
func (l *Log) wantsTxnIndex(size int64) bool {
	return size >= emptyTxnIndexFrom && l.producers.table.SeenMarkers()
}

// rebuildLostTxnIndexes rebuilds lost transaction indexes of the segments that recovery did not scan. Producer state
// must be rebuilt first.
func (d *loader) rebuildLostTxnIndexes() error {
	lost, err := d.lostTxnIndexes()
	if err != nil || len(lost) == 0 {
		return err
	}
	l := d.l
	first, last := lost[0], lost[len(lost)-1]
	p, err := l.replayProducers(d.segs[:first], d.stateOf, d.segs[first].base, d.segs[first].base)
	if err != nil {
		return err
	}
	wall := l.agreedNow().UnixMilli()
	// The segments in between are replayed too, because a transaction can begin in any of them.
	for i := first; i <= last; i++ {
		seg, st := d.segs[i], &d.states[i]
		if data, err := vfs.ReadFile(l.o.FS, l.path(segment.SnapshotName(seg.base))); err == nil {
			if known, err := producer.ParseSnapshot(data); err == nil {
				p = known // the snapshot includes batches since removed by compaction
			}
		}
		_, isLost := slices.BinarySearch(lost, i)
		take := func(index.TxnEntry) {}
		if isLost {
			take = func(e index.TxnEntry) { st.txns = append(st.txns, e) }
		}
		if err := replaySegment(l.o.Dir, &p, seg, st, seg.base, st.end, wall, take); err != nil {
			return err
		}
		wantsEmptyIndex := st.size >= emptyTxnIndexFrom && p.SeenMarkers()
		if isLost && (len(st.txns) > 0 || wantsEmptyIndex) {
			if err := d.saveTxnIndex(i); err != nil {
				return err
			}
		}
	}
	return nil
}

// saveTxnIndex writes and installs the rebuilt transaction index of segment i.
func (d *loader) saveTxnIndex(i int) error {
	l, seg, st := d.l, d.segs[i], &d.states[i]
	if len(st.txns) > 0 {
		// If the replay found no aborted transaction, no index was lost.
		l.event(Event{Kind: EventRebuilt, From: seg.base, To: st.end, Cause: segment.TxnIndexName(seg.base) + ": lost"})
	}
	// The node must start on a full disk. Reads then use the entries in memory.
	err := vfs.ReplaceFileSynced(l.o.FS, l.path(segment.TxnIndexName(seg.base)), index.FormatTxnEntries(st.txns))
	if err != nil && !IsFull(err) {
		return err
	}
	// attachSegments has already copied the state to the log, so that copy needs the entries too.
	if i < len(d.segs)-1 {
		seg.sealed.txns = st.txns
		return nil
	}
	l.active.txns = st.txns
	l.activeMeta.txnsWritten = len(st.txns)
	if err != nil {
		// The disk was full, so the next write of the indexes must replace the file.
		l.activeMeta.txnsWritten = -1
	}
	return nil
}

// lostTxnIndexes returns the segments whose transaction index may have been lost.
func (d *loader) lostTxnIndexes() ([]int, error) {
	l := d.l
	has := map[string]bool{}
	transactional := l.producers.table.SeenMarkers()
	names := l.opened.names
	if names == nil { // the cached listing is stale
		var err error
		if names, err = segment.ListFiles(l.o.FS, l.o.Dir); err != nil {
			return nil, err
		}
	}
	for _, n := range names {
		if strings.HasSuffix(n, ".txnindex") {
			has[n] = true
			transactional = true
		}
	}
	if !transactional {
		// Nothing suggests that the log ever had a transaction, so it is spared the scan.
		return nil, nil
	}
	var lost []int
	for i := range min(d.recoverFrom, len(d.segs)) {
		seg, st := d.segs[i], &d.states[i]
		// Only a large segment gets an empty index on purpose. That of a small one may have been emptied.
		knownEmpty := has[segment.TxnIndexName(seg.base)] && st.size >= emptyTxnIndexFrom
		hasReadableRecords := !d.belowStart(i) && st.size > 0
		hasIndex := len(st.txns) > 0 || knownEmpty
		if !hasReadableRecords || hasIndex {
			continue
		}
		if data, err := vfs.ReadFile(l.o.FS, l.path(segment.SnapshotName(st.end))); err == nil {
			if p, err := producer.ParseSnapshot(data); err == nil && !p.SeenMarkers() {
				// No producer had written a marker by the end of this segment.
				continue
			}
		} else if !isNotExist(err) {
			return nil, err
		}
		lost = append(lost, i)
	}
	return lost, nil
}

// checkTxnIndex rewrites the sealed segment at base if its transaction index misstates an aborted transaction, so that
// read_committed would return aborted records or skip committed ones. The index has no checksum, so only a replay shows
// that it was emptied or changed. The segment's batches must be intact.
func (l *Log) checkTxnIndex(base int64) error {
	if !l.compaction.rewriting.TryLock() {
		return nil // the segment may be about to be replaced; the next scrub checks it
	}
	defer l.compaction.rewriting.Unlock()
	l.mu.Lock()
	r := &repairing{l: l, dir: l.o.Dir, view: l.View(), truncations: l.truncations}
	l.mu.Unlock()
	v := r.view
	defer v.Release()
	if v.closed || len(l.Damaged()) > 0 {
		// With damage anywhere in the log, the replay could be the one that is wrong.
		return nil
	}
	r.at = v.list.find(base)
	isSealed := r.at+1 < len(v.list.segs)
	if !isSealed || v.list.segs[r.at].base != base || base < v.LocalLogStartOffset {
		// Only a sealed segment can be replaced, and the replay needs all its batches.
		return nil
	}
	producers, err := r.producersAtStart()
	if err != nil {
		return err
	}
	seg, st := v.list.segs[r.at], v.state(r.at)
	var replayed []index.TxnEntry
	err = replaySegment(r.dir, &producers, seg, st, base, st.end, 0, func(e index.TxnEntry) { replayed = append(replayed, e) })
	if err != nil {
		return err
	}
	if wrong, err := v.misstatesAny(st.txns, replayed); err != nil || !wrong {
		return err
	}
	if err := l.flushForRewrite(); err != nil {
		return err
	}
	err = r.rewrite(r.at, r.at+1, "", func(w *cleanedWriter) error {
		add, err := r.indexingAdder(w)
		if err != nil {
			return err
		}
		return r.scanLocal(r.at, 0, st.size, add)
	}, nil)
	if err != nil {
		return err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.event(Event{
		Kind: EventRebuilt, From: base, To: st.end,
		Cause: segment.TxnIndexName(base) + ": misstated an aborted transaction",
	})
	return nil
}

// misstatesAny reports whether a segment's index would show a consumer other records than the replayed aborted
// transactions of that segment.
//
// The entries need not be equal. A replay cannot see the records that were deleted or compacted, and the cleaner drops the
// entry of a transaction that has none left. A difference counts only if the producer still has records within it.
func (v *View) misstatesAny(indexed, replayed []index.TxnEntry) (bool, error) {
	type marker struct{ producer, offset int64 }
	indexedStarts := make(map[marker]int64, len(indexed))
	for _, e := range indexed {
		indexedStarts[marker{e.ProducerID, e.LastOffset}] = e.FirstOffset
	}
	for _, want := range replayed {
		start, listed := indexedStarts[marker{want.ProducerID, want.LastOffset}]
		if !listed {
			start = want.LastOffset // the index hides none of the records
		}
		from := max(min(start, want.FirstOffset), v.LocalLogStartOffset)
		to := max(start, want.FirstOffset)
		if found, err := v.hasRecordsOf(want.ProducerID, from, to); found || err != nil {
			return found, err
		}
	}
	return false, nil
}

// hasRecordsOf reports whether a producer has transactional records at the local offsets [from, to).
func (v *View) hasRecordsOf(producerID, from, to int64) (found bool, err error) {
	if from >= to {
		return false, nil
	}
	err = v.Scan(from, to, func(b record.Batch) error {
		hasRecords := b.IsTransactional() && !b.IsControl() && b.Count() > 0
		found = found || (hasRecords && b.ProducerID() == producerID)
		return nil
	})
	return found, err
}

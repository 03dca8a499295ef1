package log

import (
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/storage/index"
	"github.com/stelelog/stele/internal/storage/producer"
)

// Only segments with aborted transactions have a transaction index, so a lost index is not evident. Open therefore
// scans a segment without one, unless the producer snapshot at its end shows no markers (which is conclusive unless
// those producers expired). Large segments get an empty index, when sealed or scanned, to avoid repeating the scan.

// emptyTxnIndexFrom is the segment size in bytes from which an empty transaction index is cheaper than a scan.
const emptyTxnIndexFrom = 1 << 20

// wantsTxnIndex reports whether a segment of this size gets a transaction index even if it is empty. The caller holds
// mu.
func (l *Log) wantsTxnIndex(size int64) bool {
	return size >= emptyTxnIndexFrom && l.producers.SeenMarkers()
}

// restoreTxnIndexes rebuilds lost transaction indexes of the segments that recovery did not scan. Producer state must
// be restored first.
func (d *loader) restoreTxnIndexes() error {
	lost, err := d.lostTxnIndexes()
	if err != nil || len(lost) == 0 {
		return err
	}
	l := d.l
	first, last := lost[0], lost[len(lost)-1]
	state := func(i int) *segmentState { return &d.states[i] }
	p, err := l.replayProducers(d.segs[:first], state, d.segs[first].base, d.segs[first].base)
	if err != nil {
		return err
	}
	wall := l.now().UnixMilli()
	for i := first; i <= last; i++ {
		seg, st := d.segs[i], &d.states[i]
		if data, err := vfs.ReadFile(l.o.FS, l.path(snapshotName(seg.base))); err == nil {
			if known, err := producer.ParseSnapshot(data); err == nil {
				p = known // the snapshot includes batches since removed by compaction
			}
		}
		take := func(index.TxnEntry) {}
		mine := lost[0] == i
		if mine {
			lost = append(lost[1:], -1)
			take = func(e index.TxnEntry) { st.txns = append(st.txns, e) }
		}
		if err := replaySegment(l.o.Dir, &p, seg, st, seg.base, st.end, wall, take); err != nil {
			return err
		}
		if mine && (len(st.txns) > 0 || st.size >= emptyTxnIndexFrom && p.SeenMarkers()) {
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
		l.event(Event{Kind: EventRebuilt, From: seg.base, To: st.end, Cause: txnName(seg.base) + ": lost"})
	}
	err := vfs.ReplaceFileSynced(l.o.FS, l.path(txnName(seg.base)), index.FormatTxnEntries(st.txns))
	if err != nil && !IsFull(err) {
		return err
	}
	if i < len(d.segs)-1 {
		seg.sealed.txns = st.txns
		return nil
	}
	l.active.txns = st.txns
	if l.activeMeta.txnsWritten = len(st.txns); err != nil {
		l.activeMeta.txnsWritten = -1
	}
	return nil
}

// lostTxnIndexes returns the segments whose transaction index may have been lost.
func (d *loader) lostTxnIndexes() ([]int, error) {
	l := d.l
	has, transactional := map[string]bool{}, l.producers.SeenMarkers()
	names := l.names
	if names == nil { // the cached listing is stale
		var err error
		if names, err = fileNames(l.o.FS, l.o.Dir); err != nil {
			return nil, err
		}
	}
	for _, n := range names {
		if strings.HasSuffix(n, ".txnindex") {
			has[n], transactional = true, true
		}
	}
	if !transactional {
		return nil, nil
	}
	var lost []int
	for i := range min(d.recoverFrom, len(d.segs)) {
		seg, st := d.segs[i], &d.states[i]
		// Only a large segment gets an empty index on purpose. That of a small one may have been emptied.
		knownEmpty := has[txnName(seg.base)] && st.size >= emptyTxnIndexFrom
		if d.belowStart(i) || st.size == 0 || len(st.txns) > 0 || knownEmpty {
			continue
		}
		if data, err := vfs.ReadFile(l.o.FS, l.path(snapshotName(st.end))); err == nil {
			if p, err := producer.ParseSnapshot(data); err == nil && !p.SeenMarkers() {
				continue
			}
		} else if !isNotExist(err) {
			return nil, err
		}
		lost = append(lost, i)
	}
	return lost, nil
}

// checkTxnIndex rewrites the sealed segment at base if its transaction index lacks an aborted transaction, whose records
// read_committed would return. The index has no checksum, so only a replay shows that it was emptied or changed. The
// segment's batches must be intact. Compacted logs are skipped, because their markers outlive their transactions.
func (l *Log) checkTxnIndex(base int64) error {
	if !l.rewriting.TryLock() {
		return nil // the segment may be about to be replaced; the next scrub checks it
	}
	defer l.rewriting.Unlock()
	l.mu.Lock()
	r := &repairing{l: l, dir: l.o.Dir, view: l.View(), truncations: l.truncations}
	l.mu.Unlock()
	v := r.view
	defer v.Release()
	if v.closed || v.MayBeCompacted() || len(l.Damaged()) > 0 {
		return nil
	}
	r.at = v.list.find(base)
	if sealed := r.at+1 < len(v.list.segs); !sealed || v.list.segs[r.at].base != base || base < v.LocalLogStartOffset {
		return nil
	}
	producers, err := r.producersAtStart()
	if err != nil {
		return err
	}
	seg, st, complete := v.list.segs[r.at], v.state(r.at), true
	err = replaySegment(r.dir, &producers, seg, st, base, st.end, 0, func(want index.TxnEntry) {
		complete = complete && slices.ContainsFunc(st.txns, func(e index.TxnEntry) bool {
			return e.ProducerID == want.ProducerID && e.LastOffset == want.LastOffset && e.FirstOffset <= want.FirstOffset
		})
	})
	if err != nil || complete {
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
	l.event(Event{Kind: EventRebuilt, From: base, To: st.end, Cause: txnName(base) + ": lacked an aborted transaction"})
	return nil
}

package log

import (
	"strings"

	"github.com/stelelog/stele/internal/log/index"
	"github.com/stelelog/stele/internal/log/producer"
	"github.com/stelelog/stele/internal/vfs"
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
		if d.belowStart(i) || st.size == 0 || len(st.txns) > 0 || has[txnName(seg.base)] {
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

package log

import (
	"cmp"
	"slices"

	"github.com/stelelog/stele/internal/base/saturate"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/index"
)

// transactions tracks transaction state while the cleaner scans batches in offset order.
type transactions struct {
	aborted   []index.TxnEntry // not yet reached, sorted by first offset
	open      map[int64]*abortedTxn
	committed map[int64]bool // producers with non-aborted data since their last marker
}

type abortedTxn struct {
	entry index.TxnEntry
	seen  bool // a batch of the transaction remains, possibly empty
}

// transactionsOf returns a tracker for the aborted transactions that end at or after from.
func transactionsOf(v *View, from int64) *transactions {
	t := &transactions{open: map[int64]*abortedTxn{}, committed: map[int64]bool{}}
	for i := range v.list.segs {
		for _, e := range v.state(i).txns {
			if e.LastOffset >= from {
				t.aborted = append(t.aborted, e)
			}
		}
	}
	slices.SortFunc(t.aborted, func(a, b index.TxnEntry) int { return cmp.Compare(a.FirstOffset, b.FirstOffset) })
	return t
}

func (t *transactions) reach(offset int64) {
	for len(t.aborted) > 0 && t.aborted[0].FirstOffset <= offset {
		if e := t.aborted[0]; t.open[e.ProducerID] == nil {
			t.open[e.ProducerID] = &abortedTxn{entry: e}
		}
		t.aborted = t.aborted[1:]
	}
}

// data records a data batch and reports whether its transaction was aborted.
func (t *transactions) data(b record.Batch) (aborted bool) {
	t.reach(b.LastOffset())
	if !b.IsTransactional() {
		return false
	}
	if txn := t.open[b.ProducerID()]; txn != nil {
		txn.seen = true
		return true
	}
	t.committed[b.ProducerID()] = true
	return false
}

// marker records a control batch. empty means that no data of its transaction remains, so the marker may be removed. If
// indexed is set, entry belongs in the new transaction index.
func (t *transactions) marker(b record.Batch) (empty bool, entry index.TxnEntry, indexed bool, err error) {
	t.reach(b.LastOffset())
	if b.Count() == 0 {
		return true, index.TxnEntry{}, false, nil // emptied by an earlier pass
	}
	m, ok, err := record.ParseEndTxnMarker(b)
	if err != nil || !ok {
		return false, index.TxnEntry{}, false, err
	}
	if m.Commit {
		seen := t.committed[b.ProducerID()]
		delete(t.committed, b.ProducerID())
		return !seen, index.TxnEntry{}, false, nil
	}
	txn := t.open[b.ProducerID()]
	delete(t.open, b.ProducerID())
	if txn == nil || !txn.seen {
		return true, index.TxnEntry{}, false, nil
	}
	return false, txn.entry, true, nil
}

// lastOfProducer identifies a producer's most recent batch.
type lastOfProducer struct {
	offset  int64 // last offset of the last data batch
	hasData bool
	epoch   int16
}

func (l *Log) lastOfProducers() map[int64]lastOfProducer {
	l.mu.Lock()
	defer l.mu.Unlock()
	out := make(map[int64]lastOfProducer, len(l.producers.ByID))
	for id, st := range l.producers.ByID {
		last := lastOfProducer{epoch: st.Epoch}
		if m, ok := st.LastBatch(); ok {
			last.offset, last.hasData = m.LastOffset, true
		}
		out[id] = last
	}
	return out
}

// filter decides which records of each batch survive compaction.
type filter struct {
	keys        *offsetMap
	txns        *transactions
	producers   map[int64]lastOfProducer
	nowMs       int64
	retentionMs int64 // delete.retention.ms
	uncleanable int64 // first uncleanable offset
	removable   int64 // tombstones and markers at or above this offset are kept, even if expired
	removed     int64 // offset after the last batch that lost a tombstone or marker; 0 if none

	keep  []bool // scratch: whether to keep each record
	built []byte // scratch buffer for rebuilt batches
}

// apply returns the replacement for b: b itself, a rebuilt batch that is valid until the next call, or nil to drop it.
// If indexed is set, b is an abort marker and entry belongs in the transaction index.
func (f *filter) apply(b record.Batch) (out record.Batch, entry index.TxnEntry, indexed bool, err error) {
	if b.IsControl() {
		empty, entry, indexed, err := f.txns.marker(b)
		if err != nil {
			return nil, entry, false, err
		}
		_, set := b.DeleteHorizon()
		switch {
		case !empty:
			return b, entry, indexed, nil
		case b.Count() == 0:
			return f.emptied(b), entry, false, nil
		case f.expired(b):
			f.removed = b.NextOffset()
			return f.emptied(b), entry, false, nil
		case set:
			return b, entry, false, nil
		}
		out, err := f.rebuild(b, nil, new(f.nowMs+saturate.Millis(f.retentionMs).Milliseconds()))
		return out, entry, false, err
	}
	if f.txns.data(b) {
		return f.emptied(b), entry, false, nil
	}
	if b.BaseOffset() > f.keys.latest {
		return b, entry, false, nil // beyond the offset map
	}
	kept, tombstones, err := f.decide(b)
	switch {
	case err != nil:
		return nil, entry, false, err
	case kept == 0:
		return f.emptied(b), entry, false, nil
	}
	horizon, set := b.DeleteHorizon()
	switch {
	case tombstones && !set && b.LastOffset() <= f.keys.latest: // set the delete horizon once (KIP-534)
		out, err = f.rebuild(b, f.keep, new(f.nowMs+saturate.Millis(f.retentionMs).Milliseconds()))
	case kept == int(b.Count()):
		out = b
	case set:
		out, err = f.rebuild(b, f.keep, &horizon)
	default:
		out, err = f.rebuild(b, f.keep, nil)
	}
	return out, entry, false, err
}

// emptied handles a batch with no surviving records. It returns an empty batch if the header is needed to preserve a
// producer's last sequence or the last cleaned offset, and nil otherwise.
func (f *filter) emptied(b record.Batch) record.Batch {
	if b.NextOffset() == f.uncleanable || f.lastOfItsProducer(b) {
		if b.Count() == 0 {
			return b
		}
		return record.EmptyBatch(b)
	}
	return nil
}

func (f *filter) lastOfItsProducer(b record.Batch) bool {
	if !b.HasProducerID() {
		return false
	}
	last, ok := f.producers[b.ProducerID()]
	if !ok {
		return false
	}
	if last.hasData {
		return last.offset == b.LastOffset()
	}
	return b.IsControl() && b.ProducerEpoch() == last.epoch
}

// expired reports whether the tombstones or the marker in b may be removed.
func (f *filter) expired(b record.Batch) bool {
	horizon, set := b.DeleteHorizon()
	return set && horizon <= f.nowMs && b.LastOffset() < f.removable
}

// decide fills f.keep for the records of b.
func (f *filter) decide(b record.Batch) (kept int, tombstones bool, err error) {
	expired := f.expired(b)
	f.keep = f.keep[:0]
	for r, err := range b.Keys() {
		if err != nil {
			return 0, false, err
		}
		mapped := r.Offset <= f.keys.latest
		keep := !mapped || r.Key != nil && !f.keys.newer(r.Key, r.Offset)
		if keep && mapped && r.Tombstone && expired {
			keep, f.removed = false, b.NextOffset()
		}
		f.keep = append(f.keep, keep)
		if keep {
			kept++
			tombstones = tombstones || r.Tombstone
		}
	}
	return kept, tombstones, nil
}

// rebuild returns b with only the records selected by keep (all if nil), at their original offsets. The result is valid
// until the next call.
func (f *filter) rebuild(b record.Batch, keep []bool, horizon *int64) (record.Batch, error) {
	if size := record.HeaderSize + b.Length(); cap(f.built) < size {
		f.built = make([]byte, 0, max(size, cleanedBufSize))
	}
	o := record.BuilderOptions{Codec: b.Codec(), TimestampType: b.TimestampType(), LogAppendTime: b.MaxTimestamp(),
		Transactional: b.IsTransactional(), Control: b.IsControl(), BaseOffset: b.BaseOffset(), DeleteHorizon: horizon,
		SizeHint: b.Length(), Buffer: f.built}
	if b.HasProducerID() {
		o.Producer = &record.Producer{ID: b.ProducerID(), Epoch: b.ProducerEpoch(), BaseSequence: b.BaseSequence()}
	}
	builder := record.NewBuilder(o)
	if err := builder.AppendFrom(b, keep); err != nil {
		return nil, err
	}
	builder.SetLastOffsetDelta(b.LastOffsetDelta())
	out := builder.Bytes()
	out.SetPartitionLeaderEpoch(b.PartitionLeaderEpoch())
	return out, nil
}

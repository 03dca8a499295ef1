package log

import (
	"cmp"
	"errors"
	"maps"
	"slices"

	"github.com/stelelog/stele/internal/base/saturate"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/index"
	"github.com/stelelog/stele/internal/storage/producer"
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

// clone returns a tracker that can be advanced without affecting t.
func (t *transactions) clone() *transactions {
	open := make(map[int64]*abortedTxn, len(t.open))
	for id, txn := range t.open {
		open[id] = new(*txn)
	}
	return &transactions{aborted: t.aborted, open: open, committed: maps.Clone(t.committed)}
}

// reach opens the aborted transactions that start at or below offset.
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

// endedTxn is what remains of the transaction that a marker ends.
type endedTxn struct {
	// empty is set if none of its data remains, so that the marker may be removed.
	empty bool
	// indexed is set if it was aborted and is not empty. entry then belongs in the new transaction index.
	indexed bool
	entry   index.TxnEntry
	// unlisted is set if it was aborted, although the transaction index has passed some of its data as committed.
	unlisted bool
}

// marker records a control batch.
func (t *transactions) marker(b record.Batch) (endedTxn, error) {
	t.reach(b.LastOffset())
	if b.Count() == 0 {
		// An earlier pass has removed the marker and kept its header.
		return endedTxn{empty: true}, nil
	}
	m, isMarker, err := record.ParseEndTxnMarker(b)
	if err != nil || !isMarker {
		// Other control records end no transaction, and are never removed.
		return endedTxn{}, err
	}
	passedAsCommitted := t.committed[b.ProducerID()]
	delete(t.committed, b.ProducerID())
	if m.Commit {
		return endedTxn{empty: !passedAsCommitted}, nil
	}
	txn := t.open[b.ProducerID()]
	delete(t.open, b.ProducerID())
	if txn == nil || !txn.seen {
		// The transaction wrote nothing to this partition, or an earlier pass has removed its batches.
		return endedTxn{empty: !passedAsCommitted, unlisted: passedAsCommitted}, nil
	}
	return endedTxn{indexed: true, entry: txn.entry, unlisted: passedAsCommitted}, nil
}

// lastOfProducer identifies a producer's most recent batch.
type lastOfProducer struct {
	offset  int64 // last offset of the last data batch
	hasData bool
	epoch   int16
}

func lastOf(st *producer.State) lastOfProducer {
	last := lastOfProducer{epoch: st.Epoch}
	if m, ok := st.LastBatch(); ok {
		last.offset = m.LastOffset
		last.hasData = true
	}
	return last
}

// lastOfProducers returns the latest batch of each producer that has not expired, and whether the log is committed to its
// end.
func (l *Log) lastOfProducers() (latest map[int64]lastOfProducer, allCommitted bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	latest = make(map[int64]lastOfProducer, len(l.producers.table.ByID))
	for id, st := range l.producers.table.ByID {
		latest[id] = lastOf(st)
	}
	return latest, l.hw >= l.leo
}

// headersToKeep returns, for each producer that has not expired, the batch whose header the pass must keep.
func (c *cleaning) headersToKeep() (map[int64]lastOfProducer, error) {
	keep, allCommitted := c.l.lastOfProducers()
	if allCommitted {
		return keep, nil
	}
	// A producer's latest batch may be uncommitted. A replica that copies this log could then be elected without that batch
	// and without the header of the one before, and would reject the producer's retry as out of order. All batches that the
	// pass cleans are committed, so it keeps the last of those.
	committed, err := c.view.producerTableAt(c.dirt.Uncleanable, nil)
	if corrupt, ok := errors.AsType[*CorruptError](err); ok {
		// The snapshot was missing, and the replay that replaces it met a damaged batch.
		return nil, &uncleanableError{corrupt.Offset, corrupt.Err}
	}
	if errors.Is(err, ErrClosed) {
		return nil, errCleanAborted // the log or the snapshot's segment was deleted concurrently
	}
	if err != nil {
		return nil, c.readError(c.dirt.Uncleanable, err)
	}
	for id, st := range committed.ByID {
		if _, unexpired := keep[id]; unexpired {
			keep[id] = lastOf(st)
		}
	}
	return keep, nil
}

// filter decides which records of each batch survive compaction.
type filter struct {
	keys        *offsetMap
	txns        *transactions
	producers   map[int64]lastOfProducer
	nowMs       int64
	retentionMs int64 // delete.retention.ms
	logStart    int64
	uncleanable int64 // first uncleanable offset
	segmentEnd  int64 // base offset of the segment that will follow the new one
	removable   int64 // tombstones and markers at or above this offset are kept, even if expired
	removed     int64 // offset after the last batch that lost a tombstone or marker; 0 if none

	lastEpoch   int32 // the leader epoch of the previous batch
	startsEpoch bool  // the current batch is the first of its leader epoch

	keep  []bool // scratch: whether to keep each record
	built []byte // scratch buffer for rebuilt batches
}

// apply returns the replacement for b: b itself, a rebuilt batch that is valid until the next call, or nil to drop it.
// If indexed is set, b is an abort marker and entry belongs in the transaction index.
func (f *filter) apply(b record.Batch) (out record.Batch, entry index.TxnEntry, indexed bool, err error) {
	// No replica copies the batches below the log start offset, so they do not count.
	f.startsEpoch = b.PartitionLeaderEpoch() != f.lastEpoch && b.LastOffset() >= f.logStart
	if f.startsEpoch {
		f.lastEpoch = b.PartitionLeaderEpoch()
	}
	if !b.IsControl() {
		out, err = f.applyToData(b)
		return out, entry, false, err
	}
	txn, err := f.txns.marker(b)
	if err != nil {
		return nil, entry, false, err
	}
	if !txn.empty {
		// Consumers need the marker for as long as a batch of its transaction remains.
		return b, txn.entry, txn.indexed, nil
	}
	out, err = f.applyToUnneededMarker(b)
	return out, entry, false, err
}

// applyToUnneededMarker handles the marker of a transaction of which no batch remains. Like a tombstone, it stays for
// delete.retention.ms, because a consumer that has read the transaction's records may still be waiting for it.
func (f *filter) applyToUnneededMarker(b record.Batch) (record.Batch, error) {
	_, hasHorizon := b.DeleteHorizon()
	switch {
	case b.Count() == 0:
		// An earlier pass has kept the header, which may no longer be needed.
		return f.emptied(b), nil
	case f.expired(b):
		f.removed = b.NextOffset()
		return f.emptied(b), nil
	case hasHorizon:
		// Setting the horizon again would postpone the removal with every pass.
		return b, nil
	}
	return f.rebuild(b, nil, f.newHorizon())
}

// applyToData handles a batch that is not a control batch.
func (f *filter) applyToData(b record.Batch) (record.Batch, error) {
	if aborted := f.txns.data(b); aborted {
		return f.emptied(b), nil
	}
	if b.BaseOffset() > f.keys.latest {
		// The offset map was full before this batch, so nothing is known about its keys.
		return b, nil
	}
	kept, tombstones, err := f.decide(b)
	if err != nil {
		return nil, err
	}
	horizon, hasHorizon := b.DeleteHorizon()
	// A tombstone beyond the map has not yet removed the older values of its key, so its time must not start to run.
	fullyMapped := b.LastOffset() <= f.keys.latest
	switch {
	case kept == 0:
		return f.emptied(b), nil
	case tombstones && !hasHorizon && fullyMapped:
		// The first pass that keeps a tombstone sets the time of its removal (KIP-534).
		return f.rebuild(b, f.keep, f.newHorizon())
	case kept == int(b.Count()):
		// Copying the batch avoids compressing it again.
		return b, nil
	case hasHorizon:
		return f.rebuild(b, f.keep, &horizon)
	}
	return f.rebuild(b, f.keep, nil)
}

// newHorizon returns the time, in Unix ms, from which a tombstone or marker that this pass keeps may be removed.
func (f *filter) newHorizon() *int64 {
	return new(f.nowMs + saturate.Millis(f.retentionMs).Milliseconds())
}

// emptied handles a batch with no surviving records. It returns an empty batch if the header is needed, and nil otherwise.
//
// A replica that copies the log learns the leader epochs from the batches. Without the first header of epoch 2, that
// replica would tell a consumer whose position is in epoch 2 that its records were replaced. Without the last header of a
// segment, a removed segment file could not be told from compaction.
func (f *filter) emptied(b record.Batch) record.Batch {
	endsSegment := b.NextOffset() == f.segmentEnd
	switch {
	case b.IsSalvaged():
		// A replica that still has these records must not take their absence for compaction; see repairing.copyPrefix.
		return b
	case b.IsGap():
		// Without its mark, the gap would count as lag.
		return b
	case f.lastOfItsProducer(b), b.NextOffset() == f.uncleanable:
		// Apache Kafka keeps these headers too, for the producer's last sequence and for the last cleaned offset.
		return record.EmptyBatch(b)
	case f.startsEpoch, endsSegment:
		// With its producer, this header would keep the marker of its transaction in the log for ever, and a new replica would
		// bring the expired producer back.
		return record.NewEmptyBatch(b.BaseOffset(), b.LastOffset(), b.PartitionLeaderEpoch())
	}
	return nil
}

// lastOfItsProducer reports whether a replica that rebuilds the producer's state from the log needs the header of b.
func (f *filter) lastOfItsProducer(b record.Batch) bool {
	if !b.HasProducerID() {
		return false
	}
	last, ok := f.producers[b.ProducerID()]
	if !ok {
		// The producer has expired.
		return false
	}
	if last.hasData {
		return last.offset == b.LastOffset()
	}
	// The producer has only written markers in its current epoch. They carry the epoch that fences older instances.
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
		keep := false
		switch {
		case !mapped:
			// The offset map became full inside this batch. The next pass decides.
			keep = true
		case r.Key == nil:
			// It was written before the topic became compacted. Apache Kafka removes it too.
		case f.keys.newer(r.Key, r.Offset):
			// A newer record supersedes it.
		case r.Tombstone && expired:
			f.removed = b.NextOffset()
		default:
			keep = true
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
	// The batch keeps its offset range, from which the producer's last sequence number follows.
	builder.SetLastOffsetDelta(b.LastOffsetDelta())
	out := builder.Bytes()
	out.SetPartitionLeaderEpoch(b.PartitionLeaderEpoch())
	return out, nil
}

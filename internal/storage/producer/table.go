package producer

import (
	"maps"
	"math"
	"slices"
	"sort"

	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/index"
)

// RememberedBatches is the number of recent batches per producer kept for duplicate detection.
const RememberedBatches = 5

// BatchMetadata describes a producer's recent batch. Sequences are -1 in batches written by a coordinator.
type BatchMetadata struct {
	FirstSequence, LastSequence int32
	OffsetDelta                 int32
	LastOffset                  int64
	Timestamp                   int64 // max timestamp, Unix ms
}

// BaseOffset returns the batch's first offset.
func (m BatchMetadata) BaseOffset() int64 { return m.LastOffset - int64(m.OffsetDelta) }

// State is the state of one producer in one partition.
type State struct {
	ID               int64
	Epoch            int16
	CoordinatorEpoch int32 // -1: no marker seen
	LastTimestamp    int64 // max timestamp of the last batch; stored in snapshots
	LastSeen         int64 // later of LastTimestamp and the append time, Unix ms
	TxnFirstOffset   int64 // first offset of the open transaction, or -1
	batches          [RememberedBatches]BatchMetadata
	Count            int // entries used in batches, oldest first
}

// LastBatch returns the producer's latest data batch in its current epoch, if any.
func (p *State) LastBatch() (BatchMetadata, bool) {
	if p.Count == 0 {
		return BatchMetadata{}, false
	}
	return p.batches[p.Count-1], true
}

// Remember adds a recent batch, evicting the oldest beyond RememberedBatches.
func (p *State) Remember(m BatchMetadata) {
	if p.Count == RememberedBatches {
		copy(p.batches[:], p.batches[1:])
		p.Count--
	}
	p.batches[p.Count] = m
	p.Count++
}

// Duplicate returns the recent batch with exactly this sequence range.
func (p *State) Duplicate(first, last int32) (BatchMetadata, bool) {
	for i := p.Count - 1; i >= 0; i-- {
		if m := p.batches[i]; m.FirstSequence == first && m.LastSequence == last {
			return m, true
		}
	}
	return BatchMetadata{}, false
}

// openTxn is an ongoing transaction. A closedTxn has a marker that is not yet below the high watermark.
type openTxn struct{ ProducerID, First int64 }
type closedTxn struct{ producerID, first, last int64 }

// Table is the producer state of one partition. It belongs to the log's writer. The zero value is empty.
type Table struct {
	ByID         map[int64]*State
	Open         []openTxn // sorted by first offset
	unreplicated []closedTxn
	// Complete is set while the table is known to have every producer that ever wrote to the partition. It is not
	// stored, so a table that is loaded or rebuilt does not have it.
	Complete bool
	// awaitedRetries has, by producer ID, the earliest batch that got ErrMayHaveOvertaken.
	awaitedRetries map[int64]batchStart
}

// batchStart identifies a batch among those of its producer.
type batchStart struct {
	epoch    int16
	sequence int32
}

// maxAwaitedRetries bounds Table.awaitedRetries to a few kilobytes.
const maxAwaitedRetries = 100

// FirstOpen returns the first offset of the earliest transaction that has no marker yet.
func (p *Table) FirstOpen() (int64, bool) {
	if len(p.Open) == 0 {
		return 0, false
	}
	return p.Open[0].First, true
}

// FirstUnstable returns the first offset of the earliest transaction that is ongoing or has an unreplicated marker.
func (p *Table) FirstUnstable() (int64, bool) {
	first, ok := p.FirstOpen()
	for _, t := range p.unreplicated {
		if !ok || t.first < first {
			first, ok = t.first, true
		}
	}
	return first, ok
}

// SeenMarkers reports whether any known producer has a transaction marker.
func (p *Table) SeenMarkers() bool {
	for _, st := range p.ByID {
		if st.CoordinatorEpoch >= 0 {
			return true
		}
	}
	return false
}

// Replicated drops completed transactions whose marker is below the high watermark hw.
func (p *Table) Replicated(hw int64) {
	if len(p.unreplicated) == 0 {
		return
	}
	kept := p.unreplicated[:0]
	for _, t := range p.unreplicated {
		if t.last >= hw {
			kept = append(kept, t)
		}
	}
	p.unreplicated = kept
}

// CheckOptions describes the origin and the transaction verification (KIP-890) of a batch.
type CheckOptions struct {
	FromClient bool
	// Unverified is set if verification is required and the coordinator has not confirmed the transaction.
	Unverified bool
	// GuardExpired is set if the transaction that was verified has ended since.
	GuardExpired bool
	// MaxFirstSequence is the lowest sequence awaiting verification, or math.MaxInt32. The first batch of an unknown
	// producer must not overtake it.
	MaxFirstSequence int32
	// TxnV2 is set for transaction.version 2, in which a new producer must start at sequence 0.
	TxnV2 bool
}

// Check returns an error if a leader must reject b, or the earlier batch if b is a duplicate.
func (p *Table) Check(b record.Batch, o CheckOptions) (duplicate *BatchMetadata, err error) {
	st := p.ByID[b.ProducerID()]
	e, first, last := b.ProducerEpoch(), b.BaseSequence(), b.LastSequence()
	client := o.FromClient
	if st != nil && client && st.Epoch == e {
		if m, ok := st.Duplicate(first, last); ok {
			return &m, nil
		}
	}
	if st != nil && e < st.Epoch {
		return nil, &InvalidProducerEpochError{b.ProducerID(), e, st.Epoch}
	}
	if !client && o.GuardExpired {
		return nil, &InvalidTxnStateError{
			b.ProducerID(), "the transaction that was verified with its coordinator has ended",
		}
	}
	// This also applies to offset commits, whose transaction may have ended since the coordinator checked it.
	inTxn := st != nil && st.TxnFirstOffset >= 0
	if o.Unverified && b.IsTransactional() && !(inTxn && st.Epoch == e) {
		return nil, &InvalidTxnStateError{b.ProducerID(), "transaction is not verified with its coordinator"}
	}
	if !client {
		return nil, nil
	}
	if st == nil {
		// For a known producer, checkSequence admits only the next batch. This limit would reject that batch too, if a
		// delayed request with an old sequence had asked for verification.
		if first > o.MaxFirstSequence {
			return nil, &OutOfOrderSequenceError{b.ProducerID(), e, o.MaxFirstSequence, first, last}
		}
		if first != 0 && o.TxnV2 {
			return nil, &OutOfOrderSequenceError{b.ProducerID(), e, 0, first, last}
		}
		return nil, p.checkUnknownProducer(b.ProducerID(), batchStart{e, first})
	}
	if err := st.checkSequence(e, first, last); err != nil {
		return nil, err
	}
	if inTxn && !b.IsTransactional() {
		return nil, &InvalidTxnStateError{b.ProducerID(), "batch is not transactional inside a transaction"}
	}
	return nil, nil
}

// checkUnknownProducer decides whether a batch may be the first of its producer. On a partition that has never lost any state,
// a first sequence of 5 has one of two causes:
//
//   - The batch 0-4 was rejected while the partition was being created. If 5 were stored, every retry of 0-4 would be out of
//     order, and those records would be lost (KAFKA-15591).
//   - The batch 0-4 went to a deleted topic of the same name. OUT_OF_ORDER_SEQUENCE_NUMBER would stop most clients.
//
// A retriable error tells the two apart, because a producer retries its earliest unacknowledged batch first: 0 or 5.
func (p *Table) checkUnknownProducer(id int64, batch batchStart) error {
	if batch.sequence == 0 {
		return nil
	}
	awaited, isAwaited := p.awaitedRetries[id]
	if isAwaited && batch == awaited {
		return nil
	}
	if isAwaited && batch.epoch == awaited.epoch && batch.sequence > awaited.sequence {
		// This batch was in flight behind the rejected batch, and must not overtake that retry.
		return ErrMayHaveOvertaken
	}
	if !p.Complete {
		// The producer may continue a sequence whose state has expired.
		return nil
	}
	if !isAwaited && len(p.awaitedRetries) >= maxAwaitedRetries {
		// The retry could not be recognized, so the batch is accepted, as in Kafka. Producers that have given up must not
		// fill the table for good, so the one with the oldest ID makes room.
		delete(p.awaitedRetries, slices.Min(slices.Collect(maps.Keys(p.awaitedRetries))))
		return nil
	}
	if p.awaitedRetries == nil {
		p.awaitedRetries = map[int64]batchStart{}
	}
	p.awaitedRetries[id] = batch
	return ErrMayHaveOvertaken
}

func (p *State) checkSequence(e int16, first, last int32) error {
	// The first batch of a producer epoch must have sequence 0.
	expected := int32(0)
	if m, ok := p.LastBatch(); ok && e == p.Epoch {
		expected = record.IncrementSequence(m.LastSequence, 1)
	}
	if first != expected {
		return &OutOfOrderSequenceError{p.ID, e, expected, first, last}
	}
	return nil
}

// CheckMarker validates the epochs of an end marker. In transaction.version 2 (v2) a marker must bump the producer
// epoch, unless it is a retry (KAFKA-19999) or the epoch is exhausted.
func (p *Table) CheckMarker(m record.EndTxnMarker, v2 bool) error {
	st := p.ByID[m.ProducerID]
	if st == nil {
		st = &State{Epoch: -1, CoordinatorEpoch: -1, TxnFirstOffset: -1}
	}
	same := m.ProducerEpoch == st.Epoch
	if m.ProducerEpoch < st.Epoch || (v2 && same && st.TxnFirstOffset >= 0 && st.Epoch < math.MaxInt16) {
		return &InvalidProducerEpochError{m.ProducerID, m.ProducerEpoch, st.Epoch}
	}
	if m.CoordinatorEpoch < st.CoordinatorEpoch {
		return &CoordinatorFencedError{m.ProducerID, m.CoordinatorEpoch, st.CoordinatorEpoch}
	}
	return nil
}

func (p *Table) state(id int64, e int16) *State {
	st := p.ByID[id]
	if st == nil {
		if p.ByID == nil {
			p.ByID = map[int64]*State{}
		}
		st = &State{ID: id, Epoch: e, CoordinatorEpoch: -1, TxnFirstOffset: -1, LastTimestamp: record.NoTimestamp}
		p.ByID[id] = st
		delete(p.awaitedRetries, id)
	}
	return st
}

// Appended applies a batch that is in the log. wallMs is the append or recovery time. If b aborts a transaction, it
// returns the transaction index entry.
func (p *Table) Appended(b record.Batch, wallMs int64) (aborted index.TxnEntry, ok bool) {
	if !b.HasProducerID() {
		return index.TxnEntry{}, false
	}
	if b.IsControl() {
		m, isMarker, err := record.ParseEndTxnMarker(b)
		if err != nil || !isMarker {
			return index.TxnEntry{}, false
		}
		return p.ended(m, b.LastOffset(), b.MaxTimestamp(), wallMs)
	}
	st := p.state(b.ProducerID(), b.ProducerEpoch())
	if st.Epoch != b.ProducerEpoch() {
		st.Epoch, st.Count = b.ProducerEpoch(), 0
	}
	st.LastTimestamp = b.MaxTimestamp()
	st.LastSeen = max(st.LastTimestamp, wallMs)
	st.Remember(BatchMetadata{FirstSequence: b.BaseSequence(), LastSequence: b.LastSequence(),
		OffsetDelta: b.LastOffsetDelta(),
		LastOffset:  b.LastOffset(), Timestamp: b.MaxTimestamp()})
	if b.IsTransactional() && st.TxnFirstOffset < 0 {
		st.TxnFirstOffset = b.BaseOffset()
		p.addOpen(openTxn{st.ID, st.TxnFirstOffset})
	}
	return index.TxnEntry{}, false
}

func (p *Table) ended(m record.EndTxnMarker, offset, timestamp, wallMs int64) (aborted index.TxnEntry, ok bool) {
	st := p.state(m.ProducerID, m.ProducerEpoch)
	if st.Epoch != m.ProducerEpoch {
		st.Epoch, st.Count = m.ProducerEpoch, 0
	}
	st.CoordinatorEpoch = m.CoordinatorEpoch
	st.LastTimestamp = timestamp
	st.LastSeen = max(timestamp, wallMs)
	first := st.TxnFirstOffset
	if first < 0 {
		return index.TxnEntry{}, false
	}
	st.TxnFirstOffset = -1
	p.removeOpen(first)
	p.unreplicated = append(p.unreplicated, closedTxn{st.ID, first, offset})
	if m.Commit {
		return index.TxnEntry{}, false
	}
	stable := offset + 1
	if len(p.Open) > 0 {
		stable = p.Open[0].First
	}
	return index.TxnEntry{ProducerID: st.ID, FirstOffset: first, LastOffset: offset, LastStableOffset: stable}, true
}

func (p *Table) addOpen(t openTxn) {
	i := sort.Search(len(p.Open), func(i int) bool { return p.Open[i].First > t.First })
	p.Open = append(p.Open, openTxn{})
	copy(p.Open[i+1:], p.Open[i:])
	p.Open[i] = t
}

func (p *Table) removeOpen(first int64) {
	i := sort.Search(len(p.Open), func(i int) bool { return p.Open[i].First >= first })
	if i < len(p.Open) && p.Open[i].First == first {
		p.Open = append(p.Open[:i], p.Open[i+1:]...)
	}
}

func (p *State) idleFor(nowMs, ms int64) bool { return p.TxnFirstOffset < 0 && nowMs-p.LastSeen >= ms }

// Expire removes producers that have no open transaction and have been idle for expirationMs, and returns their number.
func (p *Table) Expire(nowMs, expirationMs int64) int {
	n := 0
	for id, st := range p.ByID {
		if st.idleFor(nowMs, expirationMs) {
			delete(p.ByID, id)
			p.Complete = false
			n++
		}
	}
	return n
}

// Idle returns the number of producers that Expire would remove.
func (p *Table) Idle(nowMs, expirationMs int64) int {
	n := 0
	for _, st := range p.ByID {
		if st.idleFor(nowMs, expirationMs) {
			n++
		}
	}
	return n
}

// KeepBatches carries over recent batches from the state before a truncation. A snapshot has only
// each producer's last batch, but this replica may become leader and receive retries of all five.
func (p *Table) KeepBatches(before *Table) {
	for id, st := range p.ByID {
		last, ok := st.LastBatch()
		old := before.ByID[id]
		if !ok || old == nil || old.Epoch != st.Epoch {
			continue
		}
		for i, m := range old.batches[:old.Count] {
			if m.LastOffset == last.LastOffset && i >= st.Count {
				st.batches, st.Count = old.batches, i+1
			}
		}
	}
}

// KeepDeleted carries over the state of producers whose last batches are below the log start offset, which a replay
// cannot see. Without it they could not continue their sequence, and their retries would be stored twice.
func (p *Table) KeepDeleted(before *Table, logStart int64) {
	for id, old := range before.ByID {
		if st := p.ByID[id]; st != nil && (st.Epoch != old.Epoch || st.Count > 0) {
			continue
		}
		deleted := 0
		for deleted < old.Count && old.batches[deleted].LastOffset < logStart {
			deleted++
		}
		if deleted == 0 && old.Count > 0 {
			continue
		}
		if p.ByID[id] == nil {
			st := p.state(id, old.Epoch)
			st.CoordinatorEpoch, st.LastTimestamp, st.LastSeen = old.CoordinatorEpoch, old.LastTimestamp, old.LastSeen
			if first := old.TxnFirstOffset; first >= 0 && first < logStart {
				st.TxnFirstOffset = first
				p.addOpen(openTxn{id, first})
			}
		}
		p.ByID[id].batches, p.ByID[id].Count = old.batches, deleted
	}
}

// Clone returns a deep copy of p.
func (p *Table) Clone() Table {
	c := Table{ByID: make(map[int64]*State, len(p.ByID)), Open: slices.Clone(p.Open),
		unreplicated: slices.Clone(p.unreplicated)}
	for id, st := range p.ByID {
		c.ByID[id] = new(*st)
	}
	return c
}

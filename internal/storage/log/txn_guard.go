package log

import (
	"time"

	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/producer"
)

// maxGuards bounds the guards per log, since clients can send arbitrary producer IDs.
const maxGuards = 10_000

// TxnGuard is a transaction verification guard (KIP-890). Obtain it before verifying with the coordinator and pass it
// to the append. An end marker written in between invalidates the guard, and the append is rejected. The zero value is
// no guard.
type TxnGuard struct{ g *guard }

// Held reports whether verification is required.
func (g TxnGuard) Held() bool { return g.g != nil }

// guard is not persisted; transactions are verified again after a restart.
type guard struct {
	epoch int16
	// lowest is the lowest sequence awaiting verification in epoch. Higher sequences must not overtake it.
	lowest int32
	v2     bool  // transaction.version 2: the coordinator adds the partition
	since  int64 // wall clock, ms
}

// GuardTxn returns a guard if a transactional batch must be verified with the coordinator. Duplicates and batches of an
// ongoing transaction need none. With transaction.partition.verification.enable=false only transaction.version 2 (v2)
// needs one, because verification also adds the partition. A stale epoch returns *producer.InvalidProducerEpochError.
func (l *Log) GuardTxn(b record.Batch, v2 bool) (TxnGuard, error) {
	l.mu.borrow()
	defer l.mu.Unlock()
	st := l.producers.table.ByID[b.ProducerID()]
	if st != nil && st.Epoch == b.ProducerEpoch() {
		if _, duplicate := st.Duplicate(b.BaseSequence(), b.LastSequence()); duplicate {
			// The append will answer with the original offsets and write nothing.
			return TxnGuard{}, nil
		}
	}
	return l.guardTxn(b.ProducerID(), b.ProducerEpoch(), b.BaseSequence(), v2)
}

// GuardTxnOffsets is like GuardTxn for transactional offset commits, which have no sequence numbers.
func (l *Log) GuardTxnOffsets(producerID int64, producerEpoch int16, v2 bool) (TxnGuard, error) {
	l.mu.borrow()
	defer l.mu.Unlock()
	return l.guardTxn(producerID, producerEpoch, record.NoSequence, v2)
}

func (l *Log) guardTxn(id int64, epoch int16, firstSequence int32, v2 bool) (TxnGuard, error) {
	if st := l.producers.table.ByID[id]; st != nil {
		switch {
		case st.Epoch == epoch && st.TxnFirstOffset >= 0:
			// The log already has records of this transaction, and no marker for it.
			return TxnGuard{}, nil
		case epoch < st.Epoch:
			// The producer was fenced, so there is no need to ask the coordinator.
			return TxnGuard{}, &producer.InvalidProducerEpochError{ProducerID: id, Epoch: epoch, Current: st.Epoch}
		}
	}
	if !v2 && !l.config.Load().TxnVerificationStrict {
		return TxnGuard{}, nil
	}
	return TxnGuard{l.producers.guards.acquire(id, epoch, firstSequence, v2, l.agreedNow)}, nil
}

// txnGuards has the pending transaction verifications, by producer ID. The zero value has none.
type txnGuards map[int64]*guard

// acquire returns the guard of a producer, which all its requests in flight share.
func (guards *txnGuards) acquire(id int64, epoch int16, firstSequence int32, v2 bool, now func() time.Time) *guard {
	g := (*guards)[id]
	switch {
	case g == nil:
		if *guards == nil {
			*guards = txnGuards{}
		}
		if len(*guards) >= maxGuards {
			// If that guard is still in use, its append is rejected as if a marker had come first.
			guards.dropOldest()
		}
		g = &guard{epoch: epoch, lowest: firstSequence, v2: v2, since: now().UnixMilli()}
		(*guards)[id] = g
	case epoch > g.epoch:
		// Sequence numbers start again in each producer epoch.
		g.epoch = epoch
		g.lowest = firstSequence
		g.v2 = v2
	case epoch == g.epoch:
		// Verifications can complete in any order, but the earliest batch must be appended first.
		g.lowest = min(g.lowest, firstSequence)
	}
	return g
}

func (guards txnGuards) dropOldest() {
	oldest := int64(-1)
	for id, g := range guards {
		if oldest < 0 || g.since < guards[oldest].since {
			oldest = id
		}
	}
	delete(guards, oldest)
}

// appended clears a producer's guard after its data or end marker is appended.
func (guards txnGuards) appended(b record.Batch) {
	if len(guards) == 0 || !b.IsTransactional() {
		return
	}
	// In transaction.version 2 a marker has the next transaction's epoch, so a guard with that epoch is still needed.
	g := guards[b.ProducerID()]
	guardsNextTxn := g != nil && b.IsControl() && g.v2 && g.epoch == b.ProducerEpoch()
	if !guardsNextTxn {
		delete(guards, b.ProducerID())
	}
}

// expire removes old guards that were never followed by an append.
func (guards txnGuards) expire(nowMs, expirationMs int64) {
	for id, g := range guards {
		if nowMs-g.since >= expirationMs {
			delete(guards, id)
		}
	}
}

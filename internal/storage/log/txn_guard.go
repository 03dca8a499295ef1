package log

import (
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
	l.mu.Lock()
	defer l.mu.Unlock()
	st := l.producers.ByID[b.ProducerID()]
	if st != nil && st.Epoch == b.ProducerEpoch() {
		if _, duplicate := st.Duplicate(b.BaseSequence(), b.LastSequence()); duplicate {
			return TxnGuard{}, nil
		}
	}
	return l.guardTxn(b.ProducerID(), b.ProducerEpoch(), b.BaseSequence(), v2)
}

// GuardTxnOffsets is like GuardTxn for transactional offset commits, which have no sequence numbers.
func (l *Log) GuardTxnOffsets(producerID int64, producerEpoch int16, v2 bool) (TxnGuard, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.guardTxn(producerID, producerEpoch, record.NoSequence, v2)
}

func (l *Log) guardTxn(id int64, e int16, first int32, v2 bool) (TxnGuard, error) {
	if st := l.producers.ByID[id]; st != nil {
		switch {
		case st.Epoch == e && st.TxnFirstOffset >= 0:
			return TxnGuard{}, nil
		case e < st.Epoch:
			return TxnGuard{}, &producer.InvalidProducerEpochError{ProducerID: id, Epoch: e, Current: st.Epoch}
		}
	}
	if !v2 && !l.config.Load().TxnVerificationStrict {
		return TxnGuard{}, nil
	}
	g := l.guards[id]
	switch {
	case g == nil:
		if l.guards == nil {
			l.guards = map[int64]*guard{}
		}
		if len(l.guards) >= maxGuards {
			l.dropOldestGuard()
		}
		g = &guard{epoch: e, lowest: first, v2: v2, since: l.now().UnixMilli()}
		l.guards[id] = g
	case e > g.epoch:
		g.epoch, g.lowest, g.v2 = e, first, v2
	case e == g.epoch:
		g.lowest = min(g.lowest, first)
	}
	return TxnGuard{g}, nil
}

func (l *Log) dropOldestGuard() {
	oldest := int64(-1)
	for id, g := range l.guards {
		if oldest < 0 || g.since < l.guards[oldest].since {
			oldest = id
		}
	}
	delete(l.guards, oldest)
}

// unguard clears a producer's guard after its data or end marker is appended. In transaction.version 2 a marker has the
// next transaction's epoch, so a guard with that epoch is kept. The caller holds mu.
func (l *Log) unguard(b record.Batch) {
	if len(l.guards) == 0 || !b.IsTransactional() {
		return
	}
	if g := l.guards[b.ProducerID()]; g != nil && b.IsControl() && g.v2 &&
		g.epoch == b.ProducerEpoch() {
		return
	}
	delete(l.guards, b.ProducerID())
}

// expireGuards removes old guards that were never followed by an append.
func (l *Log) expireGuards(nowMs, expirationMs int64) {
	for id, g := range l.guards {
		if nowMs-g.since >= expirationMs {
			delete(l.guards, id)
		}
	}
}

package replica

import (
	"fmt"
	"math"

	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// abortedTransaction is a transaction that a new leader has aborted in its partition, because no coordinator would end it.
type abortedTransaction struct {
	producerID, firstOffset int64
	reason                  events.Reason
}

// abortTransactions appends an abort marker for each open transaction that selected accepts. The caller holds roleMu and mu,
// and has not yet published the role.
func (p *Partition) abortTransactions(
	selected func(firstOffset int64) bool, leaderEpoch int32, reason events.Reason,
) (aborted []abortedTransaction, err error) {
	for _, producer := range p.log().ProducerStates() {
		start := producer.TxnStartOffset
		if start < 0 || !selected(start) {
			continue
		}
		if err := p.endTransaction(producer, false, leaderEpoch); err != nil {
			return aborted, fmt.Errorf("abort the transaction of producer %d: %w", producer.ProducerID, err)
		}
		aborted = append(aborted, abortedTransaction{producer.ProducerID, start, reason})
	}
	return aborted, nil
}

// endTransaction appends the marker for a producer's open transaction, in place of its coordinator.
func (p *Partition) endTransaction(producer log.ProducerState, commit bool, leaderEpoch int32) error {
	marker := record.EndTxnMarker{
		Commit: commit, ProducerID: producer.ProducerID, ProducerEpoch: producer.ProducerEpoch,
		CoordinatorEpoch: max(producer.CoordinatorEpoch, 0),
	}
	// If the transaction is still going on, the higher epoch keeps its producer from adding a second half to this log.
	if marker.ProducerEpoch < math.MaxInt16 {
		marker.ProducerEpoch++
	}
	batch := record.NewEndTxnBatch(marker, p.m.now().UnixMilli())
	_, err := p.log().AppendAsLeader(batch, leaderEpoch, log.AppendOptions{Origin: log.OriginCoordinator})
	return err
}

// recordAborted records an event for each result of abortTransactions.
func (p *Partition) recordAborted(aborted []abortedTransaction) {
	for _, txn := range aborted {
		p.m.o.Ledger.Record(p.m.o.Logger, events.Entry{
			Topic: p.topic, Partition: &p.id, Reason: txn.reason, Warning: true,
			Info: events.OrphanedTransactionInfo{ProducerID: txn.producerID, FirstOffset: txn.firstOffset},
		})
	}
}

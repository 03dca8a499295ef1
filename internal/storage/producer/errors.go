package producer

import (
	"errors"
	"fmt"
)

// Sentinels that errors.Is matches in the typed errors below.
var (
	ErrOutOfOrderSequence   = errors.New("out of order sequence number")
	ErrInvalidProducerEpoch = errors.New("invalid producer epoch")
	ErrInvalidTxnState      = errors.New("invalid transaction state")
	ErrCoordinatorFenced    = errors.New("transaction coordinator fenced")
)

// ErrMayHaveOvertaken asks a producer to retry, beginning with its earliest unacknowledged batch (KAFKA-15591).
var ErrMayHaveOvertaken = errors.New("the producer's first batch in this partition does not have sequence 0; retry in order")

// OutOfOrderSequenceError is Kafka's OUT_OF_ORDER_SEQUENCE_NUMBER.
type OutOfOrderSequenceError struct {
	ProducerID    int64
	ProducerEpoch int16
	Expected      int32
	FirstSequence int32
	LastSequence  int32
}

func (e *OutOfOrderSequenceError) Error() string {
	return fmt.Sprintf("producer %d epoch %d sent sequences %d-%d, expected %d", e.ProducerID, e.ProducerEpoch,
		e.FirstSequence, e.LastSequence, e.Expected)
}

// Is matches ErrOutOfOrderSequence.
func (e *OutOfOrderSequenceError) Is(target error) bool { return target == ErrOutOfOrderSequence }

// InvalidProducerEpochError reports a stale producer epoch (INVALID_PRODUCER_EPOCH).
type InvalidProducerEpochError struct {
	ProducerID int64
	Epoch      int16
	Current    int16
}

func (e *InvalidProducerEpochError) Error() string {
	return fmt.Sprintf("producer %d sent epoch %d, current is %d", e.ProducerID, e.Epoch, e.Current)
}

// Is matches ErrInvalidProducerEpoch.
func (e *InvalidProducerEpochError) Is(target error) bool { return target == ErrInvalidProducerEpoch }

// InvalidTxnStateError reports a batch that conflicts with the producer's transaction state (INVALID_TXN_STATE).
type InvalidTxnStateError struct {
	ProducerID int64
	Reason     string
}

func (e *InvalidTxnStateError) Error() string {
	return fmt.Sprintf("producer %d: %s", e.ProducerID, e.Reason)
}

// Is matches ErrInvalidTxnState.
func (e *InvalidTxnStateError) Is(target error) bool { return target == ErrInvalidTxnState }

// CoordinatorFencedError reports a marker with a stale coordinator epoch (TRANSACTION_COORDINATOR_FENCED).
type CoordinatorFencedError struct {
	ProducerID     int64
	Epoch, Current int32
}

func (e *CoordinatorFencedError) Error() string {
	return fmt.Sprintf("marker for producer %d has coordinator epoch %d, current is %d", e.ProducerID, e.Epoch,
		e.Current)
}

// Is matches ErrCoordinatorFenced.
func (e *CoordinatorFencedError) Is(target error) bool { return target == ErrCoordinatorFenced }

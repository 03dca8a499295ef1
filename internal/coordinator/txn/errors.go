package txn

import (
	"errors"
	"fmt"
)

// Errors in replies, named after Kafka's error codes. Compare them with errors.Is; package server maps them to codes.
var (
	ErrConcurrentTransactions   = errors.New("concurrent transactions: the previous operation has not completed")
	ErrInvalidProducerIDMapping = errors.New(
		"invalid producer id mapping: the producer id does not belong to the transactional id")
	ErrInvalidRegularExpression  = errors.New("invalid regular expression")
	ErrInvalidRequest            = errors.New("invalid request")
	ErrInvalidTransactionTimeout = errors.New(
		"invalid transaction timeout: larger than transaction.max.timeout.ms, or not positive")
	ErrInvalidTxnState         = errors.New("invalid transaction state")
	ErrNoProducerID            = errors.New("no producer id is available yet")
	ErrProducerFenced          = errors.New("producer fenced: a newer producer has the transactional id")
	ErrTooManyIDs              = errors.New("the owner has used up its share of transaction.coordinator.max.bytes")
	ErrTransactionAbortable    = errors.New("transaction abortable: the partition is not part of the transaction")
	ErrTransactionalIDNotFound = errors.New("transactional id not found")
)

// ErrEarlyCommit is ErrConcurrentTransactions for the first commit of a transaction to which nothing was written. Unlike
// the other cases of that error, it can also mean that this coordinator was replaced and has missed the writes.
var ErrEarlyCommit = fmt.Errorf("%w: the transaction has no records yet", ErrConcurrentTransactions)

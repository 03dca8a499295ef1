package replica

import (
	"errors"

	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/storage/producer"
)

// Errors of producer batches, for callers that use the log only through this package.
var (
	ErrInvalidProducerEpoch = producer.ErrInvalidProducerEpoch
	ErrInvalidTxnState      = producer.ErrInvalidTxnState
)

var errOffline = errors.New("the directory is offline")

// Aliases of log errors, for callers that do not import package log.
type (
	// StorageError is a failed disk operation. If Offline is set, the whole log directory has failed.
	StorageError = log.StorageError
	// CorruptLogError means that a single log is unusable or has a damaged batch.
	CorruptLogError = log.CorruptError
	// UnexpectedOffsetError: the log does not end where AppendCoordinator's caller expected.
	UnexpectedOffsetError = log.UnexpectedOffsetError
)

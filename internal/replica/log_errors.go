package replica

import (
	"errors"

	"github.com/stelelog/stele/internal/log"
	"github.com/stelelog/stele/internal/log/producer"
)

// Errors of producer batches, for callers that use the log only through this package.
var (
	ErrInvalidProducerEpoch = producer.ErrInvalidProducerEpoch
	ErrInvalidTxnState      = producer.ErrInvalidTxnState
)

var errOffline = errors.New("the directory is offline")

// The log's errors that pass through this package, for callers that know the log only through it.
type (
	// StorageError: a disk could not do what was asked; with Offline set, the whole directory is out.
	StorageError = log.StorageError
	// CorruptLogError: this one log is unusable.
	CorruptLogError = log.CorruptError
	// UnexpectedOffsetError: the log does not end where AppendCoordinator's caller expected.
	UnexpectedOffsetError = log.UnexpectedOffsetError
	// LogOffsetOutOfRangeError: ReadLog was asked for an offset outside of the log.
	LogOffsetOutOfRangeError = log.OffsetOutOfRangeError
)

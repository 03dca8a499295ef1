package record

import (
	"errors"
	"fmt"
)

// ErrShort reports a partial batch. It does not imply corruption: the rest may not have been read yet.
var ErrShort = errors.New("record: bytes end inside a batch")

// ErrBatchFull is returned by Builder if a record would overflow the batch's 32-bit fields or has more than 2^20
// headers.
var ErrBatchFull = errors.New("record: batch is full")

// CorruptError reports a corrupt batch (CORRUPT_MESSAGE).
type CorruptError struct {
	Reason string
}

func (e *CorruptError) Error() string { return "corrupt batch: " + e.Reason }

// RecordError identifies a rejected record of a batch (KIP-467).
type RecordError struct {
	Index   int32 // position in the batch, from 0
	Message string
}

// InvalidRecordError reports an intact batch that violates the record format or a topic constraint (INVALID_RECORD).
type InvalidRecordError struct {
	Index   int32 // index of the invalid record, or -1 for the whole batch
	Reason  string
	Records []RecordError // up to MaxRecordErrors; nil for a batch-level error
	Err     error         // decompression error, if any
}

func (e *InvalidRecordError) Error() string {
	msg := "invalid record: " + e.Reason
	if e.Index >= 0 {
		msg = fmt.Sprintf("invalid record %d of the batch: %s", e.Index, e.Reason)
	}
	if e.Err != nil {
		msg += ": " + e.Err.Error()
	}
	return msg
}

func (e *InvalidRecordError) Unwrap() error { return e.Err }

// InvalidTimestampError reports at least one invalid timestamp (INVALID_TIMESTAMP). Records also lists records rejected
// for other reasons.
type InvalidTimestampError struct {
	Records []RecordError // at most MaxRecordErrors
}

func (e *InvalidTimestampError) Error() string {
	if len(e.Records) == 0 {
		return "invalid timestamp"
	}
	return fmt.Sprintf("record %d of the batch: %s", e.Records[0].Index, e.Records[0].Message)
}

// TooLargeError reports a batch larger than max.message.bytes (MESSAGE_TOO_LARGE).
type TooLargeError struct {
	Size int // batch size in bytes; a lower bound if Rebuilt
	Max  int
	// Rebuilt is set if the batch exceeded the limit only after recompression.
	Rebuilt bool
}

func (e *TooLargeError) Error() string {
	if e.Rebuilt {
		return fmt.Sprintf("batch needs more than max.message.bytes %d once rebuilt for the topic's compression.type",
			e.Max)
	}
	return fmt.Sprintf("batch of %d bytes exceeds max.message.bytes %d", e.Size, e.Max)
}

// UnsupportedCodecError reports a codec that the request version does not allow (UNSUPPORTED_COMPRESSION_TYPE).
type UnsupportedCodecError struct {
	Codec   Codec
	Version int16
}

func (e *UnsupportedCodecError) Error() string {
	return fmt.Sprintf("codec %v is not allowed in a Produce request of version %d", e.Codec, e.Version)
}

// invalidBatch returns a batch-level *InvalidRecordError.
func invalidBatch(format string, args ...any) error {
	return &InvalidRecordError{Index: -1, Reason: fmt.Sprintf(format, args...)}
}

func corrupt(format string, args ...any) error {
	return &CorruptError{Reason: fmt.Sprintf(format, args...)}
}

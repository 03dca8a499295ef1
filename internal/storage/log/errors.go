package log

import (
	"errors"
	"fmt"
)

// Sentinel errors, for use with errors.Is.
var (
	ErrRecordListTooLarge = errors.New("record list larger than the segment size")
	// ErrClosed is returned after a log is closed or deleted.
	ErrClosed = errors.New("log is closed")
)

// OffsetOutOfRangeError reports an offset outside [LogStart, EndOffset].
type OffsetOutOfRangeError struct {
	Requested, LogStart, EndOffset int64
}

func (e *OffsetOutOfRangeError) Error() string {
	return fmt.Sprintf("offset %d is out of range [%d, %d]", e.Requested, e.LogStart, e.EndOffset)
}

// StorageError reports an operation that failed with an I/O error.
type StorageError struct {
	Dir, Op string
	Err     error
	// Offline is set if the whole log directory has failed. Otherwise, as on a full disk, the operation was rolled back
	// and may be retried.
	Offline bool
}

func (e *StorageError) Error() string {
	return fmt.Sprintf("storage error in %s: %s: %v", e.Dir, e.Op, e.Err)
}

func (e *StorageError) Unwrap() error { return e.Err }

// CorruptError reports a violated invariant or corrupt flushed data in a single log. After a read the log stays usable;
// otherwise Log.Err returns the error.
type CorruptError struct {
	Dir, Segment string
	// Offset is where the operation met the corruption. It may be no more exact than the segment's base offset.
	Offset int64
	Err    error
}

func (e *CorruptError) Error() string {
	return fmt.Sprintf("log %s is corrupt in segment %s at offset %d: %v", e.Dir, e.Segment, e.Offset, e.Err)
}

func (e *CorruptError) Unwrap() error { return e.Err }

// UnexpectedOffsetError reports a batch below the log end offset, or a mismatch with the offset that the caller
// expected.
type UnexpectedOffsetError struct {
	Expected, Got int64
}

func (e *UnexpectedOffsetError) Error() string {
	return fmt.Sprintf("batch at offset %d does not continue the log at %d", e.Got, e.Expected)
}

// UnexpectedEpochError reports a leader epoch lower than the log's latest.
type UnexpectedEpochError struct {
	Latest, Got int32
	Offset      int64
}

func (e *UnexpectedEpochError) Error() string {
	return fmt.Sprintf("batch at offset %d has leader epoch %d, the log is at %d", e.Offset, e.Got, e.Latest)
}

// RecordListTooLargeError reports a batch larger than segment.bytes.
type RecordListTooLargeError struct {
	Size, SegmentBytes int
}

func (e *RecordListTooLargeError) Error() string {
	return fmt.Sprintf("batch of %d bytes is larger than the segment size %d", e.Size, e.SegmentBytes)
}

// Is matches ErrRecordListTooLarge.
func (e *RecordListTooLargeError) Is(target error) bool { return target == ErrRecordListTooLarge }

// InsideDamageError means that a log cannot be truncated to Offset, because the batch boundaries are unknown from From
// on. It can be truncated to From.
type InsideDamageError struct{ Offset, From int64 }

func (e *InsideDamageError) Error() string {
	return fmt.Sprintf("cannot truncate to offset %d: the batches from offset %d on are damaged", e.Offset, e.From)
}

package consumer

import (
	"errors"
	"fmt"
	"strings"
	"time"
)

// ErrClosed is returned by calls on a closed Consumer.
var ErrClosed = errors.New("consumer: closed")

// ErrConcurrentPoll is returned by Poll and Process if another call of either is in progress.
var ErrConcurrentPoll = errors.New("consumer: Poll is called by two goroutines at once")

// ErrStalePosition is the cause, in a CommitError or an error of Seek, for a record or position of a log that no longer
// exists. Using that position would skip records of the new log.
var ErrStalePosition = errors.New("the topic was deleted, recreated or restored since the position was read")

// ErrUnavailable is wrapped, with the last failure, in the PartitionError or GroupError that Poll returns when retries
// have failed for twice request.timeout.ms. The consumer keeps retrying; the program may keep polling.
var ErrUnavailable = errors.New("unavailable, still retrying")

// outage tracks consecutive retriable failures. The zero value means that the last attempt succeeded.
type outage struct{ since time.Time }

// fail records a failure. It returns an ErrUnavailable once per two request timeouts, and nil otherwise.
func (o *outage) fail(cause error, now time.Time, requestTimeout time.Duration) error {
	if o.since.IsZero() {
		o.since = now
	}
	if now.Sub(o.since)/2 <= requestTimeout {
		return nil
	}
	o.since = now
	return fmt.Errorf("%w: %w", ErrUnavailable, ownError(cause))
}

// OffsetOutOfRangeError reports that a position is outside the partition's log and the reset policy is [ResetNone]. The
// position is unchanged, and the partition is not read until the next seek.
//
// Under any policy it is also returned when the leader has rejected a valid position for 30 seconds. The consumer then
// keeps retrying.
type OffsetOutOfRangeError struct {
	TopicPartition
	Position Position
	LogStart Offset // may be unknown
	LogEnd   Offset // the high watermark, or the last stable offset with read_committed
}

// Error implements the error interface.
func (e *OffsetOutOfRangeError) Error() string {
	return fmt.Sprintf("consumer: position %v of %s is out of range: the log holds [%v, %v)", e.Position,
		e.TopicPartition, e.LogStart, e.LogEnd)
}

// NoOffsetError reports that a partition has no committed offset and the reset policy is [ResetNone]. The partition is
// not read until the next seek.
type NoOffsetError struct{ TopicPartition }

// Error implements the error interface.
func (e *NoOffsetError) Error() string {
	return fmt.Sprintf("consumer: %s has no committed offset, and auto.offset.reset is none", e.TopicPartition)
}

// PartitionError reports a non-retriable broker error for a partition, such as an authorization failure, or a prolonged
// outage. After Poll returns one, the position is unchanged and the consumer keeps retrying.
type PartitionError struct {
	TopicPartition        // Partition is -1 for a topic-level error
	Offset         Offset // the position, if there is one
	Err            error  // an ErrorCode, ErrUnavailable, or the last failure of a call that timed out
}

// Error implements the error interface.
func (e *PartitionError) Error() string {
	if e.Partition < 0 {
		return fmt.Sprintf("consumer: topic %s: %s", e.Topic, unprefixed(e.Err))
	}
	if !e.Offset.known {
		return fmt.Sprintf("consumer: partition %s: %s", e.TopicPartition, unprefixed(e.Err))
	}
	return fmt.Sprintf("consumer: %s at offset %v: %s", e.TopicPartition, e.Offset, unprefixed(e.Err))
}

// Unwrap returns e.Err.
func (e *PartitionError) Unwrap() error { return e.Err }

// AuthenticationError reports a TLS or SASL failure, such as a wrong password, an expired certificate or plaintext sent
// to a TLS port. Poll returns it as soon as it occurs. The consumer keeps retrying, in case the cause is corrected.
type AuthenticationError struct {
	Broker  string // host:port
	Problem string // what is wrong and what to do
	Err     error  // such as CodeSASLAuthenticationFailed or an error of package x509
}

// Error implements the error interface.
func (e *AuthenticationError) Error() string {
	return "consumer: cannot connect to " + e.Broker + ": " + e.Problem
}

// Unwrap returns e.Err.
func (e *AuthenticationError) Unwrap() error { return e.Err }

// CorruptRecordError reports that the batch at Offset failed its CRC check or could not be decoded. The consumer does
// not advance past it and fetches it again; call Seek to skip it.
type CorruptRecordError struct {
	TopicPartition
	Offset int64
	Err    error
}

// Error implements the error interface.
func (e *CorruptRecordError) Error() string {
	return fmt.Sprintf("consumer: %s is corrupt at offset %d: %v", e.TopicPartition, e.Offset, e.Err)
}

// Unwrap returns e.Err.
func (e *CorruptRecordError) Unwrap() error { return e.Err }

// NotAssignedError reports an operation on partitions that are not, or are no longer, assigned to this consumer. No
// request was sent for them.
type NotAssignedError struct{ Partitions []TopicPartition }

// Error implements the error interface.
func (e *NotAssignedError) Error() string {
	return "consumer: not assigned to this consumer: " + join(e.Partitions)
}

// NoEpochError reports an attempt to commit offsets whose leader epoch is unknown. Nothing was committed. Commit
// records or positions with epochs, or pass [WithoutEpoch].
type NoEpochError struct{ Partitions []TopicPartition }

// Error implements the error interface.
func (e *NoEpochError) Error() string {
	return "consumer: no epoch is known for the offsets of " + join(e.Partitions) +
		"; commit records or positions, or pass WithoutEpoch"
}

// CommitError lists the partitions for which a commit failed. The other partitions of the commit may have succeeded.
type CommitError struct {
	Group  string
	Failed map[TopicPartition]error // each an ErrorCode, a *NotAssignedError or ErrStalePosition
}

// Error describes the first failed partition and counts the others.
func (e *CommitError) Error() string {
	partitions := sortedKeys(e.Failed)
	text := fmt.Sprintf("consumer: commit in group %s: %s: %s", e.Group, partitions[0],
		unprefixed(e.Failed[partitions[0]]))
	if n := len(partitions) - 1; n > 0 {
		text += fmt.Sprintf(", and %d more", n)
	}
	return text
}

// Unwrap returns the errors of the failed partitions, in partition order.
func (e *CommitError) Unwrap() (causes []error) {
	for _, tp := range sortedKeys(e.Failed) {
		causes = append(causes, e.Failed[tp])
	}
	return causes
}

// GroupError reports a failed group operation, such as a join, heartbeat or commit.
type GroupError struct {
	Group string
	Op    string // the operation that failed, such as "join"
	Err   error
}

// Error implements the error interface.
func (e *GroupError) Error() string {
	return fmt.Sprintf("consumer: group %s: %s: %s", e.Group, e.Op, unprefixed(e.Err))
}

// Unwrap returns e.Err.
func (e *GroupError) Unwrap() error { return e.Err }

// groupError returns the error for a failed request to the coordinator.
func (c *Consumer) groupError(op string, err error) error {
	if errors.Is(err, ErrClosed) {
		return ErrClosed
	}
	return &GroupError{c.options.GroupID, op, ownError(err)}
}

// FatalError reports that the consumer has stopped, because another instance has replaced it or the group can never
// accept its options. It has lost its partitions and does not join the group again. Every later Poll returns the same
// error, and [Consumer.Records] ends after yielding it. The program should call Close.
type FatalError struct {
	Err    error  // a *GroupError that wraps an ErrorCode
	Remedy string // what is wrong and what to do
}

// Error implements the error interface.
func (e *FatalError) Error() string {
	return "consumer: stopped: " + e.Remedy + ": " + unprefixed(e.Err)
}

// Unwrap returns e.Err.
func (e *FatalError) Unwrap() error { return e.Err }

// IsFatal reports whether err is or wraps a [FatalError].
func IsFatal(err error) bool {
	_, fatal := errors.AsType[*FatalError](err)
	return fatal
}

// unprefixed returns the text of an error without the package's prefix, for use inside the text of another.
func unprefixed(err error) string { return strings.TrimPrefix(fmt.Sprint(err), "consumer: ") }

func join(partitions []TopicPartition) string {
	names := make([]string, len(partitions))
	for i, tp := range partitions {
		names[i] = tp.String()
	}
	return strings.Join(names, ", ")
}

package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/base/kafka"
)

// FailoverTimeout is long enough for a cluster with default settings to replace a leader that has crashed.
const FailoverTimeout = 20 * time.Second

// Retry calls operation until it succeeds, fails with an error that is not transient, or FailoverTimeout has passed. It
// returns the last error. operation must be safe to repeat, also if an earlier call took effect and lost its response.
//
// The client's own retries do not outlast a failover: a killed broker stays in the metadata until it is fenced, and the
// client gives up on a connection that is refused.
func Retry(ctx context.Context, client *kgo.Client, operation func() error) error {
	return NewRetrier(client).Do(ctx, operation)
}

// RetryQuery is Retry for an operation that has a result.
func RetryQuery[T any](ctx context.Context, client *kgo.Client, query func() (T, error)) (result T, err error) {
	err = Retry(ctx, client, func() error {
		result, err = query()
		return err
	})
	return result, err
}

// crashTimeout is long enough for a cluster to replace a broker whose process has ended, and so refuses connections.
const crashTimeout = 7 * time.Second

// RetryPartial is for a query that returns a partial result, and in missing why. It repeats the query while missing is
// transient, but only for as long as a crashed broker takes to be replaced: a partition may stay without a leader for
// hours, and the partial result is then what the operator needs. A query that has waited that long for a broker that hangs
// is not repeated.
func RetryPartial[T any](ctx context.Context, query func() (result T, missing, err error)) (result T, missing, err error) {
	for waited := range Attempts(ctx, crashTimeout) {
		next, nextMissing, nextErr := query()
		// An attempt that the end of the context has cut short knows less than the attempt before.
		if waited > 0 && ctx.Err() != nil {
			break
		}
		result, missing, err = next, nextMissing, nextErr
		if !IsTransient(cmp.Or(err, missing)) {
			break
		}
	}
	return result, missing, err
}

// RetryEach is Retry for a request about several items, each of which has its own result. send sends the request for some
// items, and stores their results. failureOf returns the stored error of an item. Only the items with a transient error are
// sent again, and keep that error after the timeout. RetryEach fails only if send has never succeeded.
func RetryEach(
	ctx context.Context, client *kgo.Client, items []string, send func(pending []string) error, failureOf func(item string) error,
) error {
	pending := slices.Clone(items)
	hasResults := false
	err := Retry(ctx, client, func() error {
		if err := send(pending); err != nil {
			return err
		}
		hasResults = true
		pending = slices.DeleteFunc(pending, func(item string) bool { return !IsTransient(failureOf(item)) })
		if len(pending) == 0 {
			return nil
		}
		return failureOf(pending[0])
	})
	if hasResults {
		return nil
	}
	return err
}

// Unavailable returns a transient error with this text, which says that a result lacks the part of a broker, a leader or a
// coordinator.
func Unavailable(format string, args ...any) error {
	return unavailableError(fmt.Sprintf(format, args...))
}

type unavailableError string

func (e unavailableError) Error() string { return string(e) }

// Permanent marks an error that another attempt cannot remove, whatever the error wraps.
type Permanent struct{ Err error }

func (p Permanent) Error() string { return p.Err.Error() }
func (p Permanent) Unwrap() error { return p.Err }

// IsTransient reports whether err may end by itself, as when a leader, a coordinator or the controller is replaced.
func IsTransient(err error) bool {
	if _, isPermanent := errors.AsType[Permanent](err); isPermanent || err == nil {
		return false
	}
	if _, isResponse := errors.AsType[*kerr.Error](err); isResponse {
		// A new transaction coordinator first finishes the transactions that it has loaded.
		isFinishing := errors.Is(err, kerr.ConcurrentTransactions)
		// The protocol calls an unknown topic retriable, but a mistyped name must not take FailoverTimeout.
		return isFinishing || (!IsRejection(err) && !IsUnknownTopic(err))
	}
	_, isNetwork := errors.AsType[*net.OpError](err)
	_, isUnavailable := errors.AsType[unavailableError](err)
	// The client exports no error for a broker that has just left the metadata.
	hasLeft := strings.Contains(err.Error(), "unknown broker")
	return isNetwork || isUnavailable || hasLeft || kgo.IsRetryableBrokerErr(err)
}

// Retrier is Retry with another timeout, or for requests that the caller sends to a leader itself. It is safe for
// concurrent use.
type Retrier struct {
	Client *kgo.Client
	// Timeout is how long an operation is repeated after its first failure.
	Timeout time.Duration

	// timedOut has the IDs of the leaders for which Timeout has passed, with their errors. The ID -1 stands for no
	// leader. Without it, an operation would wait again for each of the many partitions of a broker that is down.
	timedOut sync.Map
}

// NewRetrier returns a Retrier whose Timeout is FailoverTimeout.
func NewRetrier(client *kgo.Client) *Retrier {
	return &Retrier{Client: client, Timeout: FailoverTimeout}
}

// Do is Retry with the Retrier's timeout.
func (r *Retrier) Do(ctx context.Context, operation func() error) error {
	// An operation may work for minutes before it fails, so the timeout counts from its first failure.
	err := operation()
	if !IsTransient(err) {
		return err
	}
	for range Attempts(ctx, r.Timeout) {
		// The client keeps a group's coordinator until a Metadata response omits that broker.
		refreshing, cancel := context.WithTimeout(ctx, QueryTimeout)
		_, refreshErr := RequestBrokers(refreshing, r.Client)
		cancel()
		if refreshErr != nil && len(r.Client.DiscoveredBrokers()) == 0 {
			return err // no broker has ever responded, so the bootstrap address is likely wrong
		}
		previous := err
		err = operation()
		// The end of the context says nothing of what the operation has been waiting for.
		if err != nil && errors.Is(ctx.Err(), context.DeadlineExceeded) {
			return previous
		}
		if !IsTransient(err) {
			return err
		}
	}
	return err
}

// AtLeader calls request until it succeeds, fails with an error that is not retriable, or the timeout passes. Between
// the calls it updates p.Leader, to which request must send.
func (r *Retrier) AtLeader(ctx context.Context, p *PartitionState, request func() error) error {
	firstLeader := p.Leader
	if _, isDown := r.timedOut.Load(p.Leader); isDown {
		if err := r.findLeader(ctx, p); err != nil {
			return err
		}
		if cause, isDown := r.timedOut.Load(p.Leader); isDown {
			return cause.(error)
		}
	}
	attempt := func() error {
		if p.Leader < 0 {
			return kerr.LeaderNotAvailable
		}
		return request()
	}
	err := attempt()
	if err == nil || IsRejection(err) {
		return err
	}
	for range Attempts(ctx, r.Timeout) {
		if err := r.findLeader(ctx, p); err != nil {
			return err
		}
		if ctx.Err() != nil {
			break
		}
		err = attempt()
		if err == nil || IsRejection(err) {
			return err
		}
	}
	if ctx.Err() != nil {
		return ctx.Err()
	}
	_, isResponse := errors.AsType[*kerr.Error](err)
	leaderResponds := p.Leader >= 0 && (isResponse || errors.Is(err, ErrLogEndsEarly))
	if !leaderResponds {
		r.timedOut.Store(firstLeader, err)
		r.timedOut.Store(p.Leader, err)
	}
	return err
}

// IsRejection reports whether err is a broker's response that a retry would not change.
func IsRejection(err error) bool {
	response, isResponse := errors.AsType[*kerr.Error](err)
	// CORRUPT_MESSAGE counts as retriable, but a damaged segment stays damaged.
	return isResponse && (!response.Retriable || response == kerr.CorruptMessage)
}

// findLeader updates p.Leader if a broker responds. It fails only if another topic now has the name.
func (r *Retrier) findLeader(ctx context.Context, p *PartitionState) error {
	ctx, cancel := context.WithTimeout(ctx, QueryTimeout)
	defer cancel()
	// Any broker is asked, because the bootstrap server may be the leader that has failed.
	resp, err := RequestMetadata(ctx, r.Client, p.Topic)
	if err != nil || len(resp.Topics) != 1 {
		return nil
	}
	topic := resp.Topics[0]
	if topic.ErrorCode == 0 && topic.TopicID != p.TopicID {
		return fmt.Errorf("topic %s was deleted and created again", p.Topic)
	}
	p.Leader = -1 // stays if this broker does not know the topic, which may be new or deleted
	for _, current := range topic.Partitions {
		if current.Partition == p.Partition {
			p.Leader = current.Leader
		}
	}
	return nil
}

// OffsetsAt is like the function OffsetsAt, but retries, and has an error for each partition that has failed.
func (r *Retrier) OffsetsAt(
	ctx context.Context, partitions []PartitionState, timestamp int64,
) (offsets PartitionNumbers, failed map[kafka.TopicPartition]error) {
	offsets, missing := OffsetsAt(ctx, r.Client, partitions, timestamp)
	failed = map[kafka.TopicPartition]error{}
	for _, p := range partitions {
		answered := offsets.Of(p.TopicPartition) >= 0 || (missing == nil && p.Leader >= 0)
		if answered {
			continue
		}
		offset, err := r.OffsetAt(ctx, &p, timestamp)
		if err != nil {
			failed[p.TopicPartition] = err
		} else if offset >= 0 {
			offsets[p.TopicPartition] = offset
		}
	}
	return offsets, failed
}

// OffsetAt returns the first offset at or after a timestamp (Unix ms, AtHighWatermark or AtLogStart), or -1.
func (r *Retrier) OffsetAt(ctx context.Context, p *PartitionState, timestamp int64) (int64, error) {
	var found PartitionNumbers
	err := r.AtLeader(ctx, p, func() (err error) {
		partition := map[string][]int32{p.Topic: {p.Partition}}
		found, err = ListOffsetsOn(ctx, r.Client.Broker(int(p.Leader)), partition, timestamp, -1)
		return err
	})
	return found.Of(p.TopicPartition), WrapError(fmt.Sprintf("list the offsets of %s-%d", p.Topic, p.Partition), err)
}

// ErrLogEndsEarly means that a leader responds, but has fewer records than an earlier leader had shown. AtLeader retries it,
// because a new leader may not know the high watermark yet.
var ErrLogEndsEarly = errors.New("the log now ends before this offset")

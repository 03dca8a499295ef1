package admin

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/backoff"
	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/base/kafka"
)

// FailoverTimeout is long enough for a cluster with default settings to replace a leader that has crashed.
const FailoverTimeout = 20 * time.Second

// Retrier repeats the requests of one operation through leader changes. It is safe for concurrent use.
type Retrier struct {
	Client *kgo.Client
	// Timeout is how long a request is repeated after its first failure.
	Timeout time.Duration

	// timedOut has the IDs of the leaders for which Timeout has passed, with their errors. The ID -1 stands for no
	// leader. Without it, an operation would wait again for each of the many partitions of a broker that is down.
	timedOut sync.Map
}

// NewRetrier returns a Retrier whose Timeout is FailoverTimeout.
func NewRetrier(client *kgo.Client) *Retrier {
	return &Retrier{Client: client, Timeout: FailoverTimeout}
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
	var firstFailure time.Time
	for retries := 0; ; retries++ {
		var err error = kerr.LeaderNotAvailable
		if p.Leader >= 0 {
			err = request()
		}
		if err == nil || IsRejection(err) {
			return err
		}
		if retries == 0 {
			firstFailure = time.Now()
		} else if time.Since(firstFailure) > r.Timeout {
			_, isResponse := errors.AsType[*kerr.Error](err)
			leaderResponds := p.Leader >= 0 && (isResponse || errors.Is(err, ErrLogEndsEarly))
			if !leaderResponds {
				r.timedOut.Store(firstLeader, err)
				r.timedOut.Store(p.Leader, err)
			}
			return err
		}
		if !chans.Sleep(ctx, backoff.After(retries, 20*time.Millisecond, time.Second)) {
			return ctx.Err()
		}
		if err := r.findLeader(ctx, p); err != nil {
			return err
		}
	}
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

// RetryAtCoordinator repeats a request for up to timeout while its coordinator is moving or loading. It returns the last
// error of the request, or the error of ctx.
func RetryAtCoordinator(ctx context.Context, timeout time.Duration, request func() error) error {
	deadline := time.Now().Add(timeout)
	for {
		err := request()
		if !kerr.IsRetriable(err) || time.Now().After(deadline) {
			return err
		}
		if !chans.Sleep(ctx, 100*time.Millisecond) {
			return ctx.Err()
		}
	}
}

// RetryThroughFailover repeats an operation for up to FailoverTimeout while a leader or a coordinator that it needs is
// unavailable, and returns its last error. It is for requests that the client routes by itself: the client does not retry
// a refused connection, although a killed broker stays in the metadata until it is fenced.
func RetryThroughFailover(ctx context.Context, client *kgo.Client, operation func() error) error {
	deadline := time.Now().Add(FailoverTimeout)
	for retries := 0; ; retries++ {
		err := operation()
		if err == nil || !mayEndWithFailover(err) || time.Now().After(deadline) {
			return err
		}
		if !chans.Sleep(ctx, backoff.After(retries, 50*time.Millisecond, time.Second)) {
			return err
		}
		// The client keeps a group's coordinator until a Metadata response omits that broker.
		onlyBrokers := &kmsg.MetadataRequest{Topics: []kmsg.MetadataRequestTopic{}}
		_, refreshErr := onlyBrokers.RequestWith(ctx, client)
		if refreshErr != nil && len(client.DiscoveredBrokers()) == 0 {
			return err // no broker has ever responded, so the bootstrap address is likely wrong
		}
	}
}

func mayEndWithFailover(err error) bool {
	if _, isResponse := errors.AsType[*kerr.Error](err); isResponse {
		// A new transaction coordinator first finishes the transactions that it has loaded.
		isFinishing := errors.Is(err, kerr.ConcurrentTransactions)
		return isFinishing || (!IsRejection(err) && !IsUnknownTopic(err))
	}
	_, isNetwork := errors.AsType[*net.OpError](err)
	// The client exports no error for a broker that has just left the metadata.
	return isNetwork || kgo.IsRetryableBrokerErr(err) || strings.Contains(err.Error(), "unknown broker")
}

// Progress receives a line that says what an operation is waiting for, or has just done.
type Progress func(line string)

var ErrLogEndsEarly = errors.New("the log now ends before this offset")

// AgreementTimeout is how long an operation waits for the brokers to apply a change.
const AgreementTimeout = 5 * time.Second

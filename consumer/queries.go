package consumer

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// TimedPosition is a result of [Consumer.OffsetsForTimes].
type TimedPosition struct {
	Position
	Timestamp time.Time // timestamp of the record at Position
}

// Partitions returns the current partitions of the topics, sorted. Topics that do not exist are omitted. A program that
// uses Assign calls it from time to time to find added partitions. It retries like [Consumer.BeginningOffsets].
func (c *Consumer) Partitions(ctx context.Context, topics ...string) ([]TopicPartition, error) {
	err := c.retry(ctx, func(ctx context.Context) error {
		resp, err := c.loadMetadata(ctx, topics, false)
		if err != nil {
			return fmt.Errorf("consumer: list the partitions of %v: %w", topics, ownError(err))
		}
		return rejectedTopic(resp)
	})
	if err != nil {
		return nil, err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	counts := c.cluster.partitionCounts(topics)
	var partitions []TopicPartition
	for _, topic := range sortedSet(topics) {
		for number := range counts[topic] {
			partitions = append(partitions, TopicPartition{topic, number})
		}
	}
	return partitions, nil
}

// BeginningOffsets returns the log start offsets of the partitions, which need not be assigned. Connection failures
// and retriable errors, including an unknown topic, are retried until ctx ends or Options.APITimeout has passed. If the
// call fails, the error is a [PartitionError], an [AuthenticationError] or [ErrClosed], and the result holds the
// partitions that did succeed.
func (c *Consumer) BeginningOffsets(
	ctx context.Context, partitions ...TopicPartition,
) (map[TopicPartition]Position, error) {
	return c.ends(ctx, kindLogStart, -2, partitions)
}

// EndOffsets returns the high watermarks of the partitions, or their last stable offsets with [ReadCommitted]. The
// partitions need not be assigned. Errors are as for [Consumer.BeginningOffsets].
func (c *Consumer) EndOffsets(ctx context.Context, partitions ...TopicPartition) (map[TopicPartition]Position, error) {
	return c.ends(ctx, kindLogEnd, -1, partitions)
}

func (c *Consumer) ends(
	ctx context.Context, kind requestKind, timestamp int64, partitions []TopicPartition,
) (map[TopicPartition]Position, error) {
	requests := map[TopicPartition]offsetRequest{}
	for _, tp := range partitions {
		requests[tp] = offsetRequest{kind: kind, timestamp: timestamp}
	}
	responses, err := c.query(ctx, requests)
	ends := map[TopicPartition]Position{}
	for tp, response := range responses {
		ends[tp] = Position{response.offset, fromWire(response.epoch)}
	}
	return ends, err
}

// OffsetsForTimes returns, for each partition, the position of the first record whose timestamp is at or after the
// given time, to millisecond precision. Partitions without such a record are omitted. Errors are as for
// [Consumer.BeginningOffsets].
func (c *Consumer) OffsetsForTimes(
	ctx context.Context, times map[TopicPartition]time.Time,
) (map[TopicPartition]TimedPosition, error) {
	requests := map[TopicPartition]offsetRequest{}
	for tp, at := range times {
		requests[tp] = offsetRequest{kind: kindTimestamp, timestamp: max(0, at.UnixMilli())}
	}
	responses, err := c.query(ctx, requests)
	found := map[TopicPartition]TimedPosition{}
	for tp, response := range responses {
		if response.offset >= 0 {
			position := Position{response.offset, fromWire(response.epoch)}
			found[tp] = TimedPosition{position, time.UnixMilli(response.timestamp)}
		}
	}
	return found, err
}

// query sends ListOffsets to the partitions' leaders, with retries. It also returns the responses that it has if it fails.
func (c *Consumer) query(
	ctx context.Context, requests map[TopicPartition]offsetRequest,
) (map[TopicPartition]offsetResponse, error) {
	done := map[TopicPartition]offsetResponse{}
	err := c.retry(ctx, func(ctx context.Context) error { return c.queryOnce(ctx, requests, done) })
	if err == nil || errors.Is(err, ErrClosed) || errors.As(err, new(*AuthenticationError)) {
		return done, err
	}
	if failure, ok := errors.AsType[*PartitionError](err); ok {
		return done, failure
	}
	return done, &PartitionError{TopicPartition: sortedKeys(requests)[0], Err: ownError(err)}
}

// queryOnce moves the partitions that succeed from requests to done, and returns an error if any are left.
func (c *Consumer) queryOnce(
	ctx context.Context, requests map[TopicPartition]offsetRequest, done map[TopicPartition]offsetResponse,
) error {
	byNode, err := c.leaders(ctx, requests)
	if err != nil {
		return err
	}
	type result struct {
		batch     []pendingRequest
		responses map[TopicPartition]offsetResponse
		err       error
	}
	results := make(chan result, len(byNode))
	for node, batch := range byNode {
		go func() { // concurrently, so that a broker that hangs does not use up the time of the others
			responses, err := c.listOffsets(ctx, node, batch)
			results <- result{batch, responses, err}
		}()
	}
	var failure error
	fail := func(tp TopicPartition, err error) {
		if failure == nil || transient(failure) { // an error that ends the retries takes precedence
			failure = &PartitionError{TopicPartition: tp, Err: ownError(err)}
		}
	}
	for range byNode {
		r := <-results
		if r.err != nil {
			fail(r.batch[0].p.tp, r.err)
		}
		for tp, response := range r.responses {
			if response.code != codeNone {
				fail(tp, ErrorCode(response.code))
				continue
			}
			done[tp] = response
			delete(requests, tp)
		}
	}
	if failure == nil && len(requests) > 0 {
		tp := sortedKeys(requests)[0]
		fail(tp, c.whyNoLeader(tp))
	}
	return failure
}

// whyNoLeader tells a partition without a leader from one that does not exist.
func (c *Consumer) whyNoLeader(tp TopicPartition) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if t := c.cluster.topics[tp.Topic]; t != nil {
		if _, exists := t.partitions[tp.Partition]; exists {
			return CodeLeaderNotAvailable
		}
	}
	return CodeUnknownTopicOrPartition
}

// rejectedTopic returns an error if a Metadata response rejects a topic for good, for example for a missing ACL.
func rejectedTopic(resp *kmsg.MetadataResponse) error {
	for _, t := range resp.Topics {
		if t.Topic != nil && t.ErrorCode != codeNone && !retriable(t.ErrorCode) {
			return &PartitionError{TopicPartition: TopicPartition{*t.Topic, -1}, Err: ErrorCode(t.ErrorCode)}
		}
	}
	return nil
}

// leaders refreshes metadata and groups the requests by leader. Partitions without a leader are omitted.
func (c *Consumer) leaders(
	ctx context.Context, requests map[TopicPartition]offsetRequest,
) (map[int32][]pendingRequest, error) {
	if len(requests) == 0 {
		return nil, nil
	}
	var topics []string
	for tp := range requests {
		topics = append(topics, tp.Topic)
	}
	resp, err := c.loadMetadata(ctx, topics, false)
	if err != nil {
		return nil, err
	}
	if err := rejectedTopic(resp); err != nil {
		return nil, err
	}
	byNode := map[int32][]pendingRequest{}
	c.mu.Lock()
	defer c.mu.Unlock()
	for tp, request := range requests {
		t := c.cluster.topics[tp.Topic]
		if t == nil {
			continue
		}
		if l, ok := t.partitions[tp.Partition]; ok && l.node >= 0 {
			request.current = l.epoch
			byNode[l.node] = append(byNode[l.node], pendingRequest{&partition{tp: tp}, request})
		}
	}
	return byNode, nil
}

// Position returns the position of the next record to consume from a partition. It blocks while the position is being
// looked up or validated. It fails with a [NotAssignedError], the error that stopped the partition, an
// [AuthenticationError], [ErrClosed] or the error of ctx.
func (c *Consumer) Position(ctx context.Context, tp TopicPartition) (Position, error) {
	before := c.lastRejection()
	for {
		c.mu.Lock()
		c.advancePositions()
		p := c.partitions[tp]
		var pos Position
		var err error
		usable := false
		if p == nil {
			err = &NotAssignedError{[]TopicPartition{tp}}
		} else {
			pos, usable, err = p.machine.pos, p.machine.usable(), p.machine.err
		}
		if err == nil && !usable && c.rejected != before {
			err = c.rejected
		}
		changed := c.changes
		c.mu.Unlock()
		if err != nil || usable {
			return pos, err
		}
		select {
		case <-ctx.Done():
			return Position{}, ctx.Err()
		case <-c.ctx.Done():
			return Position{}, ErrClosed
		case <-changed:
		}
	}
}

// Committed returns the group's committed positions, omitting partitions that have none. It retries like
// [Consumer.Commit], and fails with a [GroupError], which may wrap a [PartitionError].
func (c *Consumer) Committed(ctx context.Context, partitions ...TopicPartition) (map[TopicPartition]Position, error) {
	if c.options.GroupID == "" {
		return nil, errNoGroup
	}
	committed := map[TopicPartition]Position{}
	if len(partitions) == 0 {
		return committed, nil
	}
	err := c.retry(ctx, func(ctx context.Context) error {
		responses, err := c.fetchCurrentCommits(ctx, partitions)
		if err != nil {
			return err
		}
		for _, tp := range sortedKeys(responses) {
			switch response := responses[tp]; {
			case response.code != codeNone:
				return &PartitionError{TopicPartition: tp, Err: ErrorCode(response.code)}
			case response.offset >= 0:
				committed[tp] = Position{response.offset, fromWire(response.epoch)}
			}
		}
		return nil
	})
	if err != nil {
		return nil, c.groupError("fetch offsets", err)
	}
	return committed, nil
}

// fetchCurrentCommits fetches committed offsets under the topics' current IDs. Topics that do not exist are omitted.
func (c *Consumer) fetchCurrentCommits(
	ctx context.Context, tps []TopicPartition,
) (map[TopicPartition]offsetResponse, error) {
	resp, err := c.loadMetadata(ctx, topicsOf(tps), false)
	if err != nil {
		return nil, err
	}
	if err := rejectedTopic(resp); err != nil {
		return nil, err
	}
	ids := map[TopicPartition][16]byte{}
	c.mu.Lock()
	for _, tp := range tps {
		if t := c.cluster.topics[tp.Topic]; t != nil {
			ids[tp] = t.id
		}
	}
	c.mu.Unlock()
	if len(ids) == 0 {
		return nil, nil
	}
	return c.fetchCommitted(ctx, ids)
}

func topicsOf(partitions []TopicPartition) (topics []string) {
	for _, tp := range partitions {
		topics = append(topics, tp.Topic)
	}
	return topics
}

// Lag returns the number of offsets between each position and the partition's current end, as returned by
// [Consumer.EndOffsets]. The partitions must be assigned. Offsets below the log start are not counted. Because of
// compaction and transaction markers, there may be fewer records than offsets.
func (c *Consumer) Lag(ctx context.Context, partitions ...TopicPartition) (map[TopicPartition]int64, error) {
	lags := map[TopicPartition]int64{}
	starts, err := c.BeginningOffsets(ctx, partitions...)
	if err != nil {
		return nil, err
	}
	ends, err := c.EndOffsets(ctx, partitions...)
	if err != nil {
		return nil, err
	}
	for _, tp := range partitions {
		pos, err := c.Position(ctx, tp)
		if err != nil {
			return nil, err
		}
		lags[tp] = max(0, ends[tp].Offset-max(pos.Offset, starts[tp].Offset))
	}
	return lags, nil
}

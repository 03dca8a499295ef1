package consumer

import (
	"context"
	"time"

	"github.com/stelelog/stele/internal/backoff"
)

// TimedPosition is a result of [Consumer.OffsetsForTimes].
type TimedPosition struct {
	Position
	Timestamp time.Time // timestamp of the record at Position
}

// BeginningOffsets returns the log start offsets of the partitions, which need not be assigned. Retriable partition
// errors, including an unknown topic, are retried until ctx ends; others are returned as a [PartitionError].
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
	if err != nil {
		return nil, err
	}
	ends := map[TopicPartition]Position{}
	for tp, a := range responses {
		ends[tp] = Position{a.offset, fromWire(a.epoch)}
	}
	return ends, nil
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
	if err != nil {
		return nil, err
	}
	found := map[TopicPartition]TimedPosition{}
	for tp, a := range responses {
		if a.offset >= 0 {
			found[tp] = TimedPosition{Position{a.offset, fromWire(a.epoch)}, time.UnixMilli(a.timestamp)}
		}
	}
	return found, nil
}

// query sends ListOffsets to the partitions' leaders, retrying retriable errors until ctx ends.
func (c *Consumer) query(
	ctx context.Context, requests map[TopicPartition]offsetRequest,
) (map[TopicPartition]offsetResponse, error) {
	done := map[TopicPartition]offsetResponse{}
	var last error
	for wait := c.o.RetryBackoff; ; wait = backoff.Next(wait, 0, c.o.RetryBackoffMax) {
		byNode, err := c.leaders(ctx, requests)
		if err != nil {
			return nil, err
		}
		for node, batch := range byNode {
			before := c.lastRejection()
			responses, err := c.listOffsets(ctx, node, batch)
			if err != nil {
				if rejected := c.lastRejection(); rejected != before {
					return nil, rejected
				}
				last = err
				continue
			}
			for tp, a := range responses {
				switch {
				case a.code == codeNone:
					done[tp] = a
					delete(requests, tp)
				case retriable(a.code):
					last = &PartitionError{TopicPartition: tp, Err: codeError(a.code)}
				default:
					return nil, &PartitionError{TopicPartition: tp, Err: codeError(a.code)}
				}
			}
		}
		if len(requests) == 0 {
			return done, nil
		}
		if last == nil {
			last = &PartitionError{TopicPartition: sortedKeys(requests)[0], Err: codeError(codeUnknownTopicOrPartition)}
		}
		select {
		case <-ctx.Done():
			return nil, last
		case <-c.ctx.Done():
			return nil, ErrClosed
		case <-time.After(wait):
		}
	}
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
	if _, err := c.loadMetadata(ctx, topics, false); err != nil {
		return nil, err
	}
	byNode := map[int32][]pendingRequest{}
	c.mu.Lock()
	defer c.mu.Unlock()
	for tp, q := range requests {
		t := c.cluster.topics[tp.Topic]
		if t == nil {
			continue
		}
		if l, ok := t.partitions[tp.Partition]; ok && l.node >= 0 {
			q.current = l.epoch
			byNode[l.node] = append(byNode[l.node], pendingRequest{&partition{tp: tp}, q})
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
		p := c.parts[tp]
		var pos Position
		var err error
		usable := false
		if p == nil {
			err = &NotAssignedError{[]TopicPartition{tp}}
		} else {
			pos, usable, err = p.m.pos, p.m.usable(), p.m.err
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

// Committed returns the group's committed positions, omitting partitions that have none. It fails with a [GroupError]
// or a [PartitionError].
func (c *Consumer) Committed(ctx context.Context, partitions ...TopicPartition) (map[TopicPartition]Position, error) {
	committed := map[TopicPartition]Position{}
	if len(partitions) == 0 {
		return committed, nil
	}
	for wait := c.o.RetryBackoff; ; wait = backoff.Next(wait, 0, c.o.RetryBackoffMax) {
		responses, err := c.fetchCurrentCommits(ctx, partitions)
		if err != nil {
			return nil, &GroupError{c.o.GroupID, "fetch offsets", err}
		}
		var again error
		for tp, a := range responses {
			switch {
			case retriable(a.code) || a.code == codeStaleMemberEpoch:
				again = &PartitionError{TopicPartition: tp, Err: codeError(a.code)}
			case a.code != codeNone:
				return nil, &PartitionError{TopicPartition: tp, Err: codeError(a.code)}
			case a.offset >= 0:
				committed[tp] = Position{a.offset, fromWire(a.epoch)}
			}
		}
		if again == nil {
			return committed, nil
		}
		select {
		case <-ctx.Done():
			return nil, again
		case <-time.After(wait):
		}
	}
}

// fetchCurrentCommits fetches committed offsets under the topics' current IDs. Topics that do not exist are omitted.
func (c *Consumer) fetchCurrentCommits(
	ctx context.Context, tps []TopicPartition,
) (map[TopicPartition]offsetResponse, error) {
	resp, err := c.loadMetadata(ctx, topicsOf(tps), false)
	if err != nil {
		return nil, err
	}
	for _, t := range resp.Topics {
		if t.Topic != nil && t.ErrorCode != codeNone && !retriable(t.ErrorCode) {
			return nil, &PartitionError{TopicPartition: TopicPartition{*t.Topic, -1}, Err: codeError(t.ErrorCode)}
		}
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

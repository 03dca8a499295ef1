package consumer

import (
	"context"
	"errors"
	"maps"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// topicKey identifies a topic in OffsetCommit and OffsetFetch.
type topicKey struct {
	name string
	id   [16]byte
}

// topicIDVersion is the first version of OffsetCommit and OffsetFetch that identifies topics by ID.
const topicIDVersion = 10

// partitionKey identifies a partition in a response.
type partitionKey struct {
	topicKey
	partition int32
}

// in returns the key of a partition in a response of the given version, which has either names or IDs.
func (t topicKey) in(version int16, partition int32) partitionKey {
	if version >= topicIDVersion {
		return partitionKey{topicKey{id: t.id}, partition}
	}
	return partitionKey{topicKey{name: t.name}, partition}
}

// sendCommit commits entries. It retries those that fail for a retriable reason.
func (c *Consumer) sendCommit(ctx context.Context, entries map[TopicPartition]commitEntry) error {
	if len(entries) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, c.options.APITimeout)
	defer cancel()
	select {
	case c.committer <- struct{}{}:
		defer func() { <-c.committer }()
	case <-ctx.Done():
		return &GroupError{c.options.GroupID, "wait for an earlier commit", ctx.Err()}
	}
	entries = maps.Clone(entries)
	failed := map[TopicPartition]error{}
	var codes map[TopicPartition]int16
	err := c.retry(ctx, func(ctx context.Context) (err error) {
		c.verifyTopics(ctx, entries, codes)
		if codes, err = c.sendCommitOnce(ctx, entries, failed); err != nil {
			return err
		}
		return settle(entries, codes, failed)
	})
	if _, rejected := errors.AsType[*partitionsRejected](err); err != nil && !rejected {
		return c.groupError("commit", err)
	}
	if len(failed) > 0 {
		return &CommitError{Group: c.options.GroupID, Failed: failed}
	}
	return nil
}

// partitionsRejected means that the coordinator has rejected some partitions of a commit for a retriable reason.
type partitionsRejected struct{}

func (*partitionsRejected) Error() string { return "the coordinator rejected some partitions" }

// settle applies the error codes of one attempt. It records each partition's outcome in failed, and leaves in entries
// only those to retry. It returns a partitionsRejected if there are any.
func settle(
	entries map[TopicPartition]commitEntry, codes map[TopicPartition]int16, failed map[TopicPartition]error,
) error {
	for tp := range entries {
		code, answered := codes[tp]
		switch {
		case !answered:
			failed[tp] = errMissingPartition
		case code == codeNone:
			delete(failed, tp)
		default:
			failed[tp] = ErrorCode(code)
		}
		if !transientCode(code) {
			delete(entries, tp)
		}
	}
	if len(entries) > 0 {
		return &partitionsRejected{}
	}
	return nil
}

// verifyTopics refreshes metadata before a commit attempt if the coordinator may not check topic IDs, an ID is missing,
// or the previous attempt (codes) reported an unknown topic. It marks the entries of deleted topics as stale.
func (c *Consumer) verifyTopics(
	ctx context.Context, entries map[TopicPartition]commitEntry, codes map[TopicPartition]int16,
) {
	rejected := func(tp TopicPartition) bool {
		return codes[tp] == codeUnknownTopicID || codes[tp] == codeUnknownTopicOrPartition
	}
	var topics []string
	c.mu.Lock()
	for tp, e := range entries {
		if !c.commitsByID || e.id == [16]byte{} || rejected(tp) {
			topics = append(topics, tp.Topic)
		}
	}
	c.mu.Unlock()
	if len(topics) == 0 {
		return
	}
	resp, err := c.loadMetadata(ctx, topics, false)
	if err != nil {
		return // the commit request reports connection failures
	}
	for _, t := range resp.Topics {
		for tp, e := range entries {
			if t.Topic != nil && *t.Topic == tp.Topic {
				fill(&e.id, t.TopicID)
				// One lagging broker is no proof, so both the coordinator and the metadata must lack the topic.
				deleted := rejected(tp) && t.ErrorCode == codeUnknownTopicOrPartition
				e.stale = e.stale || deleted
				entries[tp] = e
			}
		}
	}
}

// dropObsolete removes the entries that must no longer be sent, and records in failed those that are errors.
func (c *Consumer) dropObsolete(entries map[TopicPartition]commitEntry, failed map[TopicPartition]error) {
	for tp, e := range entries {
		switch {
		case e.stale || c.cluster.replaced(tp.Topic, e.id):
			failed[tp] = ErrStalePosition
		case e.sequence < e.p.lastCommit: // superseded while it waited
			delete(failed, tp)
		case c.group != nil && c.partitions[tp] != e.p:
			failed[tp] = &NotAssignedError{[]TopicPartition{tp}}
		default:
			continue
		}
		delete(entries, tp)
	}
}

// sendCommitOnce sends one OffsetCommit request for the entries that dropObsolete leaves, and returns their error
// codes.
func (c *Consumer) sendCommitOnce(
	ctx context.Context, entries map[TopicPartition]commitEntry, failed map[TopicPartition]error,
) (map[TopicPartition]int16, error) {
	req := kmsg.NewPtrOffsetCommitRequest()
	req.Group, req.Generation = c.options.GroupID, -1
	c.mu.Lock()
	if m := c.member; m != nil {
		req.Generation, req.MemberID, req.InstanceID = m.generation, m.id, m.instance
	}
	c.dropObsolete(entries, failed)
	c.mu.Unlock()
	if len(entries) == 0 {
		return nil, nil
	}
	topics := map[topicKey]int{}
	for _, tp := range sortedKeys(entries) {
		e := entries[tp]
		i, ok := topics[topicKey{tp.Topic, e.id}]
		if !ok {
			i = len(req.Topics)
			topics[topicKey{tp.Topic, e.id}] = i
			t := kmsg.NewOffsetCommitRequestTopic()
			t.Topic, t.TopicID = tp.Topic, e.id
			req.Topics = append(req.Topics, t)
		}
		p := kmsg.NewOffsetCommitRequestTopicPartition()
		p.Partition, p.Offset, p.LeaderEpoch, p.Metadata =
			tp.Partition, e.Offset, toWire(e.Epoch), new(e.metadata)
		req.Topics[i].Partitions = append(req.Topics[i].Partitions, p)
	}
	resp, err := req.RequestWith(ctx, c.client)
	if err != nil {
		return nil, err
	}
	return c.applyCommit(entries, resp), nil
}

// applyCommit records the successful commits of a response and returns the error code of each entry in it.
func (c *Consumer) applyCommit(
	entries map[TopicPartition]commitEntry, resp *kmsg.OffsetCommitResponse,
) map[TopicPartition]int16 {
	results := map[partitionKey]int16{}
	for _, t := range resp.Topics {
		for _, r := range t.Partitions {
			results[topicKey{t.Topic, t.TopicID}.in(resp.Version, r.Partition)] = r.ErrorCode
		}
	}
	codes := map[TopicPartition]int16{}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.commitsByID = resp.Version >= topicIDVersion
	for tp, e := range entries {
		code, ok := results[topicKey{tp.Topic, e.id}.in(resp.Version, tp.Partition)]
		if !ok {
			continue
		}
		codes[tp] = code
		if code == codeNone && !differentTopics(e.id, e.p.machine.topicID) {
			e.p.lastCommit = e.sequence
		}
	}
	return codes
}

// fetchCommitted sends OffsetFetch for partitions, each under the given topic ID.
func (c *Consumer) fetchCommitted(
	ctx context.Context, ids map[TopicPartition][16]byte,
) (map[TopicPartition]offsetResponse, error) {
	req := kmsg.NewPtrOffsetFetchRequest()
	req.RequireStable = true
	g := kmsg.NewOffsetFetchRequestGroup()
	g.Group, g.MemberEpoch = c.options.GroupID, -1
	c.mu.Lock()
	if m := c.member; m != nil && c.options.Protocol == ConsumerProtocol {
		g.MemberID, g.MemberEpoch = new(m.id), m.generation
	}
	c.mu.Unlock()
	topics := map[topicKey]int{}
	for _, tp := range sortedKeys(ids) {
		i, ok := topics[topicKey{tp.Topic, ids[tp]}]
		if !ok {
			i = len(g.Topics)
			topics[topicKey{tp.Topic, ids[tp]}] = i
			t := kmsg.NewOffsetFetchRequestGroupTopic()
			t.Topic, t.TopicID = tp.Topic, ids[tp]
			g.Topics = append(g.Topics, t)
		}
		g.Topics[i].Partitions = append(g.Topics[i].Partitions, tp.Partition)
	}
	// The client converts to and from the single-group form for older brokers.
	req.Groups = append(req.Groups, g)
	resp, err := req.RequestWith(ctx, c.client)
	if err != nil {
		return nil, err
	}
	c.mu.Lock()
	c.commitsByID = resp.Version >= topicIDVersion
	c.mu.Unlock()
	results := map[partitionKey]offsetResponse{}
	top := resp.ErrorCode
	for _, g := range resp.Groups {
		fill(&top, g.ErrorCode)
		for _, t := range g.Topics {
			for _, p := range t.Partitions {
				results[topicKey{t.Topic, t.TopicID}.in(resp.Version, p.Partition)] = offsetResponse{
					code: p.ErrorCode, offset: p.Offset, epoch: p.LeaderEpoch,
					consumed: p.Metadata != nil && *p.Metadata == consumedMark,
				}
			}
		}
	}
	responses := map[TopicPartition]offsetResponse{}
	for tp, id := range ids {
		if top != codeNone {
			responses[tp] = offsetResponse{code: top}
		} else if response, ok := results[topicKey{tp.Topic, id}.in(resp.Version, tp.Partition)]; ok {
			responses[tp] = response
		}
	}
	return responses, nil
}

// requestCommitted fetches the committed offsets of newly assigned partitions.
func (c *Consumer) requestCommitted(
	ctx context.Context, requests []pendingRequest,
) (map[TopicPartition]offsetResponse, error) {
	ids := map[TopicPartition][16]byte{}
	for _, pending := range requests {
		ids[pending.p.tp] = pending.request.id
	}
	responses, err := c.fetchCommitted(ctx, ids)
	if groupDenied(err) {
		c.mu.Lock()
		c.raise(c.groupError("fetch offsets", err))
		c.mu.Unlock()
	}
	for tp, response := range responses {
		if outdatedMembership(response.code) {
			response.err = ErrorCode(response.code) // retry until the rebalance in progress completes
			responses[tp] = response
		}
	}
	return responses, err
}

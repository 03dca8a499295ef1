package consumer

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/protocol/extension"
)

// requestKey groups the partition requests that are sent together: those of one kind for one broker.
type requestKey struct {
	kind requestKind
	node int32 // -1 for the group coordinator
}

// pendingRequest pairs an offset request with its partition.
type pendingRequest struct {
	p       *partition
	request offsetRequest
}

// requestLoop sends the partitions' offset requests and refreshes metadata until the consumer is closed.
func (c *Consumer) requestLoop() {
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-c.ctx.Done():
			return
		case <-c.wake:
		case <-timer.C:
		}
		if next := c.sendDue(time.Now()); !next.IsZero() {
			timer.Reset(time.Until(next))
		} else {
			timer.Stop()
		}
	}
}

// errEpochNotReported is why a partition is not read while its position is ahead of the metadata.
var errEpochNotReported = errors.New("no broker reports the position's leader epoch yet; " +
	"bring back the brokers that are fenced or unreachable, or choose another position")

// sendDue starts the requests that are due. It returns the time when the next one is due, or zero if none is scheduled.
func (c *Consumer) sendDue(now time.Time) (next time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	batches := map[requestKey][]pendingRequest{}
	for _, tp := range c.order {
		p := c.partitions[tp]
		if p.machine.newerThanLeader() {
			c.refreshing.wanted = true
		}
		if p.machine.leader.node < 0 && !p.paused {
			c.applyEffects(p, effects{raise: p.machine.unavailable(c.noLeaderCause(p), now)})
		} else if p.machine.newerThanLeader() && !p.paused {
			c.applyEffects(p, effects{raise: p.machine.unavailable(errEpochNotReported, now)})
		}
		request, ok, until := p.machine.nextRequest(now)
		next = earlier(next, until)
		if !ok {
			continue
		}
		key := requestKey{request.kind, request.node}
		if request.kind == kindCommitted {
			key.node = -1
		}
		batches[key] = append(batches[key], pendingRequest{p, request})
	}
	for key, requests := range batches {
		c.wg.Go(func() { c.sendOffsetRequests(key, requests) })
	}
	if topics, all, wanted := c.wantedTopics(); wanted {
		if due := c.refreshing.due(&c.options); !due.IsZero() && !due.After(now) {
			c.refreshing.inFlight, c.refreshing.wanted = true, false
			c.wg.Go(func() { c.refresh(c.ctx, sortedSet(topics), all) })
		} else {
			next = earlier(next, due)
		}
	}
	c.dispatch(now)
	return next
}

// earlier returns the earlier of two times, of which a zero one does not count.
func earlier(a, b time.Time) time.Time {
	if a.IsZero() || (!b.IsZero() && b.Before(a)) {
		return b
	}
	return a
}

// wantedTopics returns the topics whose metadata is needed. all is set for a pattern subscription.
func (c *Consumer) wantedTopics() (topics []string, all, wanted bool) {
	if c.group != nil && c.group.started {
		topics, all = slices.Concat(c.subscription.topics, c.group.watched), c.subscription.pattern != nil
	}
	for tp := range c.partitions {
		topics = append(topics, tp.Topic)
	}
	return topics, all, all || len(topics) > 0
}

// sendOffsetRequests sends one batch of offset requests and applies the responses to the partitions.
func (c *Consumer) sendOffsetRequests(key requestKey, requests []pendingRequest) {
	ctx, cancel := context.WithTimeout(c.ctx, c.options.RequestTimeout)
	defer cancel()
	var responses map[TopicPartition]offsetResponse
	var err error
	switch key.kind {
	case kindCommitted:
		responses, err = c.requestCommitted(ctx, requests)
	case kindEpochEnd:
		responses, err = c.requestEpochEnds(ctx, key.node, requests)
	default:
		responses, err = c.listOffsets(ctx, key.node, requests)
	}
	if c.ctx.Err() != nil {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.advancePositions()
	now := time.Now()
	for _, pending := range requests {
		reply, ok := responses[pending.p.tp]
		if !ok && err == nil {
			err = errMissingPartition
		}
		if !ok {
			reply.err = err
		}
		if c.partitions[pending.p.tp] != pending.p {
			continue
		}
		reply.number = pending.request.number
		m := pending.p.machine
		wasInDoubt := m.lookup != nil && !m.searchesEpoch()
		eff := m.onResponse(reply, now)
		positionKept := m.state == fetching && len(eff.events) == 0
		if wasInDoubt && positionKept {
			c.stats.Transient++
		}
		c.applyEffects(pending.p, eff)
	}
	c.wakeAll()
}

// listOffsets sends a ListOffsets request to a broker.
func (c *Consumer) listOffsets(
	ctx context.Context, node int32, requests []pendingRequest,
) (map[TopicPartition]offsetResponse, error) {
	req := kmsg.NewPtrListOffsetsRequest()
	req.ReplicaID = -1
	req.IsolationLevel = int8(c.options.Isolation)
	req.TimeoutMillis = int32(c.options.RequestTimeout.Milliseconds())
	topics := map[string]int{}
	for _, pending := range requests {
		i, ok := topics[pending.p.tp.Topic]
		if !ok {
			i = len(req.Topics)
			topics[pending.p.tp.Topic] = i
			t := kmsg.NewListOffsetsRequestTopic()
			t.Topic = pending.p.tp.Topic
			req.Topics = append(req.Topics, t)
		}
		p := kmsg.NewListOffsetsRequestTopicPartition()
		p.Partition = pending.p.tp.Partition
		p.CurrentLeaderEpoch, p.Timestamp = toWire(pending.request.current), pending.request.timestamp
		req.Topics[i].Partitions = append(req.Topics[i].Partitions, p)
	}
	got, err := c.client.Broker(int(node)).Request(ctx, req)
	if err != nil {
		return nil, err
	}
	responses := map[TopicPartition]offsetResponse{}
	for _, t := range got.(*kmsg.ListOffsetsResponse).Topics {
		for _, p := range t.Partitions {
			responses[TopicPartition{t.Topic, p.Partition}] = offsetResponse{
				code: p.ErrorCode, offset: p.Offset, epoch: p.LeaderEpoch, timestamp: p.Timestamp,
			}
		}
	}
	return responses, nil
}

// epochsVersion is the first version of OffsetForLeaderEpoch that consumers may use.
const epochsVersion = 3

// requestEpochEnds sends an OffsetForLeaderEpoch request to a broker.
func (c *Consumer) requestEpochEnds(
	ctx context.Context, node int32, requests []pendingRequest,
) (map[TopicPartition]offsetResponse, error) {
	responses := map[TopicPartition]offsetResponse{}
	version, err := c.epochVersionOf(ctx, node)
	if err != nil {
		return nil, err
	}
	if version < epochsVersion {
		for _, pending := range requests {
			responses[pending.p.tp] = offsetResponse{unsupported: true}
		}
		return responses, nil
	}
	req := kmsg.NewPtrOffsetForLeaderEpochRequest()
	req.ReplicaID = -1
	topics := map[string]int{}
	for _, pending := range requests {
		i, ok := topics[pending.p.tp.Topic]
		if !ok {
			i = len(req.Topics)
			topics[pending.p.tp.Topic] = i
			t := kmsg.NewOffsetForLeaderEpochRequestTopic()
			t.Topic = pending.p.tp.Topic
			req.Topics = append(req.Topics, t)
		}
		p := kmsg.NewOffsetForLeaderEpochRequestTopicPartition()
		p.Partition = pending.p.tp.Partition
		p.CurrentLeaderEpoch, p.LeaderEpoch = toWire(pending.request.current), pending.request.epoch
		req.Topics[i].Partitions = append(req.Topics[i].Partitions, p)
	}
	got, err := c.client.Broker(int(node)).Request(ctx, req)
	if err != nil {
		return nil, err
	}
	for _, t := range got.(*kmsg.OffsetForLeaderEpochResponse).Topics {
		for _, p := range t.Partitions {
			responses[TopicPartition{t.Topic, p.Partition}] = offsetResponse{
				code: p.ErrorCode, offset: p.EndOffset, epoch: p.LeaderEpoch, unmirrored: unmirroredIn(&p.UnknownTags),
			}
		}
	}
	return responses, nil
}

// epochVersionOf returns a broker's highest OffsetForLeaderEpoch version, or -1 if it lacks the API. The result is
// cached until a fetch from that broker fails.
func (c *Consumer) epochVersionOf(ctx context.Context, node int32) (int16, error) {
	c.mu.Lock()
	version, ok := c.versions[node]
	c.mu.Unlock()
	if ok {
		return version, nil
	}
	req := kmsg.NewPtrApiVersionsRequest()
	req.ClientSoftwareName, req.ClientSoftwareVersion = extension.ConsumerSoftware, "1"
	got, err := c.client.Broker(int(node)).Request(ctx, req)
	if err != nil {
		return 0, err
	}
	version = -1
	for _, k := range got.(*kmsg.ApiVersionsResponse).ApiKeys {
		if k.ApiKey == kmsg.OffsetForLeaderEpoch.Int16() {
			version = k.MaxVersion
		}
	}
	c.mu.Lock()
	c.versions[node] = version
	c.mu.Unlock()
	return version, nil
}

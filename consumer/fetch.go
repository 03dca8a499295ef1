package consumer

import (
	"cmp"
	"context"
	"slices"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// partition holds the state and the fetch buffer of an assigned partition. It is guarded by Consumer.mu.
type partition struct {
	tp       TopicPartition
	machine  *machine
	paused   bool
	revoking bool // being revoked, so Poll returns none of its records
	// assignedID is the topic ID of a KIP-848 assignment, otherwise zero. A recreated topic is assigned separately,
	// possibly to another member, so such a partition never follows its topic name to a new ID.
	assignedID [16]byte
	lastCommit uint64       // sequence number of the newest successful commit
	reported   error        // the last failure of the machine that Poll returned
	expected   *expectation // shared with the partition's earlier and later assignments

	handlingSince time.Time          // when the running handler of Process started, or zero
	handling      *Batch             // the batch whose last taken record that handler has, or nil
	retrying      bool               // the record at the position has failed, and the decision was Retry
	cancelHandler context.CancelFunc // nil until Process has had records of the partition

	queue       []chunk // contiguous chunks not yet returned by Poll
	queuedBytes int64   // size of queue
	version     uint64  // incremented when queue is discarded
	invalid     *atomic.Bool
	generation  uint64 // the value of machine.generation when invalid was created
}

// invalidFlag returns the flag that stops iterators over the partition's batches once the position is moved or the
// partition is unassigned. If the position has moved, it sets the previous flag and creates a new one.
func (p *partition) invalidFlag() *atomic.Bool {
	if p.invalid == nil || p.generation != p.machine.generation {
		if p.invalid != nil {
			p.invalid.Store(true)
		}
		p.invalid, p.generation = new(atomic.Bool), p.machine.generation
	}
	return p.invalid
}

// discard drops a partition's buffered records.
func (c *Consumer) discard(p *partition) {
	p.queue, p.queuedBytes = nil, 0
	p.version++
	p.invalidFlag()
}

// drop releases a partition that is no longer assigned and stops the iterators over its batches.
func (c *Consumer) drop(p *partition) {
	if !p.expected.next.known && p.machine.lastPosition() != (boundPosition{}) {
		// Nothing was delivered, but the next assignment needs the topic ID to recognize a recreated topic.
		p.expected.next = Known(p.machine.lastPosition())
	}
	fill(&p.expected.interruption, CauseReassigned)
	if p.cancelHandler != nil {
		p.cancelHandler()
	}
	c.discard(p)
	p.invalidFlag().Store(true)
	p.machine.generation++
}

// fetcher fetches from one broker, with one request in flight.
type fetcher struct {
	node         int32
	wake         chan struct{}
	session      session
	lastResponse time.Time // when the last fetch ended
}

// session is the client side of an incremental fetch session (KIP-227).
type session struct {
	id    int32
	epoch int32
	ids   bool // topics are identified by ID
	parts map[TopicPartition]sessionPartition
}

// sessionPartition holds the fetch parameters last sent for a partition.
type sessionPartition struct {
	id      [16]byte
	offset  int64
	current Epoch
	last    Epoch
}

func (s *session) reset() { *s = session{} }

// dispatch starts or wakes the fetcher of each broker that has a fetchable partition.
func (c *Consumer) dispatch(now time.Time) {
	if c.closed {
		return
	}
	for _, tp := range c.order {
		tag, ok := c.partitions[tp].machine.fetchable(now)
		if !ok {
			continue
		}
		f := c.fetchers[tag.node]
		if f == nil {
			f = &fetcher{node: tag.node, wake: make(chan struct{}, 1)}
			c.fetchers[tag.node] = f
			c.wg.Go(func() { c.fetchFrom(f) })
		}
		signal(f.wake)
	}
}

// fetchFrom runs a fetcher until the consumer is closed.
func (c *Consumer) fetchFrom(f *fetcher) {
	for c.ctx.Err() == nil {
		c.mu.Lock()
		req, tags, pause := c.nextFetch(f, time.Now())
		c.mu.Unlock()
		if req == nil {
			var due <-chan time.Time
			if pause > 0 {
				due = time.After(pause)
			}
			select {
			case <-c.ctx.Done():
				return
			case <-f.wake:
			case <-due:
			}
			continue
		}
		resp, err := c.fetch(f, req)
		if c.ctx.Err() != nil {
			return
		}
		c.handleFetch(f, tags, resp, err)
		f.lastResponse = time.Now()
	}
}

// nextFetch returns the next Fetch request. If req is nil, pause is the time until one is due, or 0 if there is nothing
// to fetch.
func (c *Consumer) nextFetch(
	f *fetcher, now time.Time,
) (req *kmsg.FetchRequest, tags map[TopicPartition]fetchTag, pause time.Duration) {
	tags, behind := c.fetchable(f.node, now)
	if len(tags) == 0 {
		return nil, nil, 0
	}
	if !behind {
		return c.fetchRequest(f, tags, c.options.FetchMaxWait), tags, 0
	}
	// A fetch that omits the full partition could wait at the broker long after that partition's buffer has drained.
	// Wait on the client instead, where Poll can interrupt the wait.
	if pause = f.lastResponse.Add(c.options.FetchMaxWait).Sub(now); pause > 0 {
		return nil, nil, pause
	}
	return c.fetchRequest(f, tags, 0), tags, 0
}

// fetchable returns the partitions to fetch from a broker. behind reports whether one was omitted because of a full
// buffer.
func (c *Consumer) fetchable(node int32, now time.Time) (tags map[TopicPartition]fetchTag, behind bool) {
	var buffered int64
	tags = map[TopicPartition]fetchTag{}
	for _, tp := range c.order {
		p := c.partitions[tp]
		blockedByRetry := p.retrying && len(p.queue) > 0
		if p.paused || p.revoking || blockedByRetry {
			continue // nothing drains these buffers, so they must not count against the limit
		}
		if buffered += p.queuedBytes; buffered >= int64(c.options.FetchMaxBytes) {
			return nil, true
		}
		tag, ok := p.machine.fetchable(now)
		if !ok || tag.node != node {
			continue
		}
		if p.queuedBytes >= int64(c.options.MaxPartitionFetchBytes) {
			behind = true
			continue
		}
		tags[tp] = tag
	}
	return tags, behind
}

// fetchRequest builds a Fetch request with the partitions that changed, and updates the session.
func (c *Consumer) fetchRequest(f *fetcher, tags map[TopicPartition]fetchTag, wait time.Duration) *kmsg.FetchRequest {
	ids := true
	for tp := range tags {
		ids = ids && c.partitions[tp].machine.topicID != [16]byte{}
	}
	s := &f.session
	for tp, in := range s.parts {
		if p := c.partitions[tp]; p != nil && p.machine.topicID != in.id {
			s.reset() // the topic was recreated
			break
		}
	}
	if s.ids != ids {
		s.reset()
		s.ids = ids
	}
	if s.epoch == 0 {
		s.parts = map[TopicPartition]sessionPartition{}
	}
	req := kmsg.NewPtrFetchRequest()
	req.ReplicaID = -1
	req.MaxWaitMillis = int32(wait.Milliseconds())
	req.MinBytes, req.MaxBytes = c.options.FetchMinBytes, c.options.FetchMaxBytes
	req.IsolationLevel = int8(c.options.Isolation)
	req.Rack = c.options.ClientRack
	req.SessionID, req.SessionEpoch = s.id, s.epoch
	// A topic that was recreated with fewer partitions has two IDs here, because the assigned partitions that it lacks
	// keep the old one. Its other partitions would fail for good if they were requested under that.
	topics := map[topicKey]int{}
	for _, tp := range c.order {
		tag, ok := tags[tp]
		if !ok {
			continue
		}
		in := sessionPartition{
			id: c.partitions[tp].machine.topicID, offset: tag.offset, current: tag.current, last: tag.last,
		}
		if known, ok := s.parts[tp]; ok && known == in {
			continue
		}
		s.parts[tp] = in
		topic := topicKey{tp.Topic, in.id}
		i, ok := topics[topic]
		if !ok {
			i = len(req.Topics)
			topics[topic] = i
			t := kmsg.NewFetchRequestTopic()
			t.Topic, t.TopicID = tp.Topic, in.id
			req.Topics = append(req.Topics, t)
		}
		p := kmsg.NewFetchRequestTopicPartition()
		p.Partition, p.FetchOffset, p.PartitionMaxBytes = tp.Partition, tag.offset, c.options.MaxPartitionFetchBytes
		p.CurrentLeaderEpoch, p.LastFetchedEpoch, p.LogStartOffset = toWire(tag.current), toWire(tag.last), -1
		req.Topics[i].Partitions = append(req.Topics[i].Partitions, p)
	}
	forgotten := map[topicKey]int{}
	for tp, in := range s.parts {
		if _, ok := tags[tp]; ok {
			continue
		}
		topic := topicKey{tp.Topic, in.id}
		i, ok := forgotten[topic]
		if !ok {
			i = len(req.ForgottenTopics)
			forgotten[topic] = i
			t := kmsg.NewFetchRequestForgottenTopic()
			t.Topic, t.TopicID = tp.Topic, in.id
			req.ForgottenTopics = append(req.ForgottenTopics, t)
		}
		req.ForgottenTopics[i].Partitions = append(req.ForgottenTopics[i].Partitions, tp.Partition)
		delete(s.parts, tp)
	}
	return req
}

// fetchByName is a Fetch request restricted to the versions that identify topics by name.
type fetchByName struct{ *kmsg.FetchRequest }

// MaxVersion returns the last Fetch version without topic IDs.
func (fetchByName) MaxVersion() int16 { return fetchTopicIDVersion - 1 }

func (c *Consumer) fetch(f *fetcher, req *kmsg.FetchRequest) (*kmsg.FetchResponse, error) {
	ctx, cancel := context.WithTimeout(c.ctx, c.options.RequestTimeout+c.options.FetchMaxWait)
	defer cancel()
	var sent kmsg.Request = req
	if !f.session.ids {
		sent = fetchByName{req}
	}
	resp, err := c.client.Broker(int(f.node)).Request(ctx, sent)
	if err != nil {
		return nil, err
	}
	return resp.(*kmsg.FetchResponse), nil
}

// parsed is the decoded part of a Fetch response for one partition.
type parsedPartition struct {
	tp        TopicPartition
	resp      *kmsg.FetchResponseTopicPartition
	chunks    []chunk
	result    fetchResult
	corruptAt int64 // offset of the corrupt batch, if err is set
	err       error
}

// handleFetch applies a Fetch response, or the request's failure, to the session and the partitions.
func (c *Consumer) handleFetch(f *fetcher, tags map[TopicPartition]fetchTag, resp *kmsg.FetchResponse, err error) {
	s := &f.session
	code := codeNetworkException
	if err == nil {
		code = resp.ErrorCode
	}
	if code != codeNone {
		s.reset()
		c.mu.Lock()
		defer c.mu.Unlock()
		c.advancePositions()
		c.log.Debug("fetch failed", "node", f.node, "code", code, "error", err)
		if code == codeFetchSessionNotFound || code == codeInvalidFetchSession || code == codeFetchSessionTopicID {
			return // a full fetch follows
		}
		delete(c.versions, f.node)
		now := time.Now()
		for tp, tag := range tags {
			if p := c.partitions[tp]; p != nil {
				_, eff := p.machine.onFetch(tag, fetchResult{code: code, err: err, preferred: -1}, now)
				c.applyEffects(p, eff)
			}
		}
		c.wakeAll()
		return
	}
	s.id = resp.SessionID
	if s.id != 0 {
		s.epoch++
	} else {
		s.epoch = 0
	}
	if resp.ThrottleMillis > 0 && len(resp.Topics) == 0 {
		return // over its quota: the broker has not checked the positions (KIP-219)
	}
	pieces := c.parseFetch(tags, resp)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.advancePositions()
	now := time.Now()
	arrived := false
	for _, parsed := range pieces {
		p := c.partitions[parsed.tp]
		if p == nil {
			continue
		}
		arrived = c.accept(p, tags[parsed.tp], parsed, now) || arrived
		delete(tags, parsed.tp)
	}
	for tp, tag := range tags { // an incremental response omits partitions without records or errors
		if p := c.partitions[tp]; p != nil {
			_, eff := p.machine.onFetch(tag, fetchResult{preferred: -1}, now)
			c.applyEffects(p, eff)
		}
	}
	if arrived {
		signal(c.ready)
	}
	signal(c.wake)
}

// parseFetch splits a Fetch response into chunks and verifies their CRCs. It runs without c.mu.
func (c *Consumer) parseFetch(tags map[TopicPartition]fetchTag, resp *kmsg.FetchResponse) []parsedPartition {
	var pieces []parsedPartition
	names := map[[16]byte]string{}
	for tp, tag := range tags {
		names[tag.id] = tp.Topic
	}
	for i := range resp.Topics {
		t := &resp.Topics[i]
		topic := t.Topic
		if resp.Version >= fetchTopicIDVersion {
			topic = names[t.TopicID]
		}
		for j := range t.Partitions {
			p := &t.Partitions[j]
			tag, ok := tags[TopicPartition{topic, p.Partition}]
			if !ok {
				continue
			}
			pieces = append(pieces, c.parsePartition(TopicPartition{topic, p.Partition}, tag, p, resp.Version))
		}
	}
	return pieces
}

// The first versions of Fetch with a preferred read replica (KIP-392), and with topic IDs instead of names (KIP-516).
const (
	fetchReadReplicaVersion = 11
	fetchTopicIDVersion     = 13
)

func (c *Consumer) parsePartition(
	tp TopicPartition, tag fetchTag, resp *kmsg.FetchResponseTopicPartition, version int16,
) parsedPartition {
	parsed := parsedPartition{tp: tp, resp: resp, result: fetchResult{code: resp.ErrorCode, preferred: -1}}
	if version >= fetchReadReplicaVersion {
		parsed.result.preferred = resp.PreferredReadReplica
	}
	if resp.ErrorCode != codeNone {
		return parsed
	}
	if diverging := resp.DivergingEpoch; diverging.Epoch >= 0 {
		parsed.result.diverging = Known(Position{diverging.EndOffset, Known(diverging.Epoch)})
		parsed.result.unmirrored = unmirroredIn(&resp.UnknownTags)
		return parsed
	}
	aborted := make([]abortedTransaction, len(resp.AbortedTransactions))
	for i, a := range resp.AbortedTransactions {
		aborted[i] = abortedTransaction{a.ProducerID, a.FirstOffset}
	}
	slices.SortFunc(aborted, func(a, b abortedTransaction) int { return cmp.Compare(a.first, b.first) })
	readCommitted, checkCRCs := c.options.Isolation == ReadCommitted, !c.options.SkipCRCs
	chunks, next, epoch, corruptAt, err := splitBatches(resp.RecordBatches, tag.offset, aborted, readCommitted,
		checkCRCs)
	parsed.chunks, parsed.corruptAt, parsed.err = chunks, corruptAt, err
	parsed.result.records = len(chunks) > 0
	parsed.result.next = Position{next, fromWire(epoch)}
	parsed.result.beyondEnd = resp.HighWatermark >= 0 && resp.HighWatermark < tag.offset
	return parsed
}

// accept applies a partition's fetch result and reports whether it buffered records.
func (c *Consumer) accept(p *partition, tag fetchTag, parsed parsedPartition, now time.Time) bool {
	use, eff := p.machine.onFetch(tag, parsed.result, now)
	c.applyEffects(p, eff)
	if use {
		for _, ch := range parsed.chunks {
			ch.generation, ch.version = p.machine.generation, p.version
			p.queue = append(p.queue, ch)
			p.queuedBytes += int64(len(ch.batch))
		}
	}
	positionUnchanged := tag.generation == p.machine.generation && tag.offset == p.machine.fetchPosition.Offset
	if !use && parsed.err != nil && positionUnchanged {
		// The error must come after the intact records in the buffer, or a Seek past it would skip them.
		p.machine.awaitsEmptyBuffer = tag.offset != p.machine.pos.Offset
		if !p.machine.awaitsEmptyBuffer {
			c.applyEffects(p, p.machine.onCorruption(parsed.corruptAt, parsed.err, now))
		}
	}
	// An error may name the new leader (KIP-951). The epoch of a deleted topic's leader would outrank those of the new
	// topic.
	leader := parsed.resp.CurrentLeader
	namesLeader := parsed.resp.ErrorCode != codeNone && leader.LeaderEpoch >= 0
	if namesLeader && !c.cluster.replaced(p.tp.Topic, tag.id) {
		if c.cluster.hint(p.tp, leaderAndEpoch{leader.LeaderID, fromWire(leader.LeaderEpoch)}) {
			c.applyMetadata(p)
		}
	}
	return use
}

// onCorruption is called when an iterator fails to decode a batch. It raises the error and refetches from the position.
func (c *Consumer) onCorruption(b *Batch, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.advancePositions()
	if c.partitions[b.p.tp] != b.p || b.invalid.Load() {
		return
	}
	c.discard(b.p)
	b.p.machine.rewind()
	b.p.machine.generation++
	b.p.invalidFlag()
	c.applyEffects(b.p, b.p.machine.onCorruption(b.p.machine.pos.Offset, err, time.Now()))
	c.wakeAll()
}

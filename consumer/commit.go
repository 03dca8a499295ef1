package consumer

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// CommitOption configures a call to [Consumer.Commit] or [Consumer.CommitPositions].
type CommitOption func(*commitOptions)

type commitOptions struct {
	withoutEpoch bool
	metadata     Optional[string]
}

// WithoutEpoch allows [Consumer.CommitPositions] to commit offsets whose leader epoch is unknown. The partition's next
// owner cannot detect a log truncation below such an offset. These commits are counted in [Stats], and a warning is
// logged once per partition.
func WithoutEpoch() CommitOption { return func(o *commitOptions) { o.withoutEpoch = true } }

// WithMetadata stores text as the metadata of the committed offsets. It replaces the default metadata, a marker that
// the epoch came from a consumed record, which the next owner needs to report [CauseHistoryDiffers].
func WithMetadata(text string) CommitOption {
	return func(o *commitOptions) { o.metadata = Known(text) }
}

// consumedMark is the metadata of a commit whose epoch came from a consumed batch rather than from ListOffsets.
const consumedMark = "epoch=consumed"

var errMissingPartition = errors.New("a requested partition is missing from the response")

var errNoGroup = errors.New("consumer: committed offsets need a group.id")

// commitEntry is the commit of one partition.
type commitEntry struct {
	boundPosition
	metadata string
	p        *partition // the assignment under which it was prepared
	sequence uint64
	stale    bool // the position belongs to a log that no longer exists
}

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

// Commit commits the positions of all assigned partitions, which covers every record taken from a Fetch. It omits only
// partitions that have no position yet. Unchanged positions are committed again, because the coordinator lets an offset
// expire offsets.retention.minutes after its last commit. A position has no epoch if it comes from a Seek beyond the
// log or from another client's commit without one; it is committed as if WithoutEpoch were given.
//
// Connection failures and retriable errors are retried until ctx ends or Options.APITimeout has passed. Rejections by
// the coordinator are returned as a [CommitError], and other failures as a [GroupError].
func (c *Consumer) Commit(ctx context.Context, opts ...CommitOption) error {
	return c.commit(ctx, append([]CommitOption{WithoutEpoch()}, opts...), c.addPositions)
}

// addPositions adds the position of every assigned partition that has one. The caller holds c.mu.
func (c *Consumer) addPositions(positions map[TopicPartition]boundPosition) {
	for tp, p := range c.parts {
		if p.m.committable() {
			positions[tp] = boundPosition{p.m.pos, p.m.id}
		}
	}
}

// CommitRecords commits, for each partition, the position after the newest of the given records. Errors are those of
// CommitPositions; a record of a deleted topic fails with ErrStalePosition.
func (c *Consumer) CommitRecords(ctx context.Context, records ...*Record) error {
	return c.commit(ctx, nil, func(positions map[TopicPartition]boundPosition) {
		for _, r := range records {
			old, ok := positions[r.TopicPartition()]
			// After a truncation the newer record has the higher epoch, but may have the lower offset.
			newer := r.Offset >= old.Offset
			if differentTopics(r.topicID, old.id) {
				newer = !c.cluster.retired[r.topicID]
			} else if r.LeaderEpoch.known && old.Epoch.known && r.LeaderEpoch != old.Epoch {
				newer = r.LeaderEpoch.value > old.Epoch.value
			}
			if !ok || newer {
				positions[r.TopicPartition()] = boundPosition{r.Next(), r.topicID}
			}
		}
	})
}

// CommitPositions commits the given positions. It sends nothing if an offset is negative, or if a partition is
// not assigned to this consumer, which is a [NotAssignedError]. A position without an epoch takes the epoch of the
// preceding record, if that was consumed under the current assignment; otherwise the call returns a [NoEpochError],
// unless [WithoutEpoch] is given. Retries and other errors are as for [Consumer.Commit].
//
// A Position does not identify its topic. Once this consumer has seen a topic recreated or restored, a position beyond
// the current one therefore fails with [ErrStalePosition]; call Seek first to skip records deliberately.
func (c *Consumer) CommitPositions(
	ctx context.Context, positions map[TopicPartition]Position, opts ...CommitOption,
) error {
	return c.commit(ctx, opts, func(bound map[TopicPartition]boundPosition) {
		for tp, pos := range positions {
			bound[tp] = boundPosition{Position: pos}
		}
	})
}

// commit commits the positions that choose adds to its map. choose is called with c.mu held.
func (c *Consumer) commit(
	ctx context.Context, opts []CommitOption, choose func(map[TopicPartition]boundPosition),
) error {
	if c.o.GroupID == "" {
		return errNoGroup
	}
	var o commitOptions
	for _, opt := range opts {
		opt(&o)
	}
	c.awaitEpochSearches(ctx)
	c.mu.Lock()
	c.advancePositions()
	positions := map[TopicPartition]boundPosition{}
	choose(positions)
	entries, err := c.prepare(positions, o)
	c.mu.Unlock()
	if err != nil {
		return err
	}
	return c.send(ctx, entries)
}

// epochSearchTimeout is how long a commit waits for the epoch of a position. A partition without a leader must not use
// up the time for committing the others.
const epochSearchTimeout = 2 * time.Second

// awaitEpochSearches lets a commit that directly follows a Seek to a bare offset carry the epoch of that offset.
func (c *Consumer) awaitEpochSearches(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, min(epochSearchTimeout, c.o.RequestTimeout/2))
	defer cancel()
	for ctx.Err() == nil {
		c.mu.Lock()
		searching := slices.ContainsFunc(c.order, func(tp TopicPartition) bool { return c.parts[tp].m.searchesEpoch() })
		changed := c.changes
		c.mu.Unlock()
		if !searching {
			return
		}
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
}

// prepare validates positions and completes them with epoch, topic ID and metadata.
func (c *Consumer) prepare(
	positions map[TopicPartition]boundPosition, o commitOptions,
) (map[TopicPartition]commitEntry, error) {
	c.commits++
	entries := map[TopicPartition]commitEntry{}
	var foreign, epochless []TopicPartition
	for _, tp := range sortedKeys(positions) {
		p, to := c.parts[tp], positions[tp]
		if to.Offset < 0 {
			return nil, fmt.Errorf("consumer: cannot commit the negative offset %d for %s", to.Offset, tp)
		}
		if p == nil {
			foreign = append(foreign, tp)
			continue
		}
		// The committed epoch must be that of the record before the committed offset, however old it is (KAFKA-19902).
		// Suppose that the program commits offset 100, read in epoch 3, while the position and the leader are in epoch 5.
		// 100@5 would pass the next owner's validation even in a log where epoch 4 has replaced the offsets from 90 on.
		// So the epoch is looked up by offset, and an epoch that the caller has given is never replaced.
		ownEpoch, fromRecord := p.m.epochAt(to.Offset)
		fill(&to.Epoch, ownEpoch)
		consumed := fromRecord && to.Epoch == ownEpoch
		if !to.Epoch.known && !p.m.consumedWithoutEpoch(to.Offset) {
			epochless = append(epochless, tp)
		}
		e := commitEntry{boundPosition: to, p: p, sequence: c.commits}
		fill(&e.id, p.m.id)
		// An offset that this consumer has not reached in a recreated or restored topic may stem from the old log.
		reached := p.m.committable() && to.Offset <= p.m.pos.Offset
		e.stale = c.cluster.rewritten[tp.Topic] && !reached
		if text, ok := o.metadata.Get(); ok {
			e.metadata = text
		} else if consumed {
			e.metadata = consumedMark
		}
		entries[tp] = e
	}
	if len(foreign) > 0 {
		return nil, &NotAssignedError{foreign}
	}
	if len(epochless) > 0 && !o.withoutEpoch {
		return nil, &NoEpochError{epochless}
	}
	for tp, e := range entries {
		if e.Epoch.known {
			continue
		}
		c.stats.CommitsWithoutEpoch++
		if !c.warned[tp] {
			c.warned[tp] = true
			c.log.Warn("committing an offset without a leader epoch; the next owner cannot detect log truncation",
				"group", c.o.GroupID, "topic", tp.Topic, "partition", tp.Partition, "offset", e.Offset)
		}
	}
	return entries, nil
}

// prepareConsumed returns the entries of an automatic commit, which are those of Commit.
func (c *Consumer) prepareConsumed() map[TopicPartition]commitEntry {
	c.advancePositions()
	positions := map[TopicPartition]boundPosition{}
	c.addPositions(positions)
	entries, _ := c.prepare(positions, commitOptions{withoutEpoch: true}) // accepts the consumer's own positions
	return entries
}

func (c *Consumer) commitsAutomatically() bool { return c.o.GroupID != "" && !c.o.DisableAutoCommit }

// commitFinally makes the automatic commit at the end of Process or in Close, and waits for the result.
//
// A cooperative member keeps its partitions during a rebalance, but the coordinator rejects its commits between JoinGroup
// and SyncGroup. No later commit makes up for this one, so it is repeated in the new generation.
func (c *Consumer) commitFinally(ctx context.Context) (err error) {
	if !c.commitsAutomatically() {
		return nil
	}
	c.awaitEpochSearches(ctx)
	for {
		c.mu.Lock()
		entries := c.prepareConsumed()
		member := c.member
		c.mu.Unlock()
		if len(entries) == 0 {
			return err // if the partitions were lost after a failed attempt, that failure stands
		}
		err = ignoreStale(c.send(ctx, entries))
		c.mu.Lock()
		generationChanges := c.group != nil && (c.group.joining || c.member != member)
		c.mu.Unlock()
		if !causedByRebalance(err) || !generationChanges || !sleep(ctx, c.o.RetryBackoff) {
			return err
		}
	}
}

// ignoreStale removes ErrStalePosition from the result of an automatic commit: a deleted topic needs no commit.
func ignoreStale(err error) error {
	if e, ok := errors.AsType[*CommitError](err); ok {
		maps.DeleteFunc(e.Failed, func(_ TopicPartition, err error) bool { return errors.Is(err, ErrStalePosition) })
		if len(e.Failed) == 0 {
			return nil
		}
	}
	return err
}

// autoCommit sends an automatic commit and schedules the next. Poll runs it in the background.
func (c *Consumer) autoCommit(entries map[TopicPartition]commitEntry) {
	next := time.Now().Add(c.o.AutoCommitInterval)
	if err := ignoreStale(c.send(c.ctx, entries)); err != nil && c.ctx.Err() == nil {
		level := slog.LevelError
		if causedByRebalance(err) {
			level = slog.LevelWarn // the next commit, or the rebalance itself, makes up for it
		}
		c.log.Log(c.ctx, level, "automatic commit failed", "group", c.o.GroupID, "error", err)
	}
	c.commitTimer.Reset(time.Until(next))
}

// send commits entries. It retries those that fail for a retriable reason.
func (c *Consumer) send(ctx context.Context, entries map[TopicPartition]commitEntry) error {
	if len(entries) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, c.o.APITimeout)
	defer cancel()
	select {
	case c.committer <- struct{}{}:
		defer func() { <-c.committer }()
	case <-ctx.Done():
		return &GroupError{c.o.GroupID, "wait for an earlier commit", ctx.Err()}
	}
	entries = maps.Clone(entries)
	failed := map[TopicPartition]error{}
	var codes map[TopicPartition]int16
	err := c.retry(ctx, func(ctx context.Context) (err error) {
		c.verifyTopics(ctx, entries, codes)
		if codes, err = c.sendOnce(ctx, entries, failed); err != nil {
			return err
		}
		return settle(entries, codes, failed)
	})
	if _, rejected := errors.AsType[*partitionsRejected](err); err != nil && !rejected {
		return c.groupError("commit", err)
	}
	if len(failed) > 0 {
		return &CommitError{Group: c.o.GroupID, Failed: failed}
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
				e.stale = e.stale || (rejected(tp) && t.ErrorCode == codeUnknownTopicOrPartition)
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
		case c.group != nil && c.parts[tp] != e.p:
			failed[tp] = &NotAssignedError{[]TopicPartition{tp}}
		default:
			continue
		}
		delete(entries, tp)
	}
}

// sendOnce sends one OffsetCommit request for the entries that dropObsolete leaves, and returns their error codes.
func (c *Consumer) sendOnce(
	ctx context.Context, entries map[TopicPartition]commitEntry, failed map[TopicPartition]error,
) (map[TopicPartition]int16, error) {
	req := kmsg.NewPtrOffsetCommitRequest()
	req.Group, req.Generation = c.o.GroupID, -1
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
			tp.Partition, e.Offset, toWire(e.Epoch), kmsg.StringPtr(e.metadata)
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
		if codes[tp] = code; code == codeNone && !differentTopics(e.id, e.p.m.id) {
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
	g.Group, g.MemberEpoch = c.o.GroupID, -1
	c.mu.Lock()
	if m := c.member; m != nil && c.o.Protocol == ConsumerProtocol {
		g.MemberID, g.MemberEpoch = kmsg.StringPtr(m.id), m.generation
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
		} else if a, ok := results[topicKey{tp.Topic, id}.in(resp.Version, tp.Partition)]; ok {
			responses[tp] = a
		}
	}
	return responses, nil
}

// requestCommitted fetches the committed offsets of newly assigned partitions.
func (c *Consumer) requestCommitted(
	ctx context.Context, requests []pendingRequest,
) (map[TopicPartition]offsetResponse, error) {
	ids := map[TopicPartition][16]byte{}
	for _, a := range requests {
		ids[a.p.tp] = a.q.id
	}
	responses, err := c.fetchCommitted(ctx, ids)
	if groupDenied(err) {
		c.mu.Lock()
		c.raise(c.groupError("fetch offsets", err))
		c.mu.Unlock()
	}
	for tp, a := range responses {
		if outdatedMembership(a.code) {
			a.err = ErrorCode(a.code) // retry until the rebalance in progress completes
			responses[tp] = a
		}
	}
	return responses, err
}

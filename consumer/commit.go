package consumer

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"time"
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
	for tp, p := range c.partitions {
		if p.machine.committable() {
			positions[tp] = boundPosition{p.machine.pos, p.machine.topicID}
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
	if c.options.GroupID == "" {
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
	entries, err := c.prepareCommit(positions, o)
	c.mu.Unlock()
	if err != nil {
		return err
	}
	return c.sendCommit(ctx, entries)
}

// epochSearchTimeout is how long a commit waits for the epoch of a position. A partition without a leader must not use
// up the time for committing the others.
const epochSearchTimeout = 2 * time.Second

// awaitEpochSearches lets a commit that directly follows a Seek to a bare offset carry the epoch of that offset.
func (c *Consumer) awaitEpochSearches(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, min(epochSearchTimeout, c.options.RequestTimeout/2))
	defer cancel()
	for ctx.Err() == nil {
		c.mu.Lock()
		searching := slices.ContainsFunc(c.order, func(tp TopicPartition) bool {
			return c.partitions[tp].machine.searchesEpoch()
		})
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

// prepareCommit validates positions and completes them with epoch, topic ID and metadata.
func (c *Consumer) prepareCommit(
	positions map[TopicPartition]boundPosition, o commitOptions,
) (map[TopicPartition]commitEntry, error) {
	c.commitSequence++
	entries := map[TopicPartition]commitEntry{}
	var foreign, epochless []TopicPartition
	for _, tp := range sortedKeys(positions) {
		p, to := c.partitions[tp], positions[tp]
		if to.Offset < 0 {
			return nil, fmt.Errorf("consumer: cannot commit the negative offset %d for %s", to.Offset, tp)
		}
		if p == nil {
			foreign = append(foreign, tp)
			continue
		}
		e := c.newCommitEntry(p, to, o)
		if !e.Epoch.known && !p.machine.consumedWithoutEpoch(e.Offset) {
			epochless = append(epochless, tp)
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
				"group", c.options.GroupID, "topic", tp.Topic, "partition", tp.Partition, "offset", e.Offset)
		}
	}
	return entries, nil
}

// newCommitEntry completes a position with its epoch, topic ID and metadata.
func (c *Consumer) newCommitEntry(p *partition, to boundPosition, o commitOptions) commitEntry {
	// The committed epoch must be that of the record before the committed offset, however old it is (KAFKA-19902).
	// Suppose that the program commits offset 100, read in epoch 3, while the position and the leader are in epoch 5.
	// 100@5 would pass the next owner's validation even in a log where epoch 4 has replaced the offsets from 90 on.
	// So the epoch is looked up by offset, and an epoch that the caller has given is never replaced.
	ownEpoch, fromRecord := p.machine.epochAt(to.Offset)
	fill(&to.Epoch, ownEpoch)
	consumed := fromRecord && to.Epoch == ownEpoch

	e := commitEntry{boundPosition: to, p: p, sequence: c.commitSequence}
	fill(&e.id, p.machine.topicID)
	// An offset that this consumer has not reached in a recreated or restored topic may stem from the old log.
	reached := p.machine.committable() && to.Offset <= p.receivedUpTo()
	e.stale = c.cluster.rewritten[p.tp.Topic] && !reached
	if text, ok := o.metadata.Get(); ok {
		e.metadata = text
	} else if consumed {
		e.metadata = consumedMark
	}
	return e
}

// receivedUpTo returns the offset after the last record that the program has received. That is the position, except
// while a handler of Process runs: the position passes its record only afterwards.
func (p *partition) receivedUpTo() int64 {
	if b := p.handling; b != nil && b.generation == p.machine.generation {
		return b.taken.Load()
	}
	return p.machine.pos.Offset
}

// prepareConsumed returns the entries of an automatic commit. They are those of Commit, without the partitions whose
// move still waits for OnReset: after a crash, the next owner would start after the move and never report it.
func (c *Consumer) prepareConsumed() map[TopicPartition]commitEntry {
	c.advancePositions()
	positions := map[TopicPartition]boundPosition{}
	c.addPositions(positions)
	for _, ev := range c.events {
		// The program knows of its own seeks, and a first position must be committed at once; see applyEffects.
		if ev.Cause != CauseSeek && ev.From.known {
			delete(positions, ev.TopicPartition)
		}
	}
	entries, _ := c.prepareCommit(positions, commitOptions{withoutEpoch: true}) // accepts the consumer's own positions
	return entries
}

func (c *Consumer) commitsAutomatically() bool {
	return c.options.GroupID != "" && !c.options.DisableAutoCommit
}

// commitFinally makes the automatic commit at the end of Process or in Close, and waits for the result.
//
// A cooperative member keeps its partitions during a rebalance, but the coordinator rejects its commits between
// JoinGroup and SyncGroup. No later commit makes up for this one, so it is repeated in the new generation.
func (c *Consumer) commitFinally(ctx context.Context) (err error) {
	if !c.commitsAutomatically() {
		return nil
	}
	c.awaitEpochSearches(ctx)
	for {
		if ctx.Err() == nil { // otherwise Close may have given up waiting for a callback that is still running
			c.deliverEvents()
		}
		c.mu.Lock()
		entries := c.prepareConsumed()
		member := c.member
		c.mu.Unlock()
		if len(entries) == 0 {
			return err // if the partitions were lost after a failed attempt, that failure stands
		}
		err = ignoreStale(c.sendCommit(ctx, entries))
		c.mu.Lock()
		generationChanges := c.group != nil && (c.group.joining || c.member != member)
		c.mu.Unlock()
		if !causedByRebalance(err) || !generationChanges || !sleep(ctx, c.options.RetryBackoff) {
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
	next := time.Now().Add(c.options.AutoCommitInterval)
	if err := ignoreStale(c.sendCommit(c.ctx, entries)); err != nil && c.ctx.Err() == nil {
		level := slog.LevelError
		if causedByRebalance(err) {
			level = slog.LevelWarn // the next commit, or the rebalance itself, makes up for it
		}
		c.log.Log(c.ctx, level, "automatic commit failed", "group", c.options.GroupID, "error", err)
	}
	c.commitTimer.Reset(time.Until(next))
}

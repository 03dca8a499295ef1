package records

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/consumer"
	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/base/humanize"
)

// pollTimeout bounds each poll, so that the stop condition is rechecked.
const pollTimeout = 100 * time.Millisecond

// topicCheckInterval is how often the command looks for added partitions or, with --stop-at-end, for deleted topics.
const topicCheckInterval = 2 * time.Second

// errOutput marks a failure to print.
var errOutput = errors.New("output")

// consumeLoop prints the records of a consumer. Retries, offset resets, rebalances and commits are those of package
// consumer. The loop only keeps each position just after the last printed record, since that is what gets committed.
type consumeLoop struct {
	o     *consumeOptions
	notes io.Writer // safe for concurrent use
	print func(io.Writer, *kgo.Record) error
	out   batchWriter
	// checkTopics fails if a topic has been deleted since the command started.
	checkTopics func(context.Context) error

	c        *consumer.Consumer
	start    admin.Position // --from
	progress *progress
	printed  int64
	lookups  sync.WaitGroup // offset lookups, which must not hold up the partitions that have a leader

	initial      []consumer.TopicPartition        // the partitions that existed when the command started
	resumes      bool                             // the group had committed offsets then; known only with --from latest
	seeksToStart map[consumer.TopicPartition]bool // the partition's next seek is that to --from
}

// consume prints the records of the partitions, or of those that the group assigns. An interrupt is no error.
func (r *consumeLoop) consume(
	ctx context.Context, settings consumer.Options, partitions []consumer.TopicPartition,
) (err error) {
	r.start, err = r.o.startPosition(time.Now())
	if err != nil {
		return err
	}
	r.progress = newProgress(r.o.stopAtEnd)
	r.initial, r.seeksToStart = partitions, map[consumer.TopicPartition]bool{}
	settings.OnAssigned, settings.OnRevoked = r.progress.gain, r.progress.lose
	settings.OnLost, settings.OnReset = r.onLost, r.onReset
	settings.Logger = slog.New(slog.NewTextHandler(r.notes, &slog.HandlerOptions{Level: slog.LevelError}))
	r.c, err = consumer.New(settings)
	if err != nil {
		return err
	}
	err = r.run(ctx, partitions)
	err = r.o.noteInterrupt(ctx, r.notes, err)
	if err == nil && r.o.group != "" && ctx.Err() == nil {
		// This waits longer for an unavailable coordinator than Close, which commits again and reports any failure.
		_ = r.c.Commit(ctx)
	}
	if closing := r.c.Close(context.WithoutCancel(ctx)); closing != nil && err == nil {
		return fmt.Errorf("the group will receive some printed records again: %w", closing)
	}
	return err
}

func (r *consumeLoop) onLost(ctx context.Context, partitions []consumer.TopicPartition) {
	r.progress.lose(ctx, partitions)
	fmt.Fprintf(r.notes, "note: the group has taken %s away, because this command was blocked or cut off; "+
		"records since the last commit may be delivered again\n", namePartitions(partitions))
}

// onReset notes every move of a position that the user has not asked for.
func (r *consumeLoop) onReset(ev consumer.ResetEvent) {
	tp := ev.TopicPartition
	if ev.Cause == consumer.CauseSeek && r.seeksToStart[tp] {
		ev.Cause = consumer.CauseNoCommit
	}
	delete(r.seeksToStart, tp)
	afterPrinted, hadPosition := ev.From.Get()
	noCommit := ev.Cause == consumer.CauseNoCommit
	target, _ := ev.To.Get()
	// An operator may have reset the group to an offset before the records that this command has printed.
	repeatsOnlyPrinted := ev.Repeated > 0 && target.Offset >= r.progress.printedFrom[tp]
	blockedBeforeCommit := ev.Cause == consumer.CausePollIntervalExceeded && repeatsOnlyPrinted
	// --from latest asks to skip the old records of a topic, but not the first ones of a partition that is new.
	skipsNewRecords := ev.Skipped > 0 && (r.resumes || !slices.Contains(r.initial, tp))
	switch {
	case ev.Cause == consumer.CauseSeek: // back to a record that was not printed
	case hadPosition && (noCommit || blockedBeforeCommit):
		// The group does not know what has been printed. Going back would show a pager the same records for ever.
		r.seek(tp, afterPrinted)
		if blockedBeforeCommit {
			fmt.Fprintf(r.notes, "note: %s continues at offset %d and not at the group's offset %d, because the records "+
				"in between were printed\n", tp, afterPrinted.Offset, target.Offset)
		}
	case noCommit && !skipsNewRecords:
	default:
		r.progress.printedFrom[tp] = target.Offset
		fmt.Fprintf(r.notes, "note: %s\n", ev)
	}
}

// watchPartitions makes the consumer read the partitions that are added to the topics, until ctx is done.
func (r *consumeLoop) watchPartitions(ctx context.Context) {
	for chans.Sleep(ctx, topicCheckInterval) {
		// In a group, the fresh metadata starts a rebalance. Poll reports an outage.
		current, err := r.c.Partitions(ctx, r.o.topics...)
		if err != nil || r.o.group != "" {
			continue
		}
		current = slices.DeleteFunc(current, func(tp consumer.TopicPartition) bool {
			return !r.o.selects(tp.Partition)
		})
		// The partitions of a deleted topic stay assigned, in case it is created again.
		_ = r.c.Assign(append(current, r.c.Assignment()...)...) // fails only in a group or after Close
	}
}

// finish ends --stop-at-end once the assigned partitions are read, and accounts for the others.
func (r *consumeLoop) finish(ctx context.Context) error {
	others := slices.DeleteFunc(slices.Clone(r.initial), func(tp consumer.TopicPartition) bool {
		return r.progress.assigned[tp]
	})
	// A group revokes the partitions of a deleted topic, which leaves nothing to read, just as at the end.
	if r.progress.lostSome || len(others) > 0 {
		if err := r.checkTopics(ctx); err != nil {
			return err
		}
	}
	if len(others) > 0 {
		fmt.Fprintf(r.notes, "note: other members of group %s read %s; omit --group to see all records\n", r.o.group,
			namePartitions(others))
	}
	return nil
}

// namePartitions lists the first few partitions, and counts the rest.
func namePartitions(partitions []consumer.TopicPartition) string {
	const most = 5
	var names []string
	for _, tp := range partitions {
		names = append(names, tp.String())
	}
	return humanize.FirstNames(names, ", ", most)
}

// run prints records until the count or the end offsets are reached, or ctx is done.
func (r *consumeLoop) run(ctx context.Context, partitions []consumer.TopicPartition) error {
	ctx, cancel := context.WithCancel(ctx)
	defer r.lookups.Wait()
	defer cancel()
	if err := r.findEnds(ctx, partitions); err != nil {
		return err
	}
	if r.o.group == "" {
		if err := r.c.Assign(partitions...); err != nil {
			return err
		}
		r.progress.gain(ctx, partitions)
	} else if r.start.Kind == admin.FromLatest {
		brief, release := context.WithTimeout(ctx, endLookupTimeout)
		committed, err := r.c.Committed(brief, partitions...)
		release()
		r.resumes = len(committed) > 0 || err != nil // in doubt, skipped records are noted
	}
	if !r.o.stopAtEnd {
		r.lookups.Go(func() { r.watchPartitions(ctx) })
	}
	nextTopicCheck := time.Now().Add(topicCheckInterval)
	for !r.countReached() {
		if done, err := r.progress.done(r.c); done {
			if err != nil {
				return err
			}
			return r.finish(ctx)
		}
		slice, release := context.WithTimeout(ctx, pollTimeout)
		fetch, err := r.c.Poll(slice)
		idle := err != nil && err == slice.Err()
		release()
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case idle && r.o.stopAtEnd && time.Now().After(nextTopicCheck):
			// The consumer waits for a deleted topic to come back, so its end would never be reached.
			err = r.checkTopics(ctx)
			r.progress.lowerTruncatedEnds(ctx, r.c)
			nextTopicCheck = time.Now().Add(topicCheckInterval)
		case idle:
			continue
		case err != nil:
			err = r.recoverFrom(ctx, err)
		default:
			err = r.printFetch(ctx, fetch)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (r *consumeLoop) countReached() bool { return r.o.count > 0 && r.printed >= r.o.count }

// findEnds looks up the end offsets if the flags depend on them. It does so once, so that --stop-at-end terminates even
// if producers are faster. The lookup continues in the background for partitions that are unavailable.
func (r *consumeLoop) findEnds(ctx context.Context, partitions []consumer.TopicPartition) error {
	fromOffset := r.start.Kind == admin.FromOffset
	if !r.o.stopAtEnd && !fromOffset {
		return nil
	}
	missing, err := r.progress.lookUpEnds(ctx, r.c, partitions)
	if admin.IsDenied(err) || errors.As(err, new(*consumer.AuthenticationError)) {
		return err
	}
	if len(missing) > 0 {
		r.lookups.Go(func() { r.progress.awaitEnds(ctx, r.c, missing) })
		return nil
	}
	furthest := r.progress.furthestEnd()
	if !fromOffset || r.start.Value <= furthest {
		return nil
	}
	if err := admin.CheckNotATime(r.start.Value, furthest); err != nil {
		return err
	}
	if r.o.group == "" {
		fmt.Fprintf(r.notes, "note: --from %d is beyond the end: the next offset to be written is %d; "+
			"choose a lower offset to read existing records\n", r.start.Value, furthest)
	}
	return nil
}

// printFetch prints the records of one poll. Taking a record advances the position, so it moves the position back to
// any record that it takes but does not print.
func (r *consumeLoop) printFetch(ctx context.Context, fetch *consumer.Fetch) (err error) {
	firstPositions := map[consumer.TopicPartition]consumer.Position{}
	var shown kgo.Record
	for record := range fetch.Records() {
		tp := record.TopicPartition()
		if _, seen := firstPositions[tp]; !seen {
			firstPositions[tp] = record.Position()
			// If the partition came back with another member's commit, the seek to --from has never happened. onReset
			// would mistake a seek back to an unprinted record for it, and undo that seek.
			delete(r.seeksToStart, tp)
			if _, started := r.progress.printedFrom[tp]; !started {
				r.progress.printedFrom[tp] = record.Offset
			}
		}
		if !r.progress.wants(record) {
			r.c.Pause(tp)
			r.seek(tp, record.Position())
			continue
		}
		show(&shown, record)
		err = r.print(r.out, &shown)
		r.printed++
		if err != nil || r.countReached() || ctx.Err() != nil {
			break
		}
	}
	if err == nil {
		err = r.out.Flush()
	}
	if err != nil {
		for tp, first := range firstPositions { // it is unknown how much of the buffered output was written
			r.seek(tp, first)
		}
		return fmt.Errorf("%w: %w", errOutput, err)
	}
	// The next automatic commit is up to a second away, and a crash until then would repeat several batches.
	if r.o.exec != "" && r.o.group != "" {
		_ = r.c.Commit(ctx) // Poll or Close tries again, and reports a failure
	}
	return nil
}

// seek moves a position. That fails only if the group has just taken the partition away, which makes it unnecessary.
func (r *consumeLoop) seek(tp consumer.TopicPartition, to consumer.Position) { _ = r.c.Seek(tp, to) }

// recoverFrom handles an error of Poll after which the command continues. It returns any other error.
func (r *consumeLoop) recoverFrom(ctx context.Context, err error) error {
	if none, ok := errors.AsType[*consumer.NoOffsetError](err); ok {
		r.seekToStart(ctx, none.TopicPartition)
		return nil
	}
	if out, ok := errors.AsType[*consumer.OffsetOutOfRangeError](err); ok {
		_ = r.c.SeekToNearest(out.TopicPartition) // fails like seek
		return nil
	}
	// A commit can fail in a rebalance. The partitions' next owner then receives some records again.
	if errors.Is(err, consumer.ErrUnavailable) || errors.As(err, new(*consumer.CommitError)) {
		fmt.Fprintf(r.notes, "note: %v\n", err)
		return nil
	}
	return err
}

// seekToStart moves a partition that has no committed offset to the offset or the time in --from.
func (r *consumeLoop) seekToStart(ctx context.Context, tp consumer.TopicPartition) {
	r.seeksToStart[tp] = true
	if r.start.Kind == admin.FromOffset {
		offset := r.start.Value
		if end, known := r.progress.end(tp); known {
			offset = min(offset, end) // 0 for a partition that was added since the start
		}
		r.seek(tp, consumer.Position{Offset: offset})
		return
	}
	r.c.Pause(tp) // otherwise Poll repeats the error during the lookup
	r.lookups.Go(func() {
		defer r.c.Resume(tp)
		// The end is looked up first, so that no record that arrives meanwhile is skipped.
		ends, err := r.c.EndOffsets(ctx, tp)
		var found map[consumer.TopicPartition]consumer.TimedPosition
		if err == nil {
			found, err = r.c.OffsetsForTimes(ctx, map[consumer.TopicPartition]time.Time{tp: time.UnixMilli(r.start.Value)})
		}
		if err != nil {
			r.lookupFailed(ctx, err)
			return
		}
		to := ends[tp]
		if first, ok := found[tp]; ok {
			to = first.Position
		}
		// After a rebalance, the partition may have come back with another member's commit.
		if _, err := currentPosition(r.c, tp); errors.As(err, new(*consumer.NoOffsetError)) {
			r.seek(tp, to)
		}
	})
}

// lookupFailed reports a failed lookup, and delays the next one, which the next Poll causes.
func (r *consumeLoop) lookupFailed(ctx context.Context, err error) {
	if ctx.Err() == nil {
		fmt.Fprintf(r.notes, "note: %v; retrying\n", err)
	}
	chans.Sleep(ctx, endLookupTimeout)
}

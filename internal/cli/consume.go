package cli

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/consumer"
	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/kafka"
)

type consumeOptions struct {
	topics     []string
	group      string
	from       string
	partitions []int32
	stopAtEnd  bool
	count      int64
	format     string
	isolation  string

	shareGroup, acknowledge string
}

func newConsume(e *env) *cobra.Command {
	o := consumeOptions{}
	cmd := &cobra.Command{
		Use:   "consume TOPIC...",
		Short: "Read records and print them",
		Long: `Read records and print one per line.

--format accepts these fields: %k key, %v value, %h headers, %t topic, %p partition,
%o offset, %e leader epoch, %T timestamp, %% percent, \n and \t. --format json and
--output json print one JSON object per record.

If retention, an unclean election or a recreated topic resets the position, the old
offset, the new offset and the cause are printed to standard error.`,
		Example: `  stele consume greetings --from earliest --stop-at-end
  stele consume orders --group billing
  stele consume jobs --share-group workers --count 10
  stele consume orders --from -1h --format '%p/%o@%e %k = %v'
  stele consume orders --partition 0 --from 1000 --count 10 --output json`,
		Args: cobra.MinimumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			o.topics = args
			return e.consume(cmd, o)
		},
	}
	flags := cmd.Flags()
	flags.StringVarP(&o.group, "group", "g", "", "join this consumer group and commit the printed records")
	flags.StringVar(&o.shareGroup, "share-group", "", "join this share group and acknowledge the printed records")
	flags.StringVar(&o.acknowledge, "acknowledge", "accept", "with --share-group: accept, release or reject")
	flags.StringVarP(&o.from, "from", "f", "",
		"earliest, latest, an offset, a time, or a duration back such as -1h (default: latest; with --stop-at-end: earliest; in a group: its commits, else earliest)")
	flags.Int32SliceVarP(&o.partitions, "partition", "p", nil,
		"read only these partitions; cannot be combined with --group")
	flags.BoolVarP(&o.stopAtEnd, "stop-at-end", "e", false, "stop at the current end of the log")
	flags.Int64VarP(&o.count, "count", "n", 0, "stop after this many records (0: no limit)")
	flags.StringVar(&o.format, "format", "%v", "output format of a record")
	flags.StringVar(&o.isolation, "isolation", "read_committed", "read_committed or read_uncommitted")
	_ = cmd.RegisterFlagCompletionFunc("isolation",
		cobra.FixedCompletions([]string{"read_committed", "read_uncommitted"}, cobra.ShellCompDirectiveNoFileComp))
	_ = cmd.RegisterFlagCompletionFunc("from",
		cobra.FixedCompletions([]string{"earliest", "latest"}, cobra.ShellCompDirectiveNoFileComp))
	return cmd
}

// startPosition parses --from. In a group it applies only to partitions without a committed offset.
func (o *consumeOptions) startPosition(now time.Time) (admin.Position, error) {
	text := o.from
	if text == "" {
		if text = "latest"; o.group != "" || o.stopAtEnd {
			text = "earliest"
		}
	}
	at, err := parsePosition(text, now)
	if err == nil && at.Kind == admin.FromShift {
		err = usagef("--from %s: a shift needs a position to start from; use earliest, latest, an offset, a time or a duration back", text)
	}
	return at, err
}

// settings returns the consumer options for the flags.
func (o *consumeOptions) settings(shared consumer.Options) (consumer.Options, error) {
	at, err := o.startPosition(time.Now())
	if err != nil {
		return shared, err
	}
	shared.MaxPollRecords, shared.DisableAutoCommit, shared.Logger = 5000, true, slog.New(slog.DiscardHandler)
	shared.ReuseRecords = true
	switch at.Kind {
	case admin.FromEarliest:
		shared.Reset = consumer.ResetEarliest
	case admin.FromLatest:
		shared.Reset = consumer.ResetLatest
	default:
		shared.Reset = consumer.ResetNone // recoverFrom seeks to --from
	}
	switch o.isolation {
	case "read_committed":
		shared.Isolation = consumer.ReadCommitted
	case "read_uncommitted":
		shared.Isolation = consumer.ReadUncommitted
	default:
		return shared, usagef("--isolation %s: use read_committed or read_uncommitted", o.isolation)
	}
	switch {
	case o.group != "" && len(o.partitions) > 0:
		return shared, usagef("--group and --partition cannot be combined: the group assigns the partitions")
	case o.group != "":
		shared.GroupID, shared.Topics = o.group, o.topics
	}
	return shared, nil
}

// pollTimeout bounds each poll, so that the stop condition is rechecked.
const pollTimeout = 200 * time.Millisecond

func (e *env) consume(cmd *cobra.Command, o consumeOptions) error {
	if e.output == "json" {
		o.format = "json"
	}
	print, err := recordPrinter(o.format)
	if err != nil {
		return err
	}
	if o.shareGroup != "" {
		return e.consumeShare(cmd, o, print)
	} else if cmd.Flags().Changed("acknowledge") {
		return usagef("--acknowledge needs --share-group")
	}
	shared, d, err := e.consumerOptions(cmd.Flags())
	if err != nil {
		return err
	}
	settings, err := o.settings(shared)
	if err != nil {
		return err
	}
	if o.count < 0 {
		return usagef("--count %d: expected a number of records, or 0 for no limit", o.count)
	}
	// Resolve the end offsets once, so that --stop-at-end terminates even if producers are faster.
	ctx, progress := cmd.Context(), newProgress(o.stopAtEnd)
	if err := e.resolveOffsets(ctx, cmd, &o, progress); err != nil {
		return ignoreInterrupt(ctx, err)
	}
	settings.OnAssigned = progress.assigned
	settings.OnReset = func(ev consumer.ResetEvent) {
		if ev.Cause != consumer.CauseSeek && ev.Cause != consumer.CauseNoCommit {
			fmt.Fprintf(e.err, "note: %s\n", ev)
		}
	}
	c, err := consumer.New(settings)
	if err != nil {
		return err
	}
	defer func() { // leaves the group
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), admin.RequestTimeout)
		defer cancel()
		_ = c.Close(ctx)
	}()
	if o.group == "" {
		if err := progress.begin(c); err != nil {
			return err
		}
	}
	ctx, cancel := d.CancelWhenUnreachable(ctx)
	defer cancel()
	r := &consumeLoop{
		o: &o, c: c, notes: e.err, progress: progress, print: print, out: bufio.NewWriterSize(e.out, 64<<10),
	}
	err = r.run(ctx)
	switch {
	case cmd.Context().Err() != nil:
		return nil
	case err != nil && !errors.Is(err, errOutput):
		return d.Explain(admin.WrapError("consume "+strings.Join(o.topics, ", "), err))
	}
	return err
}

// consumeLoop polls, prints and commits records.
type consumeLoop struct {
	o        *consumeOptions
	c        *consumer.Consumer
	notes    io.Writer
	progress *progress
	print    func(io.Writer, *kgo.Record) error
	out      *bufio.Writer
	printed  int64
}

// errOutput marks a failure to print.
var errOutput = errors.New("output")

// run prints records until the count or the end offsets are reached, or ctx is done.
func (r *consumeLoop) run(ctx context.Context) error {
	for !r.progress.done(ctx, r.c) {
		slice, done := context.WithTimeout(ctx, pollTimeout)
		fetch, err := r.c.Poll(slice)
		expired := slice.Err() != nil
		done()
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case err != nil && expired:
			continue
		case err != nil:
			if err := r.recoverFrom(ctx, err); err != nil {
				return err
			}
			continue
		}
		passed := map[consumer.TopicPartition]consumer.Position{}
		var shown kgo.Record
		for record := range fetch.Records() {
			if !r.progress.wants(record) {
				continue
			}
			show(&shown, record)
			if err := r.print(r.out, &shown); err != nil {
				return fmt.Errorf("%w: %w", errOutput, err)
			}
			passed[record.TopicPartition()] = record.Next()
			if r.printed++; r.o.count > 0 && r.printed >= r.o.count {
				break
			}
		}
		if err := r.out.Flush(); err != nil {
			return fmt.Errorf("%w: %w", errOutput, err)
		}
		if err := r.commit(ctx, passed); err != nil {
			return err
		}
		if r.o.count > 0 && r.printed >= r.o.count {
			return nil
		}
	}
	return nil
}

// recoverFrom handles a recoverable poll error, seeking if necessary. It returns any other error.
func (r *consumeLoop) recoverFrom(ctx context.Context, err error) error {
	var none *consumer.NoOffsetError
	var out *consumer.OffsetOutOfRangeError
	switch {
	case errors.As(err, &none):
		at, failure := r.o.startPosition(time.Now())
		if failure != nil {
			return failure
		}
		if at.Kind == admin.FromOffset {
			return r.c.Seek(none.TopicPartition, consumer.Position{Offset: at.Value})
		}
		found, err := r.c.OffsetsForTimes(ctx,
			map[consumer.TopicPartition]time.Time{none.TopicPartition: time.UnixMilli(at.Value)})
		if err != nil {
			return err
		}
		if first, ok := found[none.TopicPartition]; ok {
			return r.c.Seek(none.TopicPartition, first.Position)
		}
		return r.c.SeekToEnd(none.TopicPartition)
	case errors.As(err, &out):
		return r.c.SeekToNearest(out.TopicPartition)
	case errors.Is(err, consumer.ErrUnavailable):
		fmt.Fprintf(r.notes, "note: %v\n", err)
		return nil
	}
	return err
}

// show converts r into k for printing, reusing k's header slice.
func show(k *kgo.Record, r *consumer.Record) {
	*k = kgo.Record{
		Topic: r.Topic, Partition: r.Partition, Offset: r.Offset, LeaderEpoch: -1, Timestamp: r.Timestamp, Key: r.Key,
		Value: r.Value, Headers: k.Headers[:0],
	}
	if r.Timestamp.IsZero() {
		k.Timestamp = time.UnixMilli(-1)
	}
	if epoch, ok := r.LeaderEpoch.Get(); ok {
		k.LeaderEpoch = epoch
	}
	for _, h := range r.Headers {
		k.Headers = append(k.Headers, kgo.RecordHeader{Key: string(h.Key), Value: h.Value})
	}
}

// ignoreInterrupt returns nil if the user interrupted the command, and otherwise err.
func ignoreInterrupt(ctx context.Context, err error) error {
	if errors.Is(ctx.Err(), context.Canceled) {
		return nil
	}
	return err
}

// commit commits the positions of printed records. Records that were only fetched are not committed.
func (r *consumeLoop) commit(ctx context.Context, positions map[consumer.TopicPartition]consumer.Position) error {
	if r.o.group == "" || len(positions) == 0 {
		return nil
	}
	// Commit even after an interrupt.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), admin.RequestTimeout)
	defer cancel()
	err := r.c.CommitPositions(ctx, positions)
	if errors.Is(err, consumer.ErrStalePosition) {
		fmt.Fprintf(r.notes, "note: %v\n", err)
		return nil
	}
	return err
}

// resolveOffsets records the start and end offset of each partition in progress.
func (e *env) resolveOffsets(ctx context.Context, cmd *cobra.Command, o *consumeOptions, progress *progress) error {
	return e.withAdmin(ctx, cmd.Flags(), func(ctx context.Context, adm *kadm.Client) error {
		listEnds := adm.ListEndOffsets
		if o.isolation == "read_committed" {
			listEnds = adm.ListCommittedOffsets
		}
		what := "look up the offsets of " + strings.Join(o.topics, ", ")
		starts, err := admin.ListOffsets(ctx, adm.ListStartOffsets, o.topics...)
		if err != nil {
			return admin.WrapError(what, err)
		}
		ends, err := admin.ListOffsets(ctx, listEnds, o.topics...)
		if err != nil {
			return admin.WrapError(what, err)
		}
		at, err := o.startPosition(time.Now())
		if err != nil {
			return err
		}
		from := starts
		switch at.Kind {
		case admin.FromLatest:
			from = ends
		case admin.FromTime:
			if from, err = adm.ListOffsetsAfterMilli(ctx, at.Value, o.topics...); err != nil {
				return admin.WrapError(what, err)
			}
		}
		seen := map[int32]bool{}
		var problem error
		beyond := at.Kind == admin.FromOffset
		furthest := int64(0)
		ends.Each(func(end kadm.ListedOffset) {
			start, _ := starts.Lookup(end.Topic, end.Partition)
			begin, _ := from.Lookup(end.Topic, end.Partition)
			if end.Partition >= 0 && len(o.partitions) > 0 && !slices.Contains(o.partitions, end.Partition) {
				return
			}
			for _, err := range []error{end.Err, start.Err, begin.Err} {
				if err != nil {
					problem = admin.WrapError("look up the offsets of topic "+end.Topic, err)
					return
				}
			}
			seen[end.Partition] = true
			first := begin.Offset
			if at.Kind == admin.FromOffset {
				first = at.Value
			}
			beyond, furthest = beyond && first > end.Offset, max(furthest, end.Offset)
			progress.bounds(kafka.TopicPartition{Topic: end.Topic, Partition: end.Partition}, max(first, start.Offset),
				end.Offset)
		})
		for _, partition := range o.partitions {
			if problem == nil && !seen[partition] {
				problem = fmt.Errorf("consume %s: there is no partition %d; `stele topic describe` lists them",
					strings.Join(o.topics, ", "), partition)
			}
		}
		if problem == nil && beyond && o.group == "" {
			fmt.Fprintf(e.err, "note: --from %d is beyond the end: the next offset to be written is %d\n", at.Value,
				furthest)
		}
		return problem
	})
}

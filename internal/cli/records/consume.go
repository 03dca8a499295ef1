package records

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/consumer"
	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/cli/command"
	"github.com/stelelog/stele/internal/protocol/extension"
)

type consumeOptions struct {
	topics     []string
	group      string
	from       string
	partitions []int32
	stopAtEnd  bool
	count      int64
	format     string
	exec       string
	isolation  string
	schemas    *SchemaFlags

	shareGroup, acknowledge string
}

// NewConsumeCommand returns `stele consume`.
func NewConsumeCommand(e *command.Env) *cobra.Command {
	o := consumeOptions{}
	cmd := &cobra.Command{
		Use:   "consume TOPIC...",
		Short: "Read records and print them",
		Long: `Read records and print one per line.

--format accepts these fields: %k key, %v value, %h headers, %t topic, %p partition,
%o offset, %e leader epoch, %T timestamp, %% percent, \n and \t. --format json and
--output json print one JSON object per record, from which "produce --format json" restores
the record exactly.

Avro, Protobuf and JSON Schema records are printed as JSON, with the schemas of the cluster's
registry. The profile or --schema-registry can name another registry, and --value-schema a file.
A record that cannot be decoded is printed as bytes, with the reason.

If retention, an unclean election, a recreated topic or the group moves the position, the
old offset, the new offset and the cause are printed to standard error. A partition that
is added while the command runs is read from its start. --stop-at-end notes what it leaves
unread: the partitions of other members, and records behind an open transaction.

With --group, the position after the printed records is committed every second and at
the end, also in partitions from which nothing was printed. The command outlasts broker
restarts and rebalances. It names a partition that has no leader and reads the others;
with --stop-at-end it then exits with status 1 if that partition is still unavailable.
It does the same if a topic is deleted before its end is reached.

A record counts as printed once it is written to standard output. To take only the first
records of a group, use --count: with "| head", the records left in the pipe are lost to
the group. So are records that the reader of the pipe fails to store. To load a database,
use --exec: it runs a shell command for each batch of up to 5,000 records, which the command
gets as its input. A batch is committed only after the command has succeeded, and the first
failure ends stele consume with status 1. After a crash, the command can get a batch again.`,
		Example: `  stele consume greetings --from earliest --stop-at-end
  stele consume orders --group billing
  stele consume orders --group loader --exec ./load-batch.sh
  stele consume orders --stop-at-end --value-schema order.proto
  stele consume jobs --share-group workers --count 10
  stele consume orders --from -1h --format '%p/%o@%e %k = %v'
  stele consume orders --partition 0 --from 1000 --count 10 --output json`,
		Args: cobra.MinimumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			o.topics = args
			return consume(e, cmd, o)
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
	flags.StringVar(&o.exec, "exec", "", "pass each batch to this shell `command`, and commit the batch only if it succeeds")
	flags.StringVar(&o.isolation, "isolation", "read_committed", "read_committed or read_uncommitted")
	o.schemas = AddSchemaFlags(cmd)
	command.CompleteFlag(cmd, "isolation", "read_committed", "read_uncommitted")
	command.CompleteFlag(cmd, "from", "earliest", "latest")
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
	at, err := command.ParsePosition(text, now)
	if err == nil && at.Kind == admin.FromShift {
		err = command.Usagef("--from %s: a shift needs a position to start from; use earliest, latest, an offset, "+
			"a time or a duration back", text)
	}
	return at, err
}

// settings returns the consumer options for the flags.
func (o *consumeOptions) settings(shared consumer.Options) (consumer.Options, error) {
	at, err := o.startPosition(time.Now())
	if err != nil {
		return shared, err
	}
	shared.MaxPollRecords, shared.ReuseRecords = 5000, true
	shared.AutoCommitInterval, shared.APITimeout = time.Second, time.Minute
	switch at.Kind {
	case admin.FromEarliest:
		shared.Reset = consumer.ResetEarliest
	case admin.FromLatest:
		shared.Reset = consumer.ResetLatest
	default:
		shared.Reset = consumer.ResetNone // consumeLoop.recoverFrom seeks to --from
	}
	switch o.isolation {
	case "read_committed":
		shared.Isolation = consumer.ReadCommitted
	case "read_uncommitted":
		shared.Isolation = consumer.ReadUncommitted
	default:
		return shared, command.Usagef("--isolation %s: use read_committed or read_uncommitted", o.isolation)
	}
	switch {
	case o.group != "" && len(o.partitions) > 0:
		return shared, command.Usagef("--group and --partition cannot be combined: the group assigns the partitions")
	case o.group != "":
		shared.GroupID, shared.Topics = o.group, o.topics
		if shared.ClientID == extension.CommandClientID {
			shared.ClientID = memberClientID
		}
	}
	return shared, nil
}

// selects reports whether --partition includes a partition.
func (o *consumeOptions) selects(partition int32) bool {
	return len(o.partitions) == 0 || slices.Contains(o.partitions, partition)
}

// outputBufferSize returns how many bytes are written at once. A group member must show progress between its writes,
// and a slow reader can need more than max.poll.interval.ms for 64 KiB. A full pipe accepts more after each 4 KiB.
func (o *consumeOptions) outputBufferSize() int {
	if o.group != "" {
		return 4 << 10
	}
	return 64 << 10
}

func consume(e *command.Env, cmd *cobra.Command, o consumeOptions) error {
	decoder, err := NewDecoder(e, cmd, o.schemas)
	if err != nil {
		return err
	}
	notes := &lockedWriter{w: e.Err}
	print, err := RecordPrinter(cmd.Context(), e, o.format, decoder, notes)
	if err != nil {
		return err
	}
	defaultFormat := !cmd.Flags().Changed("format") && e.Output != "json"
	if cmd.Flags().Changed("exec") && strings.TrimSpace(o.exec) == "" {
		return command.Usagef("--exec needs a command")
	}
	if defaultFormat && e.OutputIsRedirected() && o.exec == "" {
		print = warnOfLoss(print, notes)
	}
	if o.shareGroup != "" {
		return consumeShare(e, cmd, o, notes, print)
	} else if cmd.Flags().Changed("acknowledge") {
		return command.Usagef("--acknowledge needs --share-group")
	}
	shared, d, err := e.ConsumerOptions(cmd.Flags())
	if err != nil {
		return err
	}
	settings, err := o.settings(shared)
	if err != nil {
		return err
	}
	if o.count < 0 {
		return command.Usagef("--count %d: expected a number of records, or 0 for no limit", o.count)
	}
	ctx := cmd.Context()
	partitions, ids, err := findPartitions(e, cmd, &o, notes)
	if err != nil {
		return o.noteInterrupt(ctx, notes, err)
	}
	if o.group != "" {
		stop := noteIfTurnedAway(ctx, e.Settings, notes)
		defer stop()
	}
	loop := &consumeLoop{o: &o, notes: notes, print: print, out: o.newBatchWriter(ctx, e.Out, notes)}
	loop.checkTopics = func(ctx context.Context) error { return checkTopicsRemain(ctx, e, cmd, ids) }
	err = loop.consume(ctx, settings, partitions)
	switch {
	case err == nil, errors.Is(err, errOutput):
		return err
	case consumer.IsFatal(err), errors.Is(err, errIncomplete):
		return fmt.Errorf("%s: %w", consuming(o), err) // these explain themselves
	case errors.Is(err, kerr.CorruptMessage):
		// The consumer's error has the partition and the offset.
		return fmt.Errorf("%s: %w; the records are damaged or lost, and `stele doctor` tells what to do", consuming(o), err)
	}
	return d.Explain(admin.WrapError(consuming(o), err))
}

// lockedWriter lets the consumer's goroutines and the command share standard error.
type lockedWriter struct {
	mu sync.Mutex
	w  io.Writer
}

func (l *lockedWriter) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.w.Write(p)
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

// noteInterrupt is like ignoreInterrupt, but writes a note if the command had an end that it has not reached.
func (o *consumeOptions) noteInterrupt(ctx context.Context, notes io.Writer, err error) error {
	hasEnd := o.stopAtEnd || o.count > 0
	if hasEnd && err != nil && ctx.Err() != nil {
		fmt.Fprintln(notes, "note: interrupted before the end; the output is incomplete")
	}
	return ignoreInterrupt(ctx, err)
}

// findPartitions returns the partitions to read and the IDs of their topics, and notes partitions without a leader. It
// fails at once for a wrong address, topic or partition, which the consumer would retry in case they appear later.
func findPartitions(
	e *command.Env, cmd *cobra.Command, o *consumeOptions, notes io.Writer,
) (partitions []consumer.TopicPartition, ids map[string]kadm.TopicID, err error) {
	ids = map[string]kadm.TopicID{}
	err = e.WithClient(cmd, command.Ordinary, func(ctx context.Context, client *kgo.Client) error {
		cluster, err := kadm.NewClient(client).Metadata(ctx, o.topics...)
		if err == nil {
			err = command.ReachAnyBroker(ctx, client, cluster.Brokers.NodeIDs())
		}
		if err != nil {
			return admin.WrapError(consuming(*o), err)
		}
		for _, topic := range cluster.Topics.Sorted() {
			if topic.Err != nil {
				return admin.WrapError("consume "+topic.Topic, topic.Err)
			}
			ids[topic.Topic] = topic.ID
			for _, p := range topic.Partitions.Sorted() {
				if !o.selects(p.Partition) {
					continue
				}
				tp := consumer.TopicPartition{Topic: topic.Topic, Partition: p.Partition}
				partitions = append(partitions, tp)
				if p.Leader < 0 {
					fmt.Fprintf(notes, "note: %s has no leader; it is read when it has one again\n", tp)
				}
			}
		}
		if o.stopAtEnd && o.isolation == "read_committed" {
			noteOpenTransactions(ctx, kadm.NewClient(client), o.topics, partitions, notes)
		}
		return nil
	})
	if err != nil {
		return nil, nil, err
	}
	for _, number := range o.partitions {
		if !slices.ContainsFunc(partitions, func(tp consumer.TopicPartition) bool { return tp.Partition == number }) {
			return nil, nil, fmt.Errorf("%s: there is no partition %d; `stele topic describe` lists them",
				consuming(*o), number)
		}
	}
	return partitions, ids, nil
}

// noteOpenTransactions names the partitions in which read_committed ends before the log does. It ignores partitions
// that are unavailable, which the command reports later.
func noteOpenTransactions(
	ctx context.Context, adm *kadm.Client, topics []string, partitions []consumer.TopicPartition, notes io.Writer,
) {
	ctx, cancel := context.WithTimeout(ctx, endLookupTimeout)
	defer cancel()
	// In this order, a record that is written between the two requests cannot look like an open transaction.
	ends, _ := adm.ListEndOffsets(ctx, topics...)
	stableEnds, _ := adm.ListCommittedOffsets(ctx, topics...)
	for _, tp := range partitions {
		end, _ := ends.Lookup(tp.Topic, tp.Partition)
		stable, found := stableEnds.Lookup(tp.Topic, tp.Partition)
		if found && stable.Err == nil && stable.Offset < end.Offset {
			fmt.Fprintf(notes, "note: %s: an open transaction hides offsets %d to %d; "+
				"--isolation read_uncommitted shows them\n", tp, stable.Offset, end.Offset-1)
		}
	}
}

// checkTopicsRemain returns an errIncomplete if one of the topics has been deleted, whether or not it was created again.
// It returns nil if no broker responds: the consumer reports an outage itself, and outlasts it.
func checkTopicsRemain(ctx context.Context, e *command.Env, cmd *cobra.Command, ids map[string]kadm.TopicID) error {
	ctx, cancel := context.WithTimeout(ctx, endLookupTimeout)
	defer cancel()
	var cluster kadm.Metadata
	_ = e.WithClient(command.Invocation(ctx, cmd.Flags()), command.Ordinary, func(ctx context.Context, client *kgo.Client) (err error) {
		cluster, err = kadm.NewClient(client).Metadata(ctx, slices.Collect(maps.Keys(ids))...)
		return err
	})
	for _, topic := range cluster.Topics.Sorted() {
		deleted := errors.Is(topic.Err, kerr.UnknownTopicOrPartition)
		recreated := topic.Err == nil && topic.ID != ids[topic.Topic]
		if deleted || recreated {
			return fmt.Errorf("%w: the topic %s was deleted while it was being read", errIncomplete, topic.Topic)
		}
	}
	return nil
}

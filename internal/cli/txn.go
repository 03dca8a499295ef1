package cli

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin/transactions"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
)

func newTxn(e *env) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "txn",
		Short: "List and describe transactions; find and abort hanging ones",
		Long: `List and describe transactions; find and abort hanging ones.

read_committed consumers cannot read past the last stable offset, which is the first
offset of a partition's oldest open transaction.`,
		Example: `  stele txn list --state Ongoing
  stele txn find-hanging --all`,
	}
	cmd.AddCommand(newTxnList(e), newTxnDescribe(e), newTxnFindHanging(e), newTxnAbort(e), newTxnTerminate(e))
	return cmd
}

func (e *env) withTransactions(cmd *cobra.Command, work func(ctx context.Context, a transactions.Transactions) error) error {
	return e.withClient(cmd.Context(), cmd.Flags(), func(ctx context.Context, client *kgo.Client) error {
		return work(ctx, transactions.New(client))
	})
}

// txnStates are the states of transactional ids, as Kafka names them.
var txnStates = []string{"Empty", "Ongoing", "PrepareCommit", "PrepareAbort", "CompleteCommit", "CompleteAbort"}

func newTxnList(e *env) *cobra.Command {
	var states []string
	var producers []int64
	var longer time.Duration
	var pattern string
	cmd := &cobra.Command{
		Use:     "list",
		Short:   "List transactional ids and their states",
		Example: "  stele txn list\n  stele txn list --state Ongoing --longer-than 1m --output json",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			wanted, err := parseStates(states, txnStates)
			if err != nil {
				return err
			}
			req := kmsg.NewPtrListTransactionsRequest()
			req.ProducerIDFilters = producers
			req.StateFilters = wanted
			if longer > 0 {
				req.DurationFilterMillis = longer.Milliseconds()
			}
			if pattern != "" {
				req.TransactionalIDPattern = &pattern
			}
			return e.withTransactions(cmd, func(ctx context.Context, a transactions.Transactions) error {
				rows, missing, err := a.List(ctx, req)
				if err != nil {
					return err
				}
				e.incomplete(missing)
				t := table{header: []string{"TRANSACTIONAL ID", "STATE", "PRODUCER", "COORDINATOR"}}
				for _, r := range rows {
					t.add(r.ID, r.State, r.ProducerID, r.Coordinator)
				}
				return e.show(rows, t)
			})
		},
	}
	cmd.Flags().StringSliceVar(&states, "state", nil, "only ids in these states: "+strings.Join(txnStates, ", "))
	cmd.Flags().Int64SliceVar(&producers, "producer-id", nil, "only ids of these producers")
	cmd.Flags().DurationVar(&longer, "longer-than", 0, "only transactions open for longer than this, such as 1m")
	cmd.Flags().StringVar(&pattern, "pattern", "", "only ids that match this regular expression as a whole")
	completeFlag(cmd, "state", txnStates...)
	return cmd
}

func newTxnDescribe(e *env) *cobra.Command {
	return e.verboseFlag(&cobra.Command{
		Use:   "describe ID...",
		Short: "Show a transaction: its producer, client and host, age and partitions",
		Long: `Show a transaction: its producer, client and host, age and partitions.

The client is the last one that contacted the coordinator. It is "-" on Apache Kafka,
and after a coordinator change until the client's next request.`,
		Example: "  stele txn describe billing-1\n  stele txn describe billing-1 --output json",
		Args:    cobra.MinimumNArgs(1),
		RunE: func(cmd *cobra.Command, ids []string) error {
			return e.withTransactions(cmd, func(ctx context.Context, a transactions.Transactions) error {
				return describeEach(e, ids, e.showTxn, func(id string) (transactions.Transaction, error) {
					return a.Describe(ctx, id)
				})
			})
		},
	})
}

func (e *env) showTxn(v transactions.Transaction) error {
	timeout := humanize.Millis(int64(v.TimeoutMs))
	if v.AgeMs < 0 {
		e.printLine("%s has no open transaction.", v.ID)
	} else {
		e.printLine("The transaction of %s has been open for %s, and times out after %s.", v.ID,
			humanize.Millis(v.AgeMs), timeout)
	}
	e.printLine("%s  %s  coordinator %d", v.ID, v.State, v.Coordinator)
	e.printLine("  producer   %d, epoch %d", v.ProducerID, v.ProducerEpoch)
	e.printLine("  client     %s at %s", humanize.Text(v.ClientID), humanize.Text(v.ClientHost))
	e.printLine("  timeout    %s", timeout)
	t := table{header: []string{"  TOPIC", "PARTITIONS"}}
	for _, topic := range slices.Sorted(maps.Keys(v.Partitions)) {
		t.add("  "+topic, e.partitionList(v.Partitions[topic]))
	}
	return e.showFirstRows(t)
}

// showOpenTransactions prints the report of txn find-hanging, which has only the hanging ones unless all is set.
func (e *env) showOpenTransactions(rows []transactions.OpenTransaction, all bool) error {
	var hanging, tracked []transactions.OpenTransaction
	for _, r := range rows {
		if r.Hanging {
			hanging = append(hanging, r)
		} else {
			tracked = append(tracked, r)
		}
	}
	if !all {
		rows = slices.DeleteFunc(rows, func(r transactions.OpenTransaction) bool { return !r.Hanging })
		tracked = nil
	}
	if e.output == "json" {
		return e.json(rows)
	}
	if len(hanging) == 0 {
		e.printLine("No transaction hangs.")
	} else {
		blocked := humanize.GroupBy(hanging, func(r transactions.OpenTransaction) kafka.TopicPartition {
			return kafka.TopicPartition{Topic: r.Topic, Partition: r.Partition}
		})
		e.printLine("Hanging transactions block read_committed consumers in %s; see `stele txn abort --help`.",
			humanize.Plural(len(blocked), "partition"))
	}
	if !e.listsAll(len(rows)) {
		defer e.printVerboseHint()
		return e.showFirstRows(transactionOverview(slices.Concat(hanging, tracked)))
	}
	t := table{
		header: []string{
			"TOPIC", "PARTITION", "FROM OFFSET", "PRODUCER", "EPOCH", "AGE", "TRANSACTIONAL ID", "STATE", "CLIENT",
			"HOST", "HANGING",
		},
	}
	for _, r := range slices.Concat(hanging, tracked) {
		t.add(r.Topic, r.Partition, r.StartOffset, r.ProducerID, r.ProducerEpoch, humanize.Millis(r.AgeMs),
			humanize.Text(r.ID), humanize.Text(r.State), humanize.Text(r.ClientID), humanize.Text(r.ClientHost),
			r.Hanging)
	}
	return e.showFirstRows(t)
}

// transactionOverview has one row for all partitions of a topic in which a producer's transaction is open.
func transactionOverview(rows []transactions.OpenTransaction) table {
	type key struct {
		topic    string
		producer int64
		hanging  bool
	}
	t := table{header: []string{"TOPIC", "PARTITIONS", "PRODUCER", "AGE", "TRANSACTIONAL ID", "CLIENT", "HOST", "HANGING"}}
	for _, group := range humanize.GroupBy(rows, func(r transactions.OpenTransaction) key { return key{r.Topic, r.ProducerID, r.Hanging} }) {
		var partitions []int32
		oldest := int64(-1)
		for _, r := range group {
			partitions = append(partitions, r.Partition)
			oldest = max(oldest, r.AgeMs)
		}
		r := group[0]
		t.add(r.Topic, partitionRanges(partitions), r.ProducerID, humanize.Millis(oldest), humanize.Text(r.ID),
			humanize.Text(r.ClientID), humanize.Text(r.ClientHost), r.Hanging)
	}
	return t
}

func newTxnFindHanging(e *env) *cobra.Command {
	var topics []string
	var atLeast time.Duration
	var all bool
	cmd := &cobra.Command{
		Use:   "find-hanging",
		Short: "Find hanging transactions, or all open ones with --all",
		Long: `Find hanging transactions, or all open ones with --all.

A transaction hangs if it has been open in a partition for longer than --older-than and
its coordinator does not track that partition. Old clients and brokers can leave such
transactions behind, which block the last stable offset indefinitely. Each is listed
with its producer and, if known, its client and host.`,
		Example: `  stele txn find-hanging
  stele txn find-hanging --all --topic orders --output json`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return e.withTransactions(cmd, func(ctx context.Context, a transactions.Transactions) error {
				rows, err := a.ListOpen(ctx, topics, atLeast)
				if err != nil {
					return err
				}
				return e.showOpenTransactions(rows, all)
			})
		},
	}
	cmd.Flags().StringArrayVarP(&topics, "topic", "t", nil, "only in this topic; may be repeated")
	cmd.Flags().DurationVar(&atLeast, "older-than", transactions.DefaultMaxTransactionTimeout,
		"minimum age of a hanging transaction; use the brokers' transaction.max.timeout.ms")
	cmd.Flags().BoolVar(&all, "all", false, "include open transactions that are not hanging")
	return e.verboseFlag(cmd)
}

func newTxnAbort(e *env) *cobra.Command {
	var producer int64
	var force bool
	confirm := &confirmation{question: "Abort this transaction? Its records in the partition are never committed."}
	cmd := &cobra.Command{
		Use:   "abort TOPIC PARTITION",
		Short: "Abort a transaction that hangs in a partition",
		Long: `Abort a hanging transaction by writing an abort marker to one partition.

This bypasses the coordinator, so aborting a live transaction breaks its atomicity.
--force is therefore required if the coordinator still tracks the transaction, or if
it is less than 15 minutes old: a coordinator that is moving lists no transactions.`,
		Example: "  stele txn find-hanging\n  stele txn abort orders 3 --producer-id 4001",
		Args:    cobra.ExactArgs(2),
		RunE: func(cmd *cobra.Command, args []string) error {
			partition, err := parsePartition(args[1])
			if err != nil {
				return err
			}
			if producer < 0 {
				return usagef(
					"txn abort: --producer-id N is required; `stele txn find-hanging --all` lists the producers")
			}
			tp := kafka.TopicPartition{Topic: args[0], Partition: partition}
			name := fmt.Sprintf("transaction of producer %d in %s-%d", producer, tp.Topic, tp.Partition)
			return e.withTransactions(cmd, func(ctx context.Context, a transactions.Transactions) error {
				if confirm.previewing {
					open, err := a.Abortable(ctx, tp, producer, force)
					if err != nil {
						return err
					}
					return e.showPreview(fmt.Sprintf("abort the %s, which is %s old", name, humanize.Millis(open.AgeMs)))
				}
				if err := a.Abort(ctx, tp, producer, force); err != nil {
					return err
				}
				return e.done("aborted", name)
			})
		},
	}
	cmd.Flags().Int64Var(&producer, "producer-id", -1, "the producer whose transaction hangs")
	cmd.Flags().BoolVar(&force, "force", false, "abort even if the coordinator tracks the transaction or it is recent")
	return e.destructive(cmd, confirm)
}

func newTxnTerminate(e *env) *cobra.Command {
	confirm := &confirmation{question: "Abort this transaction? Its records are never committed."}
	cmd := &cobra.Command{
		Use:   "terminate ID",
		Short: "Abort the open transaction of a transactional id in all its partitions",
		Long: `Abort the open transaction of a transactional id in all its partitions, without waiting
for its timeout. Use this if its producer is gone. A producer that still runs is fenced:
it fails, and needs a restart. The command needs WRITE on the transactional id.`,
		Example: "  stele txn list --state Ongoing --longer-than 1m\n  stele txn terminate billing-1",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return e.withTransactions(cmd, func(ctx context.Context, a transactions.Transactions) error {
				open, err := a.Describe(ctx, args[0])
				if err != nil {
					return err
				}
				if open.State != "Ongoing" {
					return fmt.Errorf("%s has no transaction to terminate: its state is %s", open.ID, open.State)
				}
				name := "transaction of " + open.ID
				if confirm.previewing {
					age := humanize.Millis(open.AgeMs)
					return e.showPreview(fmt.Sprintf("abort the %s, which is %s old, and fence its producer", name, age))
				}
				if err := a.Terminate(ctx, open); err != nil {
					return err
				}
				return e.done("terminated", name)
			})
		},
	}
	return e.destructive(cmd, confirm)
}

func parsePartition(text string) (int32, error) {
	var partition int32
	if n, err := fmt.Sscanf(text, "%d", &partition); err != nil || n != 1 || partition < 0 ||
		fmt.Sprint(partition) != text {
		return 0, usagef("%s: a partition must be a non-negative number", text)
	}
	return partition, nil
}

// Package transactions has `stele txn`, which lists transactions and ends those that hang.
package transactions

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
	"github.com/stelelog/stele/internal/cli/command"
)

// NewCommand returns `stele txn`.
func NewCommand(e *command.Env) *cobra.Command {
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

func withTransactions(
	e *command.Env, cmd *cobra.Command, work func(ctx context.Context, a transactions.Transactions) error,
) error {
	return e.WithClient(cmd, command.Ordinary, func(ctx context.Context, client *kgo.Client) error {
		return work(ctx, transactions.New(client))
	})
}

// txnStates are the states of transactional ids, as Kafka names them.
var txnStates = []string{"Empty", "Ongoing", "PrepareCommit", "PrepareAbort", "CompleteCommit", "CompleteAbort"}

func newTxnList(e *command.Env) *cobra.Command {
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
			wanted, err := command.ParseStates(states, txnStates)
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
			return withTransactions(e, cmd, func(ctx context.Context, a transactions.Transactions) error {
				rows, missing, err := a.List(ctx, req)
				if err != nil {
					return err
				}
				e.Incomplete(missing)
				t := command.Table{Header: []string{"TRANSACTIONAL ID", "STATE", "PRODUCER", "COORDINATOR"}}
				for _, r := range rows {
					t.Add(r.ID, r.State, r.ProducerID, r.Coordinator)
				}
				return e.Show(rows, t)
			})
		},
	}
	cmd.Flags().StringSliceVar(&states, "state", nil, "only ids in these states: "+strings.Join(txnStates, ", "))
	cmd.Flags().Int64SliceVar(&producers, "producer-id", nil, "only ids of these producers")
	cmd.Flags().DurationVar(&longer, "longer-than", 0, "only transactions open for longer than this, such as 1m")
	cmd.Flags().StringVar(&pattern, "pattern", "", "only ids that match this regular expression as a whole")
	command.CompleteFlag(cmd, "state", txnStates...)
	return cmd
}

func newTxnDescribe(e *command.Env) *cobra.Command {
	return e.VerboseFlag(&cobra.Command{
		Use:   "describe ID...",
		Short: "Show a transaction: its producer, client and host, age and partitions",
		Long: `Show a transaction: its producer, client and host, age and partitions.

The client is the last one that contacted the coordinator. It is "-" on Apache Kafka,
and after a coordinator change until the client's next request.`,
		Example: "  stele txn describe billing-1\n  stele txn describe billing-1 --output json",
		Args:    cobra.MinimumNArgs(1),
		RunE: func(cmd *cobra.Command, ids []string) error {
			return withTransactions(e, cmd, func(ctx context.Context, a transactions.Transactions) error {
				return command.DescribeEach(e, ids, showTxn, func(id string) (transactions.Transaction, error) {
					return a.Describe(ctx, id)
				})
			})
		},
	})
}

func showTxn(e *command.Env, v transactions.Transaction) error {
	timeout := humanize.Millis(int64(v.TimeoutMs))
	if v.AgeMs < 0 {
		e.PrintLine("%s has no open transaction.", v.ID)
	} else {
		e.PrintLine("The transaction of %s has been open for %s, and times out after %s.", v.ID,
			humanize.Millis(v.AgeMs), timeout)
	}
	e.PrintLine("%s  %s  coordinator %d", v.ID, v.State, v.Coordinator)
	e.PrintLine("  producer   %d, epoch %d", v.ProducerID, v.ProducerEpoch)
	e.PrintLine("  client     %s at %s", humanize.Text(v.ClientID), humanize.Text(v.ClientHost))
	e.PrintLine("  timeout    %s", timeout)
	t := command.Table{Header: []string{"  TOPIC", "PARTITIONS"}}
	for _, topic := range slices.Sorted(maps.Keys(v.Partitions)) {
		t.Add("  "+topic, e.PartitionList(v.Partitions[topic]))
	}
	return e.ShowFirstRows(t)
}

// showOpenTransactions prints the report of txn find-hanging, which has only the hanging ones unless all is set.
func showOpenTransactions(e *command.Env, rows []transactions.OpenTransaction, all bool) error {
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
	if e.Output == "json" {
		return e.JSON(rows)
	}
	if len(hanging) == 0 {
		e.PrintLine("No transaction hangs.")
	} else {
		blocked := humanize.GroupBy(hanging, func(r transactions.OpenTransaction) kafka.TopicPartition {
			return kafka.TopicPartition{Topic: r.Topic, Partition: r.Partition}
		})
		e.PrintLine("Hanging transactions block read_committed consumers in %s; see `stele txn abort --help`.",
			humanize.Plural(len(blocked), "partition"))
	}
	if !e.ListsAll(len(rows)) {
		defer e.PrintVerboseHint()
		return e.ShowFirstRows(transactionOverview(slices.Concat(hanging, tracked)))
	}
	t := command.Table{
		Header: []string{
			"TOPIC", "PARTITION", "FROM OFFSET", "PRODUCER", "EPOCH", "AGE", "TRANSACTIONAL ID", "STATE", "CLIENT",
			"HOST", "HANGING",
		},
	}
	for _, r := range slices.Concat(hanging, tracked) {
		t.Add(r.Topic, r.Partition, r.StartOffset, r.ProducerID, r.ProducerEpoch, humanize.Millis(r.AgeMs),
			humanize.Text(r.ID), humanize.Text(r.State), humanize.Text(r.ClientID), humanize.Text(r.ClientHost),
			r.Hanging)
	}
	return e.ShowFirstRows(t)
}

// transactionOverview has one row for all partitions of a topic in which a producer's transaction is open.
func transactionOverview(rows []transactions.OpenTransaction) command.Table {
	type key struct {
		topic    string
		producer int64
		hanging  bool
	}
	t := command.Table{Header: []string{"TOPIC", "PARTITIONS", "PRODUCER", "AGE", "TRANSACTIONAL ID", "CLIENT", "HOST",
		"HANGING"}}
	for _, group := range humanize.GroupBy(rows, func(r transactions.OpenTransaction) key { return key{r.Topic, r.ProducerID, r.Hanging} }) {
		var partitions []int32
		oldest := int64(-1)
		for _, r := range group {
			partitions = append(partitions, r.Partition)
			oldest = max(oldest, r.AgeMs)
		}
		r := group[0]
		t.Add(r.Topic, command.PartitionRanges(partitions), r.ProducerID, humanize.Millis(oldest), humanize.Text(r.ID),
			humanize.Text(r.ClientID), humanize.Text(r.ClientHost), r.Hanging)
	}
	return t
}

func newTxnFindHanging(e *command.Env) *cobra.Command {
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
			return withTransactions(e, cmd, func(ctx context.Context, a transactions.Transactions) error {
				rows, err := a.ListOpen(ctx, topics, atLeast)
				if err != nil {
					return err
				}
				return showOpenTransactions(e, rows, all)
			})
		},
	}
	cmd.Flags().StringArrayVarP(&topics, "topic", "t", nil, "only in this topic; may be repeated")
	cmd.Flags().DurationVar(&atLeast, "older-than", transactions.DefaultMaxTransactionTimeout,
		"minimum age of a hanging transaction; use the brokers' transaction.max.timeout.ms")
	cmd.Flags().BoolVar(&all, "all", false, "include open transactions that are not hanging")
	return e.VerboseFlag(cmd)
}

func newTxnAbort(e *command.Env) *cobra.Command {
	var producer int64
	var force bool
	confirm := &command.Confirmation{
		Question: "Abort this transaction? Its records in the partition are never committed.",
	}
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
				return command.Usagef(
					"txn abort: --producer-id N is required; `stele txn find-hanging --all` lists the producers")
			}
			tp := kafka.TopicPartition{Topic: args[0], Partition: partition}
			name := fmt.Sprintf("transaction of producer %d in %s-%d", producer, tp.Topic, tp.Partition)
			return withTransactions(e, cmd, func(ctx context.Context, a transactions.Transactions) error {
				if confirm.Previewing {
					open, err := a.Abortable(ctx, tp, producer, force)
					if err != nil {
						return err
					}
					return e.ShowPreview(fmt.Sprintf("abort the %s, which is %s old", name,
						humanize.Millis(open.AgeMs)))
				}
				if err := a.Abort(ctx, tp, producer, force); err != nil {
					return err
				}
				return e.Done("aborted", name)
			})
		},
	}
	cmd.Flags().Int64Var(&producer, "producer-id", -1, "the producer whose transaction hangs")
	cmd.Flags().BoolVar(&force, "force", false, "abort even if the coordinator tracks the transaction or it is recent")
	return e.Destructive(cmd, confirm)
}

func newTxnTerminate(e *command.Env) *cobra.Command {
	confirm := &command.Confirmation{Question: "Abort this transaction? Its records are never committed."}
	cmd := &cobra.Command{
		Use:   "terminate ID",
		Short: "Abort the open transaction of a transactional id in all its partitions",
		Long: `Abort the open transaction of a transactional id in all its partitions, without waiting
for its timeout. Use this if its producer is gone. A producer that still runs is fenced:
it fails, and needs a restart. The command needs WRITE on the transactional id.`,
		Example: "  stele txn list --state Ongoing --longer-than 1m\n  stele txn terminate billing-1",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return withTransactions(e, cmd, func(ctx context.Context, a transactions.Transactions) error {
				open, err := a.Describe(ctx, args[0])
				if err != nil {
					return err
				}
				if open.State != "Ongoing" {
					return fmt.Errorf("%s has no transaction to terminate: its state is %s", open.ID, open.State)
				}
				name := "transaction of " + open.ID
				if confirm.Previewing {
					age := humanize.Millis(open.AgeMs)
					return e.ShowPreview(fmt.Sprintf("abort the %s, which is %s old, and fence its producer", name,
						age))
				}
				if err := a.Terminate(ctx, open); err != nil {
					return err
				}
				return e.Done("terminated", name)
			})
		},
	}
	return e.Destructive(cmd, confirm)
}

func parsePartition(text string) (int32, error) {
	var partition int32
	if n, err := fmt.Sscanf(text, "%d", &partition); err != nil || n != 1 || partition < 0 ||
		fmt.Sprint(partition) != text {
		return 0, command.Usagef("%s: a partition must be a non-negative number", text)
	}
	return partition, nil
}

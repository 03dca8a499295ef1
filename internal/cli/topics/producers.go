package topics

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin/transactions"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/cli/command"
)

func newTopicProducers(e *command.Env) *cobra.Command {
	var partitions []int32
	var open bool
	cmd := &cobra.Command{
		Use:   "producers TOPIC...",
		Short: "Show each partition's active producers and open transactions",
		Long: `Show the idempotent and transactional producers that wrote within producer.id.expiration.ms.
OPEN FROM is the first offset of an open transaction; read_committed consumers cannot read
past the lowest one in a partition.`,
		Example: `  stele topic producers orders
  stele topic producers orders --partition 0 --open
  stele topic producers orders --output json`,
		Args: cobra.MinimumNArgs(1),
		RunE: func(cmd *cobra.Command, topics []string) error {
			return e.WithClient(cmd, command.Ordinary, func(ctx context.Context, client *kgo.Client) error {
				return command.DescribeEach(e, topics, showProducers,
					func(topic string) (transactions.TopicProducers, error) {
						return transactions.DescribeProducers(ctx, client, topic, partitions, open)
					})
			})
		},
	}
	cmd.Flags().Int32SliceVarP(&partitions, "partition", "p", nil, "only these partitions")
	cmd.Flags().BoolVar(&open, "open", false, "only producers with an open transaction")
	return e.VerboseFlag(cmd)
}

func hasOpenTransaction(p transactions.Producer) bool { return p.TxnStartOffset >= 0 }

func showProducers(e *command.Env, view transactions.TopicProducers) error {
	producers := humanize.GroupBy(view.Producers, func(p transactions.Producer) int64 { return p.ProducerID })
	open := command.Count(producers, func(states []transactions.Producer) bool {
		return slices.ContainsFunc(states, hasOpenTransaction)
	})
	e.PrintLine("Found %s of topic %s, %d with an open transaction.", humanize.Plural(len(producers), "producer"),
		view.Topic, open)
	if open > 0 {
		e.PrintLine("A transaction is normally open for seconds. `stele doctor` says whether one holds up a consumer.")
	}
	if !e.ListsAll(len(view.Producers)) {
		defer e.PrintVerboseHint()
		return e.ShowFirstRows(producerOverview(producers))
	}
	t := command.Table{
		Header: []string{
			"  PARTITION", "PRODUCER", "EPOCH", "LAST SEQUENCE", "LAST TIME", "COORDINATOR EPOCH", "OPEN FROM",
		},
	}
	for _, p := range view.Producers {
		t.Add(fmt.Sprintf("  %d", p.Partition), p.ProducerID, p.Epoch, humanize.Number(int64(p.LastSequence)),
			humanize.Timestamp(p.LastTimestamp), humanize.Number(int64(p.CoordinatorEpoch)),
			humanize.Number(p.TxnStartOffset))
	}
	return e.Show(nil, t)
}

// producerOverview has one row for each producer, given its state in each partition. Producers with an open
// transaction come first, since they can block consumers, and then those that wrote last.
func producerOverview(producers [][]transactions.Producer) command.Table {
	type overview struct {
		id, lastTimestamp  int64
		epoch              int16
		partitions, openIn []int32
	}
	var rows []overview
	for _, states := range producers {
		row := overview{id: states[0].ProducerID, lastTimestamp: -1}
		for _, p := range states {
			row.epoch = max(row.epoch, p.Epoch)
			row.lastTimestamp = max(row.lastTimestamp, p.LastTimestamp)
			row.partitions = append(row.partitions, p.Partition)
			if hasOpenTransaction(p) {
				row.openIn = append(row.openIn, p.Partition)
			}
		}
		rows = append(rows, row)
	}
	slices.SortStableFunc(rows, func(a, b overview) int {
		return cmp.Or(cmp.Compare(len(b.openIn), len(a.openIn)), cmp.Compare(b.lastTimestamp, a.lastTimestamp))
	})
	t := command.Table{Header: []string{"  PRODUCER", "EPOCH", "LAST TIME", "OPEN IN PARTITIONS", "ALL PARTITIONS"}}
	for _, row := range rows {
		t.Add(fmt.Sprint("  ", row.id), row.epoch, humanize.Timestamp(row.lastTimestamp),
			humanize.Text(command.PartitionRanges(row.openIn)), command.PartitionRanges(row.partitions))
	}
	return t
}

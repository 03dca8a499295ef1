package cli

import (
	"context"
	"fmt"
	"time"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/base/humanize"
)

func newTopicProducers(e *env) *cobra.Command {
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
			return e.withAdmin(cmd.Context(), cmd.Flags(), func(ctx context.Context, adm *kadm.Client) error {
				return describeEach(e, topics, e.showProducers, func(topic string) (admin.TopicProducers, error) {
					return admin.DescribeProducers(ctx, adm, topic, partitions, open)
				})
			})
		},
	}
	cmd.Flags().Int32SliceVarP(&partitions, "partition", "p", nil, "only these partitions")
	cmd.Flags().BoolVar(&open, "open", false, "only producers with an open transaction")
	return cmd
}

func (e *env) showProducers(view admin.TopicProducers) error {
	e.printLine("%s", view.Topic)
	t := table{
		header: []string{
			"  PARTITION", "PRODUCER", "EPOCH", "LAST SEQUENCE", "LAST TIME", "COORDINATOR EPOCH", "OPEN FROM",
		},
	}
	for _, p := range view.Producers {
		last := "-"
		if p.LastTimestamp >= 0 {
			last = time.UnixMilli(p.LastTimestamp).Format(time.RFC3339)
		}
		t.add(fmt.Sprintf("  %d", p.Partition), p.ProducerID, p.Epoch, humanize.Number(int64(p.LastSequence)), last,
			humanize.Number(int64(p.CoordinatorEpoch)), humanize.Number(p.TxnStartOffset))
	}
	return e.show(nil, t)
}

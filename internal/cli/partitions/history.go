package partitions

import (
	"context"
	"fmt"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin/topics"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/cli/command"
	doctorcmd "github.com/stelelog/stele/internal/cli/doctor"
)

func newPartitionHistory(e *command.Env) *cobra.Command {
	return &cobra.Command{
		Use:   "history TOPIC PARTITION",
		Short: "Show a partition's leader epochs, ISR changes and truncations",
		Long: `Show each leader epoch of a partition with its offset range, leader, election time and cause,
followed by ISR changes, truncations and log start offset changes. An epoch without offsets
has no records in the log.

Against Apache Kafka, only the epochs, offsets and first record times are available.`,
		Example: `  stele partition history orders 3
  stele partition history orders-3 --output json`,
		Args: cobra.RangeArgs(1, 2),
		RunE: func(cmd *cobra.Command, args []string) error {
			if at := strings.LastIndexByte(args[0], '-'); len(args) == 1 { // TOPIC-PARTITION
				if at <= 0 {
					return command.Usagef("partition history: PARTITION is missing: write orders 3, or orders-3")
				}
				args = []string{args[0][:at], args[0][at+1:]}
			}
			partition, err := strconv.ParseUint(args[1], 10, 31)
			if err != nil {
				return command.Usagef(
					"partition history: %s is not the number of a partition: write TOPIC PARTITION, such as orders 3",
					args[1])
			}
			return e.WithClient(cmd, command.Brief, func(ctx context.Context, client *kgo.Client) error {
				h, err := topics.DescribeHistory(ctx, client,
					kafka.TopicPartition{Topic: args[0], Partition: int32(partition)})
				if err != nil {
					return err
				}
				e.Incomplete(h.Missing...)
				return showHistory(e, h)
			})
		},
	}
}

func showHistory(e *command.Env, h *topics.PartitionHistory) error {
	e.PrintLine("%s-%d  leader %s  leader epoch %d  replicas %s  in sync %s", h.Topic, h.Partition,
		humanize.Number(int64(h.Leader)), h.LeaderEpoch, humanize.IDs(h.Replicas), humanize.IDs(h.ISR))
	t := command.Table{Header: []string{"  EPOCH", "OFFSETS", "FIRST RECORD", "LEADER", "SINCE", "CAUSE"}}
	for _, v := range h.Epochs {
		offsets := "-"
		if v.StartOffset >= 0 {
			offsets = fmt.Sprintf("[%d, %d)", v.StartOffset, v.EndOffset)
		}
		if v.Unclean {
			v.Cause = "UNCLEAN: " + v.Cause
		}
		t.Add(fmt.Sprint("  ", v.Epoch), offsets, humanize.Time(v.FirstRecord), humanize.Number(int64(v.Leader)),
			humanize.Time(v.Elected), humanize.Text(v.Cause))
	}
	if err := e.Show(h, t); err != nil || e.Output == "json" {
		return err
	}
	return doctorcmd.ShowRecentEvents(e, h.Events, h.Gaps)
}

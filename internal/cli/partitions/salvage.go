package partitions

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/topics"
	"github.com/stelelog/stele/internal/cli/command"
	"github.com/stelelog/stele/internal/protocol/extension"
)

func newPartitionSalvage(e *command.Env) *cobra.Command {
	confirm := &command.Confirmation{Question: "Give up these records?"}
	cmd := &cobra.Command{
		Use:   "salvage TOPIC-PARTITION...",
		Short: "Give up the damaged or missing records of a partition with one replica",
		Long: `Accept that records are lost, after their files were removed or damaged and "stele doctor" has
reported it. Consumers then skip those offsets. All other records keep theirs. In a compacted topic,
a key whose latest value is lost gets its previous one back.

The node keeps running. The partition is offline while the broker reads its whole log, and any other
damage that it finds there is given up too. The preview shows only the known damage.
The command needs ALTER on the cluster and DELETE on the topic.`,
		Example: `  stele partition salvage orders-0
  stele partition salvage --yes orders-0 orders-3`,
		Args: cobra.MinimumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			selected, err := partitionsByTopic(args)
			if err != nil {
				return err
			}
			client, d, err := e.Connect(cmd.Flags(), kgo.RequestTimeoutOverhead(topics.SalvageTimeout))
			if err != nil {
				return err
			}
			defer client.Close()
			err = salvagePartitions(cmd.Context(), e, client, selected, confirm)
			return d.Explain(err)
		},
	}
	return e.Destructive(cmd, confirm)
}

// salvagePartitions salvages one partition after the other, until one fails.
func salvagePartitions(
	ctx context.Context, e *command.Env, client *kgo.Client, selected map[string][]int32, confirm *command.Confirmation,
) error {
	execute := !confirm.Previewing
	losses := map[string][]extension.LostOffsets{}
	finish := func(failure error) error {
		confirm.NothingToDo = len(losses) == 0
		if e.Output == "json" {
			return errors.Join(failure, e.JSON(map[string]any{"executed": execute, "losses": losses}))
		}
		if !execute && len(losses) > 0 {
			e.PrintLine("Nothing was changed.")
		}
		return failure
	}
	for _, topic := range slices.Sorted(maps.Keys(selected)) {
		for _, partition := range selected[topic] {
			name := fmt.Sprintf("%s-%d", topic, partition)
			lost, err := topics.Salvage(ctx, client, extension.Salvage{Topic: topic, Partition: partition, Execute: execute})
			if len(lost) > 0 {
				losses[name] = lost
				showLostOffsets(e, name, lost, execute)
			}
			switch {
			case err != nil:
				return finish(admin.WrapError("salvage "+name, err))
			case len(lost) == 0:
				e.PrintLine("%s has no known damage.", name)
			case execute:
				e.PrintLine("%s is available again.", name)
			}
		}
	}
	return finish(nil)
}

func showLostOffsets(e *command.Env, partition string, lost []extension.LostOffsets, executed bool) {
	verb := "would lose"
	if executed {
		verb = "has lost"
	}
	for _, offsets := range lost {
		e.PrintLine("%s %s offsets %d to %d.", partition, verb, offsets.From, offsets.To-1)
		for _, note := range offsets.Notes {
			e.PrintLine("  %s", note)
		}
	}
}

package cli

import (
	"fmt"

	"github.com/spf13/cobra"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/kafka"
	"github.com/stelelog/stele/internal/tier"
)

func newTierRepair(e *env) *cobra.Command {
	var store storeFlags
	var partition int32
	var dryRun bool
	cmd := &cobra.Command{
		Use:   "repair TOPIC --partition N",
		Short: "Give up the unreadable end of a remote log",
		Long: `A restored or wiped partition has no leader while its manifest or its last object is missing or
corrupt. If you cannot put the object back, repair gives up the unreadable records: those of the
last objects, or all remote records if the manifest is lost. Their offsets are not reused, and no
object is deleted.

` + storeHelp,
		Example: `  stele tier repair orders --partition 3 --dry-run
  stele tier repair orders --partition 3`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if !cmd.Flags().Changed("partition") {
				return usagef("tier repair: pass --partition")
			}
			bucket, err := e.openBucket(cmd, store)
			if err != nil {
				return err
			}
			definitions, err := admin.TieredTopics(cmd.Context(), bucket)
			if err != nil {
				return err
			}
			var topic tier.TopicDefinition
			for _, d := range definitions {
				if d.Name == args[0] {
					topic = d // the newest one
				}
			}
			if partition < 0 || partition >= topic.Partitions {
				return fmt.Errorf("the store has no partition %s-%d; `stele tier verify` lists them", args[0],
					partition)
			}
			id := kafka.TopicIDPartition{TopicID: topic.ID, Partition: partition}
			from, to, err := bucket.Repair(cmd.Context(), id, dryRun)
			if err != nil {
				return err
			}
			t := table{header: []string{"TOPIC", "PARTITION", "GIVEN UP"}}
			t.add(topic.Name, partition, offsetRange(from, to))
			if err := e.show(struct {
				Topic     string `json:"topic"`
				Partition int32  `json:"partition"`
				From      int64  `json:"lostStartOffset"`
				To        int64  `json:"lostEndOffset"`
				DryRun    bool   `json:"dryRun"`
			}{topic.Name, partition, from, to, dryRun}, t); err != nil {
				return err
			}
			if dryRun {
				e.printLine("dry run: nothing was changed")
			} else if from == to {
				e.printLine("the end of the remote log is readable: no records were given up")
			}
			return nil
		},
	}
	store.register(cmd)
	cmd.Flags().Int32Var(&partition, "partition", 0, "the partition to repair")
	cmd.Flags().BoolVar(&dryRun, "dry-run", false, "show the offsets that would be given up, and change nothing")
	return cmd
}

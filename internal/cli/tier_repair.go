package cli

import (
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/kafka"
	"github.com/stelelog/stele/internal/tier"
)

func newTierRepair(e *env) *cobra.Command {
	var store storeFlags
	var partition int32
	var topicID string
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
			topic, err := topicToRepair(definitions, args[0], topicID)
			if err != nil {
				return err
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
	cmd.Flags().StringVar(&topicID, "topic-id", "", "the topic's `id`, if the store has several topics with its name")
	cmd.Flags().BoolVar(&dryRun, "dry-run", false, "show the offsets that would be given up, and change nothing")
	return cmd
}

// topicToRepair returns the topic with this name, and with this ID unless that is empty. It rejects an ambiguous name,
// because a restore does not always choose the newest topic.
func topicToRepair(definitions []tier.TopicDefinition, name, id string) (topic tier.TopicDefinition, err error) {
	var ids []string
	for _, d := range definitions {
		if d.Name == name && (id == "" || d.ID.String() == id) {
			topic, ids = d, append(ids, d.ID.String())
		}
	}
	switch {
	case len(ids) > 1:
		err = usagef("the store has several topics named %s (%s): pass --topic-id with the id in the key of the "+
			"damaged object", name, strings.Join(ids, ", "))
	case len(ids) == 0 && id != "":
		err = fmt.Errorf("the store has no topic %s with the id %s; `stele tier verify --output json` lists them",
			name, id)
	}
	return topic, err
}

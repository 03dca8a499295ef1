package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/stelelog/stele/internal/admin/restore"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/storage/tier"
)

func newTier(e *env) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "tier",
		Short: "Repair the remote store, or resolve a conflict with it",
		Long: `Repair the remote store, which holds the backup and the tiered topics, or resolve a conflict with it.
To show its state, verify it or restore from it, see stele backup.`,
		Example: "  stele tier repair orders --dry-run\n  stele tier resolve",
	}
	cmd.AddCommand(newTierRepair(e), newTierResolve(e))
	return cmd
}

type repairedPartition struct {
	Partition int32 `json:"partition"`
	tier.Repaired
}

func newTierRepair(e *env) *cobra.Command {
	var store storeFlags
	var partition int32
	var topicID string
	var o tier.RepairOptions
	confirm := &confirmation{question: "Repair the remote log? Consumers skip the offsets that are given up."}
	cmd := &cobra.Command{
		Use:   "repair TOPIC",
		Short: "Rebuild a damaged remote log from its objects, and give up what is missing",
		Long: `Rebuild a manifest that is missing, corrupt or outdated from the segment objects. Give up the records
of each object that is missing or corrupt, unless another object has them: consumers then skip these
offsets, which are not reused. No object is deleted.

A leader repairs by itself whatever it still has on its disk. Use this command for what remains in
stele doctor, or for a restored partition without a leader, if you cannot put the objects back.

` + storeHelp,
		Example: `  stele tier repair orders --dry-run
  stele tier repair orders --partition 3
  stele tier repair orders --partition 3 --data`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if o.EndOffset != 0 && !cmd.Flags().Changed("partition") {
				return usagef("tier repair: --end-offset needs --partition")
			}
			bucket, err := e.openBucket(cmd, store)
			if err != nil {
				return err
			}
			definitions, err := restore.StoredTopics(cmd.Context(), bucket)
			if err != nil {
				return err
			}
			topic, err := topicToRepair(definitions, args[0], topicID)
			if err != nil {
				return err
			}
			first, end := int32(0), topic.Partitions
			if cmd.Flags().Changed("partition") {
				first, end = partition, partition+1
			}
			if first < 0 || first >= topic.Partitions {
				return fmt.Errorf("the store has no partition %s-%d; `stele backup verify` lists them", args[0], first)
			}
			o.DryRun = confirm.previewing
			repaired, err := e.repairPartitions(cmd.Context(), bucket, topic.ID, first, end, o)
			if err != nil {
				return err
			}
			return e.showRepaired(topic.Name, repaired, o.DryRun)
		},
	}
	store.register(cmd)
	cmd.Flags().Int32Var(&partition, "partition", 0, "the partition to repair (default: all)")
	cmd.Flags().StringVar(&topicID, "topic-id", "", "the topic's `id`, if the store has several topics with its name")
	cmd.Flags().Int64Var(&o.EndOffset, "end-offset", 0,
		"also give up the offsets from the last object up to this one, as stele doctor names it; needs --partition")
	cmd.Flags().BoolVar(&o.Data, "data", false, "download all records, to find corrupt ones that no broker has read")
	return e.destructive(e.verboseFlag(cmd), confirm)
}

// repairPartitions repairs the partitions [first, end), and returns those that needed it.
func (e *env) repairPartitions(
	ctx context.Context, bucket tier.Bucket, topic kafka.UUID, first, end int32, o tier.RepairOptions,
) ([]repairedPartition, error) {
	repaired := []repairedPartition{}
	progress, checked := e.throttledProgress(), int64(0)
	for partition := first; partition < end; partition++ {
		o.Progress = func(bytes int64) {
			checked += bytes
			progress("checking partition %d, %s so far", partition, humanize.Bytes(checked))
		}
		id := kafka.TopicIDPartition{TopicID: topic, Partition: partition}
		result, err := bucket.Repair(ctx, id, o)
		if errors.Is(err, tier.ErrConflict) {
			return nil, fmt.Errorf("the leader of partition %d keeps changing its manifest; run the command again",
				partition)
		} else if err != nil {
			return nil, err
		}
		if result.Manifest || len(result.Recovered) > 0 || len(result.GivenUp) > 0 {
			repaired = append(repaired, repairedPartition{partition, result})
		}
	}
	return repaired, nil
}

func (e *env) showRepaired(topic string, repaired []repairedPartition, dryRun bool) error {
	if e.output == "json" {
		return e.json(map[string]any{"topic": topic, "partitions": repaired, "dryRun": dryRun})
	}
	if len(repaired) == 0 {
		e.printLine("The remote log of %s is readable, and no records were given up.", topic)
		return nil
	}
	t := table{header: []string{"TOPIC", "PARTITION", "MANIFEST", "RECOVERED", "GIVEN UP"}}
	givenUp := int64(0)
	// The partitions that lose records come first, since a long table is cut short.
	slices.SortStableFunc(repaired, func(a, b repairedPartition) int { return len(b.GivenUp) - len(a.GivenUp) })
	for _, p := range repaired {
		manifest := "kept"
		if p.Manifest {
			manifest = "rebuilt"
		}
		for _, r := range p.GivenUp {
			givenUp += r.To - r.From
		}
		t.add(topic, p.Partition, manifest, offsetRanges(p.Recovered), offsetRanges(p.GivenUp))
	}
	partitions, offsets := humanize.Plural(len(repaired), "partition"), humanize.Plural(int(givenUp), "offset")
	if dryRun {
		e.printLine("This dry run changed nothing. A repair of %s would give up %s.", partitions, offsets)
	} else {
		e.printLine("Repaired %s, and gave up %s.", partitions, offsets)
	}
	if slices.ContainsFunc(repaired, func(p repairedPartition) bool { return p.Manifest }) {
		e.printLine("A rebuilt manifest starts with its oldest object, so records that DeleteRecords had removed can return.")
	}
	return e.showFirstRows(t)
}

func offsetRanges(ranges []tier.Range) string {
	var parts []string
	for _, r := range ranges {
		parts = append(parts, offsetRange(r.From, r.To))
	}
	return cmp.Or(strings.Join(parts, ","), "-")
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
		err = fmt.Errorf("the store has no topic %s with the id %s; `stele backup verify --output json` lists them",
			name, id)
	}
	return topic, err
}

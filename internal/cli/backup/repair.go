package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/backup"
	"github.com/stelelog/stele/internal/admin/restore"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/cli/command"
	"github.com/stelelog/stele/internal/storage/tier"
)

type repairedPartition struct {
	Partition int32 `json:"partition"`
	tier.Repaired
}

func newBackupRepair(e *command.Env) *cobra.Command {
	var store storeFlags
	var partition int32
	var topicID string
	var o tier.RepairOptions
	confirm := &command.Confirmation{Question: "Repair the remote log? Consumers skip the offsets that are given up."}
	cmd := &cobra.Command{
		Use:   "repair TOPIC",
		Short: "Upload damaged objects again, and give up the records that no longer exist",
		Long: `Rebuild a manifest that is missing, corrupt or outdated from the segment objects. If an object is
missing or corrupt and the partition's leader has its records, the leader uploads them again, and the
command waits for that. Records that neither the leader nor another object has are given up:
consumers then skip these offsets, which are not reused. No object is deleted.

Before you give up records, try to put the object back from a copy or an earlier version. With --url
the brokers are not asked. The leader of a backed-up topic then uploads what it has afterwards.

` + storeHelp,
		Example: `  stele backup repair orders --dry-run
  stele backup repair orders --partition 3
  stele backup repair orders --partition 3 --data`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if o.EndOffset != 0 && !cmd.Flags().Changed("partition") {
				return command.Usagef("backup repair: --end-offset needs --partition")
			}
			bucket, err := openBucket(e, cmd, store)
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
			o.DryRun = confirm.Previewing
			var onBrokers map[int32]tier.Range
			if store.url == "" {
				err := e.WithClient(cmd, command.Brief, func(ctx context.Context, client *kgo.Client) (err error) {
					onBrokers, err = offsetsOnLeaders(ctx, client, bucket.ClusterID, topic)
					return err
				})
				if err != nil {
					return fmt.Errorf("%w; to repair without asking the brokers for their records, pass --url", err)
				}
			}
			repaired, err := repairPartitions(cmd.Context(), e, bucket, topic.ID, first, end, onBrokers, o)
			if err == nil && !o.DryRun {
				err = awaitLeaders(cmd.Context(), e, bucket, topic, repaired, onBrokers)
			}
			if err != nil {
				return err
			}
			return showRepaired(e, topic.Name, repaired, o.DryRun)
		},
	}
	store.register(cmd)
	cmd.Flags().Int32Var(&partition, "partition", 0, "the partition to repair (default: all)")
	cmd.Flags().StringVar(&topicID, "topic-id", "", "the topic's `id`, if the store has several topics with its name")
	cmd.Flags().Int64Var(&o.EndOffset, "end-offset", 0,
		"also give up the offsets from the last object up to this one, as stele doctor names it; needs --partition")
	cmd.Flags().BoolVar(&o.Data, "data", false, "download all records, to find corrupt ones that no broker has read")
	return e.Destructive(e.VerboseFlag(cmd), confirm)
}

// offsetsOnLeaders returns the offsets of a stored topic that its leaders can upload from their disks, by partition.
func offsetsOnLeaders(
	ctx context.Context, client *kgo.Client, clusterID string, topic tier.TopicDefinition,
) (map[int32]tier.Range, error) {
	onLeaders := map[int32]tier.Range{}
	cluster, err := kadm.NewClient(client).Metadata(ctx)
	if err != nil {
		return nil, admin.WrapError("list topics", err)
	}
	sameTopic := cluster.Cluster == clusterID && kafka.UUID(cluster.Topics[topic.Name].ID) == topic.ID
	if !sameTopic {
		return onLeaders, nil // the topic was deleted or is not restored yet, and another topic may have its name
	}
	status, err := backup.DescribeTier(ctx, client, topic.Name)
	if err = cmp.Or(err, errors.Join(status.Missing...)); err != nil {
		return nil, err
	}
	for _, p := range status.Partitions {
		if !p.Downloading {
			onLeaders[p.Partition] = tier.Range{From: p.LocalStart, To: p.HighWatermark}
		}
	}
	return onLeaders, nil
}

// uploadAgainTimeout bounds the wait of `stele backup repair` for the leaders.
const uploadAgainTimeout = 10 * time.Minute

// awaitLeaders waits until the leaders have uploaded the records that the repair has left to them.
func awaitLeaders(
	ctx context.Context, e *command.Env, bucket tier.Bucket, topic tier.TopicDefinition, repaired []repairedPartition,
	onBrokers map[int32]tier.Range,
) error {
	ctx, cancel := context.WithTimeout(ctx, uploadAgainTimeout)
	defer cancel()
	for _, p := range repaired {
		if len(p.LeftToBrokers) == 0 {
			continue
		}
		name, offsets := kafka.TopicPartition{Topic: topic.Name, Partition: p.Partition}, offsetRanges(p.LeftToBrokers)
		fmt.Fprintf(e.Err, "waiting for the leader of %s to upload offsets %s again\n", name, offsets)
		id := kafka.TopicIDPartition{TopicID: topic.ID, Partition: p.Partition}
		left, err := bucket.AwaitUploadAgain(ctx, id, onBrokers[p.Partition])
		if err != nil {
			return fmt.Errorf("the leader of %s has not uploaded offsets %s yet: %w; it keeps trying, and `stele doctor` "+
				"shows what prevents it", name, offsets, err)
		}
		for _, d := range left {
			e.Incomplete(fmt.Errorf("the leader of %s no longer has offsets %s; run the command again to give them up",
				name, command.OffsetRange(d.From, d.To)))
		}
	}
	return nil
}

// repairPartitions repairs the partitions [first, end), and returns those that needed it.
func repairPartitions(
	ctx context.Context, e *command.Env, bucket tier.Bucket, topic kafka.UUID, first, end int32,
	onBrokers map[int32]tier.Range,
	o tier.RepairOptions,
) ([]repairedPartition, error) {
	repaired := []repairedPartition{}
	progress, checked := e.ThrottledProgress(), int64(0)
	for partition := first; partition < end; partition++ {
		o.Progress = func(bytes int64) {
			checked += bytes
			progress("checking partition %d, %s so far", partition, humanize.Bytes(checked))
		}
		id := kafka.TopicIDPartition{TopicID: topic, Partition: partition}
		o.OnBrokers = onBrokers[partition]
		result, err := bucket.Repair(ctx, id, o)
		if errors.Is(err, tier.ErrConflict) {
			return nil, fmt.Errorf("the leader of partition %d keeps changing its manifest; run the command again",
				partition)
		} else if err != nil {
			return nil, err
		}
		damage := len(result.Recovered) + len(result.LeftToBrokers) + len(result.GivenUp) + len(result.GivenUpInHistory)
		if result.Manifest || damage > 0 {
			repaired = append(repaired, repairedPartition{partition, result})
		}
	}
	return repaired, nil
}

func showRepaired(e *command.Env, topic string, repaired []repairedPartition, dryRun bool) error {
	if e.Output == "json" {
		return e.JSON(map[string]any{"topic": topic, "partitions": repaired, "dryRun": dryRun})
	}
	if len(repaired) == 0 {
		e.PrintLine("The remote log of %s is readable, and no records were given up.", topic)
		return nil
	}
	t := command.Table{Header: []string{"TOPIC", "PARTITION", "MANIFEST", "RECOVERED", "GIVEN UP"}}
	givenUp, inHistory := int64(0), 0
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
		inHistory += len(p.GivenUpInHistory)
		t.Add(topic, p.Partition, manifest, offsetRanges(slices.Concat(p.Recovered, p.LeftToBrokers)),
			offsetRanges(p.GivenUp))
	}
	partitions, offsets := humanize.Plural(len(repaired), "partition"), humanize.Plural(int(givenUp), "offset")
	if dryRun {
		e.PrintLine("This dry run changed nothing. A repair of %s would give up %s.", partitions, offsets)
	} else {
		e.PrintLine("Repaired %s, and gave up %s.", partitions, offsets)
	}
	if slices.ContainsFunc(repaired, func(p repairedPartition) bool { return p.Manifest }) {
		e.PrintLine("A rebuilt manifest starts with its oldest object, " +
			"so records that DeleteRecords had removed can return.")
	}
	if inHistory > 0 {
		e.PrintLine("The repair gives up %s of earlier restore points. A restore to such a point names what it lacks.",
			humanize.Plural(inHistory, "damaged object"))
	}
	return e.ShowFirstRows(t)
}

func offsetRanges(ranges []tier.Range) string {
	var parts []string
	for _, r := range ranges {
		parts = append(parts, command.OffsetRange(r.From, r.To))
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
		err = command.Usagef("the store has several topics named %s (%s): "+
			"pass --topic-id with the id in the key of the damaged object", name, strings.Join(ids, ", "))
	case len(ids) == 0 && id != "":
		err = fmt.Errorf("the store has no topic %s with the id %s; `stele backup verify --output json` lists them",
			name, id)
	}
	return topic, err
}

package topics

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin/topics"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/cli/command"
)

// NewDiscardedCommand returns `stele discarded`.
func NewDiscardedCommand(e *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "discarded",
		Short: "List and purge the removed records that are kept for a grace period",
		Long: `Committed records that leave a log other than by retention, compaction, DeleteRecords or a
reassignment are kept for log.discarded.retention.ms, one day by default: after a truncation, the
replacement of a remote log, or the deletion of a topic. A disk that is short of space deletes them
earlier. stele log dump --records prints them.`,
		Example: `  stele discarded list
  stele discarded purge --execute`,
	}
	cmd.AddCommand(newDiscardedList(e), newDiscardedPurge(e))
	return cmd
}

func newDiscardedList(e *command.Env) *cobra.Command {
	return &cobra.Command{
		Use:   "list [TOPIC]",
		Short: "List the discarded records on all brokers and in the remote store",
		Long: `Show how much is kept of each topic. With a topic, show each set of records and where it is: a
directory on a broker, or a key in the remote store. Pass that to stele log dump --records; from a
bucket, download the partition's objects first.`,
		Example: "  stele discarded list\n  stele discarded list orders\n  stele discarded list --output json",
		Args:    cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, topic []string) error {
			return e.WithClient(cmd, command.FailFast, func(ctx context.Context, client *kgo.Client) error {
				list, err := topics.ListDiscarded(ctx, client)
				if err != nil {
					return err
				}
				e.Incomplete(list.Missing...)
				if len(topic) == 0 {
					return showDiscarded(e, list, "kept", discardedByTopic(list.Items))
				}
				list.Items = slices.DeleteFunc(list.Items, func(d topics.DiscardedItem) bool { return d.Topic != topic[0] })
				return showDiscarded(e, list, "kept", discardedInDetail(list.Items))
			})
		},
	}
}

func newDiscardedPurge(e *command.Env) *cobra.Command {
	var olderThan time.Duration
	var previewed []topics.DiscardedItem
	confirm := &command.Confirmation{Question: "Delete these records? This cannot be undone."}
	cmd := &cobra.Command{
		Use:   "purge",
		Short: "Delete discarded records before their grace period ends",
		Long: `Delete the discarded records of all topics, on all brokers and in the remote store. A broker that is
down deletes its own when it returns. Topics that were deleted until then cannot be undeleted afterwards.
The history of the backup stays, for remote.log.backup.retention.ms.
It needs ALTER_CONFIGS on the cluster.`,
		Example: "  stele discarded purge\n  stele discarded purge --older-than 1h --execute",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if olderThan < 0 {
				return command.Usagef("--older-than %v: expected a positive duration", olderThan)
			}
			return e.WithClient(cmd, command.FailFast, func(ctx context.Context, client *kgo.Client) error {
				list, err := topics.ListDiscarded(ctx, client)
				if err != nil {
					return err
				}
				e.Incomplete(list.Missing...)
				limit := time.Now().Add(-olderThan).UnixMilli()
				list.Items = slices.DeleteFunc(list.Items, func(d topics.DiscardedItem) bool {
					return olderThan > 0 && d.Time >= limit
				})
				if confirm.Previewing || len(list.Items) == 0 {
					previewed = list.Items
					confirm.NothingToDo = len(list.Items) == 0
					return showDiscarded(e, list, "kept, and a purge would delete them", discardedByTopic(list.Items))
				}
				// A topic may have been deleted while the question was open. The operator has not agreed to purge it.
				if len(previewed) > 0 {
					list.Items = previewed
				}
				// The times come from the brokers, so that a wrong clock here cannot purge what is discarded later.
				newest := int64(0)
				for _, d := range list.Items {
					newest = max(newest, d.Time)
				}
				if err := topics.PurgeDiscarded(ctx, client, newest+1); err != nil {
					return err
				}
				return showDiscarded(e, list, "being deleted", discardedByTopic(list.Items))
			})
		},
	}
	cmd.Flags().DurationVar(&olderThan, "older-than", 0, "only records that were discarded at least this long ago")
	return e.Destructive(cmd, confirm)
}

// showDiscarded prints the verdict, in which state says what becomes of the records, and then the table.
func showDiscarded(e *command.Env, list topics.DiscardedRecords, state string, t command.Table) error {
	if e.Output == "json" {
		return e.JSON(list)
	}
	if len(list.Items) == 0 {
		e.PrintLine("No discarded records were found.")
		return nil
	}
	topics := humanize.GroupBy(list.Items, func(d topics.DiscardedItem) string { return d.Topic })
	e.PrintLine("Discarded records of %s are %s.", humanize.Plural(len(topics), "topic"), state)
	if err := e.Show(nil, t); err != nil {
		return err
	}
	if list.More > 0 {
		e.PrintLine("The brokers left out %d more.", list.More)
	}
	return nil
}

// discardedByTopic has a row for each run of items with the same topic, place and cause.
func discardedByTopic(items []topics.DiscardedItem) command.Table {
	type key struct {
		topic, cause string
		remote       bool
	}
	keyOf := func(d topics.DiscardedItem) key { return key{d.Topic, d.Cause, d.Remote} }
	t := command.Table{Header: []string{"TOPIC", "PARTITIONS", "PLACE", "SIZE", "DELETED IN", "CAUSE"}}
	for _, group := range humanize.GroupBy(items, keyOf) {
		k := keyOf(group[0])
		ids := map[int32]bool{}
		bytes, until := int64(0), group[0].Until
		for _, d := range group {
			ids[d.Partition] = true
			bytes += d.Bytes
			until = min(until, d.Until)
		}
		place := "disks"
		if k.remote {
			place = "store"
		}
		partitions := fmt.Sprint(len(ids))
		if ids[-1] {
			partitions = "all"
		}
		t.Add(k.topic, partitions, place, discardedSize(bytes), timeLeft(until), k.cause)
	}
	return t
}

func discardedInDetail(items []topics.DiscardedItem) command.Table {
	t := command.Table{Header: []string{"PARTITION", "OFFSETS", "SIZE", "DISCARDED", "DELETED IN", "PLACE", "LOCATION"}}
	for _, d := range items {
		partition, offsets, place := fmt.Sprint(d.Partition), command.OffsetRange(d.From, d.To),
			fmt.Sprint("broker ", d.Broker)
		if d.Partition < 0 {
			partition, offsets = "all", "all"
		}
		if d.Remote {
			place = "store"
		}
		t.Add(partition, offsets, discardedSize(d.Bytes), command.Age(d.Time), timeLeft(d.Until), place, d.Location)
	}
	return t
}

// discardedSize formats a size that is negative if it is unknown.
func discardedSize(bytes int64) string {
	if bytes < 0 {
		return "?"
	}
	return humanize.Bytes(bytes)
}

// timeLeft formats the time until a timestamp in Unix ms.
func timeLeft(timestamp int64) string {
	return humanize.Duration(max(time.Until(time.UnixMilli(timestamp)).Round(time.Second), time.Second))
}

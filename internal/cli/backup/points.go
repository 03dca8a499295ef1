package backup

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"

	"github.com/stelelog/stele/internal/admin/backup"
	"github.com/stelelog/stele/internal/admin/restore"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/saturate"
	"github.com/stelelog/stele/internal/cli/command"
	"github.com/stelelog/stele/internal/storage/tier"
)

func newBackupCreate(e *command.Env) *cobra.Command {
	var wait time.Duration
	cmd := &cobra.Command{
		Use:   "create NAME",
		Short: "Take a restore point now, and give it a name",
		Long: `Take a restore point now, for example before a risky deployment. The command returns when the point is
in the store, with every backed-up partition as it was at one instant.

Applications can keep running. But before you deploy an application that uses no transactions, stop
it and then create the point. After a restore, it would otherwise repeat its last results.

NAME begins with a letter, and no other point may have it. The point expires like any other, after
remote.log.backup.retention.ms. The exit status is 1 if no complete point can be taken in time, as
when a partition has no leader.`,
		Example: "  stele backup create before-release-42",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			name := args[0]
			if err := tier.CheckPointName(name); err != nil {
				return command.AsUsage(err)
			}
			if wait <= 0 {
				return command.Usagef("--wait must be positive, such as 5m")
			}
			return e.WithClient(cmd, command.Limits{Total: max(wait, time.Nanosecond)}, func(ctx context.Context, client *kgo.Client) error {
				id, err := backup.CreateRestorePoint(ctx, client, name, e.ProgressOnChange())
				if err != nil {
					return err
				}
				e.PrintLine("Restore point %s is in the store, with the ID %s.", name, id)
				e.PrintLine("To go back to it, pass --until %s to `stele backup restore`.", name)
				e.PrintLine("A running application without transactions may then repeat its last results. " +
					"To avoid that, stop it before you create a point.")
				return e.Show(map[string]string{"name": name, "id": id}, command.Table{})
			})
		},
	}
	cmd.Flags().DurationVar(&wait, "wait", 5*time.Minute, "how long to wait for the point")
	return cmd
}

// backupHistory is the result of `stele backup list`.
type backupHistory struct {
	// Points has the oldest point first, and Topics the topic with the largest history first.
	Points []tier.PointInfo `json:"points"`
	Topics []topicUsage     `json:"topics"`
}

// topicUsage is what a topic takes up in the store. HistoryBytes are needed only for earlier restore points.
type topicUsage struct {
	Topic        string `json:"topic"`
	Deleted      bool   `json:"deleted,omitempty"`
	RetentionMs  int64  `json:"backupRetentionMs"`
	CurrentBytes int64  `json:"currentBytes"`
	HistoryBytes int64  `json:"historyBytes"`
	Objects      int64  `json:"objects"`
}

func newBackupList(e *command.Env) *cobra.Command {
	var store storeFlags
	cmd := &cobra.Command{
		Use:   "list",
		Short: "List the restore points, and show what the history costs",
		Long: `List the times to which the cluster can be restored, and the space that each topic takes up in the store.

A complete point has all backed-up topics and all groups as they were at one instant. An incomplete
point lacks some partitions, for example because they had no leader. A point also stops being complete
if a topic is erased from the backup, or if a topic's shorter history may have expired. It still serves
the other topics. An idle cluster takes no new points; UNCHANGED UNTIL shows for how long one stayed current.

HISTORY counts the records that have left the brokers, and stay only for earlier points. To reduce
it, lower the topic's remote.log.backup.retention.ms.

` + storeHelp,
		Example: "  stele backup list\n  stele backup list --url s3://archive/kafka --cluster-id production",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			bucket, err := openBucket(e, cmd, store)
			if err != nil {
				return err
			}
			points, err := bucket.Points(cmd.Context())
			if err != nil {
				return err
			}
			markExpired(points, time.Now())
			// After a disaster the points matter most, so a damaged topic must not hide them.
			topics, err := storeUsage(cmd.Context(), bucket)
			e.Incomplete(err)
			return showBackupHistory(e, backupHistory{append([]tier.PointInfo{}, points...), topics})
		},
	}
	store.register(cmd)
	return e.VerboseFlag(cmd)
}

// markExpired leaves ExpiresFrom only in the points that may lack records by now, and does not call those complete.
func markExpired(points []tier.PointInfo, now time.Time) {
	hasLaterComplete := false
	for i, point := range slices.Backward(points) {
		if point.ExpiresFrom > 0 && point.ExpiresFrom <= now.UnixMilli() && hasLaterComplete {
			points[i].Complete = false
		} else {
			points[i].ExpiresFrom = 0
		}
		hasLaterComplete = hasLaterComplete || point.Complete
	}
}

// storeUsage measures the topics in the store, deleted or not. With an error, some topics are missing or too small.
func storeUsage(ctx context.Context, bucket tier.Bucket) ([]topicUsage, error) {
	current, currentErr := bucket.Topics(ctx)
	deleted, deletedErr := bucket.DeletedTopics(ctx)
	all := make([]topicUsage, len(current)+len(deleted))
	var workers errgroup.Group
	workers.SetLimit(verifyConcurrency)
	for i, topic := range slices.Concat(current, deleted) {
		workers.Go(func() error {
			usage, err := bucket.Usage(ctx, topic)
			row := topicUsage{
				Topic: topic.Name, Deleted: i >= len(current), RetentionMs: topic.BackupRetentionMs,
				CurrentBytes: usage.LiveBytes, HistoryBytes: usage.HistoryBytes, Objects: usage.Objects,
			}
			if row.Deleted {
				row.CurrentBytes, row.HistoryBytes = 0, usage.LiveBytes+usage.HistoryBytes
			}
			all[i] = row
			return err
		})
	}
	usageErr := workers.Wait()
	slices.SortFunc(all, func(a, b topicUsage) int {
		return cmp.Or(cmp.Compare(b.HistoryBytes, a.HistoryBytes), cmp.Compare(b.CurrentBytes, a.CurrentBytes),
			strings.Compare(a.Topic, b.Topic))
	})
	return all, cmp.Or(currentErr, deletedErr, usageErr)
}

func showBackupHistory(e *command.Env, history backupHistory) error {
	if e.Output == "json" {
		return e.JSON(history)
	}
	if err := showPoints(e, history.Points); err != nil {
		return err
	}
	var total topicUsage
	t := command.Table{Header: []string{"TOPIC", "CURRENT", "HISTORY", "OBJECTS", "HISTORY KEPT FOR"}}
	for _, topic := range history.Topics {
		total.CurrentBytes += topic.CurrentBytes
		total.HistoryBytes += topic.HistoryBytes
		if topic.Deleted {
			topic.Topic += " (deleted)"
		}
		t.Add(topic.Topic, humanize.Bytes(topic.CurrentBytes), humanize.Bytes(topic.HistoryBytes), topic.Objects,
			humanize.Duration(saturate.Millis(topic.RetentionMs)))
	}
	e.PrintLine("")
	e.PrintLine("The history takes %s, in addition to %s of current records.", humanize.Bytes(total.HistoryBytes),
		humanize.Bytes(total.CurrentBytes))
	return e.ShowFirstRows(t)
}

// showPoints prints the points, newest first. Of many, it prints the newest, the oldest and those with a name.
func showPoints(e *command.Env, points []tier.PointInfo) error {
	if len(points) == 0 {
		e.PrintLine("The store has no restore point. `stele backup status` shows whether backup is on.")
		return nil
	}
	e.PrintLine("The store has %s, from %s to %s.", humanize.Plural(len(points), "restore point"),
		restore.Instant(points[0].Time), restore.Instant(points[len(points)-1].UnchangedUntil))
	const newest = 5
	t := command.Table{Header: []string{"ID", "TIME", "UNCHANGED UNTIL", "NAME", "TOPICS", "STATE"}}
	hasComplete := false
	for i, point := range slices.Backward(points) {
		isLatestComplete := point.Complete && !hasComplete
		hasComplete = hasComplete || point.Complete
		isNotable := i == 0 || len(t.Rows) < newest || point.Name != "" || isLatestComplete
		if !isNotable && !e.ListsAll(len(points)) {
			continue
		}
		unchanged := "-"
		if point.UnchangedUntil > point.Time {
			unchanged = restore.Instant(point.UnchangedUntil)
		}
		t.Add(point.ID, restore.Instant(point.Time), unchanged, humanize.Text(point.Name), point.Topics,
			pointState(point))
	}
	err := e.Show(nil, t)
	if omitted := len(points) - len(t.Rows); omitted > 0 {
		e.PrintOmitted(omitted)
	}
	return err
}

func pointState(point tier.PointInfo) string {
	switch {
	case point.Complete:
		return "complete"
	case point.Erased:
		return "lacks an erased topic"
	case point.ExpiresFrom > 0:
		return "may lack expired history"
	case point.WithoutBackup:
		return "backup was off"
	}
	return "incomplete"
}

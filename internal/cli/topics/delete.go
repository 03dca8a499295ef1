package topics

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/topics"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
	backupcmd "github.com/stelelog/stele/internal/cli/backup"
	"github.com/stelelog/stele/internal/cli/command"
)

func newTopicDelete(e *command.Env) *cobra.Command {
	var ifThere, force bool
	confirm := &command.Confirmation{Question: "Delete these topics?"}
	cmd := &cobra.Command{
		Use:   "delete TOPIC...",
		Short: "Delete topics and their records",
		Long: `Delete topics. Their names are free at once. Their records stay on the disks for
log.discarded.retention.ms, one day by default; until then, stele topic undelete brings a topic back,
and stele topic purge frees its space. A topic with deletion.protection.enable=true cannot be deleted.`,
		Example: "  stele topic delete orders\n  stele topic delete orders --if-exists --yes",
		Args:    cobra.MinimumNArgs(1),
		RunE: func(cmd *cobra.Command, topics []string) error {
			for _, topic := range topics {
				if content, internal := internalTopicContent[topic]; internal && !force {
					return command.Usagef("%s is an internal topic: deleting it destroys %s; leave it, or "+
						"pass --force to confirm", topic, content)
				}
			}
			return e.WithClient(cmd, command.Ordinary, func(ctx context.Context, client *kgo.Client) error {
				if !confirm.Previewing {
					return Delete(ctx, e, client, topics, ifThere)
				}
				changes, err := describeTopicDeletions(ctx, client, topics, ifThere)
				if err != nil {
					return err
				}
				confirm.NothingToDo = len(changes) == 0
				return e.ShowPreview(changes...)
			})
		},
	}
	cmd.Flags().BoolVar(&ifThere, "if-exists", false, "succeed if the topic does not exist")
	cmd.Flags().BoolVar(&force, "force", false, "confirm the deletion of an internal topic such as __consumer_offsets")
	return e.Destructive(cmd, confirm)
}

// describeTopicDeletions returns the preview of `stele topic delete`.
func describeTopicDeletions(ctx context.Context, client *kgo.Client, topicNames []string, ifThere bool) ([]string, error) {
	details, err := admin.ListTopics(ctx, client, topicNames...)
	if err != nil {
		return nil, admin.WrapError("delete topics", err)
	}
	notKept, _ := topics.ForecastDeletion(ctx, client, topicNames) // Apache Kafka has no forecast, and promises nothing
	var changes []string
	for _, topic := range details.Sorted() {
		if ifThere && admin.IsUnknownTopic(topic.Err) {
			continue
		}
		if topic.Err != nil {
			return nil, admin.WrapError("delete topic "+topic.Topic, topic.Err)
		}
		partitions := humanize.Plural(len(topic.Partitions), "partition")
		change := fmt.Sprintf("delete topic %s, with the records of %s", topic.Topic, partitions)
		if reason := notKept[topic.Topic]; reason != "" {
			change += ". " + NotKeptWarning(topic.Topic, reason)
		}
		changes = append(changes, change)
	}
	return changes, nil
}

// NotKeptWarning returns a sentence without its full stop.
func NotKeptWarning(topic, reason string) string {
	return fmt.Sprintf("Without a backup, the records of %s may be gone for good within seconds: %s", topic, reason)
}

// Delete deletes topics and prints the result. With ifThere, a topic that does not exist is no error.
func Delete(ctx context.Context, e *command.Env, client *kgo.Client, topicNames []string, ifThere bool) error {
	notKept, _ := topics.ForecastDeletion(ctx, client, topicNames) // as in the preview
	for _, topic := range slices.Sorted(maps.Keys(notKept)) {
		fmt.Fprintf(e.Err, "%s.\n", NotKeptWarning(topic, notKept[topic]))
	}
	if len(notKept) > 0 {
		backupcmd.BackUpBeforeDeletion(ctx, e, client)
	}
	deletions, err := topics.Delete(ctx, client, topicNames...)
	if err != nil {
		return err
	}
	var errs []error
	deleted, until := []string{}, map[string]int64{}
	var withVerdict []string
	for _, d := range deletions {
		if ifThere && admin.IsUnknownTopic(d.Err) {
			continue
		}
		if d.Err != nil {
			errs = append(errs, d.Err)
			continue
		}
		deleted = append(deleted, d.Topic)
		e.PrintLine("deleted %s", d.Topic)
		// The warning above has said that the grace period may end within seconds.
		if !d.Confirmed || notKept[d.Topic] != "" {
			continue
		}
		withVerdict = append(withVerdict, d.Topic)
		if d.RestorableUntil > 0 {
			until[d.Topic] = d.RestorableUntil
		}
	}
	if e.Output == "json" {
		errs = append(errs, e.JSON(map[string]any{"deleted": deleted, "restorableUntilTimestamp": until}))
	} else {
		noteGracePeriods(e, withVerdict, until)
	}
	return errors.Join(errs...)
}

// noteGracePeriods says when the space of deleted topics is freed. It leaves the standard output to what scripts parse.
func noteGracePeriods(e *command.Env, deleted []string, until map[string]int64) {
	if !e.ListsAll(len(until)) {
		fmt.Fprintf(e.Err, "%s keep their disk space for now, and `stele topic undelete` brings one back. "+
			"`stele topic list --deleted` shows for how long.\n", humanize.Plural(len(until), "deleted topic"))
		deleted = slices.DeleteFunc(deleted, func(topic string) bool { return until[topic] != 0 })
	}
	for _, topic := range deleted {
		if end, restorable := until[topic]; restorable {
			fmt.Fprintf(e.Err, "The disk space of %s is freed in %s. Until then, "+
				"`stele topic undelete %[1]s` brings it "+
				"back, and `stele topic purge %[1]s` frees the space at once.\n", topic, timeLeft(end))
		} else {
			fmt.Fprintf(e.Err, "Topic %s cannot be undeleted. `stele discarded list` shows whether its records still "+
				"take disk space.\n", topic)
		}
	}
}

// listDeletedTopics is `stele topic list --deleted`.
func listDeletedTopics(ctx context.Context, e *command.Env, client *kgo.Client) error {
	list, err := topics.ListDeleted(ctx, client, "")
	if err != nil {
		return err
	}
	e.Incomplete(list.Missing...)
	if e.Output == "json" {
		return e.JSON(list.Topics)
	}
	if len(list.Topics) == 0 {
		e.PrintLine("No deleted topic is within its grace period.")
		return nil
	}
	t := command.Table{Header: []string{"TOPIC", "ID", "PARTITIONS", "SIZE", "DELETED", "PURGED IN", "RESTORABLE"}}
	for _, d := range list.Topics {
		restorable := "yes"
		if len(d.WithoutCopy) > 0 {
			restorable = "no running broker has " + namePartitions(e, d.WithoutCopy)
		}
		t.Add(d.Topic, d.TopicID.String(), d.Partitions, humanize.Bytes(d.Bytes), command.Age(d.DeletedAt),
			timeLeft(d.Until), restorable)
	}
	return e.Show(nil, t)
}

// namePartitions returns, for example, "partition 3" or "partitions 1,2".
func namePartitions(e *command.Env, ids []int32) string {
	return humanize.Agree(len(ids), "partition ", "partitions ") + e.PartitionList(ids)
}

// findDeleted lists the deleted topics with a name, and with the ID unless that is empty. It fails if there is none.
func findDeleted(ctx context.Context, client *kgo.Client, name, id string) (topics.DeletedTopics, error) {
	if wrong := kafka.ValidTopicName(name); wrong != "" {
		return topics.DeletedTopics{}, command.Usagef("%s", wrong)
	}
	list, err := topics.ListDeleted(ctx, client, name)
	if err != nil {
		return list, err
	}
	if id != "" {
		list.Topics = slices.DeleteFunc(list.Topics, func(t topics.DeletedTopic) bool { return t.TopicID.String() != id })
		name += " with the id " + id
	}
	if len(list.Topics) == 0 {
		return list, noLocalCopyError{fmt.Errorf("no deleted topic %s is within its grace period; "+
			"`stele topic list --deleted` shows those that are, and so can still be brought back", name)}
	}
	return list, nil
}

// undeleteOptions holds the flags of `stele topic undelete`.
type undeleteOptions struct {
	id, newName string
	partial     bool
	wait        time.Duration
}

func newTopicUndelete(e *command.Env) *cobra.Command {
	var o undeleteOptions
	cmd := &cobra.Command{
		Use:   "undelete TOPIC",
		Short: "Bring a deleted topic back within its grace period",
		Long: `Bring a deleted topic back with its id, records and settings, and the offsets of its groups.
Transactions that were open in it at the deletion are aborted in this topic.

If a client has created the topic again, the records that were written since then are kept in a topic
named TOPIC-interim-XXXXXX. Applications can keep running; they wait for a few seconds. Only
transactional producers must be stopped first. This also needs DELETE and READ on the topic, and
CREATE on that name.

If the brokers have given up the records of some partition, the command restores the topic from the
backup, with a new id; that needs access to the bucket. Without a backup it changes nothing.
--partial undeletes the other partitions instead. A partition without records then has no leader
until a broker with them returns, or until stele partition elect --unclean gives them up.
The exit status is 0 only if all records can be read.

It needs CREATE and DESCRIBE on the topic, and also ALTER on the cluster unless you created or deleted
the topic.`,
		Example: `  stele topic list --deleted
  stele topic undelete orders
  stele topic undelete orders --id q1Sh-9_ISia_zwGINzRvyQ`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if o.wait <= 0 {
				return command.Usagef("--wait %v: expected a positive duration", o.wait)
			}
			return e.WithClient(cmd, command.Unlimited, func(ctx context.Context, client *kgo.Client) error {
				err := undelete(ctx, e, client, args[0], &o)
				if _, lacksCopy := errors.AsType[noLocalCopyError](err); lacksCopy && backupcmd.IsEnabled(ctx, client) {
					return backupcmd.Undelete(e, cmd, client, args[0], o.id, o.newName, err)
				}
				return err
			})
		},
	}
	cmd.Flags().StringVar(&o.id, "id", "", "the topic's id, if several deleted topics had this name")
	cmd.Flags().StringVar(&o.newName, "as", "", "bring the topic back under this name, and leave the topic that has its name alone")
	cmd.Flags().BoolVar(&o.partial, "partial", false, "undelete even if the records of some partitions are not found")
	cmd.Flags().DurationVar(&o.wait, "wait", 30*time.Second, "how long to wait until the records can be read")
	return e.VerboseFlag(cmd)
}

// undelete brings a topic back from the disks of the brokers. It sets o.id once the topic is found.
func undelete(ctx context.Context, e *command.Env, client *kgo.Client, name string, o *undeleteOptions) error {
	requests, cancel := context.WithTimeout(ctx, 2*admin.RequestTimeout)
	defer cancel()
	list, err := findDeleted(requests, client, name, o.id)
	if err != nil {
		return err
	}
	t := list.Topics[0]
	// A client that may not purge leaves an empty interim topic behind. Repeating its command must not put that topic in the place
	// of the one that has just come back.
	if isRepetitionPossible := o.id == "" && o.newName == "" && t.IsEmpty(); isRepetitionPossible {
		if _, err := admin.DescribeTopicState(requests, client, name); err == nil {
			return fmt.Errorf("topic %s was not undeleted, because the deleted topic has no records, and a topic with its name "+
				"exists; pass --id=%s to replace that topic all the same", name, t.TopicID)
		}
	}
	o.id = t.TopicID.String()
	if err := checkUndelete(requests, e, client, list, *o); err != nil {
		return fmt.Errorf("topic %s was not undeleted: %w", name, err)
	}
	var interim *topics.InterimTopic
	if o.newName == "" {
		interim, err = topics.UndeleteInPlace(ctx, client, t)
	} else {
		err = topics.Undelete(requests, client, t, o.newName)
		t.Topic = o.newName
	}
	if err != nil {
		return err
	}
	err = showUndeleted(e, t, interim, topics.AwaitUndeleted(ctx, client, t, o.wait))
	return errors.Join(err, interim.Check())
}

// checkUndelete returns why the topic in list must not be undeleted, if there is a reason.
func checkUndelete(ctx context.Context, e *command.Env, client *kgo.Client, list topics.DeletedTopics, o undeleteOptions) error {
	if len(list.Topics) > 1 {
		var choices []string
		for _, t := range list.Topics {
			choices = append(choices,
				fmt.Sprintf("--id=%s (deleted %s, %s)", t.TopicID, command.Age(t.DeletedAt), humanize.Bytes(t.Bytes)))
		}
		return fmt.Errorf("%d deleted topics had this name; pass %s", len(choices), strings.Join(choices, " or "))
	}
	if err := list.UnsupportedBroker(); err != nil {
		return err
	}
	if missing := list.Topics[0].WithoutCopy; len(missing) > 0 && !o.partial {
		err := fmt.Errorf("no running broker has all records of %s; %s; or pass --partial to undelete the rest",
			namePartitions(e, missing), list.ExplainMissingCopies(ctx, client))
		return noLocalCopyError{errors.Join(err, errors.Join(list.Missing...))}
	}
	return nil
}

func showUndeleted(
	e *command.Env, t topics.DeletedTopic, interim *topics.InterimTopic, unrestored []topics.UnrestoredPartition,
) error {
	if e.Output == "json" {
		result := struct {
			topics.DeletedTopic
			Unrestored []topics.UnrestoredPartition `json:"unrestoredPartitions"`
			Interim    *topics.InterimTopic         `json:"interimTopic,omitempty"`
		}{t, unrestored, interim}
		if err := e.JSON(result); err != nil {
			return err
		}
	}
	if len(unrestored) == 0 {
		e.PrintLine("Topic %s is back, with its %s, settings and committed offsets.", t.Topic,
			humanize.Plural(int(t.Partitions), "partition"))
	} else {
		e.PrintLine("Topic %s exists again, but only %d of its %s can be read in full.", t.Topic,
			int(t.Partitions)-len(unrestored), humanize.Plural(int(t.Partitions), "partition"))
	}
	if interim != nil {
		showInterim(e, t.Topic, interim)
	}
	if open := t.WithOpenTransactions; len(open) > 0 {
		e.PrintLine("Transactions that were open at the deletion are aborted in %s; "+
			"`stele events --kind transaction` lists them.", namePartitions(e, open))
	}
	var leaderless []int32
	var short []string
	for _, p := range unrestored {
		if p.HighWatermark < 0 {
			leaderless = append(leaderless, p.Partition)
		} else {
			short = append(short, fmt.Sprintf("Partition %d is readable below offset %d, and was below %d.", p.Partition,
				p.HighWatermark, p.WasAtLeast))
		}
	}
	if len(leaderless) > 0 {
		e.PrintLine("No leader serves %s.", namePartitions(e, leaderless))
	}
	e.PrintFirstLines(short)
	if len(unrestored) > 0 {
		return fmt.Errorf("topic %s is not fully restored; `stele topic describe %[1]s` says what each partition waits for", t.Topic)
	}
	return nil
}

func showInterim(e *command.Env, name string, interim *topics.InterimTopic) {
	if interim.KeptAs == "" {
		e.PrintLine("The topic that had taken its name had no records, and is deleted.")
	} else {
		e.PrintLine("The records that were written since the deletion are in the topic %s.", interim.KeptAs)
		e.PrintLine("`stele redrive %s --to %s` appends them. Consumers that were running may get them a second time.",
			interim.KeptAs, name)
	}
	e.PrintLine("Restart any consumer that reads the topic without a group, " +
		"because it has kept its position in the other topic.")
}

// purgeCommand is one use of `stele topic purge`.
type purgeCommand struct {
	*command.Env
	id          string
	eraseBackup bool
	confirm     command.Confirmation
	// These are set by the first run. After a preview, a topic that was deleted while the question was open must not be purged too.
	onDisks []topics.DeletedTopic
	inStore backupcmd.Erasure
}

func newTopicPurge(e *command.Env) *cobra.Command {
	c := &purgeCommand{Env: e, confirm: command.Confirmation{Question: "Purge the topic? This cannot be undone."}}
	cmd := &cobra.Command{
		Use:   "purge TOPIC",
		Short: "Free the disk space of a deleted topic now",
		Long: `End the grace period of the deleted topics with this name. The brokers delete their records in the
background; one that is down does so when it returns. A topic that has the name now is not affected.
It needs DELETE on the topic, and ALTER on the cluster.

The backup keeps the topic for remote.log.backup.retention.ms. If the records must be gone for good,
pass --erase-backup, which also works after the grace period and needs your own access to the store.
In a cluster without a backup, every purge also deletes the remote records of a tiered topic.`,
		Example: "  stele topic purge orders\n  stele topic purge leaked --erase-backup\n  stele topic purge orders --id q1Sh-9_ISia_zwGINzRvyQ --yes",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			limits := command.Ordinary
			if c.eraseBackup {
				limits = command.Unlimited // the store may have millions of objects of the topic
			}
			return e.WithClient(cmd, limits, func(ctx context.Context, client *kgo.Client) error {
				if err := c.find(ctx, cmd, client, args[0]); err != nil {
					return err
				}
				if c.confirm.Previewing {
					return c.preview()
				}
				return c.purge(ctx, client)
			})
		},
	}
	cmd.Flags().StringVar(&c.id, "id", "", "only the deleted topic with this id")
	cmd.Flags().BoolVar(&c.eraseBackup, "erase-backup", false, "also erase the topic from the backup, with its history")
	c.inStore.Register(cmd)
	return e.Destructive(cmd, &c.confirm)
}

func (c *purgeCommand) find(ctx context.Context, cmd *cobra.Command, client *kgo.Client, name string) error {
	if len(c.onDisks)+len(c.inStore.Topics) > 0 {
		return nil
	}
	list, err := findDeleted(ctx, client, name, c.id)
	c.onDisks = append([]topics.DeletedTopic{}, list.Topics...)
	_, isGoneFromDisks := errors.AsType[noLocalCopyError](err)
	if !c.eraseBackup || (err != nil && !isGoneFromDisks) {
		return err
	}
	if err := c.inStore.Find(ctx, c.Env, cmd, client, name, c.id); err != nil {
		return err
	}
	if isGoneFromDisks && len(c.inStore.Topics) == 0 {
		return fmt.Errorf("neither the brokers nor the backup have a deleted topic %s; if the topic exists, delete it first", name)
	}
	return nil
}

func (c *purgeCommand) preview() error {
	var changes []string
	for _, t := range c.onDisks {
		changes = append(changes, fmt.Sprintf("purge %s of the topic %s with the id %s, which was deleted %s",
			humanize.Bytes(t.Bytes), t.Topic, t.TopicID, command.Age(t.DeletedAt)))
	}
	for _, t := range c.inStore.Topics {
		changes = append(changes, fmt.Sprintf("erase the topic %s with the id %s from the backup, so that no restore point has its records",
			t.Name, t.ID))
	}
	return c.ShowPreview(changes...)
}

func (c *purgeCommand) purge(ctx context.Context, client *kgo.Client) error {
	for _, t := range c.onDisks {
		if err := topics.PurgeDeleted(ctx, client, t.Topic, t.TopicID); err != nil {
			return err
		}
		c.PrintLine("The deleted topic %s with the id %s is purged, which frees %s on the brokers' disks.", t.Topic,
			t.TopicID.String(), humanize.Bytes(t.Bytes))
	}
	if err := c.inStore.Run(ctx, c.Env, client); err != nil {
		return err
	}
	if !c.eraseBackup && backupcmd.IsEnabled(ctx, client) {
		c.PrintLine("The backup keeps what it has of the topic. To erase that too, repeat the command with --erase-backup.")
	}
	if c.Output != "json" {
		return nil
	}
	erased := []kafka.UUID{}
	for _, t := range c.inStore.Topics {
		erased = append(erased, t.ID)
	}
	return c.JSON(map[string]any{"purged": c.onDisks, "erasedFromBackup": erased})
}

// noLocalCopyError marks the errors of an undelete after which the backup is tried.
type noLocalCopyError struct{ error }

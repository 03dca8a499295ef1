package backup

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/backup"
	"github.com/stelelog/stele/internal/admin/restore"
	"github.com/stelelog/stele/internal/admin/topics"
	"github.com/stelelog/stele/internal/cli/command"
	"github.com/stelelog/stele/internal/storage/tier"
)

// IsEnabled reports whether the cluster is backed up. It is false for a client without DESCRIBE on the cluster.
func IsEnabled(ctx context.Context, client *kgo.Client) bool {
	status, err := backup.DescribeTier(ctx, client)
	return err == nil && slices.ContainsFunc(status.Brokers, func(b backup.TierBroker) bool { return b.BackupIntervalMs > 0 })
}

// BackUpBeforeDeletion takes a restore point, so that the backup has the latest records of topics that the brokers
// will not keep. A failure only causes a warning, because the operator may be deleting the topics to free a full disk.
func BackUpBeforeDeletion(ctx context.Context, e *command.Env, client *kgo.Client) {
	ctx, cancel := context.WithTimeout(ctx, admin.RequestTimeout)
	defer cancel()
	if !IsEnabled(ctx, client) {
		return
	}
	name := fmt.Sprint("before-deletion-", time.Now().UnixMilli())
	if _, err := backup.CreateRestorePoint(ctx, client, name, e.ProgressOnChange()); err != nil {
		fmt.Fprintf(e.Err, "warning: the backup may lack the latest records: %v\n", err)
		return
	}
	fmt.Fprintf(e.Err, "Restore point %s was taken, "+
		"from which `stele topic undelete` restores a topic that is backed up.\n", name)
}

// Undelete restores a deleted topic from the last restore point that has the topic. id and newName may be empty.
// whyNotLocal says why the brokers' disks cannot serve.
func Undelete(
	e *command.Env, cmd *cobra.Command, client *kgo.Client, name, id, newName string, whyNotLocal error,
) error {
	deleted, err := findDeletedInBackup(e, cmd, name, id)
	if err != nil {
		return fmt.Errorf("%w; the backup cannot stand in: %w", whyNotLocal, err)
	}
	command := fmt.Sprintf("stele backup restore %s --topic-id=%s", name, deleted.ID)
	local, err := topics.ListDeleted(cmd.Context(), client, name)
	if err != nil {
		return err
	}
	// A broker that is only restarting has the records up to the deletion, and the backup may lack the last minutes.
	if down := local.CheckAllAsked(cmd.Context(), client); down != nil && len(local.Topics) > 0 {
		return fmt.Errorf("%w; if a broker is lost for good, `%s` uses the backup", whyNotLocal, command)
	}
	// The topic with the name may be the result of an earlier run, so only the operator can decide to replace it.
	if _, err := admin.DescribeTopicState(cmd.Context(), client, name); err == nil && newName == "" {
		return fmt.Errorf("only the backup has the deleted topic %s, and another topic has its name; stop its consumers and "+
			"run `%s --replace`, which keeps the other topic recoverable, or pass --as NEW-NAME", name, command)
	}
	fmt.Fprintf(e.Err, "The brokers do not have all records of %s, so the backup is used. Records that were written "+
		"after its last restore point are missing.\n", name)
	c := &restoreCommand{Env: e, options: restore.Options{Topics: []string{name}, TopicID: deleted.ID, As: newName}}
	if err = c.run(cmd, nil); err != nil && !errors.Is(err, errFinished) {
		return fmt.Errorf("`%s` has failed: %w", command, err)
	}
	return err
}

// findDeletedInBackup returns the topic with the ID or, if id is empty, the topic of that name with records that was deleted last.
func findDeletedInBackup(e *command.Env, cmd *cobra.Command, name, id string) (found tier.TopicDefinition, err error) {
	bucket, err := openBucket(e, cmd, storeFlags{})
	if err != nil {
		return found, err
	}
	deleted, err := bucket.DeletedTopics(cmd.Context())
	if err != nil {
		return found, err
	}
	points, err := bucket.Points(cmd.Context())
	if err != nil {
		return found, err
	}
	for _, d := range deleted {
		isCandidate := d.Name == name && d.BackedUp && (id == "" || id == d.ID.String())
		if !isCandidate || d.DeletedAt < found.DeletedAt {
			continue
		}
		last, err := restore.LastPointWith(cmd.Context(), bucket, points, d)
		if err != nil {
			return found, err
		}
		// A client may have created the name again, and an undelete or an operator has deleted that empty topic.
		if id != "" || last.Offsets > 0 {
			found = d
		}
	}
	if found.Name == "" {
		return found, errors.New("it has no records of such a deleted topic")
	}
	return found, nil
}

// Erasure is the part of `stele topic purge --erase-backup` that concerns the store.
type Erasure struct {
	// Topics has the deleted topics that the store has.
	Topics []tier.TopicDefinition

	store  storeFlags
	bucket tier.Bucket
}

// Register adds the flag that a user may need to reach the store.
func (x *Erasure) Register(cmd *cobra.Command) {
	cmd.Flags().StringVar(&x.store.endpoint, "endpoint", "", "with --erase-backup: URL of the store's server, as for stele backup")
}

// Find sets Topics to the deleted topics with a name, and with the ID unless that is empty.
func (x *Erasure) Find(ctx context.Context, e *command.Env, cmd *cobra.Command, client *kgo.Client, name, id string) (err error) {
	x.bucket, err = openBucket(e, cmd, x.store)
	if errors.Is(err, backup.ErrNoStore) {
		return nil
	} else if err != nil {
		return err
	}
	x.Topics, err = restore.FindErasable(ctx, client, x.bucket, name)
	x.Topics = slices.DeleteFunc(x.Topics, func(d tier.TopicDefinition) bool { return id != "" && id != d.ID.String() })
	return err
}

// Run erases Topics from the store.
func (x *Erasure) Run(ctx context.Context, e *command.Env, client *kgo.Client) error {
	progress := e.ThrottledProgress()
	err := restore.Erase(ctx, client, x.bucket, x.Topics, func(done, total int) { progress("%d of %d restore points", done, total) })
	if err != nil {
		return err
	}
	for _, d := range x.Topics {
		e.PrintLine("The deleted topic %s with the id %s is erased from the backup. The restore points that had it are now incomplete.",
			d.Name, d.ID.String())
	}
	if len(x.Topics) > 0 {
		e.PrintLine("A standby keeps its own copy and its own backup. If you have a standby, delete and erase the topic there too.")
	}
	return nil
}

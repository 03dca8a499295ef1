package backup

import (
	"errors"
	"fmt"
	"reflect"
	"time"

	"github.com/spf13/cobra"

	"github.com/stelelog/stele/internal/admin/restore"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/cli/command"
)

const restoreHelp = `Restore topics and their groups as they were at one instant, a restore point. --until takes a time,
or a name or an ID from stele backup list. The default is the latest point. Every record keeps its
offset. The output states the instant. If the result may be wrong, as when a group may repeat or skip
work, the output says why, and the exit status is 1 although the restore has finished.

--all restores a lost cluster on empty nodes with its cluster.id, with settings, ACLs, quotas and
saved users. It locks the old cluster out of the store, and is rejected while that cluster runs.
Applications wait until it has finished.
--rehearse does that on brokers with remote.log.storage.read.only=true, and locks no cluster out.

In a running cluster, name the topics. --as or --suffix gives them new names. With --replace they
take the place of the present topics, and the groups that read them go back too; the command first
takes a restore point, and prints how to return to it. --group also takes a group back in its other
topics, so that its application writes the restored topics again. Stop those applications first.

--missed-by restores just the records that were deleted before a group had read them, and those that
it has then passed over. They go into the topic TOPIC.missed-by-GROUP, and nothing else changes.

If a restore is interrupted, run it again. On a secured cluster, run it as a super user.

`

// restoreCommand is one use of `stele backup restore`.
type restoreCommand struct {
	*command.Env
	store          storeFlags
	options        restore.Options
	all            bool
	until, topicID string
	missedBy       string
	confirm        command.Confirmation
	// previewed is the plan that the operator has confirmed, or nil.
	previewed *restore.Restore
}

func newBackupRestore(e *command.Env) *cobra.Command {
	c := &restoreCommand{Env: e}
	o := &c.options
	c.confirm.Needed = func() bool { return o.TakesOver() || o.Replace || len(o.Groups) > 0 }
	cmd := &cobra.Command{
		Use:   "restore [TOPIC...]",
		Short: "Restore topics or a whole cluster to a point in time",
		Long:  restoreHelp + storeHelp,
		Example: `  stele backup restore --all --dry-run
  stele backup restore --all --until 2026-03-01T09:30:00Z
  stele backup restore --all --rehearse --replication-factor 1
  stele backup restore orders --as orders-before --until 2h
  stele backup restore orders --missed-by billing
  stele backup restore ledger --group bank --replace --until before-release-42`,
		Args:    cobra.ArbitraryArgs,
		PreRunE: c.parse,
		RunE:    c.run,
	}
	c.store.register(cmd)
	flags := cmd.Flags()
	flags.BoolVar(&c.all, "all", false, "restore all topics and groups")
	flags.StringVar(&c.until, "until", "", "a time in RFC 3339, an age such as 2h, or a restore point (default: the latest)")
	flags.BoolVar(&o.Replace, "replace", false, "replace the running cluster's topics, which stay recoverable")
	flags.BoolVar(&o.WithoutUndo, "without-undo", false, "with --replace: take no restore point first")
	flags.StringArrayVar(&o.Groups, "group", nil, "a group to take back in all of its topics; may be repeated")
	flags.StringVar(&o.As, "as", "", "restore the topic under this name; without --until, with all that the store has")
	flags.StringVar(&o.Suffix, "suffix", "", "restore each topic under its name with this ending")
	flags.StringVar(&c.missedBy, "missed-by", "", "restore only the records that this group has missed, under a new name")
	flags.StringVar(&c.topicID, "topic-id", "", "the ID of the topic, if the store has several of that name")
	flags.BoolVar(&o.Rehearse, "rehearse", false, "restore into a cluster that only reads the store")
	flags.Int16VarP(&o.ReplicationFactor, "replication-factor", "r", 0, "replicas per partition (default: as before)")
	flags.BoolVar(&o.WithoutACLs, "without-acls", false, "do not restore the ACLs")
	flags.BoolVar(&o.WithRevokedACLs, "with-revoked-acls", false, "with --all: also restore permissions that were revoked after the point")
	flags.BoolVar(&o.WithoutUsers, "without-users", false, "do not restore the SCRAM credentials")
	flags.StringSliceVar(&o.WithoutRecords, "without-records", nil, "with --all: topics to treat as not backed up")
	flags.BoolVar(&o.AcceptLoss, "accept-loss", false, "restore although the backup lacks what the preview names")
	return e.Destructive(e.VerboseFlag(cmd), &c.confirm)
}

// parse checks the flags, and completes the options.
func (c *restoreCommand) parse(cmd *cobra.Command, topics []string) (err error) {
	o := &c.options
	o.Topics = topics
	if err := c.checkCombination(); err != nil {
		return err
	}
	if cmd.Flags().Changed("replication-factor") && o.ReplicationFactor < 1 {
		return command.Usagef("--replication-factor %d: expected at least 1", o.ReplicationFactor)
	}
	if c.topicID != "" {
		o.TopicID, err = kafka.ParseUUID(c.topicID)
		if err != nil {
			return command.Usagef("--topic-id %s: %v", c.topicID, err)
		}
	}
	c.confirm.Question = "Restore these topics, and set the offsets of these groups?"
	if o.TakesOver() {
		c.confirm.Question = "Restore, and lock the old cluster out of the store? This cannot be undone."
	}
	if !cmd.Flags().Changed("until") {
		return nil
	}
	return c.parseUntil()
}

func (c *restoreCommand) checkCombination() error {
	o := c.options
	switch {
	case c.all == (len(o.Topics) > 0):
		return command.Usagef("backup restore: name the topics, or pass --all")
	case (o.As != "" || c.topicID != "") && len(o.Topics) != 1:
		return command.Usagef("--as and --topic-id need exactly one topic; --suffix renames several")
	case command.Count([]bool{o.As != "", o.Suffix != "", o.Replace, o.Rehearse},
		func(given bool) bool { return given }) > 1:
		return command.Usagef("pass only one of --as, --suffix, --replace and --rehearse")
	case (c.all || o.Rehearse) && (o.Suffix != "" || len(o.Groups) > 0):
		return command.Usagef("--suffix and --group apply to named topics in a running cluster")
	case c.missedBy != "" && (c.all || o.Replace || o.Rehearse || c.until != "" || c.topicID != "" || len(o.Groups) > 0):
		return command.Usagef("--missed-by needs the names of topics, and allows only --as or --suffix to choose the new names")
	case !c.all && len(o.WithoutRecords) > 0:
		return command.Usagef("--without-records needs --all")
	case o.WithRevokedACLs && (o.Copies() || o.WithoutACLs):
		return command.Usagef("--with-revoked-acls applies to the restore of an empty cluster, and excludes --without-acls")
	}
	return nil
}

func (c *restoreCommand) parseUntil() error {
	at, err := time.Parse(time.RFC3339, c.until)
	if ago, ageErr := time.ParseDuration(c.until); ageErr == nil {
		at, err = time.Now().Add(-ago), nil
	}
	switch {
	case c.until == "": // as from an unset variable in a script, which must not select the latest point
		return command.Usagef("--until is empty: expected a time, an age or a restore point")
	case err != nil:
		c.options.Point = c.until
	case at.UnixMilli() <= 0 || at.After(time.Now()):
		return command.Usagef("--until %s: expected a time between 1970 and now; check the time zone", c.until)
	default:
		c.options.UntilMs = at.UnixMilli()
	}
	return nil
}

func (c *restoreCommand) run(cmd *cobra.Command, _ []string) error {
	bucket, err := openBucket(c.Env, cmd, c.store)
	if err != nil {
		return err
	}
	client, dialer, err := c.Connect(cmd.Flags())
	if err != nil {
		return err
	}
	defer client.Close()
	o := c.options
	progress := c.ThrottledProgress()
	o.Progress = func(step string, done, total int) { progress("%s: %d of %d", step, done, total) }
	o.Waiting = c.ProgressOnChange()
	if c.previewed != nil {
		o.Point = c.previewed.Point.ID // a later point may have been taken while the question was open
	}
	if c.missedBy != "" {
		if err := c.selectMissed(cmd.Context(), client, &o); err != nil {
			return dialer.Explain(err)
		}
	}
	plan, err := restore.Plan(cmd.Context(), client, bucket, o)
	if err != nil {
		return dialer.Explain(err)
	}
	if c.previewed != nil && !reflect.DeepEqual(plan.Access, c.previewed.Access) {
		return errors.New("nothing was changed, because the users, ACLs or settings in the store differ from the preview; " +
			"find out who writes to the store")
	}
	if damage := plan.Damaged(); c.confirm.Previewing || len(damage) > 0 {
		c.previewed = plan
		c.confirm.NothingToDo = len(damage) > 0
		c.Incomplete(damage...)
		return showRestore(c.Env, plan, o, true)
	}
	if err := plan.Run(cmd.Context()); err != nil {
		// The next run repeats neither the settings nor the point, so only this run can report them.
		err = errors.Join(dialer.Explain(err), errors.Join(plan.Failed...))
		if plan.UndoPoint != "" {
			err = fmt.Errorf("%w; restore point %s has the state before this restore", err, plan.UndoPoint)
		}
		return fmt.Errorf("the restore is incomplete and can be run again: %w", err)
	}
	c.Incomplete(plan.Failed...)
	if err := showRestore(c.Env, plan, o, false); err != nil {
		return err
	}
	if c.missedBy != "" {
		c.printHowToRead(cmd.Context(), client, plan)
	}
	if doubt := plan.MayBeWrong(); doubt != nil {
		return fmt.Errorf("%w, but %w", errFinished, errors.Join(doubt, errors.Join(plan.Failed...)))
	}
	return nil
}

// errFinished begins the error of a restore whose result may be wrong.
var errFinished = errors.New("the restore has finished, and need not be repeated")

package records

import (
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/stelelog/stele/internal/admin/redrive"
	"github.com/stelelog/stele/internal/admin/search"
	"github.com/stelelog/stele/internal/cli/command"
)

// redriveCommand has the flags of `stele redrive`, and what its preview passes on to its run.
type redriveCommand struct {
	request   redrive.Request
	rate      int
	keeper    string // the file of --source-command-config
	schemas   *SchemaFlags
	confirm   command.Confirmation
	previewed *redrive.Job
}

// NewRedriveCommand returns `stele redrive`.
func NewRedriveCommand(e *command.Env) *cobra.Command {
	c := &redriveCommand{confirm: command.Confirmation{Question: "Send these records?"}}
	cmd := &cobra.Command{
		Use:   "redrive TOPIC",
		Short: "Return dead letters to their topics, or copy records to another topic",
		Long: `Send the dead letters in TOPIC back to the topics and partitions that their headers name.
The headers of Spring Kafka, Kafka Connect and share groups are known. With --to, send any
records to one topic. Keys, values and headers stay as they are, and timestamps are new.
Nothing is deleted from TOPIC.

With --discarded, send the records that a failover has removed from TOPIC back to their
partitions. That needs ALTER on the cluster that keeps them.

The command ends at the offsets at which it began, and sends no record twice. If it is
interrupted or killed, run it again. A later redrive leaves out what was sent before. For
that, it keeps a journal in the topic stele-redrive-TOPIC-journal.

` + selectionHelp + `
stele find, with the same conditions, shows the records.`,
		Example: `  stele redrive orders-dlt --dry-run
  stele redrive orders-dlt --key customer-17
  stele redrive orders-dlt --from -2h --rate 100 --yes
  stele redrive orders --where '.total > 1000' --to large-orders
  stele redrive orders --discarded`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			c.request.Topic = args[0]
			return runRedrive(e, cmd, c)
		},
	}
	addSelectionFlags(cmd, &c.request.Selection)
	c.schemas = AddSchemaFlags(cmd)
	flags := cmd.Flags()
	flags.StringVar(&c.request.To, "to", "", "send all records to this topic, partitioned by key")
	flags.BoolVar(&c.request.Again, "again", false, "include the records that an earlier redrive has sent")
	flags.BoolVar(&c.request.Discarded, "discarded", false, "send the records that stele discarded list shows for the topic")
	flags.StringVar(&c.keeper, "source-command-config", "",
		"with --discarded, client properties file of the other cluster, if that keeps the records")
	flags.IntVar(&c.rate, "rate", 0, "send at most this many records per second (0: no limit)")
	return e.Destructive(cmd, &c.confirm)
}

func runRedrive(e *command.Env, cmd *cobra.Command, c *redriveCommand) error {
	ctx := cmd.Context()
	if c.rate < 0 {
		return command.Usagef("--rate %d: expected records per second, or 0 for no limit", c.rate)
	}
	if c.request.Discarded && c.request.Selection.Last > 0 {
		return command.Usagef("--discarded does not work with --last; select the records with --from")
	}
	if c.keeper != "" && !c.request.Discarded {
		return command.Usagef("--source-command-config needs --discarded")
	}
	decoder, err := NewDecoder(e, cmd, c.schemas)
	if err != nil {
		return err
	}
	status := newStatusLine(e.Err)
	defer status.clear()
	options := redrive.Options{
		Search: search.Options{Decoder: decoder, Now: time.Now(), Progress: status.showRead},
		Rate:   c.rate, Progress: status.showSent,
	}
	if _, err := newSearch(cmd, c.request.Selection, options.Search); err != nil {
		return err
	}
	client, dialer, err := e.Connect(cmd.Flags())
	if err != nil {
		return err
	}
	defer client.Close()
	if c.keeper != "" {
		other := &command.Env{Err: e.Err, CommandConfig: c.keeper, Abort: e.Abort}
		options.Keeper, _, err = other.Connect(command.Invocation(ctx, nil).Flags())
		if err != nil {
			return err
		}
		defer options.Keeper.Close()
	}
	var r *redrive.Redrive
	if c.previewed != nil {
		r, err = redrive.Open(ctx, client, *c.previewed, options)
	} else {
		r, err = redrive.Plan(ctx, client, c.request, options)
	}
	var preview redrive.Report
	if err == nil && c.confirm.Previewing {
		preview, err = r.Preview(ctx)
	}
	status.clear()
	switch {
	case ctx.Err() != nil:
		return errors.New("interrupted; nothing was sent")
	case err != nil:
		return dialer.Explain(err)
	case c.confirm.Previewing:
		c.previewed, c.confirm.NothingToDo = &r.Job, preview.NothingToDo()
		return showRedrive(e, preview)
	}

	report, err := r.Run(ctx)
	status.clear()
	if showErr := showRedrive(e, report); showErr != nil || report.Finished {
		return showErr
	}
	switch {
	case errors.Is(err, redrive.ErrTakenOver):
		return err
	case ctx.Err() != nil:
		err = errors.New("interrupted")
	case err == nil:
		err = errors.New(e.FirstReasons(report.Problems()))
	}
	return fmt.Errorf("the redrive is not finished: %w; the same command continues it, and sends nothing twice", err)
}

func showRedrive(e *command.Env, report redrive.Report) error {
	for _, problem := range report.Problems() {
		e.Incomplete(errors.New(problem))
	}
	if e.Output == "json" {
		return e.JSON(report)
	}
	e.PrintLine("%s", report.Verdict())
	for _, note := range report.Notes() {
		e.PrintLine("%s", note)
	}
	if report.DryRun {
		e.PrintLine("Nothing was changed.")
	}
	return nil
}

package groups

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"strconv"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/groups"
	"github.com/stelelog/stele/internal/admin/payload"
	"github.com/stelelog/stele/internal/admin/skip"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/cli/command"
	recordscmd "github.com/stelelog/stele/internal/cli/records"
)

const groupSkipHelp = `Show the record at which a consumer group is stuck, and skip that record.

The consumers need not be stopped. The member that owns the partition has to join the group
again, which causes a rebalance. The offsets of other partitions do not change.

Take --offset from the application's error. Without it, the command shows the first uncommitted
record, which can be a good one, because consumers commit many records at once. If uncommitted
records lie before --offset, the group passes over them too. The command then needs --copy-to,
which keeps them, or --skip-earlier. With --offset, running it twice skips no second record.

A share group needs no skip: it gives up a record after share.delivery.count.limit attempts.`

// skipCommand is the state of group skip. The plan of the preview is the one that is executed.
type skipCommand struct {
	*command.Env
	request skip.Request
	watch   time.Duration
	confirm command.Confirmation
	decoder *payload.Decoder
	// connection has the flags with which a printed command reaches the same cluster.
	connection []string
	plan       *skip.Plan
}

func newGroupSkip(e *command.Env) *cobra.Command {
	c := &skipCommand{Env: e, confirm: command.Confirmation{Question: "Skip this record?"}}
	var topic string
	cmd := &cobra.Command{
		Use:   "skip GROUP",
		Short: "Show the record at which a group is stuck, and skip it",
		Long:  groupSkipHelp,
		Example: `  stele group skip billing --dry-run
  stele group skip billing --topic orders:1 --offset 41
  stele group skip billing --topic orders:1 --offset 41 --copy-to orders.dead --yes`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, _ []string) error {
			return e.WithClient(cmd, command.Limits{Total: 2*time.Minute + 3*c.watch}, c.run)
		},
	}
	flags := cmd.Flags()
	flags.StringVarP(&topic, "topic", "t", "", "the partition, as TOPIC:PARTITION; by default the only one with lag")
	flags.Int64Var(&c.request.Offset, "offset", -1, "offset of the record that fails (-1: the first uncommitted record)")
	flags.StringVar(&c.request.CopyTo, "copy-to", "", "keep the skipped records in this `topic`, as dead letters")
	flags.BoolVar(&c.request.SkipEarlier, "skip-earlier", false, "also skip uncommitted records before --offset, without a copy")
	flags.DurationVar(&c.watch, "watch", skip.DefaultWatch, "how long to check that no consumer commits the old offset again")
	schemas := recordscmd.AddSchemaFlags(cmd)
	cmd.PreRunE = func(cmd *cobra.Command, args []string) (err error) {
		c.request.Group = args[0]
		c.connection = connectionFlags(e, cmd)
		if err := c.parseFlags(topic); err != nil {
			return err
		}
		c.decoder, err = recordscmd.NewDecoder(e, cmd, schemas)
		return err
	}
	return e.Destructive(cmd, &c.confirm)
}

func (c *skipCommand) parseFlags(topic string) (err error) {
	if topic != "" {
		c.request.Where, err = admin.ParseSelection(topic)
	}
	switch {
	case err != nil:
		return command.Usagef("--topic: %w", err)
	case c.request.Offset < -1:
		return command.Usagef("--offset %d: an offset is not negative", c.request.Offset)
	case c.watch < 0 || c.watch > time.Hour:
		return command.Usagef("--watch %v: use a duration from 0s to 1h", c.watch)
	case c.request.Offset < 0 && c.confirm.Yes && !c.confirm.DryRun:
		return command.Usagef("group skip: --yes needs --topic TOPIC:PARTITION and --offset, " +
			"or a second run would skip a second record; --dry-run shows both")
	}
	return nil
}

func (c *skipCommand) run(ctx context.Context, client *kgo.Client) (err error) {
	wasPreviewed := c.plan != nil
	if !wasPreviewed {
		c.plan, err = skip.Prepare(ctx, client, c.request)
		if err != nil {
			return err
		}
	}
	c.confirm.NothingToDo = c.plan.AlreadyPast
	refusal := c.plan.Check()
	if c.confirm.Previewing || refusal != nil {
		if err := c.preview(ctx); err != nil || refusal == nil {
			return err
		}
		return fmt.Errorf("%w; keep them with --copy-to TOPIC, or give them up with --skip-earlier", refusal)
	}
	result, err := c.plan.Execute(ctx, client, c.watch, func(line string) { fmt.Fprintln(c.Err, line) })
	var undo string
	if result.Skipped {
		undo = c.plan.UndoCommand(c.connection...)
	}
	if err != nil {
		printUndo(c.Env, undo)
		return err
	}
	if c.Output == "json" {
		return c.showJSON(ctx, result, undo)
	}
	report := c.plan.Report(result)
	c.PrintLine("%s", report[0])
	if result.Skipped && !wasPreviewed {
		if err := c.showRecord(ctx); err != nil {
			return err
		}
	}
	c.PrintFirstLines(report[1:])
	printUndo(c.Env, undo)
	return nil
}

func (c *skipCommand) preview(ctx context.Context) error {
	if c.Output == "json" {
		return c.showJSON(ctx, skip.Result{}, "")
	}
	c.PrintLine("%s", c.plan.Verdict())
	if c.plan.AlreadyPast {
		return nil
	}
	if err := c.showRecord(ctx); err != nil {
		return err
	}
	c.PrintFirstLines(c.plan.Notes)
	if c.request.Offset < 0 {
		copyTo := c.plan.CopyTo
		if copyTo == "" {
			copyTo = groups.DeadLetterTopic(c.plan.Topic)
			c.PrintLine("Only a skip with --copy-to keeps a dead letter. Create the topic %s first, if it is missing.",
				copyTo)
		}
		flags := append([]string{"--copy-to", copyTo}, c.connection...)
		c.PrintLine("The command for exactly this record is:")
		c.PrintLine("  %s", groups.SkipCommand(c.plan.Group, c.plan.TopicPartition(), c.plan.Offset, flags...))
	}
	c.PrintLine("Nothing was changed.")
	return nil
}

// formatRecord returns the planned record in a format of stele consume.
func (c *skipCommand) formatRecord(ctx context.Context, format string) ([]byte, error) {
	printRecord, err := recordscmd.RecordPrinter(ctx, c.Env, format, c.decoder, c.Err)
	if err != nil {
		return nil, err
	}
	var text bytes.Buffer
	err = printRecord(&text, c.plan.Record)
	return bytes.TrimSuffix(text.Bytes(), []byte("\n")), err
}

func (c *skipCommand) showRecord(ctx context.Context) error {
	const maxShownBytes = 2000
	for _, part := range []struct{ name, format string }{
		{"time", "%T"}, {"key", "%k"}, {"headers", "%h"}, {"value", "%v"},
	} {
		data, err := c.formatRecord(ctx, part.format)
		if err != nil {
			return err
		}
		text := string(data[:min(len(data), maxShownBytes)])
		// A record that breaks an application is often binary, and must not reach the terminal as it is.
		if !utf8.ValidString(text) || strings.ContainsFunc(text, unicode.IsControl) {
			text = strconv.Quote(text)
		}
		if len(data) > maxShownBytes {
			text += " ... (--output json shows all)"
		}
		c.PrintLine("  %-8s %s", part.name, humanize.Text(text))
	}
	return nil
}

func (c *skipCommand) showJSON(ctx context.Context, result skip.Result, undo string) (err error) {
	report := struct {
		*skip.Plan
		skip.Result
		Record json.RawMessage `json:"record,omitempty"`
		Undo   string          `json:"undo,omitempty"`
	}{Plan: c.plan, Result: result, Undo: undo}
	if c.plan.Record != nil {
		report.Record, err = c.formatRecord(ctx, "json")
		if err != nil {
			return err
		}
	}
	return c.JSON(report)
}

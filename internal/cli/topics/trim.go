package topics

import (
	"context"
	"time"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/topics"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/cli/command"
)

func newTopicTrim(e *command.Env) *cobra.Command {
	var before string
	var all bool
	var selection admin.Selection
	position := admin.Position{Kind: admin.FromLatest}
	var trim *topics.Trim // kept from the preview, so that records which arrive during the question stay
	confirm := &command.Confirmation{Question: "Delete these records?"}
	cmd := &cobra.Command{
		Use:   "trim TOPIC[:PARTITIONS]",
		Short: "Delete the oldest records of a topic, or all of them",
		Long: `Delete the records before an offset or a time, or all records. The topic, its settings and the
offsets of the remaining records stay. The preview names the groups that would lose records.

` + topics.TrimIsFinal,
		Example: `  stele topic trim orders --before -24h
  stele topic trim orders:1 --before 1200
  stele topic trim orders --all --yes`,
		Args: cobra.ExactArgs(1),
		PreRunE: func(_ *cobra.Command, args []string) (err error) {
			if all == (before != "") {
				return command.Usagef("topic trim %s: give either --before OFFSET|TIME or --all", args[0])
			}
			selection, err = admin.ParseSelection(args[0])
			if err != nil {
				return command.AsUsage(err)
			}
			if !all {
				position, err = command.ParsePosition(before, time.Now())
			}
			return err
		},
		RunE: func(cmd *cobra.Command, _ []string) error {
			return e.WithClient(cmd, command.Limits{Total: time.Minute}, func(ctx context.Context, client *kgo.Client) (err error) {
				if trim == nil {
					trim, err = topics.PlanTrim(ctx, client, selection, position)
					if err != nil {
						return err
					}
				}
				confirm.NothingToDo = len(trim.Partitions) == 0
				if !confirm.Previewing && !confirm.NothingToDo {
					if err := trim.Execute(ctx, client); err != nil {
						return err
					}
				}
				return showTrim(e, trim, confirm.Previewing)
			})
		},
	}
	cmd.Flags().StringVar(&before, "before", "", "delete the records before this offset, time, or duration such as -24h")
	cmd.Flags().BoolVar(&all, "all", false, "delete all records")
	return e.Destructive(e.VerboseFlag(cmd), confirm)
}

func showTrim(e *command.Env, trim *topics.Trim, isPreview bool) error {
	if isPreview {
		e.Incomplete(trim.Missing)
	}
	if e.Output == "json" {
		return e.JSON(struct {
			*topics.Trim
			DryRun bool `json:"dryRun"`
		}{trim, isPreview})
	}
	if len(trim.Partitions) == 0 {
		e.PrintLine("Topic %s has no such records, so there is nothing to delete.", trim.Topic)
		return nil
	}
	verb := "Deleted"
	if isPreview {
		verb = "Would delete"
	}
	e.PrintLine("%s up to %s from %s of topic %s.", verb, humanize.Plural(int(trim.Records), "record"),
		humanize.Plural(len(trim.Partitions), "partition"), trim.Topic)
	if trim.TimeWarning != "" {
		e.PrintLine("%s", trim.TimeWarning)
	}
	partitions := command.Table{Header: []string{"  PARTITION", "OLD START", "NEW START", "DELETED", "KEPT"}}
	for _, p := range trim.Partitions {
		partitions.Add("  "+humanize.Number(int64(p.Partition)), p.LogStart, p.Before, p.Records, p.Remaining)
	}
	if err := e.ShowFirstRows(partitions); err != nil {
		return err
	}
	groups := command.Table{Header: []string{"  GROUP", "TYPE", "UNCONSUMED"}}
	for _, group := range trim.Groups {
		groups.Add("  "+group.Group, group.Type, group.Records)
	}
	if len(trim.Groups) > 0 {
		e.PrintLine("Of the groups that your login may see, these have not consumed all of them:")
	} else if trim.Missing == nil {
		e.PrintLine("No group that your login may see is still waiting for these records.")
	}
	if err := e.ShowFirstRows(groups); err != nil {
		return err
	}
	if trim.Missing != nil {
		e.PrintLine("Some groups could not be checked, and may lose records too.")
	}
	if warning := trim.ResetWarning(); warning != "" {
		e.PrintLine("%s", warning)
	}
	if isPreview {
		e.PrintLine("%s", topics.TrimIsFinal)
		e.PrintLine("Nothing was changed.")
	}
	return nil
}

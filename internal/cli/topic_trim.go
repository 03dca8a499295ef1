package cli

import (
	"context"
	"time"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/topics"
	"github.com/stelelog/stele/internal/base/humanize"
)

func newTopicTrim(e *env) *cobra.Command {
	var before string
	var all bool
	var selection admin.Selection
	position := admin.Position{Kind: admin.FromLatest}
	var trim *topics.Trim // kept from the preview, so that records which arrive during the question stay
	confirm := &confirmation{question: "Delete these records?"}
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
				return usagef("topic trim %s: give either --before OFFSET|TIME or --all", args[0])
			}
			selection, err = admin.ParseSelection(args[0])
			if err != nil {
				return usageError{err}
			}
			if !all {
				position, err = parsePosition(before, time.Now())
			}
			return err
		},
		RunE: func(cmd *cobra.Command, _ []string) error {
			return e.withTimeLimit(cmd, time.Minute, func(ctx context.Context, client *kgo.Client) (err error) {
				if trim == nil {
					trim, err = topics.PlanTrim(ctx, client, selection, position)
					if err != nil {
						return err
					}
				}
				confirm.nothingToDo = trim.Records == 0
				if !confirm.previewing && !confirm.nothingToDo {
					if err := trim.Execute(ctx, client); err != nil {
						return err
					}
				}
				return e.showTrim(trim, confirm.previewing)
			})
		},
	}
	cmd.Flags().StringVar(&before, "before", "", "delete the records before this offset, time, or duration such as -24h")
	cmd.Flags().BoolVar(&all, "all", false, "delete all records")
	return e.destructive(e.verboseFlag(cmd), confirm)
}

func (e *env) showTrim(trim *topics.Trim, isPreview bool) error {
	if isPreview {
		e.incomplete(trim.Missing)
	}
	if e.output == "json" {
		return e.json(struct {
			*topics.Trim
			DryRun bool `json:"dryRun"`
		}{trim, isPreview})
	}
	if trim.Records == 0 {
		e.printLine("Topic %s has no such records, so there is nothing to delete.", trim.Topic)
		return nil
	}
	verb := "Deleted"
	if isPreview {
		verb = "Would delete"
	}
	e.printLine("%s up to %s from %s of topic %s.", verb, humanize.Plural(int(trim.Records), "record"),
		humanize.Plural(len(trim.Partitions), "partition"), trim.Topic)
	if trim.TimeWarning != "" {
		e.printLine("%s", trim.TimeWarning)
	}
	partitions := table{header: []string{"  PARTITION", "OLD START", "NEW START", "DELETED", "KEPT"}}
	for _, p := range trim.Partitions {
		partitions.add("  "+humanize.Number(int64(p.Partition)), p.LogStart, p.Before, p.Before-p.LogStart,
			p.HighWatermark-p.Before)
	}
	if err := e.showFirstRows(partitions); err != nil {
		return err
	}
	groups := table{header: []string{"  GROUP", "TYPE", "UNCONSUMED"}}
	for _, group := range trim.Groups {
		groups.add("  "+group.Group, group.Type, group.Records)
	}
	if len(trim.Groups) > 0 {
		e.printLine("Of the groups that you may describe, these have not consumed all of them:")
	} else if trim.Missing == nil {
		e.printLine("No group that you may describe is still waiting for these records.")
	}
	if err := e.showFirstRows(groups); err != nil {
		return err
	}
	if trim.Missing != nil {
		e.printLine("Some groups could not be checked, and may lose records too.")
	}
	if warning := trim.ResetWarning(); warning != "" {
		e.printLine("%s", warning)
	}
	if isPreview {
		e.printLine("%s", topics.TrimIsFinal)
		e.printLine("Nothing was changed.")
	}
	return nil
}

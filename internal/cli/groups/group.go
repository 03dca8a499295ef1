// Package groups has `stele group`, which describes and explains groups of consumers, and changes their offsets.
package groups

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/groups"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/cli/command"
)

// NewCommand returns `stele group`.
func NewCommand(e *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "group",
		Short: "List, describe, diagnose and delete groups, reset their offsets, skip a record",
		Example: `  stele group list
  stele group describe billing`,
	}
	cmd.AddCommand(newGroupList(e), newGroupDescribe(e), newGroupExplain(e), newGroupDelete(e), newGroupReset(e),
		newGroupSkip(e), newGroupDeleteOffsets(e))
	return cmd
}

func newGroupList(e *command.Env) *cobra.Command {
	var states []string
	cmd := &cobra.Command{
		Use:   "list",
		Short: "List groups with their state and lag",
		Long: `List groups with their state and lag.

LAG is the number of records that the group has yet to read. DELAY is how long the oldest of them has waited.`,
		Example: "  stele group list\n  stele group list --state Stable --output json",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			wanted, err := command.ParseStates(states, groupStates)
			if err != nil {
				return err
			}
			return e.WithClient(cmd, command.Ordinary, func(ctx context.Context, client *kgo.Client) error {
				listed, missing, err := groups.List(ctx, client, wanted)
				if err != nil {
					return err
				}
				e.Incomplete(missing)
				// ctx ends when one broker is unreachable, which must not cost the lags that the others report.
				totals, unknown := groups.Totals(cmd.Context(), client, listed)
				// The list of groups is complete, and scripts rely on it while a broker is down. So this is no failure.
				if unknown != nil && missing == nil {
					fmt.Fprintln(e.Err, "note:", humanize.OneLine(unknown.Error()))
				}
				return showGroupList(e, totals)
			})
		},
	}
	cmd.Flags().StringSliceVar(&states, "state", nil, "only groups in these states: "+strings.Join(groupStates, ", "))
	command.CompleteFlag(cmd, "state", groupStates...)
	return cmd
}

func showGroupList(e *command.Env, totals []groups.Total) error {
	t := command.Table{Header: []string{"GROUP", "STATE", "PROTOCOL TYPE", "COORDINATOR", "LAG", "DELAY"}}
	for _, g := range totals {
		delay := "-"
		if g.LagTime != nil && g.Lag > 0 {
			delay = humanize.Duration(g.LagTime.OrZero())
		}
		t.Add(g.Group, g.State, humanize.Text(g.ProtocolType), g.Coordinator, humanize.Number(g.Lag), delay)
	}
	return e.Show(totals, t)
}

// groupStates are the states of every kind of group, as Kafka names them.
var groupStates = []string{
	"Empty", "PreparingRebalance", "CompletingRebalance", "Stable", "Dead", "Assigning", "Reconciling", "NotReady",
}

func newGroupDescribe(e *command.Env) *cobra.Command {
	return e.VerboseFlag(&cobra.Command{
		Use:     "describe GROUP...",
		Short:   "Show members, committed offsets with their leader epoch, and lag",
		Example: "  stele group describe billing\n  stele group describe billing --output json",
		Args:    cobra.MinimumNArgs(1),
		RunE: func(cmd *cobra.Command, groupIDs []string) error {
			return e.WithClient(cmd, command.Ordinary, func(ctx context.Context, client *kgo.Client) error {
				return command.DescribeEach(e, groupIDs, showGroup, func(group string) (groups.Group, error) {
					view, err := groups.Describe(ctx, client, group)
					e.Incomplete(view.Missing...)
					return view, err
				})
			})
		},
	})
}

func newGroupDelete(e *command.Env) *cobra.Command {
	confirm := &command.Confirmation{Question: "Delete these groups? This cannot be undone."}
	cmd := &cobra.Command{
		Use:     "delete GROUP...",
		Short:   "Delete groups that have no members, with their offsets",
		Example: "  stele group delete billing",
		Args:    cobra.MinimumNArgs(1),
		RunE: func(cmd *cobra.Command, groupIDs []string) error {
			return e.WithClient(cmd, command.Ordinary, func(ctx context.Context, client *kgo.Client) error {
				if confirm.Previewing {
					return previewGroupDeletions(ctx, e, client, groupIDs)
				}
				failed := groups.Delete(ctx, client, groupIDs...)
				var errs []error
				var deleted []string
				for _, group := range groupIDs {
					if err := failed[group]; err != nil {
						errs = append(errs, err)
					} else {
						deleted = append(deleted, group)
					}
				}
				if err := e.Done("deleted", deleted...); err != nil {
					return err
				}
				return errors.Join(errs...)
			})
		},
	}
	return e.Destructive(cmd, confirm)
}

func previewGroupDeletions(ctx context.Context, e *command.Env, client *kgo.Client, groupIDs []string) error {
	var changes []string
	for _, group := range groupIDs {
		view, err := groups.Describe(ctx, client, group)
		if err != nil {
			return err
		}
		if len(view.Members) > 0 {
			return fmt.Errorf("delete group %s: it has %s; stop its consumers first", group,
				humanize.Plural(len(view.Members), "member"))
		}
		partitions := humanize.Plural(len(view.Offsets), "partition")
		changes = append(changes, fmt.Sprintf("delete group %s, with its offsets in %s", group, partitions))
	}
	return e.ShowPreview(changes...)
}

func previewOffsetDeletions(
	ctx context.Context, e *command.Env, client *kgo.Client, group string, topics []string,
) error {
	view, err := groups.Describe(ctx, client, group)
	if err != nil {
		return err
	}
	var changes []string
	for _, topic := range topics {
		partitions := command.Count(view.Offsets, func(o groups.GroupOffset) bool { return o.Topic == topic })
		changes = append(changes, fmt.Sprintf("delete the offsets of group %s in %s of topic %s", group,
			humanize.Plural(partitions, "partition"), topic))
	}
	return e.ShowPreview(changes...)
}

func offsetHeader(protocol string) string {
	if protocol == groups.ShareProtocol {
		return "START OFFSET"
	}
	return "COMMITTED"
}

func newGroupDeleteOffsets(e *command.Env) *cobra.Command {
	var topics []string
	confirm := &command.Confirmation{Question: "Delete these offsets? This cannot be undone."}
	cmd := &cobra.Command{
		Use:     "delete-offsets GROUP",
		Short:   "Delete a group's offsets in topics that it no longer consumes",
		Example: "  stele group delete-offsets billing --topic orders",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(topics) == 0 {
				return command.Usagef("group delete-offsets %s: required flag: --topic TOPIC", args[0])
			}
			return e.WithClient(cmd, command.Ordinary, func(ctx context.Context, client *kgo.Client) error {
				if confirm.Previewing {
					return previewOffsetDeletions(ctx, e, client, args[0], topics)
				}
				if err := groups.DeleteOffsets(ctx, client, args[0], topics); err != nil {
					return err
				}
				if e.Output == "json" {
					return e.Done("deleted", topics...)
				}
				e.PrintLine("deleted the offsets of group %s in %s", args[0], strings.Join(topics, ", "))
				return nil
			})
		},
	}
	cmd.Flags().StringArrayVarP(&topics, "topic", "t", nil, "topic whose offsets are deleted; may be repeated")
	return e.Destructive(cmd, confirm)
}

func newGroupReset(e *command.Env) *cobra.Command {
	var target groups.ResetTarget
	var to string
	var topics, offsets, metadata []string
	confirm := &command.Confirmation{Question: "Reset these offsets?"}
	cmd := &cobra.Command{
		Use:   "reset-offsets GROUP",
		Short: "Reset the committed offsets of a group that has no members",
		Long: `Reset the committed offsets of a group that has no members.

--topic orders resets every partition of the topic, and --topic orders:0,2 only those two.
A reset prints the command that undoes it. To pass one bad record, use stele group skip.

Offsets are committed with the leader epoch of the preceding record, so that consumers can
detect later truncation. An offset that moves loses the metadata of its commit, such as the
stream time of Kafka Streams. The undo restores it.

--to accepts earliest, latest, an offset, a time (2026-01-31T10:00:00Z), a duration
before now (-1h), or +n / -n relative to the committed offset. The result is clamped
to the start and end of the log.`,
		Example: `  stele group reset-offsets billing --topic orders --to earliest
  stele group reset-offsets billing --topic orders:1 --to 1200
  stele group reset-offsets billing --offsets orders:0=950,1=1200
  stele group reset-offsets billing --topic orders --to 2026-01-31T10:00:00Z --execute`,
		Args: cobra.ExactArgs(1),
		PreRunE: func(_ *cobra.Command, args []string) (err error) {
			if len(offsets) > 0 {
				if to != "" || len(topics) > 0 {
					return command.Usagef("group reset-offsets %s: --offsets cannot be combined with --topic or --to",
						args[0])
				}
				target.Offsets, err = groups.ParseOffsets(offsets)
				if err != nil {
					return command.Usagef("--offsets: %w", err)
				}
				target.Metadata, err = groups.ParseMetadata(metadata, target.Offsets)
				if err != nil {
					return command.Usagef("--metadata: %w", err)
				}
				return nil
			}
			if len(metadata) > 0 {
				return command.Usagef("group reset-offsets %s: --metadata needs --offsets", args[0])
			}
			if to == "" || len(topics) == 0 {
				return command.Usagef(
					"group reset-offsets %s: required flags: --topic TOPIC --to earliest|latest|OFFSET|TIME|+n|-n",
					args[0])
			}
			for _, topic := range topics {
				selection, err := admin.ParseSelection(topic)
				if err != nil {
					return command.Usagef("--topic: %w", err)
				}
				target.Topics = append(target.Topics, selection)
			}
			target.To, err = command.ParsePosition(to, time.Now())
			return err
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			target.Execute = !confirm.Previewing
			return e.WithClient(cmd, command.Ordinary, func(ctx context.Context, client *kgo.Client) error {
				return resetOffsets(ctx, e, client, args[0], target, connectionFlags(e, cmd))
			})
		},
	}
	cmd.Flags().StringArrayVarP(&topics, "topic", "t", nil, "topic to reset, or some of its partitions as orders:0,2; may be repeated")
	cmd.Flags().StringArrayVar(&offsets, "offsets", nil,
		"an offset for each partition, as orders:0=950,1=none, where none removes the offset; may be repeated")
	cmd.Flags().StringArrayVar(&metadata, "metadata", nil,
		"with --offsets: the metadata of one commit, as orders:0=BASE64; may be repeated")
	cmd.Flags().StringVar(&to, "to", "", "earliest, latest, an offset, a time, a duration such as -1h, or +n / -n")
	cmd.Flags().BoolVar(&target.Share, "share", false, "create the group as a share group if it does not exist")
	return e.Destructive(e.VerboseFlag(cmd), confirm)
}

func resetOffsets(
	ctx context.Context, e *command.Env, client *kgo.Client, group string, target groups.ResetTarget,
	connection []string,
) error {
	rows, isNew, err := groups.ResetOffsets(ctx, client, group, target)
	if err != nil {
		printUndo(e, groups.UndoCommand(group, rows, connection...))
		return err
	}
	if err := showReset(e, group, rows, target.Execute); err != nil {
		return err
	}
	if isNew {
		text := "note: there is no group %s yet; the reset creates it\n"
		if target.Execute {
			text = "note: there was no group %s; it was created\n"
		}
		fmt.Fprintf(e.Err, text, group)
	}
	if target.Execute {
		printUndo(e, groups.UndoCommand(group, rows, connection...))
	} else {
		e.PrintLine("nothing was changed")
	}
	return nil
}

// printUndo prints the command that moves a group back, unless it is "". JSON output leaves it to standard error.
func printUndo(e *command.Env, command string) {
	if command == "" {
		return
	}
	out := e.Out
	if e.Output == "json" {
		out = e.Err
	}
	fmt.Fprintf(out, "To undo this, run the following while the group's consumers are stopped:\n  %s\n",
		humanize.OneLine(command))
}

// connectionFlags returns the flags with which cmd has chosen its cluster. A printed command without them would change a
// group of the same name in the default cluster.
func connectionFlags(e *command.Env, cmd *cobra.Command) (flags []string) {
	if cmd.Flags().Changed("bootstrap-server") {
		flags = append(flags, "--bootstrap-server", strings.Join(e.Bootstrap, ","))
	}
	if e.CommandConfig != "" {
		return append(flags, "--command-config", e.CommandConfig)
	}
	if profile := cmp.Or(e.Profile, os.Getenv("STELE_PROFILE")); profile != "" {
		flags = append(flags, "--profile", profile)
	}
	return flags
}

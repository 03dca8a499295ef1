package mirror

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin/mirror"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/cli/command"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// sourceFlags say how a command reaches the Stele source of a link as its administrator.
type sourceFlags struct {
	bootstrap     []string
	commandConfig string
}

func (f *sourceFlags) register(cmd *cobra.Command) {
	cmd.Flags().StringSliceVar(&f.bootstrap, "source", nil,
		"bootstrap servers at which this command reaches a Stele source (default those of the link)")
	cmd.Flags().StringVar(&f.commandConfig, "source-command-config", "",
		"client properties file of an administrator of a Stele source (default that of the other site from stele init)")
}

// sourceConnector returns the connector for the flags. It never uses the credentials for this cluster: whoever may
// change the link chooses the address to which they would be sent.
func sourceConnector(ctx context.Context, e *command.Env, f *sourceFlags) mirror.SourceConnector {
	return func(bootstrap []string) (*kgo.Client, error) {
		ctx, abort := context.WithCancelCause(ctx)
		defer abort(nil)
		source := &command.Env{
			Err: e.Err, Bootstrap: bootstrap, CommandConfig: cmp.Or(f.commandConfig, otherSitesAdmin(e), os.DevNull), Abort: abort,
		}
		if len(f.bootstrap) > 0 {
			source.Bootstrap = f.bootstrap
		}
		client, dialer, err := source.Connect(command.GivenBootstrap{})
		if err != nil {
			return nil, err
		}
		if err := client.Ping(ctx); err != nil {
			client.Close()
			// Only the text, because advice that follows from the type would name the flags for this cluster.
			return nil, errors.New(cmp.Or(context.Cause(ctx), dialer.Explain(err)).Error())
		}
		return client, nil
	}
}

// waitingProgress returns a function that says from time to time what a command is waiting for.
func waitingProgress(e *command.Env) func(string) {
	progress := e.ThrottledProgress()
	return func(waitsFor string) { progress("waiting: %s", waitsFor) }
}

func newMirrorPromote(e *command.Env) *cobra.Command {
	var o mirror.PromoteOptions
	var source sourceFlags
	var force, exact, keepAll bool
	confirm := &command.Confirmation{
		Question: "Promote these topics? Once a record is written here, this cannot be undone.",
		Needed:   func() bool { return force },
	}
	cmd := &cobra.Command{
		Use:   "promote NAME",
		Short: "Stop mirroring, and make the topics writable",
		Long: `Make the topics of a link writable, without losing anything. The command compares the start and end
offsets, open transactions, groups and settings of both clusters. If they do not become equal in time, it
changes nothing, and says what to do. --dry-run shows the same comparison.

A Stele source is made read-only first, which needs ALTER and DESCRIBE on that cluster. Its clients get
retriable errors. Any other source stays writable, so stop its applications first. The command then waits
until each topic has been silent for 10 seconds, and for twice as long as its recent pauses between writes.

If the command was interrupted, repeat it. stele mirror follow undoes it until a record is written here.
Keep the link afterwards: it reports the records that the source has beyond the mirrored ones.

` + forceHelp,
		Example: `  stele mirror promote east --dry-run
  stele mirror promote east
  stele mirror promote east --topic orders --topic payments
  stele mirror promote east --force`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if o.Timeout <= 0 {
				return command.Usagef("--wait %v: expected a positive duration", o.Timeout)
			}
			if cmd.Flags().Changed("silence") && o.Silence <= 0 {
				return command.Usagef("--silence %v: expected a positive duration", o.Silence)
			}
			if (exact || keepAll) && !force {
				return command.Usagef("--exact and --keep-all need --force")
			}
			if exact && keepAll {
				return command.Usagef("give either --exact or --keep-all")
			}
			if force {
				forced := mirror.ForceOptions{Topics: o.Topics, Exact: exact, KeepAll: keepAll, Timeout: o.Timeout}
				return forcePromotion(e, cmd, args[0], forced, confirm.Previewing)
			}
			return e.WithClient(cmd, command.Unlimited, func(ctx context.Context, client *kgo.Client) error {
				o.Source, o.Progress = sourceConnector(ctx, e, &source), waitingProgress(e)
				return promote(ctx, e, client, args[0], o, confirm.Previewing)
			})
		},
	}
	source.register(cmd)
	cmd.Flags().StringSliceVar(&o.Topics, "topic", nil, mirrorTopicUsage)
	cmd.Flags().BoolVar(&force, "force", false,
		"promote without the source; records that are not mirrored are lost")
	cmd.Flags().BoolVar(&keepAll, "keep-all", false,
		"with --force, keep the records after the restore point; applications may then repeat input")
	cmd.Flags().BoolVar(&exact, "exact", false, "with --force, go back to the restore point, however many records that discards")
	cmd.Flags().DurationVar(&o.Silence, "silence", 0,
		"leave the source writable, and promote once it has got no write for this long")
	cmd.Flags().DurationVar(&o.Timeout, "wait", mirror.DefaultPromoteTimeout, mirrorWaitUsage)
	return e.Destructive(e.VerboseFlag(cmd), confirm)
}

const mirrorWaitUsage = "how long to wait for open transactions to end and the mirror to catch up"

// promote runs or previews a planned promotion.
func promote(
	ctx context.Context, e *command.Env, client *kgo.Client, link string, o mirror.PromoteOptions, previewing bool,
) error {
	if !previewing {
		promoted, err := mirror.Promote(ctx, client, link, o)
		if err != nil {
			return showDifferencesOf(e, err)
		}
		return showPromoted(e, link, promoted)
	}
	comparison, err := mirror.PreviewPromotion(ctx, client, link, o)
	if err != nil {
		return err
	}
	change := "wait until the source is silent and the clusters are equal, and make the topics writable here"
	if comparison.StopsSource {
		change = "make the topics read-only at the source, wait until the clusters are equal, and make the topics writable here"
	}
	return showComparison(e, comparison, change)
}

// showComparison prints the preview of a promotion. It returns an error if the promotion would be rejected.
func showComparison(e *command.Env, c mirror.MirrorComparison, changes ...string) error {
	var rejection error
	if c.NeedsOperator() {
		rejection = errors.New("the clusters differ, so nothing would be promoted")
	}
	if e.Output == "json" {
		return errors.Join(e.JSON(map[string]any{"dryRun": true, "changes": changes, "comparison": c}), rejection)
	}
	switch {
	case rejection != nil:
		e.PrintLine("The topics cannot be promoted as they are.")
	case len(c.Topics) == 0:
		e.PrintLine("No topic is left to promote.")
	case len(c.Blocking()) > 0 && c.StopsSource:
		e.PrintLine("The topics can be promoted once the differences below have passed. Lag and short transactions " +
			"pass by themselves. A transaction that stays open for longer than --wait makes the command fail.")
	case len(c.Blocking()) > 0:
		e.PrintLine("The topics can be promoted once the differences below have passed.")
	default:
		e.PrintLine("The topics can be promoted.")
	}
	printComparison(e, c)
	if rejection != nil {
		return rejection
	}
	return e.ShowPreview(changes...)
}

// showDifferencesOf prints the comparison that has made a promotion fail, if any, and returns err.
func showDifferencesOf(e *command.Env, err error) error {
	differs, isDifference := errors.AsType[*mirror.DifferenceError](err)
	if !isDifference {
		return err
	}
	if e.Output == "json" {
		return errors.Join(err, e.JSON(map[string]any{"comparison": differs.Comparison}))
	}
	e.PrintLine("The clusters are not equal.")
	printDifferences(e, differs.Comparison)
	return err
}

func printComparison(e *command.Env, c mirror.MirrorComparison) {
	if len(c.Topics) > 0 {
		e.PrintLine("Compared the start and end offsets, open transactions, groups and settings of %s with %s.",
			humanize.Plural(len(c.Topics), "topic"), humanize.Plural(c.Partitions, "partition"))
	}
	printDifferences(e, c)
}

func printDifferences(e *command.Env, c mirror.MirrorComparison) {
	var lasting, passing, harmless []string
	for _, d := range c.Differences {
		switch {
		case !d.Blocks:
			harmless = append(harmless, d.Detail)
		case d.Passes:
			passing = append(passing, d.Detail)
		default:
			lasting = append(lasting, d.Detail)
		}
	}
	printHeadedList(e, "These differences prevent the promotion:", lasting)
	printHeadedList(e, "The promotion must wait for these differences to pass:", passing)
	printHeadedList(e, "These differences remain:", harmless)
	printHeadedList(e, "The source has deleted these topics, whose copies stay read-only:", c.Kept)
	printHeadedList(e, "These groups still have members at the source, whose later commits are not copied:",
		c.ActiveGroups)
}

// printHeadedList prints nothing for an empty list.
func printHeadedList(e *command.Env, heading string, items []string) {
	var lines []string
	for _, item := range items {
		lines = append(lines, "  "+item)
	}
	if len(lines) > 0 {
		e.PrintLine("%s", heading)
		e.PrintFirstLines(lines)
	}
}

// lossVerdict says in a sentence what a promotion has lost, if no unmirrored record was found afterwards.
func lossVerdict(link string, promoted mirror.MirrorPromoted) string {
	hasGaps := slices.ContainsFunc(promoted.Topics, func(t extension.MirrorTopic) bool { return len(t.Missed) > 0 })
	concernsRecords := func(d extension.MirrorDifference) bool { return d.Kind == "topic" || d.Kind == "group" }
	switch c := promoted.Comparison; {
	case len(c.Topics) == 0:
		return "That was done earlier, and the source has no later records."
	case hasGaps:
		return fmt.Sprintf("No recent record was lost, but `stele mirror status %s` shows records that were missed earlier.", link)
	case slices.ContainsFunc(c.Differences, concernsRecords):
		return "No recent record was lost, but check the differences below."
	case !c.StopsSource:
		return "This cluster has all that the source has so far."
	}
	return "Nothing was lost."
}

// showPromoted prints the result of a planned promotion. It returns an error if records were lost or may have been, or if a
// partition has no leader to finish the promotion.
func showPromoted(e *command.Env, link string, promoted mirror.MirrorPromoted) (err error) {
	var leaderless []command.PartitionFinding
	for _, t := range promoted.Topics {
		for _, p := range t.Promotion.Partitions {
			if p.End < 0 {
				leaderless = append(leaderless, command.PartitionFinding{
					Topic: t.Topic, Partition: p.Partition, Text: "no leader has finished the promotion yet",
				})
			}
		}
	}
	switch {
	case len(leaderless) > 0:
		err = fmt.Errorf("%s will accept writes only once they have a leader; `stele doctor` shows why they have none",
			humanize.Plural(len(leaderless), "partition"))
	case len(promoted.Unmirrored) > 0:
		err = fmt.Errorf("the source has records that were not mirrored; stop its producers, and before anything is "+
			"written here, run `stele mirror follow %s` and promote again", link)
	case promoted.Unverified != "":
		err = fmt.Errorf("the source could not be checked for later writes (%s); see `stele mirror status %s`",
			promoted.Unverified, link)
	}
	if e.Output == "json" {
		return errors.Join(e.JSON(promoted), err)
	}
	subject := fmt.Sprintf("Promoted %s of the link %s", humanize.Plural(len(promoted.Topics), "topic"), link)
	if err != nil {
		e.PrintLine("%s, but records may be missing.", subject)
		e.PrintFirstLines(unmirroredNotes(promoted.Unmirrored))
		e.PrintFindings(leaderless)
		return err
	}
	e.PrintLine("%s. %s", subject, lossVerdict(link, promoted))
	if c := promoted.Comparison; c.StopsSource {
		e.PrintLine("The topics are read-only at the source. Producers and consumers can move to this cluster.")
	} else if len(c.Topics) > 0 {
		e.PrintLine("The source got no write for %s, but still accepts writes; "+
			"`stele mirror status %s` reports any later one.", humanize.Millis(c.SilenceMs), link)
	}
	printComparison(e, promoted.Comparison)
	return nil
}

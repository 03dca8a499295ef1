package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin/mirror"
	"github.com/stelelog/stele/internal/base/humanize"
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
		"client properties file of an administrator of a Stele source")
}

// givenBootstrap makes env.connect use env.bootstrap, whatever the client properties say.
type givenBootstrap struct{}

func (givenBootstrap) Changed(string) bool { return true }

// sourceConnector returns the connector for the flags. It never uses the credentials for this cluster: whoever may
// change the link chooses the address to which they would be sent.
func (e *env) sourceConnector(ctx context.Context, f *sourceFlags) mirror.SourceConnector {
	return func(bootstrap []string) (*kgo.Client, error) {
		ctx, abort := context.WithCancelCause(ctx)
		defer abort(nil)
		source := &env{err: e.err, bootstrap: bootstrap, commandConfig: cmp.Or(f.commandConfig, os.DevNull), abort: abort}
		if len(f.bootstrap) > 0 {
			source.bootstrap = f.bootstrap
		}
		client, dialer, err := source.connect(givenBootstrap{})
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
func (e *env) waitingProgress() func(string) {
	progress := e.throttledProgress()
	return func(waitsFor string) { progress("waiting: %s", waitsFor) }
}

func newMirrorPromote(e *env) *cobra.Command {
	var o mirror.PromoteOptions
	var source sourceFlags
	var force, keepAll bool
	confirm := &confirmation{
		question: "Promote these topics? Once a record is written here, this cannot be undone.",
		needed:   func() bool { return force },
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

If the command was interrupted, repeat it. stele mirror demote undoes it until a record is written here.
Keep the link afterwards: it reports the records that the source has beyond the mirrored ones.

` + forceHelp,
		Example: `  stele mirror promote east --dry-run
  stele mirror promote east
  stele mirror promote east --topic orders --topic payments
  stele mirror promote east --force`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if o.Timeout <= 0 {
				return usagef("--wait %v: expected a positive duration", o.Timeout)
			}
			if cmd.Flags().Changed("silence") && o.Silence <= 0 {
				return usagef("--silence %v: expected a positive duration", o.Silence)
			}
			if keepAll && !force {
				return usagef("--keep-all needs --force")
			}
			if force {
				forced := mirror.ForceOptions{Topics: o.Topics, KeepAll: keepAll, Timeout: o.Timeout}
				return e.forcePromotion(cmd, args[0], forced, confirm.previewing)
			}
			return e.withoutTimeout(cmd, func(ctx context.Context, client *kgo.Client) error {
				o.Source, o.Progress = e.sourceConnector(ctx, &source), e.waitingProgress()
				return e.promote(ctx, client, args[0], o, confirm.previewing)
			})
		},
	}
	source.register(cmd)
	cmd.Flags().StringSliceVar(&o.Topics, "topic", nil, mirrorTopicUsage)
	cmd.Flags().BoolVar(&force, "force", false,
		"promote without the source; records that are not mirrored are lost")
	cmd.Flags().BoolVar(&keepAll, "keep-all", false, keepAllUsage)
	cmd.Flags().DurationVar(&o.Silence, "silence", 0,
		"leave the source writable, and promote once it has got no write for this long")
	cmd.Flags().DurationVar(&o.Timeout, "wait", mirror.DefaultPromoteTimeout, mirrorWaitUsage)
	return e.destructive(e.verboseFlag(cmd), confirm)
}

const mirrorWaitUsage = "how long to wait for open transactions to end and the mirror to catch up"

// promote runs or previews a planned promotion.
func (e *env) promote(ctx context.Context, client *kgo.Client, link string, o mirror.PromoteOptions, previewing bool) error {
	if !previewing {
		promoted, err := mirror.Promote(ctx, client, link, o)
		if err != nil {
			return e.showDifferencesOf(err)
		}
		return e.showPromoted(link, promoted)
	}
	comparison, err := mirror.PreviewPromotion(ctx, client, link, o)
	if err != nil {
		return err
	}
	change := "wait until the source is silent and the clusters are equal, and make the topics writable here"
	if comparison.StopsSource {
		change = "make the topics read-only at the source, wait until the clusters are equal, and make the topics writable here"
	}
	return e.showComparison(comparison, change)
}

// showComparison prints the preview of a promotion. It returns an error if the promotion would be rejected.
func (e *env) showComparison(c mirror.MirrorComparison, changes ...string) error {
	var rejection error
	if c.NeedsOperator() {
		rejection = errors.New("the clusters differ, so nothing would be promoted")
	}
	if e.output == "json" {
		return errors.Join(e.json(map[string]any{"dryRun": true, "changes": changes, "comparison": c}), rejection)
	}
	switch {
	case rejection != nil:
		e.printLine("The topics cannot be promoted as they are.")
	case len(c.Topics) == 0:
		e.printLine("No topic is left to promote.")
	case len(c.Blocking()) > 0 && c.StopsSource:
		e.printLine("The topics can be promoted once the differences below have passed. Lag and short transactions " +
			"pass by themselves. A transaction that stays open for longer than --wait makes the command fail.")
	case len(c.Blocking()) > 0:
		e.printLine("The topics can be promoted once the differences below have passed.")
	default:
		e.printLine("The topics can be promoted.")
	}
	e.printComparison(c)
	if rejection != nil {
		return rejection
	}
	return e.showPreview(changes...)
}

// showDifferencesOf prints the comparison that has made a promotion fail, if any, and returns err.
func (e *env) showDifferencesOf(err error) error {
	differs, isDifference := errors.AsType[*mirror.DifferenceError](err)
	if !isDifference {
		return err
	}
	if e.output == "json" {
		return errors.Join(err, e.json(map[string]any{"comparison": differs.Comparison}))
	}
	e.printLine("The clusters are not equal.")
	e.printDifferences(differs.Comparison)
	return err
}

func (e *env) printComparison(c mirror.MirrorComparison) {
	if len(c.Topics) > 0 {
		e.printLine("Compared the start and end offsets, open transactions, groups and settings of %s with %s.",
			humanize.Plural(len(c.Topics), "topic"), humanize.Plural(c.Partitions, "partition"))
	}
	e.printDifferences(c)
}

func (e *env) printDifferences(c mirror.MirrorComparison) {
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
	e.printHeadedList("These differences prevent the promotion:", lasting)
	e.printHeadedList("The promotion must wait for these differences to pass:", passing)
	e.printHeadedList("These differences remain:", harmless)
	e.printHeadedList("The source has deleted these topics, whose copies stay read-only:", c.Kept)
	e.printHeadedList("These groups still have members at the source, whose later commits are not copied:", c.ActiveGroups)
}

// printHeadedList prints nothing for an empty list.
func (e *env) printHeadedList(heading string, items []string) {
	var lines []string
	for _, item := range items {
		lines = append(lines, "  "+item)
	}
	if len(lines) > 0 {
		e.printLine("%s", heading)
		e.printFirstLines(lines)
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
func (e *env) showPromoted(link string, promoted mirror.MirrorPromoted) (err error) {
	var leaderless []finding
	for _, t := range promoted.Topics {
		for _, p := range t.Promotion.Partitions {
			if p.End < 0 {
				leaderless = append(leaderless, finding{t.Topic, p.Partition, "no leader has finished the promotion yet"})
			}
		}
	}
	switch {
	case len(leaderless) > 0:
		err = fmt.Errorf("%s will accept writes only once they have a leader; `stele doctor` shows why they have none",
			humanize.Plural(len(leaderless), "partition"))
	case len(promoted.Unmirrored) > 0:
		err = fmt.Errorf("the source has records that were not mirrored; stop its producers, and before anything is "+
			"written here, run `stele mirror demote %s` and promote again", link)
	case promoted.Unverified != "":
		err = fmt.Errorf("the source could not be checked for later writes (%s); see `stele mirror status %s`",
			promoted.Unverified, link)
	}
	if e.output == "json" {
		return errors.Join(e.json(promoted), err)
	}
	subject := fmt.Sprintf("Promoted %s of the link %s", humanize.Plural(len(promoted.Topics), "topic"), link)
	if err != nil {
		e.printLine("%s, but records may be missing.", subject)
		e.printFirstLines(unmirroredNotes(promoted.Unmirrored))
		e.printFindings(leaderless)
		return err
	}
	e.printLine("%s. %s", subject, lossVerdict(link, promoted))
	if c := promoted.Comparison; c.StopsSource {
		e.printLine("The topics are read-only at the source. Producers and consumers can move to this cluster.")
	} else if len(c.Topics) > 0 {
		e.printLine("The source got no write for %s, but still accepts writes; `stele mirror status %s` reports any later one.",
			humanize.Millis(c.SilenceMs), link)
	}
	e.printComparison(promoted.Comparison)
	return nil
}

func newMirrorDemote(e *env) *cobra.Command {
	var o mirror.PromoteOptions
	var source sourceFlags
	var dryRun bool
	cmd := &cobra.Command{
		Use:   "demote NAME",
		Short: "Undo a promotion before anything is written here",
		Long: `Make promoted topics follow their source again, and copy what the source has got since. A Stele source
that the promotion has made read-only accepts writes again. The command also undoes a promotion or a
switchover that was interrupted. It changes nothing if one of the topics has got records in this cluster.`,
		Example: "  stele mirror demote east\n  stele mirror demote east --topic orders",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return e.withoutTimeout(cmd, func(ctx context.Context, client *kgo.Client) error {
				o.Source, o.Progress = e.sourceConnector(ctx, &source), e.waitingProgress()
				demoted, err := mirror.Demote(ctx, client, args[0], o, dryRun)
				if err != nil {
					return err
				}
				return e.showDemoted(args[0], demoted, dryRun)
			})
		},
	}
	source.register(cmd)
	cmd.Flags().StringSliceVar(&o.Topics, "topic", nil, mirrorTopicUsage)
	cmd.Flags().BoolVar(&dryRun, "dry-run", false, "show what would change, and change nothing")
	return cmd
}

func (e *env) showDemoted(link string, demoted mirror.MirrorDemoted, dryRun bool) error {
	topics := humanize.Plural(len(demoted.Topics), "topic")
	changes := []string{fmt.Sprintf("make %s follow the source again", topics)}
	results := []string{fmt.Sprintf("The link %s mirrors %s again.", link, topics)}
	if len(demoted.Topics) == 0 {
		changes, results = nil, []string{"No topic was promoted."}
	}
	if demoted.ReopensSource {
		changes = append(changes, "let the source accept writes again")
		results = append(results, "The source accepts writes again.")
	}
	if dryRun {
		return e.showPreview(changes...)
	}
	return e.showLine(demoted, "%s", strings.Join(results, " "))
}

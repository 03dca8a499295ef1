package groups

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/cli/command"
	doctorcmd "github.com/stelelog/stele/internal/cli/doctor"
	"github.com/stelelog/stele/internal/diagnosis/report"
	"github.com/stelelog/stele/internal/diagnosis/rules"
	"github.com/stelelog/stele/internal/diagnosis/snapshot"
)

func newGroupExplain(e *command.Env) *cobra.Command {
	var watch, verbose bool
	var interval, since time.Duration
	cmd := &cobra.Command{
		Use:   "explain GROUP",
		Short: "Diagnose a consumer group and suggest actions",
		Long: `Diagnose a consumer group and suggest actions. The report starts with a verdict. It shows
records that the group has skipped or read again, a client that keeps causing rebalances,
partitions that are stuck or falling behind, and ACLs that deny its consumers. It also states
what may explain a complaint without being a fault: write and commit rates, idle members, several
applications in one group, topics that nobody writes to, and failing or throttled requests.

For each partition it checks whether the committed offset is in range and passes leader epoch
validation, the lag in records and time, when retention will delete unconsumed records, and
any transaction that blocks read_committed consumers. For a share group it shows which records
keep being redelivered, and which member holds them. Partitions with the same finding are
grouped; --verbose and --output json list all.

Causes, past offset resets and stalls need Stele's brokers. The checks of each partition also
work against Apache Kafka.`,
		Example: `  stele group explain billing
  stele group explain billing --verbose
  stele group explain billing --output json
  stele group explain billing --watch --interval 10s`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if interval <= 0 {
				return command.Usagef("--interval %v: expected a positive duration", interval)
			}
			return explainGroup(e, cmd, args[0], watch, verbose, interval, since)
		},
	}
	cmd.Flags().BoolVarP(&watch, "watch", "w", false, "repeat the report, adding produce and consume rates")
	cmd.Flags().BoolVarP(&verbose, "verbose", "v", false, "list every partition, and the events behind the diagnosis")
	cmd.Flags().DurationVar(&interval, "interval", 5*time.Second, "time between reports with --watch")
	cmd.Flags().DurationVar(&since, "since", 24*time.Hour, "how far back to show events")
	return cmd
}

func explainGroup(
	e *command.Env, cmd *cobra.Command, group string, watch, verbose bool, interval, since time.Duration,
) error {
	client, d, err := e.Connect(cmd.Flags())
	if err != nil {
		return err
	}
	defer client.Close()
	ctx, cancel := command.CancelWhenAllUnreachable(cmd.Context(), client, d)
	defer cancel()
	collector := snapshot.NewGroupCollector(client, group, since)
	for again := false; ; again = true {
		state, err := collector.Collect(ctx)
		if cmd.Context().Err() != nil && again {
			return nil
		}
		if err != nil {
			return d.Explain(err)
		}
		now := state.Diagnose()
		if err := showExplanation(e, now, again, verbose); err != nil {
			return err
		}
		if !watch {
			e.Incomplete(now.Missing...)
			return nil
		}
		if !chans.Sleep(cmd.Context(), interval) {
			return nil
		}
	}
}

// showExplanation prints one report. again separates it from the previous one.
func showExplanation(e *command.Env, x rules.Explanation, again, verbose bool) error {
	if e.Output == "json" {
		return e.JSON(x)
	}
	if again {
		e.PrintLine("")
	}
	e.PrintLine("%s", x.Verdict)
	e.PrintLine("%s  %s  protocol %s  coordinator %d  %s  %s", x.Group, humanize.Text(x.State),
		humanize.Text(x.Protocol), x.Coordinator, humanize.Plural(len(x.Members), "member"), humanize.Time(&x.At))
	if x.Summary != "" {
		e.PrintLine("  %s", x.Summary)
	}
	for _, p := range slices.Concat(x.Problems, x.Observations) {
		showGroupProblem(e, report.ViewOf(p), x.Verdict, verbose)
	}
	for _, note := range x.Notes {
		e.PrintLine("  %s", note.Summary)
		showGroupDetails(e, "    ", report.ViewOf(note), verbose)
	}
	if len(x.Remarks) > 0 {
		e.PrintLine("  what happened:")
	}
	for _, r := range x.Remarks {
		e.PrintLine("    %s %s", humanize.Time(&r.Time), r.Summary)
		showGroupDetails(e, "      ", report.ViewOf(r), verbose)
	}
	if err := showExplainedPartitions(e, x, verbose); err != nil {
		return err
	}
	if url := x.FindingsURL(); url != "" {
		e.PrintLine("The findings are explained at %s", url)
	}
	if !verbose {
		x.Events = nil
	}
	return doctorcmd.ShowRecentEvents(e, x.Events, x.Gaps)
}

// Without --verbose, a report has at most explainedEvidence lines of evidence for a problem. Its table has all
// partitions of a group with up to smallGroup, and otherwise at most explainedRows that need attention.
const (
	explainedEvidence = 5
	smallGroup        = 10
	explainedRows     = 5
)

func showGroupProblem(e *command.Env, p report.View, verdict string, verbose bool) {
	heading := p.Summary
	if strings.EqualFold(p.Summary+".", verdict) {
		heading = "details"
	}
	e.PrintLine("  %s  [%s]", heading, p.Check)
	showGroupDetails(e, "    ", p, verbose)
}

// showGroupDetails prints what follows the summary of a finding about a group.
func showGroupDetails(e *command.Env, indent string, view report.View, verbose bool) {
	dropped := 0
	if !verbose {
		view, dropped = view.WithEvidenceUpTo(explainedEvidence)
	}
	e.PrintIndented(indent, view.Context, view.Evidence)
	if dropped > 0 {
		e.PrintLine("%sand %d more (--verbose lists all)", indent, dropped)
	}
	doctorcmd.PrintSteps(e, indent, "   ", view.Steps)
}

func showExplainedPartitions(e *command.Env, x rules.Explanation, verbose bool) error {
	rows := x.Partitions
	if !verbose && len(rows) > smallGroup {
		rows = slices.DeleteFunc(slices.Clone(rows), func(p rules.PartitionExplanation) bool {
			return rules.Healthy(p.Finding)
		})
		slices.SortStableFunc(rows, func(a, b rules.PartitionExplanation) int {
			return rules.Rank(a.Finding) - rules.Rank(b.Finding)
		})
		rows = rows[:min(len(rows), explainedRows)]
	}
	if len(rows) == 0 {
		return nil
	}
	t := command.Table{
		Header: []string{
			"  TOPIC", "PARTITION", offsetHeader(x.Protocol), "EPOCH", "LOG", "LAG", "DELAY", "RETENTION IN",
			"MEMBER", "FINDING",
		},
	}
	for _, p := range rows {
		log, lagTime, left := "-", "-", "-"
		if p.HighWatermark >= 0 {
			log = fmt.Sprintf("[%d, %d)", p.LogStart, p.HighWatermark)
		}
		if p.LagTime != nil && p.Lag > 0 {
			lagTime = humanize.Duration(time.Duration(*p.LagTime))
		}
		if p.UntilRetention != nil {
			left = humanize.Duration(time.Duration(*p.UntilRetention))
		}
		lag := humanize.Number(p.Lag)
		if p.StableLag >= 0 && p.StableLag != p.Lag {
			lag += fmt.Sprintf(" (%d stable)", p.StableLag)
		}
		t.Add("  "+p.Topic, p.Partition, humanize.Number(p.CommittedOffset), humanize.Number(int64(p.CommittedEpoch)),
			log, lag, lagTime, left, humanize.Text(p.MemberID), p.Finding)
	}
	if err := e.Show(nil, t); err != nil {
		return err
	}
	if more := len(x.Partitions) - len(rows); more > 0 {
		e.PrintLine("  and %d more (--verbose lists all)", more)
	}
	return nil
}

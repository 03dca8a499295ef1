package doctor

import (
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/cli/command"
	"github.com/stelelog/stele/internal/diagnosis/bundle"
	"github.com/stelelog/stele/internal/diagnosis/report"
	"github.com/stelelog/stele/internal/diagnosis/rules"
	"github.com/stelelog/stele/internal/telemetry/events"
	"github.com/stelelog/stele/internal/telemetry/nodehistory"
)

// periodFlags are --since and --until.
type periodFlags struct{ since, until string }

func (f *periodFlags) register(cmd *cobra.Command) {
	cmd.Flags().StringVar(&f.since, "since", "",
		"start of the period: an age such as 90m or 2d, or a local `time` such as 03:00 or 2027-01-02T03:00")
	cmd.Flags().StringVar(&f.until, "until", "", "end of the period, as an age or a local `time` (default now)")
}

func (f periodFlags) parse(now time.Time) (nodehistory.Period, error) {
	period, err := admin.ParsePeriod(f.since, f.until, now)
	if err != nil {
		return period, command.Usagef("--since or --until: %w", err)
	}
	return period, nil
}

// pastFlags make doctor describe the past, instead of checking the cluster now.
type pastFlags struct {
	period periodFlags
	bundle string
}

func (f *pastFlags) register(e *command.Env, cmd *cobra.Command) {
	f.period.register(cmd)
	cmd.Flags().BoolVarP(&e.Verbose, "verbose", "v", false, "with --since, show the evidence, all changes and the traffic over time")
	cmd.Flags().StringVar(&f.bundle, "bundle", "", "read this `file` of stele debug bundle instead of a cluster")
}

func doctorOfThePast(e *command.Env, cmd *cobra.Command, f pastFlags) error {
	for _, flag := range []string{"in-sync", "can-stop", "production", "brokers", "wait", "timeout"} {
		if cmd.Flags().Changed(flag) {
			return command.Usagef("--%s is for a check of the running cluster, "+
				"and cannot be combined with --since or --bundle", flag)
		}
	}
	if f.period.since == "" && f.period.until != "" {
		return command.Usagef("--until needs --since: write --since 02:30 --until 04:00")
	}
	if f.bundle != "" {
		return doctorOfBundle(e, f)
	}
	period, err := f.period.parse(time.Now())
	if err != nil {
		return err
	}
	client, dialer, err := e.Connect(cmd.Flags())
	if err != nil {
		return err
	}
	defer client.Close()
	history, err := report.ReadHistory(cmd.Context(), client, period)
	if err != nil {
		return dialer.Explain(err)
	}
	return showPeriod(e, history)
}

func doctorOfBundle(e *command.Env, f pastFlags) error {
	file, err := os.Open(f.bundle)
	if err != nil {
		return command.Usagef("--bundle: %w", err)
	}
	defer func() { _ = file.Close() }() // nothing was written
	b, err := bundle.Decode(file)
	if err != nil {
		return fmt.Errorf("read %s: %w", f.bundle, err)
	}
	fmt.Fprintf(e.Err, "stele: note: the bundle was made at %s\n", humanize.Time(&b.Past.ReadAt))
	if f.period.since == "" && b.Report != nil {
		return showReport(e, report.Verdict(*b.Report, rules.Options{}), *b.Report)
	}
	// An age counts back from the making of the bundle, which may be read days later.
	period, err := f.period.parse(b.Past.ReadAt.Local())
	if err != nil {
		return err
	}
	if !period.Overlaps(b.Since, b.Past.ReadAt) {
		return command.Usagef("the bundle begins at %s; choose a later period", humanize.Time(&b.Since))
	}
	if period.Since.Before(b.Since) {
		period.Since = b.Since
	}
	return showPeriod(e, report.NewHistory(b.Past, period))
}

func showPeriod(e *command.Env, h report.History) error {
	if e.Output == "json" {
		return e.JSON(h)
	}
	e.PrintLine("%s", h.Verdict)
	if !e.Verbose {
		showSummary(e, h)
		return nil
	}
	for _, incident := range h.Incidents {
		showPastIncident(e, incident)
	}
	printSection(e, "All changes:", eventLines(h.AllChanges()))
	if len(h.Traffic) > 0 {
		t := command.Table{Header: []string{"FROM", "IN/S", "OUT/S", "BUSIEST TOPIC", "FAILED", "TOP ERROR",
			"HIGHEST LAG"}}
		for _, row := range h.Traffic {
			t.Add(humanize.Time(&row.Start), humanize.Bytes(row.BytesInPerSecond),
				humanize.Bytes(row.BytesOutPerSecond),
				largestCount(row.Topics, humanize.Bytes), humanize.Number(row.Failed),
				largestCount(row.Errors, humanize.Number), largestCount(row.Lags, humanize.Number))
		}
		e.PrintLine("")
		if err := e.Show(h.Traffic, t); err != nil {
			return err
		}
	}
	printSection(e, "Not known:", h.Unknown)
	return nil
}

// showPastIncident omits the command of the fix, which may no longer be right.
func showPastIncident(e *command.Env, incident report.PastIncident) {
	view := report.ViewOfIncident(incident.Incident)
	view.Context = append([]string{incident.Span()}, view.Context...)
	view.Steps = nil
	showFinding(e, strings.ToUpper(string(view.Severity)), view)
	for _, consequence := range view.Consequences {
		showConsequence(e, consequence)
	}
	for _, change := range incident.RelatedChanges() {
		e.PrintLine("%srelated change at %s: %s", findingIndent, humanize.Time(&change.Time), report.DescribeChange(change))
	}
}

// showSummary prints at most 24 lines, with the verdict.
func showSummary(e *command.Env, h report.History) {
	summary := h.Summary()
	var incidents, changes []string
	for _, i := range summary.Incidents {
		incidents = append(incidents, fmt.Sprintf("%-8s  %s: %s", strings.ToUpper(i.Severity), i.Span(), i.Headline()))
	}
	for _, change := range summary.Changes {
		changes = append(changes, humanize.Time(&change.Time)+"  "+report.DescribeChange(change))
	}
	printSection(e, summary.IncidentsTitle+":", incidents)
	printSection(e, summary.ChangesTitle+":", changes)
	e.PrintLine("")
	if summary.Traffic != "" {
		e.PrintLine("%s", summary.Traffic)
	}
	if len(h.Unknown) > 0 {
		e.PrintLine("The history has %s; the first: %s.", humanize.Plural(len(h.Unknown), "gap"), h.Unknown[0])
	}
	e.PrintLine("--verbose shows each incident with its evidence, all changes, and the traffic over time.")
}

func eventLines(recorded []*events.Event) (lines []string) {
	for _, event := range recorded {
		lines = append(lines, eventLine(event))
	}
	return lines
}

// largestCount formats the first count for a table. It cuts the name, which would widen every row.
func largestCount(counts []nodehistory.Count, format func(int64) string) string {
	if len(counts) == 0 {
		return "-"
	}
	return fmt.Sprintf("%.60s (%s)", humanize.OneLine(counts[0].Name), format(counts[0].Value))
}

// printSection prints an empty line, a heading and indented lines. Without lines it prints nothing.
func printSection(e *command.Env, heading string, lines []string) {
	if len(lines) == 0 {
		return
	}
	e.PrintLine("")
	e.PrintLine("%s", heading)
	for _, line := range lines {
		e.PrintLine("  %s", line)
	}
}

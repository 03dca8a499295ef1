// Package doctor has the commands that find out what is wrong: `stele doctor`, `events`, `notify` and `debug`. The
// findings come from the packages in internal/diagnosis.
package doctor

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/cli/command"
	"github.com/stelelog/stele/internal/diagnosis/report"
	"github.com/stelelog/stele/internal/diagnosis/rules"
	"github.com/stelelog/stele/internal/diagnosis/snapshot"
)

// NewCommand returns `stele doctor`.
func NewCommand(e *command.Env) *cobra.Command {
	var o rules.Options
	var wait time.Duration
	var node int32
	var allNotes bool
	var past pastFlags
	cmd := &cobra.Command{
		Use:   "doctor",
		Short: "List what is wrong with the cluster, worst first, with evidence and a fix",
		Long: `List what is wrong with the cluster, worst first, with evidence and a fix. It starts from what
clients have experienced in the last minutes: errors, slow requests, throttling and stalled groups.
It also checks the quorum, brokers and the links between them, partitions, disks, limits, the layout
of topics, transactions, uploads and certificates. Each cause is reported once, with its
consequences under it. It changes nothing.

Unless the cluster listens only on loopback addresses, it also lists the risks that make the cluster
unfit for production, such as a listener without a login, or a topic that one failure would stop.
Risks change the exit status only with --production.

With --since it sums up a period of the last week instead: the incidents, the changes made before
them, and the traffic. --verbose shows all of that. Incidents do not change the exit status.

The exit status is 1 if something is wrong or could not be checked. Name several bootstrap
servers, so that one responds. With ACLs it needs DESCRIBE on the cluster and on all topics and
groups, and DESCRIBE_CONFIGS on all topics.`,
		Example: `  stele doctor
  stele doctor --production
  stele doctor --output json
  stele doctor acknowledge skew --for 7d
  stele doctor --can-stop 2
  stele doctor --since 02:30 --until 04:00
  stele doctor --bundle stele-bundle.json.gz --since 12h
  stele doctor --in-sync --wait 10m --brokers 3`,
		Args:              cobra.NoArgs,
		ValidArgsFunction: cobra.NoFileCompletions,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if past != (pastFlags{}) {
				return doctorOfThePast(e, cmd, past)
			}
			if e.Verbose {
				return command.Usagef("--verbose needs --since; to see more of the present, use --notes or --output json")
			}
			if cmd.Flags().Changed("can-stop") {
				o.CanStop = &node
			}
			// With --wait, a pass that fails is repeated anyway.
			o.Patient = !cmd.Flags().Changed("timeout") && wait == 0
			switch {
			case o.Timeout <= 0 || wait < 0 || o.Brokers < 0 || node < 0:
				return command.Usagef("--timeout must be positive, and --wait, " +
					"--brokers and --can-stop cannot be negative")
			case o.InSync && o.CanStop != nil:
				return command.Usagef("--in-sync and --can-stop cannot be combined")
			case o.Production && o.IsGate():
				return command.Usagef("--production cannot be combined with --in-sync or --can-stop")
			}
			return runDoctor(e, cmd, o, wait, allNotes)
		},
	}
	flags := cmd.Flags()
	flags.BoolVar(&o.InSync, "in-sync", false,
		"check only that all voters, brokers and replicas are running and in sync")
	flags.Int32Var(&node, "can-stop", 0, "check only that the quorum and all partitions can do without this `node`")
	flags.BoolVar(&o.Production, "production", false, "also exit with status 1 if the cluster is not fit for production")
	flags.BoolVar(&allNotes, "notes", false, "show all notes, and not only a few")
	flags.IntVar(&o.Brokers, "brokers", 0, "also check that this many brokers are running")
	flags.DurationVar(&wait, "wait", 0, "repeat the checks until they pass, for at most this long")
	flags.DurationVar(&o.Timeout, "timeout", snapshot.DefaultTimeout,
		"time limit of one pass; a broker gets half of it. The default grows if all bootstrap servers are slow")
	past.register(e, cmd)
	cmd.AddCommand(newDoctorAcknowledge(e))
	return cmd
}

func newDoctorAcknowledge(e *command.Env) *cobra.Command {
	var periodText string
	var undo bool
	cmd := &cobra.Command{
		Use:   "acknowledge FINDING...",
		Short: "Accept findings, so that they do not fail every run of doctor",
		Long: `Accept findings, so that they do not fail every run of doctor. FINDING is a check, such as skew, for
all its current findings, or the id from a notification or from --output json.

The acknowledgement is stored in the cluster, so it also applies to notifications, the console and other
operators. The finding returns when the period ends, or when it spreads to other brokers, topics,
groups or users. The consequences of a finding are accepted with it. The acknowledgement of an
incident ends with that incident at the latest. --in-sync and --can-stop ignore acknowledgements.
With ACLs this needs ALTER_CONFIGS on the cluster.`,
		Example: `  stele doctor acknowledge clients-throttled
  stele doctor acknowledge skew --for 7d
  stele doctor acknowledge skew --undo`,
		Args:              cobra.MinimumNArgs(1),
		ValidArgsFunction: cobra.FixedCompletions(rules.Checks(), cobra.ShellCompDirectiveNoFileComp),
		RunE: func(cmd *cobra.Command, names []string) error {
			period, err := humanize.ParseDuration(periodText)
			if err != nil || period <= 0 {
				return command.Usagef("--for %s: write a period such as 12h or 7d", periodText)
			}
			until := time.Now().Add(period).Truncate(time.Second)
			if undo {
				until = time.Time{}
			}
			return e.WithClient(cmd, command.Brief, func(ctx context.Context, client *kgo.Client) error {
				o := rules.Options{Timeout: admin.RequestTimeout / 2, Production: true} // so that every risk can be named
				found, err := report.Acknowledge(ctx, client, o, names, until)
				if err != nil {
					return err
				}
				if e.Output == "json" {
					return e.JSON(found)
				}
				if undo {
					e.PrintLine("Doctor reports %s again:", humanize.Plural(len(found), "finding"))
				} else {
					e.PrintLine("Doctor accepts %s:", humanize.Plural(len(found), "finding"))
				}
				for _, f := range found {
					e.PrintLine("  %s  [%s]", f.Summary, f.ID)
					if !undo {
						e.PrintLine("    %s", describeEnd(f))
					}
				}
				return nil
			})
		},
	}
	cmd.Flags().StringVar(&periodText, "for", "30d", "the longest `period` for which the acknowledgement lasts, such as 12h or 7d")
	cmd.Flags().BoolVar(&undo, "undo", false, "end the acknowledgement now")
	return cmd
}

// describeEnd says when an acknowledgement ends.
func describeEnd(a rules.Acknowledged) string {
	if a.EndsWithIncident {
		return "until its incident ends, or " + humanize.Time(&a.Until) + " at the latest"
	}
	return "until " + humanize.Time(&a.Until)
}

func runDoctor(e *command.Env, cmd *cobra.Command, o rules.Options, wait time.Duration, allNotes bool) error {
	client, d, err := e.Connect(cmd.Flags())
	if err != nil {
		return err
	}
	defer client.Close()
	shown := time.Now()
	diagnosis, err := report.Await(cmd.Context(), client, o, wait, func(r rules.Report, err error) {
		if time.Since(shown) < command.WaitProgressInterval {
			return
		}
		if shown = time.Now(); err == nil {
			err = report.FirstProblem(r)
		}
		fmt.Fprintf(e.Err, "waiting: %s\n", humanize.OneLine(err.Error()))
	})
	if err != nil {
		return d.Explain(err)
	}
	report.EditCommands(&diagnosis, func(fix string) string { return e.WithConnectionFlags(cmd, fix) })
	if !allNotes && e.Output != "json" {
		diagnosis.Notes = diagnosis.FewNotes()
	}
	verdict := report.Verdict(diagnosis, o)
	if err := showReport(e, verdict, diagnosis); err != nil {
		return err
	}
	if diagnosis.Passes(o) {
		return nil
	}
	return fmt.Errorf("%s: %w", verdict, report.FirstProblem(diagnosis))
}

// consequenceEvidence is the number of lines of evidence that a consequence gets. JSON output has all.
const consequenceEvidence = 3

func showReport(e *command.Env, verdict string, r rules.Report) error {
	if e.Output == "json" {
		return e.JSON(struct {
			Healthy bool   `json:"healthy"`
			Verdict string `json:"verdict"`
			rules.Report
		}{r.Healthy(), verdict, r})
	}
	problems := r.Problems()
	if len(problems) > 0 {
		verdict += ": " + humanize.Plural(len(problems), "problem")
	} else if r.Healthy() && len(r.Risks) > 0 {
		verdict += ": " + humanize.Plural(len(r.Risks), "risk")
	}
	e.PrintSentence(verdict)
	if r.Backup != nil && !r.Backup.Overdue { // otherwise a finding says this
		e.PrintSentence(r.Backup.Describe(time.Now()))
	}
	linked := map[string]bool{} // ten stopped groups need the link to their explanation only once
	for _, p := range problems {
		view := report.ViewOfProblem(p)
		showFinding(e, strings.ToUpper(string(view.Severity)), view)
		if !linked[view.Check] {
			linked[view.Check] = true
			e.PrintLine("%ssee %s", findingIndent, view.Link)
		}
		for _, consequence := range view.Consequences {
			showConsequence(e, consequence)
		}
	}
	showRisks(e, r)
	if len(r.Notes) > 0 {
		e.PrintLine("")
		e.PrintLine("Also worth knowing:")
	}
	for _, note := range r.Notes {
		e.PrintLine("  %s", note.Summary)
	}
	acknowledged := slices.Concat(r.Acknowledged, r.AcknowledgedRisks)
	if len(problems)+len(r.Risks)+len(r.Notes) > 0 && len(r.StillOpen)+len(acknowledged)+len(r.Unchecked) > 0 {
		e.PrintLine("")
	}
	for _, incident := range r.StillOpen {
		e.PrintLine("not found in this run, but still open: %s  [%s]", incident.Cause.Summary, incident.ID)
	}
	for _, a := range acknowledged {
		e.PrintLine("acknowledged %s: %s  [%s]", describeEnd(a), a.Summary, a.Check)
	}
	for _, u := range r.Unchecked {
		e.PrintLine("not checked: %s: %s", u.Subject, u.Reason)
	}
	return nil
}

// findingIndent aligns a line with the summary that showFinding has printed.
const findingIndent = "          "

// showFinding prints a finding without its link and its consequences.
func showFinding(e *command.Env, label string, view report.View) {
	e.PrintLine("")
	e.PrintLine("%-8s  %s  [%s]", label, view.Summary, view.Check)
	e.PrintIndented(findingIndent, view.Context, view.Evidence)
	PrintSteps(e, findingIndent, "$ ", view.Steps)
}

// PrintSteps prints the advice of a finding, and its commands after prompt.
func PrintSteps(e *command.Env, indent, prompt string, steps []report.Step) {
	for _, step := range steps {
		if step.Advice != "" {
			e.PrintLine("%s-> %s", indent, step.Advice)
		}
		if step.Command != "" {
			e.PrintLine("%s%s%s", indent, prompt, step.Command)
		}
	}
}

// showRisks lists the risks. Beside problems they get one line each, so that they do not distract from an outage.
func showRisks(e *command.Env, r rules.Report) {
	if !r.Healthy() && len(r.Risks) > 0 {
		e.PrintLine("")
		e.PrintLine("The cluster is also not fit for production:")
	}
	for _, risk := range r.Risks {
		if len(r.Findings) > 0 {
			e.PrintLine("  %s  [%s]", risk.Summary, risk.Check)
		} else {
			showFinding(e, "RISK", report.ViewOf(risk))
		}
	}
	if len(r.Findings) == 0 && len(r.Risks) > 0 {
		e.PrintLine("")
		e.PrintLine("The risks are explained at %s", rules.RisksURL)
	}
}

func showConsequence(e *command.Env, c report.Consequence) {
	const indent = findingIndent + "    "
	e.PrintLine("%s%s, %s  [%s]", findingIndent, c.Relation, c.Summary, c.Check)
	view, dropped := c.WithEvidenceUpTo(consequenceEvidence)
	e.PrintIndented(indent, view.Evidence)
	if dropped > 0 {
		e.PrintLine("%sand more; --output json has all", indent)
	}
	if c.NeedsOwnSteps() {
		PrintSteps(e, indent, "$ ", view.Steps)
	}
}

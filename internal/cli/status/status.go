// Package status has `stele status`, which shows how the declared applications are doing.
package status

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin/applications"
	"github.com/stelelog/stele/internal/admin/desired"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/cli/command"
	"github.com/stelelog/stele/internal/diagnosis/report"
	"github.com/stelelog/stele/internal/diagnosis/rules"
)

// NewCommand returns `stele status`.
func NewCommand(e *command.Env) *cobra.Command {
	return &cobra.Command{
		Use:   "status [APPLICATION]",
		Short: "Show what each application reads and writes, its delay and its state",
		Long: `Show one line for each application that stele apply has declared: what it reads and writes, its
delay and its state. The delay is the time for which its oldest unread record has waited.

With a name, show that application's groups, connected instances and permissions too.

The exit status is 0 whatever state the applications are in; a script should use stele doctor.
With ACLs it needs the permissions of doctor, which an application of the kind monitor has.`,
		Example:           "  stele status\n  stele status billing\n  stele status --output json",
		Args:              cobra.MaximumNArgs(1),
		ValidArgsFunction: cobra.NoFileCompletions,
		RunE: func(cmd *cobra.Command, args []string) error {
			return e.WithClient(cmd, command.Brief, func(ctx context.Context, client *kgo.Client) error {
				// Without this permission, doctor's report has no applications, as if none were declared.
				if _, err := applications.List(ctx, client); errors.Is(err, kerr.ClusterAuthorizationFailed) {
					return errors.New("this login may not list the applications; use an administrator's login, or declare an " +
						"application with `kind: monitor` and use its client file")
				}
				diagnosis, err := report.Check(ctx, client, rules.Options{Patient: true})
				if err != nil {
					return err
				}
				if len(args) == 0 {
					return showAll(e, diagnosis)
				}
				at := slices.IndexFunc(diagnosis.Applications, func(a applications.Status) bool { return a.Name == args[0] })
				if at < 0 {
					return errors.Join(fmt.Errorf("found no application %s; `stele status` lists them", args[0]), unchecked(diagnosis))
				}
				details, missing := applications.Describe(ctx, client, &diagnosis.Applications[at].Application)
				if missing != nil {
					e.Incomplete(missing)
				}
				return showOne(e, diagnosis.Applications[at], details)
			})
		},
	}
}

// unchecked returns why applications may be missing from a report, or nil.
func unchecked(r rules.Report) error {
	if r.Incomplete() == "" {
		return nil
	}
	return errors.New("not checked: " + r.Incomplete())
}

func showAll(e *command.Env, r rules.Report) error {
	var others []string
	for _, p := range r.Problems() {
		if p.Application == "" {
			others = append(others, p.Summary)
		}
	}
	if e.Output == "json" {
		return e.JSON(struct {
			ClusterID     string                `json:"clusterId"`
			ClusterName   string                `json:"clusterName,omitempty"`
			Applications  []applications.Status `json:"applications"`
			OtherProblems []string              `json:"otherProblems"`
			Unchecked     []rules.Unchecked     `json:"unchecked"`
		}{r.ClusterID, r.ClusterName, r.Applications, append([]string{}, others...), r.Unchecked})
	}
	e.PrintSentence(verdict(r))
	rows := command.Table{Header: []string{"APPLICATION", "STATE", "READS", "WRITES", "DELAY", "LAST WRITE"}}
	var problems []string
	for _, a := range r.Applications {
		rows.Add(a.Name, a.State, topicList(a.Reads), topicList(slices.Concat(a.Writes, a.Owns)), a.DelayText(), a.LastWriteText())
		problems = append(problems, a.Problems...)
	}
	if len(r.Applications) > 0 {
		e.PrintLine("")
		if err := e.Show(nil, rows); err != nil {
			return err
		}
	}
	showProblems(e, append(problems, others...))
	if err := unchecked(r); err != nil {
		e.PrintLine("")
		e.PrintSentence(err.Error())
	}
	return nil
}

func verdict(r rules.Report) string {
	cluster := "cluster " + cmp.Or(r.ClusterName, r.ClusterID)
	total := humanize.Plural(len(r.Applications), "application")
	troubled := command.Count(r.Applications, func(a applications.Status) bool { return a.State != applications.Fine })
	switch {
	case len(r.Applications) == 0 && r.Incomplete() != "":
		return "found no application in " + cluster
	case len(r.Applications) == 0:
		return cluster + " has no declared applications; `stele apply --export --propose` writes a file with them"
	case troubled > 0:
		return fmt.Sprintf("%d of %s in %s %s attention", troubled, total, cluster, humanize.Agree(troubled, "needs", "need"))
	}
	return fmt.Sprintf("%s has %s, and none needs attention", cluster, total)
}

func topicList(topics []string) string { return humanize.Text(humanize.FirstNames(topics, ", ", 3)) }

func showProblems(e *command.Env, problems []string) {
	if len(problems) == 0 {
		return
	}
	e.PrintLine("")
	e.PrintLine("`stele doctor` says what to do about %s:", humanize.Agree(len(problems), "this", "these"))
	e.PrintIndented("  ", problems)
}

func showOne(e *command.Env, a applications.Status, details applications.Details) error {
	if e.Output == "json" {
		return e.JSON(struct {
			applications.Status
			applications.Details
		}{a, details})
	}
	e.PrintSentence(fmt.Sprintf("application %s %s", a.Name, a.State.InWords()))
	e.PrintLine("  entry       %s", desired.EntryText(a.Application))
	e.PrintLine("  delay       %s", a.DelayText())
	e.PrintLine("  last write  %s", a.LastWriteText())
	showProblems(e, a.Problems)

	readers := command.Table{Header: []string{"  GROUP", "STATE", "TOPIC", "LAG", "DELAY"}}
	for _, r := range a.Readers {
		readers.Add("  "+cmp.Or(r.Group, "(none)"), humanize.Text(r.State), r.Topic, r.Lag, r.DelayText())
	}
	instances := command.Table{Header: []string{"  HOST", "CLIENT", "SOFTWARE", "CONNECTIONS"}}
	for _, i := range details.Instances {
		instances.Add("  "+i.Host, humanize.Text(i.ClientID), humanize.Text(i.Software), i.Connections)
	}
	var err error
	if len(a.Readers) > 0 {
		e.PrintLine("")
		e.PrintLine("It reads:")
		err = e.Show(nil, readers)
	}
	e.PrintLine("")
	if len(details.Instances) == 0 {
		e.PrintLine("No client is logged in as %s.", a.Name)
	} else {
		e.PrintLine("Connected:")
		err = errors.Join(err, e.Show(nil, instances))
	}
	if len(details.Permissions) > 0 {
		e.PrintLine("")
		e.PrintLine("Permissions:")
		e.PrintIndented("  ", details.Permissions)
	}
	return err
}

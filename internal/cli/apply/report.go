package apply

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"

	"github.com/stelelog/stele/internal/admin/desired"
	"github.com/stelelog/stele/internal/admin/topics"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/cli/command"
	topicscmd "github.com/stelelog/stele/internal/cli/topics"
)

// applyReport is the JSON output of stele apply.
type applyReport struct {
	DryRun            bool                `json:"dryRun"`
	Changes           []desired.Change    `json:"changes"`
	Kept              []desired.Change    `json:"kept,omitempty"`
	Losses            []topics.ConfigLoss `json:"losses,omitempty"`
	ClientDirectories []string            `json:"clientDirectories,omitempty"`
	Warnings          []string            `json:"warnings,omitempty"`
	Problems          desired.Problems    `json:"problems,omitempty"`
}

// explain prints the problems in err, one on each line, and returns an error that says how far the command got.
func (c *applyCommand) explain(err error) error {
	outcome := "nothing was changed"
	if len(c.made) > 0 {
		outcome = fmt.Sprintf("the command stopped after %s, and continues if you run it again",
			humanize.Plural(len(c.made), "change"))
	}
	problems, hasProblems := errors.AsType[desired.Problems](err)
	if !hasProblems {
		if err != nil && len(c.made) > 0 {
			return fmt.Errorf("%w; %s", err, outcome)
		}
		return err
	}
	err = fmt.Errorf("%s has %s; %s", c.path, humanize.Plural(len(problems), "problem"), outcome)
	if c.Output == "json" {
		return errors.Join(err, c.showReport("", applyReport{Changes: c.made, Problems: problems}))
	}
	standardError := &command.Env{Out: c.Err, Verbose: c.Verbose}
	standardError.PrintFirstLines(c.problemLines(problems))
	return err
}

func (c *applyCommand) problemLines(problems desired.Problems) (lines []string) {
	for _, problem := range problems {
		place := c.path
		if problem.Line > 0 {
			place = fmt.Sprint(c.path, ":", problem.Line)
		}
		lines = append(lines, place+": "+problem.Message)
	}
	return lines
}

// isDrift reports whether a deletion that was not allowed still counts as a difference. Without --prune, that holds only
// within what the file describes, as for another ACL of one of its applications.
func (c *applyCommand) isDrift(kept desired.Change) bool { return c.prune || kept.Line > 0 }

// address names the cluster in a verdict, because a profile or a default may have selected another than the user meant.
func (c *applyCommand) address() string { return c.Settings.Usable[0] }

func (c *applyCommand) showDrift(plan desired.Plan) error {
	report := applyReport{DryRun: true, Changes: plan.Changes, Warnings: plan.Warnings, Problems: plan.Problems}
	for _, kept := range plan.Kept {
		if c.isDrift(kept) {
			report.Changes = append(report.Changes, kept)
		} else {
			report.Kept = append(report.Kept, kept)
		}
	}
	differences := len(report.Changes) + len(report.Problems)
	if differences == 0 {
		return c.showReport(fmt.Sprintf("The cluster at %s matches %s.", c.address(), c.path), report)
	}
	verdict := fmt.Sprintf("The cluster at %s differs from %s in %s.", c.address(), c.path, humanize.Plural(differences, "place"))
	return errors.Join(c.showReport(verdict, report), fmt.Errorf("the cluster does not match %s", c.path))
}

func (c *applyCommand) showPlan(plan desired.Plan, losses []topics.ConfigLoss) error {
	verdict := fmt.Sprintf("%s is valid, and would make %s to the cluster at %s. Nothing was changed.", c.path,
		humanize.Plural(len(plan.Changes), "change"), c.address())
	return c.showReport(verdict, applyReport{
		DryRun: true, Changes: plan.Changes, Kept: plan.Kept, Losses: losses, Warnings: plan.Warnings,
	})
}

func (c *applyCommand) showApplied(plan desired.Plan, directories []string) error {
	made := "Nothing was changed."
	if len(c.made) > 0 {
		made = fmt.Sprintf("Made %s.", humanize.Plural(len(c.made), "change"))
	}
	verdict := fmt.Sprintf("The cluster at %s matches %s. %s", c.address(), c.path, made)
	if slices.ContainsFunc(plan.Kept, c.isDrift) {
		verdict = fmt.Sprintf("The cluster at %s has everything in %s, and also what is listed as kept. %s", c.address(), c.path, made)
	}
	return c.showReport(verdict, applyReport{
		Changes: c.made, Kept: plan.Kept, ClientDirectories: directories, Warnings: plan.Warnings,
	})
}

func (c *applyCommand) showReport(verdict string, report applyReport) error {
	if c.Output == "json" {
		report.Changes = append([]desired.Change{}, report.Changes...)
		return c.JSON(report)
	}
	c.PrintLine("%s", verdict)
	// Whoever confirms a destructive change must have seen it.
	c.printChanges(report.Changes, c.confirm.Previewing)
	c.PrintFirstLines(c.problemLines(report.Problems))
	topicscmd.PrintLosses(c.Env, report.Losses)
	if len(report.Kept) > 0 {
		c.PrintLine("\nKept, although the file omits them. --prune deletes them, unless noted; a topic also needs --delete-records:")
		c.printChanges(report.Kept, false)
	}
	if n := len(report.ClientDirectories); n > 0 {
		place := report.ClientDirectories[0]
		if n > 1 {
			place = filepath.Join(c.clientsDir, "NAME")
		}
		c.PrintLine("\nThe client files of %s are in %s:", humanize.Plural(n, "user"), place)
		c.PrintLine("  %-26s for Java, Go (package clientconfig) and stele --command-config", javaClientFile)
		c.PrintLine("  %-26s for kcat, and for Python, .NET and other clients built on librdkafka",
			librdkafkaClientFile)
		if len(c.registryURLs) > 0 {
			c.PrintLine("  %-26s for the schema registry's clients in other languages than Java", registryClientFile)
		}
	}
	if len(report.Warnings) > 0 {
		c.PrintLine("")
	}
	for _, warning := range report.Warnings {
		c.PrintLine("Warning: %s", warning)
	}
	return nil
}

// printChanges prints a diff. A long diff shows the first changes of each kind, so that 200 new topics do not hide the
// one password that is replaced.
func (c *applyCommand) printChanges(changes []desired.Change, listsAllDestructive bool) {
	const shownOfEachKind = 8
	kindAndAction := func(change desired.Change) string { return string(change.Kind) + string(change.Action) }
	for _, group := range humanize.GroupBy(changes, kindAndAction) {
		shown := len(group)
		isComplete := c.ListsAll(len(changes)) || (listsAllDestructive && group[0].IsDestructive())
		if !isComplete {
			shown = min(shown, shownOfEachKind)
		}
		for _, change := range group[:shown] {
			c.PrintLine("  %s", change.String())
		}
		if omitted := len(group) - shown; omitted > 0 {
			c.PrintLine("    ... and %s; --verbose lists all", humanize.Plural(omitted, "more "+string(group[0].Kind)))
		}
	}
}

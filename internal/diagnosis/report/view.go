package report

import (
	"fmt"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/diagnosis/rules"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// This is the only file that copies a finding field by field. To add a field, declare it in rules.Finding and, if
// notifications and the history need it, in extension.IncidentFinding. Then show it in ViewOf, and copy it in
// StoreProblem and restore.

// View is what a person is told about one finding. The command line, the console and the receivers of notifications
// only lay out its parts, in this order. All texts can contain names chosen by clients, and must be escaped.
type View struct {
	Check    string
	Severity rules.Severity
	// Summary is a sentence without a capital or a full stop.
	Summary string
	// Context has short facts that are always shown in full, such as the time at which the problem began.
	Context []string
	// Evidence has the observations behind the finding, most important first. See [View.WithEvidenceUpTo].
	Evidence []string
	// Steps says what to do, in order.
	Steps []Step
	// Link is the address of the page that explains Check, or "".
	Link string
	// Partitions and Groups are the affected objects, for a medium that can link to them.
	Partitions []kafka.TopicPartition
	Groups     []string
	// Consequences has the other findings of the same problem.
	Consequences []Consequence
}

// Step is something that an operator should do. One of its fields may be empty.
type Step struct {
	Advice string
	// Command is the shell command that carries out the advice.
	Command string
}

// Consequence is a finding that is shown under the cause of its problem.
type Consequence struct {
	View
	// Relation links the summary to that of the cause: "as a result", "at the same time" or "also".
	Relation string
}

// ViewOf returns the view of a single finding, risk or note.
func ViewOf(f rules.Finding) View {
	v := View{
		Check: f.Check, Severity: f.Severity, Summary: f.Summary, Evidence: f.Evidence,
		Link: rules.ExplanationURL(f.Check), Partitions: f.Partitions, Groups: f.Groups,
	}
	// Any other URL is ignored, because the finding may come from a debug bundle that a stranger has written.
	if f.URL == rules.RisksURL {
		v.Link = rules.RisksURL
	}
	if !f.Since.IsZero() {
		v.Context = append(v.Context, fmt.Sprintf("since %s (incident %s)", humanize.Time(&f.Since), f.Incident))
	}
	if f.Advice != "" || f.Fix != "" {
		v.Steps = append(v.Steps, Step{Advice: f.Advice, Command: f.Fix})
	}
	if f.Declaration != "" {
		v.Steps = append(v.Steps, Step{Advice: f.Declaration})
	}
	return v
}

// ViewOfProblem returns the view of a cause with its consequences.
func ViewOfProblem(p rules.Problem) View {
	v := ViewOf(p.Finding)
	for _, f := range p.Consequences {
		relation := "as a result"
		if !p.Causes(f) {
			relation = "at the same time"
		}
		v.Consequences = append(v.Consequences, Consequence{ViewOf(f), relation})
	}
	return v
}

// ViewOfIncident returns the view of the problem that [StoreProblem] has stored. An incident that has ended has no
// steps, because they may do harm by now.
func ViewOfIncident(incident extension.Incident) View {
	v := ViewOf(restore(incident.Cause))
	v.Severity = rules.Severity(incident.Severity)
	if !incident.IsOpen() {
		v.Steps = nil
	}
	for _, f := range incident.Consequences {
		v.Consequences = append(v.Consequences, Consequence{ViewOf(restore(f)), "also"})
	}
	return v
}

// WithEvidenceUpTo returns the view with at most limit lines of evidence, and the number of lines that it has dropped.
func (v View) WithEvidenceUpTo(limit int) (shortened View, dropped int) {
	dropped = max(0, len(v.Evidence)-limit)
	v.Evidence = slices.Clip(v.Evidence[:len(v.Evidence)-dropped])
	return v, dropped
}

// NeedsOwnSteps reports whether the steps of a consequence matter beside those of its cause. Usually removing the cause
// ends the consequence. But if the replicas of a leaderless partition never return, an operator has another choice.
func (c Consequence) NeedsOwnSteps() bool { return c.Check == rules.Leaderless }

// Limits on the size of an incident, whose names a client can make long.
const (
	maxConsequences = 6
	maxNames        = 20
	maxTextBytes    = 600
)

// StoreProblem returns the form in which an incident keeps a problem. Its size is bounded, and the consequences have
// neither evidence nor advice.
func StoreProblem(p rules.Problem) (cause extension.IncidentFinding, consequences []extension.IncidentFinding) {
	cause = storeSummary(p.Finding)
	cause.Evidence = clipAll(p.Evidence)
	cause.Advice, cause.Declaration, cause.Notify = Clip(p.Advice), Clip(p.Declaration), p.Notify
	// A command that is cut short could do something else.
	if len(p.Fix) <= maxTextBytes {
		cause.Fix = p.Fix
	}
	for _, f := range p.Consequences[:min(len(p.Consequences), maxConsequences)] {
		consequences = append(consequences, storeSummary(f))
	}
	return cause, consequences
}

func storeSummary(f rules.Finding) extension.IncidentFinding {
	return extension.IncidentFinding{
		Check: f.Check, Summary: Clip(f.Summary), Nodes: f.Nodes, Topics: clipAll(f.Topics()), Groups: clipAll(f.Groups),
		CrashLoop: f.CrashLoop, Application: f.Application,
	}
}

// restore is the reverse of StoreProblem for one finding. The stored form has topics, but no partitions.
func restore(f extension.IncidentFinding) rules.Finding {
	return rules.Finding{
		Check: f.Check, Summary: f.Summary, Evidence: f.Evidence, Advice: f.Advice, Fix: f.Fix,
		Nodes: f.Nodes, Groups: f.Groups, CrashLoop: f.CrashLoop, Application: f.Application, Notify: f.Notify, Declaration: f.Declaration,
	}
}

// Clip shortens a text to the 600 bytes that the brokers store and copy to each other, and marks the cut with "...".
func Clip(text string) string {
	if len(text) <= maxTextBytes {
		return text
	}
	return strings.ToValidUTF8(text[:maxTextBytes], "") + "..."
}

func clipAll(texts []string) (clipped []string) {
	for _, text := range texts[:min(len(texts), maxNames)] {
		clipped = append(clipped, Clip(text))
	}
	return clipped
}

// EditCommands replaces every shell command in a report with the result of edit, which is also called with "".
func EditCommands(r *rules.Report, edit func(command string) string) {
	editFinding := func(f *rules.Finding) { f.Fix = edit(f.Fix) }
	for _, findings := range [][]rules.Finding{r.Findings, r.Risks, r.Notes} {
		for i := range findings {
			editFinding(&findings[i])
		}
	}
	for _, acknowledged := range [][]rules.Acknowledged{r.Acknowledged, r.AcknowledgedRisks} {
		for i := range acknowledged {
			editFinding(&acknowledged[i].Finding)
		}
	}
	EditIncidentCommands(r.StillOpen, edit)
}

// EditIncidentCommands is [EditCommands] for incidents.
func EditIncidentCommands(incidents []extension.Incident, edit func(command string) string) {
	editFinding := func(f *extension.IncidentFinding) { f.Fix = edit(f.Fix) }
	for i := range incidents {
		editFinding(&incidents[i].Cause)
		for k := range incidents[i].Consequences {
			editFinding(&incidents[i].Consequences[k])
		}
	}
}

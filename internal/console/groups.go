package console

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/groups"
	"github.com/stelelog/stele/internal/diagnosis/report"
	"github.com/stelelog/stele/internal/diagnosis/rules"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// longer returns the longer duration. nil is unknown.
func longer(a, b *groups.Seconds) *groups.Seconds {
	if a == nil || (b != nil && *b > *a) {
		return b
	}
	return a
}

func groupsPage(r *request) error {
	ctx, cancel := r.limited()
	defer cancel()
	groupList, missing, err := groups.List(ctx, r.client, nil)
	if err != nil {
		return err
	}
	view := struct {
		Search, State string
		States        []string
		Groups        []groups.Total
		Pager         pager
	}{Search: r.param("q"), State: r.param("state")}
	groupList = slices.DeleteFunc(groupList, func(g groups.ListedGroup) bool {
		if !slices.Contains(view.States, g.State) {
			view.States = append(view.States, g.State)
		}
		return !matches(view.Search, g.Group) || (view.State != "" && g.State != view.State)
	})
	slices.Sort(view.States)
	groupList, view.Pager = paginate(r, groupList)
	r.incomplete(missing)
	view.Groups, missing = groups.Totals(r.ctx, r.client, groupList)
	r.incomplete(missing)
	return r.render("groups", "Groups", view)
}

// groupHistory is how far back the group page lists events.
const groupHistory = 24 * time.Hour

type groupView struct {
	rules.Explanation
	// Action is the one thing to do next, or nil. Evidence is that of the verdict.
	Action   *report.Step
	Evidence []string
	// Findings has all that the verdict does not say.
	Findings   []report.View
	Tone       string
	Lag        int64
	LagTime    *groups.Seconds
	Rows       []rules.PartitionExplanation
	Pager      pager
	Rebalances []*events.Event
	Others     []*events.Event
}

func groupPage(r *request) error {
	const maxEvents, maxMembers, partitionsPerPage = 20, 500, 12
	r.live = true
	x, err := report.Explain(r.ctx, r.client, r.param("id"), groupHistory)
	if err != nil {
		return err
	}
	r.incomplete(x.Missing...)
	view := groupView{Explanation: x, Tone: "good"}
	rank := []string{"good", "info", "warning", "critical"}
	for _, p := range x.Partitions {
		view.Lag += max(0, p.Lag)
		if p.Lag > 0 {
			view.LagTime = longer(view.LagTime, p.LagTime)
		} else if p.Lag == 0 {
			view.LagTime = longer(view.LagTime, new(groups.Seconds))
		}
		severity := slices.Index(rank, tones[p.Finding])
		if severity > slices.Index(rank, view.Tone) {
			view.Tone = rank[severity]
		}
	}
	for _, p := range x.Problems {
		if view.Tone != "critical" && x.At.Sub(p.Time) < rules.RecentTime {
			view.Tone = "warning"
		}
	}
	view.addFindings()
	for _, e := range slices.Backward(x.Events) {
		if e.Kind == events.Rebalance || e.Kind == events.MemberJoined || e.Kind == events.MemberLeft {
			view.Rebalances = append(view.Rebalances, e)
		} else {
			view.Others = append(view.Others, e)
		}
	}
	if len(x.Members) > maxMembers {
		r.incomplete(fmt.Errorf("only %d of the %d members are listed", maxMembers, len(x.Members)))
	}
	view.Members = head(x.Members, maxMembers)
	view.Rebalances, view.Others = head(view.Rebalances, maxEvents), head(view.Others, maxEvents)
	slices.SortStableFunc(x.Partitions, func(a, b rules.PartitionExplanation) int {
		// Healthy partitions keep their order, because they switch between findings with every refresh.
		healthy := rules.Rank(rules.FindingBehind)
		return min(rules.Rank(a.Finding), healthy) - min(rules.Rank(b.Finding), healthy)
	})
	view.Rows, view.Pager = paginateBy(r, x.Partitions, partitionsPerPage)
	return r.render("group", x.Group, view)
}

// addFindings sets Action, Evidence and Findings. The Tone must be set.
func (v *groupView) addFindings() {
	const maxEvidence = 5
	troubledPartitions := slices.DeleteFunc(slices.Clone(v.Notes), func(n rules.Finding) bool { return rules.Healthy(n.Check) })
	var steps []report.Step // the most urgent first
	for _, f := range slices.Concat(troubledPartitions, v.Problems, v.Observations) {
		finding, _ := report.ViewOf(f).WithEvidenceUpTo(maxEvidence)
		if isVerdict := strings.EqualFold(f.Summary+".", v.Verdict); isVerdict {
			v.Evidence = finding.Evidence
			steps = slices.Concat(finding.Steps, steps)
			continue
		}
		v.Findings = append(v.Findings, finding)
		// A group that works needs no action for an old problem, or for a mere observation.
		if v.Tone == "warning" || v.Tone == "critical" {
			steps = append(steps, finding.Steps...)
		}
	}
	if len(steps) > 0 {
		v.Action = &steps[0]
	}
	for _, remark := range v.Remarks {
		finding := report.ViewOf(remark)
		finding.Summary = timeText(remark.Time) + ": " + finding.Summary
		v.Findings = append(v.Findings, finding)
	}
}

// head returns at most the first n elements.
func head[T any](all []T, n int) []T { return all[:min(len(all), n)] }

// resetPage shows the form and, once it is filled in, the preview.
func resetPage(r *request) error {
	view := struct {
		Group                 groups.Group
		Topics                []string
		Topic, Partitions, To string
		Changes               []groups.OffsetChange
	}{Topic: r.param("topic"), Partitions: r.param("partitions"), To: r.param("to")}
	var err error
	view.Group, err = groups.Describe(r.ctx, r.client, r.param("id"))
	if err != nil {
		return err
	}
	for _, o := range view.Group.Offsets {
		view.Topics = append(view.Topics, o.Topic)
	}
	view.Topics = slices.Compact(view.Topics)
	if view.To != "" && r.failure == "" {
		view.Changes, err = r.planReset(view.Topics)
		if err != nil {
			r.reject(err)
		}
	}
	return r.render("reset", "Reset offsets", view)
}

// planReset resolves the reset form. topics are those of the group.
func (r *request) planReset(topics []string) (changes []groups.OffsetChange, err error) {
	if topic := r.param("topic"); topic != "" {
		topics = []string{topic}
	}
	if len(topics) == 0 {
		return nil, invalid("the group has no committed offsets; `stele group reset-offsets` can set them for a new topic")
	}
	if len(topics) > 1 && r.param("partitions") != "" {
		return nil, invalid("choose the topic to which the partitions belong")
	}
	var target groups.ResetTarget
	for _, topic := range topics {
		selection, err := r.chosenPartitions(topic)
		if err != nil {
			return nil, err
		}
		target.Topics = append(target.Topics, selection)
	}
	target.To, err = admin.ParsePosition(r.param("to"), time.Now().UTC())
	if err != nil {
		return nil, err
	}
	changes, _, err = groups.ResetOffsets(r.ctx, r.client, r.param("id"), target)
	return changes, err
}

// movedView is the result of a reset or a skip.
type movedView struct {
	Title, Group string
	Report       []string // sentences; the first is the verdict
	Undo         string   // a shell command, or "" if no offset has changed
}

// resetOffsets commits the offsets of the preview, and shows how to undo that.
func resetOffsets(r *request) error {
	group := r.param("id")
	offsets, err := groups.ParseOffsets(strings.Fields(r.field("offsets")))
	if err != nil {
		return invalid("%v", err)
	}
	if len(offsets) == 0 {
		return invalid("there are no offsets to commit")
	}
	changes, _, err := groups.ResetOffsets(r.ctx, r.client, group, groups.ResetTarget{Offsets: offsets, Execute: true})
	view := movedView{Title: "Reset offsets", Group: group, Undo: groups.UndoCommand(group, changes)}
	switch {
	case err == nil:
		view.Report = []string{"The offsets were reset."}
	case view.Undo == "":
		return r.again(resetPage, err)
	default: // some partitions may have been reset
		r.reject(err)
	}
	return r.render("moved", view.Title, view)
}

func deleteGroup(r *request) error {
	group := r.param("id")
	if ok, err := r.confirmed(confirmation{
		Title: "Delete group?", Button: "Delete group", Cancel: groupURL(group), Name: typeable(group),
		Text: fmt.Sprintf("This deletes the committed offsets of `%s`. Its consumers will start where "+
			"`auto.offset.reset` says, or `share.auto.offset.reset` for a share group.", group),
	}); !ok {
		return err
	}
	if err := groups.Delete(r.ctx, r.client, group)[group]; err != nil {
		return err
	}
	return r.redirect("/groups?done=group-deleted")
}

// typeable returns name if a user can type it to confirm, and otherwise "delete".
func typeable(name string) string {
	if name == "" || len(name) > 100 || strings.ContainsFunc(name, func(r rune) bool { return r <= ' ' || r > '~' }) {
		return "delete"
	}
	return name
}

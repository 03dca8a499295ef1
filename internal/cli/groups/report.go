package groups

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/admin/groups"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/cli/command"
)

// showGroup prints the report of group describe.
func showGroup(e *command.Env, view groups.Group) error {
	e.PrintLine("%s", groupVerdict(view))
	e.PrintLine("%s  %s  protocol %s  coordinator %d", view.Group, view.State, humanize.Text(view.Protocol),
		view.Coordinator)
	if err := showMembers(e, view.Members); err != nil {
		return err
	}
	if e.ListsAll(len(view.Offsets)) {
		return e.Show(nil, offsetTable(view.Protocol, view.Offsets))
	}
	return summarizeOffsets(e, view)
}

func isLagging(o groups.GroupOffset) bool { return o.Lag > 0 }

// totalLag returns the sum of the known lags.
func totalLag(offsets []groups.GroupOffset) (records int64) {
	for _, o := range offsets {
		records += max(o.Lag, 0)
	}
	return records
}

func groupVerdict(view groups.Group) string {
	subject := fmt.Sprintf("Group %s has %s", view.Group, humanize.Plural(len(view.Members), "member"))
	if len(view.Members) == 0 {
		subject = fmt.Sprintf("Group %s has no members", view.Group)
	}
	lagging := command.Count(view.Offsets, isLagging)
	unknown := command.Count(view.Offsets, func(o groups.GroupOffset) bool { return o.Lag < 0 })
	known := humanize.Plural(len(view.Offsets)-unknown, "partition")
	var verdict string
	switch {
	case len(view.Offsets) == 0:
		return subject + " and no committed offsets."
	case unknown == len(view.Offsets):
		return subject + ", and its lag is unknown."
	case lagging == 0:
		verdict = fmt.Sprintf("%s, and no lag in %s.", subject, known)
	default:
		records := humanize.Plural(int(totalLag(view.Offsets)), "record")
		verdict = fmt.Sprintf("%s, and is %s behind in %d of %s.", subject, records, lagging, known)
	}
	if unknown > 0 {
		verdict += fmt.Sprintf(" Its lag in %s is unknown.", humanize.Plural(unknown, "more partition"))
	}
	return verdict
}

func showMembers(e *command.Env, members []groups.GroupMember) error {
	assignments := command.Table{Header: []string{"  MEMBER", "INSTANCE", "CLIENT", "HOST", "ASSIGNED"}}
	tasks := command.Table{Header: []string{"  MEMBER", "PROCESS", "ENDPOINT", "ACTIVE TASKS", "STANDBY TASKS"}}
	for _, m := range members {
		var assigned []string
		for _, topic := range slices.Sorted(maps.Keys(m.Assigned)) {
			assigned = append(assigned, topic+":"+e.PartitionList(m.Assigned[topic]))
		}
		assignments.Add("  "+m.MemberID, humanize.Text(m.InstanceID), m.ClientID, m.Host, wordList(e, assigned))
		if m.Tasks != nil {
			tasks.Add("  "+m.MemberID, humanize.Text(m.Tasks.Process), humanize.Text(m.Tasks.Endpoint),
				wordList(e, m.Tasks.Active), wordList(e, m.Tasks.Standby))
		}
	}
	if err := e.ShowFirstRows(assignments); err != nil {
		return err
	}
	return e.ShowFirstRows(tasks)
}

// wordList formats the topics or tasks of a member for a cell. A member can have hundreds.
func wordList(e *command.Env, words []string) string {
	const maxWords = 6
	if e.Verbose || len(words) <= maxWords {
		return humanize.Text(strings.Join(words, " "))
	}
	return fmt.Sprintf("%s and %d more", strings.Join(words[:maxWords], " "), len(words)-maxWords)
}

func offsetTable(protocol string, offsets []groups.GroupOffset) command.Table {
	t := command.Table{
		Header: []string{"  TOPIC", "PARTITION", offsetHeader(protocol), "EPOCH", "HIGH WATERMARK", "LAG", "DELAY", "MEMBER"},
	}
	for _, o := range offsets {
		delay := "-"
		if o.Ignored {
			delay = "not read"
		} else if o.LagTime != nil && o.Lag > 0 {
			delay = humanize.Duration(max(o.LagTime.OrZero(), time.Second))
		}
		t.Add("  "+o.Topic, o.Partition, humanize.Number(o.CommittedOffset), humanize.Number(int64(o.CommittedEpoch)),
			humanize.Number(o.HighWatermark), humanize.Number(o.Lag), delay, humanize.Text(o.MemberID))
	}
	return t
}

// summarizeOffsets prints the lag of each topic, the partitions that are furthest behind, and why lags are unknown.
func summarizeOffsets(e *command.Env, view groups.Group) error {
	topics := humanize.GroupBy(view.Offsets, func(o groups.GroupOffset) string { return o.Topic })
	slices.SortStableFunc(topics, func(a, b []groups.GroupOffset) int { return cmp.Compare(totalLag(b), totalLag(a)) })
	byTopic := command.Table{Header: []string{"  TOPIC", "PARTITIONS", "BEHIND", "LAG"}}
	for _, offsets := range topics {
		byTopic.Add("  "+offsets[0].Topic, len(offsets), command.Count(offsets, isLagging), totalLag(offsets))
	}
	if err := e.ShowFirstRows(byTopic); err != nil {
		return err
	}
	var lagging []groups.GroupOffset
	var findings []command.PartitionFinding
	for _, o := range view.Offsets {
		switch {
		case isLagging(o):
			lagging = append(lagging, o)
		case o.Lag < 0 && o.CommittedOffset < 0:
			findings = append(findings, command.PartitionFinding{
				Topic: o.Topic, Partition: o.Partition, Text: "no offset is committed",
			})
		case o.Lag < 0:
			findings = append(findings, command.PartitionFinding{
				Topic: o.Topic, Partition: o.Partition, Text: "the high watermark is unknown",
			})
		}
	}
	if len(lagging) > 0 {
		const maxLagging = 10
		slices.SortStableFunc(lagging, func(a, b groups.GroupOffset) int { return cmp.Compare(b.Lag, a.Lag) })
		e.PrintLine("Furthest behind:")
		if err := e.Show(nil, offsetTable(view.Protocol, lagging[:min(len(lagging), maxLagging)])); err != nil {
			return err
		}
	}
	if len(findings) > 0 {
		e.PrintLine("Unknown lag:")
		e.PrintFindings(findings)
	}
	e.PrintVerboseHint()
	return nil
}

// resetEffect is what a reset does to some partitions. Distances are in offsets.
type resetEffect struct {
	back, forward, first, removed, unchanged int // partitions; first counts those without an earlier commit
	reread, skipped                          int64
}

func effectOf(changes []groups.OffsetChange) (effect resetEffect) {
	for _, c := range changes {
		switch {
		case c.To == c.From:
			effect.unchanged++
		case c.To < 0:
			effect.removed++
		case c.From < 0:
			effect.first++
		case c.To < c.From:
			effect.back++
			effect.reread += c.From - c.To
		default:
			effect.forward++
			effect.skipped += c.To - c.From
		}
	}
	return effect
}

// showReset prints the report of group reset-offsets. executed is false for a preview.
func showReset(e *command.Env, group string, changes []groups.OffsetChange, executed bool) error {
	if e.Output == "json" {
		return e.JSON(changes)
	}
	e.PrintLine("%s", resetVerdict(group, effectOf(changes), executed))
	if e.ListsAll(len(changes)) {
		t := command.Table{Header: []string{"TOPIC", "PARTITION", "FROM", "TO", "EPOCH"}}
		for _, c := range changes {
			t.Add(c.Topic, c.Partition, humanize.Number(c.From), humanize.Number(c.To), humanize.Number(int64(c.Epoch)))
		}
		return e.Show(nil, t)
	}
	t := command.Table{Header: []string{"TOPIC", "PARTITIONS", "UNCHANGED", "READ AGAIN", "SKIPPED"}}
	for _, topic := range humanize.GroupBy(changes, func(c groups.OffsetChange) string { return c.Topic }) {
		effect := effectOf(topic)
		t.Add(topic[0].Topic, len(topic), effect.unchanged, effect.reread, effect.skipped)
	}
	defer e.PrintVerboseHint()
	return e.ShowFirstRows(t)
}

func resetVerdict(group string, effect resetEffect, executed bool) string {
	var clauses []string
	add := func(partitions int, what string) {
		if partitions > 0 {
			clauses = append(clauses, what+" in "+humanize.Plural(partitions, "partition"))
		}
	}
	add(effect.back, "read "+humanize.Plural(int(effect.reread), "offset")+" again")
	add(effect.forward, "skip "+humanize.Plural(int(effect.skipped), "offset"))
	add(effect.first, "have an offset for the first time")
	add(effect.removed, "no longer have an offset")
	add(effect.unchanged, "stay where it is")
	if len(clauses) == 0 {
		return fmt.Sprintf("Group %s has no partition to reset.", group)
	}
	verb := "would"
	if executed {
		verb = "will"
	}
	if last := len(clauses) - 1; last > 0 {
		clauses[last] = "and " + clauses[last]
	}
	return fmt.Sprintf("Group %s %s %s.", group, verb, strings.Join(clauses, ", "))
}

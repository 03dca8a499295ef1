package mirror

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin/mirror"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/cli/command"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// forceHelp is the part of the help of `mirror promote` that concerns --force.
const forceHelp = `If the source is gone, --force promotes without it. From a Stele source, the topics and groups first go
back to the link's restore point: a state that the source had at one instant, normally a second before the
last contact. stele redrive --discarded sends the later records again. If the point is more than 5 seconds
older than those records, the command counts them, and you must choose --exact or --keep-all. Promote all
topics of an application with one command, because a later command may use a later point.

With --keep-all, and from any other source, all mirrored records stay, and open transactions are aborted.
The partitions then end at different times: applications may repeat input, and find parts of transactions.`

// forcePromotion runs `mirror promote --force`.
func forcePromotion(e *command.Env, cmd *cobra.Command, link string, o mirror.ForceOptions, previewing bool) error {
	return e.WithClient(cmd, command.Unlimited, func(ctx context.Context, client *kgo.Client) error {
		if previewing {
			plan, err := mirror.PlanForcedPromotion(ctx, client, link, o)
			if err != nil {
				return err
			}
			change := describeForcePlan(plan)
			if len(plan.Kept) > 0 {
				change += fmt.Sprintf("; the copies of deleted topics stay read-only until you run `%s`", plan.CommandForKept(link))
			}
			return previewMirrorChange(e, cmd, link, o.Topics, change)
		}
		progress := e.ThrottledProgress()
		o.Progress = func(done, total int) { progress("%d of %d partitions are at the restore point", done, total) }
		promoted, err := mirror.ForcePromotion(ctx, client, link, o)
		if err != nil {
			return err
		}
		return showForced(e, link, promoted)
	})
}

// describeForcePlan completes the sentence "Would ...".
func describeForcePlan(plan mirror.ForcePlan) string {
	if plan.PointTime == 0 {
		return "make the topics writable at once, without the records that are not mirrored yet; applications may then " +
			"repeat input, and find parts of transactions"
	}
	return fmt.Sprintf("take the topics and groups back to the restore point of %s (%s), discard %s that came later, and "+
		"make the topics writable", humanize.Timestamp(plan.PointTime), command.Age(plan.PointTime),
		countOffsets(plan.Discarded))
}

func countOffsets(ranges []mirror.UnmirroredRange) string {
	offsets := 0
	for _, r := range ranges {
		offsets += int(r.To - r.From)
	}
	return humanize.Plural(offsets, "offset")
}

// showForced prints the result of a forced promotion. It returns an error if a partition has no leader to finish it.
func showForced(e *command.Env, link string, promoted mirror.ForcedPromotion) error {
	var pending []command.PartitionFinding
	var aborted []string
	ends := command.Table{Header: []string{"TOPIC", "PARTITION", "FIRST OFFSET NOT MIRRORED"}}
	for _, t := range promoted.Topics {
		aborted = append(aborted, abortedNotes(t)...)
		for _, p := range t.Promotion.Partitions {
			ends.Add(t.Topic, p.Partition, humanize.Number(p.End))
			if p.End < 0 {
				pending = append(pending, command.PartitionFinding{
					Topic: t.Topic, Partition: p.Partition, Text: "no leader has finished the promotion yet",
				})
			}
		}
	}
	var err error
	if e.Output == "json" {
		err = e.JSON(promoted)
	} else {
		printForcedVerdict(e, link, promoted)
		if len(promoted.Kept) > 0 {
			printHeadedList(e, "The source has deleted these topics, whose copies stay read-only:", promoted.Kept)
			e.PrintLine("If they were deleted by mistake, `%s` makes them writable.", promoted.CommandForKept(link))
		}
		e.PrintLine("If the source still runs or returns, keep applications away from it: it accepts writes until " +
			"`stele mirror follow` there.")
		e.PrintLine("`stele mirror status %s` shows all that was lost once the source responds.", link)
		err = e.ShowFirstRows(ends)
		e.PrintFirstLines(slices.Concat(unmirroredNotes(promoted.Unmirrored), aborted))
		printForcedGaps(e, promoted)
		printForcedGroups(e, promoted)
		e.PrintFindings(pending)
	}
	switch {
	case len(pending) > 0:
		return fmt.Errorf("%s will accept writes only once they have a leader; `stele doctor` shows why they have none",
			humanize.Plural(len(pending), "partition"))
	case len(promoted.Topics) == 0:
		return errors.New("the link has mirrored no topic, so this cluster has none of the source's records")
	}
	return err
}

func printForcedVerdict(e *command.Env, link string, promoted mirror.ForcedPromotion) {
	subject := fmt.Sprintf("Promoted %s of the link %s by force", humanize.Plural(len(promoted.Topics), "topic"), link)
	if promoted.PointTime == 0 {
		e.PrintLine("%s, with all mirrored records. Applications may repeat input, and find parts of transactions.",
			subject)
		return
	}
	var others []string
	for _, t := range promoted.Topics {
		if at := t.Promotion.PointTime; at == 0 {
			others = append(others, fmt.Sprintf("Topic %s is not as at that point.", t.Topic))
		} else if at != promoted.PointTime {
			others = append(others, fmt.Sprintf("Topic %s is as at the restore point of %s.", t.Topic, humanize.Timestamp(at)))
		}
	}
	outlook := "Applications can move to this cluster, and continue as after a crash."
	if len(others)+len(promoted.OtherGroups)+len(promoted.Kept) > 0 {
		outlook = "Check the exceptions below before applications move to this cluster."
	}
	e.PrintLine("%s, at the restore point of %s. %s", subject, humanize.Timestamp(promoted.PointTime), outlook)
	e.PrintFirstLines(others)
	if len(promoted.Discarded) > 0 {
		e.PrintLine("Removed %s that came after the point; `stele redrive TOPIC --discarded` sends them again.",
			countOffsets(promoted.Discarded))
	}
}

func printForcedGaps(e *command.Env, promoted mirror.ForcedPromotion) {
	var gaps []command.Gap
	for _, r := range promoted.Gaps {
		gaps = append(gaps, command.Gap(r))
	}
	e.PrintGaps(gaps)
	if promoted.StateAdvice != "" {
		e.PrintLine("%s", promoted.StateAdvice)
	}
}

func printForcedGroups(e *command.Env, promoted mirror.ForcedPromotion) {
	var lines []string
	for _, o := range promoted.Lowered {
		lines = append(lines, fmt.Sprintf("%s: the committed offset of group %s is lowered from %d to %d.",
			partitionName(o.Topic, o.Partition), o.Group, o.From, o.To))
	}
	for _, group := range promoted.MayRepeat {
		lines = append(lines, fmt.Sprintf("Group %s may get records again that it has processed at the source.", group))
	}
	e.PrintFirstLines(lines)
	if promoted.GroupsError != "" {
		e.PrintLine("Further groups may be affected: %s.", promoted.GroupsError)
	}
	printMirrorProblems(e, promoted.OtherGroups)
}

// printRestorePoint prints the lines of `mirror status` about a link's restore point.
func printRestorePoint(e *command.Env, point *extension.MirrorPointStatus) {
	switch {
	case point == nil:
		return
	case point.NotOffered:
		e.PrintLine("  Restore point: none, because the source is not Stele; a forced promotion may repeat input")
		return
	case point.Time < 0:
		e.PrintLine("  Restore point: none, so a forced promotion needs --keep-all; %s", point.Obstacle)
		return
	}
	e.PrintLine("  Restore point: %s old (%s)", humanize.Millis(point.AgeMs), humanize.Timestamp(point.Time))
	var lines []string
	for _, impairment := range point.Impairments() {
		lines = append(lines, "    "+impairment)
	}
	e.PrintFirstLines(lines)
}

package command

import (
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/stelelog/stele/internal/base/humanize"
)

// A report starts with its verdict, as a sentence. If its rows fit a screen, they all follow. Otherwise partitions with
// the same finding are grouped and healthy ones are only counted, unless --verbose is given.

// Screenful is the largest number of rows that a report lists without --verbose.
const Screenful = 24

// VerboseFlag gives a command the flag that turns summaries off.
func (e *Env) VerboseFlag(cmd *cobra.Command) *cobra.Command {
	cmd.Flags().BoolVarP(&e.Verbose, "verbose", "v", false,
		fmt.Sprintf("list everything, instead of summarizing more than %d rows", Screenful))
	return cmd
}

// ListsAll reports whether this many rows are listed one by one.
func (e *Env) ListsAll(rows int) bool { return e.Verbose || rows <= Screenful }

// PrintVerboseHint ends a report that has summarized its rows.
func (e *Env) PrintVerboseHint() { e.PrintLine("--verbose lists every partition.") }

// ShowFirstRows prints a screenful of a table, and counts the rest. Add the rows that matter most first. A table
// without rows prints nothing.
func (e *Env) ShowFirstRows(t Table) error {
	if len(t.Rows) == 0 {
		return nil
	}
	if e.ListsAll(len(t.Rows)) {
		return e.Show(nil, t)
	}
	err := e.Show(nil, Table{Header: t.Header, Rows: t.Rows[:Screenful]})
	e.PrintOmitted(len(t.Rows) - Screenful)
	return err
}

// PrintFirstLines is ShowFirstRows for lines of text.
func (e *Env) PrintFirstLines(lines []string) {
	for i, line := range lines {
		if !e.ListsAll(i + 1) {
			e.PrintOmitted(len(lines) - i)
			return
		}
		e.PrintLine("%s", line)
	}
}

// PrintOmitted ends a list that has left out count rows.
func (e *Env) PrintOmitted(count int) { e.PrintLine("  ... and %d more; --verbose lists all", count) }

// PartitionFinding is what a report says about one partition. The text must not name the partition, or it cannot
// be grouped.
type PartitionFinding struct {
	Topic     string
	Partition int32
	Text      string
}

// PrintFindings prints each distinct text once, with the partitions that it applies to. The rarest come first, so that
// the one partition that differs is not lost among those that share a cause.
func (e *Env) PrintFindings(findings []PartitionFinding) {
	const maxGroups = Screenful / 2 // each takes two lines
	groups := humanize.GroupBy(findings, func(f PartitionFinding) string { return f.Text })
	slices.SortStableFunc(groups, func(a, b []PartitionFinding) int { return len(a) - len(b) })
	for i, group := range groups {
		// The last group is the largest, and is always shown.
		if omitted := i >= maxGroups-1 && i < len(groups)-1; omitted {
			continue
		}
		e.PrintLine("  %s: %s", humanize.Plural(len(group), "partition"), group[0].Text)
		e.PrintLine("    %s", PartitionNames(group))
	}
	if len(groups) > maxGroups {
		e.PrintLine("  ... and %s", humanize.Plural(len(groups)-maxGroups, "other finding"))
	}
}

// PartitionNames names the partitions of the first few topics, as in "orders 0-3,7; payments 2; and 5 more topics".
func PartitionNames(findings []PartitionFinding) string {
	const maxTopics = 4
	topics := humanize.GroupBy(findings, func(f PartitionFinding) string { return f.Topic })
	var names []string
	for _, topic := range topics[:min(len(topics), maxTopics)] {
		var ids []int32
		for _, f := range topic {
			ids = append(ids, f.Partition)
		}
		names = append(names, topic[0].Topic+" "+PartitionRanges(ids))
	}
	if len(topics) > maxTopics {
		names = append(names, "and "+humanize.Plural(len(topics)-maxTopics, "more topic"))
	}
	return strings.Join(names, "; ")
}

// PartitionRanges formats indexes as in "0-3,7", and ends with a count if they do not fit a column.
func PartitionRanges(ids []int32) string {
	const maxRanges = 6
	ids = slices.Compact(slices.Sorted(slices.Values(ids)))
	var ranges []string
	for first := 0; first < len(ids); {
		if len(ranges) == maxRanges {
			return fmt.Sprintf("%s and %d more", strings.Join(ranges, ","), len(ids)-first)
		}
		last := first
		for last+1 < len(ids) && ids[last+1] == ids[last]+1 {
			last++
		}
		text := fmt.Sprint(ids[first])
		if last > first {
			text = fmt.Sprint(text, "-", ids[last])
		}
		ranges, first = append(ranges, text), last+1
	}
	return strings.Join(ranges, ",")
}

// PartitionList formats the partitions of one topic for a cell: all if they are few, and otherwise as ranges.
func (e *Env) PartitionList(ids []int32) string {
	const maxListed = 8
	if e.Verbose || len(ids) <= maxListed {
		return humanize.IDs(ids)
	}
	return PartitionRanges(ids)
}

// Count returns the number of items that match.
func Count[T any](items []T, matches func(T) bool) (n int) {
	for _, item := range items {
		if matches(item) {
			n++
		}
	}
	return n
}

// IDsAre begins a clause about nodes, as in "broker 3 is" or "brokers 2,3 are".
func IDsAre(noun string, ids []int32) string {
	return fmt.Sprintf("%s %s %s", humanize.Agree(len(ids), noun, noun+"s"), humanize.IDs(ids),
		humanize.Agree(len(ids), "is", "are"))
}

// FirstReasons joins the first few reasons for an error, which is one line, and counts the others.
func (e *Env) FirstReasons(reasons []string) string {
	const maxReasons = 5
	if e.Verbose || e.Output == "json" || len(reasons) <= maxReasons {
		return strings.Join(reasons, "; ")
	}
	return fmt.Sprintf("%s; and %d more", strings.Join(reasons[:maxReasons], "; "), len(reasons)-maxReasons)
}

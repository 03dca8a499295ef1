package cli

import (
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/stelelog/stele/internal/base/humanize"
)

// A report starts with its verdict, as a sentence. If its rows fit a screen, they all follow. Otherwise partitions with
// the same finding are grouped and healthy ones are only counted, unless --verbose is given.

// screenful is the largest number of rows that a report lists without --verbose.
const screenful = 24

// verboseFlag gives a command the flag that turns summaries off.
func (e *env) verboseFlag(cmd *cobra.Command) *cobra.Command {
	cmd.Flags().BoolVarP(&e.verbose, "verbose", "v", false,
		fmt.Sprintf("list everything, instead of summarizing more than %d rows", screenful))
	return cmd
}

// listsAll reports whether this many rows are listed one by one.
func (e *env) listsAll(rows int) bool { return e.verbose || rows <= screenful }

// printVerboseHint ends a report that has summarized its rows.
func (e *env) printVerboseHint() { e.printLine("--verbose lists every partition.") }

// showFirstRows prints a screenful of a table, and counts the rest. Add the rows that matter most first. A table
// without rows prints nothing.
func (e *env) showFirstRows(t table) error {
	if len(t.rows) == 0 {
		return nil
	}
	if e.listsAll(len(t.rows)) {
		return e.show(nil, t)
	}
	err := e.show(nil, table{header: t.header, rows: t.rows[:screenful]})
	e.printOmitted(len(t.rows) - screenful)
	return err
}

// printFirstLines is showFirstRows for lines of text.
func (e *env) printFirstLines(lines []string) {
	for i, line := range lines {
		if !e.listsAll(i + 1) {
			e.printOmitted(len(lines) - i)
			return
		}
		e.printLine("%s", line)
	}
}

func (e *env) printOmitted(count int) { e.printLine("  ... and %d more; --verbose lists all", count) }

// finding is what a report says about one partition. The text must not name the partition, or it cannot be grouped.
type finding struct {
	topic     string
	partition int32
	text      string
}

// printFindings prints each distinct text once, with the partitions that it applies to. The rarest come first, so that
// the one partition that differs is not lost among those that share a cause.
func (e *env) printFindings(findings []finding) {
	const maxGroups = screenful / 2 // each takes two lines
	groups := humanize.GroupBy(findings, func(f finding) string { return f.text })
	slices.SortStableFunc(groups, func(a, b []finding) int { return len(a) - len(b) })
	for i, group := range groups {
		// The last group is the largest, and is always shown.
		if omitted := i >= maxGroups-1 && i < len(groups)-1; omitted {
			continue
		}
		e.printLine("  %s: %s", humanize.Plural(len(group), "partition"), group[0].text)
		e.printLine("    %s", partitionNames(group))
	}
	if len(groups) > maxGroups {
		e.printLine("  ... and %s", humanize.Plural(len(groups)-maxGroups, "other finding"))
	}
}

// partitionNames names the partitions of the first few topics, as in "orders 0-3,7; payments 2; and 5 more topics".
func partitionNames(findings []finding) string {
	const maxTopics = 4
	topics := humanize.GroupBy(findings, func(f finding) string { return f.topic })
	var names []string
	for _, topic := range topics[:min(len(topics), maxTopics)] {
		var ids []int32
		for _, f := range topic {
			ids = append(ids, f.partition)
		}
		names = append(names, topic[0].topic+" "+partitionRanges(ids))
	}
	if len(topics) > maxTopics {
		names = append(names, "and "+humanize.Plural(len(topics)-maxTopics, "more topic"))
	}
	return strings.Join(names, "; ")
}

// partitionRanges formats indexes as in "0-3,7", and ends with a count if they do not fit a column.
func partitionRanges(ids []int32) string {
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

// partitionList formats the partitions of one topic for a cell: all if they are few, and otherwise as ranges.
func (e *env) partitionList(ids []int32) string {
	const maxListed = 8
	if e.verbose || len(ids) <= maxListed {
		return humanize.IDs(ids)
	}
	return partitionRanges(ids)
}

// count returns the number of items that match.
func count[T any](items []T, matches func(T) bool) (n int) {
	for _, item := range items {
		if matches(item) {
			n++
		}
	}
	return n
}

// idsAre begins a clause about nodes, as in "broker 3 is" or "brokers 2,3 are".
func idsAre(noun string, ids []int32) string {
	return fmt.Sprintf("%s %s %s", humanize.Agree(len(ids), noun, noun+"s"), humanize.IDs(ids),
		humanize.Agree(len(ids), "is", "are"))
}

// firstReasons joins the first few reasons for an error, which is one line, and counts the others.
func (e *env) firstReasons(reasons []string) string {
	const maxReasons = 5
	if e.verbose || e.output == "json" || len(reasons) <= maxReasons {
		return strings.Join(reasons, "; ")
	}
	return fmt.Sprintf("%s; and %d more", strings.Join(reasons[:maxReasons], "; "), len(reasons)-maxReasons)
}

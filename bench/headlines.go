//go:build linux

package main

import (
	"fmt"
	"io"
	"maps"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// headlineFiles hold the runs that the README's table is generated from, relative to the repository. The rounds of one
// run share their processes and the machine's state, so they agree better than separate runs do.
var headlineFiles = []string{
	"docs/reference/headlines/1.json", "docs/reference/headlines/2.json", "docs/reference/headlines/3.json",
}

// readmeFigures are the few that a newcomer reads.
var readmeFigures = []headline{
	{"Empty directory to first acknowledged write, ms", "start: empty directory", "start"},
	{"Idle memory, MB", "memory:", "idle"},
	{"Produce with three replicas, MB/s", "bulk: franz-go, produce, three", "rate"},
	{"Produce with three replicas, CPU s/GB", "bulk: franz-go, produce, three", "cpu"},
	{"Consume, MB/s", "bulk: franz-go, consume", "rate"},
	{"End-to-end p99 at 1,000 records/s, ms", "replayed, 1000 ", "p99"},
	{"Produce p99 at 50 MB/s with compaction and cold reads, ms", "sustained:", "p99"},
	{"Longest write while a killed leader is replaced, ms", "replicated: kill -9", "longest"},
}

// headlineRows returns a regular expression for the names of the rows that readmeFigures need.
func headlineRows() string {
	var starts []string
	for _, h := range readmeFigures {
		starts = append(starts, regexp.QuoteMeta(h.row))
	}
	return "^(" + strings.Join(starts, "|") + ")"
}

// headlineRuns are separate runs of one commit, each with every figure of readmeFigures.
type headlineRuns struct {
	machine machine
	figures []map[string]figure // for each run, by label
}

// loadHeadlineRuns reads headlineFiles from the repository at root.
func loadHeadlineRuns(root string) (*headlineRuns, error) {
	runs := &headlineRuns{}
	for _, file := range headlineFiles {
		run, err := loadReport(filepath.Join(root, file))
		if err == nil {
			err = runs.add(run)
		}
		if err != nil {
			return nil, fmt.Errorf("%s: %w; run make bench-headlines", file, err)
		}
	}
	return runs, nil
}

// add adds a run. It fails if the run lacks a figure, or has a row from another commit than the first run.
func (h *headlineRuns) add(run *report) error {
	if len(h.figures) == 0 {
		h.machine = run.Machine
	}
	for _, row := range run.Rows {
		if row.Stele != h.machine.Stele {
			return fmt.Errorf("row %q is from Stele %s and others are from %s", row.Name, row.Stele, h.machine.Stele)
		}
	}
	figures := maps.Collect(run.headlines(readmeFigures))
	for _, wanted := range readmeFigures {
		if figures[wanted.label].Ratio == 0 {
			return fmt.Errorf("the run has no ratio for %q", wanted.label)
		}
	}
	h.figures = append(h.figures, figures)
	return nil
}

// medians writes the README's table: of each figure, the median over the runs, and the range of the runs' ratios.
func (h *headlineRuns) medians(w io.Writer) {
	fmt.Fprint(w, "| | Stele | Kafka | ratio (range) |\n| --- | --- | --- | --- |\n")
	for _, wanted := range readmeFigures {
		var stele, kafka, ratios []float64
		for _, run := range h.figures {
			f := run[wanted.label]
			stele = append(stele, median(f.Stele))
			kafka = append(kafka, median(f.Kafka))
			ratios = append(ratios, f.Ratio)
		}
		overRuns := figure{Ratio: median(ratios), Low: slices.Min(ratios), High: slices.Max(ratios)}
		fmt.Fprintf(w, "| %s | %s | %s | %s |\n", wanted.label, format(median(stele)), format(median(kafka)), overRuns.ratio())
	}
}

// ratios writes a table with a column for each run: its ratio, and the range of its rounds.
func (h *headlineRuns) ratios(w io.Writer) {
	fmt.Fprintf(w, "%s\n\n| |", h.machine)
	for i := range h.figures {
		fmt.Fprintf(w, " run %d |", i+1)
	}
	fmt.Fprintf(w, "\n| --- |%s\n", strings.Repeat(" --- |", len(h.figures)))
	for _, wanted := range readmeFigures {
		fmt.Fprintf(w, "| %s |", wanted.label)
		for _, run := range h.figures {
			fmt.Fprintf(w, " %s |", run[wanted.label].ratio())
		}
		fmt.Fprintln(w)
	}
}

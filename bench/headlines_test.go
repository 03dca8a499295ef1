//go:build linux

package main

import (
	"strings"
	"testing"
)

// headlineRun returns a run of the commit in which each figure of the README has the given values in its only round.
func headlineRun(commit string, stele, kafka float64) *report {
	run := &report{Machine: machine{Stele: commit}}
	for _, h := range readmeFigures {
		round := sample{"stele": {h.figure: stele}, "kafka": {h.figure: kafka}}
		run.add(row{name: h.row + h.figure}, []figure{makeFigure(h.figure, "ms", []sample{round})}, nil)
	}
	return run
}

func TestTheReadmeShowsTheMedianAndTheRangeOfTheRuns(t *testing.T) {
	t.Parallel()
	var runs headlineRuns
	for _, run := range []*report{headlineRun("a", 90, 30), headlineRun("a", 10, 10), headlineRun("a", 100, 50)} {
		if err := runs.add(run); err != nil {
			t.Fatal(err)
		}
	}
	var out strings.Builder
	runs.medians(&out)
	if want := "| Consume, MB/s | 90.0 | 30.0 | 2.00 (1.00 to 3.00) |"; !strings.Contains(out.String(), want) {
		t.Errorf("expected the line %q in\n%s", want, out.String())
	}
}

func TestAnIncompleteRunOrOneOfAnotherCommitIsRejected(t *testing.T) {
	t.Parallel()
	interrupted := headlineRun("a", 1, 2)
	interrupted.Rows = interrupted.Rows[:3]
	for want, run := range map[string]*report{"has no ratio": interrupted, "is from Stele b": headlineRun("b", 1, 2)} {
		var runs headlineRuns
		if err := runs.add(headlineRun("a", 1, 2)); err != nil {
			t.Fatal(err)
		}
		if err := runs.add(run); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got the error %v, expected one with %q", err, want)
		}
	}
}

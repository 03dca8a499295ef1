//go:build linux

package main

import (
	"os"
	"slices"
	"strings"
	"testing"
)

// A report shows the median and range of per-round ratios, marks missed targets, and keeps rows from earlier runs.
func TestReport(t *testing.T) {
	t.Parallel()
	samples := []sample{
		{"stele": {"rate": 100, "cpu": 1}, "kafka": {"rate": 50, "cpu": 1}},
		{"stele": {"rate": 10, "cpu": 1}, "kafka": {"rate": 10, "cpu": 2}},
		{"stele": {"rate": 90, "cpu": 1}, "kafka": {"rate": 30, "cpu": 4}},
	}
	rep := &report{}
	of := row{name: "produce", section: sectionProduce}
	rep.add(of, []figure{makeFigure("rate", "MB/s", samples[:1])}, nil)
	rep.add(of, []figure{
		makeFigure("rate", "MB/s", samples).atLeast(2.5), makeFigure("cpu", "CPU s/GB", samples).atMost(0.6),
	}, nil)
	rep.add(row{name: "alone", section: sectionProduce}, []figure{
		makeFigure("rate", "MB/s", []sample{{"stele": {"rate": 5}}, {"stele": {"rate": 7}}}),
	}, nil)
	var out strings.Builder
	rep.markdown(&out)
	for _, want := range []string{
		"| produce | 90.0, 30.0 | **2.00** (1.00 to 3.00) | 1.00, 2.00 | 0.50 (0.25 to 1.00) |",
		"| alone | 6.00 (5.00 to 7.00) |  |  |  |",
		"1 targets met, 1 missed",
	} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("no %q in\n%s", want, out.String())
		}
	}
}

func TestShortfallsListLostRowsAndMissedTargets(t *testing.T) {
	t.Parallel()
	samples := []sample{{"stele": {"low": 1, "high": 4}, "kafka": {"low": 2, "high": 2}}}
	rep := &report{}
	rep.add(row{name: "r"}, []figure{
		makeFigure("low", "MB/s", samples), makeFigure("high", "records/s", samples),
		makeFigure("low", "CPU s/GB", samples).atMost(0.4), makeFigure("low", "p50", samples),
		makeFigure("high", "p99", samples),
	}, nil)
	var out strings.Builder
	rep.shortfalls(&out)
	want := `| r | MB/s | 1.00, 2.00 | 0.50 | Kafka |  |
| r | CPU s/GB | 1.00, 2.00 | **0.50** | Stele | ratio <= 0.4 |
| r | p99 | 4.00, 2.00 | 2.00 | Kafka |  |
`
	if !strings.HasSuffix(out.String(), "--- |\n"+want) {
		t.Errorf("got\n%s\nwant\n%s", out.String(), want)
	}
}

func TestTheDocumentationShowsThePublishedRun(t *testing.T) {
	t.Parallel()
	rep, err := loadReport("../" + publishedRun)
	if err != nil {
		t.Fatal(err)
	}
	files, err := rep.documents("..")
	if err != nil {
		t.Fatal(err)
	}
	for name, want := range files {
		if got, err := os.ReadFile("../" + name); err != nil || string(got) != want {
			t.Errorf("%s is out of date (%v): run bench/run.sh -publish -print", name, err)
		}
	}
}

// A figure that the run lacks would silently disappear from the README or the chart.
func TestThePublishedRunHasEveryHeadlineOnce(t *testing.T) {
	t.Parallel()
	rep, err := loadReport("../" + publishedRun)
	if err != nil {
		t.Fatal(err)
	}
	for _, wanted := range slices.Concat(readmeFigures, chartFigures) {
		found := 0
		for range rep.headlines([]headline{wanted}) {
			found++
		}
		if found != 1 {
			t.Errorf("%s has %d figures for %q, want 1", publishedRun, found, wanted.label)
		}
	}
}

func TestRowsOfTwoCommitsAreNotPublished(t *testing.T) {
	t.Parallel()
	rep := &report{Machine: machine{Stele: "newer"}, Rows: []rowReport{{Name: "memory", Stele: "older"}}}
	_, err := rep.documents("..")
	if err == nil || !strings.Contains(err.Error(), `row "memory" is from Stele older`) {
		t.Errorf("got %v, want an error that names the row of the other commit", err)
	}
}

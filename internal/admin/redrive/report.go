package redrive

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/admin/search"
	"github.com/stelelog/stele/internal/base/humanize"
)

// Report is the result of a preview or a run.
type Report struct {
	Topic   string `json:"topic"`
	Journal string `json:"journal"`
	DryRun  bool   `json:"dryRun"`
	// Resumed is set if an earlier run has begun the job, and Finished if this run has reached its end.
	Resumed  bool `json:"resumed"`
	Finished bool `json:"finished"`
	// Records counts what this run has sent, or would send. Targets has the same records by topic.
	Records int            `json:"records"`
	Targets map[string]int `json:"targets"`
	// Unconfirmed counts those of a preview's records that an interrupted run may have written already.
	Unconfirmed int `json:"unconfirmed"`
	// WithoutHeaders counts those of the records that are a share group's copy, because the original is gone.
	WithoutHeaders int `json:"withoutOriginalHeaders"`
	// AlreadySent counts the selected records that were left out, because the journal has them.
	AlreadySent int `json:"alreadySent"`
	// Unsendable has the selected records that have no target, no content, or an uncommitted original.
	Unsendable search.Failures `json:"unsendable"`
	// Doubts describes the batches of an interrupted run that could not be completed exactly.
	Doubts []string      `json:"doubts,omitempty"`
	Search search.Report `json:"search"`
}

func (r *Report) count(topic string, records int) {
	r.Records += records
	r.Targets[topic] += records
}

func (r *Report) countDelivery(d *delivery) {
	r.count(d.target.Name, 1)
	if d.lacksHeaders {
		r.WithoutHeaders++
	}
}

// NothingToDo reports whether a run after this preview would change nothing.
func (r Report) NothingToDo() bool { return r.Records == 0 && !r.Resumed }

// Verdict returns the result as one sentence.
func (r Report) Verdict() string {
	verb := "Sent"
	if r.DryRun {
		verb = "Would send"
	}
	if r.Records == 0 {
		return fmt.Sprintf("%s no records from %s.", verb, r.Topic)
	}
	// No target is left out: whoever can write a dead letter chooses its target, and the user must see each.
	var targets []string
	for _, name := range slices.Sorted(maps.Keys(r.Targets)) {
		if len(r.Targets) > 1 {
			name = fmt.Sprintf("%s (%d)", name, r.Targets[name])
		}
		targets = append(targets, name)
	}
	return fmt.Sprintf("%s %s from %s to %s.", verb, humanize.Plural(r.Records, "record"), r.Topic,
		strings.Join(targets, ", "))
}

// Notes returns sentences that explain the verdict.
func (r Report) Notes() (notes []string) {
	note := func(count int, format string) {
		if count > 0 {
			notes = append(notes, fmt.Sprintf(format, humanize.Plural(count, "record")))
		}
	}
	if r.Resumed {
		notes = append(notes, "This continues an unfinished redrive, up to the offsets at which that began. "+
			"For newer records, redrive once more afterwards.")
	}
	note(r.Unconfirmed, "This includes %s that an interrupted run was writing; only what has not arrived is sent.")
	note(r.AlreadySent, "Left out %s that an earlier run has sent.")
	note(r.WithoutHeaders,
		"The original of %s is gone. The dead letter's copy is sent, which may lack the original headers.")
	if r.DryRun && r.Records > 0 {
		notes = append(notes, "Every group that reads a target topic gets the records, not only the group that failed.")
	}
	return append(notes, r.Search.Notes()...)
}

// Problems returns the reasons why selected records may not have been sent exactly once.
func (r Report) Problems() (problems []string) {
	if f := r.Unsendable; f.Count > 0 {
		problems = append(problems,
			fmt.Sprintf("%s cannot be sent, such as %s", humanize.Plural(f.Count, "record"), f.Example))
	}
	return slices.Concat(problems, r.Doubts, r.Search.Problems())
}

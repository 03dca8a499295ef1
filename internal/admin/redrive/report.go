package redrive

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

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
	// SentEarlier counts the records that the earlier runs of a resumed job have sent.
	SentEarlier int `json:"sentEarlier"`
	// Abandoned is the unfinished job that this job replaces, or nil.
	Abandoned *AbandonedJob `json:"abandoned,omitempty"`
	// Records counts what this run has sent, or would send. Targets has the same records by topic.
	Records int            `json:"records"`
	Targets map[string]int `json:"targets"`
	// Compacted names the targets that are compacted, and MaybeCompacted the targets whose settings cannot be read.
	Compacted      []string `json:"compacted,omitempty"`
	MaybeCompacted []string `json:"maybeCompacted,omitempty"`
	// Unconfirmed counts those of a preview's records that an interrupted run may have written already.
	Unconfirmed int `json:"unconfirmed"`
	// WithoutHeaders counts those of the records that are a share group's copy, because the original is gone.
	WithoutHeaders int `json:"withoutOriginalHeaders"`
	// Differing counts those that are a share group's copy, because the original offset has another key or value.
	Differing int `json:"differingFromOriginal"`
	// Unverified counts those that were read from the original offset, with neither a copy nor a topic ID to check.
	Unverified int `json:"unverified"`
	// OfTransactions counts the discarded records that were written in transactions.
	OfTransactions int `json:"ofTransactions,omitempty"`
	// Repeated counts those that name the same original as a dead letter that is sent before them, in any run.
	// MaybeRepeated counts those for which that is unknown, because there are too many originals to remember.
	Repeated      int `json:"repeated"`
	MaybeRepeated int `json:"maybeRepeated"`
	// AlreadySent counts the selected records that were left out, because the journal has them. In a run that is not
	// finished, AlreadySent and Unsendable cover only the records that the run has read.
	AlreadySent int `json:"alreadySent"`
	// Unsendable has the selected records that have no target, no content or an uncommitted original, or that their
	// target does not accept.
	Unsendable search.Failures `json:"unsendable"`
	// Doubts describes the batches of an interrupted run that could not be completed exactly.
	Doubts []string      `json:"doubts,omitempty"`
	Search search.Report `json:"search"`
}

// AbandonedJob is an unfinished job that can no longer be continued, because a journal has one job at a time.
type AbandonedJob struct {
	Request
	Began int64 `json:"began"` // Unix ms
	// Sent counts the records that the job has sent.
	Sent int `json:"sent"`
}

func (j AbandonedJob) note() string {
	consequence := "Repeat its command later to send its remaining records, and any newer records that it selects."
	if j.Again {
		consequence = "It used --again, so repeating its command after this one starts over, and sends those records " +
			"once more."
	}
	return fmt.Sprintf("This abandons an unfinished redrive, which began at %s and has sent %s. %s",
		time.UnixMilli(j.Began).UTC().Format(time.RFC3339), humanize.Plural(j.Sent, "record"), consequence)
}

func (r *Report) count(t *target, records int) {
	isNewTarget := r.Targets[t.Name] == 0
	if isNewTarget && t.isCompacted() {
		r.Compacted = append(r.Compacted, t.Name)
	}
	if isNewTarget && t.cleanupPolicy == "" {
		r.MaybeCompacted = append(r.MaybeCompacted, t.Name)
	}
	r.Records += records
	r.Targets[t.Name] += records
}

func (r *Report) countCaveat(c caveat) {
	switch c {
	case originalGone:
		r.WithoutHeaders++
	case copyDiffers:
		r.Differing++
	case originalUnverified:
		r.Unverified++
	case partOfTransaction:
		r.OfTransactions++
	}
}

// stoppedEarly reports whether a run may not have read all selected records.
func (r Report) stoppedEarly() bool { return !r.DryRun && !r.Finished }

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
	note(r.SentEarlier, "Its earlier runs have sent %s.")
	if r.Abandoned != nil {
		notes = append(notes, r.Abandoned.note())
	}
	note(r.Unconfirmed, "This includes %s that an interrupted run was writing; only what has not arrived is sent.")
	// A run that stops after reading 70 of 210 sent records would seem to say that only 70 were sent.
	if !r.stoppedEarly() {
		note(r.AlreadySent, "Left out %s that an earlier run has sent.")
	}
	note(r.WithoutHeaders,
		"The original of %s is gone. The dead letter's copy is sent, which may lack the original headers.")
	note(r.Differing, "For %s, the original offset has another key or value: the dead letter was edited, or the topic "+
		"was created again. The dead letter's copy is sent, which may lack the original headers.")
	note(r.OfTransactions, "Transactions wrote %s, which are sent without a transaction. A transaction that was open at the "+
		"restore point is incomplete: its earlier records were aborted, and are not sent. Check the first records of each partition.")
	note(r.Unverified, "The original of %s cannot be verified: the dead letter has neither a copy nor a topic ID. "+
		"If the topic was deleted and created again since, an unrelated record at the same offset is sent.")
	note(r.Repeated, "This includes %s with the same original as another dead letter of this or an earlier redrive, "+
		"as when two groups fail on one record. Such an original arrives more than once.")
	note(r.MaybeRepeated, "For %s, it is unknown whether another dead letter has the same original: "+
		"there are too many to compare.")
	const replaces = "a sent record replaces any newer value of its key, and a record with a null value deletes the key."
	for _, topic := range r.Compacted {
		notes = append(notes, fmt.Sprintf("Topic %s is compacted: %s", topic, replaces))
	}
	for _, topic := range r.MaybeCompacted {
		notes = append(notes, fmt.Sprintf("The settings of topic %s could not be read, which needs DESCRIBE_CONFIGS. "+
			"If it is compacted, %s", topic, replaces))
	}
	if r.DryRun && r.Records > 0 {
		notes = append(notes, "Every group that reads a target topic gets the records, not only the group that failed.")
	}
	return append(notes, r.Search.Notes()...)
}

// Problems returns the reasons why selected records may not have been sent exactly once.
func (r Report) Problems() (problems []string) {
	if f := r.Unsendable; f.Count > 0 {
		count := humanize.Plural(f.Count, "record")
		if r.stoppedEarly() {
			count = "at least " + count
		}
		problems = append(problems, fmt.Sprintf("%s cannot be sent, such as %s", count, f.Example))
	}
	return slices.Concat(problems, r.Doubts, r.Search.Problems())
}

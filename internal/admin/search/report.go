package search

import (
	"fmt"

	"github.com/stelelog/stele/internal/admin/records"
	"github.com/stelelog/stele/internal/base/humanize"
)

// Report says what a search has covered.
type Report struct {
	// Read counts the records that were compared with the selection.
	Read int64 `json:"read"`
	// Aborted and Unstable count the matches that were omitted, because their transaction was aborted, or is at or
	// above the last stable offset.
	Aborted  int `json:"aborted"`
	Unstable int `json:"unstable"`
	// WithoutCopy counts the dead letters that failed a condition on the key or the value, and have neither. Their
	// original records might have matched.
	WithoutCopy int `json:"deadLettersWithoutCopy,omitempty"`
	// Undecoded and Unevaluated are the records of which it is unknown whether they match.
	Undecoded   Failures `json:"undecoded"`
	Unevaluated Failures `json:"unevaluated"`
	// AbsentFields has the fields that the expression reads, and that no record has.
	AbsentFields []string `json:"absentFields,omitempty"`
	// Unread names the offsets that were not read, with the reasons.
	Unread []string `json:"unread,omitempty"`
}

// Failures counts records that have failed in some way.
type Failures struct {
	Count int `json:"count"`
	// Example has the position of one such record, and its error.
	Example string `json:"example,omitempty"`
}

// Add counts a record.
func (f *Failures) Add(r *records.ScannedRecord, cause error) {
	if f.Count == 0 {
		// The error may quote the record.
		f.Example = humanize.OneLine(fmt.Sprintf("offset %d of partition %d: %.400s", r.Offset, r.Partition, cause))
	}
	f.Count++
}

// Report returns the counts so far.
func (s *Search) Report() Report {
	s.mu.Lock()
	defer s.mu.Unlock()
	report := s.report
	report.Read = s.read.Load()
	report.WithoutCopy = int(s.withoutCopy.Load())
	if s.where != nil {
		report.AbsentFields = s.where.absentFields()
	}
	return report
}

func (s *Search) noteUnread(format string, args ...any) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.report.Unread = append(s.report.Unread, fmt.Sprintf(format, args...))
}

// Problems returns the reasons why matches may be missing.
func (r Report) Problems() (problems []string) {
	if f := r.Undecoded; f.Count > 0 {
		problems = append(problems,
			fmt.Sprintf("%s could not be decoded, such as %s", humanize.Plural(f.Count, "record"), f.Example))
	}
	if f := r.Unevaluated; f.Count > 0 {
		problems = append(problems,
			fmt.Sprintf("the expression failed on %s, such as %s", humanize.Plural(f.Count, "record"), f.Example))
	}
	return append(problems, r.Unread...)
}

// Notes returns sentences about the records that were omitted on purpose, and about likely mistakes.
func (r Report) Notes() (notes []string) {
	for _, name := range r.AbsentFields {
		notes = append(notes, fmt.Sprintf("No record has the field .%s, so it counted as null. Check its spelling.", name))
	}
	if r.Aborted > 0 {
		notes = append(notes, fmt.Sprintf("Left out %s of aborted transactions.", humanize.Plural(r.Aborted, "record")))
	}
	if r.Unstable > 0 {
		notes = append(notes, fmt.Sprintf("Left out %s of transactions that are still open, or that follow an open one.",
			humanize.Plural(r.Unstable, "record")))
	}
	if r.WithoutCopy > 0 {
		notes = append(notes, fmt.Sprintf("Left out %s without a copy of the key and the value to compare. "+
			"Find the record in its original topic, and select by the headers %[2]spartition and %[2]soffset.",
			humanize.Plural(r.WithoutCopy, "dead letter"), records.DeadLetterPrefix))
	}
	return notes
}

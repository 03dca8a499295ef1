// Package nodehistory keeps a week of one node's changes, traffic, errors and lag on that node's disk. Unlike the events
// topic it needs no quorum, exists from the first second, and cannot be overwritten by one noisy client.
//
// There is one file for each day in UTC. Each line is a CRC-32 in hexadecimal, a space and a JSON object with a change or
// a sample. Nothing depends on the files: a damaged line is skipped and counted. They are not synced, so they survive
// kill -9, but a power loss takes what the operating system had not written yet.
//
// Start with [Writer] and [Reader].
package nodehistory

import (
	"cmp"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/telemetry/activity"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// SampleInterval is the time that a sample covers, except for the last sample of a process.
const SampleInterval = time.Minute

// Period is a span of time that includes both ends. A zero time leaves that end open.
type Period struct {
	Since time.Time `json:"since,omitzero"`
	Until time.Time `json:"until,omitzero"`
}

// Contains reports whether a time is in the period.
func (p Period) Contains(at time.Time) bool { return p.Overlaps(at, at) }

// Overlaps reports whether any time from start to end is in the period.
func (p Period) Overlaps(start, end time.Time) bool {
	return !end.Before(p.Since) && (p.Until.IsZero() || !start.After(p.Until))
}

// History is what one node has stored about a period, oldest first.
type History struct {
	Node int32 `json:"node"`
	// KnownSince is the time of the node's oldest record of any period, or zero if it has none.
	KnownSince time.Time       `json:"knownSince,omitzero"`
	Samples    []Sample        `json:"samples"`
	Changes    []*events.Event `json:"changes"`
	// Logins is nil if there are none. It has a call of its own.
	Logins Logins `json:"-"`
	// OlderChanges counts the changes that did not fit into Changes. A shorter period has them.
	OlderChanges int `json:"olderChanges,omitempty"`
	// Damaged counts the lines and files that could not be read.
	Damaged int `json:"damaged,omitempty"`
	// Filtered is set if something was removed because the caller may not see it.
	Filtered bool `json:"filtered,omitempty"`
}

// Sample sums up what the clients of a node have done from Start to End. It also shows that the node was running.
type Sample struct {
	Start    time.Time `json:"start"`
	End      time.Time `json:"end"`
	Requests int64     `json:"requests,omitempty"`
	Failed   int64     `json:"failed,omitempty"`
	BytesIn  int64     `json:"bytesIn,omitempty"`
	BytesOut int64     `json:"bytesOut,omitempty"`
	// Topics has the bytes of the busiest topics, Errors the requests with the most frequent errors, and Lags the unread
	// records of the groups that are furthest behind. Each has the largest first.
	Topics []Count `json:"topics,omitempty"`
	Errors []Count `json:"errors,omitempty"`
	Lags   []Count `json:"lags,omitempty"`
	// OmittedChanges counts the changes that were too many to store.
	OmittedChanges int `json:"omittedChanges,omitempty"`
}

// Count is a number that belongs to a topic, an error or a group.
type Count struct {
	Name  string `json:"name"`
	Value int64  `json:"value"`
}

const maxCounts = 3

// Largest returns the three largest positive values, largest first.
func Largest(values map[string]int64) (counts []Count) {
	for name, value := range values {
		if value > 0 {
			counts = append(counts, Count{name, value})
		}
	}
	slices.SortFunc(counts, func(a, b Count) int { return cmp.Or(cmp.Compare(b.Value, a.Value), cmp.Compare(a.Name, b.Name)) })
	return counts[:min(len(counts), maxCounts)]
}

// NewSample sums up the rows of activity.Recorder.TakeTotals. lags has the unread records by group.
func NewSample(start, end time.Time, rows []*activity.Row, lags map[string]int64) Sample {
	s := Sample{Start: start.UTC(), End: end.UTC(), Lags: Largest(lags)}
	for i := range s.Lags {
		s.Lags[i].Name = activity.Clip(s.Lags[i].Name)
	}
	topics, failures := map[string]int64{}, map[string]int64{}
	for _, row := range rows {
		if row.Topic != "" {
			// The row of a topic repeats a part of the row of whole requests.
			topics[row.Topic] += row.BytesIn + row.BytesOut
			continue
		}
		s.Requests += row.Requests
		s.Failed += row.Failed
		s.BytesIn += row.BytesIn
		s.BytesOut += row.BytesOut
		for _, e := range row.Errors {
			failures[e.Error] += e.Requests
		}
	}
	delete(topics, activity.Other)
	s.Topics, s.Errors = Largest(topics), Largest(failures)
	return s
}

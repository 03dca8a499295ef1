package rules

import (
	"cmp"
	"fmt"
	"hash/fnv"
	"slices"
	"strconv"
	"strings"
	"time"
)

// identify gives each finding its ID. That stays the same from run to run while the finding concerns the same objects,
// and changes when it spreads to others or becomes critical, so that an acknowledgement never hides news.
func identify(found []Finding) {
	taken := map[string]bool{}
	for i := range found {
		f := &found[i]
		subject := f.subject
		if subject == "" {
			var topics []string
			for _, p := range f.Partitions {
				topics = append(topics, p.Topic)
			}
			subject = fmt.Sprintln(f.Severity, distinct(f.Nodes), distinct(topics), distinct(f.Groups))
		}
		hash := fnv.New32a()
		// Two findings of one check can concern the same objects, such as two directories of a broker.
		for f.ID == "" || taken[f.ID] {
			hash.Write([]byte(subject))
			f.ID = fmt.Sprintf("%s-%08x", f.Check, hash.Sum32())
		}
		taken[f.ID] = true
	}
}

// Acknowledged is a finding that an operator has accepted.
type Acknowledged struct {
	Finding
	Until time.Time `json:"until,omitzero"`
	// EndsWithIncident is set if the acknowledgement ends before Until when the finding's incident does.
	EndsWithIncident bool `json:"endsWithIncident,omitempty"`
}

// Acknowledgements returns the end of each acknowledgement that is in force, by the ID of its finding.
func (s *Snapshot) Acknowledgements() map[string]time.Time {
	ends := map[string]time.Time{}
	for _, entry := range s.Acknowledged {
		id, millis, _ := strings.Cut(entry, ":")
		// The controller does not parse the entries. A malformed entry acknowledges nothing.
		if until, err := strconv.ParseInt(millis, 10, 64); err == nil && time.UnixMilli(until).After(s.Now) {
			ends[id] = time.UnixMilli(until).UTC()
		}
	}
	return ends
}

// IDInIncident returns the name under which a finding is acknowledged only until its incident ends.
func (f *Finding) IDInIncident() string { return f.ID + "@" + f.Incident }

// setAside splits off the findings that are acknowledged, and their consequences. The findings have their causes.
func (s *Snapshot) setAside(found []Finding) (open []Finding, accepted []Acknowledged) {
	ends := s.Acknowledgements()
	open, accepted = []Finding{}, []Acknowledged{}
	for _, f := range found {
		// An operator who is about to stop a node needs the whole truth.
		if until, withIncident := acceptedUntil(f, found, ends); !until.IsZero() && !s.Options.IsGate() {
			f.bound()
			accepted = append(accepted, Acknowledged{f, until, withIncident})
		} else {
			open = append(open, f)
		}
	}
	return open, accepted
}

// acceptedUntil returns the end of the acknowledgement of a finding or of its cause, or the zero time.
func acceptedUntil(f Finding, found []Finding, ends map[string]time.Time) (until time.Time, withIncident bool) {
	if until := cmp.Or(ends[f.ID], ends[f.IDInIncident()]); !until.IsZero() {
		return until, ends[f.ID].IsZero()
	}
	at := slices.IndexFunc(found, func(cause Finding) bool { return cause.ID == f.CausedBy })
	// Whoever has accepted a warning has not accepted that requests fail.
	if at < 0 || f.Severity.Compare(found[at].Severity) < 0 {
		return time.Time{}, false
	}
	return acceptedUntil(found[at], found, ends)
}

package report

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/diagnosis/rules"
	"github.com/stelelog/stele/internal/telemetry/events"
	"github.com/stelelog/stele/internal/telemetry/nodehistory"
)

// With these limits a Summary fits a terminal of 24 lines, and a browser window that is 900 pixels high.
const (
	summaryIncidents = 6
	summaryChanges   = 5
)

// Summary is the part of a History that fits one screen. Its lists have the oldest first.
type Summary struct {
	// Incidents has the critical incidents, and then those that lasted longest.
	Incidents []PastIncident
	// Changes has the likeliest causes of those incidents, then what clients have changed, then warnings, and then the newest.
	Changes []*events.Event
	// IncidentsTitle and ChangesTitle are headings, which say whether a list is complete.
	IncidentsTitle, ChangesTitle string
	// Traffic has sentences about the peaks. It is empty if the period has no samples.
	Traffic string
}

// Summary selects what a person should read first.
func (h History) Summary() Summary {
	s := Summary{IncidentsTitle: "Incidents", ChangesTitle: "Changes", Traffic: describePeaks(h.Traffic)}
	s.Incidents = mostImportant(h.Incidents, summaryIncidents, func(a, b PastIncident) int {
		isCritical := func(i PastIncident) bool { return i.Severity == string(rules.Critical) }
		length := func(i PastIncident) time.Duration { return cmp.Or(i.Ended, h.Until).Sub(i.Started) }
		return cmp.Or(trueFirst(isCritical(a), isCritical(b)), cmp.Compare(length(b), length(a)))
	})
	if len(s.Incidents) < len(h.Incidents) {
		s.IncidentsTitle = fmt.Sprintf("The %d worst incidents", len(s.Incidents))
	}

	isSuspect := map[*events.Event]bool{}
	for _, incident := range s.Incidents {
		for _, change := range slices.Backward(incident.nearby) {
			// The cluster's own changes, such as fencing a broker, mostly repeat what the incident says.
			if !change.Time.After(incident.Started) && isByClient(change) && incident.isRelated(change) {
				isSuspect[change] = true
				break
			}
		}
	}
	changes := h.AllChanges()
	for _, change := range changes {
		// An unclean election loses records, even if it was over before a check could open an incident.
		if change.Kind == events.UncleanElection {
			isSuspect[change] = true
		}
	}
	s.Changes = mostImportant(changes, summaryChanges, func(a, b *events.Event) int {
		return cmp.Or(trueFirst(isSuspect[a], isSuspect[b]), trueFirst(isByClient(a), isByClient(b)),
			trueFirst(a.Warning, b.Warning), b.Time.Compare(a.Time))
	})
	if len(s.Changes) < len(changes) {
		s.ChangesTitle = fmt.Sprintf("The %d changes that may matter most", len(s.Changes))
	}
	return s
}

// mostImportant returns the first n items in the order of compare, and keeps the order that they have in all.
func mostImportant[T any](all []T, n int, compare func(a, b T) int) (kept []T) {
	ranking := make([]int, len(all))
	for i := range ranking {
		ranking[i] = i
	}
	slices.SortStableFunc(ranking, func(a, b int) int { return compare(all[a], all[b]) })
	for _, i := range slices.Sorted(slices.Values(ranking[:min(n, len(all))])) {
		kept = append(kept, all[i])
	}
	return kept
}

func trueFirst(a, b bool) int {
	switch {
	case a == b:
		return 0
	case a:
		return -1
	}
	return 1
}

func isByClient(e *events.Event) bool {
	return slices.Contains([]events.Kind{events.ConfigChange, events.Admin, events.Access, events.CommitMovedBack}, e.Kind)
}

// Headline returns the cause of the incident with its first consequence, which often says what clients have noticed.
func (i PastIncident) Headline() string {
	if len(i.Consequences) == 0 {
		return i.Cause.Summary
	}
	return i.Cause.Summary + "; also " + i.Consequences[0].Summary
}

// DescribeChange says what has changed and who has changed it, without the event's other details.
func DescribeChange(e *events.Event) string {
	text := e.Message
	switch {
	case e.Kind == events.ConfigChange:
		text = rules.DescribeSetting(e)
	case e.Kind == events.BrokerChange:
		text = "broker " + e.Details["broker"] + ": " + text
	case e.Kind == events.Access:
		text += " (" + cmp.Or(e.Details["acl"], e.Details["user"], e.Details["entity"]) + ")"
	case e.Topic == "" && !isByClient(e):
		text = fmt.Sprintf("node %d: %s", e.Node, text)
	}
	if e.Topic != "" {
		text = e.Topic + ": " + text
	}
	if e.Group != "" {
		text = "group " + e.Group + ": " + text
	}
	if isByClient(e) {
		return text + ", by " + e.Actor
	}
	return text
}

// ReadableDetail returns a detail of an event. The value of a setting or a quota has its unit, as in 7d.
func ReadableDetail(e *events.Event, key string) string {
	if key == "value" || key == "was" {
		return config.ReadableValue(cmp.Or(e.Details["name"], e.Details["quota"]), e.Details[key])
	}
	return e.Details[key]
}

func describePeaks(traffic []Traffic) string {
	if len(traffic) == 0 {
		return ""
	}
	var in, out, failed int64
	failures, lags := map[string]int64{}, map[string]int64{}
	for _, row := range traffic {
		in, out = max(in, row.BytesInPerSecond), max(out, row.BytesOutPerSecond)
		failed += row.Failed
		for _, failure := range row.Errors {
			failures[failure.Name] += failure.Value
		}
		for _, group := range row.Lags {
			lags[group.Name] = max(lags[group.Name], group.Value)
		}
	}
	sentences := []string{fmt.Sprintf("Clients wrote up to %s/s, and read up to %s/s.", humanize.Bytes(in), humanize.Bytes(out))}
	if largest := nodehistory.Largest(failures); len(largest) > 0 {
		sentences = append(sentences, fmt.Sprintf("%s failed, most often with %s.", humanize.Plural(int(failed), "request"), largest[0].Name))
	}
	if largest := nodehistory.Largest(lags); len(largest) > 0 {
		sentences = append(sentences, fmt.Sprintf("Group %.60s was up to %s behind.", largest[0].Name,
			humanize.Plural(int(largest[0].Value), "record")))
	}
	return strings.Join(sentences, " ")
}

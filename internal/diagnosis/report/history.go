package report

import (
	"context"
	"fmt"
	"slices"
	"sort"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin/history"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/telemetry/events"
	"github.com/stelelog/stele/internal/telemetry/nodehistory"
)

const (
	// changesBefore is how long before an incident a change is shown beside the incident.
	changesBefore = 30 * time.Minute
	// maxChangesShown bounds each list of changes of an incident.
	maxChangesShown = 10
)

// History says what has happened in a period. All lists have the oldest first.
type History struct {
	nodehistory.Period
	// Verdict is a sentence.
	Verdict   string         `json:"verdict"`
	Incidents []PastIncident `json:"incidents"`
	// Changes has all changes of the period. The same change in several partitions is one event, with Coalesced set.
	Changes []*events.Event `json:"changes"`
	Traffic []Traffic       `json:"traffic"`
	// Unknown describes what the rest does not cover.
	Unknown []string `json:"unknown"`

	// earlier has the changes before the period that are less than half an hour before an incident, or during one.
	earlier []*events.Event
}

// PastIncident is an incident with the changes around it, which may or may not have caused or ended it.
type PastIncident struct {
	extension.Incident
	// Before has the last ten changes in the half hour before the start, and During the last ten from then to the end.
	Before []*events.Event `json:"changesBefore"`
	During []*events.Event `json:"changesDuring"`
	// MoreChanges counts those that did not fit.
	MoreChanges int `json:"moreChanges,omitempty"`

	nearby []*events.Event // all changes before and during the incident
}

// RelatedChanges returns those changes before and during the incident that concern a topic, group or node which the
// incident names. It returns the last ten, oldest first.
func (i PastIncident) RelatedChanges() []*events.Event {
	related := slices.DeleteFunc(slices.Clone(i.nearby), func(change *events.Event) bool { return !i.isRelated(change) })
	return related[max(0, len(related)-maxChangesShown):]
}

func (i PastIncident) isRelated(change *events.Event) bool {
	isConcerned := func(f extension.IncidentFinding) bool { return concerns(change, f) }
	return isConcerned(i.Cause) || slices.ContainsFunc(i.Consequences, isConcerned)
}

// AllChanges returns Changes, preceded by the changes before the period that may have caused one of its incidents.
func (h History) AllChanges() []*events.Event { return slices.Concat(h.earlier, h.Changes) }

func concerns(change *events.Event, f extension.IncidentFinding) bool {
	switch {
	case change.Group != "":
		return slices.Contains(f.Groups, change.Group)
	case change.Topic != "":
		return slices.Contains(f.Topics, change.Topic)
	case change.Kind == events.BrokerChange:
		// The controller records these events, so Node is not the broker that has changed.
		return slices.Contains(f.Nodes, events.Decode[events.BrokerInfo](change).Broker)
	case change.Kind == events.NodeChange, change.Kind == events.Disk, change.Kind == events.Security:
		return slices.Contains(f.Nodes, change.Node)
	}
	return false
}

// Span says when the incident has started, and how long it has lasted.
func (i PastIncident) Span() string {
	if i.IsOpen() {
		return fmt.Sprintf("since %s, and not resolved", humanize.Time(&i.Started))
	}
	return fmt.Sprintf("from %s for %s", humanize.Time(&i.Started), humanize.Duration(i.Ended.Sub(i.Started)))
}

// ReadHistory asks a cluster about a period, which must have a start. It fails as admin.ReadPast does.
func ReadHistory(ctx context.Context, client *kgo.Client, period nodehistory.Period) (History, error) {
	past, err := history.ReadPast(ctx, client, nodehistory.Period{Since: period.Since.Add(-changesBefore), Until: period.Until})
	if err != nil {
		return History{}, err
	}
	return NewHistory(past, period), nil
}

// NewHistory describes a period, which must have a start. past may cover more than the period.
func NewHistory(past history.Past, period nodehistory.Period) History {
	if period.Until.IsZero() || period.Until.After(past.ReadAt) {
		period.Until = past.ReadAt
	}
	h := History{
		Period: period, Incidents: []PastIncident{}, Traffic: sumTraffic(past.Nodes, period),
		Unknown: append([]string{}, past.Missing...),
	}
	changes := changesOf(past)
	h.Changes = between(changes, period.Since, period.Until)
	if past.Watch != nil {
		for _, incident := range past.Watch.Incidents {
			h.addIncident(incident, changes)
		}
	}
	h.noteUnwatched(past.Watch)
	for _, node := range past.Nodes {
		h.noteGaps(node)
	}
	found := "no incident"
	if len(h.Incidents) > 0 {
		found = humanize.Plural(len(h.Incidents), "incident")
	}
	caveat := ""
	if len(h.Unknown) > 0 {
		caveat = ", but its history is incomplete"
	}
	h.Verdict = fmt.Sprintf("The cluster recorded %s and %s from %s to %s%s.", found,
		humanize.Plural(len(h.Changes), "change"), humanize.Time(&h.Since), humanize.Time(&h.Until), caveat)
	return h
}

// changesOf returns the changes, with one event for a request that has changed many partitions of a topic. One reset of
// offsets would otherwise fill a whole list.
func changesOf(past history.Past) (changes []*events.Event) {
	type request struct {
		reason                     events.Reason
		topic, group, actor, cause string
	}
	first := map[request]*events.Event{}
	for _, e := range past.AllEvents() {
		if !e.IsChange() {
			continue
		}
		if e.Partition < 0 {
			changes = append(changes, e)
			continue
		}
		key := request{e.Reason, e.Topic, e.Group, e.Actor, e.Cause}
		merged := first[key]
		if merged == nil || e.Time.Sub(merged.Time) > time.Second {
			first[key] = new(*e)
			changes = append(changes, first[key])
			continue
		}
		merged.Partition, merged.Details = -1, nil
		merged.Coalesced = max(merged.Coalesced, 1) + 1
		merged.Cost.Records += e.Cost.Records
		merged.Cost.Bytes += e.Cost.Bytes
	}
	return changes
}

// between returns the sorted events after start, up to and including end. The result is not nil.
func between(sorted []*events.Event, start, end time.Time) []*events.Event {
	from := sort.Search(len(sorted), func(i int) bool { return sorted[i].Time.After(start) })
	to := sort.Search(len(sorted), func(i int) bool { return sorted[i].Time.After(end) })
	if from >= to {
		return []*events.Event{}
	}
	return slices.Clip(sorted[from:to])
}

func (h *History) addIncident(incident extension.Incident, changes []*events.Event) {
	end := incident.Ended
	if incident.IsOpen() {
		end = h.Until
	}
	if !h.Overlaps(incident.Started, end) {
		return
	}
	added := PastIncident{Incident: incident, nearby: between(changes, incident.Started.Add(-changesBefore), end)}
	newest := func(all []*events.Event) []*events.Event {
		omitted := max(0, len(all)-maxChangesShown)
		added.MoreChanges += omitted
		return all[omitted:]
	}
	added.Before = newest(between(changes, incident.Started.Add(-changesBefore), incident.Started))
	added.During = newest(between(changes, incident.Started, end))
	h.Incidents = append(h.Incidents, added)
	if earlier := between(changes, incident.Started.Add(-changesBefore), h.Since); len(earlier) > len(h.earlier) {
		h.earlier = earlier
	}
	if incident.Started.Before(h.Since) {
		h.unknown("an incident began before this period; for the changes before it, start the period at %s",
			humanize.Time(&incident.Started))
	}
}

func (h *History) unknown(format string, args ...any) {
	h.Unknown = append(h.Unknown, fmt.Sprintf(format, args...))
}

// maxSilence is the longest time without a sample or a check that is normal.
const maxSilence = 2 * nodehistory.SampleInterval

// noteUnwatched says for which times the lack of an incident means nothing.
func (h *History) noteUnwatched(watch *extension.WatchStatus) {
	if watch == nil || watch.CheckedAt.IsZero() {
		h.unknown("no check of the cluster by itself is known, so incidents may be missing")
		return
	}
	if watch.KnownSince.After(h.Since) {
		h.unknown("incidents before %s are unknown", humanize.Time(&watch.KnownSince))
	}
	if h.Until.Sub(watch.CheckedAt) > maxSilence {
		h.unknown("incidents after the last check at %s are unknown", humanize.Time(&watch.CheckedAt))
	}
	if watch.Hidden > 0 {
		h.unknown("you may not describe the topics or groups of %s", humanize.Plural(watch.Hidden, "incident"))
	}
}

// noteGaps says what the history of one node lacks.
func (h *History) noteGaps(node nodehistory.History) {
	if node.Damaged > 0 {
		h.unknown("the history of node %d is damaged in %s", node.Node, humanize.Plural(node.Damaged, "place"))
	}
	if node.OlderChanges > 0 {
		h.unknown("node %d has %s; choose a shorter period", node.Node, humanize.Plural(node.OlderChanges, "older change"))
	}
	if node.Filtered {
		h.unknown("node %d has left out what you may not see; all of it needs READ on %s, and DESCRIBE on all topics "+
			"and groups", node.Node, events.Topic)
	}
	coveredUntil := h.Since
	if node.KnownSince.After(h.Since) {
		h.unknown("the history of node %d begins at %s", node.Node, humanize.Time(&node.KnownSince))
		coveredUntil = node.KnownSince
	}
	var gaps []string
	noteGapUntil := func(next time.Time) {
		if next.Sub(coveredUntil) > maxSilence {
			gaps = append(gaps, fmt.Sprintf("from %s to %s", humanize.Time(&coveredUntil), humanize.Time(&next)))
		}
	}
	omitted := 0
	for _, s := range node.Samples {
		if h.Overlaps(s.Start, s.End) {
			noteGapUntil(s.Start)
			coveredUntil = s.End
			omitted += s.OmittedChanges
		}
	}
	noteGapUntil(h.Until)
	if len(gaps) > 0 {
		h.unknown("node %d was not running, or could not write its history, %s", node.Node, humanize.FirstNames(gaps, ", ", 5))
	}
	if omitted > 0 {
		h.unknown("node %d had too many changes, and has not stored %d of them", node.Node, omitted)
	}
}

package report

import (
	"slices"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/admin/history"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/telemetry/events"
	"github.com/stelelog/stele/internal/telemetry/nodehistory"
)

// minute returns the time so many minutes after 03:00.
func minute(n int) time.Time { return time.Date(2027, 1, 2, 3, n, 0, 0, time.UTC) }

func TestAnIncidentIsShownWithTheChangesAroundIt(t *testing.T) {
	var recorded []*events.Event
	for i, at := range []int{-60, -5, -5, 15, 40} {
		recorded = append(recorded, &events.Event{
			Time: minute(at), ID: events.ID{Sequence: int64(i)}, Kind: events.CommitMovedBack, Partition: int32(i),
			Cost: events.Cost{Records: 10},
		})
	}
	h := NewHistory(history.Past{
		ReadAt: minute(60), Events: append(recorded, nil), Nodes: []nodehistory.History{{Changes: recorded}},
		Watch: &extension.WatchStatus{Incidents: []extension.Incident{
			{Started: minute(-50), Ended: minute(-40)}, {Started: minute(10), Ended: minute(20)},
		}},
	}, nodehistory.Period{Since: minute(0)})
	if len(h.Incidents) != 1 || len(h.Changes) != 2 {
		t.Fatalf("got %+v, want 1 incident and 2 changes", h)
	}
	if got := h.Incidents[0]; len(got.Before) != 1 || got.Before[0].Cost.Records != 20 || len(got.During) != 1 {
		t.Errorf("got %+v, want one reset of 20 records before the incident, and one during it", got)
	}
}

func TestTimesWithoutHistoryAreNamed(t *testing.T) {
	h := NewHistory(history.Past{
		ReadAt: minute(31), Watch: &extension.WatchStatus{KnownSince: minute(5), LatestCheck: extension.LatestCheck{CheckedAt: minute(31)}},
		Nodes: []nodehistory.History{{Node: 1, KnownSince: minute(5), Samples: []nodehistory.Sample{
			{Start: minute(5), End: minute(6), BytesIn: 600}, {Start: minute(30), End: minute(31)},
		}}},
	}, nodehistory.Period{Since: minute(0)})
	want := []string{
		"incidents before 2027-01-02T03:05:00Z are unknown", "the history of node 1 begins at 2027-01-02T03:05:00Z",
		"node 1 was not running, or could not write its history, from 2027-01-02T03:06:00Z to 2027-01-02T03:30:00Z",
	}
	if !slices.Equal(h.Unknown, want) {
		t.Errorf("got %q, want %q", h.Unknown, want)
	}
	if len(h.Traffic) != 2 || h.Traffic[0].BytesInPerSecond != 10 {
		t.Errorf("got %+v, want 2 intervals, the first with 10 bytes a second", h.Traffic)
	}
}

func TestOtherChangesDoNotDisplaceARelatedChange(t *testing.T) {
	incident := PastIncident{nearby: []*events.Event{{Topic: "orders"}}}
	incident.Cause.Topics = []string{"orders"}
	for range 12 {
		incident.nearby = append(incident.nearby, &events.Event{Topic: "logs"})
	}
	if got := incident.RelatedChanges(); len(got) != 1 || got[0].Topic != "orders" {
		t.Errorf("got %+v, want only the change of orders", got)
	}
}

func TestAnInternalTopicIsNeverTheBusiest(t *testing.T) {
	topics := []nodehistory.Count{{Name: events.Topic, Value: 900}, {Name: "orders", Value: 1}}
	if got := sumSamples(minute(0), []nodehistory.Sample{{Topics: topics}}).Topics; !slices.Equal(got, topics[1:]) {
		t.Errorf("got %v, want only orders", got)
	}
}

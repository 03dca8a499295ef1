package doctor

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/admin/history"
	"github.com/stelelog/stele/internal/cli/command"
	"github.com/stelelog/stele/internal/diagnosis/report"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/telemetry/events"
	"github.com/stelelog/stele/internal/telemetry/nodehistory"
	"github.com/stelelog/stele/test/harness"
)

// badMinutes has 12 stopped groups, and a critical incident that a change before the period has caused. 40 other changes
// are related to no incident.
func badMinutes() report.History {
	minute := func(n int) time.Time { return time.Date(2027, 1, 2, 3, n, 0, 0, time.UTC) }
	past := history.Past{ReadAt: minute(15), Watch: &extension.WatchStatus{}, Nodes: []nodehistory.History{{Node: 1}}}
	change := func(at time.Time, topic, name, value string) {
		past.Events = append(past.Events, &events.Event{
			ID: events.ID{Sequence: int64(len(past.Events))}, Time: at, Node: 1, Kind: events.ConfigChange, Topic: topic,
			Partition: -1, Message: "setting changed", Actor: "User:ann", Details: map[string]string{"name": name, "value": value},
		})
	}
	change(minute(-2), "orders", "min.insync.replicas", "3")
	past.Events = append(past.Events, &events.Event{
		ID: events.ID{Sequence: 99}, Time: minute(12), Kind: events.BrokerChange, Partition: -1, Message: "broker fenced",
		Actor: "controller", Details: map[string]string{"broker": "3"},
	})
	for i := range 40 {
		change(minute(1+i/4), fmt.Sprint("logs-", i), "retention.ms", "3600000")
	}
	for i := range 12 {
		past.Watch.Incidents = append(past.Watch.Incidents, extension.Incident{
			Severity: "warning", Started: minute(i), Ended: minute(14),
			Cause: extension.IncidentFinding{Check: "group-stopped", Summary: fmt.Sprintf("group job-%d has stopped", i)},
		})
	}
	past.Watch.Incidents = append(past.Watch.Incidents, extension.Incident{
		Severity: "critical", Started: minute(12), Ended: minute(13),
		Cause:        extension.IncidentFinding{Check: "broker-down", Summary: "broker 3 is down", Nodes: []int32{3}},
		Consequences: []extension.IncidentFinding{{Summary: "orders rejects writes", Topics: []string{"orders"}}},
	})
	for i := range 15 {
		past.Nodes[0].Samples = append(past.Nodes[0].Samples, nodehistory.Sample{
			Start: minute(i), End: minute(i + 1), BytesIn: 60_000, Failed: 10,
			Errors: []nodehistory.Count{{Name: "NOT_ENOUGH_REPLICAS", Value: 10}}, Lags: []nodehistory.Count{{Name: "job-0", Value: int64(i)}},
		})
	}
	return report.NewHistory(past, nodehistory.Period{Since: minute(0)})
}

func showBadMinutes(t *testing.T, verbose bool) string {
	var out strings.Builder
	if err := showPeriod(&command.Env{Out: &out, Verbose: verbose}, badMinutes()); err != nil {
		t.Fatal(err)
	}
	return out.String()
}

func TestTheHistoryFitsOneScreenAndKeepsTheWorstIncidentWithItsCause(t *testing.T) {
	out := showBadMinutes(t, false)
	if lines := strings.Count(out, "\n"); lines > command.Screenful {
		t.Fatalf("got %d lines, want at most %d", lines, command.Screenful)
	}
	harness.Contains(t, out, "13 incidents", "orders rejects writes", "min.insync.replicas was changed", "to 1h",
		"150 requests failed", "Group job-0 was up to 14 records behind", "--verbose")
}

func TestTheWholeHistoryRepeatsNoChangeUnderAnUnrelatedIncident(t *testing.T) {
	out := showBadMinutes(t, true)
	for text, want := range map[string]int{"logs-0:": 1, "logs-39:": 1, "min.insync.replicas": 2, "has stopped": 12} {
		if got := strings.Count(out, text); got != want {
			t.Errorf("%q appears %d times, want %d", text, got, want)
		}
	}
}

package doctor

import (
	"slices"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/cli/command"
	"github.com/stelelog/stele/internal/diagnosis/report"
	"github.com/stelelog/stele/internal/diagnosis/rules"
	"github.com/stelelog/stele/internal/telemetry/events"
	"github.com/stelelog/stele/test/harness/transcript"
)

func TestOutputMatchesGoldenFiles(t *testing.T) {
	cases := func() []transcript.Case {
		return slices.Concat(doctorCases(), eventCases())
	}
	transcript.Check(t, cases, NewCommand, NewEventsCommand)
}

func doctorCases() []transcript.Case {
	diagnosis := rules.Report{
		Findings: []rules.Finding{
			{ID: "b", CausedBy: "a", Check: rules.UnderMinISR, Severity: rules.Critical,
				Summary:  "200 partitions reject writes with acks=all because broker 3 is down",
				Evidence: []string{"a: partition 0", "b: partition 0", "c: partition 0", "d: partition 0"}},
			{ID: "c", CausedBy: "b", Check: rules.RequestsFailing, Severity: rules.Critical,
				Summary: "Produce requests of client checkout (at 10.0.1.7) for topic a fail with NOT_ENOUGH_REPLICAS"},
			{ID: "d", Check: rules.UploadLag, Severity: rules.Warning, Summary: "uploads to the remote store are behind",
				Advice: "check the remote store", Fix: "stele backup status"},
			{ID: "a", Check: rules.BrokerDown, Severity: rules.Warning, Summary: "broker 3 is down",
				Evidence: []string{"the controller has fenced it"}, Advice: "start it"},
		},
		Acknowledged: []rules.Acknowledged{{
			Finding: rules.Finding{Check: rules.Skew, Summary: "broker 1 has 90 replicas, and broker 2 has 30"},
			Until:   time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC),
		}},
		Risks: []rules.Finding{{Check: rules.OpenListener, Summary: "other hosts can connect without logging in"}},
		Notes: []rules.Finding{{
			Check: rules.RecentChange, Severity: rules.Info,
			Summary: "2m ago, topic a: min.insync.replicas was changed from 2 to 3, by client stele at 10.0.9.1",
		}},
		Unchecked: []rules.Unchecked{{Subject: "disks", Reason: "broker 2: no response"}},
	}
	return []transcript.Case{
		transcript.Of("doctor", "a stopped broker with its consequences, and an unrelated problem",
			func(e *command.Env) error {
				return showReport(e, report.Verdict(diagnosis, rules.Options{}), diagnosis)
			}),
		transcript.Of("doctor --since 15m", "13 incidents and 42 changes",
			func(e *command.Env) error { return showPeriod(e, badMinutes()) }),
	}
}

func eventCases() []transcript.Case {
	now := time.Now()
	shrunk := transcript.Each(200, func(i int32) *events.Event {
		return &events.Event{
			Time: now, Node: 1, Kind: "isr", Message: "a replica is no longer in sync", Topic: "big", Partition: i, Actor: "node 1",
			Cause: "broker 3 is shutting down", Details: map[string]string{"to": "[1 2]"},
		}
	})
	other := *shrunk[0]
	other.Topic, other.Cause = "orders", "broker 2 fell behind"
	return []transcript.Case{
		transcript.Of("events", "one event in 200 partitions, and another in one",
			func(e *command.Env) error { return showEvents(e, "", mergePartitionEvents(append(shrunk, &other))) }),
	}
}

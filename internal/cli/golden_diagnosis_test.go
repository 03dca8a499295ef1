package cli

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/admin/clients"
	"github.com/stelelog/stele/internal/diagnosis/report"
	"github.com/stelelog/stele/internal/diagnosis/rules"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/telemetry/activity"
)

// recordedActivity has a minute of two brokers, with 500 consumers, a heavy producer and one whose writes are rejected.
func recordedActivity() clients.Activity {
	recorded := clients.Activity{Brokers: map[int32]activity.Report{}}
	for broker := range int32(2) {
		report := activity.Report{WindowMs: 60_000}
		add := func(client activity.Client, software, api, topic string, counts activity.Counts) {
			for _, topic := range []string{"", topic} {
				key := activity.Key{Client: client, API: api, Topic: topic}
				report.Rows = append(report.Rows, activity.Row{Key: key, Software: software, Counts: counts})
			}
			report.Connections = append(report.Connections, activity.Connections{Client: client, Software: software, Count: 1})
		}
		add(activity.Client{Principal: "User:shop", ID: "checkout", Host: "10.0.1.7"}, "apache-kafka-java 4.1.0", "Produce",
			"orders", activity.Counts{
				Requests: 30_000, Traffic: activity.Traffic{BytesIn: 480e6, Batches: 30_000, Records: 3e6}, SlowestMicros: 1_800_000,
				Time: activity.Phases{activity.Disk: 6 * time.Second, activity.Replication: 90 * time.Second},
			})
		add(activity.Client{Principal: "User:media", ID: "upload\x1b[2J" + strings.Repeat("-x", 60), Host: "10.0.2.9"},
			"librdkafka 2.3.0", "Produce", "images", activity.Counts{
				Requests: 54, Failed: 54, Errors: []activity.ErrorCount{{Error: "MESSAGE_TOO_LARGE", Requests: 54}},
			})
		for i := range int64(500) {
			add(activity.Client{Principal: "User:billing", ID: fmt.Sprint("consumer-billing-", i), Host: fmt.Sprint("10.0.3.", i%4)},
				"kgo 1.22.3", "Fetch", "orders", activity.Counts{
					Requests: 120, Traffic: activity.Traffic{BytesOut: 4000 * i},
					Time: activity.Phases{activity.Disk: 12 * time.Millisecond, activity.Wait: time.Minute},
				})
		}
		recorded.Brokers[broker+1] = report
	}
	return recorded
}

// recordDiagnosis adds the cases of clients and doctor.
func recordDiagnosis(t *testing.T, all transcripts) {
	var out strings.Builder
	e := &env{out: &out, output: "table"}
	for _, c := range []struct {
		flags string
		o     clientsOptions
	}{
		{"--limit 5", clientsOptions{by: "client", limit: 5}},
		{"--failing", clientsOptions{by: "client", failing: true}},
		{"--by host --sort connections", clientsOptions{by: "host", order: "connections"}},
		{"--by topic", clientsOptions{by: "topic"}},
		{"--by api --phases", clientsOptions{by: "api", phases: true}},
	} {
		out.Reset()
		if err := e.showClients(recordedActivity(), c.o); err != nil {
			t.Fatal(err)
		}
		all.add(t, "clients "+c.flags, "502 clients on two brokers", out.String())
	}
	out.Reset()
	if err := e.showDisconnected(extension.Disconnect{Principal: "User:ann"}, map[int32]int{1: 700, 2: 3}); err != nil {
		t.Fatal(err)
	}
	all.add(t, "clients disconnect --user ann", "a user who has leaked connections", out.String())

	out.Reset()
	purged := clients.Purged{Owner: "User:ann", TransactionalIDs: 1093, Groups: 1, GroupSettings: 734, OpenTransactions: 2}
	if err := e.showPurged(purged); err != nil {
		t.Fatal(err)
	}
	all.add(t, "clients purge --user ann --all --yes", "a user who has leaked ids, and still has transactions",
		out.String())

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
	out.Reset()
	if err := e.showReport(report.Verdict(diagnosis, rules.Options{}), diagnosis); err != nil {
		t.Fatal(err)
	}
	all.add(t, "doctor", "a stopped broker with its consequences, and an unrelated problem", out.String())
}

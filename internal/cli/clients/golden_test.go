package clients

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/admin/clients"
	"github.com/stelelog/stele/internal/cli/command"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/telemetry/activity"
	"github.com/stelelog/stele/test/harness/transcript"
)

func TestOutputMatchesGoldenFiles(t *testing.T) {
	transcript.Check(t, clientCases, NewCommand)
}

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

func clientCases() (cases []transcript.Case) {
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
		show := func(e *command.Env) error { return showClients(e, recordedActivity(), c.o) }
		cases = append(cases, transcript.Of("clients "+c.flags, "502 clients on two brokers", show))
	}
	disconnect := func(e *command.Env) error {
		return showDisconnected(e, extension.Disconnect{Principal: "User:ann"}, map[int32]int{1: 700, 2: 3})
	}
	purged := clients.Purged{Owner: "User:ann", TransactionalIDs: 1093, Groups: 1, GroupSettings: 734, OpenTransactions: 2}
	return append(cases,
		transcript.Of("clients disconnect --user ann", "a user who has leaked connections", disconnect),
		transcript.Of("clients purge --user ann --all --yes", "a user who has leaked ids, and still has transactions",
			func(e *command.Env) error { return showPurged(e, purged) }))
}

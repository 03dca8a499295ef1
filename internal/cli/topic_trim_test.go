package cli

import (
	"encoding/json"
	"strings"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/topics"
)

func TestATrimNamesTheGroupsThatLoseRecords(t *testing.T) {
	t.Parallel()
	n, _ := startWithOrders(t, 2)
	n.await("group reset-offsets workers --share --topic orders --to 1 --yes", 0)
	n.expect("group reset-offsets finished --topic orders --to latest --yes", 0)
	preview := n.expect("topic trim orders --before -90m", 2, "up to 4 records from 2 partitions", "billing consumer 4",
		"workers share 2", "cannot be undone", "that your login may see")
	n.expect("topic trim orders --before 2200-01-01", 2, "is in the future")
	if strings.Contains(preview, "finished") {
		t.Errorf("want no mention of a group that loses nothing:\n%s", preview)
	}
	n.expect("topic trim orders --before 1 --yes", 1, "name the partition")
	n.expect("topic trim orders:0 --before 4 --yes", 1, "beyond the end")
	n.expect("topic trim orders --before 1969-12-31T23:59:59.999Z --yes", 0, "nothing to delete")
	n.expect("topic trim __consumer_offsets --all --yes", 1, "internal topic")
	n.expect("topic trim orders --yes", 2, "--all")
	n.expect("topic trim orders:1 --before 1 --yes", 0, "Deleted up to 1 record from 1 partition")
	n.expect("topic trim orders --all --yes", 0, "Deleted up to 5 records")
	if left := n.expect("consume orders --from earliest --stop-at-end", 0); left != "" {
		t.Errorf("got the records %q, want none", left)
	}
}

func TestATrimDeletesOnlyWhatItHasPreviewed(t *testing.T) {
	t.Parallel()
	n, client := startWithOrders(t, 1)
	trim, err := topics.PlanTrim(t.Context(), client, admin.Selection{Topic: "orders"}, admin.Position{Kind: admin.FromLatest})
	n.must(err)
	n.expect("produce orders", 0)
	n.must(trim.Execute(t.Context(), client))
	if left := n.expect("consume orders --from earliest --stop-at-end", 0); left != "x\n" {
		t.Errorf("got the records %q, want the one that was written after the preview", left)
	}
	n.expect("topic delete orders --yes", 0)
	n.expect("topic create orders", 0)
	if err := trim.Execute(t.Context(), client); err == nil || !strings.Contains(err.Error(), "created again") {
		t.Errorf("got %v, want a refusal to trim another topic of the same name", err)
	}
	internal, err := admin.DescribeTopicState(t.Context(), client, "__consumer_offsets")
	n.must(err)
	trim.Topic, trim.TopicID = internal.Name, topics.TopicIDText(internal.ID)
	if err := trim.Execute(t.Context(), client); err == nil || !strings.Contains(err.Error(), "holds the state") {
		t.Errorf("got %v, want a refusal to trim an internal topic, for which there is no preview", err)
	}
}

func TestASettingThatDeletesRecordsNeedsConfirmation(t *testing.T) {
	t.Parallel()
	n, _ := startWithOrders(t, 2, "log.retention.minutes=150", "log.initial.task.delay.ms=3600000")
	n.expect("config set --all-brokers log.retention.ms=5400000", 2, "Topic orders would lose up to 4 of its 6 records",
		"that your login may see")
	n.expect("topic alter orders --config retention.ms=1", 2, "keeps records for less than a second")
	n.expect("topic alter orders --config retention.ms=-1", 0, "altered")
	for line, loss := range map[string]string{
		"topic alter orders --config retention.ms=5400000":   "up to 4 of its 6 records",
		"config set --topic orders retention.ms=5400000":     "up to 4 of its 6 records",
		"topic alter orders --delete-config retention.ms":    "up to 2 of its 6 records",
		"topic alter orders --config retention.bytes=1":      "up to 6 of its 6 records",
		"topic alter orders --config cleanup.policy=compact": "newest record of each key",
	} {
		n.expect(line, 2, loss, "pass --yes")
	}
	n.expect("config get --topic orders retention.ms retention.bytes", 0, "retention.ms unlimited", "retention.bytes unlimited")
	n.expect("config set --all-brokers log.retention.ms=5400000", 0) // the topic no longer inherits it
	n.expect("topic alter orders --config retention.ms=86400000 --config retention.bytes=1000000", 0)
	n.expect("topic alter orders --config cleanup.policy=compact --config retention.ms=1 --yes", 0)
	n.expect("topic trim orders --all", 1, "cleanup.policy is compact")
	n.expect("topic alter orders --config cleanup.policy=compact,delete", 2, "up to 6 of its 6 records")
}

func TestTheListOfTopicsHasSizesAndLastWrites(t *testing.T) {
	t.Parallel()
	n, _ := startWithOrders(t, 2)
	var listed []topics.TopicUsage
	n.must(json.Unmarshal([]byte(n.expect("topic list --output json", 0)), &listed))
	if len(listed) != 2 || listed[0] != (topics.TopicUsage{}) {
		t.Fatalf("got %+v, want the empty topic dead, and orders", listed)
	}
	orders := listed[1]
	if orders.Size <= 0 || orders.LastWrite == nil || time.Since(*orders.LastWrite).Round(time.Hour) != time.Hour {
		t.Errorf("got %+v, want a size, and a last write an hour ago", orders)
	}
}

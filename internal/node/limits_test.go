package node

import (
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/telemetry/metrics"
	"github.com/stelelog/stele/test/harness"
)

func readPage(t *testing.T, path string) string {
	t.Helper()
	page, err := os.ReadFile("../../" + path)
	if err != nil {
		t.Fatal(err)
	}
	return string(page)
}

// documentedLimits returns the names in the last column of the table of limits.md, and whether each is in bold.
func documentedLimits(t *testing.T) (rejects map[string]bool) {
	rejects = map[string]bool{}
	name := regexp.MustCompile("(\\*\\*)?`([^`]+)`")
	for line := range strings.Lines(readPage(t, "docs/reference/limits.md")) {
		isHeader := strings.HasPrefix(line, "| resource |") || strings.HasPrefix(line, "| ---")
		if !strings.HasPrefix(line, "| ") || isHeader {
			continue
		}
		cells := strings.Split(strings.Trim(line, "| \n"), " | ")
		if len(cells) != 3 {
			t.Fatalf("the row %q has %d cells, want the resource, the limit and its usage", line, len(cells))
		}
		if strings.HasPrefix(cells[2], "none: ") {
			continue
		}
		names := name.FindAllStringSubmatch(cells[2], -1)
		if names == nil {
			t.Errorf(`the row %q names no usage, want one, or "none: " and the reason`, cells[0])
		}
		for _, match := range names {
			rejects[strings.Replace(match[2], "NAME", "plaintext", 1)] = match[1] != ""
		}
	}
	return rejects
}

func TestEveryDocumentedLimitReportsItsUsage(t *testing.T) {
	t.Parallel()
	n := startWithGroups(t, "listener.name.plaintext.max.connections=100", "group.coordinator.max.bytes=4000000",
		"max.connections.per.ip.overrides=10.0.0.1:5", "client.telemetry.otlp.url=http://127.0.0.1:1/v1/metrics")
	reported, rejects := map[string]extension.LimitUsage{}, map[string]bool{}
	for _, l := range n.limits() {
		if _, twice := reported[l.Name]; twice || l.Limit <= 0 || l.Unit == "" || l.WhenFull == "" {
			t.Errorf("got %+v, want a unique name, a positive limit, a unit and what happens when it is full", l)
		}
		reported[l.Name], rejects[l.Name] = l, l.WhenFull == extension.Rejects
	}
	documented := documentedLimits(t)
	delete(documented, "schema-registry") // this package cannot link the registry, so package schemaregistry checks that limit
	if !maps.Equal(documented, rejects) {
		t.Errorf("by name, whether a limit rejects is\n%v in the node, and\n%v in limits.md; want the same", rejects,
			documented)
	}

	// A client that has not authenticated has created the topic t, and the group "first" with one offset.
	for _, name := range []string{"group.coordinator.max.bytes", "controller.topics.max.bytes"} {
		if l := reported[name]; l.UserKind != extension.HostUser || l.LargestUse == 0 || l.LargestUse > l.Used {
			t.Errorf("got %+v, want a host as a part of the use", l)
		}
	}
	if l := reported["group.coordinator.max.bytes"]; l.LargestUser != "127.0.0.1" || l.Limit != 4e6 {
		t.Errorf("got %+v, want the owner 127.0.0.1 and the configured limit", l)
	}
	if l := reported["max.connections"]; l.LargestUser != "127.0.0.1" || l.LargestUse != l.Used {
		t.Errorf("got %+v, want all connections to come from 127.0.0.1", l)
	}
}

func TestLimitsNameOnlyTheTopicsAndGroupsThatTheClientMayDescribe(t *testing.T) {
	t.Parallel()
	rights := &denyOne{}
	broker, _ := authorizedNode(t, rights)
	request := func(req kmsg.Request) kmsg.Response {
		resp, err := broker.Request(t.Context(), req)
		if err != nil {
			t.Fatal(err)
		}
		return resp
	}
	prepareTopicAndGroup(t, request)
	// Only the limits on producer ids and on the members of a group name a topic or a group.
	seed := request(kmsg.NewPtrMetadataRequest()).(*kmsg.MetadataResponse).Brokers[0]
	writer, err := kgo.NewClient(kgo.SeedBrokers(fmt.Sprint(seed.Host, ":", seed.Port)))
	if err != nil {
		t.Fatal(err)
	}
	defer writer.Close()
	if err := writer.ProduceSync(t.Context(), &kgo.Record{Topic: "t"}).FirstErr(); err != nil {
		t.Fatal(err)
	}
	request(&kmsg.ConsumerGroupHeartbeatRequest{
		Group: "g", MemberID: "m", RebalanceTimeoutMillis: 10_000, SubscribedTopicNames: []string{"t"},
		Topics: []kmsg.ConsumerGroupHeartbeatRequestTopic{},
	})
	status := func() string {
		req := call.NodeStatus.Request(call.None{})
		return string(extension.TagCall.Get(&request(req).(*kmsg.DescribeClusterResponse).UnknownTags))
	}
	for text, needed := range map[string]security.Resource{
		`"largestUser":"t"`: onTopic, `"largestUser":"g"`: {Type: security.Group, Name: "g"},
		`"limits"`: onCluster,
	} {
		rights.set()
		harness.Until(t, "the status has "+text, func() bool { return strings.Contains(status(), text) })
		rights.set(denial{security.Describe, needed})
		if got := status(); strings.Contains(got, text) {
			t.Errorf("without DESCRIBE on %v the status is %s, want no %s", needed, got, text)
		}
	}
}

func TestAlertsAndDashboardsNameOnlyExistingMetrics(t *testing.T) {
	t.Parallel()
	// A name that ends with an underscore is a prefix in prose.
	name := regexp.MustCompile(`\bstele_\w*[a-z]\b`)
	for _, path := range []string{
		"deploy/monitoring/alerts.yml", "deploy/monitoring/dashboard.json", "docs/reference/strimzi-dashboards.md",
	} {
		for _, used := range name.FindAllString(readPage(t, path), -1) {
			exists := slices.ContainsFunc(Metrics(), func(m metrics.Metric) bool {
				suffix, ok := strings.CutPrefix(used, m.Name)
				isSeries := m.Kind == metrics.Histogram && slices.Contains([]string{"_bucket", "_sum", "_count"}, suffix)
				return ok && (suffix == "" || isSeries)
			})
			if !exists {
				t.Errorf("%s uses %s, want only the metrics of docs/reference/metrics.md", path, used)
			}
		}
	}
}

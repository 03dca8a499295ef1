package authorization

import (
	"fmt"
	"log/slog"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/config"
	"github.com/stelelog/stele/internal/ledger"
	"github.com/stelelog/stele/internal/node"
	"github.com/stelelog/stele/internal/wire"
	"github.com/stelelog/stele/test/testutil"
)

// differences lists the cells in which Stele deliberately differs from Kafka.
var differences = []struct{ cells, stele, reason string }{
	{
		`^QuorumPeer .* (no ACL|DENY .*|only DESCRIBE)$`, "CLUSTER_AUTHORIZATION_FAILED",
		"Stele's raft API, which Kafka does not know",
	},
	{`^QuorumPeer .* needed ACLs$`, "INCONSISTENT_CLUSTER_ID", "the same"},
	{
		`^DescribeUserScramCredentials . controller .* (no ACL|DENY .*)$`,
		"CLUSTER_AUTHORIZATION_FAILED Results[CLUSTER_AUTHORIZATION_FAILED]",
		"Kafka's controller advertises the API but has no handler",
	},
	{`^DescribeUserScramCredentials . controller .* needed ACLs$`, "Results[RESOURCE_NOT_FOUND]", "the same"},
	{`^DescribeDelegationToken . controller .* (no ACL|DENY .*|only DESCRIBE)$`, "ok", "the same"},
	{`^DescribeDelegationToken . controller .* needed ACLs$`, "TokenDetails[ok]", "the same"},
	{`^ApiVersions .* unauthenticated$`, "ApiKeys[ok]", "Kafka accepts only one before authentication"},
	{
		`^Fetch as a follower by id .* existing . needed ACLs$`,
		"Topics[Partitions[NOT_LEADER_FOR_PARTITION]] Brokers[ok]",
		"Stele also sends the leader's endpoint to a broker that is not a replica",
	},
}

// stele is a node in the test process.
type stele struct {
	*node.Node
	log testutil.LockedBuffer
}

func startStele(t *testing.T, settings ...string) *stele {
	c, _, err := config.Parse(config.Sources{DataDir: t.TempDir(), Set: append([]string{
		"listeners=PLAINTEXT://127.0.0.1:0,CONTROLLER://127.0.0.1:0", "http.listen=",
	}, settings...)})
	if err != nil {
		t.Fatal(err)
	}
	n, level := &stele{}, new(slog.LevelVar)
	level.Set(slog.LevelDebug)
	logger := slog.New(slog.NewTextHandler(&n.log, &slog.HandlerOptions{Level: level}))
	if n.Node, err = node.Start(t.Context(), c, logger, node.Options{LogLevel: level}); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(n.Kill)
	if err := n.Ready(t.Context()); err != nil {
		t.Fatal(err)
	}
	return n
}

func (n *stele) server(t *testing.T) *server {
	return newServer(t, n.Addr("PLAINTEXT").String(), n.Addr("CONTROLLER").String())
}

// state describes everything that a request can change: the metadata log, all partitions including the coordinators',
// group membership, log levels, and the events of changes.
func (n *stele) state(s *server) string {
	state := fmt.Sprintln("metadata offset", n.Quorum().Committed().Offset())
	for name := range n.Image().Topics().All() {
		partition, err := n.Replicas().Partition(name, 0)
		if err != nil {
			s.t.Fatal(err)
		}
		state += fmt.Sprintf("%s %+v\n", name, partition.Positions())
	}
	var groups []string
	for _, g := range admin[*kmsg.ListGroupsResponse](s, &kmsg.ListGroupsRequest{}).Groups {
		groups = append(groups, g.Group+" "+g.GroupState+"\n")
	}
	slices.Sort(groups)
	loggers := admin[*kmsg.DescribeConfigsResponse](s, &kmsg.DescribeConfigsRequest{
		Resources: []kmsg.DescribeConfigsRequestResource{
			{ResourceType: kmsg.ConfigResourceTypeBrokerLogger, ResourceName: "1"},
		},
	})
	events, _ := n.Ledger().Counts()
	delete(events, ledger.Denied)
	return fmt.Sprintln(state, groups, *loggers.Resources[0].Configs[0].Value, events)
}

func TestMatrixMatchesKafka(t *testing.T) {
	t.Parallel()
	m := newMatrix()
	n := startStele(t, m.settings()...)
	s, results := n.server(t), map[string]string{}
	m.prepare(s)
	admin[kmsg.Response](s, initProducer(nil)) // allocates the broker's block of producer ids
	before := n.state(s)
	m.run(s, true, results)
	if after := n.state(s); after != before {
		t.Errorf("denied requests changed the state from\n%s\nto\n%s", before, after)
	}
	m.run(s, false, results)

	text, err := os.ReadFile(recording)
	if err != nil {
		t.Fatal(err)
	}
	expected := parse(string(text))
	for _, d := range differences {
		cells, used := regexp.MustCompile(d.cells), false
		for key, kafka := range expected {
			if cells.MatchString(key) {
				expected[key], used = d.stele, used || kafka != d.stele
			}
		}
		if !used {
			t.Errorf("%s is no longer a difference (%s)", d.cells, d.reason)
		}
	}
	for _, c := range m.cells {
		if want, recorded := expected[c.key()]; !recorded {
			t.Errorf("%s is not recorded; run: go test -tags interop ./test/authorization -run TestKafka -update", c.key())
		} else if got := results[c.key()]; got != want {
			t.Errorf("%s\n got: %s\nwant: %s", c.key(), got, want)
		}
	}
	if strings.Contains(n.log.String(), "panic") {
		t.Error("a handler panicked")
	}
}

func TestEveryAPIHasARow(t *testing.T) {
	t.Parallel()
	m := newMatrix()
	s := startStele(t).server(t)
	for scope, addr := range s.addrs {
		for _, served := range s.dial(t.Context(), scope, "", "").APIVersions().ApiKeys {
			if !slices.ContainsFunc(m.targets, func(x *target) bool {
				return x.scope == scope && x.row.request(x).Key() == served.ApiKey
			}) {
				api, _ := wire.Lookup(served.ApiKey)
				t.Errorf("%s is served at %s but has no row in rows_test.go", api.Name, addr)
			}
		}
	}
	seen := map[string]bool{}
	for _, c := range m.cells {
		if seen[c.key()] {
			t.Errorf("two rows have the cell %s; give them different variants", c.key())
		}
		seen[c.key()] = true
	}
}

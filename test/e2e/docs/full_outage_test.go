package docs

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/test/harness"
)

// createOrders creates the topic with the replica order that the runbook's output shows.
func createOrders(t *testing.T, addr string) {
	t.Helper()
	client, err := kgo.NewClient(kgo.SeedBrokers(addr))
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	req := kmsg.NewPtrCreateTopicsRequest()
	req.Topics = []kmsg.CreateTopicsRequestTopic{{
		Topic: "orders", NumPartitions: -1, ReplicationFactor: -1,
		ReplicaAssignment: []kmsg.CreateTopicsRequestTopicReplicaAssignment{{Replicas: []int32{1, 2, 3}}},
	}}
	if resp, err := req.RequestWith(t.Context(), client); err != nil || resp.Topics[0].ErrorCode != 0 {
		t.Fatalf("create orders: %+v, %v", resp, err)
	}
}

// All nodes are killed, and node 3 stays down. The runbook's commands explain the wait and end it without loss.
func TestFullOutageRunbook(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	var clients, controllers, voters [3]string
	for i := range 3 {
		clients[i], controllers[i] = harness.FreeAddr(t), harness.FreeAddr(t)
		voters[i] = fmt.Sprintf("%d@%s", i+1, controllers[i])
	}
	var nodes [3]harness.Node
	start := func(indexes ...int) {
		for _, i := range indexes {
			err := nodes[i].Start(filepath.Join(dir, fmt.Sprint(i+1)), fmt.Sprint("node.id=", i+1), "cluster.id=outage",
				"listeners=PLAINTEXT://"+clients[i]+",CONTROLLER://"+controllers[i], "http.listen=",
				"controller.quorum.voters="+strings.Join(voters[:], ","), "min.insync.replicas=2",
				"broker.heartbeat.interval.ms=200", "broker.session.timeout.ms=3000", "ledger.topic.enable=false")
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(nodes[i].Kill)
		}
		for _, i := range indexes {
			if _, err := nodes[i].WaitReady(time.Minute); err != nil {
				t.Fatal(err)
			}
		}
	}
	eventually := func(status int, steps ...string) {
		t.Helper()
		for _, step := range steps {
			harness.Eventually(t, time.Minute, 100*time.Millisecond, func() error {
				return runConsoleStep(t, dir, step, status)
			})
		}
	}
	page := read(t, filepath.Join(root, "docs/how-to/full-outage.md"))
	section := func(title string) []string {
		_, text, _ := strings.Cut(page, "\n## "+title+"\n")
		text, _, _ = strings.Cut(text, "\n## ")
		return consoleSteps(t, text)
	}

	start(0, 1, 2)
	installClient(t, dir, clients[0])
	createOrders(t, clients[0])
	eventually(0, "seq 100 | stele produce orders\n...")
	for i := range nodes {
		_ = nodes[i].Cmd.Process.Kill() // all at once, so that no controller sees the others stop
	}
	for i := range nodes {
		nodes[i].Kill()
	}
	start(0, 1)

	eventually(0, "stele events --topic orders --output json | grep replica-awaited\n"+
		"...waiting for broker 3: broker 1 has end offset 100...stele partition elect --unclean orders-0...")
	eventually(1, section("Find out what a partition is waiting for")...)
	eventually(0, section("Proceed without a replica")...)
	eventually(0, "seq 101 110 | stele produce orders\n...",
		`test "$(stele consume orders --stop-at-end)" = "$(seq 110)"`)
	start(2)
	eventually(0, section("Check the result")...)
}

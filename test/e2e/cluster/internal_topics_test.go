package cluster

import (
	"fmt"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/node"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/telemetry/events"
	"github.com/stelelog/stele/test/harness"
)

var smallInternalTopics = []string{
	"offsets.topic.num.partitions=3", "transaction.state.log.num.partitions=3", "group.initial.rebalance.delay.ms=0",
}

// awaitInternalTopics triggers the creation of the internal topics, and waits until they have that many replicas.
func awaitInternalTopics(t *testing.T, n *node.Node, replicas int, txnMinISR string) {
	t.Helper()
	client := harness.Client(t, n)
	for kind, name := range []string{kafka.GroupTopic, kafka.TransactionTopic, events.Topic} {
		harness.Until(t, fmt.Sprintf("%s has %d replicas", name, replicas), func() bool {
			createEventTopic(t, n)
			req := &kmsg.FindCoordinatorRequest{CoordinatorType: int8(kind % 2), CoordinatorKeys: []string{"k"}}
			_, _ = client.SeedBrokers()[0].Request(t.Context(), req)
			p, ok := n.Image().Partition(name, 0)
			return ok && len(p.Replicas) == replicas
		})
	}
	harness.Until(t, "min.insync.replicas is "+txnMinISR, func() bool {
		topic := metadata.ConfigResource{Type: metadata.ResourceTopic, Name: kafka.TransactionTopic}
		return n.Image().Config(topic)["min.insync.replicas"] == txnMinISR
	})
}

// A client that arrives while only one broker has registered does not cause topics with one replica.
func TestInternalTopicsOfAClusterHaveKafkasDefaults(t *testing.T) {
	t.Parallel()
	tr := newCluster(t)
	tr.separateRoles = true
	tr.startWith(smallInternalTopics, 1, 2, 3, 11)
	first := tr.nodes[11]
	createEventTopic(t, first)
	tr.startWith(smallInternalTopics, 12, 13)
	awaitInternalTopics(t, first, 3, "2")
}

func TestBalancerGivesInternalTopicsMoreReplicasAsTheClusterGrows(t *testing.T) {
	t.Parallel()
	tr := newCluster(t)
	set := append([]string{
		fmt.Sprint("controller.quorum.voters=1@127.0.0.1:", tr.ports[1]), "balancer.settle.ms=0",
	}, smallInternalTopics...)
	tr.startWith(set, 1)
	awaitInternalTopics(t, tr.nodes[1], 1, "1")
	tr.separateRoles = true
	tr.startWith(set, 11, 12)
	awaitInternalTopics(t, tr.nodes[1], 3, "2")
	for _, e := range tr.nodes[1].Ledger().Read(time.Now(), events.ID{}, 1000).Events {
		if e.Reason == events.TooFewReplicas {
			t.Errorf("got %+v, want no advice to do by hand what the balancer does", e)
		}
	}
}

func TestGrownClusterWarnsWithARepairThatWorks(t *testing.T) {
	t.Parallel()
	tr := newCluster(t)
	set := append([]string{
		fmt.Sprint("controller.quorum.voters=1@127.0.0.1:", tr.ports[1]), "balancer.mode=off",
	}, smallInternalTopics...)
	tr.startWith(set, 1)
	first := tr.nodes[1]
	awaitInternalTopics(t, first, 1, "1")
	tr.separateRoles = true
	tr.startWith(set, 11, 12)
	harness.Until(t, "the broker warns", func() bool {
		for _, e := range first.Ledger().Read(time.Now(), events.ID{}, 1000).Events {
			if strings.Contains(events.Decode[events.BrokerInfo](e).Repair,
				"plan __consumer_offsets --replication-factor 3") {
				return true
			}
		}
		return false
	})
	describe := func() string { return runAt(first.Addr("PLAINTEXT").String(), "", "cluster", "describe").err }
	harness.Until(t, "cluster describe warns", func() bool { return strings.Count(describe(), "on 3 brokers") == 3 })
	for _, warning := range strings.Split(describe(), "repair: ")[1:] {
		repair, _, _ := strings.Cut(warning, "\n")
		for command := range strings.SplitSeq(repair, " && ") {
			args := strings.Fields(command)[1:]
			if last := &args[len(args)-1]; strings.HasSuffix(*last, ".json") {
				*last = filepath.Join(tr.dir, *last)
			}
			tr.ok(args...)
		}
	}
	awaitInternalTopics(t, first, 3, "2")
	harness.Until(t, "the warnings are gone", func() bool { return describe() == "" })
}

// With a broker down, each command prints what it could get, says that the result is incomplete, and exits with 1.
func TestPartialResultsExitWithStatus1(t *testing.T) {
	t.Parallel()
	tr := newCluster(t)
	tr.startWith(append([]string{
		"offsets.topic.replication.factor=1", "transaction.state.log.replication.factor=1",
	}, smallInternalTopics...), 1, 2, 3)
	awaitInternalTopics(t, tr.nodes[1], 1, "1")
	tr.ok("topic", "create", "spread", "--partitions", "3", "--replication-factor", "1")
	image := tr.nodes[tr.leader()].Quorum().Committed()
	recorded, _ := image.Partition(events.Topic, 0)
	down, group, offline := recorded.Leader, "", int32(0)
	for i, name := range []string{"c", "a", "b"} { // these hash to partitions 0, 1 and 2
		tr.ok("group", "reset-offsets", name, "--topic", "spread", "--to", "earliest", "--execute")
		if p, _ := image.Partition(kafka.GroupTopic, int32(i)); p.Leader != down {
			group = name
		}
		if p, _ := image.Partition("spread", int32(i)); p.Leader == down {
			offline = p.ID
		}
	}
	commands := map[string]string{
		"group list": "Empty", "group describe " + group: "spread", "group explain " + group: "spread",
		"txn list": "STATE", "cluster log-dirs": "online", "topic describe spread": "ISR", "events": "spread",
		fmt.Sprint("partition history spread ", offline): "EPOCH",
	}
	for command := range commands {
		harness.Until(t, command+" succeeds", func() bool {
			return runAt(tr.bootstrap(), "", strings.Fields(command)...).status == 0
		})
	}
	tr.stop(int(down))
	tr.awaitFenced(down)
	var all sync.WaitGroup
	for command, shown := range commands {
		all.Go(func() {
			r := runAt(tr.bootstrap(), "", strings.Fields(command)...)
			if r.status != 1 || !strings.Contains(r.err, "the result is incomplete") ||
				!strings.Contains(r.out, shown) {
				t.Errorf("%s: status %d\n%s%s", command, r.status, r.out, r.err)
			}
		})
	}
	all.Wait()
}

// createEventTopic reads the broker's events, which starts the creation of their topic.
func createEventTopic(t *testing.T, n *node.Node) {
	req := call.Events.RawRequest("{}")
	harness.Request[*kmsg.DescribeClusterResponse](t, n, "PLAINTEXT", req)
}

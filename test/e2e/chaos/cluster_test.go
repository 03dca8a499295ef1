//go:build chaos

package chaos

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/test/harness"
)

// cluster is a set of nodes, each on a host of its own. Node i is on host i+1 of the network; clients are on host 0.
type cluster struct {
	t       *testing.T
	nodes   []*node
	front   *node // has no process; creates clients for the whole cluster
	network *network
	disks   []string // one file system per node
	repairs []func() // what heal has to undo
	// hostsBefore is the number of hosts of another cluster in the same network, after which this one's come.
	hostsBefore int
}

// clusterDiskMiB is the size of each node's disk. It is in memory, and takes only what is written.
const clusterDiskMiB = 8 << 10

// newHosts prepares three nodes as Apache Kafka's examples configure them: both roles, listeners on all addresses, and
// voters by host name. The network has spare hosts for add.
func newHosts(t *testing.T, spare int, settings ...string) *cluster {
	c := &cluster{t: t, front: &node{t: t, dir: folder(t)}, network: newNetwork(t, 3+spare)}
	for range 3 {
		c.front.seeds = append(c.front.seeds, c.add(settings...).addr())
	}
	return c
}

// add prepares a node on the next host.
func (c *cluster) add(settings ...string) *node {
	w, id := c.network, len(c.nodes)+1
	h := c.hostsBefore + id
	voter := func(id int) string { return w.name(c.hostsBefore+id) + ":9093" }
	disk := smallDisk(c.t, clusterDiskMiB)
	n := newNode(c.t)
	n.data, n.host, n.port, n.Prefix = filepath.Join(disk, "data"), w.name(h), 9092, w.enter(h)
	n.settings = append([]string{
		fmt.Sprint("node.id=", id), "cluster.id=chaos", "listeners=PLAINTEXT://:9092,CONTROLLER://:9093",
		"http.listen=:9644",
		harness.Voters(voter(1), voter(2), voter(3)),
		"offsets.topic.num.partitions=4", "transaction.state.log.num.partitions=4",
		"group.initial.rebalance.delay.ms=0",
	}, settings...)
	c.nodes, c.disks = append(c.nodes, n), append(c.disks, disk)
	return n
}

// newCluster prepares three nodes whose sessions and replica lag expire after 3 s, so that a short fault has effects.
func newCluster(t *testing.T, settings ...string) *cluster {
	return newHosts(t, 0, append([]string{
		"min.insync.replicas=2", "default.replication.factor=3",
		"broker.session.timeout.ms=3000", "broker.heartbeat.interval.ms=500", "replica.lag.time.max.ms=3000",
	}, settings...)...)
}

// start starts all nodes and waits until they are a cluster.
func (c *cluster) start() {
	c.t.Helper()
	for _, n := range c.nodes {
		n.start()
	}
	c.awaitReady(c.nodes...)
	c.settled("at the start")
}

// readyz returns nil if the node is ready, else why not.
func (n *node) readyz() error { return harness.Readyz(net.JoinHostPort(n.host, "9644"), 2*time.Second) }

func (c *cluster) awaitReady(nodes ...*node) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	for _, n := range nodes {
		if err := n.Await(ctx, 20*time.Millisecond, n.readyz); err != nil {
			c.t.Fatalf("%s is not ready: %v\n%s", n.host, err, c.logs())
		}
	}
}

// settled waits until all nodes agree that every broker is live and that every partition of the topics (default: all)
// has a leader and a full ISR.
func (c *cluster) settled(when string, topics ...string) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 90*time.Second)
	defer cancel()
	err := harness.PollWithPause(ctx, 100*time.Millisecond, func() error {
		views, errs := make([]string, len(c.nodes)), make([]error, len(c.nodes))
		for i, n := range c.nodes {
			n.mustRun()
			views[i], errs[i] = c.leadersAt(ctx, i, topics)
		}
		err := errors.Join(errs...)
		agreed := err == nil && len(slices.Compact(views)) == 1
		return harness.Expect(agreed, "%v %q", err, views)
	})
	if err != nil {
		c.t.Fatalf("%s: the nodes do not agree that all replicas are in sync: %v\n%s", when, err, c.logs())
	}
}

// leadersAt returns the leaders and leader epochs known to node i, or an error if the cluster is unhealthy.
func (c *cluster) leadersAt(ctx context.Context, i int, topics []string) (string, error) {
	client, broker, err := pinned(c.nodes[i].addr(), c.front.access...)
	if err != nil {
		return "", err
	}
	defer client.Close()
	req := kmsg.NewPtrMetadataRequest()
	for _, topic := range topics {
		req.Topics = append(req.Topics, kmsg.MetadataRequestTopic{Topic: &topic})
	}
	m, err := req.RequestWith(ctx, broker)
	if err != nil {
		return "", fmt.Errorf("node %d: %w", i+1, err)
	}
	if len(m.Brokers) < len(c.nodes) {
		return "", fmt.Errorf("node %d knows %d brokers", i+1, len(m.Brokers))
	}
	var leaders []string
	for _, t := range m.Topics {
		if t.ErrorCode != 0 {
			return "", fmt.Errorf("node %d: %s: error %d", i+1, *t.Topic, t.ErrorCode)
		}
		for _, p := range t.Partitions {
			leader := fmt.Sprintf("%s-%d: leader %d in epoch %d", *t.Topic, p.Partition, p.Leader, p.LeaderEpoch)
			if p.Leader < 0 || len(p.ISR) < len(p.Replicas) {
				return "", fmt.Errorf("node %d: %s, in sync %v of %v", i+1, leader, p.ISR, p.Replicas)
			}
			if len(topics) > 0 { // other topics may come and go all the time
				leaders = append(leaders, leader)
			}
		}
	}
	slices.Sort(leaders)
	return strings.Join(leaders, ", "), nil
}

func (c *cluster) logs() string {
	var all []string
	for i, n := range c.nodes {
		all = append(all, fmt.Sprintf("node %d:\n%s", i+1, n.log()))
	}
	return strings.Join(all, "\n")
}

// awaitLog waits until a node's log has a text.
func (c *cluster) awaitLog(i int, text string) {
	c.t.Helper()
	err := harness.PollFor(time.Minute, 50*time.Millisecond, func() error {
		log, err := os.ReadFile(c.nodes[i].LogFile)
		return harness.Expect(err == nil && strings.Contains(string(log), text), "node %d did not say %q", i+1, text)
	})
	if err != nil {
		c.t.Fatalf("after a minute: %v\n%s", err, c.logs())
	}
}

// arguments adds the flags with which a command reaches the cluster.
func (c *cluster) arguments(args ...string) []string {
	return slices.Concat(args, c.front.flags, []string{"--bootstrap-server", strings.Join(c.front.seeds, ",")})
}

// command runs one of stele's commands against the cluster, again for a while if it fails: an election may be under
// way.
func (c *cluster) command(args []string) string {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	var out []byte
	err := harness.PollWithPause(ctx, 200*time.Millisecond, func() (err error) {
		out, err = exec.Command(stele, c.arguments(args...)...).CombinedOutput()
		return err
	})
	if err != nil {
		c.t.Fatalf("stele %s: %v\n%s\n%s", strings.Join(args, " "), err, out, c.logs())
	}
	return string(out)
}

// finish stops all nodes cleanly and verifies their data directories.
func (c *cluster) finish() {
	c.t.Helper()
	for i, n := range c.nodes {
		n.stop()
		if out, err := exec.Command(stele, "log", "verify", n.data).CombinedOutput(); err != nil {
			c.t.Errorf("node %d: %v\n%s", i+1, err, out)
		}
	}
}

// active returns the active controller, or any node if it is unknown.
func (c *cluster) active() int {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
	defer cancel()
	out, err := exec.CommandContext(ctx, stele, c.arguments("quorum", "list")...).Output()
	if m := regexp.MustCompile(`(?m)^([123])\s.*\sleader\s`).FindSubmatch(out); err == nil && m != nil {
		return int(m[1][0] - '1')
	}
	return 0
}

// pinned returns a client that sends requests to one broker only.
func pinned(addr string, options ...kgo.Opt) (*kgo.Client, *kgo.Broker, error) {
	cl, err := kgo.NewClient(append([]kgo.Opt{kgo.SeedBrokers(addr), kgo.RequestRetries(0)}, options...)...)
	if err != nil {
		return nil, nil, err
	}
	return cl, cl.SeedBrokers()[0], nil
}

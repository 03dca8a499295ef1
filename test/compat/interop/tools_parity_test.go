//go:build interop

package interop

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/protocol/rpc"
	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/reference"
)

// sameClusterID is the cluster id of both clusters.
const sameClusterID = "c3RlbGUtYW5kLWthZmthQQ"

// threeNodes is a Stele or Kafka cluster with node IDs 1 to 3.
type threeNodes struct {
	nodes  [3]target
	tools  *toolbox
	output map[string]string // status and normalized output, by step name
	marks  int               // number of caughtUp calls
}

// bootstrap returns the addresses of the nodes that run.
func (c *threeNodes) bootstrap() string {
	var all []string
	for _, n := range c.nodes {
		if n.Pid() != 0 {
			all = append(all, n.Addr())
		}
	}
	return strings.Join(slices.Compact(all), ",")
}

// newThreeNodes configures a cluster without starting it.
func newThreeNodes(ctx context.Context, t *testing.T, kafka bool, more ...string) (*threeNodes, error) {
	settings := []string{"offsets.topic.replication.factor=3", "offsets.topic.num.partitions=3",
		"min.insync.replicas=2", "group.initial.rebalance.delay.ms=0",
		"broker.heartbeat.interval.ms=500", "auto.leader.rebalance.enable=false"}
	c := &threeNodes{tools: newToolbox(t), output: map[string]string{}}
	settings = append(settings, more...)
	if !kafka {
		for i, n := range newSteleCluster(t, append(settings, "cluster.id="+sameClusterID)...) {
			c.nodes[i] = n
		}
		return c, nil
	}
	var nodes []*reference.Node
	for i := range c.nodes {
		n, err := reference.Reserve(filepath.Join(scratch, fmt.Sprintf("kafka-%d-of-%s", i+1, t.Name())))
		if err != nil {
			return nil, err
		}
		for _, feature := range []string{"group", "share", "streams", "transaction"} {
			n.FormatArgs = append(n.FormatArgs, "--feature", feature+".version=0")
		}
		t.Cleanup(n.Kill)
		nodes, c.nodes[i] = append(nodes, n), n
	}
	settings = append(settings, votersOf(nodes))
	return c, harness.Each(nodes, func(i int, n *reference.Node) error {
		return n.Format(ctx, sameClusterID, append([]string{fmt.Sprintf("node.id=%d", i+1)}, settings...)...)
	})
}

// each calls do for all nodes in parallel.
func (c *threeNodes) each(do func(i int, n target) error) error { return harness.Each(c.nodes[:], do) }

// settled waits until every partition of a topic has the wanted replicas in sync and a leader among them.
func (c *threeNodes) settled(ctx context.Context, topic string, isr ...int32) error {
	cl, err := kgo.NewClient(kgo.SeedBrokers(strings.Split(c.bootstrap(), ",")...),
		kgo.MetadataMinAge(50*time.Millisecond))
	if err != nil {
		return err
	}
	defer cl.Close()
	limited, cancel := context.WithTimeout(ctx, 60*time.Second)
	defer cancel()
	return eventually(limited, func() error {
		md, err := kadm.NewClient(cl).Metadata(limited, topic)
		if err != nil {
			return err
		}
		var last error
		if len(md.Topics[topic].Partitions) == 0 {
			last = fmt.Errorf("%s has no partitions yet", topic)
		}
		for _, p := range md.Topics[topic].Partitions {
			slices.Sort(p.ISR)
			if !slices.Equal(p.ISR, isr) || !slices.Contains(isr, p.Leader) {
				last = fmt.Errorf("%s-%d: leader %d, in sync %v", topic, p.Partition, p.Leader, p.ISR)
			}
		}
		return last
	})
}

// markName is the client id whose quota caughtUp changes.
const markName = "caught-up"

// caughtUp waits until every seed broker has applied all metadata committed before the call. It changes a quota and
// waits for each broker to report it.
func (c *threeNodes) caughtUp(ctx context.Context, cl *kgo.Client) error {
	c.marks++
	mark := kadm.AlterClientQuotaEntry{Entity: kadm.ClientQuotaEntity{{Type: "client-id", Name: new(markName)}},
		Ops: []kadm.AlterClientQuotaOp{{Key: "producer_byte_rate", Value: float64(c.marks)}}}
	err := eventually(ctx, func() error {
		altered, err := kadm.NewClient(cl).AlterClientQuotas(ctx, []kadm.AlterClientQuotaEntry{mark})
		if err != nil {
			return err
		}
		return altered[0].Err
	})
	req := kmsg.NewPtrDescribeClientQuotasRequest()
	req.Components = []kmsg.DescribeClientQuotasRequestComponent{{EntityType: "client-id", Match: new(markName)}}
	for _, broker := range cl.SeedBrokers() {
		err = errors.Join(err, eventually(ctx, func() error {
			resp, err := req.RequestWith(ctx, broker)
			if err == nil && (len(resp.Entries) == 0 || resp.Entries[0].Values[0].Value != float64(c.marks)) {
				err = errors.New("a broker is behind the controller")
			}
			return err
		}))
	}
	return err
}

var (
	traceLine  = regexp.MustCompile(`(?m)^\s+at .*\n|^\s*\.\.\. \d+ more\n`)
	identifier = regexp.MustCompile(`\b[A-Za-z0-9_-]{22}\b`)
	moment     = regexp.MustCompile(`\b1[6-9]\d{11}\b`)
	spaces     = regexp.MustCompile(`[ \t]+`)
	wording    = regexp.MustCompile(
		`(?m)(Exception|Error while executing topic command |Could not (?:up|down)grade \S+ to \S+\.)[: ].*$`)
	inSyncList  = regexp.MustCompile(`Isr: [\d,]+`)
	nodeAddress = regexp.MustCompile(`127\.0\.0\.1[: ]+\d+`)
)

// normalize removes ports, random IDs and timestamps from a tool's output.
func (c *threeNodes) normalize(text string) string {
	text = traceLine.ReplaceAllString(text+"\n", "")
	text = strings.ReplaceAll(text, sameClusterID, "CLUSTER")
	for i, n := range c.nodes {
		text = strings.ReplaceAll(text, n.Data(), fmt.Sprintf("DIR-%d", i+1))
	}
	text = nodeAddress.ReplaceAllStringFunc(text, func(found string) string {
		port := found[strings.LastIndexAny(found, ": ")+1:]
		for i, n := range c.nodes {
			switch {
			case strings.HasSuffix(n.Addr(), ":"+port):
				return fmt.Sprintf("BROKER-%d", i+1)
			case strings.HasSuffix(n.ControllerAddr(), ":"+port):
				return fmt.Sprintf("CONTROLLER-%d", i+1)
			}
		}
		return found
	})
	// Compare error types, not their messages.
	text = wording.ReplaceAllString(text, "$1")
	text = inSyncList.ReplaceAllStringFunc(text, func(found string) string {
		ids := strings.Split(strings.TrimPrefix(found, "Isr: "), ",")
		slices.Sort(ids)
		return "Isr: " + strings.Join(ids, ",")
	})
	text = identifier.ReplaceAllString(text, "ID")
	text = moment.ReplaceAllString(text, "TIME")
	return strings.TrimSpace(spaces.ReplaceAllString(text, " "))
}

// toolStep is one command. BOOTSTRAP, CONTROLLERS and FILE-x in its arguments are replaced per cluster.
type toolStep struct {
	name, tool, args string
	// ignore removes expected differences from both outputs.
	ignore func(string) string
	fails  bool // a nonzero exit status is expected
	// wait, if set, reruns the command until its output matches this expression.
	wait string
}

// sortedLines is for lists that have no order.
func sortedLines(text string) string {
	lines := strings.Split(text, "\n")
	slices.Sort(lines)
	return strings.Join(lines, "\n")
}

// only keeps the lines that match.
func only(expression string) func(string) string {
	keep := regexp.MustCompile(expression)
	return func(text string) string {
		return strings.Join(slices.DeleteFunc(strings.Split(text, "\n"), func(line string) bool {
			return !keep.MatchString(line)
		}), "\n")
	}
}

// do runs steps and records their output.
func (c *threeNodes) do(ctx context.Context, files map[string]string, steps []toolStep) error {
	var controllers []string
	for _, n := range c.nodes {
		controllers = append(controllers, n.ControllerAddr())
	}
	cl, err := kgo.NewClient(kgo.SeedBrokers(strings.Split(c.bootstrap(), ",")...))
	if err != nil {
		return err
	}
	defer cl.Close()
	for _, s := range steps {
		if err := c.caughtUp(ctx, cl); err != nil {
			return fmt.Errorf("before %s: %w", s.name, err)
		}
		var args []string
		for word := range strings.FieldsSeq(s.args) {
			word = strings.NewReplacer("BOOTSTRAP", c.bootstrap(), "CONTROLLERS",
				strings.Join(controllers, ",")).Replace(word)
			if path, ok := files[word]; ok {
				word = path
			}
			args = append(args, strings.ReplaceAll(word, "+", " "))
		}
		var out string
		var err error
		run := func() error {
			out, err = c.tools.run(s.tool, args...)
			if s.wait != "" && !regexp.MustCompile(s.wait).MatchString(out) {
				return fmt.Errorf("%s: %v\n%s", s.name, err, out)
			}
			return nil
		}
		limited, cancel := context.WithTimeout(ctx, 40*time.Second)
		late := eventually(limited, run)
		cancel()
		if late != nil {
			return late
		}
		text := c.normalize(out)
		if s.ignore != nil {
			text = s.ignore(text)
		}
		switch {
		case s.fails && err == nil:
			text = "(status 0, although it should fail)\n" + text
		case !s.fails && err != nil:
			text = "(failed, although it should not)\n" + text
		}
		c.output[s.name] = text
	}
	return nil
}

// healthy holds the steps run with all nodes up.
var healthy = []toolStep{
	{
		name: "create", tool: "TopicCommand",
		args: "--bootstrap-server BOOTSTRAP --create --topic a --replica-assignment 1:2:3,2:3:1,3:1:2 --config retention.ms=123456 --config cleanup.policy=compact,delete",
	},
	{
		name: "create-again", tool: "TopicCommand",
		args: "--bootstrap-server BOOTSTRAP --create --topic a --partitions 1", fails: true,
	},
	{
		name: "create-if-not-exists", tool: "TopicCommand",
		args: "--bootstrap-server BOOTSTRAP --create --topic a --partitions 1 --if-not-exists",
	},
	{
		name: "create-too-many-replicas", tool: "TopicCommand",
		args: "--bootstrap-server BOOTSTRAP --create --topic b --partitions 2 --replication-factor 4", fails: true,
	},
	{
		name: "create-unknown-broker", tool: "TopicCommand",
		args: "--bootstrap-server BOOTSTRAP --create --topic b --replica-assignment 1:9", fails: true,
	},
	{
		name: "create-uneven", tool: "TopicCommand",
		args: "--bootstrap-server BOOTSTRAP --create --topic b --replica-assignment 1:2,3", fails: true,
	},
	{
		name: "create-twice-there", tool: "TopicCommand",
		args: "--bootstrap-server BOOTSTRAP --create --topic b --replica-assignment 1:1", fails: true,
	},
	{
		name: "create-bad-name", tool: "TopicCommand",
		args: "--bootstrap-server BOOTSTRAP --create --topic b/c --partitions 1", fails: true,
	},
	{
		name: "create-colliding", tool: "TopicCommand",
		args: "--bootstrap-server BOOTSTRAP --create --topic with.dot --replica-assignment 1:2",
	},
	{
		name: "create-collides", tool: "TopicCommand",
		args: "--bootstrap-server BOOTSTRAP --create --topic with_dot --replica-assignment 1:2", fails: true,
	},
	{
		name: "create-no-partitions", tool: "TopicCommand",
		args: "--bootstrap-server BOOTSTRAP --create --topic b --partitions 0 --replication-factor 1", fails: true,
	},
	{
		name: "create-bad-config", tool: "TopicCommand",
		args: "--bootstrap-server BOOTSTRAP --create --topic b --partitions 1 --config retention.ms=soon", fails: true,
	},
	{
		name: "create-unknown-config", tool: "TopicCommand",
		args: "--bootstrap-server BOOTSTRAP --create --topic b --partitions 1 --config retention=1", fails: true,
	},
	{
		name: "create-min-isr", tool: "TopicCommand",
		args: "--bootstrap-server BOOTSTRAP --create --topic strict --replica-assignment 3:1:2 --config min.insync.replicas=3",
	},
	{
		name: "create-gone-later", tool: "TopicCommand",
		args: "--bootstrap-server BOOTSTRAP --create --topic gone --replica-assignment 2:3,3:2",
	},
	{
		name: "create-orphan", tool: "TopicCommand",
		args: "--bootstrap-server BOOTSTRAP --create --topic orphan --replica-assignment 3",
	},
	{name: "list", tool: "TopicCommand", args: "--bootstrap-server BOOTSTRAP --list"},
	{name: "describe", tool: "TopicCommand", args: "--bootstrap-server BOOTSTRAP --describe --topic a"},
	{
		name: "describe-missing", tool: "TopicCommand", args: "--bootstrap-server BOOTSTRAP --describe --topic missing",
		fails: true,
	},
	{
		name: "describe-overrides", tool: "TopicCommand",
		args: "--bootstrap-server BOOTSTRAP --describe --topics-with-overrides",
	},
	{
		name: "describe-unavailable", tool: "TopicCommand",
		args: "--bootstrap-server BOOTSTRAP --describe --unavailable-partitions",
	},
	{
		name: "fewer-partitions", tool: "TopicCommand",
		args: "--bootstrap-server BOOTSTRAP --alter --topic a --partitions 2", fails: true,
	},
	{
		name: "as-many-partitions", tool: "TopicCommand",
		args: "--bootstrap-server BOOTSTRAP --alter --topic a --partitions 3", fails: true,
	},
	{
		name: "more-partitions", tool: "TopicCommand",
		args: "--bootstrap-server BOOTSTRAP --alter --topic a --partitions 4 --replica-assignment 1:2:3,2:3:1,3:1:2,1:3:2",
	},
	{
		name: "describe-more", tool: "TopicCommand", args: "--bootstrap-server BOOTSTRAP --describe --topic a",
		wait: `Partition: 3`,
	},
	{name: "delete", tool: "TopicCommand", args: "--bootstrap-server BOOTSTRAP --delete --topic with.dot"},
	{
		name: "delete-missing", tool: "TopicCommand", args: "--bootstrap-server BOOTSTRAP --delete --topic missing",
		fails: true,
	},

	{name: "config-describe", tool: "ConfigCommand", args: "--bootstrap-server BOOTSTRAP --describe --topic a"},
	{
		name: "config-alter", tool: "ConfigCommand",
		args: "--bootstrap-server BOOTSTRAP --alter --topic a --add-config max.message.bytes=1234567,segment.bytes=1048576 --delete-config retention.ms",
	},
	{
		name: "config-altered", tool: "ConfigCommand", args: "--bootstrap-server BOOTSTRAP --describe --topic a",
		wait: `max\.message\.bytes`,
	},
	{
		name: "config-bad", tool: "ConfigCommand",
		args: "--bootstrap-server BOOTSTRAP --alter --topic a --add-config cleanup.policy=burn", fails: true,
	},
	{
		name: "config-unknown", tool: "ConfigCommand",
		args: "--bootstrap-server BOOTSTRAP --alter --topic a --add-config retention=1", fails: true,
	},
	{
		name: "config-delete-unset", tool: "ConfigCommand",
		args: "--bootstrap-server BOOTSTRAP --alter --topic a --delete-config flush.ms",
	},
	{
		name: "config-missing-topic", tool: "ConfigCommand",
		args: "--bootstrap-server BOOTSTRAP --describe --topic missing",
	},
	{
		name: "config-alter-missing", tool: "ConfigCommand",
		args: "--bootstrap-server BOOTSTRAP --alter --topic missing --add-config flush.ms=1", fails: true,
	},
	{
		name: "config-broker-alter", tool: "ConfigCommand",
		args: "--bootstrap-server BOOTSTRAP --alter --broker 2 --add-config max.connections=1000",
	},
	{
		name: "config-broker", tool: "ConfigCommand", args: "--bootstrap-server BOOTSTRAP --describe --broker 2",
		wait: `max\.connections=1000 sensitive`,
	},
	{name: "config-other-broker", tool: "ConfigCommand", args: "--bootstrap-server BOOTSTRAP --describe --broker 3"},
	{
		name: "config-defaults-alter", tool: "ConfigCommand",
		args: "--bootstrap-server BOOTSTRAP --alter --broker-defaults --add-config message.max.bytes=2000000",
	},
	{
		name: "config-defaults", tool: "ConfigCommand",
		args: "--bootstrap-server BOOTSTRAP --describe --broker-defaults", wait: `message\.max\.bytes`,
	},
	{
		name: "config-read-only", tool: "ConfigCommand",
		args: "--bootstrap-server BOOTSTRAP --alter --broker 2 --add-config node.id=7", fails: true,
	},
	{
		name: "config-unknown-broker", tool: "ConfigCommand",
		args: "--bootstrap-server BOOTSTRAP --alter --broker 9 --add-config max.connections=1000", fails: true,
	},
	{
		name: "config-broker-delete", tool: "ConfigCommand",
		args: "--bootstrap-server BOOTSTRAP --alter --broker 2 --delete-config max.connections",
	},
	{
		name: "quota-user", tool: "ConfigCommand",
		args: "--bootstrap-server BOOTSTRAP --alter --user ursula --add-config producer_byte_rate=123456,consumer_byte_rate=77",
	},
	{
		name: "quota-user-client", tool: "ConfigCommand",
		args: "--bootstrap-server BOOTSTRAP --alter --user ursula --client crawler --add-config request_percentage=25",
	},
	{
		name: "quota-users", tool: "ConfigCommand",
		args: "--bootstrap-server BOOTSTRAP --describe --user ursula --client crawler",
	},
	{
		name: "quota-bad", tool: "ConfigCommand",
		args: "--bootstrap-server BOOTSTRAP --alter --user ursula --add-config producer_byte_rate=-5", fails: true,
	},
	{
		name: "quota-delete", tool: "ConfigCommand",
		args: "--bootstrap-server BOOTSTRAP --alter --user ursula --delete-config consumer_byte_rate",
	},

	{
		name: "elect-elected", tool: "LeaderElectionCommand",
		args: "--bootstrap-server BOOTSTRAP --election-type preferred --topic a --partition 0",
	},
	{
		name: "elect-unclean-healthy", tool: "LeaderElectionCommand",
		args: "--bootstrap-server BOOTSTRAP --election-type unclean --topic a --partition 1",
	},
	{
		name: "elect-all", tool: "LeaderElectionCommand",
		args: "--bootstrap-server BOOTSTRAP --election-type preferred --all-topic-partitions", ignore: sortedLines,
	},
	{
		name: "elect-missing", tool: "LeaderElectionCommand",
		args: "--bootstrap-server BOOTSTRAP --election-type preferred --topic missing --partition 0", fails: true,
	},
	{
		name: "elect-missing-partition", tool: "LeaderElectionCommand",
		args: "--bootstrap-server BOOTSTRAP --election-type preferred --topic a --partition 17", fails: true,
	},
	{
		name: "elect-file", tool: "LeaderElectionCommand",
		args: "--bootstrap-server BOOTSTRAP --election-type preferred --path-to-json-file ELECT",
	},

	// Kafka has more features than Stele serves, and the epoch is an offset of the metadata log.
	{name: "features", tool: "FeatureCommand", args: "--bootstrap-server BOOTSTRAP describe",
		ignore: func(text string) string {
			return regexp.MustCompile(`Epoch: \d+`).ReplaceAllString(only(`metadata|kraft`)(text), "Epoch: N")
		}},
	{name: "features-at-controllers", tool: "FeatureCommand", args: "--bootstrap-controller CONTROLLERS describe",
		ignore: func(text string) string {
			return regexp.MustCompile(`Epoch: \d+`).ReplaceAllString(only(`metadata|kraft`)(text), "Epoch: N")
		}},
	{
		name: "features-same", tool: "FeatureCommand",
		args: "--bootstrap-server BOOTSTRAP upgrade --feature metadata.version=33",
	},
	{
		name: "features-downgrade", tool: "FeatureCommand",
		args: "--bootstrap-server BOOTSTRAP downgrade --feature metadata.version=20", fails: true,
	},
	{
		name: "features-unknown", tool: "FeatureCommand",
		args: "--bootstrap-server BOOTSTRAP upgrade --feature no.such.version=1", fails: true,
	},
	{
		name: "features-future", tool: "FeatureCommand", args: "--bootstrap-server BOOTSTRAP upgrade --metadata 5.9",
		fails: true, ignore: only(`5\.9`),
	},
	{
		name: "features-dry-run", tool: "FeatureCommand",
		args: "--bootstrap-server BOOTSTRAP upgrade --feature metadata.version=33 --dry-run",
	},

	// The leader, epoch and offsets differ between clusters, and Kafka's static voters have no directory IDs.
	{
		name: "quorum-status", tool: "MetadataQuorumCommand", args: "--bootstrap-server BOOTSTRAP describe --status",
		wait: `MaxFollowerLag:\s+0`, ignore: quorumText,
	},
	{
		name: "quorum-status-at-controllers", tool: "MetadataQuorumCommand",
		args: "--bootstrap-controller CONTROLLERS describe --status", wait: `MaxFollowerLag:\s+0`, ignore: quorumText,
	},
	{name: "quorum-replication", tool: "MetadataQuorumCommand",
		args: "--bootstrap-server BOOTSTRAP describe --replication", wait: `(?s)Follower.*Follower`,
		ignore: func(text string) string {
			return sortedLines(regexp.MustCompile(`(?m)^\d ID \d+ \d+ (\S+ \S+ \S+) ?$`).ReplaceAllString(text, "$1"))
		}},

	{name: "cluster-id", tool: "ClusterTool", args: "cluster-id --bootstrap-server BOOTSTRAP"},
	{name: "endpoints", tool: "ClusterTool", args: "list-endpoints --bootstrap-server BOOTSTRAP"},
	{name: "endpoints-of-controllers", tool: "ClusterTool", args: "list-endpoints --bootstrap-controller CONTROLLERS"},
	{
		name: "endpoints-fenced-at-controllers", tool: "ClusterTool",
		args: "list-endpoints --include-fenced-brokers --bootstrap-controller CONTROLLERS", fails: true,
	},
	{
		name: "unregister-unknown", tool: "ClusterTool", args: "unregister --id 9 --bootstrap-server BOOTSTRAP",
		fails: true,
	},

	{name: "reassign", tool: "ReassignPartitionsCommand",
		args: "--bootstrap-server BOOTSTRAP --reassignment-json-file PLAN --execute", ignore: func(text string) string {
			// The previous assignment is printed in no fixed order.
			return only(`Successfully|Current`)(text)
		}},
	{
		name: "reassign-done", tool: "ReassignPartitionsCommand", args: "--bootstrap-server BOOTSTRAP --list",
		wait: `No partition reassignments`,
	},
	{
		name: "reassign-verify", tool: "ReassignPartitionsCommand",
		args:   "--bootstrap-server BOOTSTRAP --reassignment-json-file PLAN --verify",
		wait:   `(?s)gone-0 is completed.*gone-1 is completed|gone-1 is completed.*gone-0 is completed`,
		ignore: sortedLines,
	},
	{
		name: "reassign-bad", tool: "ReassignPartitionsCommand",
		args: "--bootstrap-server BOOTSTRAP --reassignment-json-file BADPLAN --execute", fails: true,
	},
	{
		name: "reassign-cancel", tool: "ReassignPartitionsCommand",
		args: "--bootstrap-server BOOTSTRAP --reassignment-json-file PLAN --cancel", ignore: sortedLines,
	},
	{name: "describe-reassigned", tool: "TopicCommand", args: "--bootstrap-server BOOTSTRAP --describe --topic gone"},
}

// throttled moves real data, under a throttle that keeps the move from ending until it is raised.
var throttled = []toolStep{
	// With the cluster's min.insync.replicas of 2 Kafka would keep the removed replica eligible
	// (docs/reference/differences.md).
	{
		name: "heavy-create", tool: "TopicCommand",
		args: "--bootstrap-server BOOTSTRAP --create --topic heavy --replica-assignment 1 --config min.insync.replicas=1",
	},
	{name: "heavy-fill", tool: "ProducerPerformance",
		args:   "--bootstrap-server BOOTSTRAP --topic heavy --num-records 300 --record-size 100000 --throughput -1 --command-property acks=1",
		ignore: only(`Exception`)},
	// The proposal is random unless there is only one candidate broker.
	{
		name: "heavy-generate", tool: "ReassignPartitionsCommand",
		args: "--bootstrap-server BOOTSTRAP --generate --topics-to-move-json-file TOPICS --broker-list 2",
	},
	{name: "heavy-not-begun", tool: "ReassignPartitionsCommand", args: heavyPlan + "--verify --preserve-throttles"},
	{name: "heavy-fixed-factor", tool: "ReassignPartitionsCommand",
		args:  "--bootstrap-server BOOTSTRAP --reassignment-json-file WIDER --execute --disallow-replication-factor-change",
		fails: true, ignore: func(text string) string {
			return regexp.MustCompile(`(?m)^(heavy-0):.*`).ReplaceAllString(text, "$1")
		}},
	{name: "heavy-execute", tool: "ReassignPartitionsCommand", args: heavyPlan + "--execute --throttle 1000"},
	{
		name: "heavy-list", tool: "ReassignPartitionsCommand", args: "--bootstrap-server BOOTSTRAP --list",
		wait: `adding: 2`,
	},
	{name: "heavy-in-progress", tool: "ReassignPartitionsCommand", args: heavyPlan + "--verify"},
	{
		name: "heavy-describe", tool: "TopicCommand", args: "--bootstrap-server BOOTSTRAP --describe --topic heavy",
		ignore: only(`Partition: `),
	},
	{
		name: "heavy-throttled-replicas", tool: "ConfigCommand",
		args: "--bootstrap-server BOOTSTRAP --describe --topic heavy", ignore: sortedLines,
	},
	{
		name: "heavy-throttled-rates", tool: "ConfigCommand",
		args: "--bootstrap-server BOOTSTRAP --describe --broker 2", wait: `throttled\.rate`, ignore: sortedLines,
	},
	{name: "heavy-execute-twice", tool: "ReassignPartitionsCommand", args: heavyPlan + "--execute", fails: true},
	{name: "heavy-cancel", tool: "ReassignPartitionsCommand", args: heavyPlan + "--cancel"},
	{name: "heavy-cancelled", tool: "TopicCommand", args: "--bootstrap-server BOOTSTRAP --describe --topic heavy"},
	{name: "heavy-execute-again", tool: "ReassignPartitionsCommand", args: heavyPlan + "--execute --throttle 1000"},
	{
		name: "heavy-faster", tool: "ConfigCommand",
		args: "--bootstrap-server BOOTSTRAP --alter --topic heavy --delete-config leader.replication.throttled.replicas,follower.replication.throttled.replicas",
	},
	{
		name: "heavy-done", tool: "ReassignPartitionsCommand", args: "--bootstrap-server BOOTSTRAP --list",
		wait: `No partition reassignments`,
	},
	{name: "heavy-verify", tool: "ReassignPartitionsCommand", args: heavyPlan + "--verify"},
	{name: "heavy-moved", tool: "TopicCommand", args: "--bootstrap-server BOOTSTRAP --describe --topic heavy"},
	{
		name: "heavy-offsets", tool: "GetOffsetShell", args: "--bootstrap-server BOOTSTRAP --topic heavy",
		wait: `heavy:0:300`,
	},
}

const heavyPlan = "--bootstrap-server BOOTSTRAP --reassignment-json-file HEAVY "

// quorumText reduces the quorum status to its field names, voters and observers.
func quorumText(text string) string {
	text = regexp.MustCompile(`"directoryId": "ID",? ?`).ReplaceAllString(text, "")
	text = regexp.MustCompile(`(LeaderId|LeaderEpoch|HighWatermark|MaxFollowerLagTimeMs): -?\d+`).ReplaceAllString(text,
		"$1: N")
	return strings.ReplaceAll(text, ", }", "}")
}

// degraded holds the steps run while node 3 is down and fenced.
var degraded = []toolStep{
	{name: "dead-endpoints", tool: "ClusterTool", args: "list-endpoints --bootstrap-server BOOTSTRAP"},
	{
		name: "dead-endpoints-fenced", tool: "ClusterTool",
		args: "list-endpoints --include-fenced-brokers --bootstrap-server BOOTSTRAP", wait: ` fenced`,
	},
	{name: "dead-describe", tool: "TopicCommand", args: "--bootstrap-server BOOTSTRAP --describe --topic a"},
	{
		name: "dead-under-replicated", tool: "TopicCommand",
		args: "--bootstrap-server BOOTSTRAP --describe --under-replicated-partitions --exclude-internal",
	},
	{
		name: "dead-at-min-isr", tool: "TopicCommand",
		args: "--bootstrap-server BOOTSTRAP --describe --at-min-isr-partitions --exclude-internal",
	},
	{
		name: "dead-under-min-isr", tool: "TopicCommand",
		args: "--bootstrap-server BOOTSTRAP --describe --under-min-isr-partitions --exclude-internal",
	},
	{
		name: "dead-elect", tool: "LeaderElectionCommand",
		args: "--bootstrap-server BOOTSTRAP --election-type preferred --topic a --partition 2", fails: true,
	},
	{
		name: "dead-create", tool: "TopicCommand",
		args: "--bootstrap-server BOOTSTRAP --create --topic meanwhile --replica-assignment 3:1:2",
	},
	{
		name: "dead-create-alone", tool: "TopicCommand",
		args: "--bootstrap-server BOOTSTRAP --create --topic alone --replica-assignment 3", fails: true,
	},
	{
		name: "dead-create-placed", tool: "TopicCommand",
		args: "--bootstrap-server BOOTSTRAP --create --topic placed --partitions 1 --replication-factor 4", fails: true,
	},
	{
		name: "dead-described", tool: "TopicCommand", args: "--bootstrap-server BOOTSTRAP --describe --topic meanwhile",
		wait: `Partition: 0`,
	},
	{name: "dead-delete", tool: "TopicCommand", args: "--bootstrap-server BOOTSTRAP --delete --topic gone"},
	{
		name: "dead-list", tool: "TopicCommand", args: "--bootstrap-server BOOTSTRAP --list",
		wait: `(?s)\A[^g]*meanwhile[^g]*\z`,
	},
	{name: "dead-quorum", tool: "MetadataQuorumCommand", args: "--bootstrap-server BOOTSTRAP describe --status",
		ignore: func(text string) string {
			return regexp.MustCompile(`MaxFollowerLag: \d+`).ReplaceAllString(quorumText(text), "MaxFollowerLag: N")
		}},
}

// healed holds the steps run after node 3 returns.
var healed = []toolStep{
	{name: "back-describe", tool: "TopicCommand", args: "--bootstrap-server BOOTSTRAP --describe --topic a"},
	{
		name: "back-under-replicated", tool: "TopicCommand",
		args: "--bootstrap-server BOOTSTRAP --describe --under-replicated-partitions",
	},
	{
		name: "back-elect", tool: "LeaderElectionCommand",
		args: "--bootstrap-server BOOTSTRAP --election-type preferred --topic a --partition 2",
	},
	{
		name: "back-elected", tool: "TopicCommand", args: "--bootstrap-server BOOTSTRAP --describe --topic a",
		wait: `Partition: 2\s+Leader: 3`,
	},
	{name: "back-endpoints", tool: "ClusterTool", args: "list-endpoints --bootstrap-server BOOTSTRAP"},
}

// TestToolsMatchKafka runs the same Kafka tool commands against Stele and Kafka clusters, through a node failure and
// recovery. Output and metadata logs must match except for random and measured values.
func TestToolsMatchKafka(t *testing.T) {
	if onKafka() {
		t.Skip("both clusters are there anyway")
	}
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Minute)
	defer cancel()
	if _, err := harness.Binary(); err != nil {
		t.Fatal(err)
	}
	files := map[string]string{}
	for name, text := range map[string]string{
		"PLAN":    `{"version":1,"partitions":[{"topic":"gone","partition":0,"replicas":[1,2]},{"topic":"gone","partition":1,"replicas":[3,1,2]}]}`,
		"BADPLAN": `{"version":1,"partitions":[{"topic":"gone","partition":0,"replicas":[1,9]}]}`,
		// As `stele partition reassign plan` saves it, with two fields that Kafka's tool does not know.
		"HEAVY":  `{"version":1,"throttle":1000,"partitions":[{"topic":"heavy","partition":0,"before":[1],"replicas":[2]}]}`,
		"WIDER":  `{"version":1,"partitions":[{"topic":"heavy","partition":0,"replicas":[1,2]}]}`,
		"TOPICS": `{"version":1,"topics":[{"topic":"heavy"}]}`,
		"ELECT":  `{"partitions":[{"topic":"a","partition":0},{"topic":"a","partition":1}]}`,
	} {
		files[name] = filepath.Join(t.TempDir(), name)
		if err := os.WriteFile(files[name], []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	output, err := runOnBoth(ctx, t, files)
	if err != nil {
		t.Error(err)
		results.add("kafka-tools", "same-meaning", false)
		return
	}
	for _, name := range slices.Sorted(maps.Keys(output[1])) {
		stele, kafka := output[0][name], output[1][name]
		results.add("kafka-tools", "same-"+name, stele == kafka)
		if strings.HasPrefix(kafka, "(") {
			t.Errorf("%s: Apache Kafka itself: %s", name, kafka)
		}
		if stele != kafka {
			t.Errorf("%s:\n--- Apache Kafka\n%s\n--- Stele\n%s", name, kafka, stele)
		}
	}
	if steps := len(slices.Concat(healthy, throttled, degraded, healed)); len(output[1]) <= steps {
		t.Errorf("%d outputs of %d steps and the metadata log", len(output[1]), steps)
	}
	t.Logf("%d outputs compared", len(output[1]))
}

// runOnBoth runs all steps on a Stele and a Kafka cluster in parallel and returns both outputs.
func runOnBoth(ctx context.Context, t *testing.T, files map[string]string) (output [2]map[string]string, err error) {
	var clusters [2]*threeNodes
	var errs [2]error
	var both sync.WaitGroup
	for i, kind := range []string{"Stele", "Apache Kafka"} {
		c, err := newThreeNodes(ctx, t, i == 1)
		if err != nil {
			t.Fatal(err)
		}
		clusters[i] = c
		both.Go(func() {
			if err := c.runAll(ctx, files); err != nil {
				errs[i] = fmt.Errorf("three nodes of %s: %w", kind, err)
			}
		})
	}
	both.Wait()
	return [2]map[string]string{clusters[0].output, clusters[1].output}, errors.Join(errs[:]...)
}

// runAll starts the cluster, runs all steps and kills it.
func (c *threeNodes) runAll(ctx context.Context, files map[string]string) error {
	start := func(_ int, n target) error {
		limited, cancel := context.WithTimeout(ctx, 3*time.Minute)
		defer cancel()
		return n.Start(limited)
	}
	if err := c.each(start); err != nil {
		return err
	}
	if err := c.do(ctx, files, slices.Concat(healthy, throttled)); err != nil {
		return err
	}
	c.nodes[2].Kill()
	if err := c.settled(ctx, "a", 1, 2); err != nil {
		return err
	}
	if err := c.do(ctx, files, degraded); err != nil {
		return err
	}
	if err := c.leaderless(ctx); err != nil {
		return err
	}
	if err := start(2, c.nodes[2]); err != nil {
		return err
	}
	for _, topic := range []string{"a", "strict", "meanwhile"} {
		if err := c.settled(ctx, topic, 1, 2, 3); err != nil {
			return err
		}
	}
	if err := c.do(ctx, files, healed); err != nil {
		return err
	}
	// Kill the nodes: in a clean shutdown the last Kafka node would wait minutes for a quorum.
	for _, n := range c.nodes {
		n.Kill()
	}
	return c.dump()
}

// leaderless records node 1's responses to consumer fetches of a leaderless partition: an error in versions
// before KIP-392, and its local data since.
func (c *threeNodes) leaderless(ctx context.Context) error {
	admin, err := kadm.NewOptClient(kgo.SeedBrokers(c.nodes[0].Addr()))
	if err != nil {
		return err
	}
	defer admin.Close()
	if _, err := admin.AlterPartitionAssignments(ctx,
		kadm.AlterPartitionAssignmentsReq{"orphan": {0: {3, 1}}}); err != nil {
		return err
	}
	conn, err := rpc.Dial(ctx, new(net.Dialer).DialContext, c.nodes[0].Addr(), rpc.DialOptions{})
	if err != nil {
		return err
	}
	defer conn.Close()
	fetch := func(version int16) error {
		req := kmsg.NewPtrFetchRequest()
		req.Topics = []kmsg.FetchRequestTopic{
			{Topic: "orphan", Partitions: []kmsg.FetchRequestTopicPartition{kmsg.NewFetchRequestTopicPartition()}},
		}
		resp, err := conn.RequestVersion(ctx, req, version)
		if err != nil {
			return err
		}
		return kerr.ErrorForCode(resp.(*kmsg.FetchResponse).Topics[0].Partitions[0].ErrorCode)
	}
	limited, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	if err := eventually(limited, func() error { return fetch(11) }); err != nil {
		return fmt.Errorf("a fetch from a replica without a leader: %w", err)
	}
	c.output["leaderless-fetch-v10"] = fmt.Sprint(fetch(10))
	_, err = admin.DeleteTopic(ctx, "orphan")
	return err
}

// dump records the topic, partition, config and quota records in the first node's metadata log.
func (c *threeNodes) dump() error {
	found, err := filepath.Glob(filepath.Join(c.nodes[0].Data(), "__cluster_metadata-0", "*.log"))
	if err != nil {
		return err
	}
	out, err := c.tools.run("DumpLogSegments", "--cluster-metadata-decoder", "--files", strings.Join(found, ","))
	if err != nil {
		return err
	}
	kinds := map[string][]string{}
	record := regexp.MustCompile(`\{"type":"([A-Z_]+)","version":(\d+),.*`)
	for line := range strings.Lines(out) {
		match := record.FindStringSubmatch(strings.TrimSpace(line))
		if match == nil || strings.Contains(line, "__consumer_offsets") || strings.Contains(line, markName) {
			continue
		}
		kinds[match[1]] = append(kinds[match[1]], c.normalize(match[0]))
	}
	for _, kind := range []string{
		"TOPIC_RECORD", "PARTITION_RECORD", "CONFIG_RECORD", "CLIENT_QUOTA_RECORD", "REMOVE_TOPIC_RECORD",
	} {
		slices.Sort(kinds[kind]) // the records of one request have no order
		c.output["dump-"+kind] = strings.Join(kinds[kind], "\n")
	}
	// The number of these records depends on timing.
	for _, kind := range []string{
		"REGISTER_BROKER_RECORD", "REGISTER_CONTROLLER_RECORD", "FEATURE_LEVEL_RECORD", "PARTITION_CHANGE_RECORD",
	} {
		versions := map[string]bool{}
		for _, text := range kinds[kind] {
			versions[text[:strings.Index(text, `,"data"`)]] = true
		}
		c.output["dump-"+kind] = strings.Join(slices.Sorted(maps.Keys(versions)), "\n")
	}
	return nil
}

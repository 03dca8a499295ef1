//go:build interop

package interop

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/test/harness/reference"
)

// coordinatorSteps returns the commands run after stageGroups and stageTransactions. Their output rows are unordered.
func coordinatorSteps() []toolStep {
	age := regexp.MustCompile(`TIME \d+ (t-|None)|TIME \d+ ?$`) // milliseconds since a transaction began
	step := func(tool, args string) toolStep {
		return toolStep{name: tool + " " + args, tool: tool, args: "--bootstrap-server BOOTSTRAP " + args,
			ignore: func(text string) string {
				if strings.HasPrefix(args, "describe ") {
					text = age.ReplaceAllString(text, "TIME AGE $1")
				}
				return sortedLines(strings.ReplaceAll(text, " \n", "\n"))
			}}
	}
	groups := func(args string) toolStep { return step("ConsumerGroupCommand", args) }
	txns := func(args string) toolStep { return step("TransactionsCommand", args) }
	failing := func(s toolStep) toolStep { s.fails = true; return s }
	return []toolStep{
		groups("--list"), groups("--list --state --type"), groups("--list --state Reconciling"),
		groups("--list --type consumer"), groups("--list --type classic"),
		groups("--describe --group stable"), groups("--describe --group stable --verbose"),
		groups("--describe --group stable --members --verbose"),
		groups("--describe --group moving --members --verbose"), groups("--describe --group moving --offsets"),
		groups("--describe --group empty"),
		groups("--describe --group static --members --verbose"), groups("--describe --all-groups --state --verbose"),
		groups("--describe --group missing"),
		groups("--reset-offsets --group stable --topic t --to-earliest --execute"),
		groups("--reset-offsets --group empty --topic t --to-latest --execute"),
		groups("--describe --group empty --offsets"), groups("--delete-offsets --group stable --topic t"),
		groups("--delete-offsets --group empty --topic t:0"),
		groups("--delete --group stable"), groups("--delete --group empty"), groups("--list --state"),

		txns("list"), txns("list --duration-filter 3600000"), txns("list --transactional-id-pattern .*ted"),
		failing(txns("list --transactional-id-pattern [")),
		txns("describe --transactional-id open"), txns("describe --transactional-id committed"),
		txns("describe --transactional-id aborted"),
		txns("describe --transactional-id idle"), failing(txns("describe --transactional-id missing")),
		txns("describe-producers --topic t --partition 0"),
		txns("find-hanging --broker-id 1 --max-transaction-timeout 0"),
		failing(txns("abort --topic t --partition 0 --start-offset 99")),
		txns("abort --topic t --partition 0 --start-offset 4"),
		txns("describe-producers --broker-id 1 --topic t --partition 0"),
		txns("forceTerminateTransaction --transactionalId open"),
		txns("list --transactional-id-pattern open"),
	}
}

// stageTransactions creates transactional IDs named after their states.
func stageTransactions(ctx context.Context, t *testing.T, addr string) error {
	for _, id := range []string{"idle", "committed", "aborted", "open"} {
		cl, err := kgo.NewClient(kgo.SeedBrokers(addr), kgo.TransactionalID(id), kgo.TransactionTimeout(10*time.Minute),
			kgo.RecordPartitioner(kgo.ManualPartitioner()))
		if err != nil {
			return err
		}
		t.Cleanup(cl.Close)
		if _, _, err = cl.ProducerID(ctx); id != "idle" {
			err = errors.Join(err, cl.BeginTransaction(), cl.ProduceSync(ctx, &kgo.Record{Topic: "t"}).FirstErr())
		}
		if err == nil && (id == "committed" || id == "aborted") {
			err = errors.Join(cl.EndTransaction(ctx, id == "committed"), eventually(ctx, func() error {
				described, err := kadm.NewClient(cl).DescribeTransactions(ctx, id)
				if !strings.HasPrefix(described[id].State, "Complete") {
					return errors.Join(err, errors.New("its marker is not written"))
				}
				return nil
			}))
		}
		if err != nil {
			return fmt.Errorf("%s: %w", id, err)
		}
	}
	return nil
}

// stageGroups creates KIP-848 groups named after their states. It uses raw requests so that the states do not advance.
func stageGroups(ctx context.Context, addr string) error {
	cl, err := kgo.NewClient(kgo.SeedBrokers(addr))
	if err != nil {
		return err
	}
	defer cl.Close()
	for _, group := range []string{"simple", "stable", "empty"} {
		offsets := kadm.Offsets{"t": {0: {Topic: "t", At: 1}}}
		if err := eventually(ctx, func() error {
			return kadm.NewClient(cl).CommitAllOffsets(ctx, group, offsets)
		}); err != nil {
			return err
		}
	}
	for _, b := range []struct {
		group, member string
		epoch         int32
	}{
		{"stable", "a", 0}, {"moving", "a", 0}, {"moving", "b", 0}, {"moving", "a", 2}, {"empty", "a", 0},
		{"empty", "a", -1}, {"static", "a", 0}, {"static", "a", -2},
	} {
		req := &kmsg.ConsumerGroupHeartbeatRequest{
			Group: b.group, MemberID: b.member, MemberEpoch: b.epoch, RebalanceTimeoutMillis: 600000,
			SubscribedTopicNames: []string{"t"}, ServerAssignor: new("range"),
		}
		if b.epoch == 0 {
			req.Topics = []kmsg.ConsumerGroupHeartbeatRequestTopic{}
		}
		if b.group == "static" {
			req.InstanceID = new("instance")
		}
		resp, err := req.RequestWith(ctx, cl)
		if err == nil {
			err = kerr.ErrorForCode(resp.ErrorCode)
		}
		if err != nil {
			return fmt.Errorf("%v: %w", b, err)
		}
	}
	return nil
}

// TestCoordinatorToolsMatchKafka: ConsumerGroupCommand and TransactionsCommand behave the same on Stele and Kafka for
// KIP-848 groups and transactions in each state.
func TestCoordinatorToolsMatchKafka(t *testing.T) {
	settings := []string{
		"offsets.topic.num.partitions=1", "transaction.state.log.num.partitions=1",
		"group.consumer.assignment.interval.ms=0", "group.consumer.assignor.offload.enable=false",
		"group.consumer.max.session.timeout.ms=600000", "group.consumer.session.timeout.ms=600000",
	}
	ours, tools, steps := newTarget(t, settings...), newToolbox(t), coordinatorSteps()
	ctx, cancel := context.WithTimeout(t.Context(), 8*time.Minute)
	defer cancel()
	kafka, err := reference.NewNode(ctx, filepath.Join(t.TempDir(), "kafka"), "", settings...)
	if err == nil {
		t.Cleanup(kafka.Kill)
		err = kafka.Start(ctx)
	}
	if err != nil {
		t.Fatal(err)
	}
	say := func(n target) map[string]string {
		c := &threeNodes{nodes: [3]target{n, n, n}, tools: tools, output: map[string]string{}} // a single node
		if err := errors.Join(createTopic(ctx, n.Addr(), "t", 4, nil), stageTransactions(ctx, t, n.Addr()),
			stageGroups(ctx, n.Addr()), c.do(ctx, nil, steps)); err != nil {
			t.Fatalf("%T: %v", n, err)
		}
		return c.output
	}
	got, want := say(ours), say(kafka)
	for _, s := range steps {
		// "(" marks an unexpected exit status
		same := got[s.name] == want[s.name] && !strings.HasPrefix(want[s.name], "(")
		if results.add("kafka-tools", "same-"+s.name, same); !same {
			t.Errorf("%s:\n--- Apache Kafka\n%s\n--- Stele\n%s", s.name, want[s.name], got[s.name])
		}
	}
	t.Logf("%d outputs compared", len(steps))
}

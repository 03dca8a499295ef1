package doctor

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/diagnosis/rules"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/pki"
)

// assign moves all partitions of a topic to the given replicas.
func (c *cluster) assign(topic string, partitions int, replicas string) {
	var moves []string
	for p := range partitions {
		moves = append(moves, fmt.Sprintf(`{"topic":%q,"partition":%d,"replicas":[%s]}`, topic, p, replicas))
	}
	c.sh(`echo '{"version":1,"partitions":[` + strings.Join(moves, ",") + `]}' > moves.json
stele partition reassign plan --reassignment-json-file moves.json --save plan.json
stele partition reassign execute plan.json`)
}

func TestOutages(t *testing.T) {
	c := newCluster(t, 3, withACLs("balancer.mode=off")...) // the balancer could move the bystander
	c.addBystanders()
	c.sh("stele topic create safe --replication-factor 3 --config min.insync.replicas=2")
	c.sh("stele doctor --can-stop 2 --wait 1m")
	c.sh("stele topic create single --partitions 3 --replication-factor 1")
	c.sh("stele topic create strict --replication-factor 3 --config min.insync.replicas=3")
	c.prints("stele doctor --can-stop 2", "1 partition would have no leader", "strict: partition 0")

	c.nodes[1].Shutdown(c.t)
	c.finds("broker-down leaderless under-min-isr under-replicated", "broker 2 is down", "2 of 3 voting controllers",
		"1 partition has no leader because broker 2 is down", "single: partition", "strict: partition 0")
	c.prints("stele doctor --can-stop 3", "the quorum would have no majority", "safe: partition 0")
	c.prints("stele topic describe --unavailable-partitions", "single  id", "ELR")
	c.prints("stele topic describe --under-min-isr-partitions -o json | tr -d ' \n'", `"strict"`, `"elr":[2]`)
	c.prints("stele cluster describe", "without leader: single-")
	c.prints("stele events --warnings", "partition has no leader; cause: broker 2")
	c.serves("/metrics", "\nstele_offline_partitions 1\n")

	c.nodes[2].Kill()
	c.prints("stele doctor | head -5", "[no-controller]", "node 3 at")
	c.serves("/", `data-check="no-controller"`)
	c.start(2)
	c.start(3)
	c.finds("min-isr-too-high", "topic strict has min.insync.replicas=3 and only 3 replicas")
	c.repairs(fix{rule: "minISRFinding", check: rules.MinISRTooHigh, command: "config set"})
}

func TestDoctorQuotesTheErrorWithWhichABrokerExited(t *testing.T) {
	c := newCluster(t, 3, "log.initial.task.delay.ms=1")
	c.must(os.RemoveAll(c.nodes[2].Dir))
	c.prints("stele doctor", "broker 3 is down", "ago with an error: ", c.nodes[2].Dir)
}

// The first bootstrap server hangs. It would never respond, so a result proves that doctor does not wait for it.
func TestHungBroker(t *testing.T) {
	c := newCluster(t, 3, "broker.session.timeout.ms=600000")
	c.must(c.nodes[0].Cmd.Process.Signal(syscall.SIGSTOP))
	c.prints("stele doctor", "broker 1 does not respond", "not checked: disks")
}

func TestLayout(t *testing.T) {
	c := newCluster(t, 3, withACLs("balancer.mode=off")...) // doctor advises no repair while the balancer has moves to make
	c.addBystanders()
	c.sh("stele topic create wide --partitions 12 --replication-factor 1")
	c.assign("wide", 12, "1")
	// The four partitions that were on broker 1 already count as assigned by hand too.
	c.sh(`stele balancer status --output json | grep '"pinned": 12'`)
	// Broker 1 also has both partitions of __consumer_offsets, and perhaps the bystander.
	replicas := 12 + 2 + strings.Count(c.bystanders.replicas, "1")
	c.finds("skew", fmt.Sprintf("broker 1 has %d replicas", replicas))
	c.repairs(fix{rule: "checkSkew", check: rules.Skew, command: "partition reassign execute", movesAnyReplica: true})

	c.sh("stele topic create hot --partitions 6 --replication-factor 3")
	c.assign("hot", 6, "2,1,3")
	c.sh("stele partition elect --all")
	c.finds("topic-leader-skew", "hot: broker 2 leads 6 of 6 partitions")
	c.repairs(fix{rule: "checkTopicLeaders", check: rules.TopicLeaderSkew, command: "partition reassign execute"})

	c.assign("__consumer_offsets", 2, "1")
	c.finds("weak-internal-topic", "__consumer_offsets has only 1 replica on 3 brokers")
	c.repairs(fix{rule: "checkInternalTopics", check: rules.WeakInternalTopic, command: "partition reassign execute"})

	c.retry("stele quorum remove --yes 3")
	c.finds("no-vote", "the controller of node 3 is running, but has no vote")
	c.repairs(fix{rule: "checkVoters", check: rules.NoVote, command: "quorum add"})
}

func TestUnreachableAddress(t *testing.T) {
	c := newCluster(t, 3)
	c.nodes[2].Shutdown(c.t)
	nowhere := harness.FreeAddr(t)
	c.start(3, "advertised.listeners=PLAINTEXT://"+nowhere)
	c.nodes = c.nodes[:2] // no bootstrap server can vouch for node 3
	c.finds("address-unreachable", "broker 3 is running, but cannot be reached at its advertised address "+nowhere)
}

func TestConditionsOfOneNode(t *testing.T) {
	store := t.TempDir()
	c := newCluster(t, 1, withACLs("transaction.partition.verification.enable=false", "transaction.max.timeout.ms=1000",
		"remote.log.storage.system.enable=true", "remote.log.storage.url=file://"+store,
		"remote.log.manager.task.interval.ms=100", "remote.log.storage.snapshot.interval.ms=200")...)
	c.addBystanders()
	c.sh("stele topic create orders --config retention.ms=3600000")
	old := &kgo.Record{Topic: "orders", Timestamp: time.Now().Add(-50 * time.Minute)}
	c.must(c.connect().ProduceSync(t.Context(), old).FirstErr())
	c.retry(`stele group reset-offsets "it's late" --topic orders --to earliest --execute`)
	c.serves("/metrics", `stele_group_lag_records{group="it's late",topic="orders"} 1`, "stele_group_max_lag_seconds 3")
	c.healthy() // no consumer has used the group yet
	member := c.connect(kgo.ConsumerGroup("it's late"), kgo.ConsumeTopics("orders"), kgo.DisableAutoCommit())
	c.must(member.PollFetches(t.Context()).Err())
	c.finds("retention-risk", "it's late is 1 record behind in orders-0")
	c.repairs(fix{rule: "atRisk", check: rules.RetentionRisk, command: "config set"})
	member.LeaveGroup()

	c.sh("stele topic create payments")
	c.hang("payments")
	c.finds("hanging-transaction", "payments-0 at offset 0", "producer 987654")
	c.repairs(fix{rule: "checkTransactions", check: rules.HangingTransaction, command: "txn abort"})

	// Only the abort marker follows offset 1.
	c.sh("stele group reset-offsets done --topic payments --to 1 --execute")
	c.serves("/metrics", `stele_group_lag_records{group="done",topic="payments"} 0`)

	c.sh("stele config set --broker 1 log.dir.reserve.bytes=1000000000000000")
	c.finds("disk-full", "accept no more records", "below 1.0 PB (log.dir.reserve.bytes)")
	c.sh("stele config set --broker 1 --delete log.dir.reserve.bytes")
	c.healthy()

	c.eventually(func() error { // the broker may be writing there
		if err := os.RemoveAll(store); err != nil {
			return err
		}
		return os.WriteFile(store, nil, 0o600)
	})
	c.sh("stele topic create cold --config remote.storage.enable=true --config segment.ms=1")
	c.sh("echo a | stele produce cold; echo b | stele produce cold")
	c.finds("upload-lag", "requests to the remote store fail", "cold: partition 0")
}

// hang writes a transactional record that no coordinator knows of.
func (c *cluster) hang(topic string) {
	conn := harness.Connect(c.t.Context(), c.t, c.nodes[0].Addr, "")
	defer conn.Close()
	b := record.NewBuilder(record.BuilderOptions{Producer: &record.Producer{ID: 987654}, Transactional: true})
	c.must(b.Append(time.Now().UnixMilli(), nil, nil, nil))
	req := kmsg.NewPtrProduceRequest()
	req.Acks, req.TimeoutMillis, req.TransactionID = -1, 10000, new("gone")
	req.Topics = []kmsg.ProduceRequestTopic{
		{Topic: topic, Partitions: []kmsg.ProduceRequestTopicPartition{{Records: b.Bytes()}}},
	}
	_, err := conn.Request(c.t.Context(), harness.AtMost(req, 11))
	c.must(err)
}

// The certificate belongs to a listener that doctor does not use.
func TestExpiringCertificate(t *testing.T) {
	c, ca, file := newCluster(t, 1), pki.NewCA("ca"), filepath.Join(t.TempDir(), "node.pem")
	template := pki.Template("old", "127.0.0.1")
	template.NotBefore, template.NotAfter = time.Now().AddDate(-1, 0, 0), time.Now().Add(73*time.Hour)
	c.must(os.WriteFile(file, ca.Sign(template).PEM(), 0o600))
	n := c.nodes[0]
	c.sh("stele topic create wide --partitions 20")
	n.Shutdown(c.t)
	if lines := n.Lines("no leader"); len(lines) > 1 {
		t.Errorf("a stop logged %d lines about leaders", len(lines))
	}
	c.startWithTLS(1, file)
	c.finds("certificate-expiring", "CN=old expires in 3d", "listener SSL")
	c.must(os.WriteFile(file, ca.Issue("old", "127.0.0.1").PEM(), 0o600))
	c.healthy()
}

func TestHealthyClusterUnderLoadHasNoFindings(t *testing.T) {
	c := newCluster(t, 3, "default.replication.factor=3", "min.insync.replicas=2")
	c.sh("stele topic create orders --partitions 6")
	ctx, cancel := context.WithCancel(t.Context())
	var load sync.WaitGroup
	defer load.Wait()
	defer cancel()
	producer := c.connect(kgo.TransactionalID("writer"), kgo.DefaultProduceTopic("orders"))
	load.Go(func() {
		for pace := time.Tick(20 * time.Millisecond); ctx.Err() == nil; <-pace {
			if producer.BeginTransaction() == nil {
				producer.ProduceSync(ctx, kgo.StringRecord("v"))
				_ = producer.EndTransaction(ctx, kgo.TryCommit)
			}
		}
	})
	c.sh("stele consume orders --group g --from earliest -n 5")
	c.healthy()
	for i := range 6 {
		member := c.connect(kgo.ConsumerGroup("g"), kgo.ConsumeTopics("orders")) // starts a rebalance
		load.Go(func() {
			for ctx.Err() == nil {
				member.PollFetches(ctx)
			}
		})
		c.sh(fmt.Sprintf("stele topic create empty-%d; stele doctor --timeout 1m", i))
	}
	c.serves("/", "The cluster is healthy.")
	c.serves("/metrics", `stele_follower_lag_records{follower="2"}`, `stele_topic_size_bytes{topic="orders"}`,
		"stele_log_write_seconds_count{", `stele_listener_connections{listener="PLAINTEXT"}`)
}

func TestRetentionRiskOfAShareGroup(t *testing.T) {
	c := newCluster(t, 1, "share.coordinator.state.topic.num.partitions=1")
	c.sh("stele topic create jobs --config retention.ms=3600000")
	old := &kgo.Record{Topic: "jobs", Timestamp: time.Now().Add(-50 * time.Minute)}
	c.must(c.connect().ProduceSync(t.Context(), old).FirstErr())
	c.retry("stele group reset-offsets workers --share --topic jobs --to earliest --execute")
	c.healthy() // no consumer has used the group yet
	// This member never fetches.
	join := kmsg.NewPtrShareGroupHeartbeatRequest()
	join.GroupID, join.MemberID, join.SubscribedTopicNames = "workers", "idle", []string{"jobs"}
	_, err := join.RequestWith(t.Context(), c.connect())
	c.must(err)
	c.finds("retention-risk", "workers is 1 record behind in jobs-0")
	c.sh("stele consume jobs --share-group workers --count 1")
	c.healthy()
}

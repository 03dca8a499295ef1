package docs

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/test/harness"
)

// The scenarios mostly wait for timers, so all run at once instead of within the limit of -parallel.
func TestRunbooks(t *testing.T) {
	var scenarios sync.WaitGroup
	for name, scenario := range map[string]func(*testing.T){
		"rolling restart":                            rollingRestart,
		"disk replacement":                           diskReplacement,
		"growth":                                     growth,
		"a broker is added and removed":              additionAndRemoval,
		"a stuck consumer and topic changes":         stuckConsumerAndTopicChanges,
		"quorum loss":                                quorumLoss,
		"backup and restore":                         backupAndRestore,
		"a conflict with the backup":                 backupConflict,
		"erasure":                                    erasure,
		"copies of the disks":                        copiesOfTheDisks,
		"quorum loss with a stale survivor":          quorumLossWithStaleSurvivor,
		"leaving a managed Kafka":                    leaveManagedKafka,
		"disaster recovery":                          disasterRecovery,
		"undelete":                                   undelete,
		"quorum loss without a surviving controller": quorumLossWithoutController,
		"restore behind the remote log":              restoreBehindTheRemoteLog,
	} {
		scenarios.Go(func() { t.Run(name, scenario) })
	}
	scenarios.Wait()
}

const combined = "listeners=PLAINTEXT://10.0.0.$n:9092,CONTROLLER://10.0.0.$n:9093"

// exampleCluster starts the three combined nodes that the runbooks assume. It has records in the topic orders, which
// the group billing has consumed.
func exampleCluster(t *testing.T, settings ...string) (*hosts, *records) {
	h := newHosts(t, 4, 1, 2, 3) // node4 is for add-broker.md
	for n := 1; n <= 3; n++ {
		h.configure(n, append([]string{combined, "cluster.id=mine", "default.replication.factor=3",
			"min.insync.replicas=2", "group.initial.rebalance.delay.ms=0",
			"controller.quorum.voters=1@10.0.0.1:9093,2@10.0.0.2:9093,3@10.0.0.3:9093"}, settings...)...)
	}
	h.start(1, 2, 3)
	h.sh("stele doctor --in-sync --wait 2m --brokers 3")
	return h, fill(h)
}

// fill creates the topic orders, writes to it, and commits the end offsets for the group billing.
func fill(h *hosts) *records {
	h.sh("stele topic create orders --partitions 3")
	r := newRecords(h)
	r.write("orders")
	h.sh(`stele consume orders --group billing --from earliest --stop-at-end > /dev/null
stele doctor --in-sync --wait 2m`)
	return r
}

// checkGroup expects the group billing to continue after the records of fill.
func checkGroup(h *hosts, r *records) {
	h.t.Helper()
	out, err := h.try("stele consume orders --group billing --from earliest --stop-at-end")
	first, last := fmt.Sprintf("record %0100d", 1), fmt.Sprintf("record %0100d", r.next)
	if err != nil || strings.Contains(out, first) || !strings.Contains(out, last) {
		h.t.Fatalf("the group did not continue at its committed offsets: %v\n%s", err, out)
	}
}

// checkSurvives kills a node. The others must still have a quorum, accept writes and have every record.
func checkSurvives(h *hosts, r *records, n int) {
	h.t.Helper()
	h.kill(n)
	r.write("orders")
	h.sh("stele config set --topic orders retention.ms=-1")
	r.verify()
}

func rollingRestart(t *testing.T) {
	h, r := exampleCluster(t)
	r.writeDuring("orders", func() { h.follow("rolling-restart.md", "Restart each node") })
	r.verify()
	checkGroup(h, r)
	h.sh("stele broker maintenance 2 --wait 1m && ssh node2 sudo systemctl stop stele")
	h.mustFail("stele broker maintenance 3", "broker 2 is in maintenance")
	h.mustFail("stele doctor --in-sync --timeout 1m", "the cluster is not healthy")
}

func diskReplacement(t *testing.T) {
	h, r := exampleCluster(t, "log.dirs=/var/lib/stele/a,/var/lib/stele/b")
	for _, disk := range []string{"b", "a"} { // a has the metadata log
		r.writeDuring("orders", func() {
			h.follow("replace-disk.md", "Stop the node")
			h.check(os.RemoveAll(filepath.Join(h.data(3), disk)))
			h.follow("replace-disk.md", "Start it")
		})
	}
	checkSurvives(h, r, 1)
	checkGroup(h, r)
}

func growth(t *testing.T) {
	h := newHosts(t, 3, 1, 2, 3)
	// The controller of a single node is typically not reachable from other hosts.
	h.configure(1, "listeners=PLAINTEXT://10.0.0.1:9092,CONTROLLER://127.0.0.1:0", "group.initial.rebalance.delay.ms=0")
	h.start(1)
	h.sh("stele doctor --in-sync --wait 2m && stele config set --all-brokers balancer.settle.ms=2000")
	r := fill(h)
	initTransactions := func() {
		harness.Eventually(t, waitTimeout, 20*time.Millisecond, func() error {
			client := r.client(kgo.TransactionalID("biller"))
			defer client.Close()
			_, _, err := client.ProducerID(t.Context()) // is not retried on another bootstrap server
			return err
		})
	}
	initTransactions()
	r.writeDuring("orders", func() { h.follow("grow.md", "") })
	checkSurvives(h, r, 1)
	initTransactions()
	checkGroup(h, r)
}

func additionAndRemoval(t *testing.T) {
	h, r := exampleCluster(t, "balancer.settle.ms=0")
	h.mustFail("stele broker remove --yes 3", "orders")
	if list := h.sh("stele broker list"); strings.Contains(list, "draining") {
		t.Fatalf("a rejected removal has changed a broker:\n%s", list)
	}
	r.writeDuring("orders", func() {
		h.follow("add-broker.md", "")
		h.sh(`stele broker list | awk '$1 == 4 && $6 > 0 { filled = 1 } END { exit !filled }'`)
		h.follow("remove-broker.md", "Remove it")
	})
	if warnings := h.nodes[4].Lines("controlled shutdown failed"); len(warnings) > 0 {
		t.Errorf("want a removed broker to stop at once, got %q", warnings)
	}
	h.start(4)
	h.awaitLog(4, "this broker has been removed from the cluster")
	h.mustFail("stele broker maintenance 4", "broker 4 has been removed")
	h.kill(4)
	h.sh("stele topic create solo --partitions 3 --replication-factor 1")
	checkSurvives(h, r, 1)
	h.mustFail("stele broker remove --yes 1", "solo")
	h.mustFail("stele broker remove --yes 1 --unregister-only", "no other replica is in sync (solo-")
	h.sh("stele topic delete --yes solo")
	h.mustFail("stele broker remove --yes 1 --unregister-only", "pass --force")
	h.sh("stele broker remove --yes 1 --unregister-only --force")
	checkGroup(h, r)
}

const startAfterRecovery = "4. Start the nodes and add the voters"

func quorumLoss(t *testing.T) {
	h, r := exampleCluster(t)
	r.verify()
	h.destroy(2, 3)
	for _, step := range []string{"1. Stop every node and collect reports", "2. Review the plan", "3. Recover", startAfterRecovery} {
		h.follow("quorum-loss.md", step)
	}
	r.verifyAfterRecovery("orders")
	checkSurvives(h, r, 1)
	checkGroup(h, r)
}

func copiesOfTheDisks(t *testing.T) {
	h, r := exampleCluster(t)
	before := maps.Clone(r.acknowledged)
	r.writeDuring("orders", func() { h.follow("quorum-loss.md", "Copy the disks") })
	r.write("orders")
	r.verify()
	h.destroy(1, 2, 3)
	h.follow("quorum-loss.md", "Put the copies back")
	h.follow("quorum-loss.md", startAfterRecovery)
	r.acknowledged = before
	r.verifyAfterRecovery("orders")
	checkSurvives(h, r, 1)
	checkGroup(h, r)
}

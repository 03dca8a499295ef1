package docs

import (
	"encoding/json"
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// The scenarios in this file check what docs/how-to/quorum-loss.md promises beyond its example.

const (
	withConfig = " --config /etc/stele/server.properties"
	replaced   = "replaced by `stele quorum recover`"
)

// report creates the reports of stopped nodes.
func (h *hosts) report(nodes ...int) {
	h.t.Helper()
	for _, n := range nodes {
		h.sh(fmt.Sprintf("ssh node%d stele quorum report%s > node%[1]d.json", n, withConfig))
	}
}

// recoverCommand returns the command that recovers the quorum on node1 from all reports.
func recoverCommand(flags string) string {
	return "cat node*.json | ssh node1 stele quorum recover --yes" + withConfig + " " + flags + " -"
}

// createOn creates a topic whose only replica is on the broker.
func (r *records) createOn(broker int32, name string) {
	r.h.t.Helper()
	topic := kmsg.NewCreateTopicsRequestTopic()
	topic.Topic, topic.NumPartitions, topic.ReplicationFactor = name, -1, -1
	topic.ReplicaAssignment = []kmsg.CreateTopicsRequestTopicReplicaAssignment{{Replicas: []int32{broker}}}
	req := kmsg.NewPtrCreateTopicsRequest()
	req.Topics = append(req.Topics, topic)
	resp, err := req.RequestWith(r.h.t.Context(), r.client())
	r.h.check(err)
	r.h.check(kerr.ErrorForCode(resp.Topics[0].ErrorCode))
}

// The surviving controller misses leader changes, an ISR change, a reassignment, new topics and new producer ids. The
// lost controllers later return with their disks.
func quorumLossWithStaleSurvivor(t *testing.T) {
	h := newHosts(t, 6, 4, 5, 6)
	common := []string{"cluster.id=mine", "default.replication.factor=3", "min.insync.replicas=2",
		"controller.quorum.bootstrap.servers=10.0.0.1:9093,10.0.0.2:9093,10.0.0.3:9093",
		"group.initial.rebalance.delay.ms=0"}
	for n := 1; n <= 3; n++ {
		h.configure(n, append(common, "process.roles=controller", "listeners=CONTROLLER://10.0.0.$n:9093")...)
		h.configure(n+3, append(common, "process.roles=broker", "listeners=PLAINTEXT://10.0.0.$n:9092")...)
	}
	h.sh("ssh node1 stele storage format --standalone" + withConfig)
	h.start(1, 2, 3, 4, 5, 6)
	const addVoters = `until stele quorum add 10.0.0.2:9093; do sleep 0.1; done
until stele quorum add 10.0.0.3:9093; do sleep 0.1; done
stele doctor --in-sync --wait 2m`
	h.sh(`stele doctor --in-sync --wait 2m --brokers 3
stele topic create orders --partitions 3
stele topic create recreated
` + addVoters)
	r := newRecords(h)
	r.createOn(4, "moved")
	r.write("orders", "moved")

	h.kill(1)
	h.sh("until stele doctor --in-sync 2>&1 | grep 'controller of node 1 is down or behind'; do :; done")
	h.sh(`echo '{"version":1,"partitions":[{"topic":"moved","partition":0,"replicas":[5]}]}' > moves.json
until stele config set --topic orders retention.ms=-1; do :; done
stele partition reassign plan --reassignment-json-file moves.json --save plan.json
stele partition reassign execute plan.json
stele topic create late --partitions 2
stele topic create audit
stele topic delete --yes recreated
stele topic create recreated
stele consume orders --group billing --from earliest --stop-at-end > /dev/null`)
	// One transaction is committed, and one is still open at the loss.
	biller := r.transact("audit")
	h.check(biller.BeginTransaction())
	h.check(biller.ProduceSync(t.Context(), &kgo.Record{Topic: "audit", Value: []byte(uncommitted)}).FirstErr())
	h.kill(4) // it leads a partition of orders in the survivor's metadata, and misses the next records
	topics := []string{"moved", "late", "recreated", "orders"}
	for range 3 {
		r.write(topics...)
	}
	r.verify()
	h.mustFail("ssh node5 stele quorum report"+withConfig, "stop the node first")
	h.kill(2, 3, 5, 6)

	h.report(1, 4, 5, 6)
	h.sh("ssh node1 stele quorum reset --dry-run" + withConfig) // it was the only voter, but is no longer
	h.mustFail(recoverCommand(""), "there is no report of node 2,3")
	// A recovery can be undone from its backup.
	h.sh("cp -R node1/data before; " + recoverCommand("--lost 2,3") + `
ssh node1 'stele log verify /var/lib/stele; cd /var/lib/stele; rm -r __cluster_metadata-0; tar xf metadata-backup-*'
diff -r -x '*.tar' before node1/data`)
	if out := h.sh(recoverCommand("--lost 2,3")); !strings.Contains(out, "topic late is on the disks but not in") {
		t.Fatalf("the survivor was not behind:\n%s", out)
	}
	h.mustFail("ssh node1 stele quorum reset --yes"+withConfig, "holds the recovered quorum")
	h.start(1, 4)
	_, err := h.nodes[4].WaitReady(waitTimeout) // alone, so that it would be elected if it were eligible
	h.check(err)
	h.start(5, 6)
	h.sh("stele doctor --in-sync --wait 2m --brokers 3")
	r.transact("audit")
	r.verifyAfterRecovery(topics...)
	checkGroup(h, r)
	h.sh("stele events --warnings --output json | grep quorum-recovered")

	// An old voter does not start while it can reach the new quorum.
	h.start(2)
	h.awaitFailure(2, replaced)
	// Otherwise the old majority elects a leader, which a restarted broker ignores.
	h.kill(1, 6)
	h.mustFail(recoverCommand("--lost 2,3"), "has run since its report")
	h.start(2, 3, 6)
	h.awaitLog(6, "ignoring a controller of a replaced quorum")
	h.start(1)
	h.awaitFailure(2, replaced)
	h.awaitFailure(3, replaced)

	h.sh("ssh node2 stele quorum reset --yes" + withConfig + "; ssh node3 stele quorum reset --yes" + withConfig)
	h.start(2, 3)
	h.sh("stele doctor --in-sync --wait 2m --brokers 3\n" + addVoters)
	checkSurvives(h, r, 1)
}

// The only controller is lost, so the metadata comes from a broker. Another broker is wrongly declared lost.
func quorumLossWithoutController(t *testing.T) {
	h := newHosts(t, 3, 2, 3)
	common := []string{"cluster.id=mine", "controller.quorum.voters=1@10.0.0.1:9093"}
	h.configure(1, append(common, "process.roles=controller", "listeners=CONTROLLER://10.0.0.1:9093")...)
	for n := 2; n <= 3; n++ {
		h.configure(n, append(common, "process.roles=broker", "listeners=PLAINTEXT://10.0.0.$n:9092")...)
	}
	h.start(1, 2, 3)
	h.sh("stele doctor --in-sync --wait 2m --brokers 2")
	r := newRecords(h)
	r.createOn(2, "orders")
	h.sh("stele config set --yes --topic orders retention.ms=123456789012")
	r.write("orders")
	r.verify()
	h.sh("ssh node2 sudo systemctl stop stele")
	onlyThere := filepath.Join(h.data(3), "unreported-0")
	h.sh("stele topic create unreported; until [ -d " + onlyThere + " ]; do sleep 0.1; done")
	h.destroy(1)

	h.mustFail("ssh node1 stele quorum report"+withConfig, "stele storage format")
	h.sh("ssh node1 stele storage format" + withConfig)
	h.report(1, 2)
	var plan struct {
		Source     int
		Backup     string
		Partitions []struct{ Topic, State string }
	}
	h.check(json.Unmarshal([]byte(h.sh(recoverCommand("--lost 3 --output json"))), &plan))
	if plan.Source != 2 || plan.Backup == "" || len(plan.Partitions) == 0 {
		t.Errorf("the plan is %+v", plan)
	}
	h.start(1, 2)
	h.awaitFailure(3, replaced)
	h.sh("test -d " + onlyThere + "; stele doctor --in-sync --wait 2m")
	r.verifyAfterRecovery("orders")
	if out := h.sh("stele topic describe orders --output json"); !strings.Contains(out, "123456789012") {
		t.Errorf("the topic has lost its settings:\n%s", out)
	}
}

// A node gets a copy of its disk that is behind its remote log. No uploaded record is lost, and uploads continue.
func restoreBehindTheRemoteLog(t *testing.T) {
	h := newHosts(t, 1, 1)
	h.configure(1, combined, "remote.log.storage.system.enable=true", "remote.log.storage.url=file://"+t.TempDir(),
		"remote.log.manager.task.interval.ms=50", "log.initial.task.delay.ms=0")
	h.start(1)
	h.sh(`stele doctor --in-sync --wait 2m
stele topic create orders --config remote.storage.enable=true --config local.retention.ms=1`)
	r := newRecords(h)
	// A segment is deleted locally only after its upload.
	awaitUpload := func() {
		var end int64
		for at := range r.acknowledged {
			end = max(end, at.offset+1)
		}
		h.sh(fmt.Sprintf("cd %s/orders-0; until [ \"$(echo *.log)\" = %020d.log ]; do sleep 0.1; done", h.data(1), end))
	}
	r.write("orders")
	awaitUpload()
	h.sh(`ssh node1 sudo systemctl stop stele
ssh node1 tar -C /var/lib/stele -cf - . > node1.tar
ssh node1 sudo systemctl start stele`)
	r.write("orders")
	awaitUpload()
	r.verify()
	h.destroy(1)

	h.sh("ssh node1 tar -C /var/lib/stele -xf - < node1.tar")
	h.report(1)
	h.sh(recoverCommand(""))
	h.start(1)
	r.verifyAfterRecovery("orders")
	awaitUpload()
	r.verify()
}

package cluster

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/inprocess"
)

// Three nodes with the same voter list form a cluster, survive the loss of the active controller, and keep their
// metadata across restarts.
func TestThreeNodesFormOneCluster(t *testing.T) {
	t.Parallel()
	tr := newCluster(t)
	tr.start(1, 2, 3)
	tr.ok("topic", "create", "before", "--partitions", "3", "--replication-factor", "1")
	first := tr.leader()
	epoch := tr.nodes[first].Quorum().Status().LeaderEpoch
	tr.stop(first)
	second := tr.leader()
	if now := tr.nodes[second].Quorum().Status().LeaderEpoch; second == first || now <= epoch {
		t.Errorf("node %d leads in epoch %d after node %d in %d", second, now, first, epoch)
	}
	tr.ok("topic", "create", "between", "--partitions", "3", "--replication-factor", "1")
	tr.start(first)
	listed := tr.ok("topic", "list")
	for _, topic := range []string{"before", "between"} {
		if !strings.Contains(listed, topic) {
			t.Errorf("%s is not in the list: %s", topic, listed)
		}
	}
	described := tr.ok("cluster", "describe")
	if strings.Count(described, "  active\n") != 3 || strings.Count(described, "voter") != 2 {
		t.Errorf("cluster describe:\n%s", described)
	}
	tr.stopAll()
	tr.start(1, 2, 3)
	if listed := tr.ok("topic", "list"); !strings.Contains(listed, "between") {
		t.Errorf("after all were stopped: %s", listed)
	}
}

// A topic with three replicas loses no acknowledged record when each node stops in turn, and restarted nodes rejoin the
// ISR.
func TestThreeNodesReplicate(t *testing.T) {
	t.Parallel()
	tr := newCluster(t)
	tr.start(1, 2, 3)
	tr.ok("topic", "create", "copied", "--partitions", "3", "--replication-factor", "3", "--config",
		"min.insync.replicas=2")
	produced := 0
	produce := func() {
		t.Helper()
		var lines strings.Builder
		for range 300 {
			fmt.Fprintln(&lines, "record", produced)
			produced++
		}
		if r := runAt(tr.bootstrap(), lines.String(), "produce", "copied"); r.status != 0 {
			t.Fatalf("produce: %s", r.err)
		}
	}
	produce()
	for _, gone := range []int{1, 2, 3} {
		tr.stop(gone)
		produce()
		tr.start(gone)
		err := harness.PollFor(20*time.Second, 10*time.Millisecond, func() error {
			behind := tr.outOfSync("copied")
			return harness.Expect(behind == 0, "%d partitions are out of sync", behind)
		})
		if err != nil {
			t.Fatalf("node %d does not get in sync again: %v\n%s", gone, err, tr.ok("topic", "describe", "copied"))
		}
	}
	got := strings.Split(strings.TrimSpace(tr.ok("consume", "copied", "--stop-at-end")), "\n")
	seen := map[string]bool{}
	for _, line := range got {
		seen[line] = true
	}
	if len(got) != produced || len(seen) != produced {
		t.Errorf("%d records, %d of them different, of %d that were acknowledged", len(got), len(seen), produced)
	}
}

// Every controller registers in the metadata log, including standbys.
func TestControllersRegisterWithTheActiveOne(t *testing.T) {
	t.Parallel()
	tr := newCluster(t)
	tr.start(1, 2, 3)
	harness.Eventually(t, 20*time.Second, 5*time.Millisecond, func() error {
		known := 0
		for i, n := range tr.nodes {
			if c, ok := tr.nodes[tr.leader()].Quorum().Committed().Controller(int32(i)); ok &&
				c.IncarnationID == n.Incarnation() {
				known++
			}
		}
		return harness.Expect(known == 3, "%d of 3 are registered", known)
	})
}

// A voter whose disk was emptied is replaced automatically, and is ready only then. It can also be removed and added by
// hand.
func TestEmptiedVoterIsReplaced(t *testing.T) {
	t.Parallel()
	tr := newCluster(t)
	tr.start(1, 2, 3)
	tr.ok("topic", "create", "kept", "--partitions", "3", "--replication-factor", "3")
	old := tr.nodes[3].Identity().DirectoryID.String()
	tr.stop(3)
	if err := os.RemoveAll(tr.dataDir(3)); err != nil {
		t.Fatal(err)
	}
	tr.start(3)
	harness.Until(t, "node 3 is ready", func() bool { return len(tr.nodes[3].NotReady()) == 0 })
	voters := func() map[string]string {
		t.Helper()
		found := map[string]string{}
		for _, line := range strings.Split(tr.ok("quorum", "list"), "\n")[1:] {
			if words := strings.Fields(line); len(words) > 1 {
				found[words[0]] = words[1]
			}
		}
		return found
	}
	if now := voters(); now["3"] != tr.nodes[3].Identity().DirectoryID.String() {
		t.Fatalf("node 3 is ready without a vote: %v", now)
	}
	controller := fmt.Sprintf("127.0.0.1:%d", tr.ports[3])
	fails := func(word string, args ...string) {
		t.Helper()
		if r := runAt(tr.bootstrap(), "", args...); r.status != 1 || !strings.Contains(r.err, word) {
			t.Errorf("stele %s: status %d, %s", strings.Join(args, " "), r.status, r.err)
		}
	}
	fails("DUPLICATE_VOTER", "quorum", "add", controller)
	fails("is not a voter", "quorum", "remove", "--yes", "7")
	fails("is not a voter", "quorum", "remove", "--yes", "3", "--directory", "AAAAAAAAAAAAAAAAAAAAAA")
	tr.ok("quorum", "remove", "--yes", "3")
	if now := voters(); len(now) != 2 {
		t.Fatalf("after the removal: %v", now)
	}
	tr.ok("quorum", "add", controller)
	now := voters()
	if len(now) != 3 || now["3"] == old {
		t.Fatalf("after it was added: %v, before %s", now, old)
	}
	// The majority now depends on the new voter.
	first := 1
	if tr.leader() == 3 {
		first = 2
	}
	tr.stop(first)
	tr.ok("topic", "create", "later", "--partitions", "1", "--replication-factor", "1")
	tr.start(first)
	tr.stopAll()
	tr.start(1, 2, 3)
	if listed := tr.ok("topic", "list"); !strings.Contains(listed, "kept") || !strings.Contains(listed, "later") {
		t.Errorf("after all were stopped: %s", listed)
	}
	if again := voters(); len(again) != 3 || again["3"] != now["3"] {
		t.Errorf("after all were stopped: %v", again)
	}
}

// With only controller.quorum.bootstrap.servers (KIP-853), one controller bootstraps the quorum. The others wait to be
// added, and then survive its loss.
func TestDynamicQuorum(t *testing.T) {
	t.Parallel()
	tr := newCluster(t)
	addr := func(i int) string { return fmt.Sprintf("127.0.0.1:%d", tr.ports[i]) }
	servers := "controller.quorum.bootstrap.servers=" + addr(1) + "," + addr(2) + "," + addr(3)
	format := []string{
		"storage", "format", "--set", servers, "--set", "listeners=PLAINTEXT://127.0.0.1:0,CONTROLLER://" + addr(1),
		"--data-dir", tr.dataDir(1),
	}
	check(t, runAt("", "", format...), 1, format, "--standalone", "cluster.id")
	tr.ok(append(format, "--standalone", "--set", "cluster.id=trio")...)
	dynamic := []string{"controller.quorum.voters=", servers}
	tr.startWith(dynamic, 1, 2, 3)
	for i := 2; i <= 3; i++ {
		if voters := tr.nodes[i].Quorum().Status().Voters; len(voters) > 0 {
			t.Fatalf("node %d has a quorum of its own: %v", i, voters)
		}
		tr.ok("quorum", "add", addr(i))
	}
	if logged := tr.ok("quorum", "status"); strings.Contains(logged, "observer") {
		t.Errorf("voters are listed as observers too:\n%s", logged)
	}
	tr.ok("topic", "create", "kept", "--replication-factor", "3", "--config", "min.insync.replicas=3")
	for status := tr.nodes[3].Quorum().Status(); len(status.Voters) < 3; status = tr.nodes[3].Quorum().Status() {
		<-status.Changed()
	}
	tr.stop(1)
	tr.awaitFenced(1)
	tr.ok("topic", "create", "later", "--replication-factor", "2")
	for _, command := range []string{"topic describe kept", "events --warnings"} {
		harness.Until(t, command+" says that too few are in sync", func() bool {
			return strings.Contains(runAt(tr.bootstrap(), "", strings.Fields(command)...).out, "acks=all are rejected")
		})
	}
	tr.startWith(dynamic, 1)
	if _, ok := tr.nodes[1].Image().Topic("later"); !ok {
		t.Error("the founder does not know what the others decided")
	}
}

// A controller that bootstrapped a separate quorum with the same cluster ID cannot be added until its directory is
// emptied.
func TestVoterOfAnotherQuorumIsRejected(t *testing.T) {
	t.Parallel()
	tr := newCluster(t)
	addr := func(i int) string { return fmt.Sprintf("127.0.0.1:%d", tr.ports[i]) }
	dynamic := func(server int) []string {
		return []string{"controller.quorum.voters=", "controller.quorum.bootstrap.servers=" + addr(server)}
	}
	for i := 1; i <= 2; i++ {
		tr.ok("storage", "format", "--standalone", "--set", "cluster.id=trio", "--set", fmt.Sprint("node.id=", i),
			"--set", "listeners=PLAINTEXT://127.0.0.1:0,CONTROLLER://"+addr(i), "--data-dir", tr.dataDir(i))
		tr.startWith(dynamic(i), i)
	}
	first := tr.nodes[1]
	r := runAt(first.Addr("PLAINTEXT").String(), "", "quorum", "add", addr(2))
	if r.status != 1 || !strings.Contains(r.err, "INVALID_REQUEST") ||
		!strings.Contains(r.err, "empty metadata directory") {
		t.Fatalf("status %d: %s%s", r.status, r.out, r.err)
	}
	tr.stop(2)
	if err := os.RemoveAll(tr.dataDir(2)); err != nil {
		t.Fatal(err)
	}
	tr.startWith(dynamic(1), 2)
	tr.ok("quorum", "add", addr(2))
}

// A controller on the copy of a running voter's disk does not start.
func TestCopiedVoterIsRejected(t *testing.T) {
	t.Parallel()
	tr := newCluster(t)
	tr.start(1, 2, 3)
	tr.stop(3)
	if err := os.CopyFS(tr.dataDir(4), os.DirFS(tr.dataDir(3))); err != nil {
		t.Fatal(err)
	}
	tr.start(3)
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	if err := tr.try(ctx, 4, new(bytes.Buffer), "node.id=3",
		"controller.quorum.request.timeout.ms=15000"); err == nil || !strings.Contains(err.Error(), "is a copy") {
		t.Errorf("the copy: %v", err)
	}
}

// A voter that lost its Raft state but kept its directory ID fails to start.
func TestVoterWithoutItsStateIsRejected(t *testing.T) {
	t.Parallel()
	tr := newCluster(t)
	tr.start(1, 2, 3)
	tr.stop(2)
	if err := os.RemoveAll(filepath.Join(tr.dataDir(2), kafka.MetadataTopic+"-0")); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	if err := tr.try(ctx, 2, new(bytes.Buffer)); err == nil || !strings.Contains(err.Error(), "holds no quorum state") {
		t.Errorf("the voter without its state: %v", err)
	}
}

// A multi-voter quorum requires cluster.id, and each controller must be in the voter list.
func TestQuorumSettingsThatCannotWork(t *testing.T) {
	t.Parallel()
	tr := newCluster(t)
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	if err := tr.try(ctx, 1, new(bytes.Buffer), "cluster.id="); err == nil ||
		!strings.Contains(err.Error(), "set cluster.id to the same value on each") {
		t.Errorf("without a cluster id: %v", err)
	}
	if err := tr.try(ctx, 1, new(bytes.Buffer), "node.id=4"); err == nil ||
		!strings.Contains(err.Error(), "is not in controller.quorum.voters") {
		t.Errorf("a voter that is not listed: %v", err)
	}
	if entries, err := os.ReadDir(tr.dataDir(1)); err == nil && len(entries) > 0 {
		t.Errorf("left behind: %v", entries)
	}
}

// A controller that lost its vote with its disk reports the cause and the remedy in /readyz.
func TestReadyzOfAControllerWithoutAVote(t *testing.T) {
	t.Parallel()
	tr := newCluster(t)
	tr.separateRoles = true
	tr.start(1, 2, 3)
	tr.stop(2) // without a majority, nothing is replaced
	tr.stop(3)
	if err := os.RemoveAll(tr.dataDir(3)); err != nil {
		t.Fatal(err)
	}
	for _, when := range []string{"emptied", "started again"} {
		ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
		n, err := inprocess.Launch(ctx, inprocess.Options{Dir: tr.dataDir(3), Settings: []string{
			fmt.Sprintf("listeners=CONTROLLER://127.0.0.1:%d", tr.ports[3]), "node.id=3",
			"cluster.id=trio", "process.roles=controller", "controller.quorum.voters=" + tr.voters(),
		}})
		cancel()
		if err != nil {
			t.Fatal(err)
		}
		if missing := strings.Join(n.NotReady(),
			"\n"); !strings.Contains(missing, "this controller has no vote") ||
			!strings.Contains(missing, fmt.Sprintf("stele quorum add 127.0.0.1:%d", tr.ports[3])) {
			t.Errorf("%s: /readyz says %q", when, missing)
		}
		n.Stop()
	}
}

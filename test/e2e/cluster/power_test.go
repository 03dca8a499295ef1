package cluster

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/node"
	"github.com/stelelog/stele/test/harness"
)

func TestTwoOfThreeSyncedNodesServeAfterAPowerFailure(t *testing.T) {
	t.Parallel()
	tr := newCluster(t)
	tr.dir = "/" // the parents of a data directory would not survive the power failure
	tr.options = map[int]node.Options{1: {FS: vfs.NewMem()}, 2: {FS: vfs.NewMem()}, 3: {FS: vfs.NewMem()}}
	settings := []string{"log.flush.interval.messages=1"}
	tr.startWith(settings, 1, 2, 3)
	records := strings.Repeat("record\n", 100)
	for topic, minISR := range map[string]int{"one": 1, "two": 2, "unsynced": 2} {
		tr.ok("topic", "create", topic, "--partitions", "3", "--replication-factor", "3", "--config",
			fmt.Sprint("min.insync.replicas=", minISR))
		if r := runAt(tr.bootstrap(), records, "produce", topic); r.status != 0 {
			t.Fatalf("produce: %s", r.err)
		}
	}
	tr.ok("config", "set", "--topic", "unsynced", "flush.messages=1000")
	changedAt := tr.nodes[tr.leader()].Quorum().Committed().Offset()
	for _, n := range tr.nodes {
		harness.Until(t, "all replicas are in sync and have the setting", func() bool {
			return n.Image().Offset() >= changedAt && tr.outOfSync("one")+tr.outOfSync("two") == 0
		})
	}

	for i, options := range tr.options {
		tr.options[i] = node.Options{FS: options.FS.(*vfs.Mem).CrashClone(vfs.LoseUnsynced, 0)}
	}
	tr.stopAll()
	tr.startWith(settings, 1, 2)
	tr.ok("config", "set", "--topic", "unsynced", "flush.messages=1") // too late to prove anything

	led := func(topic string) (count int) {
		for id := range int32(3) {
			if p, _ := tr.nodes[1].Image().Partition(topic, id); p.Leader != metadata.NoLeader && p.Leader != 3 {
				count++
			}
		}
		return count
	}
	for _, topic := range []string{"one", "two"} {
		harness.Eventually(t, 40*time.Second, 50*time.Millisecond, func() error {
			return harness.Expect(led(topic) == 3, "%d partitions of %s have a leader, want 3", led(topic), topic)
		})
		harness.Until(t, "all records of "+topic+" are readable", func() bool {
			return runAt(tr.bootstrap(), "", "consume", topic, "--stop-at-end").out == records
		})
	}
	if got := led("unsynced"); got != 0 {
		t.Errorf("%d partitions that were not synced have a leader, want all to wait for node 3", got)
	}
}

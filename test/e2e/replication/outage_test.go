package replication

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/test/harness"
)

// outageTopics has a topic for each possible leader and for both values of min.insync.replicas, because the order in
// which the controller removes the brokers decides which of them is the last in the ISR.
func outageTopics(c *cluster) (topics []string) {
	for minISR := 1; minISR <= 2; minISR++ {
		for _, replicas := range [][]int32{{1, 2, 3}, {2, 3, 1}, {3, 1, 2}} {
			topic := fmt.Sprintf("min%d-leader%d", minISR, replicas[0])
			c.create(topic, replicas, fmt.Sprint("min.insync.replicas=", minISR))
			c.mustProduce(replicas[0], topic, -1, topic, 0, 50)
			topics = append(topics, topic)
		}
	}
	return topics
}

// restartEmpty checks that a partition without any log waits for an operator, and requests the election.
func restartEmpty(c *cluster, topic string) {
	c.state(topic, func(s state) bool { return s.leader == -1 })
	req := kmsg.NewPtrElectLeadersRequest()
	req.ElectionType, req.Topics = 1, []kmsg.ElectLeadersRequestTopic{{Topic: topic, Partitions: []int32{0}}}
	c.until("the unclean election succeeds", func() (bool, string) {
		resp, err := do[*kmsg.ElectLeadersResponse](c, 1, req)
		return err == nil && resp.ErrorCode == 0 && resp.Topics[0].Partitions[0].ErrorCode == 0, fmt.Sprint(resp, err)
	})
}

// After kill -9 of every node, all partitions get a leader without an operator, keep every acknowledged record, and
// report no loss. This also holds if one broker returns with an empty log directory.
func TestFullOutageLosesNothing(t *testing.T) {
	t.Parallel()
	for name, wipe := range map[string]bool{"all disks intact": false, "one disk emptied": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := newCluster(t, 3, "broker.session.timeout.ms=3000")
			topics := outageTopics(c)
			c.create("alone", []int32{3})
			c.mustProduce(3, "alone", -1, "alone", 0, 50)
			c.controller.Kill()
			for _, b := range c.brokers {
				b.Kill()
			}
			if wipe {
				if err := os.RemoveAll(c.brokers[3].Dir); err != nil {
					t.Fatal(err)
				}
			}
			c.controller.Launch(t)
			for _, b := range c.brokers {
				b.Launch(t)
			}
			for _, b := range c.brokers {
				b.AwaitReady(t)
			}
			for _, topic := range topics {
				s := c.state(topic, func(s state) bool { return s.leader > 0 && len(s.isr) == 3 })
				if base := c.mustProduce(s.leader, topic, -1, topic, 50, 5); base != 50 {
					t.Errorf("%s: the next record has offset %d, want 50", topic, base)
				}
				held := values(t, c.equal(topic, 55, 1, 2, 3))
				for offset := range int64(55) {
					if want := fmt.Sprint(topic, offset); held[offset] != want {
						t.Errorf("%s: offset %d holds %q, want %q", topic, offset, held[offset], want)
					}
				}
			}
			for id, b := range c.brokers {
				for _, series := range []string{
					"stele_unclean_elections_total", `stele_truncated_offsets_total{part="committed"}`,
				} {
					if n := b.metric(series); n != "0" {
						t.Errorf("broker %d: %s is %s", id, series, n)
					}
				}
				for _, text := range []string{"unclean leader election", "truncating below", "delete the topic"} {
					if lines := b.Lines(text); len(lines) > 0 {
						t.Errorf("broker %d logged %s", id, lines[0])
					}
				}
			}
			end := int64(50)
			if wipe {
				restartEmpty(c, "alone")
				end = extension.MinGap
			}
			if base := c.mustProduce(3, "alone", -1, "alone", 0, 1); base != end {
				t.Errorf("the sole replica continues at offset %d, want %d", base, end)
			}
		})
	}
}

// Broker 1 stops cleanly with 200 records. The others lose power, and the last 100 with it, and start again first.
func TestCleanlyStoppedReplicaLeadsAfterAPowerCut(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3, "broker.session.timeout.ms=60000")
	c.create("t", []int32{1, 2, 3}, "min.insync.replicas=2")
	c.mustProduce(1, "t", -1, "v", 0, 100)
	flushed := int64(len(c.equal("t", 100, 1, 2, 3)))
	c.brokers[1].stop()
	c.brokers[1].Run(t)
	leader := c.state("t", func(s state) bool { return s.leader > 1 && len(s.isr) == 3 }).leader
	c.mustProduce(leader, "t", -1, "v", 100, 100)
	c.equal("t", 200, 1, 2, 3)
	c.brokers[1].stop()
	c.controller.Kill()
	for _, b := range []*node{c.brokers[2], c.brokers[3]} {
		b.Kill()
		if err := os.Truncate(b.segment("t", 0), flushed); err != nil {
			t.Fatal(err)
		}
		for _, checkpoint := range []string{"replication-offset-checkpoint", "recovery-point-offset-checkpoint"} {
			if err := os.RemoveAll(b.Dir + "/" + checkpoint); err != nil {
				t.Fatal(err)
			}
		}
	}
	c.controller.Run(t)
	for _, id := range []int32{2, 3, 1} {
		c.brokers[id].Run(t)
	}
	c.led("t", 1, 1, 2, 3)
	if held := values(t, c.equal("t", 200, 1, 2, 3)); held[199] != "v199" {
		t.Errorf("offset 199 holds %q, want v199", held[199])
	}
}

func TestAllLeaderlessPartitionsAreElectedAfterADryRun(t *testing.T) {
	t.Parallel()
	const partitions = 200
	c := newCluster(t, 2)
	stele := func(args string) (string, error) {
		all := append(strings.Fields(args), "--bootstrap-server", c.brokers[1].Addr)
		out, err := exec.Command(harness.MustBinary(t), all...).CombinedOutput()
		return strings.Join(strings.Fields(string(out)), " "), err
	}
	prints := func(args, want string) {
		t.Helper()
		c.until(args+" prints "+want, func() (bool, string) {
			out, err := stele(args)
			return err == nil && strings.Contains(out, want), out
		})
	}
	prints(fmt.Sprint("topic create many --replication-factor 2 --partitions ", partitions), "")
	prints("partition elect --unclean --all --dry-run", "No unclean election is needed")
	c.brokers[1].stop()
	c.brokers[2].stop()
	c.brokers[1].Run(t)

	prints("partition elect --unclean --all --dry-run", "LOST FROM OFFSET PARTITIONS many out-of-sync 2 1 0 0-199 ")
	var plan struct{ Partitions []map[string]any }
	out, _ := stele("partition elect --unclean many-7 --dry-run --output json")
	want := "[map[leader:1 lostFrom:0 partition:7 risk:out-of-sync topic:many waitingFor:[2]]]"
	if err := json.Unmarshal([]byte(out), &plan); err != nil || fmt.Sprint(plan.Partitions) != want {
		t.Errorf("the dry run printed %s, want the partitions %s", out, want)
	}
	if out, err := stele("partition elect --yes --unclean --all"); err == nil || !strings.Contains(out, "--force") {
		t.Errorf("without --force: got %v and %s, want a rejection", err, out)
	}
	if out, err := stele("partition elect --yes --unclean --all --force"); err != nil ||
		!strings.HasPrefix(out, "A leader was elected for 200 of 200 partitions.") {
		t.Errorf("got %v and %s, want 200 elections", err, out)
	}
	prints("partition elect --unclean --all --dry-run", "No unclean election is needed")
}

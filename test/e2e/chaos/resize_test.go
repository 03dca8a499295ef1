//go:build chaos

package chaos

import (
	"bufio"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/admin/brokers"
	"github.com/stelelog/stele/test/harness"
)

// members returns the brokers that have replicas, and the voters, both sorted.
func (c *cluster) members() (brokerIDs, voters []int32) {
	c.t.Helper()
	var loads []brokers.BrokerLoad
	var listed []brokers.Voter
	must(c.t, json.Unmarshal([]byte(c.command([]string{"broker", "list", "--output=json"})), &loads))
	must(c.t, json.Unmarshal([]byte(c.command([]string{"quorum", "list", "--output=json"})), &listed))
	for _, b := range loads {
		if b.Replicas > 0 {
			brokerIDs = append(brokerIDs, b.Broker.Broker)
		}
	}
	for _, v := range listed {
		voters = append(voters, v.Node)
	}
	slices.Sort(brokerIDs)
	slices.Sort(voters)
	return brokerIDs, voters
}

func (c *cluster) wantMembers(want ...int32) {
	c.t.Helper()
	if brokers, voters := c.members(); !slices.Equal(brokers, want) || !slices.Equal(voters, want) {
		c.t.Fatalf("brokers %v have replicas and nodes %v vote, want %v for both\n%s", brokers, voters, want,
			c.command([]string{"balancer", "status"}))
	}
}

// run runs a command once, and expects it to succeed.
func (c *cluster) run(line string) {
	c.t.Helper()
	started := time.Now()
	out, err := exec.Command(stele, c.arguments(strings.Fields(line)...)...).CombinedOutput()
	if err != nil {
		c.t.Fatalf("stele %s: %v\n%s\n%s", line, err, out, c.logs())
	}
	c.t.Logf("stele %s took %v:\n%s", line, time.Since(started).Round(time.Millisecond), out)
}

// interruptRemoval starts to remove brokers, and presses Ctrl-C at the first line of progress.
func (c *cluster) interruptRemoval(ids ...string) {
	c.t.Helper()
	cmd := exec.Command(stele, c.arguments(slices.Concat([]string{"broker", "remove", "--yes"}, ids)...)...)
	stderr, err := cmd.StderrPipe()
	must(c.t, err)
	must(c.t, cmd.Start())
	var lines []string
	for scanner := bufio.NewScanner(stderr); scanner.Scan(); {
		lines = append(lines, scanner.Text())
		cmd.Process.Signal(os.Interrupt)
	}
	if err := cmd.Wait(); err == nil || !strings.Contains(fmt.Sprint(lines), "run this again") {
		c.t.Fatalf("want an interrupted removal to fail and say how to continue, got %v: %q", err, lines)
	}
}

// The first two nodes leave, so that the original voter and all of the original replicas must move. No command reassigns a
// partition.
func TestOneNodeGrowsToFiveAndShrinksToThreeWithoutLosingARecord(t *testing.T) {
	t.Parallel()
	c := &cluster{t: t, front: &node{t: t, dir: folder(t)}, network: newNetwork(t, 5)}
	var controllers []string
	for h := 1; h <= 5; h++ {
		controllers = append(controllers, c.network.name(h)+":9093")
	}
	for range 5 {
		n := c.add("broker.heartbeat.interval.ms=500", "balancer.settle.ms=3000", "controller.quorum.voters=")
		if len(c.nodes) > 1 {
			n.settings = append(n.settings, "controller.quorum.bootstrap.servers="+strings.Join(controllers, ","))
		}
	}
	c.front.seeds = []string{c.nodes[0].addr()}
	c.nodes[0].start()
	c.awaitReady(c.nodes[0])
	history := newHistory()
	write := func(topic string, partitions int32, replicas int16) *load {
		createTopics(t, c.front, partitions, replicas, topic)
		writers, producer := newLoad(history, 50*time.Millisecond), c.front.client()
		writers.goes(func() { writers.produce(producer, idempotentPrefix+topic, []string{topic}) })
		t.Cleanup(writers.cancel)
		return writers
	}
	single := write("single", 10, 1)
	c.run("group reset-offsets early --topic single --to earliest --execute") // creates __consumer_offsets with one replica

	for _, n := range c.nodes[1:] {
		n.start()
	}
	c.run("broker add 2 3 4 5")
	c.front.seeds = append(c.front.seeds, c.nodes[2].addr(), c.nodes[3].addr())
	triple := write("triple", 10, 3)
	c.run("config set --topic triple min.insync.replicas=2")
	c.run("balancer status --wait 3m")
	c.wantMembers(1, 2, 3, 4, 5)

	c.run("balancer pause") // so that the removal cannot finish before it is interrupted
	c.interruptRemoval("1", "2")
	c.run("balancer resume")
	var quorum []brokers.QuorumMember
	must(t, json.Unmarshal([]byte(c.command([]string{"quorum", "status", "--output=json"})), &quorum))
	leader := quorum[slices.IndexFunc(quorum, func(m brokers.QuorumMember) bool { return m.Role == "leader" })].Node
	if leader <= 2 {
		t.Errorf("node %d is draining, and still leads the quorum", leader)
	}
	c.nodes[leader-1].Kill()
	c.nodes[leader-1].start()
	c.awaitReady(c.nodes[leader-1])
	c.run("broker remove --yes 1 2")
	c.wantMembers(3, 4, 5)

	c.nodes[0].Kill()
	c.nodes[1].stop()
	c.nodes[1].start()
	c.awaitLog(1, "this broker has been removed from the cluster")
	c.nodes[1].stop()
	c.nodes, c.front.seeds = c.nodes[2:], c.front.seeds[1:]
	c.run("doctor --in-sync --wait 1m")
	for _, writers := range []*load{single, triple} {
		before := writers.writes.Load()
		harness.Until(t, "the remaining nodes acknowledge writes", func() bool { return writers.writes.Load() > before })
		writers.cancel()
	}
	newChecker(t, c.front, history, "single", "triple").check("at the end", true)
	c.finish()
}

func TestDeadVoterIsRemovedAndASpareControllerTakesItsVote(t *testing.T) {
	t.Parallel()
	settings := []string{"min.insync.replicas=2", "broker.heartbeat.interval.ms=500"}
	c := newHosts(t, 1, settings...)
	c.start()
	createTopics(t, c.front, 6, 3, "orders")
	history := newHistory()
	writers, producer := newLoad(history, 50*time.Millisecond), c.front.client()
	writers.goes(func() { writers.produce(producer, idempotentPrefix, []string{"orders"}) })
	t.Cleanup(writers.cancel)
	harness.Until(t, "writes are acknowledged", func() bool { return writers.writes.Load() > 0 })

	c.nodes[2].Kill()
	bootstrap := fmt.Sprintf("controller.quorum.bootstrap.servers=%s:9093,%s:9093", c.nodes[0].host, c.nodes[1].host)
	c.add(append(settings, "controller.quorum.voters=", bootstrap)...).start()
	c.nodes[3].eventually(time.Minute, 100*time.Millisecond, func() error {
		return exec.Command(stele, c.arguments("broker", "remove", "3", "--dry-run")...).Run()
	})
	c.run("broker remove --yes 3")
	c.wantMembers(1, 2, 4)

	// The machine is repaired. Its controller still takes itself for a voter.
	c.nodes[2].start()
	c.awaitLog(2, "this broker has been removed from the cluster")
	c.wantMembers(1, 2, 4)
	c.run("broker add 3")
	c.awaitReady(c.nodes...)
	writers.cancel()
	newChecker(t, c.front, history, "orders").check("at the end", true)
	c.finish()
}

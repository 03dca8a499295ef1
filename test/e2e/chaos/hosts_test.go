//go:build chaos

package chaos

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/stelelog/stele/test/harness"
)

// The tests in this file deploy clusters as operators do: one host per node, and Kafka's defaults.

// set adds settings for the next start. HOST and IPV6 stand for the node's host name and IPv6 address, HOST1 to HOST3
// and IPV61 to IPV63 for those of the first three nodes.
func (c *cluster) set(nodes []*node, settings ...string) {
	var pairs []string
	for h := 1; h <= 3; h++ {
		pairs = append(pairs, fmt.Sprint("HOST", h), c.network.name(h), fmt.Sprint("IPV6", h), c.network.ip6(h))
	}
	for _, n := range nodes {
		h := slices.Index(c.nodes, n) + 1
		names := strings.NewReplacer(append(pairs, "HOST", c.network.name(h), "IPV6", c.network.ip6(h))...)
		for _, s := range settings {
			n.settings = append(n.settings, names.Replace(s))
		}
	}
}

// makeDynamic configures a quorum by KIP-853, which the first node founds and the others join.
func (c *cluster) makeDynamic() {
	c.set(c.nodes, "controller.quorum.voters=", "controller.quorum.bootstrap.servers=HOST1:9093,HOST2:9093,HOST3:9093",
		"controller.quorum.auto.join.enable=true")
	c.nodes[0].format("--standalone")
}

func (n *node) format(flags ...string) {
	n.offline(append([]string{"storage", "format"}, flags...)...)
}

// mustNotStart starts the node and expects it to exit with an error that contains reason.
func (n *node) mustNotStart(reason string) {
	n.t.Helper()
	n.start()
	select {
	case <-n.exited():
	case <-time.After(30 * time.Second):
		n.t.Fatalf("the node runs, want %q\n%s", reason, n.log())
	}
	if !strings.Contains(n.log(), reason) {
		n.t.Fatalf("want %q:\n%s", reason, n.log())
	}
}

// once runs a command once, and returns its output and exit status.
func (c *cluster) once(stdin, line string) (string, int) {
	ctx, cancel := context.WithTimeout(c.t.Context(), time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, stele, append(strings.Fields(line), "-b", strings.Join(c.front.seeds, ","))...)
	cmd.Stdin = strings.NewReader(stdin)
	out, _ := cmd.CombinedOutput()
	return string(out), cmd.ProcessState.ExitCode()
}

// roundTrip creates a topic, writes a record to all its replicas and reads it in a group.
func (c *cluster) roundTrip(topic string, replicas int) {
	c.t.Helper()
	c.command(strings.Fields(fmt.Sprintf(
		"topic create %s --if-not-exists --replication-factor %d --config min.insync.replicas=%[2]d", topic, replicas)))
	if out, status := c.once("hello\n", "produce "+topic); status != 0 {
		c.t.Fatalf("produce: %s\n%s", out, c.logs())
	}
	if out := c.command([]string{"consume", topic, "--group", topic, "--stop-at-end"}); !strings.Contains(out,
		"hello") {
		c.t.Fatalf("consume: %s", out)
	}
}

// Each listener configuration gives a cluster that advertises reachable addresses and survives the active controller.
func TestHostsListenerConfigurations(t *testing.T) {
	t.Parallel()
	for name, settings := range map[string][]string{
		"nothing advertised":    nil,
		"dynamic quorum":        nil,
		"empty advertised host": {"advertised.listeners=PLAINTEXT://:9092"},
		"unspecified address": {
			"listeners=PLAINTEXT://0.0.0.0:9092,CONTROLLER://0.0.0.0:9093",
			"advertised.listeners=PLAINTEXT://HOST:9092",
		},
		"controller advertised as localhost": {
			"advertised.listeners=PLAINTEXT://HOST:9092,CONTROLLER://localhost:9093",
		},
		"external listener first": {
			"listeners=outside://:19092,PLAINTEXT://:9092,controller://:9093", "controller.listener.names=controller",
			"advertised.listeners=outside://localhost:29092,PLAINTEXT://HOST:9092",
			"listener.security.protocol.map=outside:PLAINTEXT,PLAINTEXT:PLAINTEXT,controller:PLAINTEXT",
		},
		"inter-broker listener": {
			"listeners=CLIENTS://:9092,INTERNAL://HOST:19092,CONTROLLER://HOST:9093",
			"inter.broker.listener.name=INTERNAL",
			"listener.security.protocol.map=CLIENTS:PLAINTEXT,INTERNAL:PLAINTEXT,CONTROLLER:PLAINTEXT",
		},
		"IPv6": {
			"listeners=PLAINTEXT://[::]:9092,CONTROLLER://[::]:9093", "advertised.listeners=PLAINTEXT://[IPV6]:9092",
			"controller.quorum.voters=1@[IPV61]:9093,2@[IPV62]:9093,3@[IPV63]:9093",
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := newHosts(t, 0)
			c.set(c.nodes, settings...)
			host := c.network.name(2)
			switch name {
			case "dynamic quorum":
				c.makeDynamic()
			case "IPv6":
				host = "[" + c.network.ip6(2) + "]"
			}
			c.start()
			if out := c.command([]string{"broker", "list"}); !strings.Contains(out, host+":9092") {
				t.Errorf("want %s:\n%s", host, out)
			}
			c.roundTrip("before", 3)
			c.crash(c.active())
			if out := c.command([]string{"group", "list"}); !strings.Contains(out, "before") {
				t.Errorf("the group is gone:\n%s", out)
			}
			c.roundTrip("after", 2)
		})
	}
}

// A wiped voter is ready only when the quorum can lose the next one.
func TestHostsRollingWipe(t *testing.T) {
	t.Parallel()
	for _, kind := range []string{"static", "dynamic", "controllers only"} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			c := newHosts(t, 1, "broker.session.timeout.ms=4000", "broker.heartbeat.interval.ms=500")
			switch kind {
			case "dynamic":
				c.makeDynamic()
			case "controllers only":
				c.set(c.nodes, "process.roles=controller", "listeners=CONTROLLER://:9093")
				c.front.seeds = []string{c.add("process.roles=broker", "listeners=PLAINTEXT://:9092").addr()}
				c.set(c.nodes[3:], "controller.quorum.voters=",
					"controller.quorum.bootstrap.servers=HOST1:9093,HOST2:9093")
			}
			for _, n := range c.nodes {
				n.start()
			}
			c.awaitReady(c.nodes...)
			c.command([]string{"topic", "create", "kept"})
			before := c.voters()
			if founder := c.nodes[0]; kind == "dynamic" {
				founder.Kill()
				founder.data += "-new"
				founder.format("--standalone")
				founder.mustNotStart("already has a quorum")
			}
			for i := range 3 {
				c.wipe(i)
			}
			after := c.voters()
			if len(after) != 3 || after["1"] == before["1"] || after["2"] == before["2"] || after["3"] == before["3"] {
				t.Errorf("the voters were %v and are %v", before, after)
			}
			c.command([]string{"config", "set", "--topic", "kept", "retention.ms=1000", "--yes"})
			c.finish()
		})
	}
}

// A second process with a voter's node id gets no vote, with a copy of its disk or with an empty one, even while the
// voter is down. An operator moves the vote there with the runbook.
func TestHostsDuplicateNodeID(t *testing.T) {
	t.Parallel()
	c := newHosts(t, 1)
	c.makeDynamic()
	c.start()
	before, voter := c.voters(), c.nodes[2]
	second := c.add(voter.settings...)
	second.settings = append(second.settings, "process.roles=controller", "listeners=CONTROLLER://:9093",
		"controller.quorum.auto.join.enable=false")
	voter.stop()
	copied := second.data + "-copy"
	if err := os.CopyFS(copied, os.DirFS(voter.data)); err != nil {
		t.Fatal(err)
	}
	second.start()
	c.awaitLog(3, "this controller has no vote")
	<-time.After(6 * time.Second) // longer than a replacement takes
	why, now := fmt.Sprint(second.readyz()), c.voters()
	if !strings.Contains(why, "no vote") || !maps.Equal(now, before) {
		t.Fatalf("/readyz: %q; the voters were %v and are %v", why, before, now)
	}
	voter.start()
	c.awaitReady(voter)
	second.stop()
	own := slices.Clone(second.settings)
	c.set(c.nodes[3:], "log.dirs="+copied, "advertised.listeners=CONTROLLER://HOST3:9093")
	second.mustNotStart("is a copy")

	voter.Kill()
	second.settings = own
	second.start()
	for _, command := range runbook(t, "Moving a voter",
		map[string]string{"10.0.0.4:9093": second.host + ":9093"}) {
		c.command(command)
	}
	c.awaitReady(second)
}

// A voter's name resolves only after the others have started, and later moves to another address.
func TestHostsNameAppearsAndMoves(t *testing.T) {
	t.Parallel()
	c := newHosts(t, 1, "replica.socket.timeout.ms=3000", "broker.session.timeout.ms=4000")
	name, n := "moving."+c.network.name(3), c.nodes[2]
	c.set(c.nodes, "controller.quorum.voters=1@HOST1:9093,2@HOST2:9093,3@"+name+":9093")
	c.set(c.nodes[2:], "advertised.listeners=PLAINTEXT://"+name+":9092")
	c.front.seeds = c.front.seeds[:2]
	for i := range 2 {
		c.nodes[i].start()
		c.awaitLog(i, "voter 3 has not responded yet")
	}
	n.start()
	c.network.resolve(name, 0, 3)
	c.awaitReady(c.nodes...)
	c.roundTrip("before", 3)

	c.network.isolate(3) // no connection is closed, as when a machine loses power
	n.Kill()
	c.network.resolve(name, 3, 4)
	n.host, n.Prefix = c.network.name(4), c.network.enter(4)
	n.start()
	c.awaitReady(n)
	c.settled("at the new address", "before")
	c.roundTrip("after", 3)
}

// After a power cut, the first voter to boot outlasts the registration timeout: the next one needs it for a majority.
func TestHostsVotersStartLate(t *testing.T) {
	t.Parallel()
	c := newHosts(t, 0)
	c.start()
	c.crash(0, 1, 2)
	c.network.isolate(3)
	c.set(c.nodes[:1], "initial.broker.registration.timeout.ms=15000")
	c.nodes[0].start()
	<-time.After(16 * time.Second)
	c.nodes[0].mustRun()
	c.nodes[1].start()
	c.awaitReady(c.nodes[:2]...)
}

// The active controller's host drops all packets. Commands report partial results, the other nodes go on, and the
// isolated node stops when told to.
func TestHostsBlackHole(t *testing.T) {
	t.Parallel()
	c := newHosts(t, 0)
	c.start()
	c.roundTrip("before", 3)
	lost := c.active()
	c.front.seeds[0], c.front.seeds[lost] = c.front.seeds[lost], c.front.seeds[0]
	c.network.isolate(lost + 1)
	if out, status := c.once("", "cluster log-dirs"); status != 1 || strings.Count(out, "online") != 2 {
		t.Errorf("cluster log-dirs: status %d\n%s", status, out)
	}
	c.nodes[lost].stop()
	c.front.seeds = c.front.seeds[1:]
	c.command([]string{"group", "list"}) // succeeds once the broker is fenced
	c.roundTrip("after", 2)
	if logs := c.logs(); strings.Contains(logs, "fenced=true") {
		t.Errorf("a reachable broker was fenced:\n%s", logs)
	}
}

// A host that drops all packets is fenced on the reports of its neighbors, long before its session expires.
func TestHostsVanishedHostIsFencedEarly(t *testing.T) {
	t.Parallel()
	c := newHosts(t, 0, "broker.session.timeout.ms=120000", "broker.unresponsive.timeout.ms=2000")
	c.start()
	c.roundTrip("before", 3)
	lost := (c.active() + 1) % 3
	c.network.isolate(lost + 1)
	c.awaitFenced(lost)
	if logs := c.logs(); strings.Count(logs, `"broker fenced"`) != strings.Count(logs, fencedLine(lost)) {
		t.Errorf("a reachable broker was fenced:\n%s", logs)
	}
}

func fencedLine(i int) string { return fmt.Sprint(`"broker fenced" broker=`, i+1) }

// awaitFenced waits up to 30 s for the broker of node i to be fenced.
func (c *cluster) awaitFenced(i int) {
	c.t.Helper()
	harness.Eventually(c.t, 30*time.Second, 50*time.Millisecond, func() error {
		logs := c.logs()
		return harness.Expect(strings.Contains(logs, fencedLine(i)),
			"broker %d was not fenced before its session expired\n%s", i+1, logs)
	})
}

// A broker advertises localhost, so its address always refuses the controller. That is no evidence of a crash.
func TestHostsUnreachableListenerDoesNotFence(t *testing.T) {
	t.Parallel()
	c := newHosts(t, 1, "broker.session.timeout.ms=60000", "broker.unresponsive.timeout.ms=2000")
	c.start()
	n := c.add("process.roles=broker", "listeners=PLAINTEXT://:29092",
		"advertised.listeners=PLAINTEXT://localhost:29092",
		"broker.heartbeat.interval.ms=8000")
	n.start()
	c.awaitReady(n)
	dead := c.active()
	c.crash(dead)
	c.front.seeds = slices.Delete(c.front.seeds, dead, dead+1)
	c.awaitFenced(dead)
	<-time.After(time.Second) // all brokers are examined at the same time
	if logs := c.logs(); strings.Contains(logs, `"broker fenced" broker=4`) {
		t.Errorf("the live broker was fenced:\n%s", logs)
	}
}

// Apache Kafka's controller.properties and broker.properties run side by side on one host.
func TestHostsTwoRolesOnOneHost(t *testing.T) {
	t.Parallel()
	c := newHosts(t, 0)
	controller, broker := c.nodes[0], c.nodes[1]
	const servers = "controller.quorum.bootstrap.servers=localhost:9093"
	controller.settings = []string{
		servers, "process.roles=controller", "listeners=CONTROLLER://:9093", "cluster.id=one",
	}
	broker.settings = []string{servers, "process.roles=broker", "node.id=2", "listeners=PLAINTEXT://:9092",
		"offsets.topic.replication.factor=1", "group.initial.rebalance.delay.ms=0"}
	controller.Prefix, c.front.seeds = broker.Prefix, []string{broker.addr()}
	controller.format("--standalone")
	controller.start()
	c.awaitLog(0, "msg=ready")
	broker.mustNotStart("set cluster.id")
	c.set(c.nodes[1:2], "cluster.id=one")
	broker.start()
	c.awaitLog(1, "msg=ready")
	c.roundTrip("t", 1)
}

// The node serves its first log directory whatever is wrong with the volume of the second.
func TestHostsSecondLogDirectoryIsUnusable(t *testing.T) {
	t.Parallel()
	for _, fault := range []string{"read-only", "missing in a read-only parent", "full", "a file", "new volume"} {
		t.Run(fault, func(t *testing.T) {
			volume := smallDisk(t, 16)
			second, offline := filepath.Join(volume, "data"), 1
			var err error
			switch fault {
			case "read-only":
				second = volume
				fallthrough
			case "missing in a read-only parent":
				err = unix.Mount("", volume, "", unix.MS_REMOUNT|unix.MS_RDONLY, "")
			case "full":
				fill(t, volume)
			case "a file":
				err = os.WriteFile(second, nil, 0o644)
			case "new volume":
				second, offline = volume, 0
				err = errors.Join(os.Mkdir(volume+"/lost+found", 0), os.Mkdir(volume+"/.snapshot", 0o555))
			}
			if err != nil {
				t.Fatal(err)
			}
			n := newNode(t)
			n.settings = append(n.settings, "log.dirs="+n.data+","+second, "log.dir.reserve.bytes=0")
			for range 2 {
				n.start()
				n.mustAck("t", "key")
				out, err := exec.Command(stele, "cluster", "log-dirs", "-b", n.addr()).CombinedOutput()
				if err != nil || strings.Count(string(out), "  offline  ") != offline {
					t.Errorf("log-dirs: %v\n%s", err, out)
				}
				n.stop()
			}
		})
	}
}

//go:build interop

package migration

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/reference"
)

const (
	stepTimeout  = 6 * time.Minute // a JVM can take three minutes to start on a loaded machine
	pollInterval = 250 * time.Millisecond
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// keepLogs reports whether to keep the logs of a passed test too, with every request of the clients.
func keepLogs() bool { return os.Getenv("STELE_MIGRATION_KEEP") != "" }

// node is a directory with server.properties, data/ and server.log, and the process that runs on it.
type node struct {
	id                 int
	dir                string
	broker, controller string // addresses; "" without that role
	process            *harness.Process
}

func (n *node) path(name string) string { return filepath.Join(n.dir, name) }

type cluster struct {
	*testing.T
	dir   string // kept after a failure, or with keepLogs
	nodes []*node
	flags []string // for the commands that connect to the cluster
}

// newCluster allocates one node for each value of process.roles.
func newCluster(t *testing.T, roles ...string) *cluster {
	harness.MustBinary(t) // the build must not count against the timeout of a step
	dir, err := os.MkdirTemp("", "stele-migration-")
	must(t, err)
	c := &cluster{T: t, dir: dir}
	for i, role := range roles {
		n := &node{id: i + 1, dir: filepath.Join(dir, fmt.Sprint(i+1))}
		must(t, os.Mkdir(n.dir, 0o755))
		if strings.Contains(role, "broker") {
			n.broker = harness.FreeAddr(t)
		}
		if strings.Contains(role, "controller") {
			n.controller = harness.FreeAddr(t)
		}
		c.nodes = append(c.nodes, n)
	}
	c.flags = []string{"--bootstrap-server", strings.Join(c.brokers(), ",")}
	t.Cleanup(func() {
		for _, n := range c.nodes {
			n.process.Kill()
		}
		if t.Failed() || keepLogs() {
			t.Log("the nodes' directories and logs are in", dir)
		} else {
			must(t, os.RemoveAll(dir))
		}
	})
	return c
}

func (c *cluster) brokers() (addresses []string) {
	for _, n := range c.nodes {
		if n.broker != "" {
			addresses = append(addresses, n.broker)
		}
	}
	return addresses
}

// controllers joins the controllers, each formatted by entry.
func (c *cluster) controllers(entry func(*node) string) string {
	var all []string
	for _, n := range c.nodes {
		if n.controller != "" {
			all = append(all, entry(n))
		}
	}
	return strings.Join(all, ",")
}

func (c *cluster) staticQuorum() string {
	return "controller.quorum.voters=" +
		c.controllers(func(n *node) string { return fmt.Sprint(n.id, "@", n.controller) })
}

func (c *cluster) dynamicQuorum() string {
	return "controller.quorum.bootstrap.servers=" + c.controllers(func(n *node) string { return n.controller })
}

// configure writes each node's server.properties, with brokers on the named listener.
func (c *cluster) configure(listener string, settings ...string) {
	for _, n := range c.nodes {
		var roles, listeners []string
		if n.broker != "" {
			roles, listeners = append(roles, "broker"), append(listeners, listener+"://"+n.broker)
		}
		if n.controller != "" {
			roles, listeners = append(roles, "controller"), append(listeners, "CONTROLLER://"+n.controller)
		}
		lines := append([]string{
			fmt.Sprint("node.id=", n.id), "log.dirs=" + n.path("data"), "process.roles=" + strings.Join(roles, ","),
			"listeners=" + strings.Join(listeners, ","), "controller.listener.names=CONTROLLER",
			"min.insync.replicas=2", "offsets.topic.num.partitions=3", "transaction.state.log.num.partitions=3",
			"group.initial.rebalance.delay.ms=0", "initial.broker.registration.timeout.ms=180000",
		}, settings...)
		must(c.T, os.WriteFile(n.path("server.properties"), []byte(strings.Join(lines, "\n")+"\n"), 0o600))
	}
}

// environment is that of all servers. server.properties is also Kafka's, so it has no HTTP address for Stele.
func environment() []string { return append(os.Environ(), "STELE_HTTP_LISTEN=127.0.0.1:0") }

// startStele runs a build of Stele in the node's directory, without waiting for it.
func (c *cluster) startStele(n *node, binary string, args ...string) {
	stele := harness.Node{Binary: binary, Args: args, Env: environment(), WorkDir: n.dir, LogFile: n.path("server.log")}
	must(c.T, stele.Start(""))
	n.process = stele.Process
}

// startKafka runs Apache Kafka in the node's directory, without waiting for it.
func (c *cluster) startKafka(n *node) {
	kafka := reference.Node{Dir: n.dir, Env: environment(), OwnProperties: true}
	var err error
	n.process, err = kafka.Launch()
	must(c.T, err)
}

// stop shuts a node down cleanly.
func (c *cluster) stop(n *node) {
	if err := n.process.Stop(stepTimeout); !reference.StoppedCleanly(err) {
		must(c.T, err)
	}
}

// stele runs the current build in dir, and returns its standard output. The error has its standard error.
func (c *cluster) stele(dir string, args ...string) ([]byte, error) {
	cmd := exec.CommandContext(c.Context(), harness.MustBinary(c.T), args...)
	var stderr strings.Builder
	cmd.Dir, cmd.Stderr = dir, &stderr
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("stele %s: %w\n%s", strings.Join(args, " "), err, &stderr)
	}
	return out, err
}

// admin runs a command against the cluster.
func (c *cluster) admin(args ...string) ([]byte, error) {
	return c.stele(c.dir, append(args, c.flags...)...)
}

// await repeats a command against the cluster until it succeeds. It fails as soon as a node exits.
func (c *cluster) await(args ...string) (out []byte) {
	c.Helper()
	logged := time.Now()
	harness.Eventually(c.T, stepTimeout, pollInterval, func() (err error) {
		for _, n := range c.nodes {
			select {
			case <-n.process.Done:
				log, _ := os.ReadFile(n.path("server.log"))
				c.Fatalf("node %d exited:\n%s", n.id, log[max(0, len(log)-4000):])
			default:
			}
		}
		began := time.Now()
		if out, err = c.admin(args...); err != nil && time.Since(logged) > 20*time.Second {
			logged = time.Now()
			c.Logf("%s still waiting: %v", began.Format(time.TimeOnly), err)
		}
		return err
	})
	return out
}

package harness

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
)

// FirstControllerID is the node ID of the first dedicated controller. Brokers are numbered from 1.
const FirstControllerID = 100

// failureLogLines is how much of each server's log a failed test prints, unless STELE_LOGS is set.
const failureLogLines = 40

// ClusterOptions describes a cluster.
type ClusterOptions struct {
	Brokers int
	// Controllers is the number of dedicated controllers. If it is 0, the brokers are also controllers.
	Controllers int
	// Combined limits that to the first brokers, if it is not 0.
	Combined int
	// Settings (name=value) apply to all servers. They must include cluster.id. controller.quorum.voters is replaced.
	Settings []string
	HTTP     bool          // whether the brokers serve HTTP
	Timeout  time.Duration // see [Server]
}

// Cluster is a set of stele processes on loopback addresses that stay the same across restarts.
type Cluster struct {
	Brokers     []*Server // Brokers[0] is node 1
	Controllers []*Server // the dedicated ones
	Settings    []string  // those of the options, and the voters
}

// NewCluster assigns directories and addresses, and starts nothing, so that single servers can be given their own
// settings first:
//
//	c := harness.NewCluster(t, harness.ClusterOptions{
//		Brokers: 3, Settings: []string{"cluster.id=example"}, Timeout: time.Minute,
//	})
//	c.Brokers[2].Settings = []string{"broker.rack=west"}
//	c.Run(t)
//	c.Brokers[0].Kill()
//	c.Brokers[0].Run(t)
//
// When the test ends, all processes are killed. If it has failed, the end of each log is printed, or all of it if the
// environment variable STELE_LOGS is set.
func NewCluster(t testing.TB, options ClusterOptions) *Cluster {
	t.Helper()
	c := &Cluster{}
	for i := range options.Controllers {
		c.Controllers = append(c.Controllers, &Server{ID: int32(FirstControllerID + i), ControllerAddr: FreeAddr(t)})
	}
	for i := range options.Brokers {
		broker := &Server{ID: int32(i + 1), Addr: FreeAddr(t)}
		mayBeController := options.Combined == 0 || i < options.Combined
		if options.Controllers == 0 && mayBeController {
			broker.ControllerAddr = FreeAddr(t)
		}
		if options.HTTP {
			broker.HTTPAddr = FreeAddr(t)
		}
		c.Brokers = append(c.Brokers, broker)
	}
	c.Settings = slices.Concat(options.Settings, []string{"controller.quorum.voters=" + c.voters()})
	dir := t.TempDir()
	for _, s := range c.Servers() {
		s.Dir = filepath.Join(dir, fmt.Sprint(s.ID))
		s.Defaults = c.Settings
		s.Timeout = options.Timeout
	}
	t.Cleanup(func() {
		c.Kill()
		if t.Failed() {
			c.printLogs(t)
		}
	})
	return c
}

// Servers returns the dedicated controllers, followed by the brokers.
func (c *Cluster) Servers() []*Server { return slices.Concat(c.Controllers, c.Brokers) }

// Bootstrap returns the client addresses of all brokers, running or not.
func (c *Cluster) Bootstrap() (addrs []string) {
	for _, broker := range c.Brokers {
		addrs = append(addrs, broker.Addr)
	}
	return addrs
}

// Run starts all servers and waits until they are ready.
func (c *Cluster) Run(t testing.TB) {
	t.Helper()
	// No server becomes ready before a majority of the controllers runs.
	for _, s := range c.Servers() {
		s.Launch(t)
	}
	for _, s := range c.Servers() {
		s.AwaitReady(t)
	}
}

// Kill kills all running servers.
func (c *Cluster) Kill() {
	for _, s := range c.Servers() {
		s.Kill()
	}
}

// Voters returns the setting controller.quorum.voters for controllers with these addresses and the node IDs 1, 2 and
// so on. It is for clusters that [NewCluster] cannot form, such as those with Apache Kafka's nodes.
func Voters(controllerAddrs ...string) string {
	var voters []string
	for i, addr := range controllerAddrs {
		voters = append(voters, fmt.Sprintf("%d@%s", i+1, addr))
	}
	return "controller.quorum.voters=" + strings.Join(voters, ",")
}

// Each calls do for all nodes in parallel, and joins the errors. Use it for starts that wait for readiness: no node
// becomes ready before a majority of the controllers runs.
func Each[N any](nodes []N, do func(i int, node N) error) error {
	var all sync.WaitGroup
	errs := make([]error, len(nodes))
	for i, node := range nodes {
		all.Go(func() { errs[i] = do(i, node) })
	}
	all.Wait()
	return errors.Join(errs...)
}

func (c *Cluster) voters() string {
	var voters []string
	for _, s := range c.Servers() {
		if s.ControllerAddr != "" {
			voters = append(voters, fmt.Sprintf("%d@%s", s.ID, s.ControllerAddr))
		}
	}
	return strings.Join(voters, ",")
}

func (c *Cluster) printLogs(t testing.TB) {
	for _, s := range c.Servers() {
		lines := s.Lines()
		if omitted := len(lines) - failureLogLines; omitted > 0 && os.Getenv("STELE_LOGS") == "" {
			t.Logf("the first %d log lines of %v are omitted; set STELE_LOGS=1 to see them", omitted, s)
			lines = lines[omitted:]
		}
		t.Logf("log of %v:\n%s", s, strings.Join(lines, "\n"))
	}
}

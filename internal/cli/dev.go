package cli

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/spf13/cobra"
)

// devOptions are the flags of stele dev.
type devOptions struct {
	nodes   int
	dataDir string
	port    int
	set     []string
	secure  bool
	tiered  bool
}

// devStep is the port distance between nodes. devMetrics is the distance from a node's client port to its metrics port.
const (
	devStep    = 10
	devMetrics = 9644 - 9092
)

const devHelp = `  status            show the state of the nodes and the cluster
  kill N            kill node N (SIGKILL)
  stop N            stop node N cleanly
  start N           start node N again
  pause N           suspend node N (SIGSTOP)
  resume N          resume node N
  quit              stop all nodes
`

func newDev(e *env) *cobra.Command {
	var o devOptions
	cmd := &cobra.Command{
		Use:   "dev",
		Short: "Run a local multi-node cluster for development",
		Long: `Run a local multi-node cluster for development. Each node is a separate process
running ` + "`stele serve`" + ` as broker and controller. Topics default to three replicas and
min.insync.replicas=2. --data-dir holds the data, the logs and each node's editable
settings, node-N.properties.

The client ports are 9092, 9102 and 9112; the metrics ports are 9644, 9654 and 9664.
With --secure, every Kafka listener uses TLS, SCRAM and ACLs, and --data-dir also holds
a generated CA and client files for Stele, Java and kcat.

These commands are read from standard input:

` + devHelp,
		Example: `  stele dev
  stele dev --secure
  stele dev --tiered
  stele dev --nodes 5 --port 19092
  (sleep 5; echo kill 2; sleep 5; echo start 2; sleep 5; echo quit) | stele dev`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return e.dev(cmd.Context(), o) },
	}
	flags := cmd.Flags()
	flags.IntVarP(&o.nodes, "nodes", "n", 3, "number of nodes, 1 to 9")
	flags.StringVarP(&o.dataDir, "data-dir", "d", "./stele-dev", "directory for data, settings and logs")
	flags.IntVarP(&o.port, "port", "p", 9092, "client port of the first node; each further node adds 10")
	flags.StringArrayVarP(&o.set, "set", "s", nil, "setting name=value of every node; may be repeated")
	flags.BoolVar(&o.secure, "secure", false, "use TLS, SCRAM and ACLs, and write client files")
	flags.BoolVar(&o.tiered, "tiered", false, "enable tiered storage, with the directory remote in --data-dir as the store")
	return cmd
}

// devCluster supervises the node processes.
type devCluster struct {
	e        *env
	o        devOptions
	nodes    []*devNode
	secrets  devSecrets // with --secure
	outputMu sync.Mutex // serializes output
}

// devNode is a node whose process can be restarted.
type devNode struct {
	c    *devCluster
	id   int
	port int

	mu       sync.Mutex
	cmd      *exec.Cmd
	done     chan struct{} // closed when the process has ended
	from     int64         // log file offset at which the process started
	paused   bool
	stopping bool // the exit is expected
}

func (e *env) dev(ctx context.Context, o devOptions) error {
	if o.nodes < 1 || o.nodes > 9 {
		return usagef("--nodes %d: expected 1 to 9", o.nodes)
	}
	if last := o.port + (o.nodes-1)*devStep + devMetrics; o.port < 1 || last > 65535 {
		return usagef("--port %d: %d nodes need ports up to %d", o.port, o.nodes, last)
	}
	dir, err := filepath.Abs(o.dataDir)
	if err != nil {
		return err
	}
	o.dataDir = dir
	if err := o.enableTiering(); err != nil {
		return err
	}
	c := &devCluster{e: e, o: o}
	for id := 1; id <= o.nodes; id++ {
		c.nodes = append(c.nodes, &devNode{c: c, id: id, port: o.port + (id-1)*devStep})
	}
	if first := c.nodes[0].addr(); accepts(first) {
		return fmt.Errorf("%s is in use: stop the other process, or choose other ports with --port", first)
	}
	if err := c.prepare(ctx); err != nil {
		return err
	}
	defer c.stopAll()
	began := time.Now()
	for _, n := range c.nodes {
		if err := n.start(); err != nil {
			return err
		}
	}
	if err := c.waitReady(ctx); err != nil {
		return err
	}
	if o.secure && ctx.Err() == nil {
		if err := c.grantApp(ctx); err != nil {
			return err
		}
	}
	c.printf("the cluster is ready after %s; clients: --bootstrap-server %s\n",
		time.Since(began).Round(time.Millisecond), c.bootstrap())
	c.printf("console: %s\n", c.nodes[0].consoleURL())
	if o.secure {
		c.printf("log in there as %s, with the password in %s\n", devAdminUser, c.file("secrets.json"))
		c.printSecureHelp()
	}
	return c.prompt(ctx)
}

func (c *devCluster) printf(format string, args ...any) {
	c.outputMu.Lock()
	defer c.outputMu.Unlock()
	fmt.Fprintf(c.e.out, format, args...)
}

func (c *devCluster) bootstrap() string {
	var addrs []string
	for _, n := range c.nodes {
		addrs = append(addrs, n.addr())
	}
	return strings.Join(addrs, ",")
}

func (n *devNode) addr() string     { return net.JoinHostPort("127.0.0.1", strconv.Itoa(n.port)) }
func (n *devNode) settings() string { return n.path("properties") }
func (n *devNode) consoleURL() string {
	return fmt.Sprintf("http://127.0.0.1:%d/", n.port+devMetrics)
}
func (n *devNode) path(suffix string) string {
	return filepath.Join(n.c.o.dataDir, fmt.Sprintf("node-%d.%s", n.id, suffix))
}

// prepare writes the settings of nodes that have none yet.
func (c *devCluster) prepare(ctx context.Context) error {
	if err := os.MkdirAll(c.o.dataDir, 0o755); err != nil {
		return err
	}
	_, settingsErr := os.Stat(c.nodes[0].settings())
	if _, err := os.Stat(c.file("secrets.json")); settingsErr == nil && (err == nil) != c.o.secure {
		return fmt.Errorf("%s belongs to a cluster with --secure=%t: use that, or another --data-dir", c.o.dataDir,
			!c.o.secure)
	}
	listener, extra := "PLAINTEXT", ""
	if c.o.secure {
		if err := c.prepareSecrets(); err != nil {
			return err
		}
		listener, extra = "SASL_SSL", c.secureSettings()
	}
	var voters []string
	for _, n := range c.nodes {
		voters = append(voters, fmt.Sprintf("%d@127.0.0.1:%d", n.id, n.port+1))
	}
	copies := min(c.o.nodes, 3)
	for _, n := range c.nodes {
		text := fmt.Sprintf(`# Node %d of a cluster on one machine; kept, and read at each start.
node.id=%d
cluster.id=dev
listeners=%s://127.0.0.1:%d,CONTROLLER://127.0.0.1:%d
controller.quorum.voters=%s
http.listen=127.0.0.1:%d
log.dirs=%s
default.replication.factor=%d
offsets.topic.replication.factor=%d
transaction.state.log.replication.factor=%d
share.coordinator.state.topic.replication.factor=%d
transaction.state.log.min.isr=%d
share.coordinator.state.topic.min.isr=%d
min.insync.replicas=%d
group.initial.rebalance.delay.ms=0
`, n.id, n.id, listener, n.port, n.port+1, strings.Join(voters, ","), n.port+devMetrics,
			filepath.Join(c.o.dataDir, fmt.Sprintf("node-%d", n.id)),
			copies, copies, copies, copies, max(1, copies-1), max(1, copies-1), max(1, copies-1))
		have, err := os.ReadFile(n.settings())
		switch {
		case errors.Is(err, os.ErrNotExist):
			if err := os.WriteFile(n.settings(), []byte(text+extra), 0o600); err != nil {
				return err
			}
		case err != nil:
			return err
		case !strings.Contains(string(have), "controller.quorum.voters="+strings.Join(voters, ",")):
			return fmt.Errorf("%s belongs to a cluster with other nodes or ports: use the original --nodes and --port, or another --data-dir",
				n.settings())
		}
		if c.o.secure {
			if err := n.formatSecure(ctx); err != nil {
				return err
			}
		}
	}
	return nil
}

// start launches the process. It fails if the process is already running.
func (n *devNode) start() error {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.running() {
		return fmt.Errorf("node %d is already running", n.id)
	}
	self, err := os.Executable()
	if err != nil {
		return err
	}
	log, err := os.OpenFile(n.path("log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return err
	}
	defer log.Close()
	before, err := log.Stat()
	if err != nil {
		return err
	}
	args := []string{"serve", "--config", n.settings()}
	for _, s := range n.c.o.set {
		args = append(args, "--set", s)
	}
	cmd := exec.Command(self, args...)
	cmd.Stdout, cmd.Stderr = log, log
	cmd.SysProcAttr = devProcess()
	if err := cmd.Start(); err != nil {
		return err
	}
	done := make(chan struct{})
	n.cmd, n.done, n.from, n.paused, n.stopping = cmd, done, before.Size(), false, false
	go func() {
		_ = cmd.Wait() // the result is in ProcessState
		close(done)
		n.mu.Lock()
		stopping := n.stopping
		n.mu.Unlock()
		if !stopping {
			n.c.printf("node %d has ended: %v; see %s\n", n.id, cmd.ProcessState, n.path("log"))
		}
	}()
	return nil
}

// running reports whether the process is alive. The caller holds mu.
func (n *devNode) running() bool {
	if n.cmd == nil {
		return false
	}
	select {
	case <-n.done:
		return false
	default:
		return true
	}
}

// signal sends s to the process. stopping marks its exit as expected.
func (n *devNode) signal(s syscall.Signal, stopping bool) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	if !n.running() {
		return fmt.Errorf("node %d is not running", n.id)
	}
	n.stopping = n.stopping || stopping
	switch s {
	case syscall.SIGSTOP:
		n.paused = true
	case syscall.SIGCONT:
		n.paused = false
	}
	return n.cmd.Process.Signal(s)
}

// end sends s and waits for the process to exit. A suspended process is resumed so that it can shut down.
func (n *devNode) end(s syscall.Signal) error {
	if err := n.signal(s, true); err != nil {
		return err
	}
	n.mu.Lock()
	paused, done, process := n.paused, n.done, n.cmd.Process
	n.mu.Unlock()
	if paused && s != syscall.SIGKILL {
		_ = process.Signal(syscall.SIGCONT) // fails only if it has exited
	}
	select {
	case <-done:
		return nil
	case <-time.After(time.Minute):
		_ = process.Kill()
		<-done
		return fmt.Errorf("node %d did not stop within a minute and was killed", n.id)
	}
}

// stopAll stops the running nodes concurrently.
func (c *devCluster) stopAll() {
	var all sync.WaitGroup
	for _, n := range c.nodes {
		all.Go(func() {
			n.mu.Lock()
			running := n.running()
			n.mu.Unlock()
			if !running {
				return
			}
			if err := n.end(syscall.SIGTERM); err != nil {
				c.printf("%v\n", err)
			}
		})
	}
	all.Wait()
}

// state returns down, paused, starting or up.
func (n *devNode) state() string {
	n.mu.Lock()
	running, paused := n.running(), n.paused
	n.mu.Unlock()
	switch {
	case !running:
		return "down"
	case paused:
		return "paused"
	case accepts(n.addr()):
		return "up"
	}
	return "starting"
}

// accepts reports whether addr accepts TCP connections.
func accepts(addr string) bool {
	conn, err := net.DialTimeout("tcp", addr, 200*time.Millisecond)
	if err != nil {
		return false
	}
	conn.Close()
	return true
}

// waitReady waits until every node has logged that it is ready.
func (c *devCluster) waitReady(ctx context.Context) error {
	tick := time.NewTicker(10 * time.Millisecond)
	defer tick.Stop()
	for _, n := range c.nodes {
		for !n.ready() {
			select {
			case <-ctx.Done():
				return nil
			case <-n.done:
				return fmt.Errorf("node %d has ended: %s", n.id, n.lastLine())
			case <-tick.C:
			}
		}
	}
	return nil
}

// ready reports whether the process has logged that it is ready.
func (n *devNode) ready() bool { return strings.Contains(n.logText(), "msg=ready ") }

// logText returns the log output of the latest process.
func (n *devNode) logText() string {
	text, err := os.ReadFile(n.path("log"))
	if err != nil || int64(len(text)) < n.from {
		return ""
	}
	return string(text[n.from:])
}

func (n *devNode) lastLine() string {
	lines := strings.Split(strings.TrimSpace(n.logText()), "\n")
	return strings.TrimPrefix(lines[len(lines)-1], "stele: ")
}

// prompt runs commands from standard input until quit or until ctx is done. The nodes keep running at end of input.
func (c *devCluster) prompt(ctx context.Context) error {
	lines := make(chan string)
	go func() {
		defer close(lines)
		in := bufio.NewScanner(c.e.in)
		for in.Scan() {
			select {
			case lines <- in.Text():
			case <-ctx.Done():
				return
			}
		}
	}()
	c.printf("%s", devHelp)
	for {
		select {
		case <-ctx.Done():
			return nil
		case line, more := <-lines:
			if !more {
				<-ctx.Done()
				return nil
			}
			words := strings.Fields(line)
			if len(words) == 0 {
				continue
			}
			if words[0] == "quit" || words[0] == "exit" {
				return nil
			}
			if err := c.command(ctx, words); err != nil {
				c.printf("%v\n", err)
			}
		}
	}
}

func (c *devCluster) command(ctx context.Context, words []string) error {
	if words[0] == "status" {
		return c.status(ctx)
	}
	act, ok := map[string]func(*devNode) error{
		"kill":   func(n *devNode) error { return n.end(syscall.SIGKILL) },
		"stop":   func(n *devNode) error { return n.end(syscall.SIGTERM) },
		"start":  (*devNode).start,
		"pause":  func(n *devNode) error { return n.signal(syscall.SIGSTOP, false) },
		"resume": func(n *devNode) error { return n.signal(syscall.SIGCONT, false) },
	}[words[0]]
	if !ok {
		return fmt.Errorf("there is no command %q; use:\n%s", words[0], strings.TrimRight(devHelp, "\n"))
	}
	if len(words) != 2 {
		return fmt.Errorf("%s: which node? %s 1 to %d", words[0], words[0], len(c.nodes))
	}
	id, err := strconv.Atoi(words[1])
	if err != nil || id < 1 || id > len(c.nodes) {
		return fmt.Errorf("there is no node %s: 1 to %d", words[1], len(c.nodes))
	}
	n := c.nodes[id-1]
	if err := act(n); err != nil {
		return err
	}
	c.printf("node %d: %s\n", id, map[string]string{
		"kill": "killed", "stop": "stopped", "start": "started", "pause": "paused", "resume": "resumed",
	}[words[0]])
	return nil
}

// status prints the process states and the output of cluster describe.
func (c *devCluster) status(ctx context.Context) error {
	t := table{header: []string{"NODE", "STATE", "CLIENTS", "CONSOLE", "METRICS"}}
	bootstrap := ""
	for _, n := range c.nodes {
		state := n.state()
		if state == "up" && bootstrap == "" {
			bootstrap = n.addr()
		}
		t.add(n.id, state, n.addr(), n.consoleURL(), n.consoleURL()+"metrics")
	}
	c.outputMu.Lock()
	err := c.e.show(nil, t)
	c.outputMu.Unlock()
	if err != nil {
		return err
	}
	if bootstrap == "" {
		return nil
	}
	var out strings.Builder
	limited, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	args := []string{"cluster", "describe", "--bootstrap-server", bootstrap, "--command-config", c.clientFile()}
	if execute(limited, args, strings.NewReader(""), &out, io.Discard) == exitDone {
		c.printf("%s", out.String())
	}
	return nil
}

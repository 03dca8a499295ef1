// Package devcluster runs the local cluster of `stele dev`. Each node is a child process that runs `stele serve`, so
// that it can be killed or suspended like a real one.
//
// Start reading at Run. settings.go writes the nodes' settings, secure.go adds TLS, SCRAM and ACLs,
// process.go supervises one node, and prompt.go reads the user's commands.
package devcluster

import (
	"context"
	"fmt"
	"io"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/cli/provision"
)

// Options are the flags of `stele dev`.
type Options struct {
	Nodes   int      // 1 to 9
	DataDir string   // holds the data, the settings and the logs
	Port    int      // the client port of the first node
	Set     []string // settings of every node, as name=value
	Secure  bool     // use TLS, SCRAM and ACLs
	Tiered  bool     // enable tiered storage, with a store in DataDir
}

const (
	// portStep is the distance between the client ports of two nodes.
	portStep = 10
	// httpPortOffset is the distance from a node's client port to its HTTP port, as between the two defaults.
	httpPortOffset = 9644 - 9092
)

// Validate returns an error, in terms of the flags, if the number of nodes or their ports are out of range.
func (o Options) Validate() error {
	if o.Nodes < 1 || o.Nodes > 9 {
		return fmt.Errorf("--nodes %d: expected 1 to 9", o.Nodes)
	}
	if last := o.Port + (o.Nodes-1)*portStep + httpPortOffset; o.Port < 1 || last > 65535 {
		return fmt.Errorf("--port %d: %d nodes need ports up to %d", o.Port, o.Nodes, last)
	}
	return nil
}

// CommandLine is what the cluster uses of the stele command. All fields are required.
type CommandLine struct {
	In  io.Reader // the user's commands
	Out io.Writer
	// Execute runs the stele command with args in this process, and reports whether it succeeded.
	Execute func(ctx context.Context, args []string, out, errOut io.Writer) bool
	// ShowTable writes a table to Out.
	ShowTable func(header []string, rows [][]any) error
	// WithClient calls f with a client that the given properties file configures.
	WithClient func(ctx context.Context, file string, f func(context.Context, *kgo.Client) error) error
}

// cluster supervises the node processes.
type cluster struct {
	cli      CommandLine
	o        Options
	nodes    []*node
	secrets  secrets    // with --secure
	outputMu sync.Mutex // serializes output
}

// Run starts the cluster, and runs the commands in Help until quit or until ctx is done. It then stops the nodes. o
// must have passed Validate.
func Run(ctx context.Context, o Options, cli CommandLine) error {
	dir, err := filepath.Abs(o.DataDir)
	if err != nil {
		return err
	}
	o.DataDir = dir
	if err := o.enableTiering(); err != nil {
		return err
	}
	c := &cluster{cli: cli, o: o}
	for id := 1; id <= o.Nodes; id++ {
		c.nodes = append(c.nodes, &node{c: c, id: id, port: o.Port + (id-1)*portStep})
	}
	if first := c.nodes[0].addr(); accepts(first) {
		return fmt.Errorf("%s is in use: stop the other process, or choose other ports with --port", first)
	}
	if err := c.prepare(); err != nil {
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
	if o.Secure && ctx.Err() == nil {
		if err := c.grantApp(ctx); err != nil {
			return err
		}
	}
	c.printf("the cluster is ready after %s; clients: --bootstrap-server %s\n",
		time.Since(began).Round(time.Millisecond), c.bootstrap())
	c.printf("console: %s\n", c.nodes[0].consoleURL())
	if o.Secure {
		c.printf("log in there as %s, with the password in %s\n", provision.AdminUser, c.file("secrets.json"))
		c.printSecureHelp()
	}
	return c.prompt(ctx)
}

func (c *cluster) printf(format string, args ...any) {
	c.outputMu.Lock()
	defer c.outputMu.Unlock()
	fmt.Fprintf(c.cli.Out, format, args...)
}

func (c *cluster) bootstrap() string {
	var addrs []string
	for _, n := range c.nodes {
		addrs = append(addrs, n.addr())
	}
	return strings.Join(addrs, ",")
}

// waitReady waits until every node has logged that it is ready.
func (c *cluster) waitReady(ctx context.Context) error {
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

// stopAll stops the running nodes concurrently.
func (c *cluster) stopAll() {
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

func (c *cluster) file(name string) string { return filepath.Join(c.o.DataDir, name) }

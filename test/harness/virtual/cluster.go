// Package virtual runs real nodes in virtual time, on in-memory disks and an in-memory network. A failover that takes ten
// seconds then costs milliseconds, and no test depends on how busy the machine is. Everything here must be used inside a
// bubble of testing/synctest, except Sweep, which creates its own.
//
// Start reading at Sweep to test an operation, and at NewTrio for a cluster to experiment with.
package virtual

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"log/slog"
	"sync"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/node"
	"github.com/stelelog/stele/test/sim/simnet"
)

// Cluster starts and kills nodes. Node 3 runs on the host n3 of Network; host 0 is for clients.
type Cluster struct {
	T       *testing.T
	Network *simnet.Network
	// Config returns the configuration of a node, each time that the node starts.
	Config func(id int) (*config.Broker, error)
	// Customize, unless it is nil, may change the disk and the options of a node before each start.
	Customize func(id int, n *Node, options *node.Options) error
	// Log receives the nodes' log messages, one in each write.
	Log io.Writer

	mu    sync.Mutex
	nodes map[int]*Node
	// closing has the goroutines that close killed nodes.
	closing sync.WaitGroup
}

// Node is one run of a node. The embedded node is nil if the start has failed.
type Node struct {
	*node.Node
	Disk *vfs.Mem
	FS   *vfs.Fault // Disk, as the node sees it
	Host *simnet.Host

	killed bool // guarded by Cluster.mu
}

// NewCluster returns a cluster without nodes. The caller sets Config. All nodes are killed when the test ends.
func NewCluster(t *testing.T, network *simnet.Network) *Cluster {
	c := &Cluster{T: t, Network: network, Log: io.Discard, nodes: map[int]*Node{}}
	t.Cleanup(func() {
		for id := range c.nodes {
			c.Kill(id)
		}
	})
	return c
}

// Address returns the client listener of a node.
func Address(id int) string { return fmt.Sprintf("n%d:9092", id) }

// Node returns the latest run of a node, or nil if the node was never started.
func (c *Cluster) Node(id int) *Node {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.nodes[id]
}

// IsRunning reports whether a node has started, and has not been killed since.
func (c *Cluster) IsRunning(id int) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	n := c.nodes[id]
	return n != nil && n.Node != nil && !n.killed
}

// Start starts a node, on its previous disk if it had one, and waits up to 30 seconds until it is ready. Different nodes
// may be started concurrently.
func (c *Cluster) Start(id int) error {
	conf, err := c.Config(id)
	if err != nil {
		return err
	}
	n := &Node{Disk: vfs.NewMem(), Host: c.Network.Attach(id)}
	if old := c.Node(id); old != nil {
		n.Disk = old.Disk
	}
	n.FS = vfs.NewFault(n.Disk)
	options := node.Options{FS: n.FS, Listen: n.Host.Listen, Dial: n.Host.Dial}
	if c.Customize != nil {
		if err := c.Customize(id, n, &options); err != nil {
			return err
		}
	}
	ctx, cancel := context.WithTimeout(c.T.Context(), 30*time.Second)
	defer cancel()
	logger := slog.New(slog.NewTextHandler(panicReporter{c}, nil))
	n.Node, err = node.Start(ctx, conf, logger, options)
	c.mu.Lock()
	c.nodes[id] = n
	c.mu.Unlock()
	if err != nil {
		return err
	}
	return n.Ready(ctx)
}

// Kill ends a node as SIGKILL does. It does nothing to a node that does not run.
func (c *Cluster) Kill(id int) {
	c.crash(id)
	c.closing.Wait()
}

// crash is Kill, but does not wait for the node's goroutines. A client's connection calls it while the client holds locks,
// and virtual time stands still while a goroutine waits for a lock.
func (c *Cluster) crash(id int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	n := c.nodes[id]
	if n == nil || n.Node == nil || n.killed {
		return
	}
	n.killed = true
	n.Host.Disconnect(false)
	n.Disk = n.Disk.CrashClone(vfs.LoseNothing, 0)
	c.closing.Go(n.Kill)
}

// panicReporter fails the test if a node logs a panic that it has recovered from.
type panicReporter struct{ c *Cluster }

func (r panicReporter) Write(line []byte) (int, error) {
	if bytes.Contains(line, []byte("panic")) {
		r.c.T.Errorf("%s", line)
	}
	return r.c.Log.Write(line)
}

// Must ends the test if err is not nil.
func (c *Cluster) Must(err error) {
	c.T.Helper()
	if err != nil {
		c.T.Fatal(err)
	}
}

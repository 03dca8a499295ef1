package settings

import (
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"net"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/node"
	"github.com/stelelog/stele/internal/node/schemaregistry"
	"github.com/stelelog/stele/internal/node/webconsole"
	"github.com/stelelog/stele/internal/telemetry/profiles"
	"github.com/stelelog/stele/test/harness/virtual"
	"github.com/stelelog/stele/test/sim/simnet"
)

// cluster runs real nodes on in-memory disks and an in-memory network. Node 1 is a broker and the only controller;
// the others are brokers. It must be used inside a synctest bubble.
type cluster struct {
	*virtual.Cluster
	t          *testing.T
	settings   []string                 // "name=value" for all nodes, or "ID:name=value" for one
	dialDelay  map[string]time.Duration // of the nodes' connections, by address
	skew       atomic.Int64             // nanoseconds added to the nodes' wall clock
	sharedDisk *vfs.Mem                 // see store

	mu sync.Mutex
	// trace has one line per log message, file operation, socket option and request between nodes.
	trace []string
	// onFile, if set, runs before each file operation.
	onFile func(vfs.Operation)
}

// baseSettings shorten delays and reduce background work. A probe may override any of them.
var baseSettings = []string{
	"cluster.id=settingssettingssetti1", "http.listen=", "controller.quorum.voters=1@n1:9093",
	"metadata.log.dir=/meta", "ledger.topic.enable=false", "doctor.interval.ms=0", "log.dir.reserve.bytes=0",
	"offsets.topic.num.partitions=1", "offsets.topic.replication.factor=1", "group.initial.rebalance.delay.ms=0",
	"transaction.state.log.num.partitions=1",
	"share.coordinator.state.topic.num.partitions=1", "share.coordinator.state.topic.replication.factor=1",
	"transaction.state.log.replication.factor=1",
	"transaction.state.log.min.isr=1", "log.initial.task.delay.ms=0", "log.retention.check.interval.ms=1000",
	"log.cleaner.backoff.ms=1000",
}

func newCluster(t *testing.T, settings ...string) *cluster {
	c := &cluster{Cluster: virtual.NewCluster(t, simnet.New(1)), t: t, settings: settings, sharedDisk: vfs.NewMem()}
	c.Config = func(id int) (*config.Broker, error) {
		conf, _, err := c.config(id)
		return conf, err
	}
	c.Customize, c.Log = c.customize, c
	return c
}

func (c *cluster) config(id int, extra ...string) (*config.Broker, []config.Warning, error) {
	set := append(slices.Clone(baseSettings), "listeners=PLAINTEXT://n1:9092,CONTROLLER://n1:9093")
	if id > 1 {
		set = append(set, fmt.Sprint("node.id=", id), "process.roles=broker", "listeners=PLAINTEXT://"+virtual.Address(id))
	}
	for _, s := range slices.Concat(c.settings, extra) {
		if own, ok := strings.CutPrefix(s, fmt.Sprint(id, ":")); ok || s[1] != ':' {
			set = append(set, own)
		}
	}
	return config.Parse(config.Sources{Set: set, DataDir: "/data", Env: []string{"RACK=east"}})
}

// customize traces what a node does with its disk and the network, and gives the node all optional parts.
func (c *cluster) customize(id int, n *virtual.Node, options *node.Options) error {
	if err := installCredentials(n.Disk); err != nil {
		return err
	}
	n.FS.Watch(func(op vfs.Operation) *vfs.Failure {
		c.record("n%d %v %s", id, op.Kind, cmp.Or(op.To, op.Name))
		c.mu.Lock()
		onFile := c.onFile
		c.mu.Unlock()
		if onFile != nil {
			onFile(op)
		}
		return nil
	})
	options.Now, options.Store, options.Profiles, options.Console = c.now, c.store(), profiles.Handler(), webconsole.New
	options.Registry = schemaregistry.New
	options.Listen = func(network, addr string) (net.Listener, error) {
		l, err := n.Host.Listen(network, addr)
		return tracedListener{l, c}, err
	}
	options.Dial = func(ctx context.Context, network, addr string) (net.Conn, error) {
		c.record("n%d dial %s", id, addr)
		if delay := c.dialDelay[addr]; delay > 0 {
			select {
			case <-time.After(delay):
			case <-ctx.Done():
				return nil, ctx.Err()
			}
		}
		conn, err := n.Host.Dial(ctx, network, addr)
		return tracedConn{conn, c, fmt.Sprintf("n%d>%s", id, addr)}, err
	}
	return nil
}

func (c *cluster) now() time.Time { return time.Now().Add(time.Duration(c.skew.Load())) }

func (c *cluster) record(format string, args ...any) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.trace = append(c.trace, fmt.Sprintf(format, args...))
}

// Write receives the nodes' log messages.
func (c *cluster) Write(line []byte) (int, error) {
	c.record("%s", line)
	return len(line), nil
}

// count returns the number of trace lines that match pattern.
func (c *cluster) count(pattern string) (n int) {
	re := regexp.MustCompile(pattern)
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, line := range c.trace {
		if re.MatchString(line) {
			n++
		}
	}
	return n
}

// countDuring returns the number of matching trace lines that are added while f runs and in the seconds after.
func (c *cluster) countDuring(pattern string, seconds float64, f func()) int {
	before := c.count(pattern)
	f()
	advance(seconds)
	return c.count(pattern) - before
}

func (c *cluster) watchFiles(f func(vfs.Operation)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.onFile = f
}

// sizes returns the sizes of the files with that suffix in a directory of node 1.
func (c *cluster) sizes(dir, suffix string) (sizes []int64) {
	entries, _ := c.Node(1).Disk.ReadDir(dir) // a missing directory has no files
	for _, entry := range entries {
		if info, err := entry.Info(); err == nil && strings.HasSuffix(entry.Name(), suffix) {
			sizes = append(sizes, info.Size())
		}
	}
	return sizes
}

// advance lets virtual time pass.
func advance(seconds float64) { time.Sleep(time.Duration(seconds * float64(time.Second))) }

// elapsed returns the virtual seconds that f takes.
func elapsed(f func()) float64 {
	began := time.Now()
	f()
	return time.Since(began).Seconds()
}

type tracedListener struct {
	net.Listener
	c *cluster
}

func (l tracedListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	return tracedConn{conn, l.c, "accepted"}, err
}

type tracedConn struct {
	net.Conn
	c    *cluster
	name string
}

func (c tracedConn) SetReadBuffer(n int) error {
	c.c.record("%s SO_RCVBUF=%d", c.name, n)
	return nil
}

func (c tracedConn) SetWriteBuffer(n int) error {
	c.c.record("%s SO_SNDBUF=%d", c.name, n)
	return nil
}

// Write traces the API of each request. Nodes send a request in a single write.
func (c tracedConn) Write(frame []byte) (int, error) {
	if c.name != "accepted" && len(frame) >= 6 {
		c.c.record("%s %s", c.name, kmsg.NameForKey(int16(binary.BigEndian.Uint16(frame[4:]))))
	}
	return c.Conn.Write(frame)
}

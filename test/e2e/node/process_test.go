package node

import (
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	// what is built and run: without it a result from before a change of the node is taken from the cache
	_ "github.com/stelelog/stele/internal/cli"
	"github.com/stelelog/stele/test/harness"
)

// testTimeout bounds operations that should be quick, allowing for a busy machine.
const testTimeout = 20 * time.Second

// sharedDir holds the data of the nodes that several tests share.
var sharedDir string

func TestMain(m *testing.M) {
	dir, err := os.MkdirTemp("", "stele-node")
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	sharedDir = dir
	status := m.Run()
	for _, n := range []*node{common.n, past.n, unverified.n} {
		if n != nil {
			n.Kill()
		}
	}
	_ = os.RemoveAll(dir)
	os.Exit(status)
}

// node is a restartable stele process.
type node struct {
	harness.Node
	dir  string
	in   string // working directory, "" for the test's
	set  []string
	addr string // of the client listener
}

// start runs a node on a new directory, with settings name=value, and stops it with
// the test.
func start(t testing.TB, set ...string) *node {
	t.Helper()
	if os.Getenv("STELE_NODE_TARGET") != "" {
		t.Skip("needs a node of its own")
	}
	n := &node{dir: filepath.Join(t.TempDir(), "data"), set: set}
	n.run(t)
	t.Cleanup(n.Kill)
	return n
}

var common struct {
	once sync.Once
	n    *node
	err  error
}

// shared returns the node that most tests use, each with its own topics.
func shared(t testing.TB) *node {
	t.Helper()
	if target := os.Getenv("STELE_NODE_TARGET"); target != "" {
		return &node{addr: target}
	}
	common.once.Do(func() {
		n := &node{dir: filepath.Join(sharedDir, "data")}
		if common.err = n.launch(); common.err == nil {
			common.n = n
		}
	})
	if common.err != nil {
		t.Fatal(common.err)
	}
	return common.n
}

// run restarts a stopped node.
func (n *node) run(t testing.TB) {
	t.Helper()
	if err := n.launch(); err != nil {
		t.Fatal(err)
	}
}

func (n *node) launch() error {
	defaults := []string{
		"listeners=PLAINTEXT://127.0.0.1:0,CONTROLLER://127.0.0.1:0", "http.listen=", "log.retention.ms=-1",
		"offsets.topic.num.partitions=1", "transaction.state.log.num.partitions=1",
		"group.initial.rebalance.delay.ms=0",
	}
	n.WorkDir = n.in
	err := n.Start(n.dir, append(defaults, n.set...)...)
	if err == nil {
		n.addr, err = n.WaitReady(testTimeout)
	}
	return err
}

// stop ends the process cleanly.
func (n *node) stop(t testing.TB) {
	t.Helper()
	if err := n.Stop(testTimeout); err != nil {
		t.Fatalf("stopping stele: %v\n%s", err, n.Log())
	}
}

// restart stops the node cleanly and runs it again.
func (n *node) restart(t testing.TB) {
	t.Helper()
	n.stop(t)
	n.run(t)
}

// path returns the path of a file in a partition's directory.
func (n *node) path(topic string, file string) string {
	return filepath.Join(n.dir, topic+"-0", file)
}

func (n *node) read(t testing.TB, path string) []byte {
	t.Helper()
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return b
}

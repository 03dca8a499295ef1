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

// pollInterval is the time between two checks of an awaited condition.
const pollInterval = time.Millisecond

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

// node is a standalone server, with the helpers of this suite.
type node struct{ *harness.Server }

// newNode returns a node on dir that has not been started, with settings name=value.
func newNode(dir string, set ...string) *node {
	return &node{&harness.Server{
		Dir: dir, Settings: set, Timeout: testTimeout,
		Defaults: []string{
			"log.retention.ms=-1", "offsets.topic.num.partitions=1", "transaction.state.log.num.partitions=1",
			"group.initial.rebalance.delay.ms=0",
		},
	}}
}

// nodeAt returns a node that can only be dialled, because something else runs it.
func nodeAt(addr string) *node { return &node{&harness.Server{Addr: addr}} }

// start runs a node on a new directory, with settings name=value, and stops it with
// the test.
func start(t testing.TB, set ...string) *node {
	t.Helper()
	if os.Getenv("STELE_NODE_TARGET") != "" {
		t.Skip("needs a node of its own")
	}
	n := newNode(filepath.Join(t.TempDir(), "data"), set...)
	n.Run(t)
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
		return nodeAt(target)
	}
	common.once.Do(func() {
		n := newNode(filepath.Join(sharedDir, "data"))
		common.err = n.TryRun()
		if common.err == nil {
			common.n = n
		}
	})
	if common.err != nil {
		t.Fatal(common.err)
	}
	return common.n
}

// await waits until check returns nil, and fails the test after testTimeout.
func await(t testing.TB, check func() error) {
	t.Helper()
	harness.Eventually(t, testTimeout, pollInterval, check)
}

// path returns the path of a file in a partition's directory.
func (n *node) path(topic string, file string) string {
	return filepath.Join(n.Dir, topic+"-0", file)
}

func (n *node) read(t testing.TB, path string) []byte {
	t.Helper()
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return b
}

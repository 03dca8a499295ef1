package cluster

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/stelelog/stele/internal/cli"
	"github.com/stelelog/stele/internal/node"
	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/inprocess"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// result is the exit status and output of a command.
type result struct {
	status   int
	out, err string
}

func runAt(bootstrap, stdin string, args ...string) result {
	var out, errs bytes.Buffer
	status := cli.Execute(append(args, "--bootstrap-server", bootstrap), strings.NewReader(stdin), &out, &errs)
	return result{status, out.String(), errs.String()}
}

func check(t *testing.T, r result, status int, args []string, words ...string) {
	t.Helper()
	if r.status != status || strings.Count(r.err, "\n") != 1 {
		t.Errorf("stele %s: status %d instead of %d, standard error %q", strings.Join(args, " "), r.status, status,
			r.err)
	}
	for _, word := range words {
		if !strings.Contains(r.err, word) {
			t.Errorf("stele %s: %q does not mention %q", strings.Join(args, " "), r.err, word)
		}
	}
}

// cluster is three nodes in this process that form one cluster.
type cluster struct {
	t     *testing.T
	dir   string
	ports map[int]int // of controller listeners
	nodes map[int]*node.Node
	log   *harness.LockedBuffer // of all nodes
	// separateRoles makes nodes 1 to 3 controllers only, and nodes from 11 up brokers only.
	separateRoles bool
	// ownSettings, if set, returns further settings of a node.
	ownSettings func(id int) []string
	options     map[int]node.Options // may be nil
}

func newCluster(t *testing.T) *cluster {
	tr := &cluster{t: t, dir: t.TempDir(), ports: map[int]int{}, nodes: map[int]*node.Node{}, log: &harness.LockedBuffer{}}
	for i := 1; i <= 3; i++ {
		tr.ports[i] = harness.FreePort(t)
	}
	t.Cleanup(tr.stopAll)
	t.Cleanup(tr.showLogIfFailed) // runs first, so that the shutdown does not push the cause out of the last lines
	return tr
}

func (tr *cluster) showLogIfFailed() {
	if !tr.t.Failed() {
		return
	}
	lines := strings.Split(tr.log.String(), "\n")
	tr.t.Logf("the end of the nodes' log:\n%s", strings.Join(lines[max(0, len(lines)-100):], "\n"))
}

func (tr *cluster) voters() string {
	var parts []string
	for i := 1; i <= 3; i++ {
		parts = append(parts, fmt.Sprintf("%d@127.0.0.1:%d", i, tr.ports[i]))
	}
	return strings.Join(parts, ",")
}

func (tr *cluster) dataDir(i int) string { return filepath.Join(tr.dir, fmt.Sprint(i)) }

// try starts node i and waits until it is ready; its log goes to w.
func (tr *cluster) try(ctx context.Context, i int, w io.Writer, set ...string) error {
	role := fmt.Sprintf("listeners=PLAINTEXT://127.0.0.1:0,CONTROLLER://127.0.0.1:%d", tr.ports[i])
	switch {
	case tr.separateRoles && i > 10:
		set = append([]string{"process.roles=broker"}, set...)
		role = "listeners=PLAINTEXT://127.0.0.1:0"
	case tr.separateRoles:
		set = append([]string{"process.roles=controller"}, set...)
		role = fmt.Sprintf("listeners=CONTROLLER://127.0.0.1:%d", tr.ports[i])
	}
	if tr.ownSettings != nil {
		set = append(tr.ownSettings(i), set...)
	}
	logger := slog.New(slog.NewTextHandler(io.MultiWriter(w, tr.log), nil)).With("testNode", i)
	n, err := inprocess.Launch(ctx, inprocess.Options{
		Dir: tr.dataDir(i), Logger: logger, Node: tr.options[i],
		Settings: append([]string{
			role, fmt.Sprint("node.id=", i), "cluster.id=trio", "broker.heartbeat.interval.ms=200",
			"controller.quorum.voters=" + tr.voters(),
		}, set...),
	})
	if err != nil {
		return err
	}
	if err := n.Ready(ctx); err != nil {
		n.Stop()
		return err
	}
	tr.nodes[i] = n
	return nil
}

// start starts the given nodes concurrently.
func (tr *cluster) start(ids ...int) {
	tr.t.Helper()
	tr.startWith(nil, ids...)
}

// startWith is start with settings.
func (tr *cluster) startWith(set []string, ids ...int) {
	tr.t.Helper()
	ctx, cancel := context.WithTimeout(tr.t.Context(), 30*time.Second)
	defer cancel()
	var wg sync.WaitGroup
	started := make([]*cluster, len(ids))
	errs := make([]error, len(ids))
	for k, i := range ids {
		one := *tr
		one.nodes = map[int]*node.Node{}
		started[k] = &one
		wg.Go(func() {
			var log harness.LockedBuffer
			if err := one.try(ctx, i, &log, set...); err != nil {
				errs[k] = fmt.Errorf("node %d: %w\n%s", i, err, &log)
			}
		})
	}
	wg.Wait()
	for _, one := range started {
		maps.Copy(tr.nodes, one.nodes)
	}
	// One node's failure makes the others time out, so all errors are reported.
	if err := errors.Join(errs...); err != nil {
		tr.t.Fatal(err)
	}
}

func (tr *cluster) stop(i int) {
	tr.nodes[i].Stop()
	delete(tr.nodes, i)
}

// awaitFenced waits until every running broker sees broker id as fenced.
func (tr *cluster) awaitFenced(id int32) {
	tr.t.Helper()
	for i, n := range tr.nodes {
		harness.Until(tr.t, fmt.Sprintf("node %d knows that broker %d is gone", i, id), func() bool {
			b, _ := n.Image().Broker(id)
			return b.Fenced
		})
	}
}

func (tr *cluster) stopAll() {
	var wg sync.WaitGroup
	for _, n := range tr.nodes {
		wg.Go(n.Stop)
	}
	wg.Wait()
	clear(tr.nodes)
}

func (tr *cluster) bootstrap() string {
	var addrs []string
	for _, n := range tr.nodes {
		addrs = append(addrs, n.Addr("PLAINTEXT").String())
	}
	return strings.Join(addrs, ",")
}

func (tr *cluster) ok(args ...string) string {
	tr.t.Helper()
	r := runAt(tr.bootstrap(), "", args...)
	if r.status != 0 {
		tr.t.Fatalf("stele %s: status %d: %s", strings.Join(args, " "), r.status, r.err)
	}
	return r.out
}

// leader waits for an active controller and returns its node ID.
func (tr *cluster) leader() (id int) {
	tr.t.Helper()
	harness.Eventually(tr.t, 20*time.Second, 5*time.Millisecond, func() error {
		for i, n := range tr.nodes {
			if n.Quorum() != nil && n.Quorum().Status().Active {
				id = i
				return nil
			}
		}
		return errors.New("no active controller")
	})
	return id
}

// outOfSync counts the partitions of a topic with less than three replicas in sync.
func (tr *cluster) outOfSync(topic string) (n int) {
	tr.t.Helper()
	t, ok := tr.nodes[tr.leader()].Quorum().Committed().Topic(topic)
	if !ok {
		tr.t.Fatalf("no topic %s", topic)
	}
	for _, p := range t.Partitions().All() {
		if len(p.ISR) < 3 {
			n++
		}
	}
	return n
}

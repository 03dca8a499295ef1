//go:build interop

package migration

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/test/harness"
)

// oldCommit is the oldest build from which a rolling upgrade must work.
const oldCommit = "d5179e1"

// oldBinary builds oldCommit from the git history, once per user.
func oldBinary(t *testing.T) string {
	cache, err := os.UserCacheDir()
	must(t, err)
	path := filepath.Join(cache, "stele-interop", "stele-"+oldCommit)
	if _, err := os.Stat(path); err == nil {
		return path
	}
	must(t, os.MkdirAll(filepath.Dir(path), 0o755))
	// go build renames its output into place, so a partial binary is never used.
	build := exec.Command("bash", "-o", "pipefail", "-c", `git -C ../../../.. archive "$1" | tar -x -C "$2" && cd "$2" &&
		CGO_ENABLED=0 go build -trimpath -buildvcs=false -o "$3" ./cmd/stele`, "bash", oldCommit, t.TempDir(), path)
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("building commit %s, which needs a clone with the full history: %v\n%s", oldCommit, err, out)
	}
	return path
}

// TestRollingUpgrade replaces the old build on three combined nodes, one at a time and under load. Each restart leaves
// a quorum that needs both remaining nodes, so the old and the new build must commit together.
func TestRollingUpgrade(t *testing.T) {
	c := newCluster(t, "broker,controller", "broker,controller", "broker,controller")
	c.configure("PLAINTEXT", c.staticQuorum(), "cluster.id=upgrade", "offsets.topic.replication.factor=3",
		"transaction.state.log.replication.factor=3")
	serve := []string{"serve", "--config", "server.properties"}
	inSync := func() { c.await("doctor", "--in-sync", "--wait", "5s", "--timeout", "10s", "--brokers", "3") }
	old := oldBinary(t)
	for _, n := range c.nodes {
		c.startStele(n, old, serve...)
	}
	inSync()
	l := startLoad(t, c.dir, kgo.SeedBrokers(c.brokers()...))
	for _, n := range c.nodes {
		l.enter(fmt.Sprint("upgrade node ", n.id))
		c.await("doctor", "--can-stop", fmt.Sprint(n.id), "--wait", "5s", "--timeout", "10s")
		c.stop(n)
		l.flows()
		c.startStele(n, harness.MustBinary(t), serve...)
		inSync()
		_, err := c.admin("topic", "create", fmt.Sprint("after-", n.id), "--replication-factor", "3")
		must(t, err)
		l.flows()
	}
	l.enter("upgrade the features")
	_, err := c.admin("cluster", "features", "upgrade", "group.version=1", "transaction.version=2", "share.version=2")
	must(t, err)
	inSync()
	l.finish()
}

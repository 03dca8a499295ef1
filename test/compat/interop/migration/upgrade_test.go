//go:build interop

package migration

import (
	"cmp"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/test/harness"
)

// firstOfFormatLevel1 is the oldest commit from which an upgrade is supported.
const firstOfFormatLevel1 = "08c52af5"

// previousCommit returns the hash of the commit that STELE_PREVIOUS_COMMIT names. The default is the latest release
// before HEAD, or firstOfFormatLevel1 if there is no release.
func previousCommit(t *testing.T) string {
	// describe fails, and prints nothing, if there is no release.
	release, _ := exec.Command("git", "describe", "--tags", "--abbrev=0", "--match", "v*", "HEAD^").Output()
	name := cmp.Or(os.Getenv("STELE_PREVIOUS_COMMIT"), strings.TrimSpace(string(release)), firstOfFormatLevel1)
	hash, err := exec.Command("git", "rev-parse", "--verify", name+"^{commit}").Output()
	if err != nil {
		t.Fatalf("finding commit %s, which needs a clone with the full history: %v", name, err)
	}
	return strings.TrimSpace(string(hash))
}

// oldBinary returns the absolute path in STELE_PREVIOUS_BINARY, or else builds previousCommit, once per user.
func oldBinary(t *testing.T) string {
	if path := os.Getenv("STELE_PREVIOUS_BINARY"); path != "" {
		return path
	}
	oldCommit := previousCommit(t)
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
		t.Fatalf("building commit %s: %v\n%s", oldCommit, err, out)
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
	_, err := c.admin("cluster", "features", "upgrade", "--yes", "group.version=1", "transaction.version=2", "share.version=2")
	must(t, err)
	inSync()
	l.finish()
}

package node

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stelelog/stele/test/harness"
)

// applyAtStart makes servers apply text when they start, and returns the path of the file.
func applyAtStart(t *testing.T, text string, servers ...*harness.Server) string {
	path := filepath.Join(t.TempDir(), "cluster.yaml")
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, server := range servers {
		server.Env = []string{"STELE_APPLY=" + path, "SHOP_PASSWORD=secret"}
		t.Cleanup(server.Kill)
	}
	return path
}

func awaitLogged(t *testing.T, server *harness.Server, parts ...string) {
	t.Helper()
	harness.Eventually(t, time.Minute, 50*time.Millisecond, func() error {
		return harness.Expect(len(server.Lines(parts...)) > 0, "want %q in the log:\n%s", parts, server.LogTail(20))
	})
}

func TestBrokersThatStartApartApplyTheSameFile(t *testing.T) {
	t.Parallel()
	options := harness.ClusterOptions{Controllers: 1, Brokers: 3, Settings: []string{"cluster.id=apply"}, Timeout: time.Minute}
	cluster := harness.NewCluster(t, options)
	cluster.Controllers[0].Launch(t)
	nodes := cluster.Brokers
	path := applyAtStart(t, "topics: {orders: {partitions: 3, replicas: 3}, invoices: {replicas: 3}}", nodes...)
	nodes[0].Launch(t)
	nodes[1].Launch(t)
	awaitLogged(t, nodes[0], "waiting up to", "INVALID_REPLICATION_FACTOR")
	nodes[2].Launch(t)
	for _, server := range nodes {
		awaitLogged(t, server, "applied the file")
	}

	nodes[0].Kill()
	another := applyAtStart(t, "topics: {orders: {partitions: 4}, refunds: {replicas: 3}}")
	for _, args := range [][]string{{"apply", path, "--check"}, {"apply", another, "--yes"}} {
		cmd := exec.CommandContext(t.Context(), harness.MustBinary(t), append(args, "-b", nodes[0].Addr+","+nodes[1].Addr)...)
		if out, err := cmd.CombinedOutput(); err != nil || !strings.Contains(string(out), " matches ") {
			t.Errorf("%v with one node down: want a match, got %v:\n%s", args, err, out)
		}
	}
}

func TestABrokerBehindAPortMappingAppliesItsFile(t *testing.T) {
	t.Parallel()
	server := harness.NewServer(t, t.TempDir())
	applyAtStart(t, "topics: {orders: }\napplications: {shop: {writes: [orders], passwordEnv: SHOP_PASSWORD}}", server)
	server.Launch(t, "advertised.listeners=PLAINTEXT://"+harness.FreeAddr(t))
	awaitLogged(t, server, "applied the file", `"changes":3`)
}

func TestAnInvalidFileToApplyPreventsTheStart(t *testing.T) {
	t.Parallel()
	server := harness.NewServer(t, t.TempDir())
	applyAtStart(t, "topics:\n  orders: {partition: 3}", server)
	server.Launch(t)
	awaitLogged(t, server, "cluster.yaml:2: ", "unknown key")
	awaitLogged(t, server, "stele: STELE_APPLY")
}

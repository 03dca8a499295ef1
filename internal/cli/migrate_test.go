package cli

import (
	"errors"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/admin/brokers"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/node"
	"github.com/stelelog/stele/test/harness"
)

// A removed controller that is down looks the same whether it is being switched or was retired.
func TestMigrateWaitsForARemovedControllerUnlessItIsDecommissioned(t *testing.T) {
	t.Parallel()
	first, err := startFor(t.Context(), t.TempDir(), "node.id=1", "cluster.id=mine", "ledger.topic.enable=false")
	if err != nil {
		t.Fatal(err)
	}
	defer first.Kill()
	c, _, err := config.Parse(config.Sources{DataDir: t.TempDir(), Set: []string{
		"node.id=2", "cluster.id=mine", "process.roles=controller", "listeners=CONTROLLER://127.0.0.1:0", "http.listen=",
		"controller.quorum.bootstrap.servers=" + first.Addr("CONTROLLER").String(),
	}})
	if err != nil {
		t.Fatal(err)
	}
	second, err := node.Start(t.Context(), c, slog.New(slog.DiscardHandler), node.Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer second.Kill()
	stele := func(args ...string) result { return runAt(first.Addr("PLAINTEXT").String(), "", args...) }
	succeeds := func(args ...string) string {
		t.Helper()
		r := stele(args...)
		if r.status != 0 {
			t.Fatalf("stele %s: %+v", strings.Join(args, " "), r)
		}
		return r.out
	}
	succeeds("quorum", "add", second.Addr("CONTROLLER").String())
	harness.Eventually(t, time.Minute, 10*time.Millisecond, func() error {
		registered, err := brokers.ControllerAccess{}.Registered(t.Context(), first.Addr("CONTROLLER").String())
		if err == nil && len(registered) < 2 {
			err = errors.New("the second controller has not registered")
		}
		return err
	})
	if r := stele("migrate", "check", "--to", "kafka"); r.status != 1 || !strings.Contains(r.out, "[stele-quorum]") {
		t.Errorf("moving a quorum that Stele formed to Kafka: %+v", r)
	}
	succeeds("quorum", "remove", "--yes", "2")
	second.Kill()

	if r := stele("migrate", "status"); r.status != 1 || !strings.Contains(r.out, "node 2 does not respond") {
		t.Errorf("without --decommissioned: %+v", r)
	}
	if out := succeeds("migrate", "status", "--decommissioned", "2", "--wait", "1m"); !strings.Contains(out, "complete") {
		t.Errorf("with --decommissioned: %s", out)
	}
}

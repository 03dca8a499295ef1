package doctor

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"

	"github.com/stelelog/stele/internal/diagnosis/rules"
	"github.com/stelelog/stele/test/harness"
)

func TestAnOpenNodeIsHealthyButNotFitForProduction(t *testing.T) {
	t.Parallel()
	c := newStoppedCluster(t, 1, []string{"cluster.id=doctor"})
	n := c.nodes[0]
	everyAddress := strings.TrimPrefix(n.Addr, "127.0.0.1")
	c.start(1, "listeners=PLAINTEXT://"+everyAddress+",CONTROLLER://"+n.ControllerAddr, "advertised.listeners=PLAINTEXT://"+n.Addr)
	c.healthy()
	c.prints("stele doctor", "The cluster works, but is not fit for production: 2 risks.", "[open-listener]", "[node-loss]")
	// The watcher opens incidents only for findings.
	c.prints("stele doctor --output json", `"healthy": true`, `"findings": []`, `"check": "open-listener"`)
	c.serves("/", "not fit for production", `data-risk="open-listener"`)
	if _, err := c.try("stele doctor --production"); err == nil {
		t.Error("doctor --production has succeeded, want exit status 1")
	}
	c.sh("stele doctor acknowledge open-listener node-loss --for 1d")
	c.must(contains(c.sh("stele doctor --production --wait 1m"), "apart from 2 acknowledged risks"))
}

func TestTheFixesOfRisksMakeAClusterFitForProduction(t *testing.T) {
	c := newCluster(t, 3)
	c.sh("stele topic create lone other --replication-factor 1 && echo kept | stele produce lone")
	c.prints("stele doctor", "No problems found.") // it listens only on loopback
	c.removesRisk(fix{rule: "unsyncedRisk", command: "config set", check: rules.UnsyncedReplica})
	c.removesRisk(fix{rule: "nodeLossRisk", command: "topic alter", check: rules.NodeLoss})
	c.sh("stele config set --all-brokers min.insync.replicas=2")
	c.must(contains(c.sh("stele doctor --production --wait 1m"), "healthy and fit for production, but it has no backup"))
	c.prints("stele consume lone --from earliest --stop-at-end", "kept")
}

// removesRisk runs the command of a risk as it is printed, and waits until the risk is gone.
func (c *cluster) removesRisk(f fix) {
	c.t.Helper()
	await := func(isWanted bool) (command string) {
		c.eventually(func() error {
			out, _ := c.try("stele doctor --production --output json") // it fails whenever it has risks
			var report rules.Report
			if err := json.Unmarshal([]byte(out), &report); err != nil {
				return err
			}
			at := slices.IndexFunc(report.Risks, func(risk rules.Finding) bool { return risk.Check == f.check })
			isListed := at >= 0
			if isListed {
				command = report.Risks[at].Fix
			}
			return harness.Expect(report.Healthy() && isListed == isWanted, "want %s listed=%v in %s", f.check, isWanted, out)
		})
		return command
	}
	command := await(true)
	c.must(contains(command, f.command))
	_, err := c.paste(command)
	c.must(err)
	await(false)
}

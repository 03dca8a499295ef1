//go:build interop

package production

import (
	"os"
	"os/exec"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/production"
)

// The tests in this file judge the applications' pauses, in real time.

func TestKillsAndFullLoadTurnNoClientAway(t *testing.T) {
	run(t, production.Options{}, func(c *production.Cluster) {
		// Each node takes a turn, so that the active controller and every coordinator are killed at least once.
		for _, host := range []string{"node3", "node2", "node1"} {
			c.Suite.During("kill -9 of "+host, func() {
				c.Kill(host)
				c.Suite.AwaitProgress()
				c.Start(host)
				c.AwaitSync(east)
			})
		}
		changeTheControllerUnderFullLoad(c)
		for _, host := range east.Hosts {
			if turnedClientsAway(c, host) {
				c.Errorf("%s has turned clients away, want that only if the network is cut", host)
			}
		}
	})
}

func turnedClientsAway(c *production.Cluster, host string) bool {
	return strings.Contains(c.NodeLog(host), "broker-isolated")
}

// changeTheControllerUnderFullLoad runs four busy loops for each core. The applications are starved too, so their pauses
// are not judged.
func changeTheControllerUnderFullLoad(c *production.Cluster) {
	c.Suite.AcrossOutage(func() {
		for range 4 * runtime.NumCPU() {
			loop, err := harness.StartProcess(exec.Command("sh", "-c", "while :; do :; done"), os.DevNull)
			if err != nil {
				c.Fatal(err)
			}
			defer loop.Kill()
		}
		time.Sleep(20 * time.Second) // four times the lease
		c.Sh("ssh " + findRoles(c).controller + " sudo systemctl restart stele")
		c.AwaitSync(east)
	})
}

// STELE_PREVIOUS_BINARY names the build from which to upgrade. By default only the features are older.
func TestRestartUpgradeAndRenewal(t *testing.T) {
	older := production.Options{Binary: os.Getenv("STELE_PREVIOUS_BINARY"), Prepare: func(c *production.Cluster) {
		c.Sh("stele cluster features downgrade --yes transaction.version=1 share.version=1")
	}}
	run(t, older, func(c *production.Cluster) {
		c.Suite.During("the renewal of the certificates", func() { c.Follow("deploy.md", "Renew the certificates") })
		c.Suite.During("the rolling restart of an upgrade", func() {
			for _, host := range east.Hosts {
				c.InstallBinary(host, "")
			}
			version := strings.Fields(strings.TrimPrefix(c.Sh("stele version"), "stele version "))[0]
			if out := c.Sh(c.Commands("rolling-restart.md", "Restart with one command")); strings.Count(out, version) != 3 {
				c.Errorf("the restart has printed:\n%s\nwant the version %s for all three nodes", out, version)
			}
		})
		c.Suite.During("the upgrade of the features", func() {
			c.Sh("stele cluster features upgrade --yes transaction.version=2 share.version=2")
		})
	})
}

func TestAnUpgradeStopsAtABrokenNodeAndContinuesWithIt(t *testing.T) {
	run(t, production.Options{}, func(c *production.Cluster) {
		// This dpkg runs the package as a script, which makes node 2 exit at its start until it is repaired.
		c.WriteFile("dpkg", "#!/bin/sh\nexec sh \"$3\"\n")
		c.WriteFile("next.deb", `echo "installed on $(uname -n)"
if [ "$(uname -n)" = node2 ] && mkdir /run/broken-once; then echo STELE_APPLY=/missing >>/etc/stele/environment; fi
`)
		for _, host := range east.Hosts {
			c.Sh("ssh " + host + " 'cat >/run/bin/dpkg && chmod +x /run/bin/dpkg' <dpkg")
		}
		const upgrade = "stele init restart --dir production --package next.deb"
		c.Suite.During("an upgrade that fails", func() {
			c.MustFail(upgrade, "node 2 on node2: the restart has failed")
			c.Sh("ssh node2 sed -i /STELE_APPLY/d /etc/stele/environment")
			c.Sh(upgrade+" 2>&1", "node 1 is skipped", "installed on node2", "installed on node3", "The rolling restart is complete")
		})
		c.Sh("test ! -e production/restart-progress.json")
	})
}

func TestNewDiskAndAFourthBroker(t *testing.T) {
	run(t, production.Options{}, func(c *production.Cluster) {
		c.Suite.During("the replacement of a disk", func() {
			c.Follow("replace-disk.md", "Stop the node")
			c.Destroy("node3")
			c.Suite.AwaitProgress()
			c.Follow("replace-disk.md", "Start it")
		})
		c.Suite.During("the addition of a broker", func() { addNode4(c) })
		c.Follow("add-broker.md", "Wait for the replicas")
		c.Follow("balancer.md", "See what it does")
		c.Suite.During("a reassignment", func() {
			c.Follow("reassign.md", "Plan")
			// The throttle can be changed only while the moves last, and a few megabytes move in seconds.
			c.Sh("stele partition reassign execute drain.json --throttle 1kB --no-wait")
			c.Follow("reassign.md", "Throttle")
			c.Follow("reassign.md", "Execute")
		})
		c.Suite.During("the removal of a broker", func() { removeNode4(c) })
	})
}

func addNode4(c *production.Cluster) {
	c.Boot("node4")
	c.Follow("deploy.md", "Add a node")
	c.Sh(`stele broker list | awk '$1 == 4 && $6 > 0 { filled = 1 } END { exit !filled }'`)
}

func removeNode4(c *production.Cluster) {
	c.Follow("remove-broker.md", "Remove it")
	c.Sh("rm -r production/node-4")
}

// The test runs only if QUIET_FOR is set. It repeats the operations for that long, such as 1h, but runs each at least
// once, which takes 15 minutes.
func TestRoutineOperationsCauseNoNotification(t *testing.T) {
	duration, err := time.ParseDuration(os.Getenv("QUIET_FOR"))
	if err != nil {
		t.Skip("QUIET_FOR is not a duration")
	}
	run(t, production.Options{}, func(c *production.Cluster) {
		// settleTime is longer than a warning takes to be sent, so no operation ends a finding of the previous one in
		// time.
		const settleTime = 2 * time.Minute
		startOccasionalConsumers(c)
		began, earlierHeartbeats := time.Now(), c.Heartbeats(east)
		operate := func(name string, operation func()) {
			c.Logf("after %v: %s", time.Since(began).Round(time.Second), name)
			operation()
			time.Sleep(settleTime)
			c.Suite.AwaitProgress()
		}
		routine := []struct {
			name      string
			operation func()
		}{
			{"a deployment", c.Suite.Redeploy},
			{"a rolling restart", func() { c.Follow("rolling-restart.md", "Restart each node") }},
			{"more and then fewer consumers", func() { c.Suite.WhileScaledOut(func() { time.Sleep(time.Minute) }) }},
			{"a rolling restart without maintenance", func() {
				for _, host := range east.Hosts {
					c.Sh("ssh " + host + " sudo systemctl restart stele")
					c.AwaitSync(east)
				}
			}},
		}
		operate("a fourth broker", func() { addNode4(c) })
		operate("three brokers again", func() { removeNode4(c) })
		for i := 0; i < len(routine) || time.Since(began) < duration; i++ {
			step := routine[i%len(routine)]
			operate(step.name, step.operation)
		}
		// A cluster that did not check itself for a while would be quiet too.
		if got, want := c.Heartbeats(east)-earlierHeartbeats, int(time.Since(began)/(30*time.Second)); got < want {
			c.Errorf("the cluster has checked itself %d times, want at least %d", got, want)
		}
	})
}

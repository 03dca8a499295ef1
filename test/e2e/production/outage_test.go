//go:build interop

package production

import (
	"strings"
	"testing"
	"time"

	"github.com/stelelog/stele/test/harness/production"
)

// All writes are synced, so two of the three nodes are enough, and the guide's unclean election is not needed.
func TestFullOutageFromWhichOneNodeReturnsLate(t *testing.T) {
	run(t, production.Options{}, func(c *production.Cluster) {
		c.AllowMessages("broker-down")
		c.Suite.AcrossOutage(func() {
			c.Kill(east.Hosts...)
			c.Start("node1", "node2")
		})
		c.Follow("full-outage.md", "Find out what a partition is waiting for")
		c.Start("node3")
		c.AwaitSync(east)
		c.Follow("full-outage.md", "Check the result")
	})
}

func startAfterRecovery(c *production.Cluster) {
	c.Follow("quorum-loss.md", "4. Start the nodes and add the voters")
	c.Sh("stele cluster resume-retention --yes")
}

// ssh logs in as root, so the commands that use a node's files get `sudo -u stele`, as rolling-restart.md says.
func TestLossOfTwoDisks(t *testing.T) {
	run(t, withoutDeployment, func(c *production.Cluster) {
		c.AwaitSync(east)
		inSync := time.Now()
		c.Destroy("node2", "node3")
		c.Suite.AcrossFailover(func() time.Time {
			// An operator begins when the outage shows. Within its first second, an active controller on node 1 would still log
			// that node 1 leaves every ISR, and the recovery could not rule out that the other nodes have gone on without it.
			c.Await("stele quorum status", "No leader of the quorum")
			c.Follow("quorum-loss.md", "1. Stop every node and collect reports",
				"stele quorum", "sudo -u stele stele quorum")
			c.Follow("quorum-loss.md", "2. Review the plan", "stele quorum", "sudo -u stele stele quorum")
			c.Follow("quorum-loss.md", "3. Recover", "stele quorum", "sudo -u stele stele quorum")
			startAfterRecovery(c)
			return inSync
		})
	})
}

// The bucket has records from after the copies, so the backup stops until the operator resolves the conflict.
func TestCopiesOfTheDisksArePutBack(t *testing.T) {
	run(t, withoutDeployment, func(c *production.Cluster) {
		c.AllowMessages("remote-conflict")
		c.AwaitSync(east)
		const sensorReads = " --allow-principal User:sensor --operation Read --topic ledger"
		c.Sh("stele acl add" + sensorReads)
		copied := time.Now()
		c.Suite.During("the copying", func() { c.Follow("quorum-loss.md", "Copy the disks") })
		c.Sh("stele acl remove --yes" + sensorReads)
		c.Sh("stele backup create after-the-copies")
		c.Destroy(east.Hosts...)
		c.Suite.AcrossFailover(func() time.Time {
			plan := c.Follow("quorum-loss.md", "Put the copies back", "stele quorum", "sudo -u stele stele quorum",
				"stele log", "sudo -u stele stele log")
			if want := "the backup removes ACLs of User:sensor"; !strings.Contains(plan, want) {
				c.Errorf("want %q in the plan:\n%s", want, plan)
			}
			plan = c.Sh("cat node*.json | ssh node1 sudo -u stele stele quorum recover --dry-run --without-backup " +
				"--config /etc/stele/server.properties -")
			if strings.Contains(plan, "the backup") {
				c.Errorf("want nothing from the backup in the plan:\n%s", plan)
			}
			startAfterRecovery(c)
			return copied
		})
		c.Await("stele doctor", "stele backup restore TOPIC --as NEW-TOPIC")
		c.Follow("backup.md", "Resolve a conflict")
		c.Follow("backup.md", "Delete the replaced records")
		c.ExpectDrift("delete topic orders-saved")
	})
}

//go:build interop

package production

import (
	"testing"

	"github.com/stelelog/stele/test/harness/production"
)

func TestOutageOfTwoNodesLeavesTheSurvivorReadableAfterOneCommand(t *testing.T) {
	run(t, production.Options{}, func(c *production.Cluster) {
		c.AllowMessages("no-controller", "broker-down")
		c.Declare(production.Declarations{Topics: "notes: {partitions: 3}", Applications: "reader: {reads: [notes]}"})
		// Each node leads one of the partitions.
		c.Sh("for p in 0 1 2; do echo 'written before' | stele produce notes --partition $p; done")
		const kcat = "kcat -F production/clients/reader/librdkafka.properties -b node3:9092 -C -t notes -o beginning -c 1"
		c.Suite.AcrossOutage(func() {
			// Like a machine without power, a stopped process neither responds nor closes its connections.
			c.Sh("for host in node1 node2; do ssh $host systemctl kill --signal=STOP stele; done")
			c.Await("stele doctor", "applications are turned away by broker 3")
			c.MustFail(kcat+" -m 2", "Failed to query metadata")
			c.MustFail("stele cluster serve-alone", "consumers may jump back")

			c.Follow("unreachable-nodes.md", "Read from the survivor")
			c.Sh(kcat, "written before")
			c.Sh("stele consume notes --from earliest --count 1", "written before")

			c.Kill("node1", "node2")
			c.Start("node1", "node2")
			c.Follow("unreachable-nodes.md", "Check the result")
		})
	})
}

// node1 is the first bootstrap server, and takes the restore points until the cut.
func TestCutOfTheFirstBootstrapServerStopsNoCommand(t *testing.T) {
	run(t, production.Options{}, func(c *production.Cluster) {
		c.AllowMessages("no-controller", "broker-down", "broker-isolated")
		c.Suite.DuringCut("the cut of node1", func() {
			heal := separate(c, production.Drop, "node1", "node2", "node3")
			c.Await("stele doctor", "it turns applications away, so that they use the other brokers")
			c.Declare(production.Declarations{Applications: "reader: {reads: [orders]}"})
			c.Sh("timeout 30 stele backup create during-the-cut")
			findRoles(c) // fails unless `stele cluster describe` finds the active controller
			c.MustFail("stele cluster serve-alone --yes", "the cluster is running")
			heal()
			c.Follow("unreachable-nodes.md", "Check the result")
		})
	})
}

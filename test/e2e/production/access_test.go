//go:build interop

package production

import (
	"testing"

	"github.com/stelelog/stele/test/harness/production"
)

func TestGuidesForAccessMonitoringAndSettings(t *testing.T) {
	run(t, production.Options{}, func(c *production.Cluster) {
		addAnApplication(c) // first, because the other guides cause drift
		watchAndChangeSettings(c)
		denyAndLimitTheApplication(c) // last, because doctor reports its denied requests for a while
		c.ExpectDrift("delete quota", "delete topic dlq.jobs", "delete topic clicks", "delete cluster setting")
	})
}

const asBilling = " --command-config production/clients/billing/java.properties"

func addAnApplication(c *production.Cluster) {
	c.Declare(production.Declarations{
		Topics: "invoices: {}", Applications: "billing: {reads: [orders], writes: [invoices]}",
	})
	c.Sh("cd production\n"+c.Commands("apply.md", "Apply a file"), "matches")
	c.Sh("stele consume orders --from earliest --count 3" + asBilling + " | stele produce invoices" + asBilling)
	c.Sh("cd production\n"+c.Commands("apply.md", "Export a cluster, and find drift"), "matches")
}

func denyAndLimitTheApplication(c *production.Cluster) {
	c.MustFail("echo forged | stele produce ledger"+asBilling, "stele acl explain")

	c.Sh(`cp production/clients/billing/java.properties old.properties
sed -i 's/billing: {/&passwordEnv: BILLING_PASSWORD, /' production/cluster.yaml`)
	c.Setenv("BILLING_PASSWORD", "a-new-password")
	c.Sh("stele apply production/cluster.yaml && echo again | stele produce invoices" + asBilling)
	c.MustFail("echo late | stele produce invoices --command-config old.properties", "password")

	c.Suite.During("the change of the quotas", func() { c.Follow("quotas.md", "Limit clients with quotas") })
}

func watchAndChangeSettings(c *production.Cluster) {
	c.Sh("echo "+c.ReceiverURL(east, "slack")+" | "+c.Commands("notifications.md", "Add a receiver"), "accepted a test")
	c.Sh("echo " + c.ReceiverURL(east, "heartbeat") + " | " +
		c.Commands("notifications.md", "Notice a cluster that is entirely down"))
	c.Sh(c.Commands("clients.md", "See who uses the cluster, and who is failing"), "used the cluster")
	c.Follow("monitor.md", "Ask the cluster")
	c.Sh("stele doctor --since 2d && stele events --kind node --since 7d")
	c.Follow("operate.md", "Choose durability")
	c.Follow("operate.md", "Manage log directories", "/data/old", "/var/lib/stele")
	c.Sh(c.Commands("operate.md", "Find a hanging transaction"), "No transaction hangs")

	// The jobs that the guide takes from the group workers would be missing from the applications' results.
	c.Follow("queues.md", "Configure the group", "workers", "helpers")
	c.Follow("queues.md", "Consume and inspect", "workers", "helpers")
	c.Follow("queues.md", "Keep records that fail")
	c.Follow("tiered-storage.md", "Set up", "orders", "clicks")
	c.Sh("seq 10 | stele produce clicks")
}

//go:build interop

package production

import (
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stelelog/stele/test/harness/production"
)

func TestGuidesForAccessMonitoringAndSettings(t *testing.T) {
	run(t, production.Options{}, func(c *production.Cluster) {
		addAnApplication(c) // first, because the other guides cause drift
		openTheConsole(c)
		lookBack(c)
		addAndRemoveAPerson(c)
		watchAndChangeSettings(c)
		denyAndLimitTheApplication(c) // last, because doctor reports its denied requests for a while
		c.ExpectDrift("delete quota", "delete topic dlq.jobs", "delete topic clicks", "delete cluster setting")
	})
}

const asBilling = " --command-config production/clients/billing/java.properties"

func addAnApplication(c *production.Cluster) {
	c.Declare(production.Declarations{
		Topics:       "invoices: {}\ntrials: {}",
		Applications: "billing: {reads: [orders], writes: [invoices]}\ntrial: {reads: [trials], writes: [trials]}",
	})
	c.Sh(c.Commands("deploy.md", "Try it", "orders", "trials", "shop", "trial", "create production", "create second",
		"use production", "use second"), "hello")
	c.Sh("cd production\n"+c.Commands("apply.md", "Apply a file"), "matches")
	c.Sh("stele consume orders --from earliest --count 3" + asBilling + " | stele produce invoices" + asBilling)
	c.Sh("cd production\n"+c.Commands("apply.md", "Export a cluster, and find drift"), "matches")
}

func addAndRemoveAPerson(c *production.Cluster) {
	const asAnn = " --command-config production/clients/ann/java.properties"
	c.Sh("cp production/cluster.yaml without-ann.yaml && echo 'people: {ann: {role: viewer}}' >>production/cluster.yaml")
	c.Follow("people.md", "Somebody joins")
	c.Sh("stele status"+asAnn+" && stele cluster describe"+asAnn, "every replica is in sync")
	c.Sh("cp production/clients/ann/java.properties leaked.properties")
	c.Follow("people.md", "A password has leaked")
	c.MustFail("stele topic list --command-config leaked.properties", "password")
	c.Sh("stele topic list" + asAnn)
	c.Sh("cp without-ann.yaml production/cluster.yaml")
	c.Follow("people.md", "Somebody leaves, or gets a lower role")
	c.MustFail("stele topic list"+asAnn, "password")
}

func denyAndLimitTheApplication(c *production.Cluster) {
	c.MustFail("echo forged | stele produce ledger"+asBilling, "stele acl explain")

	c.Sh(`cp production/clients/billing/java.properties old.properties
sed -i 's/billing: {/&passwordEnv: BILLING_PASSWORD, /' production/cluster.yaml`)
	c.Setenv("BILLING_PASSWORD", "a-new-password")
	c.Sh("stele apply production/cluster.yaml && echo again | stele produce invoices" + asBilling)
	c.MustFail("echo late | stele produce invoices --command-config old.properties", "password")

	c.Suite.During("the change of the quotas", func() { c.Follow("quotas.md", "Limit clients with quotas") })

	// The denial of a declared application is reported, even if it was a single request.
	message := c.ExpectMessage(east, "access-denied", time.Now().Add(promisedTime))
	c.Sh(regexp.MustCompile(`stele doctor acknowledge access-denied\.\w+`).FindString(message))
}

func watchAndChangeSettings(c *production.Cluster) {
	c.Sh("echo "+c.ReceiverURL(east, "slack")+" | "+c.Commands("notifications.md", "Add a receiver"), "accepted a test")
	c.Sh("echo " + c.ReceiverURL(east, "heartbeat") + " | " +
		c.Commands("notifications.md", "Notice a cluster that is entirely down"))
	c.Sh(c.Commands("clients.md", "See who uses the cluster, and who is failing"), "used the cluster")
	c.Follow("monitor.md", "Ask the cluster")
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

func openTheConsole(c *production.Cluster) {
	c.Sh(`password=$(sed -n 's/.*password="\([^"]*\)".*/\1/p' production/admin.properties)
mechanism=$(sed -n 's/^sasl.mechanism=//p' production/admin.properties)
browse() { curl --silent --show-error --fail --cacert production/ca.pem --cookie jar --cookie-jar jar "$@"; }
browse --data "method=$mechanism&user=admin" --data-urlencode "secret=$password" https://node1:9644/login
for page in topics topics/ledger clients groups transactions users acls; do
	browse https://node1:9644/$page | grep -c 'ledger\|bank'
done`)
}

func lookBack(c *production.Cluster) {
	c.Sh(c.Commands("history.md", "Find out what happened"), "invoices")
	commands := strings.Split(c.Commands("history.md", "Write a file for a bug report", "FILE", "stele-*.gz"), "\n")
	c.Sh(commands[0])
	c.Sh("ssh node1 'cd /run && " + commands[1] + "'")
	c.Sh(strings.Join(commands[2:], "\n"), "user=billing")
}

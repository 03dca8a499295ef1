//go:build interop

package production

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/stelelog/stele/test/harness/production"
)

// Three synced replicas repair each other, so these guides get example topics with fewer replicas.
func TestGuidesForDamagedDisks(t *testing.T) {
	run(t, production.Options{}, func(c *production.Cluster) {
		c.Sh(onNode("node1", c.Commands("operate.md", "Inspect files", "stele-data", "/var/lib/stele")) + " >/dev/null")
		// This comes first, because its `elect --all` fails if the killed node has the only replica of another example.
		proceedWithoutAReplica(c)
		salvageADamagedSegment(c)
		acceptTheLossOfRemovedFiles(c)
		c.Sh("stele backup create after-the-losses && stele backup verify --data && stele discarded purge --yes")
		// Doctor rightly objects to their number of replicas.
		c.Sh("stele topic delete damaged removed behind --yes")
	})
}

// onNode returns a command that runs a script on a machine, as the owner of the node's files.
func onNode(host, script string) string {
	return fmt.Sprintf(`echo '%s' | ssh %s sudo -u stele sh -e`, strings.TrimSpace(script), host)
}

// createFragileTopic creates a topic with one partition and the records 0 to 99, and returns the machines of its replicas.
func createFragileTopic(c *production.Cluster, name string, replicas int) (hosts []string) {
	c.Sh(fmt.Sprintf(`stele topic create %[1]s --partitions 1 --replication-factor %[2]d --config min.insync.replicas=1
seq 0 49 | stele produce %[1]s
seq 50 99 | stele produce %[1]s`, name, replicas))
	return slices.DeleteFunc(slices.Clone(east.Hosts), func(host string) bool {
		_, err := c.Try(onNode(host, "test -d /var/lib/stele/"+name+"-0"))
		return err != nil
	})
}

func expectLastRecords(c *production.Cluster, topic, want string) {
	c.Sh("echo later | stele produce " + topic)
	c.Sh("stele consume "+topic+" --from earliest --stop-at-end | tail -n 2 | xargs", want)
}

func salvageADamagedSegment(c *production.Cluster) {
	host := createFragileTopic(c, "damaged", 1)[0]
	c.Suite.During("the salvage of a log", func() {
		c.Sh("ssh " + host + " sudo systemctl stop stele")
		c.Sh(onNode(host, "printf XXXX | dd of=/var/lib/stele/damaged-0/00000000000000000000.log bs=1 seek=62 conv=notrunc"))
		c.Sh(onNode(host, c.Commands("operate.md", "Handle a damaged segment", "orders-0", "damaged-0 --yes")))
		c.Start(host)
		c.AwaitSync(east)
	})
	expectLastRecords(c, "damaged", "99 later")
}

func acceptTheLossOfRemovedFiles(c *production.Cluster) {
	host := createFragileTopic(c, "removed", 1)[0]
	c.Sh(onNode(host, "rm /var/lib/stele/removed-0/*.log"))
	c.Await("stele doctor", "stele partition salvage")
	c.Sh(c.Commands("operate.md", "Accept the loss of removed files", "orders", "removed"), "lost offsets 0 to 99")
	expectLastRecords(c, "removed", "later")
}

func proceedWithoutAReplica(c *production.Cluster) {
	hosts := createFragileTopic(c, "behind", 2)
	behind, complete := hosts[0], hosts[1]
	c.Suite.AcrossOutage(func() {
		c.Sh("ssh " + behind + " sudo systemctl stop stele")
		c.Sh("seq 100 104 | stele produce behind")
		c.Kill(complete)
		c.Start(behind)
		c.Await("stele topic describe behind", "--unclean")
	})
	c.Follow("full-outage.md", "Proceed without a replica", "orders", "behind")
	expectLastRecords(c, "behind", "99 later")
	c.Start(complete)
	c.AwaitSync(east)
}

//go:build interop

package production

import (
	"fmt"
	"regexp"
	"testing"

	"github.com/stelelog/stele/test/harness/production"
	"github.com/stelelog/stele/test/harness/reference"
)

// This is KAFKA-19902: Java consumers of 200 partitions stop, and retention reaches their position.
func TestAStoppedConsumerMissesNothingByTheWaitOrByARestore(t *testing.T) {
	classPath, err := reference.ClassPath(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	checkRetentionOften := func(c *production.Cluster) {
		for _, host := range east.Hosts {
			c.Sh(fmt.Sprintf("echo log.retention.check.interval.ms=5000 | ssh %s 'cat >> /etc/stele/server.properties'", host))
			c.Sh(fmt.Sprintf("ssh %s sudo systemctl restart stele", host))
			c.AwaitSync(east)
		}
	}
	run(t, production.Options{Prepare: checkRetentionOften}, func(c *production.Cluster) {
		const settings = "retention.ms: 45000, retention.reader.wait.ms: 3600000"
		c.Declare(production.Declarations{
			Topics:       "clicks: {partitions: 200, settings: {" + settings + "}}",
			Applications: "ranking: {reads: [clicks], maxDelay: 1h}",
		})
		write := func(first, last int) {
			c.Sh(fmt.Sprintf("seq %d %d | sed 's/.*/&:&/' | stele produce clicks --key-separator :", first, last))
		}
		read := func(topic string, first, last int) {
			c.Sh(fmt.Sprintf("java -XX:TieredStopAtLevel=1 -cp %s org.apache.kafka.tools.consumer.ConsoleConsumer "+
				"--bootstrap-server node1:9092 --command-config production/clients/ranking/java.properties --group ranking "+
				"--topic %s --from-beginning --max-messages %d --timeout-ms 60000 2> read.log | sort -n > read.txt\n"+
				"seq %d %d | cmp - read.txt", classPath, topic, last-first+1, first, last))
		}
		c.AllowMessages("retention-waiting", "records-expired", "records-skipped")
		write(1, 2000)
		read("clicks", 1, 2000)

		write(2001, 6000)
		c.AwaitMessage("opened", "retention-waiting")
		c.Sh("stele topic describe clicks", "are kept for application ranking")
		read("clicks", 2001, 6000)

		// The consumer stops again, and this time the wait ends.
		write(6001, 10000)
		c.Sh("stele backup create before-the-limit")
		c.Sh("sed -i 's/wait.ms: 3600000/wait.ms: 1000/' production/cluster.yaml")
		c.Sh("stele apply production/cluster.yaml --yes --delete-records")
		c.Await("stele doctor", "has lost 4000 records of clicks")
		advice, _ := c.Try("stele doctor")
		command := regexp.MustCompile(`stele backup restore --missed-by.*`).FindString(advice)
		if command == "" {
			c.Fatalf("want a command that restores the missed records in:\n%s", advice)
		}
		const missed = "clicks.missed-by-ranking"
		out := c.Sh(command)
		entry := regexp.MustCompile(missed + ": {settings.*").FindString(out)
		if entry == "" {
			c.Fatalf("want the restore to print the entry for cluster.yaml, got:\n%s", out)
		}
		c.Sh(fmt.Sprintf(`sed -i 's/^  clicks:/  %s\n&/; s/reads: \[clicks/&, %s/' production/cluster.yaml`, entry, missed))
		c.Sh("stele apply production/cluster.yaml --yes")
		c.Sh("stele group reset-offsets ranking --topic " + missed + " --to earliest --yes")
		read(missed, 6001, 10000)

		// The operator accepts that the group continues after the records which it has now got elsewhere.
		c.Sh("stele group reset-offsets ranking --topic clicks --to earliest --yes")
	})
}

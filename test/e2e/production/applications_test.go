//go:build interop

package production

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stelelog/stele/test/applications"
	"github.com/stelelog/stele/test/harness/production"
	"github.com/stelelog/stele/test/harness/reference"
)

// promisedTime is the longest time from a broken expectation to its message.
const promisedTime = 3 * time.Minute

// inTests returns the absolute path of a file in the repository's directory test.
func inTests(t testing.TB, path string) string {
	absolute, err := filepath.Abs(filepath.Join("../..", path))
	if err != nil {
		t.Fatal(err)
	}
	return absolute
}

// The suite's Kafka Streams application and its share consumer run from their entries in every test.
func TestKafkaConnectRunsFromItsEntry(t *testing.T) {
	classPath, err := reference.Programs(t.Context(), inTests(t, "compat/interop/apps/connect/pom.xml"), "")
	if err != nil {
		t.Fatal(err)
	}
	run(t, production.Options{}, func(c *production.Cluster) {
		c.Declare(production.Declarations{
			Topics:       "lines: {partitions: 1}",
			Applications: "connect: {kind: connect, reads: [lines], writes: [lines], maxDelay: 5m}\ngrafana: {kind: monitor}",
		})
		c.Sh("seq 100 > in.txt")
		c.Background("connect", "exec java -Xmx512m -XX:TieredStopAtLevel=1 -cp "+classPath+
			" org.apache.kafka.connect.cli.ConnectDistributed production/clients/connect/connect-distributed.properties")
		for name, settings := range map[string]string{
			"source": `"connector.class": "FileStreamSource", "file": "in.txt", "topic": "lines"`,
			"sink":   `"connector.class": "FileStreamSink", "file": "out.txt", "topics": "lines"`,
		} {
			c.Await(fmt.Sprintf(`curl --silent --noproxy '*' -X PUT -H 'Content-Type: application/json' --data '{%s}' `+
				"http://localhost:8083/connectors/%s/config", settings, name), `"tasks"`)
		}
		c.Await("cmp in.txt out.txt && echo copied", "copied")
		c.Sh("stele status connect", "connect-sink", "connector-producer-source-0", "topic lines: describe configs, read, write")

		const asMonitor = " --command-config production/clients/grafana/java.properties"
		if out := c.Sh("stele status"+asMonitor, "totals", "worker"); strings.Contains(out, "ot checked") {
			c.Error("want a monitor to have all the permissions that `stele status` needs")
		}
		c.MustFail("stele status --command-config production/clients/shop/java.properties", "kind: monitor")
	})
}

func TestEachBrokenExpectationIsToldToItsReceiver(t *testing.T) {
	installed, err := exec.Command(inTests(t, "compat/interop/node/resolve.sh")).Output()
	if err != nil {
		t.Fatalf("installing NestJS: %v", err)
	}
	modules := filepath.Join(strings.TrimSpace(string(installed)), "node_modules")
	nest := fmt.Sprintf("NODE_PATH=%s node %s node1:9092 production/clients/nest", modules,
		inTests(t, "applications/node/nest.cjs"))

	run(t, production.Options{}, func(c *production.Cluster) {
		payments := production.Site{Dir: "payments"}
		c.Sh("echo " + c.ReceiverURL(payments, "webhook") + " | " +
			c.Commands("notifications.md", "Send an application's messages to its team", "payments.slack", "payments.webhook"))
		c.Declare(production.Declarations{
			Topics: "events: {}\nbeats: {}",
			Applications: "nest: {reads: [events], maxDelay: 1m, notify: payments, critical: true}\n" +
				"beacon: {writes: [beats], maxSilence: 1m}",
		})
		stopBeacon := c.Background("beacon", "while sleep 5; do echo beat; done | "+
			"stele produce beats --command-config production/clients/beacon/java.properties")

		stopNest := c.Background("nest", nest)
		denial := c.ExpectMessage(payments, "access-denied", time.Now().Add(promisedTime))
		line := regexp.MustCompile("write `(.*?)` in its entry").FindStringSubmatch(denial)
		if line == nil {
			c.Fatalf("want a line for cluster.yaml in the message:\n%s", denial)
		}
		c.ChangeDeclarations("nest: {", "nest: {"+line[1]+", ")
		c.Sh("stele apply production/cluster.yaml --prune --yes && echo first | stele produce events")
		stopNest() // after a denial, NestJS keeps running without its consumer
		stopNest = c.Background("nest", nest)
		c.Await("cat nest.log", "handled first")
		c.Follow("apply.md", "See how the applications are doing", "billing", "nest")

		stopNest()
		stopBeacon()
		c.Sh("echo second | stele produce events")
		deadline := time.Now().Add(time.Minute + promisedTime)
		c.ExpectMessage(payments, "application-delayed", deadline)
		c.ExpectMessage(east, "application-silent", deadline)
		c.Sh("stele status", "2 of 11 applications in cluster production need attention")

		c.Background("nest", nest)
		c.ChangeDeclarations(", maxSilence: 1m", "")
		c.Await("cat nest.log", "handled second")
	})
}

// startOccasionalConsumers starts consumers whose habits look like faults, and whose entries say that they are none.
func startOccasionalConsumers(c *production.Cluster) {
	c.Declare(production.Declarations{
		Topics: "videos: {partitions: 1}",
		Applications: `report: {reads: [orders], maxDelay: 15m}
cache: {reads: [orders], temporaryGroups: true}
laptop: {reads: [orders], temporaryGroups: true}
encoder: {reads: [videos], maxDelay: 15m}`,
	})
	_, python := applications.Install(c)
	c.WriteFile("consume", fmt.Sprintf(`user=$1; shift; exec %s %s production/clients/$user/librdkafka.properties "$@"`, python,
		inTests(c, "applications/python/occasional.py")))
	c.Background("report", "while true; do sh consume report report orders 30 0; sleep 420; done")
	c.Background("cache", "for instance in $(seq 100); do sh consume cache cache.$instance orders 300 0; done")
	c.Background("laptop", "sh consume laptop laptop orders 360 0")
	c.Background("encoder", "sh consume encoder encoder videos 86400 150")
	c.Background("videos", "while true; do seq 2 | stele produce videos; sleep 360; done")
}

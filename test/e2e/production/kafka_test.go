//go:build interop

package production

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/production"
	"github.com/stelelog/stele/test/harness/reference"
)

func TestGuidesThatUseKafkasToolsStreamsAndBrokers(t *testing.T) {
	options := production.Options{Prepare: func(c *production.Cluster) {
		subscribeToClientMetrics(c) // running clients would notice the subscription only after five minutes
		c.Sh("echo group.protocol=streams >> production/clients/totals/java.properties")
	}}
	run(t, options, func(c *production.Cluster) {
		c.Sh("stele apply production/cluster.yaml") // writes the client file again
		c.Sh(c.Commands("streams.md", "Run Kafka Streams with broker-side assignment", "wordcount", "totals"), "streams")
		leaveManagedKafka(c)
		harness.Eventually(c, time.Minute, time.Second, func() error {
			return harness.Expect(c.MetricsPushes() > 0, "want the collector to get the metrics of a Java producer")
		})
		c.Sh(withKafkaTools(c, c.Commands("operate.md", "Monitor", "HOST:PORT", "node1:9092"+east.Login())), "Completed")
		c.ExpectDrift("delete topic imported")
	})
}

// withKafkaTools returns a script in which the names of Kafka's scripts are replaced by commands that run the same classes.
func withKafkaTools(c *production.Cluster, script string) string {
	classPath, err := reference.ClassPath(c.Context())
	if err != nil {
		c.Fatal(err)
	}
	c.Setenv("CLASSPATH", classPath)
	const java = "java -XX:TieredStopAtLevel=1 "
	return strings.NewReplacer("kafka-configs.sh", java+reference.ToolClass("ConfigCommand"),
		"kafka-client-metrics.sh", java+reference.ToolClass("ClientMetricsCommand")).Replace(script)
}

func subscribeToClientMetrics(c *production.Cluster) {
	for _, host := range east.Hosts {
		c.Sh(fmt.Sprintf("echo client.telemetry.otlp.url=%s | ssh %s 'cat >> /etc/stele/server.properties'",
			c.ReceiverURL(east, "metrics"), host))
	}
	c.Follow("rolling-restart.md", "Restart each node")
	c.Sh(withKafkaTools(c, c.Commands("client-metrics.md", "Collect metrics from clients",
		"localhost:9092", "node1:9092"+east.Login(), "billing-", "producer-")))
}

// startManagedKafka starts an Apache Kafka with passwords and ACLs, and writes the client files of leave-managed-kafka.md.
func startManagedKafka(c *production.Cluster) {
	const address, module = production.OperatorAddress + ":9092", "org.apache.kafka.common.security.plain.PlainLoginModule required"
	kafka, err := reference.Reserve(c.TempDir())
	if err != nil {
		c.Fatal(err)
	}
	listeners := "SASL_PLAINTEXT://" + address + ",PLAINTEXT://" + kafka.Addr()
	err = kafka.Format(c.Context(), "", "listeners="+listeners+",CONTROLLER://"+kafka.ControllerAddr(),
		"advertised.listeners="+listeners, "sasl.enabled.mechanisms=PLAIN", "offsets.topic.num.partitions=1",
		"listener.security.protocol.map=SASL_PLAINTEXT:SASL_PLAINTEXT,PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT",
		"listener.name.sasl_plaintext.plain.sasl.jaas.config="+module+" user_admin=secret user_link=secret;",
		"authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer", "super.users=User:admin;User:ANONYMOUS")
	if err == nil {
		c.Cleanup(kafka.Kill)
		err = kafka.Start(c.Context())
	}
	if err != nil {
		c.Fatal(err)
	}
	for file, user := range map[string]string{"source.properties": "link", "source-admin.properties": "admin"} {
		c.WriteFile(file, fmt.Sprintf("security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\n"+
			"sasl.jaas.config=%s username=%q password=\"secret\";\n", module, user))
	}
	c.Setenv("SOURCE", address)
	c.Setenv("STELE", east.Bootstrap())
}

func leaveManagedKafka(c *production.Cluster) {
	const atSource, atStele = ` -b "$SOURCE" --command-config source-admin.properties`, `-b "$STELE"`
	const read = "stele consume imported --group importer --from earliest --stop-at-end"
	startManagedKafka(c)
	c.Sh("stele topic create imported --partitions 1" + atSource + " && seq 3 | stele produce imported" + atSource)
	c.Sh(read + atSource + " && seq 4 5 | stele produce imported" + atSource)

	c.Follow("leave-managed-kafka.md", "Allow the link to read")
	c.Follow("leave-managed-kafka.md", "Copy", atStele, atStele+east.Login())
	c.Await("stele mirror status managed", "has caught up")
	c.Follow("leave-managed-kafka.md", "Move the applications", atStele, atStele+east.Login())
	c.Follow("leave-managed-kafka.md", "If a producer was forgotten", atStele, atStele+east.Login())
	c.Follow("leave-managed-kafka.md", "Move the applications", atStele, atStele+east.Login())
	c.Sh("echo 6 | stele produce imported")
	c.Sh(read+" | xargs echo read", "read 4 5 6\n")
	c.Follow("leave-managed-kafka.md", "Finish", atStele, atStele+east.Login())
}

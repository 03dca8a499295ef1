package config

import (
	"encoding/json"
	"os"
	"path/filepath"
	"testing"
)

type kafkaConfig struct {
	Name      string
	Value     *string
	ReadOnly  bool
	Source    Source
	Sensitive bool `json:"isSensitive"`
	Synonyms  []struct {
		Name   string
		Value  *string
		Source Source
	} `json:"configSynonyms"`
	Type Type `json:"configType"`
}

// kafkaConfigs reads a DescribeConfigs response recorded from Kafka 4.4.
func kafkaConfigs(t *testing.T, file string) []kafkaConfig {
	t.Helper()
	b, err := os.ReadFile(filepath.Join("../../../test/harness/reference/testdata/kafka-4.4.0/api", file))
	if err != nil {
		t.Fatal(err)
	}
	var response struct {
		Resources []struct{ Configs []kafkaConfig }
	}
	if err := json.Unmarshal(b, &response); err != nil || len(response.Resources) != 1 {
		t.Fatal(err)
	}
	return response.Resources[0].Configs
}

func text(s *string) string {
	if s == nil {
		return "<null>"
	}
	return *s
}

// ours lists the settings with a Stele-specific default.
var ours = map[string]bool{
	"node.id": true, "process.roles": true, "listeners": true, "controller.listener.names": true, "log.dir": true,
	"log.dirs": true,
}

// needRestart are the settings that are dynamic in Kafka and read-only in Stele.
var needRestart = map[string]bool{
	"listeners": true, "listener.security.protocol.map": true, "config.providers": true,
	"num.recovery.threads.per.data.dir": true, "sasl.mechanism.inter.broker.protocol": true,
}

// needNoRestart lists the settings that are read-only in Kafka and dynamic in Stele.
var needNoRestart = map[string]bool{
	"group.max.size": true, "group.consumer.max.size": true, "group.share.max.size": true,
	"group.streams.max.size": true, "group.share.max.share.sessions": true, "queued.max.request.bytes": true,
	"socket.request.max.bytes": true, "max.incremental.fetch.session.cache.slots": true, "offset.metadata.max.bytes": true,
	"default.replication.factor": true,
}

// Every Kafka setting is defined with the same type, default, sensitivity and update mode. All others are internal or
// Stele-specific.
func TestEveryKafkaSettingIsKnown(t *testing.T) {
	t.Parallel()
	// Kafka wrote this setting itself when it finalized eligible.leader.replicas.version.
	layers := Layers{Cluster: map[string]string{"min.insync.replicas": "1"}}
	for _, c := range []struct {
		file string
		got  []Entry
		own  []string
	}{
		{"DescribeConfigs-topic-v4.json", layers.DescribeTopic(nil), nil},
		{"DescribeConfigs-group-v4.json", layers.DescribeGroup(nil), nil},
		{"DescribeConfigs-client-metrics-v4.json", DescribeClientMetrics(nil), nil},
		{
			"DescribeConfigs-broker-v4.json", layers.DescribeBroker(),
			[]string{
				"remote.log.storage.url",
				"remote.log.manager.orphan.check.interval.ms",
				"remote.log.storage.s3.endpoint", "remote.log.storage.s3.region", "remote.log.storage.s3.sse",
				"remote.log.storage.s3.sse.kms.key.id", "remote.log.storage.snapshot.interval.ms",
				"remote.log.storage.s3.role.arn", "remote.log.storage.s3.role.external.id",
				"remote.log.storage.azure.account", "remote.log.storage.azure.endpoint", "remote.log.storage.gcs.endpoint",
				"remote.log.storage.snapshot.credentials.enable",
				"http.listen", "schema.registry.listen", "cluster.id", "metrics.max.lag.series", "metrics.max.topics",
				"client.telemetry.otlp.url", "client.telemetry.otlp.headers", "client.telemetry.max.bytes.per.second",
				"ledger.topic.enable", "producer.id.max.count", "broker.unresponsive.timeout.ms",
				"console.enable", "console.hosts", "console.listener.name", "console.remote.anonymous.enable",
				"console.path.prefix", "console.read.only", "controller.certificate.listener.name", "initial.scram.credentials",
				"console.remote.plaintext.enable", "console.schema.registry.url", "console.schema.registry.user.info",
				"log.dir.reserve.bytes", "log.max.open.files", "log.dir.soft.limit.bytes", "log.flush.journal.bytes",
				"log.scrub.bytes.per.second", "log.scrub.interval.ms", "log.dir.stall.timeout.ms", "log.max.small.segments",
				"balancer.mode", "balancer.paused", "balancer.move.rate", "balancer.broker.gone.ms", "balancer.settle.ms",
				"cluster.name", "doctor.interval.ms", "notify.alertmanager.url", "notify.critical.only", "notify.heartbeat.url",
				"notify.mail.url", "notify.slack.url", "notify.webhook.url",
				"log.discarded.retention.ms", "log.discarded.max.bytes",
				"remote.log.leader.wait.ms",
				"remote.log.backup.interval.ms", "remote.log.backup.retention.ms", "remote.log.storage.read.only",
				"group.coordinator.max.bytes", "max.incremental.fetch.session.cache.bytes",
				"transaction.coordinator.max.bytes", "controller.settings.max.bytes", "controller.tokens.max.bytes",
				"controller.topics.max.bytes",
				"http.security.protocol", "connection.authentication.timeout.ms", "java.security.auth.login.config",
				"java.security.krb5.conf", "sasl.oauthbearer.header.urlencode",
			},
		},
	} {
		got := map[string]Entry{}
		for _, e := range c.got {
			got[e.Name] = e
		}
		for _, name := range c.own {
			delete(got, name)
		}
		for _, k := range kafkaConfigs(t, c.file) {
			e, known := got[k.Name]
			delete(got, k.Name)
			k.ReadOnly = (k.ReadOnly || needRestart[k.Name]) && !needNoRestart[k.Name]
			static := k.Source == StaticBroker
			value := text(k.Value)
			switch {
			case !known:
				t.Errorf("%s: %s is not known (type %d, default %s, read-only %v)", c.file, k.Name, k.Type, value,
					k.ReadOnly)
				continue
			case e.Type != k.Type, e.ReadOnly != k.ReadOnly, e.Sensitive != k.Sensitive:
				t.Errorf("%s: %s is type %d, read-only %v, sensitive %v; Kafka has %d, %v, %v", c.file, k.Name, e.Type,
					e.ReadOnly, e.Sensitive, k.Type, k.ReadOnly, k.Sensitive)
			case !static && !ours[k.Name] && text(e.Value) != value:
				t.Errorf("%s: default of %s is %s, Kafka has %s", c.file, k.Name, text(e.Value), value)
			}
			if static || ours[k.Name] {
				continue
			}
			if len(e.Synonyms) != len(k.Synonyms) {
				t.Errorf("%s: synonyms of %s are %+v, Kafka has %+v", c.file, k.Name, e.Synonyms, k.Synonyms)
				continue
			}
			for i, s := range k.Synonyms {
				if e.Synonyms[i].Name != s.Name || text(e.Synonyms[i].Value) != text(s.Value) ||
					e.Synonyms[i].Source != s.Source {
					t.Errorf("%s: synonym %d of %s is %+v, Kafka has %+v", c.file, i, k.Name, e.Synonyms[i], s)
				}
			}
		}
		for name := range got {
			t.Errorf("%s: Kafka does not list %s", c.file, name)
		}
	}
}

package node

import (
	"encoding/json"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"
)

func TestAlterConfigsResetsOmittedSettings(t *testing.T) {
	// AlterConfigs resets omitted settings to their defaults. validate_only changes nothing and returns INVALID_CONFIG
	// for an invalid value.
	t.Parallel()
	c := shared(t).dial(t)
	tp := c.topic(1, "compression.type=gzip", "retention.bytes=1000", "max.message.bytes=2000")
	for version := int16(0); version <= 2; version++ {
		if code := c.replace(version, true, ofTopic, tp.name, "compression.type=nonsense"); code != 40 {
			t.Errorf("v%d, illegal, validate only: %d", version, code)
		}
		if code := c.replace(version, true, ofTopic, tp.name, "compression.type=zstd"); code != 0 {
			t.Errorf("v%d, validate only: %d", version, code)
		}
		if code := c.replace(version, false, ofTopic, tp.name, "compression.type"); code != 42 {
			t.Errorf("v%d, null: %d", version, code)
		}
		if code := c.replace(version, false, ofTopic, tp.name+"-none", "compression.type=gzip"); code != 3 {
			t.Errorf("v%d, unknown topic: %d", version, code)
		}
	}
	c.wantConfig(ofTopic, tp.name, "max.message.bytes", "2000", kmsg.ConfigSourceDynamicTopicConfig)
	if code := c.replace(1, false, ofTopic, tp.name, "compression.type=gzip"); code != 0 {
		t.Fatalf("%d", code)
	}
	c.wantConfig(ofTopic, tp.name, "max.message.bytes", "1048588", kmsg.ConfigSourceDefaultConfig)
	c.wantConfig(ofTopic, tp.name, "retention.bytes", "-1", kmsg.ConfigSourceDefaultConfig)
	c.wantConfig(ofTopic, tp.name, "compression.type", "gzip", kmsg.ConfigSourceDynamicTopicConfig)
}

func TestAppendAndSubtractChangeListSettings(t *testing.T) {
	// APPEND and SUBTRACT modify a list setting, starting from its default if it is unset, and return INVALID_CONFIG
	// for other types.
	t.Parallel()
	c := shared(t).dial(t)
	tp := c.topic(1)
	for i, step := range []struct {
		change alteration
		want   string
	}{
		{add("cleanup.policy", "compact"), "delete,compact"},
		{add("cleanup.policy", "compact,delete"), "delete,compact"},
		{subtract("cleanup.policy", "delete"), "compact"},
		{subtract("cleanup.policy", "compact"), ""},
		{add("cleanup.policy", "compact"), "compact"},
		{add("cleanup.policy", "delete"), "compact,delete"},
	} {
		if code := c.alter(ofTopic, tp.name, step.change); code != 0 {
			t.Fatalf("step %d: %d", i, code)
		}
		c.wantConfig(ofTopic, tp.name, "cleanup.policy", step.want, kmsg.ConfigSourceDynamicTopicConfig)
	}
	if code := c.alter(ofTopic, tp.name, add("retention.ms", "1")); code != 40 {
		t.Errorf("no list: %d", code)
	}
	if code := c.alter(ofTopic, tp.name, subtract("retention.ms", "1")); code != 40 {
		t.Errorf("no list: %d", code)
	}
}

func TestIncrementalAlterConfigsRejectsInvalidChanges(t *testing.T) {
	// IncrementalAlterConfigs rejects a null SET, the longest invalid value, an unknown topic or setting, and duplicates.
	// Resources fail independently, and results keep the request order.
	t.Parallel()
	c := shared(t).dial(t)
	tp := c.topic(1)
	long := strings.Repeat("x", 32767)
	for name, row := range map[string]struct {
		target altered
		want   int16
	}{
		"null": {
			altered{ofTopic, tp.name, []alteration{{"retention.ms", kmsg.IncrementalAlterConfigOpSet, nil}}}, 42,
		},
		"null append": {
			altered{ofTopic, tp.name, []alteration{{"cleanup.policy", kmsg.IncrementalAlterConfigOpAppend, nil}}}, 42,
		},
		"long": {
			altered{ofTopic, tp.name, []alteration{set("leader.replication.throttled.replicas", long)}}, 40,
		},
		"unknown topic":   {altered{ofTopic, tp.name + "-none", []alteration{set("retention.ms", "1")}}, 3},
		"unknown setting": {altered{ofTopic, tp.name, []alteration{set("no.such.setting", "1")}}, 40},
		"out of range":    {altered{ofTopic, tp.name, []alteration{set("segment.bytes", "1")}}, 40},
		"setting twice": {
			altered{ofTopic, tp.name, []alteration{set("retention.ms", "1"), set("retention.ms", "2")}}, 42,
		},
		"one of two bad": {
			altered{ofTopic, tp.name, []alteration{set("retention.ms", "77"), set("segment.bytes", "1")}}, 40,
		},
		"other broker": {altered{ofBroker, "77", []alteration{set("log.cleaner.threads", "2")}}, 42},
		"no broker id": {altered{ofBroker, "x", []alteration{set("log.cleaner.threads", "2")}}, 42},
		"unknown op":   {altered{ofTopic, tp.name, []alteration{{"retention.ms", 9, new("1")}}}, 42},
		"unknown type": {altered{77, "x", []alteration{set("retention.ms", "1")}}, 42},
	} {
		good := altered{ofTopic, tp.name + "-also", []alteration{set("retention.ms", "123456")}}
		also := c.createTopic(tp.name+"-also", 1)
		for version := int16(0); version <= 1; version++ {
			got := c.alterAll(version, false, row.target, good)
			if len(got) != 2 || got[0].ResourceName != row.target.name || got[0].ResourceType != row.target.kind ||
				got[0].ErrorCode != row.want || got[1].ErrorCode != 0 || got[1].ResourceName != good.name {
				t.Errorf("%s v%d: %+v, want %d", name, version, got, row.want)
			}
			if row.want != 0 && deref(got[0].ErrorMessage) == "" {
				t.Errorf("%s: no message", name)
			}
		}
		c.wantConfig(ofTopic, good.name, "retention.ms", "123456", kmsg.ConfigSourceDynamicTopicConfig)
		c.removeTopic(also)
	}
	twice := c.alterAll(1, false, altered{ofTopic, tp.name, []alteration{set("retention.ms", "1")}}, altered{
		ofTopic, tp.name, []alteration{set("retention.ms", "2")},
	})
	if len(twice) == 0 || slices.ContainsFunc(twice, func(r kmsg.IncrementalAlterConfigsResponseResource) bool {
		return r.ErrorCode != 42
	}) {
		t.Errorf("twice: %+v", twice)
	}
	if code := c.alter(ofTopic, tp.name, set("retention.ms", "5"), set("max.message.bytes", "3000")); code != 0 {
		t.Errorf("two settings: %d", code)
	}
	c.wantConfig(ofTopic, tp.name, "max.message.bytes", "3000", kmsg.ConfigSourceDynamicTopicConfig)
	if code := c.alterAll(1, true, altered{
		ofTopic, tp.name, []alteration{unset("max.message.bytes")},
	})[0].ErrorCode; code != 0 {
		t.Errorf("validate only: %d", code)
	}
	if code := c.alter(ofTopic, tp.name, unset("retention.ms")); code != 0 {
		t.Errorf("delete: %d", code)
	}
	c.wantConfig(ofTopic, tp.name, "retention.ms", deref(c.config(ofBroker, "1", "log.retention.ms").Value),
		c.config(ofBroker, "1", "log.retention.ms").Source)
	c.wantConfig(ofTopic, tp.name, "max.message.bytes", "3000", kmsg.ConfigSourceDynamicTopicConfig)
}

func TestDynamicBrokerSettingsSurviveARestart(t *testing.T) {
	// Cluster-wide and per-broker settings report their sources, survive a restart, and fall back to the static or
	// default value when deleted. Unknown settings return INVALID_CONFIG, and read-only or malformed ones
	// INVALID_REQUEST (KAFKA-13609), each with a message.
	t.Parallel()
	n := start(t, "log.retention.bytes=7000000")
	c := n.dial(t)
	for name, row := range map[string]struct {
		broker string
		change alteration
		want   int16
	}{
		"read-only":            {"", set("num.partitions", "4"), 42},
		"read-only, this":      {"1", set("num.partitions", "4"), 42},
		"read-only, delete":    {"1", unset("num.partitions"), 42},
		"unknown":              {"", set("no.such.setting", "4"), 40},
		"malformed":            {"", set("log.cleaner.threads", "many"), 42},
		"out of range":         {"", set("message.max.bytes", "-4"), 42},
		"append to a number":   {"", add("message.max.bytes", "4"), 40},
		"per broker, for all":  {"", set("listeners", "PLAINTEXT://:9"), 42},
		"null":                 {"", alteration{"log.cleaner.threads", kmsg.IncrementalAlterConfigOpSet, nil}, 42},
		"another broker":       {"2", set("log.cleaner.threads", "2"), 42},
		"this broker, allowed": {"1", set("log.cleaner.threads", "2"), 0},
	} {
		got := c.alterAll(1, false, altered{ofBroker, row.broker, []alteration{row.change}})[0]
		if got.ErrorCode != row.want || (row.want != 0 && deref(got.ErrorMessage) == "") {
			t.Errorf("%s: %d %q, want %d", name, got.ErrorCode, deref(got.ErrorMessage), row.want)
		}
	}
	c.wantConfig(ofBroker, "1", "log.retention.bytes", "7000000", kmsg.ConfigSourceStaticBrokerConfig)
	tp := c.topic(1)
	for range 2 {
		if code := c.alter(ofBroker, "", set("log.retention.bytes", "8000000")); code != 0 {
			t.Fatalf("all brokers: %d", code)
		}
		c.wantConfig(ofBroker, "1", "log.retention.bytes", "8000000", kmsg.ConfigSourceDynamicDefaultBrokerConfig)
		c.wantConfig(ofBroker, "", "log.retention.bytes", "8000000", kmsg.ConfigSourceDynamicDefaultBrokerConfig)
		if code := c.alter(ofBroker, "1", set("log.retention.bytes", "9000000")); code != 0 {
			t.Fatalf("this broker: %d", code)
		}
		c.wantConfig(ofBroker, "1", "log.retention.bytes", "9000000", kmsg.ConfigSourceDynamicBrokerConfig)
		c.wantConfig(ofTopic, tp.name, "retention.bytes", "9000000", kmsg.ConfigSourceDynamicBrokerConfig)
		n.Restart(t)
		c = n.dial(t)
		c.wantConfig(ofBroker, "1", "log.retention.bytes", "9000000", kmsg.ConfigSourceDynamicBrokerConfig)
		var sources []kmsg.ConfigSource
		for _, s := range c.config(ofBroker, "1", "log.retention.bytes").ConfigSynonyms {
			sources = append(sources, s.Source)
		}
		if want := []kmsg.ConfigSource{
			kmsg.ConfigSourceDynamicBrokerConfig, kmsg.ConfigSourceDynamicDefaultBrokerConfig,
			kmsg.ConfigSourceStaticBrokerConfig, kmsg.ConfigSourceDefaultConfig,
		}; !slices.Equal(sources, want) {
			t.Errorf("synonyms %v, want %v", sources, want)
		}
		c.alter(ofBroker, "1", unset("log.retention.bytes"))
		c.wantConfig(ofBroker, "1", "log.retention.bytes", "8000000", kmsg.ConfigSourceDynamicDefaultBrokerConfig)
		c.alter(ofBroker, "", unset("log.retention.bytes"))
		c.wantConfig(ofBroker, "1", "log.retention.bytes", "7000000", kmsg.ConfigSourceStaticBrokerConfig)
	}
	if throttle := c.config(ofBroker, "1", "leader.replication.throttled.rate"); throttle.IsSensitive {
		t.Errorf("a throttle is hidden: %+v", throttle)
	}
}

func TestDynamicMessageLimit(t *testing.T) {
	// A cluster-wide message.max.bytes applies immediately to topics without an override.
	t.Parallel()
	c := start(t).dial(t)
	tp := c.topic(1)
	c.mustProduce(tp, 0, sized(2000, 1))
	if code := c.alter(ofBroker, "", set("message.max.bytes", "1000")); code != 0 {
		t.Fatalf("%d", code)
	}
	c.eventually("a record of 2000 bytes is refused", func() bool {
		return c.produce(9, tp, 0, sized(2000, 1)).ErrorCode == 10
	})
	if code := c.alter(ofBroker, "", unset("message.max.bytes")); code != 0 {
		t.Fatalf("%d", code)
	}
	c.eventually("a record of 2000 bytes is taken again", func() bool {
		return c.produce(9, tp, 0, sized(2000, 1)).ErrorCode == 0
	})
}

func TestDescribeConfigsHasTheFieldsOfEachVersion(t *testing.T) {
	// DescribeConfigs returns sources, types (from v3) and ordered synonyms. It rejects an unknown topic, omits unknown
	// keys, and returns null for sensitive values.
	t.Parallel()
	n := shared(t)
	c := n.dial(t)
	tp := c.topic(1, "retention.ms=5000")
	for version := int16(1); version <= 4; version++ {
		all := c.configs(version, ofTopic, tp.name)
		if all.ErrorCode != 0 || len(all.Configs) < 30 {
			t.Errorf("v%d: error %d, %d settings", version, all.ErrorCode, len(all.Configs))
		}
		some := c.configs(version, ofTopic, tp.name, "retention.ms", "no.such.key")
		if len(some.Configs) != 1 || some.Configs[0].Name != "retention.ms" ||
			some.Configs[0].Source != kmsg.ConfigSourceDynamicTopicConfig {
			t.Errorf("v%d: %+v", version, some)
		}
		if version >= 3 && (some.Configs[0].ConfigType != kmsg.ConfigTypeLong ||
			deref(some.Configs[0].Documentation) == "") {
			t.Errorf("v%d: %+v", version, some.Configs[0])
		}
		if s := some.Configs[0].ConfigSynonyms; len(s) < 1 || s[0].Name != "retention.ms" ||
			s[0].Source != kmsg.ConfigSourceDynamicTopicConfig {
			t.Errorf("v%d: synonyms %+v", version, s)
		}
		if unknown := c.configs(version, ofTopic, tp.name+"-none"); unknown.ErrorCode != 3 ||
			len(unknown.Configs) != 0 {
			t.Errorf("v%d: unknown topic %+v", version, unknown)
		}
		if other := c.configs(version, ofBroker, "77"); other.ErrorCode != 42 {
			t.Errorf("v%d: other broker %d", version, other.ErrorCode)
		}
	}
	for _, entry := range c.configs(4, ofBroker, "1").Configs {
		if entry.ConfigType == kmsg.ConfigTypePassword && (!entry.IsSensitive || entry.Value != nil) {
			t.Errorf("%s is shown", entry.Name)
		}
	}
	none := kmsg.NewPtrDescribeConfigsRequest()
	r := kmsg.NewDescribeConfigsRequestResource()
	r.ResourceType, r.ResourceName, r.ConfigNames = ofTopic, tp.name, []string{}
	none.Resources = append(none.Resources, r)
	if got := do[*kmsg.DescribeConfigsResponse](c, 4, none).Resources[0]; got.ErrorCode != 0 || len(got.Configs) < 30 {
		t.Errorf("an empty filter, which is none: error %d, %d settings", got.ErrorCode, len(got.Configs))
	}
}

// described is one setting in a recorded Apache Kafka response.
type described struct {
	Name        string
	Value       *string
	ReadOnly    bool
	Source      int8
	IsSensitive bool
	Synonyms    []struct {
		Name   string
		Source int8
	} `json:"configSynonyms"`
	ConfigType int8
}

func recorded(t *testing.T, file string) []described {
	t.Helper()
	b, err := os.ReadFile("../../harness/reference/testdata/kafka-4.4.0/api/" + file)
	if err != nil {
		t.Fatal(err)
	}
	var response struct {
		Resources []struct{ Configs []described }
	}
	if err := json.Unmarshal(b, &response); err != nil {
		t.Fatal(err)
	}
	return response.Resources[0].Configs
}

func TestSettingsMatchThoseOfKafka(t *testing.T) {
	// Topic and broker configs match Apache Kafka 4.4 in name, type, read-only and sensitive flags and synonym order,
	// with the listed exceptions.
	t.Parallel()
	c := start(t).dial(t)
	tp := c.topic(1)
	// Settings that the test overrides or whose default differs in Stele.
	given := map[string]bool{
		"log.retention.ms": true, "retention.ms": true, "group.initial.rebalance.delay.ms": true,
		"offsets.topic.num.partitions": true,
	}
	for file, resource := range map[string]struct {
		kind kmsg.ConfigResourceType
		name string
		own  []string
	}{
		"DescribeConfigs-topic-v4.json": {ofTopic, tp.name, nil},
		"DescribeConfigs-broker-v4.json": {
			ofBroker, "1", []string{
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
				"log.discarded.retention.ms",
				"log.discarded.max.bytes", "remote.log.leader.wait.ms",
				"remote.log.backup.interval.ms", "remote.log.backup.retention.ms", "remote.log.storage.read.only",
				"group.coordinator.max.bytes", "max.incremental.fetch.session.cache.bytes",
				"transaction.coordinator.max.bytes", "controller.settings.max.bytes", "controller.tokens.max.bytes",
				"controller.topics.max.bytes",
				"http.security.protocol", "connection.authentication.timeout.ms", "java.security.auth.login.config",
				"java.security.krb5.conf", "sasl.oauthbearer.header.urlencode",
			},
		},
	} {
		got := map[string]kmsg.DescribeConfigsResponseResourceConfig{}
		for _, entry := range c.configs(4, resource.kind, resource.name).Configs {
			got[entry.Name] = entry
		}
		for _, name := range resource.own {
			delete(got, name)
		}
		for _, want := range recorded(t, file) {
			entry, ok := got[want.Name]
			delete(got, want.Name)
			if !ok {
				t.Errorf("%s is not listed", want.Name)
				continue
			}
			switch want.Name {
			case "listeners", "listener.security.protocol.map", "config.providers", "num.recovery.threads.per.data.dir",
				"sasl.mechanism.inter.broker.protocol":
				want.ReadOnly = true // dynamic in Kafka, applied only at startup in Stele
			case "group.max.size", "group.consumer.max.size", "group.share.max.size", "group.streams.max.size",
				"group.share.max.share.sessions", "queued.max.request.bytes", "socket.request.max.bytes",
				"max.incremental.fetch.session.cache.slots", "offset.metadata.max.bytes", "default.replication.factor":
				want.ReadOnly = false // Stele can change these at run time
			}
			if int8(entry.ConfigType) != want.ConfigType || entry.ReadOnly != want.ReadOnly ||
				entry.IsSensitive != want.IsSensitive {
				t.Errorf("%s: type %d, read-only %t, sensitive %t; Kafka has %d, %t, %t", want.Name, entry.ConfigType,
					entry.ReadOnly, entry.IsSensitive, want.ConfigType, want.ReadOnly, want.IsSensitive)
			}
			if given[want.Name] || entry.Source == kmsg.ConfigSourceStaticBrokerConfig ||
				want.Source == int8(kmsg.ConfigSourceStaticBrokerConfig) {
				continue
			}
			var synonyms, theirs []string
			for _, s := range entry.ConfigSynonyms {
				synonyms = append(synonyms, s.Name)
			}
			for _, s := range want.Synonyms {
				theirs = append(theirs, s.Name)
			}
			if int8(entry.Source) != want.Source || !slices.Equal(synonyms, theirs) {
				t.Errorf("%s: source %d, synonyms %v; Kafka has %d, %v", want.Name, entry.Source, synonyms, want.Source,
					theirs)
			}
		}
		for name := range got {
			t.Errorf("%s is listed, and Kafka has no such setting", name)
		}
	}
}

func TestGroupConfigs(t *testing.T) {
	// Group configs can be set, described with their source, and deleted; an unknown one returns INVALID_CONFIG.
	t.Parallel()
	c := shared(t).dial(t)
	group := c.freshName()
	if code := c.alter(ofGroup, group, set("consumer.session.timeout.ms", "50000")); code != 0 {
		t.Fatalf("%d", code)
	}
	c.wantConfig(ofGroup, group, "consumer.session.timeout.ms", "50000", kmsg.ConfigSourceGroupConfig)
	if code := c.alter(ofGroup, group, set("no.such", "1")); code != 40 {
		t.Errorf("unknown: %d", code)
	}
	if code := c.alter(ofGroup, group, unset("consumer.session.timeout.ms")); code != 0 {
		t.Errorf("delete: %d", code)
	}
	c.wantConfig(ofGroup, group, "consumer.session.timeout.ms", "45000", kmsg.ConfigSourceDefaultConfig)
}

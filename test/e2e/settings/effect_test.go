package settings

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/config"
)

// A probe shows that a setting changes behaviour: observe must return false without the setting and true with it.
type probe struct {
	// setting is "name=value". A topic or group setting also covers the broker settings that provide its default.
	setting string
	// given lists the static settings of both runs, separated by spaces; see spaced.
	given string
	// nodes is the number of nodes to start, each with a replica of topic "t". With 0, observe starts them.
	nodes   int
	observe func(c *cluster) bool
}

func allProbes() []probe {
	return slices.Concat(topicProbes, storageProbes, nodeProbes, replicationProbes, controllerProbes, coordinatorProbes,
		authorizerProbes, securityProbes, tierProbes, snapshotProbes, consoleProbes, shareProbes, streamsProbes,
		telemetryProbes, balancerProbes, notifyProbes)
}

// A change is one way to apply a setting. Without a kind, it is static.
type change struct {
	def      *config.Def
	value    string
	kind     kmsg.ConfigResourceType
	resource string
}

func (ch change) setting() string { return ch.def.Name + "=" + ch.value }

func (ch change) String() string {
	if ch.kind == 0 {
		return "static " + ch.setting()
	}
	return fmt.Sprintf("%v(%s) %s", ch.kind, ch.resource, ch.setting())
}

func brokerChanges(d *config.Def, value string) []change {
	changes := []change{{def: d, value: value}}
	if d.Scope == config.ClusterWide {
		changes = append(changes, change{d, value, kmsg.ConfigResourceTypeBroker, ""})
	}
	// KIP-966 forbids a per-broker minimum ISR, and key and trust stores change only with a listener prefix.
	// The backup interval applies to the whole cluster.
	onlyForAllBrokers := d.Name == "min.insync.replicas" || d.Name == config.RemoteLogBackupIntervalMs.Name()
	if d.Scope != config.ReadOnly && !onlyForAllBrokers && !d.DynamicOnlyPerListener() {
		changes = append(changes, change{d, value, kmsg.ConfigResourceTypeBroker, "1"})
	}
	return changes
}

// changes returns every way to apply the probe's setting.
func (p probe) changes() []change {
	name, value, _ := strings.Cut(p.setting, "=")
	var changes []change
	if d, ok := config.TopicDef(name); ok {
		changes = []change{{d, value, kmsg.ConfigResourceTypeTopic, "t"}}
	} else if d, ok := config.GroupDef(name); ok {
		changes = []change{{d, value, kmsg.ConfigResourceTypeGroupConfig, "g"}}
	} else {
		d, _ := config.LookupBroker(name)
		changes = brokerChanges(d, value)
	}
	for _, alternate := range changes[0].def.Alternates {
		scaled := value
		if n, err := strconv.ParseInt(value, 10, 64); err == nil && alternate.Factor != 0 {
			scaled = fmt.Sprint(n / alternate.Factor)
		}
		d, _ := config.BrokerDef(alternate.Name)
		changes = append(changes, brokerChanges(d, scaled)...)
	}
	return changes
}

// startWithTopic starts the nodes and creates topic "t", led by node 1.
func (c *cluster) startWithTopic(nodes int) error {
	var replicas []int32
	for id := 1; id <= nodes; id++ {
		if err := c.Start(id); err != nil {
			return err
		}
		replicas = append(replicas, int32(id))
	}
	return c.create("t", replicas)
}

func splitGiven(given string) (settings []string) {
	for setting := range strings.FieldsSeq(given) {
		settings = append(settings, strings.ReplaceAll(setting, "\x00", " "))
	}
	return settings
}

// run makes the observation on a new cluster. A dynamic change is made while the cluster runs.
func (p probe) run(t *testing.T, ch change) (observed bool) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, splitGiven(p.given)...)
		if ch.def != nil && ch.kind == 0 {
			c.settings = append(c.settings, ch.setting())
		}
		if p.nodes > 0 {
			c.Must(c.startWithTopic(p.nodes))
		}
		if ch.kind != 0 {
			c.Must(c.alter(ch.kind, ch.resource, ch.setting()))
		}
		observed = p.observe(c)
	})
	return observed
}

func TestSettingChangesBehaviour(t *testing.T) {
	for _, p := range allProbes() {
		t.Run(fmt.Sprintf("%.80s", p.setting), func(t *testing.T) {
			t.Parallel()
			if p.run(t, change{}) {
				t.Error("the behaviour also occurs without the setting")
			}
			for _, ch := range p.changes() {
				if ch.kind != 0 && p.nodes == 0 {
					continue // the probe is about starting a node, so none runs that could be changed
				}
				if !p.run(t, ch) {
					t.Errorf("%v has no effect", ch)
				}
			}
		})
	}
}

func TestEveryEffectiveSettingHasAProbe(t *testing.T) {
	probed := map[*config.Def]bool{}
	for _, p := range allProbes() {
		for _, ch := range p.changes() {
			probed[ch.def] = true
			if base, ok := config.BrokerDef(strings.TrimPrefix(strings.TrimPrefix(ch.def.Name, secure), "plain.")); ok &&
				base.IsListenerSecurity() {
				probed[base] = true
			}
		}
	}
	for _, p := range storeProbes {
		probed[probe{setting: p.setting}.changes()[0].def] = true
	}
	for _, d := range slices.Concat(config.BrokerDefs(), config.TopicDefs(), config.GroupDefs()) {
		if d.Support.Level == config.Effective && !probed[d] {
			t.Errorf("%s has no probe: add one, or set its Support in the configuration table", d.Name)
		}
	}
}

// otherValue returns a valid value that differs from the default.
func otherValue(t *testing.T, d *config.Def) string {
	standard := *cmp.Or(d.Default, new(""))
	n, _ := strconv.ParseInt(standard, 10, 64)
	for _, value := range []string{
		fmt.Sprint(n + 1), fmt.Sprint(n - 1), "true", "false", "required", "earliest", "read_committed", "SSL",
		config.FileJWTRetriever, "org.apache.kafka.common.security.oauthbearer.BrokerJwtValidator",
	} {
		if value != standard && d.Validate(value) == nil {
			return value
		}
	}
	t.Fatalf("no other valid value of %s", d.Name)
	return ""
}

func TestSettingWithoutEffectWarnsOrIsRejected(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		c.Must(c.startWithTopic(1))
		for _, d := range config.BrokerDefs() {
			if d.Support.Level == config.Effective {
				continue
			}
			setting := d.Name + "=" + otherValue(t, d)
			_, warnings, err := c.config(1, setting)
			if reject := d.Support.Level == config.Unsupported; reject != (err != nil) ||
				(!reject && len(warnings) != 1) {
				t.Errorf("static %s: warnings %v, error %v", setting, warnings, err)
			}
			for _, addr := range []string{"n1:9092", "n1:9093"} {
				_, err := c.send(addr, alterRequest(kmsg.ConfigResourceTypeBroker, "1", setting), time.Minute)
				if err != nil {
					continue
				}
				advance(0.3)
				if d.Support.Level != config.Tuning || c.count("WARN.*ignored.* name="+d.Name) == 0 {
					t.Errorf("dynamic %s at %s: accepted without effect", setting, addr)
				}
			}
		}
		for kind, defs := range map[kmsg.ConfigResourceType][]*config.Def{
			kmsg.ConfigResourceTypeTopic: config.TopicDefs(), kmsg.ConfigResourceTypeGroupConfig: config.GroupDefs(),
		} {
			for _, d := range defs {
				if d.Support.Level != config.Effective && c.alter(kind, "t", d.Name+"="+otherValue(t, d)) == nil {
					t.Errorf("%v %s: accepted without effect", kind, d.Name)
				}
			}
		}
	})
}

func TestDynamicChangeThatCannotApplyIsRejected(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		c.Must(c.Start(1))
		for _, setting := range []string{
			"listeners=PLAINTEXT://n1:9094,CONTROLLER://n1:9093", "listener.name.plaintext.log.segment.bytes=2000000",
			"max.connections.per.ip.overrides=nonsense", "max.connections.per.ip=0", "log.roll.ms=0", "no.such=1",
			"socket.request.max.bytes=100",
		} {
			for _, addr := range []string{"n1:9092", "n1:9093"} {
				_, err := c.send(addr, alterRequest(kmsg.ConfigResourceTypeBroker, "1", setting), time.Minute)
				if !errors.Is(err, kerr.InvalidRequest) && !errors.Is(err, kerr.InvalidConfig) {
					t.Errorf("%s at %s: got %v, want a rejection", setting, addr, err)
				}
			}
		}
	})
}

func TestBackupSettingThatCannotApplyIsRejected(t *testing.T) {
	const interval = "remote.log.backup.interval.ms=1000"
	for _, rejected := range []struct {
		given             string
		kind              kmsg.ConfigResourceType
		resource, setting string
	}{
		{"", kmsg.ConfigResourceTypeBroker, "", interval},
		{tiering, kmsg.ConfigResourceTypeBroker, "1", interval},
	} {
		synctest.Test(t, func(t *testing.T) {
			c := newCluster(t, splitGiven(rejected.given)...)
			c.Must(c.startWithTopic(1))
			err := c.alter(rejected.kind, rejected.resource, rejected.setting)
			if !errors.Is(err, kerr.InvalidRequest) && !errors.Is(err, kerr.InvalidConfig) {
				t.Errorf("%+v: got %v, want a rejection", rejected, err)
			}
		})
	}
}

func TestStaticSettingThatCannotApplyIsRejected(t *testing.T) {
	for _, setting := range []string{
		"replica.selector.class=com.example.Selector", "group.coordinator.rebalance.protocols=consumer",
		"zookeeper.connect=zk:2181", "replica.fetch.wait.max.ms=30001", "default.replication.factor=65537",
		"remote.log.backup.interval.ms=1000", "remote.log.storage.read.only=true", // without a store
	} {
		if _, _, err := config.Parse(config.Sources{Set: []string{setting}}); err == nil {
			t.Errorf("%s was accepted", setting)
		}
	}
}

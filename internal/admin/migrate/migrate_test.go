package migrate

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/brokers"
	"github.com/stelelog/stele/internal/admin/mirror"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// clusterOf parses nodes such as "kbL": the software (k, s or ?), then b for a broker, and c, V or L for a controller
// without a vote, a voter or the leader.
func clusterOf(nodes string) *snapshot {
	s := &snapshot{
		dynamic: true, newestLevel: metadata.LevelLatest, settings: map[int32][]brokers.Setting{},
		features: map[string]int16{metadata.FeatureMetadataVersion: int16(metadata.LevelLatest)},
	}
	for i, text := range strings.Fields(nodes) {
		n := s.node(int32(i + 1))
		n.Software = map[byte]Software{'k': Kafka, 's': Stele, '?': Unknown}[text[0]]
		n.Broker, n.Leader = strings.Contains(text, "b"), strings.Contains(text, "L")
		n.Voter = strings.ContainsAny(text, "VL")
		if strings.ContainsAny(text, "cVL") {
			n.Controller = fmt.Sprintf("host%d:9093", n.ID)
		}
	}
	return s
}

func outline(steps []Step) string {
	var tasks []string
	for _, step := range steps {
		for _, t := range step.Tasks {
			tasks = append(tasks, strings.TrimSpace(fmt.Sprint(t.Action, " ", t.Node, " ", t.Software)))
		}
	}
	return strings.Join(tasks, ", ")
}

func TestSteps(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		nodes string
		to    Software
		want  string
	}{
		{"kbL", Stele, "switch 1 stele"},
		{"sbL sbV", Stele, ""},
		{"kbV kbL kbV", Stele, "remove-voter 3, switch 3 stele, back-up 2, remove-voter 1, switch 1 stele, " +
			"switch 2 stele, add-voter 1, add-voter 3"},
		{"sL sb sb", Kafka, "switch 3 kafka, switch 2 kafka, switch 1 kafka"},
		{"kbL kbV sbc", Kafka, "switch 3 kafka, add-voter 3"},
		{"kbL ?bc sbc", Stele, "start 2 stele, switch 1 stele, add-voter 2, add-voter 3"},
		{"sbL sbV kbV", Stele, "remove-voter 3, switch 3 stele, add-voter 3"},
		{"kbL kbV ?bV", Kafka, "start 3 kafka"},
		{"kb kb", Stele, ""}, // no controller is active
	} {
		if got := outline(clusterOf(c.nodes).steps(c.to)); got != c.want {
			t.Errorf("%s to %s:\n got %s\nwant %s", c.nodes, c.to, got, c.want)
		}
	}
}

// apply changes the cluster as the step would, and fails if that puts both kinds of software into one quorum.
func apply(t *testing.T, s *snapshot, step Step) {
	t.Helper()
	for _, task := range step.Tasks {
		switch task.Action {
		case UpgradeQuorum:
			s.dynamic = true
		case RemoveVoter, AddVoter:
			s.node(task.Node).Voter = task.Action == AddVoter
			if !s.dynamic {
				t.Fatalf("%s in a static quorum", task.Action)
			}
		case Switch, Start:
			s.node(task.Node).Software = task.Software
		case BackUp:
		}
	}
	if slices.ContainsFunc(s.nodes, func(n Node) bool { return n.Voter && n.Software != s.leader().Software }) {
		t.Fatalf("after %+v the voters are mixed: %+v", step, s.nodes)
	}
}

// After each step, the new plan is the rest of the old one, and the plan for the way back restores the cluster.
func TestAMigrationCanResumeOrTurnBackAfterEveryStep(t *testing.T) {
	t.Parallel()
	for _, nodes := range []string{"kbL kbV kbV", "kV kV kL kV kV kb kb", "kbL kV kb"} {
		initial := clusterOf(nodes)
		initial.dynamic = false
		plan := initial.steps(Stele)
		for taken := range len(plan) + 1 {
			s := clusterOf(nodes)
			s.dynamic = false
			for _, step := range plan[:taken] {
				apply(t, s, step)
			}
			if got, want := outline(s.steps(Stele)), outline(plan[taken:]); got != want {
				t.Errorf("%s after %d steps:\n got %s\nwant %s", nodes, taken, got, want)
			}
			for _, step := range s.steps(Kafka) {
				apply(t, s, step)
			}
			if !slices.Equal(s.nodes, initial.nodes) {
				t.Errorf("%s, turning back after %d steps: %+v", nodes, taken, s.nodes)
			}
		}
	}
}

func TestBlockersAndWarnings(t *testing.T) {
	t.Parallel()
	set := func(name, value string) func(*snapshot) {
		return func(s *snapshot) { s.settings[2] = []brokers.Setting{{Name: name, Value: &value}} }
	}
	withTopic := func(one topic) func(*snapshot) { return func(s *snapshot) { s.topics = []topic{one} } }
	for i, c := range []struct {
		change           func(*snapshot)
		options          Options
		blocker, warning string
	}{
		{change: withTopic(topic{name: "t", replicas: 3, minISR: 2})},
		{change: withTopic(topic{name: "t", replicas: 3, tiered: true}), blocker: "tiered-topic"},
		{change: withTopic(topic{name: "t", replicas: 1, minISR: 1}), blocker: "single-replica"},
		{change: withTopic(topic{name: "t", replicas: 1}), options: Options{AllowUnavailable: true}, warning: "single-replica"},
		{change: withTopic(topic{name: "t", replicas: 2, minISR: 2}), blocker: "min-isr"},
		{change: set("authorizer.class.name", "com.example.Authorizer"), blocker: "plug-in"},
		{change: set("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer")},
		{change: set("create.topic.policy.class.name", "com.example.Policy"), blocker: "plug-in"},
		{change: set("listener.name.a.principal.builder.class", "com.example.Builder"), blocker: "plug-in"},
		{change: set("metric.reporters", "com.example.Reporter"), warning: "plug-in"},
		{change: set("num.io.threads", "16")},
		{change: set("controller.quorum.auto.join.enable", "true"), blocker: "auto-join"},
		{change: set("zookeeper.connect", "zk:2181"), blocker: "zookeeper"},
		{change: func(s *snapshot) { clear(s.features) }, blocker: "zookeeper"},
		{change: func(s *snapshot) { s.features["future.version"] = 1 }, blocker: "feature-level"},
		{change: func(s *snapshot) { s.features[metadata.FeatureMetadataVersion]++ }, blocker: "feature-level"},
		{change: func(s *snapshot) { s.dynamic = false }},
		{change: func(s *snapshot) { s.dynamic, s.newestLevel = false, 25 }, blocker: "kafka-version"},
	} {
		s := clusterOf("kbL kbV kbV")
		c.options.To = Stele
		c.change(s)
		r := s.report(c.options)
		checks := func(problems []Problem) (all string) {
			for _, p := range problems {
				all += p.Check
			}
			return all
		}
		if checks(r.Blockers) != c.blocker || checks(r.Warnings) != c.warning || r.Safe != (c.blocker == "") {
			t.Errorf("case %d: blockers %+v, warnings %+v, safe %t", i, r.Blockers, r.Warnings, r.Safe)
		}
	}
}

func TestNoStepIsSafeWhileANodeIsDown(t *testing.T) {
	t.Parallel()
	if r := clusterOf("kbL kbV ?bV").report(Options{To: Stele}); r.Safe {
		t.Errorf("%+v", r)
	}
}

// A Kafka leader that is removing itself is not among the voters.
func TestAMigrationIsNotCompleteWithoutALeader(t *testing.T) {
	t.Parallel()
	if r := clusterOf("kbV kbV kbV").report(Options{To: Stele}); r.Safe {
		t.Errorf("%+v", r)
	}
}

func TestBlockersAndWarningsOnTheWayBack(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		nodes, settings  string // the settings are those of node 1
		static           bool
		topic            topic
		paused           bool
		blocker, warning string // part of the only one
	}{
		{nodes: "sbL kb", paused: true, blocker: "retention pause"},
		{nodes: "sbL sbV kbc", settings: "cluster.id=a num.partitions=3"},
		{nodes: "sbL sbV sbV", warning: fmt.Sprint("supports metadata.version=", int(metadata.LevelLatest))},
		{nodes: "sbL sbV kbc", static: true, blocker: "stele-quorum"},
		{nodes: "sbL kb", static: true, warning: "controller.quorum.voters=1@host1:9093"},
		{nodes: "sbL kb", static: true, settings: "controller.quorum.voters=1@host1:9093"},
		{nodes: "sbL kb"},
		{nodes: "sbL kb", settings: "log.dir.reserve.bytes=1", warning: "Kafka ignores log.dir.reserve.bytes"},
		{nodes: "sbL kb", settings: "java.security.krb5.conf=a", warning: "-Djava.security.krb5.conf in KAFKA_OPTS"},
		{nodes: "sbL kb", settings: "remote.log.storage.system.enable=true", warning: "tiered-storage"},
		{nodes: "sbL kb", settings: "listeners=A://0.0.0.0:1", warning: "set advertised.listeners"},
		{nodes: "sbL kb", settings: "listeners=A://0.0.0.0:1 advertised.listeners=A://a:1"},
		{nodes: "sbL kb", settings: "listeners=A://:1,C://0.0.0.0:2 controller.listener.names=C"},
		{nodes: "sbL sbV kb", settings: "sasl.mechanism.controller.protocol=SCRAM-SHA-512", blocker: "with SCRAM"},
		{nodes: "sbL sbV kb", settings: "sasl.mechanism.controller.protocol=PLAIN"},
		{nodes: "sbL kb", topic: topic{name: "__stele_events", replicas: 2}, warning: "events-topic"},
		// Both Kafka and Stele reject remote.storage.enable=false on its own.
		{nodes: "sbL kb", topic: topic{name: "t", replicas: 2, tiered: true}, blocker: "remote.log.delete.on.disable=true"},
	} {
		s := clusterOf(c.nodes)
		s.retentionPaused = c.paused
		s.dynamic, s.topics, s.settings[1] = !c.static, []topic{c.topic}, nil
		for setting := range strings.FieldsSeq(c.settings) {
			name, value, _ := strings.Cut(setting, "=")
			s.settings[1] = append(s.settings[1], brokers.Setting{Name: name, Value: &value})
		}
		only := func(problems []Problem, part string) bool {
			return len(problems) == min(len(part), 1) && strings.Contains(fmt.Sprint(problems), part)
		}
		if r := s.report(Options{To: Kafka}); !only(r.Blockers, c.blocker) || !only(r.Warnings, c.warning) {
			t.Errorf("%+v: blockers %+v, warnings %+v", c, r.Blockers, r.Warnings)
		}
	}
}

func TestAMirrorBlocksTheWayBackUntilItIsPromotedAndItsLinkDeleted(t *testing.T) {
	t.Parallel()
	s := clusterOf("sbL kb")
	s.topics = []topic{{name: "orders", replicas: 2}}
	s.mirrors.Links = []extension.MirrorLinkStatus{{Name: "east"}}
	s.mirrors.Topics = []mirror.MirroredTopic{{MirrorTopic: extension.MirrorTopic{Topic: "orders"}}}
	expectBlockers := func(want int) {
		t.Helper()
		if r := s.report(Options{To: Kafka}); len(r.Blockers) != want {
			t.Errorf("got the blockers %+v, want %d", r.Blockers, want)
		}
	}
	expectBlockers(2)
	s.mirrors.Topics[0].Promotion = &extension.MirrorPromotion{}
	expectBlockers(1)
	s.mirrors.Links = nil
	expectBlockers(0)
}

func TestTheWayBackIsSafeOnlyWithEvidenceOfADynamicQuorum(t *testing.T) {
	t.Parallel()
	stele := func(status extension.NodeStatus) admin.Probe { return admin.Probe{Status: &status} }
	kafka, down, denied := admin.Probe{}, admin.Probe{Failure: &admin.ContactFailure{}}, stele(extension.NodeStatus{Denied: true})
	for name, c := range map[string]struct {
		probes        []admin.Probe
		kraftVersion  int16 // in ApiVersions
		safe, blocked bool
	}{
		"Kafka formed it":             {probes: []admin.Probe{denied, stele(extension.NodeStatus{KRaftVersion: 1})}, safe: true},
		"upgraded under Stele":        {probes: []admin.Probe{kafka, stele(extension.NodeStatus{})}, kraftVersion: 1, blocked: true},
		"Kafka brokers see it":        {probes: []admin.Probe{kafka, kafka}, kraftVersion: 1, safe: true},
		"Kafka brokers do not see it": {probes: []admin.Probe{kafka, kafka}, blocked: true},
		"access is denied":            {probes: []admin.Probe{kafka, denied}, kraftVersion: 1},
		"no broker responds":          {probes: []admin.Probe{down}, kraftVersion: 1},
	} {
		s := clusterOf("sL sV sV")
		s.dynamic, s.features[metadata.FeatureKRaftVersion] = false, c.kraftVersion
		s.readSteleQuorumKind(c.probes, Kafka)
		if r := s.report(Options{To: Kafka}); r.Safe != c.safe || len(r.Blockers) > 0 != c.blocked {
			t.Errorf("%s: safe %t, blockers %+v, waiting %q", name, r.Safe, r.Blockers, r.Waiting)
		}
	}
}

func TestEveryRemovalThatLeavesNoFaultToleranceNamesItsRisk(t *testing.T) {
	t.Parallel()
	var risks []string
	for _, step := range clusterOf("kL kV kV kV").steps(Stele) {
		if step.Tasks[len(step.Tasks)-1].Action == RemoveVoter {
			risks = append(risks, step.Risk)
		}
	}
	if want := []string{"", twoVotersRisk, fmt.Sprintf(singleVoterRisk, 1)}; !slices.Equal(risks, want) {
		t.Errorf("%q", risks)
	}
}

func TestAnUnfinishedRestoreBlocksTheWayBack(t *testing.T) {
	t.Parallel()
	s := clusterOf("sbL kb")
	s.topics = []topic{{name: "orders", replicas: 2}}
	s.tier = map[int32]extension.TierStatus{1: {
		Broker:     &extension.TierBroker{Incarnation: 1},
		Partitions: []extension.TierPartition{{Topic: "orders", RestoredFrom: [16]byte{1}}},
	}}
	r := s.report(Options{To: Kafka})
	if !strings.Contains(fmt.Sprint(r.Blockers), "orders") || !strings.Contains(fmt.Sprint(r.Warnings), "backup resolve") {
		t.Errorf("got the blockers %+v and the warnings %+v, want the topic and the remote store", r.Blockers, r.Warnings)
	}
}

package rules

import (
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin/brokers"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/security/acl"
)

// productionSnapshot is a healthySnapshot that is secured, with further settings (name=value) on each broker.
func productionSnapshot(settings ...string) *Snapshot {
	s := healthySnapshot()
	s.BrokerSettings = map[int32][]brokers.Setting{}
	settings = append([]string{
		"listeners=A://:9092,C://:9093", "controller.listener.names=C", "listener.security.protocol.map=A:SASL_SSL,C:SASL_SSL",
		"authorizer.class.name=" + config.StandardAuthorizer, "super.users=User:admin",
	}, settings...)
	for i := range s.Brokers {
		s.Brokers[i].Host = "localhost"
		id := s.Brokers[i].Broker.Broker
		for _, setting := range settings {
			name, value, _ := strings.Cut(setting, "=")
			s.BrokerSettings[id] = append(s.BrokerSettings[id], brokers.Setting{Name: name, Value: &value})
		}
	}
	return s
}

func TestRisks(t *testing.T) {
	t.Parallel()
	const protocols, loopback = "listener.security.protocol.map=", "listeners=A://127.0.0.1:9092,C://[::1]:9093 "
	racks := func(names ...string) func(*Snapshot) {
		return func(s *Snapshot) {
			for i, name := range names {
				s.Brokers[i].Rack = name
			}
		}
	}
	replicas := func(flushMessages string, ids ...int32) func(*Snapshot) {
		return func(s *Snapshot) {
			s.Partitions[0].Replicas, s.Partitions[0].ISR = ids, ids
			s.Configs["t"]["flush.messages"] = flushMessages
		}
	}
	openACL := func(s *Snapshot) {
		s.ClusterACLs = []acl.Entry{{Principal: "User:*", Operation: int8(kmsg.ACLOperationAll)}}
	}
	topicSetting := func(name, value string) func(*Snapshot) {
		return func(s *Snapshot) { s.Configs["t"][name] = value }
	}
	twoVoters := func(s *Snapshot) { s.Quorum.CurrentVoters = s.Quorum.CurrentVoters[:2] }
	for name, c := range map[string]struct {
		settings string
		change   func(*Snapshot)
		want     string
	}{
		"secured":                         {"", nil, ""},
		"plaintext clients":               {protocols + "A:PLAINTEXT,C:SASL_SSL", nil, OpenListener},
		"plaintext controllers":           {protocols + "A:SASL_SSL,C:PLAINTEXT", nil, OpenListener},
		"plaintext dedicated controllers": {protocols + "A:SASL_SSL,C:PLAINTEXT listeners=A://:1", nil, OpenListener},
		"plaintext only on loopback":      {protocols + "A:SASL_SSL,C:PLAINTEXT listeners=A://:1,C://localhost:2", nil, ""},
		"plaintext behind a proxy":        {loopback + protocols + "A:PLAINTEXT advertised.listeners=A://host:1", nil, OpenListener},
		"optional certificates":           {protocols + "A:SSL,C:SASL_SSL ssl.client.auth=requested", nil, OpenListener},
		"required certificates":           {protocols + "A:SSL,C:SASL_SSL listener.name.a.ssl.client.auth=required", nil, ""},
		"SASL without TLS":                {protocols + "A:SASL_PLAINTEXT,C:SASL_SSL", nil, UnencryptedListener},
		"no authorizer":                   {"authorizer.class.name=", nil, NoAuthorizer},
		"anonymous super user":            {"super.users=User:a;User:ANONYMOUS", nil, AnonymousSuperUser},
		"allowed without an ACL":          {"allow.everyone.if.no.acl.found=true", nil, OpenWithoutACL},
		"everybody administers":           {"", openACL, OpenACL},
		"two voters":                      {"", twoVoters, TooFewVoters},
		"no replica to spare":             {"", replicas("1000", 1, 2), NodeLoss},
		"one synced replica":              {"", replicas("1", 1), NodeLoss},
		"one unsynced replica":            {"", replicas("1000", 1), NodeLoss + " " + UnsyncedReplica},
		"one in-sync replica suffices":    {"", topicSetting("min.insync.replicas", "1"), LowMinISR},
		"unclean elections":               {"", topicSetting("unclean.leader.election.enable", "true"), UncleanAllowed},
		"two racks":                       {"", racks("a", "a", "b"), RackLoss},
		"three racks":                     {"", racks("a", "b", "c"), ""},
		"development":                     {loopback + "authorizer.class.name=", twoVoters, ""},
		"development with --production": {loopback + "authorizer.class.name=",
			func(s *Snapshot) { s.Options.Production = true }, NoAuthorizer},
		"a gate": {"authorizer.class.name=", func(s *Snapshot) { s.Options.InSync = true }, ""},
	} {
		s := productionSnapshot(strings.Fields(c.settings)...)
		if c.change != nil {
			c.change(s)
		}
		var checks []string
		for _, risk := range s.Diagnose().Risks {
			checks = append(checks, risk.Check)
		}
		if got := strings.Join(checks, " "); got != c.want {
			t.Errorf("%s: got the risks %q, want %q", name, got, c.want)
		}
	}
}

func TestAClusterThatHidesItsSettingsIsNotCalledFitForProduction(t *testing.T) {
	t.Parallel()
	s := productionSnapshot()
	s.Options.Production = true
	if r := s.Diagnose(); !r.Passes(s.Options) {
		t.Fatalf("want a secured cluster to pass, got %+v", r)
	}
	delete(s.BrokerSettings, 2)
	if r := s.Diagnose(); r.Passes(s.Options) || !strings.Contains(r.Incomplete(), "broker 2") {
		t.Errorf("want broker 2 to be unchecked, got %+v", r)
	}
}

func TestAnAcknowledgementSaysWhetherItEndsWithItsIncident(t *testing.T) {
	t.Parallel()
	for entry, want := range map[string]bool{"down@incident": true, "down": false} {
		s := healthySnapshot()
		s.Acknowledged = []string{entry + ":1800000000000"}
		_, accepted := s.setAside([]Finding{{ID: "down", Incident: "incident"}})
		if len(accepted) != 1 || accepted[0].EndsWithIncident != want {
			t.Errorf("%s: got %+v, want one finding with EndsWithIncident=%v", entry, accepted, want)
		}
	}
}

func TestAClusterWithoutBackupAndReceiversPassesAndIsToldSo(t *testing.T) {
	t.Parallel()
	s := productionSnapshot()
	s.Options.Production, s.Watch = true, &extension.WatchStatus{}
	if r := s.Diagnose(); !r.Passes(s.Options) || len(r.NotSetUp) != 2 {
		t.Errorf("want a pass that names the backup and the receiver, got %+v", r)
	}
}

func TestSyncedWritesGetNoNoteIfTheyAreTheDefault(t *testing.T) {
	t.Parallel()
	s := productionSnapshot("log.flush.interval.messages=1")
	s.Configs["t"]["flush.messages"] = "1"
	if notes := strings.Join(s.settingNotes(), "; "); strings.Contains(notes, "flush.messages") {
		t.Errorf("want no note on flush.messages, got %s", notes)
	}
}

package rules

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/access"
	"github.com/stelelog/stele/internal/admin/brokers"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/security/acl"
	"github.com/stelelog/stele/internal/telemetry/activity"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// health returns what a broker of healthySnapshot reports of its clients.
func (s *Snapshot) health(broker int32) *activity.Health {
	status := s.broker(broker).Status
	if status.Clients == nil {
		status.Clients = &activity.Health{}
	}
	return status.Clients
}

func (s *Snapshot) suffer(broker int32, api, topic, err, phase string) {
	h := s.health(broker)
	h.Symptoms = append(h.Symptoms, activity.Symptom{
		Principal: "User:ann", Host: "10.0.0.7", ClientIDs: []string{"app"}, API: api, Phase: phase, Count: 9, Ongoing: true,
		Failure: activity.Failure{Error: err, Topic: topic, Partitions: []int32{70}},
	})
}

func (s *Snapshot) waitsFor(leader int32, secondsByFollower map[int32]int) {
	s.suffer(leader, "Produce", "t", activity.Slow, "replication")
	s.health(leader).SlowFollowers = secondsByFollower
}

func (s *Snapshot) denies(why access.AccessExplanation) {
	s.suffer(1, "Produce", "t", "TOPIC_AUTHORIZATION_FAILED", "")
	s.health(1).Symptoms[0].Denial = &activity.Denial{Operation: "WRITE", ResourceType: "TOPIC", Resource: "t"}
	s.DenialCauses = map[string]DenialCause{"User:ann": {AccessExplanation: why}}
}

func (s *Snapshot) strand(seeksCoordinator bool) {
	client := activity.Client{ID: "app", Host: "10.0.0.7"}
	s.Stranded = []activity.Stranded{{Client: client, Lookups: 60, SeeksCoordinator: seeksCoordinator}}
}

// outline returns the checks of the causes, each with those of its consequences in brackets.
func outline(r Report) string {
	var parts []string
	for _, p := range r.Problems() {
		var consequences []string
		for _, f := range p.Consequences {
			consequences = append(consequences, f.Check)
		}
		parts = append(parts, strings.TrimSuffix(fmt.Sprint(p.Check, consequences), "[]"))
	}
	return strings.Join(parts, " ")
}

// test/sim/cluster and test/e2e/chaos stage incidents on running nodes. These are the edges of the rules.
func TestSymptomsAndTheirCauses(t *testing.T) {
	t.Parallel()
	crashes := func(n int) func(*Snapshot) {
		return func(s *Snapshot) {
			for range n {
				status := s.broker(1).Status
				status.Interruptions = append(status.Interruptions, extension.Interruption{Broker: 3, Crashed: true})
			}
			for i := range s.Partitions {
				s.Partitions[i].Leader = s.Partitions[i].Replicas[0]%2 + 1
			}
		}
	}
	moving := func(bytesLeft int64) func(*Snapshot) {
		return func(s *Snapshot) {
			s.Partitions[0].ISR, s.Adding = []int32{1, 2}, map[kafka.TopicPartition][]int32{{Topic: "t"}: {3}}
			s.Configs["t"][followerThrottledReplicas], s.broker(3).Status.FollowerThrottle = "0:3", new(int64(1000))
			s.Dirs[1][0].Replicas = []brokers.Replica{{Topic: "t", Size: bytesLeft}}
			s.Dirs[3][0].Replicas = []brokers.Replica{{Topic: "t"}}
		}
	}
	for name, c := range map[string]struct {
		change         func(*Snapshot)
		outline, words string
	}{
		"an error that has no rule": {
			func(s *Snapshot) { s.suffer(1, "NewAPI", "", "NEW_ERROR", "") }, RequestsFailing, "the cause is unknown",
		},
		"a topic that does not exist": {
			func(s *Snapshot) { s.suffer(1, "Metadata", "typo", "UNKNOWN_TOPIC_OR_PARTITION", "") }, RequestsFailing,
			"the topic does not exist",
		},
		"a partition that does not exist": {
			func(s *Snapshot) { s.suffer(1, "Produce", "t", "UNKNOWN_TOPIC_OR_PARTITION", "") }, RequestsFailing,
			"has only 60 partitions",
		},
		"a client fails on a partition without a leader": {func(s *Snapshot) {
			s.Dirs[1][0].State, s.Partitions[0].Leader, s.Partitions[0].Offline = "offline", -1, []int32{1}
			s.suffer(2, "Metadata", "t", "LEADER_NOT_AVAILABLE", "")
		}, "disk-offline[leaderless requests-failing]", ""},
		"a client fails for another reason during an outage": {func(s *Snapshot) {
			s.Dirs[1][0].State, s.Partitions[0].Leader, s.Partitions[0].Offline = "offline", -1, []int32{1}
			s.suffer(2, "Produce", "t", "MESSAGE_TOO_LARGE", "")
		}, "disk-offline[leaderless] requests-failing", ""},
		"a broker was paused, and runs again": {func(s *Snapshot) { s.health(2).PausedMs = 20_000 }, "", ""},
		"a paused broker delays the others": {func(s *Snapshot) {
			s.health(2).PausedMs, s.health(2).RecentlyPausedMs = 20_000, 7000
			s.waitsFor(1, map[int32]int{2: 25, 3: 1})
		}, "broker-slow[replication-slow requests-slow]", "broker 2 is slow"},
		"a follower's disk pauses again and again": {func(s *Snapshot) {
			s.waitsFor(1, map[int32]int{3: 25})
			s.SlowWrites = map[int32]time.Duration{3: time.Second}
		}, "disk-slow[replication-slow requests-slow]", "a disk of broker 3 is slow"},
		"an unreachable address does not explain a follower's lag": {func(s *Snapshot) {
			s.Brokers[2].Failure, s.Partitions[0].ISR = admin.NewContactFailure(admin.ErrWrongBroker), []int32{1, 2}
		}, "address-unreachable under-replicated", ""},
		"a consumer may not find its coordinator": {func(s *Snapshot) {
			s.suffer(1, "FindCoordinator", "", "GROUP_AUTHORIZATION_FAILED", "")
			s.health(1).Symptoms[0].Denial = &activity.Denial{Operation: "DESCRIBE", ResourceType: "GROUP", Resource: "g"}
		}, AccessDenied, "--operation read --group g"},
		"producers write faster than a reassignment may copy": {func(s *Snapshot) {
			moving(1e6)(s)
			s.Partitions = s.Partitions[:1]
			s.health(1).FlowsMs, s.health(1).Flows = 90_000, []activity.Flow{{Topic: "t", Rate: activity.Rate{Now: 5000, Before: 5000}}}
		}, ReplicationThrottled, "adding at least 5.0 kB/s"},
		"a leader finds all its followers slow": {func(s *Snapshot) {
			s.waitsFor(1, map[int32]int{2: 25, 3: 25})
		}, "replication-slow[requests-slow]", "replication with broker 1 is slow"},
		"writes are slow, and no follower stands out": {
			func(s *Snapshot) { s.waitsFor(1, map[int32]int{2: 2}) }, RequestsSlow, "the slow replica is unknown",
		},
		"a follower cannot reach a leader that is down": {func(s *Snapshot) {
			s.broker(2).Fenced, s.broker(2).Failure, s.broker(2).Status = true, admin.NewContactFailure(fmt.Errorf("gone")), nil
			s.Dirs[2] = nil
			s.broker(3).Status.Links = []extension.Link{{Leader: 2, OverdueMs: 9000}}
		}, BrokerDown, ""},
		"two crashes":                      {crashes(2), "", ""},
		"a crash loop is no case for skew": {crashes(3), BrokerCrashing, "move no leaders to it"},
		"a client fails between the crashes of a broker": {func(s *Snapshot) {
			crashes(3)(s)
			s.suffer(1, "Metadata", "t", "LEADER_NOT_AVAILABLE", "")
			s.health(1).Symptoms[0].Partitions = []int32{2}
		}, "broker-crashing[requests-failing]", ""},
		"a consumer only asks for its coordinator": {
			func(s *Snapshot) { s.strand(true) }, ClientsStranded, "not the advertised address of a broker that they need",
		},
		"a firewall keeps a consumer from its coordinator": {func(s *Snapshot) {
			s.strand(true)
			s.HeardBy = map[string][]int32{"10.0.0.7": {1, 2}}
		}, ClientsStranded, "no request from there arrives at broker 3"},
		"a topic without retention has filled most of a disk": {func(s *Snapshot) {
			dir := &s.Dirs[1][0]
			dir.Total, dir.Usable, dir.Size, dir.Replicas = 1e6, 1e5, 8e5, []brokers.Replica{{Topic: "t", Size: 8e5}}
			s.Configs["t"] = map[string]string{"cleanup.policy": "delete", "retention.ms": "-1", "retention.bytes": "-1"}
		}, "disk-filling skew", "keeps its records for ever"},
		"other files have filled most of a disk": {func(s *Snapshot) {
			s.Dirs[1][0].Total, s.Dirs[1][0].Usable, s.Dirs[1][0].Size = 1e9, 1e8, 1e6
		}, "", ""},
		"a monitoring tool only asks for metadata": {func(s *Snapshot) { s.strand(false) }, "", ""},
		"a producer on another host is sent to localhost": {func(s *Snapshot) {
			s.strand(false)
			for i := range s.Brokers {
				s.Brokers[i].Host = "localhost"
			}
		}, ClientsStranded, "leads a client on another host to itself"},
		"a producer is fenced again and again without a timeout": {func(s *Snapshot) {
			s.suffer(1, "EndTxn", "", "INVALID_PRODUCER_EPOCH", "")
			s.health(1).Symptoms[0].TransactionalID, s.HasAllRecentEvents = "tx", true
		}, RequestsFailing, "several producers use the same transactional.id"},
		"a throttled reassignment":       {moving(1e6), "", "the reassignment is throttled"},
		"a reassignment that needs days": {moving(1e9), ReplicationThrottled, "1.0 GB are left to copy"},
		"the cleaner is disabled, and nothing is compacted": {
			func(s *Snapshot) { s.broker(1).Status.CleanerDisabled = true }, "", "",
		},
		"the cleaner is disabled on a replica of a compacted topic": {func(s *Snapshot) {
			s.broker(1).Status.CleanerDisabled, s.Configs["t"]["cleanup.policy"] = true, "compact"
		}, CompactionStopped, "disabled on broker 1"},
		"a producer's clock is wrong": {
			func(s *Snapshot) { s.suffer(1, "Produce", "t", activity.TimestampExpired, "") }, BadTimestamps, "far in the past",
		},
		"min ISR leaves no margin": {func(s *Snapshot) {
			s.Configs["t"]["min.insync.replicas"], s.Partitions[0].ISR = "3", []int32{1, 2}
		}, UnderMinISR, "none of them may be missing"},
		"a producer is fenced after a transaction timeout": {func(s *Snapshot) {
			s.suffer(1, "EndTxn", "", "INVALID_PRODUCER_EPOCH", "")
			s.health(1).Symptoms[0].TransactionalID = "tx"
			s.happened(time.Minute, events.Event{
				Reason: events.TransactionTimedOut, Details: map[string]string{"transactionalId": "tx", "timeoutMs": "8000"},
			})
		}, RequestsFailing, "transaction.timeout.ms of 8000: commit sooner"},
		"a path drops large packets": {
			func(s *Snapshot) { s.suffer(1, activity.Connection, "", activity.PacketsMissing, "") }, ConnectionsFailing, "MTU",
		},
		"a distant client": {func(s *Snapshot) {
			s.health(1).PoorNetworks = []activity.PoorNetwork{{Peer: activity.Peer{Broker: -1}, RoundTripMs: 300}}
		}, "", ""},
		"a saturated link": {func(s *Snapshot) {
			s.health(1).PoorNetworks = []activity.PoorNetwork{{Peer: activity.Peer{Broker: -1}, RoundTripMs: 1300}}
			s.carries(1, "clicks", true, 0, 1e6)
		}, NetworkSlow, "reads of topic clicks take 1.0 MB/s"},
		"retention applies to committed offsets": {func(s *Snapshot) {
			s.Configs[kafka.GroupTopic] = map[string]string{"cleanup.policy": "delete"}
		}, WeakInternalTopic, "instead of compact"},
		"an ACL denies a user": {func(s *Snapshot) {
			s.denies(access.AccessExplanation{Decisions: []access.AccessDecision{{Decision: acl.Decision{
				Basis: acl.DenyACL, Entry: &acl.Entry{Principal: "User:*", ResourceName: "t"},
			}}}})
		}, AccessDenied, "a DENY takes precedence"},
		"the first ACL of a topic locks the others out": {func(s *Snapshot) {
			s.denies(access.AccessExplanation{
				Decisions: []access.AccessDecision{{Decision: acl.Decision{Basis: acl.NoAllowACL}}}, OpenWithoutACLs: true,
				OnResources: []acl.Entry{{Principal: "User:bob", ResourceName: "t"}},
			})
		}, AccessDenied, "no longer open to everyone"},
		"a rack with all replicas of a partition is down": {func(s *Snapshot) {
			s.broker(1).Rack, s.broker(2).Rack, s.broker(3).Rack = "a", "b", "b"
			s.Partitions[0] = PartitionState{ID: partitionID("t", 0), Leader: -1, Replicas: []int32{2, 3}}
		}, Leaderless, "all in the rack b"},
		"a client commits for a group without being its member": {func(s *Snapshot) {
			s.suffer(1, "OffsetCommit", "t", "UNKNOWN_MEMBER_ID", "")
			s.health(1).Symptoms[0].Cause = activity.CommitWithoutMember
		}, RequestsFailing, "give it a group.id of its own"},
		"a moved log waits for its leader": {func(s *Snapshot) {
			s.broker(1).Status.StuckMoves = []extension.StuckMove{{Topic: "t", Leader: 2}}
		}, MovedLogKept, "t-0 on broker 1 waits for broker 2"},
		"log start offsets were corrupt": {func(s *Snapshot) {
			s.broker(1).Status.CorruptLogStarts = []string{"/data/file"}
		}, LogStartLost, "broker 1 keeps the corrupt file as /data/file"},
		"a journal was damaged": {func(s *Snapshot) {
			s.broker(1).Status.DamagedJournals = []string{"/data/file"}
		}, JournalDamaged, "broker 1 keeps the corrupt file as /data/file"},
		"compaction has stopped": {func(s *Snapshot) {
			s.broker(1).Status.Uncleanable = []extension.Uncleanable{{Topic: "t", Offset: 5}}
		}, CompactionStopped, "t-0 on broker 1, at offset 5"},
	} {
		s := healthySnapshot()
		c.change(s)
		if report := s.Diagnose(); outline(report) != c.outline || !strings.Contains(fmt.Sprint(report), c.words) {
			t.Errorf("%s: want %q with %q, got %q: %+v", name, c.outline, c.words, outline(report), report)
		}
	}
}

func TestAnAcknowledgementHidesOnlyWhatWasAccepted(t *testing.T) {
	t.Parallel()
	accepted := func() *Snapshot {
		s := healthySnapshot()
		s.Partitions[0].ISR = []int32{1, 2}
		s.suffer(1, "Produce", "t", "MESSAGE_TOO_LARGE", "")
		for _, f := range s.Diagnose().Findings {
			s.Acknowledged = append(s.Acknowledged, fmt.Sprint(f.ID, ":", s.Now.Add(time.Hour).UnixMilli()))
		}
		return s
	}
	for name, c := range map[string]struct {
		change  func(*Snapshot)
		outline string
	}{
		"nothing changes":       {func(*Snapshot) {}, ""},
		"the client moves":      {func(s *Snapshot) { s.health(1).Symptoms[0].Host = "10.0.0.8" }, ""},
		"the period ends":       {func(s *Snapshot) { s.Now = s.Now.Add(2 * time.Hour) }, "requests-failing under-replicated"},
		"another topic fails":   {func(s *Snapshot) { s.suffer(1, "Produce", "u", "MESSAGE_TOO_LARGE", "") }, RequestsFailing},
		"another broker lags":   {func(s *Snapshot) { s.Partitions[1].ISR = []int32{2, 3} }, UnderReplicated},
		"a node is to be ended": {func(s *Snapshot) { s.Options.InSync = true }, UnderReplicated},
	} {
		s := accepted()
		c.change(s)
		if got := outline(s.Diagnose()); got != c.outline {
			t.Errorf("%s: want %q, got %q", name, c.outline, got)
		}
	}
}

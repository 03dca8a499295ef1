package rules

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/groups"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/telemetry/activity"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// A explainedScene is the group g, which first joined two minutes ago. Its members app-0 and app-1 each own one partition of
// orders, whose 10,000 records have 100 bytes each. They keep up with 10 records per second.
type explainedScene struct {
	Explanation
	Surroundings Surroundings
	recorded     []*events.Event
	rows         []activity.Row
	// written is, by partition, the records per second in the last minute. In the last 25 seconds it is lately.
	written, lately, committed [2]int64
	coordinatorAge             time.Duration
}

func newExplainedScene() *explainedScene {
	s := &explainedScene{written: [2]int64{10, 10}, lately: [2]int64{10, 10}, committed: [2]int64{10, 10}}
	s.Explanation = Explanation{Group: "g", State: "Stable", Protocol: "range", At: eventEpoch.Add(2 * time.Minute)}
	s.Surroundings.PartitionCounts = map[string]int{"orders": 2}
	s.recorded = []*events.Event{eventAt(0, events.MemberJoined, "g")}
	for i := range int32(2) {
		p := NewPartitionExplanation(kafka.TopicPartition{Topic: "orders", Partition: i}, 10_000, 0, "")
		p.Leader, p.LogStart, p.HighWatermark, p.LastStableOffset, p.Size = 1, 0, 10_000, 10_000, 1_000_000
		p.MemberID = s.addMember(fmt.Sprint("app-", i), i)
		s.Partitions = append(s.Partitions, p)
	}
	s.row("app-0", "Fetch", "").Requests = 20
	s.row("app-0", "Fetch", "orders").BytesOut = 2_000_000
	return s
}

func (s *explainedScene) addMember(client string, partitions ...int32) string {
	s.Members = append(s.Members, groups.GroupMember{
		MemberID: client, ClientID: client, Host: "/10.0.0.1", Subscribed: []string{"orders"},
		Assigned: map[string][]int32{"orders": partitions},
	})
	return client
}

func (s *explainedScene) row(client, api, topic string) *activity.Row {
	key := activity.Key{Client: activity.Client{ID: client, Host: "10.0.0.1"}, API: api, Topic: topic}
	s.rows = append(s.rows, activity.Row{Key: key})
	return &s.rows[len(s.rows)-1]
}

func (s *explainedScene) symptom(client, api string, f activity.Failure) {
	s.Surroundings.Symptoms = append(s.Surroundings.Symptoms,
		activity.Symptom{Host: "10.0.0.1", ClientIDs: []string{client}, API: api, Failure: f, Ongoing: true})
}

func (s *explainedScene) stopWrites() {
	s.written, s.lately, s.committed = [2]int64{}, [2]int64{}, [2]int64{}
}

func (s *explainedScene) writeToAutoCreated(topic string) {
	s.row("shop", "Produce", topic).BytesIn = 5000
	created := eventAt(60, events.Admin, "")
	created.Topic, created.Reason, created.Details["automatic"] = topic, events.TopicCreated, "true"
	s.recorded = append(s.recorded, created)
}

func (s *explainedScene) withoutCommits() {
	s.Partitions[0].CommittedOffset, s.Partitions[1].CommittedOffset = -1, -1
}

func (s *explainedScene) diagnose() {
	s.Surroundings.Activity.Brokers = map[int32]activity.Report{1: {WindowMs: 900_000, Rows: s.rows}}
	for i := range s.Partitions {
		measure(&s.Partitions[i], s.At)
	}
	facts := s.Facts()
	facts.CoordinatorAge = s.coordinatorAge
	for i := range facts.Positions {
		s.addHistory(&facts.Positions[i])
	}
	collected := GroupSnapshot{State: s.Explanation, Progress: facts, Surroundings: s.Surroundings, Events: s.recorded, Since: eventEpoch}
	s.Explanation = collected.Diagnose()
}

func (s *explainedScene) addHistory(p *Position) {
	for ago := int64(65); ago >= 0; ago -= 5 {
		end := 10_000 - s.lately[p.Partition]*min(ago, 25) - s.written[p.Partition]*max(ago-25, 0)
		p.Ends = append(p.Ends, extension.PastEnd{AgoMs: ago * 1000, HighWatermark: end, LastStableOffset: end})
	}
	p.Waiting.Offset = -1
	if p.Offset >= 0 {
		first := extension.PastOffset{AgoMs: 60_000, Offset: p.Offset - 60*s.committed[p.Partition]}
		p.Progress = &extension.OffsetProgress{Offset: p.Offset, CommitsMs: []int64{0}, First: first, ResumedMs: 60_000}
	}
}

func TestObservationsStateWhatExplainsAComplaint(t *testing.T) {
	t.Parallel()
	lag := func(s *explainedScene, partition int, committed int64) {
		s.Partitions[partition].CommittedOffset, s.committed[partition] = 9700, committed
	}
	for name, c := range map[string]struct {
		stage       func(*explainedScene)
		kind, words string // of the only observation; words are separated by |, and the first are in the verdict
	}{
		"a healthy group": {func(*explainedScene) {}, "", "all is well"},
		"all members are slow": {
			func(s *explainedScene) { lag(s, 0, 5); lag(s, 1, 5) }, "slower-than-writes",
			"20.0 records per second were written and 10.0 committed|add partitions",
		},
		"one member is slow": {
			func(s *explainedScene) { lag(s, 1, 5) }, "slower-than-writes", "partitions of client app-1 at 10.0.0.1, while",
		},
		"a steady lag": {func(s *explainedScene) { lag(s, 0, 10) }, "steady-lag", "300 records behind"},
		"a burst is worked off": {
			func(s *explainedScene) { lag(s, 0, 20); s.written[0], s.lately[0] = 100, 10 }, "catching-up", "caught up in about 30s",
		},
		"a burst is worked off, but more waits in a partition without a rate": {func(s *explainedScene) {
			lag(s, 0, 20)
			s.written[0], s.lately[0] = 100, 10
			lag(s, 1, -1) // its offset was moved back
		}, "", "behind"},
		"a new group has read the topic from its start": {func(s *explainedScene) {
			s.recorded, s.coordinatorAge = []*events.Event{eventAt(58, events.MemberJoined, "g")}, time.Hour
			s.committed[0] = 150
		}, "new-group", "is new: it started 1m2s ago without committed offsets"},
		"a new group began at the end": {func(s *explainedScene) {
			s.recorded, s.coordinatorAge = []*events.Event{eventAt(58, events.MemberJoined, "g")}, time.Hour
		}, "", "all is well"},
		"nothing is written, and the waiting records cannot be read": {func(s *explainedScene) {
			s.stopWrites()
			s.Partitions[0].CommittedOffset = 900
		}, "", "behind"},
		"the writes have risen": {
			func(s *explainedScene) { lag(s, 0, 10); s.lately[0] = 80 }, "slower-than-writes", "falls behind",
		},
		"more members than partitions": {
			func(s *explainedScene) { s.addMember("app-2") }, "idle-members", "|more members (3) than partitions (2)|app-2",
		},
		"an uneven assignment": {
			func(s *explainedScene) { s.Members[0].Assigned["other"] = []int32{0, 1} }, "uneven-assignment", "|between 1 and 3",
		},
		"two applications": {func(s *explainedScene) { s.Members[1].ClientID = "email" }, "shared-group", "(app, email)"},
		"two subscriptions": {
			func(s *explainedScene) { s.Members[1].Subscribed = []string{"mail", "orders"} }, "shared-group", "|subscribed to mail",
		},
		"added partitions": {
			func(s *explainedScene) { s.Surroundings.PartitionCounts["orders"] = 4 }, "unowned-partitions", "2 partitions of orders",
		},
		"a misspelt subscription": {func(s *explainedScene) {
			s.Surroundings.PartitionCounts["refnuds"] = 0
			s.row("shop", "Produce", "refunds").BytesIn = 1
		}, "missing-topic", "does not exist: refnuds|to refunds"},
		"all writes go to a misspelt topic": {
			func(s *explainedScene) { s.stopWrites(); s.writeToAutoCreated("order") }, "no-writes",
			"written to orders for at least 1m5s|client shop at 10.0.0.1 wrote|created automatically 1m ago",
		},
		"some writes go to a misspelt topic": {func(s *explainedScene) { s.writeToAutoCreated("Orders") }, "similar-topic", "|to Orders"},
		"an unrelated topic is auto-created": {func(s *explainedScene) { s.writeToAutoCreated("audit") }, "", "all is well"},
		"the producer is rejected": {func(s *explainedScene) {
			s.stopWrites()
			s.symptom("app-0", "Produce", activity.Failure{Error: "MESSAGE_TOO_LARGE", Topic: "orders"})
		}, "no-writes", "nothing new to read|MESSAGE_TOO_LARGE"},
		"a new group skipped the log": {
			func(s *explainedScene) { s.rows[1].BytesOut = 130_000 }, "started-at-end", "never read up to 18800 earlier records",
		},
		"the offsets were moved to the end": {
			func(s *explainedScene) { s.committed, s.rows[1].BytesOut = [2]int64{160, 160}, 200_000 }, "jumped-forward",
			"past about 18000 records of orders",
		},
		"a new group gets nothing": {
			func(s *explainedScene) { s.withoutCommits(); s.rows[1].BytesOut = 0 }, "started-at-end", "none of the 20000 records",
		},
		"no commits": {func(s *explainedScene) { s.withoutCommits() }, "never-commits", "has committed no offset"},
		"commits are rejected": {func(s *explainedScene) {
			s.withoutCommits()
			s.symptom("app-0", "OffsetCommit", activity.Failure{Error: "UNKNOWN_MEMBER_ID", Group: "g"})
		}, "requests,never-commits", "UNKNOWN_MEMBER_ID|they are rejected"},
		"a quota": {func(s *explainedScene) {
			s.symptom("app-1", "Fetch", activity.Failure{Error: activity.Throttled, Detail: "consumer_byte_rate=10"})
		}, "requests", "throttled by a quota|consumer_byte_rate=10"},
		"the only consumer is rejected": {func(s *explainedScene) {
			s.Members, s.Partitions, s.State = nil, nil, "Dead"
			s.symptom("new", "JoinGroup", activity.Failure{Error: "INVALID_SESSION_TIMEOUT", Group: "g"})
		}, "requests", "attempts to join fail because the consumer's session timeout"},
		"a tool on the consumer's host fails in the same way": {func(s *explainedScene) {
			s.symptom("app-0", "Fetch", activity.Failure{Error: "KAFKA_STORAGE_ERROR", Topic: "orders"})
			s.Surroundings.Symptoms[0].ClientIDs = []string{"app-0", "stele"}
		}, "requests", "KAFKA_STORAGE_ERROR|client app-0 at 10.0.0.1: reads"},
		"a monitoring tool fails to describe the group": {func(s *explainedScene) {
			s.symptom("exporter", "DescribeGroups", activity.Failure{Error: "NOT_COORDINATOR", Group: "g"})
		}, "", "all is well"},
		"a client with the same ID fails to fetch another topic": {func(s *explainedScene) {
			s.symptom("app-0", "Fetch", activity.Failure{Error: "KAFKA_STORAGE_ERROR", Topic: "other"})
		}, "", "all is well"},
		"another client fails": {
			func(s *explainedScene) { s.symptom("other", "Fetch", activity.Failure{Error: activity.Slow}) }, "", "all is well",
		},
		"fetch.min.bytes": {func(s *explainedScene) {
			s.rows[0].Time[activity.Wait] = 100 * time.Second
			s.row("shop", "Produce", "orders").Batches = 1000
		}, "fetch-waits", "|held 20 Fetch requests"},
		"long waits for rare records": {func(s *explainedScene) { s.rows[0].Time[activity.Wait] = 100 * time.Second }, "", ""},
	} {
		s := newExplainedScene()
		c.stage(s)
		s.diagnose()
		var kinds []string
		for _, o := range s.Observations {
			kinds = append(kinds, o.Check)
		}
		words := strings.Split(c.words, "|")
		if strings.Join(kinds, ",") != c.kind || !strings.Contains(s.Verdict, words[0]) {
			t.Errorf("%s: got %q and %v, want %q and %q", name, s.Verdict, s.Observations, words[0], c.kind)
		}
		for _, w := range words[1:] {
			if !strings.Contains(fmt.Sprint(s.Observations), w) {
				t.Errorf("%s: %q is missing in %v", name, w, s.Observations)
			}
		}
	}
}

func TestAQuotaIsTheVerdictOfAGroupThatItStalls(t *testing.T) {
	t.Parallel()
	s := newExplainedScene()
	s.symptom("app-0", "Fetch", activity.Failure{Error: activity.Throttled})
	s.diagnose()
	s.Problems = []Finding{{Check: GroupStalled, Time: s.At, Summary: "group g has been stuck"}}
	if got := s.verdict(FindingStuck, nil); !strings.Contains(got, "throttled by a quota") {
		t.Errorf("got %q, want the quota", got)
	}
}

func TestAThrottledGroupIsNotToldToProcessFaster(t *testing.T) {
	t.Parallel()
	s := newExplainedScene()
	s.committed = [2]int64{2, 2}
	s.Partitions[0].CommittedOffset, s.Partitions[1].CommittedOffset = 9000, 9000
	s.symptom("app-0", "Fetch", activity.Failure{Error: activity.Throttled})
	s.diagnose()
	text := fmt.Sprint(s.Observations, s.Problems, s.Notes)
	if !strings.Contains(text, "throttled, which holds it back") || strings.Contains(text, "processing time") {
		t.Errorf("want advice on the quota and none on the processing time, got %s", text)
	}
}

func TestAGroupThatCannotFetchItsOffsetsIsNotBlamedForItsStall(t *testing.T) {
	t.Parallel()
	s := newExplainedScene()
	s.symptom("app-0", "OffsetFetch", activity.Failure{Error: "UNSTABLE_OFFSET_COMMIT"})
	s.diagnose()
	s.Problems = []Finding{{Check: GroupStalled, Advice: "read that consumer's log", Fix: "stele consume"}}
	s.deferToHindrance()
	if p := s.Problems[0]; !strings.Contains(p.Advice, "UNSTABLE_OFFSET_COMMIT") || strings.Contains(p.Advice, "log") || p.Fix != "" {
		t.Errorf("got the advice %q and the command %q, want only the failing request", p.Advice, p.Fix)
	}
}

func TestAnUnknownGroupNamesClientsThatFailBeforeJoining(t *testing.T) {
	t.Parallel()
	s := newExplainedScene()
	s.symptom("app-0", "Metadata", activity.Failure{Error: "UNKNOWN_TOPIC_OR_PARTITION", Topic: "order"})
	s.symptom("shop", "Produce", activity.Failure{Error: "MESSAGE_TOO_LARGE"})
	got := WithEarlyFailures(admin.ErrNoSuchGroup, s.Surroundings.Symptoms).Error()
	if !strings.Contains(got, "(UNKNOWN_TOPIC_OR_PARTITION), for topic order") || strings.Contains(got, "shop") {
		t.Errorf("got %q, want only the unknown topic", got)
	}
}

func TestInstancesOfOneApplicationHaveOneName(t *testing.T) {
	t.Parallel()
	for id, want := range map[string]string{
		"consumer-billing-1": "consumer-billing", "billing-7d9f8b6c5-xkqzp": "billing", "billing2": "billing",
		"billing-a": "billing", "email-svc": "email-svc", "f3a2c1d0-77c0": "", "": "",
	} {
		if got := application(id); got != want {
			t.Errorf("application(%q) = %q, want %q", id, got, want)
		}
	}
}

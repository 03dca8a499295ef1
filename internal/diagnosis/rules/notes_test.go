package rules

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/admin/brokers"
	"github.com/stelelog/stele/internal/telemetry/activity"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// ordinarySnapshot is healthySnapshot without anything that is worth a note.
func ordinarySnapshot() *Snapshot {
	s := healthySnapshot()
	s.Configs["t"]["retention.bytes"] = "-1"
	return s
}

func (s *Snapshot) happened(ago time.Duration, e events.Event) {
	e.Time = s.Now.Add(-ago)
	s.Recent = append(s.Recent, &e)
}

func retentionChange(topic string) events.Event {
	return events.Event{
		Kind: events.ConfigChange, Topic: topic, Actor: "client ops at 10.0.0.9",
		Details: map[string]string{"name": "retention.ms", "value": "1000"},
	}
}

func TestNotesStateFactsAndAreNoFindings(t *testing.T) {
	t.Parallel()
	s := ordinarySnapshot()
	s.happened(time.Hour, retentionChange("long-ago"))
	s.happened(2*time.Minute, retentionChange("t"))
	s.happened(time.Minute, retentionChange("u"))
	repeated := retentionChange("unchanged")
	repeated.Details["was"] = repeated.Details["value"]
	s.happened(time.Minute, repeated)
	s.health(1).PoorNetworks = []activity.PoorNetwork{{Peer: activity.Peer{Broker: 2}, LossySeconds: 20}}
	report := s.Diagnose()
	want := []string{
		"the network between broker 1 and broker 2 has lost packets in 20 of the last 30 seconds; " +
			"if this lasts or requests are slow, have that network checked",
		"1m ago, topic t, topic u: retention.ms was changed from its default to 1s, by client ops at 10.0.0.9",
	}
	if len(report.Findings) != 0 || !slices.Equal(Summaries(report.Notes), want) {
		t.Errorf("want no finding and the notes %q, got %+v and %q", want, report.Findings, Summaries(report.Notes))
	}
}

func TestManyChangesAreCountedAndNotListed(t *testing.T) {
	t.Parallel()
	s := ordinarySnapshot()
	for i := range 100 {
		s.happened(time.Minute, events.Event{Kind: events.Admin, Message: fmt.Sprint("change ", i)})
	}
	if notes := Summaries(s.Diagnose().Notes); len(notes) != maxNotes+1 || notes[maxNotes] != "and 92 more of this kind" {
		t.Errorf("want %d notes and a count of the other 92, got %q", maxNotes, notes)
	}
}

func TestUncleanElectionIsReportedUnlessAnOperatorAskedForIt(t *testing.T) {
	t.Parallel()
	elected := events.Event{Kind: events.UncleanElection, Topic: "t", Node: 2}
	requested := events.Event{Kind: events.UncleanElection, Reason: events.UncleanElectionRequested, Topic: "t", Node: 2}
	truncated := events.Event{Kind: events.Truncation, Topic: "t", Node: 1, Cost: events.Cost{Records: 7}}
	for name, c := range map[string]struct {
		recent  []events.Event
		summary string
	}{
		"the old leader is still away": {[]events.Event{elected}, "may have lost records in 1 partition"},
		"the old leader has truncated": {[]events.Event{elected, truncated}, "election has lost records in 1 partition"},
		"an earlier truncation":        {[]events.Event{truncated, elected}, "may have lost"},
		"an operator has forced it":    {[]events.Event{requested, truncated}, ""},
		"a clean election":             {[]events.Event{truncated}, ""},
	} {
		s := ordinarySnapshot()
		for _, e := range c.recent {
			s.happened(time.Minute, e)
		}
		found := s.Diagnose().Findings
		isReported := len(found) == 1 && strings.Contains(found[0].Summary, c.summary)
		if (c.summary == "" && len(found) != 0) || (c.summary != "" && !isReported) {
			t.Errorf("%s: want a finding with %q, or none if that is empty; got %+v", name, c.summary, found)
		}
	}
}

func (s *Snapshot) carries(broker int32, topic string, reads bool, before, now float64) {
	rate := activity.Rate{Before: before, Now: now}
	client := activity.Client{ID: "app", Host: "10.0.0.7"}
	h := s.health(broker)
	h.Flows = append(h.Flows, activity.Flow{
		Topic: topic, Reads: reads, Rate: rate, Clients: []activity.ClientRate{{Client: client, Rate: rate}},
	})
}

func (s *Snapshot) configures(broker int32, name, value string) {
	if s.BrokerSettings == nil {
		s.BrokerSettings = map[int32][]brokers.Setting{1: nil, 2: nil, 3: nil}
	}
	s.BrokerSettings[broker] = append(s.BrokerSettings[broker], brokers.Setting{Name: name, Value: &value})
}

func TestNotesNameWhatIsUnusual(t *testing.T) {
	t.Parallel()
	everywhere := func(topic string, reads bool, before, now float64) func(*Snapshot) {
		return func(s *Snapshot) {
			for id := int32(1); id <= 3; id++ {
				s.carries(id, topic, reads, before, now)
			}
		}
	}
	for name, c := range map[string]struct {
		change func(*Snapshot)
		words  string // of the only note, or "" if there must be none
	}{
		"steady traffic": {everywhere("t", false, 1000, 2000), ""},
		"a new topic": {func(s *Snapshot) {
			everywhere("t", false, 1000, 10_000)(s)
			s.happened(time.Hour, events.Event{Reason: events.TopicCreated, Topic: "t"})
		}, ""},
		"a surge": {everywhere("t", false, 1000, 10_000), "writes to topic t have risen from 3.0 kB/s to 30.0 kB/s"},
		"a leader has moved": {func(s *Snapshot) {
			s.carries(1, "t", false, 1000, 0)
			s.carries(2, "t", false, 0, 1000)
		}, ""},
		"the former leader has restarted": {func(s *Snapshot) {
			s.health(1).FlowsMs, s.health(2).FlowsMs, s.health(3).FlowsMs = 40_000, 600_000, 600_000
			s.carries(2, "t", false, 0, 1000)
		}, ""},
		"one reader takes the bandwidth": {everywhere("t", true, 1e6, 1e6), "reads of topic t take 3.0 MB/s, which is 100%"},
		"one broker has all the traffic": {func(s *Snapshot) {
			s.health(1)
			s.health(3)
			s.carries(2, "t", false, 50_000, 50_000)
		}, "broker 2 serves 100%"},
		"leaders stay where a restart has left them": {func(s *Snapshot) {
			for i := range 9 {
				s.Partitions[i].Leader = s.Partitions[i].Replicas[1]
			}
			for id := int32(1); id <= 3; id++ {
				s.configures(id, "auto.leader.rebalance.enable", "false")
			}
		}, "auto.leader.rebalance.enable is false"},
		"a producer without idempotence keeps reconnecting": {func(s *Snapshot) {
			s.carries(1, "t", false, 1000, 1000)
			s.health(1).Flows[0].Clients[0].Connects, s.health(1).Flows[0].Clients[0].Recent.UnsequencedBatches = 5, 100
		}, "stored twice"},
		"a consumer reads aborted records": {func(s *Snapshot) {
			s.carries(1, "t", false, 1000, 1000)
			s.carries(1, "t", true, 1000, 1000)
			s.health(1).Flows[0].Clients[0].Recent.TransactionalBatches = 1
			s.health(1).Flows[1].Clients[0].Recent.UncommittedBytes = 1
		}, "read_uncommitted"},
		"a standby copies aborted records": {func(s *Snapshot) {
			s.carries(1, "t", false, 1000, 1000)
			s.carries(1, "t", true, 1000, 1000)
			s.health(1).Flows[0].Clients[0].Recent.TransactionalBatches = 1
			link := &s.health(1).Flows[1].Clients[0]
			link.ID, link.Recent.UncommittedBytes = "stele-mirror-east-1", 1
		}, ""},
		"a promoted link only asks for metadata": {func(s *Snapshot) {
			link := activity.Client{ID: "stele-mirror-link", Host: "10.0.0.7"}
			s.Stranded = []activity.Stranded{{Client: link, Lookups: 60}}
			s.Brokers[0].Host = "node1"
		}, ""},
		"a producer no longer compresses": {func(s *Snapshot) {
			everywhere("t", false, 1000, 9000)(s)
			c := &s.health(1).Flows[0].Clients[0]
			c.Earlier = activity.Traffic{BytesIn: 1000, Records: 10}
			c.Recent = activity.Traffic{BytesIn: 9000, Records: 10, UncompressedBytes: 9000}
		}, "900 B each instead of 100 B, and which no longer compresses"},
		"a long pause": {func(s *Snapshot) { s.health(3).LongestPauseMs = 12_000 }, "broker 3 was paused for up to 12s at a time"},
		"a wrong clock": {
			func(s *Snapshot) { s.broker(2).Status.TimeMs = s.Now.Add(-time.Hour).UnixMilli() }, "broker 2 is 1h behind",
		},
		"a risky setting of a topic": {func(s *Snapshot) { s.Configs["t"]["flush.messages"] = "1" }, "flush.messages is 1 for topic t"},
		"one broker has another limit": {
			func(s *Snapshot) { s.configures(3, "message.max.bytes", "100") }, "100 on broker 3, and 1048588 on brokers 1,2",
		},
		"one broker states the default": {func(s *Snapshot) { s.configures(3, "message.max.bytes", "1048588") }, ""},
	} {
		s := ordinarySnapshot()
		c.change(s)
		report := s.Diagnose()
		hasNote := len(report.Notes) == 1 && strings.Contains(Summaries(report.Notes)[0], c.words)
		if len(report.Findings) != 0 || (c.words == "" && len(report.Notes) != 0) || (c.words != "" && !hasNote) {
			t.Errorf("%s: want no finding, and a note with %q unless that is empty; got %+v", name, c.words, report)
		}
	}
}

func TestTruncationNamesTheProducerThatDoesNotWaitForFollowers(t *testing.T) {
	t.Parallel()
	s := ordinarySnapshot()
	s.carries(2, "t", false, 1000, 1000)
	s.health(2).Flows[0].Clients[0].Recent.UnreplicatedBatches = 1
	s.happened(time.Minute, events.Event{Kind: events.Truncation, Reason: events.LogDiverged, Topic: "t"})
	if notes := fmt.Sprint(Summaries(s.Diagnose().Notes)); !strings.Contains(notes, "client app at 10.0.0.7 writes to t with acks=0 or acks=1") {
		t.Errorf("want a note that names the producer, got %s", notes)
	}
}

func TestLossThatIsReportedTwiceCountsOnce(t *testing.T) {
	t.Parallel()
	lossIn := func(partition int32) *events.Event {
		return &events.Event{Reason: events.LogRecovered, Topic: "t", Partition: partition, Cost: events.Cost{Records: 50}}
	}
	if got := countRecords([]*events.Event{lossIn(0), lossIn(0), lossIn(1)}); got != 100 {
		t.Errorf("got %d records, want 50 for each of the two partitions", got)
	}
}

func TestAnEmptyNotificationFilterIsDescribedByItsEffect(t *testing.T) {
	t.Parallel()
	change := &events.Event{Kind: events.ConfigChange, Details: map[string]string{"name": "notify.critical.only"}}
	if got := DescribeSetting(change); !strings.Contains(got, "include warnings") {
		t.Errorf("got %q, want it to say that notifications include warnings", got)
	}
}

func TestAnEarlyEndOfTheGracePeriodIsNoted(t *testing.T) {
	t.Parallel()
	s := ordinarySnapshot()
	s.happened(time.Minute, events.Event{
		Kind: events.Disk, Reason: events.PurgedEarly, Topic: "old", Node: 2, Cause: "the disk is nearly full",
	})
	want := []string{"1m ago, topic old: broker 2 has erased its copy of deleted records early, so they can no longer be " +
		"undeleted from there: the disk is nearly full"}
	if notes := Summaries(s.Diagnose().Notes); !slices.Equal(notes, want) {
		t.Errorf("want the notes %q, got %q", want, notes)
	}
}

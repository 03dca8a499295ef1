package rules

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/admin/groups"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/telemetry/events"
)

var now = time.UnixMilli(1_700_000_000_000).UTC()

// A scene is the group g, whose member "m" owns the partitions of the topic t, and what the brokers have recorded. All
// times in these tests are seconds before now.
type scene struct {
	*Group
	recorded []*events.Event
}

func newScene(partitions int32) *scene {
	s := &scene{Group: &Group{Name: "g", CoordinatorAge: 24 * time.Hour}}
	member := groups.GroupMember{MemberID: "m", ClientID: "app", Host: "/10.0.0.1", Assigned: map[string][]int32{}}
	for p := range partitions {
		member.Assigned["t"] = append(member.Assigned["t"], p)
		s.Positions = append(s.Positions, Position{
			TopicPartition: kafka.TopicPartition{Topic: "t", Partition: p}, Leader: 1, Offset: 1000,
			Progress: &extension.OffsetProgress{
				Offset: 1000, ChangedMs: 1000, CommitsMs: []int64{1000, 6000, 11_000, 16_000}, ResumedMs: 9e6,
				First: extension.PastOffset{AgoMs: 9e6, Offset: 1},
			},
			Ends:    []extension.PastEnd{{AgoMs: 3000, HighWatermark: 1000, LastStableOffset: 1000}},
			Waiting: extension.WaitingRecord{Offset: -1, AcknowledgedMs: -1},
		})
	}
	s.Members = []groups.GroupMember{member}
	return s
}

// record adds an event of a client at 10.0.0.1. details are names and values.
func (s *scene) record(ago int, kind events.Kind, reason events.Reason, client string, details ...any) *events.Event {
	e := &events.Event{
		Time: now.Add(-time.Duration(ago) * time.Second), Kind: kind, Reason: reason, Cause: reason.Description(),
		Group: "g", Partition: -1, Actor: events.Client(client, "10.0.0.1"), Details: map[string]string{},
	}
	for pair := range slices.Chunk(details, 2) {
		e.Details[pair[0].(string)] = fmt.Sprint(pair[1])
	}
	s.recorded = append(s.recorded, e)
	return e
}

// inPartition is like record, for an event of a partition's leader.
func (s *scene) inPartition(p, ago int, kind events.Kind, client string, details ...any) *events.Event {
	e := s.record(ago, kind, "", client, details...)
	e.Group, e.Topic, e.Partition = "", "t", int32(p)
	return e
}

func (s *scene) join(ago int, client, member string) *events.Event {
	s.record(ago, events.Rebalance, events.NewMember, client)
	return s.record(ago, events.MemberJoined, events.NewMember, client, "member", member)
}

func (s *scene) leave(ago int, client, member string, reason events.Reason) *events.Event {
	s.record(ago, events.Rebalance, events.MemberRemoved, client)
	return s.record(ago, events.MemberLeft, reason, client, "member", member, "maxPollIntervalMs", 300_000)
}

// visits lets n members follow one another, each for stay seconds. The last leaves at end.
func (s *scene) visits(n, stay, end int, client string, reason events.Reason) {
	for i := range n {
		member, left := fmt.Sprint("v", i), end+i*(stay+2)
		client := strings.ReplaceAll(client, "#", fmt.Sprint(i))
		s.join(left+stay, client, member)
		s.leave(left, client, member, reason)
	}
}

// rollingRestart replaces each of 20 members that have the same client ID and host, with cooperative rebalancing.
func (s *scene) rollingRestart(start, generation int) {
	for i := range 20 {
		s.leave(start-3*i, "app", fmt.Sprint(generation, "-", i), events.LeaveRequested)
		s.join(start-3*i-1, "app", fmt.Sprint(generation+1, "-", i))
		s.record(start-3*i-2, events.Rebalance, events.MemberRejoined, "app")
	}
}

// stuck leaves a partition at offset 5, with records that have been readable for waited seconds.
func (s *scene) stuck(partition, unchanged, waited int) *Position {
	p := &s.Positions[partition]
	p.Offset, p.Lag, p.Waiting.Offset = 5, 95, 5
	p.Progress.Offset, p.Progress.ChangedMs = 5, int64(unchanged)*1000
	p.Ends = []extension.PastEnd{
		{AgoMs: 9e6, HighWatermark: 5, LastStableOffset: 5},
		{AgoMs: int64(waited) * 1000, HighWatermark: 100, LastStableOffset: 100},
		{HighWatermark: 100, LastStableOffset: 100},
	}
	return p
}

func (s *scene) commitsAt(seconds ...int64) {
	for _, p := range s.Positions {
		p.Progress.CommitsMs = nil
		for _, ago := range seconds {
			p.Progress.CommitsMs = append(p.Progress.CommitsMs, ago*1000)
		}
	}
}

func (s *scene) usesAssign() {
	s.Members = nil
	for _, p := range s.Positions {
		p.Progress.CommitsWithoutMember = 100
	}
}

// trend gives partition 0 the high watermarks at 300, 200, 100 and 0 seconds, while 1 record per second is consumed.
func (s *scene) trend(ends ...int64) {
	p := &s.Positions[0]
	p.Progress.Earlier = []extension.PastOffset{{AgoMs: 10_000, Offset: 990}, {AgoMs: 100_000, Offset: 900}, {AgoMs: 200_000, Offset: 800}}
	p.Lag, p.LagTime, p.Waiting.Offset, p.Ends = ends[3]-1000, 4*time.Minute, 1000, nil
	for i, end := range ends {
		p.Ends = append(p.Ends, extension.PastEnd{AgoMs: int64(3-i) * 100_000, HighWatermark: end, LastStableOffset: end})
	}
}

// overtaken deletes offsets 10 to 29 of the first n partitions. Each consumer then resets to resumed, unless that is -1.
func (s *scene) overtaken(n int, cause string, resumed int) {
	for p := range n {
		s.Positions[p].LogStart = 30
		s.inPartition(p, 601, events.LogStart, "", "from", 0, "to", 30).Cause = "the leader's log start"
		s.inPartition(p, 600, events.LogStart, "", "from", 0, "to", 30, "deletedBy", cause)
		if cause == "DeleteRecords" {
			e := s.inPartition(p, 600, events.Admin, "cleanup", "below", 30)
			e.Reason, e.Details["requester"] = events.RecordsDeleted, "User:ops"
		}
		s.inPartition(p, 300, events.OutOfRange, "app", "offset", 10, "logStart", 30, "logEnd", 50)
		if resumed >= 0 {
			s.inPartition(p, 299, events.OffsetReset, "app", "from", 10, "to", resumed)
		}
	}
}

// expires removes the offset 800 of partition 0, whose first commit afterwards is at 60 seconds.
func (s *scene) expires(firstCommit int64) {
	e := s.inPartition(0, 90_000, events.OffsetRemoved, "", "offset", 800)
	e.Group, e.Reason = "g", events.OffsetExpired
	s.Positions[0].Progress.First = extension.PastOffset{AgoMs: 60_000, Offset: firstCommit}
}

func (s *scene) denies(ago int, api, resourceType, resource string) *events.Event {
	e := s.record(ago, events.Denied, events.NoAllowACL, "app", "principal", "User:ann", "operation", "DESCRIBE",
		"api", api, "resourceType", resourceType, "resource", resource)
	if resourceType == "TOPIC" {
		e.Group, e.Topic = "", resource
	}
	return e
}

type situation struct {
	stage func(*scene)
	kinds string // separated by spaces; empty if the group is healthy
	words string // separated by |
}

func checkSituations(t *testing.T, partitions int32, situations map[string]situation) {
	t.Helper()
	for name, c := range situations {
		s := newScene(partitions)
		c.stage(s)
		slices.SortStableFunc(s.recorded, func(a, b *events.Event) int { return a.Time.Compare(b.Time) })
		h := NewHistory(s.recorded, now, now.Add(-RecentTime))
		diagnosed := h.Diagnose(s.Group)
		var kinds []string
		problems := append(h.Denials(s.Group), diagnosed...)
		for _, p := range problems {
			kinds = append(kinds, p.Check)
		}
		if strings.Join(kinds, " ") != string(c.kinds) {
			t.Errorf("%s: want the problems %q, got %+v", name, c.kinds, problems)
			continue
		}
		for word := range strings.SplitSeq(c.words, "|") {
			if !strings.Contains(fmt.Sprint(problems), word) {
				t.Errorf("%s: want %q in %+v", name, word, problems)
			}
		}
		isExamined := h.Mentions(s.Group) || s.HasSuspects() || s.IsRebalancing()
		if len(diagnosed) > 0 && !isExamined {
			t.Errorf("%s: doctor would not examine the group, want a sign of trouble before its members are known", name)
		}
	}
}

func TestOnlyRepeatedOrEndlessRebalancesAreReportedWithTheirClient(t *testing.T) {
	t.Parallel()
	awaits := func(seconds int64) func(*scene) {
		return func(s *scene) {
			s.Awaited = []extension.AwaitedMember{
				{Member: "m", ClientID: "app", Host: "/10.0.0.1", Action: extension.AwaitedJoin, WaitedMs: seconds * 1000, TimeoutMs: 300_000},
			}
		}
	}
	restartsStatic := func(instances int) func(*scene) {
		return func(s *scene) {
			for i := range 20 {
				member := fmt.Sprintf("pod-%d-%036d", i%instances, i)
				s.record(3*i, events.MemberJoined, events.StaticMemberRestart, "app", "member", member)
			}
		}
	}
	resubscribes := func(s *scene) {
		for i := range 8 {
			s.record(10*i, events.Rebalance, events.SubscriptionChanged, "fickle")
		}
	}
	checkSituations(t, 2, map[string]situation{
		"one client joins and leaves": {
			func(s *scene) { s.visits(14, 5, 3, "cron", events.LeaveRequested) },
			GroupRebalancing, "28 times in 1m39s, because client cron at 10.0.0.1 keeps joining and leaving",
		},
		"it does so during a rolling restart": {func(s *scene) {
			s.rollingRestart(90, 0)
			s.visits(14, 5, 3, "cron", events.LeaveRequested)
		}, GroupRebalancing, "client cron at"},
		"its client ID has a counter": {
			func(s *scene) { s.visits(6, 5, 3, "consumer-g-#", events.LeaveRequested) },
			GroupRebalancing, "one member after another, last client consumer-g-0",
		},
		"it was stopped three minutes ago": {func(s *scene) { s.visits(14, 5, 180, "cron", events.LeaveRequested) }, "", ""},
		"a job has the group to itself": {func(s *scene) {
			s.Members = nil
			s.visits(5, 50, 3, "cron", events.LeaveRequested)
		}, "", ""},
		"a lone consumer is in a crash loop": {func(s *scene) {
			s.Members = nil
			s.visits(12, 3, 3, "app", events.LeaveRequested)
		}, GroupRebalancing, "restarted again and again"},
		"it crashes on the same record each time": {func(s *scene) {
			s.Members = nil
			s.visits(12, 3, 3, "app", events.LeaveRequested)
			s.stuck(0, 60, 60)
		}, GroupRebalancing, "crash on the record at offset 5|--topic t:0 --offset 5 --copy-to t.dead`"},
		"records have waited through a crash loop": {func(s *scene) {
			s.Members = nil
			s.visits(12, 3, 3, "app", events.LeaveRequested)
			s.stuck(0, 70, 70)
		}, GroupRebalancing, "the group is stuck at offset 5 of t-0"},
		"20 members start and are restarted three times": {func(s *scene) {
			for i := range 20 {
				s.join(280-i, "app", fmt.Sprint("0-", i))
			}
			for generation := range 3 {
				s.rollingRestart(240-80*generation, generation)
			}
		}, "", ""},
		"20 members are killed": {func(s *scene) {
			for i := range 20 {
				s.leave(60-i, "app", fmt.Sprint(i), events.SessionTimeout).Cost.StalledMs = 45_000
			}
		}, "", ""},
		"a member is replaced before each session timeout": {func(s *scene) {
			for i := range 3 {
				s.join(60+10*i, "crashy", fmt.Sprint(i))
				s.leave(7+10*i, "crashy", fmt.Sprint(i), events.SessionTimeout).Cost.StalledMs = 45_000
			}
		}, GroupRebalancing, "client crashy at 10.0.0.1 keeps exceeding its session timeout"},
		"Java polls too slowly": {
			func(s *scene) { s.visits(3, 310, 200, "slow", events.PollTimeout) }, GroupRebalancing, "max.poll.records",
		},
		"librdkafka polls too slowly": {
			func(s *scene) { s.visits(3, 303, 200, "slow", events.LeaveRequested) }, GroupRebalancing, "likely for exceeding",
		},
		"a member keeps changing its subscription": {resubscribes, GroupRebalancing, "fickle at 10.0.0.1 keeps changing"},
		"two processes have one group.instance.id": {
			restartsStatic(1), GroupRebalancing, "static member pod-0 replaced 20 times",
		},
		"a static member crashes on the record behind a transaction marker": {func(s *scene) {
			restartsStatic(1)(s)
			s.Members[0].MemberID = s.recorded[0].Details["member"] // the latest to join
			s.stuck(0, 70, 70).Waiting.Offset = 6
		}, GroupRebalancing, "stuck at offset 5 of t-0|stele group skip g --topic t:0 --offset 6 --copy-to t.dead"},
		"a static member crashes in a partly compacted batch": {func(s *scene) {
			restartsStatic(1)(s)
			s.Members[0].MemberID = s.recorded[0].Details["member"] // the latest to join
			s.stuck(0, 70, 70).Waiting.MayBeGap = true
		}, GroupRebalancing, "`stele group skip g --topic t:0 --copy-to t.dead`"},
		"20 static members are restarted": {restartsStatic(20), "", ""},
		"Kafka Connect gets new connectors": {func(s *scene) {
			resubscribes(s)
			s.Members[0].Assigned = nil
		}, "", ""},
		"a member does not rejoin":              {awaits(60), GroupRebalancing, "waited 1m for client app at 10.0.0.1 to rejoin"},
		"a rebalance waits for a killed member": {awaits(44), "", ""},
	})
}

func TestAStallNeedsWaitingRecordsAndARunningConsumer(t *testing.T) {
	t.Parallel()
	checkSituations(t, 3, map[string]situation{
		"the same offset is committed again and again": {
			func(s *scene) { s.stuck(1, 130, 120) }, GroupStalled,
			"stuck at offset 5 of t-1 for at least 2m|since 2023-11-14T22:11:10Z|client app at 10.0.0.1 (member m)",
		},
		"an idle partition has just got a record": {func(s *scene) { s.stuck(1, 9000, 4) }, "", ""},
		"only markers and aborted records are left": {
			func(s *scene) { s.stuck(1, 9000, 9000).Waiting.Offset = -1 }, "", "",
		},
		"Kafka Streams commits every 30 s": {func(s *scene) {
			s.stuck(1, 9000, 29)
			s.commitsAt(29, 59, 89, 119)
		}, "", ""},
		"commits are 3 minutes apart, with one at a rebalance": {func(s *scene) {
			s.stuck(1, 170, 170)
			s.commitsAt(170, 172, 352, 532)
		}, "", ""},
		"a consumer hangs after a restart": {func(s *scene) {
			s.stuck(1, 70, 70)
			s.commitsAt(70, 3600, 3605, 3610)
		}, GroupStalled, "committed nothing for 1m10s; its commits used to be 5s apart"},
		"the commit interval is unknown": {func(s *scene) {
			s.stuck(1, 70, 70)
			s.commitsAt(70)
		}, GroupStalled, "has committed no progress|whether it is stuck is unknown"},
		"the owner has just started": {func(s *scene) {
			s.stuck(1, 9000, 9000)
			s.join(10, "app", "m")
		}, "", ""},
		"the members no longer subscribe": {func(s *scene) {
			s.stuck(1, 9000, 9000)
			s.Members[0].Assigned = nil
		}, "", ""},
		"the offset was committed between two queries": {func(s *scene) { s.stuck(1, 99, 99).Progress.Offset = 6 }, "", ""},
		"the coordinator has just taken over": {func(s *scene) {
			s.stuck(1, 9000, 9000)
			s.CoordinatorAge = 10 * time.Second
		}, "", ""},
		"the coordinator took over a while ago": {func(s *scene) {
			s.stuck(1, 9000, 9000)
			s.CoordinatorAge = time.Minute
		}, GroupStalled, "for at least 1m|since at least"},
		"a backlog is read one partition after another": {func(s *scene) {
			s.stuck(1, 9000, 9000)
			s.stuck(2, 9000, 9000)
			s.Positions[0].Ends[0].AgoMs = 9e6
		}, "", ""},
		"the last partition of a backlog waits for its turn": {func(s *scene) {
			s.stuck(1, 9000, 9000)
			s.Positions[0].Ends[0].AgoMs = 9e6
		}, GroupStalled, "while it works through a backlog in other partitions"},
		"the application commits one too few": {func(s *scene) {
			s.stuck(1, 9000, 9000).Lag = 1
			s.stuck(2, 9000, 9000).Lag = 1
		}, GroupStalled, "the last record in 2 partitions of t, and not the one after it|plus 1"},
		"two partitions are stuck beside a healthy one": {func(s *scene) {
			s.stuck(1, 9000, 9000)
			s.stuck(2, 9000, 9000)
		}, GroupStalled, "in 2 partitions of t"},
		"a transaction is open behind a marker": {func(s *scene) {
			p := s.stuck(1, 99, 99)
			p.Waiting.Offset, p.Transaction = 6, Producer(7, "checkout")
			p.Ends[1].LastStableOffset, p.Ends[2].LastStableOffset = 6, 6
		}, GroupBlocked, `open transaction of producer "checkout"`},
		"a long transaction has just been committed": {
			func(s *scene) { s.stuck(1, 99, 99).Ends[1].LastStableOffset = 5 }, "", "",
		},
		"a read_uncommitted consumer is stuck beyond a transaction": {func(s *scene) {
			p := s.stuck(1, 99, 99)
			p.Ends[1].LastStableOffset, p.Ends[2].LastStableOffset = 2, 2
		}, GroupStalled, ""},
		"a consumer with assign() is stuck": {func(s *scene) {
			s.stuck(1, 99, 99)
			s.usesAssign()
		}, GroupStalled, "uses assign()"},
		"a consumer with assign() was stopped": {func(s *scene) {
			s.stuck(1, 99, 99)
			s.usesAssign()
			s.commitsAt(99, 100, 101, 102)
		}, "", ""},
		"a consumer with assign() and rare commits was stopped": {func(s *scene) {
			s.stuck(1, 200, 130)
			s.usesAssign()
			s.commitsAt(115, 175, 235, 295)
		}, "", ""},
		"an operator has reset a stopped group": {func(s *scene) {
			s.stuck(1, 99, 99)
			s.Members = nil
		}, "", ""},
		"a share group does not fetch": {func(s *scene) {
			s.stuck(1, 0, 99).Progress = nil
			s.Share = true
		}, GroupStalled, "no member fetches"},
		"a share group works off a backlog": {func(s *scene) {
			s.stuck(1, 0, 99).Waiting.AcknowledgedMs = 2000
			s.Share = true
		}, "", ""},
		"the lag keeps growing": {
			func(s *scene) { s.trend(900, 1200, 1500, 1800) }, GroupFallingBehind, "records per second were written there and 1.0 consumed",
		},
		"a burst is being worked off": {func(s *scene) { s.trend(700, 800, 5000, 5010) }, "", ""},
		"the lag is large but steady": {func(s *scene) { s.trend(1700, 1800, 1900, 2000) }, "", ""},
	})
}

func TestJumpsAreCountedAndExplainedByTheirCause(t *testing.T) {
	t.Parallel()
	beyondTheEnd := func(s *scene) {
		s.inPartition(0, 300, events.OutOfRange, "app", "offset", 1200, "logStart", 200, "logEnd", 940)
		s.inPartition(0, 299, events.OffsetReset, "app", "from", 1200, "to", 200)
	}
	checkSituations(t, 600, map[string]situation{
		"DeleteRecords and earliest": {
			func(s *scene) { s.overtaken(200, "DeleteRecords", 30) }, RecordsSkipped,
			"skipped 4000 records in 200 partitions of t|client cleanup at 10.0.0.1 (User:ops)|retention was not the cause",
		},
		"retention and latest": {
			func(s *scene) { s.overtaken(200, "retention.bytes", 50) }, RecordsSkipped,
			"skipped 8000 records|passed over 4000 records|raise retention.bytes of t",
		},
		"only the commit shows that the consumer moved on": {
			func(s *scene) { s.overtaken(1, "", -1) }, RecordsSkipped, "skipped 20 records|is unknown",
		},
		"the same reset happens twice": {func(s *scene) {
			s.overtaken(1, "retention.ms", 50)
			s.overtaken(1, "retention.ms", 50)
		}, RecordsSkipped, "skipped 40 records"},
		"the ledger is at its limit": {
			func(s *scene) { s.overtaken(events.MaxPerMinute, "retention.ms", 30) }, RecordsSkipped, "at least 10000",
		},
		"auto.offset.reset=none": {func(s *scene) {
			s.overtaken(1, "retention.ms", -1)
			s.Positions[0].Offset = 10
		}, RecordsExpired, "had not committed 20 records"},
		"a tool with the same client ID reads from an old offset": {func(s *scene) {
			s.overtaken(1, "retention.ms", 30)
			s.Positions[0].Progress.Earlier = []extension.PastOffset{{AgoMs: 400_000, Offset: 45}}
		}, "", ""},
		"a consumer with assign() resets": {func(s *scene) {
			s.overtaken(1, "retention.ms", 30)
			s.usesAssign()
			s.Positions[0].Progress.First.Offset = 10
		}, RecordsSkipped, ""},
		"a client without a group resets": {func(s *scene) {
			s.overtaken(1, "retention.ms", 30)
			s.usesAssign()
		}, "", ""},
		"a truncation sends a consumer to the start": {beyondTheEnd, OffsetsReset, "up to 740 records again"},
		"two resets go back over the same records": {func(s *scene) {
			beyondTheEnd(s)
			beyondTheEnd(s)
		}, OffsetsReset, "up to 740 records again|no event shows why"},
		"an unclean election precedes the reset": {func(s *scene) {
			s.inPartition(0, 310, events.UncleanElection, "", "endOffset", 900)
			beyondTheEnd(s)
		}, OffsetsReset, "an unclean election had truncated"},
		"the broker notices a damaged segment after the reset": {func(s *scene) {
			beyondTheEnd(s)
			s.inPartition(0, 280, events.Disk, "").Reason = events.SegmentDamaged
		}, OffsetsReset, "jumped back in t-0|repair the segment first"},
		"the committed offset is beyond the end of a damaged log": {func(s *scene) {
			beyondTheEnd(s)
			s.Positions[0].Offset = 1200
			s.inPartition(0, 280, events.Disk, "").Reason = events.SegmentDamaged
		}, OffsetsReset, "no event shows why"},
		"there are more resets than are examined": {func(s *scene) {
			for range maxFetchesExamined + 1 {
				s.overtaken(1, "retention.ms", 50)
			}
		}, RecordsSkipped, "skipped at least 40 records"},
		"the topic was created anew": {func(s *scene) {
			s.inPartition(-1, 310, events.Admin, "ops").Reason = events.TopicDeleted
			beyondTheEnd(s)
		}, "", ""},
		"offsets expire, and earliest applies": {func(s *scene) {
			s.expires(100)
			s.join(65, "app", "m")
		}, OffsetsReset, "went back, to read up to 800 records again|offsets.retention.minutes"},
		"offsets expire, and the direction is unknown": {func(s *scene) {
			s.expires(1000)
			s.join(65, "app", "m")
		}, OffsetsReset, "which way it moved is unknown"},
		"offsets expire, and an operator sets them": {func(s *scene) {
			s.expires(0)
			s.join(30, "app", "m")
		}, "", ""},
		"an operator rewinds the group": {func(s *scene) {
			s.inPartition(0, 30, events.CommitMovedBack, "ops", "from", 2000, "to", 0).Group = "g"
		}, "", ""},
	})
}

func TestDenialsComeWithTheirGrantUntilTheyAreResolved(t *testing.T) {
	t.Parallel()
	checkSituations(t, 1, map[string]situation{
		"the group is denied": {
			func(s *scene) { s.denies(60, "FindCoordinator", "GROUP", "g") }, GroupDenied,
			"stele acl add --allow-principal User:ann --operation read --group g",
		},
		"a member is denied its topic": {
			func(s *scene) { s.denies(60, "Fetch", "TOPIC", "t") }, GroupDenied, "--operation read --topic t",
		},
		"a DENY applies": {func(s *scene) {
			e := s.denies(60, "JoinGroup", "GROUP", "g")
			e.Reason, e.Details["acl"] = events.DenyACL, "DENY User:ann ALL on GROUP g from *"
		}, GroupDenied, "remove the DENY"},
		"an operator may not describe the group":  {func(s *scene) { s.denies(60, "DescribeGroups", "GROUP", "g") }, "", ""},
		"a producer has the member's ID and host": {func(s *scene) { s.denies(60, "Metadata", "TOPIC", "other") }, "", ""},
		"the client has joined since it was denied": {func(s *scene) {
			s.denies(60, "JoinGroup", "GROUP", "g")
			s.join(30, "app", "m")
		}, "", ""},
		"only the group has been granted since": {func(s *scene) {
			s.denies(61, "Metadata", "TOPIC", "t")
			s.denies(60, "JoinGroup", "GROUP", "g")
			s.record(30, events.Access, events.ACLCreated, "ops", "grantee", "User:ann", "resourceType", "GROUP", "resource", "g")
		}, GroupDenied, "may not read topic t"},
	})
}

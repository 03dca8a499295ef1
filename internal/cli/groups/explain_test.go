package groups

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/admin/groups"
	"github.com/stelelog/stele/internal/cli/command"
	"github.com/stelelog/stele/internal/diagnosis/rules"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/telemetry/events"
	"github.com/stelelog/stele/test/harness/transcript"
)

// A groupScene is the group billing, whose one member is 3 records behind in each of 200 partitions. Times are seconds
// before the report.
type groupScene struct {
	rules.Explanation
	recorded []*events.Event
	// complete adds what the coordinator and the leaders report about a partition, beyond regular commits.
	complete func(*rules.Position)
}

func newGroupScene() *groupScene {
	s := &groupScene{complete: func(*rules.Position) {}, Explanation: rules.Explanation{
		Group: "billing", At: time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC), State: "Stable", Protocol: "range",
		Coordinator: 1,
		Members: []groups.GroupMember{
			{MemberID: "billing-1-4f2a", ClientID: "billing-1", Host: "/10.0.0.7", Assigned: map[string][]int32{}},
		},
	}}
	for id := range int32(200) {
		s.Members[0].Assigned["orders"] = append(s.Members[0].Assigned["orders"], id)
		s.Partitions = append(s.Partitions, rules.PartitionExplanation{
			Topic: "orders", Partition: id, Leader: 1, CommittedOffset: 997, MemberID: "billing-1-4f2a",
			HighWatermark: 1000, LastStableOffset: 1000, EpochEnd: 1000, Lag: 3, StableLag: 3, OpenProducer: -1,
		})
	}
	return s
}

func (s *groupScene) record(ago int, e events.Event, details ...any) {
	e.Time, e.Details = s.At.Add(-time.Duration(ago)*time.Second), map[string]string{}
	for pair := range slices.Chunk(details, 2) {
		e.Details[pair[0].(string)] = fmt.Sprint(pair[1])
	}
	s.recorded = append(s.recorded, &e)
}

func (s *groupScene) withoutMembers() {
	s.Members, s.State, s.Protocol = nil, "Empty", ""
	for i := range s.Partitions {
		s.Partitions[i].MemberID = ""
	}
}

// overtaken deletes the offsets below 500 in 183 partitions, where the member then resets from 100 to resumed.
func (s *groupScene) overtaken(cause string, resumed int) {
	member := events.Client("billing-1", "10.0.0.7")
	for id := range int32(183) {
		s.Partitions[id].LogStart = 500
		at := func(kind events.Kind, reason events.Reason, actor, cause string) events.Event {
			return events.Event{Kind: kind, Reason: reason, Topic: "orders", Partition: id, Actor: actor, Cause: cause}
		}
		s.record(900, at(events.LogStart, events.LogStartMoved, "node 1", cause), "from", 0, "to", 500, "deletedBy", cause)
		if cause == "DeleteRecords" {
			s.record(900, at(events.Admin, events.RecordsDeleted, events.Client("cleanup", "10.0.0.9"),
				"DeleteRecords request of User:ops"), "below", 500, "requester", "User:ops")
		}
		s.record(600, at(events.OutOfRange, events.BelowLogStart, member, ""), "offset", 100, "logStart", 500, "logEnd", 900)
		s.record(599, at(events.OffsetReset, events.ResetAfterOutOfRange, member, ""), "from", 100, "to", resumed)
	}
}

func (s *groupScene) report(t *testing.T) string {
	facts := s.Facts()
	facts.CoordinatorAge = time.Hour
	for i := range facts.Positions {
		p := &facts.Positions[i]
		p.Progress = &extension.OffsetProgress{
			Offset: p.Offset, ChangedMs: 1000, CommitsMs: []int64{1000, 2000, 3000, 4000}, ResumedMs: 500_000,
		}
		s.complete(p)
	}
	slices.SortStableFunc(s.recorded, func(a, b *events.Event) int { return a.Time.Compare(b.Time) })
	collected := rules.GroupSnapshot{State: s.Explanation, Progress: facts, Events: s.recorded, Since: s.At.Add(-24 * time.Hour)}
	var out strings.Builder
	if err := showExplanation(&command.Env{Out: &out}, collected.Diagnose(), false, false); err != nil {
		t.Fatal(err)
	}
	return out.String()
}

var groupScenes = map[string]func(*groupScene){
	"healthy":                   func(*groupScene) {},
	"skipped_by_delete_records": func(s *groupScene) { s.overtaken("DeleteRecords", 900) },
	"skipped_by_retention":      func(s *groupScene) { s.overtaken("retention.ms", 500) },
	"rebalancing": func(s *groupScene) {
		for i := range 14 {
			for kind, ago := range map[events.Kind]int{events.MemberJoined: 7*i + 7, events.MemberLeft: 7*i + 2} {
				e := events.Event{
					Kind: kind, Group: "billing", Partition: -1, Actor: events.Client("report-job", "10.0.0.8"),
					Cause: events.LeaveRequested.Description(),
				}
				s.record(ago, e, "member", i)
				e.Kind = events.Rebalance
				s.record(ago, e)
			}
		}
	},
	"stuck": func(s *groupScene) {
		p := &s.Partitions[17]
		p.CommittedOffset, p.Lag, p.StableLag = 5, 995, 995
		s.complete = func(p *rules.Position) {
			if p.Partition == 17 {
				p.Progress.ChangedMs, p.Waiting.Offset = 410_000, 5
				p.Ends = []extension.PastEnd{{AgoMs: 405_000, HighWatermark: 1000, LastStableOffset: 1000}}
			}
		}
	},
	"denied": func(s *groupScene) {
		s.withoutMembers()
		s.Partitions, s.State = nil, "Dead"
		s.record(20, events.Event{
			Kind: events.Denied, Reason: events.NoAllowACL, Group: "billing", Actor: events.Client("billing-1", "10.0.0.7"),
		}, "principal", "User:ann", "operation", "DESCRIBE", "resourceType", "GROUP", "resource", "billing",
			"api", "FindCoordinator")
	},
	"assign": func(s *groupScene) {
		s.withoutMembers()
		s.complete = func(p *rules.Position) { p.Progress.CommitsWithoutMember = 100 }
	},
	"slower_than_the_writes": func(s *groupScene) {
		for i := range s.Partitions {
			p := &s.Partitions[i]
			p.CommittedOffset, p.CommittedEpoch, p.Lag, p.StableLag = 700, -1, 300, 300
		}
		s.complete = func(p *rules.Position) {
			p.Progress.Earlier = []extension.PastOffset{{AgoMs: 61_000, Offset: 400}}
			for ago := int64(70); ago >= 0; ago -= 5 {
				end := 1000 - 10*ago
				p.Ends = append(p.Ends, extension.PastEnd{AgoMs: ago * 1000, HighWatermark: end, LastStableOffset: end})
			}
			p.Waiting.Offset = 700
		}
	},
	"two_applications": func(s *groupScene) {
		all := s.Members[0].Assigned["orders"]
		s.Members[0].Assigned["orders"] = all[:100]
		s.Members = append(s.Members, groups.GroupMember{
			MemberID: "email-1-77c0", ClientID: "email-1", Host: "/10.0.0.8", Assigned: map[string][]int32{"orders": all[100:]},
		})
	},
	"blocked_by_a_transaction": func(s *groupScene) {
		for i := range s.Partitions {
			p := &s.Partitions[i]
			p.LastStableOffset, p.StableLag, p.OpenProducer, p.OpenTransactionalID = 997, 0, 7, "ledger"
		}
		s.complete = func(p *rules.Position) {
			p.Progress.ChangedMs, p.Waiting.Offset = 70_000, 997
			p.Ends = []extension.PastEnd{{AgoMs: 65_000, HighWatermark: 1000, LastStableOffset: 997}}
		}
	},
	"stopped": func(s *groupScene) { s.withoutMembers() },
	"rewound_by_an_operator": func(s *groupScene) {
		for id := range int32(200) {
			s.record(300, events.Event{
				Kind: events.CommitMovedBack, Reason: events.LowerCommit, Group: "billing", Topic: "orders", Partition: id,
				Actor: "a client that is not a member",
			}, "from", 900, "to", 0)
		}
	},
}

// After a change of the output, run this test with -update, and read the difference as an operator would.
func TestExplainOf200PartitionsMatchesItsGoldenFiles(t *testing.T) {
	t.Parallel()
	for name, stage := range groupScenes {
		s := newGroupScene()
		stage(s)
		got, path := s.report(t), filepath.Join("testdata", "explain", name+".txt")
		transcript.CompareFile(t, path, got)
		if lines := strings.Count(got, "\n"); lines > 30 {
			t.Errorf("%s: the report has %d lines, want at most 30", name, lines)
		}
	}
}

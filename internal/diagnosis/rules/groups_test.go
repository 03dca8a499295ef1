package rules

import (
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stelelog/stele/internal/admin/groups"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// The rules have their tests in group_test.go. This checks which of their findings doctor reports.
func TestOneResetIsOneFinding(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		committed, logStart int64
		groups              []string
		want                string
	}{
		"the group has not committed since":     {10, 30, []string{"a"}, "records-skipped a"},
		"two groups have the client's ID":       {40, 30, []string{"a", "b"}, "records-skipped a b"},
		"the one offset may have been a marker": {11, 11, []string{"a"}, ""},
	} {
		s := healthySnapshot()
		at, client := kafka.TopicPartition{Topic: "t"}, events.Client("app", "10.0.0.1")
		for _, group := range c.groups {
			s.Groups = append(s.Groups, groups.GroupLag{Group: group, Partitions: []groups.PartitionLag{
				{Topic: "t", CommittedOffset: c.committed, LogStart: c.logStart, HighWatermark: 40},
			}})
			s.ExaminedGroups = append(s.ExaminedGroups, &Group{
				Name: group, Positions: []Position{{TopicPartition: at, Offset: c.committed, LogStart: c.logStart}},
			})
		}
		var recorded []*events.Event
		for _, group := range c.groups {
			recorded = append(recorded, &events.Event{Time: s.Now, Kind: events.MemberJoined, Group: group, Actor: client})
		}
		start := strconv.FormatInt(c.logStart, 10)
		recorded = append(recorded, &events.Event{
			Time: s.Now, Kind: events.OutOfRange, Topic: "t", Actor: client,
			Details: map[string]string{"offset": "10", "logStart": start, "logEnd": "40"},
		}, &events.Event{
			Time: s.Now, Kind: events.OffsetReset, Topic: "t", Actor: client,
			Details: map[string]string{"from": "10", "to": start},
		})
		s.GroupEvents, s.GroupsReadAt = recorded, s.Now
		var got []string
		for _, f := range s.Diagnose().Findings {
			got = slices.Concat(got, []string{f.Check}, f.Groups)
		}
		if strings.Join(got, " ") != c.want {
			t.Errorf("%s: got the checks and groups %q, want %q", name, got, c.want)
		}
	}
}

func TestAStalledGroupIsNotBlamedForAFaultOfTheCluster(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		other  Finding
		causes bool
	}{
		"its coordinator is slow":       {Finding{Check: BrokerSlow, Nodes: []int32{1}}, true},
		"another broker is slow":        {Finding{Check: BrokerSlow, Nodes: []int32{2}}, false},
		"commits cannot be replicated":  {Finding{Check: UnderMinISR, Partitions: []kafka.TopicPartition{partitionID(kafka.GroupTopic, 0)}}, true},
		"another topic lacks a replica": {Finding{Check: UnderMinISR, Partitions: []kafka.TopicPartition{partitionID("u", 0)}}, false},
		"it keeps rebalancing":          {Finding{Check: GroupRebalancing, Groups: []string{"g"}}, true},
		"another group rebalances":      {Finding{Check: GroupRebalancing, Groups: []string{"h"}}, false},
	} {
		found := []Finding{c.other, {Check: GroupStalled, Groups: []string{"g"}, coordinator: new(int32(1))}}
		identify(found)
		new(Snapshot).findCauses(found)
		if causes := found[1].CausedBy != ""; causes != c.causes {
			t.Errorf("%s: counted as the cause: %v, want %v", name, causes, c.causes)
		}
	}
}

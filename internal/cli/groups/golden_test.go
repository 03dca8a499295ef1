package groups

import (
	"fmt"
	"testing"

	"github.com/stelelog/stele/internal/admin/groups"
	"github.com/stelelog/stele/internal/cli/command"
	"github.com/stelelog/stele/test/harness/transcript"
)

func TestOutputMatchesGoldenFiles(t *testing.T) {
	transcript.Check(t, groupCases, NewCommand)
}

func groupCases() []transcript.Case {
	group := groups.Group{Group: "billing", State: "Stable", Protocol: "range", Coordinator: 2}
	group.Members = transcript.Each(2, func(i int32) groups.GroupMember {
		return groups.GroupMember{
			MemberID: fmt.Sprint("biller-", i), ClientID: "biller", Host: "/10.0.0.17",
			Assigned: map[string][]int32{"big": transcript.Each(100, func(p int32) int32 { return 100*i + p })},
		}
	})
	group.Offsets = transcript.Each(200, func(i int32) groups.GroupOffset {
		o := groups.GroupOffset{Topic: "big", Partition: i, HighWatermark: 1500, MemberID: fmt.Sprint("biller-", i/100)}
		o.Lag = int64(i % 4)
		if i == 117 {
			o.Lag = 1495
		}
		o.CommittedOffset = o.HighWatermark - o.Lag
		if i >= 198 {
			o.HighWatermark, o.Lag = -1, -1
		}
		return o
	})
	changes := transcript.Each(200, func(i int32) groups.OffsetChange {
		return groups.OffsetChange{Topic: "big", Partition: i, From: 900 + 50*int64(i%4), To: 1000}
	})
	return []transcript.Case{
		transcript.Of("group describe billing", "200 partitions; one is far behind, and two have no leader",
			func(e *command.Env) error { return showGroup(e, group) }),
		transcript.Of("group reset-offsets billing --topic big --to 1000", "200 partitions",
			func(e *command.Env) error { return showReset(e, "billing", changes, false) }),
	}
}

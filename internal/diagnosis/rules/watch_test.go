package rules

import (
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin/groups"
	"github.com/stelelog/stele/internal/protocol/extension"
)

func TestOmittedGroupsKeepOnlyTheirOwnIncidentsOpen(t *testing.T) {
	s := &Snapshot{Quorum: &kmsg.DescribeQuorumResponseTopicPartition{}, Groups: []groups.GroupLag{{Group: "listed"}}}
	for _, test := range []struct {
		unchecked string
		earlier   extension.IncidentFinding
		want      bool
	}{
		{OmittedGroups, extension.IncidentFinding{Check: MirrorFailed}, true},
		{OmittedGroups, extension.IncidentFinding{Check: GroupStalled, Groups: []string{"listed"}}, true},
		{OmittedGroups, extension.IncidentFinding{Check: GroupStalled, Groups: []string{"omitted"}}, false},
		{"mirrors", extension.IncidentFinding{Check: MirrorFailed}, false},
	} {
		report := Report{Unchecked: []Unchecked{{Subject: test.unchecked}}}
		if got := s.WouldShow(report, test.earlier); got != test.want {
			t.Errorf("with %s unchecked, WouldShow(%+v) is %v, want %v", test.unchecked, test.earlier, got, test.want)
		}
	}
}

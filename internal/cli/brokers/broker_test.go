package brokers

import (
	"strings"
	"testing"

	"github.com/stelelog/stele/internal/admin/brokers"
	"github.com/stelelog/stele/internal/cli/command"
	"github.com/stelelog/stele/test/harness/transcript"
)

func TestQuorumChangeWarnsOnlyIfNoVoterMayFail(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		before, after int32
		warns         bool
	}{{3, 2, true}, {3, 1, true}, {1, 2, true}, {5, 3, false}, {1, 3, false}, {2, 2, false}} {
		var out strings.Builder
		ids := func(n int32) []int32 { return transcript.Each(n, func(i int32) int32 { return i }) }
		printQuorumChange(&command.Env{Out: &out}, brokers.Resized{VotersBefore: ids(c.before), Voters: ids(c.after)},
			"has")
		if strings.Contains(out.String(), "warning") != c.warns {
			t.Errorf("from %d to %d voters: want a warning to be %v, got %q", c.before, c.after, c.warns, &out)
		}
	}
}

func TestQuorumChangeDoesNotAskForSettingsThatTheNodesHave(t *testing.T) {
	t.Parallel()
	var out strings.Builder
	result := brokers.Resized{VotersBefore: []int32{1}, Voters: []int32{1, 2, 3}, VotersAreConfigured: true}
	printQuorumChange(&command.Env{Out: &out}, result, "has")
	if strings.Contains(out.String(), "should list") {
		t.Errorf("got %q, want no advice about settings", &out)
	}
}

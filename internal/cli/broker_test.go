package cli

import (
	"strings"
	"testing"

	"github.com/stelelog/stele/internal/admin/brokers"
)

func TestTheOnlyBrokerNeedsForceForMaintenanceAndCannotBeRemoved(t *testing.T) {
	t.Parallel()
	n, err := startFor(t.Context(), t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	defer n.Stop()
	for _, step := range []struct {
		line   string
		status int
		words  string
	}{
		{"topic create orders", 0, ""},
		{"broker maintenance one", 2, "is a number"},
		{"broker maintenance 9 --wait 1h", 1, "broker 9 is not registered"},
		{"broker maintenance 1", 1, "1 partition of orders would have no leader"},
		{"broker maintenance 1 --force --dry-run", 0, "nothing was changed"},
		{"broker resume 1", 0, "was already in service"},
		{"broker maintenance 1 --force", 0, "It still leads 1 partition"},
		{"broker list", 0, "maintenance"},
		{"broker resume 1", 0, "is in service again"},
		{"events --kind admin --output json", 0, `"reason":"maintenance-started"`},
		{"events --kind admin", 0, "broker returned to service"},
		{"broker remove --yes 1", 1, "nothing was changed"},
		{"broker remove --yes 9", 1, "broker 9 is not registered"},
		{"broker remove --yes 9 --if-exists", 0, "Broker 9 is not registered."},
		{"broker add 1", 0, "Broker 1 is in the cluster."},
		{"broker add 9 --wait 1ms", 1, "broker 9 has not registered"},
		{"balancer pause", 0, "The balancer is paused"},
		{"balancer resume", 0, "The balancer is on."},
		{"balancer enable --continuous", 0, "evens out traffic"},
		{"balancer disable", 0, "The balancer is off"},
		{"balancer status --wait 1m", 0, "stele balancer enable"},
		{"balancer adopt", 2, "name topics, or pass --all"},
		{"balancer adopt odrers", 1, "odrers"},
		{"balancer adopt orders", 0, "nothing was changed"},
	} {
		r := runAt(n.Addr("PLAINTEXT").String(), "", strings.Fields(step.line)...)
		if r.status != step.status || !strings.Contains(r.out+r.err, step.words) {
			t.Errorf("stele %s: want status %d and %q, got %+v", step.line, step.status, step.words, r)
		}
	}
}

func TestQuorumChangeWarnsOnlyIfNoVoterMayFail(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		before, after int32
		warns         bool
	}{{3, 2, true}, {3, 1, true}, {1, 2, true}, {5, 3, false}, {1, 3, false}, {2, 2, false}} {
		var out strings.Builder
		ids := func(n int32) []int32 { return each(n, func(i int32) int32 { return i }) }
		(&env{out: &out}).printQuorumChange(brokers.Resized{VotersBefore: ids(c.before), Voters: ids(c.after)}, "has")
		if strings.Contains(out.String(), "warning") != c.warns {
			t.Errorf("from %d to %d voters: want a warning to be %v, got %q", c.before, c.after, c.warns, &out)
		}
	}
}

func TestQuorumChangeDoesNotAskForSettingsThatTheNodesHave(t *testing.T) {
	t.Parallel()
	var out strings.Builder
	result := brokers.Resized{VotersBefore: []int32{1}, Voters: []int32{1, 2, 3}, VotersAreConfigured: true}
	(&env{out: &out}).printQuorumChange(result, "has")
	if strings.Contains(out.String(), "should list") {
		t.Errorf("got %q, want no advice about settings", &out)
	}
}

package cli

import (
	"strings"
	"testing"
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

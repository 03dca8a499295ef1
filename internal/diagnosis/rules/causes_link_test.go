package rules

import (
	"testing"

	"github.com/stelelog/stele/internal/protocol/extension"
)

func TestAnUnreachableBrokerExplainsLaggingReplicasOnlyIfTheirFetchesFailToo(t *testing.T) {
	t.Parallel()
	for overdueMs, want := range map[int64]string{0: "", 60_000: "unreachable"} {
		s := healthySnapshot()
		s.broker(3).Status.Links = []extension.Link{{Leader: 2, OverdueMs: overdueMs}}
		found := []Finding{
			{ID: "lagging", Check: UnderReplicated, Nodes: []int32{2, 3}},
			// Once the controller has demoted broker 2, the others are in sync with a new leader.
			{ID: "demoted", Check: UnderMinISR, Nodes: []int32{2}},
			{ID: "unreachable", Check: AddressUnreachable, Nodes: []int32{2}},
		}
		s.findCauses(found)
		for _, f := range found[:2] {
			if f.CausedBy != want {
				t.Errorf("with a fetch overdue by %d ms, the cause of %s is %q, want %q", overdueMs, f.ID, f.CausedBy, want)
			}
		}
	}
}

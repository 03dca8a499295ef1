package mirror

import (
	"slices"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/protocol/extension"
)

func TestAForcedPromotionWaitsOnlyForRunningBrokersThatHaveNotHeardOfIt(t *testing.T) {
	t.Parallel()
	probes := []admin.Probe{
		{Broker: admin.Broker{Broker: 1}, Status: &extension.NodeStatus{MetadataLagMs: 400}},
		{Broker: admin.Broker{Broker: 2, Fenced: true}, Failure: &admin.ContactFailure{Kind: admin.ConnectionRefused}},
		{Broker: admin.Broker{Broker: 3, Fenced: true}, Status: &extension.NodeStatus{MetadataLagMs: 10_000}},
		{Broker: admin.Broker{Broker: 4}, Status: &extension.NodeStatus{MetadataLagMs: 1500}},
	}
	if got := withMetadataOlderThan(time.Second, probes); !slices.Equal(got, []int32{3, 4}) {
		t.Errorf("got the brokers %v, want 3 and 4", got)
	}
}

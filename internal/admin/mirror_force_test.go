package admin

import (
	"slices"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/protocol/extension"
)

func TestAForcedPromotionWaitsOnlyForRunningBrokersThatHaveNotHeardOfIt(t *testing.T) {
	t.Parallel()
	probes := []Probe{
		{Broker: Broker{Broker: 1}, Status: &extension.NodeStatus{MetadataLagMs: 400}},
		{Broker: Broker{Broker: 2, Fenced: true}, Failure: &ContactFailure{Kind: ConnectionRefused}},
		{Broker: Broker{Broker: 3, Fenced: true}, Status: &extension.NodeStatus{MetadataLagMs: 10_000}},
		{Broker: Broker{Broker: 4}, Status: &extension.NodeStatus{MetadataLagMs: 1500}},
	}
	if got := withMetadataOlderThan(time.Second, probes); !slices.Equal(got, []int32{3, 4}) {
		t.Errorf("got the brokers %v, want 3 and 4", got)
	}
}

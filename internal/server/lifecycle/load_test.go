package lifecycle

import (
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/protocol/extension"
)

func TestALoadSampleIsSentInBoundedParts(t *testing.T) {
	t.Parallel()
	for replicas, wantParts := range map[int]int32{0: 1, extension.MaxReplicaLoads: 1, 2*extension.MaxReplicaLoads + 1: 3} {
		received := 0
		for i, part := range splitLoad(extension.LoadReport{Replicas: make([]extension.ReplicaLoad, replicas)}) {
			req := kmsg.NewPtrBrokerHeartbeatRequest()
			extension.TagHeartbeat.SetStruct(&req.UnknownTags, &extension.HeartbeatReport{Load: part})
			report, _, err := extension.HeartbeatReportOf(req)
			got := report.Load
			if err != nil || got.Part != int32(i) || got.Parts != wantParts {
				t.Fatalf("%d replicas: error %v, or not part %d of %d", replicas, err, i, wantParts)
			}
			received += len(got.Replicas)
		}
		if received != replicas {
			t.Errorf("the parts have %d replicas, want %d", received, replicas)
		}
	}
}

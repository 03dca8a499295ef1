package console

import (
	"fmt"
	"math"
	"strings"
	"testing"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/groups"
	"github.com/stelelog/stele/internal/admin/topics"
	"github.com/stelelog/stele/internal/protocol/extension"
)

func TestTimelineShowsShortEpochsTiersAndDivergedGroups(t *testing.T) {
	const end = math.MaxInt64 / 2
	f := partitionFacts{
		PartitionState: admin.PartitionState{Leader: 1, LeaderEpoch: 2, Replicas: []int32{1, 2}, ISR: []int32{1}},
		Epochs: []topics.LeaderEpoch{
			{Epoch: 0, EndOffset: 10}, {Epoch: 1, StartOffset: 10, EndOffset: 11},
			{Epoch: 2, StartOffset: 11, EndOffset: end},
		},
		HighWatermark: end, ReplicaEnds: []int64{end, end - 5},
		Commits: []groups.GroupCommit{{Group: "diverged", Offset: 12, LeaderEpoch: 0}, {Group: "ok", Offset: 10}},
		Tier:    &extension.TierPartition{Tiered: true, RemoteEnd: 11, LocalStart: 10, HighWatermark: end},
	}
	drawn := drawTimeline(f)
	for _, b := range drawn.Blocks {
		if b.Width < 50 || b.X+b.Width > plotRight {
			t.Errorf("%s is at %d and has width %d", b.Title, b.X, b.Width)
		}
	}
	var lanes string
	for _, s := range drawn.Sections {
		for _, l := range s.Lanes {
			lanes += fmt.Sprintf("%s: %s\n", l.Name, l.State)
		}
	}
	for _, want := range []string{
		"remote tier: from 0", "local disk: from 10", "broker 2: 5 behind", "diverged: read truncated", "ok: lag",
	} {
		if !strings.Contains(lanes, want) {
			t.Errorf("no %q in:\n%s", want, lanes)
		}
	}

	f.LogStart, f.HighWatermark, f.ReplicaEnds = -1, -1, []int64{-1, 5}
	f.Epochs = []topics.LeaderEpoch{{Epoch: 2, StartOffset: -1, EndOffset: -1}}
	if b := drawTimeline(f).Blocks; len(b) != 1 || !strings.Contains(b[0].Label, "unknown") {
		t.Errorf("with an unresponsive leader, the epochs are %+v", b)
	}
}

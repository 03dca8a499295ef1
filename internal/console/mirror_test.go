package console

import (
	"strings"
	"testing"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/groups"
	"github.com/stelelog/stele/internal/admin/mirror"
	"github.com/stelelog/stele/internal/admin/topics"
	"github.com/stelelog/stele/internal/protocol/extension"
)

func TestTheTimelineShowsTheSourceOfAMirrorAndItsPromotion(t *testing.T) {
	mirrored := &mirror.PartitionMirror{Link: "dr", State: extension.MirrorFollowing, SourceEnd: 120, LagRecords: 20, LagMs: 3000}
	f := partitionFacts{
		PartitionState: admin.PartitionState{Leader: 1, LeaderEpoch: 100_005, Replicas: []int32{1}, ISR: []int32{1}},
		Epochs:         []topics.LeaderEpoch{{Epoch: 4, EndOffset: 100}, {Epoch: 100_005, StartOffset: -1, EndOffset: -1}},
		HighWatermark:  100, ReplicaEnds: []int64{100}, Mirror: mirrored,
		Commits: []groups.GroupCommit{{Group: "billing", Offset: 110, LeaderEpoch: 4}},
	}
	expect := func(when string, wanted ...string) {
		t.Helper()
		var page strings.Builder
		for name, view := range map[string]any{"mirror": mirrored, "timeline": drawTimeline(f)} {
			if err := templates().ExecuteTemplate(&page, name, view); err != nil {
				t.Fatalf("%s: %v, want no error", when, err)
			}
		}
		for _, want := range wanted {
			if !strings.Contains(page.String(), want) {
				t.Errorf("%s, want %q in:\n%s", when, want, &page)
			}
		}
	}
	expect("while it follows", "read-only mirror", "lag 20, 3s", "ahead of the mirror")
	mirrored.LagRecords = -1
	expect("without its source", "Its lag is unknown", "lag unknown")
	mirrored.Promotion = &mirror.PartitionPromotion{Forced: true, LeaderEpoch: 100_005, End: 100}
	expect("after the promotion", "flag promoted", "20 records of the source not mirrored (100 to 119)")
	f.Epochs[1], f.HighWatermark = topics.LeaderEpoch{Epoch: 100_005, StartOffset: 100, EndOffset: 150}, 150
	expect("after new writes", "flag promoted", "read truncated records")
}

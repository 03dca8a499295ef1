package mirror

import (
	"strings"
	"testing"

	"github.com/stelelog/stele/internal/admin/mirror"
)

func TestFollowSaysHowMuchItWouldDiscardBeforeItAsks(t *testing.T) {
	t.Parallel()
	got := describeFollowing(mirror.Followed{Reversed: []mirror.ReversedTopic{{Topic: "intact"}, {Topic: "orders", Discarded: []mirror.UnmirroredRange{
		{Topic: "orders", From: 60, To: 100}, {Topic: "orders", Partition: 1, From: 0, To: 2},
	}}}})[0]
	for _, want := range []string{"2 topics", "42 offsets"} {
		if !strings.Contains(got, want) {
			t.Errorf("the preview is %q, want %q in it", got, want)
		}
	}
}

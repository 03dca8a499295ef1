package tier

import (
	"testing"
	"time"
)

func TestManifestsOfLaterLeadersAreKeptWhateverTheirClocksSay(t *testing.T) {
	t.Parallel()
	source := savedManifest{name: "by a clock that is ahead", leaderEpoch: 10, replacedAt: 130}
	h := partitionHistory{saved: []savedManifest{
		{name: "before a rollback", leaderEpoch: 50, replacedAt: 10},
		{name: "earlier", leaderEpoch: 8, replacedAt: 73},
		{name: "later", leaderEpoch: 14, replacedAt: 103},
		source,
	}}
	if got := h.earliestFrom(source, 14, time.UnixMilli(200)); got != 103 {
		t.Errorf("manifests are kept from the time %d, want 103", got)
	}
}

func TestManifestsOfALeaderWhoseClockWasSetBackAreKept(t *testing.T) {
	t.Parallel()
	source := savedManifest{name: "before the correction", leaderEpoch: 10, replacedAt: 130}
	h := partitionHistory{saved: []savedManifest{{name: "after the correction", leaderEpoch: 10, replacedAt: 70}, source}}
	if got := h.earliestFrom(source, 10, time.UnixMilli(80)); got != 70 {
		t.Errorf("manifests are kept from the time %d, want 70", got)
	}
}

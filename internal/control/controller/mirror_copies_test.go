package controller

import (
	"testing"

	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
)

func TestAMirrorIsCompactedOnlyWithSettingsThatTheSourceHasKeptForADay(t *testing.T) {
	k := newMirrorCluster(t)
	expect := func(when string, news extension.MirrorSourceNews, wantHeld bool) {
		t.Helper()
		k.sourceShows(news)
		if got := k.state().HoldsCompaction(); got != wantHeld {
			t.Errorf("%s: compaction is held: %v, want %v", when, got, wantHeld)
		}
	}
	set := func(name, value string) extension.MirrorSourceNews {
		return extension.MirrorSourceNews{Settings: map[string]*string{name: &value}}
	}
	confirmed := extension.MirrorSourceNews{CompactionConfirmed: true}
	expect("after the mistake", set("cleanup.policy", "compact"), true)
	expect("after its correction", set("cleanup.policy", "delete"), false)
	expect("after the next change", set("cleanup.policy", "compact"), true)
	expect("on the same day", confirmed, true)
	k.now = k.now.Add(metadata.MirrorCompactionHold)
	expect("on the next day", confirmed, false)
	expect("with a longer lag", set("min.compaction.lag.ms", "5000"), false)
	expect("with a shorter lag", set("min.compaction.lag.ms", "50"), true)
}

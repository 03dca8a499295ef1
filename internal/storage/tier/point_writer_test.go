package tier

import (
	"fmt"
	"maps"
	"slices"
	"testing"

	"github.com/stelelog/stele/internal/storage/log"
)

func TestPointExpiresUnlessSomethingNeedsIt(t *testing.T) {
	const now = 1000
	for name, c := range map[string]struct {
		// change gets the complete points a, b and c, of the times 100, 200 and 300.
		change func([]PointInfo, *pointRetention)
		want   string
	}{
		"the latest stays":          {func([]PointInfo, *pointRetention) {}, "[a b]"},
		"within the retention":      {func(_ []PointInfo, r *pointRetention) { r.backupMs = 700 }, "[a]"},
		"the cluster was stopped":   {func(p []PointInfo, r *pointRetention) { p[2].Time, r.backupMs = now, 50 }, "[a]"},
		"points were incomplete":    {func(p []PointInfo, _ *pointRetention) { p[1].Complete, p[2].Time = false, now }, "[]"},
		"the latest complete point": {func(p []PointInfo, _ *pointRetention) { p[2].Complete = false }, "[a]"},
		"a restore reads the point": {func(_ []PointInfo, r *pointRetention) { r.inUse = map[string]bool{"a": true} }, "[b]"},
		"retention is paused":       {func(_ []PointInfo, r *pointRetention) { r.pausedUntil = now + 1 }, "[]"},
		"backup was off":            {func(p []PointInfo, r *pointRetention) { p[0].WithoutBackup, r.backupMs = true, 900 }, "[a]"},
	} {
		var points []PointInfo
		for i, id := range []string{"a", "b", "c"} {
			at := int64(i+1) * 100
			points = append(points, PointInfo{ID: id, Time: at, UnchangedUntil: at, Complete: true})
		}
		var retention pointRetention
		c.change(points, &retention)
		if got := fmt.Sprint(slices.Sorted(maps.Keys(unwantedPoints(points, retention, now)))); got != c.want {
			t.Errorf("%s: the points %s expire, want %s", name, got, c.want)
		}
	}
}

func TestThinningKeepsRecentAndNamedPointsAndLeavesNoTimeUncovered(t *testing.T) {
	const count = 2 * maxPoints
	var points []PointInfo
	for at := range int64(count) {
		points = append(points, PointInfo{ID: pointID(0, at), Time: at, UnchangedUntil: at, IntervalMs: 1, Complete: true})
	}
	points[1].Name = "named"
	kept := withoutPoints(points, unwantedPoints(points, pointRetention{backupMs: count}, count))
	if len(kept) != maxPoints || kept[0].Time != 0 || kept[1].Name != "named" || kept[maxPoints-500].Time != count-500 {
		t.Fatalf("%d points are left, want %d with the oldest, the named one and the last 500", len(kept), maxPoints)
	}
	for i, next := range kept[1:] {
		if gap := next.Time - kept[i].Time; gap > 8 || gap != kept[i].IntervalMs {
			t.Fatalf("%+v is followed by a gap of %d, want a small gap that its interval covers", kept[i], gap)
		}
	}
}

func TestNewLeaderOfAMirrorIsCapturedOnlyOnceItsRecordsAreCommitted(t *testing.T) {
	role := Role{Duty: Leading, Mirror: true, MirrorStart: 10}
	if settled(role, &log.View{HighWatermark: 9}) || !settled(role, &log.View{HighWatermark: 10}) {
		t.Error("want a leader that took over at offset 10 to be settled from the high watermark 10 on")
	}
}

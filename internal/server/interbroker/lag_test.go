package interbroker

import (
	"testing"
	"time"

	"github.com/stelelog/stele/internal/coordinator/group"
	"github.com/stelelog/stele/internal/protocol/extension"
)

func TestTheDelayOfAStuckGroupGrowsWhileItsLeaderIsDown(t *testing.T) {
	t.Parallel()
	var lags Lags
	now := time.Unix(1000, 0)
	for _, step := range []struct {
		what   string
		offset int64
		lag    extension.Lag
		want   time.Duration
	}{
		{"behind", 5, extension.Lag{Records: 9, Delay: time.Minute}, time.Minute},
		{"its leader is down", 5, extension.Lag{LogStart: -1, Records: -1, Delay: -1}, 2 * time.Minute},
		{"it moves on", 9, extension.Lag{Records: 5, Delay: time.Second}, time.Second},
		{"it catches up", 14, extension.Lag{}, 0},
	} {
		now = now.Add(time.Minute)
		positions := []group.Position{{Group: "g", LagPosition: extension.LagPosition{Offset: step.offset}}}
		lags = sumLags(positions, lags, now, func(group.Position) extension.Lag { return step.lag })
		if got := lags.Topics[0].Age(now); got != step.want {
			t.Errorf("%s: the delay is %v, want %v", step.what, got, step.want)
		}
	}
}

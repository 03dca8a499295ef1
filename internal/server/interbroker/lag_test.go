package interbroker

import (
	"testing"

	"github.com/stelelog/stele/internal/coordinator/group"
	"github.com/stelelog/stele/internal/protocol/extension"
)

func TestStuckGroupKeepsItsOldestTimestamp(t *testing.T) {
	t.Parallel()
	var lags Lags
	for _, step := range []struct {
		what   string
		offset int64
		lag    extension.Lag
		oldest int64 // 0 for none
	}{
		{"behind", 5, extension.Lag{Records: 9, Timestamp: 1000, Exact: true}, 1000},
		{"its leader is down", 5, extension.Lag{LogStart: -1, Records: -1, Timestamp: -1}, 1000},
		{"its record was deleted", 5, extension.Lag{LogStart: 8, Records: 6, Timestamp: 2000}, 1000},
		{"it moves on", 9, extension.Lag{LogStart: 8, Records: 5, Timestamp: 3000, Exact: true}, 3000},
		{"it catches up", 14, extension.Lag{LogStart: 8, Timestamp: -1}, 0},
	} {
		lags = sumLags([]group.Commit{{Group: "g", Offset: step.offset}}, lags,
			func(group.Commit) extension.Lag { return step.lag })
		if got := max(0, lags.Topics[0].Oldest.UnixMilli()); got != step.oldest {
			t.Errorf("%s: oldest timestamp %d, want %d", step.what, got, step.oldest)
		}
	}
}

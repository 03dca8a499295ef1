package cli

import (
	"testing"

	"github.com/stelelog/stele/internal/admin/brokers"
	"github.com/stelelog/stele/internal/diagnosis/rules"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// The verdict of "cluster describe" must agree with doctor, which ignores a short burst of another process.
func TestAVerdictNamesAFillingVolumeOnlyIfItsLogsGrowOrTheGrowthLasts(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		otherBytesPerSec, observedSeconds int64
		isNamed                           bool
	}{
		"topics grow for half a minute":            {0, 30, true},
		"another process writes for half a minute": {3_500_000, 30, false},
		"another process writes for ten minutes":   {3_500_000, 600, true},
	} {
		space := &extension.DiskSpace{
			Level: "filling", BytesPerSec: 3_500_000, OtherBytesPerSec: c.otherBytesPerSec, ObservedSeconds: c.observedSeconds,
		}
		problems := rules.Summaries(rules.CountDiskProblems([]brokers.LogDir{{State: "online", DiskSpace: space}}))
		if isNamed := len(problems) > 0; isNamed != c.isNamed {
			t.Errorf("%s: the verdict has the problems %q; expected a problem: %t", name, problems, c.isNamed)
		}
	}
}

package log

import (
	"testing"
	"time"
)

func TestRestorePointsDelayCompactionButLinksOnlyForALimitedTime(t *testing.T) {
	t.Parallel()
	ofLinks := CompactionLimits{OwnPoint: NoLimit, Links: 1}
	for name, c := range map[string]struct {
		limits CompactionLimits
		config Config
		after  time.Duration
		want   int64
	}{
		"no limit":                  {CompactionLimits{NoLimit, NoLimit}, Config{}, 0, 3},
		"the mirror's own point":    {CompactionLimits{OwnPoint: 2, Links: NoLimit}, Config{}, 2 * MaxWaitForLinks, 2},
		"a link that lags":          {ofLinks, Config{}, MaxWaitForLinks - time.Second, 1},
		"a link that lags too long": {ofLinks, Config{}, MaxWaitForLinks, 3},
		"a deadline for compaction": {ofLinks, Config{MaxCompactionLagMs: 1000}, time.Second, 3},
	} {
		c.config.SegmentBytes = 300
		x := newTester(t, compact(c.config)).open()
		for range 4 {
			x.append(exactlyKeyed(200, ts0, "a"))
		}
		x.log.SetCompactionLimits(func() CompactionLimits { return c.limits })
		if d, _, err := x.log.Dirtiness(x.now.Add(c.after)); err != nil || d.Uncleanable != c.want {
			t.Errorf("%s: the log may be compacted up to offset %d (%v), want %d", name, d.Uncleanable, err, c.want)
		}
	}
}

package diskspace

import (
	"math"
	"testing"
	"time"

	"pgregory.net/rapid"
)

// Default limits are 1% and 5% of the volume, capped on large volumes. Explicit limits are used as given.
func TestDefaultLimitsScaleWithTheVolume(t *testing.T) {
	t.Parallel()
	const mib, tib = 1 << 20, 1 << 40
	for _, c := range []struct {
		given         Limits
		total         int64
		soft, reserve int64
	}{
		{Limits{-1, -1}, 64 * mib, 64 * mib / 20, 64 * mib / 100},
		{Limits{-1, -1}, 10 * tib, 2 << 30, 256 * mib},
		{Limits{0, 0}, 64 * mib, 0, 0},
		{Limits{0, -1}, 64 * mib, 0, 64 * mib / 100},
		{Limits{-1, 8 * mib}, 64 * mib, 8 * mib, 8 * mib},
		{Limits{100, 7}, 64 * mib, 100, 7},
		{Limits{-1, -1}, 0, 0, 0},
	} {
		if got := c.given.resolve(c.total); got.Soft != c.soft || got.Reserve != c.reserve {
			t.Errorf("%+v on %d: %+v, want soft %d, reserve %d", c.given, c.total, got, c.soft, c.reserve)
		}
	}
}

// A filling volume passes through the warning, soft limit and reserve levels with the
// expected forecast, and leaves each with hysteresis when space is freed.
func TestFillingVolumePassesThroughEachLevel(t *testing.T) {
	t.Parallel()
	type step struct {
		seconds int // time since the previous step
		free    int64
		level   Level
		left    time.Duration // -1: not known
	}
	const unknown = -1
	limits := Limits{Soft: 1000, Reserve: 400}
	for name, steps := range map[string][]step{
		"constant": {{0, 5000, Plenty, unknown}, {60, 5000, Plenty, unknown}, {600, 5000, Plenty, unknown}},
		"a burst is not believed before it has lasted": {{0, 1e6, Plenty, unknown}, {5, 1e6 - 500, Plenty, unknown},
			{5, 1e6 - 1000, Plenty, unknown}}, // full in 9986 s, beyond the reach of a 10 s window
		"filling": {{0, 9000, Plenty, unknown}, {10, 8700, Plenty, unknown}, {10, 8400, Filling, 266666666666},
			{10, 8400, Filling, 400 * time.Second}},
		"one large file is not a trend": {{0, 9000, Plenty, unknown}, {10, 8990, Plenty, unknown},
			{10, 5000, Plenty, unknown}, {10, 4990, Plenty, unknown}},
		"intermittent writes do not toggle the warning": {{0, 9000, Plenty, unknown}, {10, 8700, Plenty, unknown},
			{10, 8400, Filling, 266666666666}, {10, 9000, Filling, unknown}, {10, 8400, Filling, unknown},
			{10, 9000, Filling, unknown}, {600, 9000, Plenty, unknown}},
		"freeing much space ends the warning": {{0, 9000, Plenty, unknown}, {10, 8700, Plenty, unknown},
			{10, 8400, Filling, 266666666666}, {10, 20000, Plenty, unknown}},
		"slowly": {{0, 1e6, Plenty, unknown}, {600, 1e6 - 600, Plenty, unknown}}, // 11 days
		"to the end and back": {{0, 9000, Plenty, unknown}, {1, 1001, Plenty, unknown}, {1, 1000, SoftLimit, unknown},
			{1, 401, SoftLimit, unknown}, {1, 400, Reserve, unknown}, {1, 0, Reserve, unknown},
			{1, 500, Reserve, unknown},
			{1, 501, SoftLimit, unknown}, {1, 1100, SoftLimit, unknown}, {1, 1101, Plenty, unknown}},
		"all at once": {{0, 9000, Plenty, unknown}, {1, 10, Reserve, unknown}, {1, 9000, Plenty, unknown}},
	} {
		var l policy
		now := time.UnixMilli(1_700_000_000_000)
		level := Plenty
		for i, s := range steps {
			now = now.Add(time.Duration(s.seconds) * time.Second)
			changed := l.observe(now, limits, 1<<40, s.free)
			left, ok := l.timeLeft()
			if !ok {
				left = unknown
			}
			if l.level != s.level || (left.Round(time.Millisecond) != s.left.Round(time.Millisecond) &&
				s.left != unknown) || ok != (s.left != unknown) {
				t.Errorf("%s, step %d: %v, %v left, want %v, %v", name, i, l.level, left, s.level, s.left)
			}
			if changed != (level != l.level) {
				t.Errorf("%s, step %d: changed %v from %v to %v", name, i, changed, level, l.level)
			}
			level = l.level
		}
	}
}

// Zero limits never raise the level, and old samples leave the forecast window.
func TestPolicyDropsOldSamples(t *testing.T) {
	t.Parallel()
	var l policy
	now := time.UnixMilli(1_700_000_000_000)
	free := int64(1 << 40)
	for range 3 * forecastSteps {
		free -= 1 << 30
		now = now.Add(forecastStep)
		l.observe(now, Limits{}, 1<<41, free)
	}
	if len(l.past) != forecastSteps || l.level != Filling {
		t.Errorf("%d samples, %v", len(l.past), l.level)
	}
	for range 2*forecastSteps + 1 {
		now = now.Add(forecastStep)
		l.observe(now, Limits{}, 1<<41, free)
	}
	if fillRate, ok := l.fillRate(); !ok || fillRate != 0 || l.level != Plenty {
		t.Errorf("after it stopped: %v %v %v", fillRate, ok, l.level)
	}
}

// The throttled rate decays near the reserve. No delay exceeds maxThrottle, and writers stay within the rate unless a
// delay is capped.
func TestPacerHoldsTheRate(t *testing.T) {
	t.Parallel()
	l := policy{limits: Limits{Soft: 1 << 30, Reserve: 1 << 28}, level: SoftLimit}
	last := math.Inf(1)
	for free := int64(1 << 30); free > 0; free /= 2 {
		rate, ok := l.rate(free)
		if !ok || rate > last || rate < minRate {
			t.Errorf("%d free: %v, %v", free, rate, ok)
		}
		last = rate
	}
	l.level = Filling
	if func() bool { _, ok := l.rate(1); return ok }() {
		t.Error("slowed above the soft limit")
	}
	rapid.Check(t, func(t *rapid.T) {
		rate := rapid.Float64Range(minRate, 1e9).Draw(t, "rate")
		var p pacer
		now, start, total := time.UnixMilli(1_700_000_000_000), time.UnixMilli(1_700_000_000_000), float64(0)
		for range 100 {
			n := rapid.Int64Range(1, int64(3*rate)).Draw(t, "bytes")
			wait := p.took(n, rate, now)
			if wait < 0 || wait > maxThrottle {
				t.Fatalf("wait of %v", wait)
			}
			total += float64(n)
			now = now.Add(wait)
			if most := rate * (now.Sub(start).Seconds() + 1.001); total > most+rate*0.001 {
				t.Fatalf("%v bytes in %v at %v/s", total, now.Sub(start), rate)
			}
			now = now.Add(time.Duration(rapid.IntRange(0, 2000).Draw(t, "idle")) * time.Millisecond)
		}
	})
}

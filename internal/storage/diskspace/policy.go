package diskspace

import (
	"fmt"
	"syscall"
	"time"

	"github.com/stelelog/stele/internal/base/quota"
	"github.com/stelelog/stele/internal/base/saturate"
)

// Level is the severity of a log directory's disk usage.
type Level int32

// Levels in increasing severity. Each adds to the measures of the previous one.
const (
	// Plenty means that no action is needed.
	Plenty Level = iota
	// Filling warns that writes will be rejected within forecastNear at the current fill rate.
	Filling
	// SoftLimit runs retention early, skips file.delete.delay.ms and throttles producers.
	SoftLimit
	// Reserve rejects client writes and keeps the remaining space for internal writes.
	Reserve
)

func (l Level) String() string {
	return [...]string{"plenty", "filling", "soft limit", "reserve"}[l]
}

// Limits are free-space thresholds in bytes. A negative value selects a default based on the volume size; 0 disables
// the threshold.
type Limits struct {
	Soft, Reserve int64
}

const (
	maxReserve = 256 << 20
	maxSoft    = 2 << 30
)

// resolve fills in the defaults for a volume of total bytes: a reserve of 1% (at most 256 MiB) and a soft limit of 5%
// (at most 2 GiB). An enabled soft limit is never below the reserve.
func (l Limits) resolve(total int64) Limits {
	if l.Reserve < 0 {
		l.Reserve = min(total/100, maxReserve)
	}
	if l.Soft < 0 {
		l.Soft = min(total/20, maxSoft)
	}
	if l.Soft > 0 {
		l.Soft = max(l.Soft, l.Reserve)
	}
	return l
}

const (
	// The Filling warning starts when the forecast drops below forecastNear and ends above forecastFar.
	forecastNear = 6 * time.Hour
	forecastFar  = 24 * time.Hour
	// forecastHold is how long the warning outlasts its forecast, so that intermittent writes do not toggle it.
	forecastHold = 10 * time.Minute
	// forecastReach limits a forecast to this multiple of the observed period.
	forecastReach = 72
	// forecastStep and forecastSteps define the ten-minute sample window.
	forecastStep  = 10 * time.Second
	forecastSteps = 60

	// throttleHorizon sets the throttled rate: the space above the reserve divided by this time. The rate therefore
	// decays as the disk fills.
	throttleHorizon = time.Minute
	// minRate is the lowest throttled rate in bytes per second.
	minRate = 16 << 10
	// maxThrottle caps the delay of one request.
	maxThrottle = 5 * time.Second
)

// policy is a pure state machine that derives the Level from free-space samples.
type policy struct {
	limits Limits // resolved for the volume's size
	level  Level
	// wanted is the largest write rejected at the Reserve level. The level is kept until that write would fit.
	wanted int64
	past   []spaceSample // at least forecastStep apart, oldest first
	newest spaceSample
	warned spaceSample // the last sample whose forecast justified Filling
}

type spaceSample struct {
	at   time.Time
	free int64
}

// observe records a sample and reports whether the level changed. Sample times must not decrease.
func (l *policy) observe(at time.Time, limits Limits, total, free int64) (changed bool) {
	l.limits = limits.resolve(total)
	l.newest = spaceSample{at, free}
	if n := len(l.past); n == 0 || at.Sub(l.past[n-1].at) >= forecastStep {
		if n == forecastSteps {
			l.past = append(l.past[:0], l.past[1:]...)
		}
		l.past = append(l.past, l.newest)
	}
	return l.settle(free)
}

// settle updates the level, with hysteresis, and reports whether it changed.
func (l *policy) settle(free int64) (changed bool) {
	before := l.level
	above := func(level Level, limit, margin int64) bool {
		if before >= level {
			limit += margin
		}
		return free > limit
	}
	switch {
	case l.limits.Reserve > 0 && !above(Reserve, l.limits.Reserve, max(l.wanted, l.limits.Reserve/4)):
		l.level = Reserve
	case l.limits.Soft > 0 && !above(SoftLimit, l.limits.Soft, l.limits.Soft/10):
		l.level = SoftLimit
	default:
		l.level = Plenty
		near := forecastNear
		if before == Filling {
			near = forecastFar
		}
		if left, ok := l.timeLeft(); ok && left < near {
			l.level, l.warned = Filling, l.newest
		} else if before == Filling && l.newest.at.Sub(l.warned.at) < forecastHold && free/2 < l.warned.free {
			l.level = Filling
		}
	}
	if l.level != Reserve {
		l.wanted = 0
	}
	return l.level != before
}

// rejects reports whether a write of n bytes must be rejected, and if so enters the Reserve level.
func (l *policy) rejects(n, free int64) bool {
	if l.limits.Reserve <= 0 || (l.level != Reserve && free-n >= l.limits.Reserve) {
		return false
	}
	l.level, l.wanted = Reserve, max(l.wanted, n)
	return true
}

// fillRate returns the bytes consumed per second over the sample window, negative if space was freed. It returns false
// while the window is too short.
func (l *policy) fillRate() (perSecond float64, ok bool) {
	seen := l.observed()
	if seen < forecastStep {
		return 0, false
	}
	return float64(l.past[0].free-l.newest.free) / seen.Seconds(), true
}

// observed returns the length of the sample window.
func (l *policy) observed() time.Duration {
	if len(l.past) == 0 {
		return 0
	}
	return l.newest.at.Sub(l.past[0].at)
}

// burst reports whether one interval between samples accounts for more than three quarters of the window's growth.
func (l *policy) burst() bool {
	largest := l.past[len(l.past)-1].free - l.newest.free
	for i := 1; i < len(l.past); i++ {
		largest = max(largest, l.past[i-1].free-l.past[i].free)
	}
	return float64(largest) > 0.75*float64(l.past[0].free-l.newest.free)
}

// timeLeft forecasts the time until the reserve is reached. It returns false if the volume is not filling steadily or
// the forecast exceeds forecastReach.
func (l *policy) timeLeft() (left time.Duration, ok bool) {
	fillRate, ok := l.fillRate()
	if !ok || fillRate <= 0 || l.burst() {
		return 0, false
	}
	seconds := float64(max(0, l.newest.free-l.limits.Reserve)) / fillRate
	if seconds > forecastReach*l.observed().Seconds() {
		return 0, false
	}
	return saturate.Seconds(seconds), true
}

// rate returns the produce rate limit in bytes per second, or false if there is none.
func (l *policy) rate(free int64) (perSecond float64, ok bool) {
	if l.level < SoftLimit {
		return 0, false
	}
	return max(float64(free-l.limits.Reserve)/throttleHorizon.Seconds(), minRate), true
}

// minSlack is the smallest fast path allowance in bytes, unless a limit is closer.
const minSlack = 1 << 20

// slack returns the bytes that may be written before the next sample. It is half the distance to the next limit, to
// allow for indexes, snapshots and block rounding.
func (l *policy) slack(free int64) int64 {
	if l.level >= SoftLimit {
		return 0
	}
	above := max(0, free-max(l.limits.Soft, l.limits.Reserve))
	return max(above/2, min(above, minSlack))
}

// pacer limits the combined rate of all writers. The zero value is ready.
type pacer struct{ bucket quota.Bucket }

// took accounts for n bytes and returns the writer's delay. It allows a burst of one second.
func (p *pacer) took(n int64, perSecond float64, now time.Time) time.Duration {
	p.bucket.Refill(now, perSecond, perSecond)
	p.bucket.TakeUpTo(float64(n), perSecond*maxThrottle.Seconds())
	return p.bucket.Delay()
}

// FullError reports a write rejected because free space has reached the reserve. Writes resume when space is freed.
type FullError struct {
	// Usable is the free space and Reserve the threshold, in bytes.
	Usable, Reserve int64
}

func (e *FullError) Error() string {
	return fmt.Sprintf("the disk is full: %d bytes are free and %d are kept in reserve (log.dir.reserve.bytes); writes resume when space is freed",
		e.Usable, e.Reserve)
}

// Is matches syscall.ENOSPC.
func (e *FullError) Is(target error) bool { return target == syscall.ENOSPC }

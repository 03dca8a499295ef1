// Package saturate provides time and integer arithmetic that clamps instead of overflowing.
//
// Kafka's settings and request fields use the largest int64 to mean "never". Converted to a time.Duration or added to
// a timestamp, such a value wraps around and means "now". Use this package wherever an operand comes from a setting,
// a request or a record. All functions are pure.
package saturate

import (
	"math"
	"time"
)

// MaxDuration is the longest duration that this package returns: 100 years. It is well below the limit of
// time.Duration, so callers may add two results, or add one to the current time, without overflow.
const MaxDuration = 100 * 365 * 24 * time.Hour

// Duration returns n times unit, clamped to [-MaxDuration, MaxDuration]. unit must be positive.
func Duration(n int64, unit time.Duration) time.Duration {
	switch limit := int64(MaxDuration / unit); {
	case n > limit:
		return MaxDuration
	case n < -limit:
		return -MaxDuration
	}
	return time.Duration(n) * unit
}

// Millis converts milliseconds to a duration, clamped to [-MaxDuration, MaxDuration].
func Millis(ms int64) time.Duration { return Duration(ms, time.Millisecond) }

// Seconds converts fractional seconds to a duration, clamped to [-MaxDuration, MaxDuration]. NaN converts to 0.
func Seconds(s float64) time.Duration {
	if math.IsNaN(s) {
		return 0
	}
	limit := MaxDuration.Seconds()
	return time.Duration(max(-limit, min(s, limit)) * float64(time.Second))
}

// Add returns a+b, clamped to the range of int64.
func Add(a, b int64) int64 {
	switch sum := a + b; {
	case b > 0 && sum < a:
		return math.MaxInt64
	case b < 0 && sum > a:
		return math.MinInt64
	default:
		return sum
	}
}

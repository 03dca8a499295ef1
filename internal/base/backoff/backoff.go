// Package backoff computes exponential retry delays. It is pure: callers keep the previous delay and do the waiting.
package backoff

import "time"

// Next returns the delay that follows previous: twice as long, at least first and at most limit. Pass 0 as previous
// after the first failure. If first exceeds limit, the result is limit.
func Next(previous, first, limit time.Duration) time.Duration {
	if previous > limit/2 {
		return limit
	}
	return min(max(2*previous, first), limit)
}

// After returns the delay after a number of earlier retries: first for 0, then doubling up to limit.
func After(retries int, first, limit time.Duration) time.Duration {
	delay := min(first, limit)
	for range min(retries, 63) {
		delay = Next(delay, first, limit)
	}
	return delay
}

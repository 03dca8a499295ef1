package harness

import (
	"context"
	"fmt"
	"testing"
	"time"
)

// Eventually calls check at once, and then once per interval, until it returns nil. After timeout it fails the test
// with the last error, which should therefore say what was awaited and what was seen instead:
//
//	harness.Eventually(t, time.Minute, 20*time.Millisecond, func() error {
//		state := describeGroup().State
//		return harness.Expect(state == "Stable", "the group is %s, want Stable", state)
//	})
//
// check runs on the calling goroutine, so it may fail the test itself. It is not interrupted by the timeout.
func Eventually(t testing.TB, timeout, interval time.Duration, check func() error) {
	t.Helper()
	if err := PollFor(timeout, interval, check); err != nil {
		t.Fatalf("after %v: %v", timeout, err)
	}
}

// Expect returns nil if met is true, and otherwise an error with the formatted text. It turns a condition into the
// result of a check for [Eventually].
func Expect(met bool, format string, args ...any) error {
	if met {
		return nil
	}
	return fmt.Errorf(format, args...)
}

// Until is [Eventually] for a condition that has no state worth printing. It checks every 5 ms for 30 seconds.
func Until(t testing.TB, what string, met func() bool) {
	t.Helper()
	Eventually(t, 30*time.Second, 5*time.Millisecond, func() error { return Expect(met(), "waiting for: %s", what) })
}

// PollFor is [Eventually] for callers that handle the failure themselves.
func PollFor(timeout, interval time.Duration, check func() error) error {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	return Poll(ctx, interval, check)
}

// Poll calls check once per interval, which must be positive, until it returns nil. If ctx ends first, the error wraps
// that of ctx and the last one of check.
func Poll(ctx context.Context, interval time.Duration, check func() error) error {
	tick := time.NewTicker(interval)
	defer tick.Stop()
	return poll(ctx, func() <-chan time.Time { return tick.C }, check)
}

// PollWithPause is like [Poll], but waits for the whole pause after each attempt. Poll repeats a check that is slower
// than its interval without a break, which would load a server that is starting or being measured.
func PollWithPause(ctx context.Context, pause time.Duration, check func() error) error {
	return poll(ctx, func() <-chan time.Time { return time.After(pause) }, check)
}

// poll is the loop behind all waits. next returns a channel that receives when the next attempt is due.
func poll(ctx context.Context, next func() <-chan time.Time, check func() error) error {
	for {
		err := check()
		if err == nil {
			return nil
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("%w (last: %w)", ctx.Err(), err)
		case <-next():
		}
	}
}

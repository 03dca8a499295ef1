package quota

import (
	"testing"
	"time"
)

func TestBucketDelaysUntilItsDebtIsRepaid(t *testing.T) {
	var b Bucket
	for i, step := range []struct {
		second        int64
		take, maxDebt float64
		want          time.Duration
	}{
		{1, 20, 99, 0}, // starts full
		{1, 30, 99, 3 * time.Second},
		{0, 0, 99, 3 * time.Second}, // the clock moved backward
		{3, 500, 50, 5 * time.Second},
		{900, 30, 99, time.Second}, // saves no more than the burst
	} {
		b.Refill(time.Unix(step.second, 0), 10, 20)
		if b.TakeUpTo(step.take, step.maxDebt); b.Delay() != step.want {
			t.Errorf("step %d: delay %v, want %v", i, b.Delay(), step.want)
		}
	}
}

func TestLogLimiterReportsSuppressedMessagesOnce(t *testing.T) {
	var l LogLimiter
	now := time.Unix(1000, 0)
	for i := range 50 {
		if ok, suppressed := l.Allow(now, 20); ok != (i < 20) || suppressed != 0 {
			t.Errorf("message %d: allowed %t, %d suppressed", i, ok, suppressed)
		}
	}
	for _, want := range []int{30, 0} {
		if ok, suppressed := l.Allow(now.Add(time.Second), 20); !ok || suppressed != want {
			t.Errorf("allowed %t, %d suppressed; want true, %d", ok, suppressed, want)
		}
	}
}

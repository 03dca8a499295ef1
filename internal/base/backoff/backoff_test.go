package backoff

import (
	"math"
	"testing"
	"time"
)

func TestNextDoublesWithinItsBounds(t *testing.T) {
	for _, c := range [][4]time.Duration{
		{0, 20, 100, 20}, {20, 20, 100, 40}, {80, 20, 100, 100}, {0, 20, 5, 5},
		{1 << 62, 1, math.MaxInt64, math.MaxInt64},
	} {
		if got := Next(c[0], c[1], c[2]); got != c[3] {
			t.Errorf("Next(%d, %d, %d) = %d, want %d", c[0], c[1], c[2], got, c[3])
		}
	}
}

package saturate

import (
	"math"
	"testing"
	"time"
)

func TestDurationsClampInsteadOfWrapping(t *testing.T) {
	for i, c := range []struct{ got, want time.Duration }{
		{Millis(1500), 1500 * time.Millisecond},
		{Millis(-1), -time.Millisecond},
		{Millis(math.MaxInt64), MaxDuration},
		{Millis(math.MinInt64), -MaxDuration},
		{Duration(math.MaxInt32, time.Minute), MaxDuration},
		{Seconds(0.25), 250 * time.Millisecond},
		{Seconds(math.Inf(1)), MaxDuration},
		{Seconds(-math.MaxFloat64), -MaxDuration},
		{Seconds(math.NaN()), 0},
	} {
		if c.got != c.want {
			t.Errorf("case %d: got %v, want %v", i, c.got, c.want)
		}
	}
}

func TestAddClampsInsteadOfWrapping(t *testing.T) {
	for _, c := range [][3]int64{
		{2, -3, -1},
		{1, math.MaxInt64, math.MaxInt64},
		{-1, math.MinInt64, math.MinInt64},
		{math.MaxInt64, math.MinInt64, -1},
	} {
		if got := Add(c[0], c[1]); got != c[2] {
			t.Errorf("Add(%d, %d) = %d, want %d", c[0], c[1], got, c[2])
		}
	}
}

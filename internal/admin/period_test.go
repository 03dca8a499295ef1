package admin

import (
	"testing"
	"time"
)

func TestAPeriodIsReadFromAgesAndLocalTimes(t *testing.T) {
	now := time.Date(2027, 1, 2, 9, 0, 0, 0, time.FixedZone("", 3600))
	for ends, want := range map[[2]string]string{
		{"2d", "90m"}: "31 08:00 to 02 06:30", {"3:00", "04:00"}: "02 02:00 to 02 03:00",
		{"23:00", "01:00"}: "01 22:00 to 02 00:00", {"2026-12-30 03:00", "04:00"}: "30 02:00 to 30 03:00",
		{"1h", "2h"}: "an error", {"-1h", ""}: "an error", {"2028-01-01", ""}: "an error", {"25:00", ""}: "an error",
	} {
		got := "an error"
		if p, err := ParsePeriod(ends[0], ends[1], now); err == nil {
			got = p.Since.Format("02 15:04") + " to " + p.Until.Format("02 15:04")
		}
		if got != want {
			t.Errorf("%q: got %s, want %s", ends, got, want)
		}
	}
}

package humanize

import (
	"fmt"
	"strconv"
	"strings"
	"time"
)

// ParseDuration is like time.ParseDuration, but also reads a whole number of days of 24 hours, as in 7d or 1d12h.
func ParseDuration(text string) (time.Duration, error) {
	number, rest, hasDays := strings.Cut(text, "d")
	if days, err := strconv.ParseUint(number, 10, 16); hasDays && err == nil {
		return time.ParseDuration(fmt.Sprint(24*days, "h", rest))
	}
	return time.ParseDuration(text)
}

// ExactDuration formats a duration in its largest whole unit, such as 90s, 26h or 7d. It is the inverse of ParseDuration.
func ExactDuration(d time.Duration) string {
	for _, unit := range []struct {
		length time.Duration
		suffix string
	}{{24 * time.Hour, "d"}, {time.Hour, "h"}, {time.Minute, "m"}, {time.Second, "s"}} {
		if d%unit.length == 0 {
			return fmt.Sprint(int64(d/unit.length), unit.suffix)
		}
	}
	return d.String()
}

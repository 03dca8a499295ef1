package admin

import (
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/base/humanize"
)

// ParsePosition reads earliest, latest, an offset, a shift such as -10, a time, or a duration back from now such as -1h.
// A time without a zone is in the location of now.
func ParsePosition(text string, now time.Time) (Position, error) {
	switch text {
	case "earliest", "beginning", "start":
		return Position{Kind: FromEarliest}, nil
	case "latest", "end":
		return Position{Kind: FromLatest}, nil
	}
	if number, err := strconv.ParseInt(text, 10, 64); err == nil {
		if strings.HasPrefix(text, "+") || strings.HasPrefix(text, "-") {
			return Position{Kind: FromShift, Value: number}, nil
		}
		return Position{Kind: FromOffset, Value: number}, nil
	}
	ageText, isBack := strings.CutPrefix(text, "-")
	if age, err := humanize.ParseDuration(ageText); err == nil && (age == 0 || (isBack && age > 0)) {
		return Position{Kind: FromTime, Value: now.Add(-age).UnixMilli()}, nil
	}
	if at, ok := parseDate(text, now.Location()); ok {
		return Position{Kind: FromTime, Value: at.UnixMilli()}, nil
	}
	return Position{},
		fmt.Errorf("%q is not a position: use earliest, latest, an offset, a time such as 2026-01-31T10:00:00Z, or a negative duration such as -1h", text)
}

// parseDate reads a date, which a T or a space and a time may follow. zone applies unless the text has a zone.
func parseDate(text string, zone *time.Location) (time.Time, bool) {
	text = strings.Replace(text, " ", "T", 1)
	for _, layout := range []string{time.RFC3339Nano, "2006-01-02T15:04:05", "2006-01-02T15:04", "2006-01-02"} {
		if at, err := time.ParseInLocation(layout, text, zone); err == nil {
			return at, true
		}
	}
	return time.Time{}, false
}

// Position is an absolute, relative or time-based position in a log.
type Position struct {
	Kind  PositionKind
	Value int64
}

// PositionKind selects the meaning of Position.Value.
type PositionKind int

const (
	FromEarliest PositionKind = iota
	FromLatest
	FromOffset
	FromTime  // value: milliseconds since the epoch
	FromShift // value: offsets to move by
)

// firstUnixTime is 2001-09-09 in seconds since 1970. All later times are larger, in every unit.
const firstUnixTime = 1_000_000_000

// CheckNotATime returns an error if an offset is probably a Unix time, as our JSON output has them. end is the highest end offset
// of the partitions in question. Such an offset would otherwise stand for the end of each log.
func CheckNotATime(offset, end int64) error {
	if offset < firstUnixTime || offset <= end {
		return nil
	}
	// Seconds have 10 digits, milliseconds 13, microseconds 16 and nanoseconds 19.
	nanos := offset
	for nanos < math.MaxInt64/1000 {
		nanos *= 1000
	}
	return fmt.Errorf("offset %d is far beyond the end, which is %d; if you mean a time, write it as %s", offset, end,
		time.Unix(0, nanos).UTC().Format(time.RFC3339Nano))
}

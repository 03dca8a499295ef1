package admin

import (
	"fmt"
	"time"

	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/telemetry/nodehistory"
)

// ParsePeriod reads the ends of a period in the past. Each is empty for an open end, an age such as 90m or 2d, a time of
// day such as 03:00, or a date such as "2027-01-02 03:00". A time without a zone is in the location of now.
//
// A time of day means its latest occurrence. As the end of a period with a start, it means its first occurrence after
// that start, so 23:00 to 01:00 is two hours.
func ParsePeriod(since, until string, now time.Time) (p nodehistory.Period, err error) {
	dayAgo := now.AddDate(0, 0, -1)
	p.Since, err = parsePastTime(since, now, dayAgo)
	if err != nil {
		return p, err
	}
	endsAfter := dayAgo
	if since != "" {
		endsAfter = p.Since.In(now.Location())
	}
	p.Until, err = parsePastTime(until, now, endsAfter)
	switch {
	case err != nil:
		return p, err
	case p.Since.After(now):
		return p, fmt.Errorf("the period starts at %s, which is after %s; choose an earlier start",
			humanize.Time(&p.Since), humanize.Time(&now))
	case until != "" && !p.Until.After(p.Since):
		return p, fmt.Errorf("the period ends at %s, which is not after its start at %s; choose a later end",
			humanize.Time(&p.Until), humanize.Time(&p.Since))
	}
	return p, nil
}

// parsePastTime reads one end of a period, and returns it in UTC. A time of day is its first occurrence after earliest.
func parsePastTime(text string, now, earliest time.Time) (time.Time, error) {
	if text == "" {
		return time.Time{}, nil
	}
	if age, err := humanize.ParseDuration(text); err == nil && age >= 0 {
		return now.Add(-age).UTC(), nil
	}
	if at, ok := parseDate(text, now.Location()); ok {
		return at.UTC(), nil
	}
	if at, ok := parseDate(earliest.Format(time.DateOnly)+" "+text, now.Location()); ok {
		if !at.After(earliest) {
			at = at.AddDate(0, 0, 1)
		}
		return at.UTC(), nil
	}
	return time.Time{}, fmt.Errorf("%q is not a time: write an age such as 90m or 2d, a time of day such as 03:00, "+
		"or a date such as 2027-01-02T03:00", text)
}

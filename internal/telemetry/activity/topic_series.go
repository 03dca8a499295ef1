package activity

import (
	"slices"
	"time"
)

// bytesSince is the traffic of a topic from a time until now.
type bytesSince struct {
	start   time.Time
	in, out int64
}

// extend moves the start back to include the interval before it.
func (b *bytesSince) extend(earlier *interval, topic string) {
	b.start = earlier.start
	for key, row := range earlier.rows {
		if key.Topic == topic {
			b.in += row.BytesIn
			b.out += row.BytesOut
		}
	}
}

// topicSeries returns the bytes of a topic in the ended intervals that reach past from, oldest first. Older points are
// longer, like the intervals.
//
// The levels overlap, so a point is the difference of two totals. If 900 bytes came since 12:00 according to one level,
// and 300 since 12:08 according to a finer level, the point from 12:00 to 12:08 has 600.
func (h *history) topicSeries(topic string, from time.Time) (series []Point) {
	var totals []bytesSince
	var current bytesSince
	for i := range h {
		current.extend(&h[i].current, topic)
		total := current
		totals = append(totals, total)
		for _, ended := range slices.Backward(h[i].ended) {
			total.extend(&ended, topic)
			totals = append(totals, total)
		}
	}
	slices.SortStableFunc(totals, func(a, b bytesSince) int { return a.start.Compare(b.start) })
	totals = slices.CompactFunc(totals, func(a, b bytesSince) bool { return a.start.Equal(b.start) })
	for i, later := range totals[1:] {
		if !later.start.After(from) {
			continue
		}
		earlier := totals[i]
		series = append(series, Point{
			Time: earlier.start, Millis: later.start.Sub(earlier.start).Milliseconds(),
			// A full level counts its lightest topics as Other, so a coarser total can be the smaller one.
			BytesIn: max(0, earlier.in-later.in), BytesOut: max(0, earlier.out-later.out),
		})
	}
	return series
}

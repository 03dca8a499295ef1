package activity

import (
	"testing"
	"time"
)

func TestTheSeriesOfATopicCountsEachByteOnceAtEveryAge(t *testing.T) {
	start := time.Unix(1_000_000, 0)
	h := newHistory(start)
	for now := start.Add(pointLength); now.Sub(start) < time.Hour; now = now.Add(pointLength) {
		var counts Counts
		counts.BytesIn = pointLength.Milliseconds()
		for _, topic := range []string{"", "orders", "other"} {
			h[0].add(Key{Topic: topic}, "", &counts)
		}
		h.advance(now)

		end := start
		for _, p := range h.topicSeries("orders", start) {
			if !p.Time.Equal(end) || p.BytesIn != p.Millis {
				t.Fatalf("after %v: got %+v, want a point from %v with one byte per millisecond", now.Sub(start), p, end)
			}
			end = end.Add(time.Duration(p.Millis) * time.Millisecond)
		}
		if !end.Equal(now) {
			t.Fatalf("the series ends at %v, want %v", end, now)
		}
	}
}

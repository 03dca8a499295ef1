package rules

import (
	"fmt"
	"time"

	"github.com/stelelog/stele/internal/base/humanize"
)

const (
	// A partition falls behind if, in each of two consecutive intervals of at least minInterval, the group consumed
	// less than maxConsumedShare of what was written. One interval would also catch a burst that is being worked off.
	minInterval      = time.Minute
	maxConsumedShare = 0.8
	// Its lag must also be worth a look: at least minGrownLag records, which have waited for minGrownWait.
	minGrownLag  = 100
	minGrownWait = time.Minute
	// maxTrendAge is the oldest commit that says something about the present.
	maxTrendAge = 10 * time.Minute
)

// mayFallBehind reports whether the coordinator has enough commits of a lagging partition to show a trend.
func mayFallBehind(p *Position) bool {
	earlier := p.Progress.Earlier
	if p.Lag < minGrownLag || len(earlier) < 3 || millis(earlier[2].AgoMs) > maxTrendAge {
		return false
	}
	// No more can have been written than what was consumed plus the lag. This spares a busy, healthy group further queries.
	consumed := float64(p.Offset - earlier[2].Offset)
	return consumed < maxConsumedShare*(consumed+float64(p.Lag))
}

// endAt estimates the high watermark at a time in the past. ok is false if the leader has no sample that old.
func (p *Position) endAt(agoMs int64) (end float64, ok bool) {
	// The leader drops samples as they age, and takes none while nothing is written. So the growth between two samples
	// happened shortly before the second one.
	const longestStepMs = 35_000
	for i := len(p.Ends) - 1; i > 0; i-- {
		older, newer := p.Ends[i-1], p.Ends[i]
		if older.AgoMs < agoMs {
			continue
		}
		step := max(1, min(older.AgoMs-newer.AgoMs, longestStepMs))
		missing := min(1, max(0, float64(agoMs-newer.AgoMs)/float64(step)))
		return float64(newer.HighWatermark) - missing*float64(newer.HighWatermark-older.HighWatermark), true
	}
	return 0, false
}

// A trend is what happened in a partition between two commits.
type trend struct {
	written, consumed float64
	span              time.Duration
}

// growth returns the trend of the last minutes, and whether the partition has been falling behind throughout.
func (p *Position) growth(patience time.Duration) (total trend, growing bool) {
	if p.Progress == nil || len(p.Ends) == 0 || p.Waiting.Offset < 0 || !mayFallBehind(p) {
		return total, false
	}
	isStuck := millis(p.Progress.ChangedMs) >= patience
	if isStuck || p.InTransaction() || p.readableFor(p.Waiting.Offset) < minGrownWait {
		return total, false
	}
	// Comparing at the times of commits keeps the interval between commits out of the result.
	earlier := p.Progress.Earlier
	times := [3]int64{earlier[2].AgoMs, earlier[1].AgoMs, p.Progress.CommitsMs[0]}
	offsets := [3]int64{earlier[2].Offset, earlier[1].Offset, p.Progress.Offset}
	for i := range 2 {
		from, known := p.endAt(times[i])
		to, _ := p.endAt(times[i+1])
		t := trend{to - from, float64(offsets[i+1] - offsets[i]), millis(times[i] - times[i+1])}
		if !known || t.span < minInterval || t.consumed < 0 || t.consumed >= maxConsumedShare*t.written {
			return total, false
		}
		total = trend{total.written + t.written, total.consumed + t.consumed, total.span + t.span}
	}
	return total, true
}

// fallingBehind reports the partitions in which a running group has consumed less than was written, for minutes.
func (h *History) fallingBehind(g *Group) []Finding {
	problem := Finding{Check: GroupFallingBehind, Time: h.now}
	var lag int64
	var writeRate, consumeRate float64
	var span time.Duration
	consumed, patience := g.Consumed(), h.patience(g)
	for _, p := range g.Positions {
		if t, growing := p.growth(patience); growing && consumed[p.TopicPartition] {
			problem.Partitions = append(problem.Partitions, p.TopicPartition)
			lag, span = lag+p.Lag, max(span, t.span)
			writeRate += t.written / t.span.Seconds()
			consumeRate += t.consumed / t.span.Seconds()
		}
	}
	if len(problem.Partitions) == 0 {
		return nil
	}
	problem.Summary = fmt.Sprintf("group %s has been falling behind in %s for at least %s", g.Name,
		g.where(problem.Partitions), humanize.Duration(span))
	problem.Evidence = []string{fmt.Sprintf("%.1f records per second were written there in that time and %.1f consumed; the lag is %s",
		writeRate, consumeRate, records(lag))}
	problem.Advice = "this may be a peak that will pass, or a quota, a slow broker, the network or small fetch sizes may " +
		"hold the consumers back; if they are busy processing, reduce the processing time per record, or add consumers " +
		"(at most one per partition)"
	return []Finding{problem}
}

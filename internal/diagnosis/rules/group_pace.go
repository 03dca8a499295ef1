package rules

import (
	"fmt"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/protocol/extension"
)

const (
	// minPaceSpan is the least time between the two commits from which rates are computed.
	minPaceSpan = 30 * time.Second
	// lately is the time that Pace.WrittenLately covers.
	lately = 20 * time.Second
	// maxTrendAge is the oldest commit that says something about the present.
	maxTrendAge = 10 * time.Minute
	// FallingBehindDelay is the delay from which a group that is slower than the writes is reported.
	FallingBehindDelay = 3 * time.Minute
)

// Pace compares the writes to partitions with a group's commits. Rates are records per second.
type Pace struct {
	// Written and Committed cover Span, which ends with the last commit.
	Written, Committed float64
	Span               time.Duration
	// WrittenLately covers the last 20 seconds. It is below Written after a burst.
	WrittenLately float64
	// Backlog is the lag at the last commit. Unlike the current lag, it does not depend on the commit interval.
	Backlog float64
}

const (
	// lowerRate is the share of a rate below which another counts as lower. The leader's samples allow no finer comparison.
	lowerRate = 0.9
	// minBacklog is the number of records from which a backlog is worth a remark, if they also take minBacklogSeconds to
	// process.
	minBacklog        = 20
	minBacklogSeconds = 3
)

// hasBacklog reports whether the backlog is worth a remark.
func (p *Pace) hasBacklog() bool { return p.Backlog >= max(minBacklog, minBacklogSeconds*p.Committed) }

// isSlower reports whether commits have stayed below the writes, and still do. After a burst they no longer do.
func (p *Pace) isSlower() bool {
	return p.hasBacklog() && p.Committed < lowerRate*min(p.Written, p.WrittenLately)
}

// Add adds the pace of other partitions.
func (p *Pace) Add(other Pace) {
	p.Written += other.Written
	p.Committed += other.Committed
	p.WrittenLately += other.WrittenLately
	p.Backlog += other.Backlog
	p.Span = max(p.Span, other.Span)
}

// Pace returns the recent rates of a partition. ok is false if the history is too short, or the offset does not advance.
func (p *Position) Pace() (pace Pace, ok bool) {
	if p.Progress == nil || p.InTransaction() || millis(p.Progress.ChangedMs) >= stallTime {
		return pace, false
	}
	lastMs := p.Progress.CommitsMs[0]
	commits := append(slices.Clone(p.Progress.Earlier), p.Progress.First)
	i := slices.IndexFunc(commits, func(c extension.PastOffset) bool { return millis(c.AgoMs-lastMs) >= minPaceSpan })
	if i < 0 {
		return pace, false
	}
	from := commits[i]
	endBefore, known := p.endAt(from.AgoMs)
	// Downtime or a rewind between the two commits would look like slow processing.
	wasInterrupted := from.AgoMs > p.Progress.ResumedMs || from.Offset > p.Progress.Offset
	if !known || wasInterrupted || millis(from.AgoMs) > maxTrendAge {
		return pace, false
	}
	endAfter, _ := p.endAt(lastMs)
	endLately, _ := p.endAt(lately.Milliseconds())
	span := millis(from.AgoMs - lastMs)
	return Pace{
		Span:          span,
		Written:       (endAfter - endBefore) / span.Seconds(),
		Committed:     float64(p.Progress.Offset-from.Offset) / span.Seconds(),
		WrittenLately: (float64(p.Ends[len(p.Ends)-1].HighWatermark) - endLately) / lately.Seconds(),
		Backlog:       max(0, endAfter-float64(p.Progress.Offset)),
	}, true
}

// unwrittenFor returns for how long no record has been written to the partition, at least. It is 0 if that is unknown.
func (p *Position) unwrittenFor() time.Duration {
	for _, end := range p.Ends {
		if end.HighWatermark == p.Ends[len(p.Ends)-1].HighWatermark {
			return millis(end.AgoMs)
		}
	}
	return 0
}

// beganWithOlderRecords reports whether the group's first commit was well below the end that the log had at a time in the
// past. It is false if that is unknown.
func (p *Position) beganWithOlderRecords(ago time.Duration) bool {
	const margin = 100 // records; the end is only an estimate
	end, known := p.endAt(ago.Milliseconds())
	return known && p.Progress != nil && float64(p.Progress.First.Offset+margin) < end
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

// slowConsumerAdvice says what to do about consumers that run, but do not keep up.
const slowConsumerAdvice = "this may be a peak that will pass, or a quota, a slow broker, the network or small fetch sizes may " +
	"hold the consumers back; if they are busy processing, reduce the processing time per record, or add consumers " +
	"(at most one per partition)"

// fallingBehind reports the partitions in which a running group has a delay of minutes, and is still slower than the writes.
func (h *History) fallingBehind(g *Group) []Finding {
	problem := Finding{Check: GroupFallingBehind, Time: h.now, Advice: slowConsumerAdvice}
	var total Pace
	var lag int64
	var delay time.Duration
	consumed := g.Consumed()
	for _, p := range g.Positions {
		if pace, ok := p.Pace(); ok && pace.isSlower() && p.LagTime >= FallingBehindDelay && consumed[p.TopicPartition] {
			problem.Partitions = append(problem.Partitions, p.TopicPartition)
			total.Add(pace)
			lag, delay = lag+p.Lag, max(delay, p.LagTime)
		}
	}
	if len(problem.Partitions) == 0 {
		return nil
	}
	problem.Summary = fmt.Sprintf("group %s is falling behind in %s, where records wait for %s", g.Name,
		g.where(problem.Partitions), humanize.Duration(delay))
	problem.Evidence = []string{fmt.Sprintf("in the last %s, %.1f records per second were written there and %.1f consumed; the lag is %s",
		humanize.Duration(total.Span), total.Written, total.Committed, records(lag))}
	return []Finding{problem}
}

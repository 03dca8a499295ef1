package rules

import (
	"slices"
	"time"

	"github.com/stelelog/stele/internal/protocol/extension"
)

const (
	// minPaceSpan is the least time between the two commits from which rates are computed.
	minPaceSpan = 30 * time.Second
	// lately is the time that Pace.WrittenLately covers.
	lately = 20 * time.Second
)

// Pace compares the writes to partitions with a group's commits. Rates are records per second.
type Pace struct {
	// Written and Committed cover Span, which ends with the last commit.
	Written, Committed float64
	Span               time.Duration
	// WrittenLately covers the last 20 seconds. It is below Written after a burst.
	WrittenLately float64
	// WrittenEarlier covers the oldest half minute of the last ten minutes, as far as the leader knows them.
	WrittenEarlier float64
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
	p.WrittenEarlier += other.WrittenEarlier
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
		Span:           span,
		Written:        (endAfter - endBefore) / span.Seconds(),
		Committed:      float64(p.Progress.Offset-from.Offset) / span.Seconds(),
		WrittenLately:  (float64(p.Ends[len(p.Ends)-1].HighWatermark) - endLately) / lately.Seconds(),
		WrittenEarlier: p.writtenEarlier(),
		Backlog:        max(0, endAfter-float64(p.Progress.Offset)),
	}, true
}

func (p *Position) writtenEarlier() float64 {
	fromMs := min(p.Ends[0].AgoMs, (10 * time.Minute).Milliseconds())
	from, _ := p.endAt(fromMs)
	to, _ := p.endAt(max(0, fromMs-minPaceSpan.Milliseconds()))
	return (to - from) / minPaceSpan.Seconds()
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

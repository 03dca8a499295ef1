package replica

import (
	"slices"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/storage/log"
)

// A leader samples the end of each log, so that it can tell for how long records have been waiting for a consumer.
const (
	endSampleInterval = 5 * time.Second
	// Samples older than denseEnds are thinned out to one per sparseEndInterval, and at most maxEnds are kept. They
	// reach back 10 minutes in a partition that is written constantly, and further in others.
	denseEnds         = time.Minute
	sparseEndInterval = 30 * time.Second
	maxEnds           = 32
)

// endHistory holds the samples of one partition, oldest first. Each is the first that had its offsets, so a partition
// that nobody writes to has only one. It is safe for concurrent use.
type endHistory struct {
	mu      sync.Mutex // a leaf
	samples []endSample
}

type endSample struct{ unixMs, highWatermark, lastStableOffset int64 }

func (h *endHistory) add(now time.Time, highWatermark, lastStableOffset int64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if n := len(h.samples); n > 0 {
		last := h.samples[n-1]
		if last.highWatermark == highWatermark && last.lastStableOffset == lastStableOffset {
			return
		}
	}
	kept := h.samples[:0]
	for _, s := range h.samples {
		isOld := now.UnixMilli()-s.unixMs > denseEnds.Milliseconds()
		followsClosely := len(kept) > 0 && s.unixMs-kept[len(kept)-1].unixMs < sparseEndInterval.Milliseconds()
		if !isOld || !followsClosely {
			kept = append(kept, s)
		}
	}
	if len(kept) == maxEnds {
		// The first sample stays: it is the only proof that the oldest records have waited for longer.
		kept = slices.Delete(kept, 1, 2)
	}
	h.samples = append(kept, endSample{now.UnixMilli(), highWatermark, lastStableOffset})
}

func (h *endHistory) clear() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.samples = nil
}

func (h *endHistory) list(now time.Time) (ends []extension.PastEnd) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, s := range h.samples {
		ends = append(ends, extension.PastEnd{
			AgoMs: max(0, now.UnixMilli()-s.unixMs), HighWatermark: s.highWatermark, LastStableOffset: s.lastStableOffset,
		})
	}
	return ends
}

// sampleEnds samples the end of every log that this broker leads.
func (m *Manager) sampleEnds() {
	now := m.now()
	for _, p := range m.partitions() {
		if p.Err() != nil || p.Role().Kind != partitionstate.RoleLeader {
			// A follower's log can be truncated, and consumers may be unable to read it until it leads again.
			p.ends.clear()
			continue
		}
		v := p.log().View()
		p.ends.add(now, v.HighWatermark, v.LastStableOffset)
		v.Release()
	}
}

// Backlog returns the recent ends of the log and, for each position, the first record that a consumer has yet to
// process. It leaves AcknowledgedMs at -1, and omits the positions for which no lookups are left.
func (p *Partition) Backlog(positions []extension.BacklogPosition, lookups *Lookups) extension.Backlog {
	backlog := extension.Backlog{Ends: p.ends.list(p.m.now())}
	v := p.log().View()
	defer v.Release()
	backlog.Ends = append(backlog.Ends,
		extension.PastEnd{HighWatermark: v.HighWatermark, LastStableOffset: v.LastStableOffset})
	for _, position := range positions {
		if *lookups <= 0 {
			break
		}
		next, isCertain := lookups.nextRecord(v, position.Offset)
		waiting := extension.WaitingRecord{Offset: -1, AcknowledgedMs: -1}
		if next < v.HighWatermark {
			waiting.Offset, waiting.MayBeGap = next, !isCertain || v.MayBeGap(next)
		}
		backlog.Waiting = append(backlog.Waiting, waiting)
	}
	return backlog
}

// Lookups is the number of searches for a record that one request may still make.
type Lookups int

// nextRecord is log.View.NextRecord. isCertain is false if the search has given up.
func (l *Lookups) nextRecord(v *log.View, offset int64) (next int64, isCertain bool) {
	const headersPerLookup = 32 // a long search counts as several
	next, skipped := v.NextRecord(offset)
	*l -= Lookups(1 + skipped/headersPerLookup)
	return next, skipped < log.MaxBatchesSkipped
}

// Unread returns, for each offset, the first record below bound that a consumer at that offset has yet to process. It
// omits the offsets for which no lookups are left.
func (p *Partition) Unread(offsets []int64, bound int64, lookups *Lookups) extension.OffsetTimes {
	v := p.log().View()
	defer v.Release()
	now := p.m.now().UnixMilli()
	times := extension.OffsetTimes{LogStart: v.LogStartOffset, LocalStart: v.LocalLogStartOffset}
	for _, offset := range offsets {
		if *lookups <= 0 {
			break
		}
		next, _ := lookups.nextRecord(v, offset)
		if next >= min(bound, v.HighWatermark) {
			times.Timestamps = append(times.Timestamps, extension.TimeNoRecord)
			times.Next = append(times.Next, extension.NextRecord{Offset: bound})
			continue
		}
		timestamp := max(v.TimestampAt(max(next, v.LocalLogStartOffset)), extension.TimeUnknown)
		arrived := p.m.arrivals.of(p.topicIDPartition(), next, timestamp, now)
		times.Timestamps = append(times.Timestamps, timestamp)
		times.Next = append(times.Next, extension.NextRecord{Offset: next, WaitedMs: now - arrived, InGaps: v.OffsetsInGaps(next, bound)})
	}
	return times
}

package log

import (
	"math"
	"path/filepath"
	"time"

	"github.com/stelelog/stele/internal/storage/segment"
)

// Dirtiness describes how much of a log needs compaction.
type Dirtiness struct {
	// FirstDirty is the first uncleaned offset. Uncleanable is the base of the first segment that must not be cleaned.
	FirstDirty, Uncleanable int64
	CleanBytes, DirtyBytes  int64
	// Overdue is set if a dirty record is older than max.compaction.lag.ms.
	Overdue bool

	truncations int // of the log when this was computed
}

// Ratio returns the dirty fraction of the cleanable bytes, from 0 to 1.
func (d Dirtiness) Ratio() float64 {
	if d.CleanBytes+d.DirtyBytes == 0 {
		return 0
	}
	return float64(d.DirtyBytes) / float64(d.CleanBytes+d.DirtyBytes)
}

// Cleanable reports whether the log exceeds minRatio (min.cleanable.dirty.ratio) or is overdue.
func (d Dirtiness) Cleanable(minRatio float64) bool {
	return d.DirtyBytes > 0 && (d.Ratio() > minRatio || d.Overdue)
}

// Dirtiness computes the log's cleanable range. reset is set if the cleaner checkpoint was ignored because it is beyond
// the log end offset.
func (l *Log) Dirtiness(now time.Time) (d Dirtiness, reset bool, err error) {
	v := l.View()
	defer v.Release()
	if v.closed {
		return Dirtiness{}, false, ErrClosed
	}
	c := l.config.Load()
	if l.compaction.paused.Load() || c.Paused(now) || c.CompactionHeld {
		// An empty range keeps the cleaner away from the log.
		return Dirtiness{FirstDirty: v.LogStartOffset, Uncleanable: v.LogStartOffset, truncations: v.truncations}, false, nil
	}
	first := l.compaction.cleanedTo.Load()
	if first < v.LogStartOffset || first > v.EndOffset {
		// Below the start, the log was never cleaned or its start has advanced since, which is normal. Beyond the end,
		// the checkpoint describes records that the log no longer has.
		reset = first > v.EndOffset
		first = v.LogStartOffset
	}
	segs := v.list.segs
	from := v.list.find(first)
	nowMs := now.UnixMilli()
	bound := min(l.cleanableBound(v, from, nowMs, c.MinCompactionLagMs), l.boundForPoints(v, c, nowMs))
	bound = max(first, bound)
	d.truncations = v.truncations
	d.FirstDirty = first
	d.Uncleanable = segs[v.list.find(bound)].base // only whole segments are cleaned
	for i, s := range segs {
		if s.base < first {
			d.CleanBytes += v.state(i).size
		}
	}
	for i := v.list.find(min(first, d.Uncleanable)); i < len(segs) && segs[i].base < d.Uncleanable; i++ {
		d.DirtyBytes += v.state(i).size
	}
	if d.DirtyBytes > 0 && c.MaxCompactionLagMs < math.MaxInt64 {
		d.Overdue, err = overdue(v, from, nowMs-c.MaxCompactionLagMs)
	}
	return d, reset, err
}

// cleanableBound returns the offset from which no record may be compacted yet. from is the first dirty segment.
func (l *Log) cleanableBound(v *View, from int, nowMs, minLagMs int64) int64 {
	segs := v.list.segs
	active := len(segs) - 1
	// A record above the last stable offset may yet be aborted or truncated, so it must not supersede another.
	bound := min(v.LastStableOffset, segs[active].base)
	if minLagMs <= 0 {
		// Without min.compaction.lag.ms, not even a timestamp in the future holds a segment back.
		return bound
	}
	for i := from; i < active; i++ {
		if l.segmentMaxTimestamp(v, i) > nowMs-minLagMs {
			return min(bound, segs[i].base)
		}
	}
	return bound
}

// rollIfOverdue closes an active segment whose first record is older than max.compaction.lag.ms (KIP-354). An append does
// that too, but the last tombstone of an idle topic would never be compacted, and its value never be removed.
func (l *Log) rollIfOverdue(now time.Time) error {
	c := l.config.Load()
	hasDeadline := c.Cleanup.Compacts() && c.MaxCompactionLagMs < math.MaxInt64
	if !hasDeadline || l.compaction.paused.Load() || c.Paused(now) || c.CompactionHeld {
		return nil
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	first := l.activeMeta.firstTimestamp
	isOverdue := l.active.size > 0 && first > 0 && now.UnixMilli()-first > c.MaxCompactionLagMs
	if l.usable() != nil || !isOverdue || !l.mayCloseSegment(l.active.size) {
		return nil
	}
	if err := l.roll(l.leo); err != nil {
		return l.diskError("roll", err)
	}
	return nil
}

// overdue reports whether a sealed segment at index from or later starts with a batch older than before (Unix ms).
func overdue(v *View, from int, before int64) (bool, error) {
	for i := from; i < len(v.list.segs)-1; i++ {
		first, err := firstTimestamp(v.list.segs[i].file, v.state(i).size)
		if err != nil {
			return false, err
		}
		if first > 0 && first < before {
			return true, nil
		}
	}
	return false, nil
}

// segmentMaxTimestamp returns the max timestamp of segment i, or its modification time if it has none.
func (l *Log) segmentMaxTimestamp(v *View, i int) int64 {
	if t := v.state(i).maxTimestamp.timestamp; t >= 0 {
		return t
	}
	info, err := l.o.FS.Stat(filepath.Join(l.Dir(), segment.LogName(v.list.segs[i].base)))
	if err != nil {
		return l.now().UnixMilli() // treat as new, so that it is not cleaned
	}
	return info.ModTime().UnixMilli()
}

// CompactedTo returns an offset below which compaction may have removed records.
func (l *Log) CompactedTo() int64 {
	v := l.View()
	defer v.Release()
	return max(l.compaction.cleanedTo.Load(), v.Removal.End)
}

// CompactionReliedOn reports whether compaction may have removed records below offset because of records from offset on. A
// log that is truncated there could then lack the latest value of a key.
func (l *Log) CompactionReliedOn(offset int64) bool {
	reliedTo := l.CompactedTo()
	l.mu.Lock()
	defer l.mu.Unlock()
	// Compaction relies only on committed records. The stored offset may be too high, and must not make a replica give up its
	// log for the uncommitted records that it truncates after every ordinary leader change.
	if offset < l.hw {
		reliedTo = max(reliedTo, l.compaction.reliedTo)
	}
	keepsAndRemoves := l.logStart < offset && offset < l.leo
	if l.usable() != nil || !keepsAndRemoves || reliedTo <= l.logStart {
		return false
	}
	if offset < reliedTo {
		return true
	}
	// A transaction that is open at offset was compacted by its marker, and the next history may end it the other way.
	producers, err := l.replayProducers(l.list.segs[:l.list.find(offset)+1], l.stateOf, offset, offset)
	if err != nil {
		return false // the truncation needs the same replay, and reports the error
	}
	// After a replay, FirstUnstable would also count the transactions whose markers are below offset and stay.
	first, isOpen := producers.FirstOpen()
	return isOpen && first < reliedTo
}

package log

import (
	"cmp"
	"errors"
	"path/filepath"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/base/saturate"
	"github.com/stelelog/stele/internal/storage/segment"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// Retention by time keeps a segment that a declared reader still needs, for at most Config.ReaderWaitMs (P21). Such segments
// are the first to go when a disk runs short, so keeping them never costs a write.

// KeptSegment is a segment that is past retention.ms, and is kept for a reader.
type KeptSegment struct {
	// End is the offset after the segment, and Size its size in bytes.
	End, Size int64
	// UntilMs is when the wait ends, in Unix ms.
	UntilMs int64
}

// WaitEnd returns the time until which retention waits for the readers of a segment, given its largest timestamp and when it
// was stored. All times are in Unix ms. A backfill has records that are past retention.ms when they arrive, and their wait
// counts from that arrival.
func (c *Config) WaitEnd(timestamp, stored int64) int64 {
	return saturate.Add(max(saturate.Add(timestamp, c.RetentionMs), stored), c.ReaderWaitMs)
}

// SetNeededFrom sets the first offset that a declared reader has yet to process. It is 0 until the first call, so a log that
// knows no positions keeps all records, within Config.ReaderWaitMs.
func (l *Log) SetNeededFrom(offset int64) { l.retention.neededFrom.Store(offset) }

// NeededFrom returns the argument of the last SetNeededFrom.
func (v *View) NeededFrom() int64 { return v.log.retention.neededFrom.Load() }

// StoredAt returns when the local segment with a base offset was last written, in Unix ms, or 0 if that is unknown.
func (v *View) StoredAt(base int64) int64 {
	info, err := v.log.o.FS.Stat(filepath.Join(v.dir, segment.LogName(base)))
	if err != nil {
		return 0
	}
	return info.ModTime().UnixMilli()
}

// KeptForReaders returns the segments that the latest run of retention has kept for readers, oldest first. It does not lock the
// log. The caller must not modify the result.
func (l *Log) KeptForReaders() []KeptSegment {
	kept := l.retention.kept.Load()
	if kept == nil {
		return nil
	}
	start := l.cur.Load().LogStartOffset
	first := slices.IndexFunc(*kept, func(s KeptSegment) bool { return s.End > start })
	if first < 0 {
		return nil
	}
	return (*kept)[first:]
}

// SetKeptForReaders sets the result of KeptForReaders. Package tier calls it for a tiered log.
func (l *Log) SetKeptForReaders(kept []KeptSegment) { l.retention.kept.Store(&kept) }

// waitsForReaders reports whether segment i, which is past retention.ms, must stay. The caller holds mu.
func (l *Log) waitsForReaders(i int, c *Config, nowMs int64) bool {
	isNeeded := c.ReaderWaitMs > 0 && l.stateOf(i).end > l.retention.neededFrom.Load()
	return isNeeded && nowMs <= c.WaitEnd(l.retentionTimestamp(i), l.modifiedAt(i))
}

// findKept returns the segments that retention.ms would have deleted without the wait. The caller holds mu.
func (l *Log) findKept(c *Config, nowMs int64) (kept []KeptSegment) {
	if c.ReaderWaitMs == 0 {
		return nil
	}
	for i := range l.countDeletable(func(i int) bool { return l.isPastRetention(i, c, nowMs) }) {
		st := l.stateOf(i)
		kept = append(kept, KeptSegment{End: st.end, Size: st.size, UntilMs: c.WaitEnd(l.retentionTimestamp(i), l.modifiedAt(i))})
	}
	return kept
}

// giveUpKept deletes the segments up to the offset end that are past retention.ms, and removes their files at once.
func (l *Log) giveUpKept(end int64, now time.Time) error {
	defer l.DeleteDue(now.Add(farAhead))
	l.lockForHousekeeping()
	defer l.mu.Unlock()
	if err := l.usable(); err != nil {
		return err
	}
	// The settings may have changed since the segments were kept.
	c, agreed := l.config.Load(), l.o.Clocks.Agree(now)
	if !c.limitsApply(agreed) {
		return nil
	}
	_, err := l.retainWhile(events.ByRetentionTime, func(i int) bool {
		return l.stateOf(i).end <= end && l.isPastRetention(i, c, agreed.UnixMilli())
	})
	return err
}

// maxRoomForWrites bounds the default of roomForWrites on a large volume, where 10% would end every wait far too early.
const maxRoomForWrites = 4 << 30

// roomForWrites returns the free space of a directory, and how much of it must be free before retention may wait. That is well
// above the soft limit, so that producers are not even throttled while the kept segments go.
func (d *Dirs) roomForWrites(ld *logDir) (free, needed int64, ok bool) {
	total, free, err := d.o.FS.Usage(ld.path)
	if err != nil || total <= 0 {
		return 0, 0, false
	}
	status, _ := ld.space.Describe() // its limits are 0 if they are turned off
	return free, max(2*status.Limits.Soft, 2*status.Limits.Reserve, min(total/10, maxRoomForWrites)), true
}

// TimeUntilReclaim forecasts when the directory at path begins to delete the segments that it keeps for readers. ok is false
// unless the directory fills steadily, and will be full within hours.
func (d *Dirs) TimeUntilReclaim(path string) (left time.Duration, ok bool) {
	ld, exists := d.dir(path)
	if !exists {
		return 0, false
	}
	status, _ := ld.space.Describe()
	if !status.HasTimeLeft {
		return 0, false
	}
	free, needed, isKnown := d.roomForWrites(ld)
	return saturate.Seconds(float64(max(0, free-needed)) / status.BytesPerSecond), isKnown
}

// ReclaimKept deletes segments that are kept for readers, in each directory that is short of space. Those whose wait would end
// first go first. It reports whether it has tried to delete any. Call it about once a second, and after Retain.
func (d *Dirs) ReclaimKept(now time.Time) (reclaimed bool) {
	type candidate struct {
		KeptSegment
		log *Log
	}
	byDir := map[*logDir][]candidate{}
	for _, l := range d.Logs() {
		// The kept segments of a tiered log are in the store.
		if kept := l.KeptForReaders(); len(kept) > 0 && !l.config.Load().Tiered {
			ld := d.dirOf(l)
			for _, s := range kept {
				byDir[ld] = append(byDir[ld], candidate{s, l})
			}
		}
	}
	for ld, candidates := range byDir {
		free, needed, isKnown := d.roomForWrites(ld)
		if !isKnown || free >= needed {
			continue
		}
		slices.SortStableFunc(candidates, func(a, b candidate) int { return cmp.Compare(a.UntilMs, b.UntilMs) })
		var freed int64
		for _, c := range candidates {
			if free+freed >= needed {
				break
			}
			before := c.log.Size()
			if err := c.log.giveUpKept(c.End, now); err != nil && !errors.Is(err, ErrClosed) {
				d.o.Logger.Error("failed to delete records that were kept for readers", "topic", c.log.o.Topic,
					"partition", c.log.o.Partition, "error", err)
			}
			freed += max(0, before-c.log.Size())
		}
		reclaimed = true
		if freed > 0 {
			d.o.Logger.Warn("records that were kept for readers were deleted early, because the disk needs the space",
				"dir", ld.path, "bytes", freed, "usableBytes", free)
		}
	}
	return reclaimed
}

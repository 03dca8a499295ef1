package log

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/base/saturate"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/storage/leaderepoch"
	"github.com/stelelog/stele/internal/storage/segment"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// AdvanceLogStart durably raises the log start offset, for DeleteRecords or to follow the leader. A lower offset is
// ignored; one above the high watermark returns *OffsetOutOfRangeError. The next Retain deletes the segments below it.
func (l *Log) AdvanceLogStart(offset int64, reason string) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.usable(); err != nil {
		return err
	}
	if offset > l.hw {
		// The log start offset must not pass the high watermark (P2).
		return &OffsetOutOfRangeError{Requested: offset, LogStart: l.logStart, EndOffset: l.hw}
	}
	if offset > l.logStart {
		l.moveLogStart(offset, reason)
		l.durable.checkpointsChanged()
	}
	// Also if the offset is not new: this may be the retry of a call that failed to save it.
	return l.savePositionsDue()
}

// moveLogStart raises the log start offset and publishes a view. The caller holds mu.
func (l *Log) moveLogStart(offset int64, reason string) {
	from := l.logStart
	l.logStart = offset
	l.hw = max(l.hw, offset)
	l.epochs.update(l.epochs.cache.TruncateFromStart(offset))
	l.publish()
	// Deleted records need no flush. This comes after publish; see Dirs.writePositions.
	l.durable.raiseRecoveryPoint(offset)
	l.event(Event{Kind: EventLogStartMoved, From: from, To: offset, Cause: reason})
}

// LogStartToSave returns the log start offset and whether it must be checkpointed, which is when the first segment's
// name does not imply it. It never does in a tiered log. A closed log with records saves it anyway, so that the next
// Open notices if the first segment has disappeared.
func (l *Log) LogStartToSave() (int64, bool) {
	v := l.cur.Load()
	tiered := v.remote.used() || l.config.Load().Tiered
	implied := v.LogStartOffset <= v.firstBase && !tiered && !l.durable.deletionsUnsynced.Load()
	closedWithRecords := v.closed && v.EndOffset > v.LogStartOffset
	return v.LogStartOffset, !implied || closedWithRecords
}

// Retain deletes segments that are below the log start offset or breach retention.bytes or retention.ms, and returns
// their number. It also removes files whose deletion delay has passed.
func (l *Log) Retain(now time.Time) (int, error) {
	l.DeleteDue(now)
	l.lockForHousekeeping()
	defer l.mu.Unlock()
	if err := l.usable(); err != nil {
		return 0, err
	}
	now = l.o.Clocks.Agree(now)
	c := l.config.Load()
	l.retention.heldUntil.Store(l.findFutureHold(c, now.UnixMilli()))
	// Segments below the log start offset are deleted whatever the cleanup policy is.
	deleted, err := l.retainWhile("log start", func(i int) bool {
		if isActive := i+1 == len(l.list.segs); isActive {
			// An idle mirror has no retention that would ever roll its active segment.
			return c.FollowsLogStart && !c.Tiered && l.leo <= l.logStart
		}
		return l.list.segs[i+1].base <= l.logStart
	})
	if !c.limitsApply(now) && !c.Tiered {
		l.SetKeptForReaders(nil)
	}
	if err != nil || !c.limitsApply(now) {
		return deleted, err
	}
	bySize, err := l.retainBytes(c)
	deleted += bySize
	if err != nil {
		return deleted, err
	}
	byAge, err := l.retainAge(c, now.UnixMilli())
	l.SetKeptForReaders(l.findKept(c, now.UnixMilli()))
	return deleted + byAge, err
}

// limitsApply reports whether the log itself applies retention.ms and retention.bytes. Package tier applies them to a tiered log,
// because they span both tiers.
func (c *Config) limitsApply(now time.Time) bool {
	return c.Cleanup.Deletes() && !c.Tiered && !c.Paused(now)
}

// retainBytes applies retention.bytes. The caller holds mu.
func (l *Log) retainBytes(c *Config) (deleted int, err error) {
	if c.RetentionBytes < 0 || l.size() < c.RetentionBytes {
		return 0, nil
	}
	surplus := l.size() - c.RetentionBytes
	return l.retainWhile(events.ByRetentionSize, func(i int) bool {
		// A segment is deleted only if the rest still reaches the limit.
		surplus -= l.stateOf(i).size
		return surplus >= 0
	})
}

// retainAge applies retention.ms. The caller holds mu.
func (l *Log) retainAge(c *Config, nowMs int64) (deleted int, err error) {
	if c.RetentionMs < 0 {
		return 0, nil
	}
	return l.retainWhile(events.ByRetentionTime, func(i int) bool {
		largest := l.retentionTimestamp(i)
		if largest-nowMs > c.TimestampAfterMaxMs {
			// A timestamp far in the future keeps this segment and all later ones, which can fill the disk.
			l.heldByFuture(l.list.segs[i].base, largest)
		}
		return nowMs-largest > c.RetentionMs && !l.waitsForReaders(i, c, nowMs)
	})
}

// isPastRetention reports whether segment i breaches retention.ms. The caller holds mu.
func (l *Log) isPastRetention(i int, c *Config, nowMs int64) bool {
	return c.RetentionMs >= 0 && nowMs-l.retentionTimestamp(i) > c.RetentionMs
}

func (l *Log) stateOf(i int) *segmentState {
	if i == len(l.list.segs)-1 {
		return &l.active
	}
	return &l.list.segs[i].sealed
}

// retentionTimestamp returns the max timestamp of segment i, or its modification time if it has none. A segment
// whose timestamps are not all known expires no earlier than the next one.
func (l *Log) retentionTimestamp(i int) int64 {
	if st := l.stateOf(i); st.hidesBatches() && i+1 < len(l.list.segs) {
		return max(st.maxTimestamp.timestamp, l.retentionTimestamp(i+1))
	}
	if largest := l.stateOf(i).maxTimestamp.timestamp; largest >= 0 {
		return largest
	}
	return l.modifiedAt(i)
}

// modifiedAt returns when segment i was last written, in Unix ms.
func (l *Log) modifiedAt(i int) int64 {
	info, err := l.o.FS.Stat(l.path(segment.LogName(l.list.segs[i].base)))
	if err != nil {
		return l.now().UnixMilli() // treat as new, so that it is not deleted
	}
	return info.ModTime().UnixMilli()
}

// HeldByFuture returns a timestamp in the future (Unix ms) without which a segment would have been deleted or compacted
// by the latest Retain, or 0. That segment holds up all later ones. It does not lock the log.
func (l *Log) HeldByFuture() int64 { return l.retention.heldUntil.Load() }

// findFutureHold computes the result of HeldByFuture. The caller holds mu.
func (l *Log) findFutureHold(c *Config, nowMs int64) int64 {
	// Producers may be this far ahead by default (message.timestamp.after.max.ms), and such a delay ends by itself.
	const toleratedMs = 60 * 60 * 1000
	// With retention.bytes or local retention, the log cannot outgrow its disk.
	expiresOnlyByAge := c.Cleanup.Deletes() && c.RetentionMs >= 0 && c.RetentionBytes < 0 && !c.Tiered
	compactsByAge := c.Cleanup.Compacts() && c.MinCompactionLagMs > 0
	for i, seg := range l.list.segs {
		timestamp := l.stateOf(i).maxTimestamp.timestamp
		if timestamp <= nowMs+toleratedMs {
			continue
		}
		age := nowMs - l.modifiedAt(i)
		isDirty := seg.base >= l.compaction.cleanedTo.Load()
		holdsRetention := expiresOnlyByAge && age > c.RetentionMs
		holdsCompaction := compactsByAge && isDirty && age > c.MinCompactionLagMs
		if holdsRetention || holdsCompaction {
			return timestamp
		}
	}
	return 0
}

// heldByFuture emits EventHeldByFuture once for a segment, although every retention pass meets it.
func (l *Log) heldByFuture(base, largest int64) {
	if l.retention.blockedSegment == base {
		return
	}
	l.retention.blockedSegment = base
	l.event(Event{Kind: EventHeldByFuture, From: base, To: l.leo,
		Cause: "max timestamp " + time.UnixMilli(largest).UTC().Format(time.RFC3339)})
}

// countDeletable returns how many of the oldest segments qualify and are below the high watermark.
func (l *Log) countDeletable(qualifies func(i int) bool) int {
	n, last := 0, len(l.list.segs)-1
	for ; n <= last; n++ {
		end := l.leo
		if n < last {
			end = l.list.segs[n+1].base
		}
		// An empty active segment would only be replaced by another, and a gap keeps the positions in it in range. Deleting
		// uncommitted records would move the log start offset past the high watermark (P2).
		isEmptyActive := n == last && !l.activeHasRecords()
		hasUncommitted := l.hw < end
		if isEmptyActive || hasUncommitted || !qualifies(n) {
			break
		}
	}
	// A gap that another gap has followed is sealed without records. It too must wait for the next records.
	for n > 0 && l.stateOf(n-1).isOnlyGap(l.list.segs[n-1].base) {
		n--
	}
	return n
}

// retainWhile deletes the oldest segments while they qualify and are below the high watermark.
func (l *Log) retainWhile(cause string, qualifies func(i int) bool) (int, error) {
	n, last := l.countDeletable(qualifies), len(l.list.segs)-1
	if n == 0 {
		return 0, nil
	}
	if n > last {
		// All segments qualify, but a log needs an active one.
		switch err := l.roll(l.leo); {
		case IsFull(err) && last > 0:
			n = last // cannot roll on a full disk; delete only the sealed segments
		case err != nil:
			return 0, l.diskError("roll", err)
		}
	}
	return n, l.deleteOldest(n, cause)
}

// deleteOldest raises the log start offset over the n oldest segments and removes them.
func (l *Log) deleteOldest(n int, cause string) error {
	if newStart := l.list.segs[n].base; newStart > l.logStart {
		// DeleteRecords may already have moved it further, into the first segment that stays.
		l.moveLogStart(newStart, cause)
	}
	return l.removeOldest(n, cause, nil)
}

// removeOldest takes the n oldest segments out of the log, then renames their files.
func (l *Log) removeOldest(n int, cause string, keep *discarding) error {
	gone := l.list.segs[:n]
	newStart := l.list.segs[n].base
	event := Event{Kind: EventSegmentsDeleted, From: gone[0].base, To: newStart, Cause: keep.explain(cause)}
	for i := range gone {
		event.Bytes += l.stateOf(i).size
	}
	// Keep checkpointing the log start offset until the renames are durable, since a crash could undo them.
	l.durable.deletionsUnsynced.Store(true)
	l.setSegments(slices.Clone(l.list.segs[n:]))
	l.publish()
	if err := l.retireSegments(gone, oldestFirst, keep); err != nil {
		return l.offlineUnlessTyped("delete segments", err)
	}
	l.durable.deletionsUnsynced.Store(false)
	// Retention must work on a full disk. Outdated epochs are harmless in a tiered log, but in any other Open would
	// take them for those of a missing segment.
	if err := l.persistEpochs(); err != nil && !l.remote.used() {
		if err := dropEpochsIfFull(l.o.FS, l.path(leaderepoch.CheckpointName), err); err != nil {
			return l.diskError("write "+leaderepoch.CheckpointName, err)
		}
	}
	l.event(event)
	return nil
}

// retireOrder is the order in which segments are removed. It is chosen so that a crash leaves no gap.
type retireOrder uint8

const (
	oldestFirst retireOrder = iota // for retention
	newestFirst                    // for a truncation
)

// retireSegments renames segment files for deletion after file.delete.delay.ms. keep, if not nil, gets the .log files
// instead.
func (l *Log) retireSegments(segs []*logSegment, order retireOrder, keep *discarding) error {
	if len(segs) == 0 {
		return nil
	}
	ordered := slices.Clone(segs)
	if order == newestFirst {
		slices.Reverse(ordered)
	}
	due := l.now().Add(saturate.Millis(l.config.Load().FileDeleteDelayMs))
	for _, s := range ordered {
		s.pin()
		// The indexes go first. Open takes indexes without their .log file for the traces of a missing one.
		for _, name := range segment.IndexNames(s.base) {
			if err := l.retireFile(name, due); err != nil {
				return err
			}
		}
		if err := keep.take(s); err != nil {
			return err
		}
		for _, name := range [...]string{segment.LogName(s.base), segment.SnapshotName(s.base)} {
			if err := l.retireFile(name, due); err != nil {
				return err
			}
		}
	}
	return l.syncDirLending()
}

func (l *Log) retireFile(name string, due time.Time) error {
	from, to := l.path(name), l.path(name+segment.DeletedSuffix)
	if err := renameUsingReserve(l.o.FS, l.o.space, from, to); err != nil {
		if isNotExist(err) {
			// Not every segment has every file, and the .log file may have been taken to be kept.
			return nil
		}
		return err
	}
	l.opened.names = nil
	if strings.HasSuffix(name, ".snapshot") {
		l.producers.snapshotRemoved(segment.SnapshotOffset(name))
	}
	l.retention.pendingDeletes = append(l.retention.pendingDeletes, pendingDelete{to, due})
	return nil
}

// DeleteDue removes the files whose deletion delay has passed. Appends do not wait while the file system frees them.
func (l *Log) DeleteDue(now time.Time) {
	for _, name := range logFilesFirst(l.takeDue(now)) {
		if f := l.unlink(name); f != nil {
			_ = f.Close() // it was only opened for reading
		}
	}
}

// logFilesFirst returns the names of retired files in the order in which they are removed.
//
// A compaction gives its new segment the base offset of the old one. The old .log file then looks like the evidence that
// the new segment was deleted on purpose, unless the old indexes are still there; see segment.WasDeleted. So it must be
// gone, durably, before they are. Otherwise a new .log file that went missing would not be noticed.
func logFilesFirst(names []string) []string {
	var logFiles, others []string
	for _, name := range names {
		if _, ok := retiredLogFile(name); ok {
			logFiles = append(logFiles, name)
		} else {
			others = append(others, name)
		}
	}
	return append(logFiles, others...)
}

// retiredLogFile reports whether name is that of a .log file that awaits deletion, and returns its base offset.
func retiredLogFile(name string) (base int64, ok bool) {
	base, ok = segment.FileOffset(name)
	return base, ok && name == segment.LogName(base)+segment.DeletedSuffix
}

// takeDue returns the names of the files whose deletion delay has passed, and forgets them.
func (l *Log) takeDue(now time.Time) (names []string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	kept := l.retention.pendingDeletes[:0]
	for _, p := range l.retention.pendingDeletes {
		if p.due.After(now) {
			kept = append(kept, p)
		} else {
			names = append(names, filepath.Base(p.path))
		}
	}
	l.retention.pendingDeletes = kept
	return names
}

// unlink removes a retired file from the log's directory. It returns the file, still open, or nil. A file that
// it fails to remove is removed at the next startup.
//
// A file system frees a file when its last name and its last descriptor are gone. ext4 takes about a millisecond per
// megabyte for that, and with the mount option discard even a small index can wait for a busy disk. The descriptor moves
// that time to the caller's Close, outside the lock. The name must be removed under the lock, because a compaction may
// be retiring another file to it.
func (l *Log) unlink(name string) vfs.File {
	l.lockForHousekeeping()
	defer l.mu.Unlock()
	if l.usable() != nil {
		// In a failed log, the renamed files may be all that explains a deletion that was not completed.
		return nil
	}
	f, openErr := l.o.FS.OpenFile(l.path(name), os.O_RDONLY, 0)
	_ = l.o.FS.Remove(l.path(name))
	base, isLogFile := retiredLogFile(name)
	hasSuccessor := isLogFile && slices.ContainsFunc(l.list.segs, func(s *logSegment) bool { return s.base == base })
	if hasSuccessor {
		// See logFilesFirst.
		if err := l.syncDirLending(); err != nil {
			_ = l.diskError("delete segments", err) // reported by the log directory
		}
	}
	if openErr != nil {
		return nil // no descriptor was free, for example; then the removal has freed the file
	}
	return f
}

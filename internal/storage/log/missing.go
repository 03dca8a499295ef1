package log

import (
	"math"
	"path/filepath"
	"slices"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/storage/leaderepoch"
	"github.com/stelelog/stele/internal/storage/segment"
)

// This file has the part of Open that deals with missing segment files. The evidence is in package segment.

// missingRange returns the damage of a segment that has size bytes of batches up to offset from, and none up to to.
func missingRange(from, to, size int64) damagedRange {
	return damagedRange{
		from: from, to: to, pos: size, end: size,
		cause: segment.DescribeGap(from, to),
	}
}

// missing reports whether the range stands for batches that are gone, rather than for invalid bytes.
func (r damagedRange) missing() bool { return r.pos == r.end }

// replaceMissingFiles creates an empty .log file for each missing one, so that the log keeps its start offset and the
// damage has a segment that Repair can replace.
func (d *loader) replaceMissingFiles() error {
	l := d.l
	first := int64(math.MaxInt64)
	for _, name := range l.opened.names {
		if base, ok := segment.FileOffset(name); ok && name == segment.LogName(base) {
			first = min(first, base)
		}
	}
	logStart, exactStart, err := d.expectedStart(first)
	if err != nil {
		return err
	}
	for _, base := range segment.MissingFiles(l.opened.names, logStart, exactStart) {
		// A power loss can keep the indexes of an unflushed segment and lose its .log file. Recovery ends the log
		// there.
		// That cannot happen to the first segment, whose name is durable before any later one exists.
		// Without a recovery point the segment may have been flushed, and recovery ends the log at no gap.
		unflushed := !l.o.Clean && l.o.RecoveryPoint >= 0 && base >= l.o.RecoveryPoint
		if unflushed && base > first {
			continue
		}
		if err := vfs.WriteFileAtomic(l.o.FS, l.path(segment.LogName(base)), nil); err != nil {
			return err
		}
		d.replaced = append(d.replaced, base)
		l.opened.names = append(l.opened.names, segment.LogName(base))
	}
	slices.Sort(l.opened.names)
	l.inventory.saved = segment.ReadInventory(l.o.FS, l.o.Dir, l.opened.names)
	d.knownGaps = l.o.closedLog().KnownGaps(l.o.FS, l.o.Dir, l.opened.names)
	return nil
}

// closedLog describes the log that o opens.
func (o *Options) closedLog() segment.ClosedLog {
	return segment.ClosedLog{
		LogStart: o.LogStart, CleanedTo: o.CleanedTo, Clean: o.Clean, Compacts: o.Config.Cleanup.Compacts(),
		TakenOver: o.takenOver,
	}
}

// expectedStart returns the arguments logStart and exactStart of segment.MissingFiles. first is the lowest base offset.
func (d *loader) expectedStart(first int64) (logStart int64, exact bool, err error) {
	l := d.l
	if l.remote.used() || l.config.Load().Tiered {
		return l.o.LogStart, false, nil // a tiered log starts below its first segment
	}
	// If there is no segment, or no offset before the first one is unaccounted for, no further evidence is needed.
	nothingUnexplained := first == 0 || first == math.MaxInt64 || first <= l.o.LogStart
	if l.o.Clean || nothingUnexplained {
		return l.o.LogStart, l.o.Clean, nil
	}
	// After a crash the log start offset checkpoint may predate retention. The leader epoch checkpoint does not,
	// because the renamed files of deleted segments outlast it; see trimEpochsOfDeleted. It can only be left over from
	// before a full truncation, and the log is then still empty.
	epochs, err := readEpochsIfValid(l.o.FS, l.path(leaderepoch.CheckpointName))
	earliest, ok := epochs.Earliest()
	if err != nil || !ok || earliest.StartOffset >= first {
		// The epochs show no record before the first segment.
		return l.o.LogStart, false, err
	}
	info, err := l.o.FS.Stat(l.path(segment.LogName(first)))
	// The size of a preallocated file does not show whether it has records.
	hasRecords := err == nil && info.Size() > 0 && !l.config.Load().Preallocate
	return max(l.o.LogStart, earliest.StartOffset), hasRecords, err
}

// readEpochsIfValid returns no epochs for a checkpoint that is missing or malformed, which Open rebuilds later.
func readEpochsIfValid(fsys vfs.FS, path string) (leaderepoch.Cache, error) {
	data, err := vfs.ReadFile(fsys, path)
	if err != nil && !isNotExist(err) {
		return leaderepoch.Cache{}, err
	}
	if epochs, invalid := leaderepoch.Parse(data); invalid == nil {
		return epochs, nil
	}
	return leaderepoch.Cache{}, nil
}

// trimEpochsOfDeleted removes the leader epochs of the oldest segments from the checkpoint, if a crash came between the
// renaming of their files and that. Once the files are removed, those epochs would look like the traces of a missing
// one.
func trimEpochsOfDeleted(fsys vfs.FS, dir string, names []string) error {
	deleted := false
	for _, name := range names {
		base, ok := segment.FileOffset(name)
		switch {
		case ok && name == segment.LogName(base)+segment.DeletedSuffix:
			deleted = deleted || segment.WasDeleted(names, base)
		case ok && (name == segment.LogName(base) || name == segment.LogName(base)+segment.SwapSuffix):
			// This is the first segment that is left, since the names are sorted.
			if !deleted || slices.Contains(names, remoteMarker) {
				// No segment before it was being deleted, or the epochs are still needed for the remote records.
				return nil
			}
			path := filepath.Join(dir, leaderepoch.CheckpointName)
			epochs, err := readEpochsIfValid(fsys, path)
			if trimmed := epochs.TruncateFromStart(base); err == nil && !trimmed.Equal(epochs) {
				return dropEpochsIfFull(fsys, path, leaderepoch.Write(fsys, path, trimmed))
			}
			return err
		}
	}
	return nil
}

// dropEpochsIfFull removes the outdated leader epoch checkpoint at path if err, the result of replacing it, means that
// the disk is full. Open rebuilds it from the segments.
func dropEpochsIfFull(fsys vfs.FS, path string, err error) error {
	if !IsFull(err) {
		return err
	}
	if err := segment.RemoveIfExists(fsys, path); err != nil {
		return err
	}
	return fsys.SyncDir(filepath.Dir(path))
}

// markIfMissing marks sealed segment i as damaged if it lacks batches, and reports whether it does. Its state has been
// loaded, and next is the base offset of the following segment.
func (d *loader) markIfMissing(i int, next int64) bool {
	if !d.lacksBatches(i, next) {
		if d.states[i].end < next && next <= d.knownGaps.ContiguousFrom {
			d.lastAcceptedGap = max(d.lastAcceptedGap, next)
		}
		return false
	}
	d.markMissing(i, next)
	return true
}

// lacksBatches reports whether batches between sealed segment i and the offset next were lost.
func (d *loader) lacksBatches(i int, next int64) bool {
	l, seg, st := d.l, d.segs[i], &d.states[i]
	if st.hidesBatches() {
		return false // an invalid header hides the segment's end; the scrub reports that
	}
	if slices.Contains(d.replaced, seg.base) {
		return true // the whole file was gone
	}
	extent := segment.SealedExtent{Base: seg.base, Size: st.size, End: st.end, Next: next}
	return extent.LacksBatches(l.o.FS, l.o.Dir, l.o.LogStart, d.knownGaps)
}

// markMissing records the offsets between the last batch of segment i and next as damage.
func (d *loader) markMissing(i int, next int64) {
	seg, st := d.segs[i], &d.states[i]
	d.l.damage.mark(seg, []damagedRange{missingRange(st.end, next, st.size)})
	d.l.damage.suspect(seg) // the gap may be a damaged base offset instead, which only a scrub can tell
	st.contents = batchesLost
	st.end = next
}

// reportMissing emits an event for each segment that markIfMissing has marked.
func (d *loader) reportMissing() {
	for _, seg := range d.segs {
		for _, r := range seg.damagedRanges() {
			cause := d.l.path(segment.LogName(seg.base)) + " " + r.cause
			d.l.event(Event{Kind: EventDamaged, From: r.from, To: r.to, Cause: cause})
		}
	}
}

// removeIndexesOfDeleted completes the deletion of segments whose .log file was renamed before a crash. Their indexes
// would otherwise look like those of a missing file once the renamed one is removed.
func removeIndexesOfDeleted(fsys vfs.FS, dir string, names []string) error {
	has := func(name string) bool {
		_, found := slices.BinarySearch(names, name)
		return found
	}
	removed := false
	for _, name := range names {
		base, ok := retiredLogFile(name)
		if !ok || !segment.WasDeleted(names, base) {
			continue
		}
		if has(segment.LogName(base)) || has(segment.LogName(base)+segment.SwapSuffix) {
			continue // a new segment has this base offset, and the indexes may be its own
		}
		for _, index := range [...]string{segment.IndexName(base), segment.TimeIndexName(base)} {
			if !has(index) {
				continue
			}
			if err := fsys.Remove(filepath.Join(dir, index)); err != nil {
				return err
			}
			removed = true
		}
	}
	if !removed {
		return nil
	}
	return fsys.SyncDir(dir)
}

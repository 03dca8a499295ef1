package log

import (
	"fmt"
	"math"
	"path/filepath"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/storage/index"
	"github.com/stelelog/stele/internal/storage/leaderepoch"
)

// A segment file that was removed or emptied leaves a log that is still well-formed. It would look like compaction if
// the file was in the middle, and like retention if it was the first. Readers would skip its offsets, and other
// replicas would follow this one and delete their copies. This file has the evidence that tells the cases apart; Open,
// Verify and Salvage all use it.

// missingFiles returns the base offsets of the segments whose .log file is gone although a later one exists. names are
// the sorted files of a partition directory. logStart is the checkpointed log start offset, or -1, and exactStart is set
// if the first segment is known to have contained it.
func missingFiles(names []string, logStart int64, exactStart bool) (missing []int64) {
	var present, indexed []int64
	for _, name := range names {
		base, ok := fileOffset(name)
		switch {
		case !ok:
		case name == logName(base):
			present = append(present, base)
		case name == indexName(base), name == timeName(base):
			indexed = append(indexed, base)
		}
	}
	for _, base := range slices.Compact(indexed) {
		at, found := slices.BinarySearch(present, base)
		if found || at == len(present) || present[at] <= logStart {
			continue
		}
		// A compaction that is in progress, or was interrupted, has yet to give the new .log file its name.
		_, swapped := slices.BinarySearch(names, logName(base)+swapSuffix)
		if !wasDeleted(names, base) && !swapped {
			missing = append(missing, base)
		}
	}
	if !exactStart || logStart < 0 || len(present) == 0 {
		return missing
	}
	startIsCovered := present[0] <= logStart || (len(missing) > 0 && missing[0] <= logStart)
	if !startIsCovered {
		missing = slices.Insert(missing, 0, logStart) // its indexes are gone too
	}
	return missing
}

// wasDeleted reports whether a renamed .log file shows that the segment at base was deleted on purpose, although a power
// loss may have undone the renaming of its indexes. names are the sorted files of a partition directory.
func wasDeleted(names []string, base int64) bool {
	has := func(name string) bool {
		_, found := slices.BinarySearch(names, name)
		return found
	}
	// Compaction leaves the renamed files of the old segment next to the new one, which has the same base offset. They
	// say nothing about the new segment, unless another compaction is about to replace it.
	hasSuccessor := has(timeName(base)) && has(timeName(base)+deletedSuffix) &&
		has(indexName(base)) && has(indexName(base)+deletedSuffix)
	swapping := slices.ContainsFunc(names, func(name string) bool { return strings.HasSuffix(name, swapSuffix) })
	return has(logName(base)+deletedSuffix) && (!hasSuccessor || swapping)
}

// everCompacted reports whether the cleaner has rewritten segments of a log, or of the log that it was copied from.
// cleanedTo is the cleaner checkpoint.
func everCompacted(names []string, cleanedTo int64) bool {
	return cleanedTo > 0 || slices.Contains(names, removalName)
}

// sealedExtent describes a sealed segment for lacksBatches.
type sealedExtent struct {
	base, size int64
	end        int64 // the offset after its last batch
	next       int64 // the base offset of the following segment
}

// lacksBatches reports whether the offsets between the segment's last batch and the next segment were lost. Appends
// never leave such a gap, not even on a follower that copies a compacted log; see nextBase.
func (s sealedExtent) lacksBatches(fsys vfs.FS, dir string, logStart int64, compacted bool) bool {
	switch {
	case s.next <= max(s.end, logStart):
		return false
	case s.next-s.base > math.MaxInt32:
		return false // the next batch was too far from the base offset to be appended to this segment
	case !compacted:
		return true
	}
	// Compaction can remove any batches, but then it also replaces the indexes.
	if s.size > 0 {
		return false
	}
	data, err := vfs.ReadFile(fsys, filepath.Join(dir, timeName(s.base)))
	if err != nil {
		return false
	}
	entries, err := index.ParseTimeIndex(data)
	return err == nil && len(entries) > 0
}

// missingRange returns the damage of a segment that has size bytes of batches up to offset from, and none up to to.
func missingRange(from, to, size int64) damagedRange {
	return damagedRange{
		from: from, to: to, pos: size, end: size,
		cause: fmt.Sprintf("lacks offsets %d to %d: a segment file was removed or shortened", from, to-1),
	}
}

// missing reports whether the range stands for batches that are gone, rather than for invalid bytes.
func (r damagedRange) missing() bool { return r.pos == r.end }

// replaceMissingFiles creates an empty .log file for each missing one, so that the log keeps its start offset and the
// damage has a segment that Repair can replace.
func (d *loader) replaceMissingFiles() error {
	l := d.l
	first := int64(math.MaxInt64)
	for _, name := range l.names {
		if base, ok := fileOffset(name); ok && name == logName(base) {
			first = min(first, base)
		}
	}
	logStart, exactStart, err := d.expectedStart(first)
	if err != nil {
		return err
	}
	for _, base := range missingFiles(l.names, logStart, exactStart) {
		// A power loss can keep the indexes of an unflushed segment and lose its .log file. Recovery ends the log there.
		// That cannot happen to the first segment, whose name is durable before any later one exists.
		// Without a recovery point the segment may have been flushed, and recovery ends the log at no gap.
		unflushed := !l.o.Clean && l.o.RecoveryPoint >= 0 && base >= l.o.RecoveryPoint
		if unflushed && base > first {
			continue
		}
		if err := vfs.WriteFileAtomic(l.o.FS, l.path(logName(base)), nil); err != nil {
			return err
		}
		d.replaced = append(d.replaced, base)
		l.names = append(l.names, logName(base))
	}
	slices.Sort(l.names)
	d.compacted = l.config.Load().Cleanup.Compacts() || everCompacted(l.names, l.o.CleanedTo)
	return nil
}

// expectedStart returns the arguments logStart and exactStart of missingFiles. first is the lowest base offset.
func (d *loader) expectedStart(first int64) (logStart int64, exact bool, err error) {
	l := d.l
	if l.remote || l.config.Load().Tiered {
		return l.o.LogStart, false, nil // a tiered log starts below its first segment
	}
	if l.o.Clean || first == 0 || first == math.MaxInt64 || first <= l.o.LogStart {
		return l.o.LogStart, l.o.Clean, nil
	}
	// After a crash the log start offset checkpoint may predate retention. The leader epoch checkpoint does not, because
	// the renamed files of deleted segments outlast it; see trimEpochsOfDeleted. It can only be left over from before a
	// full truncation, and the log is then still empty.
	epochs, err := readEpochsIfValid(l.o.FS, l.path(epoch.CheckpointName))
	earliest, ok := epochs.Earliest()
	if err != nil || !ok || earliest.StartOffset >= first {
		return l.o.LogStart, false, err
	}
	info, err := l.o.FS.Stat(l.path(logName(first)))
	hasRecords := err == nil && info.Size() > 0 && !l.config.Load().Preallocate
	return max(l.o.LogStart, earliest.StartOffset), hasRecords, err
}

// readEpochsIfValid returns no epochs for a checkpoint that is missing or malformed, which Open rebuilds later.
func readEpochsIfValid(fsys vfs.FS, path string) (epoch.Cache, error) {
	data, err := vfs.ReadFile(fsys, path)
	if err != nil && !isNotExist(err) {
		return epoch.Cache{}, err
	}
	if epochs, invalid := epoch.Parse(data); invalid == nil {
		return epochs, nil
	}
	return epoch.Cache{}, nil
}

// trimEpochsOfDeleted removes the leader epochs of the oldest segments from the checkpoint, if a crash came between the
// renaming of their files and that. Once the files are removed, those epochs would look like the traces of a missing one.
func trimEpochsOfDeleted(fsys vfs.FS, dir string, names []string) error {
	deleted := false
	for _, name := range names {
		base, ok := fileOffset(name)
		switch {
		case ok && name == logName(base)+deletedSuffix:
			deleted = deleted || wasDeleted(names, base)
		case ok && (name == logName(base) || name == logName(base)+swapSuffix):
			if !deleted || slices.Contains(names, remoteMarker) {
				return nil
			}
			path := filepath.Join(dir, epoch.CheckpointName)
			epochs, err := readEpochsIfValid(fsys, path)
			if trimmed := epochs.TruncateFromStart(base); err == nil && !trimmed.Equal(epochs) {
				return dropEpochsIfFull(fsys, path, epoch.Write(fsys, path, trimmed))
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
	if err := removeIfExists(fsys, path); err != nil {
		return err
	}
	return fsys.SyncDir(filepath.Dir(path))
}

// markIfMissing marks sealed segment i as damaged if it lacks batches, and reports whether it does. Its state has been
// loaded, and next is the base offset of the following segment.
func (d *loader) markIfMissing(i int, next int64) bool {
	l, seg, st := d.l, d.segs[i], &d.states[i]
	if st.partial {
		return false // an invalid header hides the segment's end; the scrub reports that
	}
	extent := sealedExtent{base: seg.base, size: st.size, end: st.end, next: next}
	if !slices.Contains(d.replaced, seg.base) && !extent.lacksBatches(l.o.FS, l.o.Dir, l.o.LogStart, d.compacted) {
		return false
	}
	seg.damage.Store(&[]damagedRange{missingRange(st.end, next, st.size)})
	l.everDamaged.Store(true)
	l.suspect(seg) // the gap may be a damaged base offset instead, which only a scrub can tell
	st.incomplete, st.partial, st.end = true, true, next
	return true
}

// reportMissing emits an event for each segment that markIfMissing has marked.
func (d *loader) reportMissing() {
	for _, seg := range d.segs {
		for _, r := range seg.damagedRanges() {
			d.l.event(Event{Kind: EventDamaged, From: r.from, To: r.to, Cause: d.l.path(logName(seg.base)) + " " + r.cause})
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
		base, ok := fileOffset(name)
		if !ok || name != logName(base)+deletedSuffix || !wasDeleted(names, base) {
			continue
		}
		if has(logName(base)) || has(logName(base)+swapSuffix) {
			continue // a new segment has this base offset, and the indexes may be its own
		}
		for _, index := range [...]string{indexName(base), timeName(base)} {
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

// closedLog is what the files next to a closed partition directory say about it. Unknown offsets are -1.
type closedLog struct {
	logStart, cleanedTo int64
	clean               bool // the node was stopped cleanly
}

// readClosedLog ignores checkpoints that are missing or malformed.
func readClosedLog(fsys vfs.FS, dir string) (closedLog, error) {
	c := closedLog{logStart: -1, cleanedTo: -1}
	tp, ok := ParsePartitionDir(filepath.Base(dir))
	if !ok {
		return c, nil
	}
	parent := filepath.Dir(dir)
	for name, offset := range map[string]*int64{LogStartCheckpoint: &c.logStart, CleanerCheckpoint: &c.cleanedTo} {
		data, err := vfs.ReadFile(fsys, filepath.Join(parent, name))
		if isNotExist(err) {
			continue
		} else if err != nil {
			return c, err
		}
		offsets, _ := parseCheckpoint(data)
		if saved, ok := offsets[tp]; ok {
			*offset = saved
		}
	}
	_, err := fsys.Stat(filepath.Join(parent, CleanShutdownName))
	c.clean = err == nil
	return c, nil
}

// missingFiles applies the function of that name to the directory's files.
func (c closedLog) missingFiles(names []string) []int64 {
	return missingFiles(names, c.logStart, c.clean && !slices.Contains(names, remoteMarker))
}

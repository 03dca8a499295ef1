package segment

import (
	"fmt"
	"math"
	"path/filepath"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/storage/index"
)

// A segment file that was removed or emptied leaves a log that is still well-formed. It would look like compaction if
// the file was in the middle, and like retention if it was the first. Readers would skip its offsets, and other
// replicas would follow this one and delete their copies. This file has the evidence that tells the cases apart; Open,
// Verify and Salvage all use it.

// MissingFiles returns the base offsets of the segments whose .log file is gone although a later one exists. names are
// the sorted files of a partition directory. logStart is the checkpointed log start offset, or -1, and exactStart is
// set if the first segment is known to have contained it.
func MissingFiles(names []string, logStart int64, exactStart bool) (missing []int64) {
	var present, indexed []int64
	for _, name := range names {
		base, ok := FileOffset(name)
		switch {
		case !ok:
		case name == LogName(base):
			present = append(present, base)
		case name == IndexName(base), name == TimeIndexName(base):
			indexed = append(indexed, base)
		}
	}
	for _, base := range slices.Compact(indexed) {
		at, found := slices.BinarySearch(present, base)
		// Indexes after the last .log file are a matter for the recovery point; see protectFlushed in package log.
		if found || at == len(present) {
			continue
		}
		if belowStart := present[at] <= logStart; belowStart {
			// The records were deleted, so it does not matter that their file is gone.
			continue
		}
		// A compaction that is in progress, or was interrupted, has yet to give the new .log file its name.
		_, swapped := slices.BinarySearch(names, LogName(base)+SwapSuffix)
		if !WasDeleted(names, base) && !swapped {
			missing = append(missing, base)
		}
	}
	if !exactStart || logStart < 0 || len(present) == 0 {
		// Without a reliable log start offset, a missing first segment without indexes looks like retention.
		return missing
	}
	firstMissingCoversStart := len(missing) > 0 && missing[0] <= logStart
	startIsCovered := present[0] <= logStart || firstMissingCoversStart
	if !startIsCovered {
		missing = slices.Insert(missing, 0, logStart) // its indexes are gone too
	}
	return missing
}

// WasDeleted reports whether a renamed .log file shows that the segment at base was deleted on purpose, although a
// power loss may have undone the renaming of its indexes. names are the sorted files of a partition directory.
func WasDeleted(names []string, base int64) bool {
	has := func(name string) bool {
		_, found := slices.BinarySearch(names, name)
		return found
	}
	// Compaction leaves the renamed files of the old segment next to the new one, which has the same base offset. They
	// say nothing about the new segment, unless another compaction is about to replace it.
	hasSuccessor := has(TimeIndexName(base)) && has(TimeIndexName(base)+DeletedSuffix) &&
		has(IndexName(base)) && has(IndexName(base)+DeletedSuffix)
	swapping := slices.ContainsFunc(names, func(name string) bool { return strings.HasSuffix(name, SwapSuffix) })
	return has(LogName(base)+DeletedSuffix) && (!hasSuccessor || swapping)
}

// SealedExtent describes a sealed segment for LacksBatches.
type SealedExtent struct {
	Base, Size int64
	End        int64 // the offset after its last batch
	Next       int64 // the base offset of the following segment
}

// LacksBatches reports whether the offsets between the segment's last batch and the next segment were lost. Appends
// never leave such a gap, not even on a follower that copies a compacted log; see nextBase in package log. Neither
// does the cleaner.
func (s SealedExtent) LacksBatches(fsys vfs.FS, dir string, logStart int64, known KnownGaps) bool {
	switch {
	case s.Next <= max(s.End, logStart):
		// There is no gap, or only among deleted records.
		return false
	case s.Next-s.Base > math.MaxInt32:
		return false // the next batch was too far from the base offset to be appended to this segment
	case s.Next > known.ContiguousFrom, known.inventory.listsSegmentAfter(s):
		return true
	}
	// Kafka's cleaner can remove any batches, but then it also replaces the indexes.
	if s.Size > 0 {
		return false
	}
	data, err := vfs.ReadFile(fsys, filepath.Join(dir, TimeIndexName(s.Base)))
	if err != nil {
		return false
	}
	entries, err := index.ParseTimeIndex(data)
	return err == nil && len(entries) > 0
}

// DescribeGap says what is wrong with a segment that lacks the offsets [from, to). It follows the segment's name.
func DescribeGap(from, to int64) string {
	return fmt.Sprintf("lacks offsets %d to %d: a segment file was removed or shortened", from, to-1)
}

package log

import (
	"slices"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/storage/index"
	"github.com/stelelog/stele/internal/storage/segment"
)

// inventoryState is what a log knows about its segment.Inventory. Log.mu guards it.
type inventoryState struct {
	saved segment.Inventory // the content of the file
	// of is the list of segments that was last compared with saved.
	of *segmentList
}

// saveInventory lists the segments, unless the file has them already or the log needs no such file. Nothing depends on the
// file, so it is not synced, and a failure only leaves it out of date. The caller holds mu.
func (l *Log) saveInventory() {
	// Without the segment whose records are lost, the list would make the next Open forget the loss.
	if slices.ContainsFunc(l.list.segs, func(s *logSegment) bool { return len(s.damagedRanges()) > 0 }) {
		return
	}
	l.inventory.of = l.list
	next, isNeeded := l.takeInventory()
	saved := &l.inventory.saved
	isCurrent := next.CleanedTo == saved.CleanedTo && slices.Equal(next.Segments, saved.Segments)
	hasFile := len(saved.Segments) > 0
	if isCurrent || (!isNeeded && !hasFile) {
		return
	}
	if vfs.ReplaceFile(l.o.FS, l.path(extension.FileInventory), next.Format()) == nil {
		*saved = next
	}
}

// takeInventory lists the segments. Only a log with aborted transactions or with gaps needs the result.
func (l *Log) takeInventory() (inventory segment.Inventory, isNeeded bool) {
	inventory.CleanedTo = l.compaction.cleanedTo.Load()
	isNeeded = l.compaction.contiguousFrom > l.logStart
	for _, seg := range l.list.segs {
		state := &seg.sealed
		if seg == l.list.last() {
			state = &l.active // the entry no longer counts after the next append, which changes the size
		}
		if state.size == 0 {
			continue
		}
		checksum := segment.TxnIndexCRC(index.FormatTxnEntries(state.txns))
		inventory.Segments = append(inventory.Segments, segment.ListedSegment{Base: seg.base, Size: state.size, TxnIndexCRC: checksum})
		isNeeded = isNeeded || len(state.txns) > 0
	}
	return inventory, isNeeded
}

// removeInventory durably removes the file, until the next saveInventory. The caller holds mu.
func (l *Log) removeInventory() error {
	if hasFile := len(l.inventory.saved.Segments) > 0; !hasFile {
		return nil
	}
	l.inventory.saved = segment.Inventory{}
	if err := removeDurably(l.o.FS, l.path(extension.FileInventory)); err != nil {
		return l.diskError("remove "+extension.FileInventory, err)
	}
	return nil
}

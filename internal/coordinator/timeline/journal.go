package timeline

import "fmt"

// A Journal records the log offset of each uncommitted table change, so that changes can be reverted or committed by
// offset. The zero value represents an empty log.
type Journal struct {
	// entries lists the uncommitted changes. Their offsets never decrease.
	entries       []journalEntry
	endOffset     int64 // last replayed offset plus one
	settled       int64 // changes below it can no longer be reverted
	highWatermark int64 // may be above endOffset while a log is loaded
}

// Changed is a table with uncommitted changes.
type Changed interface {
	UndoLast()
	SettleFirst()
}

type journalEntry struct {
	offset  int64
	table   Changed
	vacated func()
}

// EndOffset returns the last replayed offset plus one.
func (j *Journal) EndOffset() int64 { return j.endOffset }

// Open returns the number of uncommitted changes.
func (j *Journal) Open() int { return len(j.entries) }

// Final reports whether the record at offset and all earlier ones are already committed, so that the caller may use
// Table.SetFinal and skip Note.
func (j *Journal) Final(offset int64) bool { return offset < j.highWatermark && len(j.entries) == 0 }

// Advance marks offset as replayed. It panics if offsets go backwards, which is a runtime bug that would corrupt the
// undo log.
func (j *Journal) Advance(offset int64) {
	if offset < j.endOffset-1 {
		panic(fmt.Sprintf("shard: replay at offset %d after end offset %d", offset, j.endOffset))
	}
	j.endOffset = offset + 1
}

// Note registers one table change made by the record at offset. vacated, if not nil, is called after the change is
// reverted or committed, so that an empty table can be dropped.
func (j *Journal) Note(offset int64, table Changed, vacated func()) {
	j.entries = append(j.entries, journalEntry{offset, table, vacated})
}

// Revert undoes the changes at or above offset. It panics if any of them is committed.
func (j *Journal) Revert(offset int64) {
	if offset < j.settled {
		panic(fmt.Sprintf("shard: revert to offset %d below the committed offset %d", offset, j.settled))
	}
	for n := len(j.entries); n > 0 && j.entries[n-1].offset >= offset; n-- {
		e := j.entries[n-1]
		j.entries[n-1] = journalEntry{}
		j.entries = j.entries[:n-1]
		e.table.UndoLast()
		if e.vacated != nil {
			e.vacated()
		}
	}
	j.endOffset = min(j.endOffset, offset)
}

// Commit makes every record below the high watermark hw part of the committed state.
func (j *Journal) Commit(hw int64) {
	j.highWatermark = max(j.highWatermark, hw)
	j.settled = max(j.settled, min(hw, j.endOffset))
	n := 0
	for ; n < len(j.entries) && j.entries[n].offset < hw; n++ {
		e := j.entries[n]
		e.table.SettleFirst()
		if e.vacated != nil {
			e.vacated()
		}
	}
	clear(j.entries[:n])
	j.entries = j.entries[n:]
	if len(j.entries) == 0 {
		j.entries = nil
	}
}

package log

import (
	"errors"
	"math"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/segment"
)

// removalName names the file that holds a log's segment.Compaction.
const removalName = extension.FileRemoval

// Removal describes the tombstones and transaction markers that compaction has removed from a log, or from the log that
// it was copied from. The zero value means none.
//
// A replica that ends below End may hold a value without its tombstone or a transaction without its marker. It may
// continue from this log only if it has the same Removal, which shows that all its records were copied afterwards.
type Removal struct {
	// End is an offset above every removed tombstone and marker.
	End int64 `json:"end"`
	// ID is random, and changes with each removal, even one that leaves End unchanged.
	ID int64 `json:"id"`
}

// compactionState is what a log knows about its compaction. The atomics need no lock, and Log.mu guards the rest.
//
// Invariant: no tombstone or marker at or above removal.End has been removed.
type compactionState struct {
	cleanedTo       atomic.Int64 // the cleaner's checkpoint, or -1
	paused          atomic.Bool
	slowestFollower atomic.Pointer[func() int64]            // see SetSlowestFollower
	limits          atomic.Pointer[func() CompactionLimits] // see SetCompactionLimits
	rewriting       sync.Mutex                              // held by compaction and Repair, which both write .cleaned files

	removal        Removal
	reliedTo       int64 // see View.ReliedTo
	contiguousFrom int64 // see segment.Compaction
	removalSaved   bool  // the file removalName holds these three fields
}

func newRemoval(end int64) Removal {
	if end <= 0 {
		// Nothing was removed. Without a random ID, all such logs have the same Removal.
		return Removal{}
	}
	return Removal{End: end, ID: rand.Int64()}
}

// readRemoval loads the log's Removal. Without a valid file it assumes the worst, at the cost of rebuilding replicas
// needlessly: Kafka does not write the file, and may have removed anything below its cleaner checkpoint.
func (l *Log) readRemoval() error {
	l.compaction.removal = newRemoval(l.o.CleanedTo)
	l.compaction.removalSaved = false
	if !slices.Contains(l.opened.names, removalName) {
		return nil
	}
	stored, err := segment.ReadCompaction(l.o.FS, l.o.Dir)
	if errors.Is(err, segment.ErrCompactionFile) {
		// The file shows that the log was compacted, but no longer how far. Compaction stays below the high watermark.
		l.compaction.removal = newRemoval(max(l.o.CleanedTo, l.o.HighWatermark))
		l.event(Event{Kind: EventRebuilt, To: l.compaction.removal.End, Cause: err.Error()})
		return nil
	}
	if err != nil {
		return err
	}
	l.compaction.setStored(stored)
	return nil
}

func (c *compactionState) stored() segment.Compaction {
	return segment.Compaction{
		RemovalEnd: c.removal.End, RemovalID: c.removal.ID, ReliedTo: c.reliedTo, ContiguousFrom: c.contiguousFrom,
	}
}

func (c *compactionState) setStored(stored segment.Compaction) {
	c.removal = Removal{End: stored.RemovalEnd, ID: stored.RemovalID}
	c.reliedTo = stored.ReliedTo
	c.contiguousFrom = stored.ContiguousFrom
	c.removalSaved = true
}

// saveRemoval durably replaces the log's Removal. The caller holds mu, and must then publish.
func (l *Log) saveRemoval(r Removal) error { return l.saveCompaction(r, 0) }

// saveCompaction is saveRemoval, and also raises the offset of View.ReliedTo to at least reliedTo.
func (l *Log) saveCompaction(r Removal, reliedTo int64) error {
	next := l.compaction.stored()
	next.RemovalEnd, next.RemovalID = r.End, r.ID
	next.ReliedTo = max(next.ReliedTo, reliedTo)
	return l.writeCompaction(next)
}

// allowGapsBelow durably records that gaps between segments below offset are no loss. The caller holds mu.
func (l *Log) allowGapsBelow(offset int64) error {
	if offset <= l.compaction.contiguousFrom {
		return nil
	}
	next := l.compaction.stored()
	next.ContiguousFrom = offset
	return l.writeCompaction(next)
}

func (l *Log) writeCompaction(next segment.Compaction) error {
	if l.compaction.removalSaved && next == l.compaction.stored() {
		return nil
	}
	if err := l.mu.lendDuring(func() error { return next.Write(l.o.FS, l.o.Dir) }); err != nil {
		l.compaction.removalSaved = false // the file may hold either value
		return l.diskError("write "+removalName, err)
	}
	l.compaction.setStored(next)
	return nil
}

// ReliedTo returns the offset below which a truncation may lose keys, or 0 if there is no such offset. Suppose that a key
// was written at the offsets 3 and 9, and that compaction has removed offset 3, here or in the log that this log was copied
// from. A truncation to 7 would leave the key without any value, so the result is at least 10.
//
// The result is only an upper bound, and may be above the log end offset: a mirror estimates it, and no truncation lowers it.
func (v *View) ReliedTo() int64 {
	// Kafka stores only the cleaner checkpoint.
	return max(v.reliedTo, v.log.compaction.cleanedTo.Load(), v.Removal.End)
}

// InheritCompaction durably raises View.ReliedTo to that of a source log. It must precede the append of that log's records
// below reliedTo. The copy would otherwise pass for complete after a truncation, although compaction has removed the only
// values that are left of some keys; see CompactionReliedOn.
func (l *Log) InheritCompaction(reliedTo int64) error {
	if reliedTo <= 0 {
		// Most sources are not compacted, and the file would show that this log is.
		return nil
	}
	l.mu.borrow()
	defer l.mu.Unlock()
	if l.compaction.removalSaved && reliedTo <= l.compaction.reliedTo {
		// A follower calls this for each fetch, which must not wait for its own compaction.
		return l.usable()
	}
	l.mu.awaitHousekeeping()
	if err := l.usable(); err != nil {
		return err
	}
	if err := l.saveCompaction(l.compaction.removal, reliedTo); err != nil {
		return err
	}
	l.publish()
	return nil
}

// isUnfinishedCopy reports whether the log ends before the Removal of the log that it copies. The caller holds mu.
func (l *Log) isUnfinishedCopy() bool { return l.compaction.removal.End > l.leo }

// endCopy lowers the Removal of a log that was truncated or incompletely copied, before it gets records from another
// source. It then no longer matches the log that it was copied from. The caller holds mu.
func (l *Log) endCopy() error {
	if !l.isUnfinishedCopy() {
		return nil
	}
	if err := l.saveRemoval(newRemoval(l.leo)); err != nil {
		return err
	}
	l.publish()
	return nil
}

// Missed reports whether this log may lack tombstones or markers that a source log with the given Removal no longer
// has. It must then be restarted with RestartCopy before it appends the source's records.
func (v *View) Missed(source Removal) bool { return v.EndOffset < source.End && v.Removal != source }

// RestartCopy empties the log so that it can copy a source log from offset start, the source's log start offset.
func (l *Log) RestartCopy(source Removal, start int64, reason string) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.usable(); err != nil {
		return err
	}
	alreadyEmpty := l.leo == start && l.logStart == start && len(l.producers.table.ByID) == 0
	if !alreadyEmpty {
		if err := l.startAt(start, reason, Delete); err != nil {
			return err
		}
	}
	// The old records are durably gone by now, so a crash cannot leave them with the source's Removal.
	if err := l.saveRemoval(source); err != nil {
		return err
	}
	l.publish()
	return nil
}

// ContinueCopy prepares the log for records from a source log for which View.Missed is false.
func (l *Log) ContinueCopy(source Removal) error {
	l.lockForAppend(record.NoLeaderEpoch)
	defer l.mu.Unlock()
	if err := l.usable(); err != nil {
		return err
	}
	if l.compaction.removal == source {
		// This log is a copy of the source, perhaps unfinished, and stays one.
		return nil
	}
	return l.endCopy()
}

// SetSlowestFollower sets a function that returns the lowest log end offset of the replicas that are fetching from this
// log. Compaction keeps the tombstones and markers that they still need, so that they are not restarted. The function
// is called with none of this package's locks held.
func (l *Log) SetSlowestFollower(end func() int64) { l.compaction.slowestFollower.Store(&end) }

// removableBelow returns the offset below which compaction may remove expired tombstones and markers. It is 0 while
// this log or a follower is being copied, because any removal would restart the copy.
func (l *Log) removableBelow() int64 {
	below := int64(math.MaxInt64)
	if end := l.compaction.slowestFollower.Load(); end != nil {
		below = (*end)()
	}
	v := l.View()
	defer v.Release()
	copyInProgress := min(below, v.EndOffset) < v.Removal.End
	if copyInProgress {
		return 0
	}
	return below
}

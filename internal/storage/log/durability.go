package log

import (
	"sync/atomic"
	"time"
)

// durability tracks which of a log's changes would survive a power loss, and what must be synced before the others do.
// Log.mu guards it, except that the atomics may be read without it.
//
// Invariant: the records from the log start offset up to recoveryPoint are on disk, recoveryPoint is at most the log
// end offset, and dirSynced is at most dirChanges.
type durability struct {
	recoveryPoint atomic.Int64
	lastFlush     time.Time
	// member is set while flushes may copy new batches to the journal instead of syncing the active segment. The recovery
	// point counts those batches, because they are back in the segment before the log is opened again.
	member *journalMember

	checkpoints checkpointState
	// highWatermarkPeak is an upper bound on the checkpointed high watermark.
	highWatermarkPeak int64

	// dirChanges counts changes of the directory's entries, and dirSynced those known to be durable. Unlike a dirty
	// flag, counters stay correct when a flush runs outside Log.mu.
	dirChanges, dirSynced int

	// Each of the following is one pending sync. They are independent of each other.

	// inheritedTailUnsynced is set after a crash, until the first append: the previous process may not have synced its
	// last truncation.
	inheritedTailUnsynced bool
	// epochsUnsynced is set if the next flush must sync the content of the first leader epoch checkpoint.
	epochsUnsynced bool
	// deletionsUnsynced is set while a power loss could bring deleted segments back. The first segment's name then does
	// not imply the log start offset, which must stay in its checkpoint.
	deletionsUnsynced atomic.Bool
	// syncQueued is set while a background flush of the sealed segments waits to start.
	syncQueued bool
	// writeBackDue is set if the next pass of Dirs.startWriteBack has work in this log.
	writeBackDue atomic.Bool
}

// end returns the offset below which the records survive a power loss. It is at least the recovery point.
func (d *durability) end() int64 {
	if d.member == nil {
		return d.recoveryPoint.Load()
	}
	return max(d.recoveryPoint.Load(), d.member.durableEnd)
}

// checkpointState says how urgently the offset checkpoints of the log directory must be written for one log.
type checkpointState uint8

const (
	// checkpointsSafe means that the checkpoints may lag behind the log, but a restart with them would do no harm.
	checkpointsSafe checkpointState = iota
	// checkpointsDueBeforeAppend means that the log was truncated below a checkpoint, or its start offset has changed.
	// A restart would take new records for committed, compacted or deleted, or bring deleted ones back.
	checkpointsDueBeforeAppend
	// checkpointsDueBeforeTruncation means that, in addition, the checkpointed recovery point may be too high. If
	// records were removed now, Open would take the log for damaged.
	checkpointsDueBeforeTruncation
)

// checkpointsChanged requires the checkpoints to be written before the next append, unless they are due even earlier.
func (d *durability) checkpointsChanged() {
	d.checkpoints = max(d.checkpoints, checkpointsDueBeforeAppend)
}

// raiseRecoveryPoint records that no record below offset needs a flush.
func (d *durability) raiseRecoveryPoint(offset int64) {
	if offset > d.recoveryPoint.Load() {
		d.recoveryPoint.Store(offset)
	}
}

// lowerRecoveryPoint prepares the removal of the records from offset on.
func (d *durability) lowerRecoveryPoint(offset int64) {
	if offset < d.recoveryPoint.Load() {
		d.recoveryPoint.Store(offset)
		d.checkpoints = checkpointsDueBeforeTruncation
	}
}

// highWatermarkSet records a high watermark, which a periodic checkpoint may save at any time.
func (d *durability) highWatermarkSet(offset int64) {
	d.highWatermarkPeak = max(d.highWatermarkPeak, offset)
}

// truncatedTo records a new, lower log end offset.
func (d *durability) truncatedTo(end int64) {
	if end < d.highWatermarkPeak {
		// Lower the checkpointed high watermark, or new records would count as committed after a restart.
		d.highWatermarkPeak = end
		d.checkpointsChanged()
	}
}

func (d *durability) dirChanged()        { d.dirChanges++ }
func (d *durability) dirNeedsSync() bool { return d.dirSynced < d.dirChanges }

// dirWasSynced records a sync of the directory during which Log.mu was held.
func (d *durability) dirWasSynced() { d.dirSynced = d.dirChanges }

// flushPlan is what a flush must sync besides segments, as of its start.
type flushPlan struct {
	dirChanges          int
	syncDir, syncEpochs bool
}

func (d *durability) planFlush() flushPlan {
	return flushPlan{dirChanges: d.dirChanges, syncDir: d.dirNeedsSync(), syncEpochs: d.epochsUnsynced}
}

// flushed records that plan was carried out. Whatever has changed since planFlush is left to the next flush.
func (d *durability) flushed(plan flushPlan, now time.Time) {
	d.lastFlush = now
	d.dirSynced = max(d.dirSynced, plan.dirChanges)
	// A directory change during the flush may have replaced the epoch checkpoint that was synced.
	if plan.syncEpochs && d.dirChanges == plan.dirChanges {
		d.epochsUnsynced = false
	}
}

// deferredFlush withholds acknowledgements while a flush that flush.messages requires runs in the background. The zero
// value withholds nothing. Log.mu guards it.
//
// Invariant: while holding is set, heldFrom is at most the log end offset, and no offset from it on is acknowledged.
type deferredFlush struct {
	holding  bool
	heldFrom int64
	// running is set while Log.flushHeld runs. It can outlast holding, if another flush or a truncation comes first.
	running   bool
	onFlushed func(error)
}

// hold withholds the offsets from offset on, in addition to those that are already withheld.
func (f *deferredFlush) hold(offset int64) {
	if !f.holding {
		f.holding = true
		f.heldFrom = offset
	}
}

// holds reports whether offset awaits a flush.
func (f *deferredFlush) holds(offset int64) bool { return f.holding && f.heldFrom <= offset }

// ackEnd returns View.AckEnd for a log that ends at end.
func (f *deferredFlush) ackEnd(end int64) int64 {
	if f.holding {
		return min(f.heldFrom, end)
	}
	return end
}

// releaseBelow releases the offsets below flushedTo in a log that ends at end, and reports whether any were withheld.
func (f *deferredFlush) releaseBelow(flushedTo, end int64) bool {
	if !f.holding || flushedTo <= f.heldFrom {
		return false
	}
	f.heldFrom = flushedTo
	f.holding = flushedTo < end // appends during the flush need another one
	return true
}

func (f *deferredFlush) releaseAll() { f.holding = false }

// truncatedTo stops holding if a truncation has removed all withheld offsets.
func (f *deferredFlush) truncatedTo(end int64) {
	if f.heldFrom >= end {
		f.releaseAll()
	}
}

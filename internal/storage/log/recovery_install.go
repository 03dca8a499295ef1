package log

import (
	"errors"
	"fmt"

	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/leaderepoch"
	"github.com/stelelog/stele/internal/storage/producer"
	"github.com/stelelog/stele/internal/storage/segment"
)

// decideBounds sets the log start offset, log end offset, high watermark and recovery point.
func (d *loader) decideBounds() error {
	l := d.l
	if n := len(d.segs); n > 0 {
		l.leo = d.states[n-1].end
	}
	if len(d.segs) > 0 && l.leo < l.o.LogStart {
		// Advancing the log start offset does not flush, so a crash can leave only records that were deleted.
		if err := d.dropAllBelowStart(); err != nil {
			return err
		}
	}
	if len(d.segs) == 0 {
		if err := d.createFirstSegment(); err != nil {
			return err
		}
	}
	d.decideStart()
	l.hw = min(max(l.o.HighWatermark, l.opened.localStart), l.leo)
	l.durable.highWatermarkSet(l.hw)
	point := min(max(l.o.RecoveryPoint, 0), l.leo)
	if d.condition() == foundClosed {
		// Close has flushed everything, even if the checkpoint is missing.
		point = l.leo
	}
	l.durable.recoveryPoint.Store(point)
	if err := d.coverEpochs(); err != nil {
		return err
	}
	if err := d.checkLastEpoch(); err != nil {
		return err
	}
	d.lowerCheckpoints()
	// The checkpoint can have epochs whose records a crash has lost, or that were deleted since it was written.
	l.epochs.update(l.epochs.cache.TruncateFromEnd(l.leo).TruncateFromStart(l.logStart))
	return nil
}

// dropAllBelowStart deletes the segments of a log that ends below its checkpointed start offset.
func (d *loader) dropAllBelowStart() error {
	l := d.l
	if l.o.Clean && l.o.LastCopy && l.leo == l.o.RecoveryPoint {
		// A real advance of the log start offset would have raised the recovery point too. So the checkpoint is wrong,
		// and trusting it would delete what may be the last copy.
		cause := fmt.Errorf("%s has the log start offset %d, which is beyond the log; "+
			"stop the node cleanly and correct that entry", LogStartCheckpoint, l.o.LogStart)
		return &CorruptError{Dir: l.o.Dir, Segment: segment.LogName(d.segs[0].base), Offset: l.leo, Err: cause}
	}
	if err := l.retireSegments(d.segs, newestFirst, nil); err != nil {
		return err
	}
	for _, s := range d.segs {
		s.file.Close()
	}
	l.event(Event{
		Kind: EventStartedAt, From: l.leo, To: l.o.LogStart,
		Cause: "log end offset is below the checkpointed log start offset",
	})
	d.segs, d.states = nil, nil
	// The scan ended early, so it may have missed a marker.
	d.producersDone = false
	l.producers.table = producer.Table{}
	l.epochs.set(leaderepoch.Cache{})
	return nil
}

// createFirstSegment gives a log without segments an empty one at its start offset.
func (d *loader) createFirstSegment() error {
	l := d.l
	base := max(l.o.LogStart, 0)
	seg, err := l.createSegment(base)
	if err != nil {
		return err
	}
	d.segs = []*logSegment{seg}
	d.states = []segmentState{emptyState(base)}
	// The file name implies the log start offset. If power loss kept only a later segment, the log would start there.
	if err := l.o.FS.SyncDir(l.o.Dir); err != nil {
		return err
	}
	d.created = true
	d.lastMeta = activeMeta{firstTimestamp: record.NoTimestamp, allocated: l.config.Load().Preallocate}
	l.leo = base
	return nil
}

// decideStart sets the log start offset, and whether records below the first segment are in the remote tier.
func (d *loader) decideStart() {
	l := d.l
	checkpointed := max(l.o.LogStart, 0)
	l.opened.localStart = max(l.o.LogStart, d.segs[0].base)
	if !l.remote.used() && l.config.Load().Tiered && l.opened.localStart > checkpointed {
		// Nothing explains the offsets before the first segment; see View.PresumesRemote.
		l.remote = remotePresumed
	}
	if l.remote.used() {
		// Starting at the first segment instead would make a leader delete the remote records below it.
		l.logStart = checkpointed
		l.epochs.unverified = true
		return
	}
	l.logStart = l.opened.localStart
}

// lowerCheckpoints notes the checkpoints that are beyond the end of the log. Unless they are lowered, records appended
// at the lost offsets would count as flushed, committed or compacted.
func (d *loader) lowerCheckpoints() {
	l := d.l
	if l.RecoveryPoint() < l.o.RecoveryPoint {
		l.durable.checkpoints = checkpointsDueBeforeTruncation
	}
	if l.leo < l.o.HighWatermark {
		l.durable.checkpointsChanged()
	}
	if l.leo < l.o.CleanedTo {
		// The cleaner starts again from the log start offset.
		l.compaction.cleanedTo.Store(-1)
		l.durable.checkpointsChanged()
	}
}

// logCondition is the state in which Open has found a log as a whole.
type logCondition uint8

const (
	// foundClosed follows a clean shutdown, and needed no scan. The log may be new.
	foundClosed logCondition = iota
	// foundDamaged follows a clean shutdown, but something was wrong and segments were scanned.
	foundDamaged
	// foundCrashed follows a crash. The log continues with segments that the previous process may not have synced.
	foundCrashed
	// foundAllDeleted follows a crash that left only records below the log start offset. The log starts again, empty.
	foundAllDeleted
	// foundNew has no segment, and no clean shutdown.
	foundNew
)

// condition classifies the log, once it has a segment.
func (d *loader) condition() logCondition {
	switch clean, scanned := d.l.o.Clean, d.scanned > 0; {
	case clean && !scanned:
		return foundClosed
	case clean:
		return foundDamaged
	case !d.created:
		return foundCrashed // after a crash, at least the last segment is scanned
	case scanned:
		return foundAllDeleted
	default:
		return foundNew
	}
}

// install attaches the loaded segments to the log, rebuilds what is derived from them, and publishes the first view.
func (d *loader) install() error {
	l, condition := d.l, d.condition()
	if err := d.attachSegments(); err != nil {
		return err
	}
	if err := d.rebuildProducers(); err != nil {
		return err
	}
	var err error
	switch condition {
	case foundClosed, foundNew:
		err = d.saveUnscanned()
	case foundDamaged, foundCrashed, foundAllDeleted:
		err = d.saveScanned()
	}
	if err != nil {
		return err
	}
	l.durable.dirChanged()
	if d.created {
		l.joinJournal(0) // createFirstSegment has synced the segment's name
	}

	if condition == foundCrashed {
		d.distrustPreviousSyncs()
	}
	if !l.o.Clean && l.leo-l.RecoveryPoint() >= l.config.Load().FlushMessages {
		// Honor flush.messages for data that the previous process did not sync: reporting the log end offset
		// acknowledges it.
		if err := l.flushLocked(); err != nil {
			return err
		}
	}
	l.publish()
	if condition == foundClosed && d.filesAreCurrent() {
		// Unless the log changes, Close has nothing to write.
		l.opened.loaded = loadedState{l.list, l.leo, l.logStart}
	}
	return nil
}

// attachSegments hands the segments to the log, with the last one as the active segment.
func (d *loader) attachSegments() error {
	l, last := d.l, len(d.segs)-1
	for i := range d.segs[:last] {
		d.segs[i].sealed = d.states[i]
	}
	d.segs[last].writtenBack.Store(d.states[last].size)
	fresh := l.newMeta()
	l.active = d.states[last]
	l.activeMeta = d.lastMeta
	l.activeMeta.created = fresh.created
	l.activeMeta.jitterMs = fresh.jitterMs
	if d.scanned == 0 {
		// A scan would have found the first timestamp, and marked the indexes for a rewrite.
		meta := &l.activeMeta
		if meta.indexFilesValid() {
			// The entries were read from the files, so only later ones need to be appended.
			meta.offsetsWritten = len(l.active.offsets.Entries)
			meta.timesWritten = len(l.active.times.Entries)
			meta.txnsWritten = len(l.active.txns)
		}
		var err error
		meta.firstTimestamp, err = firstTimestamp(d.segs[last].file, l.active.size)
		if err != nil && !errors.Is(err, segment.ErrTorn) { // a damaged header is for the scrub to repair
			return err
		}
	}
	l.setSegments(d.segs)
	return nil
}

// rebuildProducers brings the producer state and the transaction indexes to the log end offset, and removes the
// snapshots that are of no use.
func (d *loader) rebuildProducers() error {
	l := d.l
	if !d.producersDone {
		// There was no scan, or its result was dropped together with the segments.
		producers, err := l.replayProducers(l.list.segs, l.stateOf, l.leo, l.hw)
		if err != nil {
			return err
		}
		l.installProducers(producers)
	}
	if err := d.rebuildLostTxnIndexes(); err != nil {
		return err
	}
	l.producers.table.Replicated(l.hw)
	if !l.o.Clean {
		// A roll does not sync its snapshot, so a power loss may have torn any of the recent ones.
		if err := l.checkSnapshots(); err != nil {
			return err
		}
	}
	if err := l.pruneSnapshots(); err != nil {
		return err
	}
	l.opened.names = nil
	return nil
}

// saveScanned writes the files that a scan has rebuilt, so that they match the records that are left. The node must
// start on a full disk, so that is no error: the next append or Close writes them.
func (d *loader) saveScanned() error {
	l := d.l
	if err := d.saveProducers(syncNow); err != nil {
		return err
	}
	if err := ifNotFull(l.persistEpochs()); err != nil {
		return err
	}
	if err := l.writeIndexes(createEmptyIndexes); err != nil {
		l.reportIndexError(err)
	}
	return nil
}

// saveUnscanned is saveScanned for a log that needed no scan, and writes only the files that were missing.
func (d *loader) saveUnscanned() error {
	if err := d.saveProducers(syncLater); err != nil {
		return err
	}
	// Dropping an epoch without batches needs no write: every startup drops it again, and the next append persists it.
	if !d.hasRebuiltEpochs() {
		return nil
	}
	return ifNotFull(d.l.persistEpochs())
}

// saveProducers writes a snapshot at the log end offset, unless there is one, or nothing to replay or remember.
func (d *loader) saveProducers(mode syncMode) error {
	l := d.l
	if l.leo <= l.logStart && len(l.producers.table.ByID) == 0 {
		return nil
	}
	return ifNotFull(l.writeSnapshot(l.leo, mode))
}

func (d *loader) hasRebuiltEpochs() bool { return d.rebuildEpochs && d.l.epochs.cache.Len() > 0 }

// distrustPreviousSyncs schedules the syncs that a killed process may have left out. Its writes are visible, but a
// power loss could still undo them.
func (d *loader) distrustPreviousSyncs() {
	l := d.l
	l.durable.inheritedTailUnsynced = true
	// A log that was never flushed may still have its first epoch checkpoint, which is written without a sync.
	l.durable.epochsUnsynced = l.o.RecoveryPoint <= 0
	// Segment deletions may be unsynced too, so keep the log start offset in the checkpoint.
	l.durable.deletionsUnsynced.Store(l.o.LogStart >= 0)
}

// filesAreCurrent reports whether Open has left nothing for a later write.
func (d *loader) filesAreCurrent() bool {
	l := d.l
	epochsPending := d.hasRebuiltEpochs() && l.epochs.needsSave() // the disk was full
	return l.activeMeta.indexFilesValid() && !epochsPending && l.durable.checkpoints == checkpointsSafe
}

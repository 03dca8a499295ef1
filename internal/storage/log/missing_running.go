package log

import (
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/storage/index"
	"github.com/stelelog/stele/internal/storage/leaderepoch"
	"github.com/stelelog/stele/internal/storage/segment"
)

// This file deals with files that someone removes while their log is open. An open descriptor hides that: appends succeed
// but do not survive a restart, and no space is freed. The log therefore looks for removed files, and puts itself into the
// state in which Open leaves a log with missing segments (missing.go). Repair and salvage continue from there.
//
// Retention, compaction and truncation rename files and change the segment list under Log.mu. With that lock held and not
// merely borrowed, a listed segment without a file is therefore not their work.

// fileCheck is the state of the search for removed files. Log.mu guards it.
type fileCheck struct {
	// due is set if the next append must first call replaceRemovedLocked.
	due bool
	// unfinished is set from the discovery of a removed file until its replacement is durable.
	unfinished bool
	// dirModified is the directory's modification time at the last listing. settled is set after a second listing with that
	// time. One is not enough, because a removal within the same tick of the file system's clock leaves the time unchanged.
	dirModified time.Time
	settled     bool
}

// maxFileChecks is the number of logs that one Housekeep call checks for removed files. Each costs one stat call.
const maxFileChecks = 1000

// checkFiles looks for removed files in the logs whose turn it is.
func (d *Dirs) checkFiles() {
	logs := d.Logs()
	for range min(len(logs), maxFileChecks) {
		turn := d.fileChecks.Add(1) % uint64(len(logs))
		logs[turn].checkFiles()
	}
}

// checkFiles replaces removed files, unless the partition directory is unchanged since the last call.
func (l *Log) checkFiles() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.usable() != nil {
		return
	}
	if info, err := l.o.FS.Stat(l.o.Dir); err == nil {
		unchanged := info.ModTime().Equal(l.files.dirModified)
		if unchanged && l.files.settled && !l.files.due {
			return
		}
		l.files.dirModified = info.ModTime()
		l.files.settled = unchanged
	}
	_ = l.replaceRemovedLocked() // the next call retries, unless the error has failed the log
}

// canReplaceFiles reports whether a missing file concerns only this log. The caller holds mu.
func (l *Log) canReplaceFiles() bool {
	_, isCurrent := ParsePartitionDir(filepath.Base(l.o.Dir))
	belongsToDirs := l.o.discards != nil
	if l.closed || !isCurrent || !belongsToDirs {
		// Nothing repairs the metadata log or a future log, so they must not continue with a gap.
		return false
	}
	return l.logDirExists()
}

// logDirExists returns false if the whole log directory was removed, emptied or unmounted, or has failed.
func (l *Log) logDirExists() bool {
	for _, name := range []string{LockName, RecoveryPointCheckpoint} {
		if _, err := l.o.FS.Stat(filepath.Join(l.logDir, name)); err != nil {
			return false
		}
	}
	return true
}

// noticeRemoved reports whether err comes from a removed file of this log rather than from a failed log directory. If so,
// the files are checked before the next append. The caller holds mu.
func (l *Log) noticeRemoved(err error) bool {
	if !isNotExist(err) || !l.canReplaceFiles() {
		return false
	}
	l.files.due = true
	return true
}

// offlineUnlessRemoved handles an I/O error that left the log unchanged. The caller holds mu.
func (l *Log) offlineUnlessRemoved(op string, err error) error {
	if l.noticeRemoved(err) {
		return l.retriableError(op, err)
	}
	return l.offline(op, err)
}

// replaceRemoved recreates a removed partition directory, and replaces each segment whose file was removed by an empty,
// damaged one. The log keeps its offsets, leader epochs and producers. If a replacement ends with a retriable error, appends
// fail until a later call succeeds.
func (l *Log) replaceRemoved() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.replaceRemovedLocked()
}

// replaceRemovedLocked is like replaceRemoved, but the caller holds mu.
func (l *Log) replaceRemovedLocked() error {
	const op = "replace removed files"
	names, err := segment.ListFiles(l.o.FS, l.o.Dir)
	if err != nil && !isNotExist(err) {
		// Nothing is known about the files. Whether the disk has failed is left to the reads and writes.
		l.files.settled = false
		return l.retriableError(op, err)
	}
	removed := l.removedSegments(names)
	lacksTopicID := l.o.TopicID != [16]byte{} && !slices.Contains(names, PartitionMetadataName)
	if len(removed) == 0 && !lacksTopicID && !l.files.unfinished {
		l.files.due = false
		return nil
	}
	if l.closed {
		return ErrClosed
	}
	if !l.canReplaceFiles() {
		return l.offline(op, &os.PathError{Op: "find the files of", Path: l.o.Dir, Err: os.ErrNotExist})
	}
	l.files = fileCheck{due: true, unfinished: true}
	// Even a failed log needs its directory, so that it can be deleted.
	if err := l.recreateDir(lacksTopicID); err != nil {
		return l.diskError(op, err)
	}
	if err := l.usable(); err != nil {
		return err
	}
	if err := l.rewriteStateFiles(names); err != nil {
		return l.diskError(op, err)
	}
	if err := l.replaceByEmptySegments(removed); err != nil {
		return l.diskError(op, err)
	}
	if err := l.flushReplacement(); err != nil {
		return l.diskError(op, err)
	}
	l.files = fileCheck{}
	return nil
}

// removedSegments returns the indexes of the segments that have lost their file. names are the directory's sorted files.
func (l *Log) removedSegments(names []string) (removed []int) {
	// Earlier segments only await their deletion.
	for i := l.list.find(l.logStart); i < len(l.list.segs); i++ {
		seg := l.list.segs[i]
		if _, exists := slices.BinarySearch(names, segment.LogName(seg.base)); !exists || seg.unlinked {
			removed = append(removed, i)
		}
	}
	return removed
}

// recreateDir durably creates the partition directory and its topic ID, if they are missing.
func (l *Log) recreateDir(lacksTopicID bool) error {
	if err := l.o.FS.MkdirAll(l.o.Dir, 0o755); err != nil {
		return err
	}
	if lacksTopicID {
		if err := ensurePartitionMetadata(l.o.FS, l.o.Dir, l.o.TopicID); err != nil {
			return err
		}
	}
	return l.o.FS.SyncDir(l.logDir)
}

// rewriteStateFiles writes the files that describe the whole log from memory, unless they are among names.
func (l *Log) rewriteStateFiles(names []string) error {
	if l.remote == remoteMarked && !slices.Contains(names, remoteMarker) {
		if err := vfs.WriteFileAtomic(l.o.FS, l.path(remoteMarker), nil); err != nil {
			return err
		}
	}
	hadRemoval := l.compaction.removalSaved || l.compaction.removal.End > 0 || l.compaction.reliedTo > 0
	if hadRemoval && !slices.Contains(names, removalName) {
		l.compaction.removalSaved = false
		if err := l.saveRemoval(l.compaction.removal); err != nil {
			return err
		}
	}
	if slices.Contains(names, leaderepoch.CheckpointName) {
		return nil
	}
	return l.writeEpochs(leaderepoch.Write)
}

// replaceByEmptySegments replaces the segments with the given indexes, which closes their files after the last reader. If
// the active segment is among them, a new one starts at the log end offset.
func (l *Log) replaceByEmptySegments(removed []int) error {
	for _, i := range removed {
		if err := l.createEmptyFile(l.list.segs[i], l.stateOf(i)); err != nil {
			return err
		}
	}
	if err := l.leaveJournal(); err != nil {
		return err
	}
	segs := slices.Clone(l.list.segs)
	activeRemoved := l.list.last().unlinked
	if activeRemoved {
		next, err := l.createSegment(max(l.leo, l.list.last().base))
		if err != nil {
			return err
		}
		if next.base == l.list.last().base {
			// The active segment was empty, so it has lost nothing and the new one takes its place.
			segs = segs[:len(segs)-1]
			removed = removed[:len(removed)-1]
		}
		segs = append(segs, next)
	}
	for _, i := range removed {
		empty, err := l.emptySegment(segs[i].base, segs[i+1].base, l.stateOf(i))
		if err != nil {
			return err
		}
		segs[i] = empty
	}
	l.setSegments(segs)
	if activeRemoved {
		l.active = emptyState(l.list.last().base)
		l.activeMeta = l.newMeta()
	}
	l.publish()
	return nil
}

// hadBatches reports whether the loss of the segment's file is a loss of records.
func (st *segmentState) hadBatches() bool { return st.size > 0 || st.hidesBatches() }

// createEmptyFile creates the .log file of a removed segment, so that the next Open finds the gap too.
func (l *Log) createEmptyFile(seg *logSegment, st *segmentState) error {
	seg.unlinked = true
	mayHaveGaps := l.cur.Load().MayBeCompacted()
	if mayHaveGaps && st.hadBatches() {
		// Only a time index entry tells this file from one that compaction has emptied; see SealedExtent.LacksBatches.
		entry := index.FormatTimeEntries([]index.TimeEntry{{Timestamp: max(st.maxTimestamp.timestamp, 1)}})
		path := l.path(segment.TimeIndexName(seg.base))
		if info, err := l.o.FS.Stat(path); err != nil || info.Size() == 0 {
			if err := vfs.WriteFileAtomic(l.o.FS, path, entry); err != nil {
				return err
			}
		}
	}
	// Without O_TRUNC, a file that the operator has just put back keeps its records.
	f, err := l.o.FS.OpenFile(l.path(segment.LogName(seg.base)), os.O_RDWR|os.O_CREATE, 0o644)
	if err != nil {
		return err
	}
	return f.Close()
}

// emptySegment returns the sealed segment that stands for a removed one with the offsets [base, next), and reports the damage.
func (l *Log) emptySegment(base, next int64, removed *segmentState) (*logSegment, error) {
	file, err := l.o.Handles.lazy(l.o.FS, l.o.Dir, base, logFile)
	if err != nil {
		return nil, err
	}
	seg := &logSegment{base: base, file: file, sealed: emptyState(base)}
	if !removed.hadBatches() {
		return seg, nil
	}
	seg.sealed.contents = batchesLost
	seg.sealed.end = next
	seg.sealed.txns = removed.txns // these aborted transactions may have records in earlier segments
	l.damage.mark(seg, []damagedRange{missingRange(base, next, 0)})
	l.event(Event{Kind: EventDamaged, From: base, To: next, Cause: l.path(segment.LogName(base)) + " was removed"})
	return seg, nil
}

// flushReplacement checkpoints a recovery point above the gaps. Otherwise recovery would end the log at the first gap, and
// its offsets would be assigned again.
func (l *Log) flushReplacement() error {
	l.durable.dirChanged()
	if err := l.flushLocked(); err != nil {
		return err
	}
	l.publish()
	// The producer state can no longer be rebuilt from the batches, and the last snapshot may be gone too.
	l.producers.snapshotRemoved(l.leo)
	if err := l.writeSnapshot(l.leo, syncNow); err != nil {
		return err
	}
	return l.o.SavePositions()
}

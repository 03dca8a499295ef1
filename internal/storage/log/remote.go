package log

import (
	"errors"
	"io"
	"math"
	"path/filepath"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/history"
	"github.com/stelelog/stele/internal/storage/index"
	"github.com/stelelog/stele/internal/storage/leaderepoch"
	"github.com/stelelog/stele/internal/storage/producer"
	"github.com/stelelog/stele/internal/storage/segment"
)

// With tiered storage (KIP-405) a log may start below its first segment. Leaders delete the remote records below the
// log start offset, so it must never rise by accident. An offset that is too low is harmless: the remote log raises it.

// remoteMarker names an empty file that is durable before the first segment stops implying the log start offset.
const remoteMarker = extension.FileRemoteMarker

// RemoteCacheDir is the directory, inside a log directory, for cached remote data. Kafka reserves the same name.
const RemoteCacheDir = "remote-log-index-cache"

// Remote describes the records [Start, End) in the remote tier.
type Remote struct {
	Start, End int64
	Epochs     leaderepoch.Cache
}

// remoteUse says whether a log has records below its first segment.
type remoteUse uint8

const (
	remoteUnused   remoteUse = iota
	remotePresumed           // there is no remoteMarker, but there may be such records; see View.PresumesRemote
	remoteMarked             // the directory has remoteMarker
)

func (r remoteUse) used() bool { return r != remoteUnused }

// Compare compares the remote records with a log that has the given leader epochs and log end offset.
func (r Remote) Compare(epochs leaderepoch.Cache, end int64) history.Verdict {
	return history.Compare(history.Log{Epochs: r.Epochs, End: r.End}, history.Log{Epochs: epochs, End: end})
}

// localStart returns the first offset that can be read locally. The caller holds mu.
func (l *Log) localStart() int64 {
	if l.remote.used() {
		return max(l.logStart, l.list.segs[0].base)
	}
	return l.logStart
}

// UsesRemote reports whether the log has relied on the remote tier since its last reset or DropRemote.
func (v *View) UsesRemote() bool { return v.remote.used() }

// PresumesRemote reports whether a tiered log was opened with neither a marker nor a checkpoint that explains its first
// segment's offset. Either its segments were copied without them, or the earlier ones expired before the topic became
// tiered. The log starts at the lower offset; a leader calls DropRemote if the remote log lacks those records.
func (v *View) PresumesRemote() bool { return v.remote == remotePresumed && !v.closed }

// EpochsVerified reports that a log with remote records has lost none of their leader epochs. Its first epoch may still
// start above the log start offset, if it was copied from a compacted log. After Open, only AdoptRemote can tell.
func (v *View) EpochsVerified() bool { return v.remote.used() && !v.epochsUnverified }

// markRemote durably creates remoteMarker. The caller holds mu.
func (l *Log) markRemote() error {
	if l.remote == remoteMarked {
		return nil
	}
	if err := vfs.WriteFileAtomic(l.o.FS, l.path(remoteMarker), nil); err != nil {
		return err
	}
	l.remote = remoteMarked
	return nil
}

// unmarkRemote durably removes remoteMarker. The caller holds mu.
func (l *Log) unmarkRemote() error {
	if l.remote == remoteUnused {
		return nil
	}
	if err := segment.RemoveIfExists(l.o.FS, l.path(remoteMarker)); err != nil {
		return err
	}
	if err := l.o.FS.SyncDir(l.o.Dir); err != nil {
		return err
	}
	l.remote = remoteUnused
	return nil
}

// LocalRetentionEnd returns the offset below which the segments breach local retention; a negative limit is no limit.
// It rolls an active segment that breaches it, so that it can be uploaded.
func (l *Log) LocalRetentionEnd(now time.Time, retentionMs, retentionBytes int64) (int64, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.usable(); err != nil {
		return 0, err
	}
	size := l.size()
	// due must be called once for each segment, oldest first. A segment is too large only if the rest still reaches the
	// limit.
	due := func(i int) bool {
		size -= l.stateOf(i).size
		tooLarge := retentionBytes >= 0 && size >= retentionBytes
		tooOld := retentionMs >= 0 && l.localAge(i, now.UnixMilli()) > retentionMs
		return tooLarge || tooOld
	}
	n, last := 0, len(l.list.segs)-1
	for n < last && due(n) {
		n++
	}
	end := l.list.segs[n].base
	onlyActiveIsLeft := n == last && l.activeHasRecords()
	if onlyActiveIsLeft && l.hw == l.leo && due(last) {
		// On a full disk the roll fails, but the sealed segments must still be reported, since deleting them frees
		// space.
		if err := l.roll(l.leo); ifNotFull(err) != nil {
			return 0, l.diskError("roll", err)
		}
		end = l.list.last().base
	}
	return end, nil
}

// localAge returns the age of segment i for local retention, in milliseconds. The caller holds mu.
func (l *Log) localAge(i int, nowMs int64) int64 {
	timestamp := l.retentionTimestamp(i)
	if timestamp > nowMs {
		// One record from a wrong clock would keep this segment and all later ones on the disk, although the remote
		// tier has them (KAFKA-20609).
		timestamp = l.modifiedAt(i)
	}
	return nowMs - timestamp
}

// SegmentEnd returns the offset after the local segment that contains offset.
func (v *View) SegmentEnd(offset int64) int64 {
	if i := v.list.find(offset); i+1 < len(v.list.segs) {
		return v.list.segs[i+1].base
	}
	return v.EndOffset
}

// ErrTruncated is returned by Offload if the records that the caller has checked may have been replaced since.
var ErrTruncated = errors.New("the log was truncated meanwhile")

// Offload removes the local segments that end at or below end, without changing the log start offset. The caller has
// compared their records, as they are in checked, with the remote tier (P13).
func (l *Log) Offload(checked *View, end int64, disposal Disposal) error {
	l.lockForHousekeeping()
	defer l.mu.Unlock()
	if err := l.usable(); err != nil {
		return err
	}
	if checked.log != l || checked.truncations != l.truncations {
		// The comparison was of other records, perhaps at the same offsets.
		return ErrTruncated
	}
	n := l.list.find(min(end, l.hw))
	if n == 0 {
		// No whole segment is below end and committed.
		return nil
	}
	if l.remote != remoteMarked {
		// Once the first segment is gone, only the marker and the checkpoint keep Open from raising the log start
		// offset.
		if err := l.markRemote(); err != nil {
			return l.diskError("write "+remoteMarker, err)
		}
		l.publish()
		l.durable.checkpointsChanged()
		if err := ifNotFull(l.savePositionsDue()); err != nil {
			return err
		}
	}
	switch err := l.keepProducersAt(n); {
	case IsFull(err):
		// The segments stay although the disk needs their space. After a crash, nothing else would tell a producer's
		// retry of one of their batches from a new batch, and it would be stored twice (P11).
		return l.retriableError("write producer snapshot", err)
	case err != nil:
		return l.offlineUnlessTyped("sync producer snapshot", err)
	}
	var keep *discarding
	if disposal == Discard {
		// The remote tier no longer has these records, so this may be their last copy.
		bytes := int64(0)
		for i := range n {
			bytes += l.stateOf(i).size
		}
		var err error
		const cause = "local retention, although the remote log has given up these offsets"
		if keep, err = l.startDiscarding(l.localStart(), l.list.segs[n].base, bytes, cause); err != nil {
			return l.offlineUnlessTyped("keep discarded records", err)
		}
	}
	return l.removeOldest(n, "local retention", keep)
}

// keepProducersAt makes the producer snapshot at the base of segment i durable, because replay cannot rebuild it once
// the earlier segments are gone. The caller holds mu.
func (l *Log) keepProducersAt(i int) error {
	base := l.list.segs[i].base
	path := l.path(segment.SnapshotName(base))
	if _, err := l.o.FS.Stat(path); !isNotExist(err) {
		return l.syncFile(path)
	}
	// The roll failed to write the snapshot, or it was lost since.
	p, err := l.replayProducers(l.list.segs, l.stateOf, base, base)
	if err != nil {
		return err
	}
	return vfs.WriteFileAtomic(l.o.FS, path, producer.FormatSnapshot(&p))
}

// AdoptRemote is RebuildEpochs, and also raises the log start offset to that of r. That deletes local records, so the
// caller must have compared the log with r by content.
func (l *Log) AdoptRemote(r Remote) error { return l.adoptRemote(r, r.Start) }

// RebuildEpochs rebuilds the leader epochs of remote records after the epoch checkpoint was lost. It does nothing if r
// belongs to a different history.
func (l *Log) RebuildEpochs(r Remote) error { return l.adoptRemote(r, 0) }

func (l *Log) adoptRemote(r Remote, logStart int64) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.usable(); err != nil {
		return err
	}
	first, known := l.epochs.cache.Earliest()
	if !known {
		// With no local record and no checkpoint, any remote epoch may precede the local log.
		first = leaderepoch.Entry{Epoch: math.MaxInt32, StartOffset: l.localStart()}
	}
	// A cache that was rebuilt from the local batches starts at the first of them.
	lacksRemoteEpochs := l.remote.used() && first.StartOffset > max(l.logStart, r.Start)
	common := r.Compare(l.epochs.cache, l.leo).SharedEnd
	sameHistory := common > 0
	if !sameHistory && lacksRemoteEpochs {
		// No epoch is left to compare. The marker shows that this log deleted these records because r had them.
		common = r.endBefore(first)
		sameHistory = common > r.Start
	}
	if !sameHistory {
		// r may describe other records at the same offsets, so neither its epochs nor its start apply.
		return nil
	}
	if lacksRemoteEpochs && common > l.logStart {
		remoteEpochs := r.Epochs.Range(l.logStart, min(common, first.StartOffset))
		if err := l.prependEpochs(remoteEpochs, first.StartOffset); err != nil {
			return err
		}
	}
	if logStart > l.logStart {
		l.moveLogStart(logStart, "the remote log's start")
		l.durable.checkpointsChanged()
	}
	return l.savePositionsDue()
}

// endBefore returns the offset up to which the remote records can precede a log that begins with first. Those of a
// later leader epoch cannot (P1).
func (r Remote) endBefore(first leaderepoch.Entry) int64 {
	end := min(first.StartOffset, r.End)
	for _, e := range r.Epochs.Entries() {
		if e.Epoch > first.Epoch {
			end = min(end, e.StartOffset)
		}
	}
	return end
}

// prependEpochs puts the epochs of the remote records before those of the cache, which start at localFrom. The caller
// holds mu.
func (l *Log) prependEpochs(remoteEpochs leaderepoch.Cache, localFrom int64) error {
	merged := remoteEpochs
	for _, e := range l.epochs.cache.Entries() {
		merged, _, _ = merged.Assign(e.Epoch, e.StartOffset) // entries are never negative
	}
	changed := l.epochs.update(merged)
	l.epochs.unverified = false
	l.publish()
	if !changed {
		return nil
	}
	l.event(Event{Kind: EventRebuilt, From: l.logStart, To: localFrom,
		Cause: leaderepoch.CheckpointName + ": epochs of remote records restored from the manifest"})
	if err := l.persistEpochs(); err != nil {
		return l.diskError("write "+leaderepoch.CheckpointName, err)
	}
	return nil
}

// DropRemote raises the log start offset to the first local record, because the remote records are gone or are about to
// be deleted.
func (l *Log) DropRemote(reason string) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.usable(); err != nil || !l.remote.used() {
		return err
	}
	if start := l.localStart(); start > l.logStart {
		l.moveLogStart(start, reason)
	}
	// Without the marker, Open would take the epochs of the remote records for those of a missing segment.
	if err := dropEpochsIfFull(l.o.FS, l.path(leaderepoch.CheckpointName), l.persistEpochs()); err != nil {
		return l.diskError("write "+leaderepoch.CheckpointName, err)
	}
	if err := l.unmarkRemote(); err != nil {
		return l.diskError("remove "+remoteMarker, err)
	}
	l.publish()
	return nil
}

// StartAfterRemote removes all local data and continues the log at r.End, with the log start offset and epochs of r and
// the producer snapshot at r.End. After a crash the log is either a prefix of the old one or has all of the new state.
func (l *Log) StartAfterRemote(r Remote, snapshot []byte, reason string, disposal Disposal) error {
	producers, err := producer.ParseSnapshot(snapshot)
	if err != nil {
		return err
	}
	// A snapshot has no activity times. Count its producers as active now, so that one that is retrying does not
	// expire.
	for _, st := range producers.ByID {
		st.LastSeen = max(st.LastSeen, l.agreedNow().UnixMilli())
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.usable(); err != nil {
		return err
	}
	return l.restart(r, producers, reason, disposal)
}

// writeRemoteState durably writes the state of a log that continues r, or removes the marker if r is empty. The log has
// no segment, and creating one commits the state. The caller holds mu.
func (l *Log) writeRemoteState(r Remote, producers *producer.Table) error {
	if r.Start == r.End {
		// This is a plain full truncation: no remote record precedes the new log.
		return l.unmarkRemote()
	}
	l.epochs.forgetFile()
	if err := leaderepoch.Write(l.o.FS, l.path(leaderepoch.CheckpointName), r.Epochs); err != nil {
		return err
	}
	snapshotPath := l.path(segment.SnapshotName(r.End))
	if err := vfs.WriteFileAtomic(l.o.FS, snapshotPath, producer.FormatSnapshot(producers)); err != nil {
		return err
	}
	return l.markRemote()
}

// Sealed is the part [Start, End) of one segment that will not change, with the state that an upload needs. It keeps
// only that segment's file open. The caller must Release it.
type Sealed struct {
	Start, End int64
	// Batches begins with the batch that contains Start.
	Batches *io.SectionReader
	Epochs  leaderepoch.Cache
	// Aborted has the aborted transactions that overlap the range.
	Aborted []index.TxnEntry
	// Stable is set if the range is below the last stable offset. Otherwise a transaction that is open at End may still
	// be aborted, although Aborted lacks it.
	Stable bool
	// Producers is the producer snapshot at End.
	Producers []byte
	// Compacted is View.MayBeCompacted.
	Compacted bool
	// ReliedTo is View.ReliedTo, but at most the high watermark.
	ReliedTo int64

	extent extent
}

// Sealed returns the rest of the segment that contains offset, which must be local. It returns nil unless that segment
// is sealed and below the last stable offset. previous, if not nil, is an earlier result of the same leader epoch; it
// shortens the replay for a segment without a producer snapshot. It syncs the segment if that is still pending, and
// returns *CorruptError if it is known to be damaged.
func (v *View) Sealed(offset int64, previous *Sealed) (*Sealed, error) {
	if err := v.usable(); err != nil {
		return nil, err
	}
	if v.list.find(offset) == len(v.list.segs)-1 {
		// The active segment is still growing.
		return nil, nil
	}
	if v.SegmentEnd(offset) > v.LastStableOffset {
		// The segment may still be truncated, or has a transaction whose outcome is unknown.
		return nil, nil
	}
	return v.SealedTo(offset, v.EndOffset, previous)
}

// SealedTo is like Sealed, but ends at the batch boundary to if the segment continues beyond it. That segment may be
// the active one, and the range only has to be below the high watermark.
func (v *View) SealedTo(offset, to int64, previous *Sealed) (*Sealed, error) {
	if err := v.usable(); err != nil {
		return nil, err
	}
	if offset < v.LocalLogStartOffset {
		return nil, &OffsetOutOfRangeError{Requested: offset, LogStart: v.LocalLogStartOffset, EndOffset: v.EndOffset}
	}
	i := v.list.find(offset)
	s := &Sealed{Start: offset, End: min(to, v.SegmentEnd(offset)), Epochs: v.Epochs, Compacted: v.MayBeCompacted()}
	if s.End <= offset || s.End > v.HighWatermark {
		// The range is empty, or may still be truncated.
		return nil, nil
	}
	s.Stable = s.End <= v.LastStableOffset
	if s.Compacted {
		s.ReliedTo = min(v.ReliedTo(), v.HighWatermark)
	}
	// A sole replica is elected cleanly after a power loss, and would then remove the uploaded records that it lost.
	if v.log.RecoveryPoint() < s.End {
		flush := v.log.flushSealed
		if i == len(v.list.segs)-1 {
			// flushSealed stops at the base of the active segment.
			flush = v.log.Flush
		}
		if err := flush(); err != nil {
			return nil, err
		}
	}
	var err error
	s.extent, err = v.extent(i, offset, s.End)
	if err != nil {
		return nil, err
	}
	if s.End < s.extent.limit {
		// The range ends inside the segment.
		s.extent.end, err = v.endPosition(i, s.End)
		if err != nil {
			return nil, err
		}
	}
	s.Batches = io.NewSectionReader(s.extent.seg.lent, s.extent.pos, s.extent.end-s.extent.pos)
	s.Producers, err = v.ProducersAt(s.End, previous)
	if err != nil {
		return nil, err
	}
	// A transaction is indexed in the segment of its marker, which may be any later one.
	for k := i; k < len(v.list.segs); k++ {
		for _, e := range v.state(k).txns {
			if e.LastOffset >= s.Start && e.FirstOffset < s.End {
				s.Aborted = append(s.Aborted, e)
			}
		}
	}
	// The result outlives the view.
	s.extent.seg.refs.Add(1)
	return s, nil
}

// Release invalidates Batches.
func (s *Sealed) Release() { s.extent.seg.release() }

// Scan calls visit for each batch, which is valid during the call. It returns *CorruptError for one that fails the
// checks of Scrub.
func (s *Sealed) Scan(visit func(record.Batch)) error {
	return s.extent.scan(func(b record.Batch) error {
		visit(b)
		return nil
	})
}

// ProducersAt returns the producer snapshot at a local batch boundary, without blocking appends. It replays the batches
// after the nearest snapshot file or after previous, which may be nil. The result is invalid if the log was truncated
// after the view was taken.
func (v *View) ProducersAt(offset int64, previous *Sealed) ([]byte, error) {
	table, err := v.producerTableAt(offset, previous)
	if err != nil {
		return nil, err
	}
	return producer.FormatSnapshot(table), nil
}

// producerTableAt returns the state that ProducersAt encodes.
func (v *View) producerTableAt(offset int64, previous *Sealed) (*producer.Table, error) {
	if err := v.usable(); err != nil {
		return nil, err
	}
	first := v.list.find(v.LocalLogStartOffset)
	var table producer.Table
	from := v.LocalLogStartOffset
	// Search backwards for a snapshot. A missing or corrupt one only makes the replay longer.
	for i := v.list.find(offset); i >= first; i-- {
		base := v.list.segs[i].base
		data, err := vfs.ReadFile(v.log.o.FS, filepath.Join(v.dir, segment.SnapshotName(base)))
		// The preceding upload has computed the state at its end already. At the base, the file is preferred, because
		// expired producers have left it.
		if previous != nil && previous.End <= offset && (previous.End > base || (previous.End == base && isNotExist(err))) {
			base, data, err = previous.End, previous.Producers, nil
		}
		if isNotExist(err) {
			// The snapshot may have been deleted with its segment since the view was taken. After retention or DeleteRecords,
			// a replay of the view misses only producers whose batches are all deleted. After Offload it would miss others.
			now := v.log.cur.Load()
			wasOffloaded := now.firstBase > base && now.LogStartOffset <= base
			if now.closed || wasOffloaded {
				return nil, ErrClosed
			}
			continue
		} else if err != nil {
			return nil, err
		}
		if p, err := producer.ParseSnapshot(data); err == nil {
			table, from = p, base
			break
		}
	}
	for i := v.list.find(from); i < len(v.list.segs) && v.list.segs[i].base < offset; i++ {
		err := replaySegment(v.dir, &table, v.list.segs[i], v.state(i), from, offset, 0, func(index.TxnEntry) {})
		if err != nil {
			return nil, err
		}
	}
	return &table, nil
}

// SegmentsFrom describes the local segments that have offsets from offset on, oldest first. The first one's size
// excludes the batches below offset.
func (v *View) SegmentsFrom(offset int64) ([]SegmentInfo, error) {
	if err := v.usable(); err != nil {
		return nil, err
	}
	i := v.list.find(offset)
	all := slices.Clip(v.Segments()[i:])
	for k := range all[:len(all)-1] {
		all[k].EndOffset = all[k+1].BaseOffset // includes a gap left by compaction
	}
	if offset > all[0].BaseOffset {
		position, err := v.endPosition(i, offset)
		if err != nil {
			return nil, err
		}
		all[0].BaseOffset, all[0].Size = offset, all[0].Size-position
	}
	return all, nil
}

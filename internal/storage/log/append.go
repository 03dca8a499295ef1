package log

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"syscall"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/saturate"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/leaderepoch"
	"github.com/stelelog/stele/internal/storage/producer"
)

// AppendOrigin identifies the source of an append, which determines how it is validated.
type AppendOrigin uint8

// Append origins.
const (
	// OriginClient batches get full Produce validation.
	OriginClient AppendOrigin = iota
	// OriginCoordinator batches are written by the broker: internal topic records and transaction markers.
	OriginCoordinator
	// OriginQuorum batches keep their offsets and epochs, and must start at the log end offset.
	OriginQuorum
)

// AppendOptions configures a leader append. The zero value describes a client's Produce at the latest version.
type AppendOptions struct {
	Origin AppendOrigin
	// RequestVersion is the Produce request version. 0 skips version checks.
	RequestVersion int16
	// CheckEndOffset makes the append fail with *UnexpectedOffsetError unless the end offset is ExpectedEndOffset.
	CheckEndOffset    bool
	ExpectedEndOffset int64
	// Guard is the result of GuardTxn, passed back after the coordinator has verified the transaction.
	Guard TxnGuard
	// TxnVerified skips the guard check; the caller guarantees that the transaction is ongoing.
	TxnVerified bool
	// TxnV2 marks a batch or marker that uses transaction.version 2. A Guard carries this flag too.
	TxnV2 bool
	// Alone is set if there is no other replica, so the append also advances the high watermark.
	Alone bool
	// Deferred runs a flush required by flush.messages in the background, as a group commit. The caller must not
	// acknowledge the batch until View.AckEnd has passed it; see Options.OnFlushed.
	Deferred bool
}

// AppendInfo is the result of an append.
type AppendInfo struct {
	// BaseOffset and LastOffset are the inclusive range of appended offsets. LastOffset is BaseOffset-1 if a follower
	// appended nothing because all fetched batches had a newer leader epoch.
	BaseOffset, LastOffset int64
	// LogAppendTime is in Unix milliseconds, or -1 for a CreateTime topic.
	LogAppendTime  int64
	LogStartOffset int64
	// Duplicate is set if the batch is a retry. The offsets are those of the original append.
	Duplicate bool
	// MaxTimestamp is the largest timestamp, -1 when no record has one.
	MaxTimestamp int64
	// Bytes is the number of bytes appended.
	Bytes int
	// Rebuilt is set if the batch was re-encoded or recompressed.
	Rebuilt bool
	// SyncedEpochs is set if the append first had to sync the leader epoch checkpoint.
	SyncedEpochs bool
	// Replicated is set if the high watermark has already passed the batch; see AppendOptions.Alone.
	Replicated bool
	// Held is set if the batch, or the original of a duplicate, awaits a flush; see AppendOptions.Deferred.
	Held bool
	// Throttle is the delay to impose on the producer because the disk is nearly full.
	Throttle time.Duration
}

// batchInfo caches the header fields of a batch during an append.
type batchInfo struct {
	at, size     int // byte range in the appended buffer
	base, last   int64
	epoch        int32
	maxTimestamp int64
}

func describeBatch(b record.Batch, at int) batchInfo {
	return batchInfo{at: at, size: len(b), base: b.BaseOffset(), last: b.LastOffset(), epoch: b.PartitionLeaderEpoch(),
		maxTimestamp: b.MaxTimestamp()}
}

// AppendAsLeader validates one batch, assigns its offsets and leader epoch, and appends it. It may modify records in
// place and does not retain it.
//
// It returns validation errors from packages record and producer, ErrTooManyProducers, *RecordListTooLargeError,
// *StorageError, *CorruptError, or *UnexpectedEpochError if leaderEpoch is older than the log's latest. After an error
// the batch never becomes visible and its offsets are reused.
//
// With OriginQuorum, records may hold several batches, which are stored unchanged.
func (l *Log) AppendAsLeader(records []byte, leaderEpoch int32, o AppendOptions) (AppendInfo, error) {
	if o.Origin == OriginQuorum {
		return l.appendAsIs(records, math.MaxInt32, &o)
	}
	batch, err := record.SplitProduce(records)
	if err != nil {
		return AppendInfo{}, err
	}
	c := l.config.Load()
	info := AppendInfo{LogAppendTime: -1}
	opts := validateOptions(c, &o)
	opts.Now = l.now().UnixMilli()
	valid, err := record.ValidateForAppend(batch, opts)
	if err != nil {
		return AppendInfo{}, err
	}
	batch, info.Rebuilt, info.MaxTimestamp, info.Bytes =
		valid.Batch, valid.Rebuilt, valid.MaxTimestamp, len(valid.Batch)
	if c.LogAppendTime {
		info.LogAppendTime = batch.MaxTimestamp()
	}
	if len(batch) > int(c.SegmentBytes) {
		return AppendInfo{}, &RecordListTooLargeError{len(batch), int(c.SegmentBytes)}
	}
	if o.Origin == OriginClient {
		if info.Throttle, err = l.o.space.Admit(len(batch), l.o.Now); err != nil {
			return AppendInfo{}, l.retriableError("append", err)
		}
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.leaderMayAppend(leaderEpoch, &o); err != nil {
		return AppendInfo{}, err
	}
	duplicate, err := l.checkProducer(batch, &o, c)
	if err != nil {
		return AppendInfo{}, err
	}
	if duplicate != nil {
		return AppendInfo{BaseOffset: duplicate.BaseOffset(), LastOffset: duplicate.LastOffset,
			LogAppendTime:  duplicate.Timestamp,
			LogStartOffset: l.logStart, Duplicate: true, MaxTimestamp: duplicate.Timestamp,
			Held: l.held(duplicate.LastOffset), Throttle: info.Throttle}, nil
	}
	if err := l.endCopy(); err != nil {
		return AppendInfo{}, err
	}
	batch.SetBaseOffset(l.leo)
	batch.SetPartitionLeaderEpoch(leaderEpoch)
	l.batches = append(l.batches[:0], describeBatch(batch, 0))
	info.BaseOffset, info.LastOffset = batch.BaseOffset(), batch.LastOffset()
	info.SyncedEpochs = l.epochsStale
	if err := l.store(batch, l.batches, o.Alone, o.Deferred); err != nil {
		return AppendInfo{}, err
	}
	info.LogStartOffset, info.Held = l.logStart, l.held(info.LastOffset)
	info.Replicated = o.Alone && !info.Held
	return info, nil
}

func validateOptions(c *Config, o *AppendOptions) record.ValidateOptions {
	v := record.ValidateOptions{
		ProduceVersion: o.RequestVersion, BeforeMaxMs: c.TimestampBeforeMaxMs, AfterMaxMs: c.TimestampAfterMaxMs,
		MaxMessageBytes: int(c.MaxMessageBytes), Compact: c.Cleanup.Compacts(),
		MaxRecordBytes: int(c.MaxDecompressedBytes),
	}
	if o.Origin != OriginClient {
		v.Origin = record.FromCoordinator
	}
	if c.LogAppendTime {
		v.TimestampType = record.LogAppendTime
	}
	if codec, ok := record.ParseCodec(c.CompressionType); ok {
		v.Convert, v.Codec = true, codec
		switch codec {
		case record.Gzip:
			v.Level = c.GzipLevel
		case record.LZ4:
			v.Level = c.LZ4Level
		case record.Zstd:
			v.Level = c.ZstdLevel
		}
	}
	return v
}

func (l *Log) leaderMayAppend(leaderEpoch int32, o *AppendOptions) error {
	if err := l.usable(); err != nil {
		return err
	}
	if last, ok := l.epochs.Latest(); ok && last.Epoch > leaderEpoch {
		return &UnexpectedEpochError{Latest: last.Epoch, Got: leaderEpoch, Offset: l.leo}
	}
	if o.CheckEndOffset && o.ExpectedEndOffset != l.leo {
		return &UnexpectedOffsetError{Expected: l.leo, Got: o.ExpectedEndOffset}
	}
	return nil
}

func (l *Log) checkProducer(b record.Batch, o *AppendOptions, c *Config) (*producer.BatchMetadata, error) {
	if l.leo == 0 {
		l.producers.Complete = true // the partition has never had a record
	}
	if !b.HasProducerID() {
		return nil, nil
	}
	if !b.IsControl() {
		if o.Origin == OriginClient && !l.admitsProducer(b.ProducerID()) {
			return nil, ErrTooManyProducers
		}
		g := l.guards[b.ProducerID()]
		opts := producer.CheckOptions{
			FromClient: o.Origin == OriginClient, GuardExpired: o.Guard.Held() && o.Guard.g != g,
			Unverified: c.TxnVerificationStrict && !o.TxnVerified && (g == nil || o.Guard.g != g),
			TxnV2:      o.TxnV2 || o.Guard.Held() && o.Guard.g.v2, MaxFirstSequence: math.MaxInt32,
		}
		if g != nil {
			opts.MaxFirstSequence = g.lowest
		}
		return l.producers.Check(b, opts)
	}
	m, ok, err := record.ParseEndTxnMarker(b)
	if err != nil || !ok {
		return nil, err
	}
	return nil, l.producers.CheckMarker(m, o.TxnV2)
}

// AppendAsFollower appends fetched batches unchanged. It stops before the first batch with a leader epoch above
// maxEpoch and ignores a trailing partial batch. Offsets and epochs must not go backwards.
//
// After *record.CorruptError, *UnexpectedOffsetError or *UnexpectedEpochError nothing was appended. After *StorageError
// or *CorruptError a prefix of the batches may have been.
func (l *Log) AppendAsFollower(records []byte, maxEpoch int32) (AppendInfo, error) {
	return l.appendAsIs(records, maxEpoch, &AppendOptions{})
}

// AppendAsFollowerDeferred is like AppendAsFollower, but runs a flush required by flush.messages in the background.
// View.AckEnd trails the log end offset until the flush completes.
func (l *Log) AppendAsFollowerDeferred(records []byte, maxEpoch int32) (AppendInfo, error) {
	return l.appendAsIs(records, maxEpoch, &AppendOptions{Deferred: true})
}

func (l *Log) appendAsIs(records []byte, maxEpoch int32, o *AppendOptions) (AppendInfo, error) {
	clientBytes := 0
	for b, err := range record.Batches(records) {
		if err == nil {
			err = b.VerifyCRC()
		}
		if err != nil {
			return AppendInfo{}, err
		}
		if !b.IsControl() {
			clientBytes += len(b)
		}
	}
	// As on the leader, the disk reserve is kept for markers, coordinators and the metadata log.
	if clientBytes > 0 && o.Origin != OriginQuorum && l.o.Topic != kafka.GroupTopic &&
		l.o.Topic != kafka.TransactionTopic {
		if _, err := l.o.space.Admit(clientBytes, l.o.Now); err != nil {
			return AppendInfo{}, l.retriableError("append", err)
		}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.usable(); err != nil {
		return AppendInfo{}, err
	}
	if o.CheckEndOffset && o.ExpectedEndOffset != l.leo {
		return AppendInfo{}, &UnexpectedOffsetError{Expected: l.leo, Got: o.ExpectedEndOffset}
	}
	info := AppendInfo{BaseOffset: l.leo, LastOffset: l.leo - 1, LogAppendTime: -1, MaxTimestamp: record.NoTimestamp,
		LogStartOffset: l.logStart}
	if err := l.followerMayAppend(records, maxEpoch, o.Origin == OriginQuorum); err != nil {
		return AppendInfo{}, err
	}
	if len(l.batches) == 0 {
		return info, nil
	}
	info.BaseOffset = l.batches[0].base
	for _, b := range l.batches {
		info.MaxTimestamp = max(info.MaxTimestamp, b.maxTimestamp)
		info.Bytes += b.size
	}
	info.LastOffset = l.batches[len(l.batches)-1].last
	err := l.store(records, l.batches, false, o.Deferred)
	info.LogStartOffset = l.logStart
	if err != nil {
		return AppendInfo{}, err
	}
	return info, nil
}

// followerMayAppend validates offsets and epochs and fills l.batches. If contiguous is set, it rejects offset gaps.
func (l *Log) followerMayAppend(records []byte, maxEpoch int32, contiguous bool) error {
	l.batches = l.batches[:0]
	expected, at := l.leo, 0
	latest := record.NoLeaderEpoch
	if last, ok := l.epochs.Latest(); ok {
		latest = last.Epoch
	}
	for b := range record.Batches(records) {
		i := describeBatch(b, at)
		if i.epoch > maxEpoch {
			return nil
		}
		if i.base < expected || contiguous && i.base != expected || i.last < i.base {
			return &UnexpectedOffsetError{Expected: expected, Got: i.base}
		}
		if i.epoch >= 0 {
			if i.epoch < latest {
				return &UnexpectedEpochError{Latest: latest, Got: i.epoch, Offset: i.base}
			}
			latest = i.epoch
		}
		l.batches = append(l.batches, i)
		expected = i.last + 1
		at += i.size
	}
	return nil
}

// store persists new leader epochs, writes validated batches with one write per segment, flushes if required, and
// publishes a new view. A panic leaves the state unknown, so it fails the log. The caller holds mu.
func (l *Log) store(data []byte, batches []batchInfo, alone, deferred bool) (err error) {
	defer func() {
		if r := recover(); r != nil {
			err = l.corrupt(l.leo, fmt.Errorf("%w: %v", errPanic, r))
		}
	}()
	if err := l.savePositionsDue(); err != nil {
		return err
	}
	if err := l.syncFound(); err != nil {
		return err
	}
	if err := l.assignEpochs(batches); err != nil {
		return err
	}
	published := l.leo
	for len(batches) > 0 {
		if l.mustRoll(&batches[0], l.active.size, l.active.size > 0) {
			if err := l.roll(l.nextBase(&batches[0])); err != nil {
				return l.afterFailure(published, l.diskError("roll", err))
			}
		}
		n, size := 1, batches[0].size
		for n < len(batches) && !l.mustRoll(&batches[n], l.active.size+int64(size), true) && l.indexHasSpace(n) {
			size += batches[n].size
			n++
		}
		if err := l.writeRun(data[batches[0].at:batches[0].at+size], batches[:n]); err != nil {
			return l.afterFailure(published, err)
		}
		batches = batches[n:]
	}
	if l.pendingIndex() > pendingIndexEntries {
		if err := l.writeIndexes(false); err != nil {
			l.reportIndexError(err)
		}
	}
	if c := l.config.Load(); l.leo-l.recoveryPoint.Load() >= c.FlushMessages || l.heldFrom >= 0 {
		if deferred {
			l.flushLater(published)
		} else if err := l.flushLocked(); err != nil {
			return err
		}
	}
	if alone && l.heldFrom < 0 {
		l.setHighWatermark(l.leo)
	}
	l.publish()
	return nil
}

// nextBase returns the base offset of a new segment for b. It uses the log end offset even if b starts later, so that
// uncompacted segments are contiguous and recovery can detect a lost segment tail.
func (l *Log) nextBase(b *batchInfo) int64 {
	if b.last-l.leo > math.MaxInt32 {
		return b.base
	}
	return l.leo
}

// afterFailure publishes the batches written before an append failed, drops the epochs of the others from the cache,
// and returns err. The epoch checkpoint is corrected by the next append.
func (l *Log) afterFailure(published int64, err error) error {
	if c := l.epochs.TruncateFromEnd(l.leo + 1); !c.Equal(l.epochs) {
		l.epochs, l.epochsStale = c, true
		published = -1 // a roll may have published the dropped epochs
	}
	if l.leo != published {
		l.publish()
	}
	return err
}

// indexHasSpace reports whether n more entries fit in the active segment's indexes.
func (l *Log) indexHasSpace(n int) bool {
	c := l.config.Load()
	return len(l.active.offsets.Entries)+n < c.maxOffsetEntries() && len(l.active.times.Entries)+n < c.maxTimeEntries()
}

func (l *Log) pendingIndex() int {
	return len(l.active.offsets.Entries) - max(l.activeMeta.offsetsWritten, 0)
}

// assignEpochs checkpoints the batches' leader epochs before the batches are written. On failure the epoch cache is
// unchanged.
func (l *Log) assignEpochs(batches []batchInfo) error {
	before := l.epochs
	for i := range batches {
		if batches[i].epoch < 0 {
			continue
		}
		next, changed, err := l.epochs.Assign(batches[i].epoch, batches[i].base)
		if err != nil {
			return err
		}
		if changed {
			l.epochs, l.epochsStale = next, true
		}
	}
	if err := l.persistNewEpochs(); err != nil {
		l.epochs, l.epochsStale = before, true // the file may hold the old or the new epochs
		return l.diskError("write "+epoch.CheckpointName, err)
	}
	return nil
}

// diskError classifies an I/O error that left the log unchanged. Running out of disk space or file descriptors is
// retriable; any other error takes the log directory offline.
func (l *Log) diskError(op string, err error) error {
	var se *StorageError
	if errors.As(err, &se) && (!se.Offline || l.failed != nil) {
		return err
	}
	if IsFull(err) || outOfHandles(err) {
		return l.retriableError(op, err)
	}
	return l.offline(op, err)
}

// IsFull reports whether err is ENOSPC or EDQUOT. These are transient and do not take a directory offline.
func IsFull(err error) bool { return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) }

// mustRoll reports whether b needs a new segment, given an active segment of size bytes.
func (l *Log) mustRoll(b *batchInfo, size int64, notEmpty bool) bool {
	base := l.list.last().base
	if b.last-base > math.MaxInt32 {
		return true
	}
	if !notEmpty {
		return false
	}
	c := l.config.Load()
	if size > int64(c.SegmentBytes)-int64(b.size) || size+int64(b.size) > math.MaxInt32 {
		return true
	}
	if len(l.active.offsets.Entries) >= c.maxOffsetEntries() || len(l.active.times.Entries) >= c.maxTimeEntries() {
		return true
	}
	return l.tooOld(b, c)
}

// tooOld reports whether segment.ms has elapsed between the segment's first batch and b. A first timestamp of 0 is
// treated as missing, because the metadata log starts with one by convention.
func (l *Log) tooOld(b *batchInfo, c *Config) bool {
	limit := c.segmentMs() - l.activeMeta.jitterMs
	if first := l.activeMeta.firstTimestamp; first > 0 {
		return saturate.Add(b.maxTimestamp, -first) > limit
	}
	return l.active.size > 0 && l.now().UnixMilli()-l.activeMeta.created.UnixMilli() > limit
}

// roll seals the active segment and starts a new one at base.
func (l *Log) roll(base int64) error {
	vfs.Failpoint("log-roll")
	old := l.list.last()
	if l.active.size == 0 && old.base == base {
		return nil
	}
	sealed, err := l.seal()
	if err != nil {
		return err
	}
	if l.recoveryPoint.Load() >= base {
		// The segment is below the recovery point, so recovery will skip it once a newer segment exists. Sync its
		// indexes first.
		if err := l.syncIndexes(l.o.Dir, old.base); err != nil {
			return l.offline("roll", err)
		}
		if err := l.o.FS.SyncDir(l.o.Dir); err != nil {
			return l.offline("roll", err)
		}
	}
	next, err := l.createSegment(base)
	if err != nil {
		return err
	}
	if err := l.writeSnapshot(base, false); err != nil {
		l.o.Logger.Warn("failed to write producer snapshot", "topic", l.o.Topic, "partition", l.o.Partition,
			"offset", base, "cause", err)
	}
	old.sealed = sealed
	l.setSegments(append(slices.Clip(l.list.segs), next))
	l.active, l.activeMeta = emptyState(base), l.newMeta()
	l.publish()
	if l.recoveryPoint.Load() >= base {
		if err := l.syncFile(l.path(snapshotName(base))); err != nil {
			return l.offline("roll", err)
		}
		if err := l.o.FS.SyncDir(l.o.Dir); err != nil {
			return l.offline("roll", err)
		}
		l.dirSynced = l.dirChanges
	}
	l.event(Event{Kind: EventSegmentRolled, From: old.base, To: base, Cause: "append"})
	l.queueSync()
	return nil
}

// setSegments replaces the segment list. The caller must then call publish.
func (l *Log) setSegments(segs []*segment) {
	old := l.list
	for _, s := range segs {
		if s.lent == nil {
			s.lent = lentFile{s.file, l}
		}
	}
	l.list, l.loaded = newSegmentList(segs), loadedState{}
	l.sealedSize = 0
	for _, s := range segs[:len(segs)-1] {
		l.sealedSize += s.sealed.size
	}
	if old != nil {
		old.release()
	}
}

// writeRun appends batches to the active segment atomically: the new segment state is computed first and installed only
// after the write succeeds.
func (l *Log) writeRun(data []byte, batches []batchInfo) (err error) {
	seg, pos := l.list.last(), l.active.size
	written, committing := false, false
	defer func() {
		if r := recover(); r != nil {
			err = l.afterPanic(fmt.Errorf("%w: %v", errPanic, r), written, committing, seg, pos)
		}
	}()
	st, meta := l.active, l.activeMeta
	interval := int64(l.config.Load().IndexIntervalBytes)
	for i := range batches {
		if st.size == 0 {
			meta.firstTimestamp = batches[i].maxTimestamp
		}
		st.add(seg.base, &batches[i], &meta.sinceIndexEntry, interval)
	}
	written = true
	if _, err := seg.file.WriteAt(data, pos); err != nil {
		return l.rollBack(seg, pos, err)
	}
	vfs.Failpoint("log-append-written")

	committing = true
	wall := l.now().UnixMilli()
	known := len(l.producers.ByID)
	for i := range batches {
		b := record.Batch(data[batches[i].at-batches[0].at:][:batches[i].size])
		if aborted, ok := l.producers.Appended(b, wall); ok {
			st.txns = append(st.txns, aborted)
		}
		l.unguard(b)
	}
	if len(l.producers.ByID) > known && l.overProducerLimit() {
		l.evictIdleProducers()
	}
	l.active, l.activeMeta, l.leo = st, meta, st.end
	return nil
}

// rollBack truncates the file to pos after a failed write and syncs it, so that a crash cannot resurrect the bytes at
// offsets that have been reused.
func (l *Log) rollBack(seg *segment, pos int64, cause error) error {
	if err := seg.file.Truncate(pos); err != nil {
		return l.offline("roll back append", errors.Join(err, cause))
	}
	if err := seg.file.Sync(); err != nil {
		return l.offline("roll back append", errors.Join(err, cause))
	}
	l.activeMeta.allocated = false
	l.event(Event{Kind: EventAppendRolledBack, From: l.leo, To: l.leo, Cause: cause.Error()})
	return l.retriableError("append", cause)
}

// afterPanic rolls back an append that panicked. If the in-memory state was partly updated, it also fails the log.
func (l *Log) afterPanic(cause error, written, committing bool, seg *segment, pos int64) error {
	if !written {
		return l.corrupt(l.leo, cause)
	}
	err := l.rollBack(seg, pos, cause)
	if committing && l.failed == nil {
		return l.corrupt(l.leo, cause)
	}
	return err
}

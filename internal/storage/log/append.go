package log

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"syscall"
	"time"

	"github.com/stelelog/stele/internal/base/invariant"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/saturate"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/leaderepoch"
	"github.com/stelelog/stele/internal/storage/producer"
	"github.com/stelelog/stele/internal/storage/segment"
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
	// Validation, if set, is the result of Validate for the same records and options. It is not repeated.
	Validation Validation
}

// Validation is the result of Log.Validate. The zero value stands for a batch that has not been validated.
type Validation struct {
	config *Config // against which the batch was validated
	info   record.Info
	err    error
}

// Validate does the part of AppendAsLeader that depends only on the batch and the topic's settings. That can take long
// for a compressed batch, and waits for scheduler unless it is nil, so the caller should hold no lock. AppendAsLeader
// returns the error, if there is one. Validate may modify records in place.
func (l *Log) Validate(records []byte, o *AppendOptions, scheduler record.Scheduler) Validation {
	v := Validation{config: l.config.Load()}
	batch, err := record.SplitProduce(records)
	if err != nil {
		v.err = err
		return v
	}
	opts := validateOptions(v.config, o)
	opts.Now, opts.Scheduler = l.o.Clocks.Later(l.now()).UnixMilli(), scheduler
	v.info, v.err = record.ValidateForAppend(batch, opts)
	return v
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
	isGap        bool
}

func describeBatch(b record.Batch, at int) batchInfo {
	return batchInfo{at: at, size: len(b), base: b.BaseOffset(), last: b.LastOffset(), epoch: b.PartitionLeaderEpoch(),
		maxTimestamp: b.MaxTimestamp(), isGap: b.IsGap()}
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
		// The quorum has already assigned offsets and epochs, so these batches take the follower's path.
		return l.appendAsIs(records, math.MaxInt32, &o)
	}
	if o.Validation.config == nil {
		o.Validation = l.Validate(records, &o, nil)
	}
	c, valid, err := o.Validation.config, &o.Validation.info, o.Validation.err
	if err != nil {
		return AppendInfo{}, err
	}
	batch := valid.Batch
	info := AppendInfo{LogAppendTime: -1}
	info.Rebuilt = valid.Rebuilt
	info.MaxTimestamp = valid.MaxTimestamp
	info.Bytes = len(batch)
	if c.LogAppendTime {
		// The validation has stamped the batch with the broker's time, which the response must report.
		info.LogAppendTime = batch.MaxTimestamp()
	}
	if len(batch) > int(c.SegmentBytes) {
		// Not even an empty segment could hold the batch.
		return AppendInfo{}, &RecordListTooLargeError{len(batch), int(c.SegmentBytes)}
	}
	if o.Origin == OriginClient {
		// Only clients are throttled or rejected. The disk reserve is kept for markers and coordinators.
		info.Throttle, err = l.o.space.Admit(len(batch), l.o.Now)
		if err != nil {
			return AppendInfo{}, l.retriableError("append", err)
		}
	}

	l.lockForAppend(leaderEpoch)
	defer l.mu.Unlock()
	if err := l.leaderMayAppend(leaderEpoch, &o); err != nil {
		return AppendInfo{}, err
	}
	duplicate, err := l.checkProducer(batch, &o, c)
	if err != nil {
		return AppendInfo{}, err
	}
	if duplicate != nil {
		// A retry gets the response of the original (P11), and like that must wait for a pending flush.
		return AppendInfo{BaseOffset: duplicate.BaseOffset(), LastOffset: duplicate.LastOffset,
			LogAppendTime:  duplicate.Timestamp,
			LogStartOffset: l.logStart, Duplicate: true, MaxTimestamp: duplicate.Timestamp,
			Held: l.deferred.holds(duplicate.LastOffset), Throttle: info.Throttle}, nil
	}
	// A replica can be elected before it has copied all of a compacted log. From here on its records are its own.
	if err := l.endCopy(); err != nil {
		return AppendInfo{}, err
	}
	batch.SetBaseOffset(l.leo)
	batch.SetPartitionLeaderEpoch(leaderEpoch)
	l.batches = append(l.batches[:0], describeBatch(batch, 0))
	info.BaseOffset, info.LastOffset = batch.BaseOffset(), batch.LastOffset()
	info.SyncedEpochs = l.epochs.needsSave() && !l.mu.isLent()
	if err := l.store(batch, l.batches, storeOptions{alone: o.Alone, deferred: o.Deferred}); err != nil {
		return AppendInfo{}, err
	}
	info.LogStartOffset = l.logStart
	info.Held = l.deferred.holds(info.LastOffset)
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
	// compression.type=producer names no codec, and keeps that of the batch.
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
	if last, ok := l.epochs.cache.Latest(); ok && last.Epoch > leaderEpoch {
		// The caller's leadership has ended while it waited for the lock, or before. Epochs must not decrease (P1).
		return &UnexpectedEpochError{Latest: last.Epoch, Got: leaderEpoch, Offset: l.leo}
	}
	if o.CheckEndOffset && o.ExpectedEndOffset != l.leo {
		// The caller prepared the batch for an offset at which the log does not end.
		return &UnexpectedOffsetError{Expected: l.leo, Got: o.ExpectedEndOffset}
	}
	return nil
}

// checkProducer validates b against its producer's state. If b is a retry, it returns the original batch.
func (l *Log) checkProducer(b record.Batch, o *AppendOptions, c *Config) (*producer.BatchMetadata, error) {
	table := &l.producers.table
	if l.leo == 0 {
		table.Complete = true // the partition has never had a record
	}
	if !b.HasProducerID() {
		// The producer is not idempotent, so there is no sequence number to check.
		return nil, nil
	}
	if b.IsControl() {
		// A marker has no sequence number. Only its producer epoch and coordinator epoch can be stale.
		marker, isMarker, err := record.ParseEndTxnMarker(b)
		if err != nil || !isMarker {
			return nil, err
		}
		return nil, table.CheckMarker(marker, o.TxnV2)
	}
	if o.Origin == OriginClient && !l.admitsProducer(b.ProducerID()) {
		// Only clients are limited. The broker's own writes must not fail because of a flood of producer IDs.
		return nil, ErrTooManyProducers
	}
	// A marker that arrived during the verification has removed the guard. The batch would then open a transaction that
	// no coordinator ends (KIP-890).
	current := l.producers.guards[b.ProducerID()]
	guardValid := current != nil && o.Guard.g == current
	guardIsV2 := o.Guard.Held() && o.Guard.g.v2
	opts := producer.CheckOptions{
		FromClient:       o.Origin == OriginClient,
		GuardExpired:     o.Guard.Held() && !guardValid,
		Unverified:       c.TxnVerificationStrict && !o.TxnVerified && !guardValid,
		TxnV2:            o.TxnV2 || guardIsV2,
		MaxFirstSequence: math.MaxInt32,
	}
	if current != nil {
		// An earlier batch may still await its verification, and must not be overtaken.
		opts.MaxFirstSequence = current.lowest
	}
	return table.Check(b, opts)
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
	lastEpoch := int32(record.NoLeaderEpoch)
	// Verify all CRCs before taking the lock, so that a corrupt response appends nothing.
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
		lastEpoch = max(lastEpoch, b.PartitionLeaderEpoch())
	}
	// As on the leader, the disk reserve is kept for markers, coordinators and the metadata log.
	isInternal := o.Origin == OriginQuorum || l.o.Topic == kafka.GroupTopic || l.o.Topic == kafka.TransactionTopic
	if clientBytes > 0 && !isInternal {
		if _, err := l.o.space.Admit(clientBytes, l.o.Now); err != nil {
			return AppendInfo{}, l.retriableError("append", err)
		}
	}
	l.lockForAppend(lastEpoch)
	defer l.mu.Unlock()
	if err := l.usable(); err != nil {
		return AppendInfo{}, err
	}
	if o.CheckEndOffset && o.ExpectedEndOffset != l.leo {
		return AppendInfo{}, &UnexpectedOffsetError{Expected: l.leo, Got: o.ExpectedEndOffset}
	}
	info := AppendInfo{BaseOffset: l.leo, LastOffset: l.leo - 1, LogAppendTime: -1, MaxTimestamp: record.NoTimestamp,
		LogStartOffset: l.logStart}
	if err := l.followerMayAppend(records, maxEpoch, o.Origin); err != nil {
		return AppendInfo{}, err
	}
	if len(l.batches) == 0 {
		// The response had no whole batch, or only batches of a later leader epoch.
		return info, nil
	}
	info.BaseOffset = l.batches[0].base
	for _, b := range l.batches {
		info.MaxTimestamp = max(info.MaxTimestamp, b.maxTimestamp)
		info.Bytes += b.size
	}
	info.LastOffset = l.batches[len(l.batches)-1].last
	err := l.store(records, l.batches, storeOptions{deferred: o.Deferred})
	info.LogStartOffset = l.logStart
	if err != nil {
		return AppendInfo{}, err
	}
	return info, nil
}

// followerMayAppend validates offsets and epochs and fills l.batches.
func (l *Log) followerMayAppend(records []byte, maxEpoch int32, origin AppendOrigin) error {
	l.batches = l.batches[:0]
	expected, at := l.leo, 0
	latest := l.epochs.latest()
	for b, err := range record.Batches(records) {
		if err != nil {
			return err
		}
		info := describeBatch(b, at)
		if info.epoch > maxEpoch {
			// The follower has not checked its log for divergence against that epoch's leader yet.
			return nil
		}
		// Compaction leaves gaps in a leader's log, but the metadata log has none.
		illegalGap := origin == OriginQuorum && info.base > expected
		if info.base < expected || illegalGap || info.last < info.base {
			return &UnexpectedOffsetError{Expected: expected, Got: info.base}
		}
		// A batch may have no leader epoch, and then cannot be out of order.
		if info.epoch >= 0 {
			if info.epoch < latest {
				// The batch belongs to a history from which this log has diverged (P1).
				return &UnexpectedEpochError{Latest: latest, Got: info.epoch, Offset: info.base}
			}
			latest = info.epoch
		}
		l.batches = append(l.batches, info)
		expected = info.last + 1
		at += info.size
	}
	return nil
}

// storeOptions has the fields of AppendOptions that apply to store.
type storeOptions struct{ alone, deferred bool }

// store persists new leader epochs, writes validated batches with one write per segment, flushes if required, and
// publishes a new view. A panic leaves the state unknown, so it fails the log. The caller holds mu.
func (l *Log) store(data []byte, batches []batchInfo, o storeOptions) (err error) {
	if invariant.Enabled {
		l.checkBatches(batches)
	}
	defer func() {
		if r := recover(); r != nil {
			err = l.corrupt(l.leo, fmt.Errorf("%w: %v", errPanic, r))
		}
	}()
	if l.files.due {
		// The active segment's file may have been removed, and the batches would then be lost at the next restart.
		if err := l.replaceRemovedLocked(); err != nil {
			return err
		}
	}
	// Offsets may be reused from here on, so whatever removed their earlier records must be durable first.
	if err := l.savePositionsDue(); err != nil {
		return err
	}
	if err := l.syncInheritedTail(); err != nil {
		return err
	}
	if err := l.assignEpochs(batches); err != nil {
		return err
	}
	published := l.leo
	for len(batches) > 0 {
		if l.mustRoll(&batches[0], l.active.size) {
			if err := l.roll(l.nextBase(&batches[0])); err != nil {
				return l.afterFailure(published, l.diskError("roll", err))
			}
		}
		count, size := l.nextRun(batches)
		start := batches[0].at
		if err := l.writeRun(data[start:start+size], batches[:count]); err != nil {
			if invariant.Enabled {
				l.checkRolledBack(&batches[0])
			}
			return l.afterFailure(published, err)
		}
		batches = batches[count:]
	}
	if l.pendingIndex() > pendingIndexEntries {
		// The batches are written, so a failure here must not fail the append.
		if err := l.writeIndexes(skipEmptyIndexes); err != nil {
			l.reportIndexError(err)
		}
	}
	l.noteUnwritten()
	// Acknowledgements keep their order: behind a batch that awaits a flush, this one does too.
	flushDue := l.leo-l.durable.end() >= l.config.Load().FlushMessages
	if flushDue || l.deferred.holding {
		if o.deferred {
			// Readers may see the batch at once, but View.AckEnd stays before it.
			l.flushLater(published)
		} else if err := l.flushLocked(); err != nil {
			return err
		}
	}
	if o.alone && !l.deferred.holding {
		// With no other replica and no flush to wait for, the batch is committed.
		l.setHighWatermark(l.leo)
	}
	l.publish()
	return nil
}

// nextRun returns the number and total bytes of the leading batches that fit into the active segment. The first one is
// known to fit.
func (l *Log) nextRun(batches []batchInfo) (count, size int) {
	count, size = 1, batches[0].size
	for count < len(batches) {
		// The run's index entries are not added yet, so reserve one for each batch.
		if l.mustRoll(&batches[count], l.active.size+int64(size)) || !l.indexHasSpace(count) {
			break
		}
		size += batches[count].size
		count++
	}
	return count, size
}

// nextBase returns the base offset of a new segment for b. It uses the log end offset even if b starts later, so that
// uncompacted segments are contiguous and recovery can detect a lost segment tail.
func (l *Log) nextBase(b *batchInfo) int64 {
	if b.last-l.leo > math.MaxInt32 {
		// The gap is too wide for an index, which stores offsets relative to the base in 32 bits.
		return b.base
	}
	return l.leo
}

// afterFailure publishes the batches written before an append failed, drops the epochs of the others from the cache,
// and returns err. The epoch checkpoint is corrected by the next append.
func (l *Log) afterFailure(published int64, err error) error {
	// An epoch that starts exactly at the log end offset stays: it may be the current leader's. A roll may have
	// published the dropped ones.
	droppedEpochs := l.epochs.update(l.epochs.cache.TruncateFromEnd(l.leo + 1))
	if droppedEpochs || l.leo != published {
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
	if l.mu.isLent() {
		// The batches start no epoch (see lockForAppend), and retention may be writing the checkpoint right now.
		return nil
	}
	before := l.epochs.cache
	for i := range batches {
		if batches[i].epoch < 0 {
			continue
		}
		if _, err := l.epochs.assign(batches[i].epoch, batches[i].base); err != nil {
			return err
		}
	}
	if err := l.persistNewEpochs(); err != nil {
		l.epochs.set(before)
		return l.diskError("write "+leaderepoch.CheckpointName, err)
	}
	return nil
}

// diskError classifies an I/O error that left the log unchanged. Running out of disk space or file descriptors is
// retriable, and so is a removed file; any other error takes the log directory offline.
func (l *Log) diskError(op string, err error) error {
	if se, ok := errors.AsType[*StorageError](err); ok {
		// A callee has classified the error. If it calls for going offline, this log may have yet to do so.
		if alreadyHandled := !se.Offline || l.failed != nil; alreadyHandled {
			return err
		}
	}
	if isShortage(err) {
		return l.retriableError(op, err)
	}
	return l.offlineUnlessRemoved(op, err)
}

// isShortage reports whether err is a lack of disk space or file descriptors. It passes, and says nothing about the disk.
func isShortage(err error) bool { return IsFull(err) || outOfHandles(err) }

// IsFull reports whether err is ENOSPC or EDQUOT. These are transient and do not take a directory offline.
func IsFull(err error) bool { return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) }

// mustRoll reports whether b needs a new segment, given an active segment of size bytes.
func (l *Log) mustRoll(b *batchInfo, size int64) bool {
	if b.last-l.list.last().base > math.MaxInt32 {
		// An index stores offsets relative to the segment's base in 32 bits.
		return true
	}
	if size == 0 {
		// A new segment would have no more room than this one.
		return false
	}
	if b.isGap {
		// Retention must not delete a gap together with the older records; see gap.go.
		return true
	}
	c := l.config.Load()
	segmentFull := size > int64(c.SegmentBytes)-int64(b.size)
	indexFull := !l.indexHasSpace(0)
	isDue := segmentFull || indexFull || l.tooOld(b, c)
	return isDue && l.mayCloseSegment(size)
}

// tooOld reports whether segment.ms has elapsed between the segment's first batch and b. A first timestamp of 0 is
// treated as missing, because the metadata log starts with one by convention.
func (l *Log) tooOld(b *batchInfo, c *Config) bool {
	limit := c.segmentMs() - l.activeMeta.jitterMs
	if first := l.activeMeta.firstTimestamp; first > 0 {
		return saturate.Add(b.maxTimestamp, -first) > limit
	}
	// Without a timestamp to compare with, the broker's clock decides.
	return l.activeHasRecords() && l.now().UnixMilli()-l.activeMeta.created.UnixMilli() > limit
}

// roll seals the active segment and starts a new one at base.
func (l *Log) roll(base int64) error {
	vfs.Failpoint("log-roll")
	old := l.list.last()
	if l.active.size == 0 && old.base == base {
		// The new segment would be the same empty file.
		return nil
	}
	// Retention also raises the recovery point, but only a flush shows that the old segment is on the disk.
	wasFlushed := l.durable.member != nil && l.durable.member.durableSize == l.active.size
	if err := l.leaveJournal(); err != nil {
		return l.diskError("roll", err)
	}
	sealed, err := l.seal()
	if err != nil {
		return err
	}
	if l.RecoveryPoint() >= base {
		// The segment is below the recovery point, so recovery will skip it once a newer segment exists. Sync its
		// indexes first.
		if err := l.syncIndexes(l.o.Dir, old.base); err != nil {
			return l.offline("roll", err)
		}
		if err := l.o.FS.SyncDir(l.o.Dir); err != nil {
			return l.offlineUnlessRemoved("roll", err)
		}
	}
	next, err := l.createSegment(base)
	if err != nil {
		return err
	}
	// The snapshot only shortens a replay, so the roll goes on without it.
	if err := l.writeSnapshot(base, syncLater); err != nil {
		l.o.Logger.Warn("failed to write producer snapshot", "topic", l.o.Topic, "partition", l.o.Partition,
			"offset", base, "cause", err)
	}
	old.sealed = sealed
	l.setSegments(append(slices.Clip(l.list.segs), next))
	l.active = emptyState(base)
	l.activeMeta = l.newMeta()
	l.publish()
	if l.RecoveryPoint() >= base {
		// Recovery would start at the new segment already, so its name and its snapshot cannot wait for a flush.
		if err := l.syncFile(l.path(segment.SnapshotName(base))); err != nil {
			return l.offline("roll", err)
		}
		if err := l.o.FS.SyncDir(l.o.Dir); err != nil {
			return l.offline("roll", err)
		}
		l.durable.dirWasSynced()
		if wasFlushed {
			l.joinJournal(0)
		}
	}
	l.event(Event{Kind: EventSegmentRolled, From: old.base, To: base, Cause: "append"})
	l.queueSync()
	return nil
}

// setSegments replaces the segment list. The caller must then call publish.
func (l *Log) setSegments(segs []*logSegment) {
	if invariant.Enabled {
		l.checkSegments(segs)
		member := l.durable.member
		invariant.Check(member == nil || member.segment == segs[len(segs)-1],
			"P7: the active segment of %s was replaced while the journal had its batches", l.o.Dir)
	}
	old := l.list
	for _, s := range segs {
		if s.lent == nil {
			// Wrap each file once, so that a read does not allocate a wrapper.
			s.lent = lentFile{s.file, l}
		}
	}
	l.list = newSegmentList(segs)
	l.opened.loaded = loadedState{} // the files have changed since Open
	l.sealedSize = 0
	for _, s := range segs[:len(segs)-1] {
		l.sealedSize += s.sealed.size
	}
	l.small.set(l.o.SmallSegments, l.small.account, countSmall(segs[:len(segs)-1]))
	if old != nil {
		old.release()
	}
}

// writeRun appends batches to the active segment atomically: the new segment state is computed first and installed only
// after the write succeeds.
func (l *Log) writeRun(data []byte, batches []batchInfo) (err error) {
	seg, pos := l.list.last(), l.active.size
	stage := stagePreparing
	defer func() {
		if r := recover(); r != nil {
			err = l.afterPanic(fmt.Errorf("%w: %v", errPanic, r), stage, seg, pos)
		}
	}()
	st, meta := l.active, l.activeMeta
	interval := int64(l.config.Load().IndexIntervalBytes)
	for i := range batches {
		if st.maxTimestamp.timestamp == record.NoTimestamp {
			// segment.ms is measured from the segment's first timestamp. A copy of a compacted log can start without one.
			meta.firstTimestamp = batches[i].maxTimestamp
		}
		st.add(seg.base, &batches[i], &meta.sinceIndexEntry, interval)
	}
	stage = stageWriting
	if _, err := seg.file.WriteAt(data, pos); err != nil {
		return l.rollBack(seg, pos, err)
	}
	vfs.Failpoint("log-append-written")

	stage = stageCommitting
	wall := l.agreedNow().UnixMilli()
	known := len(l.producers.table.ByID)
	for i := range batches {
		b := record.Batch(data[batches[i].at-batches[0].at:][:batches[i].size])
		if aborted, ok := l.producers.table.Appended(b, wall); ok {
			// The batch is an abort marker. read_committed needs the transaction in this segment's index.
			st.txns = append(st.txns, aborted)
		}
		l.producers.guards.appended(b)
	}
	if len(l.producers.table.ByID) > known && l.overProducerLimit() {
		// A follower cannot reject a producer that its leader has admitted, so it can only evict idle ones.
		l.producers.evictIdle(l.agreedNow(), l.o.Producers)
	}
	l.active = st
	l.activeMeta = meta
	l.leo = st.end
	return nil
}

// rollBack truncates the file to pos after a failed write and syncs it, so that a crash cannot resurrect the bytes at
// offsets that have been reused.
func (l *Log) rollBack(seg *logSegment, pos int64, cause error) error {
	if err := seg.file.Truncate(pos); err != nil {
		return l.offlineUnlessRemoved("roll back append", errors.Join(err, cause))
	}
	if err := seg.file.Sync(); err != nil {
		return l.offline("roll back append", errors.Join(err, cause))
	}
	l.activeMeta.allocated = false // the truncation has removed the preallocated space too
	l.event(Event{Kind: EventAppendRolledBack, From: l.leo, To: l.leo, Cause: cause.Error()})
	return l.retriableError("append", cause)
}

// writeStage is how far writeRun has got.
type writeStage uint8

const (
	stagePreparing  writeStage = iota // nothing has changed
	stageWriting                      // the file may have some of the bytes
	stageCommitting                   // the producer state may have some of the batches
)

// afterPanic cleans up after a panic in writeRun. The log stays usable only if it was the write itself that panicked.
func (l *Log) afterPanic(cause error, stage writeStage, seg *logSegment, pos int64) error {
	if stage == stagePreparing {
		return l.corrupt(l.leo, cause)
	}
	err := l.rollBack(seg, pos, cause)
	if stage == stageCommitting && l.failed == nil {
		// The producer state cannot be rolled back, and would take a retry of these batches for a duplicate.
		return l.corrupt(l.leo, cause)
	}
	return err
}

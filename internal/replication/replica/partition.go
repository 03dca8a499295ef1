package replica

import (
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/base/invariant"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/storage/leaderepoch"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/storage/tier"
)

// Partition is a replica hosted on this broker. All methods may be called concurrently.
type Partition struct {
	topic   string
	id      int32
	topicID kafka.UUID
	m       *Manager
	traffic *topicTraffic
	// current is the active log. Promoting a future replica replaces it under roleMu and mu; the old log stays readable
	// for a while.
	current atomic.Pointer[log.Log]
	// leaderThrottled and followerThrottled are set if the replication quotas apply to this replica.
	leaderThrottled, followerThrottled atomic.Bool
	// balancerThrottled is set while this replica catches up for a move of the balancer, and balancer.move.rate applies.
	balancerThrottled atomic.Bool
	adding            atomic.Pointer[[]int32] // the replicas that a reassignment is adding
	clientBytes       clientBytes

	// roleMu is read-locked by appends and write-locked by role changes, so no append of an old leader epoch can follow
	// a role change.
	roleMu sync.RWMutex
	// mu guards state, and orders high watermark updates.
	mu    sync.Mutex
	state *partitionstate.State
	// lastFetch holds each follower's last fetch that returned records; see checkRefetch.
	lastFetch map[int32]repeatedFetch

	role atomic.Pointer[partitionstate.Role] // state.Role(), for lock-free reads
	gone atomic.Pointer[error]               // see Err
	wait watchList
	ends endHistory // empty unless this replica leads
	// checkpointedHW is the high watermark in the checkpoint at startup, until the replica is in the ISR again. If it
	// is beyond the log end offset, the crash lost committed records.
	checkpointedHW atomic.Int64
	// lastBatch is the state of the comparison with the leader's log by content.
	lastBatch atomic.Pointer[lastBatchCheck]
	// sourceEnd is nil unless this replica leads a mirror and has reached its source; see MirrorLeader.SetSourceEnd.
	sourceEnd atomic.Pointer[partitionstate.SourceEpoch]
	// loadedLogChecked is set once checkLoadedLog has nothing left to do. Manager.applying guards it.
	loadedLogChecked bool
	// lostEnd is where the log has ended before a salvage, or before a crash of the only replica, or 0. Manager.applying guards it.
	lostEnd int64

	remote atomic.Pointer[tier.Partition] // nil unless the topic is or was tiered
	// beforeElection is, in partitionstate.RoleElected, the metadata from before the election. It only serves to log
	// the cause. Manager.applying guards it.
	beforeElection *metadata.Image
}

func newPartition(m *Manager, topic string, id int32, topicID kafka.UUID, l *log.Log, minISR int) *Partition {
	p := &Partition{
		topic: topic, id: id, topicID: topicID, m: m, traffic: m.traffic.join(topic),
		state: partitionstate.NewState(m.o.BrokerID, topic, id, minISR),
	}
	if end := l.SalvagedEnd(); end > 0 {
		p.lostEnd = end + 1 // the salvage has filled the log up to end, and later offsets may have been used too
	}
	p.role.Store(p.state.Role())
	p.use(l)
	return p
}

// use makes l the active log.
func (p *Partition) use(l *log.Log) {
	p.current.Store(l)
	p.checkpointedHW.Store(l.LoadedHighWatermark())
	l.SetOnFlushed(p.flushed)
	l.SetSlowestFollower(p.slowestFollower)
	p.m.limitCompaction(l, p.topicID)
}

// log returns the active log.
func (p *Partition) log() *log.Log { return p.current.Load() }

// Topic returns the topic name.
func (p *Partition) Topic() string { return p.topic }

// ID returns the partition index.
func (p *Partition) ID() int32 { return p.id }

// TopicID returns the ID of the topic that the log belongs to.
func (p *Partition) TopicID() kafka.UUID { return p.topicID }

func (p *Partition) key() kafka.TopicIDPartition {
	return kafka.TopicIDPartition{TopicID: p.topicID, Partition: p.id}
}

func (p *Partition) name() kafka.TopicPartition {
	return kafka.TopicPartition{Topic: p.topic, Partition: p.id}
}

// Role returns the current role, which is immutable.
func (p *Partition) Role() *partitionstate.Role { return p.role.Load() }

// Err returns why the partition is unusable (deleted, reassigned, directory offline, log corrupt), or nil.
func (p *Partition) Err() error {
	if e := p.gone.Load(); e != nil {
		return *e
	}
	return nil
}

// Positions returns the log's current offsets.
func (p *Partition) Positions() partitionstate.Positions { return positionsOfLog(p.log()) }

func positionsOfLog(l *log.Log) partitionstate.Positions {
	v := l.View()
	defer v.Release()
	return positionsOf(v)
}

// HighWatermarkAsLeader returns the high watermark if this broker has led continuously since leaderEpoch. Otherwise it
// returns partitionstate.NoOffset, because that epoch's records may have been replaced.
func (p *Partition) HighWatermarkAsLeader(leaderEpoch int32) int64 {
	role, v := p.roleAndView()
	defer v.Release()
	if !role.HasLedSince(leaderEpoch) {
		return partitionstate.NoOffset
	}
	return v.HighWatermark
}

// roleAndView returns a consistent role and log view: the view has no appends or truncations from a later role. The
// caller releases the view.
func (p *Partition) roleAndView() (*partitionstate.Role, *log.View) {
	for {
		role, l := p.role.Load(), p.log()
		v := l.View()
		if p.role.Load() == role && p.log() == l {
			return role, v
		}
		// The role or the log changed in between, so the view may belong to either.
		v.Release()
	}
}

func positionsOf(v *log.View) partitionstate.Positions {
	return partitionstate.Positions{
		LogStart: v.LogStartOffset, LocalLogStart: v.LocalLogStartOffset, HighWatermark: v.HighWatermark,
		LastStable: v.LastStableOffset, End: v.EndOffset, AckEnd: v.AckEnd, EpochsVerified: v.EpochsVerified(),
	}
}

// usable checks that the partition is online and that topicID, if nonzero, matches.
func (p *Partition) usable(topicID kafka.UUID) error {
	if err := p.Err(); err != nil {
		return err
	}
	bothKnown := topicID != (kafka.UUID{}) && p.topicID != (kafka.UUID{})
	if bothKnown && topicID != p.topicID {
		// The topic was deleted and created again, and one side has not heard of it yet.
		return &partitionstate.InconsistentTopicIDError{
			Topic: p.topic, Partition: p.id, Requested: topicID, Have: p.topicID,
		}
	}
	return nil
}

// stop waits for in-flight appends, marks the partition unusable and wakes all waiters. The first error is kept.
func (p *Partition) stop(err error) {
	p.roleMu.Lock()
	p.gone.CompareAndSwap(nil, &err)
	p.roleMu.Unlock()
	p.detachTier()
	p.wait.all()
}

// advanceLocked advances the high watermark if possible. The leader counts with its AckEnd, so under flush.messages
// consumers see a record only after its flush, while followers may fetch it earlier. The caller holds mu.
func (p *Partition) advanceLocked(now time.Time) (moved bool) {
	v := p.log().View()
	hw, end := v.HighWatermark, v.AckEnd
	v.Release()
	next, ok := p.state.NextHighWatermark(hw, end, now, p.m.o.ReplicaLagMax, p.follower)
	moved = ok && p.m.commits.enter(p)
	if moved {
		p.log().SetHighWatermark(next)
		p.m.commits.leave()
	}
	if invariant.Enabled {
		p.checkPositions()
	}
	return moved
}

// follower is the BrokerLookup for decisions about a replica outside the ISR. One whose directory has just failed still looks
// caught up, and the high watermark would wait for it for replica.lag.time.max.ms.
func (p *Partition) follower(id int32) (partitionstate.BrokerStatus, bool) {
	status, ok := p.m.broker(id)
	img := p.m.image.Load()
	broker, registered := img.Broker(id)
	state, exists := img.Partition(p.topic, p.id)
	status.ReplicaOffline = registered && exists && !broker.DirectoryOnline(directoryOf(state, id))
	return status, ok
}

// checkPositions asserts P2 for the offsets on which the replication decisions are based.
func (p *Partition) checkPositions() {
	pos := p.Positions()
	ordered := pos.LogStart <= pos.HighWatermark && pos.HighWatermark <= pos.End && pos.LastStable <= pos.HighWatermark
	if !ordered { // so that a passing check does not allocate
		invariant.Check(false, "P2: the offsets of %s-%d are out of order: %+v", p.topic, p.id, pos)
	}
}

// wakeWaiters wakes the waiters whose offset has been reached.
func (p *Partition) wakeWaiters() {
	if !p.wait.empty() {
		p.wait.passed(p.Positions())
	}
}

// flushed is called by the log when a deferred flush completes or fails.
func (p *Partition) flushed(err error) {
	if err != nil {
		_ = p.failedIO(err) // waiters get the error from p.Err
		p.wait.all()
		return
	}
	p.advance()
}

// advance advances the high watermark if possible, and wakes the waiters.
func (p *Partition) advance() {
	// A stopped partition may be about to lose its log, so it commits nothing more.
	p.mu.Lock()
	if p.Err() == nil {
		p.advanceLocked(p.m.now())
	}
	p.mu.Unlock()
	p.wakeWaiters()
}

// setMinISR applies a new min.insync.replicas.
func (p *Partition) setMinISR(n int) {
	p.mu.Lock()
	p.state.SetMinISR(n)
	moved := p.Err() == nil && p.advanceLocked(p.m.now())
	p.mu.Unlock()
	if moved {
		p.wakeWaiters()
	}
}

// raiseMinISR applies a new min.insync.replicas only if it is higher.
func (p *Partition) raiseMinISR(n int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.state.RaiseMinISR(n)
}

// append writes one batch as leader, holding off role changes until it is published. With acksAll, min.insync.replicas
// is enforced. leaderEpoch must be current or -1. With a single replica, the append also commits the batch.
func (p *Partition) append(
	records []byte, acks int16, leaderEpoch int32, o log.AppendOptions,
) (info log.AppendInfo, role *partitionstate.Role, err error) {
	p.roleMu.RLock()
	role = p.role.Load()
	info, err = p.appendInRole(role, records, acks, leaderEpoch, o)
	p.roleMu.RUnlock()
	if err != nil {
		// failedIO may stop the partition, which needs roleMu.
		return log.AppendInfo{}, role, p.failedIO(err)
	}
	p.wakeWaiters()
	return info, role, nil
}

// appendInRole is the part of append for which the caller read-locks roleMu.
func (p *Partition) appendInRole(
	role *partitionstate.Role, records []byte, acks int16, leaderEpoch int32, o log.AppendOptions,
) (info log.AppendInfo, err error) {
	if err := p.Err(); err != nil {
		return info, err
	}
	if err := role.CheckWritable(leaderEpoch); err != nil {
		return info, err
	}
	// A handover waits for the markers of the open transactions.
	if err := p.checkNotStopped(); err != nil && o.Origin == log.OriginClient {
		return info, err
	}
	p.mu.Lock()
	if acks == acksAll {
		err = p.state.CheckAppendAll()
	}
	alone := p.state.Alone()
	p.mu.Unlock()
	if err != nil {
		return info, err
	}
	o.Deferred = true // appends share one flush in the background, after which the log calls p.flushed
	o.Alone = alone && p.m.commits.enter(p)
	info, err = p.log().AppendAsLeader(records, role.LeaderEpoch, o)
	if o.Alone {
		p.m.commits.leave()
	}
	if err == nil && !info.Duplicate && !info.Replicated {
		// If the leader is alone in the ISR, no follower's fetch will come to advance the high watermark.
		p.mu.Lock()
		p.advanceLocked(p.m.now())
		p.mu.Unlock()
	}
	return info, err
}

// failedIO stops the partition or its directory if err is fatal to the log; a rolled-back write is not. It returns err,
// replacing log.ErrClosed with the error that stopped the partition.
func (p *Partition) failedIO(err error) error {
	var storage *log.StorageError
	var corrupt *log.CorruptError
	switch {
	case errors.As(err, &storage) && storage.Offline:
		p.m.DirectoryOffline(storage.Dir, storage)
	case errors.As(err, &corrupt):
		if l := p.log(); l.Err() == nil {
			// Only a read failed. The other segments stay available, and the scrubber checks and repairs this one.
			l.SuspectSegment(corrupt)
		} else if p.Err() == nil {
			// The log itself has failed. The controller must hear of it, so that it elects another replica.
			p.stop(err)
			p.m.reportLost(p.topicID, p.id)
		}
	case errors.Is(err, log.ErrClosed) && p.Err() != nil:
		// The request raced with a deletion or shutdown, whose error tells the client what to do.
		return p.Err()
	}
	return err
}

// acked reports whether the ISR has replicated a batch that was appended in epoch and ends below required.
func (p *Partition) acked(required int64, epoch int32) (done bool, err error) {
	if err := p.Err(); err != nil {
		return true, err
	}
	// Read the role and high watermark under one lock: after a change to follower, the high watermark may cover
	// different records at these offsets.
	p.mu.Lock()
	defer p.mu.Unlock()
	role := p.state.Role()
	if !role.HasLedSince(epoch) {
		return true, role.NotLeader()
	}
	v := p.log().View()
	defer v.Release()
	return p.state.AckedAll(required, v.HighWatermark)
}

// flushedTo reports whether the records appended in epoch below required are as durable as flush.messages requires.
func (p *Partition) flushedTo(required int64, epoch int32) (done bool, err error) {
	if err := p.Err(); err != nil {
		return true, err
	}
	role, v := p.roleAndView()
	defer v.Release()
	if v.EndOffset < required && !role.HasLedSince(epoch) {
		// The records were truncated after a leader change, so no flush will reach them.
		return true, role.NotLeader()
	}
	return v.AckEnd >= required, nil
}

// followerFetched records a follower fetch served under role, then expands the ISR and advances the high watermark if
// possible.
func (p *Partition) followerFetched(f partitionstate.FollowerFetch, role *partitionstate.Role) error {
	p.mu.Lock()
	current := p.state.Role()
	sameHistory := current.LeaderEpoch == role.LeaderEpoch && current.Rewinds == role.Rewinds
	if !sameHistory || current.Kind != partitionstate.RoleLeader {
		// The fetch was checked for divergence in another epoch, or before the leader of a mirror truncated, so its
		// offset may not describe this log.
		p.mu.Unlock()
		return current.NotLeader()
	}
	if err := p.state.UpdateFollower(f, p.m.broker); err != nil {
		p.mu.Unlock()
		return err
	}
	v := p.log().View()
	hw := v.HighWatermark
	v.Release()
	change, propose := p.state.ProposeExpand(f.ReplicaID, hw, p.follower)
	p.advanceLocked(f.At)
	p.mu.Unlock()
	if propose {
		// This comes after the unlock, because the response may arrive within the call, and takes the locks again.
		p.m.proposeISR(p, change)
	}
	p.wakeWaiters()
	return nil
}

// shrinkISR proposes removing lagging followers from the ISR.
func (p *Partition) shrinkISR(now time.Time) {
	hasFollowersInSync := len(p.role.Load().ISR) > 1
	if p.Err() != nil || !hasFollowersInSync {
		return
	}
	p.mu.Lock()
	v := p.log().View()
	end := v.EndOffset
	v.Release()
	change, ok := p.state.ProposeShrink(end, now, p.m.o.ReplicaLagMax, p.m.broker)
	p.mu.Unlock()
	if ok {
		change.FollowersSilent = p.m.allFollowersSilent(p.Role().ISR, now)
		p.m.proposeISR(p, change)
	}
}

// alterPartitionDone applies an AlterPartition response.
func (p *Partition) alterPartitionDone(
	sent partitionstate.AlterPartition, outcome partitionstate.AlterOutcome, returned partitionstate.LeaderAndISR,
) (was, is *partitionstate.Role, reaction partitionstate.AlterReaction) {
	p.roleMu.Lock()
	p.mu.Lock()
	was = p.state.Role()
	reaction = p.state.AlterPartitionDone(sent, outcome, returned)
	is = p.state.Role()
	p.role.Store(is)
	// A larger ISR may have reached min.insync.replicas, which lets the high watermark advance again.
	moved := reaction == partitionstate.AlterAdopted && p.Err() == nil && p.advanceLocked(p.m.now())
	p.mu.Unlock()
	p.roleMu.Unlock()
	if moved {
		p.wakeWaiters()
	}
	return was, is, reaction
}

// AppendCoordinator appends a batch to an internal topic with acks=all checks. The batch is committed once
// HighWatermarkAsLeader exceeds last.
//
// Nothing is written if leaderEpoch, the coordinator's epoch, is not current (*partitionstate.FencedLeaderEpochError,
// *partitionstate.UnknownLeaderEpochError or *partitionstate.NotLeaderOrFollowerError), or if expectedEnd is neither -1
// nor the log end offset (*log.UnexpectedOffsetError).
func (p *Partition) AppendCoordinator(
	records []byte, leaderEpoch int32, expectedEnd int64, c CoordinatorAppend,
) (base, last int64, err error) {
	o := log.AppendOptions{
		Origin: log.OriginCoordinator, CheckEndOffset: expectedEnd != partitionstate.NoOffset,
		ExpectedEndOffset: expectedEnd,
		Guard:             c.Guard, TxnV2: c.TxnV2,
	}
	info, _, err := p.append(records, acksAll, leaderEpoch, o)
	if err != nil {
		return partitionstate.NoOffset, partitionstate.NoOffset, err
	}
	return info.BaseOffset, info.LastOffset, nil
}

// AppendAt is like AppendCoordinator for a batch that the broker writes on behalf of a client. So it is validated like a client's
// batch, and is rejected while a handover stops the topic's writes.
func (p *Partition) AppendAt(records []byte, leaderEpoch int32, expectedEnd int64) (last int64, err error) {
	o := log.AppendOptions{Origin: log.OriginClient, CheckEndOffset: true, ExpectedEndOffset: expectedEnd}
	info, _, err := p.append(records, acksAll, leaderEpoch, o)
	return info.LastOffset, err
}

// CoordinatorAppend holds the options for a coordinator's transactional batch; see log.AppendOptions.
type CoordinatorAppend struct {
	Guard TxnGuard
	TxnV2 bool
}

// TxnGuard is log.TxnGuard, for the coordinator.
type TxnGuard = log.TxnGuard

// GuardTxnOffsets checks leadership and calls [log.Log.GuardTxnOffsets].
func (p *Partition) GuardTxnOffsets(producerID int64, producerEpoch int16, v2 bool) (TxnGuard, error) {
	if err := p.Role().CheckLeader(partitionstate.NoEpoch); err != nil {
		return TxnGuard{}, err
	}
	return p.log().GuardTxnOffsets(producerID, producerEpoch, v2)
}

// MaxBatchBytes returns the topic's max.message.bytes.
func (p *Partition) MaxBatchBytes() int { return int(p.log().Config().MaxMessageBytes) }

// LeaderEpochs returns the log's leader epoch history, oldest first. On a leader it ends with the current epoch, even
// if that has no records, because lead adds the epoch to the log before it publishes the role. The share coordinator
// relies on that: it takes a stored history that ends earlier for an outdated one, and then detects no truncation. A mirror
// has only the epochs of its source.
func (p *Partition) LeaderEpochs() []leaderepoch.Entry {
	v := p.log().View()
	defer v.Release()
	return v.Epochs.Entries()
}

// WatchHighWatermark calls fn with the high watermark after each change of the partition, until cancel. fn is called
// without locks, on the goroutine that made the change; calls may overlap and come out of order, so keep the greatest.
// fn must not block. A call may still be under way when cancel returns.
func (p *Partition) WatchHighWatermark(fn func(hw int64)) (cancel func()) {
	w := &watch{kind: boundAny, waiter: callback(func() { fn(p.Positions().HighWatermark) })}
	p.wait.add(w)
	return w.remove
}

// ScanLog calls visit for each batch of the log, committed or not, and returns the log end offset. A batch is valid
// during the call, and its checksum, offsets and leader epoch are verified. ScanLog fails with the first error of visit,
// the partition's Err, a read error, or *log.CorruptError, for which it also requests a repair of the segment.
func (p *Partition) ScanLog(visit func(record.Batch) error) (end int64, err error) {
	// Batches can be appended during a pass, so the scan ends only when a pass finds none.
	for {
		if err := p.Err(); err != nil {
			return 0, err
		}
		v := p.log().View()
		from := max(end, v.LogStartOffset)
		end = v.EndOffset
		err := v.Scan(from, end, visit)
		v.Release()
		if err != nil {
			return 0, p.failedIO(err)
		}
		if from >= end {
			return end, nil
		}
	}
}

// ReadLog returns complete batches as they are stored, even damaged ones, so that replicas can be compared. It starts
// with the batch that contains offset and fills buf, growing it if that batch does not fit. The result is empty at the
// log end. It fails with *log.OffsetOutOfRangeError, the partition's Err, or a read error.
func (p *Partition) ReadLog(offset int64, buf []byte) ([]byte, error) {
	if err := p.Err(); err != nil {
		return nil, err
	}
	v := p.log().View()
	defer v.Release()
	d, err := v.Read(offset, v.EndOffset, cap(buf), true)
	if err == nil {
		buf, err = d.ReadAll(buf[:0])
	}
	if err != nil {
		return nil, p.failedIO(err)
	}
	p.checkCRCs(offset, buf)
	// The size limit may have cut the last batch short.
	whole := 0
	for b, err := range record.Batches(buf) {
		if err != nil {
			return nil, err
		}
		whole += b.Length()
	}
	return buf[:whole], nil
}

// directory returns the partition's log directory.
func (p *Partition) directory() string { return p.log().LogDir() }

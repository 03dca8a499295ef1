package replica

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/storage/tier"
)

// FetchPartition is one partition of a Fetch.
type FetchPartition struct {
	Topic              string
	TopicID            kafka.UUID // zero: the topic is named only by Topic
	Partition          int32
	CurrentLeaderEpoch int32 // negative: absent
	FetchOffset        int64
	LastFetchedEpoch   int32 // negative: absent
	LogStartOffset     int64 // of a follower's log, -1 otherwise
	MaxBytes           int
	LastBatch          BatchChecksum // of a follower's log, or none
}

// FetchRequest lists the partitions to read, in order.
type FetchRequest struct {
	ReplicaID    int32
	ReplicaEpoch int64 // broker epoch of a follower, -1 not supplied
	Version      int16
	// The fetch waits up to MaxWait for MinBytes. MaxBytes limits the response, except that the first batch is always
	// complete (KIP-74).
	MinBytes, MaxBytes int
	MaxWait            time.Duration
	Isolation          partitionstate.Isolation
	RackID             string // of a consumer, "" unknown
	Client             uint64 // identifies the connection; see tier.Query
	Partitions         []FetchPartition
	// EndWait, unless nil, ends the wait as if MaxWait had elapsed.
	EndWait <-chan struct{}
	// SkipEmpty is set for a client that may fail on batches without records; see log.View.ReadPastEmpty.
	SkipEmpty bool
	// HideFinalGap is set for an application. It makes a log that ends with a gap appear to end before it; see
	// log.View.FinalGap.
	HideFinalGap bool
	// Idle, unless nil, belongs to the fetch session, and Partitions has only the active ones.
	Idle *IdlePartitions
	// Turn, unless nil, waits until the client may use the CPU, and returns the function that ends the turn. A waiting fetch
	// is read again after each append, so its size does not bound its cost.
	Turn func() (end func())
}

// partitionsPerTurn is how many partitions are read in one FetchRequest.Turn. That takes well below a millisecond.
const partitionsPerTurn = 64

// followerFetchVersion is the first version of Fetch in which consumers know how to read from a follower (KIP-392).
const followerFetchVersion = 11

// FetchedPartition is the Fetch result for one partition. On error all offsets are -1.
type FetchedPartition struct {
	Topic     string
	TopicID   kafka.UUID
	Partition int32
	Err       error

	HighWatermark, LastStableOffset, LogStartOffset int64
	// HasDiverging reports that the fetcher's log diverges at DivergingEpoch. No records are returned in that case.
	HasDiverging   bool
	DivergingEpoch partitionstate.OffsetAndEpoch
	// PreferredReadReplica is the broker to fetch from instead, or -1 (KIP-392).
	PreferredReadReplica int32
	// Records holds raw batches, starting with the one that contains the fetch offset. The last may be partial. It is
	// valid until the result is released.
	Records log.Data
	// AbortedTxns lists the aborted transactions among the records; nil unless read_committed.
	AbortedTxns []log.AbortedTxn
	// Removal is the log's Removal if a replica fetches below its end, and otherwise zero.
	Removal log.Removal
	// ReliedTo is log.View.ReliedTo if a replica gets records below that offset, and otherwise 0.
	ReliedTo int64

	// partition and role are what was read, unless Err is set.
	partition *Partition
	role      *partitionstate.Role

	view        *log.View
	remote      *tier.Records // holds Records if they are remote
	trimmed     int           // bytes that were removed from the end of Records; they count towards the limits
	fromOlder   bool          // Records are from an older segment than the last that the fetcher may read
	onlyEmpty   bool          // Records has no record, for a client that may not advance past it
	pending     bool          // the remote records are not available yet
	throttled   bool          // the leader replication quota applies
	held        bool          // the quota withheld records
	traffic     *topicTraffic // nil if the partition is not hosted
	clientBytes *clientBytes  // likewise
}

// Withdraw replaces a result without records by an error.
func (f *FetchedPartition) Withdraw(err error) {
	in := FetchPartition{Topic: f.Topic, TopicID: f.TopicID, Partition: f.Partition}
	remote := f.remote // which FetchResult.Release must still release
	*f = in.emptyResult()
	f.Err, f.remote = err, remote
}

// FetchResult is the result of a Fetch. The caller must release it after sending or discarding the records.
type FetchResult struct {
	Partitions []FetchedPartition
	Waited     time.Duration // time spent waiting for records
	// Interrupted is set if the wait ended because an idle partition has become active. The caller must discard the
	// result and fetch again with that partition.
	Interrupted bool
}

// Release releases the log views, invalidating Records. It is idempotent.
func (r *FetchResult) Release() {
	for i := range r.Partitions {
		f := &r.Partitions[i]
		if f.view != nil {
			f.view.Release()
			f.view, f.Records = nil, log.Data{}
		}
		if f.remote != nil {
			f.remote.Release()
			f.remote, f.Records = nil, log.Data{}
		}
	}
}

// bytes returns the total size of the records before trimming. A client that does not advance past an empty batch, such as
// a gap at the end of the log, would fetch in a busy loop if that batch ended the wait.
func (r *FetchResult) bytes() (n int) {
	for i := range r.Partitions {
		if f := &r.Partitions[i]; !f.onlyEmpty {
			n += f.Records.Length + f.trimmed
		}
	}
	return n
}

// Fetch reads the requested partitions. It returns as soon as MinBytes are available or a partition has an error, a
// diverging epoch, a preferred replica or records from an older segment, and otherwise when MaxWait elapses or ctx is done.
// It holds no log views while waiting.
func (m *Manager) Fetch(ctx context.Context, req FetchRequest) *FetchResult {
	if req.ReplicaID >= 0 {
		m.noteFetch(req.ReplicaID)
	}
	res := m.fetch(ctx, req)
	if res.Interrupted {
		// The caller discards this result, so none of it counts as sent.
		return res
	}
	if req.Idle != nil {
		m.markIdle(&req, res)
	}
	m.countFetch(res, req.ReplicaID < 0)
	return res
}

// Peek is a consumer's Fetch that does not wait and does not count as traffic.
func (m *Manager) Peek(req FetchRequest) *FetchResult {
	res := &FetchResult{Partitions: make([]FetchedPartition, len(req.Partitions))}
	m.readAll(&req, res)
	return res
}

// CountFetch counts the result of Peek as traffic. The caller may have shortened its records.
func (m *Manager) CountFetch(res *FetchResult) { m.countFetch(res, true) }

func (m *Manager) countFetch(res *FetchResult, consumer bool) {
	throttled := 0
	for i := range res.Partitions {
		f := &res.Partitions[i]
		if f.throttled && !consumer {
			// The quota is for replication. Consumers of a throttled partition do not use it up.
			throttled += f.Records.Length
		}
		m.traffic.all.fetched(f, consumer)
		if f.traffic != nil {
			f.traffic.fetched(f, consumer)
		}
		if f.clientBytes != nil && consumer {
			f.clientBytes.read.Add(int64(f.Records.Length))
		}
	}
	if throttled > 0 {
		m.leaderRate.charge(throttled, m.now())
	}
}

func (m *Manager) fetch(ctx context.Context, req FetchRequest) *FetchResult {
	req.MaxBytes = min(req.MaxBytes, m.o.FetchMaxBytes)
	req.MinBytes = min(req.MinBytes, req.MaxBytes) // a larger minimum could never be reached
	res := &FetchResult{Partitions: make([]FetchedPartition, len(req.Partitions))}
	began := m.now()
	done := m.readAll(&req, res)
	if !done && res.pending() {
		// A download may take longer than the consumer's usual wait. It would get one empty response after another.
		req.MaxWait = max(req.MaxWait, m.o.Tier.Settings().FetchWait)
	}
	deadline := began.Add(req.MaxWait)
	// A session whose partitions are all idle still waits, for one of them to become active.
	nothingToWaitFor := len(req.Partitions) == 0 && req.Idle == nil
	if done || req.MaxWait <= 0 || nothingToWaitFor {
		return res
	}
	if !m.purgatory.enter() {
		// Too many requests wait already, so this one returns what there is.
		return res
	}
	defer m.purgatory.leave()
	m.awaitRecords(ctx, &req, res, deadline)
	return res
}

// awaitRecords reads into res until the fetch can complete, the deadline passes, or the fetch is interrupted.
func (m *Manager) awaitRecords(ctx context.Context, req *FetchRequest, res *FetchResult, deadline time.Time) {
	woken := newSignal()
	watches := m.watchFetch(req, woken)
	defer func() {
		for i := range watches {
			watches[i].remove()
		}
	}()
	timer := time.NewTimer(until(m.now(), deadline))
	defer timer.Stop()
	var activated signal
	if req.Idle != nil {
		activated = req.Idle.woken
	}
	for expired := false; ; {
		// Read after registering the watches and after each wakeup, so that no append is missed.
		res.Release()
		if m.readAll(req, res) || expired {
			return
		}
		res.Release() // a view that is held during the wait would keep deleted segments open
		began := m.now()
		select {
		case <-woken:
		case <-m.throttleTimer(res, watches):
		case <-res.remoteTimer():
		case <-timer.C:
			expired = true
		case <-req.EndWait:
			expired = true
		case <-activated:
			res.Interrupted = true
		case <-ctx.Done():
			res.Waited += m.now().Sub(began)
			return
		}
		res.Waited += m.now().Sub(began)
		if res.Interrupted {
			return
		}
	}
}

// throttleTimer returns a channel that fires when the leader quota allows the withheld records, or nil if none were
// withheld. It unwatches the throttled partitions, which would wake the fetch repeatedly. The others stay watched
// because producers wait for their replication.
func (m *Manager) throttleTimer(res *FetchResult, watches []watch) <-chan time.Time {
	held := false
	for i := range res.Partitions {
		if res.Partitions[i].held {
			watches[i].remove()
			held = true
		}
	}
	if !held {
		return nil
	}
	return time.After(max(time.Millisecond, m.leaderRate.pause(m.now())))
}

// watchFetch registers woken with every hosted partition of req.
func (m *Manager) watchFetch(req *FetchRequest, woken signal) []watch {
	kind := boundHighWatermark
	switch {
	case req.ReplicaID >= 0 || req.ReplicaID == partitionstate.FutureReplicaID:
		kind = boundEnd
	case req.Isolation == partitionstate.ReadCommitted:
		kind = boundLastStable
	}
	watches := make([]watch, len(req.Partitions))
	for i := range req.Partitions {
		in := &req.Partitions[i]
		// A partition that is gone needs no watch: the next read fails for it, which ends the wait.
		if p, err := m.find(in.Topic, in.TopicID, in.Partition); err == nil {
			watches[i] = watch{kind: kind, offset: in.FetchOffset, waiter: woken}
			p.wait.add(&watches[i])
		}
	}
	return watches
}

// readAll fills res and reports whether the fetch can complete.
func (m *Manager) readAll(req *FetchRequest, res *FetchResult) (done bool) {
	now := m.now()
	left, minOne := req.MaxBytes, true
	endTurn := func() {}
	defer func() { endTurn() }()
	for i := range req.Partitions {
		if req.Turn != nil && i%partitionsPerTurn == 0 {
			endTurn()
			endTurn = req.Turn()
		}
		out := &res.Partitions[i]
		m.readPartition(req, &req.Partitions[i], out, left, minOne, now)
		if out.Records.Length > 0 {
			// Only the first batch of the response may exceed the limits (KIP-74).
			minOne = false
			left = max(0, left-out.Records.Length-out.trimmed)
		}
		if out.endsWait() {
			done = true
		}
	}
	if done {
		return true
	}
	n := res.bytes()
	if n == 0 && res.pending() {
		// Even with a MinBytes of 0, an empty response would only make the consumer ask again at once.
		return false
	}
	return n >= req.MinBytes
}

// endsWait reports whether the result must be returned at once, however few bytes the response has.
func (f *FetchedPartition) endsWait() bool {
	fetcherMustAct := f.Err != nil || f.HasDiverging || f.PreferredReadReplica >= 0
	hasRemoteRecords := f.remote != nil && f.Records.Length > 0 // waiting would not add to them
	// A read ends with its segment. If it waited, a fetcher that lags would advance by only one segment in each MaxWait.
	return fetcherMustAct || hasRemoteRecords || f.fromOlder
}

// emptyResult returns a result with no records and all offsets -1.
func (in *FetchPartition) emptyResult() FetchedPartition {
	return FetchedPartition{
		Topic: in.Topic, TopicID: in.TopicID, Partition: in.Partition, PreferredReadReplica: -1,
		HighWatermark: partitionstate.NoOffset, LastStableOffset: partitionstate.NoOffset,
		LogStartOffset: partitionstate.NoOffset,
	}
}

// readPartition fills out, reading at most left bytes (or one batch, if minOne).
func (m *Manager) readPartition(
	req *FetchRequest, in *FetchPartition, out *FetchedPartition, left int, minOne bool, now time.Time,
) {
	*out = in.emptyResult()
	p, err := m.find(in.Topic, in.TopicID, in.Partition)
	if err != nil {
		out.Err = err
		if req.ReplicaID < 0 && isClosedOnlyLog(err) {
			out.Err = fmt.Errorf("%w: %w", ErrRecordsLost, err)
		}
		return
	}
	out.traffic, out.throttled = p.traffic, p.leaderThrottled.Load()
	out.clientBytes = &p.clientBytes
	if err := p.read(req, in, out, min(left, in.MaxBytes), minOne, now); err != nil {
		// The read may have filled in a part of the result, and none of that may go out with an error.
		if out.view != nil {
			out.view.Release()
		}
		*out = in.emptyResult()
		out.traffic = p.traffic
		out.Err = p.failedIO(err)
		if req.ReplicaID < 0 && p.hasLost(err) {
			out.Err = fmt.Errorf("%w: %w", ErrRecordsLost, err)
		}
		m.logEpochError("Fetch", req.ReplicaID, err)
	}
}

// throttlesFollower reports whether the leader replication quota delays a follower. ISR members are never throttled.
func (p *Partition) throttlesFollower(role *partitionstate.Role, follower int32, now time.Time) bool {
	return p.leaderThrottled.Load() && !slices.Contains(role.ISR, follower) && p.m.leaderRate.pause(now) > 0
}

// read serves one partition of a fetch. It leaves a view in out if the records refer to it, and after an error.
func (p *Partition) read(
	req *FetchRequest, in *FetchPartition, out *FetchedPartition, maxBytes int, minOne bool, now time.Time,
) error {
	role, v := p.roleAndView()
	out.partition, out.role, out.view = p, role, v
	r := partitionRead{
		query: partitionstate.FetchQuery{
			ReplicaID: req.ReplicaID, CurrentLeaderEpoch: in.CurrentLeaderEpoch, FetchOffset: in.FetchOffset,
			LastFetchedEpoch: in.LastFetchedEpoch, LogStart: in.LogStartOffset, Isolation: req.Isolation,
			MayReadFollower: req.Version >= followerFetchVersion,
		},
		brokerEpoch: req.ReplicaEpoch, role: role, offset: in.FetchOffset, maxBytes: maxBytes, minOne: minOne, now: now,
		skipEmpty: req.SkipEmpty,
	}
	if err := role.CheckFetchRole(r.query); err != nil {
		return err
	}
	out.HighWatermark, out.LastStableOffset, out.LogStartOffset = v.HighWatermark, v.LastStableOffset, v.LogStartOffset
	if id, ok := p.preferred(req, in, role, v); ok {
		// The consumer gets no records, and fetches them from the replica in its rack (KIP-392).
		out.PreferredReadReplica = id
		out.releaseView()
		return nil
	}
	err := r.decide(in, v)
	if err != nil {
		return err
	}
	if r.decision.Diverging {
		// The fetch offset is in another history, so it says nothing about the follower's progress.
		out.HasDiverging, out.DivergingEpoch = true, r.decision.DivergingEpoch
		out.releaseView()
		return nil
	}
	if req.HideFinalGap {
		r.hideFinalGap(out)
	}
	if r.decision.Remote {
		remote := tier.Query{
			Offset: r.offset, Bound: r.decision.Bound, MaxBytes: maxBytes, MinOneBatch: minOne, Client: req.Client,
			ReadUncommitted: req.Isolation != partitionstate.ReadCommitted,
		}
		r.offset, err = p.readRemote(v, remote, out)
		if err != nil {
			return err
		}
	}
	if r.offset == partitionstate.NoOffset {
		// The remote tier has served the read, or will.
		if req.Isolation == partitionstate.ReadCommitted {
			out.AbortedTxns = out.remoteAborted()
		}
		out.releaseView()
		return nil
	}
	if err := p.readLocal(&r, out); err != nil {
		return err
	}
	if out.Records.Length == 0 {
		out.releaseView()
	}
	return nil
}

// releaseView releases the view of a result that has no local records.
func (f *FetchedPartition) releaseView() {
	f.view.Release()
	f.view = nil
}

// partitionRead is what the steps of reading one partition share. They take it by pointer: a fetch of many idle
// partitions spends much of its time copying otherwise.
type partitionRead struct {
	skipEmpty   bool // see FetchRequest.SkipEmpty
	query       partitionstate.FetchQuery
	brokerEpoch int64 // of a fetching replica
	role        *partitionstate.Role
	decision    partitionstate.FetchDecision // set by decide
	// offset is the fetch offset or, if no remote record follows that, the offset at which the local log continues.
	offset   int64
	maxBytes int
	minOne   bool
	now      time.Time
}

// decide checks the fetcher's position against the log: by leader epochs, and for replicas also by content.
func (r *partitionRead) decide(in *FetchPartition, v *log.View) (err error) {
	if hasEpochOfOtherHistory(in, r.role) {
		// The follower truncates the epochs that are newer than the leader's.
		latest := partitionstate.OffsetAndEpoch{Offset: v.EndOffset, Epoch: r.role.LeaderEpoch}
		r.decision = partitionstate.FetchDecision{Diverging: true, DivergingEpoch: latest}
		return nil
	}
	r.decision, err = r.role.CheckFetchOffset(r.query, positionsOf(v), v.Epochs)
	if err == nil && !r.decision.Diverging && r.query.IsReplica() {
		r.decision.DivergingEpoch, r.decision.Diverging = contentDiverges(v, in)
	}
	return err
}

// progress returns what the read of v says about a follower.
func (r *partitionRead) progress(v *log.View) partitionstate.FollowerFetch {
	return partitionstate.FollowerFetch{
		ReplicaID: r.query.ReplicaID, BrokerEpoch: r.brokerEpoch, FetchOffset: r.query.FetchOffset,
		LogStart: r.query.LogStart, LeaderEnd: v.EndOffset, At: r.now,
	}
}

// readLocal fills out from its view, and records a follower's progress.
func (p *Partition) readLocal(r *partitionRead, out *FetchedPartition) (err error) {
	q, v, now := &r.query, out.view, r.now
	hasRecords := !r.decision.AtEnd
	out.held = hasRecords && q.FromFollower() && p.throttlesFollower(r.role, q.ReplicaID, now)
	if hasRecords && !out.held {
		read := (*log.View).Read
		if r.skipEmpty {
			read = (*log.View).ReadPastEmpty
		}
		records, err := read(v, r.offset, r.decision.Bound, r.maxBytes, r.minOne)
		if err != nil {
			if q.FromFollower() && r.offset >= v.HighWatermark && r.offset < p.log().UnreadableEnd() {
				// The follower is stuck at damage but has all committed records, so it may join the ISR and take over.
				_ = p.followerFetched(r.progress(v), r.role)
			}
			return err
		}
		// The fetcher would discard a partial batch at the end, so it is not sent.
		out.Records = records.Trimmed()
		if r.skipEmpty && v.MayBeCompacted() {
			out.Records = out.Records.BeforeEmptyRun()
		}
		out.onlyEmpty = r.skipEmpty && records.StartsEmpty()
		out.trimmed = records.Length - out.Records.Length
		out.fromOlder = v.HasLaterSegment(records, r.decision.Bound)
	}
	if q.Isolation == partitionstate.ReadCommitted && !q.IsReplica() {
		out.AbortedTxns, err = aborted(v, r.offset, out.Records)
		if err != nil {
			return err
		}
	}
	// Replicas copy the log, and so does a repair, which reads as a debugging consumer. They must learn that compaction
	// has removed tombstones or markers ahead of them; see prepareCopy.
	copiesLog := q.IsReplica() || q.ReplicaID == partitionstate.DebugConsumerID
	if copiesLog && r.offset < v.Removal.End {
		out.Removal = v.Removal
	}
	if reliedTo := v.ReliedTo(); q.IsReplica() && out.Records.Length > 0 && r.offset < reliedTo {
		out.ReliedTo = reliedTo
	}
	if !q.FromFollower() {
		return nil
	}
	if out.Removal.End > 0 && p.log().Unreadable() {
		// The removal could make the follower empty its log, which may have the only intact copy.
		return errSourceDamaged
	}
	if out.Records.Length > 0 {
		p.checkRefetch(q.ReplicaID, r.offset, out.Records, now)
	}
	return p.followerFetched(r.progress(v), r.role)
}

// preferred returns the consumer's preferred read replica, if there is one and the request version supports it.
func (p *Partition) preferred(
	req *FetchRequest, in *FetchPartition, role *partitionstate.Role, v *log.View,
) (id int32, ok bool) {
	consumerInRack := req.ReplicaID == partitionstate.ConsumerID && req.RackID != ""
	canBeRedirected := consumerInRack && req.Version >= followerFetchVersion
	// Only the leader knows the followers' progress.
	if !p.m.o.RackAware || !canBeRedirected || role.Kind != partitionstate.RoleLeader {
		return 0, false
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.state.PreferredReadReplica(req.RackID, in.FetchOffset, positionsOf(v), p.m.broker)
}

// aborted returns the aborted transactions that may overlap the records, sorted by first offset. The slice is non-nil
// on success.
func aborted(v *log.View, offset int64, d log.Data) ([]log.AbortedTxn, error) {
	if d.Length == 0 {
		return []log.AbortedTxn{}, nil
	}
	end, err := v.UpperBound(d)
	if err != nil {
		return nil, err
	}
	list := v.AbortedTxns(offset, end)
	slices.SortStableFunc(list, func(a, b log.AbortedTxn) int { return cmp.Compare(a.FirstOffset, b.FirstOffset) })
	return list, nil
}

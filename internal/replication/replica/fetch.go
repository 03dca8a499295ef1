package replica

import (
	"cmp"
	"context"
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
	Isolation          core.Isolation
	RackID             string // of a consumer, "" unknown
	Client             uint64 // identifies the connection; see tier.Query
	Partitions         []FetchPartition
	// Idle, unless nil, belongs to a follower's fetch session, and Partitions has only the active ones.
	Idle *IdlePartitions
}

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
	DivergingEpoch core.OffsetAndEpoch
	// PreferredReadReplica is the broker to fetch from instead, or -1 (KIP-392).
	PreferredReadReplica int32
	// Records holds raw batches, starting with the one that contains the fetch offset. The last may be partial. It is
	// valid until the result is released.
	Records log.Data
	// AbortedTxns lists the aborted transactions among the records; nil unless read_committed.
	AbortedTxns []log.AbortedTxn
	// Removal is the log's Removal if a replica fetches below its end, and otherwise zero.
	Removal log.Removal

	view      *log.View
	remote    *tier.Records // holds Records if they are remote
	trimmed   int           // bytes of a partial batch that were removed from Records; they count towards the limits
	pending   bool          // the remote records are not available yet
	throttled bool          // the leader replication quota applies
	held      bool          // the quota withheld records
	traffic   *topicTraffic // nil if the partition is not hosted
}

// FetchResult is the result of a Fetch. The caller must release it after sending or discarding the records.
type FetchResult struct {
	Partitions []FetchedPartition
	Waited     time.Duration // time spent waiting for records
	// Interrupted is set if the wait ended because an idle partition has become active. The caller must discard the result
	// and fetch again with that partition.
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

// bytes returns the total size of the records before trimming.
func (r *FetchResult) bytes() (n int) {
	for i := range r.Partitions {
		n += r.Partitions[i].Records.Length + r.Partitions[i].trimmed
	}
	return n
}

// Fetch reads the requested partitions. It returns as soon as MinBytes are available or a partition has an error, a
// diverging epoch or a preferred replica, and otherwise when MaxWait elapses or ctx is done. It holds no log views
// while waiting.
func (m *Manager) Fetch(ctx context.Context, req FetchRequest) *FetchResult {
	res := m.fetch(ctx, req)
	if res.Interrupted {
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
			throttled += f.Records.Length
		}
		m.traffic.all.fetched(f, consumer)
		if f.traffic != nil {
			f.traffic.fetched(f, consumer)
		}
	}
	if throttled > 0 {
		m.leaderRate.charge(throttled, m.now())
	}
}

func (m *Manager) fetch(ctx context.Context, req FetchRequest) *FetchResult {
	req.MaxBytes = min(req.MaxBytes, m.o.FetchMaxBytes)
	req.MinBytes = min(req.MinBytes, req.MaxBytes)
	res := &FetchResult{Partitions: make([]FetchedPartition, len(req.Partitions))}
	began := m.now()
	done := m.readAll(&req, res)
	if !done && res.pending() {
		req.MaxWait = max(req.MaxWait, m.o.Tier.Settings().FetchWait)
	}
	deadline := began.Add(req.MaxWait)
	if done || req.MaxWait <= 0 || len(req.Partitions) == 0 && req.Idle == nil || !m.purgatory.enter() {
		return res
	}
	defer m.purgatory.leave()

	woken := newSignal()
	watches := m.watchFetch(&req, woken)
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
		if m.readAll(&req, res) || expired {
			return res
		}
		res.Release()
		began := m.now()
		select {
		case <-woken:
		case <-m.throttleTimer(res, watches):
		case <-res.remoteTimer():
		case <-timer.C:
			expired = true
		case <-activated:
			res.Interrupted = true
		case <-ctx.Done():
			res.Waited += m.now().Sub(began)
			return res
		}
		if res.Waited += m.now().Sub(began); res.Interrupted {
			return res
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
	case req.ReplicaID >= 0 || req.ReplicaID == core.FutureReplicaID:
		kind = boundEnd
	case req.Isolation == core.ReadCommitted:
		kind = boundLastStable
	}
	watches := make([]watch, len(req.Partitions))
	for i := range req.Partitions {
		in := &req.Partitions[i]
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
	for i := range req.Partitions {
		out := &res.Partitions[i]
		m.readPartition(req, &req.Partitions[i], out, left, minOne, now)
		if out.Records.Length > 0 {
			minOne = false
			left = max(0, left-out.Records.Length-out.trimmed)
		}
		if out.Err != nil || out.HasDiverging || out.PreferredReadReplica >= 0 ||
			out.remote != nil && out.Records.Length > 0 { // waiting would not add remote records
			done = true
		}
	}
	n := res.bytes()
	return done || n >= req.MinBytes && (n > 0 || !res.pending())
}

// emptyResult returns a result with no records and all offsets -1.
func (in *FetchPartition) emptyResult() FetchedPartition {
	return FetchedPartition{Topic: in.Topic, TopicID: in.TopicID, Partition: in.Partition, PreferredReadReplica: -1,
		HighWatermark: core.NoOffset, LastStableOffset: core.NoOffset, LogStartOffset: core.NoOffset}
}

// readPartition fills out, reading at most left bytes (or one batch, if minOne).
func (m *Manager) readPartition(
	req *FetchRequest, in *FetchPartition, out *FetchedPartition, left int, minOne bool, now time.Time,
) {
	*out = in.emptyResult()
	p, err := m.find(in.Topic, in.TopicID, in.Partition)
	if err != nil {
		out.Err = err
		return
	}
	out.traffic, out.throttled = p.traffic, p.leaderThrottled.Load()
	if err := p.read(req, in, out, min(left, in.MaxBytes), minOne, now); err != nil {
		if out.view != nil {
			out.view.Release()
		}
		*out = in.emptyResult()
		out.traffic = p.traffic
		out.Err = p.failedIO(err)
		m.logEpochError("Fetch", req.ReplicaID, err)
	}
}

// throttlesFollower reports whether the leader replication quota delays a follower. ISR members are never throttled.
func (p *Partition) throttlesFollower(role *core.Role, follower int32, now time.Time) bool {
	return p.leaderThrottled.Load() && !slices.Contains(role.ISR, follower) && p.m.leaderRate.pause(now) > 0
}

func (p *Partition) read(
	req *FetchRequest, in *FetchPartition, out *FetchedPartition, maxBytes int, minOne bool, now time.Time,
) error {
	role, v := p.roleAndView()
	out.view = v
	q := core.FetchQuery{
		ReplicaID: req.ReplicaID, CurrentLeaderEpoch: in.CurrentLeaderEpoch, FetchOffset: in.FetchOffset,
		LastFetchedEpoch: in.LastFetchedEpoch, LogStart: in.LogStartOffset, Isolation: req.Isolation,
		MayReadFollower: req.Version >= followerFetchVersion,
	}
	if err := role.CheckFetchRole(q); err != nil {
		return err
	}
	if p.awaitsTier(role) {
		return role.NotLeader()
	}
	pos := positionsOf(v)
	if id, ok := p.preferred(req, in, role, pos); ok {
		out.PreferredReadReplica = id
		out.HighWatermark, out.LastStableOffset, out.LogStartOffset = pos.HighWatermark, pos.LastStable, pos.LogStart
		v.Release()
		out.view = nil
		return nil
	}
	d, err := role.CheckFetchOffset(q, pos, v.Epochs)
	if hasEpochOfOtherHistory(in, role) {
		latest := core.OffsetAndEpoch{Offset: pos.End, Epoch: role.LeaderEpoch}
		d, err = core.FetchDecision{Diverging: true, DivergingEpoch: latest}, nil
	}
	if err != nil {
		return err
	}
	if !d.Diverging && q.IsReplica() {
		d.DivergingEpoch, d.Diverging = contentDiverges(v, in)
	}
	out.HighWatermark, out.LastStableOffset, out.LogStartOffset = pos.HighWatermark, pos.LastStable, pos.LogStart
	offset := in.FetchOffset
	progress := core.FollowerFetch{ReplicaID: req.ReplicaID, BrokerEpoch: req.ReplicaEpoch, FetchOffset: offset,
		LogStart: in.LogStartOffset, LeaderEnd: pos.End, At: now}
	if d.Remote {
		remote := tier.Query{
			Offset: offset, Bound: d.Bound, MaxBytes: maxBytes, MinOneBatch: minOne, Client: req.Client,
		}
		if offset, err = p.readRemote(v, remote, out); err != nil {
			return err
		}
	}
	if d.Diverging {
		out.HasDiverging, out.DivergingEpoch = true, d.DivergingEpoch
	} else if offset == core.NoOffset {
		if req.Isolation == core.ReadCommitted {
			out.AbortedTxns = out.remoteAborted()
		}
	} else {
		if out.held = !d.AtEnd && q.FromFollower() && p.throttlesFollower(role, req.ReplicaID, now); !d.AtEnd &&
			!out.held {
			if out.Records, err = v.Read(offset, d.Bound, maxBytes, minOne); err != nil {
				if q.FromFollower() && offset >= pos.HighWatermark && offset < p.log().UnreadableEnd() {
					// The follower has all committed records, so it may join the ISR and take over.
					_ = p.followerFetched(progress, role)
				}
				return err
			}
			whole := out.Records.Trimmed()
			out.Records, out.trimmed = whole, out.Records.Length-whole.Length
		}
		if req.Isolation == core.ReadCommitted && !q.IsReplica() {
			if out.AbortedTxns, err = aborted(v, offset, out.Records); err != nil {
				return err
			}
		}
		if (q.IsReplica() || req.ReplicaID == core.DebugConsumerID) && offset < v.Removal.End {
			out.Removal = v.Removal
		}
		if q.FromFollower() {
			if out.Removal.End > 0 && p.log().Unreadable() {
				return errSourceDamaged
			}
			if out.Records.Length > 0 {
				p.checkRefetch(req.ReplicaID, offset, out.Records, now)
			}
			if err := p.followerFetched(progress, role); err != nil {
				return err
			}
		}
	}
	if out.Records.Length == 0 || out.remote != nil {
		v.Release()
		out.view = nil
	}
	return nil
}

// preferred returns the consumer's preferred read replica, if there is one and the request version supports it.
func (p *Partition) preferred(
	req *FetchRequest, in *FetchPartition, role *core.Role, pos core.Positions,
) (id int32, ok bool) {
	if !p.m.o.RackAware || req.RackID == "" || req.ReplicaID != core.ConsumerID || req.Version < followerFetchVersion ||
		role.Kind != core.RoleLeader {
		return 0, false
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.state.PreferredReadReplica(req.RackID, in.FetchOffset, pos, p.m.broker)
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

package share

import (
	"fmt"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/base/fair"
	"github.com/stelelog/stele/internal/coordinator/timeline"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/storage/leaderepoch"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// Config configures a Shard. The intervals must be positive.
type Config struct {
	UpdatesPerSnapshot   int           // share.coordinator.snapshot.update.records.per.snapshot
	ColdSnapshotInterval time.Duration // share.coordinator.cold.partition.snapshot.interval.ms
	PruneInterval        time.Duration // share.coordinator.state.topic.prune.interval.ms
	// Memory limits the total state of the shards that share it. Nil means no limit.
	Memory *timeline.Memory
}

// Op selects one of the share coordinator's APIs.
type Op int8

// The operations, in the order of their API keys, 83 to 87.
const (
	Initialize Op = iota
	Read
	Write
	Delete
	Summarize
)

// A Request is an operation on one share partition.
type Request struct {
	Op          Op
	Key         Key
	StateEpoch  int32      // Initialize, Write; for Delete, the newest epoch to delete, 0 for any, or Unset for epoch 0
	Owner       fair.Owner // Initialize: whose share of Config.Memory the state uses
	LeaderEpoch int32      // Read, Write
	StartOffset int64      // Initialize, Write
	Complete    int32      // Write
	Ranges      []Range    // Write
	Copy        *Copy      // Initialize: nil unless the request is from a mirror link
	// Epochs is the leader epoch history of the reader's log, ending with LeaderEpoch. Kafka brokers send none.
	Epochs []leaderepoch.Entry
}

// A Reply is the result of a Request. State is set for Read and Summarize.
type Reply struct {
	Err error
	State
}

// Failed implements shard.Response.
func (*Reply) Failed(err error) timeline.Response { return &Reply{Err: err} }

// Effects is the output of one event.
type Effects = timeline.Effects[*Record]

// storedEpochs limits the leader epochs in a snapshot.
const storedEpochs = 64

// stored is the state of a share partition and its place in the log.
type stored struct {
	*State
	snapshotOffset int64
	updates        int // records since the snapshot
}

// prepaidRanges are charged at initialization, so that ordinary writes succeed while the memory is full.
const prepaidRanges = 16

// storedBytes charges for the most ranges that the narrow window can have. A write that changes only offsets in that
// window therefore needs no memory.
func storedBytes(key Key, s stored) int64 {
	ranges := narrowWindow + 1 + max(prepaidRanges, s.rangesAfterWindow())
	return int64(384 + len(key.Group) + 24*ranges + 16*len(s.Epochs))
}

// A Shard is the share coordinator of one __share_group_state partition. It is driven like a group.Shard, and is not
// safe for concurrent use.
type Shard struct {
	config  Config
	image   *metadata.Image
	states  *timeline.Table[Key, stored]
	journal timeline.Journal
	held    timeline.Account

	maxBatchBytes     int
	highWatermark     int64
	nextCold, nextCut time.Time // deadlines of the cold snapshots and of pruning; zero while not loaded
	active            bool      // a request has written since the last cold snapshots
	prunable, pruned  int64
}

// NewShard returns an empty shard, ready to replay its log.
func NewShard(config Config) *Shard {
	s := &Shard{config: config, image: metadata.EmptyImage(), active: true, maxBatchBytes: math.MaxInt}
	s.held.Memory = config.Memory
	s.states = timeline.NewTable(timeline.Watch[Key, stored]{Changed: s.count})
	return s
}

// count charges a change of a share partition's state to its owner.
func (s *Shard) count(key Key, was, is timeline.Value[stored]) {
	if was.OK {
		s.held.Add(was.V.Owner, -storedBytes(key, was.V))
	}
	if is.OK {
		s.held.Add(is.V.Owner, storedBytes(key, is.V))
	}
}

// SetImage sets the metadata in which topics are looked up.
func (s *Shard) SetImage(image *metadata.Image) { s.image = image }

// SetMaxBatchBytes sets the largest batch that the shard's partition accepts.
func (s *Shard) SetMaxBatchBytes(n int) { s.maxBatchBytes = n }

// fits reports whether a record with these ranges fits in a batch, whatever leader epochs are added to it.
func (s *Shard) fits(key Key, owner fair.Owner, ranges []Range) bool {
	return 256+len(key.Group)+len(owner)+16*storedEpochs+20*len(ranges) <= s.maxBatchBytes
}

// Replay applies the record at offset. An update without a snapshot is left over from pruning; a later record
// supersedes it.
func (s *Shard) Replay(offset, _ int64, rec *Record) {
	s.journal.Advance(offset)
	old, known := s.states.Get(rec.Key)
	switch {
	case rec.Snapshot != nil:
		s.states.Set(rec.Key, stored{rec.Snapshot, offset, 0})
	case !known:
		return
	case rec.Update != nil:
		s.states.Set(rec.Key, stored{old.apply(rec.Update), old.snapshotOffset, old.updates + 1})
	default:
		s.states.Remove(rec.Key)
	}
	s.journal.Note(offset, s.states, nil)
}

// States returns the newest state of every share partition.
func (s *Shard) States() map[Key]*State {
	states := map[Key]*State{}
	for key, state := range s.states.Newest() {
		states[key] = state.State
	}
	return states
}

// ReaderPositions returns the start offsets for which retention waits (P21), with one entry for each share partition.
func (s *Shard) ReaderPositions() (all []extension.GroupPositions) {
	for key, state := range s.States() {
		application := s.image.Applications().OfGroup(key.Group)
		topic, exists := s.image.TopicByID(key.TopicID)
		if exists && application != nil && application.HoldsRecords(topic.Name) {
			all = append(all, extension.GroupPositions{
				Group: key.Group, Topic: topic.Name, Offsets: map[int32]int64{key.Partition: state.StartOffset},
			})
		}
	}
	return all
}

// ReplayEndTxn ignores a transaction marker; the topic has no transactions.
func (s *Shard) ReplayEndTxn(offset, _ int64, _ bool) { s.journal.Advance(offset) }

// Revert rolls back the uncommitted records at or above offset.
func (s *Shard) Revert(offset int64) { s.journal.Revert(offset) }

// Committed drops the undo information of the records below the high watermark hw.
func (s *Shard) Committed(hw int64) {
	s.highWatermark = max(s.highWatermark, hw)
	s.journal.Commit(hw)
}

// Loaded starts the timers.
func (s *Shard) Loaded(now time.Time) Effects {
	s.nextCold, s.nextCut = now.Add(s.config.ColdSnapshotInterval), now.Add(s.config.PruneInterval)
	return Effects{}
}

// Unload has no effect, because no request waits in the shard.
func (s *Shard) Unload() Effects { return Effects{} }

// Finish has no effect, because the shard has no unreplicated state that depends on a write.
func (s *Shard) Finish(time.Time, timeline.WriteID, error) Effects { return Effects{} }

// Release returns the shard's share of Config.Memory. The shard must not be used afterwards.
func (s *Shard) Release() { s.held.Release() }

// Handle serves a request. The reply waits until all records so far are committed.
//
// Initialize resets the state. Read fences older leaders, and truncates the state to the part of the log that the
// reader still has. Write merges a change, and requires a Read since the last Initialize. Delete is fenced by
// state with a newer epoch, which may have been initialized while the request was delayed.
func (s *Shard) Handle(now time.Time, to timeline.ReplyTo, req *Request) Effects {
	var fx Effects
	reply := &Reply{}
	old, known := s.states.Get(req.Key)
	reply.Err = s.check(req, old.State)
	if reply.Err == nil {
		switch req.Op {
		case Initialize:
			if req.Copy != nil {
				reply.Err = s.copy(now, req, old.State, &fx)
			} else {
				s.initialize(now, req, old.State, &fx)
			}
		case Read:
			reply.State = *s.read(now, req, old.State, &fx)
		case Write:
			reply.Err = s.write(now, req, old, &fx)
		case Delete:
			if known {
				fx.Append(&Record{Key: req.Key})
			}
		case Summarize:
			reply.State = (State{StartOffset: Unset, Complete: Unset})
			if known {
				reply.State = *old.State
			}
		}
	}
	s.active = s.active || len(fx.Records) > 0
	fx.ReplyAfterCommit(to, reply)
	return fx
}

// check validates a request against the share partition's state, which is nil if there is none.
func (s *Shard) check(req *Request, old *State) error {
	fromLeader, hasStateEpoch := req.Op == Read || req.Op == Write, req.Op == Initialize || req.Op == Write
	switch {
	case req.Key.Group == "" || len(req.Key.Group) > math.MaxInt16:
		return fmt.Errorf("%w: the group id is empty or too long", ErrInvalidRequest)
	case req.Key.Partition < 0, fromLeader && req.LeaderEpoch < 0, hasStateEpoch && req.StateEpoch < 0:
		return fmt.Errorf("%w: the partition or an epoch is negative", ErrInvalidRequest)
	case fromLeader && old == nil:
		return ErrUninitialized
	case fromLeader && old.LeaderEpoch > req.LeaderEpoch:
		return ErrFencedLeaderEpoch
	case hasStateEpoch && req.Copy == nil && old != nil && old.StateEpoch > req.StateEpoch:
		return ErrFencedStateEpoch
	case req.Op == Delete && old != nil && req.StateEpoch != 0 && old.StateEpoch > max(0, req.StateEpoch):
		return ErrFencedStateEpoch
	case req.Op == Write && old.LeaderEpoch == Unset:
		return ErrFencedStateEpoch // the group was deleted and created again, which restarts its epochs
	case !s.exists(req.Key):
		return ErrUnknownPartition
	case req.Op == Initialize && old == nil &&
		!s.held.Admits(req.Owner, storedBytes(req.Key, stored{State: &State{}})):
		return ErrStateLimit
	}
	return nil
}

func (s *Shard) exists(key Key) bool {
	topic, ok := s.image.TopicByID(key.TopicID)
	return ok && int(key.Partition) < topic.NumPartitions()
}

func (s *Shard) initialize(now time.Time, req *Request, old *State, fx *Effects) {
	next := State{
		SnapshotEpoch: -1, StateEpoch: req.StateEpoch, LeaderEpoch: Unset, StartOffset: max(req.StartOffset, Unset),
		Owner: req.Owner,
	}
	if next.StartOffset == Unset {
		next.Complete = Unset
	}
	if old != nil {
		// A delayed duplicate must not erase the progress made since. A retry must not write again, or it would time
		// out like the first attempt while replication is slow.
		if old.StateEpoch == req.StateEpoch && (old.LeaderEpoch != Unset || old.StartOffset == next.StartOffset) {
			return
		}
		next.SnapshotEpoch = old.SnapshotEpoch
	}
	// A group coordinator initializes a new partition by itself, with no start offset or with 0.
	isReset := next.StartOffset > 0 || (next.StartOffset == 0 && old != nil)
	if isReset {
		next.MirrorPeriod = s.image.MirroredTopic(req.Key.TopicID).Period()
	}
	snapshot(now, req.Key, next, fx)
}

func (s *Shard) read(now time.Time, req *Request, old *State, fx *Effects) *State {
	if old.LeaderEpoch == req.LeaderEpoch && (len(old.Epochs) > 0 || len(req.Epochs) == 0) {
		return old
	}
	next := *old
	next.LeaderEpoch, next.Epochs = req.LeaderEpoch, nil
	if log, err := leaderepoch.New(req.Epochs...); err == nil && log.Len() > 0 {
		next.Epochs = slices.Clone(req.Epochs[max(0, len(req.Epochs)-storedEpochs):])
		if end := min(old.divergence(log), s.endOfCopy(req.Key, old, req.Epochs)); end < old.end() {
			next.truncate(end)
			topic, _ := s.image.TopicByID(req.Key.TopicID)
			fx.Notes = append(fx.Notes, events.Entry{
				Group: req.Key.Group, Topic: topic.Name, Partition: new(req.Key.Partition),
				Reason: events.ShareStateTruncated, Info: events.CommitMovedBackInfo{From: old.end(), To: end},
			})
		}
	}
	return snapshot(now, req.Key, next, fx)
}

func (s *Shard) write(now time.Time, req *Request, old stored, fx *Effects) error {
	u := &Update{
		SnapshotEpoch: old.SnapshotEpoch, LeaderEpoch: req.LeaderEpoch, Complete: req.Complete, Ranges: req.Ranges,
		StartOffset: max(old.StartOffset, req.StartOffset), // a write that timed out may arrive after its retry
	}
	if len(u.Ranges) == 0 && u.StartOffset == old.StartOffset && u.LeaderEpoch == old.LeaderEpoch {
		return nil // the leader only checks that it is not fenced
	}
	next := old.apply(u)
	// Applying share.auto.offset.reset is no progress, and must not keep a link from copying the source's start offset.
	isProgress := len(u.Ranges) > 0 || (old.StartOffset != Unset && u.StartOffset > old.StartOffset)
	if isProgress {
		next.MirrorPeriod = s.image.MirroredTopic(req.Key.TopicID).Period()
	}
	needsSnapshot := old.updates >= s.config.UpdatesPerSnapshot || next.MirrorPeriod != old.MirrorPeriod
	fits := s.fits(req.Key, old.Owner, next.Ranges)
	switch {
	case !s.fits(req.Key, old.Owner, u.Ranges),
		!fits && next.rangesAfterWindow() > old.rangesAfterWindow(), // oversized state must still make progress
		!s.held.Admits(old.Owner, storedBytes(req.Key, stored{State: next})-storedBytes(req.Key, old)):
		return ErrStateLimit
	case fits && needsSnapshot:
		snapshot(now, req.Key, *next, fx)
	default:
		fx.Append(&Record{Key: req.Key, Update: u})
	}
	return nil
}

// snapshot writes state with the next snapshot epoch, and returns it.
func snapshot(now time.Time, key Key, state State, fx *Effects) *State {
	state.SnapshotEpoch++
	state.CreatedAt, state.WrittenAt = now.UnixMilli(), now.UnixMilli()
	fx.Append(&Record{Key: key, Snapshot: &state})
	return &state
}

// NextDeadline returns when Tick should next be called.
func (s *Shard) NextDeadline() (at time.Time, ok bool) {
	if s.nextCold.Before(s.nextCut) {
		return s.nextCold, true
	}
	return s.nextCut, !s.nextCut.IsZero()
}

// Tick runs the timers that are due. It removes the state of topics that are deleted for good, rewrites old snapshots
// that would hold back pruning, and computes the offset for TakePrunable.
func (s *Shard) Tick(now time.Time) Effects {
	fx := Effects{Splittable: true}
	cold := s.active && !s.nextCold.After(now)
	if !s.nextCold.After(now) {
		s.nextCold = now.Add(s.config.ColdSnapshotInterval)
	}
	if cold {
		s.active = false
	}
	for _, key := range slices.SortedFunc(maps.Keys(s.states.Newest()), Key.compare) {
		state, _ := s.states.Get(key)
		age := time.Duration(now.UnixMilli()-state.WrittenAt) * time.Millisecond
		switch {
		case !s.exists(key) && !s.image.Restorable(key.TopicID):
			fx.Append(&Record{Key: key})
		case !cold, !s.fits(key, state.Owner, state.Ranges): // an oversized record would fail the others too
		case age < 0 || age >= s.config.ColdSnapshotInterval:
			snapshot(now, key, *state.State, &fx).CreatedAt = state.CreatedAt
		case state.updates > 0:
			s.active = true // its turn comes in the next round
		}
	}
	if !s.nextCut.After(now) {
		s.nextCut, s.prunable = now.Add(s.config.PruneInterval), s.highWatermark
		s.states.CommittedKeys(func(key Key) {
			state, _ := s.states.Committed(key)
			s.prunable = min(s.prunable, state.snapshotOffset)
		})
	}
	return fx
}

// TakePrunable returns an offset below which committed snapshots supersede all records. ok is false unless it has risen
// since the last call.
func (s *Shard) TakePrunable() (offset int64, ok bool) {
	ok, s.pruned = s.prunable > s.pruned, max(s.pruned, s.prunable)
	return s.pruned, ok
}

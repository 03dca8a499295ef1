package coordinator

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/base/javahash"
	"github.com/stelelog/stele/internal/coordinator/timeline"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// maxConcurrentLoads limits the shards of a host that load at the same time, because each holds a read buffer.
const maxConcurrentLoads = 4

// Concurrency limit and timeout of a host's background jobs.
const (
	maxConcurrentJobs = 2
	jobTimeout        = 10 * time.Second
)

// machine is the state machine that a runner drives: *group.Shard, *txn.Shard or *share.Shard. R is its record
// type.
type machine[R any] interface {
	Replay(offset, producerID int64, rec R)
	ReplayEndTxn(offset, producerID int64, commit bool)
	Revert(offset int64)
	Committed(hw int64)
	CommittedState() extension.CoordinatorState
	Loaded(now time.Time) timeline.Effects[R]
	Unload() timeline.Effects[R]
	Finish(now time.Time, id timeline.WriteID, err error) timeline.Effects[R]
	NextDeadline() (at time.Time, ok bool)
	Tick(now time.Time) timeline.Effects[R]
	Release()
}

// kind describes one type of coordinator: its topic, record codec and callbacks.
type kind[S machine[R], R any] struct {
	topic   string
	make    func() S
	encode  func(R) (key, value []byte, err error)
	decode  func(key, value []byte) (rec R, known bool, err error)
	timeout time.Duration // replication timeout of a write
	// watch, if set, is called when a load begins. seen is then called for every record, and loaded at the end.
	watch func() (seen func(R), loaded func(s S) timeline.Effects[R])
	// before, if set, is called before each event.
	before func(s S)
	// outcome delivers the result of Effects.Background. It is nil for shards without background work.
	outcome func(s S, now time.Time, of any) timeline.Effects[R]
	// after, if set, is called after the shard has been given the high watermark.
	after func(r *runner[S, R])
}

// host runs a shard for each partition of an internal topic that this broker leads. It is safe for concurrent use.
type host[S machine[R], R any] struct {
	kind    kind[S, R]
	broker  Broker
	logger  *slog.Logger
	ledger  *events.Ledger
	now     func() time.Time
	image   atomic.Pointer[metadata.Image] // last applied image; initially nil
	slots   chan struct{}                  // semaphore for loads
	workers chan struct{}                  // semaphore for background jobs
	counts  counts
	// logless holds the partitions that this broker leads but could not open. Only apply uses it.
	logless     map[int32]bool
	connections newestConnections

	mu         sync.RWMutex
	partitions int32           // partition count; 0 if unknown
	lastLed    map[int32]int32 // the latest leader epoch of each partition that has had a shard
	shards     map[int32]*runner[S, R]
	closed     bool

	waitMu  sync.Mutex
	waiting map[timeline.ReplyTo]chan timeline.Response
	lastTo  timeline.ReplyTo
}

func newHost[S machine[R], R any](
	k kind[S, R], broker Broker, logger *slog.Logger, ledger *events.Ledger, now func() time.Time,
) *host[S, R] {
	if broker == nil {
		broker = onlyBroker{}
	}
	if now == nil {
		now = time.Now
	}
	if logger == nil {
		logger = slog.Default()
	}
	return &host[S, R]{
		kind: k, broker: broker, logger: logger, ledger: ledger, now: now, slots: make(chan struct{}, maxConcurrentLoads),
		shards:  map[int32]*runner[S, R]{},
		workers: make(chan struct{}, maxConcurrentJobs), waiting: map[timeline.ReplyTo]chan timeline.Response{},
		logless: map[int32]bool{}, lastLed: map[int32]int32{},
	}
}

// SetPartitions sets the internal topic's partition count.
func (h *host[S, R]) SetPartitions(n int32) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.partitions = n
}

// Elected starts loading the shard of a partition that this broker leads in leaderEpoch. An epoch that is not newer is
// ignored. A newer epoch always reloads the shard, because another broker may have led in between.
func (h *host[S, R]) Elected(partition, leaderEpoch int32, p Partition) {
	h.mu.Lock()
	old := h.shards[partition]
	if h.closed || (old != nil && old.epoch >= leaderEpoch) {
		h.mu.Unlock()
		return
	}
	delete(h.shards, partition)
	h.mu.Unlock()
	if old != nil {
		old.stop()
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.closed {
		return
	}
	one := h.newRunner(partition, p, leaderEpoch)
	previous, hasLed := h.lastLed[partition]
	one.hasReturned = hasLed && leaderEpoch > previous+1
	h.shards[partition], h.lastLed[partition] = one, leaderEpoch
}

// Resigned unloads a shard if leaderEpoch is newer than the epoch in which it was loaded. Epoch -1 always unloads it.
func (h *host[S, R]) Resigned(partition, leaderEpoch int32) {
	h.mu.Lock()
	old := h.shards[partition]
	if old == nil || (leaderEpoch >= 0 && old.epoch >= leaderEpoch) {
		h.mu.Unlock()
		return
	}
	delete(h.shards, partition)
	h.mu.Unlock()
	old.stop()
}

// Supersede stops the shards that another broker leads in img, which cannot be applied yet because a disk has stalled.
// Their requests fail with ErrNotCoordinator from now on. It does not wait, since a shard may be waiting for that disk.
func (h *host[S, R]) Supersede(brokerID int32, img *metadata.Image) {
	for _, one := range h.all() {
		state, exists := img.Partition(h.kind.topic, one.id)
		if exists && state.Leader != brokerID && state.LeaderEpoch > one.epoch {
			one.cancel()
		}
	}
}

// Close unloads every shard and waits for their goroutines.
func (h *host[S, R]) Close() {
	h.mu.Lock()
	h.closed = true
	shards := h.shards
	h.shards = map[int32]*runner[S, R]{}
	h.mu.Unlock()
	for _, one := range shards {
		one.cancel()
	}
	for _, one := range shards {
		<-one.done
	}
}

// PartitionFor returns the internal topic partition for a group or transactional id, or false if the topic does not
// exist.
func (h *host[S, R]) PartitionFor(id string) (int32, bool) {
	h.mu.RLock()
	defer h.mu.RUnlock()
	if h.partitions == 0 {
		return 0, false
	}
	return PartitionOf(id, h.partitions), true
}

// PartitionOf returns the partition for a group or transactional id in a topic with n partitions. n must be positive.
func PartitionOf(id string, n int32) int32 { return javahash.Abs(id) % n }

func (h *host[S, R]) shardOf(id string) (*runner[S, R], error) {
	partition, ok := h.PartitionFor(id)
	// The members of a group would stay with an isolated broker, because their heartbeats write nothing.
	if !ok || h.broker.IsIsolated() {
		partition = -1
	}
	return h.shardAt(partition)
}

func (h *host[S, R]) shardAt(partition int32) (*runner[S, R], error) {
	h.mu.RLock()
	defer h.mu.RUnlock()
	if h.closed {
		return nil, timeline.ErrCoordinatorNotAvailable
	}
	if one := h.shards[partition]; one != nil {
		return one, nil
	}
	return nil, timeline.ErrNotCoordinator
}

func (h *host[S, R]) all() []*runner[S, R] {
	partitions := h.loaded()
	slices.Sort(partitions)
	shards := make([]*runner[S, R], 0, len(partitions))
	for _, partition := range partitions {
		if one, err := h.shardAt(partition); err == nil {
			shards = append(shards, one)
		}
	}
	return shards
}

func (h *host[S, R]) loaded() []int32 {
	h.mu.RLock()
	defer h.mu.RUnlock()
	return slices.Collect(maps.Keys(h.shards))
}

func (h *host[S, R]) isClosed() bool {
	h.mu.RLock()
	defer h.mu.RUnlock()
	return h.closed
}

func (h *host[S, R]) deliver(to timeline.ReplyTo, response timeline.Response) {
	h.waitMu.Lock()
	ch := h.waiting[to]
	delete(h.waiting, to)
	h.waitMu.Unlock()
	if ch != nil {
		ch <- response
	}
}

func (h *host[S, R]) wait() (timeline.ReplyTo, chan timeline.Response) {
	ch := make(chan timeline.Response, 1)
	h.waitMu.Lock()
	defer h.waitMu.Unlock()
	h.lastTo++
	h.waiting[h.lastTo] = ch
	return h.lastTo, ch
}

func (h *host[S, R]) forget(to timeline.ReplyTo) {
	h.waitMu.Lock()
	defer h.waitMu.Unlock()
	delete(h.waiting, to)
}

// call runs a request on the shard of an id and waits for the reply.
func call[T timeline.Response, S machine[R], R any](
	ctx context.Context, h *host[S, R], id string, request func(s S, now time.Time, to timeline.ReplyTo) timeline.Effects[R],
) (T, error) {
	return callAndPark[T](ctx, h, id, nil, request)
}

// callAndPark is like call, for requests that can wait for a long time. parked, if not nil, is called on the caller's
// goroutine once the shard has consumed the request without replying.
func callAndPark[T timeline.Response, S machine[R], R any](
	ctx context.Context, h *host[S, R], id string, parked func(),
	request func(s S, now time.Time, to timeline.ReplyTo) timeline.Effects[R],
) (T, error) {
	one, err := h.shardOf(id)
	if err != nil {
		var none T
		return none, err
	}
	return callShard[T](ctx, h, one, parked, request)
}

// callShard is callAndPark for a given shard.
func callShard[T timeline.Response, S machine[R], R any](
	ctx context.Context, h *host[S, R], one *runner[S, R], parked func(),
	request func(s S, now time.Time, to timeline.ReplyTo) timeline.Effects[R],
) (T, error) {
	var none T
	response, err := h.awaitReply(ctx, one, parked, request)
	if err != nil {
		return none, err
	}
	if _, isLate := response.(lateReply); isLate {
		return none, ErrLateRequest
	}
	if err := h.confirmRejection(ctx, one, response); err != nil {
		return none, err
	}
	return response.(T), nil
}

func (h *host[S, R]) awaitReply(
	ctx context.Context, one *runner[S, R], parked func(),
	request func(s S, now time.Time, to timeline.ReplyTo) timeline.Effects[R],
) (timeline.Response, error) {
	to, reply := h.wait()
	defer h.forget(to)
	var taken chan struct{}
	if parked != nil {
		taken = make(chan struct{})
	}
	err := one.enqueue(ctx, func(r *runner[S, R]) {
		if taken != nil {
			defer close(taken)
		}
		r.applyEffects(request(r.shard, r.now(), to))
	})
	if err != nil {
		return nil, err
	}
	if taken != nil {
		select {
		case response := <-reply:
			return response, nil
		case <-taken:
			parked()
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-one.done:
		}
	}
	select {
	case response := <-reply:
		return response, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	case <-one.done:
	}
	select {
	case response := <-reply:
		return response, nil
	default:
		return nil, timeline.ErrNotCoordinator
	}
}

// read runs a read-only function on a shard's goroutine.
func read[T any, S machine[R], R any](
	ctx context.Context, one *runner[S, R], look func(s S, now time.Time) T,
) (T, error) {
	var none T
	seen := make(chan T, 1)
	if err := one.enqueue(ctx, func(r *runner[S, R]) { seen <- look(r.shard, r.now()) }); err != nil {
		return none, err
	}
	select {
	case found := <-seen:
		return found, nil
	case <-ctx.Done():
		return none, ctx.Err()
	case <-one.done:
		return none, timeline.ErrNotCoordinator
	}
}

// readShardOf is read on the shard that owns a group or transactional ID.
func readShardOf[T any, S machine[R], R any](
	ctx context.Context, h *host[S, R], id string, look func(s S, now time.Time) T,
) (none T, err error) {
	one, err := h.shardOf(id)
	if err != nil {
		return none, err
	}
	return read(ctx, one, look)
}

// listAll concatenates what list returns for each shard. It skips a shard that this broker no longer coordinates.
func listAll[T any, S machine[R], R any](
	ctx context.Context, h *host[S, R], list func(S, time.Time) []T,
) ([]T, extension.Coverage, error) {
	if h.isClosed() || h.broker.IsIsolated() {
		return nil, extension.Coverage{}, timeline.ErrCoordinatorNotAvailable
	}
	var listed []T
	coverage := h.emptyCoverage()
	for _, one := range h.all() {
		part, err := read(ctx, one, list)
		if errors.Is(err, timeline.ErrNotCoordinator) {
			continue
		}
		if err != nil {
			return nil, extension.Coverage{}, err
		}
		listed = append(listed, part...)
		coverage.Covered = append(coverage.Covered, one.id)
	}
	return listed, coverage, nil
}

// emptyCoverage returns the coverage of a request that has reached no shard yet.
func (h *host[S, R]) emptyCoverage() extension.Coverage {
	h.mu.RLock()
	defer h.mu.RUnlock()
	return extension.Coverage{Partitions: h.partitions}
}

// apply loads and unloads shards to match img, and returns the previous image. See Runtime.Apply.
func (h *host[S, R]) apply(
	brokerID int32, replicas *replica.Manager, img *metadata.Image, delta *metadata.Delta,
) (before *metadata.Image) {
	before = h.image.Swap(img)
	if before == nil {
		before = metadata.EmptyImage()
	}
	topic, exists := img.Topic(h.kind.topic)
	if old, existed := before.Topic(h.kind.topic); existed && (!exists || old.ID != topic.ID) {
		// A recreated topic restarts its leader epochs, so they cannot be compared with those of the old shards.
		for _, partition := range h.loaded() {
			h.Resigned(partition, -1)
		}
	}
	if exists {
		h.SetPartitions(int32(topic.NumPartitions()))
	} else {
		h.SetPartitions(0)
	}
	switch {
	case !exists:
	case delta == nil:
		for id := range topic.Partitions().All() {
			h.follow(brokerID, replicas, topic, id)
		}
	default:
		// A log that could not be created on a full disk is opened later, without any metadata change.
		for id := range h.logless {
			if _, err := replicas.Partition(h.kind.topic, id); err == nil {
				h.follow(brokerID, replicas, topic, id)
			}
		}
		if change := delta.Topics[topic.ID]; change != nil {
			for id := range change.Partitions {
				h.follow(brokerID, replicas, topic, id)
			}
		}
	}
	return before
}

// follow loads or unloads one shard to match the metadata.
func (h *host[S, R]) follow(brokerID int32, replicas *replica.Manager, topic *metadata.Topic, id int32) {
	delete(h.logless, id)
	state, ok := topic.Partition(id)
	if !ok {
		return
	}
	if state.Leader != brokerID {
		h.Resigned(id, state.LeaderEpoch)
		return
	}
	hosted, err := replicas.Partition(h.kind.topic, id)
	if err != nil {
		h.logger.Error("cannot load coordinator partition: its log is not open", "topic", h.kind.topic, "partition", id,
			"leaderEpoch", state.LeaderEpoch, "cause", err)
		h.Resigned(id, -1)
		h.logless[id] = true
		return
	}
	h.Elected(id, state.LeaderEpoch, replicaPartition{hosted, state.LeaderEpoch})
}

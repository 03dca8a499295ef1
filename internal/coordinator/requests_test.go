package coordinator

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/coordinator/group"
	"github.com/stelelog/stele/internal/coordinator/timeline"
	"github.com/stelelog/stele/internal/coordinator/txn"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/replication/replica"
)

// expect compares the default format of the values.
func expect(t *testing.T, want string, values ...any) {
	t.Helper()
	if got := strings.TrimSpace(fmt.Sprintln(values...)); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func errorOf[T any](_ T, err error) error { return err }

// withRuntime runs a test in virtual time against an active shard.
func withRuntime(t *testing.T, test func(t *testing.T, r *Runtime, p *memoryPartition)) {
	synctest.Test(t, func(t *testing.T) {
		p := newMemoryPartition()
		r := newTestRuntime(p)
		defer r.Close()
		test(t, waitActive(t, r), p)
	})
}

func TestWriteErrorsAreRetriableWhereKafkasAre(t *testing.T) {
	t.Parallel()
	for want, causes := range map[error][]error{
		timeline.ErrCoordinatorNotAvailable: {
			partitionstate.ErrNotEnoughReplicas, partitionstate.ErrNotEnoughReplicasAfterAppend, partitionstate.ErrUnknownTopicOrPartition,
			partitionstate.ErrTimedOut, context.DeadlineExceeded,
		},
		timeline.ErrNotCoordinator: {
			partitionstate.ErrNotLeaderOrFollower, partitionstate.ErrFencedLeaderEpoch, &replica.StorageError{}, errEndMoved,
		},
		replica.ErrInvalidProducerEpoch: {replica.ErrInvalidProducerEpoch},
		replica.ErrInvalidTxnState:      {replica.ErrInvalidTxnState},
		timeline.ErrUnknownServer:       {group.ErrRecordField},
	} {
		for i, cause := range causes {
			if got := writeError(cause); got != want {
				t.Errorf("cause %d of %v: got %v", i, want, got)
			}
		}
	}
}

// Every request is rejected by a broker that does not lead its partition, and by one that has shut down.
func TestRequestsWithoutTheShard(t *testing.T) {
	withRuntime(t, func(t *testing.T, r *Runtime, _ *memoryPartition) {
		tx := newTestTransactions(t, newMemoryPartition(), &leaders{}, 0)
		ctx := t.Context()
		check := func(want error) {
			for i, err := range []error{
				errorOf(r.DescribeGroup(ctx, "g")), errorOf(r.DescribeConsumerGroup(ctx, "g")),
				errorOf(r.DeleteGroup(ctx, "g")), errorOf(r.TxnOffsetCommit(ctx, group.RequestContext{}, txnOffsetOf("g", 1), nil)),
				r.CompleteTransaction(ctx, 0, record.EndTxnMarker{}, true), errorOf(tx.Describe(ctx, "a")),
				errorOf(tx.InitProducerID(ctx, txn.InitRequest{ID: "a", TimeoutMs: 1})),
				errorOf(tx.EndTxn(ctx, txn.EndRequest{ID: "a"})),
			} {
				if !errors.Is(err, want) {
					t.Errorf("request %d: got %v, want %v", i, err, want)
				}
			}
		}
		r.SetPartitions(0)
		expect(t, "true", errors.Is(errorOf(r.DescribeGroup(ctx, "g")), timeline.ErrNotCoordinator))
		r.SetPartitions(1)
		r.Resigned(0, -1)
		tx.Resigned(0, 1)
		check(timeline.ErrNotCoordinator)
		r.Close()
		tx.Close()
		r.Elected(0, 5, newMemoryPartition())
		check(timeline.ErrCoordinatorNotAvailable)
		_, _, groupsErr := r.ListGroups(ctx, nil, nil)
		_, _, transactionsErr := tx.List(ctx, txn.Filter{})
		expect(t, "true true", groupsErr != nil, transactionsErr != nil)
	})
}

func TestGroupQueriesSpanShards(t *testing.T) {
	withRuntime(t, func(t *testing.T, r *Runtime, p *memoryPartition) {
		ctx := t.Context()
		slow, broken := newMemoryPartition(), newMemoryPartition()
		slow.slow = make(chan struct{})
		broken.spoil()
		r.SetPartitions(3)
		r.Elected(1, 0, slow)
		r.Elected(2, 0, broken)
		<-time.After(time.Second)
		expect(t, "{1 1 0 1 0s 0 0 0}", r.Activity())
		expect(t, "true", errors.Is(errorOf(r.DescribeGroup(ctx, "a")), ErrLoading))
		close(slow.slow)
		synctest.Wait()
		for i, id := range []string{"c", "f", "a"} { // in partitions 0, 0 and 1
			req := commitOf(id, 0, int64(i), 0)
			req.Topics[0].Partitions = append(req.Topics[0].Partitions, commitOf(id, 1, 9, 0).Topics[0].Partitions...)
			_, _ = r.OffsetCommit(ctx, group.RequestContext{}, req)
		}
		_, _ = r.ConsumerGroupHeartbeat(ctx, group.RequestContext{}, func() *kmsg.ConsumerGroupHeartbeatRequest {
			req := consumerJoin("m")
			req.Group = "d"
			return req
		}())
		stats, loaded := r.Stats(ctx)
		expect(t, "2 3 1 6", loaded, stats.Groups[group.Empty], stats.Members, stats.Offsets)
		listed, _, err := r.ListGroups(ctx, []string{"empty"}, nil)
		expect(t, "[{c  Empty classic} {f  Empty classic} {a  Empty classic}] <nil>", listed, err)
		before := r.Activity()
		p.fail(errNotEnough)
		_, _ = r.OffsetCommit(ctx, group.RequestContext{}, commitOf("c", 0, 1, 0))
		p.fail(nil)
		p.hold()
		_, _ = r.OffsetCommit(ctx, group.RequestContext{}, commitOf("c", 0, 1, 0))
		after := r.Activity()
		expect(t, "2 1s 1 1 2", after.Loads, after.LoadTime, after.Batches-before.Batches, after.Records-before.Records,
			after.FailedBatches)
	})
}

// A request whose client has gone returns at once, wherever it waits, and leaves nothing behind.
func TestCancelledRequestsReturn(t *testing.T) {
	withRuntime(t, func(t *testing.T, r *Runtime, _ *memoryPartition) {
		gate := make(chan struct{})
		defer close(gate)
		_ = r.shards[0].enqueue(t.Context(), func(*runner[*group.Shard, group.Record]) { <-gate })
		for _, full := range []bool{false, true} {
			for full && r.Activity().Queued < queueLength {
				_ = r.shards[0].enqueue(t.Context(), func(*runner[*group.Shard, group.Record]) {})
			}
			for i, request := range []func(context.Context) error{
				func(ctx context.Context) error {
					return errorOf(r.OffsetCommit(ctx, group.RequestContext{}, commitOf("g", 0, 1, 0)))
				},
				func(ctx context.Context) error { return errorOf(r.DescribeGroup(ctx, "g")) },
				func(ctx context.Context) error { return errorOf(r.SyncGroup(ctx, syncOf("g", "m", 1), func() {})) },
				func(ctx context.Context) error { return r.CompleteTransaction(ctx, 0, record.EndTxnMarker{}, true) },
			} {
				ctx, cancel := context.WithTimeout(t.Context(), time.Second)
				if err := request(ctx); !errors.Is(err, context.DeadlineExceeded) || len(r.waiting) > 0 {
					t.Errorf("request %d: %v, %d waiting", i, err, len(r.waiting))
				}
				cancel()
			}
		}
	})
}

// A marker is acknowledged when it is replicated, and fails if that times out or the shard is unloaded or stale.
func TestMarkerOutcomes(t *testing.T) {
	withRuntime(t, func(t *testing.T, r *Runtime, p *memoryPartition) {
		complete := func(want error, after time.Duration) {
			t.Helper()
			start := time.Now()
			err := r.CompleteTransaction(t.Context(), 0, record.EndTxnMarker{ProducerID: 1}, true)
			if !errors.Is(err, want) || time.Since(start) != after {
				t.Errorf("got %v after %v, want %v after %v", err, time.Since(start), want, after)
			}
			synctest.Wait()
		}
		p.hold()
		complete(timeline.ErrCoordinatorNotAvailable, 5*time.Second)
		time.AfterFunc(time.Second, p.release)
		complete(nil, time.Second)
		p.fail(errNotEnough)
		complete(errNotEnough, 0)
		p.fail(nil)
		p.stranger(t, 1)
		complete(timeline.ErrNotCoordinator, 0)
		expect(t, "2", r.Activity().Loads)
		p.hold()
		time.AfterFunc(time.Second, func() { r.Resigned(0, 1) })
		complete(timeline.ErrNotCoordinator, time.Second)
	})
}

// A waiting join gives back its request memory, and is failed when the shard unloads. Unloading releases the state.
func TestWaitingJoinIsParkedAndFailedOnUnload(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		memory, p := &timeline.Memory{Max: 1 << 20}, newMemoryPartition()
		r := New(Options{
			Config: group.Config{NewUUID: func() string { return "1" }, Memory: memory},
			Logger: slog.New(slog.DiscardHandler),
		})
		defer r.Close()
		r.SetPartitions(1)
		r.Elected(0, 0, p)
		_, _ = waitActive(t, r).OffsetCommit(t.Context(), group.RequestContext{}, commitOf("g", 0, 1, 0))
		held := memory.Bytes()
		r.Elected(0, 1, p)
		expect(t, "true 1", waitActive(t, r) != nil && memory.Bytes() == held, len(p.watchers))
		req, parked := joinOf("g", ""), false
		req.Version = 3
		time.AfterFunc(time.Second, func() { r.Resigned(0, 2) })
		reply, err := r.JoinGroup(t.Context(), group.RequestContext{}, req, func() { parked = true })
		synctest.Wait()
		expect(t, "true true <nil> 0 0", parked, errors.Is(reply.Err, timeline.ErrNotCoordinator), err, memory.Bytes(),
			len(p.watchers))
		req.SessionTimeoutMillis = 1
		reply, err = r.JoinGroup(t.Context(), group.RequestContext{}, req, nil)
		expect(t, "invalid session timeout <nil>", reply.Err, err)
	})
}

func TestDeletedTopicsLoseTheirOffsets(t *testing.T) {
	for _, withDelta := range []bool{false, true} {
		withRuntime(t, func(t *testing.T, r *Runtime, _ *memoryPartition) {
			image := imageOf(t, 1)
			apply := func(rec metadata.Record) int {
				delta := metadata.NewDelta(image)
				if err := delta.Replay(rec, image.Offset()+1); err != nil {
					t.Fatal(err)
				}
				if image = delta.Apply(image.Offset()+1, 0); !withDelta {
					delta = nil
				}
				r.Apply(1, nil, image, delta)
				r.SetPartitions(1)
				reply, _ := r.OffsetFetch(t.Context(), fetchOf("g"), true)
				return len(reply.Topics)
			}
			_, _ = r.OffsetCommit(t.Context(), group.RequestContext{}, commitOf("g", 0, 1, 0))
			expect(t, "1", apply(&metadata.NoOpRecord{}))
			expect(t, "1", apply(&metadata.PartitionRecord{PartitionID: 1, TopicID: kafka.UUID{7},
				Replicas: []int32{1}}))
			expect(t, "0", apply(&metadata.RemoveTopicRecord{TopicID: kafka.UUID{7}}))
		})
	}
}

func TestTransactionsWaitForProducerIDs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		available, refills := 0, []error{errNotEnough, nil}
		tx := NewTransactions(TransactionOptions{
			Config: txn.Config{NextProducerID: func() (int64, bool) { return 7, available > 0 }},
			ProducerID: func(context.Context) (err error) {
				if err, refills = refills[0], refills[1:]; err == nil {
					available++
				}
				return err
			},
			Logger: slog.New(slog.DiscardHandler),
		})
		defer tx.Close()
		p := newMemoryPartition()
		tx.Apply(1, nil, imageOf(t, 1), nil)
		tx.SetPartitions(1)
		tx.Elected(0, 0, p)
		synctest.Wait()
		req := txn.InitRequest{ID: "a", TimeoutMs: 1000, ProducerID: -1, ProducerEpoch: -1}
		reply, err := tx.InitProducerID(t.Context(), req)
		expect(t, "true <nil>", errors.Is(reply.Err, txn.ErrNoProducerID), err)
		expect(t, "7", mustInit(t, tx, "a").ProducerID)
		it := record.NewRecordIterator(p.batches[0], record.InternalLimits)
		defer it.Close()
		expect(t, "true [0 1]", it.Next(), it.Record().Value[:2]) // the record version follows transaction.version
		p.hold()
		start := time.Now()
		reply, _ = tx.InitProducerID(t.Context(), req)
		expect(t, "true 30s", errors.Is(reply.Err, timeline.ErrCoordinatorNotAvailable), time.Since(start))
		req.TimeoutMs = 0
		reply, _ = tx.InitProducerID(t.Context(), req)
		expect(t, "true", errors.Is(reply.Err, txn.ErrInvalidTransactionTimeout))
	})
}

func TestMarkerRetriesBackOffAndAreCounted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var tries []time.Duration
		start := time.Now()
		l := &leaders{result: func(_ int32, m Marker) []MarkerOutcome {
			if m.ProducerID != 4000 {
				return []MarkerOutcome{MarkerWritten}
			}
			tries = append(tries, time.Since(start))
			return []MarkerOutcome{}
		}}
		tx := newTestTransactions(t, newMemoryPartition(), l, 0)
		defer tx.Close()
		mustAddAndEnd(t, tx, "stuck", mustInit(t, tx, "stuck"), both()[1])
		mustAddAndEnd(t, tx, "done", mustInit(t, tx, "done"), both()[0])
		_, _ = tx.AddPartitions(t.Context(), txn.AddRequest{
			ID: "late", ProducerID: mustInit(t, tx, "late").ProducerID, Partitions: both()[:1],
		})
		<-time.After(2500 * time.Millisecond)
		tx.Apply(1, nil, imageOf(t, 1, 2), nil) // a metadata change ends the wait
		tx.SetPartitions(1)
		synctest.Wait()
		l.mu.Lock()
		expect(t, "[0s 20ms 60ms 140ms 300ms 620ms 1.26s 2.26s 2.5s]", tries)
		l.mu.Unlock()
		<-time.After(75 * time.Second)
		synctest.Wait() // a retry is due at this instant
		stats, loaded := tx.Stats(t.Context())
		expect(t, "{map[CompleteAbort:1 CompleteCommit:1 PrepareCommit:1] 1 1 1 1} 1", stats, loaded)
		listed, _, err := tx.List(t.Context(), txn.Filter{States: []txn.State{txn.PrepareCommit}, Duration: -1})
		expect(t, "[{stuck 4000 PrepareCommit}] <nil>", listed, err)
		tx.Resigned(0, 1)
		l.taken()
		<-time.After(time.Minute)
		expect(t, "[]", l.taken())
	})
}

// A remote broker has one request in flight, and the markers that queue up meanwhile share the next ones.
func TestMarkersAreBatchedPerBroker(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tx := newTestTransactions(t, newMemoryPartition(), &leaders{}, 0)
		defer tx.Close()
		var sizes []int
		tx.markers.write = func(_ context.Context, _ int32, markers []Marker) [][]MarkerOutcome {
			sizes = append(sizes, len(markers))
			<-time.After(time.Second)
			return slices.Repeat([][]MarkerOutcome{{MarkerWritten}}, len(markers))
		}
		for i := range markersInRequest + 3 {
			mustAddAndEnd(t, tx, fmt.Sprint(i), mustInit(t, tx, fmt.Sprint(i)), both()[1])
			synctest.Wait()
		}
		tx.markers.poke() // the broker is still the leader, so its request goes on
		<-time.After(4 * time.Second)
		stats, _ := tx.Stats(t.Context())
		expect(t, "[1 1000 2] 1003", sizes, stats.Commits)
	})
}

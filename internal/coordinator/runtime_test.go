package coordinator

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
	"go.uber.org/goleak"

	"github.com/stelelog/stele/internal/coordinator/group"
	"github.com/stelelog/stele/internal/protocol/record"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func newTestRuntime(p Partition) *Runtime {
	ids := 0
	r := New(Options{
		Config: group.Config{InitialRebalanceDelay: -1, NewUUID: func() string {
			ids++
			return fmt.Sprintf("00000000-0000-0000-0000-%012d", ids)
		}},
		Logger: slog.New(slog.DiscardHandler),
	})
	r.SetPartitions(1)
	r.Elected(0, 0, p)
	return r
}

func commitOf(groupID string, partition int32, offset int64, epoch int32) *kmsg.OffsetCommitRequest {
	req := kmsg.NewPtrOffsetCommitRequest()
	req.Version = 8
	req.Group, req.Generation = groupID, -1
	topic := kmsg.NewOffsetCommitRequestTopic()
	topic.Topic = "t"
	p := kmsg.NewOffsetCommitRequestTopicPartition()
	p.Partition, p.Offset, p.LeaderEpoch = partition, offset, epoch
	topic.Partitions = append(topic.Partitions, p)
	req.Topics = append(req.Topics, topic)
	return req
}

func fetchOf(groupID string) group.FetchRequest { return group.FetchRequest{Group: groupID, All: true} }

func commitError(reply *group.CommitReply) error { return reply.Topics[0].Partitions[0].Err }

// A commit is neither acknowledged nor visible before the high watermark passes it.
func TestRepliesWaitForTheHighWatermark(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newMemoryPartition()
		r := newTestRuntime(p)
		defer r.Close()
		synctest.Wait()
		p.hold()
		answered := make(chan error, 1)
		go func() {
			reply, err := r.OffsetCommit(t.Context(), group.RequestContext{}, commitOf("g", 0, 5, 3))
			if err == nil {
				err = commitError(reply)
			}
			answered <- err
		}()
		synctest.Wait()
		select {
		case err := <-answered:
			t.Fatalf("answered before the high watermark moved: %v", err)
		default:
		}
		if reply, err := r.OffsetFetch(t.Context(), fetchOf("g"), false); err != nil || len(reply.Topics) != 0 {
			t.Fatalf("an uncommitted commit is visible: %+v, %v", reply, err)
		}
		p.release()
		if err := <-answered; err != nil {
			t.Fatal(err)
		}
		reply, err := r.OffsetFetch(t.Context(), fetchOf("g"), false)
		if err != nil || reply.Topics[0].Partitions[0].Offset != 5 || reply.Topics[0].Partitions[0].LeaderEpoch != 3 {
			t.Fatalf("after the commit: %+v, %v", reply, err)
		}
	})
}

// 100 queued commits share one append, and all replies follow it.
func TestQueuedCommitsShareABatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newMemoryPartition()
		r := newTestRuntime(p)
		defer r.Close()
		synctest.Wait()
		gate := make(chan struct{})
		shard := r.shards[0]
		if err := shard.enqueue(t.Context(), func(*runner[*group.Shard, group.Record]) { <-gate }); err != nil {
			t.Fatal(err)
		}
		var running sync.WaitGroup
		for i := range 100 {
			running.Go(func() {
				reply, err := r.OffsetCommit(t.Context(), group.RequestContext{}, commitOf(fmt.Sprintf("g%d", i), 0, int64(i), 1))
				if err != nil || commitError(reply) != nil {
					t.Errorf("commit %d: %v", i, err)
				}
			})
		}
		synctest.Wait()
		close(gate)
		running.Wait()
		if got := p.count(); got != 1 {
			t.Fatalf("100 queued commits made %d batches", got)
		}
	})
}

// A failed append rolls the shard back and returns a retriable error; the next commit reuses the log offset.
func TestFailedAppendReverts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newMemoryPartition()
		r := newTestRuntime(p)
		defer r.Close()
		synctest.Wait()
		p.fail(errNotEnough)
		reply, err := r.OffsetCommit(t.Context(), group.RequestContext{}, commitOf("g", 0, 5, 3))
		if err != nil || !errors.Is(commitError(reply), group.ErrCoordinatorNotAvailable) {
			t.Fatalf("%+v, %v", reply, err)
		}
		p.fail(nil)
		fetched, err := r.OffsetFetch(t.Context(), fetchOf("g"), true)
		if err != nil || len(fetched.Topics) != 0 {
			t.Fatalf("the failed commit is visible: %+v, %v", fetched, err)
		}
		if reply, err := r.OffsetCommit(t.Context(), group.RequestContext{}, commitOf("g", 0, 6, 3)); err != nil || commitError(reply) != nil {
			t.Fatalf("%+v, %v", reply, err)
		}
		if p.end != 1 {
			t.Fatalf("log ends at %d, want 1", p.end)
		}
	})
}

// An unreplicated commit fails with COORDINATOR_NOT_AVAILABLE after offsets.commit.timeout.ms. Its record may commit
// later, and the shard stays idle meanwhile.
func TestUnreplicatedCommitTimesOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newMemoryPartition()
		r := newTestRuntime(p)
		defer r.Close()
		synctest.Wait()
		p.hold()
		start := time.Now()
		reply, err := r.OffsetCommit(t.Context(), group.RequestContext{}, commitOf("g", 0, 5, 3))
		if err != nil || !errors.Is(commitError(reply), group.ErrCoordinatorNotAvailable) ||
			time.Since(start) != 5*time.Second {
			t.Fatalf("after %s: %+v, %v", time.Since(start), reply, err)
		}
		<-time.After(time.Minute)
		p.release()
		synctest.Wait()
		fetched, err := r.OffsetFetch(t.Context(), fetchOf("g"), false)
		if err != nil || len(fetched.Topics) != 1 {
			t.Fatalf("the late commit is lost: %+v, %v", fetched, err)
		}
	})
}

// An unexpected log end offset fails waiting requests with NOT_COORDINATOR and reloads the shard.
func TestMovedEndReloads(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newMemoryPartition()
		r := newTestRuntime(p)
		defer r.Close()
		if reply, err := waitActive(t, r).OffsetCommit(t.Context(), group.RequestContext{}, commitOf("g", 0, 5, 3)); err != nil ||
			commitError(reply) != nil {
			t.Fatal(err)
		}
		stranger := record.NewBuilder(record.BuilderOptions{})
		key, value, err := group.EncodeRecord(&group.OffsetCommitRecord{
			Group: "other", Topic: "t", Value: &group.OffsetCommitValue{Offset: 9, LeaderEpoch: 1, ExpireTimestamp: -1},
		})
		if err != nil {
			t.Fatal(err)
		}
		if err := stranger.Append(1, key, value, nil); err != nil {
			t.Fatal(err)
		}
		if err := p.Append(stranger.Bytes(), 1, 1, AppendOptions{}); err != nil {
			t.Fatal(err)
		}
		reply, err := r.OffsetCommit(t.Context(), group.RequestContext{}, commitOf("g", 0, 6, 3))
		if err != nil || !errors.Is(commitError(reply), group.ErrNotCoordinator) {
			t.Fatalf("%+v, %v", reply, err)
		}
		waitActive(t, r)
		fetched, err := r.OffsetFetch(t.Context(), fetchOf("other"), false)
		if err != nil || len(fetched.Topics) != 1 {
			t.Fatalf("the stranger's commit was not loaded: %+v, %v", fetched, err)
		}
	})
}

func waitActive(t *testing.T, r *Runtime) *Runtime {
	t.Helper()
	synctest.Wait()
	if err := r.shards[0].unavailable(); err != nil {
		t.Fatalf("shard is not active: %v", err)
	}
	return r
}

// Losing leadership completes all waiting requests, including joins. Only a higher leader epoch reloads the shard.
func TestResignAndElect(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newMemoryPartition()
		r := newTestRuntime(p)
		defer r.Close()
		waitActive(t, r)
		elected := r.shards[0]
		r.Elected(0, 0, p)
		if r.shards[0] != elected {
			t.Fatal("an election in the epoch that is known loaded the shard again")
		}
		p.hold()
		answered := make(chan *group.CommitReply, 1)
		go func() {
			reply, _ := r.OffsetCommit(context.Background(), group.RequestContext{}, commitOf("g", 0, 5, 3))
			answered <- reply
		}()
		synctest.Wait()
		r.Resigned(0, 0)
		if r.shards[0] == nil {
			t.Fatal("a resignation in the epoch of the election unloaded the shard")
		}
		r.Resigned(0, 1)
		if reply := <-answered; !errors.Is(commitError(reply), group.ErrNotCoordinator) {
			t.Fatalf("%+v", reply)
		}
		if _, err := r.OffsetFetch(t.Context(), fetchOf("g"), false); !errors.Is(err, group.ErrNotCoordinator) {
			t.Fatalf("after the resignation: %v", err)
		}
		p.release()
		r.Elected(0, 2, p)
		waitActive(t, r)
		fetched, err := r.OffsetFetch(t.Context(), fetchOf("g"), false)
		if err != nil || len(fetched.Topics) != 1 {
			t.Fatalf("after the election: %+v, %v", fetched, err)
		}
	})
}

// Groups are spread as Kafka spreads them: by Java's hash of the id.
func TestPartitionForIsJavasHash(t *testing.T) {
	t.Parallel()
	r := New(Options{Logger: slog.New(slog.DiscardHandler)})
	if _, ok := r.PartitionFor("g"); ok {
		t.Fatal("a partition was named before the topic exists")
	}
	r.SetPartitions(50)
	for id, hash := range map[string]int32{"": 0, "a": 97, "group": 98629247, "test-group": 627841412,
		"\U0001f600": 1772899,
		"dump-group": 499384986 /* the hash is negative */, "polygenelubricants": 0 /* the hash is -2^31 */} {
		if got, _ := r.PartitionFor(id); got != hash%50 {
			t.Errorf("%q: partition %d, want %d", id, got, hash%50)
		}
	}
}

func TestRequestsFailWhileAShardLoads(t *testing.T) {
	// While a shard loads, its requests and ListGroups fail with ErrLoading instead of returning empty results.
	synctest.Test(t, func(t *testing.T) {
		p := newMemoryPartition()
		p.slow = make(chan struct{})
		r := newTestRuntime(p)
		defer r.Close()
		synctest.Wait()
		join := kmsg.NewPtrJoinGroupRequest()
		join.Group, join.SessionTimeoutMillis = "g", 6000
		sync, beat, leave := kmsg.NewPtrSyncGroupRequest(), kmsg.NewPtrHeartbeatRequest(),
			kmsg.NewPtrLeaveGroupRequest()
		sync.Group, beat.Group, leave.Group = "g", "g", "g"
		ctx := t.Context()
		for name, request := range map[string]func() error{
			"JoinGroup": func() error {
				_, err := r.JoinGroup(ctx, group.RequestContext{}, join, nil)
				return err
			},
			"SyncGroup":  func() error { _, err := r.SyncGroup(ctx, sync, nil); return err },
			"Heartbeat":  func() error { _, err := r.Heartbeat(ctx, beat); return err },
			"LeaveGroup": func() error { _, err := r.LeaveGroup(ctx, leave); return err },
			"OffsetCommit": func() error {
				_, err := r.OffsetCommit(ctx, group.RequestContext{}, commitOf("g", 0, 1, 1))
				return err
			},
			"OffsetFetch":         func() error { _, err := r.OffsetFetch(ctx, fetchOf("g"), false); return err },
			"OffsetFetch, stable": func() error { _, err := r.OffsetFetch(ctx, fetchOf("g"), true); return err },
			"DescribeGroups":      func() error { _, err := r.DescribeGroup(ctx, "g"); return err },
			"ListGroups":          func() error { _, _, err := r.ListGroups(ctx, nil, nil); return err },
			"DeleteGroups":        func() error { _, err := r.DeleteGroup(ctx, "g"); return err },
		} {
			if err := request(); !errors.Is(err, ErrLoading) {
				t.Errorf("%s: %v", name, err)
			}
		}
		close(p.slow)
		waitActive(t, r)
		if _, _, err := r.ListGroups(ctx, nil, nil); err != nil {
			t.Errorf("after the load: %v", err)
		}
		r.Close()
		if _, _, err := r.ListGroups(ctx, nil, nil); !errors.Is(err, group.ErrCoordinatorNotAvailable) {
			t.Errorf("after the end: %v", err)
		}
	})
}

func TestAFailedLoadIsRetriedInTheSameLeaderEpoch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newMemoryPartition()
		p.unreadable = errors.New("too many open files")
		r := newTestRuntime(p)
		defer r.Close()
		<-time.After(time.Hour)
		if _, err := r.OffsetFetch(t.Context(), fetchOf("g"), false); !errors.Is(err, ErrLoading) {
			t.Errorf("while the log is unreadable: %v", err)
		}
		p.mu.Lock()
		p.unreadable = nil
		p.mu.Unlock()
		<-time.After(maxLoadPause + time.Second)
		if _, err := r.OffsetFetch(t.Context(), fetchOf("g"), false); err != nil {
			t.Errorf("afterwards: %v", err)
		}
	})
}

func TestACorruptRecordMakesItsShardUnavailable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newMemoryPartition()
		b := record.NewBuilder(record.BuilderOptions{})
		if err := b.Append(0, []byte{0, 1, 0}, []byte{0}, nil); err != nil { // a truncated offset commit
			t.Fatal(err)
		}
		p.appendLocked(b.Bytes(), 0)
		r := newTestRuntime(p)
		defer r.Close()
		synctest.Wait()
		if _, err := r.OffsetFetch(t.Context(), fetchOf("g"), false); !errors.Is(err, group.ErrNotCoordinator) {
			t.Error(err)
		}
	})
}

// A splittable write spans batches; an atomic write above the batch limit is rejected without side effects.
func TestWritesLargerThanABatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newMemoryPartition()
		p.limit = 700
		r := newTestRuntime(p)
		defer r.Close()
		waitActive(t, r)
		big := commitOf("g", 0, 1, 1)
		for i := range int32(200) {
			part := kmsg.NewOffsetCommitRequestTopicPartition()
			part.Partition, part.Offset = i, 1
			big.Topics[0].Partitions = append(big.Topics[0].Partitions, part)
		}
		reply, err := r.OffsetCommit(t.Context(), group.RequestContext{}, big)
		if err != nil || !errors.Is(commitError(reply), group.ErrUnknownServer) || p.count() != 0 {
			t.Fatalf("%v, %+v, %d batches", err, commitError(reply), p.count())
		}
		if fetched, err := r.OffsetFetch(t.Context(), fetchOf("g"), true); err != nil || len(fetched.Topics) != 0 {
			t.Errorf("the rejected commit is visible: %+v, %v", fetched, err)
		}
		for i := range int32(60) {
			if reply, err := r.OffsetCommit(t.Context(), group.RequestContext{}, commitOf("g", i, 1, 1)); err != nil ||
				commitError(reply) != nil {
				t.Fatal(err, commitError(reply))
			}
		}
		before := p.count()
		r.TopicsDeleted(t.Context(), []group.DeletedTopic{{Topic: "t"}})
		synctest.Wait()
		if made := p.count() - before; made < 2 {
			t.Errorf("60 tombstones went into %d batches of %d bytes", made, p.limit)
		}
		if fetched, err := r.OffsetFetch(t.Context(), fetchOf("g"), true); err != nil || len(fetched.Topics) != 0 {
			t.Errorf("after the deletion: %+v, %v", fetched, err)
		}
	})
}

// A new coordinator serves no request until the high watermark covers its loaded records, so committed offsets never go
// backwards.
func TestANewCoordinatorNeverReadsBehindTheOld(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newMemoryPartition()
		r := newTestRuntime(p)
		synctest.Wait()
		if reply, err := r.OffsetCommit(t.Context(), group.RequestContext{}, commitOf("g", 0, 5, 3)); err != nil || commitError(reply) != nil {
			t.Fatalf("%+v, %v", reply, err)
		}
		if reply, err := r.OffsetCommit(t.Context(), group.RequestContext{}, commitOf("g", 0, 6, 3)); err != nil || commitError(reply) != nil {
			t.Fatalf("%+v, %v", reply, err)
		}
		r.Close()
		// The next leader was a follower: it has the second commit, and learns the high watermark one fetch later.
		p.mu.Lock()
		p.held, p.hw = true, p.hw-1
		p.mu.Unlock()
		r = newTestRuntime(p)
		defer r.Close()
		synctest.Wait()
		if reply, err := r.OffsetFetch(t.Context(), fetchOf("g"), false); !errors.Is(err, ErrLoading) &&
			(err != nil || !errors.Is(reply.Err, ErrLoading)) {
			t.Errorf("before its high watermark is known: %+v, %v", reply, err)
		}
		p.release()
		synctest.Wait()
		if reply, err := r.OffsetFetch(t.Context(), fetchOf("g"), false); err != nil || reply.Err != nil ||
			reply.Topics[0].Partitions[0].Offset != 6 {
			t.Errorf("afterwards: %+v, %v", reply, err)
		}
	})
}

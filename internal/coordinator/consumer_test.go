package coordinator

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/coordinator/group"
)

func consumerJoin(member string) *kmsg.ConsumerGroupHeartbeatRequest {
	return &kmsg.ConsumerGroupHeartbeatRequest{
		Version: 1, Group: "g", MemberID: member, RebalanceTimeoutMillis: 60000,
		SubscribedTopicNames: []string{"t"}, Topics: []kmsg.ConsumerGroupHeartbeatRequestTopic{},
	}
}

// Background jobs have bounded concurrency, time out, and do not delay unloading.
func TestJobsAreBoundedAndTimeOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestRuntime(newMemoryPartition())
		defer r.Close()
		synctest.Wait()
		var started atomic.Int32
		for range 10 {
			r.shards[0].runInBackground(func(ctx context.Context) any {
				started.Add(1)
				<-ctx.Done()
				return &group.RegexResult{}
			})
		}
		<-time.After(jobTimeout * 3 / 2)
		if n := started.Load(); n != 2*maxConcurrentJobs {
			t.Errorf("%d jobs have started", n)
		}
		before := time.Now()
		if r.Resigned(0, 1); time.Since(before) > 0 {
			t.Errorf("the shard took %v to leave", time.Since(before))
		}
	})
}

// A stopping coordinator returns COORDINATOR_NOT_AVAILABLE before validating the request.
func TestNotAvailableComesBeforeInvalid(t *testing.T) {
	r := newTestRuntime(newMemoryPartition())
	r.Close()
	if _, err := r.ConsumerGroupHeartbeat(t.Context(), group.RequestContext{}, consumerJoin("")); !errors.Is(err,
		group.ErrCoordinatorNotAvailable) {
		t.Errorf("heartbeat: %v", err)
	}
	if _, err := r.JoinGroup(t.Context(), group.RequestContext{}, kmsg.NewPtrJoinGroupRequest(), nil); !errors.Is(err,
		group.ErrCoordinatorNotAvailable) {
		t.Errorf("join: %v", err)
	}
}

// A target assignment that is larger than a batch is written in several.
func TestTargetLargerThanABatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const members = 100
		p := newMemoryPartition()
		p.limit = 2000
		r := newTestRuntime(p)
		defer r.Close()
		r.image.Store(imageOf(t, make([]int32, members)...))
		synctest.Wait()
		for i := range members {
			if i == members-1 {
				<-time.After(time.Second) // after the assignment interval, all members are assigned together
			}
			if reply, err := r.ConsumerGroupHeartbeat(t.Context(), group.RequestContext{},
				consumerJoin(fmt.Sprint("m", i))); err != nil || reply.Err != nil {
				t.Fatalf("member %d: %+v, %v", i, reply, err)
			}
		}
		if d, err := r.DescribeConsumerGroup(t.Context(), "g"); err != nil || d.TargetEpoch != d.Epoch {
			t.Errorf("group epoch %d, target epoch %d, %v", d.Epoch, d.TargetEpoch, err)
		}
		if a := r.Activity(); a.Loads != 1 || a.Batches != int64(p.count()) || a.Records != p.end ||
			a.FailedBatches != 0 {
			t.Errorf("%+v for %d records in %d batches", a, p.end, p.count())
		}
	})
}

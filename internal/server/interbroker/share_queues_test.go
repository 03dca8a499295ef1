package interbroker

import (
	"slices"
	"testing"
	"testing/synctest"

	"github.com/stelelog/stele/internal/coordinator/share"
)

func TestSlowShareRequestsDoNotDelayOtherGroupsOrPartitions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		release, sizes := make(chan struct{}), make(chan int, 100)
		queues := newShareQueues(func(_ shareRoute, calls []*shareCall) {
			if calls[0].req.Key.Group == "slow" {
				<-release
			}
			sizes <- len(calls)
		})
		add := func(partition int32, group string) {
			req := share.Request{Key: share.Key{Group: group}}
			queues.add(shareRoute{1, partition}, &shareCall{ctx: t.Context(), req: req})
			synctest.Wait()
		}
		add(0, "slow")
		add(0, "other")
		for range shareSenders + 9 {
			add(0, "slow")
		}
		if add(1, "other"); len(sizes) != 2 {
			t.Errorf("%d of 2 requests of the other group were served", len(sizes))
		}
		close(release)
		queues.close()
		close(sizes)
		var got []int
		for n := range sizes {
			got = append(got, n)
		}
		if slices.Max(got) != 10 {
			t.Errorf("request sizes %v, want the 10 waiting calls combined", got)
		}
	})
}

func TestRepeatedSharePartitionsAreSentOnce(t *testing.T) {
	t.Parallel()
	reqs := []share.Request{{StartOffset: 1}, {Key: share.Key{Partition: 1}, StartOffset: 2}, {StartOffset: 3}}
	replies := oncePerKey(reqs, func(distinct []share.Request) (replies []share.Reply) {
		for _, req := range distinct {
			replies = append(replies, share.Reply{State: share.State{StartOffset: req.StartOffset}})
		}
		return replies
	})
	if replies[0].StartOffset != 3 || replies[1].StartOffset != 2 || replies[2].StartOffset != 3 {
		t.Error(replies)
	}
}

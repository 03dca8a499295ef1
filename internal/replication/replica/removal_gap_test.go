package replica

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/storage/log"
)

// leaderWithLateEpoch is a leader that takes every offset below next for the follower's last epoch, and has epoch 3 from there.
type leaderWithLateEpoch struct {
	*historyLeader
	next      int64
	responded atomic.Bool
}

func (l *leaderWithLateEpoch) Fetch(ctx context.Context, queries []FollowQuery, endWait <-chan struct{}) ([]Followed, error) {
	if len(queries) == 0 || l.responded.Swap(true) {
		return l.historyLeader.Fetch(ctx, queries, endWait)
	}
	return []Followed{{TopicID: queries[0].TopicID, HighWatermark: 18, Records: chain([2]int64{l.next, 3})}}, nil
}

func TestAReturningFollowerTruncatesUncommittedRecordsWhereItsLeaderHasAGap(t *testing.T) {
	// The follower has offsets 0 to 5, of which 3 to 5 are uncommitted. next is the leader's next batch.
	for next, wantEnd := range map[int64]int64{8: 3, 6: 16} {
		synctest.Test(t, func(t *testing.T) {
			n, history, with := movingNode(t)
			leader := &leaderWithLateEpoch{historyLeader: history, next: next}
			c := n.partition("t").log().Config()
			c.Cleanup = log.CleanupCompact
			n.configureLog(c)
			n.partition("t").log().SetHighWatermark(3)
			n.must(n.m.Close(t.Context(), -1))
			n.start(with, func(o *Options) { o.Leader = func(int32) Leader { return leader } })
			follow := metadata.NewPartitionChange(topicID("t"), 0)
			follow.Replicas, follow.ISR, follow.Leader = []int32{2, 1}, []int32{2}, 2
			follow.Directories = make([]kafka.UUID, 2)
			n.replay(follow)
			synctest.Wait()
			if end, lost := n.partition("t").Positions().End, n.firstLostOffset(); end != wantEnd || lost != -1 {
				t.Errorf("with the leader's next batch at %d, the log ends at %d and the first lost offset is %d, want %d and none",
					next, end, lost, wantEnd)
			}
		})
	}
}

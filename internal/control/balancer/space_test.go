package balancer

import (
	"slices"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// restoringCluster has just started to copy four of eight partitions from the dead broker 1 to broker 3.
func restoringCluster(t *testing.T) *cluster {
	k := newCluster(t, 3, settled, "balancer.broker.gone.ms=1000")
	k.assign("t", 2*gib, slices.Repeat([][]int32{{2, 1}}, 8)...)
	k.otherFiles[3] = 50 * gib
	k.setUp(1, false)
	k.holdCopies = true
	k.run(3 * time.Second)
	k.want("running moves", k.status().Running, "4")
	return k
}

func TestAnUnaskedMoveDoesNotStartOnceGrowthHasUsedUpTheHeadroom(t *testing.T) {
	t.Parallel()
	k := restoringCluster(t)
	k.sizes["t"] = 7 * gib
	k.holdCopies = false
	k.run(time.Minute)
	k.want("moves to a disk that the first four have filled to 78%", k.started, "4")
}

func TestAnUnaskedMoveIsCancelledIfItsTargetFillsUp(t *testing.T) {
	t.Parallel()
	k := restoringCluster(t)
	k.otherFiles[3] = 85 * gib
	k.run(10 * time.Second)
	k.want("running moves", k.status().Running, "0")
}

func TestTheRecordsOfADeletedTopicDoNotPreventARemoval(t *testing.T) {
	t.Parallel()
	k := newCluster(t, 4, settled)
	k.create("live", 24, 3, 87*gib/36)
	k.create("old", 24, 3, 87*gib/36)
	k.report()
	check := func() error { return k.balancer.CheckDrain(k.c.Committed(), []int32{4}) }
	k.want("whether the removal is rejected at 87%", check() != nil, "true")
	k.apply(k.c.DeleteTopics(k.at(), &kmsg.DeleteTopicsRequest{TopicNames: []string{"old"}}))
	k.want("the obstacle right after the deletion", check(), "<nil>")
	k.discarded = 87 * gib / 2
	k.run(time.Minute)
	k.want("the obstacle after the next reports", check(), "<nil>")
	k.want("blocked moves", k.status().Blocked, "[]")
	k.setMode("draining", 4)
	k.run(time.Minute)
	k.want("replicas and leaders", k.holdings(), "[24/8 24/8 24/8 0/0]")
}

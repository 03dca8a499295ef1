package replica

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/storage/leaderepoch"
	"github.com/stelelog/stele/internal/storage/log"
)

// historyLeader answers OffsetForLeaderEpoch from a list of leader epochs, unless it is down.
type historyLeader struct {
	fixedLeader
	epochs leaderepoch.Cache
	down   atomic.Bool
}

func (l *historyLeader) EndOffset(_ context.Context, _ FollowQuery, epoch int32) (partitionstate.OffsetAndEpoch, error) {
	if l.down.Load() {
		return partitionstate.OffsetAndEpoch{}, partitionstate.ErrLeaderFailed
	}
	epoch, end := l.epochs.EndOffsetFor(epoch, 100)
	return partitionstate.OffsetAndEpoch{Offset: end, Epoch: epoch}, nil
}

// movingNode returns a broker with offsets 0 to 2 of t-0 in leader epoch 0, and 3 to 5 in epoch 2. The leader that it will
// ask has the given epochs.
func movingNode(t *testing.T, epochs ...leaderepoch.Entry) (*node, *historyLeader, func(*Options)) {
	cache, err := leaderepoch.New(epochs...)
	if err != nil {
		t.Fatal(err)
	}
	leader := &historyLeader{epochs: cache}
	with := func(o *Options) {
		o.Leader = func(int32) Leader { return leader }
		o.Grace = func(*metadata.Image) log.Grace { return log.Grace{Ms: time.Hour.Milliseconds()} }
	}
	n := newNode(t, with)
	n.create("t", 1)
	n.mustProduce("t", 3)
	n.elect("t", -1)
	n.elect("t", 1)
	n.mustProduce("t", 3)
	return n, leader, with
}

// moveTo makes the broker the only replica of t-0, and its leader.
func (n *node) moveTo(broker int32) {
	move := metadata.NewPartitionChange(topicID("t"), 0)
	move.Replicas, move.ISR, move.Leader = []int32{broker}, []int32{broker}, broker
	move.Directories = make([]kafka.UUID, 1)
	n.replay(move)
	synctest.Wait()
}

func (n *node) wantLogOnDisk(want bool) {
	n.t.Helper()
	if _, err := n.fs.Stat("/data/t-0"); (err == nil) != want {
		n.t.Errorf("the directory of t-0 exists: %t, want %t", err == nil, want)
	}
}

// firstLostOffset returns the lowest offset that is kept as a loss, or -1.
func (n *node) firstLostOffset() int64 {
	for _, kept := range n.m.Discarded() {
		if !kept.Requested {
			return kept.From
		}
	}
	return -1
}

func TestAMovedReplicaReportsExactlyTheCommittedRecordsThatItsLeaderLacks(t *testing.T) {
	type epochs = []leaderepoch.Entry
	for name, c := range map[string]struct {
		leader   epochs
		wantLost int64
	}{
		"same history":             {epochs{{Epoch: 0}, {Epoch: 2, StartOffset: 3}, {Epoch: 3, StartOffset: 6}}, -1},
		"deleted by retention":     {epochs{{Epoch: 3, StartOffset: 50}}, -1},
		"without the last epoch":   {epochs{{Epoch: 0}, {Epoch: 3, StartOffset: 3}}, 3},
		"longer in an older epoch": {epochs{{Epoch: 0}, {Epoch: 3, StartOffset: 9}}, 3},
		"empty when elected":       {epochs{{Epoch: 3}}, 0},
	} {
		for state, isDown := range map[string]bool{"running": false, "down": true} {
			t.Run(name+", "+state, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					n, _, with := movingNode(t, c.leader...)
					if isDown {
						n.must(n.m.Close(t.Context(), -1))
					}
					n.moveTo(2)
					if isDown {
						n.start(with)
						synctest.Wait()
					}
					n.wantLogOnDisk(false)
					if got := n.firstLostOffset(); got != c.wantLost {
						t.Errorf("the first offset that is kept as lost is %d, want %d", got, c.wantLost)
					}
					if isDown && len(n.m.Discarded()) == 0 {
						t.Error("nothing is kept, want the log for the grace period")
					}
				})
			})
		}
	}
}

func TestAMovedReplicaKeepsItsLogWithoutServingItUntilTheLeaderResponds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, leader, _ := movingNode(t, leaderepoch.Entry{Epoch: 3})
		leader.down.Store(true)
		n.moveTo(2)
		settle(time.Minute)
		n.wantLogOnDisk(true)
		_, err := n.m.Partition("t", 0)
		if _, ok := errors.AsType[*partitionstate.NotLeaderOrFollowerError](err); !ok {
			t.Errorf("a request fails with %v, want NOT_LEADER_OR_FOLLOWER", err)
		}
		leader.down.Store(false)
		settle(time.Minute)
		n.wantLogOnDisk(false)
		n.wantLogged(1, "records that were acknowledged are lost")
	})
}

// countedLeader counts the connections to a leader that are open, and all that were opened.
type countedLeader struct {
	Leader
	open, opened atomic.Int32
}

func (l *countedLeader) connect(int32) Leader {
	l.open.Add(1)
	l.opened.Add(1)
	return l
}

func (l *countedLeader) Close() { l.open.Add(-1) }

func TestTheComparisonsOfASeriesOfMovesShareOneConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		epochs, err := leaderepoch.New(leaderepoch.Entry{Epoch: 0})
		if err != nil {
			t.Fatal(err)
		}
		leader := &countedLeader{Leader: &historyLeader{epochs: epochs}}
		n := newNode(t, func(o *Options) { o.Leader = leader.connect })
		for range 20 {
			n.create("t", 1)
			n.mustProduce("t", 3)
			n.moveTo(2)
			n.wantLogOnDisk(false)
			n.deleteTopic("t")
			settle(time.Second)
		}
		if opened := leader.opened.Load(); opened != 1 {
			t.Errorf("20 moves have opened %d connections, want 1", opened)
		}
		settle(movedLogLinger)
		if open := leader.open.Load(); open != 0 {
			t.Errorf("%d connections are open %v after the last move, want none", open, movedLogLinger)
		}
	})
}

func TestAReplicaThatIsMovedBackBeforeTheComparisonGetsItsLogAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, leader, _ := movingNode(t, leaderepoch.Entry{Epoch: 3})
		leader.down.Store(true)
		n.moveTo(2)
		n.moveTo(1)
		leader.down.Store(false)
		settle(time.Minute)
		if end := n.partition("t").Positions().End; end != 6 {
			t.Errorf("the log end offset is %d, want 6", end)
		}
	})
}

func TestARecreatedTopicDoesNotGetTheLogOfAMovedReplica(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, leader, _ := movingNode(t, leaderepoch.Entry{Epoch: 3})
		leader.down.Store(true)
		n.moveTo(2)
		n.replay(&metadata.RemoveTopicRecord{TopicID: topicID("t")})
		n.createWithID("t", kafka.UUID{9}, 1)
		if end := n.partition("t").Positions().End; end != 0 {
			t.Errorf("the log end offset is %d, want 0", end)
		}
	})
}

// configureLog changes the settings of the log of t, and announces that in the metadata.
func (n *node) configureLog(c log.Config) {
	n.configs = map[string]TopicConfig{"t": {MinISR: 1, Log: c}}
	n.replay(&metadata.ConfigRecord{ResourceType: 2, ResourceName: "t", Name: "retention.ms", Value: new("-1")})
}

func TestAMovedLogFollowsTheSettingsOfItsTopic(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, leader, _ := movingNode(t, leaderepoch.Entry{Epoch: 3})
		l := n.partition("t").log()
		leader.down.Store(true)
		n.moveTo(2)
		c := l.Config()
		c.RetentionMs = -1
		n.configureLog(c)
		if got := l.Config().RetentionMs; got != -1 {
			t.Errorf("retention.ms is %d, want -1; the log would delete records if it were moved back", got)
		}
	})
}

func TestAMovedLogIsReportedOnlyWhileALeaderHasNotAnsweredForMinutes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, leader, _ := movingNode(t, leaderepoch.Entry{Epoch: 3})
		wantAfter := func(wait time.Duration, when string, want int) {
			t.Helper()
			settle(wait)
			if got := n.m.StuckMoves(); len(got) != want {
				t.Errorf("%s: the stuck moves are %v, want %d", when, got, want)
			}
		}
		leader.down.Store(true)
		n.moveTo(2)
		wantAfter(4*time.Minute, "at first", 0)
		wantAfter(2*time.Minute, "later", 1)
		n.wantLogged(1, "cannot be compared with the leader's")
		n.elect("t", -1)
		wantAfter(10*time.Minute, "without a leader", 0)
		n.elect("t", 2)
		wantAfter(4*time.Minute, "soon after an election", 0)
		wantAfter(2*time.Minute, "long after an election", 1)
		leader.down.Store(false)
		wantAfter(time.Minute, "after the response", 0)
	})
}

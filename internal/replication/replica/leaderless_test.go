package replica

import (
	"context"
	"slices"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/control/election"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/storage/log"
)

// loseLeader leaves partition 0 without a leader, as after a crash of these replicas.
func (n *node) loseLeader(topic string, lastKnown ...int32) {
	c := metadata.NewPartitionChange(topicID(topic), 0)
	c.Leader, c.ISR, c.LastKnownELR = metadata.NoLeader, []int32{}, lastKnown
	n.replay(c)
}

func (n *node) expectReport(leaderEpoch int32, want candidate.Log) {
	n.t.Helper()
	want.Broker = 1
	if got := n.m.LeaderlessLogs(); len(got) != 1 || got[0].LeaderEpoch != leaderEpoch || got[0].Log != want {
		n.t.Errorf("reports %+v, want %+v in leader epoch %d", got, want, leaderEpoch)
	}
}

func TestLeaderlessReplicaReportsItsLastRecord(t *testing.T) {
	t.Parallel()
	notified := 0
	n := newNode(t, func(o *Options) { o.OnLeaderless = func() { notified++ } })
	n.create("t", 1, 1)
	n.mustProduce("t", 3)
	n.elect("t", 1) // an epoch without records
	if got := n.m.LeaderlessLogs(); len(got) > 0 || notified > 0 {
		t.Errorf("with a leader: %+v, %d notifications", got, notified)
	}
	n.loseLeader("t", 1)
	n.expectReport(2, candidate.Log{LastEpoch: 0, EndOffset: 3, HighWatermark: 3})
	n.replay(&metadata.RemoveTopicRecord{TopicID: topicID("t")})
	if got := n.m.LeaderlessLogs(); len(got) > 0 || notified != 1 {
		t.Errorf("after the deletion: %+v, %d notifications", got, notified)
	}
}

func TestMissingLogIsUnreadableIfADirectoryHasFailed(t *testing.T) {
	t.Parallel()
	n := newNode(t, func(o *Options) { o.Directories = map[kafka.UUID]string{{1, 1}: "/data"} })
	n.replay(&metadata.TopicRecord{Name: "t", TopicID: topicID("t")}, &metadata.PartitionRecord{
		TopicID: topicID("t"), Replicas: []int32{1}, Leader: metadata.NoLeader, LeaderEpoch: 4, PartitionEpoch: 4,
		LastKnownELR: []int32{1}, Directories: []kafka.UUID{{2, 2}},
	})
	n.expectReport(4, candidate.Log{State: candidate.NoLog, LastEpoch: -1})
	n.m.DirectoryOffline("/data", syscall.EIO)
	n.expectReport(4, candidate.Log{State: candidate.Unreadable, LastEpoch: -1})
}

// The checkpoint can be ahead of the log after a power loss, because only the checkpoint is synced.
func TestReportShowsRecordsLostBelowTheCheckpointedHighWatermark(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.create("t", 1, 1)
	n.mustProduce("t", 3)
	n.loseLeader("t", 1)
	if err := n.m.Close(context.Background(), -1); err != nil {
		t.Fatal(err)
	}
	if err := vfs.WriteFileAtomic(n.fs, "/data/"+log.HighWatermarkCheckpoint, []byte("0\n1\nt 0 8\n")); err != nil {
		t.Fatal(err)
	}
	n.start()
	n.replay()
	n.expectReport(1, candidate.Log{EndOffset: 3, HighWatermark: 8})
	n.setISR("t", 1)
	n.elect("t", 1)
	n.loseLeader("t", 1)
	n.expectReport(3, candidate.Log{EndOffset: 3, HighWatermark: 3})
}

func TestLastingWaitIsLoggedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t)
		n.create("t", 1, 1, 2)
		n.loseLeader("t", 1, 2)
		view := slices.Repeat(n.m.LeaderlessLogs(), 2)
		view[0].Required, view[1].Log = true, candidate.Log{Broker: 2, Required: true, State: candidate.NotReported}
		for _, want := range []int{0, 0, 1, 1} {
			n.m.SetCandidates(view)
			if got := strings.Count(n.logs.String(), "waiting for broker 2"); got != want {
				t.Fatalf("logged %d times, want %d:\n%s", got, want, n.logs)
			}
			settle(announceAfter / 2)
		}
	})
}

// The recovery state of an unclean election lasts until the ISR expands, and must not taint later elections.
func TestUncleanElectionIsCountedOnce(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.create("t", 1, 2, 1)
	n.setISR("t", 2)
	c := metadata.NewPartitionChange(topicID("t"), 0)
	c.Leader, c.ISR, c.LeaderRecoveryState = 1, []int32{1}, metadata.Recovering
	n.replay(c)
	n.elect("t", metadata.NoLeader)
	n.elect("t", 1)
	if got := n.events.Counts().UncleanElections; got != 1 {
		t.Errorf("%d unclean elections", got)
	}
}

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
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/storage/log"
)

// loseLeader leaves partition 0 without a leader, as after a crash of these replicas.
func (n *node) loseLeader(topic string, lastKnown ...int32) {
	c := metadata.NewPartitionChange(topicID(topic), 0)
	c.Leader, c.ISR, c.LastKnownELR = metadata.NoLeader, []int32{}, lastKnown
	n.replay(c)
}

func (n *node) expectReport(leaderEpoch int32, want election.Log) {
	n.t.Helper()
	want.Broker = 1
	if want.State == election.HasLog {
		want.Gap = extension.MinGap
	}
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
	n.expectReport(2, election.Log{LastEpoch: 0, EndOffset: 3, HighWatermark: 3})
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
	n.expectReport(4, election.Log{State: election.NoLog, LastEpoch: -1})
	n.m.DirectoryOffline("/data", syscall.EIO)
	n.expectReport(4, election.Log{State: election.Unreadable, LastEpoch: -1})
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
	n.expectReport(1, election.Log{EndOffset: 3, HighWatermark: 8})
	n.setISR("t", 1)
	n.elect("t", 1)
	n.loseLeader("t", 1)
	const gapEnd = 8 + extension.MinGap
	n.expectReport(3, election.Log{
		LastEpoch: 2, EndOffset: gapEnd, HighWatermark: gapEnd, Earlier: election.EarlierEpochs{{Epoch: 0, EndOffset: 3}},
	})
}

func TestLastingWaitIsLoggedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t)
		n.create("t", 1, 1, 2)
		n.loseLeader("t", 1, 2)
		view := slices.Repeat(n.m.LeaderlessLogs(), 2)
		view[0].Required, view[1].Log = true, election.Log{Broker: 2, Required: true, State: election.NotReported}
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
	if got := n.counters.Counts().UncleanElections; got != 1 {
		t.Errorf("%d unclean elections, want 1", got)
	}
}

func TestReplicasAreReportedInOrderAndOnceForEachLeaderEpoch(t *testing.T) {
	t.Parallel()
	notified := 0
	n := newNode(t, func(o *Options) { o.OnLeaderless = func() { notified++ } })
	const partitions = 12
	n.create("t", partitions)
	n.electAll(partitions, metadata.NoLeader)
	n.setISR("t", 1)
	if notified != 1 {
		t.Errorf("%d notifications in one leader epoch, want 1", notified)
	}
	n.elect("t", 1)
	var got []int32
	for _, report := range n.m.LeaderlessLogs() {
		got = append(got, report.Partition.Partition)
	}
	if want := []int32{1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11}; !slices.Equal(got, want) {
		t.Errorf("the partitions %v are reported, want %v", got, want)
	}
}

func TestReportOfAnEmptyLogHasNoLastEpoch(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.create("t", 1)
	n.mustProduce("t", 3)
	n.deleteTo(3)
	n.loseLeader("t", 1)
	n.expectReport(1, election.Log{LastEpoch: -1, EndOffset: 3, HighWatermark: 3})
}

func TestReportHasOnlyTheLatestEarlierEpochs(t *testing.T) {
	t.Parallel()
	got := earlierEpochs(epochsOf(t, 0, 0, 1, 1, 2, 2, 3, 3, 4, 4, 5, 5).Entries(), 5)
	want := election.EarlierEpochs{
		{Epoch: 4, EndOffset: 5}, {Epoch: 3, EndOffset: 4}, {Epoch: 2, EndOffset: 3}, {Epoch: 1, EndOffset: 2},
	}
	if got != want {
		t.Errorf("the earlier epochs are %+v, want %+v", got, want)
	}
}

// sendView gives the node the controller's view of t-0 twice, so that it has lasted. It waits for broker 3.
func (n *node) sendView(leaderEpoch int32, logs ...election.Log) {
	var view []election.Report
	for _, l := range append(logs, election.Log{Broker: 3, Required: true, State: election.NotReported}) {
		view = append(view, election.Report{
			Partition: kafka.TopicIDPartition{TopicID: topicID("t")}, LeaderEpoch: leaderEpoch, Log: l,
		})
	}
	n.m.SetCandidates(view)
	settle(announceAfter)
	n.m.SetCandidates(view)
}

func TestWaitIsRecordedByTheFirstActiveReplicaThatHasReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t)
		n.register(1, 2)
		n.create("t", 1, 2, 4, 1, 3)
		n.loseLeader("t", 3)
		self, recorded := election.Log{Broker: 1}, []string{"replica-awaited t-0!"}
		for i, c := range []struct {
			logs []election.Log
			want []string
		}{
			{[]election.Log{self, {Broker: 2}}, recorded},
			{[]election.Log{{Broker: 2}, self}, nil},
			{[]election.Log{{Broker: 2, State: election.Unreadable}, self}, nil},
			{[]election.Log{{Broker: 2, State: election.NotReported}, self}, recorded},
			{[]election.Log{{Broker: 4}, self}, recorded}, // broker 4 is down
			{nil, recorded},
		} {
			n.takeEvents()
			n.sendView(1, c.logs...)
			n.wantEvents(c.want...)
			n.wantLogged(i+1, "reason=replica-awaited")
		}
	})
}

func TestOnlyAViewOfTheCurrentLeaderEpochExplainsAPartition(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t)
		n.register(1)
		n.create("t", 1, 1, 3)
		n.sendView(0) // the partition has a leader
		n.loseLeader("t", 3)
		n.sendView(0)
		if got := n.m.RecoveryStatus("t"); len(got) != 0 {
			t.Errorf("the status is %+v after an old view, want none", got)
		}
		n.sendView(1, election.Log{Broker: 1})
		if got := n.m.RecoveryStatus("t")[0].WaitingFor; !slices.Equal(got, []int32{3}) {
			t.Errorf("the partition waits for the brokers %v, want 3", got)
		}
	})
}

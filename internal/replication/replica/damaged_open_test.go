package replica

import (
	"context"
	"errors"
	"os"
	"slices"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/control/election"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/storage/log"
)

// fixedLeader has the offsets [start, end) and sends no records. Every lookup fails with err, unless that is nil.
type fixedLeader struct {
	start, end int64
	err        error
}

func (fixedLeader) Close() {}

func (fixedLeader) Fetch(ctx context.Context, _ []FollowQuery, _ <-chan struct{}) ([]Followed, error) {
	<-ctx.Done()
	return nil, ctx.Err()
}

func (l fixedLeader) Offset(_ context.Context, _ FollowQuery, timestamp int64) (partitionstate.OffsetAndEpoch, error) {
	if timestamp == partitionstate.LatestTimestamp {
		return partitionstate.OffsetAndEpoch{Offset: l.end}, l.err
	}
	return partitionstate.OffsetAndEpoch{Offset: l.start}, l.err
}

func (l fixedLeader) EndOffset(context.Context, FollowQuery, int32) (partitionstate.OffsetAndEpoch, error) {
	return partitionstate.OffsetAndEpoch{Offset: l.end}, l.err
}

func TestDamagedLogIsGivenUpOnlyIfAnotherBrokerShowsThatItLeads(t *testing.T) {
	tp := kafka.TopicPartition{Topic: "t"}
	for name, c := range map[string]struct {
		leader      int32
		response    error
		triedAgo    time.Duration // zero: never
		replaceable bool
	}{
		"the leader responds":         {leader: 2, replaceable: true},
		"the leader does not respond": {leader: 2, response: errors.New("connection refused")},
		"this broker is the leader":   {leader: 1},
		"there is no leader":          {leader: metadata.NoLeader},
		"tried just now":              {leader: 2, triedAgo: time.Second},
		"tried long ago":              {leader: 2, triedAgo: 2 * replaceInterval, replaceable: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := newNode(t, func(o *Options) {
					o.Leader = func(int32) Leader { return fixedLeader{err: c.response} }
				})
				n.create("t", 1, 2, 1)
				n.elect("t", c.leader)
				n.m.replicas.setOpenError(tp, &log.DamagedFlushedError{From: 3, To: 7})
				want := []DamagedRange{{Topic: "t", From: 3, To: 7, Unrepaired: c.leader != 2}}
				if got := n.m.damageOfUnopened(); !slices.Equal(got, want) {
					t.Errorf("the damage is %+v, want %+v", got, want)
				}
				tried := map[replaceAttempt]time.Time{}
				if c.triedAgo > 0 {
					a, _ := assignmentOf(n.img, tp)
					tried[replaceAttempt{partition: tp, leaderEpoch: a.state.LeaderEpoch}] = time.Now().Add(-c.triedAgo)
				}
				n.m.findLeadersOfDamaged(t.Context(), tried)
				if got := n.m.replicas.openError(tp) == errReplaceable; got != c.replaceable {
					t.Errorf("the log may be truncated: %t, want %t", got, c.replaceable)
				}
			})
		})
	}
}

func TestClosedDamagedLogStillReportsItsEnd(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.create("t", 1, 2)
	a, _ := assignmentOf(n.img, kafka.TopicPartition{Topic: "t"})
	n.m.replicas.setOpenError(a.name(), &log.DamagedFlushedError{LastEpoch: 4, EndOffset: 90})
	want := election.Log{Broker: 1, State: election.Unreadable, LastEpoch: 4, EndOffset: 90}
	if got := n.m.describeLog(a); got != want {
		t.Errorf("the report is %+v, want %+v", got, want)
	}
}

func TestLogIsKeptAtStartOnlyIfTheMetadataAssignsItHere(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.create("here", 1, 1, 2)
	n.create("alone", 1)
	n.create("elsewhere", 1, 2)
	for _, c := range []struct {
		topic     string
		partition int32
		id        kafka.UUID
		reason    string // why the log is not kept
		expected  kafka.UUID
	}{
		{topic: "here", id: topicID("here")},
		{topic: "alone", id: topicID("alone")},
		{topic: "here", id: topicID("older"), reason: "no such topic"},
		{topic: "gone", id: topicID("gone"), reason: "no such topic"},
		{topic: "here", partition: 1, id: topicID("here"), reason: "no such partition"},
		{topic: "elsewhere", id: topicID("elsewhere"), reason: "not a replica"},
		{topic: "here", reason: "no topic id", expected: topicID("here")},
		{topic: "elsewhere", reason: "no topic id"},
	} {
		got := n.m.classifyLog(n.img, kafka.TopicPartition{Topic: c.topic, Partition: c.partition}, c.id)
		keep := c.reason == ""
		if got.Keep != keep || got.Reason != c.reason || got.TopicID != c.expected {
			t.Errorf("the verdict is %+v, want %+v", got, c)
		}
		if got.LastCopy != keep || got.Required != keep || got.OnlyReplica != (c.topic == "alone") {
			t.Errorf("%s: the verdict is %+v, want a kept log to be protected as the last copy", c.topic, got)
		}
	}
}

// restartWithDamage restarts broker 1 as a follower of broker 2, after a crash and with damage in the flushed offsets 3
// to 5.
func restartWithDamage(t *testing.T, with ...func(*Options)) *node {
	t.Helper()
	n := newNode(t)
	n.create("t", 1, 1, 2)
	for range 2 {
		n.produceAcks("t", 1, recent(3))
	}
	n.elect("t", 2)
	n.reopen(func() {
		n.damageLastBatch()
		n.must(n.fs.Remove("/data/" + log.CleanShutdownName))
		segment, err := n.fs.OpenFile("/data/t-0/00000000000000000000.log", os.O_RDWR, 0)
		n.must(err)
		n.must(errors.Join(segment.Truncate(int64(len(recent(3))+10)), segment.Close()))
		n.takeEvents()
	}, with...)
	if _, err := n.m.Partition("t", 0); !log.IsDamagedFlushed(err) {
		t.Fatalf("the partition gives %v, want a *log.DamagedFlushedError", err)
	}
	return n
}

func TestDamagedLogIsTruncatedOnceItsLeaderHasResponded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := restartWithDamage(t, func(o *Options) { o.Leader = func(int32) Leader { return fixedLeader{} } })
		settle(3 * time.Second)
		n.wantOffsets(n.partition("t").log(), 0, 3)
	})
}

func TestDamagedLogIsKeptIfItsLeaderIsGoneBeforeTheTruncation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := restartWithDamage(t)
		n.elect("t", metadata.NoLeader)
		n.m.replicas.setOpenError(kafka.TopicPartition{Topic: "t"}, errReplaceable)
		n.m.retryUnopened()
		if _, err := n.m.Partition("t", 0); !log.IsDamagedFlushed(err) {
			t.Errorf("the partition gives %v, want a *log.DamagedFlushedError", err)
		}
	})
}

// lateLeader responds to EndOffset only once responds is closed, like a broker that was paused.
type lateLeader struct {
	fixedLeader
	responds chan struct{}
}

func (l lateLeader) EndOffset(ctx context.Context, q FollowQuery, epoch int32) (partitionstate.OffsetAndEpoch, error) {
	select {
	case <-l.responds:
		return l.fixedLeader.EndOffset(ctx, q, epoch)
	case <-ctx.Done():
		return partitionstate.OffsetAndEpoch{}, ctx.Err()
	}
}

func TestDamagedLogIsTruncatedSoonAfterItsLeaderReturnsInANewEpoch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leader := lateLeader{responds: make(chan struct{})}
		n := restartWithDamage(t, func(o *Options) { o.Leader = func(int32) Leader { return leader } })
		settle(3 * time.Second)
		n.elect("t", metadata.NoLeader)
		close(leader.responds) // the response is from the leader epoch that has just ended
		settle(3 * time.Second)
		if _, err := n.m.Partition("t", 0); !log.IsDamagedFlushed(err) {
			t.Fatalf("without a leader the partition gives %v, want a *log.DamagedFlushedError", err)
		}

		n.elect("t", 2)
		settle(3 * time.Second)
		n.wantOffsets(n.partition("t").log(), 0, 3)
	})
}

func TestDamagedLogIsListedAndNotScannedAgainOnceItIsLost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := restartWithDamage(t)
		n.wantEvents("segment-damaged t-0!")
		n.wantLogged(2, "failed to open replica") // by Load and by Apply
		n.assignTo(kafka.DirLost, "t")
		n.wantLogged(2, "failed to open replica")
		settle(scrubPoll)
		want := []DamagedRange{{Topic: "t", From: 3, To: 6}}
		if got := n.m.Damaged(); !slices.Equal(got, want) || n.m.ScrubStats().Damaged != 1 {
			t.Errorf("the damage is %+v and counts %d times, want %+v once", got, n.m.ScrubStats().Damaged, want)
		}
	})
}

func TestOnlyDamageOfExistingPartitionsIsListed(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.create("t", 1)
	n.m.replicas.setOpenError(kafka.TopicPartition{Topic: "t"}, errOffline)
	n.m.replicas.setOpenError(kafka.TopicPartition{Topic: "deleted"}, &log.DamagedFlushedError{})
	if got := n.m.damageOfUnopened(); got != nil {
		t.Errorf("the damage is %+v, want none", got)
	}
}

// askedLeader records the leader epochs with which it is asked, and counts its connections.
type askedLeader struct {
	fixedLeader
	epochs []int32
	open   int
}

func (l *askedLeader) Close() { l.open-- }

func (l *askedLeader) EndOffset(_ context.Context, q FollowQuery, _ int32) (partitionstate.OffsetAndEpoch, error) {
	l.epochs = append(l.epochs, q.CurrentLeaderEpoch)
	return partitionstate.OffsetAndEpoch{}, l.err
}

func TestLeaderOfDamagedLogsIsAskedSparingly(t *testing.T) {
	for name, c := range map[string]struct {
		err  error
		want []int32 // the leader epochs in the requests of two rounds
	}{
		"a failing leader once in each round":       {errOffline, []int32{1, 1}},
		"a responding leader once for each replica": {nil, []int32{1, 1, 1}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := newNode(t)
				n.create("t", 3, 2, 3)
				n.electAll(3, 2)
				leader := &askedLeader{fixedLeader: fixedLeader{err: c.err}}
				n.m.o.Leader = func(int32) Leader { leader.open++; return leader }
				tried := map[replaceAttempt]time.Time{}
				for range 2 {
					for p := range int32(3) {
						tp := kafka.TopicPartition{Topic: "t", Partition: p}
						n.m.replicas.setOpenError(tp, &log.DamagedFlushedError{})
					}
					n.m.findLeadersOfDamaged(t.Context(), tried)
				}
				if !slices.Equal(leader.epochs, c.want) || leader.open != 0 {
					t.Errorf("the requests have the epochs %v and leave %d connections, want %v and none",
						leader.epochs, leader.open, c.want)
				}
			})
		})
	}
}

// restartBehindCheckpoint restarts a leaderless replica whose log ends at 3, below its checkpointed high watermark.
func (n *node) restartBehindCheckpoint(replicas []int32, with ...func(*Options)) {
	n.t.Helper()
	n.createIn(dataDir, "t", replicas...)
	n.produceAcks("t", 1, recent(3))
	n.elect("t", metadata.NoLeader)
	n.reopen(func() {
		n.must(vfs.WriteFileAtomic(n.fs, "/data/"+log.HighWatermarkCheckpoint, []byte("0\n1\nt 0 8\n")))
	}, with...)
}

func TestOnlyReplicaReportsItsLostRecordsOnceWhenItFirstLeads(t *testing.T) {
	t.Parallel()
	const report = "the committed records at offsets 3 to 7 are gone"
	for want, replicas := range [][]int32{{1, 2}, {1}} {
		n := newNode(t)
		n.restartBehindCheckpoint(replicas)
		n.wantLogged(0, report)
		for range 2 {
			n.elect("t", 1)
			n.wantLogged(want, report)
		}
	}
}

func TestReplicaDoesNotLeadIfItCannotRecordItsLostRecords(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, fault := newNodeWithFaults(t, nil)
		n.restartBehindCheckpoint([]int32{1}, func(o *Options) {
			o.Grace = func(*metadata.Image) log.Grace { return log.Grace{Ms: 1000} }
		})
		fault.Add(vfs.Rule{Kind: vfs.OpMkdir, Err: syscall.EIO})
		n.elect("t", 1)
		n.wantLogged(1, "failed to record lost offsets")
		n.wantLogged(0, "failed to become leader")
		n.wantOffline(1)
	})
}

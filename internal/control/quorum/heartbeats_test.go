package quorum

import (
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/raft/v3/raftpb"
)

// blockEventLoop keeps the event loop of h busy for d, like a slow fsync.
func blockEventLoop(t *testing.T, h *Host, d time.Duration) {
	t.Helper()
	mustSucceed(t, h.post(func() error {
		<-time.After(d)
		return nil
	}))
}

func TestLeaderKeepsItsEpochThroughASlowSync(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tc := newTestCluster(t, Config{ElectionTimeout: time.Second})
		defer tc.close()
		_, leader := tc.leader()
		epoch := leader.Status().LeaderEpoch
		for range 10 { // the followers' timeouts are random
			<-time.After(10 * time.Second)
			blockEventLoop(t, leader, 1600*time.Millisecond)
			<-time.After(2 * time.Second)
		}
		_, leader = tc.leader()
		expectEqual(t, "epoch after ten syncs of 1.6 s", leader.Status().LeaderEpoch, epoch)
	})
}

func TestLeaderWhoseEverySyncIsSlowIsReplaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tc := newTestCluster(t, Config{ElectionTimeout: time.Second})
		defer tc.close()
		id, leader := tc.leader()
		follower := tc.network.hosts[id%3+1]
		epoch := follower.Status().LeaderEpoch
		<-time.After(time.Second)
		for range 10 {
			blockEventLoop(t, leader, 2*time.Second)
		}
		if follower.Status().LeaderEpoch <= epoch {
			t.Error("the leader has kept its epoch through syncs of 2 s without a break, want an election")
		}
	})
}

func TestLeaderWithAStalledDiskLosesItsFollowersWithinThreeElectionTimeouts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tc := newTestCluster(t, Config{ElectionTimeout: time.Second})
		defer tc.close()
		id, leader := tc.leader()
		<-time.After(time.Second)
		blockEventLoop(t, leader, time.Minute)
		<-time.After(3*time.Second + leader.core.tickInterval())
		for follower, h := range tc.network.hosts {
			if follower != id && h.Status().LeaderID == id {
				t.Errorf("voter %d still follows the stalled leader, want an election", follower)
			}
		}
	})
}

// countingTransport counts the messages that are sent.
type countingTransport struct{ messages int }

func (c *countingTransport) Send(_ Voter, messages []*pb.Message) { c.messages += len(messages) }

func TestOnlyALeaderRepeatsAHeartbeatAndOnlyWhileTheNextIsLate(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		kind    pb.MessageType
		age     time.Duration
		leading bool
		want    int
	}{
		"on time":           {pb.MsgHeartbeat, 299 * time.Millisecond, true, 0},
		"late":              {pb.MsgHeartbeat, 300 * time.Millisecond, true, 1},
		"almost stuck":      {pb.MsgHeartbeat, time.Second, true, 1},
		"stuck":             {pb.MsgHeartbeat, time.Second + 1, true, 0},
		"stepped down":      {pb.MsgHeartbeat, 500 * time.Millisecond, false, 0},
		"another kind sent": {pb.MsgApp, 500 * time.Millisecond, true, 0},
	} {
		sent, transport := time.Unix(1_700_000_000, 0), &countingTransport{}
		core := &Core{
			o: Options{
				Now: func() time.Time { return sent.Add(c.age) }, Config: Config{ElectionTimeout: time.Second},
				Transport: transport,
			},
			board:      newStatusBoard(Status{Leading: c.leading}),
			heartbeats: newHeartbeatRepeater(time.Second / ticksPerElection),
		}
		message := &pb.Message{Type: c.kind.Enum(), To: new(raftIDOf(testVoter(2)))}
		core.heartbeats.note([]*pb.Message{message}, testVoters(1, 2), sent)
		core.repeatLateHeartbeats()
		core.repeatLateHeartbeats() // too soon after the first
		expectEqual(t, name+": repeated messages", transport.messages, c.want)
	}
}

func TestMessagesAreSentWhileTheEventLoopIsBlocked(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v := scriptedLeader(t)
		l, h := linkOf(v)
		blockEventLoop(t, h.Host, time.Second)
		l.host = nil // a handover would wait for the event loop
		l.send(1)
		l.send(2)
		expectList(t, "messages after one tick", l.after(v.tickInterval()).indexes, 1, 2)
	})
}

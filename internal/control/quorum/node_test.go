package quorum

import (
	"errors"
	"fmt"
	"testing"

	pb "go.etcd.io/raft/v3/raftpb"

	"github.com/stelelog/stele/internal/base/kafka"
)

func TestOnlyRaftsOwnPanicsBecomeErrors(t *testing.T) {
	t.Parallel()
	var none []int
	for name, c := range map[string]struct {
		f    func() error
		want string
	}{
		"error":         {func() error { panic(errPulled) }, errPulled.Error()},
		"other value":   {func() error { panic("bug") }, "panicked"},
		"runtime error": {func() error { return fmt.Errorf("%d", none[len(none)]) }, "panicked"},
	} {
		err := func() (err error) {
			defer func() {
				if recover() != nil {
					err = errors.New("panicked")
				}
			}()
			return guard(c.f)
		}()
		expectErrorText(t, name, err, c.want)
	}
}

func TestMembershipDecidesWhetherANodeVotesAndIsAlone(t *testing.T) {
	t.Parallel()
	type ids = []uint64
	for name, c := range map[string]struct {
		membership    *pb.ConfState
		alone, voting bool
	}{
		"sole voter":          {&pb.ConfState{Voters: ids{1}}, true, true},
		"one of two":          {&pb.ConfState{Voters: ids{1, 2}}, false, true},
		"another sole voter":  {&pb.ConfState{Voters: ids{2}}, false, false},
		"with a learner":      {&pb.ConfState{Voters: ids{1}, Learners: ids{2}}, false, true},
		"another one leaves":  {&pb.ConfState{Voters: ids{1}, VotersOutgoing: ids{1, 2}}, false, true},
		"still being added":   {&pb.ConfState{Voters: ids{1, 2}, VotersOutgoing: ids{2}}, false, false},
		"still being removed": {&pb.ConfState{Voters: ids{2}, VotersOutgoing: ids{1, 2}}, false, false},
	} {
		n := &node{id: 1, membership: c.membership}
		expectEqual(t, name+": alone", n.alone(), c.alone)
		expectEqual(t, name+": voting", n.voting(), c.voting)
	}
}

func TestRecordsAreProposedOnlyAtThePlaceTheyWereComputedFor(t *testing.T) {
	t.Parallel()
	data := recordsEntry(t, 0, 0, topicConfig("a", "1")).GetData()
	leader, follower := scriptedLeader(t).node, scriptedFollower(t).node
	expectErrorText(t, "other term", leader.propose(2, 3, data, 0), "for term 2 after index 3, the log is at term 1")
	expectErrorText(t, "other index", leader.propose(1, 3, data, 1), "after index 3, the log is at term 1, index 4")
	expectErrorText(t, "follower", follower.propose(0, 1, data, 0), "records were computed for term 0")
	expectErrorIs(t, "same term and index", leader.propose(1, 3, data, 0), nil)
}

func TestEntriesThatDoNotMatchTheLogAreNotApplied(t *testing.T) {
	t.Parallel()
	garbled := emptyEntry(2, 1)
	garbled.Data = []byte("text")
	for want, e := range map[string]*pb.Entry{
		"raft committed index 3 after 1":                emptyEntry(3, 1),
		"raft entry 2":                                  garbled,
		"index 2 ends at offset 2, but at 1 in the log": recordsEntry(t, 2, 1, latestVersion, latestVersion),
	} {
		n := scriptedFollower(t).node
		mustSucceed(t, n.store.save(hardState(1, 3), []*pb.Entry{emptyEntry(2, 1), emptyEntry(3, 1)}))
		expectErrorText(t, "apply", n.apply([]*pb.Entry{e}, func(committed) error { return nil }), want)
	}
}

func TestUselessMessagesAreDroppedWithoutAnError(t *testing.T) {
	t.Parallel()
	v := scriptedFollower(t)
	garbled := emptyEntry(2, 5)
	garbled.Data = []byte("text")
	v.receive(2, appendRequest(5, logStart, 1, garbled))
	v.logs.expect(t, 1, "dropping invalid raft message")
	v.receive(4, appendResponse(5, 1))      // from a removed voter
	v.receive(2, raftMessage(pb.MsgHup, 5)) // never sent between voters

	two, three := raftIDOf(testVoter(2)), raftIDOf(testVoter(3))
	forged, misaddressed := raftMessage(pb.MsgHeartbeat, 5), raftMessage(pb.MsgHeartbeat, 5)
	forged.From, forged.To = &three, &v.node.id
	misaddressed.From, misaddressed.To = &two, &three
	mustSucceed(t, v.Receive(identityOf(testVoter(2)), []*pb.Message{forged, misaddressed}))
	v.advance(0)
	expectEqual(t, "epoch", v.Status().LeaderEpoch, 0)
}

func TestResponsesReachALeaderThatIsNotAKnownVoter(t *testing.T) {
	t.Parallel()
	v := scriptedFollower(t)
	responds := func(to int32) []int32 {
		v.receive(to, raftMessage(pb.MsgHeartbeat, v.node.term+1))
		return v.takeSent(pb.MsgHeartbeatResp)
	}
	expectList(t, "unknown address", responds(4))
	for id := range int32(maxExtraPeers) {
		v.AddPeer(testVoter(4 + id))
	}
	v.AddPeer(testVoter(2)) // a voter needs no room
	v.AddPeer(testVoter(5)) // nor does a known peer
	expectList(t, "full table", responds(4), 4)
	v.AddPeer(testVoter(100))
	expectList(t, "newest peer", responds(100), 100)
	expectList(t, "peer that has made room", responds(4))

	v.AddPeer(testVoter(4))
	v.receive(2, appendRequest(9, logStart, 2, addVoterEntry(t, 2, 9, 1, 2, 3, 4)))
	expectList(t, "peer that has become a voter", responds(4), 4)
}

// All voters derive raft IDs by themselves, and store them.
func TestRaftIDIsAFixedHashOfNodeAndDirectory(t *testing.T) {
	t.Parallel()
	expectEqual(t, "raft ID", RaftID(1, kafka.UUID{15: 2}), 0xd60ac3e54faaa963)
}

package quorum

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/raft/v3/raftpb"

	"github.com/stelelog/stele/internal/base/vfs"
)

// The leader stays the same, and so remembers that the follower has acknowledged the later entries.
func TestAFollowerThatIsPutBackFromASnapshotCatchesUp(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		tc := newTestCluster(t, Config{})
		defer tc.close()
		tc.change("a", "1")
		tc.agree()
		leader, _ := tc.leader()
		follower := leader%3 + 1
		snapshot := tc.disks[follower].CrashClone(vfs.LoseNothing, 0)
		for i := range 5 {
			tc.change("a", fmt.Sprint(i+2))
		}
		tc.agree()

		tc.kill(follower)
		tc.disks[follower] = snapshot
		tc.start(follower)
		tc.change("a", "7")
		tc.agree()
	})
}

// The snapshot ends with entries that were never committed, at indexes where the leader has other, committed ones.
func TestAVoterThatIsPutBackDoesNotCommitEntriesThatWereReplaced(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		tc := newTestCluster(t, Config{})
		defer tc.close()
		tc.change("a", "1")
		tc.agree()
		deposed, h := tc.leader()
		tc.network.setCut(deposed, true)
		for i := range 20 {
			go func() { _, _ = setConfig(t, h, "b", fmt.Sprint(i+100)) }()
			synctest.Wait()
		}
		snapshot := tc.disks[deposed].CrashClone(vfs.LoseNothing, 0)
		tc.leader(deposed)
		tc.network.setCut(deposed, false)
		tc.agree()

		tc.kill(deposed)
		tc.disks[deposed] = snapshot
		tc.start(deposed)
		tc.change("a", "2")
		tc.agree()
	})
}

// Two voters are put back, and their leader writes other entries at the same indexes and in the same term.
func TestAVoterWithOtherEntriesOfTheSameTermStops(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		tc := newTestCluster(t, Config{})
		defer tc.close()
		tc.change("a", "1")
		tc.agree()
		snapshots := map[int32]*vfs.Mem{}
		for id := int32(1); id <= 3; id++ {
			tc.kill(id)
			snapshots[id] = tc.disks[id].CrashClone(vfs.LoseNothing, 0)
		}
		tc.start(1)
		tc.start(2)
		tc.change("a", "2")
		tc.start(3)
		tc.agree()
		for id := int32(1); id <= 3; id++ {
			tc.kill(id)
		}

		tc.disks[1], tc.disks[2] = snapshots[1], snapshots[2]
		tc.start(1)
		tc.start(2)
		tc.change("a", "3")
		tc.start(3)
		<-time.After(time.Minute)
		tc.network.mu.Lock()
		third := tc.network.hosts[3]
		delete(tc.network.hosts, 3)
		tc.network.mu.Unlock()
		err := third.Close()
		if _, stopped := errors.AsType[*OtherHistoryError](err); !stopped {
			t.Errorf("voter 3 ended with %v, want an OtherHistoryError", err)
		}
	})
}

func TestHeartbeatCommitsOnlyEntriesOfItsOwnLeader(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		term, commit  uint64
		highWatermark int64
	}{
		"within the log":        {1, 2, 1},
		"at the log end":        {1, 3, 2},
		"beyond the log end":    {1, 9, 2},
		"log of an older epoch": {2, 3, -1},
	} {
		v := scriptedFollower(t)
		v.receive(2, appendRequest(1, logStart, 1, emptyEntry(2, 1), emptyEntry(3, 1)))
		heartbeat := raftMessage(pb.MsgHeartbeat, c.term)
		heartbeat.Commit = &c.commit
		v.receive(2, heartbeat)
		expectEqual(t, name+": high watermark", v.Status().HighWatermark, c.highWatermark)
	}
}

func TestOnlyRepeatedRejectionsOfAnAcknowledgedEntryStartANewEpoch(t *testing.T) {
	t.Parallel()
	const last = 3 // of a scriptedLeader
	rejections := func(n int, term, index uint64) (messages []*pb.Message) {
		for range n {
			messages = append(messages, appendRejection(term, index))
		}
		return messages
	}
	almost, enough := rejections(rejectionsOfRollback-1, 1, last), rejections(rejectionsOfRollback, 1, last)
	accepted, heartbeat := []*pb.Message{appendResponse(1, last)}, []*pb.Message{raftMessage(pb.MsgHeartbeatResp, 1)}
	for name, c := range map[string]struct {
		messages  []*pb.Message
		rollbacks int
	}{
		"one too few":            {almost, 0},
		"enough":                 {enough, 1},
		"a heartbeat in between": {slices.Concat(almost, heartbeat, almost[:1]), 1},
		"a success in between":   {slices.Concat(almost, accepted, almost[:1]), 0},
		"successes":              {slices.Repeat(accepted, rejectionsOfRollback), 0},
		"of another entry":       {rejections(rejectionsOfRollback, 1, last+1), 0},
		"of an earlier epoch":    {rejections(rejectionsOfRollback, 0, last), 0},
	} {
		v := startScripted(t, []int32{2, 1, 3})
		v.activate()
		end := v.Status().HighWatermark
		for _, m := range c.messages {
			v.Unreachable(testVoter(2)) // as after its restart; the leader then probes for its log end
			v.receive(2, m)
		}
		expectEqual(t, name+": new epoch", v.Status().LeaderEpoch > 1, c.rollbacks > 0)
		v.logs.expect(t, c.rollbacks, fmt.Sprintf("it had acknowledged the metadata log up to offset %d,", end))
		v.logs.expect(t, c.rollbacks, "broker=2")
	}
}

package quorum

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
	pb "go.etcd.io/raft/v3/raftpb"

	"github.com/stelelog/stele/internal/base/kafka"
)

type replicaState = kmsg.DescribeQuorumResponseTopicPartitionReplicaState

func describeRequest(partition int32) *kmsg.DescribeQuorumRequest {
	return &kmsg.DescribeQuorumRequest{Version: 2, Topics: []kmsg.DescribeQuorumRequestTopic{{
		Topic: kafka.MetadataTopic, Partitions: []kmsg.DescribeQuorumRequestTopicPartition{{Partition: partition}},
	}}}
}

// describePartition returns the response for the metadata log.
func (h *scriptedHost) describePartition(t *testing.T) kmsg.DescribeQuorumResponseTopicPartition {
	t.Helper()
	resp, err := h.DescribeQuorum(t.Context(), describeRequest(0))
	mustSucceed(t, err)
	synctest.Wait()
	return resp.Topics[0].Partitions[0]
}

// progressText shows a replica's progress, with times in milliseconds since scriptStart.
func progressText(r replicaState) string {
	relative := func(ms int64) string {
		if ms == -1 {
			return "never"
		}
		return fmt.Sprint(ms - scriptStart.UnixMilli())
	}
	return fmt.Sprintf("end %d, heard %s, caught up %s", r.LogEndOffset, relative(r.LastFetchTimestamp),
		relative(r.LastCaughtUpTimestamp))
}

func TestVoterIsCaughtUpAsOfTheLastResponseWhoseEntriesItHas(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v := scriptedLeader(t)
		h := v.host()
		end := v.Status().HighWatermark // after index 3
		expect := func(when string, offset int64, times string) {
			t.Helper()
			got := progressText(h.describePartition(t).CurrentVoters[2])
			expectEqual(t, when, got, fmt.Sprintf("end %d, %s", offset, times))
		}
		respond := func(m *pb.Message) {
			v.advance(time.Millisecond)
			v.receive(3, m)
		}
		expect("before any response", -1, "heard never, caught up never")
		respond(raftMessage(pb.MsgHeartbeatResp, 1))
		expect("after a heartbeat", -1, "heard 1, caught up never")
		respond(appendResponse(1, 2))
		expect("behind the log end of its last response", 1, "heard 2, caught up never")
		v.submit(topicConfig("a", "1"))
		respond(appendResponse(1, 3))
		expect("at the log end of its last response", end, "heard 3, caught up 2")
		respond(appendResponse(1, 4))
		expect("at the log end", end+1, "heard 4, caught up 4")
		respond(raftMessage(pb.MsgVoteResp, 1))
		expect("after a late vote", end+1, "heard 4, caught up 4")

		v.receive(2, raftMessage(pb.MsgHeartbeat, 2))
		v.elect()
		expect("in the next epoch", -1, "heard never, caught up never")
	})
}

func TestVoterThatRaftDoesNotTrackYetHasNoProgress(t *testing.T) {
	t.Parallel()
	voters := describeVoters(&Status{Voters: testVoters(1)}, nil)
	expectEqual(t, "progress", progressText(voters[0]), "end -1, heard never, caught up never")
}

func TestDescribeQuorumNamesThePartitionTheErrorAndTheListeners(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leader, follower := scriptedLeader(t).host(), scriptedFollower(t).host()
		for name, c := range map[string]struct {
			host      *scriptedHost
			partition int32
			code      int16
			message   string
			nodes     []string
		}{
			"leader": {
				leader, 0, 0, "", []string{"1 CONTROLLER c1:9001", "2 CONTROLLER c2:9002", "3 CONTROLLER c3:9003"},
			},
			"follower":        {follower, 0, codeNotLeaderOrFollower, ErrNotLeaderOrFollower.Error(), nil},
			"other partition": {leader, 4, codeUnknownTopicOrPartition, ErrUnknownTopicOrPartition.Error(), nil},
		} {
			resp, err := c.host.DescribeQuorum(t.Context(), describeRequest(c.partition))
			mustSucceed(t, err)
			p := resp.Topics[0].Partitions[0]
			expectEqual(t, name+": topic", resp.Topics[0].Topic, kafka.MetadataTopic)
			expectEqual(t, name+": partition", p.Partition, c.partition)
			expectEqual(t, name+": error code", p.ErrorCode, c.code)
			if p.ErrorMessage == nil || *p.ErrorMessage != c.message {
				t.Errorf("%s: expected the message %q, got %v", name, c.message, p.ErrorMessage)
			}
			var nodes []string
			for _, n := range resp.Nodes {
				l := n.Listeners[0]
				nodes = append(nodes, fmt.Sprintf("%d %s %s:%d", n.NodeID, l.Name, l.Host, l.Port))
			}
			expectList(t, name+": nodes", nodes, c.nodes...)
		}
		leader.stop()
		_, err := leader.DescribeQuorum(t.Context(), describeRequest(0))
		expectErrorIs(t, "stopped host", err, ErrClosed)
	})
}

// fetchAs returns the response to an observer's fetch in the current epoch.
func (v *scriptedVoter) fetchAs(id int32, offset int64) kmsg.FetchResponseTopicPartition {
	epoch := v.Status().LeaderEpoch
	req := fetchRequest(17, epoch, offset, epoch)
	req.ReplicaState.ID = id
	return v.Fetch(v.t.Context(), req, "CONTROLLER").Topics[0].Partitions[0]
}

func TestWaitObservedEndsWhenEachObserverHasAllCommittedRecords(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v := scriptedSoleVoter(t)
		h := v.host()
		end := v.Status().HighWatermark
		v.fetchAs(7, end)
		v.fetchAs(8, end-1)
		err := h.WaitObserved(within(t, time.Second), []int32{7, 8, 9})
		expectErrorIs(t, "with lagging observers", err, context.DeadlineExceeded)
		expectErrorText(t, "with lagging observers", err,
			fmt.Sprintf("nodes 8, 9 have not fetched the metadata up to offset %d:", end))
		v.fetchAs(8, end)
		expectErrorIs(t, "with all caught up", h.WaitObserved(within(t, time.Second), []int32{7, 8}), nil)
	})
}

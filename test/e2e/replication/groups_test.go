package replication

import (
	"fmt"
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/test/harness"
)

const offsetsTopic = "__consumer_offsets"

// coordinated starts three brokers with long failure timeouts, where broker 1 coordinates all groups. Group "kept" has
// committed offset 5 of t-0.
func coordinated(t *testing.T, set ...string) *cluster {
	c := newCluster(t, 3, "broker.session.timeout.ms=300000", "replica.lag.time.max.ms=300000")
	c.create(offsetsTopic, []int32{1, 2, 3}, set...)
	c.create("t", []int32{1, 2, 3})
	c.expectEventually(1, commitOf("kept", 5), "0")
	return c
}

func joinOf(group, member string) kmsg.Request {
	return &kmsg.JoinGroupRequest{Version: 3, Group: group, MemberID: member, SessionTimeoutMillis: 300_000,
		RebalanceTimeoutMillis: 300_000,
		ProtocolType:           "test", Protocols: []kmsg.JoinGroupRequestProtocol{{Name: "p"}}}
}

func syncOf(group, member string, generation int32) kmsg.Request {
	return &kmsg.SyncGroupRequest{Version: 3, Group: group, MemberID: member, Generation: generation,
		GroupAssignment: []kmsg.SyncGroupRequestGroupAssignment{{MemberID: member, MemberAssignment: []byte("share")}}}
}

func commitOf(group string, offset int64) kmsg.Request {
	return &kmsg.OffsetCommitRequest{Version: 8, Group: group, Generation: -1,
		Topics: []kmsg.OffsetCommitRequestTopic{
			{Topic: "t", Partitions: []kmsg.OffsetCommitRequestTopicPartition{{Offset: offset}}},
		}}
}

func offsetsOf(group string, stable bool) kmsg.Request {
	return &kmsg.OffsetFetchRequest{Version: 7, Group: group, RequireStable: stable}
}

func describeOf(group string) kmsg.Request {
	return &kmsg.DescribeGroupsRequest{Version: 5, Groups: []string{group}}
}

// brief formats a coordinator response's error code and the fields under test.
func brief(resp kmsg.Response) string {
	switch r := resp.(type) {
	case *kmsg.JoinGroupResponse:
		return fmt.Sprint(r.ErrorCode)
	case *kmsg.SyncGroupResponse:
		return fmt.Sprintf("%d [%s]", r.ErrorCode, r.MemberAssignment)
	case *kmsg.HeartbeatResponse:
		return fmt.Sprint(r.ErrorCode)
	case *kmsg.LeaveGroupResponse:
		return fmt.Sprint(r.ErrorCode)
	case *kmsg.OffsetCommitResponse:
		return fmt.Sprint(r.Topics[0].Partitions[0].ErrorCode)
	case *kmsg.OffsetFetchResponse:
		if len(r.Topics) == 0 {
			return fmt.Sprint(r.ErrorCode)
		}
		return fmt.Sprint(r.ErrorCode, " at ", r.Topics[0].Partitions[0].Offset)
	case *kmsg.OffsetDeleteResponse:
		return fmt.Sprint(r.ErrorCode)
	case *kmsg.DescribeGroupsResponse:
		return fmt.Sprintf("%d [%s] of %d", r.Groups[0].ErrorCode, r.Groups[0].State, len(r.Groups[0].Members))
	case *kmsg.ListGroupsResponse:
		return fmt.Sprint(r.ErrorCode, " with ", len(r.Groups))
	case *kmsg.DeleteGroupsResponse:
		return fmt.Sprint(r.Groups[0].ErrorCode)
	case *kmsg.ConsumerGroupHeartbeatResponse:
		return fmt.Sprint(r.ErrorCode)
	case *kmsg.ConsumerGroupDescribeResponse:
		return fmt.Sprint(r.Groups[0].ErrorCode)
	}
	return fmt.Sprint(resp)
}

// sendAsync sends a request on a new connection and returns a channel for its brief response.
func (c *cluster) sendAsync(broker int32, req kmsg.Request) <-chan string {
	c.t.Helper()
	conn, err := harness.Dial(c.brokers[broker].Addr, "probe", waitTimeout)
	if err != nil {
		c.t.Fatal(err)
	}
	response := make(chan string, 1)
	go func() {
		defer conn.Close()
		if resp, err := conn.Request(req); err != nil {
			response <- err.Error()
		} else {
			response <- brief(resp)
		}
	}()
	return response
}

func (c *cluster) expect(broker int32, req kmsg.Request, want string) {
	c.t.Helper()
	if got := <-c.sendAsync(broker, req); got != want {
		c.t.Errorf("%s: %s, want %s", kmsg.NameForKey(req.Key()), got, want)
	}
}

func (c *cluster) expectEventually(broker int32, req kmsg.Request, want string) {
	c.t.Helper()
	c.until(kmsg.NameForKey(req.Key())+" is answered "+want, func() (bool, string) {
		got := <-c.sendAsync(broker, req)
		return got == want, got
	})
}

// join joins a group at broker 1.
func (c *cluster) join(group, member string) *kmsg.JoinGroupResponse {
	c.t.Helper()
	resp := inVersion[*kmsg.JoinGroupResponse](c, 1, 3, joinOf(group, member))
	if resp.ErrorCode != 0 {
		c.t.Fatalf("joining %s: %d", group, resp.ErrorCode)
	}
	return resp
}

// commitWithout3 pauses broker 3, and has "kept" commit offset 6, which only brokers 1 and 2 get.
func (c *cluster) commitWithout3() <-chan string {
	c.t.Helper()
	c.brokers[3].Pause()
	before := c.brokers[1].logSize(offsetsTopic)
	response := c.sendAsync(1, commitOf("kept", 6))
	c.until("broker 2 has the commit", func() (bool, string) {
		return c.brokers[2].logSize(offsetsTopic) > before, "its log has not grown"
	})
	return response
}

// When the offsets partition's leader moves, a pending JoinGroup and SyncGroup get NOT_COORDINATOR. The new
// coordinator loads their groups as Stable in the old generation.
func TestCoordinatorMoveFailsWaitingJoinsAndSyncs(t *testing.T) {
	t.Parallel()
	c := coordinated(t)
	first, joins := map[string]string{}, map[string]<-chan string{}
	for _, group := range []string{"syncing", "joining"} {
		first[group] = c.join(group, "").MemberID
		c.expect(1, syncOf(group, first[group], 1), "0 [share]")
		joins[group] = c.sendAsync(1, joinOf(group, ""))
		c.expectEventually(1, describeOf(group), "0 [PreparingRebalance] of 2")
	}
	var second string
	for _, m := range c.join("syncing", first["syncing"]).Members {
		if m.MemberID != first["syncing"] {
			second = m.MemberID
		}
	}
	// A pending SyncGroup is observable only when it displaces the member's previous one.
	parked, other := c.sendAsync(1, syncOf("syncing", second, 2)), c.sendAsync(1, syncOf("syncing", second, 2))
	select {
	case <-parked:
		parked = other
	case <-other:
	}
	if err := c.reassign(offsetsTopic, 2, 1, 3); err != nil {
		t.Fatal(err)
	}
	if _, err := kadm.NewClient(c.client).ElectLeaders(t.Context(), kadm.ElectPreferredReplica,
		kadm.TopicsSet{offsetsTopic: {0: {}}}); err != nil {
		t.Fatal(err)
	}
	if joined, synced := <-joins["joining"], <-parked; joined != "16" || synced != "16 []" {
		t.Errorf("the parked join: %s, the parked sync: %s", joined, synced)
	}
	for group, member := range first {
		c.expectEventually(2, describeOf(group), "0 [Stable] of 1")
		c.expect(2, syncOf(group, member, 1), "0 [share]")
		c.expect(2, syncOf(group, member, 2), "22 []")
	}
}

// A loading coordinator (waiting for a follower) accepts Heartbeat and returns COORDINATOR_LOAD_IN_PROGRESS for
// all other requests.
func TestLoadingCoordinatorAcceptsOnlyHeartbeats(t *testing.T) {
	t.Parallel()
	c := coordinated(t)
	c.commitWithout3()
	c.brokers[1].Kill()
	c.expectEventually(2, offsetsOf("kept", false), "14")
	c.expect(2, offsetsOf("kept", true), "14")
	c.expect(2, joinOf("kept", ""), "14")
	c.expect(2, syncOf("kept", "m", 1), "14 []")
	c.expect(2, commitOf("kept", 7), "14")
	c.expect(2, describeOf("kept"), "14 [] of 0")
	c.expect(2, &kmsg.LeaveGroupRequest{Group: "kept", MemberID: "m"}, "14")
	c.expect(2, &kmsg.OffsetDeleteRequest{Group: "kept"}, "14")
	c.expect(2, &kmsg.DeleteGroupsRequest{Groups: []string{"kept"}}, "14")
	c.expect(2, &kmsg.ListGroupsRequest{}, "14 with 0")
	c.expect(2, &kmsg.ConsumerGroupHeartbeatRequest{
		Group: "kept", MemberID: "m", MemberEpoch: 1, RebalanceTimeoutMillis: -1,
	}, "14")
	c.expect(2, &kmsg.ConsumerGroupDescribeRequest{Groups: []string{"kept"}}, "14")
	beat := &kmsg.HeartbeatRequest{Group: "kept", MemberID: "m"}
	c.expect(2, beat, "0")
	c.brokers[3].Resume()
	c.expectEventually(2, offsetsOf("kept", false), "0 at 6")
	c.expect(2, beat, "25")
}

// If the offsets partition falls below min.insync.replicas during a commit, join, sync and commit get
// COORDINATOR_NOT_AVAILABLE and a stable OffsetFetch gets NOT_COORDINATOR. Rejected writes never become visible.
func TestGroupRequestsFailBelowMinISR(t *testing.T) {
	t.Parallel()
	c := coordinated(t, "min.insync.replicas=3")
	member := c.join("syncing", "").MemberID
	c.expectEventually(1, &kmsg.ListGroupsRequest{}, "0 with 2")
	underWay := c.commitWithout3()
	c.brokers[3].Kill()
	c.until("the leader knows that broker 3 is out of sync", func() (bool, string) {
		n := c.brokers[1].metric("stele_under_min_isr_partitions")
		return n == "1", n
	})
	c.expect(1, joinOf("new", ""), "15")
	c.expect(1, syncOf("syncing", member, 1), "15 []")
	c.expect(1, commitOf("kept", 7), "15")
	c.expect(1, offsetsOf("kept", true), "16")
	if got := <-underWay; got != "15" {
		t.Errorf("the commit that was under way: %s", got)
	}
	c.expect(1, offsetsOf("kept", false), "0 at 5")
	c.expect(1, &kmsg.ListGroupsRequest{}, "0 with 2")
	c.brokers[3].Run(t)
	c.expectEventually(1, offsetsOf("kept", true), "0 at 6")
	c.expect(1, &kmsg.ListGroupsRequest{}, "0 with 2")
}

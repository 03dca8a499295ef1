package authorization

import (
	"fmt"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/test/harness"
)

// streamsRows has the APIs of streams groups (KIP-1071).
func streamsRows() []row {
	return []row{
		api("", func(x *target) kmsg.Request {
			return joinStreams(x.group(), x.topic())
		}, onGroup(read), onTopic(describe)),
		api("", func(x *target) kmsg.Request {
			return &kmsg.StreamsGroupDescribeRequest{Groups: []string{x.group()}, IncludeAuthorizedOperations: true}
		}, onGroup(describe)),
		api("", func(x *target) kmsg.Request {
			return &kmsg.StreamsGroupTopologyDescriptionUpdateRequest{Group: x.group(), MemberID: "m"}
		}, onGroup(read)),
	}
}

// A member's internal topics are created only with its own CREATE permission, and a rejection by the controller is
// reported. A group is described only to clients that may describe its topics.
func TestStreamsGroupUsesTheMembersPermissions(t *testing.T) {
	t.Parallel()
	c := newTenants(t)
	c.allow("alice", onGroup(read), "g")
	c.allow("bob", onGroup(describe), "g")
	for _, topic := range []string{"open", "log", "invalid"} {
		c.allow("alice", onTopic(describe), topic)
	}
	admin[kmsg.Response](c.server, &kmsg.FindCoordinatorRequest{CoordinatorKeys: []string{"g"}})
	admin[kmsg.Response](c.server, commit(9, "g", "open", [16]byte{}))
	join := joinStreams("g", "open")
	join.Topology.Subtopologies[0].StateChangelogTopics = []kmsg.TopicInfo{
		{Topic: "log"}, {Topic: "invalid", ReplicationFactor: 9},
	}
	status := func(text string) func() bool {
		return func() bool {
			resp := c.expect("alice", "", join, nil).(*kmsg.StreamsGroupHeartbeatResponse)
			return strings.Contains(fmt.Sprint(resp.Status), text)
		}
	}
	harness.Until(t, "a denial", status("Unauthorized to CREATE on topics invalid, log."))
	c.allow("alice", onTopic(create), "log")
	c.allow("alice", onTopic(create), "invalid")
	harness.Until(t, "a rejection", status("missing: invalid; Creation failed: invalid (INVALID_REPLICATION_FACTOR"))
	c.expect("bob", "", &kmsg.StreamsGroupDescribeRequest{Groups: []string{"g"}}, kerr.TopicAuthorizationFailed)
}

func joinStreams(group, topic string) *kmsg.StreamsGroupHeartbeatRequest {
	none := []kmsg.TaskIDs{}
	return &kmsg.StreamsGroupHeartbeatRequest{
		Group: group, MemberID: "m", RebalanceTimeoutMillis: 60_000, ProcessID: new("p"),
		ActiveTasks: none, StandbyTasks: none, WarmupTasks: none,
		Topology: &kmsg.StreamsGroupHeartbeatRequestTopology{
			Subtopologies: []kmsg.StreamsGroupHeartbeatRequestTopologySubtopology{{SourceTopics: []string{topic}}},
		},
	}
}

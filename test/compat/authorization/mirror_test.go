package authorization

import (
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/wire"
	"github.com/stelelog/stele/test/harness"
)

// A link creates topics, commits offsets and adds ACLs, and a probe makes a broker connect to any address.
func TestMirrorLinksNeedPermissionsOnTheCluster(t *testing.T) {
	t.Parallel()
	c := newTenants(t)
	create := extension.MirrorChange{Link: "east", Action: extension.MirrorCreate,
		Definition: &extension.MirrorDefinition{
			MirrorSettings: extension.MirrorSettings{Bootstrap: []string{"127.0.0.1:1"}}, SourceClusterID: "source",
		}}
	links := func() string {
		resp := c.expect("alice", "", call.MirrorStatus.RawRequest("{}"), nil).(*kmsg.DescribeClusterResponse)
		return string(extension.TagCall.Get(&resp.UnknownTags))
	}
	c.allow("alice", onTopic(kmsg.ACLOperationAll), "*")
	c.allow("alice", grant{op: kmsg.ACLOperationAll, kind: kmsg.ACLResourceTypeGroup}, "*")
	c.expect("alice", "", call.ChangeMirror.Request(create), kerr.ClusterAuthorizationFailed)
	c.expect("alice", "", call.ProbeMirror.RawRequest(`{"link":"east"}`), kerr.ClusterAuthorizationFailed)
	c.expect("alice", "", call.MirrorStatus.RawRequest(`{"link":"east"}`), kerr.ClusterAuthorizationFailed)
	for _, spec := range []*call.Spec{call.ChangeHandover.Spec, call.Standstill.Spec, call.MoveTransactions.Spec} {
		c.expect("alice", "", spec.RawRequest("{}"), kerr.ClusterAuthorizationFailed)
	}
	c.expect("alice", "", call.SourcePoint.RawRequest("{}"), kerr.ClusterAuthorizationFailed)
	c.expect("bob", "", call.MirrorStatus.RawRequest(`{"topics":["secret"]}`), kerr.TopicAuthorizationFailed)
	c.expect("admin", "", call.ChangeMirror.Request(create), nil)
	if got := links(); strings.Contains(got, "east") {
		t.Errorf("got %s without DESCRIBE on the cluster, want no link", got)
	}

	c.allow("alice", grant{op: kmsg.ACLOperationAlter, kind: kmsg.ACLResourceTypeCluster}, "*")
	harness.Contains(t, links(), "east")
	c.expect("alice", "", call.ProbeMirror.RawRequest(`{"link":"east"}`), nil)
	c.expect("alice", "", call.ProbeMirror.RawRequest("["), kerr.InvalidRequest)
	c.expect("alice", "", call.ReportMirror.Request(extension.MirrorReport{}),
		kerr.ClusterAuthorizationFailed)
	c.expect("alice", "", call.CopyOffsets.Request(extension.CopyOffsets{Link: "east"}), kerr.ClusterAuthorizationFailed)
	c.expect("alice", "", call.GroupsOfLink.Request("east"), kerr.ClusterAuthorizationFailed)
	c.expect("alice", "", call.ChangeMirror.Request(extension.MirrorChange{
		Link: "east", Action: extension.MirrorDelete,
	}), nil)
	harness.Contains(t, c.events("admin"), "request of User:alice")
}

func TestARestorePointForALinkHasOnlyTheTopicsThatItMayRead(t *testing.T) {
	t.Parallel()
	c := newTenants(t)
	c.allow("alice", grant{op: kmsg.ACLOperationDescribe, kind: kmsg.ACLResourceTypeCluster}, "*")
	c.allow("alice", onTopic(kmsg.ACLOperationDescribe), "*")
	// A monitor could otherwise delay all writes twice a second.
	c.expect("alice", "", call.SourcePoint.Request(extension.SourcePointQuery{}), kerr.TopicAuthorizationFailed)
	harness.Contains(t, c.events("admin"), "User:alice")
	c.allow("alice", onTopic(kmsg.ACLOperationRead), "open")
	harness.Eventually(t, time.Minute, 100*time.Millisecond, func() error {
		resp, err := c.send(wire.ScopeBroker, "alice", "", call.SourcePoint.Request(extension.SourcePointQuery{}))
		if err != nil {
			return err
		}
		point, err := call.SourcePoint.Result(resp) // a hold can fail on a busy machine
		hasOnlyOpen := len(point.Topics) == 1 && point.Topics[0].Topic == "open" && len(point.Groups) == 0
		return harness.Expect(hasOnlyOpen, "the point is %+v (%v), want only the topic open", point, err)
	})
}

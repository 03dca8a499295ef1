package authorization

import (
	"log/slog"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/telemetry/events"
	"github.com/stelelog/stele/test/harness"
)

// A chosen topic ID gives access to that topic's remote records, and the request can also create credentials.
func TestRestoreNeedsAlterOnTheCluster(t *testing.T) {
	t.Parallel()
	c := newTenants(t)
	req := &kmsg.CreateTopicsRequest{Topics: []kmsg.CreateTopicsRequestTopic{newTopic("restored")}}
	extension.TagRestore.Set(&req.UnknownTags, []byte("{}"))
	create := grant{op: kmsg.ACLOperationCreate, kind: kmsg.ACLResourceTypeTopic}
	c.allow("alice", create, "*")
	c.expect("alice", "", req, kerr.ClusterAuthorizationFailed)
	c.allow("bob", grant{op: kmsg.ACLOperationAlter, kind: kmsg.ACLResourceTypeCluster}, "*")
	c.expect("bob", "", req, kerr.TopicAuthorizationFailed)
	c.allow("bob", create, "restored")
	c.expect("bob", "", req, nil)
}

func TestRecoveryStatusNeedsDescribe(t *testing.T) {
	t.Parallel()
	c := newTenants(t)
	c.allow("alice", grant{op: kmsg.ACLOperationDescribe, kind: kmsg.ACLResourceTypeTopic}, "open")
	for topic, want := range map[string]error{
		"open": nil, "secret": kerr.TopicAuthorizationFailed, "not a name": kerr.InvalidRequest,
	} {
		req := kmsg.NewPtrDescribeClusterRequest()
		extension.TagLeaderless.Set(&req.UnknownTags, []byte(topic))
		c.expect("alice", "", req, want)
	}
}

func TestTierStatusNeedsDescribe(t *testing.T) {
	t.Parallel()
	c := newTenants(t)
	status := func(topics string) kmsg.Request {
		req := kmsg.NewPtrDescribeClusterRequest()
		extension.TagTier.Set(&req.UnknownTags, []byte(topics))
		return req
	}
	c.allow("alice", grant{op: kmsg.ACLOperationDescribe, kind: kmsg.ACLResourceTypeTopic}, "open")
	c.expect("alice", "", status(`["open"]`), nil)
	c.expect("alice", "", status(`["open","secret"]`), kerr.TopicAuthorizationFailed)
	c.expect("alice", "", status(`[]`), kerr.ClusterAuthorizationFailed)
	c.allow("bob", grant{op: kmsg.ACLOperationDescribe, kind: kmsg.ACLResourceTypeCluster}, "*")
	c.expect("bob", "", status(`[]`), nil)
	c.expect("bob", "", status(`[`), kerr.InvalidRequest)
}

func TestEventsWithErrorsOfTheStoreNeedDescribeOnTheCluster(t *testing.T) {
	t.Parallel()
	c := newTenants(t)
	c.allow("alice", onTopic(read), "*")
	for _, reason := range []events.Reason{events.RemoteStoreFailed, events.RemoteObjectDamaged} {
		c.node.Ledger().Record(slog.New(slog.DiscardHandler), events.Entry{
			Topic: "open", Reason: reason, Cause: "s3://private-bucket", Info: events.TierInfo{},
		})
	}
	if strings.Contains(c.events("alice"), "private-bucket") {
		t.Error("the events reveal the store")
	}
	harness.Contains(t, c.events("admin"), "private-bucket")
}

func TestEventsWithFilePathsNeedDescribeOnTheCluster(t *testing.T) {
	t.Parallel()
	c := newTenants(t)
	c.allow("alice", onTopic(read), "*")
	for _, reason := range []events.Reason{
		events.SegmentDamaged, events.SegmentRepaired, events.SegmentUnrepaired, events.LogLost, events.LogUncleanable,
		events.AppendRolledBack,
	} {
		c.node.Ledger().Record(slog.New(slog.DiscardHandler), events.Entry{
			Topic: "open", Reason: reason, Cause: "/private-directory/open-0/0.log", Info: events.DiskInfo{},
		})
	}
	if strings.Contains(c.events("alice"), "private-directory") {
		t.Error("the events reveal the log directory")
	}
	harness.Contains(t, c.events("admin"), "private-directory")
}

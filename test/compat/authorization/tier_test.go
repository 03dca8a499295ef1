package authorization

import (
	"log/slog"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/protocol/wire"
	"github.com/stelelog/stele/internal/telemetry/events"
	"github.com/stelelog/stele/test/testutil"
)

// A chosen topic ID gives access to that topic's remote records, and the request can also create credentials.
func TestRestoreNeedsAlterOnTheCluster(t *testing.T) {
	t.Parallel()
	c := newTenants(t)
	req := &kmsg.CreateTopicsRequest{Topics: []kmsg.CreateTopicsRequestTopic{newTopic("restored")}}
	req.UnknownTags.Set(wire.TagRestore, []byte("{}"))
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
		req.UnknownTags.Set(wire.TagRecovery, []byte(topic))
		c.expect("alice", "", req, want)
	}
}

func TestTierStatusNeedsDescribe(t *testing.T) {
	t.Parallel()
	c := newTenants(t)
	status := func(topics string) kmsg.Request {
		req := kmsg.NewPtrDescribeClusterRequest()
		req.UnknownTags.Set(wire.TagTier, []byte(topics))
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
	for _, reason := range []ledger.Reason{ledger.RemoteStoreFailed, ledger.RemoteObjectDamaged} {
		ledger.Record(c.node.Ledger().Logger(slog.New(slog.DiscardHandler)), ledger.Entry{
			Topic: "open", Reason: reason, Cause: "s3://private-bucket", Info: ledger.TierInfo{},
		})
	}
	if strings.Contains(c.events("alice"), "private-bucket") {
		t.Error("the events reveal the store")
	}
	testutil.Contains(t, c.events("admin"), "private-bucket")
}

func TestEventsWithFilePathsNeedDescribeOnTheCluster(t *testing.T) {
	t.Parallel()
	c := newTenants(t)
	c.allow("alice", onTopic(read), "*")
	for _, reason := range []ledger.Reason{
		ledger.SegmentDamaged, ledger.SegmentRepaired, ledger.SegmentUnrepaired, ledger.LogLost, ledger.LogUncleanable,
		ledger.AppendRolledBack,
	} {
		ledger.Record(c.node.Ledger().Logger(slog.New(slog.DiscardHandler)), ledger.Entry{
			Topic: "open", Reason: reason, Cause: "/private-directory/open-0/0.log", Info: ledger.DiskInfo{},
		})
	}
	if strings.Contains(c.events("alice"), "private-directory") {
		t.Error("the events reveal the log directory")
	}
	testutil.Contains(t, c.events("admin"), "private-directory")
}

package authorization

import (
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/telemetry/events"
	"github.com/stelelog/stele/test/harness"
)

func restoreRequest(topic string, identity *extension.RestoredTopic) kmsg.Request {
	return call.RestoreTopic.Request(extension.RestoreTopic{
		Name: topic, Partitions: 1, ReplicationFactor: 1, Identity: identity,
	})
}

// A chosen topic ID gives access to that topic's remote records.
func TestRestoreNeedsAlterOnTheCluster(t *testing.T) {
	t.Parallel()
	c := newTenants(t)
	req := restoreRequest("restored", nil)
	create := grant{op: kmsg.ACLOperationCreate, kind: kmsg.ACLResourceTypeTopic}
	c.allow("alice", create, "*")
	c.expect("alice", "", req, kerr.ClusterAuthorizationFailed)
	c.allow("bob", grant{op: kmsg.ACLOperationAlter, kind: kmsg.ACLResourceTypeCluster}, "*")
	c.expect("bob", "", req, kerr.TopicAuthorizationFailed)
	c.allow("bob", create, "restored")
	c.expect("bob", "", req, nil)
}

// Source gives access to the backup of any topic, FirstPartition adds partitions, and Finished lets a leader begin with a
// part of its records.
func TestEachStepOfADownloadNeedsAlterOnTheCluster(t *testing.T) {
	t.Parallel()
	c := newTenants(t)
	c.allow("alice", grant{op: kmsg.ACLOperationAll, kind: kmsg.ACLResourceTypeTopic}, "*")
	c.allow("bob", grant{op: kmsg.ACLOperationCreate, kind: kmsg.ACLResourceTypeTopic}, "copy")
	c.allow("bob", grant{op: kmsg.ACLOperationAlter, kind: kmsg.ACLResourceTypeCluster}, "*")
	first := extension.RestoredTopic{ID: kafka.UUID{7}, LeaderEpoch: 100_000, Source: kafka.UUID{8}}
	second := first
	second.FirstPartition = 1
	// state returns the topic's number of partitions, and whether it is being restored.
	state := func() string {
		img := c.node.Image()
		if topic, exists := img.Topic("copy"); exists {
			return fmt.Sprint(topic.NumPartitions(), img.RestoreSource("copy").Active())
		}
		return "absent"
	}
	for _, step := range []struct {
		req   kmsg.Request
		after string
	}{
		{restoreRequest("copy", &first), "1 true"},
		{restoreRequest("copy", &second), "2 true"},
		{call.Restore.Request(extension.Restore{Finished: []kafka.UUID{first.ID}}), "2 false"},
	} {
		c.expect("alice", "", step.req, kerr.ClusterAuthorizationFailed)
		c.expect("bob", "", step.req, nil)
		harness.Eventually(t, time.Minute, 10*time.Millisecond, func() error {
			return harness.Expect(state() == step.after, "the topic is %q, want %q", state(), step.after)
		})
	}
}

func TestRecoveryStatusNeedsDescribe(t *testing.T) {
	t.Parallel()
	c := newTenants(t)
	c.allow("alice", grant{op: kmsg.ACLOperationDescribe, kind: kmsg.ACLResourceTypeTopic}, "open")
	for topic, want := range map[string]error{
		"open": nil, "secret": kerr.TopicAuthorizationFailed, "not a name": kerr.InvalidRequest,
	} {
		req := call.Leaderless.Request(topic)
		c.expect("alice", "", req, want)
	}
}

func TestTierStatusNeedsDescribe(t *testing.T) {
	t.Parallel()
	c := newTenants(t)
	status := func(topics string) kmsg.Request {
		return call.TierStatus.RawRequest(topics)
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
		events.AppendRolledBack, events.PurgedEarly,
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

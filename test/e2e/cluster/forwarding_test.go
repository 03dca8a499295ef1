package cluster

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/node"
	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/inprocess"
)

// laggingNode is a combined node whose broker receives the metadata log late.
type laggingNode struct {
	*node.Node
	log harness.LockedBuffer
	// arrival returns a channel that is ready when a response to a metadata fetch may arrive.
	arrival atomic.Pointer[func() <-chan time.Time]
}

// laggingConn delays what the broker's metadata fetcher reads. It recognizes the fetcher by its client id.
type laggingConn struct {
	net.Conn
	node    *laggingNode
	fetcher atomic.Bool
}

func (c *laggingConn) Write(p []byte) (int, error) {
	if bytes.Contains(p, []byte("-observer")) {
		c.fetcher.Store(true)
	}
	return c.Conn.Write(p)
}

func (c *laggingConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if c.fetcher.Load() {
		<-(*c.node.arrival.Load())()
	}
	return n, err
}

func startLaggingNode(t *testing.T) *laggingNode {
	n := &laggingNode{}
	n.arrival.Store(new(func() <-chan time.Time { return time.After(30 * time.Millisecond) }))
	dial := func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := (&net.Dialer{}).DialContext(ctx, network, address)
		if err != nil {
			return nil, err
		}
		return &laggingConn{Conn: conn, node: n}, nil
	}
	n.Node = inprocess.Run(t, inprocess.Options{
		Dir: t.TempDir(), Logger: slog.New(slog.NewTextHandler(&n.log, nil)), Node: node.Options{Dial: dial},
		Settings: []string{
			"super.users=User:ANONYMOUS",
			"authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
		},
	})
	return n
}

// stall withholds the metadata log from the broker until the test ends.
func (n *laggingNode) stall(t *testing.T) {
	released := make(chan time.Time)
	n.arrival.Store(new(func() <-chan time.Time { return released }))
	t.Cleanup(func() { close(released) })
}

// partitions returns the number of partitions with a leader that the broker reports for a topic.
func (n *laggingNode) partitions(t *testing.T, topic string) (led int) {
	req := &kmsg.MetadataRequest{Topics: []kmsg.MetadataRequestTopic{{Topic: &topic}}}
	for _, p := range harness.Request[*kmsg.MetadataResponse](t, n, "PLAINTEXT", req).Topics[0].Partitions {
		if p.Leader >= 0 {
			led++
		}
	}
	return led
}

func topicCreation(topic string, timeout time.Duration) *kmsg.CreateTopicsRequest {
	return &kmsg.CreateTopicsRequest{
		TimeoutMillis: int32(timeout.Milliseconds()),
		Topics:        []kmsg.CreateTopicsRequestTopic{{Topic: topic, NumPartitions: 1, ReplicationFactor: 1}},
	}
}

// forwardedChanges returns the APIs that a broker forwards to change the cluster: those that brokers and controllers
// both serve, except the ones that only read.
func (n *laggingNode) forwardedChanges(t *testing.T) (keys []kmsg.Key) {
	served := func(listener string) (keys []kmsg.Key) {
		req := &kmsg.ApiVersionsRequest{ClientSoftwareName: "test", ClientSoftwareVersion: "1"}
		for _, api := range harness.Request[*kmsg.ApiVersionsResponse](t, n, listener, harness.AtMost(req, 3)).ApiKeys {
			keys = append(keys, kmsg.Key(api.ApiKey))
		}
		return keys
	}
	atController := served("CONTROLLER")
	return slices.DeleteFunc(served("PLAINTEXT"), func(key kmsg.Key) bool {
		onlyReads := slices.ContainsFunc([]string{"Describe", "List", "Fetch", "ApiVersions", "SASL"},
			func(prefix string) bool { return strings.HasPrefix(key.Name(), prefix) })
		return onlyReads || !slices.Contains(atController, key)
	})
}

// Whatever a forwarded request changes, the broker responds only when it has caught up with the controller. The test
// finds the APIs by itself, so it also covers those that are added later.
func TestABrokerCatchesUpBeforeItRespondsToAnyForwardedChange(t *testing.T) {
	t.Parallel()
	n := startLaggingNode(t)
	keys := n.forwardedChanges(t)
	if len(keys) < 19 {
		t.Fatalf("found only these forwarded APIs: %v", keys)
	}
	for _, key := range keys {
		harness.Request[kmsg.Response](t, n, "CONTROLLER", topicCreation(key.Name(), time.Minute))
		harness.Request[kmsg.Response](t, n, "PLAINTEXT", key.Request())
		if n.partitions(t, key.Name()) != 1 {
			t.Errorf("the broker responded to %s before it had applied what the controller had committed", key.Name())
		}
	}
}

func TestTheNextRequestFindsWhatAnAcknowledgedChangeHasDone(t *testing.T) {
	t.Parallel()
	n, ctx := startLaggingNode(t), t.Context()
	admin := kadm.NewClient(harness.Client(t, n))
	must := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	// expect compares what a read returns right after a change.
	expect := func(change, want string, read func() (any, error)) {
		t.Helper()
		if got, err := read(); err != nil || fmt.Sprint(got) != want {
			t.Errorf("right after %s: read %v (error %v), want %s", change, got, err, want)
		}
	}
	partitions := func() (any, error) { return n.partitions(t, "t"), nil }
	must(admin.CreateTopic(ctx, 1, 1, nil, "t"))
	expect("CreateTopics", "1", partitions)
	must(admin.UpdatePartitions(ctx, 3, "t"))
	expect("CreatePartitions", "3", partitions)

	retention := func() (any, error) {
		described, err := admin.DescribeTopicConfigs(ctx, "t")
		if err != nil {
			return nil, err
		}
		configs := described[0].Configs
		return configs[slices.IndexFunc(configs, func(c kadm.Config) bool { return c.Key == "retention.ms" })].MaybeValue(), nil
	}
	must(admin.AlterTopicConfigs(ctx, []kadm.AlterConfig{{Name: "retention.ms", Value: new("1111")}}, "t"))
	expect("IncrementalAlterConfigs", "1111", retention)
	must(admin.AlterTopicConfigsState(ctx, []kadm.AlterConfig{{Name: "retention.ms", Value: new("2222")}}, "t"))
	expect("AlterConfigs", "2222", retention)
	must(admin.DeleteTopic(ctx, "t"))
	expect("DeleteTopics", "0", partitions)

	acl := kadm.NewACLs().Topics("t").Allow("User:a").AllowHosts("*").Operations(kadm.OpRead).
		ResourcePatternType(kadm.ACLPatternLiteral)
	acls := func() (any, error) {
		described, err := admin.DescribeACLs(ctx, acl)
		if err != nil {
			return nil, err
		}
		return len(described[0].Described), nil
	}
	must(admin.CreateACLs(ctx, acl))
	expect("CreateAcls", "1", acls)
	must(admin.DeleteACLs(ctx, acl))
	expect("DeleteAcls", "0", acls)

	must(admin.AlterClientQuotas(ctx, []kadm.AlterClientQuotaEntry{{
		Entity: kadm.ClientQuotaEntity{{Type: "user", Name: new("a")}},
		Ops:    []kadm.AlterClientQuotaOp{{Key: "producer_byte_rate", Value: 1000}},
	}}))
	expect("AlterClientQuotas", "1", func() (any, error) {
		quotas, err := admin.DescribeClientQuotas(ctx, false, nil)
		return len(quotas), err
	})
	must(admin.AlterUserSCRAMs(ctx, nil, []kadm.UpsertSCRAM{
		{User: "a", Mechanism: kadm.ScramSha256, Iterations: 4096, Password: "secret"},
	}))
	expect("AlterUserScramCredentials", "1", func() (any, error) {
		users, err := admin.DescribeUserSCRAMs(ctx)
		return len(users), err
	})
}

func TestABrokerThatCannotCatchUpReturnsTheControllersResult(t *testing.T) {
	t.Parallel()
	n := startLaggingNode(t)
	n.stall(t)
	const warning = "a change is committed, but this broker has not applied it yet"

	harness.Request[kmsg.Response](t, n, "CONTROLLER", topicCreation("unseen", time.Minute))
	harness.Request[kmsg.Response](t, n, "PLAINTEXT", kmsg.NewPtrListPartitionReassignmentsRequest())
	if strings.Contains(n.log.String(), warning) {
		t.Error("a request that changes nothing waited for the broker to catch up")
	}
	resp := harness.Request[*kmsg.CreateTopicsResponse](t, n, "PLAINTEXT", topicCreation("late", 4*time.Second))
	if err := kerr.ErrorForCode(resp.Topics[0].ErrorCode); err != nil {
		t.Errorf("a topic that the controller created is reported as %v", err)
	}
	harness.Contains(t, n.log.String(), warning)
}

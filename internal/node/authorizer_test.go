package node

import (
	"context"
	"log/slog"
	"net"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/rpc"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// denyOne is an authorizer that denies only the configured operation and resource pairs.
type denyOne struct {
	security.AllowAll
	mu     sync.Mutex
	denied []denial
}

type denial struct {
	op       security.Operation
	resource security.Resource
}

func (d *denyOne) Authorize(_ security.RequestContext, op security.Operation, resource security.Resource) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	asked := denial{op, resource}
	return asked != denial{security.Delete, onCluster} && !slices.Contains(d.denied, asked)
}

func (d *denyOne) AuthorizeAny(ctx security.RequestContext, op security.Operation, _ security.ResourceType) bool {
	return d.Authorize(ctx, op, onTopic)
}

func (d *denyOne) set(denied ...denial) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.denied = denied
}

// authorizedNode starts a node with authorizer d, and connects to its client and controller listeners.
func authorizedNode(t *testing.T, d *denyOne) (broker, controller *rpc.Conn) {
	t.Helper()
	c, _, err := config.Parse(config.Sources{DataDir: t.TempDir(), Set: []string{
		"listeners=PLAINTEXT://127.0.0.1:0,CONTROLLER://127.0.0.1:0", "offsets.topic.num.partitions=1",
		"transaction.state.log.num.partitions=1", "group.initial.rebalance.delay.ms=0", "http.listen=",
	}})
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	n, err := Start(ctx, c, slog.New(slog.DiscardHandler), Options{Authorizer: d})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		// A broker that is denied CLUSTER_ACTION cannot ask to shut down, and would wait for its timeout.
		d.set()
		n.Stop()
	})
	if err := n.Ready(ctx); err != nil {
		t.Fatal(err)
	}
	dial := func(listener string) *rpc.Conn {
		conn, err := rpc.Dial(ctx, (&net.Dialer{}).DialContext, n.Addr(listener).String(), rpc.DialOptions{})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(conn.Close)
		return conn
	}
	return dial("PLAINTEXT"), dial("CONTROLLER")
}

var (
	onTopic   = security.Resource{Type: security.Topic, Name: "t"}
	onCluster = security.TheCluster
)

var somethingElse = denial{security.DescribeTokens, onCluster}

func prepareTopicAndGroup(t *testing.T, request func(kmsg.Request) kmsg.Response) {
	t.Helper()
	create := kmsg.NewPtrCreateTopicsRequest()
	topic := kmsg.NewCreateTopicsRequestTopic()
	topic.Topic, topic.NumPartitions, topic.ReplicationFactor = "t", 1, 1
	create.Topics = append(create.Topics, topic)
	if code := request(create).(*kmsg.CreateTopicsResponse).Topics[0].ErrorCode; code != 0 {
		t.Fatalf("create topic: code %d", code)
	}
	deadline := time.Now().Add(10 * time.Second)
	for {
		find := kmsg.NewPtrFindCoordinatorRequest()
		find.CoordinatorKeys = []string{"g"}
		if resp := request(find).(*kmsg.FindCoordinatorResponse); resp.Coordinators[0].ErrorCode == 0 {
			prepareTransactionalID(t, request)
			list := kmsg.NewPtrListGroupsRequest()
			if request(list).(*kmsg.ListGroupsResponse).ErrorCode == 0 {
				return
			}
		}
		if time.Now().After(deadline) {
			t.Fatal("the group coordinator did not come up")
		}
	}
}

// prepareTransactionalID creates the transactional ID, so that it can be listed.
func prepareTransactionalID(t *testing.T, request func(kmsg.Request) kmsg.Response) {
	t.Helper()
	find := kmsg.NewPtrFindCoordinatorRequest()
	find.CoordinatorType, find.CoordinatorKeys = 1, []string{"x"}
	start := kmsg.NewPtrInitProducerIDRequest()
	id := "x"
	start.TransactionalID, start.TransactionTimeoutMillis = &id, 60000
	for deadline := time.Now().Add(10 * time.Second); time.Now().Before(deadline); {
		if request(find).(*kmsg.FindCoordinatorResponse).Coordinators[0].ErrorCode == 0 &&
			request(start).(*kmsg.InitProducerIDResponse).ErrorCode == 0 {
			return
		}
	}
	t.Fatal("the transaction coordinator did not come up")
}

// Reading buffered events needs Read on the event topic. A malformed request gets INVALID_REQUEST.
func TestInvalidEventRequestsAreRejected(t *testing.T) {
	t.Parallel()
	rights := &denyOne{}
	broker, _ := authorizedNode(t, rights)
	rejected := func(field string, want *kerr.Error) {
		req := call.Events.RawRequest(field)
		resp, err := req.RequestWith(t.Context(), broker)
		if err != nil || resp.ErrorCode != want.Code || extension.TagCall.Get(&resp.UnknownTags) != nil {
			t.Errorf("%q: %+v, %v", field, resp, err)
		}
	}
	rejected("[", kerr.InvalidRequest)
	rights.set(denial{security.Read, security.Resource{Type: security.Topic, Name: events.Topic}})
	rejected("{}", kerr.TopicAuthorizationFailed)
}

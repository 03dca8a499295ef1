package node

import (
	"bytes"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/rpc"
	"github.com/stelelog/stele/internal/telemetry/events"
	"github.com/stelelog/stele/test/harness"
)

func dialNode(t *testing.T, addr string) *rpc.Conn {
	t.Helper()
	c, err := rpc.Dial(t.Context(), (&net.Dialer{}).DialContext, addr, rpc.DialOptions{ClientID: "test"})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.Close)
	return c
}

// joinRequest returns a JoinGroup with a subscription of size bytes, at a version that needs no member ID.
func joinRequest(group string, size int) *kmsg.JoinGroupRequest {
	req := kmsg.NewPtrJoinGroupRequest()
	req.Version, req.Group, req.ProtocolType = 3, group, "consumer"
	req.SessionTimeoutMillis, req.RebalanceTimeoutMillis = 30000, 30000
	p := kmsg.NewJoinGroupRequestProtocol()
	p.Name, p.Metadata = "range", bytes.Repeat([]byte{1}, size)
	req.Protocols = append(req.Protocols, p)
	return req
}

// startWithGroups starts a node and waits for its group coordinator.
func startWithGroups(t *testing.T, set ...string) *Node {
	t.Helper()
	n, err := startFor(t.Context(), t.TempDir(), append([]string{"offsets.topic.num.partitions=1"}, set...)...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(n.Stop)
	addr := n.Addr("PLAINTEXT").String()
	createTopic(t, harness.Client(t, n), "t")
	harness.Until(t, "the broker has the topic", func() bool { _, ok := n.Image().Topic("t"); return ok })
	c, err := kgo.NewClient(kgo.SeedBrokers(addr))
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if _, err := kadm.NewClient(c).CommitOffsets(t.Context(), "first",
		kadm.OffsetsFromRecords(kgo.Record{Topic: "t"})); err != nil {
		t.Fatal(err)
	}
	return n
}

// Delayed requests do not starve others of request memory: a group forms although its joins exceed the budget, and a
// large request is served while thousands of fetches wait.
func TestDelayedRequestsDoNotStarveOthers(t *testing.T) {
	t.Parallel()
	n := startWithGroups(t, "group.initial.rebalance.delay.ms=3000", "queued.max.request.bytes=8388608")
	addr := n.Addr("PLAINTEXT").String()
	const members = 40
	var wg sync.WaitGroup
	var mu sync.Mutex
	sizes := map[int]int{} // the leader's response lists all members, the others none
	for range members {
		c := dialNode(t, addr)
		wg.Go(func() {
			resp, err := c.RequestVersion(t.Context(), joinRequest("g", 20_000), 3)
			if err != nil {
				t.Error(err)
				return
			}
			joined := resp.(*kmsg.JoinGroupResponse)
			mu.Lock()
			defer mu.Unlock()
			if joined.ErrorCode != 0 || joined.Generation != 1 {
				t.Errorf("error %d, generation %d", joined.ErrorCode, joined.Generation)
			}
			sizes[len(joined.Members)]++
		})
	}
	wg.Wait()
	if sizes[members] != 1 || sizes[0] != members-1 {
		t.Errorf("members told of: %v", sizes)
	}

	for range 300 {
		c := dialNode(t, addr)
		req := kmsg.NewPtrFetchRequest()
		req.Version, req.MaxWaitMillis, req.MinBytes, req.MaxBytes, req.SessionEpoch = 12, 600_000, 1, 1<<20, -1
		for range 20 {
			p := kmsg.NewFetchRequestTopicPartition()
			p.PartitionMaxBytes = 1 << 20
			req.Topics = append(req.Topics, kmsg.FetchRequestTopic{
				Topic: "t", Partitions: []kmsg.FetchRequestTopicPartition{p},
			})
		}
		go func() { _, _ = c.Request(t.Context(), req) }() // it ends with the connection
	}
	c := dialNode(t, addr)
	begun := time.Now()
	large := kmsg.NewPtrMetadataRequest()
	large.Version = 9
	for range 500 {
		large.Topics = append(large.Topics, kmsg.MetadataRequestTopic{Topic: new("t")})
	}
	if _, err := c.Request(t.Context(), large); err != nil || time.Since(begun) > 10*time.Second {
		t.Errorf("%v after %v", err, time.Since(begun))
	}
}

// Without an authorizer, only the incarnation ID distinguishes a broker from a client.
func TestEventsDoNotRevealTheBrokerIdentity(t *testing.T) {
	t.Parallel()
	n := startWithGroups(t)
	if page := n.ledger.Read(time.Now(), events.ID{}, 1); page.Last.Incarnation == n.incarnation.String() {
		t.Error("the cursor of every event page is the incarnation ID that IsBroker accepts")
	}
}

func TestBrokerIdentityRequiresTheIncarnationID(t *testing.T) {
	t.Parallel()
	n := startWithGroups(t)
	if !n.broker.api.IsBroker(extension.BrokerIdentity{ID: n.ID(), Incarnation: n.incarnation}) {
		t.Error("the broker's own identity is rejected")
	}
	if n.broker.api.IsBroker(extension.BrokerIdentity{ID: n.ID()}) ||
		n.broker.api.IsBroker(extension.BrokerIdentity{ID: 99}) {
		t.Error("a broker id alone is accepted")
	}
}

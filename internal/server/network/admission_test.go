package network

import (
	"context"
	"errors"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/rpc"
	"github.com/stelelog/stele/internal/protocol/wire"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/server/network/budget"
)

// loopback is the owner of the connections of a test without authentication.
const loopback = "127.0.0.1"

// exhaust takes all that loopback can get of a budget, until the test ends or release is called.
func exhaust(t *testing.T, b *budget.Budget) (release func()) {
	var grants []*budget.Grant
	for _, class := range []int64{budget.SmallClass, budget.MediumClass, budget.MediumClass + 1} {
		// The first grant exceeds the capacity and becomes the overdraft. Ever smaller ones then fill the capacity.
		for n := int64(1 << 30); n > 0; n /= 2 {
			if g := b.Grant(loopback, class); g.Try(n) {
				grants = append(grants, g)
			}
		}
	}
	release = func() {
		for _, g := range grants {
			g.Release()
		}
	}
	t.Cleanup(release)
	return release
}

func produceFrame(size int) []byte {
	req := produceRequest(1)
	req.Topics[0].Partitions[0].Records = make([]byte, size)
	return frame(req, 1)
}

func metadataFrame(topics int) []byte {
	req := metadataRequest()
	for range topics {
		req.Topics = append(req.Topics, kmsg.MetadataRequestTopic{Topic: new("a-topic-name")})
	}
	return frame(req, 1)
}

func TestWaitingRequestsHoldNoAdmissionMemory(t *testing.T) {
	t.Parallel()
	var waiting atomic.Int32
	s, addr := start(t, Options{Handlers: []Handler{metadataHandler(func(r *Request) Response {
		waiting.Add(1)
		<-r.Context().Done()
		return okMetadata(r)
	})}})
	for range 300 {
		dialRaw(t, addr).send(metadataFrame(100))
	}
	waitFor(t, "all requests to be admitted", func() bool { return waiting.Load() == 300 })
	if b := s.traffic.clients; b.handling.Used() == 0 || b.used() != b.handling.Used() {
		t.Errorf("%d bytes are held, %d of them for handling", b.used(), b.handling.Used())
	}
}

func TestOnlyVerifiedBrokersAndControllerTrafficBypassClientBudgets(t *testing.T) {
	t.Parallel()
	broker := extension.BrokerIdentity{ID: 2, Incarnation: [16]byte{7}}
	s, addr := start(t, Options{
		IsBroker: func(claimed extension.BrokerIdentity) bool { return claimed == broker },
		Listeners: []Listener{
			{Name: "PLAINTEXT", Address: "127.0.0.1:0", Scope: wire.ScopeBroker},
			{Name: "CONTROLLER", Address: "127.0.0.1:0", Scope: wire.ScopeController},
		},
		Handlers: []Handler{{Key: wire.KeyFetch, Scopes: wire.ScopeBroker | wire.ScopeController, ControlPlane: true,
			Handle: func(r *Request) Response { return Reply(r.Fetch.ResponseKind()) }}},
	})
	exhaust(t, s.traffic.clients.decoding)
	exhaust(t, s.traffic.admin.decoding)
	fetch := func(addr string, claimed *extension.BrokerIdentity, timeout time.Duration) error {
		ctx, cancel := context.WithTimeout(t.Context(), timeout)
		defer cancel()
		options := rpc.DialOptions{ClientID: "broker-2-fetcher", Broker: claimed}
		c, err := rpc.Dial(ctx, new(net.Dialer).DialContext, addr, options)
		if err != nil {
			return err
		}
		defer c.Close()
		req := kmsg.NewPtrFetchRequest()
		req.ReplicaState.ID = broker.ID
		_, err = c.Request(ctx, req)
		return err
	}
	if err := fetch(addr, &broker, 10*time.Second); err != nil {
		t.Errorf("broker: %v", err)
	}
	if err := fetch(s.Addr("CONTROLLER").String(), nil, 10*time.Second); err != nil {
		t.Errorf("controller listener: %v", err)
	}
	for _, claimed := range []*extension.BrokerIdentity{nil, {ID: broker.ID}} {
		if err := fetch(addr, claimed, 200*time.Millisecond); err == nil {
			t.Errorf("a client that claims %v was served", claimed)
		}
	}
}

// withoutClusterAction allows every operation except CLUSTER_ACTION.
type withoutClusterAction struct{ security.Authorizer }

func (withoutClusterAction) Ready(security.Principal) bool { return true }

func (withoutClusterAction) Authorize(_ security.RequestContext, op security.Operation, _ security.Resource) bool {
	return op != security.ClusterAction
}

func TestBrokerIdentityWithoutClusterActionIsAClient(t *testing.T) {
	t.Parallel()
	fromBroker := make(chan bool, 1)
	_, addr := start(t, Options{
		IsBroker: func(extension.BrokerIdentity) bool { return true }, Authorizer: withoutClusterAction{},
		Handlers: []Handler{{Key: wire.KeyFetch, Scopes: wire.ScopeBroker, Handle: func(r *Request) Response {
			fromBroker <- r.FromBroker()
			return Reply(r.Fetch.ResponseKind())
		}}},
	})
	c, err := rpc.Dial(t.Context(), new(net.Dialer).DialContext, addr,
		rpc.DialOptions{Broker: &extension.BrokerIdentity{}})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if _, err := c.Request(t.Context(), kmsg.NewPtrFetchRequest()); err != nil {
		t.Fatal(err)
	}
	if <-fromBroker {
		t.Error("the request has the privileges of a broker")
	}
}

func TestAnnouncedSizeTakesNoMemoryFromOthers(t *testing.T) {
	t.Parallel()
	s, addr := start(t, Options{Handlers: []Handler{produceHandler(okProduce)}})
	large := produceFrame(30 << 20)
	const slow, sent = 100, 5000
	for range slow {
		dialRaw(t, addr).send(large[:sent])
	}
	waitFor(t, "the bodies to be started", func() bool { return s.traffic.used() >= slow*sent })
	c := dialRaw(t, addr)
	for _, b := range [][]byte{produceFrame(100_000), large} {
		c.send(b)
		c.wantResponse(1)
	}
	if n := s.Connections(); n != slow+1 {
		t.Errorf("%d of %d connections are left", n, slow+1)
	}
}

func TestTricklingSenderIsDisconnectedWhenOthersNeedItsMemory(t *testing.T) {
	t.Parallel()
	s, addr := start(t, Options{Requests: RequestLimits{RequestMemory: 1 << 20}, Handlers: []Handler{produceHandler(okProduce)}})
	b := produceFrame(8 << 20)
	slow, other := dialRaw(t, addr), dialRaw(t, addr)
	slow.send(b[:7<<20])
	waitFor(t, "the memory to be held", func() bool { return s.traffic.used() >= 7<<20 })
	go func() { _, _ = other.Write(b) }() // a failure shows as a missing response
	waitFor(t, "the slow sender to be disconnected", func() bool {
		_, err := slow.Write([]byte{0})
		return err != nil
	})
	other.wantResponse(1)
}

func TestCompleteRequestNeedsNoReceivingMemory(t *testing.T) {
	t.Parallel()
	s, addr := start(t, Options{Handlers: []Handler{produceHandler(okProduce)}})
	exhaust(t, s.traffic.clients.receiving)
	c, b := dialRaw(t, addr), produceFrame(20_000)
	c.send(b[:5000])
	waitFor(t, "the request to be queued", s.traffic.clients.receiving.Grant(loopback, 20_000).Contended)
	c.send(b[5000:])
	c.wantResponse(1)
}

// A response is rebuilt in full once there is memory for it, and one above the limit is never completed.
func TestAmplifiedResponseIsBounded(t *testing.T) {
	t.Parallel()
	name := strings.Repeat("n", 30_000)
	s, addr := start(t, Options{Handlers: []Handler{boundResponse(metadataHandler(func(r *Request) Response {
		resp := kmsg.NewPtrMetadataResponse()
		for range r.Msg.(*kmsg.MetadataRequest).Topics {
			topic := kmsg.MetadataResponseTopic{Topic: &name}
			if !r.Reserve(&topic) {
				break
			}
			resp.Topics = append(resp.Topics, topic)
		}
		return Reply(resp)
	}))}})
	release := exhaust(t, s.traffic.clients.sending)
	c := dialRaw(t, addr)
	c.send(metadataFrame(1))
	c.wantResponse(1)
	c.send(metadataFrame(200))
	waitFor(t, "the response to be queued", s.traffic.clients.sending.Grant(loopback, 1).Contended)
	release()
	if n := len(c.wantResponse(1)); n < 200*len(name) {
		t.Errorf("the response has only %d bytes", n)
	}
	c.send(metadataFrame(5000))
	c.wantClosed()
	waitFor(t, "the memory to be released", func() bool { return s.traffic.used() == 0 })
}

// A request that a broker admits must not make the controller close the forwarding connection.
func TestEnvelopeOfAnAdmittedRequestIsAdmitted(t *testing.T) {
	t.Parallel()
	for size := 1; size < 2<<20; size += 50 {
		_, inner := decodeCost(int16(kmsg.CreateTopics), size, DefaultRequestMemory)
		_, outer := decodeCost(int16(kmsg.Envelope), size+100, DefaultRequestMemory)
		if _, rejected := errors.AsType[*TooCostlyError](outer); rejected && inner == nil {
			t.Fatalf("%d bytes: %v", size, outer)
		}
	}
}

// The batches of 60 producers do not fit the receiving budget together, so some of them are always queued.
func TestProducersOnSlowLinksAreNotDisconnected(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const producers, bytesPerSecond = 60, 64_000
		s := startSecured(t, config.SASLPlaintext, Options{Handlers: []Handler{produceHandler(okProduce)}})
		var clients []*rawClient
		for range producers {
			clients = append(clients, s.as("alice", 2))
		}
		request := produceFrame(900_000)
		var sending sync.WaitGroup
		for _, c := range clients {
			_ = c.SetDeadline(time.Time{})
			sending.Go(func() {
				for part := range slices.Chunk(request, bytesPerSecond/4) {
					_, _ = c.Write(part) // a failure shows as a missing connection
					<-time.After(time.Second / 4)
				}
			})
		}
		sending.Wait()
		if got := s.Connections(); got != producers {
			t.Fatalf("%d producers are still connected, want all %d", got, producers)
		}
		for _, c := range clients {
			c.wantResponse(1)
		}
	})
}

package network

import (
	"math"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/wire"
	"github.com/stelelog/stele/internal/security"
)

// onlyBob lets bob do everything, and the others nothing.
type onlyBob struct{ withoutClusterAction }

func (onlyBob) Authorize(client security.RequestContext, _ security.Operation, _ security.Resource) bool {
	return client.Principal.Name == "bob"
}

// as opens a connection from a host to a SASL_PLAINTEXT server in a bubble, and logs in as alice or bob.
func (s *securedServer) as(user string, host int) *rawClient {
	c := s.connect(host, nil)
	c.login(user, user[:1])
	advance(time.Second) // the server has decided on the connection before the next one arrives
	return c
}

func TestOnePrincipalCannotTakeAllConnections(t *testing.T) {
	for limit, o := range map[string]Options{
		"sockets":         {MaxSockets: 16},
		"max.connections": {Limits: &config.ConnectionLimits{Total: 16, PerIP: 99, Rate: math.MaxInt}},
		"listener.name.l.max.connections": {Limits: &config.ConnectionLimits{
			Total: 99, PerIP: 99, Rate: math.MaxInt, ByListener: map[string]int{"L": 16},
		}},
	} {
		t.Run(limit, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				o.Authorizer = onlyBob{}
				s := startSecured(t, config.SASLPlaintext, o)
				most := 16 // a setting of Kafka admits as many as in Kafka
				if limit == "sockets" {
					most = 14
				}
				first := s.as("alice", 2)
				for i := range most - 1 {
					s.as("alice", 2+i%3) // more hosts do not give it more
				}
				s.as("alice", 5).wantClosed()
				if got := s.as("bob", 2).principal(); got != "bob" {
					t.Errorf("another principal is served as %q, want bob", got)
				}
				for _, u := range s.Limits() {
					if u.Name == limit && (u.LargestUser != "User:alice" || u.LargestUse != int64(most)) {
						t.Errorf("got %+v, want User:alice with %d", u, most)
					}
				}
				first.Close()
				advance(time.Second)
				if got := s.Connections(); got != most {
					t.Errorf("%d connections are counted, want %d of alice and one of bob", got, most-1)
				}
			})
		})
	}
}

func TestOneHostCannotTakeAllSocketsWithoutAuthentication(t *testing.T) {
	t.Parallel()
	s, addr := start(t, Options{MaxSockets: 16, Handlers: []Handler{metadataHandler(okMetadata)}})
	var open []*rawClient
	for range 14 {
		c := dialRaw(t, addr)
		roundTrip[*kmsg.MetadataResponse](c, metadataRequest())
		open = append(open, c)
	}
	above := dialRaw(t, addr)
	above.introduce("java")
	above.wantClosed()
	for _, c := range open {
		c.Close()
	}
	waitFor(t, "the owner to be forgotten", func() bool {
		s.mu.Lock()
		defer s.mu.Unlock()
		return len(s.conns) == 0 && len(s.owners) == 0 && s.sockets.Used() == 0 && s.quotas[wire.ScopeBroker].total == 0
	})
}

func TestAdministratorAboveItsShareGetsASpareConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startSecured(t, config.SASLPlaintext, Options{MaxSockets: 16, Authorizer: onlyBob{}})
		for range 14 {
			s.as("bob", 2)
		}
		if got := s.connectAsAdmin(2).principal(); got != "bob" || s.Connections() != 14 {
			t.Errorf("the tool is served as %q beside %d counted connections, want bob and 14", got, s.Connections())
		}
	})
}

func TestSoftwareNameAloneDoesNotHoldASpareConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startSecured(t, config.SASLPlaintext, Options{MaxSockets: 2, Authorizer: onlyBob{}})
		s.as("alice", 2)
		s.as("alice", 2)
		claim := func() *rawClient {
			c := s.connect(2, nil)
			c.introduce(extension.AdminSoftware)
			c.wantResponse(1)
			return c
		}
		began := time.Now()
		unauthorized := claim()
		unauthorized.login("alice", "a")
		unauthorized.wantClosed()
		for range maxSpares {
			claim()
		}
		if got := s.connectAsAdmin(3).principal(); got != "bob" || time.Since(began) >= spareLifetime {
			t.Errorf("the administrator is served as %q after %v, want bob at once", got, time.Since(began))
		}
	})
}

func TestDisconnectClosesOnlyTheSelectedConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var principal string
		var host net.IP
		var closed atomic.Int64
		s := startSecured(t, config.SASLPlaintext, Options{Handlers: []Handler{{
			Key: int16(kmsg.ListGroups), Scopes: wire.ScopeBroker, Handle: func(r *Request) Response {
				closed.Store(int64(r.DisconnectClients(principal, host)))
				return Reply(r.Msg.ResponseKind())
			},
		}}})
		admin, aliceHere, aliceThere, bobHere := s.as("bob", 2), s.as("alice", 2), s.as("alice", 3), s.as("bob", 2)
		here := admin.LocalAddr().(*net.TCPAddr).IP
		for _, step := range []struct {
			principal string
			host      net.IP
			victim    *rawClient
		}{{"User:alice", here, aliceHere}, {"", here, bobHere}, {"User:alice", nil, aliceThere}} {
			principal, host = step.principal, step.host
			roundTrip[*kmsg.ListGroupsResponse](admin, &kmsg.ListGroupsRequest{})
			if closed.Load() != 1 {
				t.Fatalf("%d connections of %q at %v were closed, want one", closed.Load(), principal, host)
			}
			step.victim.wantClosed()
		}
	})
}

func TestOnePrincipalCannotTakeAllTurnsAtTheCPU(t *testing.T) {
	for _, expensive := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			var running atomic.Int64
			finish := make(chan struct{})
			defer close(finish)
			s := startSecured(t, config.SASLPlaintext, Options{Handlers: []Handler{produceHandler(func(r *Request) Response {
				if err := r.CPU().Begin(expensive); err != nil {
					return CloseConnection(err)
				}
				defer r.CPU().End()
				if r.Principal.Name == "alice" {
					running.Add(1)
					<-finish
				}
				return okProduce(r)
			})}})
			for range ordinaryTurns() + 2 {
				s.as("alice", 2).send(produceFrame(10))
			}
			advance(time.Second)
			most := ordinaryTurns()
			if expensive {
				most = maxExpensiveTurns
			}
			if got := running.Load(); got == 0 || got > int64(most) {
				t.Errorf("expensive=%v: %d requests of one principal run at once, want 1 to %d", expensive, got, most)
			}
			bob := s.as("bob", 2)
			bob.send(produceFrame(10))
			bob.wantResponse(1)
		})
	}
}

func TestReadsOfOnePrincipalTakeTurnsThatAStalledDiskCannotHold(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var reading atomic.Int64
		diskResponds := make(chan struct{})
		defer close(diskResponds)
		s := startSecured(t, config.SASLPlaintext, Options{Handlers: []Handler{produceHandler(func(r *Request) Response {
			defer r.ReadTurn()()
			reading.Add(1)
			<-diskResponds
			return okProduce(r)
		})}})
		for range ordinaryTurns() + 1 {
			s.as("alice", 2).send(produceFrame(10))
		}
		synctest.Wait()
		if got := reading.Load(); got != int64(ordinaryTurns()) {
			t.Errorf("%d reads of one principal run at once, want %d", got, ordinaryTurns())
		}
		advance(readLease)
		if got := reading.Load(); got != int64(ordinaryTurns())+1 {
			t.Errorf("%d reads have started after the lease, want all", got)
		}
	})
}

func TestOnePrincipalCannotFillTheQueueToTheController(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var forwarded atomic.Int64
		respond := make(chan struct{})
		s := startSecured(t, config.SASLPlaintext, Options{Handlers: []Handler{{
			Key: int16(kmsg.ListGroups), Scopes: wire.ScopeBroker, Handle: func(r *Request) Response {
				done, err := r.AwaitForwarding(t.Context())
				if err != nil {
					return CloseConnection(err)
				}
				defer done()
				forwarded.Add(1)
				<-respond
				return Reply(r.Msg.ResponseKind())
			},
		}}})
		for range 3 * maxForwarded {
			s.as("alice", 2).send(frame(&kmsg.ListGroupsRequest{}, 1))
		}
		s.as("bob", 2).send(frame(&kmsg.ListGroupsRequest{}, 1))
		advance(time.Second)
		if got := forwarded.Load(); got != maxForwarded+1 {
			t.Errorf("%d requests were forwarded, want %d of alice and that of bob", got, maxForwarded)
		}
		close(respond)
		advance(time.Second)
		if got := forwarded.Load(); got != 3*maxForwarded+1 {
			t.Errorf("%d requests were forwarded in the end, want all", got)
		}
	})
}

package network

import (
	"fmt"
	"math"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// introduce sends an ApiVersions request with a software name.
func (c *rawClient) introduce(software string) {
	c.send(frame(&kmsg.ApiVersionsRequest{Version: 3, ClientSoftwareName: software, ClientSoftwareVersion: "1"}, 1))
}

// startFull starts a SASL server whose max.connections is taken by two connections of host 2.
func startFull(t *testing.T) *securedServer {
	s := startSecured(t, config.SASLPlaintext, Options{
		Handlers: []Handler{produceHandler(okProduce)},
		Limits:   &config.ConnectionLimits{Total: 2, PerIP: 100, Rate: math.MaxInt},
	})
	for range 2 {
		s.connect(2, nil).login("alice", "a")
	}
	return s
}

// connectAsAdmin opens a connection as Stele's tools do, and authenticates.
func (s *securedServer) connectAsAdmin(host int) *rawClient {
	c := s.connect(host, nil)
	c.introduce(extension.AdminSoftware)
	c.wantResponse(1)
	c.login("bob", "b")
	return c
}

func TestOnlyAdministrativeToolsAreServedAboveAConnectionLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startFull(t)
		admin := s.connectAsAdmin(3)
		ordinary, silent, withoutVersions := s.connect(3, nil), s.connect(3, nil), s.connect(3, nil)
		ordinary.introduce("java")
		withoutVersions.send(frame(&kmsg.SASLHandshakeRequest{Version: 1, Mechanism: "PLAIN"}, 1))
		began := time.Now()
		for _, c := range []*rawClient{ordinary, withoutVersions, silent} {
			c.wantClosed()
		}
		if took := time.Since(began); took > 2*identifyWithin {
			t.Errorf("the other clients were closed after %v, want about %v", took, identifyWithin)
		}
		if got := admin.principal(); got != "bob" {
			t.Errorf("the tool is served as %q, want bob", got)
		}
		synctest.Wait()
		if stats := s.Stats(); stats.Rejected["max.connections"] != 3 || stats.Connections != 2 {
			t.Errorf("got %+v, want 3 rejected connections and 2 open ones", stats)
		}
		if recorded := s.events.OfKinds(events.Denied); len(recorded) > 0 {
			t.Errorf("got the events %+v, want no failed authentication", recorded)
		}
	})
}

func TestSpareConnectionsCannotReplaceOrdinaryOnes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startFull(t)
		writer := s.connectAsAdmin(3)
		writer.send(frame(&kmsg.ProduceRequest{Version: 9, Acks: 1}, 2))
		writer.wantClosed()
		synctest.Wait()

		for range maxSpares {
			s.connectAsAdmin(3)
		}
		began := time.Now()
		s.connect(3, nil).wantClosed()
		if took := time.Since(began); took >= identifyWithin {
			t.Errorf("a connection above the spare ones was closed after %v, want at once", took)
		}
		advance(spareLifetime + time.Second)
		s.mu.Lock()
		defer s.mu.Unlock()
		if len(s.spares) > 0 {
			t.Errorf("%d spare connections outlived their lifetime, want none", len(s.spares))
		}
	})
}

func TestHostThatKeepsConnectingDoesNotDisplaceAnotherHostsSpareConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startFull(t)
		flood := func() {
			for range 2 * maxSpares {
				s.connect(2, nil)
			}
			synctest.Wait()
		}
		flood()
		admin := s.connect(3, nil)
		flood()
		admin.introduce(extension.AdminSoftware)
		admin.wantResponse(1)
	})
}

func TestBannedAddressGetsNoSpareConnection(t *testing.T) {
	t.Parallel()
	// max.connections is full as well, and is tested first.
	limits := config.ConnectionLimits{Total: 1, PerIP: 9, Rate: math.MaxInt}
	s, addr := start(t, Options{Limits: &limits})
	dialRaw(t, addr)
	waitFor(t, "the first connection", func() bool { return s.Connections() == 1 })
	limits.ByIP = map[string]int{"127.0.0.1": 0}
	s.SetConnectionLimits(limits)
	c := dialRaw(t, addr)
	_, _ = c.Write(frame(&kmsg.ApiVersionsRequest{
		Version: 3, ClientSoftwareName: extension.AdminSoftware, ClientSoftwareVersion: "1",
	}, 1)) // the server may have closed the connection already
	c.wantClosed()
}

func TestEachConnectionLimitNamesTheHostThatUsesMostOfIt(t *testing.T) {
	t.Parallel()
	q := newConnectionQuota(Options{
		Listeners: []Listener{{Name: "A"}, {Name: "B"}},
		Limits: &config.ConnectionLimits{
			Total: 100, PerIP: 10, ByIP: map[string]int{"large": 50, "small": 2, "banned": 0},
			ByListener: map[string]int{"B": 20, "OF_ANOTHER_SCOPE": 1},
		},
	}, 0)
	for _, open := range []struct {
		listener, ip string
		n            int
	}{{"A", "large", 9}, {"A", "small", 2}, {"B", "other", 3}, {"B", "large", 1}} {
		for range open.n {
			q.acquire(&listener{name: open.listener}, open.ip)
		}
	}
	var got []string
	for _, u := range q.usage() {
		got = append(got, fmt.Sprintf("%s %d/%d %s %d", u.Name, u.Used, u.Limit, u.LargestUser, u.LargestUse))
	}
	want := []string{
		"max.connections 15/100 large 10", "max.connections.per.ip 3/10 other 3",
		"max.connections.per.ip.overrides 2/2 small 2", "listener.name.b.max.connections 4/20 other 3",
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

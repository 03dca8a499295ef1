package network

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/wire"
	"github.com/stelelog/stele/internal/telemetry/activity"
)

func TestShortageOfMemoryTakesConnectionsOnlyFromTheLargestOwner(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startSecured(t, config.SASLPlaintext, Options{GuaranteedConnections: 10, Authorizer: onlyBob{}})
		var ofAlice []*rawClient
		for range 20 {
			ofAlice = append(ofAlice, s.as("alice", 2))
		}
		s.as("bob", 2)
		usage := func() extension.LimitUsage {
			synctest.Wait()
			limits := s.Limits()
			return limits[slices.IndexFunc(limits, func(l extension.LimitUsage) bool { return l.Name == shortageLimit })]
		}
		if got := usage(); got.Used != 0 {
			t.Errorf("with enough memory the usage is %+v, want none", got)
		}

		for _, want := range []int64{15, 12, 10, 10} {
			s.MemoryIsShort()
			if got := usage(); got.Used != want || got.Limit != want || got.LargestUser != "User:alice" {
				t.Fatalf("the usage is %+v, want alice at a limit of %d", got, want)
			}
		}
		ofAlice[9].wantClosed()
		if got := ofAlice[10].principal(); got != "alice" {
			t.Errorf("the newest connections must stay open, but one is served as %q", got)
		}
		s.as("alice", 2)
		ofAlice[11].wantClosed() // the least recently used, now that the one before it has sent a request
		s.as("bob", 2)
		synctest.Wait()
		if got := s.Connections(); got != 12 {
			t.Errorf("%d connections are open, want 10 of alice and 2 of bob", got)
		}

		time.Sleep(shortageLasts) // lint:allow this advances the fake clock of synctest
		s.as("alice", 2)
		synctest.Wait()
		if got := s.Connections(); got != 13 {
			t.Errorf("%d connections are open after the shortage, want a new one to close none", got)
		}
	})
}

// shortageServer starts a server on which Produce waits for replication, and Fetch is a long poll, until release is closed.
func shortageServer(t *testing.T, release <-chan struct{}) *securedServer {
	produce := produceHandler(func(r *Request) Response {
		r.Enter(activity.Replication)
		resp := okProduce(r)
		return Later(release, func() Response { return resp })
	})
	fetch := Handler{Key: wire.KeyFetch, Scopes: wire.ScopeBroker, Handle: func(r *Request) Response {
		r.Enter(activity.Disk)
		r.MayWait(time.Hour)
		select {
		case <-release:
		case <-r.Context().Done():
		}
		return Reply(r.Fetch.ResponseKind())
	}}
	return startSecured(t, config.SASLPlaintext, Options{Authorizer: onlyBob{}, Handlers: []Handler{produce, fetch}})
}

func TestShortageOfMemoryKeepsAnOldConnectionThatIsInUse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := shortageServer(t, nil)
		application := s.as("alice", 2)
		for range 3 {
			s.as("alice", 2)
		}
		application.principal()

		s.MemoryIsShort()

		if got := application.principal(); got != "alice" {
			t.Errorf("the connection that is in use is served as %q, want alice", got)
		}
		synctest.Wait()
		if got := s.Connections(); got != 3 {
			t.Errorf("%d connections are open, want 3 of the 4", got)
		}
	})
}

func TestShortageOfMemoryKeepsAConnectionThatWaitsForReplication(t *testing.T) {
	produce := frame(produceRequest(-1), 7)
	for name, sentByOthers := range map[string][]byte{
		"beside idle connections":    nil,
		"beside unfinished requests": produce[:len(produce)-1],
		"beside long polls":          frame(&kmsg.FetchRequest{Version: 11}, 1),
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				release := make(chan struct{})
				s := shortageServer(t, release)
				application := s.as("alice", 2)
				application.send(produce)
				for range 7 {
					other := s.as("alice", 2)
					if sentByOthers != nil {
						other.send(sentByOthers)
					}
				}
				advance(time.Second)

				s.MemoryIsShort()

				synctest.Wait()
				close(release)
				application.wantResponse(7)
			})
		})
	}
}

func TestShortageOfMemoryKeepsAConnectionWhoseAppendWaitsForTheDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		release := make(chan struct{})
		produce := produceHandler(func(r *Request) Response {
			r.Enter(activity.Disk)
			<-release
			return okProduce(r)
		})
		s := startSecured(t, config.SASLPlaintext, Options{Authorizer: onlyBob{}, Handlers: []Handler{produce}})
		application := s.as("alice", 2)
		application.send(frame(produceRequest(-1), 7))
		advance(time.Second)
		for range 7 {
			s.as("alice", 2)
		}

		s.MemoryIsShort()

		synctest.Wait()
		close(release)
		application.wantResponse(7)
	})
}

func TestWaitingRequestsDoNotLockOutNewConnectionsInAShortage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		release := make(chan struct{})
		defer close(release)
		s := shortageServer(t, release)
		for range 8 {
			s.as("alice", 2).send(frame(produceRequest(-1), 1))
		}
		advance(time.Second)
		s.MemoryIsShort()

		newcomers := []*rawClient{s.as("alice", 2), s.as("alice", 2), s.as("alice", 2)}

		for i, newcomer := range newcomers {
			if got := newcomer.principal(); got != "alice" {
				t.Errorf("new connection %d is served as %q, want alice", i, got)
			}
		}
	})
}

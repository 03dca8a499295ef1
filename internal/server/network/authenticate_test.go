package network

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/plain"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/rpc"
	"github.com/stelelog/stele/internal/protocol/wire"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/security/authn"
	"github.com/stelelog/stele/internal/telemetry/events"
	"github.com/stelelog/stele/test/harness/pki"
	"github.com/stelelog/stele/test/sim/simnet"
)

// securedServer is a server whose Metadata response names the client's principal.
type securedServer struct {
	*Server
	t      testing.TB
	ca     *pki.Identity
	events *events.Ledger
	net    *simnet.Network // nil on loopback
	addr   string
}

// startSecured runs a server on an in-memory network, so it must be called inside a synctest bubble, or with
// o.Listen set to net.Listen on loopback.
func startSecured(t testing.TB, protocol config.SecurityProtocol, o Options, settings ...string) *securedServer {
	t.Helper()
	s := &securedServer{t: t, ca: pki.NewCA("ca"), events: events.New(1, "test"), addr: "127.0.0.1:0"}
	static, _, err := config.Parse(config.Sources{Set: append([]string{
		"ssl.keystore.key=" + string(s.ca.Issue("server", "server").PEM()),
		"ssl.truststore.certificates=" + string(s.ca.CertificatePEM()), "sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-256",
		`sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required user_alice=a user_bob=b;`,
	}, settings...)})
	if err != nil {
		t.Fatal(err)
	}
	credential, _ := authn.ParseScramCredential("SCRAM-SHA-256=[name=alice,password=a]")
	delta := metadata.NewDelta(metadata.EmptyImage())
	_ = delta.Replay(credential, 0)
	image := delta.Apply(0, 1)
	secured, err := authn.NewListener(authn.ListenerOptions{
		Name: "L", Protocol: protocol, Accept: true,
		Metadata: func() *metadata.Image { return image },
	}, static)
	if err != nil {
		t.Fatal(err)
	}
	if o.Listen == nil {
		s.net, s.addr = simnet.New(1), "n1:9092"
		o.Listen = s.net.Attach(1).Listen
	}
	o.Listeners = []Listener{{Name: "L", Address: s.addr, Scope: wire.ScopeBroker, Security: secured}}
	o.Ledger = s.events
	o.Handlers = append(o.Handlers, metadataHandler(func(r *Request) Response {
		return Reply(&kmsg.MetadataResponse{Brokers: []kmsg.MetadataResponseBroker{{Host: r.Principal.Name}}})
	}))
	var bound string
	s.Server, bound = start(t, o)
	if s.net == nil {
		s.addr = bound
	}
	return s
}

// connect opens a connection from a host, with TLS if c is not nil.
func (s *securedServer) connect(host int, c *tls.Config) *rawClient {
	s.t.Helper()
	dial := (&net.Dialer{}).DialContext
	if s.net != nil {
		dial = s.net.Attach(host).Dial
	}
	raw, err := dial(context.Background(), "tcp", s.addr)
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() { raw.Close() })
	nc := raw
	if c != nil {
		nc = tls.Client(raw, c)
	}
	return &rawClient{t: s.t, Conn: nc, r: bufio.NewReader(nc)}
}

// wantFailure asserts that the latest event is a failed authentication with the given cause.
func (s *securedServer) wantFailure(cause string) {
	s.t.Helper()
	synctest.Wait()
	recorded := s.events.Read(time.Now(), events.ID{}, 1000).Events
	if len(recorded) == 0 || !strings.Contains(recorded[len(recorded)-1].Cause, cause) {
		s.t.Errorf("events %+v, want the cause %q", recorded, cause)
	}
}

func roundTrip[R kmsg.Response](c *rawClient, req kmsg.Request) R {
	c.t.Helper()
	c.send(frame(req, 1))
	resp := req.ResponseKind()
	if err := resp.ReadFrom(c.wantResponse(1)); err != nil {
		c.t.Fatal(err)
	}
	return resp.(R)
}

func (c *rawClient) principal() string {
	c.t.Helper()
	return roundTrip[*kmsg.MetadataResponse](c, metadataRequest()).Brokers[0].Host
}

func (c *rawClient) handshake(mechanism string) *kmsg.SASLHandshakeResponse {
	c.t.Helper()
	return roundTrip[*kmsg.SASLHandshakeResponse](c, &kmsg.SASLHandshakeRequest{Version: 1, Mechanism: mechanism})
}

func (c *rawClient) authenticate(message string) *kmsg.SASLAuthenticateResponse {
	c.t.Helper()
	req := &kmsg.SASLAuthenticateRequest{Version: 1, SASLAuthBytes: []byte(message)}
	return roundTrip[*kmsg.SASLAuthenticateResponse](c, req)
}

func (c *rawClient) login(user, password string) *kmsg.SASLAuthenticateResponse {
	c.t.Helper()
	c.handshake("PLAIN")
	return c.authenticate("\x00" + user + "\x00" + password)
}

func TestAClientThatMayLogInLaterIsDisconnectedWithoutAnError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startSecured(t, config.SASLPlaintext, Options{MayLogInLater: func(string) bool { return true }})
		unknown := s.connect(2, nil)
		unknown.handshake("PLAIN")
		unknown.send(frame(&kmsg.SASLAuthenticateRequest{Version: 1, SASLAuthBytes: []byte("\x00carol\x00c")}, 1))
		unknown.wantClosed()
		s.wantFailure("user")
		if resp := s.connect(2, nil).login("alice", "a"); resp.ErrorCode != 0 {
			t.Errorf("a known user got %+v, want a login", resp)
		}
	})
}

// Every SCRAM error gets a response before the connection closes, and an unknown user looks like a wrong password.
func TestEveryScramErrorGetsAResponse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startSecured(t, config.SASLPlaintext, Options{FailedAuthenticationDelay: time.Second})
		messages := map[string]bool{}
		for first, steps := range map[string]int{
			"": 1, "garbage": 1, "n,,n=alice": 1, "n,,n=a=b,r=x": 1, "p=tls-unique,,n=alice,r=x": 1,
			"n,,m=x,n=alice,r=x": 1, "n,,n=alice,r=x": 2, "n,,n=nobody,r=x": 2, "y,,n=alice,r=x": 2,
			"n,,n=alice,r=x,tokenauth=true": 2, "n,,n=alice,r=x,other=1": 2, "n,,n=a=2Cb=3D,r=x": 2,
		} {
			c := s.connect(2, nil)
			c.handshake("SCRAM-SHA-256")
			began := time.Now()
			resp := c.authenticate(first)
			if steps == 2 {
				nonce, _, _ := strings.Cut(string(resp.SASLAuthBytes), ",")
				resp = c.authenticate("c=biws," + nonce + ",p=" + strings.Repeat("A", 43) + "=")
			}
			if resp.ErrorCode != kerr.SaslAuthenticationFailed.Code || time.Since(began) < time.Second {
				t.Fatalf("%q: %+v after %v", first, resp, time.Since(began))
			}
			messages[*resp.ErrorMessage] = true
			c.wantClosed()
		}
		if len(messages) != 1 {
			t.Errorf("the failures can be told apart: %v", messages)
		}
	})
}

func TestNoRequestIsServedBeforeAuthentication(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startSecured(t, config.SASLPlaintext, Options{})
		for cause, misbehave := range map[string]func(c *rawClient){
			"sent Metadata without authenticating": func(c *rawClient) { c.send(frame(metadataRequest(), 1)) },
			"sent SASLAuthenticate without":        func(c *rawClient) { c.send(frame(&kmsg.SASLAuthenticateRequest{}, 1)) },
			"before it had completed": func(c *rawClient) {
				c.handshake("PLAIN")
				c.send(frame(metadataRequest(), 1))
			},
			"wrong password for user alice": func(c *rawClient) { c.login("alice", "b") },
			"has only PLAIN, SCRAM-SHA-256": func(c *rawClient) {
				if resp := c.handshake("GSSAPI"); resp.ErrorCode != 33 || len(resp.SupportedMechanisms) != 2 {
					t.Errorf("%+v", resp)
				}
			},
			"the limit is 4096": func(c *rawClient) { c.send([]byte{0, 0, 0x10, 1}) },
			"the limit is 524288": func(c *rawClient) {
				c.handshake("PLAIN")
				c.send([]byte{0, 8, 0, 1})
			},
			"started a TLS handshake":     func(c *rawClient) { c.send([]byte{22, 3, 1, 2}) },
			"did not authenticate within": func(c *rawClient) { c.send([]byte{0, 0}) },
		} {
			c := s.connect(2, nil)
			misbehave(c)
			c.wantClosed()
			s.wantFailure(cause)
		}
	})
}

func TestHandshakeVersion0IsFollowedByBareMessages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startSecured(t, config.SASLPlaintext, Options{}).connect(2, nil)
		roundTrip[*kmsg.SASLHandshakeResponse](c, &kmsg.SASLHandshakeRequest{Mechanism: "PLAIN"})
		c.send(kbin.AppendBytes(nil, []byte("\x00bob\x00b")))
		if reply := make([]byte, 4); !errors.Is(second(io.ReadFull(c.r, reply)), nil) || c.principal() != "bob" {
			t.Errorf("reply %x", reply)
		}
		if resp := c.handshake("PLAIN"); resp.ErrorCode != kerr.IllegalSaslState.Code {
			t.Errorf("a session without expiry was re-authenticated: %+v", resp)
		}
	})
}

// advance lets virtual time pass in a synctest bubble.
func advance(d time.Duration) { <-time.After(d) }

func second[A, B any](_ A, b B) B { return b }

func TestSessionMustBeRenewedByTheSamePrincipal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startSecured(t, config.SASLSSL, Options{}, "connections.max.reauth.ms=60000")
		var clients [3]*rawClient
		for i := range clients {
			clients[i] = s.connect(2, s.ca.ClientConfig("server", nil))
			if lifetime := clients[i].login("alice", "a").SessionLifetimeMillis; lifetime != 60_000 {
				t.Fatalf("lifetime %d", lifetime)
			}
		}
		advance(61 * time.Second)
		renewed, changed, expired := clients[0], clients[1], clients[2]
		if renewed.login("alice", "a"); renewed.principal() != "alice" {
			t.Error("the renewed session has another principal")
		}
		if resp := changed.login("bob", "b"); resp.ErrorCode != kerr.SaslAuthenticationFailed.Code {
			t.Errorf("the principal changed: %+v", resp)
		}
		changed.wantClosed()
		expired.send(frame(metadataRequest(), 1))
		expired.wantClosed()
	})
}

func TestOwnClientRenewsItsSessionUnderLoad(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startSecured(t, config.SASLPlaintext, Options{}, "connections.max.reauth.ms=1000")
		conn, err := rpc.Dial(t.Context(), s.net.Attach(2).Dial, s.addr, rpc.DialOptions{
			SASL: func() sasl.Mechanism { return plain.Auth{User: "alice", Pass: "a"}.AsMechanism() },
		})
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		results := make(chan error)
		for i := range 200 {
			go func() {
				advance(time.Duration(i/4*i) * time.Millisecond)
				results <- second(conn.Request(t.Context(), metadataRequest()))
			}()
		}
		for range 200 {
			if err := <-results; err != nil {
				t.Error(err)
			}
		}
		if n := s.Stats().Authentications[[3]string{"L", "PLAIN", "succeeded"}]; n < 10 || n > 15 {
			t.Errorf("%d authentications in 10 s", n)
		}
	})
}

func TestClientCertificateIsVerified(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startSecured(t, config.SSL, Options{}, "ssl.client.auth=requested",
			"ssl.principal.mapping.rules=RULE:^CN=(a.*)$/$1/")
		for want, id := range map[string]*pki.Identity{"alice": s.ca.Issue("alice"), "ANONYMOUS": nil} {
			if got := s.connect(2, s.ca.ClientConfig("server", id)).principal(); got != want {
				t.Errorf("principal %s, want %s", got, want)
			}
		}
		old := pki.Template("alice")
		old.NotAfter = time.Now().Add(-time.Minute)
		for cause, id := range map[string]*pki.Identity{
			"unknown authority": pki.NewCA("ca").Issue("alice"), "expired": s.ca.Sign(old), "no rule": s.ca.Issue("bob"),
		} {
			c := s.connect(2, s.ca.ClientConfig("server", id))
			if data, _ := io.ReadAll(c); len(data) > 0 {
				t.Errorf("%s: received %x", cause, data)
			}
			s.wantFailure(cause)
		}
		c := s.connect(2, nil)
		c.send(frame(metadataRequest(), 1))
		c.wantClosed()
		s.wantFailure("plaintext to a TLS listener")
	})
}

func TestStalledHandshakesMakeRoomForOtherClients(t *testing.T) {
	for name, o := range map[string]Options{
		"handshake limit": {Requests: RequestLimits{BudgetSize: 1 << 20}},
		"max.connections": {Limits: &config.ConnectionLimits{Total: 20, PerIP: 1000, Rate: 1 << 30}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := startSecured(t, config.SASLPlaintext, o)
				slow := s.connect(3, nil)
				slow.handshake("PLAIN")
				for range 300 {
					s.connect(2, nil)
				}
				advance(time.Second)
				began := time.Now()
				c := s.connect(2, nil)
				if c.login("alice", "a"); c.principal() != "alice" || time.Since(began) > 3*time.Second {
					t.Errorf("the login took %v", time.Since(began))
				}
				if slow.authenticate("\x00bob\x00b"); slow.principal() != "bob" {
					t.Error("the slow client at another address was not served")
				}
				if n := s.Connections(); n > 66 {
					t.Errorf("%d connections", n)
				}
			})
		})
	}
}

func TestSilentTLSClientsDoNotKeepOthersFromTheirHandshake(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startSecured(t, config.SSL, Options{})
		for range runtime.GOMAXPROCS(0) + 1 {
			s.connect(2, nil)
		}
		advance(time.Second)
		began := time.Now()
		if s.connect(2, s.ca.ClientConfig("server", nil)).principal(); time.Since(began) > time.Second {
			t.Errorf("the handshake took %v, want no wait", time.Since(began))
		}
	})
}

// Each of its round trips is shorter than evictAfter, but not all of them together.
func TestDistantClientIsNotEvictedBesideStalledOnesOfItsAddress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startSecured(t, config.SASLPlaintext, Options{Requests: RequestLimits{BudgetSize: 1 << 20}})
		distant := s.connect(2, nil)
		go func() {
			for range 300 {
				s.connect(2, nil)
			}
		}()
		advance(evictAfter * 3 / 4)
		distant.handshake("PLAIN")
		advance(evictAfter * 3 / 4)
		if distant.authenticate("\x00bob\x00b"); distant.principal() != "bob" {
			t.Error("the client was not served")
		}
		advance(time.Minute)
	})
}

func TestUnauthenticatedClientsShareAByteLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startSecured(t, config.SASLPlaintext, Options{})
		large := frame(&kmsg.SASLAuthenticateRequest{SASLAuthBytes: make([]byte, 500_000)}, 1)
		for range 40 {
			c := s.connect(2, nil)
			c.handshake("PLAIN")
			_, _ = c.Write(large[:len(large)-1]) // fails once the limit is reached
		}
		advance(time.Second)
		if n := s.Connections(); n > sharedPendingBytes/450_000 || s.Stats().RequestMemory != 0 {
			t.Errorf("%d connections hold their messages, %d bytes of the budgets", n, s.Stats().RequestMemory)
		}
		if c := s.connect(2, nil); c.login("alice", "a").ErrorCode != 0 {
			t.Error("a small message was rejected")
		}
	})
}

// Batched reads and writes must not lose or reorder bytes, with and without a free batch buffer.
func TestLargeMessagesOverTLS(t *testing.T) {
	content := make([]byte, 3<<20+17)
	for i := range content {
		content[i] = byte(i * 31 / 7)
	}
	path := filepath.Join(t.TempDir(), "segment")
	if err := os.WriteFile(path, content, 0o600); err != nil {
		t.Fatal(err)
	}
	file, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	s := startSecured(t, config.SSL, Options{Listen: net.Listen, Handlers: []Handler{
		produceHandler(func(r *Request) Response {
			records := r.Produce.Topics[0].Partitions[0].Records
			if !bytes.Equal(records, content[:len(records)]) {
				t.Errorf("a request of %d bytes was altered", len(records))
			}
			head := kbin.AppendInt32(kbin.AppendInt32(nil, int32(4+len(records))), r.CorrelationID)
			return ReplySegments(wire.Segments{Total: 8 + len(records), List: []wire.Segment{
				{Bytes: head}, {Range: wire.FileRange{File: diskFile{file}, Length: len(records)}},
			}}, nil)
		}),
	}})
	sizes := []int{1, 4000, tlsRecord - 40, tlsRecord, 100_000, tlsBatch, 1 << 20, len(content), 5, 1 << 20}
	for range 2 {
		c := s.connect(0, s.ca.ClientConfig("server", nil))
		go func() {
			for i, size := range sizes {
				req := produceRequest(1)
				req.Topics[0].Partitions[0].Records = content[:size]
				_, _ = c.Write(frame(req, int32(i))) // a failure shows in the responses
			}
		}()
		for i, size := range sizes {
			if !bytes.Equal(c.wantResponse(int32(i)), content[:size]) {
				t.Errorf("a response of %d bytes was altered", size)
			}
		}
		for s.takeBatch() {
		}
	}
}

// Without the password, no byte sequence reaches a handler.
func FuzzHandshake(f *testing.F) {
	handshake := func(version int16, mechanism string) []byte {
		return frame(&kmsg.SASLHandshakeRequest{Version: version, Mechanism: mechanism}, 1)
	}
	versions := frame(&kmsg.ApiVersionsRequest{Version: 3, ClientSoftwareName: "a", ClientSoftwareVersion: "1"}, 0)
	message := frame(&kmsg.SASLAuthenticateRequest{Version: 2, SASLAuthBytes: []byte("n,,n=alice,r=x")}, 2)
	f.Add(bytes.Join([][]byte{versions, handshake(1, "SCRAM-SHA-256"), message, message}, nil))
	f.Add(kbin.AppendBytes(handshake(0, "PLAIN"), []byte("\x00carol\x00c")))
	s := startSecured(f, config.SASLPlaintext, Options{Listen: net.Listen},
		`sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required user_carol="k7Qz0vXw9";`)
	f.Fuzz(func(t *testing.T, input []byte) {
		nc := &scriptedConn{Reader: bytes.NewReader(input)}
		c := s.newConn(s.listeners[0], nc, nil)
		defer c.kill(nil)
		c.pending = c.ln.pending.add(c, "")
		if err := c.authenticate(); err == nil || s.Stats().Panics > 0 {
			t.Errorf("authentication ended with %v", err)
		}
	})
}

// scriptedConn delivers fixed input and discards all output.
type scriptedConn struct {
	net.Conn
	*bytes.Reader
}

func (c *scriptedConn) Read(p []byte) (int, error)     { return c.Reader.Read(p) }
func (*scriptedConn) Write(p []byte) (int, error)      { return len(p), nil }
func (*scriptedConn) RemoteAddr() net.Addr             { return &net.TCPAddr{} }
func (*scriptedConn) SetWriteDeadline(time.Time) error { return nil }

func TestReauthenticationMessagesAreSmall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startSecured(t, config.SASLPlaintext, Options{}, "connections.max.reauth.ms=60000")
		c := s.connect(2, nil)
		c.login("alice", "a")
		c.handshake("PLAIN")
		c.send([]byte{0, 2, 0, 0})
		c.wantClosed()
		s.wantFailure("a message of 131072 bytes")
	})
}

type nobodyIsANode struct{ security.AllowAll }

func (nobodyIsANode) Authorize(security.RequestContext, security.Operation, security.Resource) bool {
	return false
}

func TestControlPlaneMemoryNeedsClusterAction(t *testing.T) {
	for authorizer, administrative := range map[security.Authorizer]bool{security.AllowAll{}: false, nobodyIsANode{}: true} {
		_, addr := start(t, Options{
			Authorizer: authorizer, Listeners: []Listener{{Name: "C", Address: "127.0.0.1:0", Scope: wire.ScopeController}},
			Handlers: []Handler{{Key: 3, Scopes: wire.ScopeController, ControlPlane: true, Handle: func(r *Request) Response {
				if r.Administrative() != administrative {
					t.Errorf("%T: the request has the wrong budget", authorizer)
				}
				return okMetadata(r)
			}}},
		})
		roundTrip[*kmsg.MetadataResponse](dialRaw(t, addr), metadataRequest())
	}
}

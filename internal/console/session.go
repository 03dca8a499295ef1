package console

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/access"
)

const (
	maxSessions        = 256
	sessionIdleTimeout = 30 * time.Minute
	sessionLifetime    = 12 * time.Hour
	maxSessionRequests = 6
	maxIdleClients     = 3
	// clientLifetime makes a session authenticate again, so that it ends soon after its credentials are revoked.
	clientLifetime = time.Minute
	sweepInterval  = 30 * time.Second
	// responseTimeout is how long a broker may take to connect or respond before the client tries another.
	responseTimeout = 2 * time.Second
	// hungTime is how long new connections to a broker fail at once after it did not respond.
	hungTime = 10 * time.Second
)

// session holds a user's credentials and Kafka clients. An anonymous console has one session for everyone.
//
// A client serves one request at a time: brokers process a connection in order, and cancelling a request closes its
// connection, so pages that shared a client would delay and fail each other.
type session struct {
	user      string         // empty if anonymous
	mechanism sasl.Mechanism // nil if anonymous
	browser   netip.Addr     // from which the user has logged in; the zero value if anonymous
	started   time.Time
	lastUsed  time.Time // guarded by sessions.mu
	requests  semaphore
	ended     atomic.Bool // by logout, expiry or rejected credentials

	mu   sync.Mutex
	idle []pooledClient
}

type pooledClient struct {
	*kgo.Client
	created time.Time
}

func newSession(user string, mechanism sasl.Mechanism, now time.Time) *session {
	return &session{
		user: user, mechanism: mechanism, started: now, lastUsed: now, requests: make(semaphore, maxSessionRequests),
	}
}

func (s *session) expired(now time.Time) bool {
	return s.ended.Load() || now.Sub(s.lastUsed) > sessionIdleTimeout || now.Sub(s.started) > sessionLifetime
}

// take removes an idle client from the pool, if there is one.
func (s *session) take(now time.Time) (client pooledClient, ok bool) {
	s.closeClients(now.Add(-clientLifetime))
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.idle) == 0 {
		return client, false
	}
	client, s.idle = s.idle[len(s.idle)-1], s.idle[:len(s.idle)-1]
	return client, true
}

// put returns a client to the pool, or closes it.
func (s *session) put(client pooledClient) {
	s.mu.Lock()
	keep := len(s.idle) < maxIdleClients && !s.ended.Load()
	if keep {
		s.idle = append(s.idle, client)
	}
	s.mu.Unlock()
	if !keep {
		client.Close()
	}
}

// closeClients closes the idle clients that were created before a time, and all if the session has ended.
func (s *session) closeClients(before time.Time) {
	var old []pooledClient
	s.mu.Lock()
	s.idle = slices.DeleteFunc(s.idle, func(c pooledClient) bool {
		remove := s.ended.Load() || c.created.Before(before)
		if remove {
			old = append(old, c)
		}
		return remove
	})
	s.mu.Unlock()
	for _, c := range old {
		c.Close()
	}
}

func (s *session) end() {
	s.ended.Store(true)
	s.closeClients(time.Time{})
}

// sessions is the table of logins. Its keys are hashes of the cookies, so that lookup times reveal nothing.
type sessions struct {
	mu        sync.Mutex
	byToken   map[[sha256.Size]byte]*session
	anonymous *session
}

// add registers s and returns its cookie. If the table is full, the user with the most sessions loses the one that has
// been idle longest.
func (t *sessions) add(s *session) (token string) {
	token = rand.Text()
	t.mu.Lock()
	if t.byToken == nil {
		t.byToken = map[[sha256.Size]byte]*session{}
	}
	var victim *session
	if len(t.byToken) >= maxSessions {
		counts := map[string]int{}
		for _, other := range t.byToken {
			counts[other.user]++
		}
		victim = slices.MaxFunc(slices.Collect(maps.Values(t.byToken)), func(a, b *session) int {
			if a.user != b.user && counts[a.user] != counts[b.user] {
				return counts[a.user] - counts[b.user]
			}
			return b.lastUsed.Compare(a.lastUsed)
		})
		maps.DeleteFunc(t.byToken, func(_ [sha256.Size]byte, other *session) bool { return other == victim })
	}
	t.byToken[sha256.Sum256([]byte(token))] = s
	t.mu.Unlock()
	if victim != nil {
		victim.end()
	}
	return token
}

// find returns the live session of a cookie, or nil. If active is set, it restarts the idle timeout.
func (t *sessions) find(token string, now time.Time, active bool) *session {
	t.mu.Lock()
	defer t.mu.Unlock()
	s := t.byToken[sha256.Sum256([]byte(token))]
	if s == nil || s.expired(now) {
		return nil
	}
	if active {
		s.lastUsed = now
	}
	return s
}

// shared returns the anonymous session, which does not expire.
func (t *sessions) shared() *session {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.anonymous == nil {
		t.anonymous = newSession("", nil, time.Time{})
	}
	return t.anonymous
}

func (t *sessions) all() []*session {
	shared := t.shared()
	t.mu.Lock()
	defer t.mu.Unlock()
	return append(slices.Collect(maps.Values(t.byToken)), shared)
}

// sweep removes expired sessions and closes old clients.
func (t *sessions) sweep(now time.Time) {
	all := t.all()
	t.mu.Lock()
	maps.DeleteFunc(t.byToken, func(_ [sha256.Size]byte, s *session) bool {
		if s.expired(now) {
			s.ended.Store(true)
			all = append(all, s) // it may have been added since
		}
		return s.ended.Load()
	})
	t.mu.Unlock()
	for _, s := range all {
		s.closeClients(now.Add(-clientLifetime))
	}
}

func (t *sessions) closeAll() {
	for _, s := range t.all() {
		s.end()
	}
}

// startSweeper must be called during a request.
func (h *Handler) startSweeper() {
	h.sweeper.Do(func() {
		h.running.Go(func() {
			ticker := time.NewTicker(sweepInterval)
			defer ticker.Stop()
			for {
				select {
				case now := <-ticker.C:
					h.sessions.sweep(now)
				case <-h.stopping.Done():
					return
				}
			}
		})
	})
}

// hungBrokers remembers the addresses at which connection setup timed out. A client picks any broker for metadata, so
// without this, a hung broker would delay pages that do not need it.
type hungBrokers struct {
	mu    sync.Mutex
	until map[string]time.Time
}

func (b *hungBrokers) add(address string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.until == nil {
		b.until = map[string]time.Time{}
	}
	maps.DeleteFunc(b.until, func(_ string, until time.Time) bool { return time.Now().After(until) })
	b.until[address] = time.Now().Add(hungTime)
}

func (b *hungBrokers) has(address string) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return time.Now().Before(b.until[address])
}

// connectHook observes the connections of a session's client.
type connectHook struct {
	hung    *hungBrokers
	session *session
	cluster Cluster
}

// OnBrokerConnect is called after the dial, ApiVersions and SASL.
func (k connectHook) OnBrokerConnect(broker kgo.BrokerMetadata, took time.Duration, _ net.Conn, err error) {
	address := net.JoinHostPort(broker.Host, strconv.Itoa(int(broker.Port)))
	own := address == k.cluster.Bound || address == k.cluster.Advertised
	switch {
	case access.IsAuthenticationFailure(err):
		// Only this node decides: another broker may not have applied a new credential yet.
		if own {
			k.session.ended.Store(true)
		}
	case err != nil && took >= responseTimeout/2 && !own && !errors.Is(err, context.Canceled):
		k.hung.add(address)
	}
}

// newClient returns a client with the session's credentials. The caller closes it.
func (h *Handler) newClient(cluster Cluster, s *session, extra ...kgo.Opt) (*kgo.Client, error) {
	dial := func(ctx context.Context, network, address string) (net.Conn, error) {
		timeout := &net.OpError{Op: "dial", Net: network, Err: syscall.ETIMEDOUT} // retried, unlike a context's error
		if h.hung.has(address) {
			return nil, timeout
		}
		if address == cluster.Advertised {
			address = cluster.Bound // behind a port mapping, a node cannot reach its own advertised address
		}
		limited, cancel := context.WithTimeout(ctx, responseTimeout)
		defer cancel()
		conn, err := cluster.Dial(limited, network, address)
		if err != nil && limited.Err() != nil && ctx.Err() == nil {
			return nil, timeout
		}
		if err == nil && address == cluster.Bound {
			conn = cluster.ConnectedFor(conn, s.browser)
		}
		return conn, err
	}
	// A page gives up on a broker sooner than a command does.
	options := append(admin.Options(),
		kgo.SeedBrokers(cluster.Bound), kgo.Dialer(dial), kgo.ClientID("stele-console"), kgo.DisableClientMetrics(),
		kgo.WithHooks(connectHook{&h.hung, s, cluster}), kgo.RequestTimeoutOverhead(responseTimeout),
		kgo.RetryTimeout(admin.QueryTimeout), kgo.RequestRetries(5),
		kgo.RetryBackoffFn(func(tries int) time.Duration { return time.Duration(tries) * 50 * time.Millisecond }),
	)
	if s.mechanism != nil {
		options = append(options, kgo.SASL(s.mechanism))
	}
	return kgo.NewClient(append(options, extra...)...)
}

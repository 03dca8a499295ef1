// Package console is the web console: server-rendered pages over package admin, with embedded assets.
//
// It reaches the cluster only as a Kafka client with the credentials of the logged-in user, so the brokers enforce
// ACLs and quotas. It has no credentials of its own, and keeps no cluster state: charts are computed
// from what the brokers have recorded. Templates, clients and the one background goroutine are created on first use.
//
// Everything that comes from the cluster is hostile. It reaches the browser only through html/template, and the
// Content-Security-Policy allows no inline script or style. GET requests change nothing.
//
// All locks are leaves. Start reading at Handler.ServeHTTP, and at Handler.routes for the list of pages.
package console

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/admin/payload"
	"github.com/stelelog/stele/internal/base/fair"
)

// Cluster describes the client listener through which the console reaches the brokers.
type Cluster struct {
	// Bound and Advertised are the addresses of the listener on this node.
	Bound, Advertised string
	// Dial connects to a broker, including the TLS handshake.
	Dial func(ctx context.Context, network, address string) (net.Conn, error)
	// ConnectedFor tells the broker for which browser the console has opened conn, and returns the connection to use.
	ConnectedFor func(conn net.Conn, browser netip.Addr) net.Conn
	// ReserveDecoding waits until an owner's share of the broker's memory has room for so many bytes.
	ReserveDecoding func(ctx context.Context, owner fair.Owner, bytes int64) (release func(), err error)
	// Mechanisms are the SASL mechanisms for logins. If there are none, the console is anonymous.
	Mechanisms []string
	// Hosts are the node's advertised host names.
	Hosts []string
	// HasRegistry is set if the node serves the built-in schema registry.
	HasRegistry bool
}

// Options configures a Handler.
type Options struct {
	Node int32
	// Cluster is called for each request. Its error is shown, without authentication, in place of any page.
	Cluster func() (Cluster, error)
	// Registry, unless it is nil, decodes records instead of the built-in registry.
	Registry *payload.Registry
	// Hosts are accepted in the Host header, besides IP addresses, localhost and Cluster.Hosts.
	Hosts []string
	// RemoteAnonymous serves a console without logins also to requests that are not local.
	RemoteAnonymous bool
	// RemotePlaintext accepts logins that are neither local nor over TLS.
	RemotePlaintext bool
	// ReadOnly rejects every action, whatever the user's ACLs allow.
	ReadOnly bool
	// PathPrefix is where a proxy serves the console, such as "/stele", or empty. It must need no escaping in a URL or in
	// HTML, and must not end with a slash.
	PathPrefix string
	Logger     *slog.Logger
}

const (
	// requestTimeout bounds a request, including the time that it waits for a slot.
	requestTimeout = 15 * time.Second
	maxRequests    = 16
	// maxScans limits the requests that read records, which need the most memory.
	maxScans     = 2
	maxFormBytes = 2 << 20
)

// Handler serves the console. It is safe for concurrent use.
type Handler struct {
	o        Options
	mux      func() *http.ServeMux
	sessions sessions
	logins   loginLimiter
	hung     hungBrokers

	prefixAdder *strings.Replacer

	requests, scans, authentications semaphore

	stopping context.Context
	stop     context.CancelFunc
	mu       sync.Mutex     // orders running.Add before running.Wait
	running  sync.WaitGroup // requests and the sweeper
	sweeper  sync.Once
}

// New returns a console. It allocates almost nothing until the first request. Call Close to release it.
func New(o Options) *Handler {
	h := &Handler{
		o: o, requests: make(semaphore, maxRequests), scans: make(semaphore, maxScans),
		authentications: make(semaphore, maxAuthentications),
	}
	h.prefixAdder = newPrefixAdder(o.PathPrefix)
	h.mux = sync.OnceValue(h.routes)
	h.stopping, h.stop = context.WithCancel(context.Background())
	return h
}

// Close cancels the running requests, waits for them, and ends all sessions.
func (h *Handler) Close() {
	h.mu.Lock()
	h.stop()
	h.mu.Unlock()
	h.running.Wait()
	h.sessions.closeAll()
}

func (h *Handler) routes() *http.ServeMux {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /static/{file...}", serveStatic)
	mux.Handle("GET /login", h.public(loginPage))
	mux.Handle("POST /login", h.public(login))
	mux.Handle("POST /logout", h.public(authenticated(logout)))
	for pattern, serve := range map[string]func(*request) error{
		"/":                              func(*request) error { return notFound("there is no such page") },
		"GET /{$}":                       overviewPage,
		"GET /activity/{chart}":          activityChart,
		"GET /applications/{name}":       applicationPage,
		"GET /brokers/{id}":              brokerPage,
		"GET /clients":                   clientsPage,
		"GET /client":                    clientPage,
		"POST /elect":                    electLeaders,
		"GET /topics":                    topicsPage,
		"GET /create-topic":              createTopicPage,
		"POST /create-topic":             createTopic,
		"GET /topics/{topic}":            topicPage,
		"GET /topics/{topic}/consumers":  consumersPage,
		"GET /topics/{topic}/config":     configPage,
		"POST /topics/{topic}/config":    alterConfig,
		"POST /topics/{topic}/grow":      addPartitions,
		"POST /topics/{topic}/replicas":  changeReplicas,
		"GET /topics/{topic}/trim":       trimPage,
		"POST /topics/{topic}/trim":      trimTopic,
		"POST /topics/{topic}/delete":    deleteTopic,
		"GET /topics/{topic}/messages":   messagesPage,
		"GET /topics/{topic}/redrive":    redrivePage,
		"POST /topics/{topic}/redrive":   sendRedriveStep,
		"GET /topics/{topic}/produce":    producePage,
		"POST /topics/{topic}/produce":   produce,
		"GET /topics/{topic}/p/{p}":      readingRecords(partitionPage),
		"GET /topics/{topic}/p/{p}/{at}": recordPage,
		// Group IDs are arbitrary strings, such as "..", so they cannot be path segments.
		"GET /groups":        groupsPage,
		"GET /group":         readingRecords(groupPage),
		"GET /group/lag":     groupLag,
		"GET /group/reset":   resetPage,
		"POST /group/reset":  resetOffsets,
		"GET /group/skip":    readingRecords(skipPage),
		"POST /group/skip":   readingRecords(skipRecord),
		"POST /group/delete": deleteGroup,
		"GET /events":        readingRecords(eventsPage),
		"GET /history":       readingRecords(historyPage),
		"GET /transactions":  transactionsPage,
		"GET /reassignments": reassignmentsPage,
		"GET /balancer":      balancerPage,
		"GET /users":         usersPage,
		"GET /acls":          aclsPage,
		"GET /schemas":       schemasPage,
		"GET /schema":        readingRecords(schemaPage),
		"GET /quotas":        quotasPage,

		"GET /backup":          readingRecords(backupPage),
		"GET /notifications":   notificationsPage,
		"POST /notifications":  testReceiver,
		"GET /deleted-topics":  deletedTopicsPage,
		"POST /deleted-topics": undeleteTopic,
		"GET /create-user":     createUserPage,
		"POST /create-user":    createUser,
		"GET /user":            userPage,
		"POST /user":           changePassword,
		"POST /user/delete":    deleteUser,
		"GET /add-acls":        addACLsPage,
		"POST /add-acls":       addACLs,
		"POST /acls/remove":    removeACL,
	} {
		if h.o.ReadOnly && strings.HasPrefix(pattern, http.MethodPost) {
			serve = rejectChange
		}
		mux.Handle(pattern, h.public(authenticated(serve)))
	}
	return mux
}

// ServeHTTP serves a page, an action or an asset.
func (h *Handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	h.mu.Lock()
	stopped := h.stopping.Err() != nil
	if !stopped {
		h.running.Add(1)
	}
	h.mu.Unlock()
	if stopped {
		http.Error(w, "the node is stopping", http.StatusServiceUnavailable)
		return
	}
	defer h.running.Done()
	ctx, cancel := context.WithTimeout(r.Context(), requestTimeout)
	defer cancel()
	defer context.AfterFunc(h.stopping, cancel)()
	// The deadlines fail only on a closed connection. The server clears both for the next request.
	control := http.NewResponseController(w)
	_ = control.SetWriteDeadline(time.Now().Add(2 * requestTimeout))
	if r.ContentLength != 0 {
		_ = control.SetReadDeadline(time.Now().Add(requestTimeout))
	}
	setSecurityHeaders(w.Header())
	h.route(w, r.WithContext(ctx))
}

// public serves a page that needs no session, if the request passes the access checks.
func (h *Handler) public(serve func(*request) error) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, hr *http.Request) {
		r := &request{Request: hr, w: w, h: h, ctx: hr.Context(), status: http.StatusOK}
		err := r.checkAccess()
		if err == nil {
			err = serve(r)
		}
		if err != nil {
			r.fail(err)
		}
	})
}

// readingRecords limits the pages that hold records in memory, such as the whole event topic, like scans.
func readingRecords(page func(*request) error) func(*request) error {
	return func(r *request) error {
		release, err := r.h.scans.acquire(r.ctx)
		if err != nil {
			return err
		}
		defer release()
		return page(r)
	}
}

// semaphore limits concurrent work to its capacity.
type semaphore chan struct{}

// acquire waits for a slot, and returns the function that frees it. That may be called repeatedly.
func (s semaphore) acquire(ctx context.Context) (release func(), err error) {
	select {
	case s <- struct{}{}:
		return sync.OnceFunc(func() { <-s }), nil
	case <-ctx.Done():
		return nil, errors.New("the console is busy with other requests; try again")
	}
}

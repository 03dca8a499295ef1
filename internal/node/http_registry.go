package node

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/security/authn"
	"github.com/stelelog/stele/internal/security/localhttp"
	"github.com/stelelog/stele/internal/telemetry/metrics"
)

// This file serves schema.registry.listen. It authenticates the clients, and the registry authorizes their requests.

const (
	registryContentType = "application/vnd.schemaregistry.v1+json"
	maxRegistryBody     = 1 << 20
	// Of the requests with more than smallRegistryBody bytes, only maxLargeRegistryRequests are served at once.
	smallRegistryBody, maxLargeRegistryRequests = 64 << 10, 8
	// registryTransferTimeout limits the reading of a request's body, and the writing of its response.
	registryTransferTimeout = 15 * time.Second
)

// startRegistry listens for the clients of the schema registry, if that is on.
func (h *httpPart) startRegistry() error {
	address, isDefault := h.config.String(config.SchemaRegistryListen), !h.config.IsSet(config.SchemaRegistryListen)
	if isDefault {
		address = h.opts.DefaultRegistryAddress
	}
	// Dedicated controllers often share a file with the brokers.
	if address == "" || !h.config.HasRole("broker") {
		return nil
	}
	h.broker.registryAddress = &extension.RegistryAddress{TLS: h.security.secured(config.HTTPListener) != nil}
	socket, err := h.listenSocket("tcp", address)
	if err != nil && isDefault {
		h.logger.Warn("applications cannot reach the schema registry, because its default address is not available; set "+
			"schema.registry.listen", "address", address, "cause", err)
		return nil
	}
	if err != nil {
		return fmt.Errorf("schema.registry.listen: %w; choose another host:port, or none to turn the registry off", err)
	}
	_, port, _ := net.SplitHostPort(socket.Addr().String())
	h.broker.registryAddress.Port, _ = strconv.Atoi(port)
	large := make(chan struct{}, maxLargeRegistryRequests)
	serve := func(w http.ResponseWriter, r *http.Request) {
		resp := h.serveRegistry(w, r, large)
		// Other libraries try the next node after status 503, but franz-go does so only if the connection fails. Its application
		// would get an error whenever a node restarts.
		if resp.Status == http.StatusServiceUnavailable && r.UserAgent() == "franz-go" {
			panic(http.ErrAbortHandler) // net/http closes the connection
		}
		w.Header().Set("Content-Type", registryContentTypeFor(r))
		w.Header().Set("X-Content-Type-Options", "nosniff")
		// After a switchover, the next connection may reach the cluster that accepts the request.
		if resp.Status >= http.StatusUnprocessableEntity {
			w.Header().Set("Connection", "close")
		}
		_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(registryTransferTimeout)) // fails only if closed
		w.WriteHeader(resp.Status)
		_, _ = w.Write(resp.Body) // the client has gone
	}
	bound := func(string, string) (net.Listener, error) { return socket, nil }
	h.registryEndpoint, err = metrics.Start(bound, address, http.HandlerFunc(serve))
	h.stopWithNode(h.registryEndpoint)
	return err
}

// registryContentTypeFor returns the plain type for a generic HTTP client, which may have no decoder for any other.
func registryContentTypeFor(r *http.Request) string {
	if accepted := r.Header.Get("Accept"); strings.Contains(accepted, "application/json") && !strings.Contains(accepted, registryContentType) {
		return "application/json"
	}
	return registryContentType
}

func registryFailure(status int, message string) extension.RegistryResponse {
	body, _ := json.Marshal(map[string]any{"error_code": status, "message": message}) // cannot fail
	return extension.RegistryResponse{Status: status, Body: body}
}

// serveRegistry returns the response to a request. large has a slot for each request with a large body.
func (h *httpPart) serveRegistry(w http.ResponseWriter, r *http.Request, large chan struct{}) extension.RegistryResponse {
	if !chans.IsClosed(h.broker.serving) {
		return registryFailure(http.StatusServiceUnavailable, "this node is still starting; try again, or use another node")
	}
	// Any web page could otherwise change the registry of a development node, which needs no login.
	if mayComeFromAnotherSite(r) {
		return registryFailure(http.StatusForbidden, "the schema registry is not served to web pages; use the console")
	}
	host, _, _ := net.SplitHostPort(r.RemoteAddr)
	client := security.RequestContext{ClientAddr: net.ParseIP(host), APIKey: -1, Listener: config.HTTPListener}
	principal, err := h.registryPrincipal(r, client.ClientAddr)
	if err != nil {
		w.Header().Set("WWW-Authenticate", `Basic realm="Stele", charset="UTF-8"`)
		return registryFailure(http.StatusUnauthorized, err.Error())
	}
	client.Principal = principal
	request := extension.RegistryRequest{Method: r.Method, Target: r.URL.RequestURI()}
	if r.ContentLength < 0 || r.ContentLength > smallRegistryBody {
		select {
		case large <- struct{}{}:
			defer func() { <-large }()
		case <-time.After(registryTransferTimeout):
			return registryFailure(http.StatusServiceUnavailable, "too many large requests are in progress; try again")
		}
	}
	if r.ContentLength != 0 {
		control := http.NewResponseController(w)
		_ = control.SetReadDeadline(time.Now().Add(registryTransferTimeout)) // fails only if closed
		request.Body, err = io.ReadAll(http.MaxBytesReader(w, r.Body, maxRegistryBody))
		if err != nil {
			return registryFailure(http.StatusRequestEntityTooLarge, fmt.Sprintf("the request must have at most %d bytes, and "+
				"arrive within %v", maxRegistryBody, registryTransferTimeout))
		}
		_ = control.SetReadDeadline(time.Time{}) // its expiry would cancel a request that waits for a failover
	}
	return h.broker.registry.Serve(r.Context(), client, request)
}

// clientsLogIn reports whether any listener asks applications who they are.
func (h *httpPart) clientsLogIn() bool {
	listeners, betweenBrokers := h.clientAuthenticators(), h.security.secured(h.config.InterBrokerListener())
	return slices.ContainsFunc(listeners, func(l *authn.Server) bool {
		asksForCertificate := l.TLS != nil && l.TLS.ClientAuth != tls.NoClientCert
		// With TLS and without SASL, the Helm chart requires certificates only from the nodes.
		isOnlyForNodes := len(listeners) > 1 && betweenBrokers != nil && l == betweenBrokers.Server()
		return len(l.Mechanisms) > 0 || (asksForCertificate && !isOnlyForNodes)
	})
}

// registryPrincipal authenticates a client of the registry as the client listeners would. Its error is for that client.
func (h *httpPart) registryPrincipal(r *http.Request, ip net.IP) (security.Principal, error) {
	// Clients often send a password anyway, because their settings are shared with another environment.
	if !h.clientsLogIn() {
		return security.Anonymous, nil
	}
	authorization := r.Header.Get("Authorization")
	if authorization == "" {
		principal, err := h.principal(r, ip)
		if err != nil {
			err = errors.New("log in with the user name and the password of your Kafka client, as in basic.auth.user.info=USER:PASSWORD")
		}
		return principal, err
	}
	if r.TLS == nil && !localhttp.IsLocal(r) {
		return security.Anonymous, errors.New("logins from other hosts need TLS; set http.security.protocol=SSL on the brokers")
	}
	user, password, isBasic := r.BasicAuth()
	key := loginKey{digest: h.logins.digest(authorization), hasCertificate: hasCertificate(r)}
	for i := range key.credentials {
		key.credentials[i], _ = h.security.credentials().ScramCredentials().Get(metadata.ScramKey{User: user, Mechanism: int8(i + 1)})
	}
	if principal, isKnown := h.logins.lookup(key); isKnown {
		return principal, nil
	}
	scheme, token, _ := strings.Cut(authorization, " ")
	principal, err := h.verifyLogin(r.Context(), ip, fmt.Sprintf("%.10s", scheme), func(listeners []*authn.Server) (authn.Identity, error) {
		open := h.openTo(r, listeners)
		if !slices.ContainsFunc(open, func(l *authn.Server) bool { return len(l.Mechanisms) > 0 }) {
			return authn.Identity{}, errors.New("no listener for applications accepts a password or a token without a client certificate")
		}
		if !isBasic {
			return logInWithSASL(r.Context(), open, ip, config.MechanismOAuthBearer, "n,,\x01auth=Bearer "+token+"\x01\x01")
		}
		if identity, err := logInWithSASL(r.Context(), open, ip, config.MechanismPlain, "\x00"+user+"\x00"+password); err == nil {
			return identity, nil
		}
		return authn.VerifyPassword(h.security.credentials(), user, password, listeners...)
	})
	if err != nil {
		return principal, errors.New("the user name, the password or the token is wrong")
	}
	// A token's signature is cheap to check, and the token may expire at any time.
	if isBasic {
		h.logins.remember(key, principal)
	}
	return principal, nil
}

// openTo returns the listeners whose logins a request may use. A listener that also demands a certificate must not be reduced to its
// password, and the logins of the listener between the brokers are not for applications, if those have another listener with SASL.
func (h *httpPart) openTo(r *http.Request, listeners []*authn.Server) []*authn.Server {
	betweenBrokers := h.security.secured(h.config.InterBrokerListener())
	isBetweenBrokers := func(l *authn.Server) bool { return betweenBrokers != nil && l == betweenBrokers.Server() }
	hasOtherLogins := slices.ContainsFunc(listeners, func(l *authn.Server) bool { return !isBetweenBrokers(l) && len(l.Mechanisms) > 0 })
	return slices.DeleteFunc(slices.Clone(listeners), func(l *authn.Server) bool {
		needsCertificate := l.TLS != nil && (l.TLS.ClientAuth == tls.RequireAnyClientCert || l.TLS.ClientAuth == tls.RequireAndVerifyClientCert)
		return (needsCertificate && !hasCertificate(r)) || (hasOtherLogins && isBetweenBrokers(l))
	})
}

func hasCertificate(r *http.Request) bool { return r.TLS != nil && len(r.TLS.PeerCertificates) > 0 }

// logInWithSASL tries the only message of a mechanism on each listener that has the mechanism.
func logInWithSASL(ctx context.Context, listeners []*authn.Server, ip net.IP, mechanism, message string) (authn.Identity, error) {
	for _, l := range listeners {
		if exchange := l.Begin(mechanism, ip); exchange != nil {
			if _, identity, _ := exchange.Step(ctx, []byte(message)); identity != nil {
				return *identity, nil
			}
		}
	}
	return authn.Identity{}, fmt.Errorf("no listener accepts the credentials with %s", mechanism)
}

// loginCache remembers correct passwords. HTTP sends the password with each request, and checking it takes milliseconds.
type loginCache struct {
	mu      sync.Mutex // a leaf
	salt    string
	entries map[loginKey]security.Principal
	since   time.Time
}

// loginKey includes the user's stored credentials, so that a password stops working as soon as it is changed or deleted.
type loginKey struct {
	digest         [sha256.Size]byte
	credentials    [2]*metadata.UserScramCredentialRecord // for SHA-256 and SHA-512
	hasCertificate bool
}

// The cache is emptied when it is this large or this old. The age matters for PLAIN, whose passwords are in the settings.
const maxCachedLogins, maxLoginAge = 4096, time.Minute

func (c *loginCache) digest(authorization string) [sha256.Size]byte {
	c.mu.Lock()
	if c.salt == "" {
		c.salt = rand.Text()
	}
	salt := c.salt
	c.mu.Unlock()
	return sha256.Sum256([]byte(salt + authorization))
}

func (c *loginCache) lookup(key loginKey) (principal security.Principal, isKnown bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	principal, isKnown = c.entries[key]
	return principal, isKnown && time.Since(c.since) < maxLoginAge
}

func (c *loginCache) remember(key loginKey, principal security.Principal) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.entries == nil || len(c.entries) >= maxCachedLogins || time.Since(c.since) >= maxLoginAge {
		c.entries, c.since = map[loginKey]security.Principal{}, time.Now()
	}
	c.entries[key] = principal
}

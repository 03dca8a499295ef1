package node

import (
	"context"
	"crypto/tls"
	"errors"
	"hash/crc32"
	"net"
	"net/http"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/security/authn"
	"github.com/stelelog/stele/internal/security/localhttp"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// listenSocket opens the socket of http.listen or schema.registry.listen, with TLS if http.security.protocol is SSL.
func (h *httpPart) listenSocket(network, address string) (net.Listener, error) {
	l, err := h.opts.Listen(network, address)
	if err != nil {
		return nil, err
	}
	l = limitedListener{l, &h.connections}
	secured := h.security.secured(config.HTTPListener)
	if secured == nil {
		return l, nil
	}
	return tls.NewListener(l, &tls.Config{GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) {
		return secured.Server().TLS, nil
	}}), nil
}

var errNoCredentials = errors.New("no credentials")

// principal authenticates a request over TLS, by its SCRAM user name and password or by its client certificate.
func (h *httpPart) principal(r *http.Request, ip net.IP) (security.Principal, error) {
	if r.TLS == nil {
		return security.Anonymous, errNoCredentials
	}
	user, password, basic := r.BasicAuth()
	if !basic {
		principal, err := h.security.secured(config.HTTPListener).Server().CertificatePrincipal(*r.TLS)
		if err == nil && principal == security.Anonymous {
			err = errNoCredentials
		}
		return principal, err
	}
	return h.verifyLogin(r.Context(), ip, "Basic", func(listeners []*authn.Server) (authn.Identity, error) {
		return authn.VerifyPassword(h.security.credentials(), user, password, listeners...)
	})
}

// clientAuthenticators returns the state of the client listeners that use TLS or SASL.
func (h *httpPart) clientAuthenticators() (listeners []*authn.Server) {
	for _, listener := range h.config.ClientListeners() {
		if secured := h.security.secured(listener.Name); secured != nil && secured.Server() != nil {
			listeners = append(listeners, secured.Server())
		}
	}
	return listeners
}

// verifyLogin calls verify with the clientAuthenticators, and records a failure. scheme is that of the header Authorization.
func (h *httpPart) verifyLogin(
	ctx context.Context, ip net.IP, scheme string, verify func([]*authn.Server) (authn.Identity, error),
) (security.Principal, error) {
	// One at a time, with the delay after a failure, which bounds both the CPU time and the rate of guesses. An address has only one
	// place in that queue, so that its guesses delay another address by one failure at most.
	ofAddress := h.waitingForLogin[crc32.ChecksumIEEE(ip)%uint32(len(h.waitingForLogin))]
	for _, lock := range []chan struct{}{ofAddress, h.checkingPassword} {
		select {
		case lock <- struct{}{}:
			defer func() { <-lock }()
		case <-ctx.Done():
			return security.Anonymous, ctx.Err()
		}
	}
	identity, err := verify(h.clientAuthenticators())
	if err != nil {
		h.ledger.Record(h.logger, events.Entry{
			Reason: events.AuthenticationFailed, Cause: err.Error(), Actor: "client at " + ip.String(),
			Info: events.AuthenticationInfo{Host: ip.String(), Listener: config.HTTPListener, Mechanism: scheme},
		})
		// Not cut short if the client disconnects, and capped because other clients wait for the lock.
		<-time.After(min(h.config.Duration(config.ConnectionFailedAuthenticationDelayMs), time.Second))
	}
	return identity.Principal, err
}

// mayComeFromAnotherSite reports whether a page of another site may have made a browser send a request.
func mayComeFromAnotherSite(r *http.Request) bool {
	switch r.Header.Get("Sec-Fetch-Site") {
	case "none", "same-origin":
		return false
	case "":
		// Programs do not send the header. But neither does a browser to http://0.0.0.0, which reaches loopback.
		return strings.HasPrefix(r.UserAgent(), "Mozilla/") || r.Header.Get("Origin") != ""
	}
	return true
}

// forAdministrators restricts next to local programs and to principals with ALTER on the cluster.
func (h *httpPart) forAdministrators(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		// A browser is a local program, and also sends an administrator's credentials to other hosts by itself.
		if mayComeFromAnotherSite(r) {
			http.Error(w, "profiles are not served to pages of other sites; use curl or go tool pprof", http.StatusForbidden)
			return
		}
		if localhttp.IsLocal(r) {
			next.ServeHTTP(w, r)
			return
		}
		host, _, _ := net.SplitHostPort(r.RemoteAddr)
		ip := net.ParseIP(host)
		principal, err := h.principal(r, ip)
		client := security.RequestContext{
			Principal: principal, ClientAddr: ip, APIKey: -1, Listener: config.HTTPListener,
		}
		switch {
		case r.TLS == nil:
			http.Error(w, "profiles are served only on loopback, or to administrators with http.security.protocol=SSL",
				http.StatusForbidden)
		case err != nil:
			w.Header().Set("WWW-Authenticate", `Basic realm="Stele", charset="UTF-8"`)
			http.Error(w, "authenticate with a SCRAM user name and password, or with a client certificate",
				http.StatusUnauthorized)
		case !h.security.authorizer.Authorize(client, security.Alter, security.TheCluster):
			http.Error(w, principal.String()+" lacks ALTER on the cluster", http.StatusForbidden)
		default:
			next.ServeHTTP(w, r)
		}
	})
}

// newAddressLocks returns the locks that the addresses of clients share by their hash.
func newAddressLocks() (locks [64]chan struct{}) {
	for i := range locks {
		locks[i] = make(chan struct{}, 1)
	}
	return locks
}

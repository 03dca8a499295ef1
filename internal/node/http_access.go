package node

import (
	"crypto/tls"
	"errors"
	"net"
	"net/http"
	"time"

	"github.com/stelelog/stele/internal/admin/console"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/security/authn"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// listenHTTPSocket opens the socket of http.listen, with TLS if http.security.protocol is SSL.
func (n *Node) listenHTTPSocket(network, address string) (net.Listener, error) {
	l, err := n.opts.Listen(network, address)
	if err != nil {
		return nil, err
	}
	l = &evictingListener{Listener: l}
	secured := n.secured(config.HTTPListener)
	if secured == nil {
		return l, nil
	}
	return tls.NewListener(l, &tls.Config{GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) {
		return secured.Server().TLS, nil
	}}), nil
}

var errNoCredentials = errors.New("no credentials")

// httpPrincipal authenticates a request over TLS, by its SCRAM user name and password or by its client certificate.
func (n *Node) httpPrincipal(r *http.Request, ip net.IP) (security.Principal, error) {
	if r.TLS == nil {
		return security.Anonymous, errNoCredentials
	}
	user, password, basic := r.BasicAuth()
	if !basic {
		principal, err := n.secured(config.HTTPListener).Server().CertificatePrincipal(*r.TLS)
		if err == nil && principal == security.Anonymous {
			err = errNoCredentials
		}
		return principal, err
	}
	// One at a time, with the delay after a failure, which bounds both the CPU time and the rate of guesses.
	select {
	case n.checkingPassword <- struct{}{}:
		defer func() { <-n.checkingPassword }()
	case <-r.Context().Done():
		return security.Anonymous, r.Context().Err()
	}
	identity, err := authn.VerifyPassword(n.credentials(), user, password)
	if err != nil {
		ledger.Record(n.logger, ledger.Entry{
			Reason: ledger.AuthenticationFailed, Cause: err.Error(), Actor: "client at " + ip.String(),
			Info: ledger.AuthenticationInfo{Host: ip.String(), Listener: config.HTTPListener, Mechanism: "Basic"},
		})
		// Not cut short if the client disconnects, and capped because other clients wait for the lock.
		<-time.After(min(n.config.Duration("connection.failed.authentication.delay.ms"), time.Second))
	}
	return identity.Principal, err
}

// forAdministrators restricts h to local programs and to principals with ALTER on the cluster.
func (n *Node) forAdministrators(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if console.IsLocal(r) {
			h.ServeHTTP(w, r)
			return
		}
		host, _, _ := net.SplitHostPort(r.RemoteAddr)
		ip := net.ParseIP(host)
		principal, err := n.httpPrincipal(r, ip)
		client := security.RequestContext{Principal: principal, ClientAddr: ip, APIKey: -1, Listener: config.HTTPListener}
		switch {
		case r.TLS == nil:
			http.Error(w, "profiles are served only on loopback, or to administrators with http.security.protocol=SSL",
				http.StatusForbidden)
		case err != nil:
			w.Header().Set("WWW-Authenticate", `Basic realm="Stele", charset="UTF-8"`)
			http.Error(w, "authenticate with a SCRAM user name and password, or with a client certificate",
				http.StatusUnauthorized)
		case !n.authorizer.Authorize(client, security.Alter, security.TheCluster):
			http.Error(w, principal.String()+" lacks ALTER on the cluster", http.StatusForbidden)
		default:
			h.ServeHTTP(w, r)
		}
	})
}

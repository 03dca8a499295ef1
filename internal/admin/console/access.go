package console

import (
	"cmp"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"
)

const contentSecurityPolicy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; " +
	"connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'"

func setSecurityHeaders(h http.Header) {
	h.Set("Content-Security-Policy", contentSecurityPolicy)
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Cross-Origin-Resource-Policy", "same-origin")
	h.Set("Referrer-Policy", "same-origin")
	h.Set("Cache-Control", "no-store")
}

// IsLocal reports whether a request comes from a program on this host, and not through a proxy or from a web page whose
// host name was rebound to a loopback address. A proxy that forwards TCP from loopback to loopback is undetectable.
func IsLocal(r *http.Request) bool {
	// Service mesh sidecars connect from another loopback address, or to the pod's address.
	peer, err := netip.ParseAddrPort(r.RemoteAddr)
	if addr := peer.Addr().Unmap(); err != nil || addr != netip.IPv6Loopback() && addr.String() != "127.0.0.1" {
		return false
	}
	if own, ok := r.Context().Value(http.LocalAddrContextKey).(*net.TCPAddr); ok && !own.IP.IsLoopback() {
		return false
	}
	// By default nginx adds no header and replaces Host, but it uses HTTP/1.0.
	if !r.ProtoAtLeast(1, 1) {
		return false
	}
	for name := range r.Header {
		if name == "Forwarded" || name == "Via" || name == "X-Real-Ip" || strings.HasPrefix(name, "X-Forwarded-") ||
			strings.HasPrefix(name, "X-Envoy-") {
			return false
		}
	}
	addr, err := netip.ParseAddr(hostOf(r))
	return hostOf(r) == "localhost" || err == nil && (addr.IsLoopback() || addr.IsUnspecified())
}

// hostOf returns the Host header without the port.
func hostOf(r *http.Request) string {
	if host, _, err := net.SplitHostPort(r.Host); err == nil {
		return host
	}
	return strings.Trim(r.Host, "[]")
}

// checkAccess sets r.cluster, and returns an error unless the request may reach the console at all.
func (r *request) checkAccess() (err error) {
	o := &r.h.o
	if r.cluster, err = o.Cluster(); err != nil {
		return &pageError{http.StatusServiceUnavailable, "The console is not available on this node", err.Error()}
	}
	local, host := IsLocal(r.Request), hostOf(r.Request)
	_, notAddress := netip.ParseAddr(host)
	forbidden := func(title, text string) error { return &pageError{http.StatusForbidden, title, text} }
	switch anonymous := len(r.cluster.Mechanisms) == 0; {
	case anonymous && !local && !o.RemoteAnonymous:
		return forbidden("The console is served only to this host", "clients of this cluster do not authenticate, so "+
			"anyone who reached the console could read and delete records. Open it as localhost, for example through "+
			"`ssh -L` or `kubectl port-forward`, or set `console.remote.anonymous.enable=true`")
	case !anonymous && !local && r.TLS == nil && !o.RemotePlaintext:
		return forbidden("Logging in requires HTTPS", "your password would cross the network unencrypted. Set "+
			"`http.security.protocol=SSL`, or `console.remote.plaintext.enable=true` behind a proxy that terminates TLS")
	// DNS rebinding needs a name that the attacker controls, so addresses are safe.
	case notAddress != nil && !slices.ContainsFunc(slices.Concat(o.Hosts, r.cluster.Hosts, []string{"localhost"}),
		func(allowed string) bool { return strings.EqualFold(allowed, host) }):
		return forbidden("Unknown host name", "add this host name to `console.hosts`; the check prevents DNS rebinding")
	}
	// Another site may link to a page, but not load one in the background.
	site := cmp.Or(r.Header.Get("Sec-Fetch-Site"), "none")
	embedded := site != "none" && site != "same-origin" && r.Header.Get("Sec-Fetch-Dest") != "document"
	if embedded || new(http.CrossOriginProtection).Check(r.Request) != nil {
		return forbidden("Cross-origin request", "the console accepts actions only from its own pages")
	}
	return nil
}

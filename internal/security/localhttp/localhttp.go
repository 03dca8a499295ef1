// Package localhttp tells whether an HTTP request comes from the node's own host. The web console and the profiles
// serve such requests without authentication.
package localhttp

import (
	"net"
	"net/http"
	"net/netip"
	"strings"
)

// IsLocal reports whether a request comes from a program on this host, and not through a proxy or from a web page whose
// host name was rebound to a loopback address. A proxy that forwards TCP from loopback to loopback is undetectable.
func IsLocal(r *http.Request) bool {
	// Service mesh sidecars connect from another loopback address, or to the pod's address.
	peer, err := netip.ParseAddrPort(r.RemoteAddr)
	if addr := peer.Addr().Unmap(); err != nil || (addr != netip.IPv6Loopback() && addr.String() != "127.0.0.1") {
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
	addr, err := netip.ParseAddr(Host(r))
	return Host(r) == "localhost" || (err == nil && (addr.IsLoopback() || addr.IsUnspecified()))
}

// Host returns the Host header without the port.
func Host(r *http.Request) string {
	if host, _, err := net.SplitHostPort(r.Host); err == nil {
		return host
	}
	return strings.Trim(r.Host, "[]")
}

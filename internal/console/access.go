package console

import (
	"cmp"
	"net/http"
	"net/netip"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/security/localhttp"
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

// checkAccess sets r.cluster, and returns an error unless the request may reach the console at all.
func (r *request) checkAccess() (err error) {
	o := &r.h.o
	r.cluster, err = o.Cluster()
	if err != nil {
		return &pageError{http.StatusServiceUnavailable, "The console is not available on this node", err.Error()}
	}
	local, host := localhttp.IsLocal(r.Request), localhttp.Host(r.Request)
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

// rejectChange replaces every action of a read-only console.
func rejectChange(*request) error {
	return &pageError{http.StatusForbidden, "This console is read-only",
		"nothing was changed, because this node has `console.read.only=true`; use the command line"}
}

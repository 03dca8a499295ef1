package network

import (
	"net"
	"slices"

	"github.com/stelelog/stele/internal/security"
)

// maxAuditedDenials bounds the audit work that one request can cause.
const maxAuditedDenials = 16

// Denial is an operation that Authorize denied.
type Denial struct {
	Operation security.Operation
	Resource  security.Resource
}

// Denials returns the request's audited denials.
func (r *Request) Denials() []Denial { return r.denials }

// Authorize reports whether the request's principal may perform op on a resource that the client asked for. The
// request's first distinct denials are audited. Only the request's handler may call it.
func (r *Request) Authorize(op security.Operation, resource security.Resource) bool {
	silent := len(r.denials) == maxAuditedDenials || slices.Contains(r.denials, Denial{op, resource})
	allowed := r.conn.srv.opts.Authorizer.Authorize(r.securityContext(silent), op, resource)
	if !allowed && !silent {
		r.denials = append(r.denials, Denial{op, resource})
	}
	return allowed
}

// Permits is Authorize without auditing, for a check that filters a listing or has an alternative. It is safe for
// concurrent use, also after the response.
func (r *Request) Permits(op security.Operation, resource security.Resource) bool {
	return r.conn.srv.opts.Authorizer.Authorize(r.securityContext(true), op, resource)
}

// PermitsOther is Permits for another client than the request's.
func (r *Request) PermitsOther(
	principal security.Principal, host net.IP, op security.Operation, resource security.Resource,
) bool {
	other := security.RequestContext{Principal: principal, ClientAddr: host, Listener: r.Listener, Silent: true}
	return r.conn.srv.opts.Authorizer.Authorize(other, op, resource)
}

// OtherHasAccess reports whether another client than the request's may write or read any topic, or act as a node.
func (r *Request) OtherHasAccess(principal security.Principal, host net.IP) bool {
	other := security.RequestContext{Principal: principal, ClientAddr: host, Listener: r.Listener, Silent: true}
	authorizer := r.conn.srv.opts.Authorizer
	return authorizer.AuthorizeAny(other, security.Write, security.Topic) ||
		authorizer.AuthorizeAny(other, security.Read, security.Topic) ||
		authorizer.AuthorizeAny(other, security.ClusterAction, security.Cluster)
}

// PermitsAny reports whether the request's principal may perform op on at least one resource of a type.
func (r *Request) PermitsAny(op security.Operation, kind security.ResourceType) bool {
	return r.conn.srv.opts.Authorizer.AuthorizeAny(r.securityContext(true), op, kind)
}

// AuthorizerReady reports whether the authorizer can decide this request yet.
func (r *Request) AuthorizerReady() bool { return r.conn.srv.opts.Authorizer.Ready(r.Principal) }

// HasAuthorizer reports whether the node enforces ACLs.
func (r *Request) HasAuthorizer() bool {
	_, none := r.conn.srv.opts.Authorizer.(security.AllowAll)
	return !none
}

func (r *Request) securityContext(silent bool) security.RequestContext {
	return security.RequestContext{
		Principal: r.Principal, ClientAddr: r.ClientAddr, Listener: r.Listener,
		APIKey: r.Key, APIVersion: r.Version, ClientID: r.ClientID, Silent: silent,
	}
}

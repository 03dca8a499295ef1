package acl

import (
	"fmt"
	"net/netip"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/security"
)

// Authorizer is the security.Authorizer that authorizer.class.name enables. All fields are required.
type Authorizer struct {
	Policy Policy
	// Image returns the newest committed metadata, or nil until the node has caught up with the metadata log. It must
	// not block.
	Image func() *metadata.Image
	// OnDenied is called for each denial, except those of silent checks.
	OnDenied func(security.RequestContext, security.Operation, security.Resource, Decision)
}

// Authorize implements security.Authorizer. Until the ACLs are loaded, it allows only super users.
func (a *Authorizer) Authorize(ctx security.RequestContext, op security.Operation, resource security.Resource) bool {
	decision := Decision{Basis: NotLoaded}
	if image := a.Image(); image != nil {
		decision = a.Policy.Decide(image.ACLIndex(), ctx.Principal, clientOf(ctx), op, resource)
		if !decision.Allowed() && isQueryOfWatcher(ctx, op) {
			// The brokers of a cluster that came from Kafka often have only CLUSTER_ACTION. That already lets them fetch
			// the metadata log and every partition, so describing reveals nothing more.
			asBroker := a.Policy.Decide(image.ACLIndex(), ctx.Principal, clientOf(ctx), security.ClusterAction, security.TheCluster)
			if asBroker.Allowed() {
				return true
			}
		}
	} else if a.Policy.SuperUsers[ctx.Principal] {
		decision.Basis = SuperUser
	}
	allowed := decision.Allowed()
	if !allowed && !ctx.Silent {
		a.OnDenied(ctx, op, resource, decision)
	}
	return allowed
}

// isQueryOfWatcher reports whether a request claims to be from a broker that runs doctor, and changes nothing.
func isQueryOfWatcher(ctx security.RequestContext, op security.Operation) bool {
	listsProducers := op == security.Read && ctx.APIKey == int16(kmsg.DescribeProducers)
	isQuery := op == security.Describe || op == security.DescribeConfigs || listsProducers
	return isQuery && ctx.ClientID == extension.WatcherClientID
}

// AuthorizeAny implements security.Authorizer.
func (a *Authorizer) AuthorizeAny(ctx security.RequestContext, op security.Operation, kind security.ResourceType) bool {
	image := a.Image()
	if image == nil {
		return a.Policy.SuperUsers[ctx.Principal]
	}
	return a.Policy.AllowsAny(image.ACLIndex(), ctx.Principal, clientOf(ctx), op, kind)
}

// Ready implements security.Authorizer.
func (a *Authorizer) Ready(principal security.Principal) bool {
	return a.Image() != nil || a.Policy.SuperUsers[principal]
}

func clientOf(ctx security.RequestContext) netip.Addr {
	address, _ := netip.AddrFromSlice(ctx.ClientAddr) // the zero Addr on a network without IP addresses
	return address
}

// Format returns an ACL in one line, such as "ALLOW User:alice READ on TOPIC orders (prefixed) from *".
func Format(e *Entry) string {
	permission, pattern := "ALLOW", ""
	if e.PermissionType == metadata.ACLDeny {
		permission = "DENY"
	}
	if e.PatternType == metadata.ACLPrefixed {
		pattern = " (prefixed)"
	}
	return fmt.Sprintf("%s %s %s on %s %s%s from %s", permission, e.Principal, security.Operation(e.Operation),
		security.ResourceType(e.ResourceType), e.ResourceName, pattern, e.Host)
}

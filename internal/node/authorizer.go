package node

import (
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/control/quorum"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/wire"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/security/acl"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// aclSources holds the metadata from which a node's authorizer reads the ACLs. A role's entry is nil until that role
// has caught up with the metadata log, because older ACLs may lack a DENY.
type aclSources struct {
	broker     atomic.Pointer[metadata.Image]
	controller atomic.Pointer[quorum.Host]
	starting   atomic.Pointer[quorum.Host] // the controller, before it is known to have caught up
}

// newest returns the newer of the roles' images, or nil. Both contain only committed records.
func (s *aclSources) newest() *metadata.Image {
	image, host := s.broker.Load(), s.controller.Load()
	if host == nil {
		// An active controller has caught up, and must serve before its own registration is committed.
		if host = s.starting.Load(); host == nil || image != nil || !host.Status().Active {
			return image
		}
	}
	if committed := host.Committed(); image == nil || committed.Offset() > image.Offset() {
		return committed
	}
	return image
}

// configureAuthorizer sets n.authorizer according to authorizer.class.name.
func (n *Node) configureAuthorizer() error {
	c := n.config
	if n.authorizer = n.opts.Authorizer; n.authorizer != nil {
		return nil
	}
	if c.String("authorizer.class.name") == "" {
		n.authorizer = security.AllowAll{}
		for _, name := range []string{"super.users", "allow.everyone.if.no.acl.found"} {
			if c.IsSet(name) {
				n.logger.Warn("setting ignored", "name", name,
					"cause", "ACLs are not enforced; set authorizer.class.name="+config.StandardAuthorizer)
			}
		}
		return nil
	}
	policy := acl.NewPolicy(config.SplitPrincipals(c.String("super.users")), c.Bool("allow.everyone.if.no.acl.found"))
	if c.HasRole("controller") && len(c.List("controller.quorum.voters")) > 1 && len(policy.SuperUsers) == 0 {
		return errors.New("super.users is empty: add the principals of all controllers, because they must elect a " +
			"leader before they can load any ACL")
	}
	n.authorizer = &acl.Authorizer{Policy: policy, Image: n.acls.newest, OnDenied: n.recordDenial}
	return nil
}

// recordDenial records the audit event of a denied operation.
func (n *Node) recordDenial(
	ctx security.RequestContext, op security.Operation, resource security.Resource, decision acl.Decision,
) {
	api, _ := wire.Lookup(ctx.APIKey)
	info := ledger.DenialInfo{
		Principal: ctx.Principal.String(), Host: ctx.ClientAddr.String(), Operation: op.String(),
		ResourceType: resource.Type.String(), Resource: resource.Name, API: api.Name, Listener: ctx.Listener,
	}
	entry := ledger.Entry{Reason: ledger.NoAllowACL, Actor: ledger.Client(ctx.ClientID, info.Host)}
	switch decision.Basis {
	case acl.DenyACL:
		entry.Reason, info.ACL = ledger.DenyACL, acl.Format(decision.Entry)
	case acl.NotLoaded:
		entry.Reason = ledger.ACLsNotLoaded
	}
	switch resource.Type {
	case security.Topic:
		entry.Topic = resource.Name
	case security.Group:
		entry.Group = resource.Name
	}
	entry.Cause = fmt.Sprintf("%s may not %s %s %s: %s", info.Principal, op, resource.Type, resource.Name,
		entry.Reason.Description())
	entry.Info = info
	n.denials.Add(1)
	ledger.Record(n.logger, entry)
}

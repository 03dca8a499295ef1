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
	broker     atomic.Pointer[metadata.Image] // also that of a dedicated controller while it is an observer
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

// configureAuthorizer sets s.authorizer according to authorizer.class.name.
func (s *securityPart) configureAuthorizer() error {
	c := s.config
	s.authorizer = s.opts.Authorizer
	if s.authorizer != nil {
		return nil
	}
	if c.String(config.AuthorizerClassName) == "" {
		s.authorizer = security.AllowAll{}
		for _, key := range []config.BrokerKey{config.SuperUsers, config.AllowEveryoneIfNoACLFound} {
			if c.IsSet(key) {
				s.logger.Warn("setting ignored", "name", key.Name(),
					"cause", "ACLs are not enforced; set authorizer.class.name="+config.StandardAuthorizer)
			}
		}
		return nil
	}
	policy := acl.NewPolicy(config.SplitPrincipals(c.String(config.SuperUsers)),
		c.Bool(config.AllowEveryoneIfNoACLFound))
	if c.HasRole("controller") && len(c.List(config.ControllerQuorumVoters)) > 1 && len(policy.SuperUsers) == 0 {
		return errors.New("super.users is empty: add the principals of all controllers, because they must elect a " +
			"leader before they can load any ACL")
	}
	s.authorizer = &acl.Authorizer{Policy: policy, Image: s.acls.newest, OnDenied: s.recordDenial}
	return nil
}

// recordDenial records the audit event of a denied operation.
func (s *securityPart) recordDenial(
	ctx security.RequestContext, op security.Operation, resource security.Resource, decision acl.Decision,
) {
	api, _ := wire.Lookup(ctx.APIKey)
	info := events.DenialInfo{
		Principal: ctx.Principal.String(), Host: ctx.ClientAddr.String(), Operation: op.String(),
		ResourceType: resource.Type.String(), Resource: resource.Name, API: api.Name, Listener: ctx.Listener,
	}
	entry := events.Entry{Reason: events.NoAllowACL, Actor: events.Client(ctx.ClientID, info.Host)}
	switch decision.Basis {
	case acl.DenyACL:
		entry.Reason, info.ACL = events.DenyACL, acl.Format(decision.Entry)
	case acl.NotLoaded:
		entry.Reason = events.ACLsNotLoaded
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
	s.denials.Add(1)
	s.ledger.Record(s.logger, entry)
}

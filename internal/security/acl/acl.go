// Package acl decides requests from the ACLs in the metadata log, with the semantics of Kafka's StandardAuthorizer
// (KIP-801). docs/reference/authorization.md states the rules.
//
// Start with [Policy.Decide]. An [Authorizer] applies a Policy to the node's newest metadata image. It has no state of
// its own, takes no lock, and allocates nothing for an allowed request.
package acl

import (
	"net/netip"
	"strings"

	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/security"
)

// Entry is one ACL.
type Entry = metadata.AccessControlEntryRecord

// Everyone is the principal of ACLs that apply to all principals, whatever their type.
var Everyone = security.Principal{Type: "User", Name: metadata.ACLWildcard}

// Policy holds the static settings of the authorizer.
type Policy struct {
	SuperUsers   map[security.Principal]bool // super.users
	AllowIfNoACL bool                        // allow.everyone.if.no.acl.found
}

// NewPolicy returns the policy for the values of the two settings.
func NewPolicy(superUsers []string, allowIfNoACL bool) Policy {
	p := Policy{SuperUsers: map[security.Principal]bool{}, AllowIfNoACL: allowIfNoACL}
	for _, principal := range superUsers {
		p.SuperUsers[security.ParsePrincipal(principal)] = true
	}
	return p
}

// Basis is the rule that decided a request. The values are stable and appear in JSON output.
type Basis string

// The rules, in the order in which they apply.
const (
	SuperUser     Basis = "super-user"      // allowed by super.users
	NotLoaded     Basis = "acls-not-loaded" // denied because the node has not loaded the ACLs yet
	DenyACL       Basis = "deny-acl"        // denied by Decision.Entry
	AllowACL      Basis = "allow-acl"       // allowed by Decision.Entry
	NoResourceACL Basis = "no-acl-found"    // allowed by allow.everyone.if.no.acl.found
	NoAllowACL    Basis = "no-allow-acl"    // denied because no ACL allows it
)

// Decision is the result of one check.
type Decision struct {
	Basis Basis
	Entry *Entry // nil unless Basis is DenyACL or AllowACL
}

// Allowed reports whether the operation is allowed.
func (d Decision) Allowed() bool {
	return d.Basis == AllowACL || d.Basis == SuperUser || d.Basis == NoResourceACL
}

// Decide decides whether principal, connected from client, may perform op on resource. If client is the zero Addr, only
// ACLs for every host apply.
func (p Policy) Decide(
	acls metadata.ACLIndex, principal security.Principal, client netip.Addr, op security.Operation,
	resource security.Resource,
) Decision {
	if p.SuperUsers[principal] {
		return Decision{Basis: SuperUser}
	}
	var allow, deny *Entry
	for _, subject := range [...]security.Principal{Everyone, principal} {
		acls.Matching(subject.Type, subject.Name, client, int8(resource.Type), resource.Name, func(e *Entry) {
			switch named := security.Operation(e.Operation); {
			case e.PermissionType == metadata.ACLAllow && implies(named, op):
				allow = e
			case e.PermissionType == metadata.ACLDeny && (named == op || named == security.All):
				deny = e
			}
		})
	}
	switch {
	case deny != nil:
		return Decision{DenyACL, deny}
	case allow != nil:
		return Decision{AllowACL, allow}
	case p.AllowIfNoACL && !acls.Covers(int8(resource.Type), resource.Name):
		return Decision{Basis: NoResourceACL}
	}
	return Decision{Basis: NoAllowACL}
}

// Covers reports whether wider is an ALLOW entry that allows all that the entry narrower names.
func Covers(wider, narrower *Entry) bool {
	coversPrincipal := wider.Principal == narrower.Principal || wider.Principal == "User:"+metadata.ACLWildcard
	coversHost := wider.Host == narrower.Host || wider.Host == metadata.ACLWildcard
	coversOperation := implies(security.Operation(wider.Operation), security.Operation(narrower.Operation))
	return wider.PermissionType == metadata.ACLAllow && coversPrincipal && coversHost && coversOperation && coversResource(wider, narrower)
}

func coversResource(wider, narrower *Entry) bool {
	isForAll := func(e *Entry) bool {
		return e.PatternType == metadata.ACLLiteral && e.ResourceName == metadata.ACLWildcard
	}
	switch {
	case wider.ResourceType != narrower.ResourceType:
		return false
	case isForAll(wider), isForAll(narrower):
		return isForAll(wider)
	case wider.PatternType == metadata.ACLPrefixed:
		return strings.HasPrefix(narrower.ResourceName, wider.ResourceName)
	}
	return narrower.PatternType == metadata.ACLLiteral && narrower.ResourceName == wider.ResourceName
}

// implies reports whether an ACL that allows granted also allows op. A DENY ACL implies nothing.
func implies(granted, op security.Operation) bool {
	switch granted {
	case op, security.All:
		return true
	case security.Read, security.Write, security.Delete, security.Alter:
		return op == security.Describe
	case security.AlterConfigs:
		return op == security.DescribeConfigs
	}
	return false
}

// unusedSuffix, appended to a prefix, gives a name that only that prefix and shorter ones match.
const unusedSuffix = "\x00"

// AllowsAny reports whether principal may perform op on at least one resource of a type, which need not exist
// (KIP-679). Its cost depends only on the principal's own ACLs and those of Everyone.
func (p Policy) AllowsAny(
	acls metadata.ACLIndex, principal security.Principal, client netip.Addr, op security.Operation,
	kind security.ResourceType,
) bool {
	allows := func(name string) bool {
		return p.Decide(acls, principal, client, op, security.Resource{Type: kind, Name: name}).Allowed()
	}
	if allows(unusedSuffix) { // a super user, a wildcard ACL, or allow.everyone.if.no.acl.found
		return true
	}
	for _, subject := range [...]security.Principal{principal, Everyone} {
		for e := range acls.OfPrincipal(subject.String(), int8(kind)) {
			if e.PermissionType != metadata.ACLAllow || !implies(security.Operation(e.Operation), op) {
				continue
			}
			if (e.PatternType == metadata.ACLPrefixed && allows(e.ResourceName+unusedSuffix)) || allows(e.ResourceName) {
				return true
			}
		}
	}
	return false
}

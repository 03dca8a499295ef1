package rules

import (
	"fmt"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/security/acl"
)

// DenialCause is what the ACLs say about the first denial of one principal.
type DenialCause struct {
	admin.AccessExplanation
	Own []acl.Entry // the principal's ACLs on any resource of that type
}

// explainDenial adds to the finding about a principal why the ACLs deny its first request.
func (s *Snapshot) explainDenial(f *Finding, principal string) {
	cause, known := s.DenialCauses[principal]
	if !known {
		return
	}
	decision := cause.Decisions[0]
	if decision.Allowed() {
		return // the ACL has just been added
	}
	if decision.Entry != nil {
		f.Summary += ", by the ACL " + decision.Reason()
		f.Advice = "a DENY takes precedence over every ALLOW: remove or narrow it if this user should have access"
		f.Fix = cause.removeDeny(principal, f.Fix)
		return
	}
	if cause.OpenWithoutACLs {
		f.Evidence = append(f.Evidence, fmt.Sprintf("%s is no longer open to everyone, because it has an ACL: "+
			"allow.everyone.if.no.acl.found applies only to a resource without any", decision.Resource.Name))
	}
	// A near miss is the usual cause: another host, another spelling of the principal, or a literal name that was meant as a prefix.
	if len(cause.OnResources) > 0 {
		f.Evidence = append(f.Evidence, "the ACLs on that resource do not match this user, host and operation: "+listACLs(cause.OnResources))
	}
	others := slices.DeleteFunc(slices.Clone(cause.Own), func(e acl.Entry) bool {
		return slices.ContainsFunc(cause.OnResources, func(on acl.Entry) bool { return acl.Format(&on) == acl.Format(&e) })
	})
	if len(others) > 0 {
		f.Evidence = append(f.Evidence, "this user's other ACLs do not match that name: "+listACLs(others))
	}
}

// removeDeny returns the command that removes the deciding DENY, followed by grant if no ACL would then allow the
// request. It returns "" if the operator has to decide how to narrow the ACLs.
func (c DenialCause) removeDeny(principal, grant string) string {
	deny := c.Decisions[0].Entry
	isForOneResource := deny.PatternType == metadata.ACLLiteral && deny.ResourceName != "*"
	if deny.Principal != principal || !isForOneResource {
		return "" // the removal would also give access to other users or resources
	}
	if len(c.Commands) == 1 {
		return c.Commands[0]
	}
	// The second command may instead remove a further DENY, which can be a broad one.
	lacksOnlyAllow := len(c.Commands) == 2 && strings.HasPrefix(c.Commands[1], "stele acl add ")
	if lacksOnlyAllow && grant != "" {
		return c.Commands[0] + " && " + grant
	}
	return ""
}

// isOrdinaryAccess reports whether doctor may print a command that grants an access. A client chooses what it is denied, so
// it could otherwise have an operator paste a command that hands over the cluster.
func isOrdinaryAccess(principal, operation, resourceType, resource string) bool {
	isEveryone := principal == anonymous || principal == "User:*"
	isInternalTopic := resourceType == "TOPIC" && strings.HasPrefix(resource, "__")
	if isEveryone || isInternalTopic {
		return false
	}
	if resourceType == "CLUSTER" {
		return operation == "IDEMPOTENT_WRITE"
	}
	return slices.Contains([]string{"READ", "WRITE", "DESCRIBE"}, operation)
}

// withholdDangerousGrant replaces the advice for a denial, unless that denial is of an ordinary access.
func withholdDangerousGrant(f *Finding, y *Symptom) {
	d := y.Denial
	switch {
	case isOrdinaryAccess(y.Principal, d.Operation, d.ResourceType, d.Resource):
		if f.Quiet {
			f.Advice = "this user has no access to any topic yet, so first make sure that you know who runs the client; " + f.Advice
		}
		return
	case d.Operation == "CLUSTER_ACTION":
		f.Advice = "only the cluster's own nodes may send such requests, which can read every topic; unless that host is one " +
			"of your nodes, find out who runs the client, and withdraw its credentials"
	case y.Principal == anonymous:
		f.Advice = "the client has not logged in: give it credentials, because an ACL for this user would apply to everyone"
	default:
		f.Advice = "this is more access than a producer or consumer needs: find out who runs the client, and why, before " +
			"you change any ACL"
	}
	f.Fix = "stele events --kind denied"
}

func listACLs(entries []acl.Entry) string {
	var texts []string
	for i := range entries {
		texts = append(texts, acl.Format(&entries[i]))
	}
	return listOf(texts)
}

package rules

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/admin/access"
	"github.com/stelelog/stele/internal/admin/applications"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/security/acl"
	"github.com/stelelog/stele/internal/telemetry/activity"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// DenialCause is what the ACLs say about the first denial of one principal.
type DenialCause struct {
	access.AccessExplanation
	Own []acl.Entry // the principal's ACLs on any resource of that type
}

// mayHaveLostAccess reports whether a denied user may have had that access before. Any user can ask for the topic of
// another team, which must not notify anybody.
func (s *Snapshot) mayHaveLostAccess(y *Symptom) bool {
	// A user without any access is either a stranger, or has lost all of its access.
	// A declared application has no reason to ask for anything that it does not need.
	if y.Unauthorized || !s.HasAllRecentEvents || s.Declared.Applications.OfPrincipal(y.Principal) != nil {
		return true
	}
	// The incident outlasts the event of the change.
	keys := (&Finding{Check: AccessDenied, symptoms: []*Symptom{y}}).Keys()
	if s.openIncident(func(i extension.Incident) bool { return overlap(i.Keys, keys) }) != nil {
		return true
	}
	return slices.ContainsFunc(s.Recent, func(e *events.Event) bool { return s.mayHaveRevoked(e, y) })
}

// pastDenialTime is how long after its last occurrence a denial counts as stopped.
const pastDenialTime = time.Minute

// isPastDenial reports whether a symptom is a denial that has stopped, and is only worth a note. The denial of a user that may
// have lost its access stays a finding: such a denial often stops because the application has exited.
func (s *Snapshot) isPastDenial(y *Symptom) bool {
	hasStopped := !y.Ongoing && y.LatestMs >= pastDenialTime.Milliseconds()
	return y.Denial != nil && hasStopped && (y.ofStranger || !s.mayHaveLostAccess(y))
}

func (s *Snapshot) pastDenialNotes() (notes []string) {
	for _, y := range s.symptomsWithStrangersMarked(func(_ int32, y *activity.Symptom) bool { return y.Denial != nil }) {
		if s.isPastDenial(y) {
			notes = append(notes, fmt.Sprintf("%s was denied access%s, %s; `stele events --kind denied` has the details; "+
				"if it should have access, grant that with `stele acl add`",
				y.who(), prefixed(" to ", y.what()), y.when()))
		}
	}
	return notes
}

// mayHaveRevoked reports whether an event is a change of an ACL that can have caused a denial.
func (s *Snapshot) mayHaveRevoked(e *events.Event, y *Symptom) bool {
	if e.Reason != events.ACLCreated && e.Reason != events.ACLDeleted {
		return false
	}
	changed := events.Decode[events.AccessInfo](e).ACL
	isOfUser := strings.Contains(changed, " "+y.Principal+" ") || strings.Contains(changed, " User:* ")
	takesAway := (e.Reason == events.ACLDeleted) == strings.HasPrefix(changed, "ALLOW")
	// With allow.everyone.if.no.acl.found, the first ACL of a resource locks all other users out.
	return (isOfUser && takesAway) || s.DenialCauses[y.Principal].OpenWithoutACLs
}

// passwordChanges describes the latest change of the password of each user that fails to log in.
func (s *Snapshot) passwordChanges(all []*Symptom) (lines []string) {
	verbs := map[events.Reason]string{events.CredentialSet: "set", events.CredentialDeleted: "deleted"}
	for _, y := range all {
		change := lastEvent(s.Recent, func(e *events.Event) bool {
			return verbs[e.Reason] != "" && "User:"+events.Decode[events.AccessInfo](e).User == y.Principal
		})
		if change != nil && y.Error == activity.AuthenticationFailed {
			lines = append(lines, fmt.Sprintf("the password of %s was %s at %s by %s", y.Principal, verbs[change.Reason],
				humanize.Time(&change.Time), change.Actor))
		}
	}
	return distinct(lines)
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

// adviseEntry replaces the command that grants an application access, which the next `stele apply --prune` would undo.
func adviseEntry(f *Finding, a *extension.Application, denials []activity.Denial) {
	denials = slices.DeleteFunc(denials, func(d activity.Denial) bool {
		return !isOrdinaryAccess(a.Principal(), d.Operation, d.ResourceType, d.Resource)
	})
	f.Advice, f.Fix = cmp.Or(applications.GrantAdvice(a, denials), f.Advice), ""
}

// withholdDangerousGrant replaces the advice for a denial, unless that denial is of an ordinary access.
func withholdDangerousGrant(f *Finding, y *Symptom) {
	d := y.Denial
	switch {
	case isOrdinaryAccess(y.Principal, d.Operation, d.ResourceType, d.Resource):
		if f.Quiet && y.Unauthorized {
			f.Advice = "this user has no access to any topic yet, so first make sure that you know who runs the client; " + f.Advice
		} else if f.Quiet {
			f.Advice = "no recent change of an ACL has taken this access away, so first ask the owner of that resource; " + f.Advice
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

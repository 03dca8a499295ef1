package access

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/security/acl"
)

// Access is an operation on a resource.
type Access struct {
	Operation security.Operation
	Resource  security.Resource
}

// AccessQuery asks whether a principal has some accesses.
type AccessQuery struct {
	Principal security.Principal
	Host      netip.Addr // zero if unknown
	Accesses  []Access
	// CommandSuffix has the flags with which a suggested command reaches the same cluster.
	CommandSuffix string
}

// AccessExplanation is the result of an AccessQuery.
type AccessExplanation struct {
	Decisions []AccessDecision // in the order of the query
	Commands  []string         // together, they allow all denied operations
	Notes     []string         // assumptions that the decisions depend on
	// OnResources has the ACLs of all principals on the resources of the query.
	OnResources []acl.Entry
	// OpenWithoutACLs is allow.everyone.if.no.acl.found.
	OpenWithoutACLs bool
}

// AccessDecision is the authorizer's decision on one access.
type AccessDecision struct {
	Access
	acl.Decision
}

// Reason returns the deciding ACL or rule as text.
func (d AccessDecision) Reason() string {
	if d.Entry != nil {
		return acl.Format(d.Entry)
	}
	return map[acl.Basis]string{
		acl.SuperUser:     "the principal is in super.users",
		acl.NoResourceACL: "the resource has no ACLs, and allow.everyone.if.no.acl.found is true",
		acl.NoAllowACL:    "no ACL allows it",
	}[d.Basis]
}

// accessState is a query with the cluster's state that answers it.
type accessState struct {
	AccessQuery
	policy  acl.Policy
	entries []acl.Entry // the ACLs of all principals on the resources
}

// Explain evaluates the cluster's ACLs as the authorizer does. It requires DESCRIBE on the cluster.
func Explain(ctx context.Context, client *kgo.Client, query AccessQuery) (x AccessExplanation, err error) {
	q := accessState{AccessQuery: query}
	var filters []ACLFilter
	for _, a := range q.Accesses {
		for _, r := range a.resources() {
			f := AllACLs
			f.ResourceType, f.ResourceName, f.ResourcePatternType =
				kmsg.ACLResourceType(r.Type), &r.Name, kmsg.ACLResourcePatternTypeMatch
			filters = append(filters, f)
		}
	}
	q.entries, err = ListACLs(ctx, client, filters...)
	if err != nil {
		return x, err
	}
	x.Notes = []string{}
	var known bool
	q.policy, known, err = ACLPolicy(ctx, client)
	if err != nil {
		return x, err
	}
	if !known {
		x.Notes = append(x.Notes, "super.users and allow.everyone.if.no.acl.found could not be read "+
			"(Stele requires DESCRIBE_CONFIGS on the cluster, and Kafka hides them); their defaults are assumed")
	}
	if !q.Host.IsValid() && slices.ContainsFunc(q.entries, func(e acl.Entry) bool {
		return e.Host != "*" && (e.Principal == q.Principal.String() || e.Principal == acl.Everyone.String())
	}) {
		x.Notes = append(x.Notes, "ACLs for specific hosts were ignored; give the client's address with --host")
	}
	for _, a := range q.Accesses {
		x.Decisions = append(x.Decisions, AccessDecision{a, q.decide(a)})
	}
	x.Commands, x.OnResources, x.OpenWithoutACLs = q.grantCommands(), q.entries, q.policy.AllowIfNoACL
	return x, nil
}

// ACLResourceFlags has the flag of `stele acl` that names a resource of each type.
var ACLResourceFlags = map[security.ResourceType]string{
	security.Topic: "topic", security.Group: "group", security.Cluster: "cluster",
	security.TransactionalID: "transactional-id", security.DelegationToken: "delegation-token",
	security.User: "user-principal",
}

// ACLFlagValue returns the spelling of an operation or type on the command line, such as describe-configs.
func ACLFlagValue(name fmt.Stringer) string {
	return strings.ReplaceAll(strings.ToLower(name.String()), "_", "-")
}

// resources returns the resources on which the operation is sufficient. The cluster stands for all topics in CREATE and
// DELETE.
func (a Access) resources() []security.Resource {
	if a.Resource.Type == security.Topic && (a.Operation == security.Create || a.Operation == security.Delete) {
		return []security.Resource{security.TheCluster, a.Resource}
	}
	return []security.Resource{a.Resource}
}

func (q *accessState) decide(a Access) (d acl.Decision) {
	var index metadata.ACLIndex
	for i := range q.entries {
		index = index.With(&q.entries[i])
	}
	for _, r := range a.resources() {
		if d = q.policy.Decide(index, q.Principal, q.Host, a.Operation, r); d.Allowed() {
			break
		}
	}
	return d
}

// grantCommands returns the commands that allow all accesses. It applies each one to a copy of the ACLs, because a
// change can expose another DENY, imply another operation, or end the default for a resource without ACLs.
func (q accessState) grantCommands() []string {
	q.entries = slices.Clone(q.entries)
	commands := []string{}
	for {
		i := slices.IndexFunc(q.Accesses, func(a Access) bool { return !q.decide(a).Allowed() })
		if i < 0 {
			return commands
		}
		a := q.Accesses[i]
		if d := q.decide(a); d.Basis == acl.DenyACL {
			denying := *d.Entry
			commands = append(commands, "stele acl remove "+aclArguments(denying)+q.CommandSuffix)
			q.entries = slices.DeleteFunc(q.entries, func(e acl.Entry) bool {
				return compareACLs(e, denying) == 0
			})
			continue
		}
		allowing := acl.Entry{
			ResourceType: int8(a.Resource.Type), ResourceName: a.Resource.Name, PatternType: metadata.ACLLiteral,
			Principal: q.Principal.String(), Host: "*", Operation: int8(a.Operation), PermissionType: metadata.ACLAllow,
		}
		commands = append(commands, "stele acl add "+aclArguments(allowing)+q.CommandSuffix)
		q.entries = append(q.entries, allowing)
	}
}

// aclArguments returns the flags that name exactly one ACL.
func aclArguments(entry acl.Entry) string {
	permission, kind := "allow", security.ResourceType(entry.ResourceType)
	if entry.PermissionType == metadata.ACLDeny {
		permission = "deny"
	}
	text := fmt.Sprintf("--%s-principal %s", permission, ShellQuote(entry.Principal))
	if entry.Host != "*" || permission == "deny" { // in a removal, an omitted host would match all
		text += fmt.Sprintf(" --%s-host %s", permission, ShellQuote(entry.Host))
	}
	text += fmt.Sprintf(" --operation %s --%s", ACLFlagValue(security.Operation(entry.Operation)), ACLResourceFlags[kind])
	if kind != security.Cluster {
		text += " " + ShellQuote(entry.ResourceName)
	}
	if entry.PatternType == metadata.ACLPrefixed {
		text += " --resource-pattern-type prefixed"
	}
	return text
}

var shellSafe = regexp.MustCompile(`^[\w:./,=@+-]+$`)

// ShellQuote quotes a word for a POSIX shell, if necessary.
func ShellQuote(word string) string {
	if shellSafe.MatchString(word) {
		return word
	}
	return "'" + strings.ReplaceAll(word, "'", `'\''`) + "'"
}

// IsAuthenticationFailure reports whether a broker rejected the client's SASL credentials.
func IsAuthenticationFailure(err error) bool { return errors.Is(err, kerr.SaslAuthenticationFailed) }

// IsSecurityDisabled reports whether a request failed because the cluster has no authorizer.
func IsSecurityDisabled(err error) bool { return errors.Is(err, kerr.SecurityDisabled) }

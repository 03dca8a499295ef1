package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/security/acl"
)

func newACLExplain(e *env) *cobra.Command {
	var o aclOptions
	var principal, host string
	cmd := &cobra.Command{
		Use:   "explain",
		Short: "Show whether a principal has access, why, and how to grant it",
		Long: `Show whether a principal may perform operations, and name the deciding ACL. For a denied
operation, print the commands that would allow it. The exit status is 1 if any is denied.

Here, --producer and --consumer check only what a client needs for existing topics.
"stele events --kind denied" shows the principal, host and operation of recent denials.`,
		Example: `  stele acl explain --principal User:ann --operation write --topic orders
  stele acl explain --principal User:bob --host 10.0.0.7 --consumer --topic orders --group billing
  stele acl explain --principal User:ops --operation all --cluster --output json`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if principal == "" {
				return usagef("acl explain: give --principal, such as User:ann")
			}
			accesses, err := o.accesses()
			if err = cmp.Or(checkPrincipals(principal), err); err != nil {
				return err
			}
			q := accessQuery{principal: security.ParsePrincipal(principal)}
			if q.host, err = netip.ParseAddr(host); err != nil && host != "" {
				return usagef("--host %s: give the client's IP address", host)
			}
			for _, name := range []string{"bootstrap-server", "command-config", "profile"} {
				if flag := cmd.Flag(name); flag != nil && flag.Changed {
					value := flag.Value.String()
					if name == "bootstrap-server" {
						value = strings.Join(e.bootstrap, ",")
					}
					q.suffix += fmt.Sprintf(" --%s %s", name, shellQuote(value))
				}
			}
			for _, a := range accesses {
				switch implicit := len(o.operations) == 0; {
				case a.op == security.All:
					for _, op := range a.resource.Type.Operations() {
						q.accesses = append(q.accesses, access{op, a.resource})
					}
				case !implicit || a.op != security.Create:
					q.accesses = append(q.accesses, a)
				}
			}
			return e.withClient(cmd.Context(), cmd.Flags(), func(ctx context.Context, client *kgo.Client) error {
				return e.explainAccess(ctx, client, q)
			})
		},
	}
	o.addResourceFlags(cmd)
	o.addOperationFlags(cmd)
	cmd.Flags().StringVar(&principal, "principal", "", "the client's principal, such as User:ann")
	cmd.Flags().StringVar(&host, "host", "", "the client's IP address; without it, only ACLs for all hosts apply")
	return cmd
}

// accessQuery is the question of `acl explain`, and the cluster's state that answers it.
type accessQuery struct {
	principal security.Principal
	host      netip.Addr // zero if unknown
	accesses  []access

	suffix string // the flags with which a printed command reaches the same cluster

	policy  acl.Policy
	entries []acl.Entry // the ACLs of all principals on the resources
}

type accessView struct {
	Principal string         `json:"principal"`
	Allowed   bool           `json:"allowed"`
	Decisions []decisionView `json:"decisions"`
	Commands  []string       `json:"commands"` // together, they allow all denied operations
	Notes     []string       `json:"notes"`
}

type decisionView struct {
	Operation    string    `json:"operation"`
	ResourceType string    `json:"resourceType"`
	ResourceName string    `json:"resourceName"`
	Allowed      bool      `json:"allowed"`
	Basis        acl.Basis `json:"basis"`
	ACL          *aclView  `json:"acl,omitempty"`
}

var basisText = map[acl.Basis]string{
	acl.SuperUser:     "the principal is in super.users",
	acl.NoResourceACL: "the resource has no ACLs, and allow.everyone.if.no.acl.found is true",
	acl.NoAllowACL:    "no ACL allows it",
}

func (e *env) explainAccess(ctx context.Context, client *kgo.Client, q accessQuery) (err error) {
	var filters []admin.ACLFilter
	for _, a := range q.accesses {
		for _, r := range a.resources() {
			f := admin.AllACLs
			f.ResourceType, f.ResourceName, f.ResourcePatternType =
				kmsg.ACLResourceType(r.Type), &r.Name, kmsg.ACLResourcePatternTypeMatch
			filters = append(filters, f)
		}
	}
	if q.entries, err = admin.ListACLs(ctx, client, filters...); err != nil {
		return err
	}
	view, known := accessView{Principal: q.principal.String(), Allowed: true, Notes: []string{}}, false
	if q.policy, known = admin.ACLPolicy(ctx, client); !known {
		view.Notes = append(view.Notes, "super.users and allow.everyone.if.no.acl.found could not be read "+
			"(Stele requires DESCRIBE_CONFIGS on the cluster, and Kafka hides them); their defaults are assumed")
	}
	if !q.host.IsValid() && slices.ContainsFunc(q.entries, func(entry acl.Entry) bool {
		return entry.Host != "*" && (entry.Principal == view.Principal || entry.Principal == acl.Everyone.String())
	}) {
		view.Notes = append(view.Notes, "ACLs for specific hosts were ignored; give the client's address with --host")
	}
	t := table{header: []string{"OPERATION", "RESOURCE", "NAME", "RESULT", "REASON"}}
	for _, a := range q.accesses {
		d := q.decide(a)
		one := decisionView{a.op.String(), a.resource.Type.String(), a.resource.Name, d.Allowed(), d.Basis, nil}
		result, reason := "allowed", basisText[d.Basis]
		if d.Entry != nil {
			one.ACL, reason = new(viewOfACL(*d.Entry)), acl.Format(d.Entry)
		}
		if !d.Allowed() {
			result, view.Allowed = "denied", false
		}
		view.Decisions = append(view.Decisions, one)
		t.add(one.Operation, one.ResourceType, one.ResourceName, result, reason)
	}
	view.Commands = q.grantCommands()
	if err := e.show(view, t); err != nil {
		return err
	}
	for _, note := range view.Notes {
		e.printLine("note: %s", note)
	}
	if view.Allowed {
		return nil
	}
	e.printLine("\nTo allow it, run:")
	for _, command := range view.Commands {
		e.printLine("  %s", command)
	}
	return errors.New("access is denied")
}

// resources returns the resources on which the operation is sufficient. The cluster stands for all topics in CREATE and
// DELETE.
func (a access) resources() []security.Resource {
	if a.resource.Type == security.Topic && (a.op == security.Create || a.op == security.Delete) {
		return []security.Resource{security.TheCluster, a.resource}
	}
	return []security.Resource{a.resource}
}

func (q *accessQuery) decide(a access) (d acl.Decision) {
	var index metadata.ACLIndex
	for i := range q.entries {
		index = index.With(&q.entries[i])
	}
	for _, r := range a.resources() {
		if d = q.policy.Decide(index, q.principal, q.host, a.op, r); d.Allowed() {
			break
		}
	}
	return d
}

// grantCommands returns the commands that allow all accesses. It applies each one to a copy of the ACLs, because a
// change can expose another DENY, imply another operation, or end the default for a resource without ACLs.
func (q accessQuery) grantCommands() []string {
	q.entries = slices.Clone(q.entries)
	commands := []string{}
	for {
		i := slices.IndexFunc(q.accesses, func(a access) bool { return !q.decide(a).Allowed() })
		if i < 0 {
			return commands
		}
		a := q.accesses[i]
		if d := q.decide(a); d.Basis == acl.DenyACL {
			denying := *d.Entry
			commands = append(commands, "stele acl remove "+aclArguments(denying)+q.suffix)
			q.entries = slices.DeleteFunc(q.entries, func(e acl.Entry) bool {
				return viewOfACL(e) == viewOfACL(denying)
			})
			continue
		}
		allowing := acl.Entry{
			ResourceType: int8(a.resource.Type), ResourceName: a.resource.Name, PatternType: metadata.ACLLiteral,
			Principal: q.principal.String(), Host: "*", Operation: int8(a.op), PermissionType: metadata.ACLAllow,
		}
		commands = append(commands, "stele acl add "+aclArguments(allowing)+q.suffix)
		q.entries = append(q.entries, allowing)
	}
}

// aclArguments returns the flags that name exactly one ACL.
func aclArguments(entry acl.Entry) string {
	permission, kind := "allow", security.ResourceType(entry.ResourceType)
	if entry.PermissionType == metadata.ACLDeny {
		permission = "deny"
	}
	text := fmt.Sprintf("--%s-principal %s", permission, shellQuote(entry.Principal))
	if entry.Host != "*" || permission == "deny" { // in a removal, an omitted host would match all
		text += fmt.Sprintf(" --%s-host %s", permission, shellQuote(entry.Host))
	}
	text += fmt.Sprintf(" --operation %s --%s", flagValue(security.Operation(entry.Operation)), aclResourceFlags[kind])
	if kind != security.Cluster {
		text += " " + shellQuote(entry.ResourceName)
	}
	if entry.PatternType == metadata.ACLPrefixed {
		text += " --resource-pattern-type prefixed"
	}
	return text
}

var shellSafe = regexp.MustCompile(`^[\w:./,=@+-]+$`)

func shellQuote(word string) string {
	if shellSafe.MatchString(word) {
		return word
	}
	return "'" + strings.ReplaceAll(word, "'", `'\''`) + "'"
}

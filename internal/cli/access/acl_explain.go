package access

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strings"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin/access"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/cli/command"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/security/acl"
)

func newACLExplain(e *command.Env) *cobra.Command {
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
				return command.Usagef("acl explain: give --principal, such as User:ann")
			}
			accesses, err := o.accesses()
			if err = cmp.Or(checkPrincipals(principal), err); err != nil {
				return err
			}
			q := access.AccessQuery{Principal: security.ParsePrincipal(principal)}
			q.Host, err = netip.ParseAddr(host)
			if err != nil && host != "" {
				return command.Usagef("--host %s: give the client's IP address", host)
			}
			for _, name := range []string{"bootstrap-server", "command-config", "profile"} {
				if flag := cmd.Flag(name); flag != nil && flag.Changed {
					value := flag.Value.String()
					if name == "bootstrap-server" {
						value = strings.Join(e.Bootstrap, ",")
					}
					q.CommandSuffix += fmt.Sprintf(" --%s %s", name, access.ShellQuote(value))
				}
			}
			for _, a := range accesses {
				switch implicit := len(o.operations) == 0; {
				case a.Operation == security.All:
					for _, op := range a.Resource.Type.Operations() {
						q.Accesses = append(q.Accesses, access.Access{Operation: op, Resource: a.Resource})
					}
				case !implicit || a.Operation != security.Create:
					q.Accesses = append(q.Accesses, a)
				}
			}
			return e.WithClient(cmd, command.Ordinary, func(ctx context.Context, client *kgo.Client) error {
				return explainAccess(ctx, e, client, q)
			})
		},
	}
	o.addResourceFlags(cmd)
	o.addOperationFlags(cmd)
	cmd.Flags().StringVar(&principal, "principal", "", "the client's principal, such as User:ann")
	cmd.Flags().StringVar(&host, "host", "", "the client's IP address; without it, only ACLs for all hosts apply")
	return cmd
}

type accessView struct {
	Principal string         `json:"principal"`
	Allowed   bool           `json:"allowed"`
	Decisions []decisionView `json:"decisions"`
	Commands  []string       `json:"commands"` // together, they allow all denied operations
	Notes     []string       `json:"notes"`
}

type decisionView struct {
	Operation    string          `json:"operation"`
	ResourceType string          `json:"resourceType"`
	ResourceName string          `json:"resourceName"`
	Allowed      bool            `json:"allowed"`
	Basis        acl.Basis       `json:"basis"`
	ACL          *access.ACLView `json:"acl,omitempty"`
}

func explainAccess(ctx context.Context, e *command.Env, client *kgo.Client, q access.AccessQuery) error {
	x, err := access.Explain(ctx, client, q)
	if err != nil {
		return err
	}
	view := accessView{Principal: q.Principal.String(), Allowed: true, Commands: x.Commands, Notes: x.Notes}
	t := command.Table{Header: []string{"OPERATION", "RESOURCE", "NAME", "RESULT", "REASON"}}
	for _, d := range x.Decisions {
		one := decisionView{d.Operation.String(), d.Resource.Type.String(), d.Resource.Name, d.Allowed(), d.Basis, nil}
		result := "allowed"
		if d.Entry != nil {
			one.ACL = new(access.ViewOfACL(*d.Entry))
		}
		if !d.Allowed() {
			result, view.Allowed = "denied", false
		}
		view.Decisions = append(view.Decisions, one)
		t.Add(one.Operation, one.ResourceType, one.ResourceName, result, d.Reason())
	}
	if denied := command.Count(view.Decisions, func(d decisionView) bool { return !d.Allowed }); denied > 0 {
		e.PrintLine("%s is denied %d of %s.", view.Principal, denied, humanize.Plural(len(view.Decisions), "operation"))
	} else {
		e.PrintLine("%s has this access.", view.Principal)
	}
	if err := e.Show(view, t); err != nil {
		return err
	}
	for _, note := range view.Notes {
		e.PrintLine("note: %s", note)
	}
	if view.Allowed {
		return nil
	}
	e.PrintLine("\nTo allow it, run:")
	for _, command := range view.Commands {
		e.PrintLine("  %s", command)
	}
	return errors.New("access is denied")
}

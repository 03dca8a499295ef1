// Package access has the commands that decide who may do what: `stele user`, `acl`, `token` and `quota`.
package access

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin/access"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/cli/command"
	"github.com/stelelog/stele/internal/security/acl"
)

// NewACLCommand returns `stele acl`.
func NewACLCommand(e *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "acl",
		Short: "List, add, remove and explain ACLs",
		Long: `List, add, remove and explain ACLs. The flags are those of kafka-acls.sh.

Listing requires DESCRIBE on the cluster, and changes require ALTER.`,
		Example: `  stele acl add --allow-principal User:ann --producer --topic orders
  stele acl explain --principal User:ann --operation read --topic orders`,
	}
	cmd.AddCommand(newACLList(e), newACLAdd(e), newACLRemove(e), newACLExplain(e))
	return cmd
}

// showACLs prints entries, and then their number followed by outcome, unless that is empty.
func showACLs(e *command.Env, entries []acl.Entry, outcome string) error {
	views := []access.ACLView{}
	t := command.Table{Header: []string{"RESOURCE", "NAME", "PATTERN", "PRINCIPAL", "HOST", "OPERATION", "PERMISSION"}}
	for _, entry := range entries {
		v := access.ViewOfACL(entry)
		views = append(views, v)
		t.Add(v.ResourceType, v.ResourceName, v.PatternType, v.Principal, v.Host, v.Operation, v.Permission)
	}
	if err := e.Show(views, t); err != nil || outcome == "" {
		return err
	}
	e.PrintLine("%s %s", humanize.Plural(len(entries), "ACL"), outcome)
	return nil
}

func newACLList(e *command.Env) *cobra.Command {
	var o aclOptions
	cmd := &cobra.Command{
		Use:   "list",
		Short: "List all ACLs, or those of resources or principals",
		Long: `List all ACLs, or those of resources or principals.

For a named resource, the list includes the prefixed and wildcard ACLs that apply to it.`,
		Example: `  stele acl list
  stele acl list --topic orders
  stele acl list --principal User:ann --output json`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			filters, err := o.filters()
			if err != nil {
				return err
			}
			return e.WithClient(cmd, command.Ordinary, func(ctx context.Context, client *kgo.Client) error {
				found, err := access.ListACLs(ctx, client, filters...)
				if err != nil {
					return err
				}
				return showACLs(e, found, "")
			})
		},
	}
	o.addResourceFlags(cmd)
	cmd.Flags().StringArrayVar(&o.principals, "principal", nil, "only ACLs of this principal; may be repeated")
	cmd.Flags().StringVar(&o.pattern, "resource-pattern-type", "match", "literal, prefixed, any or match")
	return cmd
}

func newACLAdd(e *command.Env) *cobra.Command {
	var o aclOptions
	var dryRun bool
	cmd := &cobra.Command{
		Use:   "add",
		Short: "Allow or deny operations on resources",
		Long: `Allow or deny operations on resources. One ACL is added for each combination of principal,
host, resource and operation. Without a host, it applies to all hosts. A DENY wins over any ALLOW.`,
		Example: `  stele acl add --allow-principal User:ann --producer --topic orders
  stele acl add --allow-principal User:bob --consumer --topic orders --group billing
  stele acl add --allow-principal User:etl --operation all --topic etl. --group etl. --resource-pattern-type prefixed
  stele acl add --deny-principal 'User:*' --deny-host 10.9.0.0/16 --operation write --topic '*'`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			entries, err := o.entries()
			if err != nil {
				return err
			}
			if dryRun {
				return showACLs(e, entries, "would be added; nothing was changed (--dry-run)")
			}
			return e.WithClient(cmd, command.Ordinary, func(ctx context.Context, client *kgo.Client) error {
				created, err := access.CreateACLs(ctx, client, entries)
				if len(created) == 0 {
					return err
				}
				return errors.Join(showACLs(e, created, "added"), err)
			})
		},
	}
	o.addResourceFlags(cmd)
	o.addOperationFlags(cmd)
	o.addPrincipalFlags(cmd)
	cmd.Flags().StringVar(&o.pattern, "resource-pattern-type", "literal", "literal or prefixed")
	cmd.Flags().BoolVar(&dryRun, "dry-run", false, "show the ACLs without adding them")
	return cmd
}

func newACLRemove(e *command.Env) *cobra.Command {
	var o aclOptions
	var force bool
	confirm := &command.Confirmation{Question: "Remove these ACLs?"}
	cmd := &cobra.Command{
		Use:   "remove",
		Short: "Remove the ACLs that match the flags",
		Long: `Remove the ACLs that match the flags. The flags of "acl add" remove what it added.

An omitted host or operation matches any. So does an omitted principal or resource, which
requires --force. It is an error if no ACL matches.`,
		Example: `  stele acl remove --allow-principal User:ann --producer --topic orders
  stele acl remove --topic orders --dry-run
  stele acl remove --allow-principal User:ann --resource-pattern-type any --force`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			filters, err := o.filters()
			if err != nil {
				return err
			}
			if !force && !confirm.DryRun && (len(o.resources()) == 0 || len(o.allow)+len(o.deny) == 0) {
				return command.Usagef("acl remove: without a principal or a resource, " +
					"this removes the ACLs of all of them; list them with --dry-run, and confirm with --force")
			}
			return e.WithClient(cmd, command.Ordinary, func(ctx context.Context, client *kgo.Client) error {
				return removeACLs(ctx, e, client, filters, confirm.Previewing)
			})
		},
	}
	o.addResourceFlags(cmd)
	o.addOperationFlags(cmd)
	o.addPrincipalFlags(cmd)
	cmd.Flags().StringVar(&o.pattern, "resource-pattern-type", "literal", "literal, prefixed, any or match")
	cmd.Flags().BoolVar(&force, "force", false, "confirm a removal for all principals or all resources")
	return e.Destructive(cmd, confirm)
}

func removeACLs(
	ctx context.Context, e *command.Env, client *kgo.Client, filters []access.ACLFilter, dryRun bool,
) error {
	if dryRun {
		found, err := access.ListACLs(ctx, client, filters...)
		if err != nil {
			return err
		}
		return showACLs(e, found, "would be removed; nothing was changed")
	}
	removed, err := access.DeleteACLs(ctx, client, filters)
	if len(removed) > 0 {
		return errors.Join(showACLs(e, removed, "removed"), err)
	}
	if err == nil {
		// Success would suggest that access was revoked.
		err = fmt.Errorf("no ACL with pattern type %s matches; `stele acl list` shows those that exist",
			strings.ToLower(filters[0].ResourcePatternType.String()))
	}
	return err
}

package clients

import (
	"cmp"
	"errors"
	"maps"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/stelelog/stele/internal/admin/clients"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/cli/command"
	"github.com/stelelog/stele/internal/protocol/extension"
)

var errSelectionGrew = errors.New("nothing was removed, because more is selected now than was listed; " +
	"run the command again")

func newClientsPurge(e *command.Env) *cobra.Command {
	var user, host, match string
	var idle time.Duration
	var all bool
	var previewed *clients.Purged
	confirm := &command.Confirmation{Question: "Remove these, with the groups' offsets? This cannot be undone."}
	cmd := &cobra.Command{
		Use:   "purge",
		Short: "Remove the transactional ids, empty groups, group settings and tokens of a user",
		Long: `Remove what a user has left behind: its transactional ids, its groups without members and their
committed offsets, the group settings that it has set, and its delegation tokens. This cannot be
undone. Topics, open transactions and groups with members are kept.

A group whose consumers are only stopped has no members either, and would lose its position. So list
the names with --dry-run, and select with --match, --idle or both. Only --all removes tokens, and
--idle keeps group settings and share groups, whose last use is not recorded.

An id or a group belongs to the user that used it last. Clients that have not authenticated are
identified by their address: use --host for them. Those that only Apache Kafka or an earlier version
has written belong to nobody, and are left to expire.

Stop the selected applications first. A producer whose id is removed fails, and a consumer that assigns
its partitions by itself is not a member of its group.

With ACLs, this needs ALTER on the cluster, ALTER_CONFIGS on the groups, and DESCRIBE_TOKENS on the user.`,
		Example: `  stele clients purge --user ann --dry-run
  stele clients purge --user ann --match 'nightly-*'
  stele clients purge --host 10.0.0.7 --match 'job-*' --idle 24h --yes
  stele clients purge --user ann --all`,
		Args:              cobra.NoArgs,
		ValidArgsFunction: cobra.NoFileCompletions,
		RunE: func(cmd *cobra.Command, _ []string) error {
			owner, err := ownerFromFlags(user, host)
			if err != nil {
				return err
			}
			selection := extension.PurgeSelection{Match: match, IdleMs: idle.Milliseconds()}
			switch {
			case idle < 0:
				return command.Usagef("--idle %v: write a positive time, such as 24h", idle)
			case all && !selection.SelectsAll():
				return command.Usagef("--all cannot be combined with --match or --idle")
			case !all && !confirm.DryRun && selection.SelectsAll():
				return command.Usagef("select what to remove with --match PATTERN, --idle TIME or --all; " +
					"--dry-run lists the names")
			}
			client, d, err := e.Connect(cmd.Flags())
			if err != nil {
				return err
			}
			defer client.Close()
			req := extension.Purge{Owner: owner, PurgeSelection: selection, DryRun: true}
			if confirm.Previewing {
				preview, err := clients.Purge(cmd.Context(), client, req)
				if err != nil {
					return d.Explain(err)
				}
				previewed = &preview
				confirm.NothingToDo = preview.Removed() == 0
				return showPurged(e, preview)
			}
			if previewed != nil {
				// An application may have stopped while the question was open. The brokers would select its group too.
				current, err := clients.Purge(cmd.Context(), client, req)
				if err != nil {
					return d.Explain(err)
				}
				if current.Exceeds(*previewed) {
					return errSelectionGrew
				}
			}
			req.DryRun = false
			purged, err := clients.Purge(cmd.Context(), client, req)
			if err == nil {
				return showPurged(e, purged)
			}
			// The operator must still learn what is gone.
			if purged.Removed() > 0 {
				if err := showPurged(e, purged); err != nil {
					return err
				}
			}
			return d.Explain(err)
		},
	}
	cmd.Flags().StringVar(&user, "user", "", "the state of this user, such as ann or User:ann")
	cmd.Flags().StringVar(&host, "host", "", "the state of the clients at this IP address that have not authenticated")
	cmd.Flags().StringVar(&match, "match", "",
		"only the groups and transactional ids with this name; * stands for any text")
	cmd.Flags().DurationVar(&idle, "idle", 0, "only the groups and transactional ids that have not been used for this long")
	cmd.Flags().BoolVar(&all, "all", false, "everything of the user or host, also the offsets of stopped applications")
	return e.Destructive(cmd, confirm)
}

// ownerFromFlags returns the name under which the brokers record the state of a user or a host.
func ownerFromFlags(user, host string) (string, error) {
	if (user == "") == (host == "") {
		return "", command.Usagef("name the owner with either --user NAME or --host ADDRESS")
	}
	if host != "" {
		ip := net.ParseIP(host)
		if ip == nil {
			return "", command.Usagef("--host %s: write an IP address, as `stele clients --by host` shows it", host)
		}
		return ip.String(), nil
	}
	if !strings.Contains(user, ":") {
		user = "User:" + user
	}
	if user == "User:ANONYMOUS" {
		return "", command.Usagef("clients that have not authenticated are identified by their address: " +
			"use --host ADDRESS")
	}
	return user, nil
}

func showPurged(e *command.Env, p clients.Purged) error {
	if e.Output == "json" {
		return e.JSON(p)
	}
	verb, note := "Removed", ""
	if p.DryRun {
		verb, note = "Would remove", " Nothing was changed."
	}
	e.PrintLine("%s %s, %s, the settings of %s and %s of %s.%s", verb,
		humanize.Plural(p.TransactionalIDs, "transactional id"), humanize.Plural(p.Groups, "empty group"),
		humanize.Plural(p.GroupSettings, "group"), humanize.Plural(p.Tokens, "token"), humanize.Text(p.Owner), note)
	printNamePatterns(e, "transactional id", p.TransactionalIDNames)
	printNamePatterns(e, "empty group", p.GroupNames)
	printNamePatterns(e, "configured group", p.GroupSettingNames)
	if p.OpenTransactions+p.GroupsWithMembers > 0 {
		e.PrintLine("Still in use, and kept: %s and %s with members. Stop the clients, wait for their timeouts, and "+
			"run this again.", humanize.Plural(p.OpenTransactions, "open transaction"),
			humanize.Plural(p.GroupsWithMembers, "group"))
	}
	return nil
}

// printNamePatterns prints a line for each pattern, the most frequent first. kind is what the names belong to.
func printNamePatterns(e *command.Env, kind string, patterns extension.NamePatterns) {
	byCount := func(a, b string) int {
		return cmp.Or(cmp.Compare(patterns[b].Count, patterns[a].Count), cmp.Compare(a, b))
	}
	for _, pattern := range slices.SortedFunc(maps.Keys(patterns), byCount) {
		names := patterns[pattern]
		counted := humanize.Plural(names.Count, kind)
		var printable []string
		for _, name := range names.Examples {
			printable = append(printable, humanize.Text(name))
		}
		examples := strings.Join(printable, ", ")
		switch {
		case names.Count == len(names.Examples):
			e.PrintLine("  %s named %s", counted, examples)
		case pattern == extension.OtherNames, pattern == "*": // as a value of --match, * would select every name
			e.PrintLine("  %s with various names, such as %s", counted, examples)
		default:
			e.PrintLine("  %s named %s, such as %s", counted, humanize.Text(pattern), examples)
		}
	}
}

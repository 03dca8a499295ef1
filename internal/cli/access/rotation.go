package access

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/access"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/cli/command"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/telemetry/nodehistory"
)

// describeUse completes a sentence about an old password. hosts are the addresses that are connected with it.
func describeUse(hosts []string) string {
	if len(hosts) == 0 {
		return "no open connection uses it"
	}
	return "is in use from " + humanize.FirstNames(hosts, ", ", 10)
}

func newUserFinishRotation(e *command.Env) *cobra.Command {
	var all bool
	confirm := &command.Confirmation{Question: "Revoke the old passwords?"}
	cmd := &cobra.Command{
		Use:   "finish-rotation NAME... | --all",
		Short: "Revoke a user's old password, and close its connections",
		Long: `Revoke the old password of a user who has two, close the connections that have logged in with it,
and revoke the user's delegation tokens.

The preview lists the addresses that are still connected with the old password. A job that is not
running is not among them, so make sure that it has the new password too.`,
		Example: "  stele user finish-rotation shop\n  stele user finish-rotation --all --yes",
		Args: func(_ *cobra.Command, args []string) error {
			if all == (len(args) > 0) {
				return command.Usagef("name the users, or pass --all for those who have two passwords")
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, users []string) error {
			return e.WithClient(cmd, command.Unlimited, func(ctx context.Context, client *kgo.Client) error {
				rotations, missing, err := access.ListRotations(ctx, client)
				if err != nil {
					return err
				}
				if all {
					users = slices.Sorted(maps.Keys(rotations))
				}
				if confirm.Previewing {
					e.Incomplete(missing...)
					confirm.NothingToDo = len(users) == 0
					return previewFinish(ctx, e, client, users, rotations)
				}
				for _, user := range users {
					if err := access.FinishRotation(ctx, client, user); err != nil {
						return err
					}
				}
				return e.ShowLine(map[string][]string{"finished": append([]string{}, users...)},
					"Only the newest password works for these users: %s.", cmp.Or(humanize.FirstNames(users, ", ", 10), "none"))
			})
		},
	}
	cmd.Flags().BoolVar(&all, "all", false, "every user who has two passwords")
	return e.Destructive(cmd, confirm)
}

func previewFinish(ctx context.Context, e *command.Env, client *kgo.Client, users []string, rotations access.Rotations) error {
	var changes []string
	for _, user := range users {
		if _, err := access.ExistingCredentials(ctx, client, user); err != nil {
			return err
		}
		if hosts, hasOld := rotations[user]; hasOld {
			changes = append(changes, fmt.Sprintf("revoke the old password of %s, which works now and %s", user, describeUse(hosts)))
		} else {
			changes = append(changes, fmt.Sprintf("close any connection of %s that has an earlier password; only one works now", user))
		}
	}
	return e.ShowPreview(changes...)
}

func newUserLogins(e *command.Env) *cobra.Command {
	var since string
	cmd := &cobra.Command{
		Use:   "logins [NAME]",
		Short: "Show who has logged in from where, in the last week",
		Long: `Show the addresses from which each user has logged in to a broker or to the console. A node records
one login for each user and address in six hours, and keeps the records on its disk for a week.`,
		Example: "  stele user logins\n  stele user logins ann --since 24h",
		Args:    cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			age, err := humanize.ParseDuration(since)
			if err != nil || age <= 0 {
				return command.Usagef("--since %s: write an age such as 12h or 7d", since)
			}
			return e.WithClient(cmd, command.Ordinary, func(ctx context.Context, client *kgo.Client) error {
				period := nodehistory.Period{Since: time.Now().Add(-age)}
				responses, err := admin.CallBrokers(ctx, client, "read the logins of", call.Logins, period)
				if err == nil {
					err = responses.AllFailed()
				}
				if err != nil {
					return err
				}
				e.Incomplete(responses.Missing...)
				e.Incomplete(admin.CheckNoneFenced(ctx, client))
				logins := nodehistory.Logins{}
				for _, login := range slices.Concat(responses.Values...) {
					if len(args) == 0 || login.Principal == "User:"+args[0] {
						logins.Add(login)
					}
				}
				return showLogins(e, logins.Sorted())
			})
		},
	}
	cmd.Flags().StringVar(&since, "since", "7d", "the `age` of the oldest login to show")
	return cmd
}

func showLogins(e *command.Env, logins []nodehistory.Login) error {
	table := command.Table{Header: []string{"USER", "ADDRESS", "LAST RECORDED", "NOTE"}}
	for _, login := range logins {
		note := "-"
		if login.OldPassword {
			note = "with the old password"
		}
		table.Add(strings.TrimPrefix(login.Principal, "User:"), login.Host, command.Age(login.Time.UnixMilli()), note)
	}
	return e.Show(logins, table)
}

package cli

import (
	"context"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/cli/command"
)

// completionTimeout bounds how long a shell waits for names when TAB is pressed.
const completionTimeout = 2 * time.Second

type completer = func(*cobra.Command, []string, string) ([]string, cobra.ShellCompDirective)

// addCompletions registers shell completion of topic and group names, which are fetched from the cluster.
func addCompletions(e *command.Env, root *cobra.Command) {
	topics := complete(e, func(ctx context.Context, adm *kadm.Client) ([]string, error) {
		listed, err := adm.ListTopics(ctx)
		return listed.Names(), err
	})
	groups := complete(e, func(ctx context.Context, adm *kadm.Client) ([]string, error) {
		listed, err := adm.ListGroups(ctx)
		return listed.Groups(), err
	})
	for path, complete := range map[string]completer{
		"produce": topics, "consume": topics, "topic describe": topics, "topic alter": topics, "topic delete": topics,
		"topic producers": topics, "topic trim": topics, "group skip": groups,
		"partition history": topics, "group explain": groups, "group describe": groups, "group delete": groups,
		"group reset-offsets": groups, "partition reassign plan": topics, "find": topics, "redrive": topics,
	} {
		if cmd, _, err := root.Find(strings.Fields(path)); err == nil {
			cmd.ValidArgsFunction = complete
		}
	}
	none := cobra.FixedCompletions(nil, cobra.ShellCompDirectiveNoFileComp)
	for _, path := range []string{
		"serve", "topic list", "topic create", "group list", "config get", "config set", "cluster describe",
		"cluster log-dirs", "quorum status", "quorum list", "quorum add", "quorum remove",
		"quota list", "quota set", "user list", "user create", "user set-password", "user delete", "token create",
		"token list", "token renew", "token expire", "profile create", "profile list",
	} {
		if cmd, _, err := root.Find(strings.Fields(path)); err == nil {
			cmd.ValidArgsFunction = none
		}
	}
	for path, flags := range map[string]map[string]completer{
		"events": {"group": groups, "topic": topics}, "consume": {"group": groups}, "redrive": {"to": topics},
		"group reset-offsets": {"topic": topics}, "config get": {"topic": topics}, "config set": {"topic": topics},
		"group skip": {"topic": topics, "copy-to": topics},
	} {
		cmd, _, err := root.Find(strings.Fields(path))
		if err != nil {
			continue
		}
		for flag, complete := range flags {
			_ = cmd.RegisterFlagCompletionFunc(flag, complete)
		}
	}
}

func complete(e *command.Env, list func(context.Context, *kadm.Client) ([]string, error)) completer {
	return func(cmd *cobra.Command, given []string, prefix string) ([]string, cobra.ShellCompDirective) {
		ctx := cmd.Context()
		if ctx == nil {
			ctx = context.Background()
		}
		ctx, cancel := context.WithTimeout(ctx, completionTimeout)
		defer cancel()
		var found []string
		err := e.WithClient(command.Invocation(ctx, cmd.Flags()), command.Ordinary, func(ctx context.Context, client *kgo.Client) error {
			names, err := list(ctx, kadm.NewClient(client))
			for _, name := range names {
				if strings.HasPrefix(name, prefix) {
					found = append(found, name)
				}
			}
			return err
		})
		if err != nil {
			return nil, cobra.ShellCompDirectiveError
		}
		return command.SafeCompletions(found), cobra.ShellCompDirectiveNoFileComp
	}
}

// Package cli assembles the stele command, and handles its signals. Each group of commands has a subpackage, named like
// the package of admin that does its work, and package command has what they share. Client commands also work against
// Apache Kafka.
//
// The tests of this package run commands against nodes. Start reading at addCommands, which lists the commands.
package cli

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/stelelog/stele/internal/cli/access"
	"github.com/stelelog/stele/internal/cli/apply"
	"github.com/stelelog/stele/internal/cli/backup"
	"github.com/stelelog/stele/internal/cli/brokers"
	"github.com/stelelog/stele/internal/cli/clients"
	"github.com/stelelog/stele/internal/cli/command"
	"github.com/stelelog/stele/internal/cli/doctor"
	"github.com/stelelog/stele/internal/cli/groups"
	"github.com/stelelog/stele/internal/cli/logs"
	"github.com/stelelog/stele/internal/cli/migrate"
	"github.com/stelelog/stele/internal/cli/mirror"
	"github.com/stelelog/stele/internal/cli/partitions"
	"github.com/stelelog/stele/internal/cli/profile"
	"github.com/stelelog/stele/internal/cli/records"
	"github.com/stelelog/stele/internal/cli/schemas"
	"github.com/stelelog/stele/internal/cli/serve"
	"github.com/stelelog/stele/internal/cli/status"
	"github.com/stelelog/stele/internal/cli/topics"
	"github.com/stelelog/stele/internal/cli/transactions"
)

// Execute runs one command line and returns the exit status.
func Execute(args []string, in io.Reader, out, errOut io.Writer) int {
	// Turn a closed output pipe into a write error, so that a consumer can still leave its group.
	signal.Ignore(syscall.SIGPIPE)
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	return execute(ctx, args, in, out, errOut)
}

// execute runs one command line. Cancelling ctx interrupts it.
func execute(ctx context.Context, args []string, in io.Reader, out, errOut io.Writer) int {
	return command.Run(ctx, newRoot, args, in, out, errOut)
}

// Commands returns the command tree, for generating manual pages and completion scripts.
func Commands() *cobra.Command { return newRoot(&command.Env{Out: io.Discard, Err: io.Discard}) }

func newRoot(e *command.Env) *cobra.Command {
	root := &cobra.Command{
		Use:   "stele",
		Short: "A log that speaks Apache Kafka's protocol, in one binary",
		Long: `Stele is a replicated, partitioned log that speaks Apache Kafka's protocol.

Start a node, then use any Kafka client, or the commands below:

  stele serve
  echo hello | stele produce greetings
  stele consume greetings --from earliest --stop-at-end`,
		Version:       version(),
		SilenceUsage:  true,
		SilenceErrors: true,
	}
	e.Release = releaseName()
	flags := root.PersistentFlags()
	flags.StringSliceVarP(&e.Bootstrap, "bootstrap-server", "b", []string{command.DefaultBootstrap},
		"comma-separated broker addresses (host:port)")
	flags.StringVar(&e.CommandConfig, "command-config", "",
		"Kafka client properties file (bootstrap.servers, security.protocol, ssl.*, sasl.*, ...)")
	flags.StringVar(&e.Profile, "profile", "", "profile with the cluster's address and credentials; see stele profile")
	_ = root.RegisterFlagCompletionFunc("profile", profile.CompleteNames)
	flags.StringVarP(&e.Output, "output", "o", "table", "output format: table or json")
	root.PersistentPreRunE = func(cmd *cobra.Command, _ []string) error {
		if e.Output != "table" && e.Output != "json" {
			return command.Usagef("--output %s: use table or json", e.Output)
		}
		return nil
	}
	command.CompleteFlag(root, "output", "table", "json")
	addCommands(e, root)
	// Create the completion command early, so that an unknown shell is a usage error.
	root.SetOut(e.Out)
	root.InitDefaultCompletionCmd()
	if completion, _, err := root.Find([]string{"completion"}); err == nil {
		completion.Example = "  source <(stele completion bash)"
		for _, shell := range completion.Commands() {
			shell.Example = map[string]string{
				"bash": "  source <(stele completion bash)", "zsh": "  source <(stele completion zsh)",
				"fish":       "  stele completion fish | source",
				"powershell": "  stele completion powershell | Out-String | Invoke-Expression",
			}[shell.Name()]
		}
	}
	addCompletions(e, root)
	showHelpByDefault(root)
	markUsage(root)
	command.AcceptDays(root)
	showEverydayHelp(root)
	// Omit the usage line of commands that only group subcommands.
	root.SetUsageTemplate(strings.Replace(root.UsageTemplate(), "{{if .Runnable}}",
		"{{if and .Runnable (not .HasAvailableSubCommands)}}", 1))
	return root
}

// addCommands adds the top-level commands under the headings of `stele commands`.
func addCommands(e *command.Env, root *cobra.Command) {
	addGroup := func(title string, commands ...*cobra.Command) {
		root.AddGroup(&cobra.Group{ID: title, Title: title + ":"})
		for _, cmd := range commands {
			cmd.GroupID = title
			root.AddCommand(cmd)
		}
	}
	addGroup("Work with topics and records",
		topics.NewCommand(e), records.NewProduceCommand(e), records.NewConsumeCommand(e), records.NewFindCommand(e),
		records.NewRedriveCommand(e), groups.NewCommand(e), schemas.NewCommand(e))
	addGroup("Run a node",
		serve.NewInitCommand(e), serve.NewCommand(e), serve.NewDevCommand(e, newRoot), serve.NewTempCommand(e),
		serve.NewReadyCommand(e), serve.NewStorageCommand(e), serve.NewCompatCommand(e), serve.NewPodCommand(e))
	addGroup("Find out what is wrong",
		status.NewCommand(e), doctor.NewCommand(e), backup.NewRecoverCommand(e), doctor.NewNotifyCommand(e), doctor.NewEventsCommand(e),
		clients.NewCommand(e), transactions.NewCommand(e), doctor.NewDebugCommand(e))
	addGroup("Manage the cluster",
		apply.NewCommand(e), brokers.NewClusterCommand(e), topics.NewConfigCommand(e), brokers.NewCommand(e),
		brokers.NewBalancerCommand(e), partitions.NewCommand(e), brokers.NewQuorumCommand(e))
	addGroup("Control access",
		access.NewUserCommand(e, apply.NewRotateCommand(e)), access.NewACLCommand(e),
		access.NewTokenCommand(e), access.NewQuotaCommand(e))
	addGroup("Back up, mirror and migrate", backup.NewCommand(e), mirror.NewCommand(e), migrate.NewCommand(e))
	addGroup("Inspect and repair stored records",
		logs.NewCommand(e), topics.NewDiscardedCommand(e))
	const setup = "Set up this tool"
	addGroup(setup, profile.NewCommand(e), newVersionCommand(e), newCommandsCommand())
	root.SetHelpCommandGroupID(setup)
	root.SetCompletionCommandGroupID(setup)
}

// showHelpByDefault makes each command that only groups subcommands print its help, and reject an unknown subcommand.
func showHelpByDefault(cmd *cobra.Command) {
	if !cmd.Runnable() {
		cmd.Args = cobra.NoArgs
		cmd.RunE = func(cmd *cobra.Command, _ []string) error { return cmd.Help() }
	}
	for _, child := range cmd.Commands() {
		showHelpByDefault(child)
	}
}

// markUsage recursively converts cobra's flag and argument errors into usage errors.
func markUsage(cmd *cobra.Command) {
	cmd.SetFlagErrorFunc(func(c *cobra.Command, err error) error {
		// In `topic craete --partitions 3`, the flag is unknown only because the subcommand is.
		if words := c.Flags().Args(); c.HasSubCommands() && len(words) > 0 {
			return command.Usagef("%s (see `%s --help`)", wrongArguments(c, words), c.CommandPath())
		}
		if err.Error() == "unknown flag: --yes" {
			return command.Usagef("%s asks no question, so leave out --yes", command.ShortPath(c))
		}
		return command.Usagef("%s (see `%s --help`)", command.ParserName.ReplaceAllString(err.Error(), ""),
			c.CommandPath())
	})
	if check := cmd.Args; check != nil {
		cmd.Args = func(c *cobra.Command, args []string) error {
			if err := check(c, args); err != nil {
				return command.Usagef("%s (see `%s --help`)", wrongArguments(c, args), c.CommandPath())
			}
			if slices.Contains(args, "") {
				return command.Usagef("%s: a name is empty (see `%s --help`)", command.ShortPath(c), c.CommandPath())
			}
			return nil
		}
	}
	for _, child := range cmd.Commands() {
		markUsage(child)
	}
}

// likelyGuesses maps commands that a person may look for in the wrong group to the commands that exist.
var likelyGuesses = map[string]string{
	"cluster quorum":     "stele quorum status",
	"cluster unregister": "stele broker remove",
	"cluster voters":     "stele quorum",
	"migrate backup":     "stele migrate archive-metadata",
}

// wrongArguments describes missing or extra arguments in terms of the command's usage line.
func wrongArguments(cmd *cobra.Command, args []string) string {
	_, takes, _ := strings.Cut(cmd.Use, " ")
	switch {
	case cmd.HasSubCommands() && len(args) > 0:
		text := fmt.Sprintf("%s has no command %q", command.ShortPath(cmd), args[0])
		if !cmd.HasParent() {
			text = fmt.Sprintf("there is no command %q", args[0])
		}
		cmd.SuggestionsMinimumDistance = 2
		if meant, isKnown := likelyGuesses[cmd.Name()+" "+args[0]]; isKnown {
			text += fmt.Sprintf("; did you mean `%s`?", meant)
		} else if near := cmd.SuggestionsFor(args[0]); len(near) > 0 {
			text += fmt.Sprintf("; did you mean `%s %s`?", cmd.CommandPath(), near[0])
		}
		return text
	case takes == "" && len(args) > 0:
		return fmt.Sprintf("%s takes no arguments, but was given %q", command.ShortPath(cmd), args[0])
	case len(args) == 0:
		return fmt.Sprintf("%s: %s is missing", command.ShortPath(cmd), strings.TrimSuffix(takes, "..."))
	}
	return fmt.Sprintf("%s takes one %s, but was given %d arguments", command.ShortPath(cmd), takes, len(args))
}

// CompatScripts returns the names of the scripts in the compatible image, without .sh.
func CompatScripts() []string { return serve.CompatScripts() }

// Package cli implements the stele command: flags, output, exit status, signals and the process memory limit. The work
// is done by the packages node, admin, inspect and consumer. Client commands also work against Apache Kafka.
//
// The exit status is 0 on success, 1 on failure or an incomplete result, and 2 on a usage error. An error is one line
// on standard error. Each call of Execute has its own state, so commands can run concurrently; no locks are nested.
//
// Start reading at addCommands, which lists the commands.
package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"regexp"
	"slices"
	"strings"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/dump"
	"github.com/stelelog/stele/internal/security/dialcheck"
)

// Exit statuses that scripts may rely on.
const (
	exitDone   = 0
	exitFailed = 1
	exitUsage  = 2
)

// usageError marks an invalid command line, which exits with status 2.
type usageError struct{ error }

func (e usageError) Unwrap() error { return e.error }

func usagef(format string, args ...any) error { return usageError{fmt.Errorf(format, args...)} }

// env holds the standard streams and global flags of one invocation.
type env struct {
	in       io.Reader
	out, err io.Writer

	bootstrap     []string
	commandConfig string
	profile       string
	output        string
	verbose       bool // --verbose, of the commands that summarize long reports

	client *clientSettings         // nil until a command connects
	dialer *admin.Dialer           // of the latest client; nil until then
	abort  context.CancelCauseFunc // ends the command with a TLS or SASL failure

	missing []string // why the result is incomplete
}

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
	output := &pipeWriter{Writer: out}
	ctx, abort := context.WithCancelCause(ctx)
	defer abort(nil)
	e := &env{in: in, out: output, err: errOut, abort: abort}
	root := newRoot(e)
	root.SetArgs(args)
	root.SetIn(in)
	root.SetOut(output)
	root.SetErr(errOut)
	cmd, err := root.ExecuteContextC(ctx)
	if e.client != nil {
		e.client.Close()
	}
	if rejected, ok := errors.AsType[*dialcheck.Error](context.Cause(ctx)); ok {
		err = rejected
	}
	if err == nil && len(e.missing) > 0 {
		// The reasons name only the failed requests, as "connection reset by peer" for a broker at a connection limit.
		if e.dialer != nil {
			e.incomplete(e.dialer.Closed())
		}
		err = fmt.Errorf("the result is incomplete: %s", e.firstReasons(e.missing))
	}
	if err == nil || output.closed {
		return exitDone
	}
	if admin.IsDenied(err) && !strings.HasPrefix(cmd.CommandPath(), "stele acl") {
		err = fmt.Errorf("%w; an administrator can see the denial with `stele events --kind denied`, and the missing "+
			"ACL with `stele acl explain --principal User:NAME --operation OPERATION --topic TOPIC` (or --group, --cluster)", err)
	}
	fmt.Fprintf(errOut, "stele: %s\n", strings.ReplaceAll(strings.TrimSpace(err.Error()), "\n", "; "))
	var usage usageError
	var path *dump.ArgumentError
	if errors.As(err, &usage) || errors.As(err, &path) {
		return exitUsage
	}
	return exitFailed
}

// pipeWriter records whether the reader closed the pipe, as head does. That is not a failure of the command.
type pipeWriter struct {
	io.Writer
	closed bool
}

func (r *pipeWriter) Write(b []byte) (int, error) {
	n, err := r.Writer.Write(b)
	if errors.Is(err, syscall.EPIPE) || errors.Is(err, io.ErrClosedPipe) {
		r.closed = true
	}
	return n, err
}

// Commands returns the command tree, for generating manual pages and completion scripts.
func Commands() *cobra.Command { return newRoot(&env{out: io.Discard, err: io.Discard}) }

func newRoot(e *env) *cobra.Command {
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
	flags := root.PersistentFlags()
	flags.StringSliceVarP(&e.bootstrap, "bootstrap-server", "b", []string{defaultBootstrap},
		"comma-separated broker addresses (host:port)")
	flags.StringVar(&e.commandConfig, "command-config", "",
		"Kafka client properties file (bootstrap.servers, security.protocol, ssl.*, sasl.*, ...)")
	flags.StringVar(&e.profile, "profile", "", "profile with the cluster's address and credentials; see stele profile")
	_ = root.RegisterFlagCompletionFunc("profile", completeProfiles)
	flags.StringVarP(&e.output, "output", "o", "table", "output format: table or json")
	root.PersistentPreRunE = func(cmd *cobra.Command, _ []string) error {
		if e.output != "table" && e.output != "json" {
			return usagef("--output %s: use table or json", e.output)
		}
		return nil
	}
	completeFlag(root, "output", "table", "json")
	e.addCommands(root)
	// Create the completion command early, so that an unknown shell is a usage error.
	root.SetOut(e.out)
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
	e.addCompletions(root)
	showHelpByDefault(root)
	markUsage(root)
	// Omit the usage line of commands that only group subcommands.
	root.SetUsageTemplate(strings.Replace(root.UsageTemplate(), "{{if .Runnable}}",
		"{{if and .Runnable (not .HasAvailableSubCommands)}}", 1))
	return root
}

// addCommands adds the top-level commands under the headings of the help, the everyday ones first.
func (e *env) addCommands(root *cobra.Command) {
	addGroup := func(title string, commands ...*cobra.Command) {
		root.AddGroup(&cobra.Group{ID: title, Title: title + ":"})
		for _, cmd := range commands {
			cmd.GroupID = title
			root.AddCommand(cmd)
		}
	}
	addGroup("Work with topics and records", newTopic(e), newProduce(e), newConsume(e), newFind(e), newRedrive(e),
		newGroup(e))
	addGroup("Run a node", newInit(e), newServe(e), newDev(e), newTemp(e), newReady(e), newStorage(e),
		newCompat(e), newPod(e))
	addGroup("Find out what is wrong", newDoctor(e), newNotify(e), newEvents(e), newClients(e), newTxn(e), newDebug(e))
	addGroup("Manage the cluster", newApply(e), newCluster(e), newConfig(e), newBroker(e), newBalancer(e),
		newPartition(e), newQuorum(e))
	addGroup("Control access", newUser(e), newACL(e), newToken(e), newQuota(e))
	addGroup("Back up, mirror and migrate", newBackup(e), newMirror(e), newMigrate(e))
	addGroup("Inspect and repair stored records", newLog(e), newTier(e), newDiscarded(e))
	const setup = "Set up this tool"
	addGroup(setup, newProfile(e))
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
			return usagef("%s (see `%s --help`)", wrongArguments(c, words), c.CommandPath())
		}
		return usagef("%s (see `%s --help`)", parserName.ReplaceAllString(err.Error(), ""), c.CommandPath())
	})
	if check := cmd.Args; check != nil {
		cmd.Args = func(c *cobra.Command, args []string) error {
			if err := check(c, args); err != nil {
				return usagef("%s (see `%s --help`)", wrongArguments(c, args), c.CommandPath())
			}
			if slices.Contains(args, "") {
				return usagef("%s: a name is empty (see `%s --help`)", shortPath(c), c.CommandPath())
			}
			return nil
		}
	}
	for _, child := range cmd.Commands() {
		markUsage(child)
	}
}

// shortPath returns the command path without "stele", with which every error already begins.
func shortPath(cmd *cobra.Command) string { return strings.TrimPrefix(cmd.CommandPath(), "stele ") }

// parserName matches the prefix of strconv errors, which is noise to users.
var parserName = regexp.MustCompile(`strconv\.\w+: parsing ".*": `)

// likelyGuesses maps commands that a person may look for in the wrong group to the commands that exist.
var likelyGuesses = map[string]string{
	"backup repair":      "stele tier repair",
	"backup resolve":     "stele tier resolve",
	"cluster quorum":     "stele quorum status",
	"cluster unregister": "stele broker remove",
	"cluster voters":     "stele quorum",
	"migrate backup":     "stele migrate archive-metadata",
	"tier restore":       "stele backup restore",
	"tier status":        "stele backup status",
	"tier verify":        "stele backup verify",
}

// wrongArguments describes missing or extra arguments in terms of the command's usage line.
func wrongArguments(cmd *cobra.Command, args []string) string {
	_, takes, _ := strings.Cut(cmd.Use, " ")
	switch {
	case cmd.HasSubCommands() && len(args) > 0:
		text := fmt.Sprintf("%s has no command %q", shortPath(cmd), args[0])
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
		return fmt.Sprintf("%s takes no arguments, but was given %q", shortPath(cmd), args[0])
	case len(args) == 0:
		return fmt.Sprintf("%s: %s is missing", shortPath(cmd), strings.TrimSuffix(takes, "..."))
	}
	return fmt.Sprintf("%s takes one %s, but was given %d arguments", shortPath(cmd), takes, len(args))
}

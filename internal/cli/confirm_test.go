package cli

import (
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/stelelog/stele/internal/cli/command"
)

// destructiveCommands lists the commands that preview and confirm.
var destructiveCommands = []string{
	"apply", "notify remove", "redrive", "user set-password",
	"acl remove", "backup restore", "broker remove", "cluster features downgrade", "cluster features upgrade",
	"group delete", "group delete-offsets", "mirror delete", "mirror promote", "mirror resume", "mirror follow",
	"mirror switchover", "mirror update",
	"partition elect", "profile delete", "quorum recover", "quorum remove", "quorum reset", "backup repair",
	"backup resolve", "token expire", "topic delete", "topic purge", "txn abort", "txn terminate", "user delete",
	"cluster admit-applications", "cluster resume-retention", "config set", "group skip", "topic alter", "topic trim",
	"clients purge", "discarded purge", "group reset-offsets", "log salvage", "partition salvage", "partition throttle",
	"cluster serve-alone", "init rotate", "user finish-rotation", "user rotate", "schema delete",
}

// harmlessNames are the last words of the commands that only read, add something, or change what can be changed back.
var harmlessNames = strings.Fields(`commands compare import level register version
	acknowledge add adopt archive-metadata bash bundle cancel check compat consume create
	describe dev disable disconnect dump enable events execute explain find find-hanging fish format get history info list
	demote log-dirs logins maintenance pause plan powershell prepare converge produce producers ready recover renew report restart resume serve
	set show status temp test undelete undo update use verify zsh`)

func TestEveryDestructiveCommandPreviewsAndConfirmsInTheSameWay(t *testing.T) {
	t.Parallel()
	unseen := map[string]bool{}
	for _, name := range destructiveCommands {
		unseen[name] = true
	}
	var visit func(cmd *cobra.Command)
	visit = func(cmd *cobra.Command) {
		name := command.ShortPath(cmd)
		isDestructive := unseen[name]
		delete(unseen, name)
		switch {
		case isDestructive:
			if !strings.HasSuffix(cmd.Long, command.ConfirmationHelp) {
				t.Errorf("want %s to use Env.Destructive, so that its help ends with %q", name,
					command.ConfirmationHelp)
			}
		case name == "init restart":
			// This command destroys nothing and ignores --yes. It accepts the flag because scripts run it beside init rotate.
		case cmd.Flags().Lookup("yes") != nil, cmd.Flags().Lookup("execute") != nil:
			t.Errorf("%s has a flag that confirms: want it in destructiveCommands", name)
		case !cmd.HasSubCommands() && !slices.Contains(harmlessNames, cmd.Name()):
			t.Errorf("want %s in destructiveCommands, or its name in harmlessNames", name)
		}
		for _, child := range cmd.Commands() {
			visit(child)
		}
	}
	visit(Commands())
	for name := range unseen {
		t.Errorf("want only commands that exist in destructiveCommands, got %s", name)
	}
}

// Each change would fail if its dry run had already made it.
func TestADryRunNamesTheChangeAndLeavesItUndone(t *testing.T) {
	t.Parallel()
	n := startTiered(t, t.TempDir())
	n.expect("topic create orders payments --partitions 2", 0)
	n.await("group reset-offsets billing --topic orders --topic payments --to earliest --yes", 0)
	n.expect("topic delete missing --dry-run", 1, "UNKNOWN_TOPIC_OR_PARTITION")
	n.expect("topic delete missing --if-exists --dry-run", 0, "Nothing was changed")
	for _, step := range []struct{ line, preview string }{
		{"group delete-offsets billing --topic payments", "in 2 partitions of topic payments"},
		{"group delete billing", "Would delete group billing, with its offsets in 2 partitions"},
		{"topic delete payments", "Would delete topic payments, with the records of 2 partitions"},
		{"topic purge payments", "Would purge"},
	} {
		n.await(step.line+" --dry-run", 0, step.preview, "Nothing was changed")
		n.expect(step.line, 2, step.preview, "pass --yes")
		n.expect(step.line+" --yes", 0)
	}
}

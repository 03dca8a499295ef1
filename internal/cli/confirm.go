package cli

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"strings"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/stelelog/stele/internal/base/humanize"
)

const confirmationHelp = `Before a destructive change, the command shows a preview and asks, if it runs in a terminal.
--dry-run only shows the preview, and --yes makes the change without asking.
Without a terminal and without either flag, it shows the preview and exits with status 2.`

// confirmation is how every destructive command previews and confirms its change; see env.destructive.
type confirmation struct {
	question string
	// needed reports whether this command line is destructive, as `mirror resume` is only with --truncate. Nil means
	// that every command line is.
	needed func() bool

	dryRun, yes bool // the flags

	// previewing tells the command's RunE to show what it would do, and to change nothing.
	previewing bool
	// nothingToDo is set by a preview that has found nothing to change. No question follows.
	nothingToDo bool
	// foundHarmless is set by proceedsIfHarmless.
	foundHarmless bool
}

// proceedsIfHarmless is for a preview that must ask the cluster whether the change destroys anything, as that of a lower
// retention does. If it returns true, the preview ends without output, and the change is made without a question.
func (c *confirmation) proceedsIfHarmless(isHarmless bool) bool {
	c.foundHarmless = isHarmless && !c.dryRun
	return c.foundHarmless
}

// destructive adds --dry-run, --yes and their help to a command, and makes the command ask in a terminal.
//
// In a terminal, cmd.RunE is called twice: with c.previewing set, and again after the answer. So no time limit runs and
// no lock is held while the question is open. A step that must not be repeated, such as reading a pipe or resolving a
// relative time, belongs in cmd.PreRunE.
func (e *env) destructive(cmd *cobra.Command, c *confirmation) *cobra.Command {
	flags := cmd.Flags()
	flags.BoolVar(&c.dryRun, "dry-run", false, "show what would change, and change nothing")
	flags.BoolVarP(&c.yes, "yes", "y", false, "make the change without a preview and a question")
	flags.BoolVar(&c.yes, "execute", false, "the same as --yes, under its name in Kafka's tools")
	cmd.Long = cmp.Or(cmd.Long, cmd.Short+".") + "\n\n" + confirmationHelp
	run := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		return e.runConfirmed(cmd.Context(), c, e.canAsk(), func() error { return run(cmd, args) })
	}
	return cmd
}

// runConfirmed calls run for the preview, for the change, or for both with the question in between.
func (e *env) runConfirmed(ctx context.Context, c *confirmation, canAsk bool, run func() error) error {
	if c.dryRun {
		c.previewing = true
		return run()
	}
	isHarmless := c.needed != nil && !c.needed()
	if c.yes || isHarmless {
		return run()
	}

	c.previewing = true
	if err := run(); err != nil {
		return err
	}
	switch {
	case c.nothingToDo:
		return nil
	case c.foundHarmless:
		c.previewing = false
		return run()
	case !canAsk:
		return usagef("nothing was changed, because there is no terminal to ask in; pass --yes to confirm")
	}
	// These reasons would otherwise be printed only at the exit, too late for the decision.
	if len(e.missing) > 0 {
		fmt.Fprintln(e.err, "warning:", humanize.OneLine(e.firstReasons(e.missing)))
		e.missing = nil
	}
	if err := e.ask(ctx, c.question); err != nil {
		return err
	}
	c.previewing = false
	return run()
}

// showPreview prints the preview of a command that has no report of its own. Each change completes the sentence
// "Would ...", as "delete topic orders" does.
func (e *env) showPreview(changes ...string) error {
	if e.output == "json" {
		return e.json(map[string]any{"dryRun": true, "changes": append([]string{}, changes...)})
	}
	for _, change := range changes {
		e.printLine("Would %s.", change)
	}
	e.printLine("Nothing was changed.")
	return nil
}

// canAsk reports whether the command runs in a terminal.
func (e *env) canAsk() bool {
	in, isFile := e.in.(*os.File)
	return isFile && term.IsTerminal(int(in.Fd())) && e.writesToTerminal()
}

// ask prints a question, and returns an error unless the next line of the input is yes.
func (e *env) ask(ctx context.Context, question string) error {
	fmt.Fprint(e.err, humanize.OneLine(question), " [y/N] ")
	answer := make(chan string, 1)
	// A read cannot be interrupted. After Ctrl-C, this goroutine ends with the process.
	go func() {
		line, _ := bufio.NewReader(e.in).ReadString('\n')
		answer <- strings.ToLower(strings.TrimSpace(line))
	}()
	select {
	case line := <-answer:
		if line == "y" || line == "yes" {
			return nil
		}
	case <-ctx.Done():
	}
	return errors.New("cancelled; nothing was changed")
}

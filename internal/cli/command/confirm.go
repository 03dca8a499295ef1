package command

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

// ConfirmationHelp ends the help of every destructive command.
const ConfirmationHelp = `Before a destructive change, the command shows a preview and asks, if it runs in a terminal.
--dry-run only shows the preview, and --yes makes the change without asking.
Without a terminal and without either flag, it shows the preview and exits with status 2.`

// Confirmation is how every destructive command previews and confirms its change; see Env.Destructive.
type Confirmation struct {
	Question string
	// Needed reports whether this command line is destructive, as `mirror resume` is only with --applications. Nil means
	// that every command line is.
	Needed func() bool

	DryRun, Yes bool // the flags

	// Previewing tells the command's RunE to show what it would do, and to change nothing.
	Previewing bool
	// NothingToDo is set by a preview that has found nothing to change. No question follows.
	NothingToDo bool
	// foundHarmless is set by ProceedsIfHarmless.
	foundHarmless bool
}

// ProceedsIfHarmless is for a preview that must ask the cluster whether the change destroys anything, as that of a lower
// retention does. If it returns true, the preview ends without output, and the change is made without a question.
func (c *Confirmation) ProceedsIfHarmless(isHarmless bool) bool {
	c.foundHarmless = isHarmless && !c.DryRun
	return c.foundHarmless
}

// ContinuesIfHarmless is ProceedsIfHarmless for a command whose plan is too costly to make twice. If it returns true, the
// preview has ended, and the present call of RunE goes on to make the change.
func (c *Confirmation) ContinuesIfHarmless(isHarmless bool) bool {
	if isHarmless && !c.DryRun {
		c.Previewing = false
	}
	return !c.Previewing
}

// Destructive adds --dry-run, --yes and their help to a command, and makes the command ask in a terminal.
//
// In a terminal, cmd.RunE is called twice: with c.previewing set, and again after the answer. So no time limit runs and
// no lock is held while the question is open. A step that must not be repeated, such as reading a pipe or resolving a
// relative time, belongs in cmd.PreRunE.
func (e *Env) Destructive(cmd *cobra.Command, c *Confirmation) *cobra.Command {
	flags := cmd.Flags()
	flags.BoolVar(&c.DryRun, "dry-run", false, "show what would change, and change nothing")
	flags.BoolVarP(&c.Yes, "yes", "y", false, "make the change without a preview and a question")
	flags.BoolVar(&c.Yes, "execute", false, "the same as --yes, under its name in Kafka's tools")
	cmd.Long = cmp.Or(cmd.Long, cmd.Short+".") + "\n\n" + ConfirmationHelp
	run := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		return e.runConfirmed(cmd.Context(), c, e.canAsk(), func() error { return run(cmd, args) })
	}
	return cmd
}

// runConfirmed calls run for the preview, for the change, or for both with the question in between.
func (e *Env) runConfirmed(ctx context.Context, c *Confirmation, canAsk bool, run func() error) error {
	if c.DryRun {
		c.Previewing = true
		return run()
	}
	isHarmless := c.Needed != nil && !c.Needed()
	if c.Yes || isHarmless {
		return run()
	}

	c.Previewing = true
	if err := run(); err != nil {
		return err
	}
	switch {
	case c.NothingToDo, !c.Previewing:
		return nil
	case c.foundHarmless:
		c.Previewing = false
		return run()
	case !canAsk:
		return Usagef("nothing was changed, because there is no terminal to ask in; pass --yes to confirm")
	}
	// These reasons would otherwise be printed only at the exit, too late for the decision.
	if len(e.Missing) > 0 {
		fmt.Fprintln(e.Err, "warning:", humanize.OneLine(e.FirstReasons(e.Missing)))
		e.Missing = nil
	}
	if err := e.ask(ctx, c.Question); err != nil {
		return err
	}
	c.Previewing = false
	return run()
}

// ShowPreview prints the preview of a command that has no report of its own. Each change completes the sentence
// "Would ...", as "delete topic orders" does.
func (e *Env) ShowPreview(changes ...string) error {
	if e.Output == "json" {
		return e.JSON(map[string]any{"dryRun": true, "changes": append([]string{}, changes...)})
	}
	for _, change := range changes {
		e.PrintLine("Would %s.", change)
	}
	e.PrintLine("Nothing was changed.")
	return nil
}

// canAsk reports whether the command runs in a terminal.
func (e *Env) canAsk() bool {
	in, isFile := e.In.(*os.File)
	return isFile && term.IsTerminal(int(in.Fd())) && e.WritesToTerminal()
}

// ask prints a question, and returns an error unless the next line of the input is yes.
func (e *Env) ask(ctx context.Context, question string) error {
	fmt.Fprint(e.Err, humanize.OneLine(question), " [y/N] ")
	answer := make(chan string, 1)
	// A read cannot be interrupted. After Ctrl-C, this goroutine ends with the process.
	go func() {
		line, _ := bufio.NewReader(e.In).ReadString('\n')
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

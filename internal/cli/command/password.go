package command

import (
	"bufio"
	"context"
	"errors"
	"io"
	"os"

	"golang.org/x/term"
)

// ReadPassword reads a password from the first line of file, or else of standard input. On a terminal it prompts
// without echo, twice if confirm is set. No flag takes a password, because other users can see command lines.
func (e *Env) ReadPassword(ctx context.Context, user, file string, confirm bool) (string, error) {
	in := e.In
	if file != "" {
		f, err := os.Open(file)
		if err != nil {
			return "", Usagef("--password-file: %w", err)
		}
		defer f.Close()
		in = f
	}
	var password string
	var err error
	if f, ok := in.(*os.File); ok && term.IsTerminal(int(f.Fd())) {
		password, err = e.PromptPassword(ctx, f, "Password for "+user+": ")
		if err == nil && confirm && password != "" {
			var again string
			if again, err = e.PromptPassword(ctx, f, "Repeat it: "); err == nil && again != password {
				err = errors.New("the passwords differ")
			}
		}
	} else {
		lines := bufio.NewScanner(in)
		lines.Scan()
		password, err = lines.Text(), lines.Err()
	}
	if err == nil && password == "" {
		err = Usagef("the password of %s is empty: give it at the prompt, on standard input or with --password-file",
			user)
	}
	return password, err
}

// PromptPassword uses raw mode, in which Ctrl-C ends the input instead of leaving the terminal without echo.
func (e *Env) PromptPassword(ctx context.Context, terminal *os.File, prompt string) (string, error) {
	state, err := term.MakeRaw(int(terminal.Fd()))
	if err != nil {
		return "", err
	}
	defer func() { _ = term.Restore(int(terminal.Fd()), state) }() // fails only if the terminal is gone
	password, err := term.NewTerminal(struct {
		io.Reader
		io.Writer
	}{terminal, e.Err}, "").ReadPassword(prompt)
	if errors.Is(err, io.EOF) {
		ControlTerminal(e.Err, "\r\n")
		return "", errors.New("interrupted")
	}
	return password, errors.Join(err, ctx.Err())
}

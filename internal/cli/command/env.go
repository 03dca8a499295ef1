// Package command has what all commands share: the environment of one invocation, the connection to a cluster, the
// output as a table or as JSON, and the confirmation of a destructive change. It defines no command.
//
// The exit status is 0 on success, 1 on failure or an incomplete result, and 2 on a usage error. An error is one line
// on standard error. Each invocation has its own [Env], so commands can run concurrently; no locks are nested.
//
// Start reading at [Run], and at [Env.Destructive] for a command that deletes something.
package command

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"strings"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/dump"
	"github.com/stelelog/stele/internal/security/dialcheck"
)

// Exit statuses that scripts may rely on.
const (
	ExitDone   = 0
	ExitFailed = 1
	ExitUsage  = 2
)

// usageError marks an invalid command line, which exits with status 2.
type usageError struct{ error }

func (e usageError) Unwrap() error { return e.error }

// AsUsage marks an error as caused by the command line.
func AsUsage(err error) error { return usageError{err} }

// IsUsage reports whether an error was caused by the command line.
func IsUsage(err error) bool {
	_, isMarked := errors.AsType[usageError](err)
	_, isAboutPath := errors.AsType[*dump.ArgumentError](err)
	return isMarked || isAboutPath
}

// Usagef returns an error about the command line. It formats like fmt.Errorf.
func Usagef(format string, args ...any) error { return usageError{fmt.Errorf(format, args...)} }

// Env holds the standard streams and global flags of one invocation.
type Env struct {
	In       io.Reader
	Out, Err io.Writer

	Release string // the version of this program

	Bootstrap     []string
	CommandConfig string
	Profile       string
	Output        string
	Verbose       bool // --verbose, of the commands that summarize long reports

	Settings *ClientSettings         // nil until a command connects
	dialer   *admin.Dialer           // of the latest client; nil until then
	Abort    context.CancelCauseFunc // ends the command with a TLS or SASL failure

	Missing []string // why the result is incomplete
}

// Tree builds a command with its subcommands, for one invocation.
type Tree func(*Env) *cobra.Command

// Run runs one command line of a tree, prints its error, and returns the exit status. Cancelling ctx interrupts it.
func Run(ctx context.Context, newRoot Tree, args []string, in io.Reader, out, errOut io.Writer) int {
	output := &pipeWriter{Writer: escapingOnTerminal(out)}
	errOut = escapingOnTerminal(errOut)
	ctx, abort := context.WithCancelCause(ctx)
	defer abort(nil)
	e := &Env{In: in, Out: output, Err: errOut, Abort: abort}
	root := newRoot(e)
	root.SetArgs(args)
	root.SetIn(in)
	root.SetOut(output)
	root.SetErr(errOut)
	cmd, err := root.ExecuteContextC(ctx)
	if e.Settings != nil {
		e.Settings.Close()
	}
	if rejected, ok := errors.AsType[*dialcheck.Error](context.Cause(ctx)); ok {
		err = rejected
	}
	if err == nil && len(e.Missing) > 0 {
		// The reasons name only the failed requests, as "connection reset by peer" for a broker at a connection limit.
		if e.dialer != nil {
			e.Incomplete(e.dialer.Closed())
		}
		err = fmt.Errorf("the result is incomplete: %s", e.FirstReasons(e.Missing))
	}
	if err == nil || output.closed {
		return ExitDone
	}
	if admin.IsDenied(err) && !strings.HasPrefix(cmd.CommandPath(), "stele acl") {
		err = fmt.Errorf("%w; an administrator can see the denial with `stele events --kind denied`, and the missing "+
			"ACL with `stele acl explain --principal User:NAME --operation OPERATION --topic TOPIC` (or --group, --cluster)", err)
	}
	text := strings.ReplaceAll(strings.TrimSpace(err.Error()), "\n", "; ")
	fmt.Fprintf(errOut, "stele: %s%s\n", text, adviceOnFile(err))
	if IsUsage(err) {
		return ExitUsage
	}
	return ExitFailed
}

// adviceOnFile returns a clause that says what to do about a file that is missing or may not be used. It returns "" for
// other errors, and if the error already continues after the cause, as one with its own advice does.
func adviceOnFile(err error) string {
	onFile, ok := errors.AsType[*fs.PathError](err)
	switch {
	case !ok || !strings.HasSuffix(err.Error(), onFile.Error()):
		return ""
	case errors.Is(onFile, fs.ErrNotExist):
		return "; check that path"
	case errors.Is(onFile, fs.ErrPermission):
		return "; run the command as a user who may use that path, or change its owner or permissions"
	}
	return ""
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

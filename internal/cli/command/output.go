package command

import (
	"encoding/json"
	"fmt"
	"io"
	"os"
	"reflect"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/invariant"
)

// Table is the text output of a command.
type Table struct {
	Header []string
	Rows   [][]string
}

// Add appends a row; see checkRow for what it may contain.
func (t *Table) Add(cells ...any) {
	if invariant.Enabled {
		err := checkRow(t.Header, cells)
		invariant.Check(err == nil, "%v", err)
	}
	row := make([]string, len(cells))
	for i, cell := range cells {
		row[i] = humanize.OneLine(fmt.Sprint(cell))
	}
	t.Rows = append(t.Rows, row)
}

// checkRow requires one cell for each column, and that each is a string, an integer or a boolean. Anything else would
// be printed in Go's notation, such as {1 10.0.0.1 9092}, and must be formatted with package humanize first.
func checkRow(header []string, cells []any) error {
	if len(header) > 0 && len(cells) != len(header) {
		return fmt.Errorf("a row has %d cells for the columns %q", len(cells), header)
	}
	for i, cell := range cells {
		value := reflect.ValueOf(cell)
		_, isDuration := cell.(time.Duration)
		isInteger := (value.CanInt() || value.CanUint()) && !isDuration
		if !isInteger && value.Kind() != reflect.String && value.Kind() != reflect.Bool {
			return fmt.Errorf("cell %d under %q is a %T; format it as a string", i, header, cell)
		}
	}
	return nil
}

// Show prints value as JSON or t as a table, depending on --output.
func (e *Env) Show(value any, t Table) error {
	if e.Output == "json" {
		return e.JSON(value)
	}
	w := tabwriter.NewWriter(e.Out, 0, 4, 2, ' ', 0)
	if len(t.Header) > 0 {
		fmt.Fprintln(w, strings.Join(t.Header, "\t"))
	}
	for _, row := range t.Rows {
		fmt.Fprintln(w, strings.Join(row, "\t"))
	}
	return w.Flush()
}

// JSON prints value as indented JSON.
func (e *Env) JSON(value any) error {
	encoder := json.NewEncoder(e.Out)
	encoder.SetIndent("", "  ")
	encoder.SetEscapeHTML(false)
	return encoder.Encode(value)
}

// PrintLine prints one line, removing control characters from string arguments. It prints nothing with --output json.
func (e *Env) PrintLine(format string, args ...any) {
	if e.Output != "json" {
		for i, arg := range args {
			if text, ok := arg.(string); ok {
				args[i] = humanize.OneLine(text)
			}
		}
		fmt.Fprintf(e.Out, format+"\n", args...)
	}
}

// DescribeEach describes all names before printing any, so that a failure prints nothing.
func DescribeEach[V any](
	e *Env, names []string, show func(*Env, V) error, describe func(name string) (V, error),
) error {
	views := make([]V, 0, len(names))
	for _, name := range names {
		view, err := describe(name)
		if err != nil {
			return err
		}
		views = append(views, view)
	}
	if e.Output == "json" {
		return e.JSON(views)
	}
	for _, view := range views {
		if err := show(e, view); err != nil {
			return err
		}
	}
	return nil
}

// Incomplete records what is missing from a command's result; nil errors are ignored. The command prints what it has,
// and then exits with status 1 and these reasons.
func (e *Env) Incomplete(reasons ...error) {
	for _, err := range reasons {
		if err != nil && !slices.Contains(e.Missing, err.Error()) {
			e.Missing = append(e.Missing, err.Error())
		}
	}
}

// ShowLine prints value as JSON or one line of text, depending on --output.
func (e *Env) ShowLine(value any, format string, args ...any) error {
	if e.Output == "json" {
		return e.JSON(value)
	}
	e.PrintLine(format, args...)
	return nil
}

// ShowChanged reports a change of quotas, which a dry run has only validated.
func (e *Env) ShowChanged(target string, dryRun bool) error {
	switch {
	case !dryRun:
		return e.Done("changed", target)
	case e.Output == "json":
		return e.Done("checked", target)
	}
	e.PrintLine("the change of %s is valid; nothing was changed (--dry-run)", target)
	return nil
}

// OffsetRange formats [start, end) by its first and last offset.
func OffsetRange(start, end int64) string {
	if end <= start {
		return "-"
	}
	return fmt.Sprintf("%d-%d", start, end-1)
}

// Age formats the time since a timestamp in Unix ms, which is negative if there is none.
func Age(timestamp int64) string {
	if timestamp < 0 {
		return "-"
	}
	return humanize.Duration(max(time.Since(time.UnixMilli(timestamp)).Round(time.Second), time.Second)) + " ago"
}

// WritesToTerminal reports whether standard output is a terminal.
func (e *Env) WritesToTerminal() bool { return IsTerminal(e.Out) }

// PrintIndented prints each line of each list after indent.
func (e *Env) PrintIndented(indent string, lists ...[]string) {
	for _, line := range slices.Concat(lists...) {
		e.PrintLine("%s%s", indent, line)
	}
}

// PrintSentence prints a clause with a capital letter and a full stop.
func (e *Env) PrintSentence(clause string) {
	e.PrintLine("%s%s.", strings.ToUpper(clause[:1]), clause[1:])
}

// OutputIsRedirected reports whether standard output goes elsewhere than standard error, as into a pipe or a file. If
// both go to one terminal or log, a person reads the output, and it is not being copied.
func (e *Env) OutputIsRedirected() bool {
	describe := func(w io.Writer) (info os.FileInfo) {
		if file := fileOf(w); file != nil {
			info, _ = file.Stat() // nil is the same as no other file
		}
		return info
	}
	return !os.SameFile(describe(e.Out), describe(e.Err))
}

// Done prints the completed action for each name.
func (e *Env) Done(what string, names ...string) error {
	if e.Output == "json" {
		if names == nil {
			names = []string{}
		}
		return e.JSON(map[string][]string{what: names})
	}
	for _, name := range names {
		e.PrintLine("%s %s", what, name)
	}
	return nil
}

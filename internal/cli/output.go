package cli

import (
	"encoding/json"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/invariant"
)

// table is the text output of a command.
type table struct {
	header []string
	rows   [][]string
}

// add appends a row; see checkRow for what it may contain.
func (t *table) add(cells ...any) {
	if invariant.Enabled {
		err := checkRow(t.header, cells)
		invariant.Check(err == nil, "%v", err)
	}
	row := make([]string, len(cells))
	for i, cell := range cells {
		row[i] = humanize.OneLine(fmt.Sprint(cell))
	}
	t.rows = append(t.rows, row)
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

// show prints value as JSON or t as a table, depending on --output.
func (e *env) show(value any, t table) error {
	if e.output == "json" {
		return e.json(value)
	}
	w := tabwriter.NewWriter(e.out, 0, 4, 2, ' ', 0)
	if len(t.header) > 0 {
		fmt.Fprintln(w, strings.Join(t.header, "\t"))
	}
	for _, row := range t.rows {
		fmt.Fprintln(w, strings.Join(row, "\t"))
	}
	return w.Flush()
}

func (e *env) json(value any) error {
	encoder := json.NewEncoder(e.out)
	encoder.SetIndent("", "  ")
	encoder.SetEscapeHTML(false)
	return encoder.Encode(value)
}

// printLine prints one line, removing control characters from string arguments. It prints nothing with --output json.
func (e *env) printLine(format string, args ...any) {
	if e.output != "json" {
		for i, arg := range args {
			if text, ok := arg.(string); ok {
				args[i] = humanize.OneLine(text)
			}
		}
		fmt.Fprintf(e.out, format+"\n", args...)
	}
}

// describeEach describes all names before printing any, so that a failure prints nothing.
func describeEach[V any](e *env, names []string, show func(V) error, describe func(name string) (V, error)) error {
	views := make([]V, 0, len(names))
	for _, name := range names {
		view, err := describe(name)
		if err != nil {
			return err
		}
		views = append(views, view)
	}
	if e.output == "json" {
		return e.json(views)
	}
	for _, view := range views {
		if err := show(view); err != nil {
			return err
		}
	}
	return nil
}

// incomplete records what is missing from a command's result; nil errors are ignored. The command prints what it has,
// and then exits with status 1 and these reasons.
func (e *env) incomplete(reasons ...error) {
	for _, err := range reasons {
		if err != nil && !slices.Contains(e.missing, err.Error()) {
			e.missing = append(e.missing, err.Error())
		}
	}
}

// showLine prints value as JSON or one line of text, depending on --output.
func (e *env) showLine(value any, format string, args ...any) error {
	if e.output == "json" {
		return e.json(value)
	}
	e.printLine(format, args...)
	return nil
}

// showChanged reports a change of quotas, which a dry run has only validated.
func (e *env) showChanged(target string, dryRun bool) error {
	switch {
	case !dryRun:
		return e.done("changed", target)
	case e.output == "json":
		return e.done("checked", target)
	}
	e.printLine("the change of %s is valid; nothing was changed (--dry-run)", target)
	return nil
}

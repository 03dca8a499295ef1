package cli

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"text/tabwriter"

	"github.com/stelelog/stele/internal/base/humanize"
)

// table is the text output of a command.
type table struct {
	header []string
	rows   [][]string
}

func (t *table) add(cells ...any) {
	row := make([]string, len(cells))
	for i, cell := range cells {
		row[i] = humanize.OneLine(fmt.Sprint(cell))
	}
	t.rows = append(t.rows, row)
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

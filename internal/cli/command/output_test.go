package command

import (
	"strings"
	"testing"
	"time"
)

// Client-supplied group, transaction and client names cannot inject terminal escapes.
func TestNamesCannotInjectTerminalEscapes(t *testing.T) {
	t.Parallel()
	const name = "a\x1b[2J\nb\tc"
	var out strings.Builder
	e, rows := &Env{Out: &out}, Table{}
	e.PrintLine("%s", name)
	rows.Add(name)
	if err := e.Show(nil, rows); err != nil || out.String() != "a [2J b c\na [2J b c\n" {
		t.Errorf("%q, %v", out.String(), err)
	}
}

func TestTablesRejectCellsThatWouldBePrintedInGoNotation(t *testing.T) {
	type state string
	if err := checkRow(nil, []any{"a", state("b"), int32(1), uint8(2), true}); err != nil {
		t.Errorf("strings, integers and booleans must be accepted: %v", err)
	}
	for _, cell := range []any{struct{ ID int }{1}, new(1), []int32{1}, map[int]int{}, nil, 0.1, time.Second, time.Now()} {
		if checkRow(nil, []any{cell}) == nil {
			t.Errorf("a cell of type %T must be rejected", cell)
		}
	}
	if checkRow([]string{"A", "B"}, []any{"a"}) == nil {
		t.Error("a row that lacks a cell must be rejected")
	}
}

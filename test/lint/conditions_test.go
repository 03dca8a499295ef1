package lint

import (
	"go/ast"
	"go/parser"
	"go/token"
	"path/filepath"
	"slices"
	"testing"
)

// unclearConditions calls report for each condition in file that hides a step or its grouping from the reader.
func unclearConditions(file *ast.File, report func(at token.Pos, advice string)) {
	isAnd := func(e ast.Expr) bool {
		binary, ok := e.(*ast.BinaryExpr)
		return ok && binary.Op == token.LAND
	}
	ast.Inspect(file, func(node ast.Node) bool {
		switch node := node.(type) {
		case *ast.BinaryExpr:
			if node.Op == token.LOR && (isAnd(node.X) || isAnd(node.Y)) {
				report(node.OpPos, "&& is mixed with ||; name the cases, or add parentheses")
			}
		case *ast.IfStmt:
			if changesField(node.Init) {
				report(node.Pos(), "a field is assigned in an if header; give the assignment a statement of its own")
			}
		}
		return true
	})
}

// changesField reports whether statement assigns to a field, or to an element of one.
func changesField(statement ast.Stmt) bool {
	switch statement := statement.(type) {
	case *ast.AssignStmt:
		return slices.ContainsFunc(statement.Lhs, isField)
	case *ast.IncDecStmt:
		return isField(statement.X)
	}
	return false
}

func isField(e ast.Expr) bool {
	if element, ok := e.(*ast.IndexExpr); ok {
		return isField(element.X)
	}
	_, ok := e.(*ast.SelectorExpr)
	return ok
}

func TestConditionsShowTheirStepsAndGrouping(t *testing.T) {
	t.Parallel()
	for _, path := range files(t) {
		positions := token.NewFileSet()
		file, err := parser.ParseFile(positions, filepath.Join(root(t), path), nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		unclearConditions(file, func(at token.Pos, advice string) {
			t.Errorf("%s:%d: %s", path, positions.Position(at).Line, advice)
		})
	}
}

func TestUnclearConditionsAreFound(t *testing.T) {
	t.Parallel()
	for statement, want := range map[string]int{
		"_ = a && b || c":            1,
		"_ = a || b && c":            1,
		"_ = (a && b) || c":          0,
		"_ = a && (b || c)":          0,
		"if s.x, err = f(); a {}":    1,
		"if s.counts[k]++; a {}":     1,
		"if err := f(); a {}":        0,
		"if value, err = s.f(); a{}": 0,
	} {
		file, err := parser.ParseFile(token.NewFileSet(), "", "package p; func _() { "+statement+" }", 0)
		if err != nil {
			t.Fatal(err)
		}
		got := 0
		unclearConditions(file, func(token.Pos, string) { got++ })
		if got != want {
			t.Errorf("%s: %d findings, want %d", statement, got, want)
		}
	}
}

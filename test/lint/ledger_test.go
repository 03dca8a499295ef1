package lint

import (
	"go/ast"
	"go/parser"
	"go/token"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// A component without a ledger works, and only logs its events. So nothing else would notice options that pass on the
// node's logger but not its ledger: the events would just be missing from `stele events`.
func TestOptionsThatPassALoggerPassTheLedgerToo(t *testing.T) {
	t.Parallel()
	positions := token.NewFileSet()
	var sources []*ast.File
	takesLedger := map[string]bool{} // by "package.Type"
	for _, path := range files(t) {
		if !strings.HasPrefix(path, "internal/") || strings.HasSuffix(path, "_test.go") {
			continue
		}
		file, err := parser.ParseFile(positions, filepath.Join(root(t), path), nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		sources = append(sources, file)
		for node := range ast.Preorder(file) {
			if spec, ok := node.(*ast.TypeSpec); ok && hasLedgerField(spec) {
				takesLedger[qualifiedName(file, spec.Name)] = true
			}
		}
	}
	if !takesLedger["log.Options"] {
		t.Fatalf("the types with a ledger are %v, want log.Options among them", takesLedger)
	}
	for _, file := range sources {
		for node := range ast.Preorder(file) {
			literal, ok := node.(*ast.CompositeLit)
			if !ok || !takesLedger[qualifiedName(file, literal.Type)] {
				continue
			}
			if setsField(literal, "Logger") && !setsField(literal, "Ledger") {
				t.Errorf("%v: Logger is set without Ledger; pass the node's ledger, or nil if no node is running",
					positions.Position(literal.Pos()))
			}
		}
	}
}

func hasLedgerField(spec *ast.TypeSpec) bool {
	structure, ok := spec.Type.(*ast.StructType)
	return ok && slices.ContainsFunc(structure.Fields.List, func(field *ast.Field) bool {
		return len(field.Names) == 1 && strings.EqualFold(field.Names[0].Name, "Ledger")
	})
}

// qualifiedName returns "package.Type" for the name of a type in file, and "" for any other expression.
func qualifiedName(file *ast.File, typeName ast.Expr) string {
	switch name := typeName.(type) {
	case *ast.Ident:
		return file.Name.Name + "." + name.Name
	case *ast.SelectorExpr:
		if imported, ok := name.X.(*ast.Ident); ok {
			return imported.Name + "." + name.Sel.Name
		}
	}
	return ""
}

// setsField reports whether literal sets the exported or the unexported field of this name.
func setsField(literal *ast.CompositeLit, name string) bool {
	return slices.ContainsFunc(literal.Elts, func(element ast.Expr) bool {
		pair, ok := element.(*ast.KeyValueExpr)
		if !ok {
			return false
		}
		key, ok := pair.Key.(*ast.Ident)
		return ok && strings.EqualFold(key.Name, name)
	})
}

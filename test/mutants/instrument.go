package main

import (
	"cmp"
	"fmt"
	"go/ast"
	"go/token"
	"go/types"
	"slices"
	"strings"
)

// A site is one generated mutant. All sites of a package are compiled into the same binary, and an environment
// variable activates one of them (mutant schemata), so a sample needs one build instead of one per mutant.
type site struct {
	pkg      string // directory, relative to the module root
	id       int    // unique in the package
	position token.Position
	operator string
	source   string
}

// key is the value of MUTANT that activates the site, and the line that reports it as reached.
func (s site) key() string { return fmt.Sprintf("%s:%d", s.pkg, s.id) }

func (s site) String() string { return fmt.Sprintf("%s %s: %s", s.position, s.operator, s.source) }

// switchSource is added to each mutated package. Its arguments are the package's name, directory and number of sites.
//
// A site is reported as reached only if the mutant can change the result there: a < b needs equal operands, for
// example. A test that does not reach a site cannot kill it, and is not run.
const switchSource = `package %s

import ("cmp"; "os"; "slices"; "strconv"; "strings"; "sync/atomic")

const _mutPrefix = "%s:"

var _mutSeen [%d]atomic.Bool
var _mutReached, _ = os.OpenFile(os.Getenv("MUTANTS_REACHED"), os.O_WRONLY|os.O_APPEND, 0)
var _mutActive = func() int {
	if id, err := strconv.Atoi(strings.TrimPrefix(os.Getenv("MUTANT"), _mutPrefix)); err == nil {
		return id
	}
	return -1
}()

//go:noinline
func _mut(id int) bool {
	if _mutReached != nil && !_mutSeen[id].Load() && !_mutSeen[id].Swap(true) {
		_mutReached.WriteString(_mutPrefix + strconv.Itoa(id) + "\n")
	}
	return id == _mutActive
}

func _mutCompare[T cmp.Ordered](id, tie int, a, b T) int {
	if a == b && _mut(id) {
		return tie
	}
	return cmp.Compare(a, b)
}

func _mutSum[T ~int | ~int8 | ~int16 | ~int32 | ~int64 | ~uint | ~uint8 | ~uint16 | ~uint32 | ~uint64 | ~uintptr |
	~float32 | ~float64](id int, plus bool, a, b T) T {
	if plus != (b != 0 && _mut(id)) {
		return a + b
	}
	return a - b
}

func _mutExtreme[T cmp.Ordered](id int, lowest bool, values ...T) T {
	low, high := slices.Min(values), slices.Max(values)
	if lowest != (low != high && _mut(id)) {
		return low
	}
	return high
}
`

// instrumenter rewrites the files of one type-checked package.
type instrumenter struct {
	pkg   string
	fset  *token.FileSet
	info  *types.Info
	sites []site

	// The state of the current file.
	text       []byte
	edits      []edit
	conditions map[ast.Node]bool // boolean expressions to negate, besides comparisons
	statements map[ast.Node]bool // statements that can be removed
}

// An edit replaces length bytes at offset with text.
type edit struct {
	offset, length int
	text           string
}

// file returns the source of f with a switch at every site. Line numbers are mostly preserved.
func (in *instrumenter) file(f *ast.File, text []byte) []byte {
	in.text, in.edits, in.conditions, in.statements = text, nil, map[ast.Node]bool{}, map[ast.Node]bool{}
	in.visit(f)
	// Insertions at one offset are already in nesting order, and precede the token that is replaced there.
	slices.SortStableFunc(in.edits, func(a, b edit) int { return cmp.Or(a.offset-b.offset, a.length-b.length) })
	var out []byte
	done := 0
	for _, e := range in.edits {
		out = append(append(out, text[done:e.offset]...), e.text...)
		done = e.offset + e.length
	}
	return append(out, text[done:]...)
}

func (in *instrumenter) visit(n ast.Node) {
	if in.onlyText(n) {
		return
	}
	suffix := ""
	wrap := func(before, after string) {
		in.replace(n.Pos(), 0, before)
		suffix = after + suffix
	}
	defer func() { in.replace(n.End(), 0, suffix) }()
	if in.statements[n] {
		wrap(fmt.Sprintf("if !_mut(%d) { ", in.add(n, "remove")), " }")
	}
	binary, _ := n.(*ast.BinaryExpr)
	comparison := binary != nil && binary.Op.Precedence() == token.EQL.Precedence()
	e, _ := n.(ast.Expr)
	constant := in.info.Types[e].Value != nil
	if in.conditions[n] || (comparison && !constant) {
		// The conversion admits a named boolean type. The result is untyped, so it fits wherever n did.
		wrap("(bool(", fmt.Sprintf(") != _mut(%d))", in.add(n, "negate")))
	}
	if constant {
		return
	}
	in.mark(n)
	switch n := n.(type) {
	case *ast.BinaryExpr:
		in.binary(n, wrap)
	case *ast.AssignStmt:
		if opposite := map[token.Token]string{token.ADD_ASSIGN: "-=", token.SUB_ASSIGN: "+="}[n.Tok]; opposite != "" &&
			in.statements[n] && in.is(n.Lhs[0], types.IsNumeric) {
			wrap(fmt.Sprintf("if _mut(%d) { %s %s %s } else { ", in.add(n, "plus-minus"), in.source(n.Lhs[0]), opposite,
				in.source(n.Rhs[0])), " }")
		}
	case *ast.CallExpr:
		if name := in.builtin(n); name == "min" || name == "max" {
			in.replace(n.Pos(), len("min("), fmt.Sprintf("_mutExtreme(%d, %t, ", in.add(n, "min-max"), name == "min"))
		}
	}
	ast.Inspect(n, func(child ast.Node) bool {
		if child != n && child != nil {
			in.visit(child)
		}
		return child == n
	})
}

func (in *instrumenter) binary(n *ast.BinaryExpr, wrap func(before, after string)) {
	operator := func(text string) { in.replace(n.OpPos, len(n.Op.String()), text) }
	switch n.Op {
	case token.LAND, token.LOR:
		if _, plain := types.Unalias(in.info.TypeOf(n)).(*types.Basic); !plain {
			// The rewritten expression is untyped, so a variable that it declares would lose the named type. A copy of
			// the original, which is never evaluated, supplies that type without naming its package.
			wrap(fmt.Sprintf("((false && (%s)) || ", in.source(n)), ")")
		}
		// De Morgan's laws swap the operator without copying the operands, and keep the short circuit.
		negate := fmt.Sprintf(") != _mut(%d)", in.add(n, "and-or"))
		wrap("((bool(", negate+negate+")")
		operator(fmt.Sprintf("%s %s bool(", negate, n.Op))
	case token.LSS, token.LEQ, token.GTR, token.GEQ:
		tie := map[token.Token]int{token.LSS: -1, token.LEQ: 1, token.GTR: 1, token.GEQ: -1}[n.Op]
		wrap(fmt.Sprintf("_mutCompare(%d, %d, ", in.add(n, "boundary"), tie), fmt.Sprintf(") %s 0", n.Op))
		operator(",")
	case token.ADD, token.SUB:
		if in.is(n, types.IsNumeric) {
			wrap(fmt.Sprintf("_mutSum(%d, %t, ", in.add(n, "plus-minus"), n.Op == token.ADD), ")")
			operator(",")
		}
	}
}

// mark records which children of n are conditions or removable statements.
func (in *instrumenter) mark(n ast.Node) {
	switch n := n.(type) {
	case *ast.IfStmt:
		in.markConditions(n.Cond)
		// Removing other returns with a result could leave a function without a terminating statement.
		if list := n.Body.List; n.Else == nil && len(list) > 0 {
			if early, ok := list[len(list)-1].(*ast.ReturnStmt); ok {
				in.statements[early] = true
			}
		}
	case *ast.ForStmt:
		in.markConditions(n.Cond)
	case *ast.SwitchStmt:
		for _, clause := range n.Body.List {
			if n.Tag == nil {
				in.markConditions(clause.(*ast.CaseClause).List...)
			}
		}
	case *ast.ReturnStmt:
		in.markConditions(n.Results...)
	case *ast.BinaryExpr:
		if n.Op == token.LAND || n.Op == token.LOR {
			in.markConditions(n.X, n.Y)
		}
	case *ast.BlockStmt:
		in.markStatements(n.List)
	case *ast.CaseClause:
		in.markStatements(n.Body)
	case *ast.CommClause:
		in.markStatements(n.Body)
	}
}

// markConditions marks the boolean expressions. Of && and ||, the operands are negated instead of the result.
func (in *instrumenter) markConditions(list ...ast.Expr) {
	for _, e := range list {
		e = ast.Unparen(e)
		if _, binary := e.(*ast.BinaryExpr); e != nil && !binary && in.is(e, types.IsBoolean) {
			in.conditions[e] = true
		}
	}
}

func (in *instrumenter) markStatements(list []ast.Stmt) {
	for _, s := range list {
		switch s := s.(type) {
		case *ast.ExprStmt, *ast.IncDecStmt, *ast.SendStmt, *ast.GoStmt, *ast.DeferStmt:
			in.statements[s] = true
		case *ast.AssignStmt:
			in.statements[s] = s.Tok != token.DEFINE
		case *ast.BranchStmt:
			in.statements[s] = s.Tok == token.BREAK || s.Tok == token.CONTINUE
		}
	}
}

// onlyText reports whether n only produces text for people, and so is not mutated: an Error or String method, a call
// that logs, panics or formats a message, or an if statement that only logs or panics. An assertion of package
// invariant is not mutated either: it is a part of the tests, and a release does not contain it.
func (in *instrumenter) onlyText(n ast.Node) bool {
	switch n := n.(type) {
	case *ast.FuncDecl:
		return n.Recv != nil && (n.Name.Name == "Error" || n.Name.Name == "String")
	case *ast.IfStmt:
		if in.source(n.Cond) == "invariant.Enabled" {
			return true
		}
		return n.Init == nil && n.Else == nil && len(n.Body.List) == 1 && in.onlyText(n.Body.List[0])
	case *ast.ExprStmt:
		return in.onlyText(n.X)
	case *ast.CallExpr:
		name, _ := n.Fun.(*ast.Ident)
		if selector, ok := n.Fun.(*ast.SelectorExpr); ok {
			name = selector.Sel
		}
		if f, ok := in.info.Uses[name].(*types.Func); ok && f.Pkg() != nil {
			if f.Pkg().Name() == "invariant" {
				return true
			}
			return f.Pkg().Path() == "log/slog" || f.Pkg().Path() == "fmt" || f.Name() == "errorf"
		}
		return in.builtin(n) == "panic"
	}
	return false
}

func (in *instrumenter) builtin(call *ast.CallExpr) string {
	name, _ := call.Fun.(*ast.Ident)
	if builtin, ok := in.info.Uses[name].(*types.Builtin); ok {
		return builtin.Name()
	}
	return ""
}

func (in *instrumenter) is(e ast.Expr, kind types.BasicInfo) bool {
	basic, ok := in.info.TypeOf(e).Underlying().(*types.Basic)
	return ok && basic.Info()&kind != 0
}

func (in *instrumenter) add(n ast.Node, operator string) (id int) {
	id, position := len(in.sites), n.Pos()
	if binary, ok := n.(*ast.BinaryExpr); ok {
		position = binary.OpPos
	}
	source := fmt.Sprintf("%.100s", strings.Join(strings.Fields(in.source(n)), " "))
	in.sites = append(in.sites, site{in.pkg, id, in.fset.Position(position), operator, source})
	return id
}

func (in *instrumenter) source(n ast.Node) string {
	return string(in.text[in.fset.Position(n.Pos()).Offset:in.fset.Position(n.End()).Offset])
}

func (in *instrumenter) replace(at token.Pos, length int, text string) {
	if text != "" {
		in.edits = append(in.edits, edit{in.fset.Position(at).Offset, length, text})
	}
}

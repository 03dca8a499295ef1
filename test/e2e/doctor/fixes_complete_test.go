package doctor

import (
	"cmp"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// readingCommands change nothing in the cluster, unless they have a changingFlag. Every other command needs a test.
var readingCommands = []string{
	"backup list", "backup status", "backup verify", "balancer status", "clients", "cluster log-dirs", "config get",
	"consume", "discarded list", "doctor", "events", "group explain", "group list", "mirror status", "partition history",
	"partition reassign list", "partition reassign plan", "quorum status", "quota list", "status", "backup resolve",
	"topic describe", "topic producers", "txn list",
	"notify test", // only sends a message
}

// importedCommands has the commands that other packages write for the rules, by the name of the function or field.
var importedCommands = map[string]string{
	"GrantCommand": "acl add", "Commands": "acl remove", "SkipCommand": "group skip",
	"ReplicationRepair": "partition reassign execute",
}

var (
	subcommand   = regexp.MustCompile(`(?:^|&& )stele ((?:[a-z][a-z-]*(?: |$))*)`)
	changingFlag = regexp.MustCompile(`--(yes|execute|keep)\b`)
	importedName = regexp.MustCompile(`^([A-Z]\w*)?(Commands?|Repair)$`)
)

// ruleCommand is fix.rule and fix.command.
type ruleCommand struct{ rule, command string }

// This test compares the commands in the source of the rules with the values of type fix in the source of this package.
func TestEveryChangingCommandIsRunByATest(t *testing.T) {
	t.Parallel()
	printed, tested := printedCommands(t), testedCommands(t)
	for c, places := range printed {
		if tested[c] < places {
			t.Errorf("%s prints `stele %s` in %d places, of which %d are tested; want a test for each that calls "+
				"c.repairs(fix{rule: %[1]q, command: %[2]q, ...}), or an entry in readingCommands if it changes nothing",
				c.rule, c.command, places, tested[c])
		}
	}
	for c := range tested {
		if printed[c] == 0 {
			t.Errorf("a test says that %s prints `stele %s`; want the name of the function that does", c.rule, c.command)
		}
	}
}

// inspectFiles visits the syntax of the Go files that match a pattern, as ast.Inspect does.
func inspectFiles(t *testing.T, pattern string, visit func(file string, n ast.Node) bool) {
	paths, err := filepath.Glob(pattern)
	if err != nil || len(paths) == 0 {
		t.Fatalf("want files that match %s: %v", pattern, err)
	}
	for _, path := range paths {
		file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		ast.Inspect(file, func(n ast.Node) bool { return visit(filepath.Base(path), n) })
	}
}

// stringOf returns the value of a string literal, or "" for any other node.
func stringOf(n ast.Node) (value string) {
	if literal, ok := n.(*ast.BasicLit); ok {
		value, _ = strconv.Unquote(literal.Value) // fails for a number
	}
	return value
}

func testedCommands(t *testing.T) map[ruleCommand]int {
	tested := map[ruleCommand]int{}
	inspectFiles(t, "*_test.go", func(_ string, n ast.Node) bool {
		literal, ok := n.(*ast.CompositeLit)
		if !ok || literal.Type == nil || types.ExprString(literal.Type) != "fix" {
			return true
		}
		fields := map[string]string{}
		for _, element := range literal.Elts {
			field := element.(*ast.KeyValueExpr)
			fields[types.ExprString(field.Key)] = stringOf(field.Value)
		}
		tested[ruleCommand{fields["rule"], fields["command"]}]++
		return false
	})
	return tested
}

// printedCommands counts the changing commands of each rule, which is a function that returns findings.
func printedCommands(t *testing.T) map[ruleCommand]int {
	var ruleFunctions []*ast.FuncDecl
	helpers := ruleHelpers{}
	inspectFiles(t, "../../../internal/diagnosis/rules/*.go", func(file string, n ast.Node) bool {
		isOnlyForGroupExplain := strings.HasPrefix(file, "explain") || file == "group_denials.go"
		if isOnlyForGroupExplain || strings.HasSuffix(file, "_test.go") {
			return false
		}
		switch n := n.(type) {
		case *ast.FuncDecl:
			returnsOnlySentence := strings.HasSuffix(n.Name.Name, "Advice") && n.Type.Results.NumFields() == 1
			if returnsFindings(n) {
				ruleFunctions = append(ruleFunctions, n)
			} else if !returnsOnlySentence {
				helpers[n.Name.Name] = append(helpers[n.Name.Name], n.Body)
			}
			return false
		case *ast.ValueSpec:
			for i, value := range n.Values {
				helpers[n.Names[i].Name] = append(helpers[n.Names[i].Name], value)
			}
			return false
		}
		return true
	})
	printed := map[ruleCommand]int{}
	for _, rule := range ruleFunctions {
		for _, command := range helpers.changingCommands(rule.Body, map[string]bool{}) {
			printed[ruleCommand{rule.Name.Name, command}]++
		}
	}
	return printed
}

func returnsFindings(function *ast.FuncDecl) bool {
	results := function.Type.Results
	return results != nil && slices.ContainsFunc(results.List, func(result *ast.Field) bool {
		return strings.HasSuffix(types.ExprString(result.Type), "Finding")
	})
}

// ruleHelpers has the constants, variables and other functions of package rules, by name.
type ruleHelpers map[string][]ast.Node

// changingCommands returns those in some code, and in the helpers that the code uses. It follows each name only once.
func (h ruleHelpers) changingCommands(code ast.Node, followed map[string]bool) (commands []string) {
	isLocal := map[string]bool{} // a variable can have the name of a helper
	ast.Inspect(code, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.AssignStmt:
			for _, variable := range n.Lhs {
				isLocal[types.ExprString(variable)] = true
			}
		case *ast.BinaryExpr:
			// A comparison prints nothing, and a command between backquotes is part of a sentence.
			isInSentence := strings.HasPrefix(stringOf(n.Y), "`")
			return n.Op == token.ADD && !isInSentence
		case *ast.CallExpr:
			isSentence := len(n.Args) > 0 && strings.Contains(stringOf(n.Args[0]), "`%s`")
			isComparison := types.ExprString(n.Fun) == "strings.HasPrefix"
			return !isSentence && !isComparison
		case *ast.BasicLit:
			for _, match := range subcommand.FindAllStringSubmatch(stringOf(n), -1) {
				command := strings.TrimSpace(match[1])
				if !slices.Contains(readingCommands, command) || changingFlag.MatchString(n.Value) {
					commands = append(commands, command)
				}
			}
		case *ast.Ident:
			if followed[n.Name] || isLocal[n.Name] {
				break
			}
			followed[n.Name] = true
			if importedName.MatchString(n.Name) {
				commands = append(commands, cmp.Or(importedCommands[n.Name], n.Name))
			}
			for _, helper := range h[n.Name] {
				commands = append(commands, h.changingCommands(helper, followed)...)
			}
		}
		return true
	})
	return commands
}

package production

import (
	"go/ast"
	"go/parser"
	"go/token"
	"maps"
	"path/filepath"
	"slices"
	"strconv"
	"testing"

	"github.com/stelelog/stele/test/harness"
)

// otherPages has the pages of docs/how-to that are no guides for a cluster from `stele init`, with the reason.
var otherPages = map[string]string{
	"add-broker.md#Start the node": "for nodes that are configured by hand",
	"configure.md":                 "for nodes that are configured by hand",
	"embed.md":                     "for the tests of an application",
	"grow.md":                      "for nodes that are configured by hand",
	"install.md":                   "comes before a cluster exists; make packaging tests the packages",
	"kubernetes-runbooks.md":       "for the Helm chart; make kubernetes tests it",
	"kubernetes.md":                "for the Helm chart; make kubernetes tests it",
	"migrate.md":                   "takes over Apache Kafka's disks and settings; make migration tests it",
	"secure.md":                    "for a cluster without TLS and logins",
	"sizing.md":                    "has only figures",
	"test.md":                      "for the tests of an application",
}

// notYetRun has the guides for production that no test follows on the production cluster, with what tests them instead.
var notYetRun = map[string]string{
	"console.md": "has no commands; a test logs in and opens the pages, and make browser uses them in Chromium",
	"schema-registry.md#Use another registry": "make registry runs it without logins",
}

// A name is a page, such as "backup.md", or a section with commands, such as "backup.md#Watch it".
func TestEveryGuideIsFollowedOrListed(t *testing.T) {
	followed := followedSections(t)
	listed := maps.Clone(otherPages)
	maps.Copy(listed, notYetRun)
	pages, err := filepath.Glob("../../../docs/how-to/*.md")
	if err != nil || len(pages) == 0 {
		t.Fatalf("found no guides: %v", err)
	}
	exists := map[string]bool{}
	for _, path := range pages {
		page := filepath.Base(path)
		exists[page] = true
		for _, name := range sectionsWithCommands(t, path) {
			exists[name] = true
			isListed := listed[name] != "" || listed[page] != ""
			if !isListed && !followed[name] {
				t.Errorf("no test follows %s: add a test, or list it in this file with the reason", name)
			}
			if isListed && followed[name] {
				t.Errorf("a test follows %s, so remove it from the lists in this file", name)
			}
		}
	}
	for _, name := range slices.Concat(slices.Sorted(maps.Keys(listed)), slices.Sorted(maps.Keys(followed))) {
		if !exists[name] {
			t.Errorf("%s is listed or followed, but there is no such page or section with commands", name)
		}
	}
}

// sectionsWithCommands returns the names of a page's sections that have commands, or else the name of the page.
func sectionsWithCommands(t *testing.T, path string) (names []string) {
	for _, block := range harness.AllCodeBlocks(t, path) {
		if block.Commands() != "" {
			names = append(names, filepath.Base(path)+"#"+block.Heading)
		}
	}
	if len(names) == 0 {
		return []string{filepath.Base(path)}
	}
	return slices.Compact(names)
}

// followedSections returns the sections that the tests and their harness name in a call of Follow or Commands.
func followedSections(t *testing.T) map[string]bool {
	sources, _ := filepath.Glob("*_test.go") // the pattern is valid
	followed := map[string]bool{}
	for _, source := range append(sources, "../../harness/production/cluster.go") {
		file, err := parser.ParseFile(token.NewFileSet(), source, nil, 0)
		if err != nil {
			t.Fatal(err)
		}
		for node := range ast.Preorder(file) {
			call, isCall := node.(*ast.CallExpr)
			if !isCall || len(call.Args) < 2 {
				continue
			}
			if method, ok := call.Fun.(*ast.SelectorExpr); ok && slices.Contains(followers, method.Sel.Name) {
				followed[literal(call.Args[0])+"#"+literal(call.Args[1])] = true
			}
		}
	}
	return followed
}

var followers = []string{"Follow", "Commands"}

// literal returns the value of a string literal, or "" for any other expression.
func literal(e ast.Expr) (value string) {
	if basic, ok := e.(*ast.BasicLit); ok {
		value, _ = strconv.Unquote(basic.Value)
	}
	return value
}

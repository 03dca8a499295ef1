package lint

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"path/filepath"
	"strings"
	"testing"
)

// pacedLoops has the files whose loops sleep for another purpose than to wait for the cluster or to retry.
var pacedLoops = map[string]string{
	"internal/admin/wait.go":                 "admin.Attempts itself",
	"internal/cli/clients/clients.go":        "refreshes its output for --watch",
	"internal/cli/doctor/events.go":          "reads new events for --follow",
	"internal/cli/groups/explain.go":         "refreshes its output for --watch",
	"internal/cli/records/consume_loop.go":   "checks from time to time that the topics still exist",
	"internal/cli/records/produce.go":        "says from time to time why the producer waits",
	"internal/cli/serve/temp.go":             "watches the parent process",
	"internal/diagnosis/snapshot/cluster.go": "takes samples at a fixed interval",
}

// sleepsInLoop reports whether a file has a for statement that calls chans.Sleep or time.Sleep.
func sleepsInLoop(file *ast.File) (found bool) {
	ast.PreorderStack(file, nil, func(node ast.Node, parents []ast.Node) bool {
		call, isCall := node.(*ast.CallExpr)
		if !isCall {
			return true
		}
		if name := types.ExprString(call.Fun); name != "chans.Sleep" && name != "time.Sleep" {
			return true
		}
		for _, parent := range parents {
			switch parent.(type) {
			case *ast.ForStmt, *ast.RangeStmt:
				found = true
			}
		}
		return true
	})
	return found
}

// With a loop of its own, each command had its own timeout, and its own idea of which errors pass.
func TestCommandsWaitForTheClusterOnlyThroughAttempts(t *testing.T) {
	t.Parallel()
	for _, path := range files(t) {
		isOfOperator := under(path, "internal/admin", "internal/cli", "internal/console", "internal/diagnosis")
		if !isOfOperator || strings.HasSuffix(path, "_test.go") {
			continue
		}
		file, err := parser.ParseFile(token.NewFileSet(), filepath.Join(root(t), path), nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		switch _, isListed := pacedLoops[path]; {
		case sleepsInLoop(file) && !isListed:
			t.Errorf("%s sleeps in a loop; use admin.Retry, admin.AwaitApplied or admin.Attempts", path)
		case !sleepsInLoop(file) && isListed:
			t.Errorf("%s no longer sleeps in a loop; remove it from pacedLoops", path)
		}
	}
}

//go:build interop

package interop

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stelelog/stele/test/harness"
)

// Each example runs in a copy of its directory, with its own test runner, and must leave no temporary data behind.
func TestExampleFixturesStartATemporaryNode(t *testing.T) {
	t.Parallel()
	here, err := os.Getwd()
	if err != nil {
		t.Fatal(err)
	}
	for name, c := range map[string]struct{ script, passed string }{
		"pytest": {`"$("$INTEROP/python/venv.sh")/bin/python" -m pytest`, "1 passed"},
		"junit":  {"mvn -B test", "Tests run: 1, Failures: 0, Errors: 0, Skipped: 0"},
		"node": {
			`ln -s "$("$INTEROP/node/resolve.sh")/node_modules" .
			node --test --test-reporter=tap orders.test.mjs`, "# pass 1",
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			dir, bin, temp := t.TempDir(), t.TempDir(), t.TempDir()
			if err := os.CopyFS(dir, os.DirFS("../../../examples/"+name)); err != nil {
				t.Fatal(err)
			}
			if err := os.Symlink(harness.MustBinary(t), filepath.Join(bin, "stele")); err != nil {
				t.Fatal(err)
			}
			cmd := exec.CommandContext(t.Context(), "sh", "-ec", c.script)
			cmd.Dir = dir
			cmd.Env = append(os.Environ(), "INTEROP="+here, "TMPDIR="+temp, "PATH="+bin+":"+os.Getenv("PATH"))
			if out, err := cmd.CombinedOutput(); err != nil || !strings.Contains(string(out), c.passed) {
				t.Fatalf("expected %q, got %v:\n%s", c.passed, err, out)
			}
			if left, _ := filepath.Glob(filepath.Join(temp, "stele-*")); len(left) > 0 {
				t.Errorf("the node's data was not removed: %v", left)
			}
		})
	}
}

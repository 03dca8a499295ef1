package lint

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// Package cli starts nodes, so make quick normally leaves it out. But some packages have no other tests.
func TestMakeQuickRunsSomeTestOfEveryChangedPackage(t *testing.T) {
	t.Parallel()
	script, err := os.ReadFile(filepath.Join(root(t), "test", "quick.sh"))
	if err != nil {
		t.Fatal(err)
	}
	const passes = "\nimport \"testing\"\nfunc TestIt(*testing.T) {}\n"
	for changed, want := range map[string]string{"tested": "internal/tested", "untested": "internal/cli"} {
		dir := t.TempDir()
		write := func(name, content string) {
			path := filepath.Join(dir, name)
			if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
				t.Fatal(err)
			}
			if err := os.WriteFile(path, []byte(content), 0o755); err != nil {
				t.Fatal(err)
			}
		}
		write("go.mod", "module m\n")
		write("test/quick.sh", string(script))
		write("internal/tested/a.go", "package tested\n")
		write("internal/tested/a_test.go", "package tested"+passes)
		write("internal/untested/a.go", "package untested\n")
		write("internal/cli/a.go", "package cli\nimport (_ \"m/internal/tested\"; _ \"m/internal/untested\")\n")
		write("internal/cli/a_test.go", "package cli"+passes)
		// This substitute for git reports the one changed file.
		write("bin/git", "#!/bin/sh\n[ $1 != diff ] || echo internal/"+changed+"/a.go\n")

		quick := exec.Command("bash", filepath.Join(dir, "test", "quick.sh"))
		quick.Env = append(os.Environ(), "PATH="+filepath.Join(dir, "bin")+":"+os.Getenv("PATH"))
		output, err := quick.CombinedOutput()
		ranOnlyWanted := strings.Count(string(output), "ok ") == 1 && strings.Contains(string(output), "m/"+want+"\t")
		if err != nil || !ranOnlyWanted {
			t.Errorf("after a change in %s, want only the tests of %s to run, got %v:\n%s", changed, want, err, output)
		}
	}
}

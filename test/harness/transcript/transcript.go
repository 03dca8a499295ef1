// Package transcript compares what commands print with golden files. Each command has one file in the directory
// testdata/output of the package under test. After changing a command's output, rewrite the files of its package, and
// read the difference as an operator would:
//
//	go test ./internal/cli/topics -run TestOutputMatchesGoldenFiles -update
package transcript

import (
	"bytes"
	"flag"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spf13/cobra"

	"github.com/stelelog/stele/internal/cli/command"
)

var update = flag.Bool("update", false, "rewrite the golden files in testdata")

const dir = "testdata/output"

// Path returns the golden file of a command such as "topic describe", relative to its package.
func Path(name string) string {
	return filepath.Join(dir, strings.ReplaceAll(name, " ", "_")+".txt")
}

// Files collects the content of all golden files of a package.
type Files struct {
	root      *cobra.Command
	byCommand map[string]string
}

// NewFiles returns empty files for the commands under root.
func NewFiles(root *cobra.Command) *Files { return &Files{root, map[string]string{}} }

// Add appends the output of a command line, written without "stele", to the file of its command.
func (f *Files) Add(t *testing.T, line, situation, output string) {
	t.Helper()
	cmd, _, err := f.root.Find(strings.Fields(line))
	if err != nil {
		t.Fatalf("stele %s: %v", line, err)
	}
	f.byCommand[command.ShortPath(cmd)] += fmt.Sprintf("# %s\n$ stele %s\n%s\n", situation, line, output)
}

// goNotation matches what fmt prints for a struct, a map, a pointer, nil, or a wrong verb.
var goNotation = regexp.MustCompile(`(^|\s)&?\{\w|map\[|0xc0|<nil>|%!`)

// yamlMapping matches the beginning of an entry of cluster.yaml. fmt puts no space after the name of a field.
var yamlMapping = regexp.MustCompile(`\{[a-z]\w*: `)

// Compare fails the test unless the package has exactly these golden files.
func (f *Files) Compare(t *testing.T) {
	t.Helper()
	for _, name := range slices.Sorted(maps.Keys(f.byCommand)) {
		got := f.byCommand[name]
		if found := goNotation.FindString(yamlMapping.ReplaceAllString(got, "")); found != "" {
			t.Errorf("stele %s prints a value in Go's notation, at %q:\n%s", name, found, got)
		}
		CompareFile(t, Path(name), got)
	}
	stored, _ := filepath.Glob(filepath.Join(dir, "*.txt")) // the pattern is valid
	if len(stored) != len(f.byCommand) {
		t.Errorf("%s has %d files for %d commands: delete those that no case produces",
			dir, len(stored), len(f.byCommand))
	}
}

// CompareFile fails the test unless a file contains got. With -update, it writes the file first.
func CompareFile(t *testing.T, path, got string) {
	t.Helper()
	if *update {
		if err := os.WriteFile(path, []byte(got), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	if want, err := os.ReadFile(path); err != nil || string(want) != got {
		t.Errorf("got\n%s\nbut %s has\n%s\nIf the change is intended, run this test with -update.", got, path, want)
	}
}

// Case prints fixed data as a command would.
type Case struct {
	line, situation string
	show            func(*command.Env) error
}

// Of returns the case in which show prints the output of a command line. situation describes the data.
func Of(line, situation string, show func(*command.Env) error) Case {
	return Case{line, situation, show}
}

// maxReportLines is the most that a report may print without --verbose, however large the cluster.
const maxReportLines = 40

// Check compares the output of the cases with the golden files of a package, whose top-level commands are trees. The
// clock stands still while the cases are made and printed, so times and ages are the same in each run.
func Check(t *testing.T, cases func() []Case, trees ...command.Tree) {
	root := &cobra.Command{Use: "stele"}
	for _, tree := range trees {
		root.AddCommand(tree(&command.Env{}))
	}
	files := NewFiles(root)
	synctest.Test(t, func(t *testing.T) {
		for _, c := range cases() {
			var out bytes.Buffer
			e := &command.Env{Out: &out, Err: &out, Verbose: strings.Contains(c.line, "--verbose")}
			if err := c.show(e); err != nil {
				fmt.Fprintln(&out, "stele:", err)
			}
			if lines := strings.Count(out.String(), "\n"); lines > maxReportLines && !e.Verbose {
				t.Errorf("stele %s (%s) prints %d lines, want at most %d", c.line, c.situation, lines, maxReportLines)
			}
			files.Add(t, c.line, c.situation, out.String())
		}
	})
	files.Compare(t)
}

// Each returns one item for each of n partitions or brokers.
func Each[T any](n int32, item func(i int32) T) (items []T) {
	for i := range n {
		items = append(items, item(i))
	}
	return items
}

// Ago returns the time that was d ago, in Unix milliseconds.
func Ago(d time.Duration) int64 { return time.Now().Add(-d).UnixMilli() }

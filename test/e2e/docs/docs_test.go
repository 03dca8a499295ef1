package docs

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stelelog/stele/test/harness"
)

const root = "../../.."

func read(t *testing.T, path string) string {
	t.Helper()
	content, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(content)
}

// startNode starts a node on free ports and returns a directory in which bin/stele connects to that node.
func startNode(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	node := &harness.Server{
		Dir: filepath.Join(dir, "stele-data"), Settings: []string{"http.listen=127.0.0.1:0"}, Timeout: time.Minute,
	}
	t.Cleanup(node.Kill)
	node.Run(t)
	installClient(t, dir, node.Addr)
	return dir
}

// installClient creates dir/bin/stele, which connects to addr.
func installClient(t *testing.T, dir, addr string) {
	t.Helper()
	if err := os.Mkdir(filepath.Join(dir, "bin"), 0o755); err != nil {
		t.Fatal(err)
	}
	wrapper := fmt.Sprintf("#!/bin/sh\nexec %q --bootstrap-server %s \"$@\"\n", harness.MustBinary(t), addr)
	if err := os.WriteFile(filepath.Join(dir, "bin", "stele"), []byte(wrapper), 0o755); err != nil {
		t.Fatal(err)
	}
}

// Each "$ " line of a console block must succeed and print the lines below it. "..." matches any output.
func TestDocumentedCommandsPrintTheDocumentedOutput(t *testing.T) {
	for _, page := range []string{
		"README.md", "docs/tutorial/getting-started.md", "docs/how-to/find.md", "docs/how-to/redrive.md",
		"docs/how-to/record-formats.md",
	} {
		t.Run(page, func(t *testing.T) {
			dir := startNode(t)
			for _, step := range consoleSteps(t, read(t, filepath.Join(root, page))) {
				if err := runConsoleStep(t, dir, step, 0); err != nil {
					t.Fatal(err)
				}
			}
		})
	}
}

// consoleSteps returns each command of the console blocks in text, followed by its output.
func consoleSteps(t *testing.T, text string) (steps []string) {
	t.Helper()
	for _, block := range strings.Split(text, "```console")[1:] {
		block, _, _ = strings.Cut(block, "```")
		steps = append(steps, strings.Split(block, "\n$ ")[1:]...)
	}
	if len(steps) == 0 {
		t.Fatal("the text has no commands")
	}
	return steps
}

// runConsoleStep runs a step in dir, with dir/bin in the PATH, and checks its output and exit status.
func runConsoleStep(t *testing.T, dir, step string, status int) error {
	command, want, _ := strings.Cut(step, "\n")
	var stderr strings.Builder
	cmd := exec.CommandContext(t.Context(), "sh", "-c", `PATH="$PWD/bin:$PATH"; `+command)
	cmd.Dir, cmd.Stderr = dir, &stderr
	got, err := cmd.Output()
	pattern := strings.ReplaceAll(regexp.QuoteMeta(strings.TrimSpace(want)), `\.\.\.`, ".*")
	if cmd.ProcessState.ExitCode() != status || !regexp.MustCompile(`(?s)^\s*`+pattern+`\s*$`).Match(got) {
		return fmt.Errorf("$ %s\nerror: %v\n%sgot:\n%s\nwant:\n%s", command, err, &stderr, got, want)
	}
	return nil
}

// withoutApostrophes removes what the anchor of a heading leaves out.
func withoutApostrophes(text string) string { return strings.ReplaceAll(text, "'", "") }

func TestRelativeLinksResolve(t *testing.T) {
	link := regexp.MustCompile(`\]\(([\w./-]*)(?:#([\w-]+))?\)`)
	for _, glob := range []string{"*.md", "docs/*.md", "docs/*/*.md"} {
		pages, _ := filepath.Glob(filepath.Join(root, glob)) // the patterns are valid
		for _, page := range pages {
			for _, m := range link.FindAllStringSubmatch(read(t, page), -1) {
				target := page
				if m[1] != "" {
					target = filepath.Join(filepath.Dir(page), m[1])
				}
				heading := regexp.MustCompile(`(?mi)^#+ ` + strings.ReplaceAll(m[2], "-", `[.,]?[ -]`) + `$`)
				if _, err := os.Stat(target); err != nil || (m[2] != "" && !heading.MatchString(withoutApostrophes(read(t, target)))) {
					t.Errorf("%s: broken link %s", page, m[0])
				}
			}
		}
	}
}

package lint

import (
	"bufio"
	"go/parser"
	"go/token"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// rule is a pattern that must not appear in certain files, with advice on what to write instead.
type rule struct {
	name    string
	pattern *regexp.Regexp
	in      func(path string) bool
	instead string
}

func isTest(path string) bool { return strings.HasSuffix(path, "_test.go") }

func under(path string, dirs ...string) bool {
	return slices.ContainsFunc(dirs, func(dir string) bool { return strings.HasPrefix(path, dir+"/") })
}

// pure reports whether a file belongs to a package that must be deterministic and free of IO.
func pure(path string) bool {
	i := layerOf(filepath.Dir(path))
	return !isTest(path) && i >= 0 && layers[i].traits&noEffects != 0
}

var rules = []rule{
	{
		name:    "clock in a pure package",
		pattern: regexp.MustCompile(`\btime\.(Now|Since|Until|After|AfterFunc|NewTimer|NewTicker|Tick)\b`),
		in:      pure,
		instead: "take `now time.Time` as an argument; deadlines are data (NextDeadline, Tick)",
	},
	{
		name:    "goroutine in a pure package",
		pattern: regexp.MustCompile(`^\s*go (func\b|[a-zA-Z_.]+\()|\.Go\(`),
		in:      pure,
		instead: "return effects and let the runtime around the state machine do the IO",
	},
	{
		name:    "randomness in a pure package",
		pattern: regexp.MustCompile(`(^|[^.\w])rand\.(Int|Uint|Float|Norm|Exp|Perm|Shuffle|N\b|Read|Text)\w*`),
		in:      pure,
		instead: "draw from the *rand.Rand in the options, so that a seed replays the run",
	},
	{
		name:    "operating system in a pure package",
		pattern: regexp.MustCompile(`^\s*(import )?(_ )?"(os|os/.*|syscall|golang.org/x/sys/.*)"`),
		// reads which bug is planted
		in:      pure,
		instead: "take what is needed as an argument",
	},
	{
		name: "file access past the seam",
		pattern: regexp.MustCompile(
			`\bos\.(Open|OpenFile|Create|Rename|Remove|RemoveAll|Mkdir|MkdirAll|ReadFile|WriteFile|ReadDir|Stat|Truncate)\(`),
		in: func(p string) bool {
			return !isTest(p) && under(p, "internal/storage/log", "internal/storage/segment", "internal/storage/fsck",
				"internal/storage/leaderepoch", "internal/control", "internal/replication", "internal/coordinator",
				"internal/server/lifecycle", "internal/server/interbroker", "internal/metadata")
		},
		instead: "go through vfs.FS, so that faults and crashes can be tested",
	},
	{
		name:    "sleep",
		pattern: regexp.MustCompile(`\btime\.Sleep\(`),
		in:      func(p string) bool { return under(p, "internal", "consumer", "cmd") },
		instead: "wait for the event itself (channel, condition, testing/synctest); a sleep is a guess",
	},
	{
		name:    "case number",
		pattern: regexp.MustCompile(`^func Test[A-Z]\d{2,}|\b[ABCEGMST]-\d{3}\b`),
		in:      isTest,
		instead: "name the behaviour, and cite a KIP or a KAFKA issue if there is one",
	},
	{
		name:    "left open",
		pattern: regexp.MustCompile(`\b(TODO|FIXME|XXX)\b`),
		in:      func(p string) bool { return !under(p, "test/lint") },
		instead: "finish it, or say in the docs what does not work yet",
	},
	{
		name:    "protocol error codes outside server",
		pattern: regexp.MustCompile(`"github.com/twmb/franz-go/pkg/kerr"`),
		in: func(p string) bool {
			isAdminClient := under(p, "internal/admin", "internal/diagnosis/snapshot") &&
				!under(p, "internal/admin/migrate", "internal/admin/dump")
			speaksProtocol := isAdminClient || under(p, "internal/server/api", "internal/server/lifecycle",
				"internal/server/interbroker", "internal/server/network", "internal/security/dialcheck", "internal/protocol/call",
				"internal/replication/mirror", "internal/server/mirrorlink", "internal/server/schemalog", "internal/node",
				"internal/cli")
			return !isTest(p) && under(p, "internal") && !speaksProtocol
		},
		instead: "return a typed error; server's errors.go is the one table (broker reads codes that a controller sent)",
	},
	{
		name:    "connection without a dialer",
		pattern: regexp.MustCompile(`\brpc\.Dial\(`),
		in:      func(p string) bool { return !isTest(p) && under(p, "internal") },
		instead: "use the rpc.Dialer that package node builds for the listener",
	},
	{
		name:    "printing",
		pattern: regexp.MustCompile(`\bfmt\.(Print|Println|Printf)\(`),
		in:      func(p string) bool { return !isTest(p) && under(p, "internal") && !under(p, "internal/cli") },
		instead: "log with slog, or return a value; only cli writes to the terminal",
	},
	{
		name:    "a path of somebody's machine",
		pattern: regexp.MustCompile(`/home/[a-z]+/|/root/|/work/`),
		in:      func(p string) bool { return !under(p, "test/lint") },
		instead: "use t.TempDir, a flag or an environment variable",
	},
}

// files lists the Go files that git tracks, relative to the root.
func files(t *testing.T) []string {
	t.Helper()
	var found []string
	top := root(t)
	err := filepath.WalkDir(top, func(path string, entry os.DirEntry, err error) error {
		if err != nil {
			return err
		}
		name := entry.Name()
		if entry.IsDir() && (name == ".git" || name == "testdata" || name == "stele-data") {
			return filepath.SkipDir
		}
		if strings.HasSuffix(name, ".go") {
			relative, err := filepath.Rel(top, path)
			if err != nil {
				return err
			}
			found = append(found, filepath.ToSlash(relative))
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return found
}

// exempt marks a line that may break a rule. The reason follows it.
const exempt = "lint:allow "

func TestSourceRules(t *testing.T) {
	t.Parallel()
	for _, path := range files(t) {
		file, err := os.Open(filepath.Join(root(t), path))
		if err != nil {
			t.Fatal(err)
		}
		scanner := bufio.NewScanner(file)
		scanner.Buffer(make([]byte, 0, 1<<16), 1<<24)
		for line := 1; scanner.Scan(); line++ {
			text := scanner.Text()
			if strings.Contains(text, exempt) {
				continue
			}
			for _, rule := range rules {
				if rule.in(path) && rule.pattern.MatchString(text) {
					t.Errorf("%s:%d: %s: %s", path, line, rule.name, rule.instead)
				}
			}
		}
		if err := scanner.Err(); err != nil {
			t.Errorf("%s: %v", path, err)
		}
		file.Close()
	}
}

// No production file exceeds 900 lines, and no package has a generic name such as util.
func TestFilesAndPackagesHaveOneSubject(t *testing.T) {
	t.Parallel()
	for _, path := range files(t) {
		content, err := os.ReadFile(filepath.Join(root(t), path))
		if err != nil {
			t.Fatal(err)
		}
		if lines := strings.Count(string(content), "\n"); lines > 900 && !isTest(path) {
			t.Errorf("%s has %d lines: split it where the subject changes", path, lines)
		}
		parsed, err := parser.ParseFile(token.NewFileSet(), path, content, parser.PackageClauseOnly)
		if err != nil {
			t.Errorf("%s: %v", path, err)
			continue
		}
		if name := parsed.Name.Name; slices.Contains([]string{"util", "utils", "helpers", "common", "misc"}, name) {
			t.Errorf("%s: package %s has a generic name; name it after its subject", path, name)
		}
	}
}

func TestPackagesHaveADocComment(t *testing.T) {
	t.Parallel()
	command := exec.Command("go", "list", "-buildvcs=false", "-f", "{{.ImportPath}}\t{{.Doc}}", "./...")
	command.Dir = root(t)
	output, err := command.Output()
	if err != nil {
		t.Fatalf("go list: %v", err)
	}
	for line := range strings.Lines(string(output)) {
		if path, doc, _ := strings.Cut(strings.TrimRight(line, "\n"), "\t"); doc == "" {
			t.Errorf("%s has no package comment", path)
		}
	}
}

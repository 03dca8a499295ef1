package lint

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"
)

// runMake returns the output of make in the module root.
func runMake(t *testing.T, args ...string) string {
	t.Helper()
	if _, err := exec.LookPath("make"); err != nil {
		t.Skip("make is not installed")
	}
	cmd := exec.Command("make", append([]string{"--no-print-directory"}, args...)...)
	// A make that has started this test passes its own flags and variables in MAKEFLAGS.
	cmd.Dir, cmd.Env, cmd.Stderr = root(t), append(os.Environ(), "MAKEFLAGS="), os.Stderr
	output, err := cmd.Output()
	if err != nil {
		t.Fatalf("make %s: %v", strings.Join(args, " "), err)
	}
	return string(output)
}

// partsOf returns the parts of some of the targets check, check-rest and soak.
func partsOf(t *testing.T, targets ...string) (parts []string) {
	for line := range strings.Lines(runMake(t, "parts")) {
		if target, list, _ := strings.Cut(line, ":"); slices.Contains(targets, target) {
			parts = append(parts, strings.Fields(list)...)
		}
	}
	return parts
}

// commandsOf returns the commands of the parts whose names match a pattern, without running them.
func commandsOf(t *testing.T, pattern string) []string {
	parts := slices.DeleteFunc(partsOf(t, "check", "check-rest", "soak"), func(part string) bool {
		return !regexp.MustCompile(pattern).MatchString(part)
	})
	output := runMake(t, append([]string{"--dry-run"}, parts...)...)
	return strings.Split(strings.ReplaceAll(output, "\\\n", " "), "\n")
}

// expectEachOnce fails unless got has every element of want exactly once, and nothing else.
func expectEachOnce(t *testing.T, where string, got, want []string) {
	t.Helper()
	if len(want) == 0 {
		t.Fatalf("%s: the test has found nothing to expect", where)
	}
	counts := map[string]int{}
	for _, name := range got {
		counts[name]++
	}
	for _, name := range want {
		if counts[name] != 1 {
			t.Errorf("%s: %s runs %d times, want once", where, name, counts[name])
		}
		delete(counts, name)
	}
	for name := range counts {
		t.Errorf("%s: %s runs, but is not expected there", where, name)
	}
}

func TestEveryPartIsOneJobOfItsWorkflow(t *testing.T) {
	t.Parallel()
	for file, targets := range map[string][]string{"ci.yml": {"check", "check-rest"}, "soak.yml": {"soak"}} {
		text, err := os.ReadFile(filepath.Join(root(t), ".github", "workflows", file))
		if err != nil {
			t.Fatal(err)
		}
		var workflow struct {
			Jobs map[string]struct {
				Strategy struct{ Matrix struct{ Part []string } }
			}
		}
		if err := yaml.Unmarshal(text, &workflow); err != nil {
			t.Fatalf("%s: %v", file, err)
		}
		var jobs []string
		for _, job := range workflow.Jobs {
			jobs = append(jobs, job.Strategy.Matrix.Part...)
		}
		// vulncheck is no part, because its verdict changes with the vulnerability database and not with the commit.
		expectEachOnce(t, file, jobs, append(partsOf(t, targets...), "vulncheck"))
	}
}

// A part that is declared as .PHONY and has no recipe would pass without running anything.
func TestEveryPartRunsACommand(t *testing.T) {
	t.Parallel()
	for _, command := range commandsOf(t, ".") {
		if strings.Contains(command, "Nothing to be done") || strings.Contains(command, "is up to date") {
			t.Errorf("got %q, want a recipe for every part", command)
		}
	}
}

// testedPackages returns the packages that the go test commands of some parts name.
func testedPackages(t *testing.T, pattern string) (packages []string) {
	for _, command := range commandsOf(t, pattern) {
		if strings.Contains(command, " test -vet=off ") {
			packages = append(packages, regexp.MustCompile(`github\.com/\S+`).FindAllString(command, -1)...)
		}
	}
	return packages
}

func TestThePartsLeaveNoPackageOut(t *testing.T) {
	t.Parallel()
	var all []string
	for _, p := range listPackages(t, "./...") {
		all = append(all, p.ImportPath)
	}
	expectEachOnce(t, "test and e2e", testedPackages(t, `^(test|e2e-.*)$`), all)

	// The soak repeats two simulators with more seeds. test/lint starts no goroutine that could race, and the
	// detector would change the allocations that test/e2e/costs counts.
	underRace := slices.Compact(slices.Sorted(slices.Values(testedPackages(t, `^(soak-)?race-`))))
	isExempt := func(path string) bool {
		return strings.HasSuffix(path, "test/lint") || strings.HasSuffix(path, "test/e2e/costs")
	}
	expectEachOnce(t, "the race detector", underRace, slices.DeleteFunc(all, isExempt))
}

func TestTheShardsOfTheSoakLeaveNoChaosTestOut(t *testing.T) {
	t.Parallel()
	var all, sharded []string
	declaration := regexp.MustCompile(`(?m)^func (Test\w+)\(\w+ \*testing\.T\)`)
	for _, path := range files(t) {
		if filepath.Dir(path) != "test/e2e/chaos" {
			continue
		}
		text, err := os.ReadFile(filepath.Join(root(t), path))
		if err != nil {
			t.Fatal(err)
		}
		for _, match := range declaration.FindAllSubmatch(text, -1) {
			all = append(all, string(match[1]))
		}
	}
	for _, command := range commandsOf(t, `^soak-chaos-\d+$`) {
		sharded = append(sharded, regexp.MustCompile(`Test\w+`).FindAllString(command, -1)...)
	}
	expectEachOnce(t, "soak-chaos", sharded, all)
}

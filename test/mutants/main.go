// Command mutants checks that the tests detect deliberately injected bugs.
//
// Each NAME.patch in this directory is one bug: a description, a "Tests:" line with the packages that should detect
// it, optionally a "Run:" line with the name of the one test that must, and a unified diff. The diff is applied to
// temporary copies of its files and compiled with go test -overlay, so the working tree is never modified. Every run
// first checks that all patches still apply.
//
// With -sample, the bugs are generated instead: instrument.go has the mutation operators, and sample.go the packages.
//
// Run it from the module root; it needs git:
//
//	go run ./test/mutants                      all patches
//	go run ./test/mutants NAME...              the named patches
//	go run ./test/mutants -turn N              three patches, different ones for each N
//	go run ./test/mutants -shard I -shards N   the Ith of N shares of the patches
//	go run ./test/mutants -sample N            N generated mutants
package main

import (
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"
)

var (
	turn     = flag.Int("turn", -1, "run three mutants, selected by this number")
	shard    = flag.Int("shard", 1, "run this share of the patches, from 1 to -shards")
	shards   = flag.Int("shards", 1, "the number of shares")
	baseline = flag.Bool("baseline", true, "check that each test package passes without a patch")

	sample    = flag.Int("sample", 0, "run this many generated mutants instead of the patches")
	seed      = flag.Uint64("seed", 0, "seed of the sample; 0 picks a new one")
	match     = flag.String("match", "", "run only the sampled mutants whose description matches this regexp")
	only      = flag.String("packages", "", "sample only the packages whose directory matches this regexp")
	unreached = flag.Bool("unreached", false, "also list all generated mutants that no test reaches")
	budget    = flag.Duration("budget", 0, "give each mutant only the fastest tests, for this long; finds gaps, but is no score")
	minKilled = flag.Int("min", 0, "fail if less than this percentage of the sample is killed")

	expectFailures = []string{"RAPID_NOFAILFILE=true", "RAPID_SHRINKTIME=1ms"}

	testsLine   = regexp.MustCompile(`(?m)^Tests: (.+)$`)
	runLine     = regexp.MustCompile(`(?m)^Run: (\w+)$`)
	patchedFile = regexp.MustCompile(`(?m)^\+\+\+ b/(.+)$`)
	testFailure = regexp.MustCompile(`(?m)^(--- FAIL: \S+|panic: .*|fatal error: .*)`)
)

const (
	clusterSim    = "./test/sim/cluster"
	invariantsTag = "-tags=invariants"
)

type mutant struct {
	name     string
	packages []string
	tests    string // the pattern for go test -run; "" selects all tests
	overlay  string // path of the file for go test -overlay
}

func main() {
	flag.Parse()
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, "mutants:", err)
		os.Exit(1)
	}
}

func run() error {
	patches, _ := filepath.Glob("test/mutants/*.patch") // the pattern is valid
	if len(patches) == 0 {
		return errors.New("no patches found; run this command from the module root")
	}
	tmp, err := os.MkdirTemp("", "stele-mutants-")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(tmp) }()
	if *sample > 0 {
		return runSample(tmp)
	}
	all := make([]mutant, len(patches))
	for i, patch := range patches {
		if all[i], err = apply(patch, tmp); err != nil {
			return fmt.Errorf("%s: %w", patch, err)
		}
	}
	selected, err := choose(all)
	if err != nil {
		return err
	}
	if *baseline {
		if err := checkBaseline(selected); err != nil {
			return err
		}
	}
	var failures []error
	for _, m := range selected {
		failures = append(failures, m.check())
	}
	return errors.Join(failures...)
}

// apply writes the patched files and their overlay description to a directory under tmp.
func apply(patch, tmp string) (mutant, error) {
	m := mutant{name: strings.TrimSuffix(filepath.Base(patch), ".patch")}
	content, err := os.ReadFile(patch)
	if err != nil {
		return m, err
	}
	text, dir := string(content), filepath.Join(tmp, m.name)
	tests := testsLine.FindStringSubmatch(text)
	if tests == nil {
		return m, errors.New(`missing "Tests:" line`)
	}
	m.packages = strings.Fields(tests[1])
	if named := runLine.FindStringSubmatch(text); named != nil {
		m.tests = "^" + named[1] + "$"
	}
	files := map[string][]byte{}
	for _, match := range patchedFile.FindAllStringSubmatch(text, -1) {
		if files[match[1]], err = os.ReadFile(match[1]); err != nil {
			return m, err
		}
	}
	m.overlay, err = writeOverlay(dir, files)
	if err != nil {
		return m, err
	}
	git := exec.Command("git", "apply")
	git.Dir, git.Stdin = dir, strings.NewReader(text)
	git.Env = append(os.Environ(), "GIT_CEILING_DIRECTORIES="+tmp) // tmp may be inside a repository
	if output, err := git.CombinedOutput(); err != nil {
		return m, fmt.Errorf("git apply failed; update the patch to match the code: %w\n%s", err, output)
	}
	return m, nil
}

// writeOverlay writes files, keyed by the path that they replace, under dir. It returns the argument for -overlay.
func writeOverlay(dir string, files map[string][]byte) (string, error) {
	replace := map[string]string{}
	for path, text := range files {
		target := filepath.Join(dir, path)
		if err := errors.Join(os.MkdirAll(filepath.Dir(target), 0o755), os.WriteFile(target, text, 0o644)); err != nil {
			return "", err
		}
		replace[path] = target
	}
	overlay, err := json.Marshal(map[string]any{"Replace": replace})
	if err != nil {
		return "", err
	}
	path := filepath.Join(dir, "overlay.json")
	return path, os.WriteFile(path, overlay, 0o644)
}

// choose returns the mutants that the command line selects.
func choose(all []mutant) (selected []mutant, _ error) {
	for _, name := range flag.Args() {
		i := slices.IndexFunc(all, func(m mutant) bool { return m.name == name })
		if i < 0 {
			return nil, fmt.Errorf("test/mutants/%s.patch does not exist", name)
		}
		selected = append(selected, all[i])
	}
	if *turn >= 0 {
		// The cluster simulator needs a varying number of seeds, and up to ten minutes, for one mutant.
		all = slices.DeleteFunc(all, func(m mutant) bool { return m.packages[0] == clusterSim })
		// Neighbours use the same suite, so spreading the selection evens out the run time.
		for i := range 3 {
			selected = append(selected, all[(*turn+i*len(all)/3)%len(all)])
		}
	}
	if selected == nil {
		return shareOf(all, *shard, *shards)
	}
	return selected, nil
}

// shareOf returns the mutants of one shard, numbered from 1. Each mutant belongs to exactly one shard.
func shareOf(all []mutant, shard, shards int) (share []mutant, _ error) {
	if shard < 1 || shard > shards || shards > len(all) {
		return nil, fmt.Errorf("shard %d of %d does not exist; there are %d patches", shard, shards, len(all))
	}
	// Mutants of one suite take about equally long, so each shard gets its share of every suite.
	bySuite := slices.SortedStableFunc(slices.Values(all), func(a, b mutant) int {
		return strings.Compare(a.packages[0], b.packages[0])
	})
	for i := shard - 1; i < len(bySuite); i += shards {
		share = append(share, bySuite[i])
	}
	return share, nil
}

// checkBaseline fails if a package fails without a patch, because it would then appear to detect every mutant.
func checkBaseline(mutants []mutant) error {
	var packages []string
	for _, m := range mutants {
		packages = append(packages, m.packages...)
	}
	if output, err := goTest(packages...).CombinedOutput(); err != nil {
		return fmt.Errorf("tests fail without a mutant: %w\n%s", err, output)
	}
	return nil
}

// check returns an error unless a test in one of the mutant's packages fails.
func (m mutant) check() error {
	start := time.Now()
	for _, pkg := range m.packages {
		cmd := goTest("-overlay", m.overlay, "-timeout=5m", "-run="+m.tests, pkg) // some mutants make a test hang
		if pkg == clusterSim {
			// The default seeds are too few for rare faults. -failfast stops at the first failing seed.
			cmd = goTest("-overlay", m.overlay, "-timeout=1h", "-run=^TestClusterSim$", pkg)
			cmd.Env = append(cmd.Env, "SEEDS=200")
		}
		output, err := cmd.CombinedOutput()
		if err == nil {
			continue
		}
		failure := testFailure.Find(output)
		if failure == nil {
			return fmt.Errorf("%s: the tests of %s did not run: %w\n%s", m.name, pkg, err, output)
		}
		fmt.Printf("caught %-32s %4.0f s  %s  %s\n", m.name, time.Since(start).Seconds(), pkg, failure)
		return nil
	}
	return fmt.Errorf("%s survived the tests of %s", m.name, strings.Join(m.packages, ", "))
}

func goTest(args ...string) *exec.Cmd {
	cmd := exec.Command("go", append([]string{"test", "-count=1", "-vet=off", "-failfast", invariantsTag},
		args...)...)
	cmd.Env = append(os.Environ(), expectFailures...)
	return cmd
}

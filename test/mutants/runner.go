package main

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"
)

// harnessSource makes the tests that start a node use a prebuilt binary. Checking that it is up to date would take
// longer than most tests.
const harnessSource = `package harness

import "os"

func init() {
	sharedBinary = func() (string, error) { IgnoreProfiles(); return os.Getenv("MUTANTS_SERVER"), nil }
}
`

var testFunction = regexp.MustCompile(`(?m)^func ((?:Test|Fuzz|Example)\w*)\(`)

// A suite is the test files in dir whose names start with files.
type suite struct{ dir, files string }

func (s suite) paths() []string {
	paths, _ := filepath.Glob(filepath.Join(s.dir, s.files+"*_test.go")) // the pattern is valid
	return paths
}

// A test is one test function of a suite.
type test struct {
	name, dir, binary string

	// Measured without a mutant. The durations exclude the start of the process.
	wall, cpu time.Duration
	reached   map[string]bool // by site.key
}

// A batch is tests of one suite that run in one process, because starting a process takes longer than most tests.
type batch []*test

// durations returns how long the batch takes without a mutant.
func (b batch) durations() (wall, cpu time.Duration) {
	for _, t := range b {
		wall += t.wall
		cpu += t.cpu
	}
	return wall, cpu
}

// batches groups tests, which are sorted by duration. A few fast tests kill most mutants, so the first batch is short,
// and each may take four times as long as the one before.
func batches(tests []*test) (all []batch) {
	for limit := 10 * time.Millisecond; len(tests) > 0; limit *= 4 {
		next, total := batch{tests[0]}, tests[0].wall
		var later []*test
		for _, t := range tests[1:] {
			if t.binary == next[0].binary && total+t.wall <= limit {
				next = append(next, t)
				total += t.wall
			} else {
				later = append(later, t)
			}
		}
		all = append(all, next)
		tests = later
		limit = min(limit, time.Minute)
	}
	return all
}

// runner builds the instrumented tests when they are first needed, and runs one process at a time.
type runner struct {
	tmp, overlay string
	prepared     map[suite][]*test
}

// tests returns the tests of a package and of further suites, the fastest first.
func (r *runner) tests(pkg string, further []suite) (all []*test, err error) {
	suites := further
	own := suite{dir: pkg}
	// A package without tests has no test binary to build.
	if len(own.paths()) > 0 && !slices.Contains(further, own) {
		suites = append([]suite{own}, further...)
	}
	for _, s := range suites {
		if r.prepared[s] == nil {
			r.prepared[s], err = r.prepare(s)
			if err != nil {
				return nil, err
			}
		}
		all = append(all, r.prepared[s]...)
	}
	slices.SortStableFunc(all, func(a, b *test) int { return cmp.Compare(a.wall, b.wall) })
	return all, nil
}

// prepare builds a suite and runs it without a mutant.
func (r *runner) prepare(s suite) (tests []*test, _ error) {
	binary := filepath.Join(r.tmp, strings.ReplaceAll(s.dir, "/", "-")+".test")
	builds := [][]string{{"test", "-c", "-vet=off", "-o", binary, "./" + s.dir}}
	if s.dir == "consumer" {
		builds = append(builds, []string{"build", "-o", filepath.Join(r.tmp, "stele"), "./cmd/stele"})
	}
	for _, args := range builds {
		if _, err := goCommand(slices.Insert(args, 1, "-overlay", r.overlay, invariantsTag, "-ldflags=-s -w")...); err != nil {
			return nil, err
		}
	}
	// A run that matches no test measures the start of the process.
	start := &test{dir: s.dir, binary: binary}
	if err := r.measure(start); err != nil {
		return nil, err
	}
	for _, path := range s.paths() {
		text, err := os.ReadFile(path)
		if err != nil {
			return nil, err
		}
		for _, m := range testFunction.FindAllSubmatch(text, -1) {
			t := &test{name: string(m[1]), dir: s.dir, binary: binary}
			if err := r.measure(t); err != nil {
				return nil, err
			}
			t.wall = max(t.wall-start.wall, time.Millisecond)
			t.cpu = max(t.cpu-start.cpu, time.Millisecond)
			tests = append(tests, t)
		}
	}
	wall, _ := batch(tests).durations()
	fmt.Printf("baseline %s: %d tests, %.1f s\n", s.dir, len(tests), wall.Seconds())
	return tests, nil
}

func (r *runner) measure(t *test) error {
	log := filepath.Join(r.tmp, "reached")
	if err := os.WriteFile(log, nil, 0o644); err != nil {
		return err
	}
	result, err := r.run(batch{t}, "MUTANTS_REACHED="+log, 10*time.Minute, 10*time.Minute)
	if err != nil {
		return err
	}
	if result.failure != "" {
		return fmt.Errorf("%s of %s fails without a mutant: %s\n%s", t.name, t.dir, result.failure, result.output)
	}
	reached, err := os.ReadFile(log)
	t.wall, t.cpu, t.reached = result.wall, result.cpu, map[string]bool{}
	for key := range strings.FieldsSeq(string(reached)) {
		t.reached[key] = true
	}
	return err
}

// judge runs the tests that reach a mutant until one fails.
func (r *runner) judge(s site, tests []*test) (verdict string, killed bool, _ error) {
	reaching := slices.DeleteFunc(slices.Clone(tests), func(t *test) bool { return !t.reached[s.key()] })
	if len(reaching) == 0 {
		return "SURVIVED, not reached", false, nil
	}
	selected := withinBudget(reaching, *budget)
	for _, b := range batches(selected) {
		failure, err := r.failure(s, b)
		if err != nil {
			return "", false, err
		}
		if failure != "" {
			return fmt.Sprintf("killed by %s: %.100s", b[0].dir, failure), true, nil
		}
	}
	if len(selected) < len(reaching) {
		return fmt.Sprintf("SURVIVED the fastest %d of %d tests", len(selected), len(reaching)), false, nil
	}
	return "SURVIVED", false, nil
}

// withinBudget returns the first tests that together take no longer than limit. A limit of zero admits all.
func withinBudget(tests []*test, limit time.Duration) []*test {
	var total time.Duration
	for i, t := range tests {
		total += t.wall
		if limit > 0 && total > limit {
			return tests[:i]
		}
	}
	return tests
}

// failure returns how a batch fails with a mutant, or nothing if it passes. A failure or timeout counts only if it
// repeats, so that a flaky test or a busy machine does not raise the score. A run with a budget only looks for gaps in
// the tests, so it saves that time, and also waits less for a mutant that hangs.
func (r *runner) failure(s site, b batch) (failure string, _ error) {
	attempts, margin := 2, 3*time.Second
	if *budget > 0 {
		attempts, margin = 1, 400*time.Millisecond
	}
	wall, cpu := b.durations()
	for range attempts {
		result, err := r.run(b, "MUTANT="+s.key(), 3*wall+margin, 3*cpu+2*time.Second)
		if err != nil || result.failure == "" {
			return "", err
		}
		failure = result.failure
	}
	return failure, nil
}

type result struct {
	failure   string // empty if the tests passed
	output    []byte
	wall, cpu time.Duration
}

// run runs a batch with one more environment variable, and limits on their time and memory.
//
// No variable starts with STELE_. A node would warn that it is no setting, and that would fail the tests that check
// everything that `stele serve` prints, with any mutant or with none.
func (r *runner) run(b batch, variable string, wall, cpu time.Duration) (result, error) {
	scratch, err := os.MkdirTemp("", "mutant")
	if err != nil {
		return result{}, err
	}
	defer func() { _ = os.RemoveAll(scratch) }() // a killed test leaves its files behind
	ctx, cancel := context.WithTimeout(context.Background(), wall)
	defer cancel()
	// A mutant can allocate without bound. The tests of determinism only repeat seeds.
	limits := fmt.Sprintf(`ulimit -t %d; ulimit -d 4000000; exec "$@"`, int(cpu.Seconds()))
	names := make([]string, len(b))
	for i, t := range b {
		names[i] = t.name
	}
	cmd := exec.CommandContext(ctx, "sh", "-c", limits, "sh", b[0].binary, "-test.failfast", "-test.parallel=16",
		"-test.run", "^("+strings.Join(names, "|")+")$", "-test.skip", "SimIsDeterministic$")
	cmd.Dir, cmd.SysProcAttr = b[0].dir, &syscall.SysProcAttr{Setpgid: true}
	cmd.Env = slices.Concat(os.Environ(), expectFailures, []string{
		variable, "RAPID_SEED=1", "SEEDS=2", "TMPDIR=" + scratch,
		"MUTANTS_SERVER=" + filepath.Join(r.tmp, "stele"),
	})
	output := &failureWatcher{stop: cancel}
	cmd.Stdout, cmd.Stderr, cmd.WaitDelay = output, output, time.Second
	start := time.Now()
	err = cmd.Run()
	if cmd.ProcessState == nil {
		return result{}, err
	}
	_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) // nodes that the tests started, if any
	res := result{output: output.text, wall: time.Since(start)}
	res.cpu = cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()
	switch failure := testFailure.Find(output.text); {
	case cmd.ProcessState.Success():
	case failure != nil:
		res.failure = string(failure)
	case errors.Is(ctx.Err(), context.DeadlineExceeded):
		res.failure = "timeout"
	default:
		res.failure = cmd.ProcessState.String() // the CPU limit, or a leak check in TestMain
	}
	return res, nil
}

// failureWatcher collects output and stops the process at the first failure; -failfast waits for parallel tests.
type failureWatcher struct {
	text []byte
	stop func()
}

func (w *failureWatcher) Write(p []byte) (int, error) {
	w.text = append(w.text, p...)
	if bytes.Contains(p, []byte("--- FAIL: ")) {
		w.stop()
	}
	return len(p), nil
}

// goCommand runs the go command and returns its standard output.
func goCommand(args ...string) ([]byte, error) {
	var stderr bytes.Buffer
	cmd := exec.Command("go", args...)
	cmd.Stderr = &stderr
	output, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("go %s: %w\n%s", strings.Join(args, " "), err, stderr.Bytes())
	}
	return output, nil
}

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
	sharedBinary = func() (string, error) { IgnoreProfiles(); return os.Getenv("STELE_MUTANTS_SERVER"), nil }
}
`

var testFunction = regexp.MustCompile(`(?m)^func ((?:Test|Fuzz|Example)\w*)\(`)

// A suite is the test files in dir whose names start with files.
type suite struct{ dir, files string }

// A testFile is the unit of execution: one process runs the tests of one file.
type testFile struct {
	path, binary string
	pattern      string // for -test.run

	// Measured without a mutant.
	wall, cpu time.Duration
	reached   map[string]bool // by site.key
}

// runner builds the instrumented tests when they are first needed, and runs one process at a time.
type runner struct {
	tmp, overlay string
	prepared     map[suite][]*testFile
}

// testFiles returns the tests for the mutants of a package, the fastest first.
func (r *runner) testFiles(pkg string) (all []*testFile, err error) {
	for _, s := range append([]suite{{dir: pkg}}, targets[pkg]...) {
		if r.prepared[s] == nil {
			if r.prepared[s], err = r.prepare(s); err != nil {
				return nil, err
			}
		}
		all = append(all, r.prepared[s]...)
	}
	slices.SortStableFunc(all, func(a, b *testFile) int { return cmp.Compare(a.wall, b.wall) })
	return all, nil
}

// prepare builds a suite and runs it without a mutant.
func (r *runner) prepare(s suite) (files []*testFile, _ error) {
	binary := filepath.Join(r.tmp, strings.ReplaceAll(s.dir, "/", "-")+".test")
	builds := [][]string{{"test", "-c", "-vet=off", "-o", binary, "./" + s.dir}}
	if s.dir == "consumer" {
		builds = append(builds, []string{"build", "-o", filepath.Join(r.tmp, "stele"), "./cmd/stele"})
	}
	for _, args := range builds {
		if _, err := goCommand(slices.Insert(args, 1, "-overlay", r.overlay, "-ldflags=-s -w")...); err != nil {
			return nil, err
		}
	}
	paths, _ := filepath.Glob(filepath.Join(s.dir, s.files+"*_test.go")) // the pattern is valid
	for _, path := range paths {
		text, err := os.ReadFile(path)
		if err != nil {
			return nil, err
		}
		var names []string
		for _, m := range testFunction.FindAllSubmatch(text, -1) {
			names = append(names, string(m[1]))
		}
		if names == nil {
			continue
		}
		f := &testFile{path: path, binary: binary, pattern: "^(" + strings.Join(names, "|") + ")$"}
		if err := r.measure(f); err != nil {
			return nil, err
		}
		files = append(files, f)
	}
	return files, nil
}

func (r *runner) measure(f *testFile) error {
	log := filepath.Join(r.tmp, "reached")
	if err := os.WriteFile(log, nil, 0o644); err != nil {
		return err
	}
	result, err := r.run(f, "STELE_MUTANTS_REACHED="+log, 10*time.Minute, 10*time.Minute)
	if err != nil {
		return err
	}
	if result.failure != "" {
		return fmt.Errorf("%s fails without a mutant: %s\n%s", f.path, result.failure, result.output)
	}
	reached, err := os.ReadFile(log)
	f.wall, f.cpu, f.reached = result.wall, result.cpu, map[string]bool{}
	for key := range strings.FieldsSeq(string(reached)) {
		f.reached[key] = true
	}
	fmt.Printf("baseline %s: %.2f s, %.2f s of CPU\n", f.path, f.wall.Seconds(), f.cpu.Seconds())
	return err
}

// judge runs the tests that reach a mutant until one fails. A failure or timeout counts only if it repeats, so that a
// flaky test or a busy machine does not raise the score.
func (r *runner) judge(s site, tests []*testFile) (verdict string, killed bool, _ error) {
	verdict = "SURVIVED, not reached"
	for _, f := range tests {
		if !f.reached[s.key()] {
			continue
		}
		verdict = "SURVIVED"
		for attempt := range 2 {
			result, err := r.run(f, "STELE_MUTANT="+s.key(), 3*f.wall+3*time.Second, 3*f.cpu+2*time.Second)
			if err != nil {
				return "", false, err
			}
			if result.failure == "" {
				break
			}
			if attempt == 1 {
				return fmt.Sprintf("killed by %s: %.100s", f.path, result.failure), true, nil
			}
		}
	}
	return verdict, false, nil
}

type result struct {
	failure   string // empty if the tests passed
	output    []byte
	wall, cpu time.Duration
}

// run runs the tests of a file with one more environment variable, and limits on their time and memory.
func (r *runner) run(f *testFile, variable string, wall, cpu time.Duration) (result, error) {
	scratch, err := os.MkdirTemp("", "mutant")
	if err != nil {
		return result{}, err
	}
	defer func() { _ = os.RemoveAll(scratch) }() // a killed test leaves its files behind
	ctx, cancel := context.WithTimeout(context.Background(), wall)
	defer cancel()
	// A mutant can allocate without bound. The tests of determinism only repeat seeds.
	limits := fmt.Sprintf(`ulimit -t %d; ulimit -d 4000000; exec "$@"`, int(cpu.Seconds()))
	cmd := exec.CommandContext(ctx, "sh", "-c", limits, "sh", f.binary, "-test.failfast", "-test.parallel=16",
		"-test.run", f.pattern, "-test.skip", "SimIsDeterministic$")
	cmd.Dir, cmd.SysProcAttr = filepath.Dir(f.path), &syscall.SysProcAttr{Setpgid: true}
	cmd.Env = slices.Concat(os.Environ(), expectFailures, []string{
		variable, "RAPID_SEED=1", "SEEDS=2", "TMPDIR=" + scratch,
		"STELE_MUTANTS_SERVER=" + filepath.Join(r.tmp, "stele"),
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

package main

import (
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"
)

// runMutants instruments the program in dir. It returns its output without a mutant, and then that with each, by line.
func runMutants(t *testing.T, dir string) string {
	t.Helper()
	files := map[string][]byte{}
	sites, err := instrumentPackages([]string{dir}, files)
	if err != nil {
		t.Fatal(err)
	}
	tmp := t.TempDir()
	overlay, err := writeOverlay(tmp, files)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := goCommand("build", "-overlay", overlay, "-o", tmp+"/program", "./"+dir); err != nil {
		t.Fatal(err)
	}
	run := func(variable string) string {
		cmd := exec.Command(tmp + "/program")
		cmd.Env = []string{variable}
		output, _ := cmd.CombinedOutput()
		return strings.TrimSpace(string(output))
	}
	if err := os.WriteFile(tmp+"/reached", nil, 0o644); err != nil {
		t.Fatal(err)
	}
	got := []string{run("MUTANTS_REACHED=" + tmp + "/reached")}
	reached, _ := os.ReadFile(tmp + "/reached")
	for _, s := range sites {
		output := "not reached"
		if slices.Contains(strings.Fields(string(reached)), s.key()) {
			output = run("MUTANT=" + s.key())
		}
		got = append(got, fmt.Sprintf("%s %s: %s", s.operator, s.source, output))
	}
	return strings.Join(got, "\n")
}

// Without a mutant the instrumented program behaves as before, and each mutant makes exactly its own change.
func TestEachMutantChangesOneOperation(t *testing.T) {
	want := `3 false
remove n += min(a, b+1): 1 false
plus-minus n += min(a, b+1): -1 false
min-max min(a, b+1): 4 false
plus-minus b+1: 2 false
and-or a < b && n > 0: 3 true
negate a < b: 3 true
boundary a < b: 3 true
negate n > 0: not reached
boundary n > 0: not reached
remove return n, true: not reached
negate true: not reached
negate false: 3 true`
	if got := runMutants(t, "testdata/program"); got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
}

func TestConditionsOfANamedBooleanTypeAreMutated(t *testing.T) {
	want := `false
and-or a && b: true
negate a: false
negate b: true
negate both: true
remove return a: not reached
negate a: not reached
negate both: true`
	if got := runMutants(t, "testdata/namedbool"); got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
}

func TestSeedFixesTheSample(t *testing.T) {
	sites := make([]site, 100)
	for i := range sites {
		sites[i].id = i
	}
	first := draw(sites, 10, 1)
	if len(first) != 10 || !slices.Equal(first, draw(sites, 10, 1)) || slices.Equal(first, draw(sites, 10, 2)) ||
		!slices.Equal(draw(sites, 200, 1), sites) {
		t.Errorf("drew %v", first)
	}
}

// Only a failure that repeats is a kill, and a test that does not reach the mutant is not run.
func TestFlakyFailureIsNotAKill(t *testing.T) {
	tmp, s := t.TempDir(), site{pkg: "p"}
	for i, c := range []struct {
		script          string
		reached, killed bool
	}{
		{"exit 0", true, false}, {"exit 1", false, false}, {"echo '--- FAIL: TestX'; exit 1", true, true},
		{"test -e ran || { touch ran; exit 1; }", true, false},
	} {
		f := &test{name: "TestX", dir: tmp, binary: fmt.Sprint(tmp, "/", i),
			reached: map[string]bool{s.key(): c.reached}}
		f.wall = 1 << 40 // no timeout on a busy machine
		if err := os.WriteFile(f.binary, []byte("#!/bin/sh\n"+c.script), 0o755); err != nil {
			t.Fatal(err)
		}
		if verdict, killed, err := new(runner).judge(s, []*test{f}); killed != c.killed || err != nil {
			t.Errorf("%s: %s, %v", c.script, verdict, err)
		}
	}
}

func TestBatchesGrowAndNeverMixSuites(t *testing.T) {
	of := func(name, binary string, ms time.Duration) *test {
		return &test{name: name, binary: binary, wall: ms * time.Millisecond}
	}
	tests := []*test{of("a", "x", 2), of("b", "y", 3), of("c", "x", 8), of("d", "x", 9), of("e", "y", 30), of("f", "x", 90)}
	var got []string
	for _, b := range batches(tests) {
		names := ""
		for _, t := range b {
			names += t.name
		}
		got = append(got, names)
	}
	// The limits are 10, 40 and 160 ms.
	if want := []string{"ac", "be", "df"}; !slices.Equal(got, want) {
		t.Errorf("batches %v, want %v", got, want)
	}
	for limit, want := range map[time.Duration]int{0: 6, 12 * time.Millisecond: 2, 13 * time.Millisecond: 3} {
		if got := len(withinBudget(tests, limit)); got != want {
			t.Errorf("a budget of %v admits %d tests, want %d", limit, got, want)
		}
	}
}

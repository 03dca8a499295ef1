package main

import (
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
)

// Without a mutant the instrumented program behaves as before, and each mutant makes exactly its own change.
func TestEachMutantChangesOneOperation(t *testing.T) {
	const dir = "testdata/program"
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
	got := []string{run("STELE_MUTANTS_REACHED=" + tmp + "/reached")}
	reached, _ := os.ReadFile(tmp + "/reached")
	for _, s := range sites {
		output := "not reached"
		if slices.Contains(strings.Fields(string(reached)), s.key()) {
			output = run("STELE_MUTANT=" + s.key())
		}
		got = append(got, fmt.Sprintf("%s %s: %s", s.operator, s.source, output))
	}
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
	if got := strings.Join(got, "\n"); got != want {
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
		f := &testFile{path: tmp + "/x_test.go", binary: fmt.Sprint(tmp, "/", i),
			reached: map[string]bool{s.key(): c.reached}}
		f.wall = 1 << 40 // no timeout on a busy machine
		if err := os.WriteFile(f.binary, []byte("#!/bin/sh\n"+c.script), 0o755); err != nil {
			t.Fatal(err)
		}
		if verdict, killed, err := new(runner).judge(s, []*testFile{f}); killed != c.killed || err != nil {
			t.Errorf("%s: %s, %v", c.script, verdict, err)
		}
	}
}

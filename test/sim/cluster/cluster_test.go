package cluster

import (
	"bytes"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/cryptotest"
	"testing/synctest"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/stelelog/stele/test/sim/guard"
)

// number returns an environment variable's value, or its default.
func number(name string, standard int) int {
	if n, err := strconv.Atoi(os.Getenv(name)); err == nil {
		return n
	}
	return standard
}

const (
	// workerEnv makes a simulation run the given seed and print its trace, followed by resultPrefix and its result.
	workerEnv    = "STELE_SIM_WORKER"
	resultPrefix = "\nresult: "
	// replayEnv is set by test/sim/replay.
	replayEnv = "STELE_SIM_REPLAY"
)

type result struct {
	Failure string
	Counts  map[string]int
}

// P1 to P11 hold after every step under the faults of plan, and the healed cluster converges. SEED is the first seed and
// SEEDS their number. REPLAYS is the number of seeds that must give the same trace again; it needs test/sim/replay.
func TestClusterSim(t *testing.T) {
	simulation{guards: clusterGuards, prepare: func(seed uint64) (*lines, func() error) {
		w := newWorld(newScenario(seed))
		return w.lines, func() error {
			w.run()
			return w.err
		}
	}}.test(t)
}

// simulation is a test whose seeds each run in a process of their own.
type simulation struct {
	guards func() guards
	// tracePrefix precedes the seed in the name of a saved trace.
	tracePrefix string
	// prepare returns the trace of a seed, and the function that runs it and returns its first failure.
	prepare func(seed uint64) (trace *lines, run func() error)
}

func (s simulation) test(t *testing.T) {
	if seed := number(workerEnv, 0); seed > 0 {
		s.work(t, uint64(seed))
		return
	}
	first, n, guards := number("SEED", 1), number("SEEDS", 2), s.guards()
	passed := s.runSeeds(t, first, n, number("REPLAYS", 0))
	// The guards would blame a missing case on the simulator, when the seeds that reach it have failed or were skipped.
	if t.Failed() || len(passed) < n {
		return
	}
	verdict := guards.judge(t, passed)
	for verdict.NeedsMoreSeeds {
		const more = 10
		t.Logf("%d seeds are too few to judge a guard, so %d more follow", len(passed), more)
		passed = append(passed, s.runSeeds(t, first+len(passed), more, 0)...)
		if t.Failed() {
			return
		}
		verdict = guards.judge(t, passed)
	}
	seen := newCoverage()
	for _, seed := range passed {
		for row, count := range seed.Counts {
			seen.add(row, count)
		}
	}
	t.Logf("%d seeds from %d:\n%s\nguards, in seeds:\n%s", len(passed), first, seen, verdict.Table)
	if verdict.Err != nil {
		t.Error(verdict.Err)
	}
}

// runSeeds runs n seeds as subtests, and returns their results. It runs the first replays of them twice.
func (s simulation) runSeeds(t *testing.T, first, n, replays int) []guard.Seed {
	test, results := t.Name(), make([]guard.Seed, n)
	// Subtests with t.Parallel would start only after the test has returned, which is too late to ask for more seeds.
	var running errgroup.Group
	running.SetLimit(flag.Lookup("test.parallel").Value.(flag.Getter).Get().(int))
	for i := range n {
		running.Go(func() error {
			t.Run(fmt.Sprint(first+i), func(t *testing.T) {
				results[i] = s.checkSeed(t, test, first+i, i < replays)
			})
			return nil
		})
	}
	running.Wait()
	// With -run, a seed may not have run.
	return slices.DeleteFunc(results, func(seed guard.Seed) bool { return seed.Counts == nil })
}

// checkSeed runs one seed, and saves its trace if it fails. With replay, a second run must give the same trace.
func (s simulation) checkSeed(t *testing.T, test string, seed int, replay bool) guard.Seed {
	name := fmt.Sprint(s.tracePrefix, seed)
	trace, r := runSeed(t, test, seed)
	if r.Failure != "" {
		t.Fatalf("%s\ntrace: %s\nreplay: SEED=%d SEEDS=1 go run ./test/sim/replay -run %s", r.Failure,
			save(t, name, trace), seed, test)
	}
	if replay {
		if again, _ := runSeed(t, test, seed); !bytes.Equal(trace, again) {
			t.Fatalf("two runs differ: compare %s and %s", save(t, name, trace), save(t, name+"-again", again))
		}
		r.Counts["seeds: replayed with an identical trace"]++
	}
	return guard.Seed{Number: uint64(seed), Counts: r.Counts}
}

// runSeed runs a seed in a new process, so that neither its memory layout nor a panic depends on other seeds.
func runSeed(t *testing.T, test string, seed int) (trace []byte, r result) {
	cmd := exec.Command(os.Args[0], "-test.run=^"+test+"$")
	if deadline, ok := t.Deadline(); ok { // a worker that hangs prints its stacks before this process ends
		cmd.Args = append(cmd.Args, fmt.Sprint("-test.timeout=", time.Until(deadline)*9/10))
	}
	cmd.Env = append(os.Environ(), "GOGC=400") // most allocations are short-lived
	if os.Getenv(replayEnv) != "" {
		cmd.Env = []string{"GOMAXPROCS=1", "GOGC=off", "GODEBUG=asyncpreemptoff=1,memprofilerate=0"}
	}
	cmd.Env = append(cmd.Env, fmt.Sprint(workerEnv, "=", seed))
	output, err := cmd.CombinedOutput()
	trace, rest, _ := bytes.Cut(output, []byte(resultPrefix))
	if json.NewDecoder(bytes.NewReader(rest)).Decode(&r) != nil || (err != nil && r.Failure == "") {
		return output, result{Failure: fmt.Sprint("the simulation crashed: ", err, "\n", panicIn(output))}
	}
	return trace, r
}

// panicIn returns the start of the panic in a worker's output, or nothing. The saved trace is not at hand in CI.
func panicIn(output []byte) string {
	start := bytes.Index(output, []byte("panic: "))
	if start < 0 {
		return ""
	}
	return string(output[start:min(len(output), start+3000)])
}

// work runs one seed in this process.
func (s simulation) work(t *testing.T, seed uint64) {
	cryptotest.SetGlobalRandom(t, seed)
	synctest.Test(t, func(*testing.T) {
		trace, run := s.prepare(seed)
		var r result
		func() {
			// Deferred, so that a panic of the simulator itself leaves the trace too.
			defer func() { fmt.Printf("%s", trace.dump()) }()
			if err := run(); err != nil {
				r.Failure = err.Error()
			}
		}()
		r.Counts = trace.coverage.counts
		encoded, _ := json.Marshal(r) // cannot fail
		fmt.Printf("%s%s\n", resultPrefix, encoded)
	})
}

func save(t *testing.T, name string, trace []byte) string {
	file := filepath.Join(os.TempDir(), "cluster-sim-"+name+".log")
	if err := os.WriteFile(file, trace, 0o644); err != nil {
		t.Error(err)
	}
	return file
}

func TestSeedAloneFixesTheFaultSchedule(t *testing.T) {
	schedule := func(seed uint64) string {
		var text strings.Builder
		for _, f := range newWorld(newScenario(seed)).plan() {
			fmt.Fprintln(&text, f.at, f.kind, f.detail)
		}
		return text.String()
	}
	if first, again := schedule(1), schedule(1); first != again || first == schedule(3) {
		t.Errorf("the schedules of seed 1:\n%s\n%s", first, again)
	}
}

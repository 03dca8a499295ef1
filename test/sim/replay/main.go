// Command replay runs the cluster simulator with a deterministic Go scheduler, so that a seed gives the same trace in
// every run. Its arguments are passed to go test. Run it from the module root:
//
//	SEED=17 SEEDS=1 go run ./test/sim/replay -run TestClusterSim -v
//
// Virtual time leaves four sources of nondeterminism: garbage collection, preemption, addresses, and the runtime's random
// numbers, which order maps, select cases and timers. The simulator runs each seed in a process with one P and no
// garbage collection. This command removes the rest by compiling with edited copies of a few runtime files (go build
// -overlay). It does not change the Go installation, which must be outside the module cache. The first run recompiles
// all packages.
//
// The edits fit the runtime of one minor version of Go, [editedGo]. With any other version, the command says so and
// runs plain go test: a seed then still fixes the faults and checks the same guarantees, but its trace varies.
package main

import (
	"cmp"
	"encoding/json"
	"fmt"
	"go/version"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
)

// editedGo is the minor version of Go that the edits are for. To move to another one, change it, adapt the edits, and
// check with REPLAYS=n that traces still repeat.
const editedGo = "go1.27"

// generator is added to the runtime. It replaces the per-thread generators in a process that has turned off
// asynchronous preemption, as the simulator's workers do. They have one P, so the state needs no lock.
const generator = `
var replayState uint64

//go:nosplit
func replayRand() uint64 {
	replayState += 0x9e3779b97f4a7c15
	hi, lo := bits.Mul64(replayState, replayState^0xd1342543de82ef95)
	return hi ^ lo
}

`

// hasher is added to the runtime's maps. Addresses vary between runs, so they must not decide the order of iteration.
// Lookups in these maps become linear, which is acceptable at the simulator's size.
const hasher = `
func keyHasAddress(typ *abi.MapType) bool {
	kind := typ.Key.Kind()
	return kind == abi.Pointer || kind == abi.Chan || kind == abi.Interface
}

func replayHasher(typ *abi.MapType) func(unsafe.Pointer, uintptr) uintptr {
	if keyHasAddress(typ) {
		return func(_ unsafe.Pointer, seed uintptr) uintptr { return seed }
	}
	return typ.Hasher
}
`

// An edit replaces every occurrence of a text in a file of the standard library. An empty text appends.
type edit struct{ file, old, new string }

func atStart(file, signature, statement string) edit {
	return edit{file, signature + " {\n", signature + " {\n" + statement + "\n"}
}

const (
	maps      = "internal/runtime/maps/"
	tableLoad = "t.capacity / abi.MapGroupSlots * maxAvgGroupLoad"
)

var edits = []edit{
	// Random numbers. The cheap generator is also used for profiling, which depends on real time.
	{"runtime/rand.go", "", generator},
	atStart("runtime/rand.go", "func rand() uint64", "if debug.asyncpreemptoff != 0 { return replayRand() }"),
	atStart("runtime/synctest.go", "func synctestRun(f func())", "replayState = 0"),
	{"runtime/select.go", "cheaprandn(", "randn("},
	// Real time decides when the runtime starts a thread. A number drawn for the thread would shift all later numbers,
	// including the hash seeds that packages draw during their initialization.
	{"runtime/rand.go", "mp.cheaprand = uint32(rand())", "mp.cheaprand = uint32(seed[0])"},
	{"runtime/rand.go", "mp.cheaprand64 = rand()", "mp.cheaprand64 = seed[1]"},
	// Simultaneous timers. A select starts its timers in the order of their addresses, so draw at creation instead.
	{"runtime/time.go", "t.rand = cheaprand()", ""},
	atStart("runtime/time.go", "func (t *timer) init(f func(arg any, seq uintptr, delay int64), arg any)",
		"t.rand = rand32()"),

	// The order of maps.
	{"runtime/rand.go", "globalRand.state.Init(*seed)", "globalRand.state.Init([32]byte{})"},
	{maps + "map.go", "", hasher},
	{maps + "map.go", "typ.Hasher(", "replayHasher(typ)("},
	{maps + "table.go", "typ.Hasher(", "replayHasher(typ)("},
	{maps + "runtime.go", "typ.Hasher(", "replayHasher(typ)("},
	// The functions for keys of eight bytes compute the hash themselves, and must agree with replayHasher.
	{maps + "runtime_fast64.go", "if memHashAESImplemented",
		"if keyHasAddress(typ) { hash = m.seed } else if memHashAESImplemented"},
	{maps + "table.go", "maxTableCapacity = 1024", "maxTableCapacity = 1 << 15"}, // equal hashes cannot be split
	// The load of so large a table overflows 16 bits unless the division comes first.
	{maps + "table.go", "t.capacity > math.MaxUint16/maxAvgGroupLoad", "t.capacity > math.MaxUint16/2+1"},
	{maps + "table.go", "(t.capacity * maxAvgGroupLoad) / abi.MapGroupSlots", tableLoad},
	{maps + "table.go", "(t.capacity*maxAvgGroupLoad)/abi.MapGroupSlots", tableLoad},

	// Preemption, and the fairness rules that depend on real time or on the process's earlier history.
	atStart("runtime/proc.go", "func retake(now int64) uint32", "if debug.asyncpreemptoff != 0 { return 0 }"),
	{"runtime/proc.go", "pp.schedtick%61 == 0", "debug.asyncpreemptoff == 0 && pp.schedtick%61 == 0"},
	atStart("runtime/sema.go", "func internal_sync_nanotime() int64", "if debug.asyncpreemptoff != 0 { return 1 }"),

	// Virtual time passes while a goroutine waits for a mutex, whose holder may be waiting for a stalled disk. That is
	// sound in a worker, because nothing outside its one bubble holds a mutex for long.
	atStart("runtime/runtime2.go", "func (w waitReason) isIdleInSynctest() bool",
		"if debug.asyncpreemptoff != 0 && w.isMutexWait() { return true }"),

	// Shuffle the run queue as under the race detector, so that seeds differ in their interleavings.
	{"runtime/proc.go", "randomizeScheduler = raceenabled", "randomizeScheduler = true"},
	{"runtime/proc.go", "cheaprandn(i + 1)", "randn(i + 1)"},

	// Without garbage collection every allocation touches new memory. Huge pages save most of the page faults.
	{"runtime/mem_linux.go", "if debug.disablethp != 0 {", "sysHugePageOS(v, n)\nif debug.disablethp != 0 {"},
}

func main() {
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, "replay:", err)
		os.Exit(1)
	}
}

func run() error {
	// The go command that runs the tests may be of another version than the one that compiled this program.
	goVersion, err := goEnv("GOVERSION")
	if err != nil {
		return err
	}
	args := []string{"test", "-count=1", "-vet=off", "-tags=invariants"}
	replay := editsFit(goVersion)
	if replay {
		dir, err := os.MkdirTemp("", "stele-replay-")
		if err != nil {
			return err
		}
		defer func() { _ = os.RemoveAll(dir) }()
		overlay, err := writeOverlay(dir)
		if err != nil {
			return err
		}
		args = append(args, "-overlay", overlay)
	} else {
		fmt.Fprintf(os.Stderr, "Exact replay needs %s and this is %s, so the seeds run with plain go test and their "+
			"traces are not compared.\n", editedGo, goVersion)
	}
	cmd := exec.Command("go", slices.Concat(args, []string{"./test/sim/cluster"}, os.Args[1:])...)
	cmd.Env = environment(os.Environ(), replay)
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	return cmd.Run()
}

// editsFit reports whether the edits are for a Go version, as printed by `go env GOVERSION`.
func editsFit(goVersion string) bool {
	// A toolchain that was built with experiments lists them after a space.
	release, _, _ := strings.Cut(goVersion, " ")
	return version.Lang(release) == editedGo
}

// environment returns the environment of go test. replay says whether the runtime is edited.
func environment(inherited []string, replay bool) []string {
	env := slices.DeleteFunc(slices.Clone(inherited), func(variable string) bool {
		return strings.HasPrefix(variable, "STELE_SIM_REPLAY=")
	})
	env = append(env, "CGO_ENABLED=0")
	if replay {
		return append(env, "STELE_SIM_REPLAY=1")
	}
	// With the normal scheduler two runs of a seed differ, so a comparison of their traces would fail.
	return append(env, "REPLAYS=0")
}

func goEnv(name string) (string, error) {
	value, err := exec.Command("go", "env", name).Output()
	if err != nil {
		return "", fmt.Errorf("go env %s: %w", name, err)
	}
	return strings.TrimSpace(string(value)), nil
}

// writeOverlay writes the edited files to dir and returns the path of the overlay description.
func writeOverlay(dir string) (string, error) {
	root, err := goEnv("GOROOT")
	if err != nil {
		return "", err
	}
	replace := map[string]string{}
	for _, e := range edits {
		original := filepath.Join(root, "src", e.file)
		data, err := os.ReadFile(cmp.Or(replace[original], original))
		if err != nil {
			return "", err
		}
		if !strings.Contains(string(data), e.old) {
			return "", fmt.Errorf("%s does not contain %q; update test/sim/replay for this Go version", original, e.old)
		}
		text := string(data) + e.new
		if e.old != "" {
			text = strings.ReplaceAll(string(data), e.old, e.new)
		}
		replace[original] = filepath.Join(dir, strings.ReplaceAll(e.file, "/", "-"))
		if err := os.WriteFile(replace[original], []byte(text), 0o644); err != nil {
			return "", err
		}
	}
	description, err := json.Marshal(map[string]any{"Replace": replace})
	if err != nil {
		return "", err
	}
	path := filepath.Join(dir, "overlay.json")
	return path, os.WriteFile(path, description, 0o644)
}

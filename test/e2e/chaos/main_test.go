//go:build chaos

package chaos

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"syscall"
	"testing"
	"time"

	"github.com/stelelog/stele/test/harness"
)

var (
	scratch string // of this run; kept when a test fails
	stele   string // the binary, with failpoints
	seed    uint64
)

func TestMain(m *testing.M) {
	if addr := os.Getenv(crowdEnv); addr != "" {
		os.Exit(beCrowd(addr))
	}
	if len(os.Args) > 1 && os.Args[1] == copierArg {
		fmt.Fprintln(os.Stderr, beCopier(os.Args[2:]))
		os.Exit(1)
	}
	flag.Parse()
	os.Exit(run(m))
}

func run(m *testing.M) int {
	if os.Getuid() != 0 {
		fmt.Fprintln(os.Stderr, "chaos: these tests mount file systems and need root")
		return 1
	}
	seed = uint64(time.Now().UnixNano()) % 1_000_000
	if v := os.Getenv("CHAOS_SEED"); v != "" {
		n, err := strconv.ParseUint(v, 10, 64)
		if err != nil {
			fmt.Fprintln(os.Stderr, "chaos: CHAOS_SEED:", err)
			return 1
		}
		seed = n
	}
	if scratch = os.Getenv(scratchEnv); scratch != "" {
		stele = filepath.Join(scratch, "stele")
		if err := isolateNames(); err != nil {
			fmt.Fprintln(os.Stderr, "chaos: these tests need iproute2 and nftables:", err)
			return 1
		}
		return m.Run()
	}
	var err error
	if scratch, err = os.MkdirTemp("", "stele-chaos-"); err != nil {
		fmt.Fprintln(os.Stderr, "chaos:", err)
		return 1
	}
	stele = filepath.Join(scratch, "stele")
	if err := harness.Build(stele, "failpoints"); err != nil {
		fmt.Fprintln(os.Stderr, "chaos:", err)
		return 1
	}
	fmt.Println("chaos: seed", seed)
	code := runInNamespaces()
	if code == 0 {
		os.RemoveAll(scratch)
		return 0
	}
	fmt.Printf("chaos: data directories, logs and histories are in %s\nchaos: this repeats it: CHAOS_SEED=%d test/e2e/chaos/run.sh -run '%s'\n",
		scratch, seed, flag.Lookup("test.run").Value)
	return code
}

// scratchEnv passes the scratch directory to the process that runs the tests.
const scratchEnv = "CHAOS_SCRATCH"

// runInNamespaces runs this binary again in a new network and mount namespace. The kernel removes all bridges, rules
// and mounts when it ends, however it ends.
func runInNamespaces() int {
	cmd := exec.Command(os.Args[0], os.Args[1:]...)
	cmd.Env = append(os.Environ(), scratchEnv+"="+scratch, fmt.Sprint("CHAOS_SEED=", seed))
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Unshareflags: syscall.CLONE_NEWNET | syscall.CLONE_NEWNS, Pdeathsig: syscall.SIGKILL,
	}
	if err := cmd.Run(); err != nil {
		fmt.Fprintln(os.Stderr, "chaos:", err)
		return 1
	}
	return 0
}

// source returns a seeded random source that is independent of other tests.
func source(t *testing.T) *rand.Rand {
	var h uint64
	for _, c := range t.Name() {
		h = h*31 + uint64(c)
	}
	return rand.New(rand.NewPCG(seed, h))
}

// folder returns a scratch directory that is removed if the test passes.
func folder(t *testing.T) string {
	dir, err := os.MkdirTemp(scratch, filepath.Base(t.Name())+"-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if !t.Failed() {
			os.RemoveAll(dir)
		}
	})
	return dir
}

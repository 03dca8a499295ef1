// Package harness has what the test suites share: one way each to run servers, to send requests and to wait.
//
//   - [Cluster] is a set of stele processes. Each is a [Server], which can also run alone. Below it is [Node], which
//     adds no settings and needs no test, for suites that choose every setting themselves. [Process] is any child
//     process. Package inprocess runs nodes inside the test process instead, and package reference runs Apache Kafka.
//   - [Conn] sends requests exactly as they are given. [Connect] opens a connection that negotiates versions.
//   - [Eventually] waits for a condition.
//
// The package holds no correctness checkers: each suite has its own, so that a bug in one checker cannot hide a fault
// from the others.
package harness

import (
	"crypto/sha256"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/stelelog/stele/internal/base/invariant"
)

// Build compiles cmd/stele to path, without cgo like a release. It checks invariants if the caller does. It does
// nothing if path is up to date.
func Build(path string, tags ...string) error {
	IgnoreProfiles()
	if invariant.Enabled {
		tags = append(slices.Clone(tags), "invariants")
	}
	// Stack traces do not need the debug information, which takes most of the linker's time.
	cmd := exec.Command("go", "build", "-buildvcs=false", "-ldflags=-w", "-tags="+strings.Join(tags, ","), "-o", path,
		"github.com/stelelog/stele/cmd/stele")
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0")
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("building stele: %w\n%s", err, out)
	}
	return nil
}

// Binary returns the path of an up-to-date stele binary. All test packages of a checkout share one file, which is
// kept under GOCACHE.
func Binary() (string, error) { return sharedBinary() }

// IgnoreProfiles keeps the commands that this process runs from using the developer's profile, which may name a real
// cluster.
func IgnoreProfiles() {
	_ = os.Setenv("STELE_CONFIG_DIR", os.DevNull) // fails only for an invalid name
	_ = os.Unsetenv("STELE_PROFILE")
}

var sharedBinary = sync.OnceValues(func() (string, error) {
	env, err := exec.Command("go", "env", "GOCACHE", "GOMOD").Output()
	if err != nil {
		return "", fmt.Errorf("go env: %w", err)
	}
	cache, _, _ := strings.Cut(string(env), "\n")
	dir := filepath.Join(cache, "stele-test", fmt.Sprintf("%.8x", sha256.Sum256(env)))
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return "", err
	}
	// go test runs packages in parallel processes. The first one to get the lock links the binary.
	lock, err := os.Create(filepath.Join(dir, "lock"))
	if err != nil {
		return "", err
	}
	defer lock.Close()
	if err := syscall.Flock(int(lock.Fd()), syscall.LOCK_EX); err != nil {
		return "", fmt.Errorf("locking %s: %w", lock.Name(), err)
	}
	if invariant.Enabled {
		// Benchmarks and plain runs of go test must not replace the binary of a suite that is running.
		dir = filepath.Join(dir, "invariants")
	}
	path := filepath.Join(dir, "stele")
	return path, Build(path)
})

// MustBinary is like [Binary] but fails the test on an error.
func MustBinary(t testing.TB) string {
	t.Helper()
	path, err := Binary()
	if err != nil {
		t.Fatal(err)
	}
	return path
}

// FreePort is like [ReservePort] but fails the test on an error.
func FreePort(t testing.TB) int {
	t.Helper()
	port, err := ReservePort()
	if err != nil {
		t.Fatal(err)
	}
	return port
}

// FreeAddr returns "127.0.0.1:port" with a port from [FreePort].
func FreeAddr(t testing.TB) string {
	t.Helper()
	return fmt.Sprint("127.0.0.1:", FreePort(t))
}

// SetFlags converts settings of the form name=value to --set flags.
func SetFlags(settings ...string) (flags []string) {
	for _, setting := range settings {
		flags = append(flags, "--set", setting)
	}
	return flags
}

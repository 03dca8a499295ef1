// Package harness builds the stele binary and runs it as child processes for tests.
//
// Start with [Node], a restartable server. [Process] is the layer below it, for suites that need their own command
// line, log files or readiness check. The package holds no correctness checkers: each suite has its own, so that a
// bug in one checker cannot hide a fault from the others.
package harness

import (
	"context"
	"crypto/sha256"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stelelog/stele/test/harness/reference"
)

// Build compiles cmd/stele to path, without cgo like a release. It does nothing if path is up to date.
func Build(path string, tags ...string) error {
	IgnoreProfiles()
	cmd := exec.Command("go", "build", "-buildvcs=false", "-tags="+strings.Join(tags, ","), "-o", path,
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

// FreePort returns an unused loopback TCP port below the ephemeral range, a different one on each call.
func FreePort(t testing.TB) int {
	t.Helper()
	port, err := reference.FreePort()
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

// Poll calls check once per interval until it returns nil. If ctx ends first, the error wraps the last one of check.
func Poll(ctx context.Context, interval time.Duration, check func() error) error {
	tick := time.NewTicker(interval)
	defer tick.Stop()
	for {
		err := check()
		if err == nil {
			return nil
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("%w (last: %w)", ctx.Err(), err)
		case <-tick.C:
		}
	}
}

// Eventually calls check once per interval until it returns nil, and fails the test after timeout.
func Eventually(t testing.TB, timeout, interval time.Duration, check func() error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	if err := Poll(ctx, interval, check); err != nil {
		t.Fatalf("after %v: %v", timeout, err)
	}
}

//go:build interop

package interop

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/reference"
)

// startSecureDev runs stele dev --secure with one node, and returns its directory and its client port.
func startSecureDev(t *testing.T) (dir string, port int) {
	binary := harness.MustBinary(t)
	dir, port = t.TempDir(), harness.FreePort(t)
	logPath := filepath.Join(t.TempDir(), "dev.log")
	dev, err := harness.StartProcess(exec.Command(binary, "dev", "--secure", "--nodes", "1", "--data-dir", dir,
		"--port", fmt.Sprint(port), "--set", "http.listen=", "--set", "group.initial.rebalance.delay.ms=0"), logPath)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { dev.Stop(time.Minute) })
	harness.Eventually(t, time.Minute, 50*time.Millisecond, func() error {
		if text, _ := os.ReadFile(logPath); !strings.Contains(string(text), "cluster is ready") {
			return fmt.Errorf("not ready: %s", text)
		}
		return nil
	})
	return dir, port
}

// The client files of stele dev --secure work with kcat, Java's console tools and Stele, and its ACLs apply to them.
func TestSecureDevClusterServesForeignClients(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	binary := harness.MustBinary(t)
	dir, port := startSecureDev(t)
	native := func(stdin string, args ...string) (string, error) {
		cmd := exec.CommandContext(ctx, args[0], args[1:]...)
		cmd.Dir, cmd.Stdin = dir, strings.NewReader(stdin)
		out, err := run(cmd)
		return string(out), err
	}
	java := func(stdin, tool string, args ...string) (string, error) {
		return reference.RunIn(ctx, dir, stdin, append([]string{"tool", tool, "--topic", "demo",
			"--bootstrap-server", fmt.Sprint("127.0.0.1:", port), "--command-config", "app.properties"}, args...)...)
	}
	must := func(out string, err error) string {
		t.Helper()
		if err != nil {
			t.Fatalf("%v\n%s", err, out)
		}
		return out
	}

	must(native("", binary, "topic", "create", "demo", "other", "--command-config", "admin.properties"))
	must(native("stele\n", binary, "produce", "demo", "--command-config", "app.properties"))
	must(native("kcat\n", "kcat", "-F", "app.kcat", "-P", "-t", "demo"))
	must(java("java\n", "ConsoleProducer"))
	for name, out := range map[string]string{
		"kcat":  must(native("", "kcat", "-F", "app.kcat", "-C", "-t", "demo", "-e")),
		"java":  must(java("", "ConsoleConsumer", "--group", "demo", "--from-beginning", "--max-messages", "3")),
		"stele": must(native("", binary, "consume", "demo", "--stop-at-end", "--command-config", "app.kcat")),
	} {
		if !strings.Contains(out, "stele\nkcat\njava\n") {
			t.Errorf("%s read %q", name, out)
		}
	}
	if _, err := native("", "kcat", "-F", "app.kcat", "-C", "-t", "other", "-e"); err == nil ||
		!strings.Contains(err.Error(), "authorization failed") {
		t.Errorf("a topic without an ACL: %v", err)
	}
}

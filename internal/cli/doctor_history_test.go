package cli

import (
	"bytes"
	"compress/gzip"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/stelelog/stele/internal/cli/command"
	"github.com/stelelog/stele/internal/node"
	"github.com/stelelog/stele/test/harness"
)

// outputAt runs a command that must succeed. Its input is one line that no debug bundle may contain.
func outputAt(t *testing.T, addr string, args ...string) string {
	t.Helper()
	var out, errOut strings.Builder
	args = append([]string{"-b", addr}, args...)
	if status := execute(t.Context(), args, strings.NewReader("planted-secret\n"), &out,
		&errOut); status != command.ExitDone {
		t.Fatalf("%v: got the status %d, want 0: %s", args, status, errOut.String())
	}
	return out.String()
}

func TestChangesAndTrafficSurviveACrashWithoutTheEventsTopic(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	start := func() (*node.Node, string) {
		n, err := startFor(t.Context(), dir, "offsets.topic.num.partitions=1")
		must(t, err)
		t.Cleanup(n.Kill)
		return n, n.Addr("PLAINTEXT").String()
	}
	n, addr := start()
	outputAt(t, addr, "topic", "create", "orders")
	outputAt(t, addr, "produce", "orders")
	for _, offset := range []int64{1, 0} {
		var offsets kadm.Offsets
		offsets.AddOffset("orders", 0, offset, -1)
		must(t, kadm.NewClient(harness.Client(t, n)).CommitAllOffsets(t.Context(), "billing", offsets))
	}
	outputAt(t, addr, "clients") // makes the broker count the requests so far
	n.Kill()
	n, _ = start()
	n.Stop()
	_, addr = start()
	for _, command := range []string{"doctor --verbose", "events"} {
		out := outputAt(t, addr, strings.Fields(command+" --since 1h")...)
		harness.Contains(t, out, "orders: topic created", "OffsetCommit request of User:ANONYMOUS; by client",
			"node shut down; cause: it was asked to stop")
		if crashes := strings.Count(out, "had recorded no shutdown"); crashes != 1 {
			t.Errorf("%s shows %d crashes, want 1:\n%s", command, crashes, out)
		}
	}
	harness.Contains(t, outputAt(t, addr, "doctor", "--since", "1h", "--verbose"), "orders (", "the history of node 1 begins at")
	harness.Contains(t, outputAt(t, addr, "doctor", "--since", "2h", "--until", "1h"), "0 changes", "incomplete")
}

func TestABundleHasNoSecretsAndIsReadOffline(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	settings := []string{
		"client.telemetry.otlp.url=http://127.0.0.1:1/planted-secret", "custom.password=planted-secret",
		"delegation.token.secret.key=planted-secret", "ssl.key.password=planted-secret", "planted-secret=",
		"sasl.oauthbearer.jwks.endpoint.url=https://ann:planted-secret@127.0.0.1:1/?key=planted-secret",
		`sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required user_ann="planted-secret";`,
	}
	n, err := startFor(t.Context(), dir, settings...)
	must(t, err)
	t.Cleanup(n.Kill)
	addr := n.Addr("PLAINTEXT").String()
	outputAt(t, addr, "topic", "create", "orders")
	outputAt(t, addr, "produce", "orders")
	inTemp := func(name, content string) string {
		path := filepath.Join(t.TempDir(), name)
		must(t, os.WriteFile(path, []byte(content), 0o600))
		return path
	}
	source := startWithGroups(t).Addr("PLAINTEXT").String()
	outputAt(t, addr, "mirror", "create", "east", "--source", source,
		"--source-config", inTemp("link.properties", "ssl.key.password=planted-secret"))

	const nowhere = "127.0.0.1:1"
	running, stopped := filepath.Join(t.TempDir(), "running"), filepath.Join(t.TempDir(), "stopped")
	harness.Contains(t, outputAt(t, addr, "debug", "bundle", "--file", running), "doctor's findings")
	n.Stop()
	harness.Contains(t, outputAt(t, nowhere, "debug", "bundle", "--file", stopped, "--data-dir", dir,
		"--config", inTemp("server.properties", strings.Join(settings, "\n"))), "the running cluster:", "from its disk")
	for _, path := range []string{running, stopped} {
		compressed, err := os.ReadFile(path)
		must(t, err)
		content, err := gzip.NewReader(bytes.NewReader(compressed))
		must(t, err)
		text, err := io.ReadAll(content)
		must(t, err)
		if bytes.Contains(text, []byte("planted-secret")) || !bytes.Contains(text, []byte("jwks.endpoint.url")) {
			t.Errorf("want the settings without their secrets, got %s", text)
		}
		outputAt(t, nowhere, "doctor", "--bundle", path)
		harness.Contains(t, outputAt(t, nowhere, "doctor", "--bundle", path, "--since", "1h"), "orders: topic created")
	}
}

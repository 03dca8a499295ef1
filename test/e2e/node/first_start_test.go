package node

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/test/harness"
)

// runStele runs the binary, and returns its output and exit status.
func runStele(t *testing.T, args ...string) (string, int) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), harness.MustBinary(t), args...)
	out, _ := cmd.CombinedOutput()
	return string(out), cmd.ProcessState.ExitCode()
}

func TestInitialControllersFormAQuorumOnRealProcesses(t *testing.T) {
	ids := []string{"JEXY6aqzQY-32P5TStzaFg", "MvDxzVmcRsaTz33bUuRU6A", "07R5amHmR32VDA6jHkGbTA"}
	for _, source := range []string{"STORAGE_FORMAT_ARGS", "stele storage format"} {
		t.Run(source, func(t *testing.T) {
			t.Parallel()
			var controllers, voters []string
			for i, id := range ids {
				controllers = append(controllers, harness.FreeAddr(t))
				voters = append(voters, fmt.Sprintf("%d@%s:%s", i, controllers[i], id))
			}
			option := "--initial-controllers=" + strings.Join(voters, ",")
			var broker string
			var waits []func()
			for i := range ids {
				broker = harness.FreeAddr(t)
				settings := []string{
					fmt.Sprint("node.id=", i), "cluster.id=orders", "log.dirs=" + t.TempDir(),
					"process.roles=broker,controller", "controller.listener.names=CONTROLLER",
					"listeners=PLAINTEXT://" + broker + ",CONTROLLER://" + controllers[i],
					"controller.quorum.bootstrap.servers=" + strings.Join(controllers, ","),
				}
				var env []string
				if source == "STORAGE_FORMAT_ARGS" {
					env = []string{"STELE_CONTAINER=true", "STORAGE_FORMAT_ARGS=" + option}
				} else {
					args := append([]string{"storage", "format", option}, harness.SetFlags(settings...)...)
					if out, status := runStele(t, args...); status != 0 {
						t.Fatalf("expected the format to succeed, got status %d:\n%s", status, out)
					}
				}
				waits = append(waits, startServe(t, env, settings...))
			}
			for _, waitReady := range waits {
				waitReady()
			}
			out, _ := runStele(t, "quorum", "list", "--bootstrap-server", broker, "--output", "json")
			for _, id := range ids {
				if !strings.Contains(out, id) {
					t.Errorf("expected a voter with the directory ID %s in:\n%s", id, out)
				}
			}
		})
	}
}

// startTemp starts `stele temp` as the child of a shell, with temp as its directory for temporary files. Its output ends
// when both have exited.
func startTemp(t *testing.T, temp string, args ...string) (shell *exec.Cmd, output *bufio.Reader, addr string) {
	t.Helper()
	shell = exec.Command("sh", append([]string{"-c", `"$0" temp "$@" & read -r line`, harness.MustBinary(t)}, args...)...)
	shell.Env = append(os.Environ(), "TMPDIR="+temp)
	if _, err := shell.StdinPipe(); err != nil { // keeps the shell waiting, but not beyond the end of this process
		t.Fatal(err)
	}
	pipe, err := shell.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := shell.Start(); err != nil {
		t.Fatal(err)
	}
	output = bufio.NewReader(pipe)
	t.Cleanup(func() {
		shell.Process.Kill()
		io.Copy(io.Discard, output)
		shell.Wait()
	})
	line, _ := output.ReadBytes('\n')
	var address struct{ BootstrapServers string }
	if err := json.Unmarshal(line, &address); err != nil {
		t.Fatalf("expected the address as JSON, got %q: %v", line, err)
	}
	return shell, output, address.BootstrapServers
}

func TestTemporaryNodeAcceptsAWriteAndExitsWithItsParent(t *testing.T) {
	t.Parallel()
	harness.MustBinary(t) // builds it before the clock starts
	temp, began := t.TempDir(), time.Now()
	shell, output, addr := startTemp(t, temp, "--topic", "orders")
	producer, err := kgo.NewClient(kgo.SeedBrokers(addr), kgo.DefaultProduceTopic("orders"))
	if err != nil {
		t.Fatal(err)
	}
	defer producer.Close()
	if err := producer.ProduceSync(t.Context(), kgo.StringRecord("first")).FirstErr(); err != nil {
		t.Fatal(err)
	}
	t.Logf("the first write was acknowledged after %v", time.Since(began))

	shell.Process.Kill()
	if rest, _ := io.ReadAll(output); len(rest) > 0 { // returns when the node has exited
		t.Errorf("expected only one line of output, got also %q", rest)
	}
	if left, _ := filepath.Glob(filepath.Join(temp, "*")); len(left) > 0 {
		t.Errorf("expected the node to remove its data, found %v", left)
	}
}

func TestStandInsForKafkasScriptsSupportTheCommonForms(t *testing.T) {
	t.Parallel()
	_, _, addr := startTemp(t, t.TempDir())
	for _, step := range []struct {
		command, want string
		status        int
	}{
		{"kafka-topics.sh --create --topic a --partitions 2 --replication-factor 1 --config retention.ms=5000",
			"Created topic a.\n", 0},
		{"kafka-topics.sh --create --topic a", "already exists", 1},
		{"kafka-topics.sh --create --if-not-exists --topic a", "", 0},
		{"kafka-topics --list", "a\n", 0},
		{"kafka-topics.sh --alter --topic a --partitions 3", "", 0},
		{"kafka-topics.sh --describe --topic a", "PartitionCount: 3\tReplicationFactor: 1", 0},
		{"kafka-topics.sh --describe", "retention.ms=5000", 0},
		{"kafka-topics.sh --delete --topic a", "", 0},
		{"kafka-topics.sh --describe --topic a", "does not exist", 1},
		{"kafka-topics.sh --delete --if-exists --topic a", "", 0},
		{"kafka-topics.sh --create --topic b --replica-assignment 1", "`stele topic`", 2},
		{"kafka-broker-api-versions.sh", "\tProduce(0): ", 0},
		{"kafka-acls.sh --list", "`stele acl`", 2},
	} {
		out, status := runStele(t, strings.Fields("compat "+step.command+" --bootstrap-server "+addr)...)
		if status != step.status || !strings.Contains(out, step.want) {
			t.Errorf("%s: expected status %d and %q, got %d:\n%s", step.command, step.status, step.want, status, out)
		}
	}
}

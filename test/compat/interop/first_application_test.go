//go:build interop

package interop

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stelelog/stele/test/harness"
)

const firstApplicationPage = "../../../docs/tutorial/first-application.md"

// The programs of the tutorial print what it says, and a second run continues after the first.
func TestFirstApplication(t *testing.T) {
	t.Parallel()
	for language, c := range map[string]struct {
		files      []string // the names of the section's code blocks, which its commands follow
		clientFile string
		// install, unless it is empty, replaces the commands that would download the latest client with the pinned one.
		install string
	}{
		"Python": {[]string{"shop.py"}, "librdkafka.properties", `ln -s "$("$INTEROP/python/venv.sh")" venv`},
		"Java":   {[]string{"Shop.java", "pom.xml"}, "java.properties", ""},
		"Node":   {[]string{"shop.mjs"}, "librdkafka.properties", `ln -s "$("$INTEROP/node/resolve.sh")/node_modules" .`},
		"Go":     {[]string{"shop.go"}, "java.properties", ""},
	} {
		t.Run(language, func(t *testing.T) {
			t.Parallel()
			dir := tutorialDir(t.TempDir())
			blocks := harness.CodeBlocks(t, firstApplicationPage, language)
			for i, name := range c.files {
				dir.save(t, name, blocks[i].Text)
			}
			commands := strings.Split(strings.TrimSpace(blocks[len(c.files)].Text), "\n")
			program := commands[len(commands)-1]
			if c.install == "" {
				c.install = strings.Join(commands[:len(commands)-1], "\n")
			}
			dir.run(t, strings.ReplaceAll(c.install, "../stele", `"$INTEROP/../../.."`))

			t.Run("development", func(t *testing.T) {
				node := &harness.Server{Dir: t.TempDir(), Settings: []string{"http.listen="}, Timeout: time.Minute}
				t.Cleanup(node.Kill)
				node.Run(t)
				prepare := harness.CodeBlocks(t, firstApplicationPage, "Prepare")
				dir.run(t, strings.ReplaceAll(prepare[0].Text, "bin/stele", `"$STELE" -b `+node.Addr))
				dir.save(t, "local.properties", strings.ReplaceAll(prepare[1].Text, "127.0.0.1:9092", node.Addr))
				dir.checkProgram(t, program)
			})
			t.Run("secured", func(t *testing.T) {
				dir.startSecuredCluster(t)
				dir.checkProgram(t, strings.ReplaceAll(program, "local.properties", "clients/shop/"+c.clientFile))
			})
		})
	}
}

// tutorialDir is the directory in which a reader follows the tutorial.
type tutorialDir string

func (d tutorialDir) save(t *testing.T, name, text string) {
	t.Helper()
	if err := os.WriteFile(filepath.Join(string(d), name), []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

func (d tutorialDir) command(t *testing.T, script string) *exec.Cmd {
	t.Helper()
	here, err := os.Getwd()
	if err != nil {
		t.Fatal(err)
	}
	binary := harness.MustBinary(t)
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	t.Cleanup(cancel)
	cmd := exec.CommandContext(ctx, "sh", "-ec", script)
	cmd.Dir = string(d)
	cmd.Env = append(os.Environ(), "INTEROP="+here, "STELE="+binary)
	return cmd
}

func (d tutorialDir) run(t *testing.T, script string) {
	t.Helper()
	if out, err := d.command(t, script).CombinedOutput(); err != nil {
		t.Fatalf("%s: %v\n%s", script, err, out)
	}
}

// startSecuredCluster starts a node with TLS, SCRAM and ACLs, and applies the cluster.yaml that stele init writes.
func (d tutorialDir) startSecuredCluster(t *testing.T) {
	t.Helper()
	logPath := filepath.Join(t.TempDir(), "dev.log")
	dev, err := harness.StartProcess(exec.Command(harness.MustBinary(t), "dev", "--secure", "--nodes", "1", "--data-dir",
		filepath.Join(string(d), "dev"), "--port", fmt.Sprint(harness.FreePort(t)), "--set", "http.listen="), logPath)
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
	d.run(t, `"$STELE" init --nodes node1 --dir production
		"$STELE" apply production/cluster.yaml --clients clients --command-config dev/admin.properties`)
}

func (d tutorialDir) checkProgram(t *testing.T, program string) {
	t.Helper()
	documented := harness.CodeBlocks(t, firstApplicationPage, "What you should see")[0].Text
	secondRun := strings.NewReplacer("0: ann", "2: ann", "1: ann", "3: ann", "0: bob", "1: bob").Replace(documented)
	for _, output := range []string{documented, secondRun} {
		want := strings.Split(strings.TrimSpace(output), "\n")
		got, stderr := d.readOrders(t, program, len(want))
		slices.Sort(want)
		slices.Sort(got)
		if !slices.Equal(got, want) {
			t.Fatalf("%s printed %q, want %q\n%s", program, got, want, stderr)
		}
	}
}

// readOrders runs a program, stops it once it has printed count orders, and returns all orders that it has printed.
func (d tutorialDir) readOrders(t *testing.T, program string, count int) (orders []string, stderr string) {
	t.Helper()
	var errorOutput strings.Builder
	cmd := d.command(t, "exec "+program)
	cmd.Stderr = &errorOutput
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	for lines := bufio.NewScanner(stdout); lines.Scan(); {
		if !strings.HasPrefix(lines.Text(), "partition ") {
			continue // the Node client logs to standard output
		}
		orders = append(orders, lines.Text())
		if len(orders) == count {
			// A JVM would ignore SIGINT if a shell has started the tests in the background.
			_ = cmd.Process.Signal(syscall.SIGTERM)
		}
	}
	const stoppedJVM = 128 + int(syscall.SIGTERM)
	if err := cmd.Wait(); err != nil && cmd.ProcessState.ExitCode() != stoppedJVM {
		t.Fatalf("%s: got %v after %q, want a clean exit\n%s", program, err, orders, &errorOutput)
	}
	return orders, errorOutput.String()
}

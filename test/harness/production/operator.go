package production

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/stelelog/stele/test/harness"
)

// waitTimeout bounds every script and every wait. It is only reached if a test fails.
const waitTimeout = 5 * time.Minute

// guides is the directory of the how-to guides, seen from a package in test/e2e.
const guides = "../../../docs/how-to"

func (c *Cluster) must(err error) {
	c.Helper()
	if err != nil {
		c.Fatal(err)
	}
}

// Setenv sets a variable for the operator's later scripts.
func (c *Cluster) Setenv(name, value string) { c.environment = append(c.environment, name+"="+value) }

// Path returns the absolute path of a file in the operator's working directory, such as production/cluster.yaml.
func (c *Cluster) Path(name string) string { return filepath.Join(c.home, name) }

// WriteFile creates or replaces a file in the operator's working directory.
func (c *Cluster) WriteFile(name, text string) {
	c.Helper()
	c.must(os.WriteFile(c.Path(name), []byte(text), 0o600))
}

// Try runs a script on the operator's computer until its first failure, and returns its standard output and error. The
// error includes the script and that output.
func (c *Cluster) Try(script string) (string, error) {
	ctx, cancel := context.WithTimeout(c.Context(), waitTimeout)
	defer cancel()
	shell := exec.CommandContext(ctx, "sh", "-ec", script)
	shell.Dir, shell.Env, shell.WaitDelay = c.home, c.environment, time.Second
	out, err := shell.CombinedOutput()
	if err != nil {
		err = fmt.Errorf("$ %s\n%s%w", strings.TrimSpace(script), withoutRepeats(string(out)), err)
	}
	return string(out), err
}

// Background starts a script that runs until stop is called, or until the test ends. Its output goes to the file NAME.log.
func (c *Cluster) Background(name, script string) (stop func()) {
	c.Helper()
	shell := exec.Command("sh", "-c", "exec >>"+name+".log 2>&1\n"+script)
	shell.Dir, shell.Env, shell.SysProcAttr = c.home, c.environment, &syscall.SysProcAttr{Setpgid: true}
	c.must(shell.Start())
	stop = sync.OnceFunc(func() {
		_ = syscall.Kill(-shell.Process.Pid, syscall.SIGKILL) // the script may have ended
		_ = shell.Wait()
		if c.Failed() {
			output, _ := os.ReadFile(c.Path(name + ".log"))
			c.Logf("the end of %s.log:\n%s", name, output[max(0, len(output)-4000):])
		}
	})
	c.Cleanup(stop)
	return stop
}

// withoutRepeats shortens the output of a command that prints the same line again and again while it waits.
func withoutRepeats(out string) string {
	return strings.Join(slices.Compact(slices.Collect(strings.Lines(out))), "")
}

// quietly runs a script that belongs to the harness, and is of interest only if it fails.
func (c *Cluster) quietly(script string) {
	c.Helper()
	_, err := c.Try(script)
	c.must(err)
}

// Sh runs a script that must succeed and print the given texts. It logs and returns the output.
func (c *Cluster) Sh(script string, texts ...string) string {
	c.Helper()
	began := time.Now()
	out, err := c.Try(script)
	c.must(err)
	c.Logf("at %s, for %.1f s:\n$ %s\n%s", began.Format(time.TimeOnly), time.Since(began).Seconds(),
		strings.TrimSpace(script), withoutRepeats(out))
	for _, text := range texts {
		if !strings.Contains(out, text) {
			c.Fatalf("%s printed:\n%s\nwant %q", script, out, text)
		}
	}
	return out
}

// MustFail runs a script that must fail with a message that contains reason.
func (c *Cluster) MustFail(script, reason string) {
	c.Helper()
	if out, err := c.Try(script); err == nil || !strings.Contains(out, reason) {
		c.Fatalf("%s printed:\n%s\nwant a failure with %q", script, out, reason)
	}
}

// Await repeats a script until it prints a text, whatever its exit status is.
func (c *Cluster) Await(script, text string) {
	c.Helper()
	harness.Eventually(c, waitTimeout, time.Second, func() error {
		out, _ := c.Try(script)
		return harness.Expect(strings.Contains(out, text), "%s printed:\n%s\nwant %q", script, out, text)
	})
}

// Follow runs the [Cluster.Commands] of a section of a guide, which must succeed, and returns their output.
func (c *Cluster) Follow(guide, heading string, replacements ...string) string {
	c.Helper()
	return c.Sh(c.Commands(guide, heading, replacements...))
}

// Commands returns the commands below a heading of a page in docs/how-to. The replacements are pairs of an old and a
// new text. They are for what a reader would replace too, such as the name of a topic or an example time.
func (c *Cluster) Commands(guide, heading string, replacements ...string) string {
	c.Helper()
	var script string
	for _, block := range harness.CodeBlocks(c, filepath.Join(guides, guide), heading) {
		script += block.Commands()
	}
	if script == "" {
		c.Fatalf("%s has no commands below the heading %q", guide, heading)
	}
	for i := 0; i < len(replacements); i += 2 {
		if !strings.Contains(script, replacements[i]) {
			c.Fatalf("%s has no %q to replace below the heading %q", guide, replacements[i], heading)
		}
	}
	return strings.NewReplacer(replacements...).Replace(script)
}

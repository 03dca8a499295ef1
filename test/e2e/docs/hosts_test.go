package docs

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stelelog/stele/test/harness"
)

// waitTimeout bounds every wait. It only has to be reached if a test fails.
const waitTimeout = 2 * time.Minute

// hosts imitates the machines that the runbooks assume: node1, node2 and so on, each with a systemd unit. A host is a
// directory, and its address a pair of loopback ports. Scripts run unchanged, with substitutes for ssh, sudo and
// systemctl that translate the paths and addresses.
type hosts struct {
	t     *testing.T
	dir   string
	nodes map[int]*harness.Node
	// addresses maps those in the runbooks to the local ones, as arguments for strings.NewReplacer.
	addresses []string
	brokers   []string // bootstrap servers
	// shortcuts are settings for every node that make a test faster.
	shortcuts []string
}

// newHosts creates hosts 1 to count, with nothing configured or running. brokers are those that clients contact first.
func newHosts(t *testing.T, count int, brokers ...int) *hosts {
	h := &hosts{t: t, dir: t.TempDir(), nodes: map[int]*harness.Node{}}
	h.shortcuts = []string{
		"offsets.topic.num.partitions=3", "transaction.state.log.num.partitions=3", "log.dir.reserve.bytes=0",
	}
	var sed strings.Builder
	for n := 1; n <= count; n++ {
		h.nodes[n] = new(harness.Node)
		t.Cleanup(h.nodes[n].Kill)
		h.check(os.MkdirAll(h.data(n), 0o755))
		for _, port := range []int{9092, 9093} {
			written, local := fmt.Sprintf("10.0.0.%d:%d", n, port), harness.FreeAddr(t)
			h.addresses = append(h.addresses, written, local)
			fmt.Fprintf(&sed, "s/%s/%s/g;", written, local)
			if port == 9092 && slices.Contains(brokers, n) {
				h.brokers = append(h.brokers, local)
			}
		}
	}
	t.Cleanup(func() {
		for n := 1; n <= count && t.Failed(); n++ {
			t.Logf("log of node%d:\n%s", n, h.nodes[n].Log())
		}
	})
	h.check(os.Mkdir(filepath.Join(h.dir, "bin"), 0o755))
	for name, script := range map[string]string{
		"ssh": fmt.Sprintf(`export HOST=$1; shift; cd "%s/$HOST"
exec sh -ec "$(echo "$*" | sed 's,/etc/stele,.,g; s,/var/lib/stele,data,g')"`, h.dir),
		"sudo":      `exec "$@"`,
		"systemctl": `echo "$1 ${HOST#node}" >&3; read -r error <&4; [ -z "$error" ] || { echo "$error"; exit 1; }`,
		"stele": fmt.Sprintf(`for arg; do
	shift; case $arg in 10.0.0.* | node?:*) arg=$(echo "$arg" | sed 's/^node/10.0.0./;%s');; esac
	set -- "$@" "$arg"
done
exec %q --bootstrap-server %s "$@"`, &sed, harness.MustBinary(t), strings.Join(h.brokers, ",")),
	} {
		// The file is written by a child, because executing a file that this process had open can fail with ETXTBSY.
		write := exec.Command("sh", "-c", `cat > "$0" && chmod +x "$0"`, filepath.Join(h.dir, "bin", name))
		write.Stdin = strings.NewReader("#!/bin/sh\n" + script + "\n")
		h.check(write.Run())
	}
	return h
}

func (h *hosts) check(err error) {
	h.t.Helper()
	if err != nil {
		h.t.Fatal(err)
	}
}

// data returns a host's /var/lib/stele.
func (h *hosts) data(n int) string { return filepath.Join(h.dir, fmt.Sprint("node", n), "data") }

func (h *hosts) config(n int) string { return filepath.Join(h.data(n), "..", "server.properties") }

// translate replaces the runbooks' addresses and data directory in the settings of a host.
func (h *hosts) translate(n int, settings string) string {
	return strings.NewReplacer(append([]string{"/var/lib/stele", h.data(n)}, h.addresses...)...).Replace(settings)
}

// configure writes a host's settings. In them, $n stands for its number.
func (h *hosts) configure(n int, settings ...string) {
	text := strings.Join(append([]string{"node.id=$n", "log.dirs=/var/lib/stele"}, settings...), "\n")
	h.check(os.WriteFile(h.config(n), []byte(h.translate(n, strings.ReplaceAll(text, "$n", fmt.Sprint(n)))), 0o644))
}

// systemctl starts, stops or restarts a node. Like the real one, it does not wait for readiness.
func (h *hosts) systemctl(verb string, n int) error {
	if verb != "start" && h.nodes[n].Running() {
		if err := h.nodes[n].Stop(waitTimeout); err != nil {
			return err
		}
	}
	if verb == "stop" || h.nodes[n].Running() {
		return nil
	}
	text, err := os.ReadFile(h.config(n))
	if err != nil {
		return err
	}
	settings := slices.Concat(strings.Fields(h.translate(n, string(text))), []string{"http.listen="}, h.shortcuts)
	return h.nodes[n].Start(h.data(n), settings...)
}

func (h *hosts) start(nodes ...int) {
	h.t.Helper()
	for _, n := range nodes {
		h.check(h.systemctl("start", n))
	}
}

// kill ends nodes with SIGKILL.
func (h *hosts) kill(nodes ...int) {
	for _, n := range nodes {
		h.nodes[n].Kill()
	}
}

// destroy kills nodes and replaces their disks with empty ones.
func (h *hosts) destroy(nodes ...int) {
	h.kill(nodes...)
	for _, n := range nodes {
		h.check(os.RemoveAll(h.data(n)))
		h.check(os.Mkdir(h.data(n), 0o755))
	}
}

// awaitLog waits until a node has logged text.
func (h *hosts) awaitLog(n int, text string) {
	h.t.Helper()
	harness.Eventually(h.t, waitTimeout, 20*time.Millisecond, func() error {
		return harness.Expect(len(h.nodes[n].Lines(text)) > 0, "node%d has not logged %q", n, text)
	})
}

// awaitFailure waits until a node exits, and expects its last line to contain reason.
func (h *hosts) awaitFailure(n int, reason string) {
	h.t.Helper()
	select {
	case <-h.nodes[n].Done:
	case <-time.After(waitTimeout):
		h.t.Fatalf("node%d still runs, want it to exit with %q", n, reason)
	}
	if lines := h.nodes[n].Lines(); !strings.Contains(lines[len(lines)-1], reason) {
		h.t.Fatalf("node%d exited with %s, want %q", n, lines[len(lines)-1], reason)
	}
}

// try runs a script on the operator's machine, and returns its standard output and error.
func (h *hosts) try(script string) (string, error) {
	ctx, cancel := context.WithTimeout(h.t.Context(), waitTimeout)
	defer cancel()
	requests, requestWriter, err := os.Pipe()
	h.check(err)
	replyReader, replies, err := os.Pipe()
	h.check(err)
	var systemd sync.WaitGroup
	systemd.Go(func() {
		for lines := bufio.NewScanner(requests); lines.Scan(); fmt.Fprintln(replies) {
			var verb string
			var n int
			_, err := fmt.Sscan(lines.Text(), &verb, &n)
			if err == nil {
				err = h.systemctl(verb, n)
			}
			if err != nil {
				fmt.Fprint(replies, err)
			}
		}
	})
	cmd := exec.CommandContext(ctx, "sh", "-ec", script)
	cmd.Dir, cmd.ExtraFiles, cmd.WaitDelay = h.dir, []*os.File{requestWriter, replyReader}, time.Second
	cmd.Env = append(os.Environ(), "PATH="+filepath.Join(h.dir, "bin")+":"+os.Getenv("PATH"))
	out, err := cmd.CombinedOutput()
	requestWriter.Close()
	requests.Close()
	systemd.Wait()
	replyReader.Close()
	replies.Close()
	return string(out), err
}

// sh runs a script that must succeed.
func (h *hosts) sh(script string) string {
	h.t.Helper()
	out, err := h.try(script)
	if err != nil {
		h.t.Fatalf("%s\n%v\n%s", script, err, out)
	}
	h.t.Logf("%s\n%s", script, out)
	return out
}

// mustFail runs a script that must fail with a message that contains reason.
func (h *hosts) mustFail(script, reason string) {
	h.t.Helper()
	if out, err := h.try(script); err == nil || !strings.Contains(out, reason) {
		h.t.Fatalf("%s\n%v\n%s\nwant a failure with %q", script, err, out, reason)
	}
}

// follow runs the code blocks below a heading of a how-to guide, or all of them if heading is empty.
func (h *hosts) follow(guide, heading string) {
	h.t.Helper()
	for _, block := range harness.CodeBlocks(h.t, filepath.Join(root, "docs", "how-to", guide), heading) {
		h.sh(block.Text)
	}
}

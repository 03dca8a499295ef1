//go:build chaos

package chaos

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/bench/probe"
	"github.com/stelelog/stele/test/harness"
)

// node is one `stele serve` process at a time on one data directory and fixed ports.
type node struct {
	harness.Node // its LogFile is that of the latest process

	t        *testing.T
	dir      string // holds data/ and a log per start
	data     string
	host     string
	port     int
	settings []string
	seeds    []string  // bootstrap addresses; defaults to this node
	access   []kgo.Opt // TLS and SASL of clients
	flags    []string  // TLS and SASL of commands
	starts   int
}

func newNode(t *testing.T, settings ...string) *node {
	dir := folder(t)
	n := &node{t: t, dir: dir, host: "127.0.0.1", data: filepath.Join(dir, "data")}
	n.Binary, n.port = stele, harness.FreePort(t)
	n.settings = append([]string{
		fmt.Sprintf("listeners=PLAINTEXT://127.0.0.1:%d,CONTROLLER://127.0.0.1:%d", n.port, harness.FreePort(t)),
		"http.listen=",
	}, settings...)
	t.Cleanup(n.Kill)
	return n
}

func (n *node) addr() string { return net.JoinHostPort(n.host, fmt.Sprint(n.port)) }
func (n *node) bootstrap() []string {
	if len(n.seeds) > 0 {
		return n.seeds
	}
	return []string{n.addr()}
}

// command returns the command that start would run.
func (n *node) command() *exec.Cmd {
	n.t.Helper()
	cmd, err := n.Command(n.data, n.settings...)
	if err != nil {
		n.t.Fatal(err)
	}
	return cmd
}

// start executes the process; environment is added to ours, for this process only.
func (n *node) start(environment ...string) {
	n.t.Helper()
	n.starts++
	n.LogFile = filepath.Join(n.dir, fmt.Sprintf("stele-%d.log", n.starts))
	n.Env = append(os.Environ(), environment...)
	err := n.Start(n.data, n.settings...)
	n.Env = nil
	if err != nil {
		n.t.Fatal(err)
	}
}

// exited returns a channel that is closed when the latest process exits, or nil if none was started.
func (n *node) exited() <-chan struct{} {
	if n.Process == nil {
		return nil
	}
	return n.Done
}

// killed reports whether the exited process died of SIGKILL.
func (n *node) killed() bool {
	status, ok := n.Cmd.ProcessState.Sys().(syscall.WaitStatus)
	return ok && status.Signaled() && status.Signal() == syscall.SIGKILL
}

// mustRun fails the test, with the process's log, if it has ended.
func (n *node) mustRun() {
	n.t.Helper()
	select {
	case <-n.exited():
		n.t.Fatalf("the process ended by itself: %v\n%s", n.Cmd.ProcessState, n.log())
	default:
	}
}

// eventually is [harness.Eventually] with the node's log in the failure.
func (n *node) eventually(timeout, interval time.Duration, check func() error) {
	n.t.Helper()
	if err := harness.PollFor(timeout, interval, check); err != nil {
		n.t.Fatalf("after %v: %v\n%s", timeout, err, n.log())
	}
}

// log returns the tail of the latest process's log.
func (n *node) log() string {
	if n.Process == nil {
		return "(see the logs of the cluster's nodes)"
	}
	return n.LogTail(30)
}

// stop is a clean stop.
func (n *node) stop() {
	n.t.Helper()
	if errors.Is(n.Stop(30*time.Second), harness.ErrStopTimeout) {
		n.t.Fatalf("the process did not stop within 30 s\n%s", n.log())
	}
	if how, ok := n.Cmd.ProcessState.Sys().(syscall.WaitStatus); ok && how.Signaled() &&
		how.Signal() == syscall.SIGTERM && strings.TrimSpace(n.log()) == "" {
		return // signaled too soon after starting
	}
	if code := n.Cmd.ProcessState.ExitCode(); code != 0 {
		n.t.Fatalf("a stop by SIGTERM ended with status %d\n%s", code, n.log())
	}
}

// firstAck waits for the first acknowledged write to topic, and returns its moment and offset.
func (n *node) firstAck(topic, key string) (time.Time, int64, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	return probe.FirstAck(ctx, n.addr(), topic, []byte(key), valueOf(key, 100), n.exited())
}

func (n *node) mustAck(topic, key string) (time.Time, int64) {
	n.t.Helper()
	at, offset, err := n.firstAck(topic, key)
	if err != nil {
		n.t.Fatalf("first acknowledgement: %v\n%s", err, n.log())
	}
	return at, offset
}

// client returns a franz-go client that comes back quickly after a kill.
func (n *node) client(options ...kgo.Opt) *kgo.Client {
	n.t.Helper()
	c, err := kgo.NewClient(append([]kgo.Opt{
		kgo.SeedBrokers(n.bootstrap()...), kgo.RetryBackoffFn(func(int) time.Duration { return 25 * time.Millisecond }),
		kgo.AlwaysRetryEOF(), kgo.MetadataMinAge(50 * time.Millisecond), kgo.MetadataMaxAge(2 * time.Second),
	}, slices.Concat(n.access, options)...)...)
	if err != nil {
		n.t.Fatal(err)
	}
	n.t.Cleanup(c.CloseAllowingRebalance)
	return c
}

// settled returns the node's RSS after an idle period.
func (n *node) settled(wait time.Duration) int64 {
	n.t.Helper()
	time.Sleep(wait)
	bytes, err := probe.RSS(n.Pid())
	if err != nil {
		n.t.Fatal(err)
	}
	return bytes
}

package devcluster

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"
)

// node is a node whose process can be restarted.
type node struct {
	c    *cluster
	id   int
	port int

	mu       sync.Mutex
	cmd      *exec.Cmd
	done     chan struct{} // closed when the process has ended
	from     int64         // log file offset at which the process started
	paused   bool
	stopping bool // the exit is expected
}

func (n *node) addr() string { return net.JoinHostPort("127.0.0.1", strconv.Itoa(n.port)) }

func (n *node) settings() string { return n.path("properties") }

func (n *node) consoleURL() string {
	return fmt.Sprintf("http://127.0.0.1:%d/", n.port+httpPortOffset)
}

func (n *node) path(suffix string) string {
	return filepath.Join(n.c.o.DataDir, fmt.Sprintf("node-%d.%s", n.id, suffix))
}

// start launches the process. It fails if the process is already running.
func (n *node) start() error {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.running() {
		return fmt.Errorf("node %d is already running", n.id)
	}
	self, err := os.Executable()
	if err != nil {
		return err
	}
	log, err := os.OpenFile(n.path("log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return err
	}
	defer log.Close()
	before, err := log.Stat()
	if err != nil {
		return err
	}
	args := []string{"serve", "--config", n.settings()}
	for _, s := range n.c.o.Set {
		args = append(args, "--set", s)
	}
	cmd := exec.Command(self, args...)
	cmd.Stdout, cmd.Stderr = log, log
	cmd.SysProcAttr = processAttributes()
	if err := cmd.Start(); err != nil {
		return err
	}
	done := make(chan struct{})
	n.cmd, n.done, n.from, n.paused, n.stopping = cmd, done, before.Size(), false, false
	go func() {
		_ = cmd.Wait() // the result is in ProcessState
		close(done)
		n.mu.Lock()
		stopping := n.stopping
		n.mu.Unlock()
		if !stopping {
			n.c.printf("node %d has ended: %v; see %s\n", n.id, cmd.ProcessState, n.path("log"))
		}
	}()
	return nil
}

// running reports whether the process is alive. The caller holds mu.
func (n *node) running() bool {
	if n.cmd == nil {
		return false
	}
	select {
	case <-n.done:
		return false
	default:
		return true
	}
}

// signal sends s to the process. stopping marks its exit as expected.
func (n *node) signal(s syscall.Signal, stopping bool) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	if !n.running() {
		return fmt.Errorf("node %d is not running", n.id)
	}
	n.stopping = n.stopping || stopping
	switch s {
	case syscall.SIGSTOP:
		n.paused = true
	case syscall.SIGCONT:
		n.paused = false
	}
	return n.cmd.Process.Signal(s)
}

// end sends s and waits for the process to exit. A suspended process is resumed so that it can shut down.
func (n *node) end(s syscall.Signal) error {
	if err := n.signal(s, true); err != nil {
		return err
	}
	n.mu.Lock()
	paused, done, process := n.paused, n.done, n.cmd.Process
	n.mu.Unlock()
	if paused && s != syscall.SIGKILL {
		_ = process.Signal(syscall.SIGCONT) // fails only if it has exited
	}
	select {
	case <-done:
		return nil
	case <-time.After(time.Minute):
		_ = process.Kill()
		<-done
		return fmt.Errorf("node %d did not stop within a minute and was killed", n.id)
	}
}

// state returns down, paused, starting or up.
func (n *node) state() string {
	n.mu.Lock()
	running, paused := n.running(), n.paused
	n.mu.Unlock()
	switch {
	case !running:
		return "down"
	case paused:
		return "paused"
	case accepts(n.addr()):
		return "up"
	}
	return "starting"
}

// accepts reports whether addr accepts TCP connections.
func accepts(addr string) bool {
	conn, err := net.DialTimeout("tcp", addr, 200*time.Millisecond)
	if err != nil {
		return false
	}
	conn.Close()
	return true
}

// ready reports whether the process has logged that it is ready.
func (n *node) ready() bool { return strings.Contains(n.logText(), "msg=ready ") }

// logText returns the log output of the latest process.
func (n *node) logText() string {
	text, err := os.ReadFile(n.path("log"))
	if err != nil || int64(len(text)) < n.from {
		return ""
	}
	return string(text[n.from:])
}

func (n *node) lastLine() string {
	lines := strings.Split(strings.TrimSpace(n.logText()), "\n")
	return strings.TrimPrefix(lines[len(lines)-1], "stele: ")
}

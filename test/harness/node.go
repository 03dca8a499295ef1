package harness

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"time"
)

// Node runs `stele serve` and collects its log across restarts. The zero value is ready for Start, and the options may
// be changed between two starts. Start must not run concurrently with methods other than Log and Lines.
type Node struct {
	*Process // the latest process; nil before the first Start

	Binary     string   // the executable; empty for that of [Binary]
	Prefix     []string // a command that executes the rest of the command line, such as nsenter or env
	Args       []string // the subcommand, and any flags of its own; nil for "serve"
	ConfigFile string   // a server.properties, which the settings of Start override
	Env        []string // the whole environment; nil for that of the test
	WorkDir    string   // the working directory; empty for that of the test
	// LogFile is a file to which the processes append their output, in the default format. If it is empty, they log
	// JSON, which is kept in memory.
	LogFile string

	ready chan string // receives the client address

	mu    sync.Mutex
	lines []string
}

// Command returns the command of the node, for callers that run it to its end themselves. The settings have the form
// name=value, and a later one overrides an earlier one. dataDir may be empty if log.dirs is set in another way.
func (n *Node) Command(dataDir string, settings ...string) (*exec.Cmd, error) {
	binary := n.Binary
	if binary == "" {
		var err error
		if binary, err = Binary(); err != nil {
			return nil, err
		}
	}
	args := n.Args
	if args == nil {
		args = []string{"serve"}
	}
	line := slices.Concat(n.Prefix, []string{binary}, args)
	if n.ConfigFile != "" {
		line = append(line, "--config", n.ConfigFile)
	}
	if dataDir != "" {
		line = append(line, "--data-dir", dataDir)
	}
	line = append(line, SetFlags(settings...)...)
	cmd := exec.Command(line[0], line[1:]...)
	cmd.Dir, cmd.Env, cmd.SysProcAttr = n.WorkDir, n.Env, childAttributes()
	return cmd, nil
}

// Start starts a process with the arguments of [Node.Command]. It does not wait for readiness, so a cluster is formed
// by calling Start on all nodes and then WaitReady on each.
func (n *Node) Start(dataDir string, settings ...string) error {
	cmd, err := n.Command(dataDir, settings...)
	if err != nil {
		return err
	}
	if n.LogFile != "" {
		n.Process, err = StartProcess(cmd, n.LogFile)
		return err
	}
	cmd.Args = append(cmd.Args, "--log-format", "json")
	n.ready = make(chan string, 1)
	cmd.Stderr = &logWriter{node: n, ready: n.ready}
	n.Process, err = start(cmd)
	return err
}

// WaitReady waits until the node is ready and returns the address of its PLAINTEXT listener, if it has one. Call it
// once per Start. On an error, which includes the log, the process is no longer running. It reads the JSON log, so a
// node with a LogFile needs [Process.WaitReadyz] instead.
func (n *Node) WaitReady(timeout time.Duration) (addr string, err error) {
	select {
	case addr = <-n.ready:
		return addr, nil
	case <-n.Done:
		return "", fmt.Errorf("stele ended while starting:\n%s", n.Log())
	case <-time.After(timeout):
		n.Kill()
		return "", fmt.Errorf("stele was not ready in time:\n%s", n.Log())
	}
}

// Kill kills the latest process, if any. Unlike a promoted method, the value n.Kill stays valid across restarts.
func (n *Node) Kill() { n.Process.Kill() }

// Log returns the log of all processes of the node.
func (n *Node) Log() string { return strings.Join(n.Lines(), "\n") }

// LogTail returns the last lines of the log.
func (n *Node) LogTail(count int) string {
	lines := n.Lines()
	return strings.Join(lines[max(0, len(lines)-count):], "\n")
}

// Lines returns the log lines that contain all the given strings.
func (n *Node) Lines(parts ...string) (found []string) {
	for _, line := range n.allLines() {
		if !slices.ContainsFunc(parts, func(part string) bool { return !strings.Contains(line, part) }) {
			found = append(found, line)
		}
	}
	return found
}

// allLines returns the lines of the log. If the log file cannot be read, the only line is the error.
func (n *Node) allLines() []string {
	if n.LogFile == "" {
		n.mu.Lock()
		defer n.mu.Unlock()
		return n.lines // lines are only appended, so these do not change
	}
	text, err := os.ReadFile(n.LogFile)
	if err != nil {
		return []string{err.Error()}
	}
	return strings.Split(strings.TrimSpace(string(text)), "\n")
}

// logWriter splits the standard error of one process into lines and detects readiness.
type logWriter struct {
	node    *Node
	ready   chan<- string
	addr    string
	pending []byte // an incomplete line
}

func (w *logWriter) Write(p []byte) (int, error) {
	w.pending = append(w.pending, p...)
	for {
		line, rest, complete := bytes.Cut(w.pending, []byte("\n"))
		if !complete {
			return len(p), nil
		}
		w.pending = rest
		w.node.mu.Lock()
		w.node.lines = append(w.node.lines, string(line))
		w.node.mu.Unlock()
		var entry struct{ Msg, Name, Bound string }
		if w.ready == nil || json.Unmarshal(line, &entry) != nil {
			continue
		}
		switch {
		case entry.Msg == "listener" && entry.Name == "PLAINTEXT":
			w.addr = entry.Bound
		case entry.Msg == "ready":
			w.ready <- w.addr
			w.ready = nil
		}
	}
}

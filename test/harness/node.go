package harness

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"time"
)

// Node runs `stele serve` and collects its JSON log across restarts. The zero value is ready for Start.
// Start must not run concurrently with methods other than Log and Lines.
type Node struct {
	*Process        // the latest process; nil before the first Start
	WorkDir  string // the working directory; empty for that of the test

	ready chan string // receives the client address

	mu    sync.Mutex
	lines []string
}

// Start starts a process on dataDir with settings of the form name=value. It does not wait for readiness, so a
// cluster is formed by calling Start on all nodes and then WaitReady on each.
func (n *Node) Start(dataDir string, settings ...string) error {
	path, err := Binary()
	if err != nil {
		return err
	}
	cmd := exec.Command(path, "serve", "--log-format", "json", "--data-dir", dataDir)
	cmd.Args = append(cmd.Args, SetFlags(settings...)...)
	n.ready = make(chan string, 1)
	cmd.Dir, cmd.Stderr = n.WorkDir, &logWriter{node: n, ready: n.ready}
	n.Process, err = start(cmd)
	return err
}

// WaitReady waits until the node is ready and returns the address of its PLAINTEXT listener, if it has one. Call it
// once per Start. On an error, which includes the log, the process is no longer running.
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

// Lines returns the log lines that contain all the given strings.
func (n *Node) Lines(parts ...string) (found []string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, line := range n.lines {
		if !slices.ContainsFunc(parts, func(part string) bool { return !strings.Contains(line, part) }) {
			found = append(found, line)
		}
	}
	return found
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

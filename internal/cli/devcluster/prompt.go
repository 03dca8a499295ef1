package devcluster

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// Help lists the commands that Run reads.
const Help = `  status            show the state of the nodes and the cluster
  kill N            kill node N (SIGKILL)
  stop N            stop node N cleanly
  start N           start node N again
  pause N           suspend node N (SIGSTOP)
  resume N          resume node N
  quit              stop all nodes
`

// prompt runs commands from standard input until quit or until ctx is done. The nodes keep running at end of input.
func (c *cluster) prompt(ctx context.Context) error {
	lines := make(chan string)
	go func() {
		defer close(lines)
		in := bufio.NewScanner(c.cli.In)
		for in.Scan() {
			select {
			case lines <- in.Text():
			case <-ctx.Done():
				return
			}
		}
	}()
	c.printf("%s", Help)
	for {
		select {
		case <-ctx.Done():
			return nil
		case line, more := <-lines:
			if !more {
				<-ctx.Done()
				return nil
			}
			words := strings.Fields(line)
			if len(words) == 0 {
				continue
			}
			if words[0] == "quit" || words[0] == "exit" {
				return nil
			}
			if err := c.command(ctx, words); err != nil {
				c.printf("%v\n", err)
			}
		}
	}
}

func (c *cluster) command(ctx context.Context, words []string) error {
	if words[0] == "status" {
		return c.status(ctx)
	}
	act, ok := map[string]func(*node) error{
		"kill":   func(n *node) error { return n.end(syscall.SIGKILL) },
		"stop":   func(n *node) error { return n.end(syscall.SIGTERM) },
		"start":  (*node).start,
		"pause":  func(n *node) error { return n.signal(syscall.SIGSTOP, false) },
		"resume": func(n *node) error { return n.signal(syscall.SIGCONT, false) },
	}[words[0]]
	if !ok {
		return fmt.Errorf("there is no command %q; use:\n%s", words[0], strings.TrimRight(Help, "\n"))
	}
	if len(words) != 2 {
		return fmt.Errorf("%s: which node? %s 1 to %d", words[0], words[0], len(c.nodes))
	}
	id, err := strconv.Atoi(words[1])
	if err != nil || id < 1 || id > len(c.nodes) {
		return fmt.Errorf("there is no node %s: 1 to %d", words[1], len(c.nodes))
	}
	n := c.nodes[id-1]
	if err := act(n); err != nil {
		return err
	}
	c.printf("node %d: %s\n", id, map[string]string{
		"kill": "killed", "stop": "stopped", "start": "started", "pause": "paused", "resume": "resumed",
	}[words[0]])
	return nil
}

// status prints the process states and the output of cluster describe.
func (c *cluster) status(ctx context.Context) error {
	var rows [][]any
	bootstrap := ""
	for _, n := range c.nodes {
		state := n.state()
		if state == "up" && bootstrap == "" {
			bootstrap = n.addr()
		}
		rows = append(rows, []any{n.id, state, n.addr(), n.consoleURL(), n.consoleURL() + "metrics"})
	}
	c.outputMu.Lock()
	err := c.cli.ShowTable([]string{"NODE", "STATE", "CLIENTS", "CONSOLE", "METRICS"}, rows)
	c.outputMu.Unlock()
	if err != nil {
		return err
	}
	if bootstrap == "" {
		return nil
	}
	var out strings.Builder
	limited, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	args := []string{"cluster", "describe", "--bootstrap-server", bootstrap, "--command-config", c.clientFile()}
	if c.cli.Execute(limited, args, &out, io.Discard) {
		c.printf("%s", out.String())
	}
	return nil
}
